//! Membership commands: sent from the client's member to the leader, checked there, and appended to the log one at a
//! time.
//!
//! Invariants:
//! - A command is proposed only after every earlier change is applied. Otherwise raft would silently replace it with
//!   an empty entry.
//! - A command is retried only if the earlier attempt is known to have failed, as in [`super::proposals`].
//! - A leader never proposes its own removal while another voter can take over.
//! - A change that could break quorum is proposed only after the voters needed for that quorum have responded to the
//!   leader. Responses from before the request arrived do not count.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::contacts::Reach;
use super::dedup::AcceptedRequests;
use super::message::Message;
use super::{Node, Output, Slot, Uncounted};
use crate::auth::Call;
use crate::cluster::Member;
use crate::cluster::reconfig::{self, Voter};
use crate::codec;
use crate::command::{Command, Entry, EntryBuilder, Kind};
use crate::error::{Error, Fatal};
use crate::mutant::mutant;
use crate::raft::{MembershipChange, Role};
use crate::types::{Instant64, MemberId, Term};

/// Membership commands are numbered from here, so that their request numbers never collide with those of other
/// commands.
const FIRST_REQUEST: u64 = 1 << 62;
/// Time for which a voter must have been reachable to count as reliable; etcd's value.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// A command from one of this member's own clients.
struct LocalCommand {
    slot: Slot,
    since: Instant64,
    command: Command,
    /// Term in which the command was sent to the leader.
    sent_in: Option<Term>,
    /// Whether the command was sent more than once in that term. If so, a rejection is not conclusive, because another
    /// copy may have been accepted.
    copies: bool,
    /// Whether to send the command once more in the same term.
    again: bool,
}

/// Command that the leader processes.
struct PendingChange {
    origin: MemberId,
    generation: u64,
    request: u64,
    command: Command,
    /// Time at which the command arrived at the leader.
    since: Instant64,
}

/// Pending membership commands from this member's clients. On the leader, also holds those forwarded by other members.
#[derive(Default)]
pub struct Membership {
    local: BTreeMap<u64, LocalCommand>,
    pending: VecDeque<PendingChange>,
    /// Commands accepted in this term, so that none is processed twice.
    pub accepted: AcceptedRequests,
    last: u64,
    /// Voters that did not count towards the quorum when a change was last rejected as `Unhealthy`.
    pub unhealthy: Option<Vec<Uncounted>>,
    /// This member was removed from the cluster.
    pub removed: bool,
}

impl Membership {
    /// Creates an empty queue. `removed` is true if this member has been removed from the cluster.
    pub fn new(removed: bool) -> Self {
        Self { removed, ..Self::default() }
    }

    /// Queues a client's command.
    pub fn push(&mut self, now: Instant64, slot: Slot, command: Command) {
        self.last += 1;
        self.local.insert(
            FIRST_REQUEST + self.last,
            LocalCommand { slot, since: now, command, sent_in: None, copies: false, again: false },
        );
    }

    /// Removes an answered command. Returns its slot.
    pub fn finish(&mut self, request: u64) -> Option<Slot> {
        self.local.remove(&request).map(|local| local.slot)
    }

    /// Requeues the commands sent in earlier terms: they were not applied before `term` started, so they never will be.
    pub fn term_started(&mut self, term: Term) {
        for local in self.local.values_mut() {
            if local.sent_in.is_some_and(|sent_in| sent_in < term) {
                local.sent_in = None;
                local.copies = false;
                local.again = false;
            }
        }
    }

    /// Requeues commands that a member rejected because it does not lead.
    pub fn refused(&mut self, requests: &[u64]) {
        for request in requests {
            if let Some(local) = self.local.get_mut(request).filter(|local| !local.copies) {
                local.sent_in = None;
            }
        }
    }

    /// Removes a command that the leader permanently rejected, and returns its reply slot. Does nothing if the command
    /// was sent more than once, because another copy may be in the log.
    pub fn rejected(&mut self, request: u64) -> Option<Slot> {
        let certain = self.local.get(&request).is_some_and(|local| !local.copies);
        if certain { self.finish(request) } else { None }
    }

    /// Marks the commands sent in this term for resending, in case some did not arrive. The leader drops duplicates.
    pub fn send_again(&mut self, term: Term) {
        for local in self.local.values_mut().filter(|local| local.sent_in == Some(term)) {
            local.again = true;
            local.copies = true;
        }
    }

    /// Drops commands that have waited for `longest` or more. Returns their slots.
    pub fn expire(&mut self, now: Instant64, longest: Duration) -> Vec<Slot> {
        let (old, young) = std::mem::take(&mut self.local)
            .into_iter()
            .partition(|(_, local)| now.since(local.since) >= longest);
        self.local = young;
        let old: BTreeMap<u64, LocalCommand> = old;
        old.into_values().map(|local| local.slot).collect()
    }

    /// Drops all commands in flight, because a snapshot replaced the state and their outcome is unknown. Returns
    /// their slots.
    pub fn lost_track(&mut self) -> Vec<Slot> {
        let gone: Vec<_> =
            self.local.iter().filter(|(_, local)| local.sent_in.is_some()).map(|(id, _)| *id).collect();
        gone.into_iter().filter_map(|request| self.finish(request)).collect()
    }
}

/// Decodes a membership command.
fn change_of(command: &Command) -> Result<MembershipChange, Fatal> {
    Ok(match command.kind {
        Kind::MemberAdd => {
            let member = codec::cluster::decode_member(command.body.clone())?;
            match member.learner {
                true => MembershipChange::AddLearner(member.id),
                false => MembershipChange::AddVoter(member.id),
            }
        }
        Kind::MemberPromote => {
            MembershipChange::AddVoter(codec::cluster::decode_member_id(command.body.clone())?)
        }
        Kind::MemberRemove => {
            MembershipChange::Remove(codec::cluster::decode_member_id(command.body.clone())?)
        }
        _ => return Err(Fatal::Entry("command is not a membership change".into())),
    })
}

impl Node {
    /// Takes a membership command that another member forwarded.
    pub(super) fn membership_forwarded(&mut self, from: MemberId, term: Term, payload: Bytes) {
        // Drop an undecodable entry like a lost message.
        let Ok(Entry { origin, generation, commands, .. }) = Entry::decode(payload) else { return };
        let readable = |command: &Command| command.kind.changes_membership() && change_of(command).is_ok();
        if origin != from || !commands.iter().all(|(_, command)| readable(command)) {
            return;
        }
        let leads = self.raft.role() == Role::Leader && self.raft.term() == term;
        for (request, command) in commands {
            if !leads {
                if self.remembers_requests_of(term)
                    && !self.membership.accepted.contains(origin, generation, request)
                {
                    self.refuse_forwarded(from, generation, Error::NotLeader, vec![request]);
                }
            } else if self.membership.accepted.insert(origin, generation, request) {
                self.membership.pending.push_back(PendingChange {
                    origin,
                    generation,
                    request,
                    command,
                    since: self.now,
                });
            }
        }
    }

    /// Sends this member's commands to the leader. On the leader, checks and proposes the queued commands.
    pub(super) fn change_membership(&mut self, out: &mut Vec<Output>) {
        let me = self.config.member_id;
        let generation = self.config.generation;
        let term = self.raft.term();
        let leads = self.raft.role() == Role::Leader;
        let leader = self.raft.leader();
        if !leads {
            // The members that these commands came from will resend them to the next leader.
            self.membership.pending.clear();
        }
        if leader.is_some() && self.now >= self.forwarding.hold_until {
            for (request, local) in &mut self.membership.local {
                if local.sent_in.is_some() && !std::mem::take(&mut local.again) {
                    continue;
                }
                local.sent_in = Some(term);
                let command = local.command.clone();
                match leader {
                    Some(leader) if leader != me => {
                        let mut builder = EntryBuilder::new(me, generation);
                        builder.push(*request, &command);
                        let message = Message::Membership { term, entry: builder.finish().into() };
                        out.push(Output::Send { to: leader, message: message.encode() });
                    }
                    _ => {
                        let pending = PendingChange {
                            origin: me,
                            generation,
                            request: *request,
                            command,
                            since: self.now,
                        };
                        self.membership.pending.push_back(pending);
                    }
                }
            }
        }
        while self.raft.can_change_membership()
            && !self.awaits_responses()
            && let Some(pending) = self.membership.pending.pop_front()
        {
            let Ok(change) = change_of(&pending.command) else { continue };
            if pending.origin == me && !self.membership.local.contains_key(&pending.request) {
                // The client's request has timed out.
                continue;
            }
            if let Err(error) = self.may_change(&pending.command, change, None) {
                self.reject(&pending, error);
                continue;
            }
            if self.may_change(&pending.command, change, Some(pending.since)).is_err() {
                // A voter may have failed since its last reply. Wait until it answers or counts as unreachable.
                self.membership.pending.push_front(pending);
                return;
            }
            if change == MembershipChange::Remove(me) && !self.raft.is_sole_voter() {
                if self.hand_over("leadership transfer before this member is removed").is_none() {
                    // None of the remaining voters is reachable and has a healthy state.
                    self.reject(&pending, Error::Unhealthy);
                    continue;
                }
                // Leave the removal to the next leader. The command is forwarded there like any other.
                if pending.origin == me {
                    self.membership.pending.push_front(pending);
                } else {
                    // If the transfer fails, the command may be sent to this leader again and must not count as a
                    // duplicate.
                    self.membership.accepted.remove(pending.origin, pending.generation, pending.request);
                    self.refuse_forwarded(
                        pending.origin,
                        pending.generation,
                        Error::NotLeader,
                        vec![pending.request],
                    );
                }
                return;
            }
            let mut builder = EntryBuilder::new(pending.origin, pending.generation);
            builder.push(pending.request, &pending.command);
            if !self.raft.propose_membership(change, builder.finish()) {
                self.membership.pending.push_front(pending);
                return;
            }
        }
    }

    fn reject(&mut self, pending: &PendingChange, error: Error) {
        let uncounted = (error == Error::Unhealthy).then(|| self.uncounted(change_of(&pending.command).ok()));
        if pending.origin == self.config.member_id {
            let slot = self.membership.finish(pending.request);
            self.replies.extend(slot.map(|slot| (slot, Err(error))));
        } else if let Some(uncounted) = uncounted.clone() {
            let message =
                Message::Unhealthy { generation: pending.generation, request: pending.request, uncounted };
            self.notices.push((pending.origin, message.encode()));
        } else {
            self.refuse_forwarded(pending.origin, pending.generation, error, vec![pending.request]);
        }
        if uncounted.is_some() {
            self.membership.unhealthy = uncounted;
        }
    }

    /// Returns whether some connected member has not yet had time to respond to this leader, because the election or
    /// its reconnection was too recent.
    fn awaits_responses(&self) -> bool {
        let mut members = self.machine.members().iter();
        members.any(|member| self.contacts.reach(member.id, self.now) == Reach::Awaited)
    }

    /// Checks whether the leader may propose this change now. This covers both the checks that run again at apply time
    /// and the leader-only checks. If `requested_at` is set, only voters that have answered since then count as
    /// reachable.
    fn may_change(
        &self,
        command: &Command,
        change: MembershipChange,
        requested_at: Option<Instant64>,
    ) -> Result<(), Error> {
        // Check permissions now as well as at apply time, or an unauthorized removal could trigger a leadership
        // transfer.
        self.machine.permits(&command.caller, &Call::Maintain)?;
        let voters = self.voters(requested_at);
        let strict = self.config.strict_reconfig;
        match (command.kind, change) {
            (Kind::MemberPromote, MembershipChange::AddVoter(id)) => {
                self.machine.check_promote(id)?;
                // Not checked at apply time, because `--force-new-cluster` promotes a surviving observer.
                if self.machine.members().get(id).is_some_and(|member| member.observer) {
                    return Err(Error::ObserverCannotVote);
                }
                self.check_caught_up(id)?;
                if strict { reconfig::check_promote(&voters) } else { Ok(()) }
            }
            (_, MembershipChange::Remove(id)) => {
                if strict {
                    reconfig::check_remove(&voters, id)?;
                }
                self.machine.check_remove(id)
            }
            (_, change) => {
                let learner = matches!(change, MembershipChange::AddLearner(_));
                if strict {
                    reconfig::check_add(&voters, learner)?;
                }
                let member =
                    codec::cluster::decode_member(command.body.clone()).map_err(|_| Error::MemberBadUrls)?;
                self.machine.check_add(&member)?;
                let learners =
                    self.machine.members().iter().filter(|member| member.learner && !member.observer).count();
                if learner && !member.observer && learners >= self.config.max_learners {
                    return Err(Error::TooManyLearners);
                }
                Ok(())
            }
        }
    }

    fn voters(&self, requested_at: Option<Instant64>) -> Vec<Voter> {
        let now = self.now;
        let me = self.config.member_id;
        let voter = |member: &Member| {
            let reach = match self.contacts.reach(member.id, now) {
                _ if member.id == me => Reach::InTouch(Instant64(0)),
                reach => reach,
            };
            let replies =
                |requested_at| member.id == me || self.contacts.has_responded_after(member.id, requested_at);
            let in_touch = !matches!(reach, Reach::Away(_)) && requested_at.is_none_or(replies);
            let is_old = matches!(reach, Reach::InTouch(since) if now.since(since) >= STEADY_AFTER);
            Voter {
                id: member.id,
                started: !member.name.is_empty(),
                in_touch,
                steady: in_touch && (member.id == me || is_old),
            }
        };
        self.machine.members().iter().filter(|member| !member.learner).map(voter).collect()
    }

    /// Returns the voters that did not count towards the quorum when the change `refused` was rejected, each with the
    /// reason.
    fn uncounted(&self, refused: Option<MembershipChange>) -> Vec<Uncounted> {
        let now = self.now;
        let others = self
            .voters(None)
            .into_iter()
            .filter(|voter| !voter.steady && refused != Some(MembershipChange::Remove(voter.id)));
        let describe = |voter: Voter| match self.contacts.reach(voter.id, now) {
            Reach::Away(since) => Uncounted { member: voter.id, is_back: false, time: now.since(since) },
            Reach::InTouch(since) => Uncounted { member: voter.id, is_back: true, time: now.since(since) },
            Reach::Awaited => Uncounted { member: voter.id, is_back: true, time: Duration::ZERO },
        };
        others.map(describe).collect()
    }

    /// Handles the leader's rejection of a change because too few voters are reachable.
    pub(super) fn change_is_unhealthy(&mut self, generation: u64, request: u64, uncounted: Vec<Uncounted>) {
        if generation == self.config.generation {
            self.membership.unhealthy = Some(uncounted);
            self.forwards_refused(generation, Error::Unhealthy, &[request]);
        }
    }

    /// Checks that a learner has at least 90% of the log before it is promoted, as etcd does. An unreachable learner is
    /// never ready, whatever its last known progress.
    fn check_caught_up(&self, id: MemberId) -> Result<(), Error> {
        let last = self.raft.last_index().0;
        let matched = self.raft.matched(id).filter(|_| self.contacts.is_reachable(id, self.now));
        match matched {
            Some(matched) if matched.0 > 0 && matched.0 >= last / 10 * 9 => Ok(()),
            _ if mutant!("a_lagging_learner_is_promoted") => Ok(()),
            _ => Err(Error::LearnerNotReady),
        }
    }
}
