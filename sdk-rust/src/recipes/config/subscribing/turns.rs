//! Decides from the reports of a namespace when a reader may apply a release (CF-22). Performs no I/O.
//!
//! The reports are the queue: a waiting reader's position is the revision of its report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::kv::KeyValue;
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{LIMIT_MAX, Phase, Report, TurnTerms};

/// Most turns that are remembered after their reports have vanished.
const VANISHED_MAX: usize = 256;
const ALL_PERCENT: u8 = 100;

/// The pace at which the readers of a namespace apply a release. See
/// [`ConfigBuilder::in_turns`](crate::recipes::config::ConfigBuilder::in_turns).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turns {
    /// Share of the readers that have their turn at once, from 1 to 100. It is rounded down, to at least one reader.
    pub percent: u8,
    /// Time after which other readers no longer wait for the end of this reader's turn; at most one hour.
    pub limit: Duration,
    /// Usual duration of a turn. It scales the random delay of a reader that cannot report.
    pub typical: Duration,
}

impl Turns {
    pub(super) fn terms(self) -> TurnTerms {
        TurnTerms { percent: self.percent, limit_ms: self.limit.min(LIMIT_MAX).as_millis() as u64 }
    }

    /// Returns the time at which the last turn would usually begin.
    pub(super) fn delay_max(self) -> Duration {
        let rounds = ALL_PERCENT.div_ceil(self.percent.max(1));
        self.typical.min(LIMIT_MAX) * u32::from(rounds - 1)
    }
}

/// Returns how many of the readers have their turn at once.
pub(super) fn slots(readers: usize, percent: u8) -> usize {
    (readers * usize::from(percent) / usize::from(ALL_PERCENT)).max(1)
}

/// The state of a request for a turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    #[default]
    Waiting,
    Granted,
    /// The reader `id` has rejected the release.
    Stopped {
        id: String,
        reason: String,
    },
}

struct Peer {
    report: Report,
    written_at: i64,
    /// End of its turn by this process's clock, once that turn has begun.
    deadline: Option<Instant>,
    /// Whether its report was deleted during its turn. It may only be disconnected, and still be restarting.
    has_vanished: bool,
    /// Whether it has been on trial since its first report, as a new process is.
    is_starting: bool,
}

/// The report that has stopped a release. It outlasts its key, because the release may have ended that reader.
struct Stop {
    key: Bytes,
    report: Report,
}

fn instance_of(report: &Report) -> (&str, &str) {
    (&report.identity.id, &report.process)
}

/// The reports of a namespace, as one waiting reader has received them.
#[derive(Default)]
pub(super) struct TurnQueue {
    peers: BTreeMap<Bytes, Peer>,
    stop: Option<Stop>,
    /// Time until which new processes delay the next turn. They share it, or else a crash loop would block all releases.
    starts_deadline: Option<Instant>,
}

impl TurnQueue {
    /// Replaces the report at a key. One that is damaged, has no lease or responds to a future revision is ignored.
    pub fn put(&mut self, kv: &KeyValue) {
        let before = self.peers.remove(&kv.key);
        let Ok(report) = ledger::decode::<Report>(kv) else { return };
        // A reader without a version only extends this namespace, and takes its turns in another one.
        if kv.lease == 0 || report.revision >= kv.mod_revision || report.version.is_empty() {
            return;
        }

        // A reader that reports again no longer counts as vanished.
        self.peers.retain(|_, peer| !peer.has_vanished || instance_of(&peer.report) != instance_of(&report));
        // Only a successful retry of the rejecting reader ends a stop. The key identifies it: a successor or a sibling
        // with its id would also pass a trial with a release that fails later.
        let was_on_trial = before.as_ref().is_some_and(|peer| peer.report.phase == Phase::Trial);
        if was_on_trial {
            self.stop.take_if(|stop| stop.key == kv.key && report.has_accepted(&stop.report.version));
        }

        let is_on_trial = report.phase == Phase::Trial;
        let is_starting = is_on_trial && before.as_ref().is_none_or(|peer| peer.is_starting);
        // A waiting reader has got its turn, so new processes may delay the next one again.
        if is_on_trial && before.as_ref().is_some_and(|peer| peer.report.phase == Phase::Waiting) {
            self.starts_deadline = None;
        }

        // A repeated report does not extend a turn. The return to the old values has a limit of its own.
        let step = |report: &Report| (report.phase, report.rejection.is_some());
        let deadline =
            before.filter(|peer| step(&peer.report) == step(&report)).and_then(|peer| peer.deadline);
        let peer = Peer { report, written_at: kv.mod_revision, deadline, has_vanished: false, is_starting };
        self.peers.insert(kv.key.clone(), peer);
    }

    /// Removes the report at `key`.
    ///
    /// A reader on trial, whose program is starting or reloading, keeps its turn: it may only have lost its connection
    /// to the store, and with it the lease of its report.
    pub fn delete(&mut self, key: &Bytes) {
        let Some(peer) = self.peers.remove(key) else { return };
        if peer.report.phase != Phase::Trial {
            return;
        }

        let has_new_lease =
            self.peers.values().any(|other| instance_of(&other.report) == instance_of(&peer.report));
        let vanished = self.peers.values().filter(|peer| peer.has_vanished).count();
        if !has_new_lease && vanished < VANISHED_MAX {
            self.peers.insert(key.clone(), Peer { has_vanished: true, ..peer });
        }
    }

    /// Returns the key and revision of a report that would stop this version, unless one already has.
    pub fn objection(&self, version: &str) -> Option<(Bytes, i64)> {
        if self.stop_of(version).is_some() {
            return None;
        }
        let objects =
            |peer: &Peer| !peer.has_vanished && peer.report.stops_release && peer.report.version == version;
        self.peers.iter().find(|(_, peer)| objects(peer)).map(|(key, peer)| (key.clone(), peer.written_at))
    }

    /// Returns the report that has stopped this version.
    fn stop_of(&self, version: &str) -> Option<&Report> {
        let stop = self.stop.as_ref()?;
        (stop.report.version == version).then_some(&stop.report)
    }

    /// Stops the release that the report at `key` rejects.
    pub fn uphold(&mut self, key: &Bytes) {
        self.stop = self.peers.get(key).map(|peer| Stop { key: key.clone(), report: peer.report.clone() });
    }

    /// Ignores the report at `key`.
    pub fn dismiss(&mut self, key: &Bytes) {
        self.peers.remove(key);
    }

    /// Returns the standing of the reader that has reported at the revision `position` that it waits for `version`.
    /// The queue must have received all reports up to that revision.
    pub fn standing(&mut self, version: &str, position: i64, percent: u8, now: Instant) -> Standing {
        let slots = slots(self.readers_in_turns(), percent);
        self.limit_starts(now);

        let mut ahead: Vec<_> = self.peers.values_mut().filter(|peer| peer.is_ahead(position, now)).collect();
        // Readers on trial come first, then the waiting ones in the order of their reports.
        ahead.sort_by_key(|peer| (peer.report.phase != Phase::Trial, peer.written_at));
        // The limit also runs for a waiting reader that does not take its turn.
        for (index, peer) in ahead.iter_mut().enumerate() {
            let has_turn = index < slots || peer.report.phase == Phase::Trial;
            let limit = peer.report.turns.map(TurnTerms::limit).unwrap_or_default();
            peer.deadline = has_turn.then(|| peer.deadline.unwrap_or(now + limit));
        }

        let has_free_slot = ahead.len() < slots || percent >= ALL_PERCENT;

        // This comes last, because the limits must also run while a release is stopped.
        if let Some(stop) = self.stop_of(version) {
            let reason = stop.rejection.clone().unwrap_or_default();
            return Standing::Stopped { id: stop.identity.id.clone(), reason };
        }

        if has_free_slot { Standing::Granted } else { Standing::Waiting }
    }

    /// Returns the number of readers that take turns.
    fn readers_in_turns(&self) -> usize {
        let takers = self.peers.values().filter(|peer| peer.report.turns.is_some() && !peer.has_vanished);
        // After an outage, a reader can have two reports for a while.
        let instances: BTreeSet<_> = takers.map(|peer| instance_of(&peer.report)).collect();
        instances.len()
    }

    /// Gives a deadline to each new process that has none.
    fn limit_starts(&mut self, now: Instant) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_starting && peer.deadline.is_none()) {
            let Some(terms) = peer.report.turns else { continue };
            let shared = *self.starts_deadline.get_or_insert(now + terms.limit_with_return());
            peer.deadline = Some(shared.min(now + terms.limit()));
        }
    }

    /// Returns the time at which [`Self::standing`] can change without a new report.
    pub fn next_deadline(&self, now: Instant) -> Instant {
        let deadlines = self.peers.values().filter_map(|peer| peer.deadline);
        deadlines.filter(|deadline| *deadline >= now).min().unwrap_or(now + LIMIT_MAX)
    }
}

impl Peer {
    /// Returns whether this reader precedes the one that waits at `position`: it is on trial or has waited longer, and
    /// its turn has not run out.
    fn is_ahead(&self, position: i64, now: Instant) -> bool {
        let is_queued = match self.report.phase {
            Phase::Trial => true,
            Phase::Waiting => self.written_at < position,
            Phase::Settled | Phase::Stopped => false,
        };
        is_queued && self.report.turns.is_some() && self.deadline.is_none_or(|deadline| now <= deadline)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::recipes::config::releases::report::Identity;

    const TERMS: TurnTerms = TurnTerms { percent: 25, limit_ms: 1000 };
    const LAST: i64 = i64::MAX;

    fn report(id: usize, phase: Phase) -> Report {
        let identity = Identity { id: id.to_string(), ..Identity::default() };
        Report { identity, phase, turns: Some(TERMS), version: "v".into(), ..Report::default() }
    }

    fn stored(report: &Report, mod_revision: i64) -> KeyValue {
        let key = report.identity.id.clone().into();
        KeyValue { key, value: ledger::encode(report).into(), mod_revision, lease: 1, ..KeyValue::default() }
    }

    proptest! {
        #[test]
        fn cf_22_readers_that_lag_in_any_way_keep_to_their_share_and_all_get_a_turn(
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
                        let mut queue = TurnQueue::default();
                        let received = log.len().saturating_sub(lag).max(positions[id] as usize);
                        log[..received].iter().for_each(|kv| queue.put(kv));
                        if queue.standing("v", positions[id], percent, now) != Standing::Granted {
                            continue;
                        }
                        Phase::Trial
                    }
                    Some(Phase::Trial) => Phase::Settled,
                    Some(_) => continue,
                };
                phases[id] = Some(next);
                positions[id] = log.len() as i64 + 1;
                log.push(stored(&report(id, next), positions[id]));

                let on_trial = phases.iter().filter(|phase| **phase == Some(Phase::Trial)).count();
                prop_assert!(on_trial <= 1 || on_trial * 100 <= count * usize::from(percent));
            }
            prop_assert_eq!(phases, vec![Some(Phase::Settled); count]);
        }
    }

    #[test]
    fn cf_22_a_turn_lasts_until_its_limit_if_its_reader_hangs_or_vanishes() {
        for (phase, vanishes) in [(Phase::Trial, false), (Phase::Trial, true), (Phase::Waiting, false)] {
            let start = Instant::now();
            let mut queue = TurnQueue::default();
            queue.put(&stored(&report(0, phase), 1));
            assert_eq!(queue.standing("v", LAST, 25, start), Standing::Waiting);

            queue.put(&stored(&report(0, phase), 2));
            if vanishes {
                queue.delete(&"0".into());
            }
            assert_eq!(queue.standing("v", LAST, 25, start + TERMS.limit()), Standing::Waiting);
            assert_eq!(queue.standing("v", LAST, 25, start + TERMS.limit() * 3 / 2), Standing::Granted);
        }
    }

    #[test]
    fn cf_22_a_crash_loop_delays_a_turn_by_two_limits() {
        let start = Instant::now();
        let mut queue = TurnQueue::default();
        let granted_at = (0..10).find(|&restart| {
            queue.put(&stored(&report(restart, Phase::Trial), 1));
            queue.standing("v", LAST, 25, start + TERMS.limit() / 2 * restart as u32) == Standing::Granted
        });
        assert_eq!(granted_at, Some(5));
    }

    #[test]
    fn cf_22_a_stop_outlasts_its_reader_until_the_next_release() {
        let now = Instant::now();
        let accepted = |id| Report { revision: 1, ..report(id, Phase::Settled) };
        let rejected =
            Report { rejection: Some("no".into()), stops_release: true, phase: Phase::Trial, ..accepted(0) };
        let mut queue = TurnQueue::default();
        for forged in [KeyValue { lease: 0, ..stored(&rejected, 2) }, stored(&rejected, 1)] {
            queue.put(&forged);
            assert_eq!(queue.objection("v"), None);
        }

        queue.put(&stored(&rejected, 2));
        let (key, _) = queue.objection("v").unwrap();
        queue.uphold(&key);
        queue.delete(&key);
        queue.put(&stored(&accepted(1), 3));
        assert_eq!(
            queue.standing("v", LAST, 25, now),
            Standing::Stopped { id: "0".into(), reason: "no".into() }
        );
        assert_eq!(queue.standing("next", LAST, 25, now + TERMS.limit() * 2), Standing::Granted);
    }

    #[test]
    fn cf_22_only_a_retry_of_the_rejecting_reader_ends_a_stop() {
        let now = Instant::now();
        let on_trial = report(0, Phase::Trial);
        let accepted = Report { revision: 1, ..report(0, Phase::Settled) };
        let rejected = Report { rejection: Some("no".into()), stops_release: true, ..accepted.clone() };
        let is_stopped = |queue: &mut TurnQueue| queue.standing("v", LAST, 25, now) != Standing::Granted;
        let mut queue = TurnQueue::default();
        queue.put(&stored(&rejected, 2));
        queue.uphold(&"0".into());

        // A sibling or a successor has the same id, and in a container even the same host name and process id.
        queue.put(&KeyValue { key: "other".into(), ..stored(&on_trial, 3) });
        queue.put(&KeyValue { key: "other".into(), ..stored(&accepted, 4) });
        assert!(is_stopped(&mut queue));

        // A health check recovers without a new trial.
        queue.put(&stored(&accepted, 5));
        assert!(is_stopped(&mut queue));

        queue.put(&stored(&on_trial, 6));
        queue.put(&stored(&accepted, 7));
        assert!(!is_stopped(&mut queue));
    }
}
