//! Decides whether this member serves clients, and whether the cluster has space for writes (decision 77).
//!
//! Members report their space to each other. A member with a full disk *sits out* while the others form a quorum
//! without it: it takes no log entries and doesn't answer the leader, as if it were down. Otherwise it spends its
//! reserve on deletions and compactions, and all members reject writes that take space.
//!
//! Nothing is stored or replicated, so no state can outlive its cause. Safety never depends on a report, because
//! sitting out only drops messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Node;
use super::contacts::SILENCE;
use super::message::Message;
use crate::types::{Instant64, LogIndex, MemberId};

/// The reason why a running member sends its clients to other members.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutOfService {
    /// Its state is damaged, or differs from that of a quorum.
    #[error("its data is damaged")]
    Damaged,
    /// It takes no log entries for lack of disk space.
    #[error("its disk is full")]
    DiskFull,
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
}

/// The reports of all members, and this member's conclusions from them.
#[derive(Default)]
pub struct Service {
    own: Option<MemberSpace>,
    others: BTreeMap<MemberId, Report>,
    /// Whether this member leaves replication to the others.
    pub sits_out: bool,
    /// Set from the time a full disk stops this member's log until it has caught up.
    pub disk_outage: Option<OutOfService>,
}

impl Node {
    /// Returns why this member serves no clients; `None` if it does.
    pub(super) fn out_of_service(&self) -> Option<OutOfService> {
        if self.corruption.detected { Some(OutOfService::Damaged) } else { self.service.disk_outage }
    }

    /// Records this member's space. The others hear of a full or freed disk at once.
    pub(super) fn space_measured(&mut self, space: MemberSpace) {
        let before = self.service.own.replace(space);
        if before.is_none_or(|before| before.is_full != space.is_full) {
            self.report_space();
        }
        self.review_space();
    }

    /// Sends this member's space to the others. Called at least once a second.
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
        self.service.others.insert(from, Report { space, applied, received: self.now });
        self.review_space();
    }

    /// Stops counting on the space of a member whose process has ended.
    pub(super) fn forget_space(&mut self, member: MemberId) {
        self.service.others.remove(&member);
        self.review_space();
    }

    /// Draws the conclusions from the current reports. Called after each report, and once per tick.
    pub(super) fn review_space(&mut self) {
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
        let is_log_blocked = own.is_full && self.disk_is_stuck() && !self.raft.is_sole_voter();
        let outage = if self.service.sits_out || is_log_blocked {
            Some(OutOfService::DiskFull)
        } else if self.service.disk_outage.is_some() && lags {
            Some(OutOfService::CatchingUp)
        } else {
            None
        };

        self.status.changed |= outage != self.service.disk_outage || space != self.status.current.space;
        self.service.disk_outage = outage;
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
    use std::time::Duration;

    use super::*;
    use crate::error::Error;
    use crate::node::Input;
    use crate::node::test_cluster::TestCluster;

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
}
