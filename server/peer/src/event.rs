//! Events of the transport, and the types that its caller passes in.

use std::path::PathBuf;

use bytes::Bytes;
use folkmoot_core::types::MemberId;

use crate::handshake::Refusal;
use crate::snapshot::SnapshotError;

/// A snapshot to send.
#[derive(Clone, Debug)]
pub struct SnapshotToSend {
    /// The caller's number for the snapshot, repeated in [`Event::SnapshotSent`].
    pub id: u64,
    /// Opaque message that is delivered together with the files.
    pub message: Bytes,
    /// Directory whose files are sent. It must not change before [`Event::SnapshotSent`].
    pub dir: PathBuf,
    /// Rate limit; `None` sends as fast as possible.
    pub rate_bytes_per_second: Option<u64>,
}

/// An event, passed to the callback given to [`PeerHandle::start`](crate::PeerHandle::start).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A message from a member arrived. Messages of one connection are delivered in order, each once.
    Message {
        /// The sender.
        from: MemberId,
        /// The message.
        bytes: Bytes,
    },
    /// Messages to a peer were dropped, or may have been lost with a connection.
    Unreachable {
        /// The peer.
        peer: MemberId,
    },
    /// A connection to a peer was established: messages to it are sent from now on.
    Connected {
        /// The peer.
        peer: MemberId,
        /// Generation of the peer: a counter that increases each time its process starts.
        generation: u64,
        /// Id of the peer's disk.
        disk_id: u64,
    },
    /// The connection to a peer ended: messages to it are dropped until the next [`Event::Connected`].
    Disconnected {
        /// The peer.
        peer: MemberId,
    },
    /// The process of a peer has probably ended: both of its connections have closed, and a new one was refused, was
    /// reset, or reached a later process. Follows the last message of that process. A firewall or a proxy can cause
    /// this event for a peer that still runs.
    Down {
        /// The peer.
        peer: MemberId,
    },
    /// A member of this cluster refused the connection because this member was removed. Reported once for each
    /// refusing member.
    Removed {
        /// The refusing member.
        by: MemberId,
    },
    /// A peer refused the connection, or this member refused the peer that answered. Not reported again while the
    /// reason stays the same.
    Refused {
        /// The peer.
        by: MemberId,
        /// The reason.
        refusal: Refusal,
    },
    /// This member refused a server that has the right cluster id but is neither a current nor a removed member. It may
    /// have been added while this member was offline. Reported for every attempt.
    UnknownMember {
        /// Member id that the refused server sent.
        member: MemberId,
    },
    /// A snapshot arrived, complete and durable. The callback takes ownership of the directory: the transport never
    /// removes it, not even at a restart. The callback runs on a thread that may block, and the sender waits for its
    /// result, so that the callback can check the files first.
    SnapshotArrived {
        /// The sender.
        from: MemberId,
        /// The sender's number for the snapshot.
        id: u64,
        /// The opaque message that was sent with the files.
        message: Bytes,
        /// Directory that contains the files.
        dir: PathBuf,
        /// Total size of the files.
        bytes: u64,
    },
    /// A snapshot was accepted by its receiver, or the transfer was abandoned. Reported exactly once for each snapshot.
    SnapshotSent {
        /// The receiver.
        to: MemberId,
        /// The caller's number for the snapshot, from [`SnapshotToSend::id`].
        id: u64,
        /// Success if the receiver accepted the snapshot.
        outcome: Result<(), SnapshotError>,
    },
}

/// Result of the event callback.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Flow {
    /// Continue reading.
    Continue,
    /// For [`Event::Message`]: pause reading from this peer for [`PeerConfig::pause`](crate::PeerConfig::pause). The
    /// message is not delivered again.
    Pause,
    /// For [`Event::SnapshotArrived`]: the files are unusable, and the callback has removed them. The string is the
    /// reason, which is passed on to the sender.
    Refuse(String),
}
