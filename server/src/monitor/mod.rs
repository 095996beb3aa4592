//! Plain HTTP endpoints for metrics, health checks and the version, used by etcd tools, Prometheus and orchestrators.
//!
//! `table` lists every metric. Values that the member already publishes are read at scrape time and cost nothing
//! otherwise. `text` writes Prometheus' format by hand: a metrics crate would need every value registered with it and
//! copied into it.

#[cfg(test)]
mod contract;
mod profiles;
mod table;
mod text;
mod view;

pub use table::{METRICS, Metric};

use folkmoot_core::cluster::AlarmKind;
use folkmoot_core::error::Error;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use serde_json::json;

use crate::member::NodeHandle;
use crate::version::{CLUSTER_VERSION, ETCD_VERSION};
use crate::wire::{NOSNIFF, ResponseBody, plain_text};

/// Handles a non-gRPC request on a client listener.
pub async fn handle(node: &NodeHandle, method: &Method, uri: &Uri) -> Response<ResponseBody> {
    if let Some(name) =
        uri.path().strip_prefix("/debug/pprof/").filter(|_| node.settings().config.enable_pprof)
    {
        return profiles::respond(node, name, uri.query().unwrap_or("")).await;
    }
    match uri.path() {
        "/version" if *method == Method::GET => version(node),
        "/version" => not_allowed(),
        _ => metrics_or_health(node, method, uri).await,
    }
}

/// Handles a metrics or health check request, and returns 404 for any other path. This is all that a metrics listener
/// serves.
pub async fn metrics_or_health(node: &NodeHandle, method: &Method, uri: &Uri) -> Response<ResponseBody> {
    let path = uri.path();
    let slash = path.char_indices().skip(1).find(|(_, c)| *c == '/').map_or(path.len(), |(at, _)| at);
    let (group, check) = match path.split_at(slash) {
        // As in etcd, any method returns the metrics.
        ("/metrics", "") => return view::respond(node).await,
        ("/health", "") => (path, ""),
        (group @ ("/livez" | "/readyz"), check) if check != "/" => (group, check.trim_start_matches('/')),
        _ => return unknown_path(),
    };
    if *method != Method::GET {
        return not_allowed();
    }
    let query = Query::read(uri.query().unwrap_or(""));
    match group {
        "/health" => health(node, &query).await,
        _ => probe(node, group, check, &query).await,
    }
}

/// Returns a redirect to the same path without empty segments; `None` if it has none. etcd does the same, and clients
/// rely on it if their endpoint ends with a slash.
pub fn redirect_to_clean_path(uri: &Uri) -> Option<Response<ResponseBody>> {
    if !uri.path().contains("//") {
        return None;
    }
    let mut target: Vec<u8> = uri.path().into();
    target.dedup_by(|one, other| (*one, *other) == (b'/', b'/'));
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

async fn health(node: &NodeHandle, query: &Query) -> Response<ResponseBody> {
    let reason = unhealthy_reason(node, query).await;
    node.counters().health.answered(reason.is_none());
    match reason {
        None => plain_text(StatusCode::OK, "{\"health\":\"true\",\"reason\":\"\"}".into()),
        Some(reason) => {
            let body = json!({ "health": "false", "reason": reason });
            plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
        }
    }
}

async fn unhealthy_reason(node: &NodeHandle, query: &Query) -> Option<String> {
    if let Some(alarm) = node.status().alarms().iter().find(|alarm| !query.excluded(alarm.kind.name())) {
        return Some(format!("ALARM {}", alarm.kind.name()));
    }
    if query.serializable {
        return None;
    }
    if node.status().leader().is_none() {
        return Some("RAFT NO LEADER".into());
    }
    if let Some(reason) = closed_to_clients(node) {
        return Some(format!("NOT SERVING:{reason}"));
    }
    read(node, true).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// Returns the reason why the client listeners do not serve. Metrics listeners open before them.
fn closed_to_clients(node: &NodeHandle) -> Option<&'static str> {
    if node.status().is_removed() {
        Some("member was removed")
    } else if *node.stopping().borrow() || node.fatal_handler().failure().is_some() {
        Some("member is stopping")
    } else {
        (!node.status().accepts_clients()).then_some("member is starting")
    }
}

/// Checks that reads work, without reading a key.
async fn read(node: &NodeHandle, linearizable: bool) -> Result<(), String> {
    if linearizable {
        node.read_index().await.map_err(|error| crate::wire::status(error).message().to_owned())?;
    }
    if node.status().corrupt() {
        return Err(Error::Corrupt.to_string());
    }
    // Nothing else can make a serializable read fail, because the state that it needs is in memory.
    Ok(())
}

const LIVE_CHECKS: &[&str] = &["serializable_read"];
const READY_CHECKS: &[&str] = &["data_corruption", "serializable_read", "linearizable_read", "non_learner"];

async fn probe(node: &NodeHandle, group: &str, only: &str, query: &Query) -> Response<ResponseBody> {
    let checks = if group == "/livez" { LIVE_CHECKS } else { READY_CHECKS };
    if !only.is_empty() && !checks.contains(&only) {
        return unknown_path();
    }
    if let Some(reason) = closed_to_clients(node).filter(|_| group == "/readyz") {
        return plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("[-]client_port failed: {reason}\n\n"));
    }
    let mut lines = String::new();
    let mut all_good = true;
    for name in checks {
        if (!only.is_empty() && *name != only) || (only.is_empty() && query.excluded(name)) {
            continue;
        }
        let result = run_check(node, name).await;
        node.counters().health.checked(&group[1..], name, result.is_ok());
        match result {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(error) => {
                all_good = false;
                lines.push_str(&format!("[-]{name} failed: {error}\n"));
            }
        }
    }
    let mut response = match (all_good, query.verbose) {
        (true, true) => plain_text(StatusCode::OK, format!("{lines}ok\n")),
        (true, false) => plain_text(StatusCode::OK, "ok\n".into()),
        (false, _) => plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{lines}\n")),
    };
    // etcd sets this header even on success.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    response
}

async fn run_check(node: &NodeHandle, name: &str) -> Result<(), String> {
    match name {
        "data_corruption" if node.status().alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) => {
            Err("alarm activated: CORRUPT".into())
        }
        "non_learner" if node.status().learner() => Err("not supported for learner".into()),
        "linearizable_read" => read(node, true).await,
        "serializable_read" => read(node, false).await,
        _ => Ok(()),
    }
}

/// Query parameters of the endpoints.
#[derive(Default)]
struct Query {
    serializable: bool,
    verbose: bool,
    exclude: Vec<String>,
}

impl Query {
    fn read(text: &str) -> Self {
        let mut query = Self::default();
        for part in text.split('&') {
            match part.split_once('=').unwrap_or((part, "")) {
                ("serializable", value) => query.serializable = value == "true",
                ("verbose", _) => query.verbose = true,
                ("exclude", value) => query.exclude.push(value.to_owned()),
                _ => {}
            }
        }
        query
    }

    fn excluded(&self, name: &str) -> bool {
        self.exclude.iter().any(|excluded| excluded == name)
    }
}
