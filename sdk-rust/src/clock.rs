//! A clock that includes the time during which the machine is suspended.
//!
//! `std::time::Instant` stops during suspend on Linux, but leases in the store continue to expire. Session deadlines
//! therefore use this clock. They never use the wall clock, which can be changed.

use std::ops::{Add, Sub};
use std::time::Duration;

/// Returns the time of the wall clock, in milliseconds since 1970. Only schedules and records use it.
pub(crate) fn now_ms() -> i64 {
    #[cfg(test)]
    if let Some(elapsed) = crate::virtual_store::elapsed() {
        const START_MS: i64 = 1_800_000_000_000;
        return START_MS + elapsed.as_millis() as i64;
    }
    jiff::Timestamp::now().as_millisecond()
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
