//! The parts of a registration that Consul's API gives back, and for which an [`Instance`] has no field.
//!
//! They are JSON in one attribute of the record, so that every agent returns them. They never include the target or the
//! output of a check that an agent runs, which can be secret.

use std::collections::BTreeMap;

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::checks::severity;
use crate::error::{Error, Result};

/// The name of the attribute. Consul reserves its prefix, so no application uses it in `Meta`.
pub const ATTRIBUTE: &str = "consul-details";
const HOST_BYTES_MAX: usize = 254;
const NODE_NAME_BYTES_MAX: usize = 255;
/// Limit of [`NodeDetails::bytes`]. Consul allows 40 KiB of meta data, and the node must fit into one record.
const NODE_BYTES_MAX: usize = 48 << 10;
/// Checks of one instance. A record has room for one more, which stands for maintenance.
pub const CHECKS_MAX: usize = 31;
/// Checks of a node from one origin: files, or the HTTP API.
pub const NODE_PART_CHECKS_MAX: usize = 64;
/// The checks from both origins, and maintenance.
const NODE_CHECKS_MAX: usize = 2 * NODE_PART_CHECKS_MAX + 1;
const DEFAULT_WARNING_WEIGHT: u32 = 1;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    #[serde(skip_serializing_if = "is_default")]
    pub service: ServiceDetails,
    /// The address of the agent. Present only if the registration has stated an address of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub node_address: Option<String>,
    /// In the order of [`Instance::checks`].
    #[serde(skip_serializing_if = "is_default")]
    pub checks: Vec<CheckDetails>,
    #[serde(skip_serializing_if = "is_default")]
    pub node: NodeDetails,
}

/// The state of a node, in its own record and in that of each instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDetails {
    /// Whether the node comes from `catalog/register`. Only then does it state an id and tagged addresses.
    #[serde(skip_serializing_if = "is_default")]
    pub is_outside: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub id: String,
    #[serde(skip_serializing_if = "is_default")]
    pub tagged_addresses: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub checks: Vec<StatedCheck>,
    #[serde(skip_serializing_if = "is_default")]
    pub locality: Option<Locality>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatedCheck {
    pub state: CheckStatus,
    pub details: CheckDetails,
}

impl NodeDetails {
    /// Returns the worst status among the checks of the node and those of an instance; `None` without any.
    pub fn health_with(&self, of_instance: &[CheckStatus]) -> Option<Health> {
        let checks = self.checks.iter().map(|check| &check.state).chain(of_instance);
        checks.map(|check| check.status).max_by_key(|status| severity(*status))
    }

    /// Returns the meta data, with the entry that Consul adds for each agent.
    pub fn shown_meta(&self) -> BTreeMap<String, String> {
        let mut meta = self.meta.clone();
        if !self.is_outside {
            meta.insert("consul-network-segment".into(), String::new());
        }
        meta
    }

    /// Returns the size in a record. It depends on no status, so that a full node can still fail or enter maintenance.
    pub fn bytes(&self) -> usize {
        let mut healthy = self.clone();
        healthy.checks.retain(|check| check.state.status != Health::Maintenance);
        for check in &mut healthy.checks {
            check.state.status = Health::Up;
        }
        // The attribute is a string, so the record escapes this JSON once more.
        let attribute = serde_json::to_string(&healthy).unwrap_or_default();
        Value::String(attribute).to_string().len()
    }

    pub fn check_size(&self) -> Result<()> {
        if self.checks.len() > NODE_CHECKS_MAX || self.bytes() > NODE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "node too large, remove checks or shorten their notes and the meta data \
                 limit_bytes={NODE_BYTES_MAX} limit_checks={NODE_CHECKS_MAX}"
            )));
        }
        Ok(())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDetails {
    #[serde(skip_serializing_if = "is_default")]
    pub tagged_addresses: BTreeMap<String, TaggedAddress>,
    /// `None` if the registration has no `Weights`.
    #[serde(skip_serializing_if = "is_default")]
    pub warning_weight: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub enable_tag_override: bool,
    /// Whether the registration has `Meta: {}`, which Consul distinguishes from an omitted `Meta`.
    #[serde(skip_serializing_if = "is_default")]
    pub has_empty_meta: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub ports: Vec<NamedPort>,
    #[serde(skip_serializing_if = "is_default")]
    pub socket_path: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub locality: Option<Locality>,
}

/// An element of `Ports`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NamedPort {
    pub name: String,
    pub port: u16,
    pub default: bool,
}

/// Where a node or an instance runs. It is only given back.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Locality {
    #[serde(skip_serializing_if = "is_default")]
    pub region: String,
    #[serde(skip_serializing_if = "is_default")]
    pub zone: String,
}

/// A further address of an instance. It is only given back, and can be any text: Kratos stores URLs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaggedAddress {
    pub address: String,
    pub port: u16,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CheckDetails {
    /// Consul's `Type`, such as `http`.
    pub kind: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub interval: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub notes: String,
    /// Only `catalog/register` sets this and the next field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub output: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub definition: Map<String, Value>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Details {
    /// Reads the details of a record. Damaged ones count as missing, so that the instance is still served.
    pub fn of(instance: &Instance) -> Self {
        let parsed = instance.attrs.get(ATTRIBUTE).and_then(|json| serde_json::from_str(json).ok());
        let mut details: Self = parsed.unwrap_or_default();
        // Its host stands for its node, about which it can say nothing more.
        if !is_from_agent(instance) {
            details.node_address = None;
            details.node = NodeDetails::default();
        }
        // A response repeats this address several times.
        details.node_address.take_if(|address| address.len() > HOST_BYTES_MAX);
        // Each check repeats the name of the node.
        let has_valid_name = instance.node.len() <= NODE_NAME_BYTES_MAX;
        details.node.checks.truncate(if has_valid_name { NODE_CHECKS_MAX } else { 0 });
        details
    }

    /// Returns the address of the agent if the record has it, and otherwise the instance's host.
    pub fn address_of_node<'a>(&'a self, instance: &'a Instance) -> &'a str {
        self.node_address.as_ref().filter(|address| !address.is_empty()).unwrap_or(&instance.host)
    }

    /// Stores the details in the attribute of a record, unless all have their default.
    pub fn attach_to(&self, instance: &mut Instance) {
        if !is_default(self) {
            let json = serde_json::to_string(self).expect("all keys are strings");
            instance.attrs.insert(ATTRIBUTE.into(), json);
        }
    }

    /// Returns the weight of the instance while its status is `warning`.
    pub fn warning_weight(&self) -> u32 {
        self.service.warning_weight.unwrap_or(DEFAULT_WARNING_WEIGHT)
    }
}

impl CheckDetails {
    pub fn of_maintenance(reason: &str) -> Self {
        let notes = if reason.is_empty() { "In maintenance, without a stated reason" } else { reason };
        Self { kind: "maintenance".into(), notes: notes.into(), ..Self::default() }
    }
}

/// Returns whether an agent has registered the instance, so that it has Consul's meaning.
pub fn is_from_agent(instance: &Instance) -> bool {
    !instance.node.is_empty()
}

/// Returns the name of the agent that has registered an instance, or else its host.
pub fn node_name(instance: &Instance) -> &str {
    if is_from_agent(instance) { &instance.node } else { &instance.host }
}

/// Returns the attributes that the owner of an instance has set.
pub fn own_attributes(instance: &Instance) -> impl Iterator<Item = (&String, &String)> {
    instance.attrs.iter().filter(|(name, _)| *name != ATTRIBUTE)
}

/// Returns whether two records differ at most in their health and their checks.
pub fn is_same_registration(old: &Instance, new: &Instance) -> bool {
    fn fields(instance: &Instance) -> impl PartialEq {
        let Instance { service, id, host, port, weight, zone, version, tags, .. } = instance;
        let details = Details::of(instance);
        let node = (node_name(instance), details.node_address, details.node.meta, details.node.locality);
        (service, id, host, port, weight, zone, version, tags, details.service, node)
    }
    fields(old) == fields(new) && own_attributes(old).eq(own_attributes(new))
}
