//! Role, term and log position of this member, and transfer of leadership.

use bytes::Bytes;
use raft::StateRole;

use super::driver::RaftDriver;
use crate::types::{LogIndex, MemberId, Term};

/// Role of a member in the current term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Role {
    /// Follower or learner.
    #[default]
    Follower,
    /// Candidate, including the pre-vote phase.
    Candidate,
    /// Leader.
    Leader,
}

impl RaftDriver {
    /// Returns the current role of this member.
    pub fn role(&self) -> Role {
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower => Role::Follower,
        }
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Returns the leader known to this member.
    pub fn leader(&self) -> Option<MemberId> {
        (self.raw.raft.leader_id != 0).then_some(MemberId(self.raw.raft.leader_id))
    }

    /// Returns the highest index known to be committed.
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// Returns whether this member leads and has committed an entry of its term.
    pub fn has_committed_in_term(&self) -> bool {
        self.role() == Role::Leader && self.raw.raft.commit_to_current_term()
    }

    /// Returns the last index of the log.
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// Returns the term of the last entry.
    pub fn last_term(&self) -> Term {
        Term(self.raw.raft.raft_log.last_term())
    }

    /// Returns the payloads of all entries after `index`, or `None` if some have left the memory.
    pub fn payloads_after(&self, index: LogIndex) -> Option<Vec<Bytes>> {
        let entries =
            self.raw.raft.raft_log.entries(index.0 + 1, None, raft::GetEntriesContext::empty(false));
        Some(entries.ok()?.into_iter().map(|entry| entry.data).collect())
    }

    /// Returns the size of the log entries in memory, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.raw.store().size_bytes()
    }

    pub(super) fn voter_count(&self) -> usize {
        self.raw.raft.prs().conf().voters().ids().len()
    }

    /// Returns whether this member is the only voter.
    pub fn is_sole_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.config.id.0)
    }

    /// Returns whether there is no other voter or learner to replicate to.
    pub(super) fn is_alone(&self) -> bool {
        self.is_sole_voter() && self.raw.raft.prs().conf().learners().is_empty()
    }

    /// Returns whether the member with this id is a voter.
    pub fn is_voter(&self, id: MemberId) -> bool {
        self.raw.raft.prs().conf().voters().contains(id.0)
    }

    /// Asks `raft` to transfer leadership to `target`. `cause` is for the log.
    pub fn transfer_leader(&mut self, target: MemberId, cause: &'static str) {
        self.roles.transfer_cause = cause;
        self.raw.transfer_leader(target.0);
    }

    /// Sends the target of a leadership transfer the request to campaign again, if its log is complete.
    ///
    /// `raft` sends the request only once. It may be lost, and a member ignores it while a membership change, such as
    /// its own promotion, is not applied yet. Writes would then stay blocked until the transfer is aborted.
    pub(super) fn repeat_timeout_now(&mut self) {
        if let Some(target) = self.transferring_to()
            && self.is_up_to_date(target)
        {
            self.raw.raft.send_timeout_now(target.0);
        }
    }

    /// Returns whether a follower has acknowledged this leader's whole log.
    pub fn is_up_to_date(&self, id: MemberId) -> bool {
        self.matched(id) == Some(self.last_index())
    }

    /// Returns whether a follower lacks entries that have left this leader's log.
    pub fn needs_snapshot(&self, id: MemberId) -> bool {
        let progress = self.raw.raft.prs().get(id.0);
        progress.is_some_and(|progress| progress.next_idx <= self.log_needed_after().0)
    }

    /// Returns the target of a leadership transfer in progress.
    pub fn transferring_to(&self) -> Option<MemberId> {
        self.raw.raft.lead_transferee.map(MemberId)
    }

    /// Returns the best next leader: the other voter with the longest replicated log, among those for which
    /// `in_touch` returns `true`.
    pub fn best_successor(&self, in_touch: impl Fn(MemberId) -> bool) -> Option<MemberId> {
        let tracker = self.raw.raft.prs();
        let voters = tracker.conf().voters().ids();
        tracker
            .iter()
            .map(|(id, progress)| (MemberId(*id), progress.matched))
            .filter(|(id, _)| *id != self.config.id && voters.contains(id.0) && in_touch(*id))
            .max_by_key(|(id, matched)| (*matched, std::cmp::Reverse(*id)))
            .map(|(id, _)| id)
    }

    /// Steps down in the current term without waiting for a successor. `cause` is for the log.
    pub fn become_follower(&mut self, cause: &'static str) {
        if self.role() == Role::Leader {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
            self.note_role(cause, None);
        }
    }
}
