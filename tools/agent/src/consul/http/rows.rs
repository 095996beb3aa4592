//! The nodes, services and checks in Consul's responses. Performs no I/O.
//!
//! A field that Consul always returns is present even if it has no meaning here, because typed clients require it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::catalog::Entry;
use crate::definition::MAINTENANCE_PREFIX;
use crate::definition::node::{AGENT_ALIVE, Meta, NODE_MAINTENANCE};
use crate::details::{
    CheckDetails, Details, Locality, NamedPort, TaggedAddress, is_from_agent, node_name, own_attributes,
};
use crate::local::{local_id, maintenance_check};

/// Clients in Java read a weight into 32 bits with a sign.
const WEIGHT_MAX: u32 = i32::MAX as u32;
/// Most responses take a node from the record of an instance, whose indexes are not its own.
const NODE_INDEXES: Indexes = Indexes { create_index: 1, modify_index: 1 };

#[derive(Clone, Copy, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Indexes {
    create_index: u64,
    modify_index: u64,
}

#[derive(Default, Serialize)]
struct Empty {}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Proxy {
    mesh_gateway: Empty,
    expose: Empty,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u32,
    warning: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    #[serde(rename = "ID")]
    id: String,
    node: &'a str,
    address: String,
    datacenter: &'a str,
    tagged_addresses: Option<BTreeMap<String, String>>,
}

/// The fields of a service that the agent's endpoints and `health/service/S` share.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service<'a> {
    #[serde(rename = "ID")]
    id: Cow<'a, str>,
    service: &'a str,
    tags: Cow<'a, [String]>,
    pub address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<String, TaggedAddress>,
    /// `None` only in the responses of `health/service/S`.
    meta: Option<BTreeMap<&'a str, &'a str>>,
    port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "Option::is_none")]
    socket_path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<Locality>,
    weights: Weights,
    enable_tag_override: bool,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Check<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    pub id: String,
    name: String,
    pub status: &'static str,
    notes: String,
    pub output: String,
    #[serde(rename = "ServiceID")]
    service_id: Cow<'a, str>,
    service_name: &'a str,
    service_tags: &'a [String],
    #[serde(rename = "Type")]
    kind: String,
    interval: String,
    timeout: String,
    definition: Map<String, Value>,
    #[serde(flatten)]
    indexes: Indexes,
}

/// An element of `health/service/S`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthRow<'a> {
    node: HealthNode<'a>,
    service: HealthService<'a>,
    checks: Vec<Check<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthNode<'a> {
    #[serde(flatten)]
    node: Node<'a>,
    meta: Option<Meta>,
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<Locality>,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthService<'a> {
    #[serde(flatten)]
    service: Service<'a>,
    proxy: Proxy,
    connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

/// An element of `catalog/service/S`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogRow<'a> {
    #[serde(flatten)]
    node: Node<'a>,
    node_meta: Option<Meta>,
    service_kind: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: Cow<'a, str>,
    service_name: &'a str,
    service_tags: Cow<'a, [String]>,
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: BTreeMap<String, TaggedAddress>,
    service_weights: Weights,
    service_meta: BTreeMap<&'a str, &'a str>,
    service_port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_socket_path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_locality: Option<Locality>,
    service_enable_tag_override: bool,
    service_proxy: Proxy,
    service_connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

/// The checks that a response shows for an instance.
#[derive(Clone, Copy, PartialEq)]
pub enum CheckList {
    Full,
    /// One check stands for all.
    Abridged,
}

/// Builds the rows of one instance and of its node. The record of a node has only the latter.
pub struct Rows<'a> {
    instance: &'a Instance,
    health: Health,
    details: Details,
    indexes: Indexes,
}

impl<'a> Rows<'a> {
    pub fn of_entry(entry: &'a Entry) -> Self {
        let indexes = Indexes { create_index: entry.create_index, modify_index: entry.index };
        Self { indexes, health: entry.health(), ..Self::of_local(&entry.instance) }
    }

    /// Returns the rows of an instance that does not come from the view. The agent's own endpoints report the indexes
    /// as 0.
    pub fn of_local(instance: &'a Instance) -> Self {
        Self {
            instance,
            health: instance.health,
            details: Details::of(instance),
            indexes: Indexes::default(),
        }
    }

    /// Returns whether the registration has stated an address.
    pub fn has_own_address(&self) -> bool {
        self.details.node_address.is_some()
    }

    pub fn node_address(&self) -> &str {
        self.details.address_of_node(self.instance)
    }

    /// Returns whether an agent runs on the node.
    pub fn has_agent(&self) -> bool {
        is_from_agent(self.instance) && !self.details.node.is_outside
    }

    fn node(&self) -> Node<'a> {
        let name = node_name(self.instance);
        let address = self.node_address();
        let stated = &self.details.node;
        let tagged_addresses = if stated.is_outside {
            stated.tagged_addresses.clone()
        } else {
            let tags = ["lan", "wan"].iter().chain(family_tags(address));
            tags.map(|&tag| (tag.into(), address.into())).collect()
        };

        Node {
            id: if stated.is_outside { stated.id.clone() } else { node_id(name) },
            node: name,
            address: address.into(),
            datacenter: &self.instance.namespace,
            tagged_addresses: Some(tagged_addresses).filter(|addresses| !addresses.is_empty()),
        }
    }

    pub fn node_meta(&self) -> Option<Meta> {
        Some(self.details.node.shown_meta()).filter(|meta| !meta.is_empty())
    }

    /// Returns the element of `catalog/nodes`.
    pub fn node_row(&self) -> HealthNode<'a> {
        let locality = self.details.node.locality.clone();
        HealthNode { node: self.node(), meta: self.node_meta(), locality, indexes: NODE_INDEXES }
    }

    /// Returns the checks that were registered for the node, with its maintenance.
    pub fn registered_node_checks(&self) -> Vec<Check<'a>> {
        let checks = self.details.node.checks.iter().cloned();
        checks.map(|check| self.check_of_node(check.state, check.details)).collect()
    }

    /// Returns all checks of the node, sorted by id.
    pub fn node_checks(&self) -> Vec<Check<'a>> {
        let mut checks = self.registered_node_checks();
        if !self.details.node.is_outside {
            checks.push(alive_check(node_name(self.instance)));
        }
        checks.sort_by_cached_key(|check| check.id.to_ascii_lowercase());
        checks
    }

    /// Returns the instance as Consul's service. Its zone and its version are entries of `Meta`.
    pub fn service(&self) -> Service<'a> {
        let instance = self.instance;
        let mut meta: BTreeMap<_, _> =
            own_attributes(instance).map(|(name, value)| (name.as_str(), value.as_str())).collect();
        for (name, value) in [("zone", &instance.zone), ("version", &instance.version)] {
            if !value.is_empty() {
                meta.insert(name, value);
            }
        }

        let mut tagged_addresses = self.details.service.tagged_addresses.clone();
        if self.has_own_address() && self.has_agent() {
            for &tag in family_tags(&instance.host) {
                let instance_address = TaggedAddress { address: instance.host.clone(), port: instance.port };
                tagged_addresses.entry(tag.into()).or_insert(instance_address);
            }
        }

        Service {
            id: local_id(instance),
            service: &instance.service,
            tags: Cow::from(&instance.tags),
            address: &instance.host,
            tagged_addresses,
            meta: Some(meta),
            port: instance.port,
            ports: self.details.service.ports.clone(),
            socket_path: self.details.service.socket_path.clone(),
            locality: self.details.service.locality.clone(),
            weights: Weights {
                passing: instance.weight.min(WEIGHT_MAX),
                warning: self.details.warning_weight().min(WEIGHT_MAX),
            },
            enable_tag_override: self.details.service.enable_tag_override,
        }
    }

    /// Returns the registered checks, or one in their place. With those of the node, the worst is always the
    /// health of the instance.
    pub fn checks(&self, list: CheckList) -> Vec<Check<'a>> {
        let checks = &self.instance.checks;
        let is_explained = self.details.node.health_with(checks).unwrap_or(Health::Up) == self.health;
        // As in Consul, an instance that was registered at an agent without checks shows none.
        if checks.is_empty() && is_explained && is_from_agent(self.instance) {
            return Vec::new();
        }
        // Fabio takes a check with one of these ids for the state of the whole node, or of another instance.
        let own_maintenance = maintenance_check(&local_id(self.instance)).id;
        let speaks_for_others = checks.iter().any(|CheckStatus { id, .. }| {
            id == AGENT_ALIVE
                || id == NODE_MAINTENANCE
                || (id.starts_with(MAINTENANCE_PREFIX) && *id != own_maintenance)
        });
        if list == CheckList::Abridged || checks.is_empty() || !is_explained || speaks_for_others {
            return vec![self.summary_check()];
        }

        let mut details = self.details.checks.iter().cloned();
        checks.iter().map(|check| self.check(check.clone(), details.next().unwrap_or_default())).collect()
    }

    /// Returns a check that stands for the health in the record.
    pub fn summary_check(&self) -> Check<'a> {
        let id = local_id(self.instance);
        let status = self.health;
        if status == Health::Maintenance {
            return self.check(maintenance_check(&id), CheckDetails::of_maintenance(""));
        }

        let check =
            CheckStatus { id: format!("service:{id}"), name: "Health in the registry".into(), status };
        self.check(check, CheckDetails::default())
    }

    fn check(&self, check: CheckStatus, details: CheckDetails) -> Check<'a> {
        Check {
            service_id: local_id(self.instance),
            service_name: &self.instance.service,
            service_tags: &self.instance.tags,
            ..self.check_of_node(check, details)
        }
    }

    fn check_of_node(&self, check: CheckStatus, details: CheckDetails) -> Check<'a> {
        Check {
            node: node_name(self.instance),
            id: check.id,
            name: check.name,
            status: match check.status {
                Health::Up => "passing",
                Health::Degraded => "warning",
                _ => "critical",
            },
            notes: details.notes,
            output: details.output,
            definition: details.definition,
            kind: details.kind,
            interval: details.interval,
            timeout: details.timeout,
            indexes: self.indexes,
            ..Check::default()
        }
    }

    /// Returns the element of `health/service/S`. Its first checks are those of the node.
    pub fn health(&self, service: Service<'a>, list: CheckList) -> HealthRow<'a> {
        let mut checks = self.node_checks();
        checks.extend(self.checks(list));
        HealthRow { node: self.node_row(), service: self.service_on_node(service), checks }
    }

    /// Returns a service as `health/service/S` and `catalog/node/N` show it.
    pub fn service_on_node(&self, mut service: Service<'a>) -> HealthService<'a> {
        // Only these endpoints of Consul give back an omitted `Meta` as null.
        if is_from_agent(self.instance) && !self.details.service.has_empty_meta {
            service.meta.take_if(|meta| meta.is_empty());
        }
        HealthService { service, proxy: Proxy::default(), connect: Empty {}, indexes: self.indexes }
    }

    pub fn catalog(&self, service: Service<'a>) -> CatalogRow<'a> {
        CatalogRow {
            node: self.node(),
            node_meta: self.node_meta(),
            service_kind: "",
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_tagged_addresses: service.tagged_addresses,
            service_weights: service.weights,
            service_meta: service.meta.unwrap_or_default(),
            service_port: service.port,
            service_ports: service.ports,
            service_socket_path: service.socket_path,
            service_locality: service.locality,
            service_enable_tag_override: service.enable_tag_override,
            service_proxy: Proxy::default(),
            service_connect: Empty {},
            indexes: self.indexes,
        }
    }
}

impl Service<'_> {
    /// Adds the tag from which Traefik reads the weight.
    pub fn add_weight_tag(&mut self) {
        let name = self.service.replace(|letter: char| !letter.is_alphanumeric(), "-");
        let tag = format!("traefik.http.services.{name}.loadbalancer.server.weight={}", self.weights.passing);
        self.tags.to_mut().insert(0, tag);
    }
}

/// Returns the check that stands for an agent. It always passes, because the records of a dead node expire.
fn alive_check(node: &str) -> Check<'_> {
    Check {
        node,
        id: AGENT_ALIVE.into(),
        name: "Serf Health Status".into(),
        status: "passing",
        output: "Agent alive and reachable".into(),
        indexes: NODE_INDEXES,
        ..Check::default()
    }
}

/// Derives an id in the form of a UUID.
pub fn node_id(name: &str) -> String {
    let hex = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(name.as_bytes()));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Returns the tags under which Consul repeats an IP address.
fn family_tags(host: &str) -> &'static [&'static str] {
    match host.parse().as_ref().map(IpAddr::to_canonical) {
        Ok(IpAddr::V4(_)) => &["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => &["lan_ipv6", "wan_ipv6"],
        Err(_) => &[],
    }
}
