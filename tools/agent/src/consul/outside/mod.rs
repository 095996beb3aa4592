//! Nodes without an agent, from `catalog/register`. Their records have no lease, and any agent may change them.
//!
//! The record of a node lists its instances. A request reads them all, and writes the difference in one transaction.
//! Another client can damage or delete that record, so the view adds the instances that it fails to list.
//!
//! An instance that has a lease is never changed.

mod node;

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::{is_over_limit, limit_reads};
use folkmoot_client::{Client, Compare, Delete, Get, Is, KeyValue, Op, Put, Txn};
use http::StatusCode;
use serde_json::json;
use tokio::time::timeout;

use self::node::{Node, Service};
use super::nesting::{is_conflict, nest};
use crate::catalog::nodes::{self, AGENT_RECORD, OUTSIDE_RECORD};
use crate::catalog::{Namespace, View};
use crate::definition::outside::{Change, Request};
use crate::details::Details;
use crate::error::{Error, Result};
use crate::local::{Authorize, local_id, record_id};
use crate::metrics::REFUSED_REGISTRATIONS;

/// Attributes of a node's record: the service of each id as JSON, the size of all records, and the holder of their share.
const INSTANCES: &str = "instances";
const BYTES: &str = "bytes";
const OWNER: &str = "owner";
/// Limit of the records of one node. A change can rewrite them all, in one request to the store.
const NODE_BYTES_MAX: usize = 1 << 20;
/// A request names each key in a condition and in a write.
const KEY_COPIES: usize = 2;
/// Records in one read.
const READS_MAX: usize = 64;
/// Limit of the keys that a request reads: those that the record lists, and those in the view. A full node has fewer.
const CANDIDATES_MAX: usize = 4000;
/// Limit for all attempts of a request, and then for its change to appear in the views.
const WRITE_TIMEOUT: Duration = Duration::from_secs(7);
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Applies one request.
pub struct Writer<'a> {
    pub client: &'a Client,
    pub services: &'a Namespace,
    pub nodes: &'a Namespace,
    pub authorize: Authorize<'a>,
    pub owner: String,
    /// Limit of the records of all outside nodes in the namespace.
    pub bytes_max: usize,
}

/// A node as the store has it.
#[derive(Default)]
struct Stored {
    node: Node,
    /// Its own record and those of its instances, by key.
    records: BTreeMap<String, KeyValue>,
    has_agent: bool,
}

/// Encoded records by key.
type Records = BTreeMap<String, String>;

/// The keys that may hold an instance of a node, each with its id on the node.
type Candidates = BTreeMap<String, String>;

fn key(namespace: &Namespace, service: &str, id: &str) -> String {
    format!("{}{service}/{id}", namespace.layout.prefix())
}

/// Returns the key and the value of a record, in the format of the registry.
fn encode(namespace: &Namespace, mut record: Instance) -> Result<(String, String)> {
    record.namespace = namespace.layout.namespace().into();
    record.check_for_group()?;
    let value = json!({"Op": 0, "Addr": record.addr(), "Metadata": record});
    Ok((key(namespace, &record.service, &record.id), value.to_string()))
}

fn too_large() -> Error {
    Error::invalid(format!(
        "outside node too large, divide its instances among several nodes or shorten their ids limit_bytes={NODE_BYTES_MAX}"
    ))
}

fn enlarged() -> Error {
    Error::internal("another client has enlarged the records of the node, delete them in the store")
}

fn write_error(error: Error) -> Error {
    if error.status != StatusCode::SERVICE_UNAVAILABLE {
        return error;
    }
    Error::unavailable(format!("the change may have been applied, repeat the request: {error}"))
}

/// Returns the transaction that writes the `changed` keys. `own` is the key of the node's record.
///
/// Every change rewrites that record, so its revision orders the requests of all agents. The conditions on instances
/// only guard against other clients, such as an operator's drain.
fn transaction(own: &String, changed: &[String], old: &BTreeMap<String, KeyValue>, new: &Records) -> Txn {
    let unchanged = |key: &String| {
        Compare::mod_revision(key.clone(), Is::Equal, old.get(key).map_or(0, |kv| kv.mod_revision))
    };
    let write = |key: &String| match new.get(key) {
        Some(value) => Op::from(Put::new(key, value)),
        None => Op::from(Delete::new(key.clone())),
    };

    let instances = changed.iter().filter(|key| *key != own);
    let keys = [own].into_iter().chain(instances);
    let conditions = keys.clone().map(unchanged).collect();
    let writes = if changed.is_empty() { Vec::new() } else { keys.map(write).collect() };
    nest(conditions, writes, own)
}

impl Writer<'_> {
    /// Changes the store, and waits briefly until the views show that. Nothing is queued during an outage.
    pub async fn apply(&self, request: &Request) -> Result<()> {
        let attempts = async {
            loop {
                if let Some(written) = self.attempt(request).await? {
                    return Result::Ok(written);
                }
            }
        };
        let text = "store not reached in time, the change may have been applied, repeat the request";
        let (revision, keys) =
            timeout(WRITE_TIMEOUT, attempts).await.map_err(|_| Error::unavailable(text))??;

        for namespace in [self.services, self.nodes] {
            if keys.iter().any(|key| key.starts_with(namespace.layout.prefix())) {
                let is_current = |view: &View| view.is_on_demand || view.revision >= revision;
                let _ = timeout(VIEW_TIMEOUT, namespace.view.subscribe().wait_for(is_current)).await;
            }
        }
        Ok(())
    }

    /// Returns the revision and the changed keys, or `None` if another request came between the read and the write.
    async fn attempt(&self, request: &Request) -> Result<Option<(i64, Vec<String>)>> {
        let name = request.node.to_ascii_lowercase();
        let Stored { mut node, records: old, has_agent } = self.read(request).await?;
        let is_registration = matches!(request.change, Change::Register(_));
        if has_agent && (is_registration || old.is_empty()) {
            let text = format!("node has a running agent, use /v1/agent/ there node={:?}", request.node);
            return Err(Error::new(StatusCode::CONFLICT, text));
        }

        node.apply(&request.change, self.authorize)?;
        if let Change::Register(new) = &request.change
            && let Some(service) = &new.service
        {
            self.services.view.borrow().check_spelling(&service.instance.service)?;
        }
        let (new, bytes) = self.records(&node)?;
        if is_registration {
            self.admit(&name, bytes)?;
        }

        let is_changed =
            |key: &&String| old.get(*key).map(|kv| &kv.value[..]) != new.get(*key).map(String::as_bytes);
        let added = new.keys().filter(|key| !old.contains_key(*key));
        let changed: Vec<_> = added.clone().chain(old.keys()).filter(is_changed).cloned().collect();

        let mut txn = transaction(&key(self.nodes, &name, OUTSIDE_RECORD), &changed, &old, &new);
        for key in added.filter(|key| key.starts_with(self.services.layout.prefix())) {
            txn = txn.or_else(Get::new(key.clone()));
        }

        let response = match self.client.commit(txn).await {
            Ok(response) => response,
            Err(error) if is_conflict(&error) => return Ok(None),
            Err(error) => return Err(write_error(error.into())),
        };
        if let Some(kv) = response.get(0).and_then(|get| get.first()).filter(|kv| kv.lease != 0) {
            let text = format!("a running process has registered this instance key={:?}", kv.key_text());
            return Err(Error::new(StatusCode::CONFLICT, text));
        }
        Ok(response.succeeded.then_some((response.header.revision, changed)))
    }

    async fn get(&self, keys: &[String]) -> Result<Vec<Option<KeyValue>>> {
        let txn = keys.iter().fold(Txn::new(), |txn, key| txn.and_then(Get::new(key.clone())));
        let response = limit_reads(2 * NODE_BYTES_MAX, self.client.commit(txn)).await;
        let response =
            response.map_err(|error| if is_over_limit(&error) { enlarged() } else { error.into() })?;
        Ok((0..keys.len()).map(|at| response.get(at)?.first().cloned()).collect())
    }

    async fn read(&self, request: &Request) -> Result<Stored> {
        let name = request.node.to_ascii_lowercase();
        let found = self.get(&[AGENT_RECORD, OUTSIDE_RECORD].map(|id| key(self.nodes, &name, id))).await?;
        let mut stored = Stored { has_agent: found[0].is_some(), ..Stored::default() };
        stored.node.name.clone_from(&request.node);

        let mut listed: Option<BTreeMap<String, String>> = None;
        if let Some(kv) = &found[1] {
            stored.records.insert(kv.key_text().into(), kv.clone());
            // A damaged record counts as missing, and is replaced.
            let is_valid =
                |one: &Instance| one.node.eq_ignore_ascii_case(&name) && Details::of(one).node.is_outside;
            if let Some(record) = self.nodes.layout.read(kv).filter(is_valid) {
                listed = record.attrs.get(INSTANCES).and_then(|json| serde_json::from_str(json).ok());
                stored.node.details = Details::of(&record).node;
                stored.node.name = record.node;
                stored.node.address = record.host;
            }
        }

        let registration = match &request.change {
            Change::Register(new) => Some(new),
            _ => None,
        };
        // A read of the whole namespace is too costly for each new node.
        let is_new =
            registration.is_some() && found[1].is_none() && self.services.view.borrow().stale_since.is_none();
        let is_only_agent = stored.has_agent && found[1].is_none();
        if listed.is_none() && !is_new && !is_only_agent {
            self.require_complete_view(&name).await?;
        }

        let mut candidates = self.search_view(&name);
        let named = registration
            .and_then(|new| new.service.as_ref())
            .map(|new| (&new.instance.id, &new.instance.service));
        for (id, service) in listed.iter().flatten().take(CANDIDATES_MAX).chain(named) {
            candidates.insert(key(self.services, service, &record_id(id, &stored.node.name)), id.clone());
        }
        if candidates.len() > CANDIDATES_MAX {
            let text = "another client has added too many instances to the node, delete them in the store";
            return Err(Error::internal(format!("{text} node={name:?}")));
        }
        self.read_instances(&mut stored, &Vec::from_iter(candidates)).await?;
        Ok(stored)
    }

    /// Waits until the view has all instances that the store has now. Fails if it cannot have them.
    async fn require_complete_view(&self, name: &str) -> Result<()> {
        let text = "node has no valid record, and this agent cannot search for its instances";
        if self.services.demand.is_some() {
            let text = format!("{text}, use one without --on-demand node={name:?}");
            return Err(Error::new(StatusCode::NOT_IMPLEMENTED, text));
        }

        Box::pin(self.services.catch_up(self.client, None)).await?;
        if self.services.view.borrow().is_partial {
            return Err(Error::unavailable(format!("{text}, raise --max-memory-bytes node={name:?}")));
        }
        Ok(())
    }

    /// Returns the outside instances of a node in the view.
    fn search_view(&self, name: &str) -> Candidates {
        let view = self.services.view.borrow();
        let instances = view.entries().map(|entry| &entry.instance);
        let on_node =
            instances.filter(|one| one.node.eq_ignore_ascii_case(name) && Details::of(one).node.is_outside);
        let candidate =
            |one: &Instance| (key(self.services, &one.service, &one.id), local_id(one).into_owned());
        on_node.take(CANDIDATES_MAX + 1).map(candidate).collect()
    }

    /// Adds the instances with these keys and ids, except those that a process has taken over.
    async fn read_instances(&self, stored: &mut Stored, candidates: &[(String, String)]) -> Result<()> {
        let mut bytes = 0;
        for chunk in candidates.chunks(READS_MAX) {
            let keys: Vec<_> = chunk.iter().map(|(key, _)| key.clone()).collect();

            for ((_, id), kv) in chunk.iter().zip(self.get(&keys).await?) {
                let Some(kv) = kv.filter(|kv| kv.lease == 0) else { continue };
                bytes += kv.value.len();
                // A drain adds some bytes, and must not make a full node unreadable.
                if bytes > 2 * NODE_BYTES_MAX {
                    return Err(enlarged());
                }
                if let Some(record) = self.services.layout.read(&kv) {
                    stored.node.recover_from(&record);
                    stored.node.services.insert(id.clone(), Service::from_record(record));
                }
                stored.records.insert(kv.key_text().into(), kv);
            }
        }
        Ok(())
    }

    /// Returns all records of a node, and their size.
    fn records(&self, node: &Node) -> Result<(Records, usize)> {
        if node.address.is_empty() {
            return Ok((Records::new(), 0));
        }
        let instances =
            node.services.iter().map(|(id, service)| encode(self.services, node.record(id, service)));
        let mut records = instances.collect::<Result<Records>>()?;

        if node.is_recovered {
            return Ok((records, 0));
        }

        let listed: BTreeMap<_, _> = node.services.iter().map(|(id, service)| (id, service.name())).collect();
        let own = nodes::record(&node.name, &node.address, &node.details)
            .attr(INSTANCES, json!(listed).to_string());
        let instance_bytes: usize =
            records.iter().map(|(key, value)| KEY_COPIES * key.len() + value.len()).sum();
        let bytes = json!(own).to_string().len() + instance_bytes;

        // The list of instances must fit into one record.
        let own = own.attr(BYTES, bytes.to_string()).attr(OWNER, &self.owner);
        records
            .extend([encode(self.nodes, own)
                .map_err(|error| if listed.is_empty() { error } else { too_large() })?]);
        Ok((records, bytes))
    }

    /// Fails if a node grows to `bytes`, and its owner would then hold more than it leaves free.
    fn admit(&self, name: &str, bytes: usize) -> Result<()> {
        if bytes > NODE_BYTES_MAX {
            return Err(too_large());
        }

        let view = self.nodes.view.borrow();
        let mut of_all = bytes;
        let mut of_owner = bytes;
        for Instance { service, attrs, .. } in view.entries().map(|entry| &entry.instance) {
            let stated = attrs.get(BYTES).and_then(|text| text.parse().ok()).unwrap_or(0).min(NODE_BYTES_MAX);
            if service != name {
                of_all += stated;
                of_owner += if attrs.get(OWNER) == Some(&self.owner) { stated } else { 0 };
            } else if bytes <= stated {
                return Ok(());
            }
        }
        if !view.is_partial && of_all + of_owner <= self.bytes_max {
            return Ok(());
        }

        let text = "too many outside nodes and instances, deregister some or raise --max-memory-bytes";
        if REFUSED_REGISTRATIONS.is_worth_a_log_line() {
            tracing::warn!(node = name, "{text}");
        }
        Err(Error::new(StatusCode::INSUFFICIENT_STORAGE, format!("{text} limit_bytes={}", self.bytes_max)))
    }
}
