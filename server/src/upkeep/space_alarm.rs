//! The beginning and the end of a member's `NOSPACE` alarm.
//!
//! As in etcd, an operator disarms the alarm. Two cases need no operator. Each alarm ends with its member. With
//! `--compact-near-quota`, it also ends when its member is below the quota again. A full disk raises no alarm.

use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::{Alarm, AlarmKind};
use folkmoot_core::codec;
use folkmoot_storage::Marker;

use crate::member::NodeHandle;
use crate::wire::CallError;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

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

    if node.admission().space().is_some() {
        record_quota_alarm(node, true).await;
    }

    node.propose(&Caller::Member, codec::cluster::activate(alarm)).await?;
    tracing::warn!(
        "db-size-bytes" = node.status().engine_total_bytes(),
        "database has reached --quota-backend-bytes, all members reject writes; \
         free some space, then disarm the NOSPACE alarm"
    );
    Ok(())
}

/// Clears the alarms that need no operator; never returns.
pub async fn clear_space_alarms(node: NodeHandle) {
    node.status().swap_quota_alarm(node.disk().data_dir().has_marker(Marker::QuotaAlarm));
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        clear_alarms_of_removed_members(&node).await;

        if node.status().has_quota_alarm()
            && is_within_quota(&node)
            && node.propose(&Caller::Member, codec::cluster::deactivate(own_alarm(&node))).await.is_ok()
        {
            record_quota_alarm(&node, false).await;
        }
    }
}

/// Returns whether the quota permits writes. With `--compact-near-quota`, history that can be reclaimed does not count.
fn is_within_quota(node: &NodeHandle) -> bool {
    let size_bytes = node.status().engine_total_bytes();
    match node.admission().space() {
        Some(space) => !space.is_full(),
        None => node.settings().quota_bytes.is_none_or(|quota| size_bytes < quota),
    }
}

/// On the leader, clears the alarms of removed members. Call it again later, because it can fail.
///
/// No space is at risk: a remaining member that lacks some raises an alarm of its own.
async fn clear_alarms_of_removed_members(node: &NodeHandle) {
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

/// Records, also for the next start, whether this member must clear its alarm once it is below the quota.
async fn record_quota_alarm(node: &NodeHandle, is_raised: bool) {
    // The marker file needs a write only if the value changes.
    if node.status().swap_quota_alarm(is_raised) == is_raised {
        return;
    }

    let node = node.clone();
    let write = move || node.disk().data_dir().set_marker(Marker::QuotaAlarm, is_raised);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "cannot record the cause of the NOSPACE alarm; after a restart, disarm it by hand");
    }
}
