//! Reads the earlier releases with which a process can start (CF-4).

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_formats::tree::Items;
use tokio::time::timeout;

use super::task::{ConfigTask, Earlier};
use crate::backoff::Backoff;
use crate::error::Result;
use crate::recipes::config::releases::readers::counting_report;
use crate::recipes::config::releases::report::{Phase, Report};
use crate::recipes::config::releases::states::Track;
use crate::recipes::config::subscribing::events::Source;
use crate::recipes::config::subscribing::read::feed::Received;
use crate::recipes::config::subscribing::read::status::Status;

/// Time for reading a release, also through a short outage.
const READ_MAX: Duration = Duration::from_secs(10);

/// A release of the namespace that is in doubt. All other namespaces supply their stable one.
#[derive(Clone, Copy)]
pub(crate) enum Fallback {
    Stable,
    /// The release with this number, which the other readers run.
    Running(i64),
    /// The release that was stable before the stable one.
    Previous,
}

impl Fallback {
    fn describe(self) -> &'static str {
        match self {
            Self::Stable => "the stable release",
            Self::Running(_) => "the release in use",
            Self::Previous => "the previous stable release",
        }
    }
}

/// What the live readers of a namespace run.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fleet {
    /// There is none that has worked.
    Absent,
    /// All run the newest release in good health.
    Newest,
    /// All run this earlier release.
    Earlier(i64),
    /// They differ, or nothing is known.
    Mixed,
}

impl Fleet {
    fn of(reports: &[Report], status: &Status) -> Self {
        let is_peer = |report: &&Report| {
            report.release > 0 && status.is_selected(&report.identity) == (status.track == Track::Rollout)
        };
        let peers = Vec::from_iter(reports.iter().filter(is_peer));
        let releases = Vec::from_iter(BTreeSet::from_iter(peers.iter().map(|report| report.release)));

        let is_healthy =
            peers.iter().all(|report| report.phase == Phase::Settled && report.rejection.is_none());
        // The release may have killed the readers that can check it.
        let is_checked = !status.findings.needs_check || peers.iter().any(|report| report.restart.is_some());
        match releases[..] {
            [] => Self::Absent,
            [only] if only != status.release => Self::Earlier(only),
            [_] if is_healthy && is_checked => Self::Newest,
            _ => Self::Mixed,
        }
    }
}

impl<T> ConfigTask<T> {
    /// Reads what the other readers run, of the namespace that is in doubt.
    pub async fn fleet(&self, newest: &Received) -> Fleet {
        let Some(status) = newest.in_doubt() else { return Fleet::Mixed };
        match timeout(READ_MAX, self.client.config(&status.namespace).report_table()).await {
            Ok(Ok(table)) if !table.is_partial => {
                let reports = table.values().filter_map(|kv| Some(counting_report(kv, 0)?.0));
                Fleet::of(&Vec::from_iter(reports), status)
            }
            _ => Fleet::Mixed,
        }
    }

    /// Like [`Self::read_fallback`], but outlasts a short outage, and shows the reason for a failure.
    pub async fn fallback(&self, newest: &Received, wanted: Fallback) -> Option<Earlier> {
        let attempts = async {
            let mut backoff = Backoff::default();
            loop {
                match self.read_fallback(newest, wanted).await {
                    Err(error) if error.is_temporary() => backoff.wait().await,
                    result => return result,
                }
            }
        };

        let failure = match timeout(READ_MAX, Box::pin(attempts)).await {
            Ok(Ok(earlier)) => return earlier,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        (self.notice)(&format!("cannot read {}: {failure}", wanted.describe()));
        None
    }

    /// Reads an earlier release of each namespace that has one. Returns `None` if that leaves the newest items, or none.
    async fn read_fallback(&self, newest: &Received, wanted: Fallback) -> Result<Option<Earlier>> {
        let mut earlier = Earlier {
            layers: newest.layers.clone(),
            releases: newest.releases.clone(),
            revision: 0,
            source: Source::Fallback,
            origin: wanted.describe(),
        };
        for (index, namespace) in self.namespaces.iter().enumerate() {
            let Some(status) = newest.statuses.0.iter().find(|status| status.namespace == *namespace) else {
                continue;
            };
            let wanted = if newest.in_doubt() == Some(status) { wanted } else { Fallback::Stable };
            if matches!(wanted, Fallback::Stable) && status.fallback.is_none() {
                continue;
            }

            let config = self.client.config(namespace);
            let snapshot = config.snapshot().await?;
            let release = match wanted {
                Fallback::Stable => status.fallback,
                Fallback::Running(release) => Some(release),
                Fallback::Previous => snapshot.previous_stable(),
            };
            let Some(release) = release else { return Ok(None) };
            let manifest = snapshot.manifest(release)?;
            // The application would take the mask for the secret.
            if snapshot.ledger.is_purged(release) {
                return Err(config.refusal("its secrets were purged"));
            }

            earlier.layers.insert(namespace.clone(), config.values(&snapshot, manifest).await?);
            earlier.releases[index] = release;
            earlier.revision = earlier.revision.max(snapshot.ledger.0[&release].revision);
        }

        let is_useful = earlier.layers != newest.layers && !earlier.layers.values().all(Items::is_empty);
        Ok(is_useful.then_some(earlier))
    }
}
