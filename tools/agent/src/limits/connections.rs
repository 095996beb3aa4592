//! The connections of one listener, each with an account of its memory. `folkmoot-shares` selects those to close.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_shares::{Connection, evictions, heaviest, network_of};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::Tenant;
use crate::metrics::{CONNECTION_BYTES, CONNECTIONS, EVICTED_CONNECTIONS};

/// Grace period for the handshake and the first request.
const NEW_FOR: Duration = Duration::from_secs(1);
/// A connection without a request for this long is idle. Heartbeats usually come more often.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// A tenant stands out if it has more than this part of a limit.
const LARGE_TENANT_DIVISOR: usize = 64;
/// Reclaiming frees this part of the limit beyond the excess, which saves a scan for each further charge.
const RECLAIM_MARGIN_DIVISOR: usize = 32;

/// The limits of one listener.
#[derive(Clone, Copy)]
pub struct Capacity {
    pub connections: usize,
    /// Memory of all connections.
    pub bytes: usize,
    /// Estimated memory of a connection without a request.
    pub connection_bytes: usize,
}

pub struct ConnectionTable {
    /// Name of the listener, for the log.
    name: &'static str,
    capacity: Capacity,
    slots: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By number.
    open: HashMap<u64, Row>,
    last_number: u64,
    /// Sum of the shared responses, and of the charges of open connections.
    bytes: usize,
    /// The bytes of shared responses that each closing connection is about to free.
    closing: HashMap<u64, usize>,
}

struct Row {
    address: IpAddr,
    tenant: Tenant,
    opened: Instant,
    /// End of the last call.
    last_call: Option<Instant>,
    open_calls: usize,
    is_writing: bool,
    bytes: usize,
    /// The responses that are being sent, and their sizes. Other connections may send the same ones.
    responses: Vec<(Weak<Buffer>, usize)>,
    must_close: Arc<Notify>,
}

impl Row {
    /// Returns the charges of the connection, and its part of each shared response.
    fn memory_bytes(&self) -> usize {
        let parts =
            self.responses.iter().filter_map(|(buffer, bytes)| bytes.checked_div(buffer.strong_count()));
        self.bytes + parts.sum::<usize>()
    }

    /// Returns whether the connection has ever sent a complete request.
    fn is_used(&self) -> bool {
        self.open_calls > 0 || self.last_call.is_some()
    }

    fn is_idle(&self, now: Instant) -> bool {
        let idle_from = match self.last_call {
            Some(end) => end + IDLE_AFTER,
            None => self.opened + NEW_FOR,
        };
        self.open_calls == 0 && now >= idle_from
    }
}

impl State {
    /// Returns whether one tenant uses much of a limit. Otherwise the load comes from many addresses, and all count as
    /// one tenant, because the largest would be just a host with a few applications.
    fn has_large_tenant(&self, limit: usize, weight: impl Fn(&Row) -> usize) -> bool {
        let mut sums = HashMap::<&Tenant, usize>::new();
        for row in self.open.values() {
            *sums.entry(&row.tenant).or_default() += weight(row);
        }
        let modest_max = (limit / LARGE_TENANT_DIVISOR).max(1);
        sums.into_values().any(|sum| sum > modest_max)
    }
}

impl ConnectionTable {
    pub fn new(name: &'static str, capacity: Capacity) -> Arc<Self> {
        let slots = Arc::new(Semaphore::new(capacity.connections));
        Arc::new(Self { name, capacity, slots, state: Mutex::default() })
    }

    /// Registers a connection. If the table is full, closes others and waits until one has ended. Returns `None` if none
    /// can give way.
    pub async fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Admitted> {
        if self.slots.available_permits() == 0 && !self.make_room() {
            return None;
        }
        let slot = self.slots.clone().acquire_owned().await.ok()?;

        let must_close = Arc::new(Notify::new());
        let row = Row {
            address,
            tenant: Tenant::Address(network_of(address)),
            opened: Instant::now(),
            last_call: None,
            open_calls: 0,
            is_writing: false,
            bytes: 0,
            responses: Vec::new(),
            must_close: must_close.clone(),
        };
        let mut state = self.state.lock();
        state.last_number += 1;
        let number = state.last_number;
        state.open.insert(number, row);
        drop(state);

        CONNECTIONS.add(1);
        let account = Account { table: self.clone(), number, address };
        let buffers = account.charge(self.capacity.connection_bytes);
        Some(Admitted { account, must_close, _buffers: buffers, _slot: slot })
    }

    /// Closes some connections if the table is full. Returns whether a slot is about to be free.
    fn make_room(&self) -> bool {
        let mut state = self.state.lock();
        if state.open.len() < self.capacity.connections {
            return true;
        }

        let now = Instant::now();
        // At most half of the table counts as new, and so has a grace period. Otherwise, in a fast flood, all
        // connections would be new, and each would need a scan.
        let first_new = state.last_number.saturating_sub(self.capacity.connections as u64 / 2);
        let is_active = |row: &Row| row.is_used() && !row.is_idle(now);
        // Without a large tenant, all active connections count as one tenant, `None`.
        let by_tenant = state.has_large_tenant(self.capacity.connections, |row| is_active(row).into());
        let describe = |number: u64, row: &Row| Connection {
            tenant: (by_tenant || !is_active(row)).then(|| row.tenant.clone()),
            // A tenant loses its newest active connections, which must not be the heartbeats of its neighbours.
            number: if row.is_writing { 0 } else { number },
            is_new: number > first_new && now < row.opened + NEW_FOR,
            is_used: row.is_used(),
            is_idle: row.is_idle(now),
        };
        let (numbers, connections): (Vec<u64>, Vec<_>) =
            state.open.iter().map(|(&number, row)| (number, describe(number, row))).unzip();

        let selected = evictions(&connections, self.capacity.connections);
        for &at in &selected {
            self.close(&mut state, numbers[at], "connections");
        }
        !selected.is_empty()
    }

    /// Above the limit of memory, closes idle connections, and then the heaviest ones of the heaviest tenant.
    fn reclaim(&self, state: &mut State) {
        if state.bytes <= self.capacity.bytes {
            return;
        }
        // Connections that are already closing free their memory soon.
        let staying_bytes = state.bytes.saturating_sub(state.closing.values().sum());
        if staying_bytes <= self.capacity.bytes {
            return;
        }

        let margin_bytes = self.capacity.bytes / RECLAIM_MARGIN_DIVISOR;
        let mut excess_bytes = staying_bytes - self.capacity.bytes + margin_bytes;
        let now = Instant::now();
        // Without a large tenant, all connections count as one tenant, `None`.
        let by_tenant = state.has_large_tenant(self.capacity.bytes, Row::memory_bytes);

        // The second round, over the other connections, selects none if the idle ones have freed enough.
        for is_idle in [true, false] {
            let rows = state.open.iter().filter(|(_, row)| row.is_idle(now) == is_idle);
            let mut numbers = Vec::new();
            let mut weights = Vec::new();
            for (&number, row) in rows {
                numbers.push(number);
                weights.push((by_tenant.then_some(&row.tenant), row.memory_bytes()));
            }

            let kept_bytes = 0;
            let selected = heaviest(weights.into_iter(), excess_bytes, kept_bytes);
            for at in selected {
                let freed_bytes = self.close(state, numbers[at], "memory");
                excess_bytes = excess_bytes.saturating_sub(freed_bytes);
            }
        }
    }

    /// Tells a connection to close, and returns the bytes that it will free. `limit` names the reason in the log.
    fn close(&self, state: &mut State, number: u64, limit: &str) -> usize {
        let Some(row) = state.open.remove(&number) else { return 0 };
        let bytes = row.memory_bytes();
        // Its own charges end now. Its part of shared responses is freed only when the connection has ended.
        let shared_bytes = bytes - row.bytes;
        state.bytes -= row.bytes;
        state.closing.insert(number, shared_bytes);
        row.must_close.notify_one();

        if EVICTED_CONNECTIONS.is_worth_a_log_line() {
            tracing::warn!(
                listener = self.name,
                limit,
                client = %row.address,
                "limit reached, connection closed; check the client, --max-memory-bytes and ulimit -n"
            );
        }
        bytes
    }
}

/// A connection in the table. Dropping it frees the slot.
pub struct Admitted {
    pub account: Account,
    must_close: Arc<Notify>,
    _buffers: Charge,
    _slot: OwnedSemaphorePermit,
}

impl Admitted {
    /// Waits until the connection must give way.
    pub async fn must_close(&self) {
        self.must_close.notified().await;
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        CONNECTIONS.subtract(1);
        let mut state = self.account.table.state.lock();
        if let Some(row) = state.open.remove(&self.account.number) {
            state.bytes -= row.bytes;
        }
        state.closing.remove(&self.account.number);
    }
}

/// The account of one connection. Clones share it.
#[derive(Clone)]
pub struct Account {
    table: Arc<ConnectionTable>,
    /// Unique within the listener.
    pub number: u64,
    pub address: IpAddr,
}

impl Account {
    /// Calls `access` with the row of this connection. Returns `None` once the connection is closing.
    fn with_row<T>(&self, access: impl FnOnce(&mut Row) -> T) -> Option<T> {
        self.table.state.lock().open.get_mut(&self.number).map(access)
    }

    pub fn tenant(&self) -> Tenant {
        self.with_row(|row| row.tenant.clone()).unwrap_or(Tenant::Address(network_of(self.address)))
    }

    pub fn set_tenant(&self, tenant: Tenant) {
        self.with_row(|row| row.tenant = tenant);
    }

    /// Records that a complete request has arrived. The connection is active at least until the guard is dropped.
    pub fn call(&self) -> Call {
        self.with_row(|row| row.open_calls += 1);
        Call(self.clone())
    }

    /// Like [`Self::call`], for a heartbeat or a registration. The tenant's other connections give way first.
    pub fn write_call(&self) -> Call {
        self.with_row(|row| row.is_writing = true);
        self.call()
    }

    /// Charges memory until the guard is dropped. This can close connections, including this one.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge { table: self.table.clone(), number: Some(self.number), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Returns the same bytes, which are charged until they have been sent.
    pub fn charged(&self, bytes: Vec<u8>) -> Bytes {
        let charge = self.charge(bytes.capacity());
        Bytes::from_owner(Buffer { bytes, charge: charge.into() })
    }

    /// Returns the bytes of a response. Until they are dropped, the connection bears its part of their memory.
    pub fn send(&self, buffer: Arc<Buffer>) -> Bytes {
        self.with_row(|row| row.responses.push((Arc::downgrade(&buffer), buffer.bytes.len())));
        buffer.charge.get_or_init(|| {
            let mut charge = Charge { table: self.table.clone(), number: None, bytes: 0 };
            charge.set(buffer.bytes.len());
            charge
        });
        Bytes::from_owner(Sending { buffer, account: self.clone() })
    }
}

/// An open call.
pub struct Call(Account);

impl Drop for Call {
    fn drop(&mut self) {
        self.0.with_row(|row| {
            row.open_calls -= 1;
            row.is_writing = false;
            row.last_call = Some(Instant::now());
        });
    }
}

/// Memory that counts until this value is dropped.
pub struct Charge {
    table: Arc<ConnectionTable>,
    /// The connection, unless several share the memory.
    number: Option<u64>,
    bytes: usize,
}

impl Charge {
    /// Changes the charge to `bytes`. An increase can close connections, including this one.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before == bytes {
            return;
        }
        CONNECTION_BYTES.add(bytes as u64);
        CONNECTION_BYTES.subtract(before as u64);

        let state = &mut *self.table.state.lock();
        if let Some(number) = self.number {
            // The charges of a closed connection end soon, and must not close another one meanwhile.
            let Some(row) = state.open.get_mut(&number) else { return };
            row.bytes = row.bytes - before + bytes;
        }
        state.bytes = state.bytes - before + bytes;
        if bytes > before {
            self.table.reclaim(state);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// An encoded response. It is charged once for all connections that [send](Account::send) it.
pub struct Buffer {
    bytes: Vec<u8>,
    charge: OnceLock<Charge>,
}

impl Buffer {
    pub fn new(mut bytes: Vec<u8>) -> Arc<Self> {
        bytes.shrink_to_fit();
        Arc::new(Self { bytes, charge: OnceLock::new() })
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A shared response on its way to one client.
struct Sending {
    buffer: Arc<Buffer>,
    account: Account,
}

impl AsRef<[u8]> for Sending {
    fn as_ref(&self) -> &[u8] {
        &self.buffer.bytes
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.account.with_row(|row| {
            let own_buffer = Arc::as_ptr(&self.buffer);
            let at = row.responses.iter().position(|(buffer, _)| buffer.as_ptr() == own_buffer);
            at.map(|at| row.responses.swap_remove(at))
        });
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    const CAPACITY: Capacity = Capacity { connections: 64, bytes: 100_000, connection_bytes: 10 };

    fn admit(table: &Arc<ConnectionTable>, host: u8) -> Option<Admitted> {
        table.admit([127, 0, 0, host].into()).now_or_never().flatten()
    }

    fn is_open(connection: &Admitted) -> bool {
        connection.account.with_row(|_| ()).is_some()
    }

    proptest! {
        #[test]
        fn a_flood_from_any_address_closes_no_modest_connection_and_stays_within_the_limits(
            hosts in prop::sample::select(vec![1..=1u8, 2..=2, 2..=255]),
            calling in 0..=10u8,
            bytes in prop::sample::select(vec![0, 100, 5_000, 200_000]),
            dice in prop::collection::vec(0..10u8, 200),
        ) {
            let table = ConnectionTable::new("test", CAPACITY);
            let modest = admit(&table, 1).unwrap();
            drop(modest.account.call());

            let mut flood: Vec<(Option<Call>, Charge, Admitted)> = Vec::new();
            for (die, host) in dice.into_iter().zip(hosts.cycle()) {
                let first_try = admit(&table, host);
                flood.retain(|(.., connection)| is_open(connection));
                let new = first_try.or_else(|| admit(&table, host)).expect("others have given way");
                flood.push(((die < calling).then(|| new.account.call()), new.account.charge(bytes), new));
                flood.retain(|(.., connection)| is_open(connection));
                prop_assert!(is_open(&modest) && table.state.lock().bytes <= CAPACITY.bytes);
            }
            drop(flood);
            prop_assert_eq!(table.state.lock().bytes, CAPACITY.connection_bytes);
        }
    }

    #[test]
    fn a_shared_response_counts_once() {
        let table = ConnectionTable::new("test", CAPACITY);
        let connections: Vec<_> = (0..10).map(|_| admit(&table, 1).unwrap()).collect();
        let _calls: Vec<_> = connections.iter().map(|one| one.account.call()).collect();
        let (loner, sharers) = connections.split_first().unwrap();

        let shared = Buffer::new(vec![0; 70_000]);
        let _unread: Vec<_> = sharers.iter().map(|one| one.account.send(shared.clone())).collect();
        let _own = loner.account.send(Buffer::new(vec![0; 40_000]));
        assert!(sharers.iter().all(is_open) && !is_open(loner));
    }
}
