//! What an import will write, what it leaves behind, and what prevents it.

use std::collections::BTreeMap;

use serde::Serialize;

/// The comparison of Consul with the store, before anything is written.
#[derive(Default, Serialize)]
pub struct Report {
    /// The number of keys to create or replace.
    pub keys_to_copy: u64,
    /// The size of their names and values.
    pub bytes_to_copy: u64,
    /// The number of keys that the store already has, with the same value and flags.
    pub keys_unchanged: u64,
    /// Everything else. No list is empty.
    pub findings: BTreeMap<Category, Vec<Finding>>,
}

/// A key, a node or another thing that needs the operator's attention. Both texts are untrusted.
#[derive(Serialize)]
pub struct Finding {
    /// An instance is named `NODE/ID`.
    pub name: String,
    /// May be empty. Never contains the value of a key.
    pub detail: String,
}

/// A kind of finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Category {
    /// Keys that a session holds in Consul.
    Held,
    /// The names in Consul's catalog.
    Services,
    /// Nodes without an agent, and their instances.
    Outside,
    /// Nodes and instances in maintenance.
    Maintenance,
    /// Prepared queries, with their services.
    PreparedQueries,
    /// Federated datacenters.
    Datacenters,
    /// Consul has ACLs enabled.
    Acls,
    /// Keys in the store that the import would replace or delete.
    Conflicts,
    /// Reasons why the import can't run, even with `--overwrite`.
    Blockers,
}

impl Report {
    pub(super) fn add(&mut self, category: Category, name: impl Into<String>, detail: impl Into<String>) {
        self.findings.entry(category).or_default().push(Finding { name: name.into(), detail: detail.into() });
    }
}
