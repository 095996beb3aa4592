//! Keeps the process below `--max-memory-bytes`, and returns unused memory to the system.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{ConnectionTable, IS_RECLAIMING, Limit, limited};
use crate::os::{resident_bytes, trim_c_library};

/// Assumed worst-case memory growth caused by clients, in bytes per millisecond. The next check is scheduled before
/// growth at this rate could reach the limit.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;
/// Bounds of the pause between two checks.
const PAUSE_MS_MIN: u64 = 10;
const PAUSE_MS_MAX: u64 = 1000;
/// The memory counts as growing if it has risen by more than this since the last check.
const GROWING_BYTES: u64 = 1 << 20;
/// The memory limit is divided by these to give the share that clients keep: usually, and in two steps of shrinking.
const SHARE_DIVISOR: u64 = 32;
const SHRUNK_SHARE_DIVISOR: u64 = 128;
const LAST_SHARE_DIVISOR: u64 = 2048;
/// While the memory grows, at least this multiple of the excess is freed.
const GROWING_EXCESS_FACTOR: u64 = 4;
/// The ledger is closed in this many parts, the last of them at a 16th above the limit.
const LEDGER_PARTS: usize = 64;
/// Interval at which each runtime returns its unused memory.
const RELEASE_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between `malloc_trim` calls, each of which briefly blocks the C allocator.
const TRIM_EVERY: Duration = Duration::from_secs(1);

/// Compares the resident memory with the limit, and closes the heaviest connections above it.
pub struct MemoryMonitor {
    table: Arc<ConnectionTable>,
    release_memory: fn(),
    last: Mutex<Check>,
}

struct Check {
    resident_bytes: u64,
    trimmed: Instant,
    next: Instant,
}

impl MemoryMonitor {
    /// Creates a monitor. `release_memory` returns the allocator's unused memory to the system.
    pub fn new(table: Arc<ConnectionTable>, release_memory: fn()) -> Arc<Self> {
        let last = Check { resident_bytes: 0, trimmed: Instant::now(), next: Instant::now() };
        Arc::new(Self { table, release_memory, last: Mutex::new(last) })
    }

    /// Checks the memory until the monitor is dropped.
    pub fn run(monitor: &Weak<Self>) {
        while let Some(next) = monitor.upgrade().map(|monitor| monitor.check()) {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        IS_RECLAIMING.store(false, Relaxed);
    }

    /// Checks the memory if that is due, or blocks until a running check ends. Returns when the next one is due.
    pub fn check(&self) -> Instant {
        let mut last = self.last.lock();
        let start = Instant::now();
        if start < last.next {
            return last.next;
        }

        let limit = self.table.limits.memory_bytes;
        let mut resident = resident_bytes();
        if resident > limit {
            // Release freed memory to the OS first, so that no connection is closed needlessly.
            (self.release_memory)();
            if last.trimmed.elapsed() >= TRIM_EVERY {
                trim_c_library();
                last.trimmed = Instant::now();
            }
            resident = resident_bytes();
        }

        let is_growing = resident > last.resident_bytes + GROWING_BYTES;
        let is_reclaiming = resident > limit && self.reclaim(resident - limit, is_growing);
        IS_RECLAIMING.store(is_reclaiming, Relaxed);

        let ms_until_limit = limit.saturating_sub(resident) / GROWTH_BYTES_PER_MS;
        let pause = Duration::from_millis(ms_until_limit.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX));
        last.resident_bytes = resident;
        last.next = Instant::now() + pause;
        last.next
    }

    /// Closes connections, because the process is `excess` bytes above its limit. Returns whether any connection is
    /// closing.
    fn reclaim(&self, excess: u64, is_growing: bool) -> bool {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let limit = self.table.limits.memory_bytes;
        limited(Limit::Memory);

        // The store alone may exceed the limit, so let clients keep a small share of memory. Shrink that share only if
        // the process risks being killed, that is, if it is far over the limit and still growing. The last step is for
        // small accounts that keep much alive, as a stalled stream does with keys that were deleted.
        let sixteenths_above_limit = excess * 16 / limit;
        let kept = match sixteenths_above_limit {
            2.. if is_growing => limit / LAST_SHARE_DIVISOR,
            1 if is_growing => limit / SHRUNK_SHARE_DIVISOR,
            _ => limit / SHARE_DIVISOR,
        };

        // While memory is growing, free more than the excess: a connection closes only when its task is next polled,
        // and other connections keep allocating until then.
        // The ledger, the sum of the connections' estimated memory, can be far too high. So free at least a part of it
        // that rises with the excess: all of it at a 16th above the limit.
        let parts = size(excess * 16 * LEDGER_PARTS as u64 / limit).min(LEDGER_PARTS);
        let part_of_ledger = self.table.memory_bytes() / LEDGER_PARTS * parts;
        let to_free =
            if is_growing { size(GROWING_EXCESS_FACTOR * excess).max(part_of_ledger) } else { size(excess) };

        self.table.free_memory(to_free, size(kept))
    }

    /// Periodically releases this runtime thread's unused memory to the OS; never returns. The allocator does this on
    /// its own only while the thread keeps allocating.
    pub async fn release_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RELEASE_EVERY).await;
            (self.release_memory)();
        }
    }
}
