//! Keeps a member waiting if a full or read-only disk prevents its start. A supervisor would give up on a crash loop,
//! or restart the member only minutes after the disk works again.

use std::time::{Duration, Instant};

use folkmoot_core::error::Fatal;
use folkmoot_storage::{DataDir, DiskSpace, StorageError};
use folkmoot_tls::Acceptor;
use tokio::sync::watch;

use crate::config::Config;
use crate::http::{Listener, waiting};
use crate::member::{StartError, peer};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait. A start may succeed although the disk still counts as full.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Waits until the start that failed with `error` is worth another attempt. Meanwhile, health checks fail with the
/// reason, and clients are sent to other members.
///
/// # Errors
/// Returns `error` unless the member has data on a disk that takes no writes.
pub fn wait(
    error: StartError,
    config: &Config,
    listeners: &[Listener],
    tls: Option<&Acceptor>,
) -> Result<(), StartError> {
    let is_unwritable =
        || config.wal_dir.iter().chain([&config.data_dir]).any(|dir| DiskSpace::is_unwritable(dir));
    let is_from_disk = matches!(
        error,
        StartError::Storage(
            StorageError::NoSpace { .. } | StorageError::Io { .. } | StorageError::Engine { .. }
        ) | StartError::Fatal(Fatal::Engine(_))
    );
    if !is_from_disk || !is_unwritable() || !DataDir::has_data(&config.data_dir)? {
        return Err(error);
    }

    let reason = "disk is full or read-only, waiting until it takes writes";
    tracing::error!(%error, "{reason}");
    let reason = watch::Sender::new(reason.to_owned());
    let waited = peer::block_on(async {
        waiting::serve(listeners, tls, &reason)?;

        let began = Instant::now();
        while is_unwritable() && began.elapsed() < RETRY_INTERVAL {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    });
    waited.flatten().map_err(StartError::Thread)
}
