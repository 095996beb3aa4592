//! The delay before a failed tick or message is tried again.

use std::time::Duration;

use crate::error::{Error, Result};

const FIRST_DEFAULT: Duration = Duration::from_secs(1);
const FIRST_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Delay at which the doubling ends.
const DOUBLES_UP_TO: Duration = Duration::from_secs(5 * 60);

/// A delay that doubles with each attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryDelay {
    first: Duration,
}

impl RetryDelay {
    /// Fills in the default, and fails if the delay is out of range.
    pub fn of(first: Option<Duration>) -> Result<Self> {
        let first = first.unwrap_or(FIRST_DEFAULT);
        if first > FIRST_MAX {
            return Err(Error::invalid(format!("retry delay must be at most 24 h retry_delay={first:?}")));
        }
        Ok(Self { first })
    }

    /// Returns the delay after the attempt with this number, in milliseconds.
    pub fn after_ms(self, attempt: u32) -> i64 {
        let doubled = self.first.saturating_mul(2u32.saturating_pow(attempt.saturating_sub(1)));
        doubled.min(DOUBLES_UP_TO.max(self.first)).as_millis() as i64
    }
}
