//! A cache of the rows that point lookups read often.
//!
//! It replaces RocksDB's block cache for the `rev` family. A block cache holds the cold neighbours of each hot row,
//! and inserts and removes a placeholder even for a block that it does not keep.
//!
//! Invariant: once [`RowCache::invalidate`] has returned, no lookup returns a row that was read before that call.

use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};

/// On average, one in this many misses adds its row. Hot rows still end up cached, but a list, or random reads of a
/// large store, do not evict a row with every lookup.
const MISSES_PER_ADDED_ROW: u32 = 16;
/// Memory of an entry besides its key and value: its slot in the cache, and the headers of its allocations.
const ENTRY_BYTES: usize = 160;
/// Number of shards. It does not grow with the number of processors, because a row must fit into one shard.
const SHARDS: usize = 8;
/// Assumed size of a row. It only sets how many evicted keys the cache remembers.
const TYPICAL_ROW_BYTES: usize = 2 << 10;

/// Rows by key, with a bound on their memory.
pub(super) struct RowCache(Cache<Vec<u8>, Bytes, ByMemory>);

#[derive(Clone)]
struct ByMemory;

impl Weighter<Vec<u8>, Bytes> for ByMemory {
    fn weight(&self, key: &Vec<u8>, value: &Bytes) -> u64 {
        (ENTRY_BYTES + key.len() + value.len()) as u64
    }
}

impl RowCache {
    pub fn new(bytes_max: usize) -> Self {
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .weight_capacity(bytes_max as u64)
            .estimated_items_capacity(bytes_max / TYPICAL_ROW_BYTES)
            .build()
            .expect("both capacities are set");
        Self(Cache::with_options(
            options,
            ByMemory,
            DefaultHashBuilder::default(),
            DefaultLifecycle::default(),
        ))
    }

    /// Returns the cached row, or else the result of `read`. Never waits for the read of another thread.
    pub fn get_or_read<E>(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        // Only a sample of the misses adds its row, so that a list does not evict a row with every lookup.
        if rand::random_ratio(1, MISSES_PER_ADDED_ROW) {
            return self.get_or_add(key, read);
        }
        match self.0.get(key) {
            Some(row) => Ok(Some(row)),
            None => read(),
        }
    }

    /// Returns the cached row, or else reads it and adds it. If another thread is adding it, only reads it.
    fn get_or_add<E>(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        match self.0.get_value_or_guard(key, Some(Duration::ZERO)) {
            GuardResult::Value(row) => Ok(Some(row)),
            GuardResult::Timeout => read(),
            GuardResult::Guard(guard) => {
                let row = read()?;
                if let Some(row) = &row {
                    // Fails if the key was invalidated during the read, in which case the row may be stale.
                    let _ = guard.insert(row.clone());
                }
                Ok(row)
            }
        }
    }

    /// Removes a row. Call it after the row was changed or deleted in the database.
    pub fn invalidate(&self, key: &[u8]) {
        self.0.remove(key);
    }

    /// Returns the estimated memory of the cached rows, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.0.weight()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(text: &'static str) -> Result<Option<Bytes>, ()> {
        Ok(Some(text.into()))
    }

    #[test]
    fn a_row_is_cached_until_it_is_invalidated() {
        let cache = RowCache::new(1 << 20);
        assert_eq!(cache.get_or_add(b"k", || row("old")), row("old"));
        assert_eq!(cache.get_or_read(b"k", || row("new")), row("old"));
        cache.invalidate(b"k");
        assert_eq!(cache.get_or_read(b"k", || row("new")), row("new"));
    }

    #[test]
    fn a_row_that_changes_during_its_read_is_not_cached() {
        let cache = RowCache::new(1 << 20);
        let overtaken = || {
            cache.invalidate(b"k");
            row("old")
        };
        assert_eq!(cache.get_or_add(b"k", overtaken), row("old"));
        assert_eq!(cache.get_or_read(b"k", || row("new")), row("new"));
    }

    #[test]
    fn a_lookup_does_not_wait_for_a_read_of_the_same_row() {
        let cache = RowCache::new(1 << 20);
        assert_eq!(cache.get_or_add(b"k", || cache.get_or_add(b"k", || row("v"))), row("v"));
    }

    #[test]
    fn errors_and_missing_rows_are_not_cached() {
        let cache = RowCache::new(1 << 20);
        assert_eq!(cache.get_or_add(b"k", || Err(())), Err(()));
        assert_eq!(cache.get_or_add(b"k", || Ok::<_, ()>(None)), Ok(None));
        assert_eq!(cache.get_or_add(b"k", || row("v")), row("v"));
    }

    #[test]
    fn the_memory_stays_within_its_bound() {
        for bytes_max in [0, 1 << 20] {
            let cache = RowCache::new(bytes_max);
            for (key, bytes) in (0u32..2000).zip([10, 5000, 2 << 20].into_iter().cycle()) {
                let value = Ok::<_, ()>(Some(Bytes::from(vec![0; bytes])));
                assert!(cache.get_or_add(&key.to_be_bytes(), || value).is_ok());
            }
            assert!((bytes_max / 2..=bytes_max).contains(&(cache.memory_bytes() as usize)), "{bytes_max}");
        }
    }
}
