//! Writes a reader's outcome to the state of its release, by compare-and-swap (CF-26).

use std::time::Duration;

use tokio::time::sleep;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, Keys, Put, Txn};
use crate::recipes::config::namespace::{HEAD, READERS, key_of};
use crate::recipes::config::releases::ledger::{self, Failure};
use crate::recipes::config::releases::readers::counting_report;
use crate::recipes::config::releases::report::{CheckKind, Phase, Report};
use crate::recipes::config::releases::states::{Findings, REASON_CHARS_MAX, Track};
use crate::recipes::config::rules::{self, Decision, Evidence, Outcome, ReleaseState};
use crate::recipes::config::subscribing::read::status::{Status, Statuses};

/// In a namespace with up to this many readers, each reads the reports as soon as it has accepted a release.
const FEW_READERS: i64 = 32;
/// A reader reads the reports again within this time for each reader, so all together do it about twice a second.
const PAUSE_PER_READER: Duration = Duration::from_secs(1);
/// Time after a failure in which its reader updates its report, or returns after a crash.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
const ATTEMPTS_MAX: usize = 8;

/// Records the outcome of one configuration in one reader.
pub(crate) struct Recorder<'a> {
    pub client: Client,
    pub id: String,
    /// The lease of the reader's own report, or 0.
    pub lease: i64,
    pub statuses: &'a Statuses,
    pub version: &'a str,
    /// The reason for a failure.
    pub reason: &'a str,
    pub is_leaving: bool,
    pub has_check: bool,
}

impl Recorder<'_> {
    /// Blames the last change if it is a pending release that this reader may decide, and else its own namespace.
    pub async fn record_failure(&self, outcome: Outcome) -> Result<()> {
        let Some(latest) = self.statuses.latest() else { return Ok(()) };
        let Some(own) = self.statuses.0.last() else { return Ok(()) };
        if self.statuses.failure(self.version).is_some() {
            return Ok(());
        }

        // A service must not stop a base namespace for all others while its own change may be the cause.
        let is_own_suspect = own.fallback.is_some() || own.findings.failure.is_some();
        if latest != own && latest.state == ReleaseState::Pending && !is_own_suspect {
            match self.record(latest, outcome).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                result => return result,
            }
        }
        self.record(own, outcome).await
    }

    /// Tries once to mark a release as stable, unless too many readers would read all reports at the same moment.
    pub async fn record_success(&self, status: &Status) -> Result<()> {
        if self.count_readers(status).await > FEW_READERS {
            return Ok(());
        }
        self.record(status, Outcome::Accepted).await
    }

    async fn count_readers(&self, status: &Status) -> i64 {
        let count = self.client.get(Get::new(report_keys(status)).count_only()).await;
        count.map_or(1, |response| response.count.max(1))
    }

    /// Keeps trying to mark a release as stable, because the last reader that it waits for may die without a word.
    /// Ends only if the reader may not do that, so drop the future when the status changes.
    pub async fn keep_recording_success(&self, status: &Status) {
        if status.failure(self.version).is_some() {
            sleep(AFTER_FAILURE).await;
        }
        loop {
            let readers = self.count_readers(status).await;
            sleep(PAUSE_PER_READER.mul_f64(readers as f64 * rand::random::<f64>())).await;

            match self.record(status, Outcome::Accepted).await {
                Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Closed) => {
                    return;
                }
                Err(error) => tracing::debug!(%error, "release could not be marked as stable, will retry"),
                Ok(()) => {}
            }
        }
    }

    /// Records an outcome for the reader's release. In a rollout, a failure also stops a later release for all readers,
    /// which is the likely cause.
    pub async fn record(&self, status: &Status, outcome: Outcome) -> Result<()> {
        if status.is_main_newer && matches!(outcome, Outcome::Rejected | Outcome::FailedLater) {
            self.record_on(Track::Main, status, outcome).await?;
        }
        self.record_on(status.track, status, outcome).await
    }

    /// Applies the rules to one state key. Does nothing if the head has changed, which the reader is about to receive.
    async fn record_on(&self, track: Track, status: &Status, outcome: Outcome) -> Result<()> {
        let head_key = key_of(&status.namespace, HEAD);
        let state_key = key_of(&status.namespace, track.key_name());
        let is_own_track = track == status.track;
        let if_same_head =
            || Txn::new().when(Compare::mod_revision(head_key.clone(), Is::Equal, status.head_revision));

        for _ in 0..ATTEMPTS_MAX {
            let read = self.client.commit(if_same_head().and_then(Get::new(state_key.clone()))).await?;
            let Some(found) = read.get(0) else { return Ok(()) };
            let kv = found.first();
            let mut findings = Findings::read(kv);

            let is_from_publisher = kv.is_some_and(|kv| kv.create_revision <= status.head_revision);
            let is_open = is_from_publisher && (status.state != ReleaseState::Stable || !is_own_track);
            let state = match &findings.failure {
                Some(failure) if failure.version == self.version => ReleaseState::Failed,
                failure => rules::state(is_open, failure.is_some()),
            };
            if !is_own_track && state != ReleaseState::Pending {
                return Ok(());
            }
            let is_awaited = match outcome {
                // These count whatever the others do, so they need not wait for their reports.
                Outcome::Checking | Outcome::Rejected => true,
                Outcome::Accepted | Outcome::FailedLater => self.is_awaited(status, &findings, state).await?,
            };
            let evidence = Evidence {
                state,
                outcome,
                is_awaited,
                is_leaving: self.is_leaving,
                has_check: self.has_check,
                needs_check: findings.needs_check,
                is_rollout: track == Track::Rollout,
            };

            let written_at = kv.map_or(0, |kv| kv.mod_revision);
            let txn = if_same_head().when(Compare::mod_revision(state_key.clone(), Is::Equal, written_at));
            let txn = match evidence.decide() {
                None => return Ok(()),
                // This reader has yet to receive the failure, and its cause may have yet to show in a report.
                Some(Decision::MarkStable) if findings.failure != status.findings.failure => return Ok(()),
                Some(Decision::MarkStable) if state == ReleaseState::Failed => txn
                    .when(Compare::mod_revision(report_keys(status), Is::Less, read.header.revision + 1))
                    .and_then(Delete::new(state_key.clone())),
                Some(Decision::MarkStable) => txn
                    .when(Compare::create_revision(report_keys(status), Is::Less, read.header.revision + 1))
                    .and_then(Delete::new(state_key.clone())),
                Some(Decision::RequireCheck) => {
                    findings.needs_check = true;
                    txn.and_then(Put::new(state_key.clone(), ledger::encode(&findings)))
                }
                Some(Decision::RecordPass) if findings.has_passed(&self.id) => return Ok(()),
                Some(Decision::RecordPass) => {
                    findings.add_pass(&self.id);
                    txn.and_then(Put::new(state_key.clone(), ledger::encode(&findings)))
                }
                Some(Decision::RecordFailure) => {
                    let reason = self.reason.chars().take(REASON_CHARS_MAX).collect();
                    findings.failure =
                        Some(Failure { reader: self.id.clone(), reason, version: self.version.into() });
                    txn.and_then(Put::new(state_key.clone(), ledger::encode(&findings)))
                }
            };
            if self.client.commit(txn).await?.succeeded {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "other readers keep changing the state of the release"))
    }

    /// Returns whether another reader of the release has yet to accept it.
    async fn is_awaited(&self, status: &Status, findings: &Findings, state: ReleaseState) -> Result<bool> {
        if findings.has_enough_passes() && state != ReleaseState::Failed {
            return Ok(false);
        }
        let table = self.client.config(&status.namespace).report_table().await?;
        let others = table.values().filter(|kv| kv.lease != self.lease);
        let mut reports = others.filter_map(|kv| counting_report(kv, status.changed_at));
        Ok(table.is_partial || reports.any(|(report, _)| awaits(&report, status, findings, state)))
    }
}

fn report_keys(status: &Status) -> Keys {
    Keys::prefix(key_of(&status.namespace, READERS))
}

/// Returns whether a reader receives the release, and has yet to accept it.
fn awaits(report: &Report, status: &Status, findings: &Findings, state: ReleaseState) -> bool {
    let identity = &report.identity;
    // The main release also waits for the readers of a rollout, because an abort returns them to it.
    if status.track == Track::Rollout && !status.is_selected(identity) {
        return false;
    }
    let runs_it =
        report.release == status.release && report.phase == Phase::Settled && report.rejection.is_none();
    if state == ReleaseState::Failed {
        return !runs_it;
    }
    if status.state == ReleaseState::Stable {
        return report.phase == Phase::Waiting;
    }

    let repeats_pass =
        report.check_kind() == Some(CheckKind::RepeatsNewest) && findings.has_passed(&identity.id);
    let has_never_worked =
        report.release == 0 && report.phase == Phase::Settled && report.rejection.is_some();
    !runs_it && !repeats_pass && !has_never_worked
}

/// Returns whether the store has a failure that the reader has not received yet.
pub(crate) async fn has_unseen_failure(client: &Client, statuses: &Statuses) -> Result<bool> {
    for status in &statuses.0 {
        let failure = match client.get(status.state_key()).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
            response => Findings::read(response?.first()).failure,
        };
        if failure.is_some() && failure != status.findings.failure {
            return Ok(true);
        }
    }
    Ok(false)
}
