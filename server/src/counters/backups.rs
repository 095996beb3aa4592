//! Results of the scheduled backups.

use super::instruments::{Counter, Gauge};

/// Results of the scheduled backups, as of the last time that this member led.
#[derive(Default)]
pub struct BackupMetrics {
    /// Time of the newest full backup, in milliseconds since 1970.
    pub full_ms: Gauge,
    /// Time of the newest state that the backups can restore, in milliseconds since 1970.
    pub current_ms: Gauge,
    /// Failed attempts.
    pub failures: Counter,
    /// 1 if the last round or the last full backup has failed.
    pub failing: Gauge,
    /// 1 if the last listing of the destination had a recent full backup. Followers set it, too.
    pub found: Gauge,
    /// Fingerprint of the destination and the key. Followers set it, too.
    pub fingerprint: Gauge,
}
