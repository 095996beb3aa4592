//! Finds the endpoint of a `GET`, and serves the reads of the catalog from its views.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

use super::bodies::Head;
use super::paths::unknown;
use super::query::{Blocking, Params};
use super::render::{Format, NodePart, Read};
use super::response::{JSON, Response, document, indexed, respond, with_consistency};
use super::selection::{self, FilterText};
use super::{Api, STEP_TIME_MAX, metrics, on_demand};
use crate::catalog::{Namespace, View};
use crate::consul::filter::Predicate;
use crate::error::{Error, Result};
use crate::limits::Account;

const METRICS_TEXT: &str = "text/plain; version=0.0.4";

impl Api {
    /// Fails while a read would fail for lack of data.
    pub(super) fn check_readiness(&self, params: &Params) -> Result<()> {
        for namespace in self.catalog.namespaces() {
            require_view(self.catalog.routed(namespace))?;
        }
        for (namespace, name) in self.config.follow.iter().filter_map(|name| self.catalog.locate(name)) {
            if !namespace.view.borrow().has_read(name) {
                return Err(namespace.unread(name));
            }
        }
        match params.get("exclude") {
            None => self.require_keys(),
            Some("keys") => Ok(()),
            Some(_) => Err(Error::invalid("invalid parameter, expected keys parameter=exclude")),
        }
    }

    /// Serves a `GET` or a `HEAD`. `path` has the decoded parts between the slashes.
    pub(super) async fn get(&self, path: &[&str], params: &Params, account: &Account) -> Result<Response> {
        // These ignore `dc`, which some clients add to every request.
        match path {
            // Only Consul's servers are in its pool for the WAN.
            ["v1", "agent", "members"] if params.get("wan").is_some() => {
                return Ok(document(&json!([]), account));
            }
            ["v1", "agent", "members"] => {}
            ["v1", "agent", "metrics"] if params.get("format") == Some("prometheus") => {}
            ["v1", "agent", "metrics"] => return Err(unknown(path)),
            ["v1", "coordinate", "datacenters"] => {
                let area = |namespace: &Arc<Namespace>| json!({"Datacenter": namespace.name, "AreaID": "wan", "Coordinates": []});
                return Ok(document(&self.catalog.namespaces().iter().map(area).collect(), account));
            }
            ["v1", "agent", rest @ ..] => return Box::pin(self.read_agent(rest, params, account)).await,
            ["v1", "catalog", "datacenters"] => {
                let names = self.catalog.namespaces().iter().map(|namespace| namespace.name.as_str());
                return Ok(document(&names.collect(), account));
            }
            _ => {}
        }

        let namespace = self.namespace(params.get("dc").or(params.get("namespace")))?;

        let name = |parts: &[&str]| match parts {
            [] | [""] => {
                Err(Error::invalid("missing service name, node name or state at the end of the path"))
            }
            _ => Ok(parts.join("/")),
        };
        let node =
            |parts, part| name(parts).map(|name| (Format::Node(name.to_ascii_lowercase(), part), None));
        let (format, service) = match path {
            ["v1", "operator", "raft", "configuration"] => {
                return Box::pin(self.raft_configuration(account)).await;
            }
            ["v1", "operator", "autopilot", "health"] => return Box::pin(self.store_health(account)).await,
            ["metrics"] | ["v1", "agent", "metrics"] => {
                let page = account.charged(metrics::render(&self.catalog).into());
                return Ok(respond(StatusCode::OK, METRICS_TEXT, page));
            }
            ["followed"] => return Ok(document(&on_demand::describe(namespace)?, account)),
            ["prometheus", "targets"] => (
                Format::Targets(params.get("port").map(String::from)),
                params.get("service").map(String::from),
            ),
            ["v1", "catalog", "services"] => (Format::Names, None),
            ["v1", "catalog", "service", rest @ ..] => (Format::Catalog, Some(name(rest)?)),
            ["v1", "health", "service", rest @ ..] => {
                (Format::Health { only_passing: params.flag("passing")? }, Some(name(rest)?))
            }
            ["v1", "health", "checks", rest @ ..] => (Format::Checks, Some(name(rest)?)),
            ["v1", "health", "state", rest @ ..] => (Format::State(name(rest)?), None),
            ["v1", "session", rest @ ..] => return Box::pin(self.read_sessions(rest, params, account)).await,
            ["v1", "kv", key @ ..] => return Box::pin(self.read_keys(&key.join("/"), params, account)).await,
            ["v1", "catalog", "nodes"] => (Format::Nodes, None),
            ["v1", "agent", "members"] => (Format::Members, None),
            ["v1", "catalog", "node", rest @ ..] => node(rest, NodePart::ServicesById)?,
            ["v1", "catalog", "node-services", rest @ ..] => node(rest, NodePart::ServiceList)?,
            ["v1", "health", "node", rest @ ..] => node(rest, NodePart::Checks)?,
            // Agents measure no round trips. These are the responses of a Consul without coordinates.
            ["v1", "coordinate", "nodes"] => {
                let index = 1;
                let blocking = Blocking::parse(params, &self.config)?;
                blocking.wait_until(&namespace.view, |_| !blocking.has_seen(&(index..=index))).await;
                return Ok(indexed(document(&json!([]), account), index, namespace, None));
            }
            ["v1", "coordinate", "node", ..] => return Err(Error::not_found("nodes have no coordinates")),
            ["v1", "status", "leader"] => return Ok(document(&json!(self.leader()), account)),
            ["v1", "status", "peers"] => return Ok(document(&json!([self.leader()]), account)),
            _ => return Err(unknown(path)),
        };

        let namespace = if format.follows_failover() { self.catalog.routed(namespace) } else { namespace };
        let tags = match format {
            Format::Catalog | Format::Health { .. } | Format::Targets(_) => params.tags(),
            _ => Vec::new(),
        };
        let (filter, node_meta) = selection::parse(&format, params)?;
        let read =
            Read { format, service, tags, node_meta, with_weight_tag: self.config.traefik_weight_tags };
        let blocking = Blocking::parse(params, &self.config)?;
        let response = self.read(namespace, read, filter, blocking, account).await?;
        Ok(with_consistency(response, params))
    }

    /// Serves a read of the catalog, which may be a blocking or a consistent query. Equal requests share one body.
    async fn read(
        &self,
        namespace: &Namespace,
        read: Read,
        filter: FilterText,
        blocking: Blocking,
        account: &Account,
    ) -> Result<Response> {
        let _hold = Box::pin(on_demand::hold(namespace, read.service.as_deref(), account)).await?;
        require_view(namespace)?;
        let subject = read.service.as_deref().unwrap_or_default().to_ascii_lowercase();
        self.check_filter(account, &subject, &filter).await?;
        if blocking.is_consistent {
            let service = read.service.as_deref();
            let catch_up = Box::pin(async {
                match &self.catalog.failover {
                    Some(failover) if std::ptr::eq(namespace, &*failover.combined) => {
                        failover.catch_up(&self.client, service).await
                    }
                    _ => namespace.catch_up(&self.client, service).await,
                }
            });
            self.consult_store(account, &subject, catch_up).await?;
        }

        let nodes = namespace.nodes.clone().filter(|_| read.format.lists_nodes());
        if let Some(nodes) = &nodes {
            let outcome = Box::pin(self.require_nodes(namespace)).await;
            // Gateways need this list for its instances, also from a cache that has no nodes.
            if !matches!(read.format, Format::State(_)) {
                outcome?;
            }
            if blocking.is_consistent && !nodes.view.borrow().is_denied {
                self.consult_store(account, &subject, Box::pin(nodes.catch_up(&self.client, None))).await?;
            }
        }

        let read = Arc::new(read);
        // The two views receive their changes in any order, so only the sum of their indexes moves with each.
        let indexes_of = |view: &View| {
            let index = read.index(view) + nodes.as_ref().map_or(0, |nodes| nodes.view.borrow().index);
            index..=index
        };
        let encode = || {
            let node_bytes = nodes.as_ref().map_or(0, |nodes| nodes.view.borrow().bytes);
            let bytes = read.bytes(&namespace.view.borrow()) + node_bytes;
            let view = namespace.view.subscribe();
            let read = read.clone();
            let nodes = nodes.clone();
            let encode = move |predicate: Predicate| encode_view(&read, &view, nodes.as_deref(), predicate);
            Box::pin(self.encode_filtered(account, &subject, bytes, filter.clone(), encode))
        };
        let key = format!("view/{}/{read:?}/{:?}", namespace.name, filter.text);
        let (Head { status, index, .. }, body) =
            self.bodies.answer(key, &blocking, &namespace.view, indexes_of, encode).await?;
        if status != StatusCode::OK {
            return Err(namespace.unread(&subject));
        }

        Ok(indexed(body.respond(status, JSON, account), index, namespace, Some(&subject)))
    }

    /// Runs a consistent read once it has a permit.
    pub(super) async fn consult_store(
        &self,
        account: &Account,
        subject: &str,
        read: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let limited = async {
            let _permit = self.consistent_reads.acquire(&account.tenant(), subject).await;
            read.await
        };
        timeout(STEP_TIME_MAX, limited)
            .await
            .map_err(|_| Error::unavailable("store not reached for a consistent read"))?
    }
}

/// Fails until the view has been filled from the store or from the cache.
fn require_view(namespace: &Namespace) -> Result<()> {
    if namespace.view.borrow().is_ready {
        return Ok(());
    }
    let text =
        format!("the agent has not read the registry from the store yet namespace={:?}", namespace.name);
    Err(Error::unavailable(text))
}

/// Encodes the current result of a read of the catalog.
fn encode_view(
    read: &Read,
    view: &watch::Receiver<View>,
    nodes: Option<&Namespace>,
    predicate: Predicate,
) -> (Head, Vec<u8>) {
    let view = view.borrow();
    let mut index = read.index(&view);
    let mut records = Vec::new();
    if let Some(nodes) = nodes {
        let nodes = nodes.view.borrow();
        index += nodes.index;
        records = read.select(&nodes);
    }
    let services = read.select(&view);
    // The service may have been dropped for lack of room during the wait.
    let is_known = read.service.as_ref().is_none_or(|name| view.can_answer(name));
    let status = if is_known { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // The borrow would block updates of the view during the encoding.
    drop(view);

    let body = read.encode(&services, &records, predicate);
    // Gateways watch the list of names to learn of new instances too, which works in Consul.
    let signal = if read.format == Format::Names { index } else { 0 };
    (Head::new(status, index, &body).waking_on(signal), body)
}
