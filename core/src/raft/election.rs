//! The election timer, and the record of changes of role, term and leader.

use std::collections::VecDeque;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::driver::RaftDriver;
use super::status::Role;
use crate::limits;
use crate::mutant::mutant;
use crate::types::{MemberId, Term};

const TIMEOUT: &str = "no message from a leader within the election timeout";
const LEADER_DOWN: &str = "the leader is down: its connections have closed";

/// The evidence that a leader is gone.
#[derive(Clone, Copy, Default)]
pub enum LeaderLoss {
    /// Its connections have closed.
    #[default]
    Down,
    /// It has sent nothing for more than an election timeout.
    Silent,
}

impl LeaderLoss {
    fn cause(self) -> &'static str {
        match self {
            Self::Down => LEADER_DOWN,
            Self::Silent => TIMEOUT,
        }
    }
}

/// Role, term and leader of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RoleState {
    /// Role in the term.
    pub role: Role,
    /// Whether the member is a voter.
    pub voter: bool,
    /// Current term.
    pub term: Term,
    /// Leader of the term, if the member has one.
    pub leader: Option<MemberId>,
}

/// A change of role, term or leader, for the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleChange {
    /// State before the change; the default at a start.
    pub before: RoleState,
    /// State after the change.
    pub after: RoleState,
    /// The event that caused the change.
    pub cause: &'static str,
    /// Sender of the message that caused the change, if a message did.
    pub from: Option<MemberId>,
}

/// Changes that the caller has not taken yet.
#[derive(Default)]
pub(super) struct RoleChanges {
    last: RoleState,
    pending: VecDeque<RoleChange>,
    /// Cause of the latest leadership transfer that this member started.
    pub transfer_cause: &'static str,
    /// Evidence for the latest loss of a leader.
    loss: LeaderLoss,
}

impl RaftDriver {
    /// Advances the logical clock by one tick.
    pub fn tick(&mut self) {
        if self.installing.is_some() || self.campaigns_too_early() {
            return;
        }
        self.draw_election_timeout();
        self.raw.tick();
        let led = self.roles.last.role == Role::Leader;
        self.note_role(
            if led { "no response from a quorum within the election timeout" } else { TIMEOUT },
            None,
        );
        self.repeat_timeout_now();
    }

    /// Advances the logical clock by one tick for a member that must not campaign.
    ///
    /// This member's election timer must still run out. Otherwise it would follow a failed leader for ever and reject
    /// the vote requests of other members.
    pub fn tick_without_campaign(&mut self) {
        if self.installing.is_some() {
            return;
        }
        self.draw_election_timeout();
        let raft = &mut self.raw.raft;
        raft.election_elapsed += 1;
        if raft.election_elapsed >= self.election_timeout {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.note_role(TIMEOUT, None);
        }
    }

    /// Stops following `leader`, so that this member grants pre-votes. The election timer keeps running. Returns whether
    /// this member was following it.
    pub fn forget_leader(&mut self, leader: MemberId, loss: LeaderLoss) -> bool {
        self.roles.loss = loss;
        let follows = self.role() == Role::Follower && self.leader() == Some(leader);
        if follows {
            self.raw.raft.leader_id = raft::INVALID_ID;
            self.note_role(loss.cause(), None);
        }
        follows
    }

    /// Starts a pre-vote after [`Self::forget_leader`], if this member could also do so after a timeout.
    pub fn campaign(&mut self) {
        if self.installing.is_some() || self.campaigns_too_early() || !self.raw.raft.promotable() {
            return;
        }
        if mutant!("evidence_skips_the_pre_vote") {
            self.raw.raft.campaign(raft::CAMPAIGN_TRANSFER);
        } else {
            // `raft` returns no error for this local message.
            let _ = self.raw.campaign();
        }
        self.note_role(self.roles.loss.cause(), None);
    }

    /// Returns whether the newest message since the last drain grants a pre-vote.
    pub fn has_just_granted_pre_vote(&self) -> bool {
        let grants = |sent: &Message| sent.msg_type == MessageType::MsgRequestPreVoteResponse && !sent.reject;
        self.raw.raft.msgs.last().is_some_and(grants)
    }

    /// Ends this member's own pre-vote, if one is running.
    pub fn abandon_pre_vote(&mut self) {
        if self.raw.raft.state == StateRole::PreCandidate {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
            self.note_role("pre-vote granted to another member", None);
        }
    }

    /// Returns whether this member is a sole voter whose log is not durable yet, and therefore must not campaign.
    /// `raft` requires that a new leader's whole log is persisted, and a sole voter wins immediately. In larger
    /// clusters, the vote requests are only sent once the log is persisted.
    pub(super) fn campaigns_too_early(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.role() != Role::Leader && self.is_sole_voter() && log.persisted < log.last_index()
    }

    /// Sets the election timeout for the next tick. Whenever `raft` resets its election timer, it draws a new timeout
    /// from a thread-local random generator, which would make two runs with the same seed differ. `raft` reads the
    /// timeout only during a tick, so overwriting the value before each tick is enough.
    fn draw_election_timeout(&mut self) {
        if self.raw.raft.election_elapsed == 0 {
            self.draws += 1;
            let mixed = split_mix(self.config.seed ^ split_mix(self.config.id.0) ^ split_mix(self.draws));
            let ticks = self.config.election_ticks;
            self.election_timeout = ticks + (mixed % ticks as u64) as usize;
        }
        self.raw.raft.set_randomized_election_timeout(self.election_timeout);
    }

    /// Passes a checked message of another member to `raft`.
    pub(super) fn step(&mut self, message: Message) {
        let from = MemberId(message.from);
        let cause =
            if self.results_from_transfer(&message) { self.roles.transfer_cause } else { cause_of(&message) };
        if mutant!("voters_trust_the_evidence_of_a_candidate")
            && message.msg_type == MessageType::MsgRequestPreVote
            && let Some(leader) = self.leader()
        {
            self.forget_leader(leader, LeaderLoss::Down);
        }
        // `step` fails for a message from a removed member, which can be ignored.
        let _ = self.raw.step(message);
        self.note_role(cause, Some(from));
    }

    /// Returns whether a change that `message` makes results from this member's leadership transfer. A member that has
    /// voted for the successor can report the new term before the successor does.
    fn results_from_transfer(&self, message: &Message) -> bool {
        let Some(successor) = self.transferring_to() else { return false };
        let is_response =
            matches!(message.msg_type, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        MemberId(message.from) == successor || is_response
    }

    /// Records a change of role, term or leader. Must follow each call to `raft` that can cause one.
    pub(super) fn note_role(&mut self, cause: &'static str, from: Option<MemberId>) {
        let voter = self.raw.raft.promotable();
        let after = RoleState { role: self.role(), voter, term: self.term(), leader: self.leader() };
        let before = std::mem::replace(&mut self.roles.last, after);
        if before != after {
            if self.roles.pending.len() == limits::ROLE_CHANGES_KEPT {
                self.roles.pending.pop_front();
            }
            self.roles.pending.push_back(RoleChange { before, after, cause, from });
        }
    }

    /// Removes and returns the oldest recorded change of role, term or leader.
    pub fn take_role_change(&mut self) -> Option<RoleChange> {
        self.roles.pending.pop_front()
    }
}

/// Returns the cause of the change that a message can make.
fn cause_of(message: &Message) -> &'static str {
    match message.msg_type {
        MessageType::MsgTimeoutNow => "leadership transfer to this member",
        MessageType::MsgRequestVote if message.context == raft::CAMPAIGN_TRANSFER => {
            "leadership transfer to another member"
        }
        MessageType::MsgRequestVote => "vote request for a later term",
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse if message.reject => {
            "vote request was rejected"
        }
        MessageType::MsgRequestPreVoteResponse => "a quorum granted the pre-vote",
        MessageType::MsgRequestVoteResponse => "a quorum granted the vote",
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
            "message from the leader"
        }
        _ => "message from a later term",
    }
}

/// The SplitMix64 output function (Steele, Lea, Flood 2014).
fn split_mix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
