//! The fair queue, in which work waits for a shared resource such as the Raft log or a pool of threads.
//!
//! Work starts immediately while the cost in flight is below the queue's [`Width`]. Otherwise it waits, in the order of
//! self-clocked fair queuing (Golestani, 1994) on two levels: among tenants, and among the flows of one tenant.
//!
//! A *flow* is the work from one connection on one subject, such as a key prefix. Its cost is multiplied by its
//! connection's flow count or its subject's flow count, whichever is larger. So a subject can't get a larger share by
//! using many connections, nor can a connection by using many subjects.
//!
//! Invariants: a flow's work starts in order, and work waits only while one of its three widths is used up.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{Holder, Shares};

/// The cost in flight at which further work waits. The last work to start can overshoot it.
#[derive(Clone, Copy, Debug)]
pub struct Width {
    /// For one flow: a tenant's work on one subject, such as a service.
    pub subject: usize,
    /// For one tenant.
    pub tenant: usize,
    /// For the whole queue.
    pub all: usize,
}

impl Width {
    /// One piece of work at a time.
    pub const ONE: Self = Self { subject: 1, tenant: 1, all: 1 };
    /// One tenant cannot make another wait.
    pub const TWO_TENANTS: Self = Self { subject: 1, tenant: 1, all: 2 };

    /// Returns a width that a single flow may fill. This suits work that always ends soon.
    pub const fn undivided(all: usize) -> Self {
        Self { subject: usize::MAX, tenant: usize::MAX, all }
    }

    #[inline]
    fn is_divided(self) -> bool {
        self.subject.min(self.tenant) < usize::MAX
    }
}

/// Separates the work of one tenant.
pub struct Flow<'a> {
    /// Any number that differs among open connections. With `None`, only the subject counts.
    pub connection: Option<u64>,
    /// What the work is about, such as a key prefix or a service.
    pub subject: &'a [u8],
}

/// A queue that shares a resource fairly among tenants, and among the flows of each. Clones share the queue.
#[derive(Clone)]
pub struct FairQueue<T>(Arc<Mutex<State<T>>>);

/// Work that is queued or in flight. Drop it when the work is done or abandoned.
pub struct Permit<T: Holder + Hash> {
    queue: FairQueue<T>,
    tenant: T,
    flow: FlowId,
    cost: usize,
    queued: Option<Ticket>,
}

/// Identifies work that has had to queue.
struct Ticket {
    /// Its order of arrival.
    number: u64,
    /// The sender is dropped when the work may start.
    started: oneshot::Receiver<()>,
}

/// A flow, with its tenant and subject as keyed hashes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct FlowId {
    tenant: u64,
    connection: u64,
    subject: u64,
}

/// Virtual finish time in units of cost, and order of arrival.
type Position = (u128, u64);

struct State<T> {
    hasher: RandomState,
    /// Pieces of work that are queued or in flight.
    pending: usize,
    pending_max: usize,
    shares: Shares<T>,
    in_flight: InFlight,
    waiting: Waiting,
}

/// The cost of the work that has started. The tables stay empty if the width is undivided.
struct InFlight {
    width: Width,
    all: usize,
    by_tenant: Counts<u64>,
    by_flow: Counts<FlowId>,
}

/// The queued work of all tenants.
#[derive(Default)]
struct Waiting {
    /// The latest virtual finish time at which a tenant was served.
    clock: u128,
    arrivals: u64,
    schedule: BTreeMap<Position, u64>,
    tenants: HashMap<u64, TenantQueue>,
}

/// The queued work of one tenant; never empty.
#[derive(Default)]
struct TenantQueue {
    /// Key in [`Waiting::schedule`].
    position: Position,
    /// The latest virtual finish time at which a flow was served.
    clock: u128,
    /// The flows, ordered by the virtual finish time of their oldest work. Later work gets a finish time only when it
    /// is scheduled, so a flow is not charged for work that times out before then.
    schedule: BTreeMap<Position, FlowId>,
    flows: HashMap<FlowId, FlowQueue>,
    flows_by_connection: Counts<u64>,
    flows_by_subject: Counts<u64>,
}

#[derive(Default)]
struct FlowQueue {
    /// Queued work by its order of arrival; never empty.
    work: BTreeMap<u64, Queued>,
    /// Key in [`TenantQueue::schedule`].
    position: Position,
}

struct Queued {
    cost: usize,
    /// Dropped when the work may start.
    _start: oneshot::Sender<()>,
}

impl<T: Holder + Hash> FairQueue<T> {
    /// Creates a queue whose callers bound the number of waiters.
    pub fn new(width: Width) -> Self {
        Self::bounded(width, usize::MAX)
    }

    /// Creates a queue for `pending_max` pieces of work, queued or in flight. [`Shares`] divides them among the
    /// tenants.
    pub fn bounded(width: Width, pending_max: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            hasher: RandomState::new(),
            pending: 0,
            pending_max,
            shares: Shares::new(),
            in_flight: InFlight { width, all: 0, by_tenant: Counts::default(), by_flow: Counts::default() },
            waiting: Waiting::default(),
        })))
    }

    /// Waits until work with a cost of 1 may start. Dropping the future leaves the queue.
    ///
    /// # Panics
    /// If a [bounded](Self::bounded) queue is full. Use [`Self::enter`] for those.
    pub async fn acquire(&self, tenant: &T, subject: &str) -> Permit<T> {
        let flow = || Flow { connection: None, subject: subject.as_bytes() };
        let mut permit = self.enter(tenant.clone(), 1, flow).expect("the queue is unbounded");
        permit.started().await;
        permit
    }

    /// Registers work, which starts at once if there is room and queues otherwise. Returns `None` if the tenant's share
    /// of a bounded queue is used up. `flow` is called only if it matters, with the queue locked.
    pub fn enter<'a>(&self, tenant: T, cost: usize, flow: impl FnOnce() -> Flow<'a>) -> Option<Permit<T>> {
        let state = &mut *self.0.lock();
        if !state.shares.take(&tenant, state.pending, state.pending_max) {
            return None;
        }
        state.pending += 1;

        // Nearly every put takes this path, which neither hashes nor allocates.
        if !state.in_flight.width.is_divided() && state.in_flight.has_room() {
            state.in_flight.all += cost;
            return Some(Permit { queue: self.clone(), tenant, flow: FlowId::default(), cost, queued: None });
        }

        let flow = state.identify(&tenant, &flow());
        let queued = if state.in_flight.has_room_for(flow) {
            state.in_flight.add(flow, cost);
            None
        } else {
            Some(state.waiting.push(flow, cost, &state.in_flight))
        };
        Some(Permit { queue: self.clone(), tenant, flow, cost, queued })
    }

    /// Returns the number of connections that have queued work.
    pub fn queued_connections(&self) -> usize {
        self.0.lock().waiting.tenants.values().map(|tenant| tenant.flows_by_connection.0.len()).sum()
    }
}

impl<T: Hash> State<T> {
    fn identify(&self, tenant: &T, flow: &Flow<'_>) -> FlowId {
        let subject = self.hasher.hash_one(flow.subject);
        FlowId {
            tenant: self.hasher.hash_one(tenant),
            connection: flow.connection.unwrap_or(subject),
            subject,
        }
    }
}

impl InFlight {
    #[inline]
    fn has_room(&self) -> bool {
        self.all < self.width.all
    }

    fn has_room_for_tenant(&self, tenant: u64) -> bool {
        self.has_room() && self.by_tenant.get(tenant) < self.width.tenant
    }

    fn has_room_for(&self, flow: FlowId) -> bool {
        self.has_room_for_tenant(flow.tenant) && self.by_flow.get(flow) < self.width.subject
    }

    fn add(&mut self, flow: FlowId, cost: usize) {
        self.all += cost;
        if self.width.is_divided() {
            self.by_tenant.add(flow.tenant, cost);
            self.by_flow.add(flow, cost);
        }
    }

    #[inline]
    fn subtract(&mut self, flow: FlowId, cost: usize) {
        self.all -= cost;
        if self.width.is_divided() {
            self.by_tenant.subtract(flow.tenant, cost);
            self.by_flow.subtract(flow, cost);
        }
    }
}

/// Returns the virtual finish time of a tenant's or a flow's next work. One that has work in flight goes back by up to
/// one more round, so a newcomer gets the next free place.
fn finish_time(clock: u128, cost: u128, cost_in_flight: usize) -> u128 {
    clock + cost + cost.min(cost_in_flight as u128)
}

impl Waiting {
    fn push(&mut self, flow: FlowId, cost: usize, in_flight: &InFlight) -> Ticket {
        self.arrivals += 1;
        let number = self.arrivals;

        let tenant = self.tenants.entry(flow.tenant).or_default();
        // A tenant with queued work is in the schedule already.
        if tenant.flows.is_empty() {
            let finish = finish_time(self.clock, cost as u128, in_flight.by_tenant.get(flow.tenant));
            tenant.position = (finish, number);
            self.schedule.insert(tenant.position, flow.tenant);
        }

        let (start, started) = oneshot::channel();
        tenant.push(flow, number, Queued { cost, _start: start }, in_flight);
        Ticket { number, started }
    }

    /// Returns the first flow that has room. Each tenant or flow that it skips has work in flight, so the width bounds
    /// the search however long the queue is.
    fn next_flow(&self, in_flight: &InFlight) -> Option<FlowId> {
        if !in_flight.has_room() {
            return None;
        }

        let tenants = self.schedule.values().filter(|tenant| in_flight.has_room_for_tenant(**tenant));
        let mut flows = tenants.flat_map(|tenant| self.tenants[tenant].schedule.values().copied());
        flows.find(|flow| in_flight.has_room_for(*flow))
    }

    /// Moves the next work from the queue to `in_flight`. Returns `None` if nothing can start.
    fn pop(&mut self, in_flight: &mut InFlight) -> Option<Queued> {
        let id = self.next_flow(in_flight)?;
        let tenant = self.tenants.get_mut(&id.tenant)?;
        let flow = &tenant.flows[&id];
        let number = *flow.work.keys().next()?;

        // A tenant or flow that was skipped is behind its clock, and earns no credit for that.
        self.clock = self.clock.max(tenant.position.0);
        tenant.clock = tenant.clock.max(flow.position.0);
        self.schedule.remove(&tenant.position);
        tenant.schedule.remove(&flow.position);

        let work = self.remove(id, number)?;
        in_flight.add(id, work.cost);

        // If the tenant has more work, that is later by the cost of this one.
        if let Some(tenant) = self.tenants.get_mut(&id.tenant) {
            tenant.schedule(id, in_flight);
            let finish = finish_time(self.clock, work.cost as u128, in_flight.by_tenant.get(id.tenant));
            tenant.position = (finish, number);
            self.schedule.insert(tenant.position, id.tenant);
        }
        Some(work)
    }

    /// Removes work, unless it has left the queue.
    fn remove(&mut self, flow: FlowId, number: u64) -> Option<Queued> {
        let tenant = self.tenants.get_mut(&flow.tenant)?;
        let work = tenant.remove(flow, number)?;
        if tenant.flows.is_empty() {
            self.schedule.remove(&tenant.position);
            self.tenants.remove(&flow.tenant);
        }
        Some(work)
    }
}

impl TenantQueue {
    /// Appends work to its flow. A new flow is counted and scheduled.
    fn push(&mut self, id: FlowId, number: u64, work: Queued, in_flight: &InFlight) {
        let flow = self.flows.entry(id).or_default();
        flow.work.insert(number, work);
        if flow.work.len() == 1 {
            self.flows_by_connection.add(id.connection, 1);
            self.flows_by_subject.add(id.subject, 1);
            self.schedule(id, in_flight);
        }
    }

    /// Puts a flow into the schedule, if it has more work.
    fn schedule(&mut self, id: FlowId, in_flight: &InFlight) {
        let Some(flow) = self.flows.get_mut(&id) else { return };
        let (number, first) = flow.work.first_key_value().expect("no flow is empty");
        // Flows that share a connection or a subject also share its rate.
        let sharing = self.flows_by_connection.get(id.connection).max(self.flows_by_subject.get(id.subject));
        let cost = first.cost as u128 * sharing as u128;

        flow.position = (finish_time(self.clock, cost, in_flight.by_flow.get(id)), *number);
        self.schedule.insert(flow.position, id);
    }

    /// Removes work, unless it has left the queue.
    fn remove(&mut self, id: FlowId, number: u64) -> Option<Queued> {
        let flow = self.flows.get_mut(&id)?;
        let work = flow.work.remove(&number)?;
        if flow.work.is_empty() {
            self.schedule.remove(&flow.position);
            self.flows.remove(&id);
            self.flows_by_connection.subtract(id.connection, 1);
            self.flows_by_subject.subtract(id.subject, 1);
        }
        Some(work)
    }
}

/// A count for each key. One that falls to zero is removed.
#[derive(Default)]
struct Counts<K>(HashMap<K, usize>);

impl<K: Eq + Hash> Counts<K> {
    fn get(&self, key: K) -> usize {
        self.0.get(&key).copied().unwrap_or(0)
    }

    fn add(&mut self, key: K, amount: usize) {
        *self.0.entry(key).or_default() += amount;
    }

    fn subtract(&mut self, key: K, amount: usize) {
        let Entry::Occupied(mut count) = self.0.entry(key) else { return };
        *count.get_mut() -= amount;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

impl<T: Holder + Hash> Permit<T> {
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

impl<T: Holder + Hash> Drop for Permit<T> {
    fn drop(&mut self) {
        // Dropping `started` wakes the waiters. It is declared before the lock guard, so that this happens after the
        // lock is released.
        let mut started = Vec::new();
        let state = &mut *self.queue.0.lock();
        state.pending -= 1;
        state.shares.release(&self.tenant);

        // Work that has left the queue counts as in flight, even if its caller has not seen it start.
        let abandoned = self.queued.take().and_then(|ticket| state.waiting.remove(self.flow, ticket.number));
        if abandoned.is_none() {
            state.in_flight.subtract(self.flow, self.cost);
        }

        while !state.waiting.schedule.is_empty()
            && let Some(work) = state.waiting.pop(&mut state.in_flight)
        {
            started.push(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    impl Holder for u8 {
        fn may_use_reserve(&self) -> bool {
            false
        }
    }

    fn enter(queue: &FairQueue<u8>, tenant: u8, connection: u64, subject: u64, cost: usize) -> Permit<u8> {
        let subject = &subject.to_be_bytes();
        queue.enter(tenant, cost, || Flow { connection: Some(connection), subject }).unwrap()
    }

    fn has_started(permit: &Permit<u8>) -> bool {
        let Some(ticket) = &permit.queued else { return true };
        let state = permit.queue.0.lock();
        let tenant = state.waiting.tenants.get(&permit.flow.tenant);
        let flow = tenant.and_then(|tenant| tenant.flows.get(&permit.flow));
        flow.is_none_or(|flow| !flow.work.contains_key(&ticket.number))
    }

    /// Finishes work of `flood` until `last` starts, and returns how many pieces that took.
    fn work_ahead(mut flood: Vec<Permit<u8>>, last: &Permit<u8>) -> usize {
        let count = flood.len();
        while !has_started(last) {
            flood.remove(flood.iter().position(has_started).expect("some work is in flight"));
        }
        count - flood.len()
    }

    #[test]
    fn a_flow_does_not_pay_for_abandoned_work() {
        let queue = FairQueue::new(Width::undivided(1));
        let mut others: Vec<_> = (0..10).map(|_| enter(&queue, 0, 1, 1, 1)).collect();
        let mut own: Vec<_> = (0..1000).map(|_| enter(&queue, 0, 2, 2, 1)).collect();

        own.drain(..999);
        others.drain(..2);

        assert!(has_started(&own[0]));
    }

    #[test]
    fn work_overtakes_every_flood_except_that_of_its_own_flow() {
        let ahead = |flow: fn(u64) -> (u64, u64)| {
            let queue = FairQueue::new(Width::undivided(1));
            let flood =
                (1..=1000).map(flow).map(|(connection, subject)| enter(&queue, 0, connection, subject, 1));
            work_ahead(flood.collect(), &enter(&queue, 0, 0, 0, 1))
        };

        assert_eq!(ahead(|_| (0, 1)), 2, "same connection");
        assert_eq!(ahead(|_| (1, 0)), 2, "same subject");
        assert_eq!(ahead(|n| (n, 1)), 2, "many connections");
        assert_eq!(ahead(|n| (1, n)), 2, "many subjects");
        assert_eq!(ahead(|_| (0, 0)), 1000);
    }

    #[test]
    fn with_a_divided_width_another_tenant_or_subject_gets_the_next_place() {
        for (tenant, subject) in [(1, 0), (0, 1)] {
            let queue = FairQueue::new(Width::ONE);
            let mut flood: Vec<_> = (0..20).map(|_| enter(&queue, 0, 0, 0, 1)).collect();
            flood.drain(..5);

            assert_eq!(work_ahead(flood, &enter(&queue, tenant, subject, subject, 1)), 1);
        }
    }

    fn widths() -> impl Strategy<Value = Width> {
        let divided = (1..4usize, 1..8usize, 1..12usize).prop_map(|(subject, tenant, all)| Width {
            subject,
            tenant,
            all,
        });
        prop_oneof![divided, (1..12usize).prop_map(Width::undivided)]
    }

    proptest! {
        #[test]
        fn work_waits_for_one_piece_of_each_other_tenant(
            flood in prop::collection::vec((1..4u8, 0..99u64, 0..99u64, 10..12usize), 1..200),
        ) {
            let queue = FairQueue::new(Width::undivided(1));
            let enter = |(tenant, connection, subject, cost)| enter(&queue, tenant, connection, subject, cost);
            let flood = flood.into_iter().map(enter).collect();

            prop_assert!(work_ahead(flood, &enter((0, 0, 0, 10))) <= 4);
        }

        #[test]
        fn work_waits_exactly_while_a_width_is_used_up_and_cancellations_leak_nothing(
            width in widths(),
            cost_max in 1..4usize,
            steps in prop::collection::vec((0..3u8, 0..2u64, 0..2u64, 0..4000usize), 0..100),
        ) {
            let queue = FairQueue::new(width);
            let mut permits = Vec::new();
            for (tenant, connection, subject, number) in steps {
                permits.push(enter(&queue, tenant, connection, subject, 1 + number % cost_max));
                if number % 2 == 0 {
                    permits.remove(number / 2 % permits.len());
                }

                let started: Vec<_> = permits.iter().filter(|permit| has_started(permit)).collect();
                let cost = |matches: &dyn Fn(&Permit<u8>) -> bool| -> usize {
                    started.iter().filter(|other| matches(other)).map(|other| other.cost).sum()
                };
                for permit in &permits {
                    let levels = [
                        (cost(&|_| true), width.all),
                        (cost(&|other| other.tenant == permit.tenant), width.tenant),
                        (cost(&|other| other.flow == permit.flow), width.subject),
                    ];
                    prop_assert!(has_started(permit) || levels.iter().any(|(used, max)| used >= max));
                    prop_assert!(levels.iter().all(|(used, max)| used.saturating_sub(cost_max) < *max));
                }
            }

            drop(permits);
            let State { in_flight, waiting, pending, .. } = &*queue.0.lock();
            prop_assert_eq!([in_flight.all, in_flight.by_tenant.0.len(), in_flight.by_flow.0.len()], [0; 3]);
            prop_assert_eq!([waiting.tenants.len(), waiting.schedule.len(), *pending], [0; 3]);
        }
    }
}
