//! Decides from the reports of a namespace when a reader may apply a release (CF-22). Performs no I/O.
//!
//! The reports are the queue: a waiting reader's position is the revision of its report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::kv::KeyValue;
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{BatchTerms, CheckKind, LIMIT_MAX, Phase, Report};

/// Most slots that are remembered after their reports have vanished.
const VANISHED_MAX: usize = 256;
/// Time for which the slot of a reader that has exited without a result is left to a new process. If it went to the next
/// waiting reader, workers that recycle could pass it around forever, each too late in its life to finish.
const HANDOVER_MS: u64 = 5_000;
const ALL_PERCENT: u8 = 100;

/// The rate at which the readers of a namespace apply a release. See
/// [`ConfigBuilder::rolling_restart`](crate::recipes::config::ConfigBuilder::rolling_restart).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollingRestart {
    /// Share of the readers that restart at once, from 1 to 100. It is rounded down, to at least one reader.
    pub percent: u8,
    /// Time after which other readers no longer wait for the end of this reader's restart; at most one hour.
    pub limit: Duration,
    /// Usual duration of a batch. It scales the random delay of a reader that cannot report.
    pub typical: Duration,
}

impl RollingRestart {
    pub(crate) fn terms(self) -> BatchTerms {
        BatchTerms { percent: self.percent, limit_ms: self.limit.min(LIMIT_MAX).as_millis() as u64 }
    }

    /// Returns the time at which the last batch would usually begin.
    pub(crate) fn delay_max(self) -> Duration {
        let rounds = ALL_PERCENT.div_ceil(self.percent.max(1));
        self.typical.min(LIMIT_MAX) * u32::from(rounds - 1)
    }
}

/// Returns how many of the readers restart at once.
pub(crate) fn slots(readers: usize, percent: u8) -> usize {
    (readers * usize::from(percent) / usize::from(ALL_PERCENT)).max(1)
}

/// Returns whether a new process gets a slot with the claim that it has written at the revision `position`. Each report
/// comes with the revision that created its key.
pub(crate) fn grants_claim(reports: &[(i64, Report)], position: i64, percent: u8) -> bool {
    // A reader without a version only extends this namespace, and restarts with the readers of another one.
    let members = reports.iter().filter(|(_, report)| report.restart.is_some() && !report.version.is_empty());
    // Routine starts do not count, or else workers that recycle would never find a free slot.
    let ahead = members.clone().filter(|(created_at, report)| {
        *created_at < position && matches!(report.check_kind(), Some(CheckKind::Change | CheckKind::Claim))
    });
    ahead.count() < slots(members.count(), percent)
}

struct Peer {
    report: Report,
    written_at: i64,
    /// End of its slot by this process's clock, once that slot has begun.
    deadline: Option<Instant>,
    /// Whether its report was deleted during its slot. It may only be disconnected, and still be restarting.
    has_vanished: bool,
    /// Whether it has been checking since its first report, as a new process is.
    is_starting: bool,
}

fn process_of(report: &Report) -> (&str, &str) {
    (&report.identity.id, &report.process)
}

/// The reports of a namespace, as one waiting reader has received them.
#[derive(Default)]
pub(crate) struct BatchQueue {
    peers: BTreeMap<Bytes, Peer>,
    /// Time until which new processes delay the next slot. They share it, or else a crash loop would block all
    /// releases.
    starts_deadline: Option<Instant>,
}

impl BatchQueue {
    /// Replaces the report at a key. One that is damaged, has no lease or responds to a future revision is ignored.
    pub fn put(&mut self, kv: &KeyValue) {
        let mut before = self.peers.remove(&kv.key);
        let Ok(report) = ledger::decode::<Report>(kv) else { return };
        // A reader without a version only extends this namespace, and restarts with the readers of another one.
        if kv.lease == 0 || report.revision >= kv.mod_revision || report.version.is_empty() {
            return;
        }

        // A reader that reports again no longer counts as vanished.
        self.peers.retain(|_, peer| !peer.has_vanished || process_of(&peer.report) != process_of(&report));

        let has_exited = report.phase == Phase::Settled && report.revision == 0;
        if let Some(mut peer) =
            before.take_if(|peer| has_exited && peer.report.phase == Phase::Checking && !peer.is_starting)
        {
            peer.report.restart =
                report.restart.map(|terms| BatchTerms { limit_ms: terms.limit_ms.min(HANDOVER_MS), ..terms });
            self.peers.insert(kv.key.clone(), Peer { deadline: None, ..peer });
            return;
        }

        let is_checking = report.phase == Phase::Checking;
        // The first report that this queue sees need not be the first one of its process.
        let is_starting = is_checking && before.as_ref().map_or(report.release == 0, |peer| peer.is_starting);
        // A waiting reader has got its slot, so new processes may delay the next one again.
        if is_checking && before.as_ref().is_some_and(|peer| peer.report.phase == Phase::Waiting) {
            self.starts_deadline = None;
        }

        // A repeated report does not extend a slot. The return to the old values has a limit of its own.
        let step = |report: &Report| (report.phase, report.rejection.is_some());
        let deadline =
            before.filter(|peer| step(&peer.report) == step(&report)).and_then(|peer| peer.deadline);
        let peer = Peer { report, written_at: kv.mod_revision, deadline, has_vanished: false, is_starting };
        self.peers.insert(kv.key.clone(), peer);
    }

    /// Removes the report at `key`.
    ///
    /// A reader being checked, whose application is starting or reloading, keeps its slot: it may only have lost its
    /// connection to the store, and with it the lease of its report.
    pub fn delete(&mut self, key: &Bytes) {
        let Some(peer) = self.peers.remove(key) else { return };
        if peer.report.phase != Phase::Checking {
            return;
        }

        let has_new_lease =
            self.peers.values().any(|other| process_of(&other.report) == process_of(&peer.report));
        let vanished = self.peers.values().filter(|peer| peer.has_vanished).count();
        if !has_new_lease && vanished < VANISHED_MAX {
            self.peers.insert(key.clone(), Peer { has_vanished: true, ..peer });
        }
    }

    /// Returns whether the reader that has reported at the revision `position` that it waits may begin. The queue must
    /// have received all reports up to that revision.
    pub fn has_slot(&mut self, position: i64, percent: u8, now: Instant) -> bool {
        let slots = slots(self.restarting_readers(), percent);
        self.limit_starts(now);

        let mut ahead: Vec<_> = self.peers.values_mut().filter(|peer| peer.is_ahead(position, now)).collect();
        // Readers being checked come first, then the waiting ones in the order of their reports.
        ahead.sort_by_key(|peer| (peer.report.phase != Phase::Checking, peer.written_at));
        // The limit also runs for a waiting reader that does not take its slot.
        for (index, peer) in ahead.iter_mut().enumerate() {
            let has_slot = index < slots || peer.report.phase == Phase::Checking;
            let limit = peer.report.restart.map(BatchTerms::limit).unwrap_or_default();
            peer.deadline = has_slot.then(|| peer.deadline.unwrap_or(now + limit));
        }

        ahead.len() < slots || percent >= ALL_PERCENT
    }

    /// Returns the number of readers that restart in batches.
    fn restarting_readers(&self) -> usize {
        let takers = self.peers.values().filter(|peer| peer.report.restart.is_some() && !peer.has_vanished);
        // After an outage, a reader can have two reports for a while.
        let processes: BTreeSet<_> = takers.map(|peer| process_of(&peer.report)).collect();
        processes.len()
    }

    /// Gives a deadline to each new process that has none.
    fn limit_starts(&mut self, now: Instant) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_starting && peer.deadline.is_none()) {
            let Some(terms) = peer.report.restart else { continue };
            let shared = *self.starts_deadline.get_or_insert(now + terms.limit_with_return());
            peer.deadline = Some(shared.min(now + terms.limit()));
        }
    }

    /// Returns the time at which [`Self::has_slot`] can change without a new report.
    pub fn next_deadline(&self, now: Instant) -> Instant {
        let deadlines = self.peers.values().filter_map(|peer| peer.deadline);
        deadlines.filter(|deadline| *deadline >= now).min().unwrap_or(now + LIMIT_MAX)
    }
}

impl Peer {
    /// Returns whether this reader precedes the one that waits at `position`: it is being checked or has waited longer,
    /// and its slot has not run out.
    fn is_ahead(&self, position: i64, now: Instant) -> bool {
        let is_queued = match self.report.phase {
            Phase::Checking => true,
            Phase::Waiting => self.written_at < position,
            Phase::Settled | Phase::Stopped => false,
        };
        is_queued && self.report.restart.is_some() && self.deadline.is_none_or(|deadline| now <= deadline)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::recipes::config::releases::report::Identity;

    const TERMS: BatchTerms = BatchTerms { percent: 25, limit_ms: 1000 };
    const LAST: i64 = i64::MAX;

    fn report(id: usize, phase: Phase) -> Report {
        let identity = Identity { id: id.to_string(), ..Identity::default() };
        Report { identity, phase, restart: Some(TERMS), version: "v".into(), ..Report::default() }
    }

    fn stored(report: &Report, mod_revision: i64) -> KeyValue {
        let key = report.identity.id.clone().into();
        KeyValue { key, value: ledger::encode(report).into(), mod_revision, lease: 1, ..KeyValue::default() }
    }

    proptest! {
        #[test]
        fn cf_22_readers_that_lag_in_any_way_keep_to_their_share_and_all_get_a_slot(
            count in 1..10usize,
            percent in 1..=100u8,
            steps in vec((0..10usize, 0..10usize), 0..80),
        ) {
            let now = Instant::now();
            let mut log: Vec<_> = (0..count).map(|id| stored(&report(id, Phase::Settled), id as i64 + 1)).collect();
            let mut phases = vec![None; count];
            let mut positions = vec![0; count];
            let fair_end = (0..count * (2 * count + 1)).map(|id| (id, 0));

            for (id, lag) in steps.into_iter().chain(fair_end) {
                let id = id % count;
                let next = match phases[id] {
                    None => Phase::Waiting,
                    Some(Phase::Waiting) => {
                        let mut queue = BatchQueue::default();
                        let received = log.len().saturating_sub(lag).max(positions[id] as usize);
                        log[..received].iter().for_each(|kv| queue.put(kv));
                        if !queue.has_slot(positions[id], percent, now) {
                            continue;
                        }
                        Phase::Checking
                    }
                    Some(Phase::Checking) => Phase::Settled,
                    Some(_) => continue,
                };
                phases[id] = Some(next);
                positions[id] = log.len() as i64 + 1;
                log.push(stored(&Report { revision: 1, ..report(id, next) }, positions[id]));

                let checking = phases.iter().filter(|phase| **phase == Some(Phase::Checking)).count();
                prop_assert!(checking <= 1 || checking * 100 <= count * usize::from(percent));
            }
            prop_assert_eq!(phases, vec![Some(Phase::Settled); count]);
        }
    }

    #[test]
    fn cf_22_a_slot_lasts_until_its_limit_if_its_reader_hangs_or_vanishes() {
        for (phase, vanishes) in [(Phase::Checking, false), (Phase::Checking, true), (Phase::Waiting, false)]
        {
            let start = Instant::now();
            let mut queue = BatchQueue::default();
            queue.put(&stored(&report(0, phase), 1));
            assert!(!queue.has_slot(LAST, 25, start));

            queue.put(&stored(&report(0, phase), 2));
            if vanishes {
                queue.delete(&"0".into());
            }
            assert!(!queue.has_slot(LAST, 25, start + TERMS.limit()));
            assert!(queue.has_slot(LAST, 25, start + TERMS.limit() * 3 / 2));
        }
    }

    #[test]
    fn cf_22_the_slot_of_a_reader_that_exits_is_left_to_its_successor_for_a_moment() {
        let start = Instant::now();
        let handover = Duration::from_millis(HANDOVER_MS);
        let restart = Some(BatchTerms { limit_ms: 10 * HANDOVER_MS, ..TERMS });
        let mut queue = BatchQueue::default();

        for (revision, phase) in (1..).zip([Phase::Waiting, Phase::Checking, Phase::Settled]) {
            queue.put(&stored(&Report { restart, ..report(0, phase) }, revision));
            assert!(!queue.has_slot(LAST, 25, start));
        }
        queue.delete(&"0".into());

        assert!(!queue.has_slot(LAST, 25, start + handover));
        assert!(queue.has_slot(LAST, 25, start + 2 * handover));
    }

    proptest! {
        /// The reader has worked before, waits, takes its slot, and exits without a result.
        #[test]
        fn cf_22_a_handover_counts_whichever_report_of_the_slot_a_queue_sees_first(unseen in 0..3usize) {
            let start = Instant::now();
            let handover = Duration::from_millis(HANDOVER_MS);
            let restart = Some(BatchTerms { limit_ms: 10 * HANDOVER_MS, ..TERMS });
            let phases = [Phase::Settled, Phase::Waiting, Phase::Checking, Phase::Settled];
            let mut queue = BatchQueue::default();

            for (revision, phase) in (1..).zip(phases).skip(unseen) {
                queue.put(&stored(&Report { restart, release: 1, ..report(0, phase) }, revision));
            }
            queue.delete(&"0".into());

            prop_assert!(!queue.has_slot(LAST, 25, start));
            prop_assert!(queue.has_slot(LAST, 25, start + 2 * handover));
        }
    }

    #[test]
    fn cf_22_a_crash_loop_delays_a_slot_by_two_limits() {
        let start = Instant::now();
        let mut queue = BatchQueue::default();
        let granted_at = (0..10).find(|&restart| {
            queue.put(&stored(&report(restart, Phase::Checking), 1));
            queue.has_slot(LAST, 25, start + TERMS.limit() / 2 * restart as u32)
        });
        assert_eq!(granted_at, Some(5));
    }

    fn checking(check: CheckKind) -> Report {
        let restart = Some(BatchTerms { percent: 25, limit_ms: 1000 });
        Report { phase: Phase::Checking, check, restart, version: "v".into(), ..Report::default() }
    }

    proptest! {
        /// Each claimant reads its own claim, the earlier ones, and any number of the later ones.
        #[test]
        fn cf_22_of_processes_that_start_together_the_first_and_at_most_their_share_get_a_slot(
            routine_starts in vec(select(vec![CheckKind::RepeatsNewest, CheckKind::RepeatsEarlier]), 0..6),
            later_claims in vec(0..8usize, 1..8),
            percent in 1..=100u8,
        ) {
            let claims = later_claims.iter().map(|_| CheckKind::Claim);
            let kinds = routine_starts.iter().copied().chain(claims);
            let reports: Vec<_> = (0..).zip(kinds.map(checking)).collect();

            let mut granted = Vec::new();
            for (index, later) in (routine_starts.len()..).zip(&later_claims) {
                let visible = &reports[..reports.len().min(index + 1 + later)];
                granted.push(grants_claim(visible, reports[index].0, percent));
            }

            let count = granted.iter().filter(|is_granted| **is_granted).count();
            prop_assert!(granted[0]);
            prop_assert!(count == 1 || count * 100 <= reports.len() * usize::from(percent));
        }
    }
}
