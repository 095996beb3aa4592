//! The methods that each path allows, and the errors for paths that aren't served.

use http::StatusCode;

use crate::error::Error;

/// Returns whether the agent serves a path, and Consul allows only GET for it.
pub(super) fn is_read_only(path: &[&str]) -> bool {
    matches!(
        path,
        ["v1", "catalog", "services" | "service" | "datacenters" | "nodes" | "node" | "node-services", ..]
            | ["v1", "health", "service" | "checks" | "state" | "node", ..]
            | ["v1", "agent", "self" | "services" | "service" | "checks" | "members" | "health", ..]
            | ["v1", "status", "leader" | "peers"]
            | ["v1", "agent", "metrics"]
            | ["v1", "operator", "raft", "configuration"]
            | ["v1", "operator", "autopilot", "health"]
            | ["v1", "coordinate", "nodes" | "node" | "datacenters", ..]
    )
}

/// Returns whether a path changes a registration, and so allows only PUT.
pub(super) fn is_write(path: &[&str]) -> bool {
    matches!(
        path,
        ["v1", "agent", "check", ..]
            | ["v1", "agent", "maintenance" | "reload" | "leave"]
            | ["v1", "catalog", "register" | "deregister"]
            | ["v1", "agent", "service", "register" | "deregister" | "maintenance", ..]
    )
}

/// Returns the methods of an endpoint for keys or sessions; `None` for any other path.
pub(super) fn kv_methods(path: &[&str]) -> Option<&'static str> {
    match path {
        ["v1", "kv", ..] => Some("OPTIONS,GET,PUT,DELETE"),
        ["v1", "txn"] | ["v1", "session", "create" | "renew" | "destroy", ..] => Some("OPTIONS,PUT"),
        ["v1", "session", "info" | "list" | "node", ..] => Some("OPTIONS,GET"),
        _ => None,
    }
}

/// Returns the error for a path that is not served: 501 within Consul's API, and otherwise 404.
pub(super) fn unknown(path: &[&str]) -> Error {
    let text = match path {
        ["v1", "acl", ..] | ["v1", "agent", "token", ..] => "the ACL API is left out, use --http-token-file",
        ["v1", "query", ..] => "prepared queries are left out, use health/service with a filter",
        ["v1", "agent", "metrics"] => "metrics in JSON are left out, add ?format=prometheus",
        ["v1", "event", ..] => "events are left out, write a key and watch it",
        ["v1", "connect" | "config" | "discovery-chain", ..]
        | ["v1", "agent" | "catalog" | "health", "connect" | "ingress" | "gateway-services", ..] => {
            "Connect, the service mesh, is left out"
        }
        ["v1", ..] => "not in the agent's subset of Consul's API",
        _ => {
            return Error::not_found(
                "unknown path, try /v1/catalog/services, /prometheus/targets or /metrics",
            );
        }
    };
    Error::new(StatusCode::NOT_IMPLEMENTED, format!("{text}, see docs/reference/agent.md"))
}
