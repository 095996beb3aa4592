//! Makes Raft snapshots for other members. A snapshot is either a checkpoint of the engine's own files, which is made
//! immediately, or an engine-independent archive, which is written on a separate thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::node::{Input, SnapshotId};
use folkmoot_storage::{Database, StorageError, lower_thread_priority, snapshot};

use super::storage_thread::StorageContext;
use super::tasks::spawn_thread;
use crate::limits::CopyWriter;

/// Delay before retrying after an archive could not be written. Retries are expensive: each may write out the whole
/// store.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A thread that writes an archive. Dropping this handle cancels the work and blocks until the thread has reported its
/// outcome to the core.
pub struct ArchiveThread(Option<Running>);

struct Running {
    /// The thread writes for as long as this token exists.
    cancel_on_drop: Arc<()>,
    thread: JoinHandle<()>,
}

impl Drop for ArchiveThread {
    fn drop(&mut self) {
        if let Some(Running { cancel_on_drop, thread }) = self.0.take() {
            drop(cancel_on_drop);
            // The thread may be pausing after a failure.
            thread.thread().unpark();
            // A panic has already been reported.
            let _ = thread.join();
        }
    }
}

/// Makes a snapshot with at least the rows written so far, and reports it to the core. After a failure, the core
/// requests another one.
///
/// Returns the thread that writes an archive; `None` if the outcome has already been reported.
pub fn make_snapshot(
    id: SnapshotId,
    engine: Arc<dyn Database>,
    context: &StorageContext,
) -> Option<ArchiveThread> {
    let dir = context.dir.temp_path("copy");
    if !context.snapshots.needs_archives()
        && let Some(made) = snapshot::make_checkpoint(&*engine, &dir).transpose()
    {
        let made = made.inspect_err(|error| context.damage.check(error));
        report(id, dir, made, context);
        return None;
    }

    let cancel_on_drop = Arc::new(());
    let cancel_token = Arc::downgrade(&cancel_on_drop);
    let own_context = context.clone();
    let work = move || {
        lower_thread_priority();
        let writer = |file| CopyWriter::new(file, cancel_token.clone(), engine.usage().live_bytes);
        let made = snapshot::make_archive(&*engine.view(), &dir, writer);
        if let Err(error) = &made {
            own_context.damage.check(error);
            // Try a checkpoint next time, so that members that use RocksDB can still catch up.
            own_context.snapshots.use_archives(false);
            // Unless cancelled, delay the report, because the core then requests the next snapshot.
            if cancel_token.strong_count() > 0 {
                std::thread::park_timeout(RETRY_PAUSE);
            }
        }
        report(id, dir, made, &own_context);
    };

    match spawn_thread("snapshot", &context.fatal_handler, work, || {}) {
        Ok(thread) => Some(ArchiveThread(Some(Running { cancel_on_drop, thread }))),
        Err(error) => {
            tracing::error!(%error, "cannot start a thread to create a snapshot");
            context.inbox.complete(Input::SnapshotNotMade { id });
            None
        }
    }
}

/// Reports the outcome to the core. A snapshot that was made is first registered under `id`.
fn report(id: SnapshotId, dir: PathBuf, made: Result<Applied, StorageError>, context: &StorageContext) {
    match made {
        Ok(position) => {
            tracing::info!("applied-index" = position.index.0, "saved snapshot for another member");
            context.snapshots.made(id, dir);
            context.inbox.complete(Input::SnapshotMade { id, position });
        }
        Err(error) => {
            tracing::error!(%error, "cannot create a snapshot for another member");
            context.inbox.complete(Input::SnapshotNotMade { id });
        }
    }
}
