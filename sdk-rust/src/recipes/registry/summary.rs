//! Summaries of services, for the lists of the command line and the console.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Health, Instance, Layout, Registry};
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::GetOptions;
use crate::pages::{Pages, short, too_large};
use crate::table::ENTRY_BYTES;

/// The prefix of all namespaces, except those of frameworks.
const ROOT: &str = "services/";
/// Memory of a version or a zone, without its text.
const LABEL_BYTES: usize = 64;

/// The part of the summaries that a caller needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// The names at one revision. One instance proves a service, so the others are not decoded.
    Names,
    /// All fields. The pages come from successive revisions, which a store reads faster.
    All,
}

/// The number of instances in each state of health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[allow(missing_docs)]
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
#[allow(missing_docs)]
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
    /// Counts an instance. Returns the memory of its new labels.
    fn add(&mut self, instance: Instance) -> usize {
        self.instances += 1;
        self.health.add(instance.health);

        let mut bytes = 0;
        for (labels, label) in [(&mut self.versions, instance.version), (&mut self.zones, instance.zone)] {
            let label_bytes = LABEL_BYTES + label.len();
            if !label.is_empty() && labels.insert(label) {
                bytes += label_bytes;
            }
        }
        bytes
    }

    /// Estimates the memory of this summary.
    fn size_bytes(&self) -> usize {
        let names = [&self.namespace, &self.name].map(|name| ENTRY_BYTES + name.len());
        let labels = self.versions.iter().chain(&self.zones).map(|label| LABEL_BYTES + label.len());
        labels.chain(names).sum()
    }
}

/// The summaries of one namespace, and their memory.
#[derive(Default)]
struct Summaries {
    by_name: BTreeMap<String, ServiceSummary>,
    bytes: usize,
}

impl Summaries {
    fn add(&mut self, instance: Instance) {
        let summary = self.by_name.entry(instance.service.clone()).or_default();
        if summary.instances == 0 {
            summary.namespace.clone_from(&instance.namespace);
            summary.name.clone_from(&instance.service);
            self.bytes += summary.size_bytes();
        }
        self.bytes += summary.add(instance);
    }
}

impl Registry {
    /// Returns a summary of each service that has an instance, sorted by name.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn summaries(&self) -> Result<Vec<ServiceSummary>> {
        self.summarize(Detail::All).await
    }

    pub(super) async fn summarize(&self, detail: Detail) -> Result<Vec<ServiceSummary>> {
        if !self.layout.is_of_framework()
            && let Some(summaries) = self.summarize_pages(detail).await?
        {
            return Ok(summaries.by_name.into_values().collect());
        }

        // A table finds the records of a framework among other keys. In a flood of names, it drops those of the heaviest
        // writer, with a warning.
        let mut summaries = Summaries::default();
        let all = self.layout.get(&self.client, None).await?;
        all.into_iter()
            .filter(|instance| self.accepts(instance))
            .for_each(|instance| summaries.add(instance));
        Ok(summaries.by_name.into_values().collect())
    }

    /// Counts the instances without keeping them. Returns `None` if the summaries exceed half the limit of a view.
    async fn summarize_pages(&self, detail: Detail) -> Result<Option<Summaries>> {
        let bytes_max = self.client.view_bytes_max()? / 2;
        let keys = self.layout.keys(None)?;
        let from_start = || Pages::new(&self.client, keys.clone(), GetOptions::default());
        let mut pages = from_start();
        let mut summaries = Summaries::default();
        let mut has_warned = false;

        while summaries.bytes <= bytes_max {
            let page = match pages.next().await {
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {
                    pages = from_start();
                    summaries = Summaries::default();
                    continue;
                }
                page => page?,
            };
            let Some(page) = page else { return Ok(Some(summaries)) };
            if detail == Detail::All {
                pages.unpin();
            }

            for kv in &page.kvs {
                let service = self.layout.names(&kv.key).map_or("", |(service, _)| service);
                if detail == Detail::Names && summaries.by_name.contains_key(service) {
                    continue;
                }
                match self.layout.read(kv) {
                    Some(instance) if self.accepts(&instance) => summaries.add(instance),
                    None if !has_warned && kv.key != self.layout.drain_key() => {
                        has_warned = true;
                        tracing::warn!(
                            key = &*short(&kv.key),
                            "record skipped because it is invalid or too large"
                        );
                    }
                    _ => {}
                }
            }
        }
        Ok(None)
    }
}

impl Client {
    /// Returns the summaries of all namespaces except those of frameworks, sorted by namespace and name.
    ///
    /// Fails if the summaries exceed the limit of a view.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn service_summaries(&self) -> Result<Vec<ServiceSummary>> {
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
