//! Applies a write with an id at most once, and answers its repeats. The rules are in
//! `docs/decisions/0100-write-ids.md`.
//!
//! The leader marks each attempt that may not be the first as skipped. It stays in the log, so the member that has
//! accepted it answers only after it has applied every earlier attempt.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::write_table::WriteTable;
use super::{Node, Reply};
use crate::apply::AppliedWrite;
use crate::apply::meta::Applied;
use crate::command::{Command, Entry, EntryBuilder};
use crate::error::{Error, Fatal};
use crate::mutant::mutant;
use crate::write_id::{Position, WriteId};

/// The writes with ids that this member knows of.
#[derive(Default)]
pub struct Repeats {
    table: WriteTable,
    /// Client and number of the writes that this member has appended in the current term, and not applied yet.
    appended: BTreeSet<(u128, u64)>,
    /// Whether commands wait until this leader can tell which writes are new.
    pub is_holding: bool,
}

impl Repeats {
    /// Knows of no write up to `applied`.
    pub fn after(applied: &Applied) -> Self {
        let position = Position { index: applied.index, revision: applied.revision };
        Self { table: WriteTable::after(position), ..Self::default() }
    }

    /// The next leader may overwrite the entries of this term.
    pub fn term_ended(&mut self) {
        self.appended.clear();
    }
}

impl Node {
    /// Returns whether this leader has applied the entries of all earlier terms.
    pub(super) fn knows_earlier_writes(&self) -> bool {
        self.machine.applied().term == self.raft.term() || mutant!("a_new_leader_judges_ids_at_once")
    }

    /// Like [`Self::append`], for entries in which commands may have ids. Requires [`Self::knows_earlier_writes`].
    pub(super) fn append_with_ids(&mut self, payloads: Vec<Vec<u8>>) -> bool {
        let mut new_writes = Vec::new();
        let payloads =
            payloads.into_iter().map(|payload| self.mark_repeats(payload, &mut new_writes)).collect();
        let is_appended = self.append(payloads);
        if !is_appended {
            new_writes.iter().for_each(|write| _ = self.repeats.appended.remove(write));
        }
        is_appended
    }

    /// Marks the commands of an entry that are to be skipped, and adds the other writes to `new_writes`.
    fn mark_repeats(&mut self, payload: Vec<u8>, new_writes: &mut Vec<(u128, u64)>) -> Vec<u8> {
        let payload = Bytes::from(payload);
        let mut entry = Entry::decode(payload.clone()).expect("was built here, or decoded when it arrived");

        let mut has_repeats = false;
        for id in entry.commands.iter_mut().filter_map(|(_, command)| command.id.as_mut()) {
            if self.may_apply(id) {
                self.repeats.appended.insert((id.client, id.number));
                new_writes.push((id.client, id.number));
            } else {
                id.is_skipped = true;
                has_repeats = true;
            }
        }

        if has_repeats {
            let mut marked = EntryBuilder::new(entry.origin, entry.generation);
            entry.commands.iter().for_each(|(request, command)| marked.push(*request, command));
            return marked.finish();
        }
        // Without the slices of its commands, the payload is converted back without a copy.
        drop(entry);
        payload.into()
    }

    fn may_apply(&self, id: &WriteId) -> bool {
        let Repeats { table, appended, .. } = &self.repeats;
        // An attempt at or before its position would be missed once the table has forgotten it.
        let is_ahead = id.position.index > self.raft.last_index() && !mutant!("a_position_may_be_ahead");
        let is_in_log =
            appended.contains(&(id.client, id.number)) && !mutant!("an_unapplied_write_counts_as_new");
        !is_ahead && !is_in_log && table.is_new(id) && table.has_room_for(id)
    }

    /// Remembers the result of an applied write, and returns the reply for its client.
    pub(super) fn write_applied(
        &mut self,
        write: &AppliedWrite,
        result: Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        self.repeats.appended.remove(&(write.id.client, write.id.number));
        // The write had no effect, and its member proposes it again with a larger allowance.
        let exceeds_allowance = write.has_limited_allowance && result == Err(Error::ResponseTooLarge);
        if exceeds_allowance && !mutant!("an_exceeded_allowance_is_an_outcome") {
            return result;
        }

        self.repeats.table.record(&write.id, write.kind, &result, self.machine.applied().index, self.now);
        Ok(result.unwrap_or_else(Reply::Rejected))
    }

    /// Returns the reply to a skipped command: the outcome of its first attempt, if its caller may still read that.
    pub(super) fn repeated_reply(&self, command: &Command) -> Result<Result<Reply, Error>, Fatal> {
        let outcome = command.id.as_ref().and_then(|id| self.repeats.table.outcome(id));
        let Some(outcome) = outcome.filter(|outcome| outcome.kind == command.kind) else {
            return Ok(Err(Error::WriteUnknown));
        };
        Ok(match &outcome.result {
            Ok(reply) if mutant!("a_repeat_needs_no_permission") => Ok(reply.clone()),
            Ok(reply) => self.machine.permits_write(command)?.map(|()| reply.clone()),
            Err(error) => Ok(Reply::Rejected(*error)),
        })
    }

    /// Forgets the writes of idle clients. Called once a second.
    pub(super) fn forget_idle_writers(&mut self) {
        self.repeats.table.forget_idle(self.now, self.config.writes_kept_for);
    }
}
