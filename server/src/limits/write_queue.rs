//! Shares the Raft log's throughput fairly among clients and key prefixes.
//!
//! A write is proposed immediately as long as the total size of in-flight writes is below a limit, the *window*. Once
//! the window is full, writes wait in this queue, because they can no longer be reordered after entering the log. The
//! queue uses self-clocked fair queueing (Golestani, 1994). A *flow* consists of the queued writes from one connection
//! to one key prefix. A write's cost is multiplied by its connection's flow count or its prefix's flow count, whichever
//! is larger. As a result, a prefix cannot get a larger share by being written through many connections, nor can a
//! connection by writing to many prefixes.
//!
//! Invariants: the writes of a flow start in order; a write queues only while the window is full.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Fixed overhead added to the size of each write, in bytes.
const WRITE_BYTES: usize = 2048;

/// Counters of the writes to one configured prefix, or to all others.
#[derive(Clone, Copy, Default, Debug)]
pub struct WriteCounts {
    /// Writes that have arrived.
    pub writes: u64,
    /// Writes that are queued now.
    pub queued: u64,
    /// Time that writes have spent in the queue.
    pub waited: Duration,
}

/// A member's fair write queue. See the module documentation.
pub struct WriteQueue {
    window_bytes: usize,
    prefixes: Vec<String>,
    hasher: RandomState,
    state: Mutex<State>,
}

/// Id of a connection, and hash of a prefix.
type FlowId = (u64, u64);
/// Virtual finish time, and order of arrival.
type Position = (u128, u64);

#[derive(Default)]
struct State {
    in_flight_bytes: usize,
    /// Virtual finish time of the most recently dequeued write.
    clock: u128,
    arrivals: u64,
    /// The flows, ordered by the virtual finish time of their oldest write. Later writes get a finish time only when
    /// they are scheduled, so a flow is not charged for writes that time out before then.
    schedule: BTreeMap<Position, FlowId>,
    flows: HashMap<FlowId, Flow>,
    flows_of_connection: HashMap<u64, usize>,
    flows_of_prefix: HashMap<u64, usize>,
    /// One entry per configured prefix, and one for the others.
    counts: Vec<WriteCounts>,
}

#[derive(Default)]
struct Flow {
    /// Queued writes by their order of arrival; never empty.
    writes: BTreeMap<u64, Queued>,
    /// Key in [`State::schedule`].
    position: Position,
}

struct Queued {
    bytes: usize,
    counts: usize,
    since: Instant,
    /// Dropped when the write may start.
    _start: oneshot::Sender<()>,
}

/// A write that is queued or in flight. Drop it when the write is applied or abandoned.
pub struct WritePermit {
    queue: Arc<WriteQueue>,
    bytes: usize,
    queued: Option<(FlowId, u64, oneshot::Receiver<()>)>,
}

impl WriteQueue {
    /// Creates a queue. Each of `prefixes` gets a share and counters of its own.
    pub fn new(window_bytes: usize, prefixes: Vec<String>) -> Arc<Self> {
        let state = State { counts: vec![WriteCounts::default(); prefixes.len() + 1], ..State::default() };
        Arc::new(Self { window_bytes, prefixes, hasher: RandomState::new(), state: Mutex::new(state) })
    }

    /// Registers a write of `bytes` to `key`. `connection` is called only if the write must queue.
    pub fn enter(
        self: &Arc<Self>,
        connection: impl FnOnce() -> u64,
        key: &[u8],
        bytes: usize,
    ) -> WritePermit {
        let matching =
            self.prefixes.iter().enumerate().filter(|(_, prefix)| key.starts_with(prefix.as_bytes()));
        let configured = matching.max_by_key(|(_, prefix)| prefix.len());
        let (counts, bytes) = (configured.map_or(self.prefixes.len(), |(at, _)| at), bytes + WRITE_BYTES);
        let mut state = self.state.lock();
        state.counts[counts].writes += 1;
        let queued = if state.in_flight_bytes < self.window_bytes {
            state.in_flight_bytes += bytes;
            None
        } else {
            let prefix = configured.map_or_else(|| default_prefix(key), |(_, prefix)| prefix.as_bytes());
            let (flow, (start, started)) = ((connection(), self.hasher.hash_one(prefix)), oneshot::channel());
            Some((
                flow,
                state.push(flow, Queued { bytes, counts, since: Instant::now(), _start: start }),
                started,
            ))
        };
        WritePermit { queue: Arc::clone(self), bytes, queued }
    }

    /// Returns the counters by configured prefix. The empty prefix stands for all other writes.
    pub fn counts(&self) -> impl Iterator<Item = (&str, WriteCounts)> {
        self.prefixes.iter().map(String::as_str).chain([""]).zip(self.state.lock().counts.clone())
    }

    /// Returns the number of connections that have queued writes.
    pub fn queued_connections(&self) -> usize {
        self.state.lock().flows_of_connection.len()
    }
}

/// Returns up to two leading directories of a key, such as `/registry/pods/`.
fn default_prefix(key: &[u8]) -> &[u8] {
    let slash = memchr::memchr_iter(b'/', key).filter(|at| *at > 0).take(2).last();
    &key[..slash.map_or(0, |at| at + 1)]
}

impl State {
    /// Queues a write and returns its number.
    fn push(&mut self, id: FlowId, write: Queued) -> u64 {
        self.arrivals += 1;
        self.counts[write.counts].queued += 1;
        let flow = self.flows.entry(id).or_default();
        flow.writes.insert(self.arrivals, write);
        if flow.writes.len() == 1 {
            *self.flows_of_connection.entry(id.0).or_default() += 1;
            *self.flows_of_prefix.entry(id.1).or_default() += 1;
            self.schedule(id);
        }
        self.arrivals
    }

    /// Gives a flow its next turn, if it has more writes.
    fn schedule(&mut self, id: FlowId) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        let (number, first) = flow.writes.first_key_value().expect("no flow is empty");
        let sharing = self.flows_of_connection[&id.0].max(self.flows_of_prefix[&id.1]);
        flow.position = (self.clock + first.bytes as u128 * sharing as u128, *number);
        self.schedule.insert(flow.position, id);
    }

    /// Removes the write whose turn it is.
    fn pop(&mut self) -> Option<Queued> {
        let ((finish, _), id) = self.schedule.pop_first()?;
        self.clock = finish;
        let write = self.remove(id, *self.flows[&id].writes.keys().next()?);
        self.schedule(id);
        write
    }

    /// Removes a write, unless it has left the queue.
    fn remove(&mut self, id: FlowId, number: u64) -> Option<Queued> {
        let flow = self.flows.get_mut(&id)?;
        let write = flow.writes.remove(&number)?;
        self.counts[write.counts].queued -= 1;
        self.counts[write.counts].waited += write.since.elapsed();
        if flow.writes.is_empty() {
            self.schedule.remove(&flow.position);
            self.flows.remove(&id);
            for (flows, id) in [(&mut self.flows_of_connection, id.0), (&mut self.flows_of_prefix, id.1)] {
                if let Some(count @ 2..) = flows.remove(&id) {
                    flows.insert(id, count - 1);
                }
            }
        }
        Some(write)
    }
}

impl WritePermit {
    /// Waits until the write may enter the log. Returns `false` after `timeout`.
    pub async fn start_within(&mut self, timeout: Duration) -> bool {
        if let Some((.., started)) = &mut self.queued
            && tokio::time::timeout(timeout, started).await.is_ok()
        {
            self.queued = None;
        }
        self.queued.is_none()
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        // Dropping `started` wakes the writers. It is declared before the lock guard, so that this happens after the
        // lock is released.
        let mut started = Vec::new();
        let mut state = self.queue.state.lock();
        if self.queued.as_ref().and_then(|(flow, number, _)| state.remove(*flow, *number)).is_none() {
            state.in_flight_bytes -= self.bytes;
        }
        while state.in_flight_bytes < self.queue.window_bytes
            && let Some(write) = state.pop()
        {
            state.in_flight_bytes += write.bytes;
            started.push(write);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn has_started(permit: &WritePermit) -> bool {
        let Some((flow, number, _)) = &permit.queued else { return true };
        permit.queue.state.lock().flows.get(flow).is_none_or(|flow| !flow.writes.contains_key(number))
    }

    #[test]
    fn a_flow_does_not_pay_for_abandoned_writes() {
        let queue = WriteQueue::new(1, Vec::new());
        let mut others: Vec<_> = (0..10).map(|_| queue.enter(|| 1, b"a/", 0)).collect();
        let mut own: Vec<_> = (0..1000).map(|_| queue.enter(|| 2, b"b/", 0)).collect();
        own.drain(..999);
        others.drain(..2);
        assert!(has_started(&own[0]));
    }

    /// Queues 1,000 writes, followed by a write from connection 0 to `/r/pods/a`. Returns how many writes start before
    /// the last one.
    fn writes_ahead(flood: impl Fn(u64) -> (u64, String)) -> usize {
        let queue = WriteQueue::new(1, Vec::new());
        let enter = |(connection, key): (u64, String)| queue.enter(|| connection, key.as_bytes(), 100);
        let mut flood: Vec<_> = (0..1000).map(flood).map(enter).collect();
        let last = enter((0, "/r/pods/a".into()));
        while !has_started(&last) {
            flood.remove(flood.iter().position(has_started).expect("one write is in flight"));
        }
        1000 - flood.len()
    }

    #[test]
    fn a_write_overtakes_every_flood_except_that_of_its_own_flow() {
        assert_eq!(writes_ahead(|n| (0, format!("/r/events/{n}"))), 2, "same connection");
        assert_eq!(writes_ahead(|n| (1, format!("/r/pods/{n}"))), 2, "same prefix");
        assert_eq!(writes_ahead(|n| (n + 1, format!("/r/events/{n}/a"))), 2, "many connections");
        assert_eq!(writes_ahead(|n| (1, format!("/r/{n}/a"))), 2, "many prefixes");
        assert_eq!(writes_ahead(|n| (0, format!("/r/pods/{n}"))), 1000);
    }

    #[test]
    fn a_write_is_counted_under_its_longest_configured_prefix() {
        let queue = WriteQueue::new(1, vec!["ab".into(), "a".into()]);
        let _permits = ["abc", "abd", "ac", "b"].map(|key| queue.enter(|| 1, key.as_bytes(), 0));
        let counts: Vec<_> =
            queue.counts().map(|(prefix, counts)| (prefix, counts.writes, counts.queued)).collect();
        assert_eq!(counts, [("ab", 2, 1), ("a", 1, 1), ("", 1, 1)]);
    }

    proptest! {
        #[test]
        fn cancellations_leak_nothing(steps in prop::collection::vec((0..3u64, 0..3u8, 0..4000usize), 0..200)) {
            let (queue, mut permits) = (WriteQueue::new(5000, Vec::new()), Vec::new());
            for (connection, prefix, number) in steps {
                permits.push(queue.enter(|| connection, &[prefix, b'/'], number));
                if number % 2 == 0 {
                    permits.remove(number / 2 % permits.len());
                }
                let started: usize = permits.iter().filter(|one| has_started(one)).map(|one| one.bytes).sum();
                let state = queue.state.lock();
                prop_assert!(state.in_flight_bytes == started && (started >= 5000 || state.schedule.is_empty()));
            }
            drop(permits);
            let state = queue.state.lock();
            let left = [state.flows.len(), state.flows_of_connection.len(), state.flows_of_prefix.len()];
            prop_assert_eq!((state.in_flight_bytes, left), (0, [0; 3]));
        }
    }
}
