//! Published status of the member.

use std::sync::Arc;

use super::{ClusterSpace, Node, NodeConfig, OutOfService, Output};
use crate::apply::Machine;
use crate::cluster::{Alarm, Member};
use crate::raft::RaftDriver;
use crate::types::{LogIndex, MemberId, Term};

/// Published status of the member.
#[derive(Clone, PartialEq, Debug)]
pub struct Status {
    /// Current term.
    pub term: Term,
    /// Current leader, as far as known to this member.
    pub leader: Option<MemberId>,
    /// Committed log index.
    pub committed: LogIndex,
    /// Applied log index.
    pub applied: LogIndex,
    /// Whether linearizable reads may use the published state without a read-index round. This requires that the member
    /// is the leader and the only voter, that it has applied an entry from its current term, and that the cluster has
    /// no observers (permanent learners that serve clients).
    pub sole_leader: bool,
    /// Whether this member is a learner and not an observer, and so serves only a few requests.
    pub learner: bool,
    /// Whether this member's state is corrupt: it differs from the state of a quorum. The member then rejects client
    /// requests.
    pub corrupt: bool,
    /// Why this member serves no clients; `None` if it does.
    pub out_of_service: Option<OutOfService>,
    /// Whether a log write has been waiting for the disk for [`NodeConfig::disk_stall`] or longer.
    pub is_disk_stuck: bool,
    /// The members from which this one has had no message for over a second. Replaced as a whole when it changes.
    pub silent_members: Arc<Vec<MemberId>>,
    /// The space that the members have reported.
    pub space: ClusterSpace,
    /// Whether a quorum had the same state as this member in the latest comparison.
    pub confirmed: bool,
    /// Last applied log index, and the hash over everything up to it.
    pub state_hash: (LogIndex, u64),
    /// Counts the events since startup that may have grown the store: space-consuming commands and installed snapshots.
    /// Each increase triggers a quota check.
    pub growths: u64,
    /// Ids of removed members. Replaced as a whole when it changes.
    pub removed: Arc<Vec<MemberId>>,
    /// See [`crate::cluster::Members::barred_urls`]. Replaced together with `members`.
    pub barred_urls: Arc<Vec<String>>,
    /// Members, ordered by id. Replaced as a whole when it changes.
    pub members: Arc<Vec<Member>>,
    /// Active alarms. Replaced as a whole when it changes.
    pub alarms: Arc<Vec<Alarm>>,
    /// Replicated cluster version such as `3.6.0`; empty until it is decided.
    pub cluster_version: Arc<str>,
    /// Entry format that the cluster has agreed on.
    pub entry_format: u64,
    /// Counters for metrics. Changes to these alone do not trigger a status update.
    pub counts: StatusCounts,
}

/// Numbers for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatusCounts {
    /// Size of the log entries in memory, in bytes.
    pub log_bytes: usize,
    /// Number of leases.
    pub leases: usize,
    /// Number of leases that were revoked or have expired since this member started.
    pub leases_ended: u64,
}

/// Status of this member, and whether it must be published.
pub struct PublishedStatus {
    /// The status. Members, alarms and the cluster version are updated as soon as they change. The other fields are
    /// refreshed only on publishing.
    pub current: Status,
    /// Forces the next `publish_status` call to publish. Set it after changing a field that the call does not compare.
    pub changed: bool,
}

impl PublishedStatus {
    /// Creates the initial status at startup.
    pub fn new(config: &NodeConfig, raft: &RaftDriver, machine: &Machine) -> Self {
        let applied = machine.applied();
        let current = Status {
            term: raft.term(),
            leader: raft.leader(),
            committed: raft.committed(),
            applied: applied.index,
            sole_leader: false,
            learner: is_learner(machine, config.member_id),
            corrupt: false,
            out_of_service: None,
            is_disk_stuck: false,
            silent_members: Arc::default(),
            space: ClusterSpace::default(),
            confirmed: false,
            state_hash: (applied.index, applied.chain_hash),
            growths: machine.growths(),
            removed: Arc::new(machine.members().removed()),
            barred_urls: Arc::new(machine.members().barred_urls()),
            members: Arc::new(machine.members().list()),
            alarms: Arc::new(machine.alarms().list(None)),
            cluster_version: machine.cluster_version().into(),
            entry_format: machine.entry_format(),
            counts: counts(raft, machine),
        };
        Self { current, changed: true }
    }
}

fn is_learner(machine: &Machine, id: MemberId) -> bool {
    machine.members().get(id).is_some_and(|member| member.learner && !member.observer)
}

fn counts(raft: &RaftDriver, machine: &Machine) -> StatusCounts {
    StatusCounts {
        log_bytes: raft.log_bytes(),
        leases: machine.leases().len(),
        leases_ended: machine.leases_ended(),
    }
}

impl Node {
    /// Copies members, alarms and cluster version into the published status.
    pub(super) fn cluster_changed(&mut self) {
        let status = &mut self.status.current;
        status.members = Arc::new(self.machine.members().list());
        status.removed = Arc::new(self.machine.members().removed());
        status.barred_urls = Arc::new(self.machine.members().barred_urls());
        status.alarms = Arc::new(self.machine.alarms().list(None));
        status.cluster_version = self.machine.cluster_version().into();
        status.learner = is_learner(&self.machine, self.config.member_id);
        self.status.changed = true;
    }

    /// Publishes the status if it has changed.
    pub(super) fn publish_status(&mut self, out: &mut Vec<Output>) {
        let term = self.raft.term();
        let leader = self.raft.leader();
        let committed = self.raft.committed();
        let applied = self.machine.applied().index;
        let sole_leader = self.raft.is_sole_voter() && self.raft.has_committed_in_term()
            // Once an entry of this term is applied, so are all entries committed in earlier terms.
            && self.machine.applied().term == term
            // A member that a waiting entry adds may already serve newer data.
            && !self.ready.committed.iter().any(|entry| entry.conf_change)
            // An observer may acknowledge a write to its client before this member has applied the write, so a local
            // read here could be stale.
            && !self.machine.members().iter().any(|member| member.observer);
        let out_of_service = self.out_of_service();
        let is_disk_stuck = self.disk_is_stuck();
        let status = &mut self.status.current;
        let changed = std::mem::take(&mut self.status.changed)
            || is_disk_stuck != status.is_disk_stuck
            || (term, leader, committed, applied, sole_leader)
                != (status.term, status.leader, status.committed, status.applied, status.sole_leader);
        if changed {
            status.term = term;
            status.leader = leader;
            status.committed = committed;
            status.applied = applied;
            status.sole_leader = sole_leader;
            status.corrupt = self.corruption.detected;
            status.out_of_service = out_of_service;
            status.is_disk_stuck = is_disk_stuck;
            status.state_hash = (applied, self.machine.applied().chain_hash);
            status.growths = self.machine.growths();
            status.entry_format = self.machine.entry_format();
            status.counts = counts(&self.raft, &self.machine);
            out.push(Output::Status(status.clone()));
        }
    }
}
