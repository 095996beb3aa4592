//! Tracks client commands until they are applied. Each has a reply slot, which identifies the waiting request.
//!
//! A command is queued until the cluster has a leader. Once proposed or forwarded, it is in flight for that term only.
//! If a later term starts before the command is applied, it can no longer take effect, so it is requeued without the
//! client noticing.
//!
//! Invariants:
//! - Every slot is returned exactly once.
//! - A command is never applied twice: it is retried only if the earlier attempt is known to have failed.

use std::collections::VecDeque;
use std::time::Duration;

use super::Slot;
use crate::command::{Command, EntryBuilder};
use crate::error::Error;
use crate::limits;
use crate::mutant::mutant;
use crate::types::{Instant64, MemberId, Term};

/// Request number of commands issued by the member itself, for which no client waits.
pub const INTERNAL_REQUEST: u64 = u64::MAX;

#[derive(Clone)]
struct PendingProposal {
    slot: Slot,
    since: Instant64,
    command: Command,
}

struct InFlight {
    waiting: PendingProposal,
    term: Term,
    /// Whether the command was sent more than once in this term. If so, a rejection is not conclusive, because another
    /// copy may have been accepted.
    copies: bool,
}

/// Queue of client commands: waiting, or in flight.
pub struct Proposals {
    origin: MemberId,
    generation: u64,
    waiting: VecDeque<PendingProposal>,
    in_flight: VecDeque<Option<InFlight>>,
    first_request: u64,
    pending_count: usize,
    pending_bytes: usize,
    /// Commands issued by this member itself, to be proposed here or forwarded to the leader.
    own: Vec<Command>,
}

impl Proposals {
    /// Creates an empty queue for member `origin`. Its `generation` increases each time it starts.
    pub fn new(origin: MemberId, generation: u64) -> Self {
        Self {
            origin,
            generation,
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            first_request: 0,
            pending_count: 0,
            pending_bytes: 0,
            own: Vec::new(),
        }
    }

    /// Queues a command.
    ///
    /// # Errors
    /// `TooManyRequests` if the pending commands exceed [`limits::PENDING_COMMANDS_MAX`] or
    /// [`limits::PENDING_BYTES_MAX`].
    pub fn push(&mut self, now: Instant64, slot: Slot, command: Command) -> Result<(), Error> {
        if self.pending_count >= limits::PENDING_COMMANDS_MAX
            || self.pending_bytes + command.body.len() > limits::PENDING_BYTES_MAX
        {
            return Err(Error::TooManyRequests);
        }
        self.pending_count += 1;
        self.pending_bytes += command.body.len();
        self.waiting.push_back(PendingProposal { slot, since: now, command });
        Ok(())
    }

    /// Whether commands wait to be proposed or forwarded.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a command with an id waits.
    pub fn has_waiting_id(&self) -> bool {
        self.waiting.iter().any(|waiting| waiting.command.id.is_some())
    }

    /// Groups all waiting commands into log entries and marks them as in flight in `term`. Also returns the first
    /// request number in them, for [`Self::dropped_since`].
    pub fn take_entries(&mut self, term: Term) -> (u64, Vec<Vec<u8>>) {
        let first = self.first_request + self.in_flight.len() as u64;
        let mut entries = Vec::new();
        let mut builder = EntryBuilder::new(self.origin, self.generation);
        while let Some(waiting) = self.waiting.pop_front() {
            if builder.is_full(&waiting.command) {
                let next = EntryBuilder::new(self.origin, self.generation);
                entries.push(std::mem::replace(&mut builder, next).finish());
            }
            if builder.count() == 0 {
                // Otherwise an entry with large commands is copied several times as it grows.
                let commands =
                    std::iter::once(&waiting).chain(&self.waiting).take(limits::ENTRY_COMMANDS_MAX);
                let bytes: usize = commands.map(|waiting| waiting.command.body.len()).sum();
                let bytes_max = limits::ENTRY_BYTES_TARGET.max(waiting.command.body.len());
                builder.reserve(bytes.min(bytes_max));
            }
            builder.push(self.first_request + self.in_flight.len() as u64, &waiting.command);
            self.in_flight.push_back(Some(InFlight { waiting, term, copies: false }));
        }
        if builder.count() > 0 {
            entries.push(builder.finish());
        }
        (first, entries)
    }

    /// Returns the commands in flight in `term`, grouped into entries for resending. Once a command has been resent, a
    /// rejection no longer proves that it failed; only the start of a later term does.
    pub fn entries_in_flight(&mut self, term: Term) -> Vec<Vec<u8>> {
        let mut entries = Vec::new();
        let mut builder = EntryBuilder::new(self.origin, self.generation);
        for (position, request) in self.in_flight.iter_mut().enumerate() {
            let Some(request) = request.as_mut().filter(|request| request.term == term) else { continue };
            request.copies = true;
            if builder.is_full(&request.waiting.command) {
                let next = EntryBuilder::new(self.origin, self.generation);
                entries.push(std::mem::replace(&mut builder, next).finish());
            }
            builder.push(self.first_request + position as u64, &request.waiting.command);
        }
        if builder.count() > 0 {
            entries.push(builder.finish());
        }
        entries
    }

    /// Queues an internal command, which the member itself issued.
    pub fn push_own(&mut self, command: Command) {
        self.own.push(command);
    }

    /// Returns whether any internal commands are queued.
    pub fn has_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// Takes the queued internal commands, each encoded as its own log entry.
    pub fn take_own_entries(&mut self) -> Vec<Vec<u8>> {
        let commands = std::mem::take(&mut self.own);
        commands.iter().map(|command| self.own_entry(command)).collect()
    }

    /// Builds a log entry containing one internal command.
    pub fn own_entry(&self, command: &Command) -> Vec<u8> {
        let mut builder = EntryBuilder::new(self.origin, self.generation);
        builder.push(INTERNAL_REQUEST, command);
        builder.finish()
    }

    /// Drops the commands from request number `first` on, because they could not be proposed. Returns their slots.
    pub fn dropped_since(&mut self, first: u64) -> Vec<Slot> {
        let keep = (first - self.first_request) as usize;
        let gone: Vec<_> = self.in_flight.drain(keep..).flatten().collect();
        gone.into_iter().map(|request| self.release(&request.waiting)).collect()
    }

    /// Requeues forwarded commands that were rejected with `NotLeader`.
    pub fn refused(&mut self, requests: &[u64]) {
        for request in requests.iter().rev() {
            if let Some(request) = self.take_refused(*request) {
                self.waiting.push_front(request.waiting);
            }
        }
        self.trim();
    }

    /// Drops commands that the leader rejected for good. Returns their slots.
    pub fn rejected(&mut self, requests: &[u64]) -> Vec<Slot> {
        let gone: Vec<_> = requests.iter().filter_map(|request| self.take_refused(*request)).collect();
        self.trim();
        gone.into_iter().map(|request| self.release(&request.waiting)).collect()
    }

    /// Whether a client of this member waits for this command.
    pub fn is_awaited(&self, origin: MemberId, generation: u64, request: u64) -> bool {
        let position = request.checked_sub(self.first_request).and_then(|at| usize::try_from(at).ok());
        let in_flight = position.and_then(|at| self.in_flight.get(at));
        origin == self.origin && generation == self.generation && matches!(in_flight, Some(Some(_)))
    }

    /// Removes an applied command. Returns its slot if a client of this member waits for it.
    pub fn applied(&mut self, origin: MemberId, generation: u64, request: u64) -> Option<Slot> {
        if origin != self.origin || generation != self.generation || request == INTERNAL_REQUEST {
            return None;
        }
        let request = self.take(request)?;
        self.trim();
        Some(self.release(&request.waiting))
    }

    /// Requeues the commands from earlier terms. Called when the first entry of `term` is applied, because from then on
    /// they can no longer take effect.
    pub fn term_started(&mut self, term: Term) {
        for position in (0..self.in_flight.len()).rev() {
            if self.in_flight[position].as_ref().is_some_and(|request| request.term < term)
                && let Some(request) = self.in_flight[position].take()
            {
                self.waiting.push_front(request.waiting);
            }
        }
        self.trim();
    }

    /// Reacts to a change of leader; has an effect only in builds with an injected bug (see `mutant.rs`).
    pub fn leader_changed(&mut self) {
        if mutant!("retry_before_the_term_is_settled") {
            self.term_started(Term(u64::MAX));
        }
    }

    /// Drops all commands in flight, because a snapshot replaced the state and their outcome is unknown. Returns
    /// their slots.
    pub fn lost_track(&mut self) -> Vec<Slot> {
        let gone: Vec<_> = self.in_flight.drain(..).collect();
        self.first_request += gone.len() as u64;
        gone.into_iter().flatten().map(|request| self.release(&request.waiting)).collect()
    }

    /// Drops commands that have waited for `longest` or more, and returns their slots. Those in flight may still take
    /// effect.
    pub fn expire(&mut self, now: Instant64, longest: Duration) -> Vec<Slot> {
        let old = |waiting: &PendingProposal| now.since(waiting.since) >= longest;
        let mut gone = Vec::new();
        while self.waiting.front().is_some_and(old)
            && let Some(waiting) = self.waiting.pop_front()
        {
            gone.push(self.release(&waiting));
        }
        for position in 0..self.in_flight.len() {
            match self.in_flight[position].take_if(|request| old(&request.waiting)) {
                Some(request) => gone.push(self.release(&request.waiting)),
                // The queue is mostly oldest first, so stop here. A requeued command further back may time out late.
                None if self.in_flight[position].is_some() => break,
                None => {}
            }
        }
        self.trim();
        gone
    }

    fn take(&mut self, request: u64) -> Option<InFlight> {
        let position = usize::try_from(request.checked_sub(self.first_request)?).ok()?;
        self.in_flight.get_mut(position)?.take()
    }

    /// Removes a rejected command, unless another copy of it may be in the log.
    fn take_refused(&mut self, request: u64) -> Option<InFlight> {
        let position = usize::try_from(request.checked_sub(self.first_request)?).ok()?;
        self.in_flight.get_mut(position)?.take_if(|request| !request.copies)
    }

    fn trim(&mut self) {
        while matches!(self.in_flight.front(), Some(None)) {
            self.in_flight.pop_front();
            self.first_request += 1;
        }
    }

    fn release(&mut self, request: &PendingProposal) -> Slot {
        self.pending_count -= 1;
        self.pending_bytes -= request.command.body.len();
        request.slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Entry, Kind};

    const ME: MemberId = MemberId(1);
    const NOW: Instant64 = Instant64(5);

    fn put(bytes: usize) -> Command {
        Command::new(Kind::Put, vec![0; bytes])
    }

    fn requests(entries: Vec<Vec<u8>>) -> Vec<Vec<u64>> {
        entries
            .into_iter()
            .map(|entry| Entry::decode(entry.into()).unwrap().commands.iter().map(|(r, _)| *r).collect())
            .collect()
    }

    fn with(slots: std::ops::Range<u64>, generation: u64) -> Proposals {
        let mut proposals = Proposals::new(ME, generation);
        for slot in slots {
            proposals.push(NOW, Slot(slot), put(1)).unwrap();
        }
        proposals
    }

    #[test]
    fn commands_share_entries_up_to_the_target_size() {
        let mut proposals = Proposals::new(ME, 1);
        for slot in 0..3 {
            proposals.push(NOW, Slot(slot), put(30_000)).unwrap();
        }
        proposals.push(NOW, Slot(3), put(200_000)).unwrap();
        let (first, entries) = proposals.take_entries(Term(1));
        assert_eq!((first, requests(entries)), (0, vec![vec![0, 1], vec![2], vec![3]]));
    }

    #[test]
    fn an_applied_command_matches_its_slot_once_by_member_and_generation() {
        let mut proposals = with(10..12, 2);
        assert!(!proposals.is_awaited(ME, 2, 1), "the command is not sent yet");
        proposals.take_entries(Term(1));
        let awaited = [(ME, 2, 1), (ME, 1, 1), (MemberId(2), 2, 1), (ME, 2, 2)];
        let awaited =
            awaited.map(|(member, generation, request)| proposals.is_awaited(member, generation, request));
        assert_eq!(awaited, [true, false, false, false]);
        assert_eq!(proposals.applied(ME, 1, 0), None);
        assert_eq!(proposals.applied(MemberId(2), 2, 0), None);
        assert_eq!(proposals.applied(ME, 2, 1), Some(Slot(11)));
        assert!(!proposals.is_awaited(ME, 2, 1));
        assert_eq!(proposals.applied(ME, 2, 1), None);
        assert_eq!(proposals.applied(ME, 2, 0), Some(Slot(10)));
        assert_eq!(proposals.applied(ME, 2, 0), None);
        assert_eq!((proposals.pending_count, proposals.pending_bytes), (0, 0));
    }

    #[test]
    fn commands_of_an_earlier_term_are_sent_again_in_order() {
        let mut proposals = with(1..3, 1);
        proposals.take_entries(Term(1));
        proposals.push(NOW, Slot(3), put(1)).unwrap();
        proposals.take_entries(Term(3));
        proposals.push(NOW, Slot(4), put(1)).unwrap();
        proposals.term_started(Term(3));
        assert_eq!(proposals.applied(ME, 1, 0), None, "the old number is not used again");
        assert_eq!(proposals.applied(ME, 1, 2), Some(Slot(3)));
        let (first, _) = proposals.take_entries(Term(3));
        let answered: Vec<_> = (first..first + 3).map(|request| proposals.applied(ME, 1, request)).collect();
        assert_eq!(answered, [Some(Slot(1)), Some(Slot(2)), Some(Slot(4))]);
        assert_eq!((proposals.pending_count, proposals.pending_bytes), (0, 0));
    }

    #[test]
    fn repeated_commands_keep_their_request_numbers() {
        let mut proposals = with(0..3, 1);
        proposals.take_entries(Term(1));
        proposals.applied(ME, 1, 1);
        assert_eq!(requests(proposals.entries_in_flight(Term(1))), vec![vec![0, 2]]);
        assert!(proposals.entries_in_flight(Term(2)).is_empty());
    }

    #[test]
    fn a_refusal_is_ignored_for_a_command_that_was_sent_twice() {
        let mut proposals = with(0..1, 1);
        proposals.take_entries(Term(1));
        proposals.entries_in_flight(Term(1));
        proposals.refused(&[0]);
        assert!(!proposals.has_waiting());
        assert_eq!(proposals.rejected(&[0]), vec![]);
        proposals.term_started(Term(2));
        assert!(proposals.has_waiting(), "a new term requeues the command");
    }

    #[test]
    fn a_refused_command_is_requeued_and_a_rejected_command_fails() {
        let mut proposals = with(0..4, 1);
        proposals.take_entries(Term(1));
        proposals.refused(&[1, 2, 2, 99]);
        assert_eq!(proposals.rejected(&[3, 3]), vec![Slot(3)]);
        let (first, _) = proposals.take_entries(Term(1));
        assert_eq!(proposals.applied(ME, 1, first), Some(Slot(1)));
        assert_eq!(proposals.applied(ME, 1, first + 1), Some(Slot(2)));
        assert_eq!(proposals.applied(ME, 1, 0), Some(Slot(0)));
        assert_eq!(proposals.pending_count, 0);
    }

    #[test]
    fn a_dropped_proposal_returns_all_its_slots() {
        let mut proposals = with(1..2, 1);
        proposals.take_entries(Term(1));
        proposals.push(NOW, Slot(2), put(1)).unwrap();
        let (first, _) = proposals.take_entries(Term(1));
        assert_eq!(proposals.dropped_since(first), vec![Slot(2)]);
        proposals.push(NOW, Slot(3), put(1)).unwrap();
        let (again, _) = proposals.take_entries(Term(1));
        assert_eq!(again, first);
    }

    #[test]
    fn a_command_times_out_whether_it_waits_or_is_in_flight() {
        let mut proposals = with(1..3, 1);
        proposals.take_entries(Term(1));
        proposals.push(Instant64(10), Slot(3), put(1)).unwrap();
        assert_eq!(proposals.expire(Instant64(9), Duration::from_nanos(5)), vec![]);
        assert_eq!(proposals.expire(Instant64(10), Duration::from_nanos(5)), vec![Slot(1), Slot(2)]);
        assert_eq!(proposals.expire(Instant64(15), Duration::from_nanos(5)), vec![Slot(3)]);
        assert_eq!((proposals.pending_count, proposals.pending_bytes), (0, 0));
    }

    #[test]
    fn after_a_snapshot_all_commands_in_flight_are_dropped_and_numbers_continue() {
        let mut proposals = with(1..3, 1);
        proposals.take_entries(Term(1));
        assert_eq!(proposals.lost_track(), vec![Slot(1), Slot(2)]);
        proposals.push(NOW, Slot(3), put(1)).unwrap();
        assert_eq!(proposals.take_entries(Term(1)).0, 2);
    }

    #[test]
    fn a_full_queue_refuses_more() {
        let mut proposals = Proposals::new(ME, 1);
        proposals.push(NOW, Slot(1), put(limits::PENDING_BYTES_MAX)).unwrap();
        assert_eq!(proposals.push(NOW, Slot(2), put(1)), Err(Error::TooManyRequests));
    }
}
