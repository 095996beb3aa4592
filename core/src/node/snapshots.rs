//! Snapshots sent to followers and received from a leader.
//!
//! Sending: one copy of the engine serves every follower that needs a snapshot, until the copy is too old. It is
//! deleted after some time without a transfer.
//!
//! Receiving: one snapshot at a time. During the installation reads fail and raft is paused. Clients with a command
//! in flight get a timeout, because its outcome is unknown on this member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::integrity::StateVerdict;
use super::message::Message;
use super::upkeep::Upkeep;
use super::{Input, Node, Output, SnapshotId};
use crate::apply::meta::Applied;
use crate::error::{Error, Fatal};
use crate::mutant::mutant;
use crate::mvcc;
use crate::raft::{Arrival, SnapshotPoint};
use crate::types::{Instant64, MemberId, Term};

/// Time after which an unused engine copy is deleted.
const KEPT_FOR: Duration = Duration::from_secs(10);

const WARN_EVERY: Duration = Duration::from_secs(1);

struct ReceivedSnapshot {
    from: MemberId,
    message: Bytes,
    staged: SnapshotId,
    position: Applied,
}

/// Engine copies for followers, and the snapshot being received.
#[derive(Default)]
pub struct Snapshots {
    /// Whether this member reports damage, which a snapshot would pass on.
    pub has_damaged_rows: bool,
    last: u64,
    making: Option<SnapshotId>,
    /// Members to notify that no snapshot is available at the moment.
    refused: BTreeSet<MemberId>,
    offered: Option<SnapshotId>,
    /// Engine copies that exist.
    copies: BTreeSet<SnapshotId>,
    newest: u64,
    /// When receivers were last warned not to install the snapshot that they are receiving.
    warned_at: Option<Instant64>,
    /// Snapshots that their senders have withdrawn and that must not be installed. Maps each sender to the term and id
    /// of its newest withdrawn snapshot.
    void: BTreeMap<MemberId, (Term, u64)>,
    used_at: Instant64,
    /// Number of open transfers per receiver. A new transfer ends the previous one.
    sending: BTreeMap<MemberId, usize>,
    arrived: Option<ReceivedSnapshot>,
    installing: Option<ReceivedSnapshot>,
    /// Engine copies to delete.
    to_drop: Vec<SnapshotId>,
    /// Staged files to delete.
    to_discard: Vec<SnapshotId>,
    /// Revision and compacted revision after a snapshot was installed, for the watch hub.
    pub restored: Option<(i64, i64)>,
}

impl Node {
    /// Handles the inputs about snapshots.
    pub(super) fn snapshot_input(&mut self, input: Input) {
        match input {
            Input::SnapshotMade { id, position } => self.snapshot_made(id, &position),
            Input::SnapshotNotMade { id } => {
                if self.snapshots.making.take_if(|making| *making == id).is_some() {
                    self.refuse_requests();
                }
            }
            Input::SnapshotUnusable { id } => {
                if self.snapshots.offered.take_if(|offered| *offered == id).is_some() {
                    self.raft.withdraw_snapshot();
                    self.snapshots.to_drop.push(id);
                }
            }
            Input::SnapshotSent { to, ok, .. } => {
                self.snapshots.used_at = self.now;
                let open = self.snapshots.sending.remove(&to).unwrap_or(1) - 1;
                if open > 0 {
                    // Only the result of the last transfer counts.
                    self.snapshots.sending.insert(to, open);
                } else {
                    self.snapshot_sent(to, ok);
                }
            }
            Input::SnapshotArrived { from, message, staged, position } => {
                let arrived = ReceivedSnapshot { from, message, staged, position };
                if let Some(earlier) = self.snapshots.arrived.replace(arrived) {
                    self.snapshots.to_discard.push(earlier.staged);
                }
            }
            Input::SnapshotInstalled { staged } => {
                if self.snapshots.installing.as_ref().is_some_and(|installing| installing.staged == staged)
                    && let Err(fatal) = self.snapshot_installed()
                {
                    self.failed.get_or_insert(fatal);
                }
            }
            _ => unreachable!("the caller passes only snapshot inputs"),
        }
    }

    fn snapshot_made(&mut self, id: SnapshotId, position: &Applied) {
        if self.snapshots.making.take_if(|making| *making == id).is_none() {
            return;
        }
        self.snapshots.copies.insert(id);
        self.snapshots.newest = id.0;
        if !self.state_is_undisputed() {
            self.snapshots.to_drop.push(id);
            return;
        }
        if let Some(earlier) = self.snapshots.offered.replace(id) {
            self.snapshots.to_drop.push(earlier);
        }
        self.snapshots.used_at = self.now;
        let point = SnapshotPoint { index: position.index, term: position.term };
        self.raft.offer_snapshot(id.0, point, &position.conf_state);
    }

    /// Emits the outputs that make, send and delete snapshots, and processes a snapshot that has arrived.
    pub(super) fn plan_snapshots(&mut self, out: &mut Vec<Output>) {
        // Send no snapshot while hash mismatches or damage cast doubt on this member's state: corruption could
        // spread to a majority.
        let undisputed = self.state_is_undisputed();
        for (to, id, message) in std::mem::take(&mut self.ready.snapshots) {
            let id = SnapshotId(id);
            // Raft may still emit snapshot messages after this member has lost leadership, because they waited for a
            // log sync. The engine copy may have been deleted by then.
            let exists = self.snapshots.copies.contains(&id) || mutant!("a_dropped_snapshot_is_sent");
            if !undisputed || !exists {
                self.snapshot_sent(to, false);
                continue;
            }
            *self.snapshots.sending.entry(to).or_default() += 1;
            out.push(Output::SendSnapshot { to, id, message });
        }
        if !undisputed && let Some(id) = self.snapshots.offered.take() {
            self.raft.withdraw_snapshot();
            self.snapshots.to_drop.push(id);
        }
        if undisputed {
            self.snapshots.warned_at = None;
        } else {
            self.refuse_requests();
            self.warn();
        }
        for to in std::mem::take(&mut self.snapshots.refused) {
            let copies = if undisputed { 0 } else { self.snapshots.newest };
            let message = Message::NoSnapshot { term: self.raft.term(), copies }.encode();
            out.push(Output::Send { to, message });
            self.raft.send_entries(to);
        }
        if self.raft.take_snapshot_needed() && self.snapshots.making.is_none() && undisputed {
            self.snapshots.last += 1;
            let id = SnapshotId(self.snapshots.last);
            self.snapshots.making = Some(id);
            self.raft.set_making_snapshot(Some(self.machine.applied().index));
            out.push(Output::MakeSnapshot { id });
        } else if self.snapshots.making.is_none() {
            self.raft.set_making_snapshot(None);
        }
        let idle = self.snapshots.sending.is_empty() && self.now.since(self.snapshots.used_at) >= KEPT_FOR;
        if idle && let Some(id) = self.snapshots.offered.take() {
            self.raft.withdraw_snapshot();
            self.snapshots.to_drop.push(id);
        }
        for id in self.snapshots.to_drop.drain(..) {
            self.snapshots.copies.remove(&id);
            out.push(Output::DropSnapshot { id });
        }
        self.take_received(out);
        out.extend(self.snapshots.to_discard.drain(..).map(|staged| Output::DiscardSnapshot { staged }));
    }

    fn snapshot_sent(&mut self, to: MemberId, ok: bool) {
        self.raft.snapshot_sent(to, ok);
        if !ok && !mutant!("an_impossible_snapshot_is_requested") {
            self.snapshots.refused.insert(to);
        }
    }

    /// Warns members that are receiving a snapshot not to install it, because this member's state may be corrupt.
    /// Repeated once a second, since messages may be lost.
    fn warn(&mut self) {
        let warned_at = self.snapshots.warned_at;
        if warned_at.is_none_or(|at| self.now.since(at) >= WARN_EVERY) && !self.snapshots.sending.is_empty() {
            self.snapshots.warned_at = Some(self.now);
            self.snapshots.refused.extend(self.snapshots.sending.keys());
        }
    }

    /// Handles a peer's notice that it cannot provide a snapshot at the moment.
    pub(super) fn snapshot_refused(&mut self, from: MemberId, term: Term, copies: u64) {
        self.raft.snapshot_refused(from, term);
        if copies > 0 {
            // Messages may arrive out of order.
            let void = self.snapshots.void.entry(from).or_insert((term, copies));
            *void = (*void).max((term, copies));
        }
    }

    /// Rejects the pending snapshot requests. The requesting followers go back to accepting log entries, and retry
    /// later.
    fn refuse_requests(&mut self) {
        self.snapshots.refused.extend(self.raft.refuse_requests());
    }

    fn state_is_undisputed(&mut self) -> bool {
        let is_sound = self.verdict() == StateVerdict::Healthy && !self.snapshots.has_damaged_rows;
        is_sound || mutant!("a_disputed_state_is_sent_as_a_snapshot")
    }

    /// Passes a received snapshot to raft, unless another is being installed.
    fn take_received(&mut self, out: &mut Vec<Output>) {
        if self.raft.is_installing() {
            return;
        }
        let Some(arrived) = self.snapshots.arrived.take() else { return };
        // Raft relies on the message, so first check that it matches the files.
        let position = &arrived.position;
        let point = SnapshotPoint { index: position.index, term: position.term };
        let fits = position.cluster_id == self.config.cluster_id
            && self.raft.snapshot_matches(arrived.from, &arrived.message, point, &position.conf_state);
        let is_void = self
            .snapshots
            .void
            .get(&arrived.from)
            .is_some_and(|(term, copies)| self.raft.snapshot_is_of(&arrived.message, *term, *copies));
        if !fits || is_void || self.corruption.abstains() {
            self.raft.end_request();
            out.push(Output::DiscardSnapshot { staged: arrived.staged });
            return;
        }
        match self.raft.snapshot_arrived(arrived.from, &arrived.message) {
            Ok(Arrival::Accepted) => {
                self.snapshots.installing = Some(arrived);
                // Raft requests the installation in the next drain.
                self.status.changed = true;
            }
            Ok(Arrival::NoLeader) => self.snapshots.arrived = Some(arrived),
            Ok(Arrival::NotNeeded) | Err(_) => {
                // The leader considers the snapshot delivered and will not send another. Cancel the snapshot request,
                // or this member would keep rejecting log entries.
                self.raft.end_request();
                out.push(Output::DiscardSnapshot { staged: arrived.staged });
            }
        }
    }

    /// Starts the installation of a snapshot that raft has accepted.
    pub(super) fn install_snapshot(
        &mut self,
        point: SnapshotPoint,
        out: &mut Vec<Output>,
    ) -> Result<(), Fatal> {
        let Some(installing) = &self.snapshots.installing else {
            return Err(Fatal::Raft(format!("snapshot to install was never received; {point:?}")));
        };
        let position = &installing.position;
        if (position.index, position.term) != (point.index, point.term) {
            return Err(Fatal::Damaged(format!(
                "snapshot rows do not match the snapshot message; rows={}/{} message={}/{}",
                position.index, position.term, point.index, point.term
            )));
        }
        self.machine.store_mut().close();
        for slot in self.proposals.lost_track().into_iter().chain(self.membership.lost_track()) {
            self.replies.push((slot, Err(Error::Timeout)));
        }
        out.push(Output::InstallSnapshot { staged: installing.staged, index: point.index });
        Ok(())
    }

    fn snapshot_installed(&mut self) -> Result<(), Fatal> {
        let Some(installed) = self.snapshots.installing.take() else { return Ok(()) };
        self.machine.reload(mvcc::Options { value_cache_bytes: self.config.value_cache_bytes })?;
        let applied = self.machine.applied();
        if applied.index != installed.position.index {
            return Err(Fatal::Damaged(format!(
                "installed rows do not match the snapshot; applied={} expected={}",
                applied.index, installed.position.index
            )));
        }
        if !mutant!("a_member_knows_the_writes_in_a_snapshot") {
            self.repeats = super::Repeats::after(applied);
        }
        let revision = applied.revision;
        let compact_revision = applied.compact_revision;
        let applied = (applied.index, applied.chain_hash);
        self.upkeep = Upkeep::new(applied.0, revision);
        if !mutant!("hashes_outlive_a_snapshot") {
            self.integrity.replaced();
        }
        self.integrity.applied(applied.0, applied.1);
        self.repaired();
        self.cluster_changed();
        self.raft.installed(&mut self.ready);
        self.snapshots.restored = Some((revision, compact_revision));
        self.lessor.list.restart();
        self.holders_after_snapshot();
        Ok(())
    }
}
