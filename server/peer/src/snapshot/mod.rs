//! A snapshot's files at the sender and the receiver, its frames, and its progress. `transfer` runs the protocol.

pub(crate) mod offer;
pub(crate) mod progress;
pub(crate) mod source;
pub(crate) mod staging;

pub(crate) use progress::Transfers;
pub use progress::{SnapshotProgress, SpaceShortage};
pub(crate) use staging::{Staging, clear_stale, discard};

use tokio::sync::oneshot;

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
    pub(crate) fn is_worth_another_try(&self) -> bool {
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

/// A registered snapshot transfer.
pub(crate) struct Outgoing {
    pub serial: u64,
    pub cancel: oneshot::Sender<SnapshotError>,
}

impl Outgoing {
    /// Cancels the transfer.
    pub fn cancel(self, reason: SnapshotError) {
        // Fails if the transfer has already ended.
        let _ = self.cancel.send(reason);
    }
}
