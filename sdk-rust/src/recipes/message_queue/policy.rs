//! Decides when a failed message returns, when it runs in isolation, and when it is set aside. Performs no I/O.

use std::time::Duration;

use super::ReceiveOptions;
use super::layout::Attempts;
use crate::error::{Error, Result};
use crate::recipes::retry_delay::RetryDelay;
use crate::recipes::time_limit::TimeLimit;

const ATTEMPTS_DEFAULT: u32 = 25;
/// Isolation holds up other messages, so a single kill or outage doesn't cause it.
const CRASHES_BEFORE_ISOLATION: u32 = 2;

/// The next step for a message that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    Deliver,
    /// Deliver it while the client handles no other message.
    Isolate,
    SetAside,
}

/// The options of a receiver, with the defaults filled in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    delay: RetryDelay,
    attempts_max: u32,
    pub time_limit: Option<TimeLimit>,
}

impl Policy {
    /// Fails if a value is out of range.
    pub fn of(options: &ReceiveOptions) -> Result<Self> {
        let delay = RetryDelay::of(options.retry_delay)?;
        let time_limit = TimeLimit::of(options.time_limit, Duration::ZERO)?;
        match options.max_attempts.unwrap_or(ATTEMPTS_DEFAULT) {
            0 => Err(Error::invalid("a message needs at least 1 attempt max_attempts=0")),
            attempts_max => Ok(Self { delay, attempts_max, time_limit }),
        }
    }

    /// Returns the delay after an attempt, in milliseconds. A message becomes a dead letter without a delay.
    pub fn delay_ms(self, attempt: u32) -> i64 {
        if attempt == self.attempts_max { 0 } else { self.delay.after_ms(attempt) }
    }

    /// A crash takes all messages of a process with it, so only one in isolation kills a message. A caller of
    /// `receive` may hold several messages on purpose, and so cannot isolate.
    pub fn treatment(self, earlier: &Attempts, can_isolate: bool) -> Treatment {
        let attempts_left = self.attempts_max.saturating_sub(earlier.counted());
        let crashes = if can_isolate { earlier.crashes } else { 0 };
        match (attempts_left, crashes) {
            (0, 0) => Treatment::SetAside,
            (0, _) if earlier.is_isolated => Treatment::SetAside,
            (0 | 1, 1..) | (_, CRASHES_BEFORE_ISOLATION..) => Treatment::Isolate,
            _ => Treatment::Deliver,
        }
    }
}
