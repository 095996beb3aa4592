//! Counters and histograms built on plain atomics. Recording neither locks nor allocates.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds a number.
    pub fn add(&self, number: u64) {
        self.0.fetch_add(number, Ordering::Relaxed);
    }

    /// Returns the sum.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A value that can be set to any number.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

impl Gauge {
    /// Replaces the number.
    pub fn set(&self, number: u64) {
        self.0.store(number, Ordering::Relaxed);
    }

    /// Returns the number.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A gauge of operations in progress.
#[derive(Debug, Default)]
pub struct InProgress(AtomicU64);

impl InProgress {
    /// Increments the count.
    pub fn begin(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Decrements the count. Each call must match an earlier call to [`Self::begin`].
    pub fn end(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// Increments the count, and returns a guard that decrements it when dropped.
    pub fn enter(&self) -> InProgressGuard<'_> {
        self.begin();
        InProgressGuard(self)
    }

    /// Returns the number.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A guard that decrements an [`InProgress`] count when dropped.
pub struct InProgressGuard<'a>(&'a InProgress);

impl Drop for InProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Upper bounds of the buckets of a histogram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bounds {
    /// The first bound. Each further bound is twice the previous one.
    Doubling(u64),
    /// An explicit list of bounds, in ascending order.
    Listed(&'static [u64]),
}

/// A histogram whose buckets match those of the corresponding etcd metric. It records integers, so durations are stored
/// in nanoseconds.
#[derive(Debug)]
pub struct Histogram {
    bounds: Bounds,
    /// Number of observations in each bucket. The last bucket has no upper bound.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// Recorded units per exported unit, such as nanoseconds per second.
    per_unit: u64,
}

impl Histogram {
    /// Creates a histogram exported in seconds. It has `buckets` bounds, starting at `first` and doubling.
    pub fn in_seconds(first: Duration, buckets: usize) -> Self {
        Self::new(Bounds::Doubling(nanos(first)), buckets, 1_000_000_000)
    }

    /// Creates a histogram exported in milliseconds. It has `buckets` bounds, starting at `first` and doubling.
    pub fn in_milliseconds(first: Duration, buckets: usize) -> Self {
        Self::new(Bounds::Doubling(nanos(first)), buckets, 1_000_000)
    }

    /// Creates a unitless histogram. It has `buckets` bounds, starting at `first` and doubling.
    pub fn of_numbers(first: u64, buckets: usize) -> Self {
        Self::new(Bounds::Doubling(first), buckets, 1)
    }

    /// Creates a histogram exported in seconds. `bounds` must be in nanoseconds and in ascending order.
    pub fn with_bounds(bounds: &'static [u64]) -> Self {
        Self::new(Bounds::Listed(bounds), bounds.len(), 1_000_000_000)
    }

    fn new(bounds: Bounds, buckets: usize, per_unit: u64) -> Self {
        let counts = (0..=buckets).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0), per_unit }
    }

    /// Records a duration.
    pub fn observe(&self, duration: Duration) {
        self.add(nanos(duration), 1);
    }

    /// Records `count` equal durations.
    pub fn observe_many(&self, duration: Duration, count: u64) {
        self.add(nanos(duration), count);
    }

    /// Records `count` observations of `number`.
    pub fn add(&self, number: u64, count: u64) {
        let bucket = match self.bounds {
            Bounds::Doubling(first) => {
                // The bucket index is how many times `first` must be doubled to reach `number`.
                let steps = number.saturating_sub(1) / first;
                (u64::BITS - steps.leading_zeros()) as usize
            }
            Bounds::Listed(bounds) => bounds.partition_point(|bound| *bound < number),
        };
        let last = self.counts.len() - 1;
        self.counts[bucket.min(last)].fetch_add(count, Ordering::Relaxed);
        self.sum.fetch_add(number.wrapping_mul(count), Ordering::Relaxed);
    }

    /// Returns the number of observations.
    pub fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Adds the counts of this histogram to `total`, which must have the same buckets.
    pub fn add_to(&self, total: &mut Distribution) {
        for (count, sum) in self.counts.iter().zip(&mut total.counts) {
            *sum += count.load(Ordering::Relaxed);
        }
        total.sum += self.sum.load(Ordering::Relaxed) as f64 / self.per_unit as f64;
    }

    /// Returns the bounds and counts.
    pub fn read(&self) -> Distribution {
        let bound = |index: usize| match self.bounds {
            Bounds::Doubling(first) => first << index,
            Bounds::Listed(bounds) => bounds[index],
        };
        let buckets = self.counts.len() - 1;
        let mut total = Distribution {
            bounds: (0..buckets).map(|index| bound(index) as f64 / self.per_unit as f64).collect(),
            counts: vec![0; buckets + 1],
            sum: 0.0,
        };
        self.add_to(&mut total);
        total
    }
}

/// Content of one or more histograms, in the unit of the metric.
#[derive(Clone, PartialEq, Debug)]
pub struct Distribution {
    /// Upper bounds of all buckets but the last, which has none.
    pub bounds: Vec<f64>,
    /// Number of observations in each bucket.
    pub counts: Vec<u64>,
    /// Sum of all observations.
    pub sum: f64,
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        let histogram = Histogram::in_seconds(MS, 3);
        for duration in [Duration::ZERO, MS, MS + Duration::from_nanos(1), 2 * MS, 3 * MS, 4 * MS, 5 * MS] {
            histogram.observe(duration);
        }
        let read = histogram.read();
        assert_eq!(read.bounds, [0.001, 0.002, 0.004]);
        assert_eq!(read.counts, [2, 2, 2, 1]);
        assert!((read.sum - 0.016).abs() < 1e-6);
        histogram.observe(Duration::MAX);
        assert_eq!((histogram.count(), histogram.read().counts[3]), (8, 2));
    }

    #[test]
    fn explicit_and_exponential_bounds_give_the_same_counts() {
        let listed = Histogram::with_bounds(&[1_000_000, 2_000_000, 4_000_000]);
        let doubling = Histogram::in_seconds(MS, 3);
        for micros in [0, 999, 1000, 1001, 2000, 2001, 3999, 4000, 4001, 100_000] {
            listed.observe(Duration::from_micros(micros));
            doubling.observe(Duration::from_micros(micros));
        }
        assert_eq!(listed.read(), doubling.read());
    }

    #[test]
    fn histograms_of_several_threads_add_up() {
        let (one, other) = (Histogram::of_numbers(1, 2), Histogram::of_numbers(1, 2));
        one.add(1, 3);
        other.add(9, 2);
        let mut total = one.read();
        other.add_to(&mut total);
        assert_eq!(total, Distribution { bounds: vec![1.0, 2.0], counts: vec![3, 0, 2], sum: 21.0 });
    }
}
