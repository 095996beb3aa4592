//! Finds the release with which a new reader starts after it has rejected the newest one (CF-4).

use std::collections::{BTreeMap, BTreeSet};

use super::history::ReleaseKind;
use super::report::Report;
use super::tree::Items;
use super::{is_plain, ledger};
use crate::client::Client;
use crate::error::{ErrorKind, Result};

/// Most combinations of releases whose values are read.
const CANDIDATES_MAX: usize = 16;
/// Stands for an empty namespace before its first release. The number 0 can also mean unknown items.
pub(super) const UNPUBLISHED: i64 = -1;

pub(super) struct Fallback {
    pub layers: BTreeMap<String, Items>,
    /// One for each namespace; 0 where the items belong to no release.
    pub releases: Vec<i64>,
    pub revision: i64,
}

/// Returns the newest releases that one other reader runs, and whose items differ from the rejected ones.
///
/// A report supplies only a number. The values come from the history, which readers cannot write.
pub(super) async fn find(
    client: &Client,
    namespaces: &[String],
    rejected: &BTreeMap<String, Items>,
) -> Result<Option<Fallback>> {
    let mut snapshots = BTreeMap::new();
    let mut by_reader = BTreeMap::new();
    for (index, namespace) in namespaces.iter().enumerate().rev().filter(|(_, name)| !is_plain(name)) {
        let config = client.config(namespace);
        let snapshot = config.snapshot().await?;
        for (kv, reader) in config.reports().await? {
            let instance = (reader.id, reader.process);
            // Other services also read a base namespace, and prove nothing about this one.
            if snapshots.is_empty() {
                let report = ledger::decode::<Report>(&kv).ok();
                let proven = report.and_then(|report| report.proven?.releases_of(namespaces));
                let releases = by_reader.entry(instance.clone()).or_insert_with(|| vec![0; namespaces.len()]);
                if let Some(proven) = proven {
                    *releases = proven;
                }
            }
            if let Some(releases) = by_reader.get_mut(&instance).filter(|_| reader.release > 0) {
                releases[index] = reader.release;
            }
        }

        for releases in by_reader.values_mut().filter(|releases| releases[index] != UNPUBLISHED) {
            // The values of a rollout are meant only for its readers.
            let record = snapshot.ledger.0.get(&releases[index]);
            if record.is_none_or(|record| record.kind == ReleaseKind::Rollout) {
                releases[index] = 0;
            }
        }
        snapshots.insert(index, snapshot);
    }

    let candidates: BTreeSet<_> = by_reader.into_values().collect();
    'candidates: for mut releases in candidates.into_iter().rev().take(CANDIDATES_MAX) {
        let mut layers = rejected.clone();
        let mut revision = 0;
        for (&index, snapshot) in snapshots.iter().filter(|(index, _)| releases[**index] > 0) {
            let Ok(manifest) = snapshot.manifest(releases[index]) else { continue 'candidates };
            let items = match client.config(&namespaces[index]).values(snapshot, manifest).await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue 'candidates,
                items => items?,
            };
            layers.insert(namespaces[index].clone(), items);
            revision = revision.max(snapshot.ledger.0[&releases[index]].revision);
        }

        for (index, release) in
            releases.iter_mut().enumerate().filter(|(_, release)| **release == UNPUBLISHED)
        {
            *release = 0;
            if snapshots.contains_key(&index) {
                layers.insert(namespaces[index].clone(), Items::new());
            }
            // A report alone must not start a program without any configuration.
            if layers.values().all(Items::is_empty) {
                continue 'candidates;
            }
        }
        if layers != *rejected {
            return Ok(Some(Fallback { layers, releases, revision }));
        }
    }
    Ok(None)
}
