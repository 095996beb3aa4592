//! Removes the rows of compacted revisions, in small steps between writes.

use std::time::{Duration, Instant};

use folkmoot_core::error::{Failure, Fatal};
use folkmoot_core::mvcc::gc;

use super::{GcProgress, SHRINK_AFTER, StorageThread};
use crate::counters::{LogMetrics, Metrics};
use crate::member::gc_throttle::{self, GcThrottle};

/// Bytes that a step of garbage collection may read for each row of its batch limit, once nothing was written for
/// [`IDLE_AFTER`]. Until then, [`GcThrottle`] sets the limit.
const GC_ROW_BYTES_IDLE: usize = 16 << 10;
const IDLE_AFTER: Duration = Duration::from_millis(250);

impl StorageThread {
    /// Plans the next scan if none is running and a compaction is not collected yet, and publishes whether one is due.
    /// A new scan waits until the engine has all rows up to the compacted revision, and until `gc_limit` allows it.
    pub(super) fn plan_garbage(&mut self) -> Result<(), Fatal> {
        if self.gc_state.is_none() && self.compact_revision > self.garbage.borrow().finished {
            let state = gc::load(self.engine.as_ref())?;
            self.gc_state = gc::plan(state, self.compact_revision, self.stored_revision.min(self.gc_limit));
            // `state` is the stored progress of the last scan, which may already have collected this compaction.
            let covers_compaction = state.is_some_and(|state| state.to >= self.compact_revision);
            if self.gc_state.is_none() && covers_compaction {
                self.garbage_finished(self.compact_revision);
            }
        }

        let running = self.compact_revision > self.garbage.borrow().finished;
        self.garbage.send_if_modified(|garbage| {
            let is_modified = garbage.running != running;
            garbage.running = running;
            is_modified
        });
        Ok(())
    }

    /// Returns the bytes that the next step of garbage collection may read.
    fn throttle_gc(&mut self, log: &LogMetrics, written_bytes: usize) -> usize {
        let now = Instant::now();
        // The rate follows the longest sync of the log in each window.
        let is_first_step = self.gc_began.is_none();
        if is_first_step {
            // Discard earlier syncs, which may belong to a different load.
            log.take_longest_sync();
            self.gc_throttle = GcThrottle::default();
            self.gc_window_start = now;
        } else if now - self.gc_window_start >= gc_throttle::WINDOW {
            self.gc_throttle.observe(log.take_longest_sync());
            self.gc_window_start = now;
        }

        // No rows arrive during a slow sync, but the member is not idle.
        if log.writing.is_running() || log.syncing.is_running() {
            self.written_at = now;
        }

        let is_idle = written_bytes == 0 && now - self.written_at >= IDLE_AFTER;
        if is_idle {
            self.rows_max.saturating_mul(GC_ROW_BYTES_IDLE)
        } else {
            self.gc_throttle.step_bytes(self.rows_max, written_bytes)
        }
    }

    /// Runs one step of the planned scan, if any. After its last step, publishes the result and plans the next scan.
    pub(super) fn step_garbage(&mut self, metrics: &Metrics) -> Result<(), Fatal> {
        let written_bytes = std::mem::take(&mut self.written_bytes);
        let Some(state) = self.gc_state else { return Ok(()) };
        let bytes_max = self.throttle_gc(&metrics.log, written_bytes);

        let metrics = &metrics.engine;
        let start = Instant::now();
        let began = *self.gc_began.get_or_insert(start);
        let step = match gc::step(self.engine.as_ref(), state, self.rows_max, bytes_max) {
            Ok(step) => step,
            Err(Failure::Fatal(fatal)) => return Err(fatal),
            Err(Failure::Request(error)) => {
                return Err(Fatal::Damaged(format!("compaction failed: {error}")));
            }
        };
        if !self.write_rows(&step.batch)? {
            // The server stops while the disk is full.
            return Ok(());
        }

        metrics.compaction_steps.observe(start.elapsed());
        metrics.compacted_keys.add(step.removed);
        self.shrink_after(SHRINK_AFTER);

        self.gc_state = step.next;
        if self.gc_state.is_none() {
            metrics.compacted(began.elapsed());
            self.gc_began = None;
            self.garbage_finished(state.to);
            tracing::info!("compact-revision" = state.to, "finished scheduled compaction");
            self.plan_garbage()?;
        }
        Ok(())
    }

    /// Publishes that the garbage up to `compact_revision` is collected, and whether a later compaction is due.
    fn garbage_finished(&self, compact_revision: i64) {
        let running = self.compact_revision > compact_revision;
        self.garbage.send_replace(GcProgress { finished: compact_revision, running });
    }
}
