//! Keeps the process below `--max-memory-bytes`, and returns unused memory to the system.

use std::sync::Weak;
use std::time::{Duration, Instant};

use crate::observe::metrics::{Limit, limited, resident_bytes};
use crate::work::ConnectionTable;

/// Bytes per millisecond that clients can make a member allocate. The next check comes before they can reach the limit.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// Interval at which each runtime returns its unused memory.
const RELEASE_EVERY: Duration = Duration::from_secs(10);
/// Shortest interval at which the C library is made to return memory, which blocks its allocations for a moment.
const TRIM_EVERY: Duration = Duration::from_secs(1);

/// Closes the connections that use the most memory while the process is above its limit. Returns once the table is
/// dropped. Needs a thread of its own, because the runtimes are busy when it matters.
pub fn watch_the_memory(table: &Weak<ConnectionTable>, release_memory: fn()) {
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let (mut previous, mut trimmed) = (0, Instant::now());
    while let Some(table) = table.upgrade() {
        let (limit, mut resident) = (table.limits().memory_bytes, resident_bytes());
        if resident > limit {
            // No client should lose its connection for memory that is free already.
            release_memory();
            if trimmed.elapsed() >= TRIM_EVERY {
                trim_c_library();
                trimmed = Instant::now();
            }
            resident = resident_bytes();
        }
        if let Some(excess) = resident.checked_sub(limit) {
            // The store alone may exceed the limit, so clients keep a share, unless the process is about to be killed
            // and still grows.
            let is_urgent = excess >= limit / 8 && resident > previous + (1 << 20);
            table.free_memory(size(excess), if is_urgent { 0 } else { size(limit / 32) });
            limited(Limit::Memory);
        }
        previous = resident;
        let pause_ms = (limit.saturating_sub(resident) / GROWTH_BYTES_PER_MS).clamp(10, 1000);
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
}

/// Returns the unused memory of this runtime's thread at intervals; never returns. By itself, the allocator does that
/// only while the thread allocates.
pub async fn release_memory_from_time_to_time(release_memory: fn()) {
    loop {
        tokio::time::sleep(RELEASE_EVERY).await;
        release_memory();
    }
}

/// Returns the memory that RocksDB has freed: it uses the allocator of the C library.
fn trim_c_library() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}
