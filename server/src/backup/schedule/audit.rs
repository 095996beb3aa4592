//! Lists the destination between rounds, to check that it can still restore what the leader reports.
//!
//! An upload proves nothing about the files before it, which a person or a lifecycle rule may have deleted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Schedule;
use super::cursor::{newest_full_ms, newest_successor};
use crate::backup::threads::on_thread;
use crate::backup::{History, Result, Target};
use crate::config::BackupUrl;
use crate::member::NodeHandle;

/// The pause between two audits of a directory grows with its files, as the cost of a listing does.
const PAUSE_PER_FILE: Duration = Duration::from_millis(10);
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// S3 always gets this pause, because it charges for each listing.
const PAUSE_MAX: Duration = Duration::from_secs(50);

impl Schedule {
    /// Looks for lost files, and for a history that supersedes this one.
    ///
    /// # Errors
    /// The destination can't be listed, or has lost a file. After a loss, the leader reports only what is left, and the
    /// next round begins a full backup.
    pub(super) async fn audit_if_due(&mut self, node: &NodeHandle) -> Result<()> {
        let Some(reported) = self.reported else { return Ok(()) };
        // A full backup ends with deletions, which a listing could see in part. A new listing follows it anyway.
        let awaits_full_backup = self.upload.is_some() || self.retry_at.is_some();
        if awaits_full_backup || Instant::now() < self.next_audit_at {
            return Ok(());
        }

        let repository = Arc::clone(&self.repository);
        let listing = on_thread(move || repository.list()).await?;
        self.next_audit_at = Instant::now() + self.pause_after(&listing);
        if let Some(cursor) = &mut self.cursor {
            cursor.successor = newest_successor(&cursor.history, &listing);
        }

        let name = self.history.lock().clone();
        let history = listing.into_iter().find(|history| history.name == name).unwrap_or_default();
        let chain = history.chain(Target::Newest).unwrap_or_default();
        let reaches_reported = chain.last().is_some_and(|last| last.point.index >= reported.index);

        let metrics = &node.counters().backups;
        let full_ms = newest_full_ms(&history, jiff::Timestamp::now().as_millisecond()).unsigned_abs();
        if reaches_reported && full_ms >= metrics.full_ms.get() {
            return Ok(());
        }

        metrics.full_ms.set(full_ms);
        self.report(node, history.newest_restorable());
        self.retry_at = Some(Instant::now());
        let problem = format!(
            "a change file or full backup has vanished, so a new full backup follows: find out what deletes files at \
             the destination; history={name} restorable={:?}",
            history.summary()
        );
        Err(problem.into())
    }

    fn pause_after(&self, listing: &[History]) -> Duration {
        let Ok(Some(BackupUrl::Directory(_))) = self.settings.url() else { return PAUSE_MAX };
        let files: usize = listing.iter().map(|history| history.objects.len()).sum();
        PAUSE_PER_FILE.mul_f64(files as f64).clamp(PAUSE_MIN, PAUSE_MAX)
    }
}
