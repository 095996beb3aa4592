//! Keeps the process below `--max-memory-bytes`, and returns unused memory to the system.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::limits::{ConnectionTable, IS_RECLAIMING, Limit, limited};
use crate::os::{resident_bytes, trim_c_library};

/// Assumed worst-case memory growth caused by clients, in bytes per millisecond. The next check is scheduled before
/// growth at this rate could reach the limit.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// Interval at which each runtime returns its unused memory.
const RELEASE_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between `malloc_trim` calls, each of which briefly blocks the C allocator.
const TRIM_EVERY: Duration = Duration::from_secs(1);

/// Closes the connections that use the most memory while the process is above its limit. Returns once the table is
/// dropped. Needs a thread of its own, because memory runs short exactly when the runtimes are overloaded.
pub fn watch_the_memory(table: &Weak<ConnectionTable>, release_memory: fn()) {
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let (mut previous, mut trimmed) = (0, Instant::now());
    while let Some(table) = table.upgrade() {
        let (limit, mut resident) = (table.limits.memory_bytes, resident_bytes());
        if resident > limit {
            // Release freed memory to the OS first, so that no connection is closed needlessly.
            release_memory();
            if trimmed.elapsed() >= TRIM_EVERY {
                trim_c_library();
                trimmed = Instant::now();
            }
            resident = resident_bytes();
        }
        if let Some(excess) = resident.checked_sub(limit) {
            // The store alone may exceed the limit, so let clients keep a small share of memory. Shrink that share
            // only if the process risks being killed, that is, if it is far over the limit and still growing.
            let is_growing = resident > previous + (1 << 20);
            let is_urgent = excess >= limit / 8 && is_growing;
            // While memory is growing, free more than the excess: a connection closes only when its task is next
            // polled, and other connections keep allocating until then.
            let to_free = if is_growing { 4 * excess } else { excess };
            let kept = limit / if is_urgent { 128 } else { 32 };
            IS_RECLAIMING.store(table.free_memory(size(to_free), size(kept)), Relaxed);
            limited(Limit::Memory);
        } else {
            IS_RECLAIMING.store(false, Relaxed);
        }
        previous = resident;
        let pause_ms = (limit.saturating_sub(resident) / GROWTH_BYTES_PER_MS).clamp(10, 1000);
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
    IS_RECLAIMING.store(false, Relaxed);
}

/// Periodically releases this runtime thread's unused memory to the OS; never returns. The allocator does this on its
/// own only while the thread keeps allocating.
pub async fn release_memory_from_time_to_time(release_memory: fn()) {
    loop {
        tokio::time::sleep(RELEASE_EVERY).await;
        release_memory();
    }
}
