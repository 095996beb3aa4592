//! The model of an SDK that gives its writes ids, and repeats them (`docs/decisions/0100-write-ids.md`).
//!
//! All attempts of a write are one operation in the history, so the checkers notice a second effect, and any effect of a
//! write that was reported as refused.

use folkmoot_checkers::history::{Outcome, Request};
use folkmoot_core::error::Error;
use folkmoot_core::write_id::{Position, WriteId};

use crate::mutants::{LATER_POSITION, REFUSAL_IS_DEFINITE, is_chosen};
use crate::network::HostIndex;
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC};
use crate::world::{CallResult, World, outcome};

/// Timeout of a write with all its attempts.
const WRITE_TIMEOUT: Nanos = 8 * SEC;

/// A write without a result yet.
struct OpenWrite {
    /// Index in the history.
    operation: usize,
    id: WriteId,
    member: HostIndex,
    until: Nanos,
    /// Whether an attempt has had no answer.
    is_in_doubt: bool,
}

/// The writes of one client.
pub struct Repeater {
    random: Random,
    client: u128,
    next_number: u64,
    position: Option<Position>,
    open: Option<OpenWrite>,
}

impl Repeater {
    pub fn new(random: Random, client: u64) -> Self {
        Self { random, client: client.into(), next_number: 0, position: None, open: None }
    }

    /// Sends the first attempt of a write. Returns the request if it needs no id, or can't get one.
    pub fn begin(
        &mut self,
        at: usize,
        member: HostIndex,
        request: Request,
        world: &mut World,
    ) -> Option<Request> {
        if self.position.is_none() || self.random.one_in(4) {
            self.position = world.position_of(member);
        }
        let is_write = matches!(request, Request::Put(_) | Request::Delete(_) | Request::Txn(_));
        let Some(position) = self.position.filter(|_| is_write) else { return Some(request) };

        let number = self.next_number;
        self.next_number += 1;
        // Other threads of the client may still wait for earlier writes.
        let oldest_open = number.saturating_sub(self.random.below(3));
        let id = WriteId { client: self.client, number, oldest_open, position, ..WriteId::default() };

        let operation = world.begin_operation(at, member, request);
        self.open =
            Some(OpenWrite { operation, id, member, until: world.now + WRITE_TIMEOUT, is_in_doubt: false });
        self.send(at, world);
        None
    }

    /// Sends the next attempt. Returns false if no write is open.
    pub fn repeat(&mut self, at: usize, world: &mut World) -> bool {
        let Some(write) = &mut self.open else { return false };
        write.member = world.choose_member(&mut self.random, None);
        if is_chosen(LATER_POSITION) {
            write.id.position = world.position_of(write.member).unwrap_or(write.id.position);
        }
        self.send(at, world);
        true
    }

    fn send(&mut self, at: usize, world: &mut World) {
        let Some(write) = &self.open else { return };
        let patience = self.random.spread(5 * MS, 2 * SEC);
        world.attempt(at, write.member, write.operation, write.id, patience);
    }

    /// Takes the result of a call. Returns the result for the caller, or `None` if another attempt follows.
    pub fn receive(&mut self, at: usize, result: CallResult, world: &mut World) -> Option<CallResult> {
        let Some(write) = &mut self.open else { return Some(result) };
        let is_from_log = matches!(result, CallResult::Ok(_) | CallResult::Rejected(_));
        let is_unanswered = !is_from_log && outcome(&result) == Outcome::Unknown;
        if matches!(result, CallResult::Error(Error::WriteUnknown)) {
            self.position = None;
        }

        if write.is_in_doubt {
            match result {
                CallResult::Error(Error::WriteUnknown) => world.met(Situation::RepeatUnknown),
                _ if is_from_log => world.met(Situation::RepeatAnswered),
                _ => {}
            }
        }
        write.is_in_doubt |= is_unanswered;

        let is_definite =
            is_from_log || !write.is_in_doubt || (!is_unanswered && is_chosen(REFUSAL_IS_DEFINITE));
        if !is_definite && world.now < write.until {
            world.wake_client(at, self.random.spread(MS, 2 * SEC));
            return None;
        }

        let result = if is_definite { result } else { CallResult::Lost };
        world.end_operation(write.operation, &result);
        self.open = None;
        Some(result)
    }
}
