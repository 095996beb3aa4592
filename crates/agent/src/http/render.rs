//! The results of reads, in the JSON of Consul and of Prometheus. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use serde::{Serialize, Serializer as _};
use serde_json::{Value, json};

use crate::catalog::{Entry, Service, View, repeated_bytes};
use crate::local::{local_id, maintenance_check, worst};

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
    /// `health/checks/S` and `health/state/STATE`, with the state or `any`.
    Checks(String),
    /// Prometheus' HTTP discovery, with the name of the port.
    Targets(Option<String>),
}

/// A read of one namespace.
#[derive(Debug)]
pub struct Read {
    pub format: Format,
    /// `None` for all services.
    pub service: Option<String>,
    pub tags: Vec<String>,
    pub with_weight_tag: bool,
}

impl Read {
    pub fn index(&self, view: &View) -> u64 {
        match &self.service {
            Some(name) => view.service(name).map_or(view.absent_index, |service| service.index),
            None if self.format == Format::Names => view.names_index,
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

    pub fn select(&self, view: &View) -> Vec<Arc<Service>> {
        match &self.service {
            Some(name) => view.service(name).cloned().into_iter().collect(),
            None => view.services.values().cloned().collect(),
        }
    }

    pub fn encode(&self, services: &[Arc<Service>]) -> Vec<u8> {
        let all = services.iter().flat_map(|service| &service.entries).map(Arc::as_ref);
        let all = all.filter(|entry| self.tags.iter().all(|tag| entry.has_tag(tag)));
        let listed = all.clone().filter(|entry| entry.is_listed());
        let abridged = std::cell::LazyCell::new(|| abridged(services));
        let lists_all = |entry: &Entry| !abridged.contains(&entry.instance.service);
        match &self.format {
            Format::Names => object(services.iter().filter_map(|service| service.summary())),
            Format::Catalog => list(listed.map(|entry| {
                let mut row = node(&entry.instance);
                let mut service = self.service_of(entry);
                for field in ["ID", "Tags", "Address", "Port", "Meta", "Weights", "EnableTagOverride"] {
                    row[format!("Service{field}")] = service[field].take();
                }
                (row["ServiceName"], row["NodeMeta"]) = (service["Service"].take(), json!({}));
                (row["CreateIndex"], row["ModifyIndex"]) = (entry.index.into(), entry.index.into());
                row
            })),
            Format::Health { only_passing } => list(
                listed.filter(|entry| !only_passing || entry.instance.health == Health::Up).map(|entry| {
                    let checks = checks(&entry.instance, entry.index, lists_all(entry)).collect();
                    BTreeMap::from([
                        ("Node", node(&entry.instance)),
                        ("Service", self.service_of(entry)),
                        ("Checks", checks),
                    ])
                }),
            ),
            Format::Checks(state) => {
                let checks = listed.flat_map(|entry| checks(&entry.instance, entry.index, lists_all(entry)));
                list(checks.filter(|check| state == "any" || check["Status"] == *state))
            }
            Format::Targets(port) => list(all.filter_map(|entry| target(&entry.instance, port.as_deref()))),
        }
    }

    fn service_of(&self, Entry { instance, index, .. }: &Entry) -> Value {
        let mut service = service(instance, *index);
        if let Some(tags) = service["Tags"].as_array_mut().filter(|_| self.with_weight_tag) {
            let name = instance.service.replace(|one: char| !one.is_alphanumeric(), "-");
            tags.insert(
                0,
                format!("traefik.http.services.{name}.loadbalancer.server.weight={}", instance.weight).into(),
            );
        }
        service
    }
}

/// Returns the services whose checks do not fit into a response.
fn abridged(services: &[Arc<Service>]) -> BTreeSet<&String> {
    let mut sizes = BTreeMap::<_, usize>::new();
    for entry in services.iter().flat_map(|service| &service.entries) {
        *sizes.entry(&entry.instance.service).or_default() +=
            repeated_bytes(&entry.instance, entry.instance.checks.len());
    }
    let names: Vec<_> = sizes.keys().copied().collect();
    let heaviest = folkmoot_shares::heaviest(sizes.into_iter(), usize::MAX, REPEATED_BYTES_MAX);
    heaviest.into_iter().map(|at| names[at]).collect()
}

/// Encodes item by item, so that a large result is never in memory as a tree.
pub fn list(items: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut json = Vec::new();
    serde_json::Serializer::new(&mut json).collect_seq(items).expect("all keys are strings");
    json
}

pub fn object(fields: impl Iterator<Item = (impl Serialize, impl Serialize)>) -> Vec<u8> {
    let mut json = Vec::new();
    serde_json::Serializer::new(&mut json).collect_map(fields).expect("all keys are strings");
    json
}

fn node_name(instance: &Instance) -> &str {
    if instance.node.is_empty() { &instance.host } else { &instance.node }
}

/// Derives an id in the form of a UUID.
pub fn node_id(name: &str) -> String {
    let hex = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(name.as_bytes()));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

fn node(instance: &Instance) -> Value {
    let name = node_name(instance);
    json!({
        "ID": node_id(name), "Node": name, "Address": instance.host, "Datacenter": instance.namespace,
        "TaggedAddresses": {}, "Meta": {},
    })
}

pub fn service(instance: &Instance, index: u64) -> Value {
    let mut meta = json!(instance.attrs);
    for (name, value) in [("zone", &instance.zone), ("version", &instance.version)] {
        if !value.is_empty() {
            meta[name] = json!(value);
        }
    }
    // Clients in Java read a weight into 32 bits with a sign.
    let weight = instance.weight.min(i32::MAX as u32);
    json!({
        "ID": local_id(instance), "Service": instance.service, "Tags": instance.tags, "Address": instance.host,
        "Port": instance.port, "Meta": meta, "Weights": {"Passing": weight, "Warning": 1}, "EnableTagOverride": false,
        "CreateIndex": index, "ModifyIndex": index,
    })
}

/// Returns at least one check, and the worst is the instance's health. Traefik notices only changes of checks.
pub fn checks(instance: &Instance, index: u64, lists_all: bool) -> impl Iterator<Item = Value> {
    let id = local_id(instance);
    let checks = match instance.health {
        health if lists_all && worst(&instance.checks) == Some(health) => instance.checks.clone(),
        Health::Maintenance => vec![maintenance_check(&id)],
        status => {
            vec![CheckStatus { id: format!("service:{id}"), name: "Health in the registry".into(), status }]
        }
    };
    checks.into_iter().map(move |check| {
        let status = match check.status {
            Health::Up => "passing",
            Health::Degraded => "warning",
            _ => "critical",
        };
        json!({
            "Node": node_name(instance), "CheckID": check.id, "Name": check.name, "Status": status, "Notes": "",
            "Output": "", "ServiceID": id, "ServiceName": instance.service, "ServiceTags": instance.tags,
            "CreateIndex": index, "ModifyIndex": index,
        })
    })
}

fn target(instance: &Instance, port_name: Option<&str>) -> Option<Value> {
    let mut address = Instance::default();
    address.host.clone_from(&instance.host);
    address.port = *port_name
        .map_or(Some(&instance.port), |name| instance.ports.get(name))
        .filter(|port| **port != 0)?;
    let mut labels = json!({
        "__meta_folkmoot_namespace": instance.namespace, "__meta_folkmoot_service": instance.service,
        "__meta_folkmoot_id": instance.id, "__meta_folkmoot_node": node_name(instance),
        "__meta_folkmoot_health": instance.health, "__meta_folkmoot_zone": instance.zone,
        "__meta_folkmoot_version": instance.version, "__meta_folkmoot_tags": format!(",{},", instance.tags.join(",")),
    });
    for (name, value) in &instance.attrs {
        // Prometheus rejects the whole list for one invalid name.
        labels[format!(
            "__meta_folkmoot_attr_{}",
            name.replace(|one: char| !one.is_ascii_alphanumeric(), "_")
        )] = json!(value);
    }
    Some(json!({"targets": [address.addr()], "labels": labels}))
}
