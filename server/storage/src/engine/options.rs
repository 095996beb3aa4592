//! Resource limits of an engine.

use crate::machine;

const MIB: usize = 1 << 20;

/// Limits on the engine's memory, files and threads. The B-tree engine uses only `block_cache_bytes`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EngineOptions {
    /// Total write buffer (memtable) size across all column families, in bytes. It is quadrupled for a large store.
    pub write_buffer_bytes: usize,
    /// Bytes of the caches for data that was read from the files.
    pub block_cache_bytes: usize,
    /// Largest number of table files that are kept open.
    pub open_files_max: i32,
    /// Threads that flush and compact.
    pub background_jobs: i32,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            write_buffer_bytes: 64 * MIB,
            block_cache_bytes: 32 * MIB,
            open_files_max: 256,
            background_jobs: 2,
        }
    }
}

/// Number of SST files to keep open, if the file descriptor limit allows. Opening a file costs more than reading from
/// it.
const OPEN_TABLES_MAX: usize = 8192;
/// The number of open SST files is capped at the process's file descriptor limit divided by this number.
const OPEN_TABLES_SHARE: usize = 4;
/// The size of the caches is the available memory divided by this number, clamped to `CACHE_BYTES`.
const CACHE_SHARE: u64 = 16;
const CACHE_BYTES: std::ops::RangeInclusive<u64> = 32 << 20..=512 << 20;

impl EngineOptions {
    /// Derives the limits from the file descriptors and memory available to this process, taking cgroup limits into
    /// account. A non-zero `block_cache_bytes` overrides the derived cache size.
    pub fn for_machine(block_cache_bytes: usize) -> Self {
        let open_tables = (machine::open_files_max() / OPEN_TABLES_SHARE).min(OPEN_TABLES_MAX);
        let block_cache_bytes = match block_cache_bytes {
            0 => cache_bytes(machine::memory_bytes()),
            bytes => bytes,
        };
        let open_files_max = i32::try_from(open_tables).expect("bounded");
        Self { block_cache_bytes, open_files_max, ..Self::default() }
    }
}

fn cache_bytes(memory_bytes: Option<u64>) -> usize {
    let share = memory_bytes.unwrap_or(0) / CACHE_SHARE;
    usize::try_from(share.clamp(*CACHE_BYTES.start(), *CACHE_BYTES.end())).expect("bounded")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_a_share_of_the_memory_within_bounds() {
        assert_eq!(cache_bytes(None), 32 * MIB);
        assert_eq!(cache_bytes(Some(900 << 20)), 900 * MIB / 16);
        assert_eq!(cache_bytes(Some(64 << 30)), 512 * MIB);
        assert_eq!(EngineOptions::for_machine(7 * MIB).block_cache_bytes, 7 * MIB);
    }
}
