//! Measures the member's disks for the core, which decides what a full one means (decision 77). A disk counts as full
//! while the log and the engine still have room to process deletions and compactions.

use std::time::Duration;

use folkmoot_core::node::{Input, MemberSpace};
use folkmoot_storage::{BallastFile, DiskSpace, EngineKind};

use super::quota::check_state_memory;
use crate::member::NodeHandle;

/// Longest interval between checks. Writes cause further checks, so that no burst uses up the reserve in between.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of check intervals that [`settle_disk`] waits.
const SETTLE_CHECKS_MAX: usize = 20;
/// The capacity is rounded down to a multiple of this, so that small changes don't wake the core.
const CAPACITY_STEP_BYTES: u64 = 1 << 20;

/// After a defragmentation of a full disk: lets the log delete segments, and waits up to two seconds until the free
/// space is detected. Otherwise the next write would still be rejected.
pub async fn settle_disk(node: &NodeHandle) {
    let is_full = || node.status().space().full_members.contains(&node.member_id());
    if is_full() {
        node.disk().storage().flush_and_report();
    }
    for _ in 0..SETTLE_CHECKS_MAX {
        if !is_full() {
            break;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns the space on the disk of the database or on that of the log, whichever is closer to its reserve. Returns
/// `None` if the data directory is gone.
pub fn fullest_disk(node: &NodeHandle) -> Option<DiskSpace> {
    DiskSpace::of(node.disk().data_dir().path()).ok().map(|data_disk| or_fuller_log_disk(node, data_disk))
}

fn or_fuller_log_disk(node: &NodeHandle, data_disk: DiskSpace) -> DiskSpace {
    let reserves_left = |disk: &DiskSpace| disk.free_bytes as f64 / disk.reserved_bytes() as f64;
    let log_disk = node.settings().config.wal_dir.as_deref().and_then(|path| DiskSpace::of(path).ok());
    log_disk.filter(|disk| reserves_left(disk) < reserves_left(&data_disk)).unwrap_or(data_disk)
}

/// Checks the free disk space, and the memory left for keys; never returns.
pub async fn watch_the_disk(node: NodeHandle) {
    let mut ticker = tokio::time::interval(CHECK_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ballast = BallastFile::new(node.disk().data_dir().temp_path("room"));
    let mut reported = None;

    loop {
        tokio::select! {
            _ = ticker.tick() => {}
            () = node.disk().storage().backlog().grown() => {}
        }

        check_state_memory(&node);
        if let Some(space) = measure(&node, &mut ballast, reported)
            && reported.replace(space) != Some(space)
        {
            node.core().notify(Input::Space(space));
        }
    }
}

/// Returns the member's space; `None` if it can't be measured now. `before` is the last result.
fn measure(node: &NodeHandle, ballast: &mut BallastFile, before: Option<MemberSpace>) -> Option<MemberSpace> {
    // The backlog will soon take space, while the ballast file can give its space back.
    let backlog_bytes = node.disk().storage().backlog().size_bytes();
    let rewrite_bytes_before = node.disk().engine().current().rewrite_bytes();
    let mut data_disk = DiskSpace::of(node.disk().data_dir().path()).ok()?;
    let free_bytes = data_disk.free_bytes.saturating_add(ballast.held_bytes()).saturating_sub(backlog_bytes);
    adjust_ballast(node, ballast, data_disk);

    // `rewrite_bytes` must stay free for the engine to rewrite its database. It is `None` if a rewrite ran just before
    // or after the measurement.
    let rewrite_bytes = rewrite_bytes_before.and(node.disk().engine().current().rewrite_bytes());
    data_disk.free_bytes = free_bytes.saturating_sub(rewrite_bytes.unwrap_or(0));
    let disk = or_fuller_log_disk(node, data_disk);

    // During a rewrite, the free space says little about the time after it: the disk may become full, but not free.
    let is_rewriting = rewrite_bytes.is_none();
    let was_full = before.is_some_and(|before| before.is_full);
    let has_recovered = has_margin(disk) && !is_rewriting && !node.disk().storage().rejects_writes();
    let is_full = disk.is_low() || (was_full && !has_recovered);
    if is_full && !was_full {
        tracing::warn!(
            "free-bytes" = disk.free_bytes,
            "kept-for-defrag-bytes" = rewrite_bytes,
            "needed-bytes" = disk.reserved_bytes(),
            "is-wal-dir" = disk != data_disk,
            "disk is nearly full; free some space"
        );
        // This shortens the replay at the next start, and lets the log delete segments.
        node.disk().storage().flush_and_report();
    }

    let capacity_bytes = match before {
        Some(before) if is_rewriting || node.counters().engine.defragmenting.get() > 0 => {
            before.capacity_bytes
        }
        _ => capacity_bytes(node, data_disk),
    };
    Some(MemberSpace { is_full, capacity_bytes })
}

/// Returns the size to which the database can grow, on this disk and in memory.
fn capacity_bytes(node: &NodeHandle, disk: DiskSpace) -> u64 {
    let database_bytes = node.disk().database_bytes();
    let room_bytes =
        database_bytes.saturating_add(disk.free_bytes).saturating_sub(disk.left_by_copies_bytes());
    // When other programs fill the disk, giving up a history that is far smaller than the reserve wouldn't help.
    let mut bytes = room_bytes.max(disk.reserved_bytes() / 4);

    let engine = node.disk().engine().current();
    if engine.kind() == EngineKind::Memory {
        // The last quarter is left to the index, the log and the clients.
        let memory_bytes = node.limits().memory_bytes / 4 * 3;
        let overhead_bytes = engine.memory_bytes().saturating_sub(database_bytes);
        bytes = bytes.min(memory_bytes.saturating_sub(overhead_bytes));
    }
    bytes - bytes % CAPACITY_STEP_BYTES
}

/// Resizes the ballast file, which reserves space for a full disk. Logs when that space is released.
fn adjust_ballast(node: &NodeHandle, ballast: &mut BallastFile, space: DiskSpace) {
    match ballast.follow(space, node.disk().storage().waits_for_space()) {
        Ok(false) => {}
        Ok(true) => tracing::error!(
            "free-bytes" = space.free_bytes,
            "disk is full, released the space reserved for this case; free some"
        ),
        Err(error) => tracing::debug!(%error, "cannot reserve disk space"),
    }
}

/// Returns whether the free space exceeds the reserve by an eighth, so that the disk isn't full again at once.
fn has_margin(space: DiskSpace) -> bool {
    space.free_bytes > space.reserved_bytes() / 8 * 9
}
