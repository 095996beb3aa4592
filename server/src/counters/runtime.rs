//! Counters for one tokio runtime. Only that runtime's thread writes them, so there is no contention between CPUs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::command::Kind;
use http::HeaderValue;

use super::instruments::{Counter, Durations, Histogram, InProgress, Operation};
use crate::wire::{CODES, Method};

/// Number of client API versions, starting at 3.0, that are counted separately.
const CLIENT_MINORS: usize = 16;
/// Time after which a read-index request counts as slow. etcd retries the request at this point.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// Counters of one runtime.
#[repr(align(128))]
pub struct RuntimeMetrics {
    /// gRPC calls.
    pub calls: CallMetrics,
    /// Durations of requests from their arrival to their result.
    pub requests: Durations,
    /// Durations of local range reads, as `[failure, success]`.
    pub ranges: [Histogram; 2],
    /// Ranges read by read-only transactions.
    pub txn_ranges: Counter,
    /// Commands that wait for their result.
    pub proposals_pending: InProgress,
    /// Commands that got no result: they timed out or their client is gone.
    pub proposals_failed: Counter,
    /// Read-index requests that failed.
    pub read_indexes_failed: Counter,
    /// Read-index requests that took long or timed out.
    pub read_indexes_slow: Counter,
    /// Events sent to watchers.
    pub events: Counter,
    /// Leases renewed for clients of this runtime.
    pub leases_renewed: Counter,
    /// Open connections of clients.
    pub connections: InProgress,
    /// Call counts by call type (unary, stream) and client API version. The last slot counts all other versions.
    clients: [[Counter; CLIENT_MINORS + 1]; 2],
}

impl RuntimeMetrics {
    /// Creates the counters for one runtime. `extensive` enables call duration histograms.
    pub fn new(extensive: bool) -> Self {
        let range = || Histogram::in_seconds(Duration::from_micros(100), 20);
        Self {
            calls: CallMetrics::new(extensive),
            requests: Durations::new(Duration::from_millis(1), 14),
            ranges: [range(), range()],
            txn_ranges: Counter::default(),
            proposals_pending: InProgress::default(),
            proposals_failed: Counter::default(),
            read_indexes_failed: Counter::default(),
            read_indexes_slow: Counter::default(),
            events: Counter::default(),
            leases_renewed: Counter::default(),
            connections: InProgress::default(),
            clients: Default::default(),
        }
    }

    /// Counts a call by the API version that its client sent.
    pub fn client_request(&self, method: Method, version: Option<&HeaderValue>) {
        self.clients[usize::from(method.server_streams())][client_minor(version)].increment();
    }

    /// Returns call counts by call type and client API version. Anything other than an etcd version is reported as
    /// `unknown`, so that clients cannot create arbitrary label values.
    pub fn client_requests(&self) -> impl Iterator<Item = (&'static str, String, u64)> {
        let mut requests = Vec::new();
        for (call_type, counts) in ["unary", "stream"].into_iter().zip(&self.clients) {
            for (minor, count) in counts.iter().enumerate() {
                let version =
                    if minor == CLIENT_MINORS { "unknown".to_owned() } else { format!("3.{minor}") };
                requests.push((call_type, version, count.get()));
            }
        }
        requests.into_iter()
    }

    /// Measures a read request.
    pub fn read(&self, operation: Operation) -> TimedRequest<'_> {
        TimedRequest { metrics: self, operation, start: Instant::now(), success: false }
    }

    /// Records the duration of a local range read.
    pub fn range(&self, start: Instant, success: bool) {
        self.ranges[usize::from(success)].observe(start.elapsed());
    }

    /// Counts a command as pending until the returned guard is dropped. Its duration is measured from `start`.
    pub fn proposal(&self, kind: Kind, start: Instant) -> Proposal<'_> {
        self.proposals_pending.begin();
        let request =
            TimedRequest { metrics: self, operation: Operation::Command(kind), start, success: false };
        Proposal { request, is_answered: false }
    }

    /// Records a read-index request of this duration.
    pub fn read_index(&self, duration: Duration, success: bool) {
        if duration >= SLOW_READ_INDEX {
            self.read_indexes_slow.increment();
        }
        if !success {
            self.read_indexes_failed.increment();
        }
    }

    /// Counts a connection as open until the returned guard is dropped.
    pub fn connection(self: &Arc<Self>) -> OpenConnection {
        self.connections.begin();
        OpenConnection(Arc::clone(self))
    }
}

/// Returns the minor number of the versions `3.0` to `3.15`, and [`CLIENT_MINORS`] for all others.
fn client_minor(version: Option<&HeaderValue>) -> usize {
    let minor = version.and_then(|version| version.as_bytes().strip_prefix(b"3."));
    match minor {
        Some([digit @ b'0'..=b'9']) => usize::from(digit - b'0'),
        Some([b'1', digit @ b'0'..=b'5']) => 10 + usize::from(digit - b'0'),
        _ => CLIENT_MINORS,
    }
}

/// A request in progress. It counts as failed unless [`Self::succeeded`] is called.
pub struct TimedRequest<'a> {
    metrics: &'a RuntimeMetrics,
    operation: Operation,
    start: Instant,
    success: bool,
}

impl TimedRequest<'_> {
    /// Records the end of a successful request.
    pub fn succeeded(mut self) {
        self.success = true;
    }
}

impl Drop for TimedRequest<'_> {
    fn drop(&mut self) {
        if let Some(histogram) = self.metrics.requests.of(self.operation, self.success) {
            histogram.observe(self.start.elapsed());
        }
    }
}

/// A pending command. It counts as failed if this guard is dropped before a result is recorded.
pub struct Proposal<'a> {
    request: TimedRequest<'a>,
    is_answered: bool,
}

impl Proposal<'_> {
    /// Records the result: success, or an error from the state machine.
    pub fn answered(mut self, success: bool) {
        self.is_answered = true;
        self.request.success = success;
    }
}

impl Drop for Proposal<'_> {
    fn drop(&mut self) {
        self.request.metrics.proposals_pending.end();
        if !self.is_answered {
            self.request.metrics.proposals_failed.increment();
        }
    }
}

/// An open connection of a client.
pub struct OpenConnection(Arc<RuntimeMetrics>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.connections.end();
    }
}

/// Bounds of the buckets for the duration of calls, in nanoseconds, as in etcd.
const HANDLING_BOUNDS: &[u64] = &[
    5_000_000,
    10_000_000,
    25_000_000,
    50_000_000,
    100_000_000,
    250_000_000,
    500_000_000,
    1_000_000_000,
    2_500_000_000,
    5_000_000_000,
    10_000_000_000,
];

/// Counters of the calls of one runtime.
pub struct CallMetrics {
    /// Per-method counters, in the order of [`Method::ALL`].
    pub methods: [MethodMetrics; Method::ALL.len()],
    /// Bytes of received messages.
    pub received_bytes: Counter,
    /// Bytes of sent messages.
    pub sent_bytes: Counter,
    /// Per-method call durations, in the order of [`Method::ALL`]; only with `--metrics=extensive`.
    pub handling: Option<Box<[Histogram]>>,
}

/// Counters for one gRPC method.
#[derive(Default)]
pub struct MethodMetrics {
    /// Calls that began.
    pub started: Counter,
    /// Messages received.
    pub received: Counter,
    /// Messages sent.
    pub sent: Counter,
    /// Finished calls, indexed by status code.
    pub handled: [Counter; CODES.len()],
}

impl CallMetrics {
    /// Creates the counters, with durations if `extensive` is set.
    pub fn new(extensive: bool) -> Self {
        let histograms = || Method::ALL.iter().map(|_| Histogram::with_bounds(HANDLING_BOUNDS)).collect();
        Self {
            methods: std::array::from_fn(|_| MethodMetrics::default()),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            handling: extensive.then(histograms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics() -> RuntimeMetrics {
        RuntimeMetrics::new(false)
    }

    #[test]
    fn unrecognized_client_versions_share_the_label_unknown() {
        let metrics = metrics();
        for version in ["3.4", "3.15", "3.16", "3.007", "4.1", "3.", "\u{e9}vil"] {
            let version = HeaderValue::from_bytes(version.as_bytes()).expect("a header");
            metrics.client_request(Method::Put, Some(&version));
        }
        metrics.client_request(Method::Watch, None);
        let used: Vec<_> = metrics.client_requests().filter(|(.., count)| *count > 0).collect();
        let expected =
            [("unary", "3.4", 1), ("unary", "3.15", 1), ("unary", "unknown", 5), ("stream", "unknown", 1)];
        assert_eq!(used, expected.map(|(name, version, count)| (name, version.to_owned(), count)));
    }

    #[test]
    fn a_command_without_a_result_counts_as_failed() {
        let metrics = metrics();
        let one = metrics.proposal(Kind::Put, Instant::now());
        let two = metrics.proposal(Kind::Put, Instant::now());
        assert_eq!(metrics.proposals_pending.get(), 2);
        one.answered(false);
        assert_eq!((metrics.proposals_pending.get(), metrics.proposals_failed.get()), (1, 0));
        drop(two);
        assert_eq!((metrics.proposals_pending.get(), metrics.proposals_failed.get()), (0, 1));
        let failed = metrics.requests.of(Operation::Command(Kind::Put), false).expect("is recorded");
        assert_eq!(failed.count(), 2);
    }

    #[test]
    fn slow_and_failed_read_indexes_are_counted_separately() {
        let metrics = metrics();
        metrics.read_index(SLOW_READ_INDEX, true);
        metrics.read_index(Duration::ZERO, false);
        metrics.read_index(Duration::ZERO, true);
        assert_eq!((metrics.read_indexes_slow.get(), metrics.read_indexes_failed.get()), (1, 1));
    }
}
