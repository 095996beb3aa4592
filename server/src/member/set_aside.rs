//! Saves a disputed state before a snapshot replaces it.

use std::sync::Arc;

use folkmoot_core::cluster::AlarmKind;
use folkmoot_core::types::MemberId;
use folkmoot_storage::Database;

use super::storage_thread::StorageContext;
use crate::limits::CopyWriter;

/// The member that an alarm names if the states differ and no side has a quorum.
const UNKNOWN_MEMBER: MemberId = MemberId(0);

/// Returns whether this member's state may have data that the leader's lacks. After a restart only the alarm shows that,
/// and a lagging member receives a snapshot before the next comparison.
pub fn is_disputed(context: &StorageContext) -> bool {
    let suspects = [context.dir.identity().member_id, UNKNOWN_MEMBER];
    let alarms = context.published.alarms();
    let has_alarm =
        alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt && suspects.contains(&alarm.member));
    context.damage.current().is_some() || has_alarm
}

/// Saves the state as a snapshot, or keeps its files if it is unreadable or the disk has no room. A failure does not stop
/// the repair, because the cluster may need this member for its quorum.
pub fn set_aside(engine: &dyn Database, StorageContext { dir, damage, .. }: &StorageContext) {
    // Not even a shutdown cancels the copy, because the installation would follow it.
    let cancel_on_drop = Arc::new(());
    let writer = |file| CopyWriter::new(file, Arc::downgrade(&cancel_on_drop), engine.usage().live_bytes);

    let found_ms = damage.current().map_or(super::wall_ms().cast_signed(), |damage| damage.since_ms);
    let keep_files = || dir.set_aside_database_files(found_ms);
    let kept = match damage.placeholder() {
        Some(_) => keep_files(),
        None => dir.set_aside(&*engine.view(), writer).or_else(|_| keep_files()),
    };

    match kept {
        Ok(path) => tracing::warn!(
            path = %path.display(),
            "set aside the state that the repair replaces; remove it once you have checked the cluster's data"
        ),
        Err(error) => {
            tracing::error!(%error, "cannot set aside the state that the repair replaces, discarding it")
        }
    }
}
