//! Inputs and outputs of a [`super::Node`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{HolderFilter, MemberSpace, Renewal, Reply, Status};
use crate::apply::meta::Applied;
use crate::auth::{Caller, Identity};
use crate::command::Command;
use crate::error::{Error, Fatal};
use crate::event::EventBatch;
use crate::mvcc::Rows;
use crate::types::{ClientId, LeaseId, LogIndex, MemberId};
use crate::wal::WalBatch;

/// Identifies a request that waits for a reply. The caller chooses it, and gets it back once in [`Output::Reply`],
/// possibly after the request was cancelled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Slot(pub u64);

/// One event for the member. Inputs given to [`super::Node::step`] are processed together in the next
/// [`super::Node::drain`].
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Send this at least once per tick interval, and at [`super::Node::next_wakeup`].
    Tick,
    /// A client's command to replicate. Answered after this member has applied it.
    Propose {
        /// Slot for the reply.
        slot: Slot,
        /// Command to append to the log.
        command: Command,
    },
    /// Start of a linearizable read. Answered with [`Reply::ReadIndex`] once this member has applied everything that
    /// was committed when the read arrived.
    ReadIndex {
        /// Slot for the reply.
        slot: Slot,
    },
    /// Keepalive of a lease.
    LeaseRenew {
        /// Slot for the reply.
        slot: Slot,
        /// Lease to renew.
        id: LeaseId,
        /// Caller, which must be permitted to write the keys attached to the lease.
        caller: Caller,
        /// If set, the keepalive fails with `LeaseNotFound` if anyone but this client granted the lease.
        owner: Option<ClientId>,
    },
    /// A client has closed a connection with bound leases without a goodbye, so it has probably died.
    ClientDisconnected {
        /// Each lease, with its last acknowledged keepalive on that connection.
        leases: Vec<(LeaseId, Renewal)>,
        /// Caller, which must be permitted to revoke a lease. Other leases are ignored.
        caller: Caller,
    },
    /// Query for the remaining time of a lease.
    LeaseTimeToLive {
        /// Slot for the reply.
        slot: Slot,
        /// Lease to look up.
        id: LeaseId,
        /// Whether to return the keys attached to the lease.
        keys: bool,
        /// Caller, which must be permitted to read these keys.
        caller: Caller,
    },
    /// Query for all leases in this member's state: a local read, not linearizable.
    LeaseList {
        /// Slot for the reply.
        slot: Slot,
        /// Caller, which must be permitted to read the keys attached to any lease.
        caller: Caller,
    },
    /// Query for a page of leases with their holders: a local read, which the sender must have authorized.
    HeldLeases {
        /// Slot for the reply.
        slot: Slot,
        /// Selects the leases.
        filter: HolderFilter,
        /// `next` of the previous page.
        after: Option<LeaseId>,
    },
    /// A client has logged in at this member. It keeps its leases if its earlier API token is revoked.
    LoggedIn {
        /// The user and the client.
        login: Identity,
    },
    /// Request to transfer leadership. Answered when the transfer has succeeded or failed.
    TransferLeader {
        /// Slot for the reply.
        slot: Slot,
        /// Voter that should become the leader.
        target: MemberId,
    },
    /// The log write with this number and all earlier ones are durable.
    WalDone {
        /// [`WalWrite::number`] of the last durable write.
        number: u64,
    },
    /// The engine has written all [`Output::Store`] batches up to this one. They are not durable yet.
    Stored {
        /// Log index of the batch.
        index: LogIndex,
        /// Revision of the batch.
        revision: i64,
    },
    /// The engine has made all rows up to this log index durable.
    Flushed {
        /// Last durable log index.
        index: LogIndex,
    },
    /// A message from another member.
    Peer {
        /// Sender, as authenticated by the transport.
        from: MemberId,
        /// Encoded message, from the sender's [`Output::Send`].
        message: Bytes,
    },
    /// A message to another member could not be sent.
    PeerUnreachable {
        /// Receiver of the message.
        peer: MemberId,
    },
    /// The connection to another member was lost. The member counts as unreachable until its next message. Without this
    /// input, it counts as unreachable after 2.5 seconds of silence.
    PeerLost {
        /// Member at the other end.
        peer: MemberId,
    },
    /// There is evidence that the process of another member has ended. If that member leads, an election starts without
    /// a timeout. False evidence is safe. A later message from the leader cancels it.
    PeerDown {
        /// Member whose process has ended.
        peer: MemberId,
    },
    /// Request to hand leadership to the best successor, because this member is about to stop. Answered when the
    /// transfer has ended, or at once if this member does not lead or has no successor.
    StepDown {
        /// Slot for the reply.
        slot: Slot,
    },
    /// This member's stored keys differ from those of a quorum, so its state is corrupt. The code that drives the node
    /// runs this comparison, because it requires reading the whole store.
    StoredKeysDiffer,
    /// This member's data is damaged, and a quorum is intact. It stops serving at once, and raises no alarm.
    Quarantine,
    /// Permits a corrupt member to replace its state with the leader's, or withdraws that permission.
    PermitRepair {
        /// Whether the repair may run now.
        is_permitted: bool,
    },
    /// This member has begun or ceased to report damage in its rows. A damaged member sends no snapshots.
    DamageReported {
        /// Whether it reports damage now.
        is_damaged: bool,
    },
    /// Sends and compares the state hashes now, in addition to the comparison of every second.
    CompareStates,
    /// This member's space, at the start and after each change.
    Space(MemberSpace),
    /// An operator finalizes an upgrade. If this member leads, and all members report its newest entry format within
    /// [`super::FINALIZE_WITHIN`], the cluster switches to it. The status shows the result.
    Finalize,
    /// A member has disconnected, and may return with another release. This ends a request to finalize, and the
    /// permission that comes with a bootstrap.
    CancelFinalize,
    /// The engine copy (snapshot) requested by [`Output::MakeSnapshot`] is ready.
    SnapshotMade {
        /// Number from the request.
        id: SnapshotId,
        /// Applied position stored in the copy.
        position: Applied,
    },
    /// The engine copy could not be made. The next follower that needs a snapshot causes a new request.
    SnapshotNotMade {
        /// Number from the request.
        id: SnapshotId,
    },
    /// A receiver cannot read the format of a snapshot, so the next transfer needs a new one.
    SnapshotUnusable {
        /// Id of the snapshot.
        id: SnapshotId,
    },
    /// A transfer started by [`Output::SendSnapshot`] has ended. Report every transfer, even a failed one, because the
    /// leader sends that follower no log entries until it gets the report.
    SnapshotSent {
        /// Receiver of the snapshot.
        to: MemberId,
        /// Number of the engine copy.
        id: SnapshotId,
        /// Whether the receiver has the whole snapshot.
        ok: bool,
    },
    /// A snapshot from another member has arrived complete and verified. Its files are staged beside the engine.
    SnapshotArrived {
        /// Sender of the snapshot.
        from: MemberId,
        /// Raft message that came with the files.
        message: Bytes,
        /// Local id of the staged files.
        staged: SnapshotId,
        /// Applied position stored in the files.
        position: Applied,
    },
    /// [`Output::InstallSnapshot`] was carried out: the engine of this node durably holds the snapshot's rows.
    SnapshotInstalled {
        /// Id of the staged files that were installed.
        staged: SnapshotId,
    },
}

/// Identifies a snapshot on one member. The sender assigns ids to the engine copies it makes, and the receiver
/// independently assigns ids to the files it stages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotId(pub u64);

/// One action for the caller. Actions must be carried out in the order given.
#[derive(Debug)]
pub enum Output {
    /// Append to the log; report with [`Input::WalDone`].
    Wal(WalWrite),
    /// Write rows to the engine, in order, in the background; report with [`Input::Stored`].
    Store(StoreWrite),
    /// Make everything up to the last [`Output::Store`] durable; report with [`Input::Flushed`] and the log index of
    /// that write.
    Flush,
    /// Delete log entries that are no longer needed.
    PurgeLog {
        /// Last entry that may be deleted.
        up_to: LogIndex,
    },
    /// Reply to a request.
    Reply {
        /// Slot of the request.
        slot: Slot,
        /// Result of the request.
        result: Result<Reply, Error>,
    },
    /// Applied changes for the watch hub: one batch per revision, in order.
    Events(Arc<EventBatch>),
    /// The compacted revision advanced, so notify the watch hub. Once the [`Output::Store`] that records the new
    /// revision has been written, delete the superseded versions below it.
    Compacted {
        /// The new compacted revision.
        revision: i64,
    },
    /// Send a message to another member. The message may be lost.
    Send {
        /// Receiver of the message.
        to: MemberId,
        /// Encoded message.
        message: Bytes,
    },
    /// Copy the engine as it is after the last [`Output::Store`], to send the copy to other members; report with
    /// [`Input::SnapshotMade`] or [`Input::SnapshotNotMade`].
    MakeSnapshot {
        /// Number for the copy.
        id: SnapshotId,
    },
    /// Send an engine copy to another member; report with [`Input::SnapshotSent`].
    SendSnapshot {
        /// Receiver of the snapshot.
        to: MemberId,
        /// Number of the copy.
        id: SnapshotId,
        /// Raft message to send along; the receiver needs it for [`Input::SnapshotArrived`].
        message: Bytes,
    },
    /// Delete an engine copy once its open transfers have ended.
    DropSnapshot {
        /// Number of the copy.
        id: SnapshotId,
    },
    /// Replace the engine's rows with the staged ones, atomically and durably. First mark the staged rows with
    /// [`super::mark_installed`]. An earlier [`Output::Store`] must never be written after the replacement. Report with
    /// [`Input::SnapshotInstalled`]. Reads on this member fail until then.
    InstallSnapshot {
        /// Number of the staged files.
        staged: SnapshotId,
        /// Log index of the snapshot.
        index: LogIndex,
    },
    /// Delete staged files that are not going to be installed.
    DiscardSnapshot {
        /// Number of the staged files.
        staged: SnapshotId,
    },
    /// A snapshot replaced the keys: the watch hub continues from its revision.
    Restored {
        /// New revision.
        revision: i64,
        /// New compacted revision.
        compact_revision: i64,
    },
    /// This member was removed from the cluster. It takes no further part in consensus and should stop soon.
    Removed,
    /// Users, roles or permissions changed, and [`super::Node::auth`] already publishes the new ones. Emitted at most
    /// once per drain, before the events of later entries. Watches must check their permissions again. Also emitted
    /// when a login is revoked.
    AuthChanged,
    /// The member's published status changed. If a drain emits several, the last one counts.
    Status(Status),
    /// The member cannot continue: stop serving at once and write nothing more.
    Fatal(Fatal),
}

/// One write to the log.
#[derive(Debug)]
pub struct WalWrite {
    /// Sequence number, increasing by one. Once a write is durable, so are all earlier ones.
    pub number: u64,
    /// Records to append.
    pub batch: WalBatch,
    /// Whether to sync the write at once. A write that only updates the commit index does not need an immediate sync.
    pub sync: bool,
}

/// One write to the engine: all changes of a run of log entries, with the new applied position.
#[derive(Debug)]
pub struct StoreWrite {
    /// Last log entry included.
    pub index: LogIndex,
    /// Revision of the store after that entry.
    pub revision: i64,
    /// Rows to write.
    pub batch: Rows,
}

/// A voter that did not count towards the quorum when a membership change was rejected as `Unhealthy`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Uncounted {
    /// Id of the voter.
    pub member: MemberId,
    /// True if the voter reconnected less than 5 seconds ago; false if it is unreachable.
    pub is_back: bool,
    /// If `is_back`, the time since the voter reconnected. Otherwise, the time since its last response, or since this
    /// leader's election if it has never responded.
    pub time: Duration,
}
