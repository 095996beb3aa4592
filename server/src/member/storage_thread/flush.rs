//! Flushes the engine: when the core asks, and to free the write buffers of an idle member.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use folkmoot_core::env::{Engine as _, EngineError};
use folkmoot_core::error::Fatal;
use folkmoot_core::node::Input;
use folkmoot_core::types::LogIndex;
use folkmoot_storage::engine;

use super::{SHRINK_AFTER, StorageContext, StorageThread};
use crate::os;

/// A member that has used more processor time meanwhile is busy with reads, which a flush would delay.
const IDLE_CPU_MAX: Duration = Duration::from_millis(200);
/// Time for the engine's threads to free the write buffers after a flush.
const FREED_AFTER: Duration = Duration::from_millis(100);

impl StorageThread {
    /// Flushes the engine and notifies the core. While the disk is full, the flush is retried and the log keeps the
    /// entries. After a failed flush, the engine also refuses writes until there is free space.
    pub(super) fn flush_and_report(&mut self, context: &StorageContext) -> Result<(), Fatal> {
        if !self.flush_if_there_is_space()? {
            let was_due = self.flags.flush_due.swap(true, Ordering::AcqRel);
            if !was_due {
                tracing::warn!("no disk space to flush the database, retrying until there is some");
            }
            return Ok(());
        }

        self.flags.flush_due.store(false, Ordering::Release);
        // The index is 0 until this thread has written rows.
        if self.stored_index > LogIndex(0) {
            context.inbox.complete(Input::Flushed { index: self.stored_index });
        }
        Ok(())
    }

    /// Frees the write buffers if they are large for this store, and then returns unused memory to the system. Under
    /// load, the member keeps both, because it would need them again at once.
    pub(super) fn shrink(&mut self) -> Result<(), Fatal> {
        self.shrink_at = None;

        let is_busy = os::cpu_time() > self.cpu_before_shrink + IDLE_CPU_MAX;
        if is_busy {
            self.shrink_after(SHRINK_AFTER);
        } else if self.engine.current().has_large_buffers() && self.flush_if_there_is_space()? {
            // The engine's threads free the buffers only after the flush, so a later call releases the memory.
            self.shrink_after(FREED_AFTER);
        } else {
            (self.release_memory)();
        }
        Ok(())
    }

    pub(super) fn shrink_after(&mut self, pause: Duration) {
        self.shrink_at = Some(Instant::now() + pause);
        self.cpu_before_shrink = os::cpu_time();
    }

    pub(super) fn flush_due(&self) -> bool {
        self.flags.flush_due.load(Ordering::Acquire)
    }

    /// Flushes if the disk has enough free space, and returns whether it did. The flush may still run out of space:
    /// other processes write to the disk, too.
    pub(super) fn flush_if_there_is_space(&self) -> Result<bool, Fatal> {
        let has_space = self.engine.current().has_space_to_flush();
        if !has_space.map_err(|error| Fatal::Engine(EngineError(error.to_string())))? {
            return Ok(false);
        }

        match self.engine.flush() {
            Ok(()) => Ok(true),
            Err(error) if engine::is_no_space(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
