//! Read-index requests (Raft thesis §6.4), with fewer messages than `raft` sends; see decision 67.
//!
//! Invariant: a read index is the commit index of a leader, and a quorum was in that leader's term at some time after
//! the read arrived. No later leader can therefore have acknowledged a write before the read.

use raft::eraftpb::{Message, MessageType};

use super::driver::{RaftDriver, ReadRound};
use super::status::Role;
use crate::mutant::mutant;
use crate::types::MemberId;

/// Largest number of voters of which two are a quorum.
const VOTERS_FOR_PAIR_MAX: usize = 3;

impl RaftDriver {
    /// Starts a read-index request, which confirms that the leader still leads. Returns false if `raft` silently
    /// dropped the request, which it does if there is no leader or the leader has not yet committed an entry in its
    /// term.
    pub fn read_index(&mut self, round: ReadRound) -> bool {
        let numbers = [self.config.id.0, self.config.generation, round.0];
        let context = numbers.map(u64::to_be_bytes).concat();

        let raft = &self.raw.raft;
        let reads_before = raft.pending_read_count() + raft.ready_read_count();
        let first_new = raft.msgs.len();
        self.raw.read_index(context);

        let raft = &mut self.raw.raft;
        let term = raft.term;
        if let [request] = &mut raft.msgs[first_new..]
            && request.msg_type == MessageType::MsgReadIndex
        {
            // The field `term` must be 0 in this request. Older leaders ignore `log_term`, and start a round.
            request.log_term = term;
            return true;
        }

        let has_started = raft.pending_read_count() + raft.ready_read_count() != reads_before;
        self.drop_needless_heartbeats(first_new);
        has_started
    }

    /// Returns the round that a confirmed request belongs to, if this process has sent the request.
    pub(super) fn read_round(&self, context: &[u8]) -> Option<ReadRound> {
        let own = [self.config.id.0.to_be_bytes(), self.config.generation.to_be_bytes()].concat();
        let round = context.strip_prefix(own.as_slice())?;
        Some(ReadRound(u64::from_be_bytes(round.try_into().ok()?)))
    }

    /// Handles the read-index request of another member.
    pub(super) fn read_index_requested(&mut self, request: Message) {
        if !self.is_quorum_with_sender(&request) {
            let first_new = self.raw.raft.msgs.len();
            self.step(request);
            self.drop_needless_heartbeats(first_new);
            return;
        }

        let response = Message {
            msg_type: MessageType::MsgReadIndexResp,
            from: self.config.id.0,
            to: request.from,
            term: self.term().0,
            index: self.committed().0,
            entries: request.entries,
            ..Message::default()
        };
        self.raw.raft.msgs.push(response);
    }

    /// Returns whether the request itself confirms this leader, as the sender's response to a heartbeat would.
    fn is_quorum_with_sender(&self, request: &Message) -> bool {
        let raft = &self.raw.raft;
        let leads = self.role() == Role::Leader || mutant!("a_former_leader_confirms_a_read");
        let has_same_term = request.log_term == raft.term || mutant!("a_reader_of_any_term_counts");
        let is_voter = self.is_voter(MemberId(request.from)) || mutant!("a_reading_observer_counts");
        let two_suffice = self.voter_count() <= VOTERS_FOR_PAIR_MAX || mutant!("two_voters_confirm_any_read");
        let voters_stay = !raft.has_pending_conf() || mutant!("a_reader_counts_during_a_membership_change");
        // Until then, the commit index may lack writes that the previous leader has acknowledged.
        let has_committed = raft.commit_to_current_term() || mutant!("a_new_leader_confirms_a_read_at_once");

        leads && has_same_term && is_voter && two_suffice && voters_stay && has_committed
    }

    /// Keeps one heartbeat for each voter, if a round has just added its messages from the position `first_new` on.
    ///
    /// The responses of other members do not count. A response to this round also confirms the earlier ones, so the
    /// requests of many observers share their heartbeats.
    fn drop_needless_heartbeats(&mut self, first_new: usize) {
        if self.role() != Role::Leader || self.raw.raft.msgs.len() == first_new {
            return;
        }

        let mut earlier = std::mem::take(&mut self.raw.raft.msgs);
        let mut round = earlier.split_off(first_new);
        let is_heartbeat = |message: &Message| message.msg_type == MessageType::MsgHeartbeat;
        let is_for_voter = |message: &Message| self.is_voter(MemberId(message.to));
        // An earlier heartbeat for an observer is a periodic one, and stays.
        earlier.retain(|message| !(is_heartbeat(message) && is_for_voter(message)));
        round.retain(|message| !is_heartbeat(message) || is_for_voter(message));

        earlier.append(&mut round);
        self.raw.raft.msgs = earlier;
    }
}
