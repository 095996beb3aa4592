//! Durable storage: the write-ahead log files, the storage engines, the data directory, snapshots between members, and
//! backup archives.
//!
//! [`folkmoot_core`] defines the log and row formats; this crate stores them in files. It sets no policy (when to
//! flush, what to purge, which requests to answer) and does no networking.
//!
//! Invariants:
//! - Data reported as durable has been synced. Files are synced before their directory entries.
//! - A failed write or sync is never retried: the OS may already have dropped the data, so a retry could falsely
//!   succeed. The caller must stop the member.
//! - A file is replaced by writing a new one beside it, syncing, renaming, and syncing the directory.
//! - Nothing is changed in a directory that does not belong to this member, or that lacks a part of its data.

pub mod archive;
pub mod data_dir;
pub mod engine;
pub mod error;
pub mod etcd;
pub mod machine;
pub mod restore;
pub mod snapshot;
pub mod store;
pub mod thread;
pub mod wal;

mod disk_space;
mod files;
mod os;
#[cfg(test)]
mod tests;
mod text;

pub use data_dir::{CreateOptions, DataDir, DirIdentity, Marker, Origin, RecordFile};
pub use disk_space::{BallastFile, DiskSpace};
pub use engine::{Database, EngineKind, EngineOptions, EngineSlot};
pub use error::{DamagedPart, StorageError};
pub use store::{CheckedStore, Store, StoreOptions};
pub use thread::{boost_current_thread, lower_thread_priority};
pub use wal::{Wal, WalOptions};
