//! Builds responses and their headers.

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;

use super::query::Params;
use crate::catalog::Namespace;
use crate::error::Error;
use crate::limits::Account;
use crate::metrics::HTTP_ERRORS;

pub(super) const JSON: &str = "application/json";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";

pub(super) type Body = UnsyncBoxBody<Bytes, Error>;
pub(super) type Response = http::Response<Body>;

pub(super) fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let body = Full::<Bytes>::new(body.into()).map_err(|never| -> Error { match never {} });
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns a JSON response, whose memory is charged to the connection until it is sent.
pub(super) fn document(json: &Value, account: &Account) -> Response {
    respond(StatusCode::OK, JSON, account.charged(json.to_string().into()))
}

/// Responds to `OPTIONS`, or to a method that is not among the `allowed` ones of an endpoint.
pub(super) fn list_methods(method: &Method, allowed: &'static str) -> Response {
    let mut response = if method == Method::OPTIONS {
        respond(StatusCode::OK, TEXT, "")
    } else {
        HTTP_ERRORS.add(1);
        respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, format!("method not allowed allowed={allowed}\n"))
    };
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Redirects a path with repeated slashes, as Consul does. Applications rely on that for keys such as `/app/port`.
/// Returns `None` for any other path.
pub(super) fn redirect(uri: &Uri) -> Option<Response> {
    if !uri.path().starts_with("/v1/") || !uri.path().contains("//") {
        return None;
    }

    let mut target = uri.path().as_bytes().to_vec();
    target.dedup_by(|next, previous| *next == b'/' && *previous == b'/');
    if let Some(query) = uri.query() {
        target.push(b'?');
        target.extend(query.bytes());
    }

    let mut response = respond(StatusCode::MOVED_PERMANENTLY, TEXT, "");
    response.headers_mut().insert(LOCATION, target.try_into().ok()?);
    Some(response)
}

/// Adds the headers that repeat the mode of a read of the catalog.
pub(super) fn with_consistency(mut response: Response, params: &Params) -> Response {
    let mode = ["consistent", "stale"].into_iter().find(|mode| params.has(mode)).unwrap_or("leader");
    response.headers_mut().insert("x-consul-effective-consistency", HeaderValue::from_static(mode));
    if params.has("cached") {
        response.headers_mut().insert("x-cache", HeaderValue::from_static("MISS"));
    }
    response
}

/// Adds the headers of a blocking query.
pub(super) fn indexed(
    mut response: Response,
    index: u64,
    namespace: &Namespace,
    service: Option<&str>,
) -> Response {
    let view = namespace.view.borrow();
    let knows_leader = if view.stale_since_for(service).is_none() { "true" } else { "false" };

    let headers = response.headers_mut();
    headers.insert("x-consul-index", index.into());
    headers.insert("x-consul-lastcontact", (view.age(service).as_millis() as u64).into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static(knows_leader));
    response
}
