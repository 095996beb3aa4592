//! Decides which errors are outages of the store, and records when this process last met one (C-14).
//!
//! An outage reaches the work of a leader in many forms: as an error of this crate, wrapped in another error, or as the
//! work's own timeout. No inspection of the error finds them all, in six languages. The requests themselves are the
//! evidence instead. The record covers all clients of the process, because the work may use any of them.
//!
//! An outage logs its start and its end, but no retry.

mod log;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

pub use self::log::RetryLog;
pub(crate) use self::log::{OutageLog, is_explained};
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};

/// Time after which a request is evidence of an outage, even if it succeeds or is cancelled.
pub(crate) const SLOW_REQUEST: Duration = Duration::from_millis(500);
/// Time for which an outage explains a failure. The work may clean up or try again before it gives up.
const EXPLAINS_FOR: Duration = Duration::from_secs(60);

/// Returns whether a call failed because the store is unavailable, full or replaced, or no longer accepts the
/// client's credentials, so that it may succeed later.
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
        ErrorKind::AuthFailed => error.was_accepted(),
        _ => false,
    }
}

/// Returns whether the error means that a session, a lock or a leadership was lost.
pub(crate) fn is_loss(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::SessionLost | ErrorKind::NotHeld | ErrorKind::NotLeader)
}

/// Whether the store has accepted one piece of long-running work. Until then a refusal is most likely a mistake, and
/// ends the work. Afterwards it is an outage (C-17).
#[derive(Debug, Default)]
pub struct Acceptance(AtomicBool);

impl Acceptance {
    /// Records that the store has served the work.
    pub fn record(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether the work tries again after `error`: a loss, an outage, or a refusal after its acceptance.
    pub fn outlasts(&self, error: &Error) -> bool {
        // Only accepted work has anything to lose.
        if is_loss(error) {
            self.record();
            return true;
        }
        is_outage(error) || (error.is_refusal() && self.is_recorded())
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

/// Records a refusal as an outage. A leader was accepted, so a refusal explains a failure of its work.
pub(crate) fn record_if_refusal(error: &Error) {
    if error.is_refusal() {
        record();
    }
}

/// Returns whether an outage can explain the failure of work that began at `started` and has just ended (E-8, J-4).
pub(crate) fn explains_failure(started: BootInstant) -> bool {
    let time = started.max(BootInstant::now() - EXPLAINS_FOR);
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
