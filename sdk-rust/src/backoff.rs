//! Exponential backoff between attempts.

use std::time::Duration;

use rand::RngExt as _;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::error::Error;
use crate::runtime;

const FIRST: Duration = Duration::from_millis(50);
const MOST: Duration = Duration::from_secs(5);
/// Keeps the factor of the bound from overflowing.
const DOUBLINGS_MAX: u32 = 20;
/// A pause takes at most this part of the TTL of a lease.
const TTL_DIVISOR: u32 = 10;
/// A pause grows by this part of the time for which the store has refused the attempts, so that work resumes soon
/// after a short refusal.
const REFUSAL_DIVISOR: u32 = 8;
const REFUSAL_PAUSE_FIRST: Duration = Duration::from_millis(200);
const REFUSAL_PAUSE_MAX: Duration = Duration::from_secs(60);
/// An attempt that lasts longer was accepted, so the next refusal starts with short pauses again.
const REFUSED_WITHIN: Duration = Duration::from_secs(10);

/// Exponential backoff with full jitter. The maximum wait starts at `first` and doubles with each attempt, up to
/// `most`.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    most: Duration,
    attempt: u32,
    refusals: Option<Refusals>,
}

/// A series of attempts that the store has refused.
#[derive(Clone, Copy, Debug)]
struct Refusals {
    since: Instant,
    retry_at: Instant,
}

impl Default for Backoff {
    fn default() -> Self {
        Self::new(FIRST, MOST)
    }
}

impl Backoff {
    pub(crate) fn new(first: Duration, most: Duration) -> Self {
        Self { first, most, attempt: 0, refusals: None }
    }

    /// Returns a backoff that leaves many attempts within the TTL of a lease.
    pub(crate) fn within_ttl(ttl: Duration) -> Self {
        Self::new(FIRST, (ttl / TTL_DIVISOR).clamp(FIRST, MOST))
    }

    /// Returns the upper bound of the next wait.
    fn bound(&self) -> Duration {
        let factor = 1 << self.attempt.min(DOUBLINGS_MAX);
        self.first.saturating_mul(factor).min(self.most)
    }

    /// Returns the next wait, a random time up to the bound, and doubles the bound.
    pub(crate) fn next(&mut self) -> Duration {
        let bound = self.bound();
        self.attempt = self.attempt.saturating_add(1);
        bound.mul_f64(rand::rng().random_range(0.0..=1.0))
    }

    /// Returns the wait after `error`. A lasting refusal needs an operator, so its waits grow to a minute (C-17).
    pub fn next_after(&mut self, error: &Error) -> Duration {
        if !error.is_refusal() {
            return self.next();
        }

        let now = Instant::now();
        let ongoing = self.refusals.filter(|refusals| now <= refusals.retry_at + REFUSED_WITHIN);
        let since = ongoing.map_or(now, |refusals| refusals.since);
        let bound = (REFUSAL_PAUSE_FIRST + (now - since) / REFUSAL_DIVISOR).min(REFUSAL_PAUSE_MAX);
        let pause = rand::random_range(bound / 2..=bound);

        self.refusals = Some(Refusals { since, retry_at: now + pause });
        pause
    }

    /// Resets the bound to `first`, after a success.
    pub(crate) fn reset(&mut self) {
        self.attempt = 0;
        self.refusals = None;
    }

    /// Sleeps until the next attempt is due.
    pub(crate) async fn wait(&mut self) {
        sleep(self.next()).await;
    }

    /// Sleeps for [`Self::next_after`].
    pub async fn wait_after(&mut self, error: &Error) {
        sleep(self.next_after(error)).await;
    }
}

async fn sleep(pause: Duration) {
    let sleep = async { tokio::time::sleep(pause).await };
    // Recipes may be polled outside of tokio.
    match Handle::try_current().or_else(|_| runtime::private()) {
        Ok(handle) => runtime::within(&handle, sleep).await,
        // Without any runtime there is no timer, so the thread itself sleeps.
        Err(_) => std::thread::sleep(pause),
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
