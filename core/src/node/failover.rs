//! Elects a new leader without waiting for the election timeout, once the transport reports that the leader is down.
//!
//! A follower with this evidence forgets its leader, and therefore grants pre-votes. The followers then campaign in
//! turns, ordered by id. The turns repeat, because a candidate may have a short log, or its request may reach a voter
//! before that voter's own evidence.
//!
//! Silence for more than an election timeout starts the same turns. Random timers alone would cost another timeout if the
//! first candidate has a short log.
//!
//! The evidence may be false. Voters without it ignore the pre-vote, so the term changes only if a quorum has lost the
//! leader. See `docs/decisions/0043-failover.md`.

use std::time::Duration;

use super::Node;
use crate::mutant::mutant;
use crate::raft::LeaderLoss;
use crate::types::{Instant64, MemberId, Term};

/// Number of turns in a heartbeat interval. Operators scale that interval with the round-trip time.
const TURNS_PER_TICK: u32 = 5;
/// Ticks by which the timers of two followers can differ: each has its own tick, and its own last heartbeat.
const SILENCE_MARGIN_TICKS: u32 = 2;

/// Progress from the report that a peer is down to the start of the next term.
#[derive(Default)]
pub struct Failover {
    turns: Option<Turns>,
    /// The leader that this member followed last, until it has been found silent.
    followed: Option<(Term, MemberId)>,
    /// Whether the last drain has requeued requests for the new leader.
    requeued: bool,
}

/// Schedule of this member's campaigns.
struct Turns {
    /// Term of the lost leader.
    term: Term,
    /// Time in which each voter has one turn.
    round: Duration,
    /// Start of this member's turn within a round.
    offset: Duration,
    next: Instant64,
    /// The election timer takes over at this time.
    until: Instant64,
}

impl Failover {
    /// Returns the time at which the next drain is needed.
    pub fn next_wakeup(&self, now: Instant64) -> Option<Instant64> {
        self.requeued.then_some(now).or(self.turns.as_ref().map(|turns| turns.next))
    }
}

impl Node {
    /// Handles evidence that the process of a peer has ended.
    pub(super) fn peer_down(&mut self, peer: MemberId) {
        self.forget_space(peer);
        // The others may have elected a successor already, which drops read-index requests until its first commit.
        self.reads.abort_round();
        if self.raft.forget_leader(peer, LeaderLoss::Down) {
            self.start_turns(peer);
        }
    }

    /// Starts the turns if the leader of this term has been silent for longer than any voter waits for it.
    pub(super) fn replace_silent_leader(&mut self) {
        let term = self.raft.term();
        if let Some(leader) = self.raft.leader() {
            self.failover.followed = (leader != self.config.member_id).then_some((term, leader));
        }

        let limit = self.config.election_timeout() + SILENCE_MARGIN_TICKS * self.config.tick;
        let is_silent = |(led, leader): &mut (Term, MemberId)| {
            *led == term && !self.contacts.has_sent_within(*leader, limit, self.now)
        };
        if let Some((_, leader)) = self.failover.followed.take_if(is_silent) {
            // This member's own timer may have run out already.
            self.raft.forget_leader(leader, LeaderLoss::Silent);
            self.start_turns(leader);
        }
    }

    fn start_turns(&mut self, lost_leader: MemberId) {
        let turn = self.config.tick / TURNS_PER_TICK;
        let voters = self.conf_state().voters.iter().filter(|id| **id != lost_leader);
        let round = voters.clone().map(|_| turn).sum::<Duration>().max(turn);
        let earlier: Duration = voters.filter(|id| **id < self.config.member_id).map(|_| turn).sum();
        // The first candidate leaves the others a moment to get their evidence.
        let offset = earlier + turn / 4;
        let next = self.now.after(offset);
        let until = self.now.after(self.config.election_timeout());
        self.failover.turns = Some(Turns { term: self.raft.term(), round, offset, next, until });
    }

    /// Starts a pre-vote if it is this member's turn.
    pub(super) fn campaign_in_turn(&mut self) {
        self.failover.requeued = false;
        let Some(turns) = &mut self.failover.turns else { return };
        if self.raft.term() != turns.term || self.now >= turns.until {
            self.failover.turns = None;
        } else if self.raft.leader().is_some() {
            // The leader is alive, but commands may have been lost with the connection.
            self.forwarding.send_again = true;
            self.failover.turns = None;
        } else if self.now >= turns.next {
            turns.next = match mutant!("a_follower_has_only_one_turn") {
                true => turns.until,
                false => self.now.after(turns.round),
            };
            if self.may_campaign() && !self.membership.removed {
                self.raft.campaign();
            }
        }
    }

    /// Skips a round after granting a pre-vote. Two candidates could split the vote, which costs an election timeout.
    pub(super) fn yield_to_candidate(&mut self) {
        if let Some(turns) = &mut self.failover.turns
            && self.raft.term() == turns.term
            && self.raft.has_just_granted_pre_vote()
        {
            turns.next = self.now.after(turns.round + turns.offset);
            self.raft.abandon_pre_vote();
        }
    }

    /// Repeats the open read-index round when a term starts: the leader drops such requests until its first commit.
    pub(super) fn finish_failover(&mut self) {
        if !mutant!("reads_stall_after_a_failover") {
            self.reads.abort_round();
            self.failover.requeued = true;
        }
    }
}
