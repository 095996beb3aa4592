//! Counts the rows that are acknowledged, but not yet written to the engine. The disk must keep room for them.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

/// Bytes of new rows between two notifications.
const NOTIFY_EVERY_BYTES: u64 = 1 << 20;

/// Size of the rows in the queue of the storage thread.
#[derive(Default)]
pub struct Backlog {
    added_bytes: AtomicU64,
    removed_bytes: AtomicU64,
    grown: Notify,
}

impl Backlog {
    /// Counts queued rows, and wakes [`Self::grown`] each time the total passes a multiple of [`NOTIFY_EVERY_BYTES`].
    pub(super) fn add(&self, bytes: usize) {
        let before = self.added_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let unnotified_bytes = before % NOTIFY_EVERY_BYTES + bytes as u64;
        if unnotified_bytes >= NOTIFY_EVERY_BYTES {
            self.grown.notify_one();
        }
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.removed_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the size of the queued rows.
    pub fn size_bytes(&self) -> u64 {
        let removed_bytes = self.removed_bytes.load(Ordering::Relaxed);
        self.added_bytes.load(Ordering::Relaxed).saturating_sub(removed_bytes)
    }

    /// Waits until another MiB of rows has entered the queue. Only one task may wait.
    pub async fn grown(&self) {
        self.grown.notified().await;
    }
}
