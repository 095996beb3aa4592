//! Summaries of services, for the lists of the command line and the console.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Health, Instance, Layout, Registry};
use crate::client::Client;
use crate::error::Result;
use crate::pages::too_large;
use crate::table::ENTRY_BYTES;

/// The prefix of all namespaces, except those of frameworks.
const ROOT: &str = "services/";

/// The number of instances in each state of health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[doc(hidden)]
pub struct HealthCounts {
    pub up: usize,
    pub degraded: usize,
    /// Down or starting.
    pub down: usize,
    /// Draining or in maintenance.
    pub paused: usize,
}

impl HealthCounts {
    /// Counts one instance.
    #[doc(hidden)]
    pub fn add(&mut self, health: Health) {
        match health {
            Health::Up => self.up += 1,
            Health::Degraded => self.degraded += 1,
            // An instance whose check has never passed stays in the state `Starting`.
            Health::Down | Health::Starting => self.down += 1,
            Health::Draining | Health::Maintenance => self.paused += 1,
        }
    }
}

/// A service with the number, the health, the versions and the zones of its instances.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[doc(hidden)]
pub struct ServiceSummary {
    pub namespace: String,
    pub name: String,
    pub instances: usize,
    #[serde(flatten)]
    pub health: HealthCounts,
    pub versions: BTreeSet<String>,
    pub zones: BTreeSet<String>,
}

impl ServiceSummary {
    fn add(&mut self, instance: Instance) {
        self.instances += 1;
        self.health.add(instance.health);
        if !instance.version.is_empty() {
            self.versions.insert(instance.version);
        }
        if !instance.zone.is_empty() {
            self.zones.insert(instance.zone);
        }
    }

    /// Estimates the memory of this summary.
    fn size_bytes(&self) -> usize {
        let texts = [&self.namespace, &self.name].into_iter().chain(&self.versions).chain(&self.zones);
        texts.map(|text| ENTRY_BYTES + text.len()).sum()
    }
}

impl Registry {
    /// Returns a summary of each service that has an instance, sorted by name.
    #[doc(hidden)]
    pub async fn summaries(&self) -> Result<Vec<ServiceSummary>> {
        let all = self.layout.get(&self.client, None).await?;
        let mut summaries = BTreeMap::new();
        for instance in all.into_iter().filter(|instance| self.accepts(instance)) {
            let summary = summaries.entry(instance.service.clone()).or_insert_with(|| ServiceSummary {
                namespace: self.layout.namespace().to_owned(),
                name: instance.service.clone(),
                ..ServiceSummary::default()
            });
            summary.add(instance);
        }
        Ok(summaries.into_values().collect())
    }
}

impl Client {
    /// Returns the summaries of all namespaces except those of frameworks, sorted by namespace and name.
    ///
    /// Holds the instances of one namespace at a time. Fails if the summaries exceed the limit of a view.
    #[doc(hidden)]
    pub async fn service_summaries(&self) -> Result<Vec<ServiceSummary>> {
        let bytes_max = self.view_bytes_max()?;
        let mut bytes = 0;
        let mut all = Vec::new();

        for namespace in self.folders(ROOT).await? {
            // A plain put can create a folder that no registry reads. It must not hide the other namespaces.
            if Layout::of(&namespace).writable_prefix().is_err() {
                tracing::warn!(
                    namespace,
                    "folder below {ROOT} skipped because its name is no valid namespace"
                );
                continue;
            }

            let summaries = self.registry(namespace).summaries().await?;
            bytes += summaries.iter().map(ServiceSummary::size_bytes).sum::<usize>();
            if bytes > bytes_max {
                return Err(too_large(ROOT.as_bytes(), bytes_max));
            }
            all.extend(summaries);
        }
        Ok(all)
    }
}
