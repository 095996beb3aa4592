//! The verdict on each member, and the selection of the member for the next call. Performs no I/O.
//!
//! A member that timed out, or was unreachable three times in a row, becomes a suspect, and is picked last. Only a
//! [check](super::probe), which compares it with another member, makes the calls and streams that it has leave it.

const FAILURES_MAX: u32 = 3;

/// What a client thinks of a member, from good to bad (C-2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    #[default]
    Serving,
    /// New calls prefer other members.
    Suspect,
    /// Calls that can be repeated leave it too.
    Late,
    /// All calls and streams leave it.
    Silent,
}

/// A running check of a member. It ends when the member serves a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub index: usize,
    /// Whether another member has already found this one silent for over a second.
    pub is_reported: bool,
    number: u64,
}

#[derive(Clone, Debug, Default)]
struct MemberState {
    /// Failures since the last response.
    failures: u32,
    verdict: Verdict,
    check: Option<Check>,
    /// The event number of its last response.
    last_response: u64,
    /// Whether the member is not used any more.
    retired: bool,
}

impl MemberState {
    fn is_suspect(&self) -> bool {
        self.verdict != Verdict::Serving
    }
}

/// How a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The connection failed, or could not be opened.
    Broken,
    /// No response arrived in time.
    TimedOut,
}

/// Health of all members, and the round-robin position.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<MemberState>,
    cursor: usize,
    /// Indexes of the members in the zone of the client.
    preferred: Vec<usize>,
    /// Numbers responses and checks.
    events: u64,
}

impl Pool {
    /// Creates the pool, starting the round robin at `cursor`. Varying `cursor` spreads out clients that start
    /// together.
    pub fn new(count: usize, cursor: usize) -> Self {
        assert!(count > 0, "a client has at least one endpoint");
        Self {
            slots: vec![MemberState::default(); count],
            cursor: cursor % count,
            preferred: Vec::new(),
            events: 0,
        }
    }

    /// Sets the preferred members. The first attempt of each call goes to one of them, if any is healthy.
    pub fn prefer(&mut self, preferred: Vec<usize>) {
        self.preferred = preferred;
    }

    /// Returns the next member in round-robin order. Prefers healthy members to suspects. Among equally healthy
    /// members, picks `avoid` last.
    pub fn pick(&mut self, avoid: Option<usize>) -> usize {
        let count = self.slots.len();
        let round_robin = (0..count).map(|step| (self.cursor + step) % count);
        // Retries do not prefer the client's zone, because that whole zone may be cut off from the leader.
        let is_second_choice = |index| match avoid {
            Some(avoid) => avoid == index,
            None => !self.preferred.contains(&index),
        };

        // `false` sorts first, and among equals the first in the round robin wins.
        let chosen = round_robin
            .filter(|index| !self.slots[*index].retired)
            .min_by_key(|index| (self.slots[*index].is_suspect(), is_second_choice(*index)))
            .expect("there is at least one");
        self.cursor = (chosen + 1) % count;
        chosen
    }

    /// Returns the number of members in use, including suspects.
    pub fn len(&self) -> usize {
        self.slots.iter().filter(|slot| !slot.retired).count()
    }

    /// Returns the indexes of the members in use, including suspects.
    pub fn in_use(&self) -> Vec<usize> {
        (0..self.slots.len()).filter(|index| !self.slots[*index].retired).collect()
    }

    /// Returns whether every active member failed its most recent call.
    pub fn all_fail(&self) -> bool {
        self.slots.iter().all(|slot| slot.retired || slot.failures > 0)
    }

    pub fn verdict(&self, index: usize) -> Verdict {
        self.slots[index].verdict
    }

    /// Returns whether the member has at least this verdict, and a better member is left.
    pub fn should_leave(&self, index: usize, verdict: Verdict) -> bool {
        self.verdict(index) >= verdict && self.slots.iter().any(|slot| !slot.retired && !slot.is_suspect())
    }

    /// Returns the members to compare this one with, the most promising first. Two suspects are not compared, so an
    /// outage multiplies no probes.
    pub fn references(&self, index: usize) -> Vec<usize> {
        let is_suspect = |index: usize| self.slots[index].is_suspect();
        let mut others = self.in_use();
        others.retain(|&other| other != index && !(is_suspect(index) && is_suspect(other)));
        others.sort_by_key(|&other| (is_suspect(other), std::cmp::Reverse(self.slots[other].last_response)));
        others
    }

    /// Starts a check, unless the member has one. A report replaces a check that had none.
    pub fn begin_check(&mut self, index: usize, is_reported: bool) -> Option<Check> {
        let slot = &mut self.slots[index];
        if slot.retired || slot.check.is_some_and(|check| check.is_reported || !is_reported) {
            return None;
        }
        self.events += 1;
        slot.check = Some(Check { index, is_reported, number: self.events });
        slot.check
    }

    pub fn is_running(&self, check: Check) -> bool {
        let slot = &self.slots[check.index];
        slot.check == Some(check) && !slot.retired
    }

    /// Records the finding of a check, unless it has ended. Returns whether the verdict is now worse.
    pub fn judge(&mut self, check: Check, verdict: Verdict) -> bool {
        let is_news = self.is_running(check) && verdict > self.verdict(check.index);
        if is_news {
            self.slots[check.index].verdict = verdict;
        }
        is_news
    }

    /// Adds a member, with the next index.
    pub fn add(&mut self) {
        self.slots.push(MemberState::default());
    }

    /// Retires a member, unless it is the last active one.
    pub fn retire(&mut self, index: usize) {
        if self.len() > 1 {
            self.slots[index].retired = true;
        }
    }

    /// Uses a member again, if it was retired.
    pub fn reinstate(&mut self, index: usize) {
        if self.slots[index].retired {
            // It was not probed while retired, so its health is unknown.
            self.slots[index] = MemberState::default();
        }
    }

    /// Records a response that a member can give without a quorum, such as an error. That refutes no check. Returns
    /// whether the verdict has changed.
    pub fn responded(&mut self, index: usize) -> bool {
        self.events += 1;
        let slot = &mut self.slots[index];
        slot.failures = 0;
        slot.last_response = self.events;

        let is_cleared = slot.verdict == Verdict::Suspect;
        if is_cleared {
            slot.verdict = Verdict::Serving;
        }
        is_cleared
    }

    /// Records a response that needed a quorum. Returns whether that has changed the verdict or ended a check.
    pub fn served(&mut self, index: usize) -> bool {
        let was_suspect = self.slots[index].is_suspect();
        self.responded(index);
        let slot = &mut self.slots[index];
        slot.verdict = Verdict::Serving;
        slot.check.take().is_some() || was_suspect
    }

    /// Records a failure. Returns whether it made the member a suspect.
    pub fn failed(&mut self, index: usize, failure: Failure) -> bool {
        let slot = &mut self.slots[index];
        slot.failures = slot.failures.saturating_add(1);

        let is_new_suspect =
            !slot.is_suspect() && (failure == Failure::TimedOut || slot.failures >= FAILURES_MAX);
        if is_new_suspect {
            slot.verdict = Verdict::Suspect;
        }
        is_new_suspect
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Failure::{Broken, TimedOut};
    use super::*;

    fn picks<const N: usize>(pool: &mut Pool) -> [usize; N] {
        [(); N].map(|()| pool.pick(None))
    }

    #[test]
    fn c_1_members_are_picked_round_robin() {
        assert_eq!(picks(&mut Pool::new(3, 1)), [1, 2, 0, 1, 2]);
    }

    #[test]
    fn c_2_an_unresponsive_member_is_tried_last_until_it_responds() {
        let mut pool = Pool::new(3, 0);
        assert!(pool.failed(0, TimedOut));
        assert!(!pool.failed(0, TimedOut), "the member is already a suspect");
        assert_eq!(picks(&mut pool), [1, 2, 1, 2]);
        assert_eq!([pool.pick(Some(1)), pool.pick(Some(2))], [2, 1]);
        pool.failed(1, TimedOut);
        assert_eq!(pool.pick(Some(2)), 2, "a member that failed once is preferred to silent members");
        pool.responded(0);
        assert_eq!(picks(&mut pool), [0, 2, 0]);
    }

    #[test]
    fn c_2_a_member_is_tried_last_after_three_connection_failures() {
        let mut pool = Pool::new(2, 0);
        assert!(!pool.failed(0, Broken) && !pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [0, 1]);
        assert!(pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [1, 1]);
        pool.responded(0);
        assert!(!pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [0, 1]);
    }

    #[test]
    fn c_2_suspects_are_picked_round_robin_if_no_member_is_healthy() {
        let mut pool = Pool::new(2, 0);
        pool.failed(0, TimedOut);
        pool.failed(1, TimedOut);
        assert_eq!(picks(&mut pool), [0, 1, 0]);
        assert_eq!([pool.pick(Some(1)), pool.pick(Some(1))], [0, 0]);
    }

    #[test]
    fn c_1_members_are_added_and_retired_but_the_last_member_stays() {
        let mut pool = Pool::new(2, 0);
        pool.add();
        assert_eq!(picks(&mut pool), [0, 1, 2, 0]);
        pool.retire(1);
        pool.responded(1);
        assert_eq!(picks(&mut pool), [2, 0, 2, 0], "a response does not restore a retired member");
        pool.retire(0);
        pool.retire(2);
        assert_eq!((pool.len(), pool.pick(Some(2))), (1, 2));
        pool.failed(1, TimedOut);
        pool.failed(2, TimedOut);
        assert_eq!(pool.pick(None), 2, "a retired member is never picked");
        assert_eq!(pool.begin_check(1, false), None);
        pool.reinstate(1);
        assert_eq!(picks(&mut pool), [1, 1], "a restored member has no recorded failures");
    }

    #[test]
    fn the_local_zone_is_preferred_except_for_retries_and_suspects() {
        let mut pool = Pool::new(4, 0);
        pool.prefer(vec![1, 2]);
        assert_eq!(picks(&mut pool), [1, 2, 1, 2]);
        assert_eq!(pool.pick(Some(2)), 3);
        pool.failed(1, TimedOut);
        pool.failed(2, TimedOut);
        assert_eq!(picks(&mut pool), [0, 3, 0]);
    }

    #[test]
    fn all_fail_is_true_while_every_active_member_is_failing() {
        let mut pool = Pool::new(3, 0);
        pool.retire(2);
        for _ in 0..3 {
            pool.failed(0, Broken);
        }
        assert!(!pool.all_fail());
        pool.failed(1, Broken);
        assert!(pool.all_fail());
        pool.responded(0);
        assert!(!pool.all_fail());
    }

    #[test]
    fn the_member_that_just_failed_is_avoided_while_there_is_another() {
        let mut pool = Pool::new(2, 0);
        assert_eq!(pool.pick(Some(0)), 1);
        assert_eq!(pool.pick(Some(0)), 1);
        assert_eq!(Pool::new(1, 0).pick(Some(0)), 0);
    }

    #[test]
    fn c_2_only_a_response_that_needed_a_quorum_refutes_a_check() {
        let mut pool = Pool::new(2, 0);
        let check = pool.begin_check(0, false).unwrap();
        assert_eq!(pool.begin_check(0, false), None);

        assert!(pool.judge(check, Verdict::Late));
        pool.responded(0);
        assert!(pool.should_leave(0, Verdict::Late) && !pool.should_leave(0, Verdict::Silent));

        assert!(pool.served(0));
        assert!(!pool.judge(check, Verdict::Silent));
        assert_eq!(picks(&mut pool), [0, 1]);
    }

    proptest! {
        #[test]
        fn c_2_a_member_is_left_only_after_a_check_and_only_for_a_better_one(
            count in 1_usize..6,
            steps in prop::collection::vec((0_usize..6, 0_u8..9), 0..60),
        ) {
            let mut pool = Pool::new(count, 0);
            let mut is_judged = vec![false; count];
            let mut checks = Vec::new();
            for (member, step) in steps {
                let index = member % count;
                match step {
                    0 => drop(pool.failed(index, Broken)),
                    1 => drop(pool.failed(index, TimedOut)),
                    2 => drop(pool.responded(index)),
                    3 => {
                        pool.served(index);
                        is_judged[index] = false;
                    }
                    4 => pool.retire(index),
                    5 => pool.reinstate(index),
                    6 => checks.extend(pool.begin_check(index, member % 2 == 0)),
                    _ => for check in checks.iter().filter(|check| check.index == index) {
                        is_judged[index] |= pool.judge(*check, [Verdict::Late, Verdict::Silent][member % 2]);
                    },
                }

                for index in pool.in_use() {
                    if pool.should_leave(index, Verdict::Late) {
                        let next = pool.pick(Some(index));
                        prop_assert!(is_judged[index]);
                        prop_assert_eq!(pool.verdict(next), Verdict::Serving);
                    }
                    // Otherwise the member could stay a last resort for good.
                    prop_assert!(pool.verdict(index) < Verdict::Late || pool.slots[index].check.is_some());
                }
            }
        }
    }
}
