//! Checks that a member could continue the backups, before an election makes it do so.
//!
//! Only the leader writes to the destination. Wrong credentials or a missing mount on a follower would otherwise show
//! only after the leader has failed.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_proto::etcdserverpb::BackupSetup;
use sha2::{Digest as _, Sha256};

use super::threads::on_thread;
use super::{Repository, Result};
use crate::member::NodeHandle;

/// Longest time between listings while they have a recent backup.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// First pause after a listing without one. The pause doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Pause between two checks whether the cluster has more than one member.
const ALONE_PAUSE: Duration = Duration::from_secs(1);
/// A listing that takes longer counts as failed until it ends.
const LISTING_TIME_MAX: Duration = Duration::from_secs(60);
/// Time for an election and an upload, as in the alert `FolkmootBackupOld`.
const GRACE: Duration = Duration::from_secs(120);

/// Returns the age at which two backups in a row are missing, in milliseconds.
fn age_max_ms(interval: Duration) -> i64 {
    let age = interval.saturating_mul(2).saturating_add(GRACE);
    i64::try_from(age.as_millis()).unwrap_or(i64::MAX)
}

/// Describes the backups that this member saves while it leads; `None` without a destination.
pub(crate) fn setup(node: &NodeHandle) -> Option<BackupSetup> {
    let settings = &node.settings().config.backups;
    let metrics = &node.counters().backups;
    let has_changes = !settings.changes_interval.is_zero();
    let saving_interval = if has_changes { settings.changes_interval } else { settings.interval };

    (!settings.to.is_empty()).then(|| BackupSetup {
        fingerprint: metrics.fingerprint.get(),
        full_age_max_ms: age_max_ms(settings.interval),
        current_age_max_ms: age_max_ms(saving_interval),
        finds_backups: metrics.found.get() > 0,
    })
}

/// Lists the destination from time to time; never returns.
pub(super) async fn watch(node: NodeHandle, repository: Arc<Repository>) {
    let metrics = &node.counters().backups;
    metrics.fingerprint.set(fingerprint(&repository));

    let interval = node.settings().config.backups.interval;
    let mut retry = RETRY_MIN;
    loop {
        // A lone member leads, and so reports its own failures.
        while node.status().members().len() < 2 {
            tokio::time::sleep(ALONE_PAUSE).await;
        }

        let repository = Arc::clone(&repository);
        let mut listing = std::pin::pin!(on_thread(move || has_recent_backup(&repository, interval)));
        let result = match tokio::time::timeout(LISTING_TIME_MAX, &mut listing).await {
            Ok(result) => result,
            Err(_) => {
                // The thread cannot be cancelled, and further ones would pile up.
                metrics.found.set(0);
                listing.await
            }
        };
        let is_found = result.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the destination for backups");
            false
        });
        metrics.found.set(is_found.into());

        if is_found {
            retry = RETRY_MIN;
            tokio::time::sleep(interval.min(CHECK_INTERVAL)).await;
        } else {
            tokio::time::sleep(retry).await;
            retry = RETRY_MAX.min(2 * retry);
        }
    }
}

/// Returns whether any history has a full backup that is younger than two intervals plus [`GRACE`].
fn has_recent_backup(repository: &Repository, interval: Duration) -> Result<bool> {
    let oldest_ms = jiff::Timestamp::now().as_millisecond().saturating_sub(age_max_ms(interval));
    let mut objects = repository.list()?.into_iter().flat_map(|history| history.objects);
    Ok(objects.any(|object| object.is_full() && object.time_ms >= oldest_ms))
}

/// Returns a hash of the destination's URL and the key. Every user may read the result. It does not reveal the key,
/// which has at least 32 bytes.
fn fingerprint(repository: &Repository) -> u64 {
    let mut hash = Sha256::new();
    hash.update(repository.url(""));
    if let Some(key) = repository.keys.first() {
        hash.update(key.0.as_slice());
    }
    u64::from_be_bytes(*hash.finalize().first_chunk().expect("has 32 bytes"))
}
