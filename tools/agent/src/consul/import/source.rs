//! Reads the keys of a running Consul, and finds the rest of its state, which an import leaves behind.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::connection::{Connection, decode};
use super::report::{Category, Report};
use crate::consul::kv::layout::NODE_CHECK;
use crate::error::{Error, Result};

/// The ids of the built-in policies `global-management` and `builtin/global-read-only`.
const GLOBAL_POLICIES: [&str; 2] =
    ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];

/// The names of the keys with a prefix. Any write among those keys makes the next listing differ.
#[derive(PartialEq)]
pub struct Listing {
    pub names: BTreeSet<String>,
    index: HeaderValue,
}

/// A key in Consul.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Row {
    pub key: String,
    #[serde(deserialize_with = "from_base64")]
    pub value: Bytes,
    pub flags: u64,
    /// Empty unless a session holds the key.
    #[serde(default)]
    pub session: String,
    pub modify_index: u64,
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Bytes, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(D::Error::custom)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnResponse {
    results: Option<Vec<TxnResult>>,
    errors: Option<Vec<TxnError>>,
}

#[derive(Deserialize)]
struct TxnResult {
    #[serde(rename = "KV")]
    row: Row,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TxnError {
    op_index: usize,
    what: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    notes: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    node: String,
    address: String,
}

/// Fails unless the token can read everything.
///
/// Consul omits what a token may not read. It only says so from version 1.11, and never to an anonymous client.
pub async fn check_token(consul: &mut Connection, report: &mut Report) -> Result<()> {
    let path = "acl/token/self";
    let response = consul.send(Method::GET, path, Bytes::new()).await?;
    let token: Value = match response.status() {
        StatusCode::UNAUTHORIZED if response.body().starts_with(b"ACL support disabled") => return Ok(()),
        StatusCode::FORBIDDEN => Value::Null,
        _ => decode(path, &response, StatusCode::OK)?,
    };

    // Any further policy or role could have a `deny` rule.
    let list = |field: &str| token[field].as_array().map(Vec::as_slice).unwrap_or_default();
    let is_global = |policy: &Value| GLOBAL_POLICIES.iter().any(|id| policy["ID"] == *id);
    let policies = list("Policies");
    if policies.is_empty() || !policies.iter().all(is_global) || !list("Roles").is_empty() {
        return Err(Error::forbidden(
            "Consul's ACLs could hide keys from the import, set CONSUL_HTTP_TOKEN to a valid token that has only the \
             policy global-management or builtin/global-read-only",
        ));
    }
    report.add(Category::Acls, "all tokens, policies and roles", "");
    Ok(())
}

pub async fn list(consul: &mut Connection, prefix: &str) -> Result<Listing> {
    let path = format!("kv/{}?keys&consistent", utf8_percent_encode(prefix, NON_ALPHANUMERIC));
    let response = consul.send(Method::GET, &path, Bytes::new()).await?;
    let names = match response.status() {
        StatusCode::NOT_FOUND => BTreeSet::new(),
        StatusCode::MOVED_PERMANENTLY => {
            return Err(Error::invalid("Consul can't list this --prefix, remove leading or double slashes"));
        }
        _ => decode(&path, &response, StatusCode::OK)?,
    };
    let index = response.headers().get("x-consul-index").cloned();
    let index = index
        .ok_or_else(|| Error::invalid("a response has no X-Consul-Index, connect to Consul directly"))?;
    Ok(Listing { names, index })
}

/// Reads up to 64 keys in order, and omits those that no longer exist.
///
/// A transaction keeps the names out of the URL, where Consul would rewrite `a//b` or `a/../b`.
pub async fn read(consul: &mut Connection, mut names: Vec<&str>) -> Result<Vec<Row>> {
    let path = "txn?consistent";
    let incomplete =
        || Error::forbidden("Consul withheld keys that it had listed, check the token and try again");
    while !names.is_empty() {
        let gets: Value = names.iter().map(|name| json!({ "KV": { "Verb": "get", "Key": name } })).collect();
        let response = consul.send(Method::PUT, path, gets.to_string().into()).await?;
        if response.status() != StatusCode::CONFLICT {
            let results = decode::<TxnResponse>(path, &response, StatusCode::OK)?.results;
            let rows: Vec<_> = results.into_iter().flatten().map(|result| result.row).collect();
            let is_complete = rows.iter().map(|row| row.key.as_str()).eq(names);
            return if is_complete { Ok(rows) } else { Err(incomplete()) };
        }

        // One missing key fails the whole transaction.
        let errors = decode::<TxnResponse>(path, &response, StatusCode::CONFLICT)?.errors;
        let of_missing = errors.iter().flatten().filter(|error| error.what.contains("doesn't exist"));
        let missing: Vec<_> = of_missing.filter_map(|error| names.get(error.op_index).copied()).collect();
        if missing.is_empty() {
            return Err(incomplete());
        }
        names.retain(|name| !missing.contains(name));
    }
    Ok(Vec::new())
}

/// Reports the state other than keys.
pub async fn scan_catalog(consul: &mut Connection, report: &mut Report) -> Result<()> {
    let nodes: Vec<Node> = consul.get("catalog/nodes").await?;
    let checks: Vec<Check> = consul.get("health/state/any").await?;
    let mut nodes_with_agent = BTreeSet::new();
    for Check { node, id, notes } in checks {
        if id == NODE_CHECK {
            nodes_with_agent.insert(node);
        } else if id == "_node_maintenance" {
            report.add(Category::Maintenance, node, notes);
        } else if let Some(instance) = id.strip_prefix("_service_maintenance:") {
            report.add(Category::Maintenance, format!("{node}/{instance}"), notes);
        }
    }

    for Node { node, address } in nodes.iter().filter(|node| !nodes_with_agent.contains(&node.node)) {
        report.add(Category::Outside, node, address);
        let path = format!("catalog/node/{}", utf8_percent_encode(node, NON_ALPHANUMERIC));
        let details: Value = consul.get(&path).await?;
        for (id, instance) in details["Services"].as_object().into_iter().flatten() {
            report.add(
                Category::Outside,
                format!("{node}/{id}"),
                instance["Service"].as_str().unwrap_or_default(),
            );
        }
    }

    let services: BTreeMap<String, IgnoredAny> = consul.get("catalog/services").await?;
    for name in services.into_keys().filter(|name| name != "consul") {
        report.add(Category::Services, name, "");
    }

    let queries: Vec<Value> = consul.get("query").await?;
    for query in &queries {
        let text = |field: &str| query[field].as_str().unwrap_or_default();
        // The id of a query can grant access to its results, so it isn't shown.
        let name = if text("Name").is_empty() { "(unnamed)" } else { text("Name") };
        report.add(Category::PreparedQueries, name, query["Service"]["Service"].as_str().unwrap_or_default());
    }

    let agent: Value = consul.get("agent/self").await?;
    let datacenters: Vec<String> = consul.get("catalog/datacenters").await?;
    for name in datacenters.iter().filter(|name| agent["Config"]["Datacenter"] != name.as_str()) {
        report.add(Category::Datacenters, name, "");
    }
    Ok(())
}
