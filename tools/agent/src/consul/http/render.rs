//! The results of reads, in the JSON of Consul and of Prometheus. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_client::recipes::registry::{Health, Instance};
use serde::{Serialize, Serializer as _};
use serde_json::{Value, json};

use super::agent::member;
use super::rows::{self, CheckList, Rows};
use super::selection::WantedMeta;
use crate::catalog::{Entry, Service, View, nodes, repeated_bytes};
use crate::consul::filter::Predicate;
use crate::details::{node_name, own_attributes};
use crate::local::local_id;

/// Limit of the [`repeated_bytes`] in one response. Beyond it, the heaviest services show one check for each instance.
const REPEATED_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, PartialEq)]
pub enum Format {
    /// `catalog/services`.
    Names,
    /// `catalog/service/S`.
    Catalog,
    /// `health/service/S`.
    Health { only_passing: bool },
    /// `health/checks/S`.
    Checks,
    /// `health/state/STATE`, with the state or `any`.
    State(String),
    /// Prometheus' HTTP discovery, with the name of the port.
    Targets(Option<String>),
    /// `catalog/nodes`.
    Nodes,
    /// `agent/members`.
    Members,
    /// A part of the node with this name, in lower case.
    Node(String, NodePart),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum NodePart {
    /// `catalog/node/N`.
    ServicesById,
    /// `catalog/node-services/N`.
    ServiceList,
    /// `health/node/N`.
    Checks,
}

impl Format {
    /// Returns whether callers use the result to choose an instance. Scrape targets and nodes stay those of this site.
    pub fn follows_failover(&self) -> bool {
        matches!(self, Self::Names | Self::Catalog | Self::Health { .. } | Self::Checks | Self::State(_))
    }

    /// Returns whether the result also depends on the records of nodes.
    pub fn lists_nodes(&self) -> bool {
        matches!(self, Self::State(_) | Self::Nodes | Self::Members | Self::Node(..))
    }
}

/// A read of one namespace.
#[derive(Debug)]
pub struct Read {
    pub format: Format,
    /// `None` for all services.
    pub service: Option<String>,
    pub tags: Vec<String>,
    pub node_meta: WantedMeta,
    pub with_weight_tag: bool,
}

impl Read {
    /// Returns the index on which this read blocks.
    pub fn index(&self, view: &View) -> u64 {
        match &self.service {
            Some(name) => view.index_of(name),
            None if matches!(self.format, Format::Names | Format::Nodes | Format::Members) => {
                view.names_index
            }
            None => view.index,
        }
    }

    /// Returns the estimated size of the result.
    pub fn bytes(&self, view: &View) -> usize {
        match &self.service {
            Some(name) => view.service(name).map_or(0, |service| service.bytes),
            None => view.bytes,
        }
    }

    /// Returns the services that this read covers, so that they can be encoded without a borrow of the view.
    pub fn select(&self, view: &View) -> Vec<Arc<Service>> {
        match &self.service {
            Some(name) => view.service(name).cloned().into_iter().collect(),
            None => view.services.values().cloned().collect(),
        }
    }

    /// Returns the JSON for the selected instances of `services`. `records` are those of the nodes.
    pub fn encode(
        &self,
        services: &[Arc<Service>],
        records: &[Arc<Service>],
        predicate: Predicate,
    ) -> Vec<u8> {
        let all = services.iter().flat_map(|service| &service.entries).map(Arc::as_ref);
        let all = all.filter(|entry| self.tags.iter().all(|tag| entry.has_tag(tag)));
        let listed = all.clone().filter(|entry| entry.is_listed() && self.node_meta.accepts(entry));

        // Only the formats with checks need this set.
        let abridged = std::cell::LazyCell::new(|| abridged(services));
        let check_list = |entry: &Entry| {
            if abridged.contains(&entry.instance.service) { CheckList::Abridged } else { CheckList::Full }
        };

        let nodes = std::cell::LazyCell::new(|| nodes::collect(records, services));
        let node_rows = || {
            nodes.values().filter(|entry| self.node_meta.accepts(entry)).map(|entry| Rows::of_entry(entry))
        };

        match &self.format {
            Format::Names => object(services.iter().filter_map(|service| self.summary(service, predicate))),
            Format::Catalog => filtered(
                predicate,
                listed.map(Rows::of_entry).map(|rows| rows.catalog(self.service_of(&rows))),
            ),
            Format::Health { only_passing } => {
                let selected = listed.filter(|entry| !only_passing || entry.health() == Health::Up);
                filtered(
                    predicate,
                    selected.map(|entry| {
                        let rows = Rows::of_entry(entry);
                        rows.health(self.service_of(&rows), check_list(entry))
                    }),
                )
            }
            Format::Checks => {
                filtered(predicate, listed.flat_map(|entry| Rows::of_entry(entry).checks(check_list(entry))))
            }
            Format::State(state) => {
                let of_instances = listed.flat_map(|entry| {
                    let rows = Rows::of_entry(entry);
                    let checks = rows.checks(check_list(entry));
                    // Traefik and Fabio notice an instance only through a check in this list.
                    if checks.is_empty() { vec![rows.summary_check()] } else { checks }
                });
                let checks = node_rows().flat_map(|rows| rows.node_checks()).chain(of_instances);
                filtered(predicate, checks.filter(|check| state == "any" || check.status == state))
            }
            Format::Nodes => filtered(predicate, node_rows().map(|rows| rows.node_row())),
            Format::Members => list(nodes.values().filter_map(|entry| {
                let rows = Rows::of_entry(entry);
                let Instance { node, namespace, .. } = &entry.instance;
                rows.has_agent().then(|| member(node, rows.node_address(), namespace))
            })),
            Format::Node(name, part) => {
                let node = nodes.get(name).map(|entry| Rows::of_entry(entry));
                let on_node = listed.filter(|entry| node_name(&entry.instance).eq_ignore_ascii_case(name));
                if *part != NodePart::Checks {
                    return self.encode_node(node.as_ref(), on_node, *part, predicate);
                }
                let of_instances = on_node.flat_map(|entry| Rows::of_entry(entry).checks(check_list(entry)));
                filtered(predicate, node.iter().flat_map(Rows::node_checks).chain(of_instances))
            }
            Format::Targets(port) => list(all.filter_map(|entry| target(&entry.instance, port.as_deref()))),
        }
    }

    /// Returns the name of a service and the tags of its selected instances, if it has any.
    fn summary<'a>(
        &self,
        service: &'a Service,
        predicate: Predicate,
    ) -> Option<(&'a str, BTreeSet<&'a String>)> {
        if predicate.accepts_all() && self.node_meta.is_empty() {
            return service.summary();
        }

        let listed =
            service.entries.iter().filter(|entry| entry.is_listed() && self.node_meta.accepts(entry));
        let selected = listed.filter(|entry| {
            let rows = Rows::of_entry(entry);
            predicate.accepts(&rows.catalog(self.service_of(&rows)))
        });
        let mut selected = selected.peekable();
        selected.peek()?;
        Some((&service.name, selected.flat_map(|entry| &entry.instance.tags).collect()))
    }

    /// Returns a node with its instances.
    fn encode_node<'a>(
        &self,
        node: Option<&Rows>,
        entries: impl Iterator<Item = &'a Entry>,
        part: NodePart,
        predicate: Predicate,
    ) -> Vec<u8> {
        let Some(node) = node else {
            let unknown =
                if part == NodePart::ServiceList { r#"{"Node":null,"Services":null}"# } else { "null" };
            return unknown.into();
        };

        let mut by_id = BTreeMap::new();
        for entry in entries {
            // The id of an SDK's instance is unique only within its service.
            let mut id = local_id(&entry.instance);
            if by_id.contains_key(&id) {
                id = format!("{}/{}", entry.instance.service, entry.instance.id).into();
            }
            by_id.insert(id, entry);
        }
        let services = by_id.into_iter().map(|(id, entry)| {
            let rows = Rows::of_entry(entry);
            (id, rows.service_on_node(self.service_of(&rows)))
        });
        let services = services.filter(|(_, row)| predicate.accepts(row));

        let mut json = format!(r#"{{"Node":{},"Services":"#, json!(node.node_row())).into_bytes();
        json.extend(if part == NodePart::ServiceList {
            list(services.map(|(_, row)| row))
        } else {
            object(services)
        });
        json.push(b'}');
        json
    }

    /// Returns the row of a service, with Traefik's weight tag if that is enabled.
    fn service_of<'a>(&self, rows: &Rows<'a>) -> rows::Service<'a> {
        let mut service = rows.service();
        if self.with_weight_tag {
            service.add_weight_tag();
        }
        service
    }
}

/// Returns the services whose checks do not fit into a response.
fn abridged(services: &[Arc<Service>]) -> BTreeSet<&String> {
    let mut sizes = BTreeMap::<_, usize>::new();
    for entry in services.iter().flat_map(|service| &service.entries) {
        let instance = &entry.instance;
        *sizes.entry(&instance.service).or_default() += repeated_bytes(instance, instance.checks.len());
    }

    let names: Vec<_> = sizes.keys().copied().collect();
    // Selects the largest services until the others fit into `REPEATED_BYTES_MAX`, however many bytes that removes.
    let excess_bytes = usize::MAX;
    let positions = folkmoot_shares::heaviest(sizes.into_iter(), excess_bytes, REPEATED_BYTES_MAX);
    positions.into_iter().map(|at| names[at]).collect()
}

/// Returns a JSON list. Encodes item by item, so that a large result is never in memory as a tree.
pub fn list(items: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut json = Vec::new();
    serde_json::Serializer::new(&mut json).collect_seq(items).expect("all keys are strings");
    json
}

/// Returns a JSON list of the rows that a filter accepts.
fn filtered(predicate: Predicate, rows: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    list(rows.filter(|row| predicate.accepts(row)))
}

pub fn object(fields: impl Iterator<Item = (impl Serialize, impl Serialize)>) -> Vec<u8> {
    let mut json = Vec::new();
    serde_json::Serializer::new(&mut json).collect_map(fields).expect("all keys are strings");
    json
}

/// Returns the target for Prometheus; `None` if the instance lacks the port.
fn target(instance: &Instance, port_name: Option<&str>) -> Option<Value> {
    let port = match port_name {
        Some(name) => *instance.ports.get(name)?,
        None => instance.port,
    };
    if port == 0 {
        return None;
    }

    let mut address = Instance::default();
    address.host.clone_from(&instance.host);
    address.port = port;

    let mut labels = json!({
        "__meta_folkmoot_namespace": instance.namespace, "__meta_folkmoot_service": instance.service,
        "__meta_folkmoot_id": instance.id, "__meta_folkmoot_node": node_name(instance),
        "__meta_folkmoot_health": instance.health, "__meta_folkmoot_zone": instance.zone,
        "__meta_folkmoot_version": instance.version, "__meta_folkmoot_tags": format!(",{},", instance.tags.join(",")),
    });
    for (name, value) in own_attributes(instance) {
        // Prometheus rejects the whole list for one invalid name.
        let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        labels[format!("__meta_folkmoot_attr_{name}")] = json!(value);
    }
    Some(json!({"targets": [address.addr()], "labels": labels}))
}
