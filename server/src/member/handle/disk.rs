//! The member's stored data, for backups, upkeep and metrics.

use std::sync::Arc;

use folkmoot_proto::folkmootpb::BackUpResponse;
use folkmoot_storage::{DataDir, EngineSlot};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::member::{DamageTracker, Published, StorageHandle};

/// Receives the result of a full backup that a client has requested.
pub type BackupRequest = oneshot::Sender<Result<BackUpResponse, String>>;

/// The data directory, the engine and the thread that writes to it.
pub struct Disk {
    pub(in crate::member) damage: Arc<DamageTracker>,
    pub(in crate::member) published: Arc<Published>,
    pub(in crate::member) dir: Arc<DataDir>,
    pub(in crate::member) engine: Arc<EngineSlot>,
    pub(in crate::member) storage: StorageHandle,
    pub(in crate::member) backup_requests: Mutex<Vec<BackupRequest>>,
}

impl Disk {
    /// Returns the data directory, which is locked for as long as any handle exists.
    pub fn data_dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the engine, for metrics and sizes.
    pub fn engine(&self) -> &EngineSlot {
        &self.engine
    }

    /// Returns the handle of the storage thread.
    pub fn storage(&self) -> &StorageHandle {
        &self.storage
    }

    /// Returns the damage that this member has found, and its repairs.
    pub fn damage(&self) -> &DamageTracker {
        &self.damage
    }

    /// Returns the requests that wait for the next full backup. The limit of calls bounds their number.
    pub fn backup_requests(&self) -> &Mutex<Vec<BackupRequest>> {
        &self.backup_requests
    }

    /// Returns the size of the database, with the rows that wait for the engine.
    pub fn database_bytes(&self) -> u64 {
        self.published.engine_total_bytes() + self.storage.backlog().size_bytes()
    }
}
