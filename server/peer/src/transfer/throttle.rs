//! Rate limit for sending a snapshot: a token bucket with a burst size of one chunk.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

pub(super) struct Throttle {
    bytes_per_second: Option<u64>,
    /// Earliest time at which the next chunk may be sent.
    paid: Instant,
}

impl Throttle {
    pub fn new(bytes_per_second: Option<u64>) -> Self {
        Self { bytes_per_second, paid: Instant::now() }
    }

    /// Waits until `bytes` more may be sent.
    pub async fn wait(&mut self, bytes: usize) {
        if let Some(start) = self.next_start(Instant::now(), bytes) {
            sleep_until(start).await;
        }
    }

    /// Returns the time at which `bytes` more may be sent; `None` without a rate limit.
    fn next_start(&mut self, now: Instant, bytes: usize) -> Option<Instant> {
        // A rate of zero would wait forever.
        let rate = self.bytes_per_second?.max(1);
        let start = self.paid.max(now);
        self.paid = start + Duration::from_secs_f64(bytes as f64 / rate as f64);
        Some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_sent_at_the_configured_rate() {
        let start = Instant::now();
        let mut throttle = Throttle::new(Some(1000));
        let mut now = start;
        for _ in 0..11 {
            now = throttle.next_start(now, 500).expect("a rate is set");
        }
        let elapsed = now - start;
        assert!((Duration::from_secs(5)..Duration::from_millis(5100)).contains(&elapsed), "{elapsed:?}");
        assert_eq!(Throttle::new(None).next_start(now, 1 << 40), None);
    }
}
