//! Browser access rules: a web page cannot use a member, unless the operator has allowed its origin.
//!
//! CORS headers only hide a response from a page. A form, a `text/plain` POST and a WebSocket need no permission to be
//! sent. [`AccessRules::refuse`] therefore checks each request of every listener before it is routed.

use std::time::Duration;

use folkmoot_tls::host::{is_local, is_own, without_port};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use super::routes::gateway_path;
use crate::config::{Config, ServiceUrl};
use crate::log::LogThrottle;
use crate::wire::{ResponseBody, plain_text};

/// Value that allows every origin or host.
const ANY: &str = "*";
/// Most characters of a host or an origin in a warning.
const SHOWN_CHARS_MAX: usize = 255;

static WARNINGS: LogThrottle = LogThrottle::new(1, Duration::from_secs(1));

/// The rules for requests that a browser may have sent.
pub struct AccessRules {
    /// Whether the gateway is enabled.
    gateway: bool,
    /// Allowed foreign origins.
    origins: Vec<String>,
    /// `--host-whitelist`; empty for the default rule.
    hosts: Vec<String>,
    /// Names that the operator has given to this member.
    own_names: Vec<String>,
}

/// Security properties of the connection that a request arrived on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Security {
    /// Whether it uses TLS.
    pub tls: bool,
    /// Whether it comes from a loopback address.
    pub loopback: bool,
    /// Whether its listener serves only metrics and health checks.
    pub metrics_only: bool,
}

/// The origin that CORS allows to read the response; `None` if the request's origin is not allowed.
pub struct AllowedOrigin(Option<HeaderValue>);

impl AccessRules {
    /// Reads the rules from the settings.
    pub fn new(config: &Config) -> Self {
        let advertised = config.advertise_client_urls.iter().filter_map(|url| ServiceUrl::parse(url).ok());
        Self {
            gateway: config.enable_grpc_gateway,
            origins: config.cors.iter().map(|origin| origin.trim_end_matches('/').to_owned()).collect(),
            hosts: config.host_whitelist.clone(),
            own_names: advertised.map(|url| url.host).chain(config.host_whitelist.iter().cloned()).collect(),
        }
    }

    /// Returns whether a path belongs to the gateway, and the gateway is enabled.
    pub fn is_gateway_call(&self, path: &str) -> bool {
        self.gateway && gateway_path(path).is_some()
    }

    /// Returns an error response if the request has a foreign `Host`, or comes from a page of a foreign origin.
    pub fn refuse<B>(
        &self,
        request: &Request<B>,
        is_grpc: bool,
        security: Security,
    ) -> Option<Response<ResponseBody>> {
        // A gRPC call is a POST, to which a browser always adds the origin. Other clients send any authority.
        if is_grpc && !request.headers().contains_key(header::ORIGIN) {
            return None;
        }

        let host = without_port(authority(request));
        if !self.accepts_host(host, security) {
            if let Some(suppressed) = WARNINGS.admit() {
                let host = format!("{host:.SHOWN_CHARS_MAX$}");
                tracing::warn!(host, suppressed, "rejecting HTTP request to prevent DNS rebinding attacks");
            }
            return Some(plain_text(StatusCode::MISDIRECTED_REQUEST, unrecognized(host)));
        }

        if self.accepts_page(request, security) {
            return None;
        }
        let origin = format!("{:.SHOWN_CHARS_MAX$}", text_of(request.headers(), "origin").unwrap_or(""));
        if let Some(suppressed) = WARNINGS.admit() {
            tracing::warn!(
                origin,
                suppressed,
                "rejecting a request of a web page, allow its origin with --cors"
            );
        }
        let text = format!("origin of the web page is not allowed, add it to --cors; origin={origin:?}\n");
        Some(plain_text(StatusCode::FORBIDDEN, text))
    }

    /// Returns whether the request may name `host`. Without `--host-whitelist`, only a foreign domain name on a
    /// loopback connection is rejected, as DNS rebinding would produce it.
    fn accepts_host(&self, host: &str, security: Security) -> bool {
        // With TLS, the browser has compared the name with the certificate.
        if security.tls || allows(&self.hosts, host) {
            return true;
        }

        // As in etcd, the list does not restrict Prometheus, which may scrape this machine under any name.
        let has_default_rule = self.hosts.is_empty() || security.metrics_only;
        has_default_rule && (!security.loopback || is_local(host, &self.own_names))
    }

    /// Returns whether the request comes from no web page, from a page of this member, or from an origin in `--cors`.
    fn accepts_page<B>(&self, request: &Request<B>, security: Security) -> bool {
        let headers = request.headers();
        let Some(origin) = text_of(headers, "origin") else {
            // Images, scripts and frames are fetched without an origin. A link opens a document that the user sees.
            let is_from_another_site =
                matches!(text_of(headers, "sec-fetch-site"), Some("cross-site" | "same-site"));
            return !is_from_another_site
                || text_of(headers, "sec-fetch-dest") == Some("document")
                || allows(&self.origins, ANY);
        };

        let authority = authority(request);
        // A proxy may have ended TLS, so `https` also fits a plain connection.
        let page_authority = match origin.split_once("://") {
            Some(("https", page_authority)) => Some(page_authority),
            Some(("http", page_authority)) if !security.tls => Some(page_authority),
            _ => None,
        };
        // After DNS rebinding, a foreign page has the same origin as its requests. Only the name shows the difference.
        // TLS is no proof either: the user may have accepted a warning about the certificate.
        let is_own_page = page_authority
            .is_some_and(|page_authority| page_authority.eq_ignore_ascii_case(authority))
            && is_own(without_port(authority), &self.own_names);
        is_own_page || allows(&self.origins, origin)
    }

    /// Checks a plain HTTP request that [`Self::refuse`] has let through. `certificate_login` is whether the client
    /// certificate's common name would authenticate a gRPC call.
    ///
    /// # Errors
    /// Returns the response to send if the request is rejected or is fully handled here, like a CORS preflight.
    pub fn check<B>(
        &self,
        request: &Request<B>,
        certificate_login: bool,
    ) -> Result<AllowedOrigin, Box<Response<ResponseBody>>> {
        if certificate_login && self.is_gateway_call(request.uri().path()) {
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
        let Some(origin) = self.0 else { return response };

        let headers = response.headers_mut();
        if origin != ANY {
            headers.append(header::VARY, HeaderValue::from_static("origin"));
        }
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        let names = HeaderValue::from_static("accept, content-type, authorization");
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        response
    }
}

/// Returns whether `list` has `value`, in any case, or the wildcard.
fn allows(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == ANY || item.eq_ignore_ascii_case(value))
}

/// Returns the value of a header. A value that is not ASCII becomes empty, so that it still counts as present.
fn text_of<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or(""))
}

/// Returns the name and the port of the server that the client addressed.
fn authority<B>(request: &Request<B>) -> &str {
    let of_uri = request.uri().authority().map(|authority| authority.as_str());
    of_uri.or_else(|| text_of(request.headers(), "host")).unwrap_or("")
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

    const PLAIN: Security = Security { tls: false, loopback: true, metrics_only: false };

    fn rules(origins: &[&str], hosts: &[&str]) -> AccessRules {
        let owned = |list: &[&str]| list.iter().map(ToString::to_string).collect();
        AccessRules::new(&Config {
            cors: owned(origins),
            host_whitelist: owned(hosts),
            advertise_client_urls: owned(&["http://own.example:2379"]),
            ..Config::default()
        })
    }

    fn request(method: &str, host: &str, origin: &str) -> Request<()> {
        let request = Request::builder().method(method).uri("/v3/kv/put").header("host", host);
        let request = if origin.is_empty() { request } else { request.header("origin", origin) };
        request.body(()).unwrap()
    }

    fn all_connections() -> impl Iterator<Item = Security> {
        (0..8).map(|bits| Security {
            tls: bits & 1 != 0,
            loopback: bits & 2 != 0,
            metrics_only: bits & 4 != 0,
        })
    }

    /// Returns the status and the allowed origin of the response.
    fn outcome(rules: &AccessRules, request: &Request<()>, security: Security) -> (u16, Option<String>) {
        let response =
            rules.refuse(request, false, security).unwrap_or_else(|| match rules.check(request, false) {
                Ok(origin) => origin.add_to(Response::new(ResponseBody::End)),
                Err(response) => *response,
            });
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
    fn only_listed_origins_are_served() {
        let rules = rules(&["http://A.example/"], &["*"]);
        for method in ["POST", "OPTIONS"] {
            let a = request(method, "x", "http://a.example");
            let b = request(method, "x", "http://b.example");
            assert_eq!(outcome(&rules, &a, PLAIN), (200, Some("http://a.example".into())));
            assert_eq!(outcome(&rules, &b, PLAIN), (403, None));
        }
    }

    #[test]
    fn a_page_is_served_only_with_a_listed_origin_or_that_of_the_member() {
        let own = ["localhost", "a.localhost", "127.0.0.1", "10.0.0.5", "[::1]", "own.example"];
        let foreign = [
            "evil.example",
            "evil",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "xown.example",
            "good.example.evil",
        ];
        let names = own.iter().chain(&foreign);
        let hosts: Vec<_> = names
            .flat_map(|name| {
                ["", ":2379", ":23790"].map(|port| (format!("{name}{port}"), own.contains(name)))
            })
            .collect();
        let origins =
            hosts.iter().flat_map(|(host, _)| [format!("http://{host}"), format!("https://{host}")]);
        let rules = [rules(&[], &[]), rules(&["https://good.example"], &["*"])];
        for origin in origins.chain(["null", "*", "http://good.example", "https://é"].map(String::from)) {
            for ((host, is_own), security) in
                hosts.iter().flat_map(|host| all_connections().map(move |security| (host, security)))
            {
                let is_served = match security.tls {
                    true => *is_own && origin == format!("https://{host}"),
                    false => *is_own && origin.ends_with(&format!("//{host}")),
                };
                for (rules, is_grpc) in rules.iter().flat_map(|rules| [(rules, false), (rules, true)]) {
                    let refusal = rules.refuse(&request("POST", host, &origin), is_grpc, security);
                    assert_eq!(refusal.is_none(), is_served, "{origin} {host} {security:?}");
                }
            }
        }
    }

    #[test]
    fn by_default_a_foreign_host_is_rejected_only_on_plain_loopback() {
        let rules = rules(&[], &[]);
        for security in all_connections() {
            for host in ["localhost:1", "127.0.0.1", "[::1]", "OWN.example:1", "etcd:2379", ""] {
                assert_eq!(outcome(&rules, &request("GET", host, ""), security), (200, None), "{host}");
            }
            let foreign = request("GET", "evil.example:2379", "");
            let status = if security.loopback && !security.tls { 421 } else { 200 };
            assert_eq!(outcome(&rules, &foreign, security).0, status, "{security:?}");
            assert!(rules.refuse(&foreign, true, security).is_none(), "gRPC clients send any authority");
        }
    }

    #[test]
    fn a_foreign_page_may_link_to_a_member_but_not_embed_it() {
        for (site, destination, status) in [
            ("cross-site", "image", 403),
            ("same-site", "iframe", 403),
            ("cross-site", "document", 200),
            ("same-origin", "empty", 200),
        ] {
            let request =
                Request::get("/metrics").header("sec-fetch-site", site).header("sec-fetch-dest", destination);
            assert_eq!(
                outcome(&rules(&[], &[]), &request.body(()).unwrap(), PLAIN).0,
                status,
                "{site} {destination}"
            );
        }
    }

    #[test]
    fn certificate_login_is_rejected_only_on_gateway_paths() {
        let rules = rules(&["*"], &["*"]);
        assert_eq!(rules.check(&request("POST", "x", ""), true).err().expect("is refused").status(), 400);
        assert!(rules.check(&Request::get("/version").body(()).unwrap(), true).is_ok());
    }
}
