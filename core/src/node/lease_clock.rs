//! The clock on which leases expire. It stops while the leader can't answer keepalives (decision 75).
//!
//! A keepalive needs a running leader, a response from a quorum, and all committed entries applied. Each time the
//! leader has seen all three, the clock may run for a few more heartbeats. So it never runs ahead of real time, and it
//! keeps advancing as long as the store makes any progress.

use std::time::Duration;

use super::Node;
use crate::mutant::mutant;
use crate::types::{Instant64, LogIndex};

/// Heartbeats for which the clock runs after a sign of progress. With fewer, ordinary jitter would stop it.
const RUN_HEARTBEATS: u32 = 3;

/// Real time, minus the stalls since this member became the leader.
#[derive(Default)]
pub struct LeaseClock {
    /// When the leader last made progress.
    progressed: Instant64,
    /// The commit index at that time. Applying it is part of the next progress.
    committed: LogIndex,
    runs_until: Instant64,
    /// Total length of the stalls that are over.
    stalled: Duration,
    /// See [`Node::take_lease_extension`].
    unreported: Duration,
}

impl LeaseClock {
    /// Returns what this clock shows at the real time `now`.
    pub fn at(&self, now: Instant64) -> Instant64 {
        if mutant!("a_stall_counts_against_leases") {
            return now;
        }
        let stalled_nanos = self.stalled.as_nanos() as u64;
        Instant64(now.min(self.runs_until).0.saturating_sub(stalled_nanos))
    }

    /// Returns the real time at which this clock shows `time`, or `None` if that depends on further progress.
    pub fn real_time_of(&self, time: Instant64) -> Option<Instant64> {
        Some(time.after(self.stalled)).filter(|real| *real <= self.runs_until)
    }
}

impl Node {
    /// Returns the time by which stalls have extended all leases since the previous call.
    pub fn take_lease_extension(&mut self) -> Duration {
        std::mem::take(&mut self.lessor.clock.unreported)
    }

    /// Returns the time for all calls of [`crate::lease::Deadlines`].
    pub(super) fn lease_time(&self) -> Instant64 {
        self.lessor.clock.at(self.now)
    }

    /// Sets the clock to the real time, for the deadlines of a new term.
    pub(super) fn start_lease_clock(&mut self) {
        self.lessor.clock = LeaseClock { runs_until: self.now, ..LeaseClock::default() };
        self.record_progress();
    }

    /// Lets the clock run on if a keepalive sent at the last progress would have been answered. Called once per tick.
    pub(super) fn tick_lease_clock(&mut self) {
        let clock = &self.lessor.clock;
        if self.lessor.deadlines.term().is_some()
            && self.machine.applied().index >= clock.committed
            && self.quorum_responded_within(self.now.since(clock.progressed))
        {
            self.record_progress();
        }
    }

    fn record_progress(&mut self) {
        let clock = &mut self.lessor.clock;
        let stall = self.now.since(clock.runs_until);
        clock.stalled += stall;
        clock.unreported += stall;

        clock.progressed = self.now;
        clock.committed = self.raft.committed();
        clock.runs_until = self.now.after(RUN_HEARTBEATS * self.config.heartbeat_interval());
    }

    /// Returns whether a quorum has responded to this leader during the last `time`.
    pub(super) fn quorum_responded_within(&self, time: Duration) -> bool {
        let voters = || self.machine.members().iter().filter(|member| !member.learner);
        let responding = voters().filter(|voter| {
            voter.id == self.config.member_id || self.contacts.has_responded_within(voter.id, time, self.now)
        });
        responding.count() > voters().count() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::node::tests::harness::TestCluster;
    use crate::node::tests::members::SECOND;

    const TTL: Duration = Duration::from_secs(5);
    const TICK: Duration = Duration::from_millis(100);
    /// Part of a stall that may count against a lease.
    const UNNOTICED: Duration = Duration::from_millis(500);

    /// Returns a cluster with one new lease, and its leader.
    fn with_lease(members: u64) -> (TestCluster, usize) {
        let mut cluster = TestCluster::new(members);
        let leader = cluster.elect();
        cluster.command(leader, codec::lease::grant(1, TTL.as_secs() as i64));
        (cluster, leader)
    }

    fn has_lease(cluster: &TestCluster, at: usize) -> bool {
        cluster.hosts[at].node().leases().len() == 1
    }

    #[track_caller]
    fn assert_expires_after(cluster: &mut TestCluster, leader: usize, left: Duration) {
        cluster.pass(left - UNNOTICED);
        assert!(has_lease(cluster, leader), "the lease expired early");

        cluster.pass(UNNOTICED + 2 * TICK);
        assert!(!has_lease(cluster, leader), "the lease expired late");
    }

    #[test]
    fn s_16_a_pause_moves_the_deadline_by_its_length() {
        for members in [1, 3, 5] {
            for pause in [1, 4, 20, 86_400].map(Duration::from_secs) {
                let (mut cluster, leader) = with_lease(members);
                cluster.pass(2 * SECOND);

                cluster.now = cluster.now.after(pause);

                assert_expires_after(&mut cluster, leader, TTL - 2 * SECOND);
                let extension = cluster.hosts[leader].node.as_mut().unwrap().take_lease_extension();
                assert!(extension.abs_diff(pause) <= UNNOTICED, "{extension:?}");
            }
        }
    }

    #[test]
    fn s_16_time_in_which_applying_is_blocked_does_not_count() {
        let (mut cluster, leader) = with_lease(1);

        cluster.hosts[leader].node.as_mut().unwrap().set_watch_backlog(1 << 30);
        cluster.put(leader, "k", "v", 0);
        cluster.pass(4 * TTL);
        cluster.hosts[leader].node.as_mut().unwrap().set_watch_backlog(0);

        assert_expires_after(&mut cluster, leader, TTL);
    }

    #[test]
    fn s_16_time_without_a_quorum_does_not_count() {
        let (mut cluster, leader) = with_lease(3);
        let term = cluster.hosts[leader].node().status().term;

        // Each gap is too short for an election, which would renew the lease.
        for _ in 0..8 {
            cluster.inbound_cut = vec![cluster.hosts[leader].id];
            cluster.pass(8 * TICK);
            cluster.inbound_cut.clear();
            cluster.pass(TICK);
        }

        assert_eq!(cluster.hosts[leader].node().status().term, term);
        assert!(has_lease(&cluster, leader));
    }

    #[test]
    fn s_16_a_stalled_minority_extends_nothing() {
        let (mut cluster, leader) = with_lease(5);

        cluster.cut = vec![cluster.hosts[(leader + 1) % 5].id];
        cluster.stuck = vec![cluster.hosts[(leader + 2) % 5].id];
        cluster.put(leader, "k", "v", 0);

        assert_expires_after(&mut cluster, leader, TTL);
    }

    #[test]
    fn s_16_under_constant_throttling_only_the_lease_of_a_dead_client_expires() {
        for members in [1, 3] {
            let (mut cluster, leader) = with_lease(members);
            cluster.command(leader, codec::lease::grant(2, TTL.as_secs() as i64));

            for _ in 0..20 {
                cluster.now = cluster.now.after(2 * TTL);
                cluster.pass(Duration::from_millis(1));
                cluster.renew(leader, 2);
            }

            let leases: Vec<_> =
                cluster.hosts[leader].node().leases().iter().map(|(id, _)| id.get()).collect();
            assert_eq!(leases, [2]);
        }
    }
}
