//! Scheduled backups, and restores to a point in time; see `docs/decisions/0040-backups.md`.
//!
//! The leader (`schedule`) writes full backups and change files (`capture`). Both are archives in an `envelope`, at a
//! `destination`. Their names are the only `catalogue`, from which a `restore` is planned.
//!
//! Invariants:
//! - An object appears under its name only when it is complete.
//! - A change file is applied only to the state from which it was taken.
//! - A member deletes only in its own history, only after it has read a new full backup back, and never an object that
//!   the newest state needs.
//! - No view of the engine stays open while the destination is waited for.
//! - A backup delays no request, and a shutdown by at most 5 s.

mod capture;
mod catalogue;
mod destination;
mod envelope;
#[cfg(feature = "s3")]
mod http;
mod loader;
mod local_files;
mod origin;
mod provenance;
mod replay;
mod restore;
mod revisions;
#[cfg(feature = "s3")]
mod s3;
mod schedule;
mod standby;
#[cfg(test)]
mod tests;
mod threads;

pub(crate) use capture::{begin_history, marks, unchecked_revision};
pub use catalogue::{Cluster, History, Object, Range, Target};
pub(crate) use catalogue::{bump_above, consent, highest_revision};
pub(crate) use envelope::MAGIC as ENCRYPTED_MAGIC;
pub(crate) use local_files::{CA_BUNDLE, KeyDigest, ca_bundle, check_key, check_outside};
pub(crate) use origin::{RestoreOrigin, RestoreSource};
pub use provenance::Provenance;
pub use replay::Replay;
pub use restore::{Plan, Repository};
pub(crate) use revisions::{list_before_recovery, record_revision};
pub(crate) use schedule::{LastRound, Schedule, request, status};
pub(crate) use standby::setup;

/// Reason why a backup could not be written or read. It contains no secret.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct BackupError {
    reason: String,
    /// Set if the rows to save could not be read.
    damaged_part: Option<folkmoot_storage::DamagedPart>,
    /// Whether the destination was overloaded or unreachable, which says nothing about the object.
    is_outage: bool,
}

impl BackupError {
    /// Converts an error from archiving the member's own rows.
    fn of_own_rows(error: &folkmoot_storage::StorageError) -> Self {
        Self { reason: error.to_string(), damaged_part: error.damaged_part(), is_outage: false }
    }
}

macro_rules! from {
    ($($error:ty),*) => { $(impl From<$error> for BackupError {
        fn from(error: $error) -> Self {
            Self { reason: error.to_string(), damaged_part: None, is_outage: false }
        }
    })* };
}

from!(&str, String, std::io::Error, folkmoot_storage::StorageError);
from!(folkmoot_core::error::Fatal, folkmoot_core::error::Error, folkmoot_core::env::EngineError);

type Result<T> = std::result::Result<T, BackupError>;
