//! Closes the connections that use the most memory while the process is above `--max-memory-bytes`.

use std::time::Duration;

use crate::node::NodeHandle;
use crate::observe::metrics::{Limit, limited, resident_bytes};

/// Bytes per millisecond that clients can make a member allocate. The next check comes before they can reach the limit.
const GROWTH_BYTES_PER_MS: u64 = 4 << 20;

/// Compares the resident memory with its limit; never returns.
pub async fn watch_the_memory(node: NodeHandle) {
    let table = &node.shared().connections;
    let limit = table.limits().memory_bytes;
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut previous = 0;
    loop {
        let resident = resident_bytes();
        if let Some(excess) = resident.checked_sub(limit) {
            // The store alone may exceed the limit, so clients keep a share, unless the process is about to be killed
            // and still grows.
            let is_urgent = excess >= limit / 8 && resident > previous + (1 << 20);
            let kept = if is_urgent { 0 } else { limit / 32 };
            table.free_memory(size(excess), size(kept));
            limited(Limit::Memory);
        }
        previous = resident;
        let pause_ms = (limit.saturating_sub(resident) / GROWTH_BYTES_PER_MS).clamp(10, 1000);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
}
