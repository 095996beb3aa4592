//! Tracks snapshot files by id. A "copy" is a snapshot of this member's engine, made for sending to a peer. A "staged"
//! snapshot is one received from a peer.
//!
//! Invariant: a copy's files are kept until the core has released the copy and all its transfers have ended.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use folkmoot_core::node::{Input, SnapshotId};
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::SnapshotToSend;
use folkmoot_storage::{EngineKind, StorageError, snapshot};
use parking_lot::Mutex;

use crate::member::{DamageTracker, FatalHandler, Inbox, spawn_thread};

/// Rate limit for sending a snapshot. At this rate 10 GB take under two minutes, and the leader still has disk and
/// network capacity for its other work.
const BYTES_PER_SECOND: u64 = 96 << 20;

struct StoredSnapshot {
    dir: PathBuf,
    /// Number of running transfers.
    sending: usize,
    /// Whether the core has released the copy.
    dropped: bool,
    /// Whether a receiver has failed to read the copy. The first such failure triggers a local verification.
    suspected: bool,
}

/// Table of all snapshot files.
#[derive(Default)]
pub struct SnapshotTable {
    copies: Mutex<BTreeMap<SnapshotId, StoredSnapshot>>,
    staged: Mutex<BTreeMap<SnapshotId, PathBuf>>,
    last_staged: AtomicU64,
    /// Whether a peer has refused a checkpoint (the engine's own files) and needs an engine-independent archive
    /// instead.
    needs_archives: AtomicBool,
}

fn remove(dir: &Path) {
    if let Err(error) = std::fs::remove_dir_all(dir) {
        // The directory is cleaned up at the next startup.
        tracing::warn!(dir = %dir.display(), %error, "cannot remove an unused snapshot");
    }
}

impl SnapshotTable {
    /// Sets whether future snapshots are made as archives, which a receiver with a different storage engine can read.
    pub fn use_archives(&self, needed: bool) {
        self.needs_archives.store(needed, Ordering::Release);
    }

    /// Returns the value of [`Self::use_archives`].
    pub fn needs_archives(&self) -> bool {
        self.needs_archives.load(Ordering::Acquire)
    }

    /// Registers a new copy.
    pub fn made(&self, id: SnapshotId, dir: PathBuf) {
        self.copies.lock().insert(id, StoredSnapshot { dir, sending: 0, dropped: false, suspected: false });
    }

    /// Registers a new transfer of a copy and returns its parameters; `None` if the copy does not exist.
    pub fn to_send(&self, id: SnapshotId, message: Bytes) -> Option<SnapshotToSend> {
        let mut copies = self.copies.lock();
        let copy = copies.get_mut(&id).filter(|copy| !copy.dropped)?;
        copy.sending += 1;
        let rate = Some(BYTES_PER_SECOND);
        Some(SnapshotToSend { id: id.0, message, dir: copy.dir.clone(), rate_bytes_per_second: rate })
    }

    /// Marks a transfer as ended, and deletes the copy if nothing needs it any more.
    pub fn sent(&self, id: SnapshotId) {
        self.release(id, |copy| copy.sending = copy.sending.saturating_sub(1));
    }

    /// Marks a copy as no longer needed by the core.
    pub fn drop_copy(&self, id: SnapshotId) {
        self.release(id, |copy| copy.dropped = true);
    }

    /// Applies `change` to a copy, and deletes the copy if the core has released it and no transfer is running.
    fn release(&self, id: SnapshotId, change: impl FnOnce(&mut StoredSnapshot)) {
        let mut copies = self.copies.lock();
        let Some(copy) = copies.get_mut(&id) else { return };
        change(copy);

        let is_unused = copy.dropped && copy.sending == 0;
        if is_unused && let Some(copy) = copies.remove(&id) {
            // Delete on a separate thread: the caller may be the core thread, which must not block.
            std::thread::spawn(move || remove(&copy.dir));
        }
    }

    /// Verifies a snapshot received from another member and reports it to the core. Blocks while it reads the files in
    /// full, so the transport acknowledges only verified snapshots.
    ///
    /// # Errors
    /// The files are unusable. They are removed.
    pub fn arrived(
        &self,
        cluster_id: ClusterId,
        engine: EngineKind,
        from: MemberId,
        message: Bytes,
        dir: PathBuf,
        inbox: &Inbox,
    ) -> Result<(), StorageError> {
        let position = snapshot::receive(&dir, cluster_id, engine).inspect_err(|error| {
            if !matches!(error, StorageError::ArchiveNeeded) {
                tracing::error!("remote-peer-id" = %from, %error, "rejected a received snapshot");
            }
            remove(&dir);
        })?;

        let staged = SnapshotId(self.last_staged.fetch_add(1, Ordering::Relaxed) + 1);
        self.staged.lock().insert(staged, dir);
        inbox.complete(Input::SnapshotArrived { from, message, staged, position });
        Ok(())
    }

    /// Verifies a copy that was transferred intact but that the receiver could not read. A checkpoint consists of the
    /// engine's own SST files, so if it is unreadable here too, this member's database is damaged.
    /// Call this before [`Self::sent`].
    pub fn suspect(
        self: &Arc<Self>,
        id: SnapshotId,
        damage: Arc<DamageTracker>,
        fatal_handler: &FatalHandler,
    ) {
        let dir = {
            let mut copies = self.copies.lock();
            let Some(copy) = copies.get_mut(&id).filter(|copy| !copy.suspected) else { return };
            copy.suspected = true;
            // Count the verification as a transfer, so that the files are kept until it finishes.
            copy.sending += 1;
            copy.dir.clone()
        };

        let table = Arc::clone(self);
        let work = move || match snapshot::verify(&dir) {
            Err(error) => {
                tracing::warn!(%error, "cannot verify a snapshot that its receiver rejected");
                damage.check(&error);
            }
            Ok(_) => {
                tracing::warn!(
                    "snapshot that its receiver rejected is intact here, check the receiver's disk"
                )
            }
        };

        if let Err(error) = spawn_thread("snapshot", fatal_handler, work, move || table.sent(id)) {
            tracing::error!(%error, "cannot start a thread to verify a rejected snapshot");
            self.sent(id);
        }
    }

    /// Takes the directory of a received snapshot. The caller owns it afterwards.
    pub fn take_staged(&self, staged: SnapshotId) -> Option<PathBuf> {
        self.staged.lock().remove(&staged)
    }

    /// Removes a received snapshot.
    pub fn discard(&self, staged: SnapshotId) {
        if let Some(dir) = self.take_staged(staged) {
            std::thread::spawn(move || remove(&dir));
        }
    }
}
