//! Replaces the engine with a snapshot from the Raft leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::env::EngineError;
use folkmoot_core::error::Fatal;
use folkmoot_core::node::{Input, SnapshotId};
use folkmoot_core::types::LogIndex;
use folkmoot_storage::{DataDir, Database, StorageError, engine, snapshot};

use super::{GcProgress, StorageContext, StorageThread};
use crate::member::set_aside::{is_disputed, set_aside};

impl StorageThread {
    /// Replaces the engine with a received snapshot. The old engine stays intact until the new one is durably in place.
    pub(super) fn install_snapshot(
        &mut self,
        staged: SnapshotId,
        index: LogIndex,
        context: &StorageContext,
    ) -> Result<(), Fatal> {
        // Stop any archive in progress first. It is read from the old engine, which may be corrupt, so it must not be
        // reported to the core once that engine has been replaced.
        self.archiving = None;
        let _running = context.metrics.engine.installing.enter();
        let failed = |error: StorageError| Fatal::Engine(EngineError(error.to_string()));

        let staged_dir = context
            .snapshots
            .take_staged(staged)
            .ok_or_else(|| Fatal::Damaged("received snapshot is missing".into()))?;
        snapshot::mark_installed(&staged_dir, index, context.dir.disk_id()).map_err(failed)?;

        if is_disputed(context) {
            set_aside(&*self.engine.current(), context);
        }

        let old_dir = context.dir.db_dir();
        let dir = context.dir.install_engine(&staged_dir).map_err(failed)?;
        let new = engine::open(&dir, None, self.engine_options).map_err(failed)?;
        let applied = Applied::load(&*new)?
            .ok_or_else(|| Fatal::Damaged("no applied position in the snapshot".into()))?;

        self.gc_state = None;
        self.gc_began = None;
        self.compact_revision = applied.compact_revision;
        self.stored_index = applied.index;
        self.stored_revision = applied.revision;
        let old = self.engine.swap(new);
        self.garbage.send_replace(GcProgress { finished: 0, running: applied.compact_revision > 0 });
        self.plan_garbage()?;

        tracing::info!("applied-index" = applied.index.0, revision = applied.revision, "applied snapshot");
        if context.damage.placeholder().is_some() {
            // If this fails, the next start removes the directory.
            let _ = context.dir.remove_old_engine(&old_dir);
        }
        context.damage.database_replaced();
        context.inbox.complete(Input::SnapshotInstalled { staged });
        remove_when_unused(old, Arc::downgrade(&context.dir));
        Ok(())
    }
}

/// Removes the files of a replaced engine once its last reader is gone. Gives up after ten minutes, leaving them for
/// the next startup to remove.
///
/// Holds only a weak reference to the data directory, so that this background cleanup does not keep the directory
/// locked after the server has stopped.
fn remove_when_unused(old: Arc<dyn Database>, dir: Weak<DataDir>) {
    const CHECK_INTERVAL: Duration = Duration::from_millis(100);
    const CHECKS_MAX: usize = 6_000;

    std::thread::spawn(move || {
        for _ in 0..CHECKS_MAX {
            if Arc::strong_count(&old) == 1 {
                let path = old.path().to_owned();
                drop(old);
                let Some(dir) = dir.upgrade() else { return };
                if let Err(error) = dir.remove_old_engine(&path) {
                    tracing::warn!(%error, "cannot remove a replaced database");
                }
                return;
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    });
}
