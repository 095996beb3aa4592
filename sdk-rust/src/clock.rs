//! A clock that includes the time during which the machine is suspended.
//!
//! `std::time::Instant` stops during suspend on Linux, but leases in the store continue to expire. Session deadlines
//! therefore use this clock. They never use the wall clock, which can be changed.

use std::ops::{Add, Sub};
use std::time::Duration;

/// Clocks that differ by at most this much agree.
pub(crate) const SKEW_MAX_MS: i64 = 10_000;
/// A larger step of the wall clock needs a new [`ClockCheck`].
const STEP_MAX_MS: u64 = 1000;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the time of the wall clock, in milliseconds since 1970. Only schedules and records use it.
pub(crate) fn now_ms() -> i64 {
    #[cfg(test)]
    if let Some(now_ms) = crate::virtual_store::client_now_ms() {
        return now_ms;
    }
    jiff::Timestamp::now().as_millisecond()
}

/// The result of comparing the wall clock with the store's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockCheck {
    started: BootInstant,
    /// The wall clock at `started`.
    started_ms: i64,
    /// What to add to the wall clock; 0 unless it is wrong.
    pub offset_ms: i64,
}

impl ClockCheck {
    pub fn start() -> Self {
        Self { started: BootInstant::now(), started_ms: now_ms(), offset_ms: 0 }
    }

    pub fn corrected_by(self, offset_ms: i64) -> Self {
        Self { offset_ms, ..self }
    }

    /// Returns what the wall clock would show if nobody had set it since the check.
    pub fn steady_ms(self) -> i64 {
        self.started_ms + BootInstant::now().since(self.started).as_millis() as i64
    }

    /// Reads the wall clock. Returns `None` if it was set since the check.
    fn wall_ms(self) -> Option<i64> {
        Some(now_ms()).filter(|wall_ms| wall_ms.abs_diff(self.steady_ms()) <= STEP_MAX_MS)
    }

    pub fn is_current(self) -> bool {
        BootInstant::now().since(self.started) < CHECK_INTERVAL && self.wall_ms().is_some()
    }

    /// Returns the corrected time. A step of the wall clock counts only after the next check.
    pub fn now_ms(self) -> i64 {
        self.wall_ms().unwrap_or_else(|| self.steady_ms()).saturating_add(self.offset_ms)
    }
}

/// A point in time on the boot-time clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BootInstant(Duration);

impl BootInstant {
    /// Returns the current time.
    #[cfg(windows)]
    pub fn now() -> Self {
        // On Windows, `Instant` includes sleep. The offset leaves room to subtract durations.
        static START: std::sync::LazyLock<std::time::Instant> =
            std::sync::LazyLock::new(std::time::Instant::now);
        Self(START.elapsed() + Duration::from_secs(86_400))
    }

    /// Returns the current time.
    #[cfg(unix)]
    pub fn now() -> Self {
        #[cfg(test)]
        if let Some(elapsed) = crate::virtual_store::elapsed() {
            return Self(elapsed);
        }
        let time = rustix::time::clock_gettime(crate::os::BOOT_CLOCK);
        Self(Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32))
    }

    /// Creates the point in time this many nanoseconds after boot.
    #[cfg(test)]
    pub fn from_nanos(nanos: u64) -> Self {
        Self(Duration::from_nanos(nanos))
    }

    /// Returns the nanoseconds since the boot.
    pub fn as_nanos(self) -> u64 {
        self.0.as_nanos() as u64
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for BootInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl Sub<Duration> for BootInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s_4_the_clock_counts_from_boot() {
        let uptime = std::fs::read_to_string("/proc/uptime").expect("exists on Linux");
        let seconds: f64 = uptime.split(' ').next().expect("has two numbers").parse().expect("is a number");
        assert!((BootInstant::now().0.as_secs_f64() - seconds).abs() < 5.0);
    }

    #[test]
    fn elapsed_time_saturates_at_zero() {
        let now = BootInstant::now();
        assert_eq!(now.since(now + Duration::from_secs(1)), Duration::ZERO);
    }
}
