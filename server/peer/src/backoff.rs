//! Delays between attempts to connect.

use std::time::Duration;

/// Exponential backoff between a minimum and a maximum. Each delay is shortened at random by up to a half, so that
/// members that were disconnected together do not all reconnect at once.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// Returns to the minimum after a successful attempt.
    pub fn reset(&mut self) {
        self.next = self.min;
    }

    /// Limits the next delay to twice the minimum.
    pub fn keep_short(&mut self) {
        self.next = self.next.min(self.min * 2);
    }

    /// Returns the next delay.
    pub fn wait(&mut self) -> Duration {
        let wait = self.next.mul_f64(rand::random_range(0.5..=1.0));
        self.next = (self.next * 2).min(self.max);
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_the_maximum_and_resets_after_a_success() {
        let min = Duration::from_millis(50);
        let max = Duration::from_secs(2);
        let mut backoff = Backoff::new(min, max);
        for bound in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            let bound = Duration::from_millis(bound);
            let wait = backoff.wait();
            assert!(bound / 2 <= wait && wait <= bound, "bound={bound:?} wait={wait:?}");
        }
        backoff.reset();
        assert!(backoff.wait() <= min);
    }
}
