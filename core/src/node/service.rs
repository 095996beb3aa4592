//! Decides whether this member serves clients, and whether the cluster has space for writes (decision 77).
//!
//! Members report their space to each other. A member with a full disk *sits out* while the others form a quorum
//! without it: it takes no log entries and doesn't answer the leader, as if it were down. Otherwise it spends its
//! reserve on deletions and compactions, and all members reject writes that take space.
//!
//! The reports also carry the applied index. A member that a quorum has left behind is *stalled*, whatever the cause. It
//! sends its clients away too, but keeps replicating (decision 98).
//!
//! Nothing is stored or replicated, so no state can outlive its cause. Safety never depends on a report, because
//! sitting out only drops messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Node;
use super::contacts::SILENCE;
use super::message::Message;
use crate::mutant::mutant;
use crate::types::{Instant64, LogIndex, MemberId};

/// Interval between a member's reports, rounded up to whole ticks.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Time without any message after which a member is silent. It exceeds the one second between the messages of a member
/// that sends no reports.
const SILENT_AFTER: Duration = Duration::from_millis(1200);
/// The same limit in ticks, for long heartbeat intervals.
const SILENT_AFTER_TICKS: u32 = 3;
/// Time for which a member stays out of service after a stall, so that clients don't return to a disk that flaps.
const STALL_HOLD: Duration = Duration::from_secs(5);

/// The reason why a running member sends its clients to other members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutOfService {
    /// Its state is damaged, or differs from that of a quorum.
    #[error("its data is damaged")]
    Damaged,
    /// It takes no log entries for lack of disk space.
    #[error("its disk is full")]
    DiskFull,
    /// It can't keep up with a quorum, or has yet to recover from that.
    #[error("it has fallen behind the other members")]
    Stalled,
    /// It is fetching the entries that it missed while its disk was full.
    #[error("it is catching up after a full disk")]
    CatchingUp,
}

/// The space of one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemberSpace {
    /// Whether the disk of its database or of its log is down to the reserve.
    pub is_full: bool,
    /// The size to which its database can grow.
    pub capacity_bytes: u64,
}

/// The space of the cluster, as seen by this member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterSpace {
    /// Whether every quorum needs a member with a full disk, so that writes must not take more space.
    pub is_exhausted: bool,
    /// The largest database for which a quorum has room; `None` while too few voters have reported.
    pub capacity_bytes: Option<u64>,
    /// The members with a full disk.
    pub full_members: Arc<Vec<MemberId>>,
}

struct Report {
    space: MemberSpace,
    applied: LogIndex,
    received: Instant64,
    /// The sender's earliest report of an index that this member had yet to apply.
    ahead: Option<Ahead>,
}

#[derive(Clone, Copy)]
struct Ahead {
    applied: LogIndex,
    since: Instant64,
}

/// The reports of all members, and this member's conclusions from them.
#[derive(Default)]
pub struct Service {
    own: Option<MemberSpace>,
    others: BTreeMap<MemberId, Report>,
    /// Whether this member leaves replication to the others.
    pub sits_out: bool,
    /// Whether a quorum of the others has left this member behind.
    pub is_stalled: bool,
    /// Set from the time a full disk or a stall stops this member until it has caught up.
    pub outage: Option<OutOfService>,
    /// Whether it has been level with the others. A start or a repair may take long, and refuses clients anyway.
    has_caught_up: bool,
    stall_hold_until: Instant64,
    next_report: Instant64,
}

impl Node {
    /// Returns why this member serves no clients; `None` if it does.
    pub(super) fn out_of_service(&self) -> Option<OutOfService> {
        if self.corruption.detected { Some(OutOfService::Damaged) } else { self.service.outage }
    }

    /// Records this member's space. The others hear of a full or freed disk at once.
    pub(super) fn space_measured(&mut self, space: MemberSpace) {
        let before = self.service.own.replace(space);
        if before.is_none_or(|before| before.is_full != space.is_full) {
            self.report_space();
        }
        self.review_service();
    }

    /// Sends a report if one is due, and reviews those of the others. Called once per tick.
    pub(super) fn tick_service(&mut self, was_paused: bool) {
        if self.now >= self.service.next_report {
            self.service.next_report = self.now.after(REPORT_INTERVAL);
            self.report_space();
        }
        self.review_service();
        // After a pause, the messages of the others still wait in the sockets.
        if !was_paused {
            self.find_silent_members();
            self.replace_silent_leader();
        }
    }

    fn silent_after(&self) -> Duration {
        SILENT_AFTER.max(SILENT_AFTER_TICKS * self.config.tick)
    }

    fn find_silent_members(&mut self) {
        let is_silent = |id: &MemberId| !self.contacts.has_sent_within(*id, self.silent_after(), self.now);
        let silent: Vec<_> = self.other_members().into_iter().filter(is_silent).collect();
        if silent != *self.status.current.silent_members && !mutant!("a_silent_member_is_not_reported") {
            self.status.current.silent_members = Arc::new(silent);
            self.status.changed = true;
        }
    }

    /// Sends this member's space and applied index to the others.
    pub(super) fn report_space(&mut self) {
        let Some(space) = self.service.own else { return };
        // A full member must not leave the quorum to one that can't append either.
        if !space.is_full && (self.corruption.abstains() || self.disk_is_stuck()) {
            return;
        }

        let message = Message::Space { applied: self.applied_index(), space }.encode();
        for member in self.other_members() {
            self.notices.push((member, message.clone()));
        }
    }

    /// Records the report of another member.
    pub(super) fn space_reported(&mut self, from: MemberId, applied: LogIndex, space: MemberSpace) {
        let own_applied = self.applied_index();
        let now = self.now;
        // A gap between two reports may be this member's own pause, after which it catches up at once.
        let previous = self.service.others.get(&from);
        let previous = previous.filter(|report| now.since(report.received) <= self.silent_after());
        let still_ahead =
            previous.and_then(|report| report.ahead).filter(|ahead| ahead.applied > own_applied);
        let ahead = still_ahead.or((applied > own_applied).then_some(Ahead { applied, since: now }));

        self.service.others.insert(from, Report { space, applied, received: now, ahead });
        self.review_service();
    }

    /// Stops counting on the space of a member whose process has ended.
    pub(super) fn forget_space(&mut self, member: MemberId) {
        self.service.others.remove(&member);
        self.review_service();
    }

    /// Returns whether a quorum of the others has been ahead of this member for [`NodeConfig::disk_stall`].
    ///
    /// The time ends with their latest reports. A member whose disk hangs sends none, so if all disks hang, nobody is
    /// left behind.
    ///
    /// [`NodeConfig::disk_stall`]: super::NodeConfig::disk_stall
    fn is_left_behind(&self) -> bool {
        let is_long_ahead = |report: &&Report| {
            report.ahead.is_some_and(|ahead| {
                ahead.applied > self.applied_index()
                    && report.received.since(ahead.since) >= self.config.disk_stall
            })
        };
        let voters = &self.conf_state().voters;
        let ahead_count =
            voters.iter().filter_map(|id| self.service.others.get(id)).filter(is_long_ahead).count();
        ahead_count > voters.len() / 2 && !mutant!("a_stalled_member_keeps_serving")
            || (self.disk_is_stuck() && mutant!("every_stuck_member_steps_aside"))
    }

    /// Draws the conclusions from the current reports. Called after each report, and once per tick.
    fn review_service(&mut self) {
        let Some(own) = self.service.own else { return };
        let now = self.now;
        self.service.others.retain(|_, report| now.since(report.received) <= SILENCE);

        let others = self.service.others.iter().map(|(id, report)| (*id, report.space));
        let spaces = others.chain([(self.config.member_id, own)]).collect();
        let voters = &self.conf_state().voters;
        let space = cluster_space(voters, &spaces);
        let is_needed = space.is_exhausted && voters.contains(&self.config.member_id);
        self.service.sits_out = own.is_full && !is_needed;

        let lags = self.service.others.values().any(|report| report.applied > self.applied_index());
        let is_level = !lags && !self.service.others.is_empty();
        self.service.has_caught_up = !self.corruption.detected && (self.service.has_caught_up || is_level);
        self.service.is_stalled = self.service.has_caught_up && self.is_left_behind();
        if self.service.is_stalled && matches!(self.service.outage, None | Some(OutOfService::Stalled)) {
            self.service.stall_hold_until = now.after(STALL_HOLD);
        }

        let is_log_blocked = own.is_full && self.disk_is_stuck() && !self.raft.is_sole_voter();
        let outage = if self.service.sits_out || is_log_blocked {
            Some(OutOfService::DiskFull)
        } else if now < self.service.stall_hold_until
            || (self.service.outage == Some(OutOfService::Stalled) && lags)
        {
            Some(OutOfService::Stalled)
        } else if self.service.outage.is_some() && lags {
            Some(OutOfService::CatchingUp)
        } else {
            None
        };

        self.status.changed |= outage != self.service.outage || space != self.status.current.space;
        self.service.outage = outage;
        self.status.current.space = space;
    }
}

/// Combines the spaces of the members that are in touch.
fn cluster_space(voters: &[MemberId], spaces: &BTreeMap<MemberId, MemberSpace>) -> ClusterSpace {
    let quorum = voters.len() / 2 + 1;
    let mut reported: Vec<_> = voters.iter().filter_map(|id| spaces.get(id)).collect();
    let full_count = reported.iter().filter(|space| space.is_full).count();
    let is_exhausted = full_count > 0 && reported.len() - full_count < quorum;

    // A quorum can do without the smallest disks. A silent voter counts as large, so silence never costs history.
    reported.sort_by_key(|space| space.capacity_bytes);
    let dispensable = voters.len().saturating_sub(quorum);
    let capacity_bytes = reported.get(dispensable).map(|space| space.capacity_bytes);

    let full_members = spaces.iter().filter(|(_, space)| space.is_full).map(|(id, _)| *id).collect();
    ClusterSpace { is_exhausted, capacity_bytes, full_members: Arc::new(full_members) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use crate::node::Input;
    use crate::node::tests::harness::TestCluster;

    const FULL: MemberSpace = MemberSpace { is_full: true, capacity_bytes: 1 };
    const ROOMY: MemberSpace = MemberSpace { is_full: false, capacity_bytes: 100 };
    const SETTLED: Duration = Duration::from_secs(5);

    fn fill(cluster: &mut TestCluster, is_full: impl Fn(usize) -> bool) {
        for at in 0..cluster.hosts.len() {
            cluster.submit(at, |_| Input::Space(if is_full(at) { FULL } else { ROOMY }));
        }
        cluster.pass(SETTLED);
    }

    #[test]
    fn any_minority_of_full_disks_sits_out_and_only_a_majority_limits_the_cluster() {
        for (count, mask) in (1..=5u32).flat_map(|count| (0..1u32 << count).map(move |mask| (count, mask))) {
            let mut cluster = TestCluster::new(count.into());
            cluster.elect();
            fill(&mut cluster, |_| false);
            let is_full = |at: usize| mask >> at & 1 == 1;
            let has_quorum = count - mask.count_ones() > count / 2;

            fill(&mut cluster, is_full);

            for at in 0..cluster.hosts.len() {
                let sits_out = has_quorum && is_full(at);
                let put = cluster.put(at, "a", "1", 0);
                cluster.pass(Duration::from_millis(200));
                let error = cluster.reply(at, put).expect("no request hangs").clone().err();
                assert_eq!(error, sits_out.then_some(Error::OutOfService), "{count} {mask:b} {at}");
                assert_eq!(cluster.get(at, "a").is_none(), sits_out);

                let space = &cluster.hosts[at].node().status().space;
                assert_eq!(space.is_exhausted, !has_quorum);
                assert_eq!(space.capacity_bytes, Some(if has_quorum { ROOMY } else { FULL }.capacity_bytes));
            }

            fill(&mut cluster, |_| false);

            for at in 0..cluster.hosts.len() {
                assert_eq!(cluster.hosts[at].node().status().out_of_service, None);
                assert!(cluster.get(at, "a").is_some());
            }
        }
    }

    #[test]
    fn a_full_member_returns_when_the_quorum_needs_it_but_costs_no_history() {
        let mut cluster = TestCluster::new(3);
        cluster.elect();
        fill(&mut cluster, |at| at == 0);
        cluster.put(1, "a", "1", 0);
        cluster.pass(SETTLED);

        cluster.crash(2);
        cluster.pass(2 * SETTLED);

        assert!(cluster.get(0, "a").is_some());
        for host in &cluster.hosts[..2] {
            let status = host.node().status();
            assert_eq!(status.out_of_service, None);
            assert!(status.space.is_exhausted);
            assert_eq!(status.space.capacity_bytes, Some(ROOMY.capacity_bytes));
        }
    }

    fn outages(cluster: &TestCluster) -> Vec<Option<OutOfService>> {
        cluster.hosts.iter().map(|host| host.node().status().out_of_service).collect()
    }

    #[test]
    fn members_with_a_hung_disk_step_aside_only_if_the_others_form_a_quorum() {
        for (count, mask) in (1..=5u32).flat_map(|count| (1..1u32 << count).map(move |mask| (count, mask))) {
            let case = format!("count={count} hung={mask:b}");
            let mut cluster = TestCluster::new(count.into());
            let leader = cluster.elect();
            fill(&mut cluster, |_| false);
            let is_hung = |at: &usize| mask >> at & 1 == 1;
            let has_quorum = count - mask.count_ones() > count / 2;
            let all = 0..cluster.hosts.len();

            cluster.stuck = all.clone().filter(is_hung).map(|at| cluster.hosts[at].id).collect();
            cluster.put(leader, "a", "1", 0);
            cluster.pass(Duration::from_millis(1900));
            assert!(outages(&cluster).iter().all(Option::is_none), "{case}");

            let expected = |at| (has_quorum && is_hung(&at)).then_some(OutOfService::Stalled);
            let expected: Vec<_> = all.clone().map(expected).collect();
            for _ in 0..20 {
                cluster.pass(Duration::from_millis(700));
                assert_eq!(outages(&cluster), expected, "{case}");
            }

            cluster.stuck.clear();
            all.for_each(|at| cluster.sync(at));
            cluster.pass(STALL_HOLD / 2);
            assert_eq!(outages(&cluster), expected, "{case}");
            cluster.pass(STALL_HOLD);
            assert!(outages(&cluster).iter().all(Option::is_none), "{case}");
        }
    }

    #[test]
    fn the_others_report_a_member_while_it_sends_nothing() {
        let mut cluster = TestCluster::new(3);
        let leader = cluster.elect();
        fill(&mut cluster, |_| false);
        let victim = (leader + 1) % 3;
        let reports = |cluster: &TestCluster| {
            [leader, (leader + 2) % 3].map(|at| cluster.hosts[at].node().status().silent_members.to_vec())
        };

        cluster.crash(victim);
        cluster.pass(Duration::from_millis(800));
        assert_eq!(reports(&cluster), [[], []]);
        cluster.pass(Duration::from_millis(600));
        assert_eq!(reports(&cluster), [[cluster.hosts[victim].id]; 2]);

        cluster.start(victim);
        cluster.pass(Duration::from_millis(300));
        assert_eq!(reports(&cluster), [[], []]);
    }
}
