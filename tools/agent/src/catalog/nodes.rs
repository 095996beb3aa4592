//! The nodes of a namespace (decision 72). Performs no I/O.
//!
//! Their records are instances in the namespace `NAME.nodes`, where each node is a service. So they have the views, the
//! cache, the limits and the leases of the registry. Only such a record describes a node, because the permission to
//! register a service must not. The instance of an SDK adds its host as a node, whose name is its address.

use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_client::recipes::registry::{Health, Instance};

use super::{Entry, Service, View};
use crate::details::{Details, NodeDetails, is_from_agent, node_name};

/// Appended to a namespace, it gives the namespace of its nodes.
pub const SUFFIX: &str = ".nodes";
/// The id of the record that an agent writes for itself. It sorts first, and so hides the other one.
pub const AGENT_RECORD: &str = "agent";
/// The id of the record of `catalog/register`.
pub const OUTSIDE_RECORD: &str = "catalog";

/// For each name in lower case, the entry that describes the node.
pub type Nodes = BTreeMap<String, Arc<Entry>>;

/// Returns the record of a node.
pub fn record(name: &str, address: &str, node: &NodeDetails) -> Instance {
    let id = if node.is_outside { OUTSIDE_RECORD } else { AGENT_RECORD };
    let mut record = Instance::new(name.to_ascii_lowercase(), "").id(id);
    record.node = name.into();
    record.host = address.into();
    record.health = node.health_with(&[]).unwrap_or(Health::Up);
    Details { node: node.clone(), ..Details::default() }.attach_to(&mut record);
    record
}

/// Returns the nodes that have one of these records, and the hosts of these services' instances that name no node.
pub fn collect<'a>(
    records: &'a [Arc<Service>],
    services: impl IntoIterator<Item = &'a Arc<Service>>,
) -> Nodes {
    let entries = services.into_iter().flat_map(|service| &service.entries);
    let instances = entries.filter(|entry| entry.is_listed() && !is_from_agent(&entry.instance));
    let mut nodes = Nodes::new();
    for entry in records.iter().filter_map(|service| service.node_record()).chain(instances) {
        nodes.entry(node_name(&entry.instance).to_ascii_lowercase()).or_insert_with(|| entry.clone());
    }
    nodes
}

impl Service {
    /// Returns the record of the node that this service stands for. The permission to write the key of one node must
    /// not describe another.
    pub(crate) fn node_record(&self) -> Option<&Arc<Entry>> {
        self.entries.first().filter(|entry| entry.instance.node.eq_ignore_ascii_case(&self.name))
    }
}

impl View {
    /// Returns a listed instance that names no node and has this host, which is in lower case.
    pub(crate) fn instance_on(&self, node: &str) -> Option<&Arc<Entry>> {
        self.nodes_of_instances.get_or_init(|| collect(&[], self.services.values())).get(node)
    }
}
