//! Selection of the member for the next call. Performs no I/O.
//!
//! A member's health is derived from its recent calls. A member that timed out, or was unreachable three times in a
//! row, becomes a suspect. Suspects are picked last until they respond again, because a call that cannot be retried
//! could spend its whole timeout waiting for a dead member. Probing suspects is left to the caller.

const FAILURES_MAX: u32 = 3;

#[derive(Clone, Debug, Default)]
struct MemberState {
    /// Failures since the last response.
    failures: u32,
    /// Whether the member is suspected of being down, and so is picked last.
    is_suspect: bool,
    /// Whether the member is not used any more.
    retired: bool,
}

/// How a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The connection failed, or could not be opened.
    Broken,
    /// No response arrived in time.
    Silent,
}

/// Health of all members, and the round-robin position.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<MemberState>,
    cursor: usize,
    /// Indexes of the members in the zone of the client.
    preferred: Vec<usize>,
}

impl Pool {
    /// Creates the pool, starting the round robin at `cursor`. Varying `cursor` spreads out clients that start
    /// together.
    pub fn new(count: usize, cursor: usize) -> Self {
        assert!(count > 0, "a client has at least one endpoint");
        Self { slots: vec![MemberState::default(); count], cursor: cursor % count, preferred: Vec::new() }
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
            .min_by_key(|index| (self.slots[*index].is_suspect, is_second_choice(*index)))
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

    /// Returns whether the member is in use and a suspect.
    pub fn is_suspect(&self, index: usize) -> bool {
        let slot = &self.slots[index];
        slot.is_suspect && !slot.retired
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

    /// Records that the member answered, even with an error.
    pub fn succeeded(&mut self, index: usize) {
        self.slots[index] = MemberState { retired: self.slots[index].retired, ..MemberState::default() };
    }

    /// Records a failure. Returns whether it made the member a suspect.
    pub fn failed(&mut self, index: usize, failure: Failure) -> bool {
        let slot = &mut self.slots[index];
        slot.failures = slot.failures.saturating_add(1);

        let was_suspect = slot.is_suspect;
        slot.is_suspect |= failure == Failure::Silent || slot.failures >= FAILURES_MAX;
        slot.is_suspect && !was_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::{Broken, Silent};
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
        assert!(pool.failed(0, Silent));
        assert!(!pool.failed(0, Silent), "the member is already a suspect");
        assert_eq!(picks(&mut pool), [1, 2, 1, 2]);
        assert_eq!([pool.pick(Some(1)), pool.pick(Some(2))], [2, 1]);
        pool.failed(1, Silent);
        assert_eq!(pool.pick(Some(2)), 2, "a member that failed once is preferred to silent members");
        pool.succeeded(0);
        assert_eq!(picks(&mut pool), [0, 2, 0]);
    }

    #[test]
    fn c_2_a_member_is_tried_last_after_three_connection_failures() {
        let mut pool = Pool::new(2, 0);
        assert!(!pool.failed(0, Broken) && !pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [0, 1]);
        assert!(pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [1, 1]);
        pool.succeeded(0);
        assert!(!pool.failed(0, Broken));
        assert_eq!(picks(&mut pool), [0, 1]);
    }

    #[test]
    fn c_2_suspects_are_picked_round_robin_if_no_member_is_healthy() {
        let mut pool = Pool::new(2, 0);
        pool.failed(0, Silent);
        pool.failed(1, Silent);
        assert_eq!(picks(&mut pool), [0, 1, 0]);
        assert_eq!([pool.pick(Some(1)), pool.pick(Some(1))], [0, 0]);
    }

    #[test]
    fn c_1_members_are_added_and_retired_but_the_last_member_stays() {
        let mut pool = Pool::new(2, 0);
        pool.add();
        assert_eq!(picks(&mut pool), [0, 1, 2, 0]);
        pool.retire(1);
        pool.succeeded(1);
        assert_eq!(picks(&mut pool), [2, 0, 2, 0], "a response does not restore a retired member");
        pool.retire(0);
        pool.retire(2);
        assert_eq!((pool.len(), pool.pick(Some(2))), (1, 2));
        pool.failed(1, Silent);
        pool.failed(2, Silent);
        assert_eq!(pool.pick(None), 2, "a retired member is never picked");
        assert_eq!([1, 2].map(|index| pool.is_suspect(index)), [false, true]);
        pool.reinstate(1);
        assert_eq!(picks(&mut pool), [1, 1], "a restored member has no recorded failures");
    }

    #[test]
    fn the_local_zone_is_preferred_except_for_retries_and_suspects() {
        let mut pool = Pool::new(4, 0);
        pool.prefer(vec![1, 2]);
        assert_eq!(picks(&mut pool), [1, 2, 1, 2]);
        assert_eq!(pool.pick(Some(2)), 3);
        pool.failed(1, Silent);
        pool.failed(2, Silent);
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
        pool.succeeded(0);
        assert!(!pool.all_fail());
    }

    #[test]
    fn the_member_that_just_failed_is_avoided_while_there_is_another() {
        let mut pool = Pool::new(2, 0);
        assert_eq!(pool.pick(Some(0)), 1);
        assert_eq!(pool.pick(Some(0)), 1);
        assert_eq!(Pool::new(1, 0).pick(Some(0)), 0);
    }
}
