//! The Raft side of snapshots. To `raft`, a snapshot is just a log position and a configuration. The data is a copy of
//! the storage engine, which is transferred separately as files and referred to here only by its id.
//!
//! Sending: when `raft` needs a snapshot, the caller copies the engine and offers the copy. `raft` then emits a
//! snapshot message for each follower that needs one, and the message is sent together with the files. The follower
//! receives nothing else until the caller has reported the result of the transfer.
//!
//! Installing: `raft` receives the message only after the files have arrived and were verified. If `raft` accepts the
//! snapshot, consensus pauses until the engine's rows are replaced. Only then is the log reset to start after the
//! snapshot. A crash at any point therefore leaves either the old or the new state.

use raft::eraftpb::{self, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::driver::{ConfState, RaftDriver, Ready, Unpersisted};
use super::ingress::{self, Refused};
use super::status::Role;
use crate::mutant::mutant;
use crate::types::{LogIndex, MemberId, Term};
use crate::wal::{BatchBuilder, LogPoint};

/// The last entry that a snapshot includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotPoint {
    /// Index of the entry.
    pub index: LogIndex,
    /// Term of the entry.
    pub term: Term,
}

impl SnapshotPoint {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self { index: LogIndex(metadata.index), term: Term(metadata.term) }
    }

    pub(super) fn log_point(self) -> LogPoint {
        LogPoint { index: self.index, term: self.term }
    }
}

/// A snapshot that is being installed. Until the log has been durably reset to the snapshot's position, `raft` must
/// neither tick nor receive messages, because it would look for entries that no longer exist.
pub(super) struct Installing {
    pub point: SnapshotPoint,
    /// The log reset, held back until the snapshot's rows are installed; `None` once it has been issued.
    pub held: Option<(Unpersisted, BatchBuilder)>,
}

/// Result of offering a received snapshot to `raft`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Arrival {
    /// Accepted. [`Ready::install`] is set once it must be installed.
    Accepted,
    /// Not needed: this member leads, already has the entries, or is not part of the snapshot's configuration.
    NotNeeded,
    /// The sender no longer leads, and no other leader is known. Offer the snapshot again later.
    NoLeader,
}

fn to_raft(conf_state: &ConfState) -> eraftpb::ConfState {
    eraftpb::ConfState {
        voters: conf_state.voters.iter().map(|id| id.0).collect(),
        learners: conf_state.learners.iter().map(|id| id.0).collect(),
        ..eraftpb::ConfState::default()
    }
}

/// Returns the id of the engine copy that a snapshot refers to. The id is local to the member that made the copy.
pub(super) fn snapshot_id(snapshot: &Snapshot) -> u64 {
    snapshot.get_data().try_into().map_or(0, u64::from_le_bytes)
}

impl RaftDriver {
    /// Returns whether a follower needs a snapshot and no suitable one is available; clears that flag.
    pub fn take_snapshot_needed(&mut self) -> bool {
        self.raw.store().take_snapshot_request()
    }

    /// Retains the entries after `index` while a snapshot is being made, which may take minutes. Pass `None` to stop
    /// retaining them.
    pub fn set_making_snapshot(&mut self, index: Option<LogIndex>) {
        self.making_from = index.map(|index| index.0);
    }

    /// Makes an engine copy that includes everything up to `point` available as a snapshot.
    pub fn offer_snapshot(&mut self, id: u64, point: SnapshotPoint, conf_state: &ConfState) {
        let mut snapshot = Snapshot { data: id.to_le_bytes().to_vec().into(), ..Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = point.index.0;
        metadata.term = point.term.0;
        *metadata.mut_conf_state() = to_raft(conf_state);
        self.kept_from = Some(point.index.0);
        self.raw.mut_store().offer(Some(snapshot));
    }

    /// Withdraws the offered snapshot, and stops retaining the log entries that follow it.
    pub fn withdraw_snapshot(&mut self) {
        self.kept_from = None;
        self.raw.mut_store().offer(None);
    }

    /// Reports that the transfer of a snapshot succeeded or failed.
    pub fn snapshot_sent(&mut self, to: MemberId, ok: bool) {
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to.0, status);
    }

    /// Returns whether a snapshot message is valid and refers to exactly this position and configuration.
    pub fn snapshot_matches(
        &self,
        from: MemberId,
        bytes: &[u8],
        point: SnapshotPoint,
        conf_state: &ConfState,
    ) -> bool {
        let checked = ingress::check(bytes, from, self.config.id, self.last_index().0);
        let Ok(message) = checked else { return false };
        let snapshot = message.get_snapshot();
        message.msg_type == MessageType::MsgSnapshot
            && SnapshotPoint::of(snapshot) == point
            && *snapshot.get_metadata().get_conf_state() == to_raft(conf_state)
    }

    /// Returns whether a snapshot message was sent in `term` or earlier and refers to an engine copy whose number is at
    /// most `copies`.
    pub fn snapshot_is_of(&self, bytes: &[u8], term: Term, copies: u64) -> bool {
        ingress::decode(bytes)
            .is_ok_and(|message| message.term <= term.0 && snapshot_id(message.get_snapshot()) <= copies)
    }

    /// Passes a snapshot message to `raft` after its files have arrived.
    ///
    /// A snapshot contains only committed entries, so it is valid whichever member leads now. If its sender lost
    /// leadership during the transfer, the message is treated as if the current leader had sent it.
    pub fn snapshot_arrived(&mut self, from: MemberId, bytes: &[u8]) -> Result<Arrival, Refused> {
        let mut message = ingress::check(bytes, from, self.config.id, self.last_index().0)?;
        if message.msg_type != MessageType::MsgSnapshot {
            return Err(Refused::UnknownKind);
        }
        if self.role() == Role::Leader {
            return Ok(Arrival::NotNeeded);
        }
        let term = self.raw.raft.term;
        if message.term < term {
            match self.leader() {
                Some(leader) => {
                    message.term = term;
                    message.from = leader.0;
                }
                None => return Ok(Arrival::NoLeader),
            }
        }
        let point = SnapshotPoint::of(message.get_snapshot());
        // If this member requested the snapshot to repair its rows, `raft` accepts it whatever the log contains. But
        // this could be an older snapshot that was already in transit, so check that it covers every entry that this
        // member has acknowledged.
        let repairs = self.raw.raft.pending_request_snapshot != 0;
        if repairs && point.index < self.last_index() {
            return Ok(Arrival::NotNeeded);
        }
        self.step(message);
        let accepted = self.raw.snap().is_some_and(|snapshot| SnapshotPoint::of(snapshot) == point);
        Ok(if accepted { Arrival::Accepted } else { Arrival::NotNeeded })
    }

    /// Reports that the snapshot's rows are in place and durable. The log is now reset to start after them.
    pub fn installed(&mut self, out: &mut Ready) {
        if let Some((write, batch)) = self.installing.as_mut().and_then(|installing| installing.held.take()) {
            self.write(write, batch, true, out);
        }
    }

    /// Resumes consensus after a snapshot install, once the log reset is durable. Called when no log write is pending.
    pub(super) fn finish_installing(&mut self) {
        if let Some(installing) = self.installing.take_if(|installing| installing.held.is_none()) {
            self.raw.advance_apply_to(installing.point.index.0);
        }
    }

    /// Returns whether a snapshot is being installed.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Requests a snapshot from the leader to replace this member's corrupt state, even if its log is up to date.
    /// Returns whether a new request was sent.
    ///
    /// While the request is pending, `raft` rejects new entries, because they would put the log ahead of the snapshot.
    /// To avoid deadlock, the request is cancelled when the leader refuses it or the term ends. A new leader may need
    /// this member's acknowledgement to commit entries, and cannot snapshot them until they are committed.
    pub fn request_snapshot(&mut self) -> bool {
        self.raw.raft.request_snapshot().is_ok()
    }

    /// Cancels a snapshot request when a message has a later term. `raft` would otherwise repeat the request to the
    /// next leader.
    pub(super) fn end_requests_of_earlier_terms(&mut self, term: u64) {
        let raft = &mut self.raw.raft;
        if term > raft.term && !mutant!("an_impossible_snapshot_is_requested") {
            raft.pending_request_snapshot = 0;
        }
    }

    /// Cancels a snapshot request that the leader of the current term has refused.
    pub fn snapshot_refused(&mut self, from: MemberId, term: Term) {
        if (self.leader(), self.term()) == (Some(from), term) {
            self.end_request();
        }
    }

    /// Cancels a snapshot request, so that this member accepts entries again.
    pub fn end_request(&mut self) {
        self.raw.raft.pending_request_snapshot = 0;
    }

    /// Resumes replication to a member whose snapshot request was refused. The missing entries are sent immediately,
    /// because the member may repeat its request at the next heartbeat. Has no effect if those entries are no longer
    /// in memory.
    pub fn send_entries(&mut self, to: MemberId) {
        let start = self.raw.store().start();
        let raft = &mut self.raw.raft;
        let leads = raft.state == StateRole::Leader;
        let Some(progress) = raft.mut_prs().get_mut(to.0).filter(|_| leads) else { return };
        if progress.state != ProgressState::Snapshot && progress.next_idx > start {
            progress.resume();
            raft.send_append(to.0);
        }
    }

    /// Clears all open snapshot requests and returns the members that sent them, which must be notified. Called on a
    /// leader that cannot make a snapshot now. While a request stays open, the leader sends that member no entries, and
    /// the member accepts none.
    pub fn refuse_requests(&mut self) -> Vec<MemberId> {
        if self.role() != Role::Leader || mutant!("an_impossible_snapshot_is_requested") {
            return Vec::new();
        }
        let requesting = |(id, progress): (&u64, &mut raft::Progress)| {
            let requests_snapshot =
                progress.pending_request_snapshot != 0 && progress.state != ProgressState::Snapshot;
            requests_snapshot.then(|| {
                progress.pending_request_snapshot = 0;
                MemberId(*id)
            })
        };
        self.raw.raft.mut_prs().iter_mut().filter_map(requesting).collect()
    }

    /// Rewrites a snapshot request as an append acknowledgement if the requested index is not committed yet. Returns
    /// true if the message must be dropped instead. Called on the leader, for messages from its own term.
    ///
    /// This avoids a deadlock. The leader cannot make the snapshot until the entries are committed, and committing them
    /// may need this member's acknowledgement, but `raft` would just record the request and wait for the snapshot. The
    /// rewrite is safe because the sender has durably logged everything up to the requested index. It repeats its
    /// request later.
    pub(super) fn read_request_as_response(&self, message: &mut eraftpb::Message) -> bool {
        let requests_snapshot = message.msg_type == MessageType::MsgAppendResponse
            && message.request_snapshot > self.committed().0;
        if !requests_snapshot || mutant!("an_impossible_snapshot_is_requested") {
            return false;
        }
        // The request counts as an acknowledgement only if this leader created the sender's last entry. All earlier
        // entries then match, too.
        let holds = message.reject
            && message.reject_hint == message.request_snapshot
            && message.log_term == message.term;
        message.index = message.request_snapshot;
        message.reject = false;
        message.reject_hint = 0;
        message.log_term = 0;
        message.request_snapshot = 0;
        !holds
    }
}
