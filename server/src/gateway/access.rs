//! Browser access rules: CORS origins, and a `Host` header check that prevents DNS rebinding.
//!
//! These rules apply to every non-gRPC request, not just to JSON gateway requests.

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use super::routes::gateway_path;
use crate::config::Config;
use crate::http::{ResponseBody, plain_text};
use crate::observe::LogThrottle;

/// Value that allows every origin or host.
const ANY: &str = "*";

/// The rules for plain HTTP requests.
pub struct AccessRules {
    /// Whether the gateway is enabled.
    gateway: bool,
    /// Allowed origins. An empty list allows any origin.
    origins: Vec<String>,
    /// Accepted values of `Host`. An empty list allows any host.
    hosts: Vec<String>,
}

/// Security properties of the connection that a request arrived on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Security {
    /// Whether it uses TLS.
    pub tls: bool,
    /// Whether the client certificate's common name would authenticate this client on a gRPC call.
    pub certificate_login: bool,
}

/// The origin that CORS allows to read the response; `None` if the request's origin is not allowed.
pub struct AllowedOrigin(Option<HeaderValue>);

impl AccessRules {
    /// Reads the rules from the settings.
    pub fn new(config: &Config) -> Self {
        Self {
            gateway: config.enable_grpc_gateway,
            origins: config.cors.clone(),
            hosts: config.host_whitelist.clone(),
        }
    }

    /// Returns whether a path belongs to the gateway, and the gateway is enabled.
    pub fn is_gateway_call(&self, path: &str) -> bool {
        self.gateway && gateway_path(path).is_some()
    }

    /// Checks a request.
    ///
    /// # Errors
    /// Returns the response to send if the request is rejected or is fully handled here, like a CORS preflight.
    pub fn check<B>(
        &self,
        request: &Request<B>,
        security: Security,
    ) -> Result<AllowedOrigin, Box<Response<ResponseBody>>> {
        let host = host(request);
        if !security.tls && !allows(&self.hosts, host) {
            static WARNINGS: LogThrottle = LogThrottle::new(1, std::time::Duration::from_secs(1));
            if let Some(suppressed) = WARNINGS.admit() {
                tracing::warn!(host, suppressed, "rejecting HTTP request to prevent DNS rebinding attacks");
            }
            return Err(Box::new(plain_text(StatusCode::MISDIRECTED_REQUEST, unrecognized(host))));
        }
        if security.certificate_login && self.is_gateway_call(request.uri().path()) {
            let text = "CommonName of client sending a request against gateway will be ignored and not used as \
                        expected\n";
            return Err(Box::new(plain_text(StatusCode::BAD_REQUEST, text.into())));
        }
        let origin = self.allowed_origin(request.headers());
        if *request.method() == Method::OPTIONS {
            return Err(Box::new(origin.add_to(Response::new(ResponseBody::End))));
        }
        Ok(origin)
    }

    fn allowed_origin(&self, headers: &HeaderMap) -> AllowedOrigin {
        if allows(&self.origins, ANY) {
            return AllowedOrigin(Some(HeaderValue::from_static(ANY)));
        }
        let origin = headers.get(header::ORIGIN);
        let allowed = origin.filter(|origin| origin.to_str().is_ok_and(|text| allows(&self.origins, text)));
        AllowedOrigin(allowed.cloned())
    }
}

impl AllowedOrigin {
    /// Adds the headers that browsers require.
    pub fn add_to(self, mut response: Response<ResponseBody>) -> Response<ResponseBody> {
        if let Some(origin) = self.0 {
            let headers = response.headers_mut();
            let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
            let names = HeaderValue::from_static("accept, content-type, authorization");
            headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        }
        response
    }
}

fn allows(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|item| item == ANY || item == value)
}

/// Returns the name of the server that the client addressed, without the port.
fn host<B>(request: &Request<B>) -> &str {
    let header = || request.headers().get(header::HOST).and_then(|value| value.to_str().ok());
    let host = request.uri().authority().map(|authority| authority.as_str()).or_else(header).unwrap_or("");
    match host.rsplit_once(':') {
        // An IPv6 address has brackets if a port follows.
        Some((name, _)) => match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            Some(address) => address,
            None if name.contains(':') => host,
            None => name,
        },
        None => host,
    }
}

fn unrecognized(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         Connect with TLS, or allow this name: --host-whitelist {host:?}\n\n\
         The check prevents DNS rebinding (CVE-2018-5702).\n\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Security = Security { tls: false, certificate_login: false };

    fn rules(origins: &[&str], hosts: &[&str]) -> AccessRules {
        let owned = |list: &[&str]| list.iter().map(ToString::to_string).collect();
        AccessRules::new(&Config { cors: owned(origins), host_whitelist: owned(hosts), ..Config::default() })
    }

    fn request(method: &str, host: &str, origin: &str) -> Request<()> {
        let request = Request::builder().method(method).uri("/v3/kv/put");
        request.header("host", host).header("origin", origin).body(()).unwrap()
    }

    /// Returns the status and the allowed origin of the response.
    fn outcome(rules: &AccessRules, request: &Request<()>, security: Security) -> (u16, Option<String>) {
        let response = match rules.check(request, security) {
            Ok(origin) => origin.add_to(Response::new(ResponseBody::End)),
            Err(response) => *response,
        };
        let origin = response.headers().get("access-control-allow-origin");
        (response.status().as_u16(), origin.map(|origin| origin.to_str().unwrap().to_owned()))
    }

    #[test]
    fn an_unlisted_host_is_rejected_unless_the_connection_uses_tls() {
        let rules = rules(&["*"], &["a.example", "::1"]);
        for host in ["a.example", "a.example:2379", "[::1]:2379"] {
            assert_eq!(outcome(&rules, &request("POST", host, ""), PLAIN), (200, Some("*".into())), "{host}");
        }
        for host in ["b.example", "a.example.b", "[::2]:1", "::1:1", ""] {
            assert_eq!(outcome(&rules, &request("POST", host, ""), PLAIN), (421, None), "{host}");
        }
        let tls = Security { tls: true, ..PLAIN };
        assert_eq!(outcome(&rules, &request("POST", "b.example", ""), tls).0, 200);
    }

    #[test]
    fn only_listed_origins_may_read_responses() {
        let rules = rules(&["http://a.example"], &["*"]);
        for method in ["POST", "OPTIONS"] {
            let (a, b) = (request(method, "x", "http://a.example"), request(method, "x", "http://b.example"));
            assert_eq!(outcome(&rules, &a, PLAIN), (200, Some("http://a.example".into())));
            assert_eq!(outcome(&rules, &b, PLAIN), (200, None));
        }
    }

    #[test]
    fn certificate_login_is_rejected_only_on_gateway_paths() {
        let security = Security { tls: true, certificate_login: true };
        let rules = rules(&["*"], &["*"]);
        assert_eq!(outcome(&rules, &request("POST", "x", ""), security), (400, None));
        let version = Request::get("/version").body(()).unwrap();
        assert_eq!(outcome(&rules, &version, security).0, 200);
    }
}
