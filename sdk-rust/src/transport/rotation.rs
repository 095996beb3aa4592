//! The time in which the store refuses the client's password (C-17).

use std::time::Duration;

use tokio::time::Instant;

use crate::error::Error;

/// Limits of the pause before a wrong password is sent again. Members block an address after ten wrong passwords in a
/// minute, and would then refuse the new one too.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The failed logins of a client since its last successful one.
#[derive(Default)]
pub(crate) struct Rotation {
    since: Option<Instant>,
    refusal: Option<Refusal>,
}

struct Refusal {
    password: String,
    error: Error,
    retry_at: Instant,
}

impl Rotation {
    /// Logs a failed login.
    pub fn warn(&mut self, error: &Error) {
        self.since.get_or_insert_with(Instant::now);
        tracing::warn!(%error, duration = ?self.duration(), "cannot log in again, waiting for a new password");
    }

    /// Records that a member has refused `password`, and returns the error for the caller.
    pub fn refused(&mut self, password: String, error: Error) -> Error {
        // The caller reports a refused first login.
        if error.was_accepted() {
            self.warn(&error);
        }
        let retry_at = Instant::now() + self.duration().clamp(PAUSE_MIN, PAUSE_MAX);
        self.refusal = Some(Refusal { password, error: error.clone(), retry_at });
        error
    }

    /// Returns the last error for `password`, if it is too early to send it again.
    pub fn recent_refusal(&self, password: &str) -> Option<Error> {
        let refusal = self.refusal.as_ref()?;
        (refusal.password == password && Instant::now() < refusal.retry_at).then(|| refusal.error.clone())
    }

    /// Records a successful login.
    pub fn end(&mut self) {
        if self.since.is_some() {
            // A warning too, so that no filter shows the start without the end.
            tracing::warn!(duration = ?self.duration(), "logged in again");
        }
        *self = Self::default();
    }

    /// Returns the time since the first failure, in whole seconds.
    fn duration(&self) -> Duration {
        Duration::from_secs(self.since.map_or(0, |since| since.elapsed().as_secs()))
    }
}
