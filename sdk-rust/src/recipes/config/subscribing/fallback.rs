//! Finds the release with which a new reader starts if it has rejected the newest one, or has no turn for it (CF-4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::recipes::config::formats::tree::Items;
use crate::recipes::config::namespace::is_plain;
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, Ledger, Record, ReleaseKind};
use crate::recipes::config::releases::report::{Identity, Report};

/// Most combinations of releases whose values are read.
const CANDIDATES_MAX: usize = 16;
/// Age up to which a release without a trial is suspected of a failed start. Later, the cause more likely lies
/// elsewhere, and the values before that release may be out of date.
const SUSPECT_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// Stands for an empty namespace before its first release. The number 0 can also mean unknown items.
pub(super) const UNPUBLISHED: i64 = -1;

pub(super) struct Fallback {
    pub layers: BTreeMap<String, Items>,
    /// One for each namespace; 0 where the items belong to no release.
    pub releases: Vec<i64>,
    pub revision: i64,
}

/// The releases that a search for a fallback considers.
#[derive(Clone, Copy)]
pub(super) enum Search<'a> {
    /// Those that other readers run, without rollouts.
    Stable,
    /// Also the rollouts that selected this reader; the values of the others are not meant for it. For a reader with
    /// trials, also the predecessor of a release that only readers without trials run.
    LastResort { reader: &'a Identity, has_trials: bool },
}

impl Search<'_> {
    /// Returns whether the reader may start with the release of this record.
    fn admits(self, namespace: &str, record: &Record) -> bool {
        if record.kind != ReleaseKind::Rollout {
            return true;
        }
        let Self::LastResort { reader, .. } = self else { return false };
        record.rollout.as_ref().is_some_and(|rollout| rollout.selects(namespace, &reader.id, &reader.labels))
    }
}

/// The namespaces that have releases, by their index among those of the reader.
type Snapshots = BTreeMap<usize, Snapshot>;

/// The releases that the readers of a namespace run.
struct Running {
    /// Each has one number for each namespace: a release, [`UNPUBLISHED`], or 0 if no usable release is known.
    combinations: BTreeSet<Vec<i64>>,
    /// Whether any reader runs releases that have passed a trial.
    has_proof: bool,
    snapshots: Snapshots,
}

/// Returns the newest releases that one other reader runs, and whose items differ from the rejected ones. For
/// the exception, see [`Search::LastResort`].
///
/// A report supplies only a number. The values come from the history, which readers cannot write.
pub(super) async fn find(
    client: &Client,
    namespaces: &[String],
    rejected: &BTreeMap<String, Items>,
    search: Search<'_>,
) -> Result<Option<Fallback>> {
    let Running { combinations, has_proof, snapshots } = running_releases(client, namespaces, search).await?;
    // The set ascends, so the newest combinations are at its end.
    let mut candidates: Vec<_> = combinations.into_iter().rev().take(CANDIDATES_MAX).collect();

    // Readers without trials leave a release at once, and prove nothing about the next one.
    if matches!(search, Search::LastResort { has_trials: true, .. }) && !has_proof {
        let earlier = candidates.first().and_then(|newest| before_last_release(newest, &snapshots));
        candidates.extend(earlier);
    }

    for releases in candidates {
        if let Some(fallback) = load(client, namespaces, &snapshots, releases, rejected).await?
            && fallback.layers != *rejected
        {
            return Ok(Some(fallback));
        }
    }
    Ok(None)
}

/// Returns `releases` with the most recent one replaced by its [`predecessor`].
fn before_last_release(releases: &[i64], snapshots: &Snapshots) -> Option<Vec<i64>> {
    let (&index, snapshot) = snapshots.iter().max_by_key(|(index, snapshot)| {
        snapshot.ledger.0.get(&releases[**index]).map(|record| record.revision)
    })?;
    let now_ms = i64::try_from(UNIX_EPOCH.elapsed().ok()?.as_millis()).ok()?;

    let mut earlier = releases.to_vec();
    earlier[index] = predecessor(&snapshot.ledger, releases[index], now_ms)?;
    Some(earlier)
}

/// Returns the stable release that `release` has replaced, if `release` has recently brought new values.
fn predecessor(ledger: &Ledger, release: i64, now_ms: i64) -> Option<i64> {
    let record = ledger.0.get(&release)?;
    // The publisher's clock may be ahead of this one.
    let age = Duration::from_millis(now_ms.abs_diff(record.time_ms?));
    // The values before a rollback were taken back on purpose.
    let has_new_values =
        matches!(record.kind, ReleaseKind::Publish | ReleaseKind::Rollout | ReleaseKind::Promote);
    if !has_new_values || age > SUSPECT_AGE_MAX {
        return None;
    }

    let (&number, _) = ledger.0.range(..release).rfind(|(_, record)| record.kind != ReleaseKind::Rollout)?;
    // A schema may precede the first items, and a program must not start without any.
    (!ledger.stable(number).is_empty()).then_some(number)
}

/// Reads the reports and the history of each namespace that has releases.
async fn running_releases(client: &Client, namespaces: &[String], search: Search<'_>) -> Result<Running> {
    let mut snapshots = Snapshots::new();
    let mut releases_by_reader = BTreeMap::new();
    let mut has_proof = false;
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
                let report = ledger::decode::<Report>(&kv).unwrap_or_default();
                let proven = report.proven.and_then(|proven| proven.releases_of(namespaces));
                has_proof |= report.turns.is_some() && (reader.release > 0 || proven.is_some());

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
            if !record.is_some_and(|record| search.admits(namespace, record)) {
                releases[index] = 0;
            }
        }
        snapshots.insert(index, snapshot);
    }
    Ok(Running { combinations: releases_by_reader.into_values().collect(), has_proof, snapshots })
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
        // The program would take the mask for the secret.
        if snapshot.ledger.is_purged(release) {
            return Ok(None);
        }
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

#[cfg(test)]
mod tests {
    use super::ReleaseKind::{Abort, Promote, Publish, Rollback, Rollout, Schema};
    use super::*;

    /// Returns the predecessor of the last of these releases, which are all published at the time 0.
    fn predecessor_of_last(kinds: &[ReleaseKind], now_ms: i64) -> Option<i64> {
        let mut ledger = Ledger::default();
        for (number, &kind) in (1_i64..).zip(kinds) {
            let mut record = Record { kind, time_ms: Some(0), ..Record::default() };
            if kind != Schema {
                record.changes.insert("mode".to_owned(), Some(number.to_string()));
            }
            ledger.0.insert(number, record);
        }
        predecessor(&ledger, ledger.last(), now_ms)
    }

    #[test]
    fn cf_4_a_predecessor_is_stable_has_items_and_was_not_taken_back() {
        for (kinds, expected) in [
            (vec![Publish, Publish, Publish], Some(2)),
            (vec![Publish, Rollout], Some(1)),
            (vec![Publish, Rollout, Promote], Some(1)),
            (vec![Publish, Rollout, Abort], None),
            (vec![Publish, Publish, Rollback], None),
            (vec![Schema, Publish], None),
            (vec![Publish], None),
        ] {
            assert_eq!(predecessor_of_last(&kinds, 0), expected, "{kinds:?}");
        }
    }

    #[test]
    fn cf_4_only_a_recent_release_gives_way_to_its_predecessor() {
        let limit_ms = i64::try_from(SUSPECT_AGE_MAX.as_millis()).unwrap();
        for (now_ms, expected) in [(limit_ms, Some(1)), (limit_ms + 1, None), (-1, Some(1)), (i64::MIN, None)]
        {
            assert_eq!(predecessor_of_last(&[Publish, Publish], now_ms), expected, "{now_ms}");
        }
    }
}
