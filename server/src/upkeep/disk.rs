//! Raises this member's `NOSPACE` alarm when the data directory's disk is nearly full. The alarm fires early enough
//! that the log and the engine still have room to process deletions and compactions.

use std::time::Duration;

use folkmoot_storage::{BallastFile, DiskSpace};

use super::quota::check_state_memory;
use super::space_alarm::{
    clear_alarms_of_removed_members, clear_disk_alarm, load_disk_alarm, raise_space_alarm,
};
use crate::member::NodeHandle;

/// Longest interval between checks. Writes cause further checks, so that no burst uses up the reserve in between.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of check intervals that [`settle_disk`] waits.
const SETTLE_CHECKS_MAX: usize = 20;

/// After a defragmentation of a nearly full disk: lets the log delete segments, and waits up to two seconds until the
/// free space is detected. Otherwise the first write after `alarm disarm` would raise the alarm again.
pub async fn settle_disk(node: &NodeHandle) {
    if node.status().disk_low() {
        node.storage().flush_and_report();
    }
    for _ in 0..SETTLE_CHECKS_MAX {
        if !node.status().disk_low() {
            break;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Checks the free disk space, and the memory left for keys; never returns.
pub async fn watch_the_disk(node: NodeHandle) {
    let mut ticker = tokio::time::interval(CHECK_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ballast = BallastFile::new(node.data_dir().temp_path("room"));
    load_disk_alarm(&node);
    let mut needs_flush = false;

    loop {
        let backlog = node.storage().backlog();
        tokio::select! {
            _ = ticker.tick() => {}
            () = backlog.grown() => {}
        }

        check_state_memory(&node);
        clear_alarms_of_removed_members(&node).await;

        // The backlog will soon take space, while the ballast file can give its space back.
        let backlog_bytes = backlog.size_bytes();
        let rewrite_bytes_before = node.engine().current().rewrite_bytes();
        // Skip the check if the free space cannot be read. Writes will still fail once the disk is full.
        let Ok(space) = DiskSpace::of(node.data_dir().path()) else { continue };
        let ballast_bytes = ballast.held_bytes();
        adjust_ballast(&node, &mut ballast, space);
        let free_bytes = space.free_bytes.saturating_add(ballast_bytes).saturating_sub(backlog_bytes);
        let mut space = DiskSpace { free_bytes, ..space };

        // During a rewrite, the free space says little about the time after it: the alarm may begin, but not end.
        // `rewrite_bytes` must stay free for the engine to rewrite its database, as in a defragmentation. It is `None`
        // if a rewrite ran just before or after the measurement.
        let rewrite_bytes = rewrite_bytes_before.and(node.engine().current().rewrite_bytes());
        let is_rewriting = rewrite_bytes.is_none();
        if is_rewriting && !space.is_low() {
            continue;
        }
        space.free_bytes = space.free_bytes.saturating_sub(rewrite_bytes.unwrap_or(0));

        let was_low = node.status().disk_low();
        node.status().set_disk_low(space.is_low());
        if !space.is_low() {
            if is_within_quota(&node) && has_margin(space) {
                clear_disk_alarm(&node).await;
            }
            continue;
        }

        if !was_low {
            tracing::warn!(
                "free-bytes" = space.free_bytes,
                "kept-for-defrag-bytes" = rewrite_bytes,
                "needed-bytes" = space.reserved_bytes(),
                "disk is nearly full, rejecting writes that need space; free some"
            );
            needs_flush = true;
        }

        // Fails without a leader; the next check retries.
        if raise_space_alarm(&node).await.is_ok() && needs_flush {
            // The alarm has stopped large writes. This flush shortens the replay at the next start and
            // lets the log delete segments.
            node.storage().flush_and_report();
            needs_flush = false;
        }
    }
}

/// Resizes the ballast file, which reserves space for a full disk. Logs when that space is released.
fn adjust_ballast(node: &NodeHandle, ballast: &mut BallastFile, space: DiskSpace) {
    match ballast.follow(space, node.storage().waits_for_space()) {
        Ok(false) => {}
        Ok(true) => tracing::error!(
            "free-bytes" = space.free_bytes,
            "disk is full, released the space reserved for this case; free some"
        ),
        Err(error) => tracing::debug!(%error, "cannot reserve disk space"),
    }
}

/// Returns whether the quota permits writes. With `--compact-near-quota`, history that can be reclaimed does not count.
fn is_within_quota(node: &NodeHandle) -> bool {
    let size_bytes = node.status().engine_total_bytes();
    match node.space() {
        Some(space) => !space.is_full(),
        None => node.settings().quota_bytes.is_none_or(|quota| size_bytes < quota),
    }
}

/// Returns whether the free space exceeds the reserve by an eighth, so that a cleared alarm does not return at once.
fn has_margin(space: DiskSpace) -> bool {
    space.free_bytes > space.reserved_bytes() / 8 * 9
}
