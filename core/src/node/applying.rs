//! Applies committed entries: commands change the state, the changed rows go to the engine, and results go to the
//! waiting clients.
//!
//! Applying pauses between two entries while the engine or the watch hub is far behind. Consensus continues meanwhile,
//! but the member takes no new commands or entries.

use std::time::Duration;

use super::{Node, Output, Reply, StoreWrite};
use crate::apply::Effect;
use crate::error::{Error, Fatal};
use crate::limits;
use crate::mutant::mutant;
use crate::raft::{MembershipChange, Role};
use crate::types::Instant64;

/// Interval at which paused applying checks the backlog of the watch hub.
const WATCH_POLL: Duration = Duration::from_millis(2);

/// Flow control of applying.
#[derive(Default)]
pub struct Applying {
    /// Whether the last drain left committed entries.
    paused: bool,
    /// Size of the events that the watch hub has yet to process, as reported before this drain.
    watch_bytes: usize,
    /// Size of the events and of the previous values in replies that this drain has produced.
    output_bytes: usize,
}

impl Node {
    /// Reports the size of the [`Output::Events`] that the watch hub has yet to process. Call it before each drain.
    pub fn set_watch_backlog(&mut self, bytes: usize) {
        self.applying.watch_bytes = bytes;
    }

    /// Returns whether new commands and log entries must wait.
    pub(super) fn is_behind(&self) -> bool {
        self.applying.paused || self.upkeep.backlog_bytes() > self.config.unstored_bytes_max
    }

    /// Returns the time at which paused applying tries again. Progress of the engine needs no timer: it is an input.
    pub(super) fn resume_at(&self, now: Instant64) -> Option<Instant64> {
        (self.applying.paused && !self.waits_for_engine()).then(|| now.after(WATCH_POLL))
    }

    fn waits_for_engine(&self) -> bool {
        self.upkeep.backlog_bytes() > self.config.backlog_bytes_max
            && !mutant!("applying_does_not_wait_for_the_engine")
    }

    pub(super) fn apply(&mut self, out: &mut Vec<Output>) -> Result<(), Fatal> {
        // A snapshot includes the effects of the waiting entries, and Raft already has its members.
        if self.ready.install.is_some() {
            self.ready.committed.clear();
        }
        if self.corruption.has_placeholder {
            // The snapshot of the repair will include these entries.
            self.ready.committed.clear();
        }
        let mut committed = std::mem::take(&mut self.ready.committed).into_iter();
        let mut last = None;
        let mut emitted = false;
        self.applying.output_bytes = 0;
        while !self.waits_for_engine()
            && self.applying.watch_bytes + self.applying.output_bytes <= self.config.backlog_bytes_max
            && let Some(entry) = committed.next()
        {
            if self.machine.rows_bytes() == 0 {
                let entries = std::iter::once(&entry).chain(committed.as_slice());
                self.machine.reserve_rows(entries.map(|entry| entry.data.len()));
            }

            let index = *last.insert(entry.index);
            let awaited =
                |origin, generation, request| self.proposals.is_awaited(origin, generation, request);
            let mut effects = Vec::new();
            self.machine.apply(entry, &awaited, &mut effects)?;
            self.check_entry_format()?;
            self.integrity.applied(index, self.machine.applied().chain_hash);
            emitted = self.machine.rows_bytes() >= limits::APPLY_BYTES_BUDGET.min(self.config.piece_bytes);
            if emitted {
                self.emit_rows(out);
            }
            self.follow_effects(effects, out)?;
        }
        self.ready.committed = committed.collect();
        self.applying.paused = !self.ready.committed.is_empty();
        if let Some(last) = last {
            // The engine reports writes by their index, so each index gets one.
            if !emitted {
                self.emit_rows(out);
            }
            self.raft.applied(last);
        }
        Ok(())
    }

    fn emit_rows(&mut self, out: &mut Vec<Output>) {
        let applied = self.machine.applied();
        let index = applied.index;
        let revision = applied.revision;
        let batch = self.machine.take_rows();
        if mutant!("the_position_is_written_before_its_rows") {
            let mut position = crate::env::WriteBatch::new();
            self.machine.applied().write(&mut position);
            out.push(Output::Store(StoreWrite {
                index,
                revision: self.upkeep.stored_revision,
                batch: position.into(),
            }));
        }
        self.upkeep.stored_revision = revision;
        self.upkeep.handed_out(index, batch.size_bytes());
        out.push(Output::Store(StoreWrite { index, revision, batch }));
    }

    fn follow_effects(&mut self, effects: Vec<Effect>, out: &mut Vec<Output>) -> Result<(), Fatal> {
        for effect in effects {
            match effect {
                Effect::Reply { origin, generation, request, mut result, write } => {
                    if let Ok(Reply::Put(put)) = &result
                        && let Some(prev) = &put.prev_kv
                    {
                        self.applying.output_bytes += prev.value.len();
                    }
                    if let Some(write) = &write {
                        result = self.write_applied(write, result);
                    }
                    let own = origin == self.config.member_id && generation == self.config.generation;
                    let waits = self.proposals.applied(origin, generation, request);
                    let waits = waits.or_else(|| own.then(|| self.membership.finish(request)).flatten());
                    // If this member's state is corrupt, the others may have got a different result. Report a timeout,
                    // so that the client treats the outcome as unknown.
                    let outcome_known = !self.corruption.detected
                        || result.as_ref().is_ok_and(Reply::is_about_cluster)
                        || mutant!("a_corrupt_member_rejects_an_applied_write");
                    if let Some(slot) = waits {
                        self.replies.push((slot, if outcome_known { result } else { Err(Error::Timeout) }));
                    }
                }
                Effect::Skipped { request, command } => {
                    let waits =
                        self.proposals.applied(self.config.member_id, self.config.generation, request);
                    if let Some(slot) = waits {
                        let result = self.repeated_reply(&command)?;
                        self.replies.push((slot, result));
                    }
                }
                Effect::Events(batch) => {
                    self.applying.output_bytes += batch.size_bytes();
                    out.push(Output::Events(batch));
                }
                Effect::Compacted(revision) => out.push(Output::Compacted { revision }),
                Effect::LeaseGranted(id, caller) => {
                    self.granted_by(id, &caller);
                    if let Some(lease) = self.machine.leases().get(id) {
                        self.lessor.deadlines.granted(self.lease_time(), id, lease.granted_ttl);
                    }
                }
                Effect::LeaseCheckpointed(id) => {
                    self.follow_shortening(id);
                    self.checkpointed(id);
                }
                Effect::TokenRevoked(user) => self.lessor.holders.token_revoked(user),
                Effect::LeaseRevoked(id) => {
                    self.lessor.deadlines.revoked(id);
                    self.lessor.holders.lease_ended(id);
                    self.unpark_renewals(id);
                }
                Effect::AuthChanged => {
                    if !std::mem::replace(&mut self.auth_change_reported, true) {
                        out.push(Output::AuthChanged);
                    }
                }
                Effect::ClusterChanged => {
                    self.cluster_changed();
                    // Persist the commit index, so that this change is reapplied after a restart even if there is no
                    // leader. The member needs every peer's disk id (the random id of its data directory) to detect a
                    // peer whose data was wiped. Accepting such a peer could lose entries that it had acknowledged.
                    self.raft.log_commit_index();
                }
                Effect::AlarmOff(alarm) => self.alarm_cleared(alarm),
                Effect::MembershipChanged(change, expected) => {
                    self.raft.apply_membership(change, &expected)?;
                    if let MembershipChange::Remove(id) = change {
                        self.contacts.forget(id);
                        if id == self.config.member_id {
                            self.membership.removed = true;
                            out.push(Output::Removed);
                        }
                    }
                }
                Effect::TermStarted(term) => {
                    self.proposals.term_started(term);
                    self.membership.term_started(term);
                    self.finish_failover();
                    self.agree_on_entry_format();
                    // A corrupt leader must not start expiring leases, because its lease table may be wrong.
                    if self.raft.role() == Role::Leader
                        && self.raft.term() == term
                        && !self.corruption.detected
                    {
                        self.start_lease_clock();
                        self.lessor.deadlines.promote(
                            self.lease_time(),
                            term,
                            self.config.election_timeout(),
                        );
                    }
                }
            }
        }
        Ok(())
    }
}
