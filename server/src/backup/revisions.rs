//! Keeps revisions, and so fencing tokens, growing through all recoveries that share a destination.
//!
//! A recovery starts above all revisions that the destination knows, and the destination learns the new revision before
//! any client does. A member with data must be able to start without its destination, so both waits are bounded.

use std::io;
use std::time::Duration;

use folkmoot_core::limits::RECOVERY_REVISION_BUMP;

use super::catalogue::REVISION_PREFIX;
use super::threads::in_time;
use super::{History, Repository, Result};
use crate::config::Backups;

/// Longest wait for the listing at the first start after a recovery.
const LIST_TIME_MAX: Duration = Duration::from_secs(15);
/// Longest wait for the record at any other start.
const RECORD_TIME_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the record before the first write after a recovery, where it matters most.
const FIRST_RECORD_TIME_MAX: Duration = Duration::from_secs(120);
/// Records are rounded down to this, so that restarts add no objects. The margin of `bump_above` is five times as large.
const RECORD_STEP: i64 = RECOVERY_REVISION_BUMP.cast_signed() / 10;

/// Returns the histories that the first start of a forced or restored member must respect.
pub(crate) fn list_before_recovery(settings: &Backups) -> Result<Vec<History>> {
    if settings.to.is_empty() {
        return Ok(Vec::new());
    }

    let url = settings.to.clone();
    in_time(LIST_TIME_MAX, move || Repository::new(&url, &[])?.list())
}

/// Stores `revision`, rounded down to [`RECORD_STEP`], as an empty object at the destination. Logs a failure.
///
/// Every start calls this: a member that joins or restarts cannot tell whether a recovery was recorded.
pub(crate) fn record_revision(settings: &Backups, revision: i64, is_recovery: bool) {
    if settings.to.is_empty() || revision < RECORD_STEP {
        return;
    }

    let url = settings.to.clone();
    let name = format!("{REVISION_PREFIX}{:012}", revision - revision % RECORD_STEP);
    if is_recovery {
        tracing::info!(revision, "recording the revision at --backup-to before serving");
    }
    let recorded = in_time(if is_recovery { FIRST_RECORD_TIME_MAX } else { RECORD_TIME_MAX }, move || {
        let destination = Repository::new(&url, &[])?.destination;
        let exists = || destination.check_exists(&name).is_ok();
        // The upload can collide with that of another member.
        if !exists()
            && let Err(error) = destination.put(&name, &mut io::empty(), 0)
            && !exists()
        {
            return Err(error.into());
        }
        Ok(())
    });

    if let Err(error) = recorded {
        tracing::warn!(
            %error,
            "cannot record the revision at --backup-to: a recovery before the next backup may repeat fencing tokens"
        );
    }
}
