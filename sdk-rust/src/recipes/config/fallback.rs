//! Finds the release with which a new reader starts if it has rejected the newest one, or has no turn for it (CF-4).

use std::collections::{BTreeMap, BTreeSet};

use super::history::{ReleaseKind, Snapshot};
use super::ledger::Record;
use super::report::{Identity, Report};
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

/// The rollouts whose values a reader may start with.
#[derive(Clone, Copy)]
pub(super) enum Rollouts<'a> {
    Excluded,
    /// Those that selected this reader. The values of the others are not meant for it.
    Selecting(&'a Identity),
}

impl Rollouts<'_> {
    /// Returns whether the reader may start with the release of this record.
    fn admit(self, namespace: &str, record: &Record) -> bool {
        if record.kind != ReleaseKind::Rollout {
            return true;
        }
        let Self::Selecting(reader) = self else { return false };
        record.rollout.as_ref().is_some_and(|rollout| rollout.selects(namespace, &reader.id, &reader.labels))
    }
}

/// The namespaces that have releases, by their index among those of the reader.
type Snapshots = BTreeMap<usize, Snapshot>;

/// Returns the newest releases that one other reader runs, and whose items differ from the rejected ones.
///
/// A report supplies only a number. The values come from the history, which readers cannot write.
pub(super) async fn find(
    client: &Client,
    namespaces: &[String],
    rejected: &BTreeMap<String, Items>,
    rollouts: Rollouts<'_>,
) -> Result<Option<Fallback>> {
    let (candidates, snapshots) = running_releases(client, namespaces, rollouts).await?;
    // A candidate has one release number for each namespace. The set ascends, so the newest candidates are at its end.
    for releases in candidates.into_iter().rev().take(CANDIDATES_MAX) {
        if let Some(fallback) = load(client, namespaces, &snapshots, releases, rejected).await?
            && fallback.layers != *rejected
        {
            return Ok(Some(fallback));
        }
    }
    Ok(None)
}

/// Returns the combinations of releases that other readers run, and the snapshots of the namespaces with releases.
///
/// A combination has one number for each namespace: a release, [`UNPUBLISHED`], or 0 if no usable release is known.
async fn running_releases(
    client: &Client,
    namespaces: &[String],
    rollouts: Rollouts<'_>,
) -> Result<(BTreeSet<Vec<i64>>, Snapshots)> {
    let mut snapshots = Snapshots::new();
    let mut releases_by_reader = BTreeMap::new();
    // The reader's own namespace is the last one with releases, so it is visited first.
    for (index, namespace) in namespaces.iter().enumerate().rev() {
        if is_plain(namespace) {
            continue;
        }
        let is_own_namespace = snapshots.is_empty();

        let config = client.config(namespace);
        let snapshot = config.snapshot().await?;
        for (kv, reader) in config.reports().await? {
            let instance = (reader.id, reader.process);
            // Other services also read a base namespace, and prove nothing about this one.
            if is_own_namespace {
                let report = ledger::decode::<Report>(&kv).ok();
                let proven = report.and_then(|report| report.proven?.releases_of(namespaces));
                let releases =
                    releases_by_reader.entry(instance.clone()).or_insert_with(|| vec![0; namespaces.len()]);
                if let Some(proven) = proven {
                    *releases = proven;
                }
            }
            // The release in a reader's report for this namespace takes precedence over its proven one.
            if reader.release > 0
                && let Some(releases) = releases_by_reader.get_mut(&instance)
            {
                releases[index] = reader.release;
            }
        }

        // A release is unusable if its record is gone, or if it is a rollout that is not meant for this reader.
        for releases in releases_by_reader.values_mut().filter(|releases| releases[index] != UNPUBLISHED) {
            let record = snapshot.ledger.0.get(&releases[index]);
            if !record.is_some_and(|record| rollouts.admit(namespace, record)) {
                releases[index] = 0;
            }
        }
        snapshots.insert(index, snapshot);
    }
    Ok((releases_by_reader.into_values().collect(), snapshots))
}

/// Replaces the `rejected` items by those of `releases`. Returns `None` if a reader cannot start with these releases.
async fn load(
    client: &Client,
    namespaces: &[String],
    snapshots: &Snapshots,
    mut releases: Vec<i64>,
    rejected: &BTreeMap<String, Items>,
) -> Result<Option<Fallback>> {
    let mut layers = rejected.clone();
    let mut revision = 0;
    for (&index, snapshot) in snapshots {
        let release = releases[index];
        // With 0, no release is known, and the namespace keeps its items. `UNPUBLISHED` is handled below.
        if release <= 0 {
            continue;
        }

        let Ok(manifest) = snapshot.manifest(release) else { return Ok(None) };
        let items = match client.config(&namespaces[index]).values(snapshot, manifest).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            items => items?,
        };
        layers.insert(namespaces[index].clone(), items);
        revision = revision.max(snapshot.ledger.0[&release].revision);
    }

    // An unpublished namespace has no items, and the release 0.
    for (index, release) in releases.iter_mut().enumerate() {
        if *release != UNPUBLISHED {
            continue;
        }

        *release = 0;
        if snapshots.contains_key(&index) {
            layers.insert(namespaces[index].clone(), Items::new());
        }
        // A report alone must not start a program without any configuration.
        if layers.values().all(Items::is_empty) {
            return Ok(None);
        }
    }
    Ok(Some(Fallback { layers, releases, revision }))
}
