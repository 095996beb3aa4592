//! Ring of the recent events, in memory.
//!
//! Invariants: the revisions of the batches follow each other without a gap, from `first` on. A batch that the engine
//! has not stored is never dropped, so every revision is in the ring or in the engine.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::event::EventBatch;

/// Batches of recent events; see the module.
pub(super) struct Ring {
    batches: VecDeque<Arc<EventBatch>>,
    /// Revision of the first batch, or of the next one to be added if the ring is empty.
    first: i64,
    bytes: usize,
    bytes_max: usize,
    /// The engine holds all changes up to this revision.
    stored: i64,
}

impl Ring {
    /// Creates an empty ring. The engine must hold all changes up to `revision`.
    pub(super) fn new(bytes_max: usize, revision: i64) -> Self {
        Self { batches: VecDeque::new(), first: revision + 1, bytes: 0, bytes_max, stored: revision }
    }

    /// Returns the revision of the first batch, or of the next one to be added if the ring is empty.
    pub(super) fn first(&self) -> i64 {
        self.first
    }

    /// Returns the size of the events, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the batch of the next revision.
    pub(super) fn push(&mut self, batch: Arc<EventBatch>) {
        self.bytes += batch.size_bytes();
        self.batches.push_back(batch);
        self.trim();
    }

    /// Records that the engine holds all changes up to `revision`, and sets the size limit.
    pub(super) fn stored(&mut self, revision: i64, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.stored = self.stored.max(revision);
        self.trim();
    }

    fn trim(&mut self) {
        while self.bytes > self.bytes_max && self.first <= self.stored {
            let Some(batch) = self.batches.pop_front() else { break };
            self.bytes -= batch.size_bytes();
            self.first += 1;
        }
    }

    /// Returns the batches starting at revision `from`, which must be in the ring. The result holds at least one batch,
    /// and is limited to `revisions_max` batches and about `bytes_max` bytes.
    pub(super) fn read(&self, from: i64, revisions_max: usize, bytes_max: usize) -> Vec<Arc<EventBatch>> {
        let skip = usize::try_from(from - self.first).expect("the caller checked the first revision");
        let mut bytes = 0;
        self.batches
            .iter()
            .skip(skip)
            .take(revisions_max)
            .take_while(|batch| {
                let fits = bytes < bytes_max;
                bytes += batch.size_bytes();
                fits
            })
            .cloned()
            .collect()
    }
}
