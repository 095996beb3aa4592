//! Plain HTTP endpoints for metrics, health checks and the version, used by etcd tools, Prometheus and orchestrators.
//!
//! `table` lists every metric. Values that the member already publishes are read at scrape time and cost nothing
//! otherwise. `text` writes Prometheus' format by hand: a metrics crate would need every value registered with it and
//! copied into it.
//!
//! No label value contains text from a client.

mod cluster;
pub(crate) mod health;
mod histograms;
mod profiles;
mod scraper;
mod table;
#[cfg(test)]
mod tests;
mod view;

pub use cluster::check_cluster;
pub use table::{METRICS, Metric};

use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use serde_json::json;

use self::health::{Probe, Query};
use crate::member::NodeHandle;
use crate::version::{CLUSTER_VERSION, ETCD_VERSION};
use crate::wire::{ResponseBody, plain_text};

/// Handles a non-gRPC request on a client listener.
pub async fn handle(node: &NodeHandle, request: &Parts) -> Response<ResponseBody> {
    let Parts { method, uri, .. } = request;
    if let Some(name) = uri.path().strip_prefix("/debug/pprof/")
        && node.settings().config.enable_pprof
    {
        return profiles::respond(node, name, uri.query().unwrap_or("")).await;
    }

    match uri.path() {
        "/version" if *method == Method::GET => version(node),
        "/version" => not_allowed(),
        _ => metrics_or_health(node, request).await,
    }
}

/// Handles a metrics or health check request, and returns 404 for any other path. This is all that a metrics listener
/// serves.
pub async fn metrics_or_health(node: &NodeHandle, request: &Parts) -> Response<ResponseBody> {
    let Parts { method, uri, .. } = request;
    let (probe, rest) = match split_first_segment(uri.path()) {
        // As in etcd, any method returns the metrics.
        ("/metrics", "") => return view::respond(node, &request.headers).await,
        ("/health", "") => (None, ""),
        ("/livez", rest) if rest != "/" => (Some(Probe::Live), rest),
        ("/readyz", rest) if rest != "/" => (Some(Probe::Ready), rest),
        _ => return unknown_path(),
    };
    if *method != Method::GET {
        return not_allowed();
    }

    let query = Query::read(uri.query().unwrap_or(""));
    let Some(probe) = probe else { return health::respond(node, &query).await };

    let check_name = rest.trim_start_matches('/');
    let only = probe.check_named(check_name);
    if only.is_none() && !check_name.is_empty() {
        return unknown_path();
    }
    health::respond_to_probe(node, probe, only, &query).await
}

/// Splits `/first/rest` into `/first` and `/rest`.
fn split_first_segment(path: &str) -> (&str, &str) {
    match path.char_indices().skip(1).find(|(_, c)| *c == '/') {
        Some((second_slash, _)) => path.split_at(second_slash),
        None => (path, ""),
    }
}

/// Returns a redirect to the same path without empty segments; `None` if it has none. etcd does the same, and clients
/// rely on it if their endpoint ends with a slash.
pub fn redirect_to_clean_path(uri: &Uri) -> Option<Response<ResponseBody>> {
    if !uri.path().contains("//") {
        return None;
    }

    let mut target: Vec<u8> = uri.path().into();
    target.dedup_by(|byte, previous| *byte == b'/' && *previous == b'/');
    // Browsers read `/\host` as the address of another server.
    if target.starts_with(b"/\\") {
        return None;
    }
    if let Some(query) = uri.query() {
        target.push(b'?');
        target.extend_from_slice(query.as_bytes());
    }

    let mut response = Response::new(ResponseBody::End);
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_bytes(&target).ok()?);
    Some(response)
}

/// Returns the response to a path that does not exist.
pub fn unknown_path() -> Response<ResponseBody> {
    plain_text(StatusCode::NOT_FOUND, "404 page not found\n".into())
}

fn not_allowed() -> Response<ResponseBody> {
    let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".into());
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}

fn version(node: &NodeHandle) -> Response<ResponseBody> {
    let cluster = node.status().cluster_version();
    let cluster = if cluster.is_empty() { "not_decided" } else { &cluster };
    // Format by hand to match etcd's field order. serde_json's order depends on which features other crates enable.
    let body = format!(
        "{{\"etcdserver\":{},\"etcdcluster\":{},\"storage\":{}}}",
        json!(ETCD_VERSION),
        json!(cluster),
        json!(CLUSTER_VERSION),
    );

    let mut response = plain_text(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
