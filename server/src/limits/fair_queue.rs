//! The queue in which clients take turns: for the Raft log, and for the threads of logins and of long reads.
//!
//! A write, or other work, starts immediately as long as the total size in flight is below a limit, the *window*. Once
//! the window is full, writes wait here, because they can no longer be reordered after entering the log. The queue uses
//! self-clocked fair queueing (Golestani, 1994) on two levels: among [`Owner`]s, and among the flows of one owner.
//!
//! A *flow* consists of the queued writes from one connection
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

use super::context::RequestContext;
use super::shares::{Owner, Shares};
use super::usage::Usage;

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

/// A fair queue. See the module documentation.
pub struct FairQueue {
    window_bytes: usize,
    pending_max: usize,
    prefixes: Vec<String>,
    hasher: RandomState,
    state: Mutex<State>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FlowId {
    connection: u64,
    prefix_hash: u64,
}

/// Virtual finish time, and order of arrival.
type Position = (u128, u64);

#[derive(Default)]
struct State {
    in_flight_bytes: usize,
    /// Writes that are queued or in flight.
    pending_count: usize,
    shares: Shares,
    /// Virtual finish time of the most recent turn of an owner.
    clock: u128,
    arrivals: u64,
    schedule: BTreeMap<Position, Owner>,
    owners: HashMap<Owner, Flows>,
    /// One entry per configured prefix, and one for the others.
    counts: Vec<WriteCounts>,
}

/// The queued writes of one owner; never empty.
#[derive(Default)]
struct Flows {
    /// Key in [`State::schedule`].
    position: Position,
    /// Virtual finish time of the most recently dequeued write.
    clock: u128,
    /// The flows, ordered by the virtual finish time of their oldest write. Later writes get a finish time only when
    /// they are scheduled, so a flow is not charged for writes that time out before then.
    schedule: BTreeMap<Position, FlowId>,
    flows: HashMap<FlowId, Flow>,
    flows_of_connection: HashMap<u64, usize>,
    flows_of_prefix: HashMap<u64, usize>,
}

#[derive(Default)]
struct Flow {
    /// Queued writes by their order of arrival; never empty.
    writes: BTreeMap<u64, Queued>,
    /// Key in [`Flows::schedule`].
    position: Position,
}

struct Queued {
    bytes: usize,
    /// Index in [`State::counts`].
    counts_at: usize,
    since: Instant,
    /// Dropped when the write may start.
    _start: oneshot::Sender<()>,
}

/// A write that is queued or in flight. Drop it when the write is applied or abandoned.
pub struct Turn {
    queue: Arc<FairQueue>,
    owner: Owner,
    bytes: usize,
    queued: Option<Ticket>,
}

/// Identifies a write that has had to queue.
struct Ticket {
    flow: FlowId,
    /// Its order of arrival.
    number: u64,
    /// The sender is dropped when the write may start.
    started: oneshot::Receiver<()>,
}

impl FairQueue {
    /// Creates a queue for `pending_max` writes. Each of `prefixes` gets a share and counters of its own.
    pub fn new(window_bytes: usize, pending_max: usize, prefixes: Vec<String>) -> Arc<Self> {
        // The last entry counts the writes outside all prefixes.
        let state = State { counts: vec![WriteCounts::default(); prefixes.len() + 1], ..State::default() };
        Arc::new(Self {
            window_bytes,
            pending_max,
            prefixes,
            hasher: RandomState::new(),
            state: Mutex::new(state),
        })
    }

    /// Creates a queue that runs `threads` pieces of work at once. They enter without a key or a size.
    pub fn for_threads(threads: usize, pending_max: usize) -> Arc<Self> {
        Self::new(threads * WRITE_BYTES, pending_max, Vec::new())
    }

    /// Registers the current call's write of `bytes` to `key`. Returns `None` if its owner's share is used up.
    pub fn enter(self: &Arc<Self>, key: &[u8], bytes: usize) -> Option<Turn> {
        let connection = RequestContext::with(|call| Arc::as_ptr(call.usage()).addr() as u64);
        self.enter_as(Owner::current(), connection.unwrap_or(0), key, bytes)
    }

    /// Like [`Self::enter`], for work of a connection that belongs to no call.
    pub fn enter_for(self: &Arc<Self>, usage: &Usage) -> Option<Turn> {
        self.enter_as(Owner::of(usage), std::ptr::from_ref(usage).addr() as u64, &[], 0)
    }

    /// Registers a write, which starts at once if the window has room, and queues otherwise. `connection` differs among
    /// the open connections. Returns `None` if the share of `owner` is used up.
    fn enter_as(self: &Arc<Self>, owner: Owner, connection: u64, key: &[u8], bytes: usize) -> Option<Turn> {
        // The write counts at its longest configured prefix, or else in the last entry of `counts`.
        let matching =
            self.prefixes.iter().enumerate().filter(|(_, prefix)| key.starts_with(prefix.as_bytes()));
        let configured = matching.max_by_key(|(_, prefix)| prefix.len());
        let counts_at = configured.map_or(self.prefixes.len(), |(at, _)| at);
        let bytes = bytes + WRITE_BYTES;

        let state = &mut *self.state.lock();
        if !state.shares.take(&owner, state.pending_count, self.pending_max) {
            return None;
        }
        state.pending_count += 1;
        state.counts[counts_at].writes += 1;

        let queued = if state.in_flight_bytes < self.window_bytes {
            state.in_flight_bytes += bytes;
            None
        } else {
            let prefix = configured.map_or_else(|| default_prefix(key), |(_, prefix)| prefix.as_bytes());
            let flow = FlowId { connection, prefix_hash: self.hasher.hash_one(prefix) };
            let (start, started) = oneshot::channel();
            let write = Queued { bytes, counts_at, since: Instant::now(), _start: start };
            let number = state.push(&owner, flow, write);
            Some(Ticket { flow, number, started })
        };
        Some(Turn { queue: Arc::clone(self), owner, bytes, queued })
    }

    /// Returns the counters by configured prefix. The empty prefix stands for all other writes.
    pub fn counts(&self) -> impl Iterator<Item = (&str, WriteCounts)> {
        let prefixes = self.prefixes.iter().map(String::as_str).chain([""]);
        let counts = self.state.lock().counts.clone();
        prefixes.zip(counts)
    }

    /// Returns the number of connections that have queued writes.
    pub fn queued_connections(&self) -> usize {
        self.state.lock().owners.values().map(|flows| flows.flows_of_connection.len()).sum()
    }
}

/// Returns up to two leading directories of a key, such as `/registry/pods/`.
pub(super) fn default_prefix(key: &[u8]) -> &[u8] {
    let slash = memchr::memchr_iter(b'/', key).filter(|at| *at > 0).take(2).last();
    match slash {
        Some(at) => &key[..=at],
        None => &[],
    }
}

impl State {
    /// Queues a write and returns its number.
    fn push(&mut self, owner: &Owner, id: FlowId, write: Queued) -> u64 {
        self.arrivals += 1;
        self.counts[write.counts_at].queued += 1;

        let flows = self.owners.entry(owner.clone()).or_default();
        // An owner with queued writes is in the schedule already.
        if flows.flows.is_empty() {
            // The schedule is ordered by virtual finish time, which counts in bytes, and then by arrival.
            let finish_time = self.clock + write.bytes as u128;
            flows.position = (finish_time, self.arrivals);
            self.schedule.insert(flows.position, owner.clone());
        }
        flows.push(id, self.arrivals, write);
        self.arrivals
    }

    /// Removes the write whose turn it is: the oldest one of the first flow of the first owner. Advances the virtual
    /// clocks of both levels. Returns `None` if the queue is empty.
    fn pop(&mut self) -> Option<Queued> {
        // Both schedules are ordered by virtual finish time, which is measured in bytes, and then by arrival.
        let ((owner_finish, _), owner) = self.schedule.pop_first()?;
        let flows = self.owners.get_mut(&owner)?;
        let ((flow_finish, _), id) = flows.schedule.pop_first()?;
        self.clock = owner_finish;
        flows.clock = flow_finish;

        let number = *flows.flows[&id].writes.keys().next()?;
        let write = self.remove(&owner, id, number)?;

        // If the owner has more writes, its next turn is later by the size of this one.
        if let Some(flows) = self.owners.get_mut(&owner) {
            flows.schedule(id);
            flows.position = (owner_finish + write.bytes as u128, number);
            self.schedule.insert(flows.position, owner);
        }
        Some(write)
    }

    /// Removes a write, unless it has left the queue.
    fn remove(&mut self, owner: &Owner, id: FlowId, number: u64) -> Option<Queued> {
        let flows = self.owners.get_mut(owner)?;
        let write = flows.remove(id, number)?;
        self.counts[write.counts_at].queued -= 1;
        self.counts[write.counts_at].waited += write.since.elapsed();

        if flows.flows.is_empty() {
            self.schedule.remove(&flows.position);
            self.owners.remove(owner);
        }
        Some(write)
    }
}

impl Flows {
    /// Appends a write to its flow. A new flow is counted and scheduled.
    fn push(&mut self, id: FlowId, number: u64, write: Queued) {
        let flow = self.flows.entry(id).or_default();
        flow.writes.insert(number, write);
        if flow.writes.len() == 1 {
            *self.flows_of_connection.entry(id.connection).or_default() += 1;
            *self.flows_of_prefix.entry(id.prefix_hash).or_default() += 1;
            self.schedule(id);
        }
    }

    /// Gives a flow its next turn, if it has more writes.
    fn schedule(&mut self, id: FlowId) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        let (number, first) = flow.writes.first_key_value().expect("no flow is empty");
        // Flows that share a connection or a prefix also share its rate.
        let sharing = self.flows_of_connection[&id.connection].max(self.flows_of_prefix[&id.prefix_hash]);
        let cost = first.bytes as u128 * sharing as u128;

        // The flow with the earliest virtual finish time goes first. The number of arrival breaks a tie.
        let finish_time = self.clock + cost;
        flow.position = (finish_time, *number);
        self.schedule.insert(flow.position, id);
    }

    /// Removes a write, unless it has left the queue.
    fn remove(&mut self, id: FlowId, number: u64) -> Option<Queued> {
        let flow = self.flows.get_mut(&id)?;
        let write = flow.writes.remove(&number)?;
        if flow.writes.is_empty() {
            self.schedule.remove(&flow.position);
            self.flows.remove(&id);
            count_down(&mut self.flows_of_connection, id.connection);
            count_down(&mut self.flows_of_prefix, id.prefix_hash);
        }
        Some(write)
    }
}

/// Subtracts one from a count, and removes it at zero.
fn count_down(counts: &mut HashMap<u64, usize>, key: u64) {
    if let Some(count) = counts.remove(&key)
        && count > 1
    {
        counts.insert(key, count - 1);
    }
}

impl Turn {
    /// Returns whether the work had to queue, and [`Self::started`] has not returned yet.
    pub fn is_queued(&self) -> bool {
        self.queued.is_some()
    }

    /// Waits until the work may start.
    pub async fn started(&mut self) {
        if let Some(Ticket { started, .. }) = &mut self.queued {
            // The signal is the drop of the sender.
            let _ = started.await;
            self.queued = None;
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // Dropping `started` wakes the writers. It is declared before the lock guard, so that this happens after the
        // lock is released.
        let mut started = Vec::new();
        let mut state = self.queue.state.lock();
        state.pending_count -= 1;
        state.shares.release(&self.owner);

        // A write that has left the queue counts as in flight, even if its caller has not seen it start.
        let was_in_queue = match &self.queued {
            Some(ticket) => state.remove(&self.owner, ticket.flow, ticket.number).is_some(),
            None => false,
        };
        if !was_in_queue {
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

    fn write(queue: &Arc<FairQueue>, user: usize, connection: u64, key: &[u8], bytes: usize) -> Turn {
        queue.enter_as(Owner::User(user.to_string().into()), connection, key, bytes).unwrap()
    }

    fn has_started(permit: &Turn) -> bool {
        let Some(Ticket { flow, number, .. }) = &permit.queued else { return true };
        let state = permit.queue.state.lock();
        let flow = state.owners.get(&permit.owner).and_then(|flows| flows.flows.get(flow));
        flow.is_none_or(|flow| !flow.writes.contains_key(number))
    }

    #[test]
    fn a_flow_does_not_pay_for_abandoned_writes() {
        let queue = FairQueue::new(1, usize::MAX, Vec::new());
        let mut others: Vec<_> = (0..10).map(|_| write(&queue, 0, 1, b"a/", 0)).collect();
        let mut own: Vec<_> = (0..1000).map(|_| write(&queue, 0, 2, b"b/", 0)).collect();
        own.drain(..999);
        others.drain(..2);
        assert!(has_started(&own[0]));
    }

    /// Queues 1,000 writes, followed by a write from connection 0 to `/r/pods/a`. Returns how many writes start before
    /// the last one.
    fn writes_ahead(flood: impl Fn(u64) -> (u64, String)) -> usize {
        let queue = FairQueue::new(1, usize::MAX, Vec::new());
        let enter = |(connection, key): (u64, String)| write(&queue, 0, connection, key.as_bytes(), 100);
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
        let queue = FairQueue::new(1, usize::MAX, vec!["ab".into(), "a".into()]);
        let _permits = ["abc", "abd", "ac", "b"].map(|key| write(&queue, 0, 1, key.as_bytes(), 0));
        let counts: Vec<_> =
            queue.counts().map(|(prefix, counts)| (prefix, counts.writes, counts.queued)).collect();
        assert_eq!(counts, [("ab", 2, 1), ("a", 1, 1), ("", 1, 1)]);
    }

    proptest! {
        #[test]
        fn a_write_waits_for_one_turn_of_each_other_owner(
            flood in prop::collection::vec((1..4usize, 0..99u64, 0..99u8, 0..2usize), 1..200),
        ) {
            let queue = FairQueue::new(1, usize::MAX, Vec::new());
            let enter = |(user, connection, prefix, bytes)| write(&queue, user, connection, &[prefix, b'/'], bytes);
            let mut flood: Vec<_> = flood.into_iter().map(enter).collect();
            let last = enter((0, 0, 0, 0));
            let count = flood.len();
            while !has_started(&last) {
                flood.remove(flood.iter().position(has_started).expect("one write is in flight"));
            }
            prop_assert!(count - flood.len() <= 4);
        }

        #[test]
        fn cancellations_leak_nothing(steps in prop::collection::vec((0..3u64, 0..3u8, 0..4000usize), 0..200)) {
            let queue = FairQueue::new(5000, usize::MAX, Vec::new());
            let mut permits = Vec::new();
            for (connection, prefix, number) in steps {
                permits.push(write(&queue, number % 3, connection, &[prefix, b'/'], number));
                if number % 2 == 0 {
                    permits.remove(number / 2 % permits.len());
                }
                let started: usize = permits.iter().filter(|one| has_started(one)).map(|one| one.bytes).sum();
                let state = queue.state.lock();
                prop_assert!(state.in_flight_bytes == started && (started >= 5000 || state.schedule.is_empty()));
            }
            drop(permits);
            let state = queue.state.lock();
            let left = [state.owners.len(), state.schedule.len(), state.pending_count];
            prop_assert_eq!((state.in_flight_bytes, left), (0, [0; 3]));
        }
    }
}
