//! Decides which errors are outages of the store, and records when this process last met one (C-14).
//!
//! An outage reaches the work of a leader in many forms: as an error of this crate, wrapped in another error, or as the
//! work's own timeout. No inspection of the error finds them all, in six languages. The requests themselves are the
//! evidence instead. The record covers all clients of the process, because the work may use any of them.

mod log;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

pub(crate) use self::log::{OutageLog, RetryLog, is_explained};
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};

/// Time after which a request is evidence of an outage, even if it succeeds or is cancelled.
const SLOW_REQUEST: Duration = Duration::from_millis(500);

/// Returns whether a call failed because the store is unavailable, full or replaced, or because a password is
/// being rotated, so that it may succeed later.
pub fn is_outage(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::Unavailable
        | ErrorKind::DeadlineExceeded
        | ErrorKind::Ambiguous
        | ErrorKind::Cancelled
        | ErrorKind::StaleRead
        | ErrorKind::ClusterReset => true,
        // gRPC also has this code for a message that is too large, and will stay so.
        ErrorKind::ResourceExhausted => !error.message().starts_with("grpc:"),
        ErrorKind::AuthFailed => error.awaits_rotation(),
        _ => false,
    }
}

/// Gives access to the time of the last outage, in nanoseconds since the boot; 0 before the first.
fn with_last<T>(access: impl FnOnce(&AtomicU64) -> T) -> T {
    #[cfg(test)]
    if crate::virtual_store::elapsed().is_some() {
        return crate::virtual_store::with(|store| access(&store.last_outage));
    }
    // A lock could be inherited in its locked state by a forked child.
    static LAST: AtomicU64 = AtomicU64::new(0);
    access(&LAST)
}

/// Records that the store has failed this process now.
pub(crate) fn record() {
    let now = BootInstant::now().as_nanos();
    with_last(|last| last.fetch_max(now, Ordering::AcqRel));
}

/// Returns whether the store has failed this process at or after `time`.
pub(crate) fn has_occurred_since(time: BootInstant) -> bool {
    let last = with_last(|last| last.load(Ordering::Acquire));
    last != 0 && last >= time.as_nanos()
}

/// A running request. Dropping it records an outage if the request was slow.
pub(crate) struct RequestTimer(Instant);

impl RequestTimer {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Records an outage if the result is one, and returns the result.
    pub fn finish<T>(self, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(is_outage) {
            record();
        }
        result
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        if self.0.elapsed() >= SLOW_REQUEST {
            record();
        }
    }
}
