//! Exponential backoff between attempts.

use std::time::Duration;

use rand::RngExt as _;
use tokio::runtime::Handle;

use crate::runtime;

const FIRST: Duration = Duration::from_millis(50);
const MOST: Duration = Duration::from_secs(5);
/// Keeps the factor of the bound from overflowing.
const DOUBLINGS_MAX: u32 = 20;
/// A pause takes at most this part of the TTL of a lease.
const TTL_DIVISOR: u32 = 10;

/// Exponential backoff with full jitter. The maximum wait starts at `first` and doubles with each attempt, up to
/// `most`.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    first: Duration,
    most: Duration,
    attempt: u32,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new(FIRST, MOST)
    }
}

impl Backoff {
    pub fn new(first: Duration, most: Duration) -> Self {
        Self { first, most, attempt: 0 }
    }

    /// Returns a backoff that leaves many attempts within the TTL of a lease.
    pub fn within_ttl(ttl: Duration) -> Self {
        Self::new(FIRST, (ttl / TTL_DIVISOR).clamp(FIRST, MOST))
    }

    /// Returns the upper bound of the next wait.
    fn bound(&self) -> Duration {
        let factor = 1 << self.attempt.min(DOUBLINGS_MAX);
        self.first.saturating_mul(factor).min(self.most)
    }

    /// Returns the next wait, a random time up to the bound, and doubles the bound.
    pub fn next(&mut self) -> Duration {
        let bound = self.bound();
        self.attempt = self.attempt.saturating_add(1);
        bound.mul_f64(rand::rng().random_range(0.0..=1.0))
    }

    /// Resets the bound to `first`, after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }

    /// Sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        let pause = self.next();
        let sleep = async { tokio::time::sleep(pause).await };
        // Recipes may be polled outside of tokio.
        match Handle::try_current().or_else(|_| runtime::private()) {
            Ok(handle) => runtime::within(&handle, sleep).await,
            // Without any runtime there is no timer, so the thread itself sleeps.
            Err(_) => std::thread::sleep(pause),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_3_backoff_doubles_up_to_the_maximum_and_resets() {
        let mut backoff = Backoff::default();
        let bounds: Vec<u64> = (0..9)
            .map(|_| {
                let bound = backoff.bound();
                assert!(backoff.next() <= bound);
                bound.as_millis() as u64
            })
            .collect();
        assert_eq!(bounds, [50, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        backoff.reset();
        assert_eq!(backoff.bound(), Duration::from_millis(50));
    }

    #[test]
    fn a_wait_needs_no_runtime() {
        crate::test_support::block_on(Backoff::default().wait());
    }
}
