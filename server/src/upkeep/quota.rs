//! Raises this member's `NOSPACE` alarm when its database exceeds its quota.
//!
//! Members may have different quotas, so applying a command must not depend on the quota, or their states would
//! diverge. Unlike in etcd, the write that exceeds the quota therefore succeeds; the alarm follows and stops later
//! writes.

use std::time::Duration;

use folkmoot_core::error::Error;

use super::space_alarm::raise_space_alarm;
use crate::member::NodeHandle;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Estimated memory of a lease with one key.
const LEASE_BYTES: usize = 256;
/// Memory that each key of a deletion takes until the engine has it.
const DELETION_BYTES: usize = 210;
/// Memory of the caches and buffers that do not shrink with the limit.
const BUFFER_BYTES: u64 = 200 << 20;
/// Index memory per key above which names count as long.
const LONG_NAME_BYTES: usize = 4096;
/// While the engine writes and compacts names of many kilobytes, it has several copies of them.
const LONG_NAME_COPIES: usize = 3;
/// The part of the memory limit for keys and leases, in eighths.
const STEADY_EIGHTHS: u64 = 6;
/// The part while one request deletes all keys. It may briefly use half of the default margin above the limit.
const PEAK_EIGHTHS: u64 = 9;
/// The part that keys and leases get even if the buffers leave less.
const EIGHTHS_MIN: u64 = 2;

/// Returns the percentage of their part of `--max-memory-bytes` that keys and leases take, rounded up.
pub fn state_memory_percent(node: &NodeHandle) -> u64 {
    // The part is some eighths of the limit, less the fixed buffers, but at least `EIGHTHS_MIN` eighths.
    let eighth = node.limits().memory_bytes / 8;
    let percent = |bytes: usize, eighths| {
        let bytes_max = eighth.saturating_mul(eighths).saturating_sub(BUFFER_BYTES).max(EIGHTHS_MIN * eighth);
        (bytes as u64).saturating_mul(100).div_ceil(bytes_max.max(1))
    };

    let index_bytes = node.reader().counts().index_bytes;
    // Two bounds apply: one for the usual memory, and a higher one for the peak while a request deletes all keys.
    let steady_bytes = index_bytes + node.status().counts().leases * LEASE_BYTES;

    let key_count = node.reader().key_count();
    // Only the bytes above `LONG_NAME_BYTES` per key count as long names, which the engine copies as it deletes them.
    let long_name_bytes = index_bytes.saturating_sub(key_count * LONG_NAME_BYTES);
    let peak_bytes = steady_bytes + key_count * DELETION_BYTES + LONG_NAME_COPIES * long_name_bytes;

    percent(steady_bytes, STEADY_EIGHTHS).max(percent(peak_bytes, PEAK_EIGHTHS))
}

/// Publishes whether keys and leases have used up their part of `--max-memory-bytes`. No closed connection frees them,
/// and each start loads them again.
pub(super) fn check_state_memory(node: &NodeHandle) {
    let percent = state_memory_percent(node);
    let is_low = percent > 100;
    if is_low && !node.status().memory_low() {
        tracing::warn!(
            percent,
            "keys and leases fill the memory, rejecting new ones; delete some, or raise --max-memory-bytes"
        );
    }
    node.status().set_memory_low(is_low);
}

/// Compares the database size with the quota whenever the store may have grown. Returns only if no quota is set. A
/// disarmed alarm is not raised again until a write grows the store, so that keys can be deleted to make room.
pub async fn watch_the_quota(node: NodeHandle) {
    let Some(quota) = node.settings().quota_bytes else { return };
    let mut ticker = tokio::time::interval(CHECK_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut last_checked = node.status().growths();
    loop {
        // Counts the commands and snapshots that may have grown the store.
        let growths = node.status().growths();
        // By the next tick, the write that grew the store is queued for the engine, and the measurement includes it.
        ticker.tick().await;
        if growths == last_checked {
            continue;
        }

        match node.disk().storage().measure().await {
            Ok(()) => {}
            // The next check retries.
            Err(Error::DiskFull) => continue,
            // The server is stopping.
            Err(_) => return,
        }

        let is_full = node.status().engine_total_bytes() >= quota;
        // `space` exists with `--compact-near-quota`, and counts as full only once reclaiming has not been enough.
        if is_full && node.admission().space().is_some_and(|space| !space.is_full()) {
            // The excess may be history. The next check sees whether reclaiming it has helped.
            continue;
        }
        // Fails without a leader; the next check retries.
        if !is_full || raise_space_alarm(&node).await.is_ok() {
            last_checked = growths;
        }
    }
}
