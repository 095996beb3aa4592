//! Counters and histograms built on plain atomics. Recording neither locks nor allocates.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use folkmoot_core::command::Kind;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const NANOS_PER_MILLISECOND: u64 = 1_000_000;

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

/// A histogram whose buckets match those of the corresponding etcd metric. It records integers, so durations are stored
/// in nanoseconds.
#[derive(Debug)]
pub struct Histogram {
    /// Upper bounds of the buckets, in ascending order.
    bounds: Vec<u64>,
    /// Number of observations in each bucket. The last bucket has no upper bound.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// Recorded units per exported unit, such as nanoseconds per second.
    per_unit: u64,
}

impl Histogram {
    /// Creates a histogram exported in seconds. It has `buckets` bounds, starting at `first` and doubling.
    pub fn in_seconds(first: Duration, buckets: usize) -> Self {
        Self::new(doubling(nanos(first), buckets), NANOS_PER_SECOND)
    }

    /// Creates a histogram exported in milliseconds. It has `buckets` bounds, starting at `first` and doubling.
    pub fn in_milliseconds(first: Duration, buckets: usize) -> Self {
        Self::new(doubling(nanos(first), buckets), NANOS_PER_MILLISECOND)
    }

    /// Creates a unitless histogram. It has `buckets` bounds, starting at `first` and doubling.
    pub fn of_numbers(first: u64, buckets: usize) -> Self {
        Self::new(doubling(first, buckets), 1)
    }

    /// Creates a histogram exported in seconds. `bounds` must be in nanoseconds and in ascending order.
    pub fn with_bounds(bounds: &'static [u64]) -> Self {
        Self::new(bounds.to_vec(), NANOS_PER_SECOND)
    }

    fn new(bounds: Vec<u64>, per_unit: u64) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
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
        let bucket = self.bounds.partition_point(|bound| *bound < number);
        self.counts[bucket].fetch_add(count, Ordering::Relaxed);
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
        let mut total = Distribution {
            bounds: self.bounds.iter().map(|bound| *bound as f64 / self.per_unit as f64).collect(),
            counts: vec![0; self.counts.len()],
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

/// Returns `count` bounds, starting at `first` and doubling.
fn doubling(first: u64, count: usize) -> Vec<u64> {
    (0..count).map(|index| first << index).collect()
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Type of an operation, as in the labels `op` and `type`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A range read.
    Range,
    /// A transaction that only reads.
    ReadonlyTxn,
    /// A command that goes through the Raft log.
    Command(Kind),
}

/// Number of read operations. Their indexes come before those of the commands.
const READS: usize = 2;
/// Size of the tables. A command whose index does not fit is not recorded.
const OPERATIONS_MAX: usize = 64;

impl Operation {
    fn index(self) -> usize {
        match self {
            Self::Range => 0,
            Self::ReadonlyTxn => 1,
            Self::Command(kind) => READS + kind as usize,
        }
    }

    /// Returns all operations.
    pub fn all() -> impl Iterator<Item = Self> {
        let commands = (0..=u8::MAX).filter_map(Kind::from_number).map(Self::Command);
        [Self::Range, Self::ReadonlyTxn].into_iter().chain(commands)
    }

    /// Returns etcd's name for the operation, or the name of the command if etcd has no such operation.
    pub fn name(self) -> String {
        match self {
            Self::Command(Kind::Compact) => "Compaction".into(),
            Self::Command(Kind::MemberPublish) => "ClusterMemberAttrSet".into(),
            Self::Command(Kind::ClusterVersion) => "ClusterVersionSet".into(),
            Self::Command(kind) => format!("{kind:?}"),
            other => format!("{other:?}"),
        }
    }
}

/// A histogram for each operation that occurred, separately for success and failure.
pub struct Durations {
    /// Indexed by operation. Each pair is `[failure, success]`.
    histograms: [[OnceLock<Histogram>; 2]; OPERATIONS_MAX],
    first: Duration,
    buckets: usize,
}

impl Durations {
    /// Creates a table of histograms in seconds. Each has `buckets` bounds, starting at `first` and doubling.
    pub fn new(first: Duration, buckets: usize) -> Self {
        let histograms = std::array::from_fn(|_| [OnceLock::new(), OnceLock::new()]);
        Self { histograms, first, buckets }
    }

    /// Returns the histogram of an operation with this result, and creates it on first use. Returns `None` if the
    /// operation's index is out of range.
    pub fn of(&self, operation: Operation, success: bool) -> Option<&Histogram> {
        let histogram = &self.histograms.get(operation.index())?[usize::from(success)];
        Some(histogram.get_or_init(|| Histogram::in_seconds(self.first, self.buckets)))
    }

    /// Returns the histogram of an operation with this result, if the operation occurred.
    pub fn get(&self, operation: Operation, success: bool) -> Option<&Histogram> {
        self.histograms.get(operation.index())?[usize::from(success)].get()
    }
}

/// Time that a request has spent in each stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stages {
    /// Waiting for the client's request message.
    pub receive: Duration,
    /// Waiting while this member wrote its log.
    pub log: Duration,
    /// Waiting while this member synced its log.
    pub sync: Duration,
    /// Waiting while this member applied log entries.
    pub apply: Duration,
    /// The rest of the wait for a commit or a read index: mostly the network and other members.
    pub quorum: Duration,
    /// Reading or encoding on a blocking thread.
    pub read: Duration,
    /// From the start of a large response until its last byte was written.
    pub send: Duration,
}

impl Stages {
    /// Returns the part of `total` that no stage accounts for. This is mostly time spent waiting for a permit or a
    /// thread.
    pub fn queue(&self, total: Duration) -> Duration {
        let accounted =
            self.receive + self.log + self.sync + self.apply + self.quorum + self.read + self.send;
        total.saturating_sub(accounted)
    }
}

/// A clock that runs only while one thread is busy with an activity. Any thread may read it.
#[derive(Debug)]
pub struct BusyClock {
    origin: Instant,
    /// The clock's reading in nanoseconds, shifted left by one bit. The lowest bit is set while the clock runs; in that
    /// case, add the time since `origin` to get the current reading.
    state: AtomicI64,
}

impl Default for BusyClock {
    fn default() -> Self {
        Self { origin: Instant::now(), state: AtomicI64::new(0) }
    }
}

impl BusyClock {
    /// The bit of `state` that is set while the clock runs.
    const RUNNING: i64 = 1;

    /// Starts the clock at `now`.
    pub fn start(&self, now: Instant) {
        // While the clock runs, a reading adds the age to the stored value. The lowest bit is the flag.
        let offset = self.nanos(now) - self.age(now);
        self.state.store((offset << 1) | Self::RUNNING, Ordering::Relaxed);
    }

    /// Stops the clock at `now`.
    pub fn stop(&self, now: Instant) {
        self.state.store(self.nanos(now) << 1, Ordering::Relaxed);
    }

    /// Returns whether the clock runs.
    pub fn is_running(&self) -> bool {
        self.state.load(Ordering::Relaxed) & Self::RUNNING != 0
    }

    /// Returns the reading at `now`.
    pub fn nanos(&self, now: Instant) -> i64 {
        let state = self.state.load(Ordering::Relaxed);
        let stored = state >> 1;
        let is_running = state & Self::RUNNING != 0;
        if is_running { stored + self.age(now) } else { stored }
    }

    /// Returns the nanoseconds from the creation of the clock to `now`.
    fn age(&self, now: Instant) -> i64 {
        now.duration_since(self.origin).as_nanos() as i64
    }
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
        let one = Histogram::of_numbers(1, 2);
        let other = Histogram::of_numbers(1, 2);
        one.add(1, 3);
        other.add(9, 2);
        let mut total = one.read();
        other.add_to(&mut total);
        assert_eq!(total, Distribution { bounds: vec![1.0, 2.0], counts: vec![3, 0, 2], sum: 21.0 });
    }

    #[test]
    fn there_is_a_histogram_for_every_operation() {
        let durations = Durations::new(Duration::from_millis(1), 14);
        let mut names = Vec::new();
        for operation in Operation::all() {
            names.push(operation.name());
            assert!(durations.get(operation, true).is_none(), "{operation:?} shares a histogram");
            durations
                .of(operation, true)
                .expect("the table is large enough")
                .observe(Duration::from_millis(1));
            assert_eq!(durations.get(operation, true).expect("was created").count(), 1);
            assert!(durations.get(operation, false).is_none());
        }
        assert_eq!(names[..4], ["Range", "ReadonlyTxn", "Put", "DeleteRange"]);
    }
}
