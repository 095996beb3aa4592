//! Proposes client commands if this member leads, otherwise forwards them to the leader.
//!
//! A forwarded entry is bound to the term in which it was sent: only the leader of that term appends it to its log. A
//! command that has not been applied before the first entry of a later term will never be applied.

use bytes::Bytes;

use super::dedup::AcceptedRequests;
use super::message::Message;
use super::proposals::INTERNAL_REQUEST;
use super::{Node, Output, Slot};
use crate::auth::Caller;
use crate::codec;
use crate::command::{Command, Entry, EntryBuilder, Kind, copy_with_room_for_time};
use crate::error::Error;
use crate::lease;
use crate::limits;
use crate::mutant::mutant;
use crate::raft::Role;
use crate::types::{Instant64, MemberId, Term};

/// Commands forwarded between members.
pub struct Forwarding {
    /// Entries forwarded by other members, to be proposed here.
    entries: Vec<Bytes>,
    /// Upper bound for the size of `entries` in bytes.
    bytes: usize,
    /// Whether a command in `entries` may have an id.
    has_ids: bool,
    /// Commands accepted from other members in this term, so that none is proposed twice.
    pub accepted: AcceptedRequests,
    /// The Raft term when this process started. Any record of commands accepted in that term before the restart is
    /// lost.
    started_in: Term,
    /// Set when a message to the leader might have been lost. The next tick then resends all in-flight commands.
    pub send_again: bool,
    /// No command is forwarded before this time, because the leader has just rejected some.
    pub hold_until: Instant64,
}

impl Forwarding {
    /// Creates an empty forwarding state. `started_in` is the Raft term at startup.
    pub fn new(started_in: Term) -> Self {
        Self {
            entries: Vec::new(),
            bytes: 0,
            has_ids: false,
            accepted: AcceptedRequests::default(),
            started_in,
            send_again: false,
            hold_until: Instant64(0),
        }
    }
}

impl Node {
    /// Queues a client's command.
    pub(super) fn propose(&mut self, slot: Slot, command: Command) {
        if let Err(error) = self.queue_command(slot, command) {
            self.replies.push((slot, Err(error)));
        }
    }

    fn queue_command(&mut self, slot: Slot, command: Command) -> Result<(), Error> {
        let command = self.in_agreed_format(command)?;
        if command.kind.changes_membership() {
            self.membership.push(self.now, slot, command);
            return Ok(());
        }
        let command = match command.kind {
            Kind::LeaseGrant => self.with_min_ttl(command)?,
            _ => command,
        };
        self.proposals.push(self.now, slot, command)
    }

    /// Queues a command that this member issues itself.
    pub(super) fn propose_own(&mut self, command: Command) {
        if let Ok(command) = self.in_agreed_format(command.by(Caller::Member)) {
            self.proposals.push_own(command);
        }
    }

    /// Raises a lease grant's TTL to the minimum. The minimum depends on the local election timeout, which can differ
    /// between members, so it must be enforced before the grant enters the log.
    fn with_min_ttl(&self, command: Command) -> Result<Command, Error> {
        let mut grant = codec::lease::decode_grant(command.body).map_err(|_| Error::Canceled)?;
        grant.ttl = grant.ttl.max(lease::min_ttl(self.config.election_timeout()));
        Ok(grant.command().by(command.caller))
    }

    /// Proposes or forwards the waiting commands.
    pub(super) fn propose_waiting(&mut self, out: &mut Vec<Output>) {
        self.repeats.is_holding = false;
        // Commands stay in their bounded queue while the engine is far behind.
        if self.is_behind() {
            return;
        }
        match self.raft.role() {
            Role::Leader => self.propose_here(),
            Role::Follower | Role::Candidate => self.send_to_leader(out),
        }
    }

    fn propose_here(&mut self) {
        if self.raft.transferring_to().is_some() {
            // Raft accepts no proposals during a leadership transfer.
            self.drop_forwarded();
            return;
        }
        for entry in self.proposals.take_own_entries() {
            self.append(vec![entry]);
        }

        let has_ids = self.forwarding.has_ids || self.proposals.has_waiting_id();
        if has_ids && !self.knows_earlier_writes() {
            self.repeats.is_holding = true;
            return;
        }
        let append = if has_ids { Self::append_with_ids } else { Self::append };
        self.forwarding.has_ids = false;

        if !self.forwarding.entries.is_empty() {
            self.forwarding.bytes = 0;
            let entries = std::mem::take(&mut self.forwarding.entries);
            let payloads = entries.iter().map(|entry| copy_with_room_for_time(entry)).collect();
            if !append(self, payloads) {
                entries.into_iter().for_each(|entry| self.refuse_entry(entry, Error::TooManyRequests));
            }
        }
        if !self.proposals.has_waiting() {
            return;
        }
        let (first, entries) = self.proposals.take_entries(self.raft.term());
        if !append(self, entries) {
            for slot in self.proposals.dropped_since(first) {
                self.replies.push((slot, Err(Error::TooManyRequests)));
            }
        }
    }

    fn send_to_leader(&mut self, out: &mut Vec<Output>) {
        let Some(leader) = self.raft.leader().filter(|_| self.now >= self.forwarding.hold_until) else {
            return;
        };
        let term = match mutant!("forwards_are_not_bound_to_a_term") {
            true => Term(0),
            false => self.raft.term(),
        };
        let mut send = |entry: Bytes| {
            let message = Message::Forward { term, entry }.encode();
            out.push(Output::Send { to: leader, message });
        };
        for entry in self.proposals.take_own_entries() {
            send(entry.into());
        }
        if self.proposals.has_waiting() {
            let (_, entries) = self.proposals.take_entries(self.raft.term());
            entries.into_iter().for_each(|entry| send(entry.into()));
        }
    }

    /// Resends in-flight commands after the connection to the leader was lost, in case some did not arrive. The leader
    /// drops duplicates.
    pub(super) fn forward_again(&mut self, out: &mut Vec<Output>) {
        if !std::mem::take(&mut self.forwarding.send_again) || self.raft.role() == Role::Leader {
            return;
        }
        let Some(leader) = self.raft.leader() else { return };
        let term = self.raft.term();
        for entry in self.proposals.entries_in_flight(term) {
            let message = Message::Forward { term, entry: entry.into() }.encode();
            out.push(Output::Send { to: leader, message });
        }
        self.membership.send_again(term);
    }

    /// Takes commands that another member forwarded.
    pub(super) fn commands_forwarded(&mut self, from: MemberId, term: Term, entry: Bytes) {
        // Drop an undecodable entry. If it entered the log, every member would halt on applying it.
        let Ok(Entry { origin, generation, mut commands, .. }) = Entry::decode(entry.clone()) else { return };
        if origin != from || commands.iter().any(|(_, command)| command.kind.changes_membership()) {
            return;
        }
        let same_term = self.raft.term() == term || mutant!("forwards_are_not_bound_to_a_term");
        let leads = self.raft.role() == Role::Leader && same_term && self.raft.transferring_to().is_none();
        if !leads {
            if self.remembers_requests_of(term) {
                self.refuse_for_good(origin, generation, Error::NotLeader, &commands);
            }
            return;
        }
        if self.forwarding.bytes + entry.len() > limits::PENDING_BYTES_MAX {
            return self.refuse_for_good(origin, generation, Error::TooManyRequests, &commands);
        }
        let count = commands.len();
        // Commands issued by a member itself have no request number. Applying them twice does no harm.
        commands.retain(|(request, _)| {
            *request == INTERNAL_REQUEST
                || self.forwarding.accepted.insert(origin, generation, *request)
                || mutant!("forwards_are_applied_twice")
        });
        self.forwarding.bytes += entry.len();
        self.forwarding.has_ids |= commands.iter().any(|(_, command)| command.id.is_some());
        if commands.len() == count {
            self.forwarding.entries.push(entry);
        } else if !commands.is_empty() {
            let mut fresh = EntryBuilder::new(origin, generation);
            commands.iter().for_each(|(request, command)| fresh.push(*request, command));
            self.forwarding.entries.push(fresh.finish().into());
        }
    }

    /// Rejects any of these commands that were not already accepted, and records their request numbers so that later
    /// copies are dropped as duplicates. The forwarding member relies on a rejected command never being appended in
    /// this term.
    fn refuse_for_good(
        &mut self,
        origin: MemberId,
        generation: u64,
        error: Error,
        commands: &[(u64, Command)],
    ) {
        let numbers = commands.iter().map(|(request, _)| *request);
        let is_new = |request: &u64| {
            *request == INTERNAL_REQUEST || self.forwarding.accepted.insert(origin, generation, *request)
        };
        let refused = numbers.filter(is_new).collect();
        self.refuse_forwarded(origin, generation, error, refused);
    }

    /// Returns whether this member still has the full set of request numbers that it accepted in `term`. Without that
    /// set it must not send a rejection, because the message could be a delayed duplicate of a command that is already
    /// in the log. The forwarding member determines the outcome itself once a later term starts.
    pub(super) fn remembers_requests_of(&self, term: Term) -> bool {
        term >= self.raft.term() && term > self.forwarding.started_in
            || mutant!("a_late_duplicate_is_rejected")
    }

    /// Rejects the forwarded commands that are not proposed yet, because this member is giving up leadership.
    pub(super) fn drop_forwarded(&mut self) {
        self.forwarding.has_ids = false;
        self.forwarding.bytes = 0;
        for entry in std::mem::take(&mut self.forwarding.entries) {
            self.refuse_entry(entry, Error::NotLeader);
        }
    }

    fn refuse_entry(&mut self, entry: Bytes, error: Error) {
        if let Ok(Entry { origin, generation, commands, .. }) = Entry::decode(entry) {
            let requests = commands.into_iter().map(|(request, _)| request).collect();
            self.refuse_forwarded(origin, generation, error, requests);
        }
    }

    /// Notifies another member that its commands are not in the log.
    pub(super) fn refuse_forwarded(
        &mut self,
        to: MemberId,
        generation: u64,
        error: Error,
        requests: Vec<u64>,
    ) {
        let message = Message::Refused { generation, error, requests };
        self.notices.push((to, message.encode()));
    }

    /// Handles the leader's rejection of commands from this member's clients.
    pub(super) fn forwards_refused(&mut self, generation: u64, error: Error, requests: &[u64]) {
        if generation != self.config.generation {
            return;
        }
        if error == Error::NotLeader {
            // Back off for one tick. Immediate retries would keep hitting the same non-leader until a new leader is
            // elected.
            self.forwarding.hold_until = self.now.after(self.config.tick);
            self.proposals.refused(requests);
            self.membership.refused(requests);
            return;
        }
        let changes: Vec<_> =
            requests.iter().filter_map(|request| self.membership.rejected(*request)).collect();
        let slots = self.proposals.rejected(requests).into_iter().chain(changes);
        self.replies.extend(slots.map(|slot| (slot, Err(error))));
    }
}
