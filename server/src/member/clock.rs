//! The clocks of the core.

use std::time::{Duration, Instant, UNIX_EPOCH};

use folkmoot_core::types::Instant64;
use rustix::time::clock_gettime;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Furthest deadline that [`to_instant`] returns.
const AHEAD_MAX: Duration = Duration::from_secs(3600);

/// Returns the time since the machine started, including suspend: what the core knew before a suspend must not look
/// recent after it. The core itself decides which time counts against a lease.
pub fn now() -> Instant64 {
    let now = clock_gettime(crate::os::BOOT_CLOCK);
    let seconds = u64::try_from(now.tv_sec).expect("time since boot is positive");
    let nanos = u64::try_from(now.tv_nsec).expect("nanoseconds are positive");
    Instant64(seconds * NANOS_PER_SECOND + nanos)
}

/// Converts to an [`Instant`], which condition variables require. Deadlines more than an hour ahead are capped to one
/// hour.
pub fn to_instant(at: Instant64) -> Instant {
    let ahead = at.since(now());
    Instant::now() + ahead.min(AHEAD_MAX)
}

/// Returns the time of day in milliseconds since 1970. It may jump.
pub fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
