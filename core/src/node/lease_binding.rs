//! Ends leases early whose client has closed their connection without a goodbye (decision 44).
//!
//! The member that served the connection reports the leases to the leader, which ends them after a grace. A report is
//! only a hint: if it is lost, late or doubtful, the TTL applies.
//!
//! The end is an ordinary revocation in the name of the client's user. Its permission is therefore checked at its position
//! in the log, after all earlier puts and changes of roles.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use super::lease_requests::Requester;
use super::message::Message;
use super::{Node, Output};
use crate::auth::{Call, Caller};
use crate::codec;
use crate::command::{Entry, Kind};
use crate::limits::{BOUND_LEASE_GRACE, DISCONNECTS_MAX, DISCONNECTS_WITHIN};
use crate::mutant::mutant;
use crate::raft::Role;
use crate::reply::Renewal;
use crate::revision_meta::RevisionMeta;
use crate::types::{Instant64, LeaseId, LogIndex, Term};

/// Time for which a member repeats a report to each new leader. The SDK renews often for longer than this.
const REPORT_VALID_FOR: Duration = Duration::from_secs(5);
/// Delay of a tick from which this process counts as paused.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Time in which a member that was paused reads what has waited in its sockets.
const CATCH_UP: Duration = Duration::from_secs(1);
/// Heartbeats after which a voter without a response counts as silent. One would fail with every late response.
const SILENT_AFTER_HEARTBEATS: u32 = 2;

/// Closed connection of a client of this member.
struct Report {
    closed: Instant64,
    caller: Caller,
    /// See [`super::Input::ClientDisconnected`].
    leases: Vec<(LeaseId, Renewal)>,
    sent_in: Option<Term>,
}

struct Grace {
    /// Counted in ticks, because keepalives wait unread while this process is paused.
    elapsed: Duration,
    /// Any later renewal came through another connection.
    renewal: Renewal,
    caller: Caller,
}

/// Reports of this member and, on the leader, the running graces.
#[derive(Default)]
pub struct Disconnects {
    /// If full, the oldest is dropped: the rest already exceeds [`DISCONNECTS_MAX`].
    reports: VecDeque<Report>,
    /// The last pause of this process. A close that is read in this time may be as old as its start.
    pause: Range<Instant64>,
    /// Times at which this leader received the latest reports.
    arrivals: VecDeque<Instant64>,
    graces: BTreeMap<LeaseId, Grace>,
    /// Leases whose reports must be withdrawn, because the next leader would start their graces again.
    cancelled: Vec<LeaseId>,
    /// Leases whose grace is over, each with the index at which its revocation is applied or denied.
    revocations: BTreeMap<LeaseId, LogIndex>,
}

impl Disconnects {
    /// Dates back the closes that a pause may have delayed. Their clients may no longer renew often.
    pub fn ticked(&mut self, due: Instant64, now: Instant64) {
        if mutant!("a_pause_of_the_leader_uses_up_the_grace") {
            self.graces.values_mut().for_each(|grace| grace.elapsed += now.since(due));
        }
        if now.since(due) > PAUSE_MIN && !mutant!("a_paused_member_reports_an_old_close") {
            let start = if self.pause.contains(&due) { self.pause.start } else { due };
            self.pause = start..now.after(CATCH_UP);
        }
        for report in self.reports.iter_mut().filter(|report| self.pause.contains(&report.closed)) {
            report.closed = self.pause.start;
        }
    }

    /// Cancels the grace of a lease, because a keepalive has arrived or succeeded.
    pub fn cancel_grace(&mut self, id: LeaseId) {
        self.cancelled.extend(self.graces.remove(&id).map(|_| id));
    }

    /// Removes leases from the reports that the leader of `term` has received.
    pub fn withdraw(&mut self, term: Term, leases: Vec<LeaseId>) {
        let leases = BTreeSet::from_iter(leases);
        for report in self.reports.iter_mut().filter(|report| report.sent_in == Some(term)) {
            report.leases.retain(|(id, _)| !leases.contains(id));
        }
    }

    /// Returns whether a revocation of the lease is in the log and not applied. No keepalive may succeed meanwhile.
    pub fn is_revoking(&self, id: LeaseId, applied: LogIndex) -> bool {
        self.revocations.get(&id).is_some_and(|index| *index > applied)
            && !mutant!("a_keepalive_succeeds_after_the_grace")
    }

    /// Discards the state of a leader.
    pub fn demote(&mut self) {
        self.arrivals.clear();
        if !mutant!("graces_outlive_the_leadership") {
            self.graces.clear();
        }
        self.revocations.clear();
    }
}

/// Appends an item, and keeps just enough items to show that [`DISCONNECTS_MAX`] is exceeded.
fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() > DISCONNECTS_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

impl Node {
    /// Returns the identity of a keepalive that is answered now.
    pub(super) fn renewal_for(&self, requester: Requester) -> Renewal {
        let parts = match requester {
            Requester::Local(request) => [self.config.member_id.0, self.config.generation, request],
            Requester::Remote { member, generation, request } => [member.0, generation, request],
        };
        let hash = xxhash_rust::xxh3::xxh3_64(parts.map(u64::to_le_bytes).as_flattened());
        Renewal { id: NonZeroU64::MIN | hash, applied: self.machine.applied().index }
    }

    /// Queues a report of those leases that the caller could also revoke.
    pub(super) fn client_disconnected(&mut self, mut leases: Vec<(LeaseId, Renewal)>, caller: &Caller) {
        let has_users = self.machine.auth().is_enabled();
        leases.retain(|(id, _)| {
            // A user without any permission could report empty leases, and so cancel the graces of all others.
            self.machine.leases().get(*id).is_some_and(|lease| !has_users || !lease.keys().is_empty())
                && self.machine.permits(caller, &Call::LeaseRevoke(id.get())).is_ok()
        });
        if !leases.is_empty() && !self.corruption.detected {
            let report = Report { closed: self.now, caller: caller.clone(), leases, sent_in: None };
            push_bounded(&mut self.lessor.disconnects.reports, report);
        }
    }

    /// Sends each report once to the leader of each term. Called once per tick.
    pub(super) fn report_disconnects(&mut self) {
        let Some(leader) = self.raft.leader() else { return };
        let now = self.now;
        let term = self.raft.term();
        let mut reports = std::mem::take(&mut self.lessor.disconnects.reports);
        reports.retain(|report| {
            let is_recent = now.since(report.closed) < REPORT_VALID_FOR || mutant!("a_report_never_gets_old");
            is_recent && report.leases.iter().any(|(id, _)| self.machine.leases().contains(*id))
        });
        for report in reports.iter_mut().filter(|report| report.sent_in != Some(term)) {
            if mutant!("only_one_leader_gets_a_report") && report.sent_in.is_some() {
                continue;
            }
            report.sent_in = Some(term);
            let caller = report.caller.clone();
            let leases = report.leases.clone();
            if leader == self.config.member_id {
                self.disconnect_reported(term, caller, leases);
            } else {
                self.notices.push((leader, Message::Disconnected { term, caller, leases }.encode()));
            }
        }
        self.lessor.disconnects.reports = reports;
    }

    /// Starts the graces of a report. If many connections have closed together, cancels all graces instead.
    pub(super) fn disconnect_reported(
        &mut self,
        term: Term,
        caller: Caller,
        leases: Vec<(LeaseId, Renewal)>,
    ) {
        if self.raft.role() != Role::Leader || self.raft.term() != term {
            return;
        }
        let Disconnects { arrivals, graces, cancelled, .. } = &mut self.lessor.disconnects;
        push_bounded(arrivals, self.now);
        let are_many = arrivals.len() > DISCONNECTS_MAX && self.now.since(arrivals[0]) < DISCONNECTS_WITHIN;
        if are_many && !mutant!("the_death_of_a_proxy_ends_leases") {
            return cancelled
                .extend(std::mem::take(graces).into_keys().chain(leases.iter().map(|(id, _)| *id)));
        }
        for (id, renewal) in leases {
            if !self.lessor.deadlines.is_renewed_after(id, renewal.id) {
                graces.insert(id, Grace { elapsed: Duration::ZERO, renewal, caller: caller.clone() });
            } else if !graces.contains_key(&id) {
                // A running grace belongs to a later connection, whose report remains valid.
                cancelled.push(id);
            }
        }
    }

    /// Reports the cancelled graces to all members.
    pub(super) fn withdraw_reports(&mut self, out: &mut Vec<Output>) {
        let term = self.raft.term();
        let leases = std::mem::take(&mut self.lessor.disconnects.cancelled);
        if !leases.is_empty() && !mutant!("a_cancelled_report_is_not_withdrawn") {
            self.lessor.disconnects.withdraw(term, leases.clone());
            let message = Message::Withdraw { term, leases }.encode();
            let others = self.machine.members().iter().filter(|member| member.id != self.config.member_id);
            out.extend(others.map(|member| Output::Send { to: member.id, message: message.clone() }));
        }
    }

    /// Returns the ids in the grants that are in the log and not applied, or `None` if they are unknown.
    fn pending_grants(&self) -> Option<BTreeSet<i64>> {
        let payloads = self.raft.payloads_after(self.machine.applied().index)?;
        let commands = payloads.into_iter().flat_map(Entry::decode).flat_map(|entry| entry.commands);
        let grants = commands.filter(|(_, command)| command.kind == Kind::LeaseGrant);
        Some(
            grants
                .flat_map(|(_, grant)| codec::lease::decode_grant(grant.body))
                .map(|grant| grant.id)
                .collect(),
        )
    }

    /// Advances the graces, and revokes the leases whose grace is over. Called once per tick.
    pub(super) fn advance_graces(&mut self) {
        for (id, index) in std::mem::take(&mut self.lessor.disconnects.revocations) {
            if index <= self.machine.applied().index {
                self.resume_renewals(id);
            } else {
                self.lessor.disconnects.revocations.insert(id, index);
            }
        }
        if !self.may_expire() {
            return;
        }
        // The keepalives that other members receive do not reach a leader without a quorum. Its revocation would wait
        // in the log, and be committed when the quorum returns.
        let silence_max = SILENT_AFTER_HEARTBEATS * self.config.heartbeat_interval();
        if !self.quorum_responded_within(silence_max) && !mutant!("a_grace_ends_without_a_quorum") {
            return;
        }

        let graces = &mut self.lessor.disconnects.graces;
        let (over, running): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(graces).into_iter().partition(|(_, grace)| grace.elapsed >= BOUND_LEASE_GRACE);
        *graces = running;
        graces.values_mut().for_each(|grace| grace.elapsed += self.config.tick);
        if over.is_empty() {
            return;
        }
        // A revocation names only the id, so it would also end a new lease that is ahead of it in the log.
        let Some(pending) = self.pending_grants() else { return };
        for (id, grace) in over {
            let Some(lease) = self.machine.leases().get(id) else { continue };
            let is_granted_again = lease.grant_index > grace.renewal.applied
                && !mutant!("a_report_ends_a_later_lease_with_its_id");
            let is_being_granted = pending.contains(&id.get()) && !mutant!("a_report_ends_a_grant_in_flight");
            let caller =
                if mutant!("an_early_end_needs_no_permission") { Caller::Member } else { grace.caller };
            let mut revoke = codec::lease::revoke(id.get()).by(caller);
            revoke.address = Some(RevisionMeta::DISCONNECTED);

            if !is_granted_again
                && !is_being_granted
                && !self.lessor.deadlines.is_renewed_after(id, grace.renewal.id)
                && let Ok(revoke) = self.in_agreed_format(revoke)
                && self.append(vec![self.proposals.own_entry(&revoke)])
            {
                self.lessor.disconnects.revocations.insert(id, self.raft.last_index());
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::node::tests::harness::TestCluster;
    use crate::node::tests::members::SECOND;
    use crate::node::{Input, Reply};

    /// Returns a cluster with the leases 1 to 20, granted 3 s ago, and its leader followed by the two followers.
    fn with_leases() -> (TestCluster, [usize; 3]) {
        let mut cluster = TestCluster::new(3);
        let leader = cluster.elect();
        for id in 1..=20 {
            cluster.command(leader, codec::lease::grant(id, 600));
        }
        cluster.pass(3 * SECOND);
        (cluster, [0, 1, 2].map(|step| (leader + step) % 3))
    }

    fn close(cluster: &mut TestCluster, at: usize, leases: Vec<(LeaseId, Renewal)>) {
        cluster.submit(at, |_| Input::ClientDisconnected { leases, caller: Caller::Anonymous });
    }

    fn disconnect(cluster: &mut TestCluster, at: usize, id: i64) {
        let bound = cluster.renew(at, id);
        close(cluster, at, vec![bound]);
    }

    fn ended_after(cluster: &mut TestCluster, millis: u64) -> usize {
        cluster.pass(Duration::from_millis(millis));
        20 - cluster.hosts[cluster.leader().unwrap()].node().leases().len()
    }

    #[test]
    fn s_13_a_lease_ends_after_the_grace_and_not_before() {
        let (mut cluster, [leader, follower, _]) = with_leases();
        disconnect(&mut cluster, leader, 1);
        disconnect(&mut cluster, follower, 2);
        assert_eq!(ended_after(&mut cluster, 1000), 0);
        assert_eq!(ended_after(&mut cluster, 400), 2);
    }

    #[test]
    fn s_13_a_keepalive_at_any_member_keeps_the_lease_before_or_after_the_report() {
        for (closed_at, renewed_at) in (0..9).map(|pair| (pair / 3, pair % 3)) {
            let (mut cluster, _) = with_leases();
            let bound = (1..=3).map(|id| cluster.renew(closed_at, id)).collect();
            cluster.renew(renewed_at, 1);
            cluster.pass(SECOND);
            close(&mut cluster, closed_at, bound);
            cluster.pass(SECOND);
            cluster.renew(renewed_at, 2);
            assert_eq!(ended_after(&mut cluster, 6000), 1);
        }
    }

    #[test]
    fn s_13_the_report_of_an_earlier_connection_does_not_save_the_lease() {
        let (mut cluster, [_, follower, _]) = with_leases();
        let earlier = cluster.renew(follower, 1);
        disconnect(&mut cluster, follower, 1);
        close(&mut cluster, follower, vec![earlier]);
        assert_eq!(ended_after(&mut cluster, 1400), 1);
    }

    #[test]
    fn s_13_the_grace_starts_again_after_an_election() {
        let (mut cluster, [leader, follower, _]) = with_leases();
        disconnect(&mut cluster, follower, 1);
        assert_eq!(ended_after(&mut cluster, 800), 0);
        cluster.crash(leader);
        cluster.elect();
        assert_eq!(ended_after(&mut cluster, 800), 0);
        assert_eq!(ended_after(&mut cluster, 700), 1);
    }

    #[test]
    fn s_13_a_keepalive_or_a_new_grant_voids_the_report_also_for_the_next_leader() {
        for (millis, case) in
            [5, 50, 400].into_iter().flat_map(|millis| (0..12).map(move |case| (millis, case)))
        {
            let (mut cluster, members @ [leader, ..]) = with_leases();
            let closed_at = members[case / 4];
            let grants = case & 1 != 0;
            let elects = case & 2 != 0;
            disconnect(&mut cluster, closed_at, 1);
            cluster.pass(Duration::from_millis(millis));
            if grants {
                cluster.command(leader, codec::lease::revoke(1));
                cluster.command(leader, codec::lease::grant(1, 600));
            } else {
                cluster.renew(members[1], 1);
            }
            cluster.pass(SECOND / 5);
            if elects {
                let target = cluster.hosts[members[1]].id;
                cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
            }
            assert_eq!(ended_after(&mut cluster, 6000), 0, "millis={millis} case={case}");
        }
    }

    #[test]
    pub fn s_13_a_report_that_overtakes_the_quorum_of_a_keepalive_is_withdrawn() {
        let (mut cluster, [leader, follower, other]) = with_leases();
        let (id, renewal) = cluster.renew(leader, 1);
        close(&mut cluster, leader, vec![(id, renewal)]);

        cluster.cut = vec![cluster.hosts[follower].id, cluster.hosts[other].id];
        let slot = cluster.submit(leader, |slot| Input::LeaseRenew {
            slot,
            id,
            caller: Caller::Member,
            owner: None,
        });
        cluster.pass(SECOND / 5);
        assert!(cluster.reply(leader, slot).is_none());
        cluster.cut.clear();
        cluster.pass(SECOND / 2);
        assert!(matches!(cluster.reply(leader, slot), Some(Ok(Reply::LeaseRenewed { ttl: 600, .. }))));

        let target = cluster.hosts[follower].id;
        cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
        assert_eq!(ended_after(&mut cluster, 3000), 0);
    }

    #[test]
    fn s_13_a_late_copy_of_a_keepalive_does_not_hide_a_later_keepalive() {
        let (mut cluster, [leader, follower, other]) = with_leases();
        let id = LeaseId::from_wire(1).unwrap();
        let slot = crate::node::Slot(u64::MAX);
        let now = cluster.now;

        // The first copy is delayed, so the follower repeats the request.
        let node = cluster.hosts[follower].node.as_mut().unwrap();
        node.step(now, Input::LeaseRenew { slot, id, caller: Caller::Member, owner: None });
        cluster.drain(follower);
        let (_, message) = cluster.hosts[follower].outbox.pop().unwrap();
        cluster.pass(SECOND);
        let Some(&Ok(Reply::LeaseRenewed { renewal, .. })) = cluster.reply(follower, slot) else {
            panic!("the second copy got no reply");
        };

        cluster.renew(other, 1);
        let from = cluster.hosts[follower].id;
        cluster.submit(leader, |_| Input::Peer { from, message });
        close(&mut cluster, follower, vec![(id, renewal)]);
        assert_eq!(ended_after(&mut cluster, 3000), 0);
    }

    #[test]
    fn s_13_a_grant_before_the_close_is_another_lease() {
        for at in 0..3 {
            let (mut cluster, [leader, follower, _]) = with_leases();
            let bound = vec![cluster.renew(at, 1), cluster.renew(at, 2)];
            cluster.command(leader, codec::lease::revoke(1));
            cluster.command(leader, codec::lease::grant(1, 600));
            let target = cluster.hosts[follower].id;
            cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
            cluster.pass(SECOND);
            close(&mut cluster, at, bound);
            assert_eq!(ended_after(&mut cluster, 3000), 1);
        }
    }

    #[test]
    fn s_14_a_close_that_is_read_after_a_long_pause_is_not_reported() {
        for (paused, read_after, ended) in [(6, 0, 0), (6, 500, 0), (6, 1500, 1), (2, 0, 1)] {
            let (mut cluster, [_, follower, _]) = with_leases();
            let bound = cluster.renew(follower, 1);
            cluster.now = cluster.now.after(paused * SECOND);
            cluster.pass(Duration::from_millis(read_after));
            close(&mut cluster, follower, vec![bound]);
            assert_eq!(ended_after(&mut cluster, 3000), ended, "paused={paused} read_after={read_after}");
        }
    }

    #[test]
    fn s_13_a_new_grant_in_flight_is_not_revoked() {
        let (mut cluster, [leader, ..]) = with_leases();
        (1..=2).for_each(|id| disconnect(&mut cluster, leader, id));
        assert_eq!(ended_after(&mut cluster, 900), 0);
        cluster.stuck = cluster.hosts.iter().map(|host| host.id).collect();
        cluster.command(leader, codec::lease::revoke(1));
        cluster.command(leader, codec::lease::grant(1, 600));
        cluster.pass(SECOND / 2);
        cluster.stuck.clear();
        (0..3).for_each(|at| cluster.sync(at));
        assert_eq!(ended_after(&mut cluster, 3000), 1);
    }

    #[test]
    fn s_13_a_pause_of_the_leader_does_not_use_up_the_grace() {
        let (mut cluster, [_, follower, _]) = with_leases();
        disconnect(&mut cluster, follower, 1);
        assert_eq!(ended_after(&mut cluster, 200), 0);
        cluster.now = cluster.now.after(3 * SECOND);
        assert_eq!(ended_after(&mut cluster, 600), 0);
        assert_eq!(ended_after(&mut cluster, 1000), 1);
    }

    #[test]
    pub fn s_13_a_leader_without_a_quorum_does_not_use_up_the_grace() {
        for cut_after in [0, 150, 300, 450] {
            for cut_for in (100..=3000).step_by(100) {
                let (mut cluster, [leader, follower, other]) = with_leases();
                disconnect(&mut cluster, leader, 1);
                cluster.pass(Duration::from_millis(cut_after));

                // The followers are also cut off from each other, so the same member can lead again.
                cluster.cut = vec![cluster.hosts[follower].id, cluster.hosts[other].id];
                cluster.pass(Duration::from_millis(cut_for));
                cluster.cut.clear();

                // The client renews as S-13 requires, but cannot reach the old leader.
                let id = LeaseId::from_wire(1).unwrap();
                for _ in 0..12 {
                    cluster.submit(follower, |slot| Input::LeaseRenew {
                        slot,
                        id,
                        caller: Caller::Member,
                        owner: None,
                    });
                    cluster.pass(SECOND / 2);
                }
                assert_eq!(ended_after(&mut cluster, 3000), 0, "cut_after={cut_after} cut_for={cut_for}");
            }
        }
    }

    #[test]
    fn s_13_a_silent_minority_does_not_delay_the_end() {
        let (mut cluster, [leader, follower, _]) = with_leases();
        cluster.cut = vec![cluster.hosts[follower].id];
        disconnect(&mut cluster, leader, 1);
        assert_eq!(ended_after(&mut cluster, 1400), 1);
    }

    #[test]
    fn s_14_many_disconnects_end_no_lease() {
        for (count, members, ended) in [(8, 3, 8), (9, 3, 0), (19, 1, 0)] {
            let (mut cluster, _) = with_leases();
            (1..=count).for_each(|id| disconnect(&mut cluster, id as usize % members, id));
            assert_eq!(ended_after(&mut cluster, 3000), ended);
            disconnect(&mut cluster, 0, 20);
            assert_eq!(ended_after(&mut cluster, 1500), ended + 1);
        }
    }

    #[test]
    fn s_14_a_member_that_was_cut_off_drops_its_old_reports() {
        let (mut cluster, [_, follower, _]) = with_leases();
        let bound = cluster.renew(follower, 1);
        cluster.cut = vec![cluster.hosts[follower].id];
        cluster.pass(3 * SECOND);
        close(&mut cluster, follower, vec![bound]);
        cluster.pass(REPORT_VALID_FOR);
        cluster.cut.clear();
        assert_eq!(ended_after(&mut cluster, 5000), 0);
    }
}
