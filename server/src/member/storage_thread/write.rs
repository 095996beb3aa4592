//! Collects batches of rows, and writes them to the engine.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use folkmoot_core::env::{Engine as _, EngineError, WriteBatch};
use folkmoot_core::error::Fatal;
use folkmoot_core::node::{Input, StoreWrite};
use folkmoot_storage::{EngineKind, engine};

use super::{FLUSH_RETRY, GATHER_BYTES, Job, SHRINK_AFTER, StorageContext, StorageThread};

/// How long a small batch waits for more batches to share its write. At low rates, a write costs far more than its
/// rows do.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// Replaces `GATHER_TIME` during garbage collection, which takes one step after each write.
const GATHER_TIME_DURING_GC: Duration = Duration::from_millis(8);
/// Replaces `GATHER_TIME` while the B-tree engine is being copied. The engine cannot reuse pages during a copy, so
/// every write grows its file; waiting longer means fewer writes.
const GATHER_TIME_DURING_COPY: Duration = Duration::from_millis(200);
/// A batch of this size waits for no others, because joining them costs more than a write. Only the B-tree has
/// expensive writes.
const ALONE_BYTES_MIN: usize = 32 * 1024;
/// Pause between two attempts to write rows that the engine rejected for lack of disk space.
const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Bytes of rows written between two searches for files that can leave the page cache.
const EVICT_EVERY_BYTES: usize = 16 << 20;
/// A file with the current values of at most this many keys counts as history. Each of them may cost one disk read.
const HISTORY_KEYS_MAX: usize = 16;

impl StorageThread {
    /// Appends the batches that arrive within `gather_time` to `write`. Returns the next job if it is not a batch.
    fn gather(&self, write: &mut StoreWrite, gather_time: Duration) -> Option<Job> {
        // A request to hurry follows its job, so the loop below finds the jobs of the earlier ones.
        let _ = self.hurried.try_recv();

        let mut has_slept = false;
        while write.batch.size_bytes() < GATHER_BYTES {
            match self.jobs.try_recv() {
                Ok(Job::Store(more)) => {
                    write.batch.append(more.batch);
                    write.index = more.index;
                    write.revision = more.revision;
                }
                Ok(other) => return Some(other),
                Err(_) if has_slept => break,
                // Sleeping once is cheaper than being woken for each batch.
                Err(_) => {
                    let _ = self.hurried.recv_timeout(gather_time);
                    has_slept = true;
                }
            }
        }
        None
    }

    /// Writes a batch together with those that arrive within [`GATHER_TIME`], and reports them to the core and the hub.
    /// Returns the next job if it is not a batch, or `Stop` if the server stops while the disk is full.
    pub(super) fn write(
        &mut self,
        mut write: StoreWrite,
        context: &StorageContext,
    ) -> Result<Option<Job>, Fatal> {
        let engine = self.engine.current();
        // While it is being copied, a B-tree reuses no pages, and every write grows its file.
        let retains_pages = engine.kind() == EngineKind::Btree && engine.view_count() > 0;
        let gather_time = if retains_pages {
            GATHER_TIME_DURING_COPY
        } else if self.gc_state.is_some() {
            GATHER_TIME_DURING_GC
        } else {
            GATHER_TIME
        };
        let is_written_alone =
            write.batch.size_bytes() >= ALONE_BYTES_MIN && engine.kind() != EngineKind::Btree;
        let next = if is_written_alone { None } else { self.gather(&mut write, gather_time) };
        let StoreWrite { index, revision, batch } = write;

        let start = Instant::now();
        let is_written = batch.for_each_piece(&*self.engine, |piece| self.write_rows(piece))?;
        if !is_written {
            return Ok(Some(Job::Stop));
        }

        // The pages of a B-tree count towards the quota only once they are flushed.
        self.bytes_since_flush += batch.size_bytes();
        if engine.kind() == EngineKind::Btree && self.bytes_since_flush >= self.flush_every_bytes {
            self.bytes_since_flush = 0;
            self.flush_if_there_is_space()?;
            // Makes `publish_usage` measure again at once.
            self.usage_at = None;
        }

        self.bytes_since_usage += batch.size_bytes();
        self.publish_usage(&context.published);
        self.flags.backlog.remove(batch.size_bytes());

        context.metrics.engine.commits.observe(start.elapsed());
        self.written_at = Instant::now();
        self.written_bytes = batch.size_bytes();
        self.shrink_after(SHRINK_AFTER);

        self.stored_index = index;
        self.stored_revision = revision;
        context.inbox.complete(Input::Stored { index, revision });
        context.hub.stored(revision);

        self.bytes_since_eviction += batch.size_bytes();
        if self.bytes_since_eviction >= EVICT_EVERY_BYTES {
            self.bytes_since_eviction = 0;
            engine.evict_history(&|first, last| context.reader.is_history(first, last, HISTORY_KEYS_MAX));
        }

        if self.gc_state.is_none() {
            self.plan_garbage()?;
        }
        Ok(next)
    }

    /// Writes rows, and retries while the engine rejects them for lack of disk space. Meanwhile the log and the state
    /// machine hold the rows, up to `UNSTORED_BYTES_MAX`; beyond that, new commands wait. Returns `false` if the
    /// server stops before the rows are written.
    pub(super) fn write_rows(&self, batch: &WriteBatch) -> Result<bool, EngineError> {
        let mut was_refused = false;
        let start = Instant::now();
        loop {
            match self.engine.write(batch) {
                Err(error) if engine::is_no_space(&error) => {
                    // This flag releases the ballast. Calls fail only if that does not help.
                    self.flags.flush_due.store(true, Ordering::Release);
                    if start.elapsed() > FLUSH_RETRY && !was_refused {
                        was_refused = true;
                        tracing::warn!(%error, "no disk space for the database, waiting until there is some");
                        self.flags.writes_rejected.send_replace(true);
                    }

                    if self.flags.stopping.load(Ordering::Acquire) {
                        return Ok(false);
                    }
                    std::thread::sleep(SPACE_RETRY_PAUSE);
                }
                Ok(()) => {
                    if was_refused {
                        tracing::info!("disk space for the database is available again");
                        self.flags.writes_rejected.send_replace(false);
                    }
                    return Ok(true);
                }
                Err(error) => return Err(error),
            }
        }
    }
}
