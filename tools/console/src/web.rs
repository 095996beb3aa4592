//! The rules of HTTP: routes, the check of the origin, the cookie, and the security headers.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use folkmoot_client::ErrorKind;
use folkmoot_client::unstable::ANONYMOUS;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::body::Body;

use crate::api;
use crate::api::single_sign_on::{self, RETURN_FOLDER};
use crate::caller::{Caller, Identity, Login, Shared};
use crate::config::Connect;
use crate::error::{Error, Result};
use crate::files::{self, content};
use crate::grant::{Grant, GrantKey};

pub const JSON: &str = "application/json";

/// Time that a person has for the pages of an issuer.
const PENDING_LOGIN_SECONDS: u32 = 15 * 60;

const POLICY: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would also withhold the origin of a form.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Answers a request with a file of the application or, below `api/`, with the result of a call.
pub async fn route(
    shared: Arc<Shared>,
    request: Request<Bytes>,
    address: Option<IpAddr>,
    connect: Option<Connect>,
) -> Result<Response<Body>> {
    let path = match request.uri().path() {
        // The address is relative, so that it works behind a proxy that adds a prefix.
        "/" | "/console" => {
            let query = request.uri().query().map(|query| format!("?{query}"));
            return redirect(&format!("console/{}", query.unwrap_or_default()));
        }
        path => path.strip_prefix("/console/").unwrap_or(path),
    };
    if let Some(issuer) = path.strip_prefix(RETURN_FOLDER) {
        // This request comes from the issuer's site, so it lacks the cookies. The page finishes the login.
        return redirect(&format!(
            "../#{RETURN_FOLDER}{issuer}?{}",
            request.uri().query().unwrap_or_default()
        ));
    }
    let Some(name) = path.strip_prefix("api/") else {
        let accepts_gzip = text(&request, "accept-encoding").is_some_and(|list| list.contains("gzip"));
        return files::respond(path, accepts_gzip);
    };

    if !is_from_own_page(&request) {
        let message = "only the pages of this console may call its API";
        return Err(Error::new(ErrorKind::PermissionDenied, message));
    }

    let identity =
        Identity { login: login_of(&request), address, environment: environment_of(&request).to_owned() };
    let caller = Caller::new(shared, identity, connect);
    // A call that sets a cookie has no slash in its name, because its folder becomes the path of the cookie.
    match name {
        "login" => with_login(&request, api::log_in(&caller, request.body()).await?, None),
        "issuers" => Ok(content(JSON, serde_json::to_vec(&single_sign_on::names(&caller).await?)?)),
        "login-start" => {
            let origin = text(&request, "origin").unwrap_or_default();
            let (url, pending) = single_sign_on::start(&caller, origin, request.body()).await?;
            Cookie::PendingLogin.set(&request, content(JSON, serde_json::to_vec(&url)?), &pending)
        }
        "login-finish" => {
            let pending = Cookie::PendingLogin.read(&request);
            let (login, grant) = single_sign_on::finish(&caller, pending, request.body()).await?;
            Ok(Cookie::PendingLogin.remove(&request, with_login(&request, login, grant)?))
        }
        "login-renew" => renew(&caller, &request).await,
        "logout" => {
            let grant = grant_of(&request).map(|(_, grant)| grant);
            let result = single_sign_on::log_out(&caller, grant).await;

            // The cookies are removed also after a failure, because the next person at this browser must not have them.
            let response = result.map_or_else(failure, |()| content(JSON, "null"));
            Ok(Cookie::Renewal.remove(&request, Cookie::Login.remove(&request, response)))
        }
        "backup" => api::backup(&caller).await,
        _ => Ok(content(JSON, api::call(&caller, name, request.body()).await?)),
    }
}

/// Renews a login. Responds with the milliseconds until the next renewal, or with null if there is nothing to renew.
async fn renew(caller: &Caller, request: &Request<Bytes>) -> Result<Response<Body>> {
    let Some((key, mut grant)) = grant_of(request) else { return Ok(content(JSON, "null")) };
    let previous_attempt = grant.attempt;
    let result = single_sign_on::renew(caller, &mut grant).await;

    let success = content(JSON, single_sign_on::due_in_ms(&grant).to_string());
    let response = match result {
        Ok(Some(login)) => Cookie::Login.set(request, success, &login)?,
        Ok(None) => success,
        Err(error) if error.is(ErrorKind::AuthFailed) => {
            return Ok(Cookie::Renewal.remove(request, failure(error)));
        }
        Err(error) => failure(error),
    };

    // An unchanged grant could overwrite a newer one from another tab.
    if grant.attempt == previous_attempt {
        return Ok(response);
    }
    Ok(Cookie::Renewal.set_bytes(request, response, &key.seal(grant)?))
}

/// Returns the environment in the query. A valid name needs no escapes, and the client refuses all others.
fn environment_of<B>(request: &Request<B>) -> &str {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    parameters.find_map(|parameter| parameter.strip_prefix("environment=")).unwrap_or_default()
}

fn grant_of(request: &Request<Bytes>) -> Option<(GrantKey, Grant)> {
    single_sign_on::open_grant(Cookie::Renewal.read_bytes(request), request.body())
}

/// Returns the value of a header; an empty text if it is not visible ASCII.
fn text<'a, B>(request: &'a Request<B>, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or(""))
}

/// Returns the host and the port that the browser addressed.
pub fn authority<B>(request: &Request<B>) -> &str {
    match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => text(request, "host").unwrap_or(""),
    }
}

/// Returns whether a request is a POST from a page of the same origin.
///
/// A browser adds `Origin` to each POST, and `Sec-Fetch-Site` except on plain HTTP. A page can forge neither.
fn is_from_own_page<B>(request: &Request<B>) -> bool {
    if request.method() != Method::POST {
        return false;
    }
    if let Some(site) = text(request, "sec-fetch-site") {
        return site == "same-origin";
    }

    let origin = text(request, "origin").and_then(|origin| origin.split_once("://"));
    origin.is_some_and(|(_, page)| page.eq_ignore_ascii_case(authority(request)))
}

/// The cookies, each in Base64. Without a `Path`, the browser sends them only to the folder of the API.
#[derive(Clone, Copy)]
enum Cookie {
    Login,
    PendingLogin,
    /// An encrypted [`Grant`].
    Renewal,
}

impl Cookie {
    /// Returns the name, which includes the port. Browsers share cookies among the ports of a host, which may belong to
    /// different clusters.
    fn name<B>(self, request: &Request<B>) -> String {
        let port =
            authority(request).rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()).unwrap_or(0);
        match self {
            Self::Login => format!("folkmoot-{port}"),
            Self::PendingLogin => format!("folkmoot-pending-{port}"),
            Self::Renewal => format!("folkmoot-renewal-{port}"),
        }
    }

    /// Returns the content; `None` if the cookie is missing or malformed.
    fn read<B, T: DeserializeOwned>(self, request: &Request<B>) -> Option<T> {
        serde_json::from_slice(&self.read_bytes(request)?).ok()
    }

    fn read_bytes<B>(self, request: &Request<B>) -> Option<Vec<u8>> {
        let start = self.name(request) + "=";
        let lines = request.headers().get_all(header::COOKIE);
        let mut cookies = lines.iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(start.as_bytes()))?;
        BASE64_URL_SAFE_NO_PAD.decode(value).ok()
    }

    fn set<B>(
        self,
        request: &Request<B>,
        response: Response<Body>,
        content: &impl Serialize,
    ) -> Result<Response<Body>> {
        Ok(self.set_bytes(request, response, &serde_json::to_vec(content)?))
    }

    fn set_bytes<B>(self, request: &Request<B>, response: Response<Body>, bytes: &[u8]) -> Response<Body> {
        let value = BASE64_URL_SAFE_NO_PAD.encode(bytes);
        let value = match self {
            Self::Login | Self::Renewal => value,
            Self::PendingLogin => format!("{value}; Max-Age={PENDING_LOGIN_SECONDS}"),
        };
        self.append(request, response, &value)
    }

    fn remove<B>(self, request: &Request<B>, response: Response<Body>) -> Response<Body> {
        self.append(request, response, "; Max-Age=0")
    }

    fn append<B>(self, request: &Request<B>, mut response: Response<Body>, value: &str) -> Response<Body> {
        let is_https = text(request, "origin").is_some_and(|origin| origin.starts_with("https:"));
        let secure = if is_https { "; Secure" } else { "" };
        let cookie = format!("{}={value}; HttpOnly; SameSite=Strict{secure}", self.name(request));
        response.headers_mut().append(header::SET_COOKIE, cookie.try_into().expect("is ASCII"));
        response
    }
}

/// Returns the login in the cookie; `None` if it is missing, is malformed, or has no real token.
fn login_of<B>(request: &Request<B>) -> Option<Login> {
    let login: Login = Cookie::Login.read(request)?;
    let has_token = !["", ANONYMOUS].contains(&login.token.trim());
    has_token.then_some(login)
}

/// Replaces the cookies of the previous login. Responds with the key of the grant, or with null.
fn with_login<B>(request: &Request<B>, login: Option<Login>, grant: Option<Grant>) -> Result<Response<Body>> {
    let key = grant.is_some().then(GrantKey::generate).transpose()?;
    let response = content(JSON, serde_json::to_vec(&key)?);
    let response = match login {
        Some(login) => Cookie::Login.set(request, response, &login)?,
        None => Cookie::Login.remove(request, response),
    };

    Ok(match key.zip(grant) {
        Some((key, grant)) => Cookie::Renewal.set_bytes(request, response, &key.seal(grant)?),
        None if Cookie::Renewal.read_bytes(request).is_some() => Cookie::Renewal.remove(request, response),
        None => response,
    })
}

fn redirect(to: &str) -> Result<Response<Body>> {
    let location = HeaderValue::try_from(to).map_err(|_| Error::invalid("address has invalid characters"))?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Returns an error as JSON, with the HTTP status for its code.
pub fn failure(error: Error) -> Response<Body> {
    let mut response = content(JSON, serde_json::json!(error).to_string());
    *response.status_mut() = match &*error.code {
        "AUTH_FAILED" => StatusCode::UNAUTHORIZED,
        "PERMISSION_DENIED" => StatusCode::FORBIDDEN,
        "NOT_FOUND" => StatusCode::NOT_FOUND,
        "CONFLICT" => StatusCode::CONFLICT,
        "UNAVAILABLE" | "DEADLINE_EXCEEDED" | "AMBIGUOUS" => StatusCode::SERVICE_UNAVAILABLE,
        "INTERNAL" => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    };
    response
}

/// Adds those headers of [`POLICY`] that the response has not set itself.
pub fn with_policy(mut response: Response<Body>) -> Response<Body> {
    for (name, value) in POLICY {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_post_from_the_same_origin_reaches_the_api() {
        for (method, origin, site, is_accepted) in [
            ("POST", "http://store:2379", "", true),
            ("POST", "https://proxy", "same-origin", true),
            ("GET", "http://store:2379", "same-origin", false),
            ("POST", "http://store:2379", "same-site", false),
            ("POST", "http://store:8080", "", false),
            ("POST", "http://store:2379.example", "", false),
            ("POST", "null", "", false),
            ("POST", "", "", false),
        ] {
            let headers = [("host", "store:2379"), ("origin", origin), ("sec-fetch-site", site)];
            let given = headers.into_iter().filter(|(_, value)| !value.is_empty());
            let request = given.fold(Request::builder().method(method), |request, (name, value)| {
                request.header(name, value)
            });
            assert_eq!(is_from_own_page(&request.body(()).unwrap()), is_accepted, "{method} {origin} {site}");
        }
    }
}
