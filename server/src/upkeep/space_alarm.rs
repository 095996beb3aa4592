//! The beginning and the end of a member's `NOSPACE` alarm.
//!
//! As in etcd, an operator disarms the alarm. Two cases need no operator. Each alarm ends with its member. A *disk alarm*
//! ends when its member has space again: that is an alarm for a low disk, or with `--compact-near-quota` for the quota.

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::{Alarm, AlarmKind};
use folkmoot_core::codec;
use folkmoot_storage::Marker;

use crate::member::NodeHandle;
use crate::wire::CallError;

fn own_alarm(node: &NodeHandle) -> Alarm {
    Alarm { member: node.member_id(), kind: AlarmKind::NoSpace }
}

/// Raises this member's `NOSPACE` alarm unless it is already active.
///
/// # Errors
/// Fails if the proposal fails, for example because there is no leader.
pub async fn raise_space_alarm(node: &NodeHandle) -> Result<(), CallError> {
    let alarm = own_alarm(node);
    if node.status().alarms().contains(&alarm) {
        return Ok(());
    }

    let is_disk_low = node.status().disk_low();
    if is_disk_low || node.space().is_some() {
        // With a low disk or `--compact-near-quota`, this member clears the alarm itself once it has space.
        let is_disk_alarm = true;
        record_disk_alarm(node, is_disk_alarm).await;
    }

    node.propose(&Caller::Member, codec::cluster::activate(alarm)).await?;
    tracing::warn!(
        "db-size-bytes" = node.status().engine_total_bytes(),
        "disk-low" = is_disk_low,
        "database has reached --quota-backend-bytes or the disk is nearly full, all members reject writes; \
         free some space, then disarm the NOSPACE alarm"
    );
    Ok(())
}

/// Restores whether the last process of this member has left a disk alarm behind.
pub(super) fn load_disk_alarm(node: &NodeHandle) {
    node.status().swap_disk_alarm(node.data_dir().has_marker(Marker::DiskAlarm));
}

/// Clears this member's alarm if it is a disk alarm. Call it again later, because it fails without a leader.
pub(super) async fn clear_disk_alarm(node: &NodeHandle) {
    if !node.status().has_disk_alarm() {
        return;
    }
    if node.propose(&Caller::Member, codec::cluster::deactivate(own_alarm(node))).await.is_ok() {
        let is_disk_alarm = false;
        record_disk_alarm(node, is_disk_alarm).await;
    }
}

/// On the leader, clears the alarms of removed members. Call it again later, because it can fail.
///
/// No space is at risk: a remaining member that lacks some raises an alarm of its own.
pub(super) async fn clear_alarms_of_removed_members(node: &NodeHandle) {
    if node.status().leader() != Some(node.member_id()) {
        return;
    }

    let alarms = node.status().alarms();
    let is_orphaned =
        |alarm: &&Alarm| alarm.kind == AlarmKind::NoSpace && node.status().removed().contains(&alarm.member);
    if let Some(alarm) = alarms.iter().find(is_orphaned) {
        let _ = node.propose(&Caller::Member, codec::cluster::deactivate(*alarm)).await;
    }
}

/// Records, also for the next start, whether this member must clear its alarm once the disk has space.
async fn record_disk_alarm(node: &NodeHandle, is_disk_alarm: bool) {
    // The marker file needs a write only if the value changes.
    if node.status().swap_disk_alarm(is_disk_alarm) == is_disk_alarm {
        return;
    }

    let node = node.clone();
    let write = move || node.data_dir().set_marker(Marker::DiskAlarm, is_disk_alarm);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "cannot record the cause of the NOSPACE alarm; after a restart, disarm it by hand");
    }
}
