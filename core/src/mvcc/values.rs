//! Tracks and evicts the values that are cached in the key index.
//!
//! A value stays in memory until its row is in the engine. After that it can be evicted, oldest first, whenever the
//! cache exceeds its budget. When a key is overwritten or deleted, the memory of its value is freed at once and its
//! queue entry is dropped later.

use std::collections::VecDeque;

use bytes::Bytes;

use super::index::{Live, PREFETCH_KEYS_MAX, Tree};
use crate::types::Revision;

/// Memory overhead per cached value: the allocation, reference counts, and the queue entry with its key.
const VALUE_OVERHEAD_BYTES: usize = 176;

/// Total size of the cached values, and the queue for their eviction.
pub(super) struct Values {
    bytes_max: usize,
    bytes: usize,
    count: usize,
    /// Stored versions whose value may still be in memory, oldest first.
    queue: VecDeque<(Bytes, Revision)>,
}

impl Values {
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, bytes: 0, count: 0, queue: VecDeque::new() }
    }

    /// Returns the memory used by cached values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a newly cached value to the memory total. Empty values cost nothing and are never evicted.
    pub fn added(&mut self, value_bytes: usize) {
        if value_bytes > 0 {
            self.bytes += value_bytes + VALUE_OVERHEAD_BYTES;
            self.count += 1;
        }
    }

    /// Subtracts a value from the memory total when its key is deleted or overwritten.
    pub fn removed(&mut self, value: Option<&Bytes>) {
        if let Some(value) = value {
            self.bytes -= value.len() + VALUE_OVERHEAD_BYTES;
            self.count -= 1;
        }
    }

    /// Allows the eviction of the values of these versions, because their rows are in the engine. Evicts the oldest
    /// values while the budget is exceeded.
    pub fn stored(&mut self, tree: &mut Tree, versions: impl Iterator<Item = (Bytes, Revision)>) {
        let queued = self.queue.len();
        self.queue.extend(versions);
        let added = self.queue.len() - queued;
        let batch = added.clamp(1, PREFETCH_KEYS_MAX);
        // Keys that are overwritten again and again would fill the queue with versions that no longer exist. Checking
        // two old entries for each new one keeps the queue within a small multiple of the number of values.
        let mut checks = 2 * added;
        for position in 0.. {
            let is_over_budget = self.bytes > self.bytes_max;
            if !is_over_budget && (checks == 0 || self.queue.len() <= 2 * self.count + 1024) {
                break;
            }
            if position % batch == 0 {
                tree.prefetch(self.queue.iter().take(batch).map(|(key, _)| &key[..]));
            }
            let Some((key, revision)) = self.queue.pop_front() else { break };
            if is_over_budget {
                self.evict(tree, &key, revision);
                continue;
            }
            checks -= 1;
            if tree.get(&key).is_some_and(|live| live.revision() == revision) {
                self.queue.push_back((key, revision));
            }
        }
    }

    fn evict(&mut self, tree: &mut Tree, key: &[u8], revision: Revision) {
        let has_value = |live: &Live| live.revision() == revision && live.content.value().is_some();
        // Check with `get` first, because `get_mut` copies any tree nodes that are shared with readers.
        if tree.get(key).is_some_and(has_value)
            && let Some(live) = tree.get_mut(key)
        {
            self.removed(live.content.value());
            live.content = live.content.without_value();
        }
    }

    #[cfg(test)]
    pub fn check(&self, tree: &Tree) {
        let values = || tree.iter().filter_map(|live| live.content.value());
        assert_eq!(self.count, values().count());
        assert_eq!(self.bytes, values().map(|value| value.len() + VALUE_OVERHEAD_BYTES).sum::<usize>());
    }

    #[cfg(test)]
    pub fn queue_len(&self) -> usize {
        self.queue.len()
    }
}
