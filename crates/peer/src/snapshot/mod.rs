//! Snapshots: directories of files, sent on connections of their own.
//!
//! ```text
//! sender                              receiver
//! Offer    message, names, sizes ──►  checks names, limits, free space
//!                                ◄──  Resume   durable bytes of each file
//! Chunk    a piece of a file     ──►  appends it
//! FileEnd  checksum of the file  ──►  syncs the file, reads it back and compares
//! Done     checksum of all       ──►  compares, syncs the directories, passes them to the event
//!                                     callback, which checks the content of the files
//!                                ◄──  Accepted, or at any time Refused with the reason
//! ```
//!
//! Each frame has a crc32c checksum; each file and the whole snapshot have a 128-bit xxh3 hash. After a lost connection
//! the sender reconnects and resumes from the last byte that the receiver has synced. The receiver keeps at most one
//! partial snapshot per sender, and discards it if that sender offers a different one. Only regular files are sent:
//! empty directories and permissions are not.
//!
//! Invariants:
//! - A snapshot is passed to the callback at most once for each `send`: complete, verified and synced.
//! - The receiver reports only synced bytes as received.
//! - File names cannot point outside the staging directory.
//! - Each `send` emits exactly one `SnapshotSent` event, even if the transport stops meanwhile. It reports success only
//!   if the
//!   receiver's callback accepted the files.

mod offer;
mod pace;
mod progress;
mod receive;
mod send;
mod source;
mod staging;

pub(crate) use progress::Transfers;
pub use progress::{SnapshotProgress, SpaceShortage};
pub(crate) use receive::receive;
pub(crate) use send::{Outgoing, send};
pub(crate) use staging::{Staging, clear_stale, discard};

use crate::handshake::Refusal;

/// Size of the pieces in which files are sent.
const CHUNK_BYTES: usize = 256 * 1024;

/// Why a snapshot was not delivered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The receiver is not, or no longer, a member.
    #[error("receiver is not a member")]
    UnknownMember,
    /// The receiver refused the snapshot.
    #[error("receiver refused the snapshot: {0}")]
    Refused(Refusal),
    /// The files cannot be read.
    #[error("cannot read the snapshot, check the disk: {0}")]
    Files(String),
    /// The offer alone is larger than a frame.
    #[error("snapshot has too many files or too large a message: offer_bytes={bytes} max={bytes_max}")]
    TooLarge {
        /// Size of the offer.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The receiver could not be reached, or the connection was lost too often.
    #[error("snapshot was not delivered: {0}")]
    Undelivered(String),
    /// A newer snapshot to the same member replaced this one.
    #[error("replaced by a newer snapshot")]
    Superseded,
    /// The transport was stopped.
    #[error("peer transport was stopped")]
    Stopped,
}

impl SnapshotError {
    /// Returns whether another attempt with the same snapshot may succeed.
    fn is_worth_another_try(&self) -> bool {
        match self {
            Self::Undelivered(_) => true,
            Self::Refused(refusal) => !matches!(
                refusal,
                Refusal::Removed { .. }
                    | Refusal::DiskReplaced { .. }
                    | Refusal::NoSpace { .. }
                    | Refusal::TooLarge { .. }
                    | Refusal::WriteFailed(_)
                    | Refusal::BadSnapshot(_)
            ),
            _ => false,
        }
    }
}
