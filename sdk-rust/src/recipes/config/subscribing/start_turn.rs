//! Decides whether the start of a new process is its turn for the newest release (CF-22).
//!
//! A new process cannot wait in the queue, because its program is not running yet, and may end before a later turn. It
//! therefore first reports a trial, and then reads the other reports. Of several processes that start together, each
//! finds the claims of those before it.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::feed::Received;
use super::reporter::{Progress, Reporter};
use super::turn_wait::Position;
use super::turns::{Turns, slots};
use crate::client::Client;
use crate::error::Result;
use crate::kv::{EventKind, Keys};
use crate::recipes::config::namespace::{READERS, key_of};
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{Phase, Report, TrialKind};

/// Longest delay of a start by the search for a proof among the readers that have ended.
const REPLAY_TIME_MAX: Duration = Duration::from_secs(2);

/// The state of the newest release among the other readers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub outcome: Outcome,
    /// Whether the release has passed the trial of another reader.
    pub is_proven: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Granted,
    /// Other readers have all turns.
    Occupied,
    /// Another reader has rejected the release.
    Stopped,
}

/// Claims a turn for `newest`. A reader that may not report always gets one.
pub(super) async fn claim(
    client: &Client,
    reporter: &mut Reporter,
    newest: &Received,
    turns: Turns,
) -> Result<Claim> {
    let on_trial = Progress {
        revisions: newest.revisions.clone(),
        version: newest.version.clone(),
        phase: Phase::Trial,
        trial: TrialKind::Claim,
        ..Progress::default()
    };
    let Some(position) = reporter.report(&on_trial).await? else {
        return Ok(Claim { outcome: Outcome::Granted, is_proven: false });
    };

    let mut reports = Vec::new();
    let mut oldest_trial = position.revision;
    for (kv, _) in client.config(&position.namespace).reports().await? {
        let report: Report = ledger::decode(&kv)?;
        if report.phase == Phase::Trial {
            oldest_trial = oldest_trial.min(kv.mod_revision);
        }
        reports.push((kv.create_revision, report));
    }
    let mut claim = judge(&reports, position.revision, &newest.version, turns.percent);

    // A worker that ends just after each trial takes its proof with it. Its successors would keep the turn for ever,
    // and the readers that start meanwhile would get none.
    let has_rival = oldest_trial < position.revision;
    if has_rival && !claim.is_proven && claim.outcome != Outcome::Stopped {
        let search = has_ended_with_proof(client, &position, oldest_trial, &newest.version);
        // If the history is compacted or slow, the release only takes one more trial.
        claim.is_proven = matches!(timeout(REPLAY_TIME_MAX, search).await, Ok(Ok(true)));
    }
    Ok(claim)
}

/// Returns whether a reader whose last report proves `version` has ended between the revision `since` and the claim at
/// `position`. The last report of a reader that has failed after its trial is a rejection.
async fn has_ended_with_proof(
    client: &Client,
    position: &Position,
    since: i64,
    version: &str,
) -> Result<bool> {
    let config = client.config(&position.namespace);
    let keys = Keys::prefix(key_of(&position.namespace, READERS));
    let mut history = client.watch(keys).prev().open_at(since)?;

    while let Some(batch) = history.next().await.transpose()?
        && batch.revision < position.revision
    {
        let deletions = batch.into_iter().filter(|event| event.kind == EventKind::Delete);
        let mut proofs: Vec<_> = deletions.filter_map(|event| event.prev).collect();
        proofs.retain(|kv| ledger::decode(kv).is_ok_and(|report: Report| proves(&report, version)));
        if !proofs.is_empty() && !config.verified_reports(&proofs, since).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether a report shows that `version` has passed a trial. A reader without turns accepts a release without
/// a trial, which proves nothing.
fn proves(report: &Report, version: &str) -> bool {
    let repeats_newest = report.version == version && report.trial_kind() == Some(TrialKind::RepeatsNewest);
    report.turns.is_some() && (repeats_newest || report.has_accepted(version))
}

/// Judges the claim that was written at the revision `position`. Each report comes with the revision that created its
/// key.
fn judge(reports: &[(i64, Report)], position: i64, version: &str, percent: u8) -> Claim {
    let mut readers_in_turns = 0;
    let mut occupied_turns = 0;
    let mut is_stopped = false;
    let mut is_proven = false;

    // A reader without a version only extends this namespace, and takes its turns in another one.
    for (created_at, report) in reports.iter().filter(|(_, report)| !report.version.is_empty()) {
        let has_same_version = report.version == version;
        // The readers that wait repeat a stop, also after the rejecting one has ended.
        is_stopped |= has_same_version && (report.stops_release || report.phase == Phase::Stopped);
        is_proven |= proves(report, version);
        if report.turns.is_none() {
            continue;
        }

        readers_in_turns += 1;
        // Routine starts do not count, or else workers that recycle would never find a free turn.
        let has_turn = matches!(report.trial_kind(), Some(TrialKind::Turn | TrialKind::Claim));
        if has_turn && *created_at < position {
            occupied_turns += 1;
        }
    }

    let outcome = if is_stopped {
        Outcome::Stopped
    } else if occupied_turns < slots(readers_in_turns, percent) {
        Outcome::Granted
    } else {
        Outcome::Occupied
    };
    Claim { outcome, is_proven }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::recipes::config::releases::report::TurnTerms;

    fn on_trial(trial: TrialKind) -> Report {
        let turns = Some(TurnTerms { percent: 25, limit_ms: 1000 });
        Report { phase: Phase::Trial, trial, turns, version: "v".into(), ..Report::default() }
    }

    proptest! {
        /// Each claimant reads its own claim, the earlier ones, and any number of the later ones.
        #[test]
        fn cf_22_of_processes_that_start_together_the_first_and_at_most_their_share_get_a_turn(
            routine_starts in vec(select(vec![TrialKind::RepeatsNewest, TrialKind::RepeatsEarlier]), 0..6),
            later_claims in vec(0..8usize, 1..8),
            percent in 1..=100u8,
        ) {
            let claims = later_claims.iter().map(|_| TrialKind::Claim);
            let kinds = routine_starts.iter().copied().chain(claims);
            let reports: Vec<_> = (0..).zip(kinds.map(on_trial)).collect();

            let mut granted = Vec::new();
            for (index, later) in (routine_starts.len()..).zip(&later_claims) {
                let visible = &reports[..reports.len().min(index + 1 + later)];
                granted.push(judge(visible, reports[index].0, "v", percent).outcome == Outcome::Granted);
            }

            let count = granted.iter().filter(|is_granted| **is_granted).count();
            prop_assert!(granted[0]);
            prop_assert!(count == 1 || count * 100 <= reports.len() * usize::from(percent));
        }
    }

    #[test]
    fn cf_22_a_stop_and_a_proof_hold_only_for_their_version() {
        let accepted = Report { phase: Phase::Settled, revision: 1, ..on_trial(TrialKind::Turn) };
        let rejected = Report { rejection: Some("no".into()), stops_release: true, ..accepted.clone() };
        let relayed = Report { phase: Phase::Stopped, stops_release: false, ..rejected.clone() };
        let free = Claim { outcome: Outcome::Granted, is_proven: false };

        for (report, expected) in [
            (relayed, Claim { outcome: Outcome::Stopped, ..free }),
            (rejected, Claim { outcome: Outcome::Stopped, ..free }),
            (Report { turns: None, ..accepted.clone() }, free),
            (accepted, Claim { is_proven: true, ..free }),
            (on_trial(TrialKind::RepeatsNewest), Claim { is_proven: true, ..free }),
            (on_trial(TrialKind::RepeatsEarlier), free),
        ] {
            let reports = [(1, report)];
            assert_eq!(judge(&reports, 2, "v", 25), expected);
            assert_eq!(judge(&reports, 2, "next", 25), free);
        }
    }
}
