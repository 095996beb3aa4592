//! The table of all client connections. It admits connections and watches, and selects the connections to close when
//! the member runs out of connections or memory.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use folkmoot_core::limits;
use folkmoot_storage::{EngineOptions, machine};
use parking_lot::Mutex;

use super::limit::{Limit, limited_for};
use super::usage::{Charge, Usage};
use crate::config::ClientLimits;

/// File descriptors reserved for the log, store snapshots and other uses. The engine's SST files are not included.
const RESERVED_FILES: usize = 150 + limits::SNAPSHOT_COPIES_MAX;
/// The default for `--max-connections` never drops below this, however low the open-file and memory limits are.
const CONNECTIONS_MIN: usize = 64;
/// By default, one connection is allowed per this many bytes of `--max-memory-bytes`. An idle connection uses about a
/// third of that.
const MEMORY_BYTES_PER_CONNECTION: u64 = 128 << 10;
/// A connection that has made no call for this long may be closed to make room for a new one.
const IDLE_AFTER: Duration = Duration::from_secs(10);
/// Grace period for a new connection's handshake and login. Connections younger than this are closed last.
const NEW_FOR: Duration = Duration::from_secs(1);
/// Connections that use less memory than this are never closed to free memory.
const SPARED_BYTES: usize = 128 << 10;
/// Estimated memory of a watch without its keys.
const WATCH_BYTES: usize = 512;
/// Traffic totals from closed connections are kept for at most this many clients.
const PAST_CLIENTS_MAX: usize = 1024;

/// The connections of all runtimes of a member.
pub struct ConnectionTable {
    /// The effective limits. Defaults have been filled in, so the memory and connection limits are never 0.
    pub limits: ClientLimits,
    state: Mutex<State>,
    watches: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// Open connections by number.
    open: HashMap<u64, Row>,
    last_number: u64,
    per_address: HashMap<IpAddr, usize>,
    /// Traffic of closed connections.
    past: HashMap<ClientName, Traffic>,
}

struct Row {
    usage: Arc<Usage>,
    opened: Instant,
    /// The call count seen by the last idle-connection scan, and when that count was first seen.
    seen: (u64, Instant),
}

/// Address and user of a client.
pub type ClientName = (Option<IpAddr>, Option<Arc<str>>);

/// Totals across one client's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Calls since the member started.
    pub calls: u64,
    /// Bytes received from the client since the member started.
    pub received_bytes: u64,
    /// Bytes sent to the client since the member started.
    pub sent_bytes: u64,
    /// Open connections.
    pub connections: usize,
    /// Open watches.
    pub watches: usize,
}

impl ConnectionTable {
    /// Creates an empty table. Limits that depend on the machine are determined now.
    pub fn new(mut limits: ClientLimits) -> Arc<Self> {
        if limits.memory_bytes == 0 {
            limits.memory_bytes = machine::memory_bytes().unwrap_or(u64::MAX) / 5 * 4;
        }
        let share = usize::try_from(limits.memory_bytes / 16).unwrap_or(usize::MAX);
        limits.unread_bytes = limits.unread_bytes.min(share);
        limits.watch_buffers_bytes = limits.watch_buffers_bytes.min(share);
        let tables = usize::try_from(EngineOptions::for_machine(0).open_files_max).unwrap_or(0);
        let by_files = machine::open_files_max().saturating_sub(tables + RESERVED_FILES).max(CONNECTIONS_MIN);
        if limits.connections > by_files {
            tracing::warn!(
                connections = by_files,
                "limit of open files is too low for --max-connections, raise it (ulimit -n)"
            );
        }
        let by_memory =
            usize::try_from(limits.memory_bytes / MEMORY_BYTES_PER_CONNECTION).unwrap_or(usize::MAX);
        limits.connections =
            by_files.min(if limits.connections == 0 { by_memory } else { limits.connections });
        Arc::new(Self { limits, state: Mutex::default(), watches: AtomicUsize::new(0) })
    }

    /// Registers a connection until the returned guard is dropped. Allows `extra` connections beyond
    /// `--max-connections`.
    ///
    /// # Errors
    /// The limit that the connection would exceed.
    pub fn admit(self: &Arc<Self>, peer: Option<SocketAddr>, extra: usize) -> Result<Admitted, Limit> {
        let mut state = self.state.lock();
        let of_address = peer.and_then(|peer| state.per_address.get(&peer.ip())).copied().unwrap_or(0);
        if (1..=of_address).contains(&self.limits.connections_per_address) {
            return Err(Limit::ConnectionsPerAddress);
        }
        if state.open.len() >= self.limits.connections.saturating_add(extra) {
            return Err(Limit::Connections);
        }
        if let Some(peer) = peer {
            state.per_address.insert(peer.ip(), of_address + 1);
        }
        state.last_number += 1;
        let (number, usage) = (state.last_number, Usage::new(peer));
        state.open.insert(
            number,
            Row { usage: Arc::clone(&usage), opened: Instant::now(), seen: (0, Instant::now()) },
        );
        Ok(Admitted { table: Arc::clone(self), number, usage })
    }

    /// Closes a batch of connections to make room. Unused connections go first: those that never made a call or, if
    /// `login_required` is set, never authenticated. Connections that have been idle for a while go next. Within each
    /// group, the oldest go first. Connections younger than `NEW_FOR` go last, even if unused. Returns whether any
    /// connection was selected.
    pub fn close_idle(&self, now: Instant, login_required: bool) -> bool {
        let mut state = self.state.lock();
        let mut idle = Vec::new();
        for Row { usage, opened, seen } in state.open.values_mut() {
            let calls = usage.calls.load(Relaxed);
            if calls != seen.0 || usage.open_calls() > 0 {
                *seen = (calls, now);
            }
            let is_used = calls > 0 && (!login_required || usage.user.get().is_some());
            if !is_used || now.duration_since(seen.1) >= IDLE_AFTER {
                idle.push(((now.duration_since(*opened) < NEW_FOR, is_used, *opened), usage));
            }
        }
        idle.sort_unstable_by_key(|(order, _)| *order);
        // Close several at once, so that a connection flood does not trigger one scan per connection.
        let old = idle.iter().filter(|((is_new, ..), _)| !is_new).count();
        for (_, usage) in idle.iter().take(old.clamp(1, self.limits.connections.div_ceil(32))) {
            usage.close();
        }
        !idle.is_empty()
    }

    /// Closes connections in descending order of memory use. Stops once `excess_bytes` have been freed, or once the
    /// remaining large connections use at most `kept_bytes` in total.
    pub fn free_memory(&self, excess_bytes: usize, kept_bytes: usize) {
        let state = self.state.lock();
        let sized = state.open.values().map(|row| (row.usage.memory_bytes(), &row.usage));
        let mut large: Vec<_> = sized
            .filter(|(bytes, _)| *bytes >= SPARED_BYTES)
            .map(|(bytes, usage)| (bytes, Arc::clone(usage)))
            .collect();
        drop(state);
        large.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
        let total: usize = large.iter().map(|(bytes, _)| bytes).sum();
        let mut to_free = excess_bytes.min(total.saturating_sub(kept_bytes));
        for (bytes, usage) in large {
            if to_free == 0 {
                break;
            }
            to_free = to_free.saturating_sub(bytes);
            if !usage.is_closing() {
                limited_for(Limit::Memory, usage.peer);
                usage.close();
            }
        }
    }

    /// Returns the estimated memory of all connections, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.state.lock().open.values().map(|row| row.usage.memory_bytes()).sum()
    }

    /// Registers a watch until the returned permit is dropped. `key_bytes` is the size of the watch's keys.
    ///
    /// # Errors
    /// The limit that the watch would exceed, and its value.
    pub fn admit_watch(
        self: &Arc<Self>,
        usage: &Arc<Usage>,
        key_bytes: usize,
    ) -> Result<WatchPermit, (Limit, usize)> {
        let (own, all) = (usage.watches.fetch_add(1, Relaxed), self.watches.fetch_add(1, Relaxed));
        let permit = WatchPermit { table: Arc::clone(self), charge: usage.charge(WATCH_BYTES + key_bytes) };
        let ClientLimits { watches, watches_per_connection, .. } = self.limits;
        if own >= watches_per_connection {
            return Err((Limit::WatchesPerConnection, watches_per_connection));
        }
        if all >= watches { Err((Limit::Watches, watches)) } else { Ok(permit) }
    }

    /// Returns the `count` clients with the most calls, the busiest first.
    pub fn busiest(&self, count: usize) -> Vec<(ClientName, Traffic)> {
        let state = self.state.lock();
        let mut clients = state.past.clone();
        for Row { usage, .. } in state.open.values() {
            let traffic = add_traffic(&mut clients, usage);
            traffic.connections += 1;
            traffic.watches += usage.watches.load(Relaxed);
        }
        drop(state);
        most_calls(clients, count)
    }
}

fn add_traffic<'a>(clients: &'a mut HashMap<ClientName, Traffic>, usage: &Usage) -> &'a mut Traffic {
    let traffic = clients.entry((usage.peer.map(|peer| peer.ip()), usage.user.get().cloned())).or_default();
    traffic.calls += usage.calls.load(Relaxed);
    traffic.received_bytes += usage.received_bytes.load(Relaxed);
    traffic.sent_bytes += usage.sent_bytes.load(Relaxed);
    traffic
}

fn most_calls(clients: HashMap<ClientName, Traffic>, count: usize) -> Vec<(ClientName, Traffic)> {
    let mut clients: Vec<_> = clients.into_iter().collect();
    clients.sort_unstable_by_key(|(_, traffic)| Reverse(traffic.calls));
    clients.truncate(count);
    clients
}

/// A connection in the table. Dropping it removes the connection.
pub struct Admitted {
    table: Arc<ConnectionTable>,
    number: u64,
    /// Counters of the connection.
    pub usage: Arc<Usage>,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.table.state.lock();
        state.open.remove(&self.number);
        if let Some(peer) = self.usage.peer
            && let Entry::Occupied(mut count) = state.per_address.entry(peer.ip())
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        add_traffic(&mut state.past, &self.usage);
        if state.past.len() > PAST_CLIENTS_MAX {
            state.past =
                most_calls(std::mem::take(&mut state.past), PAST_CLIENTS_MAX / 2).into_iter().collect();
        }
    }
}

/// Counts one watch against the per-connection and per-member limits until dropped.
pub struct WatchPermit {
    table: Arc<ConnectionTable>,
    charge: Charge,
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        self.table.watches.fetch_sub(1, Relaxed);
        self.charge.usage().watches.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(host: u8) -> Option<SocketAddr> {
        Some(([10, 0, 0, host], 4000).into())
    }

    fn closing<const N: usize>(connections: &[Admitted; N]) -> [bool; N] {
        connections.each_ref().map(|connection| connection.usage.is_closing())
    }

    #[test]
    fn an_address_at_its_limit_does_not_affect_other_addresses() {
        let table =
            ConnectionTable::new(ClientLimits { connections_per_address: 1, ..ClientLimits::default() });
        let first = table.admit(from(1), 0).unwrap();
        assert_eq!(table.admit(from(1), 0).err(), Some(Limit::ConnectionsPerAddress));
        assert!(table.admit(from(2), 0).is_ok());
        drop(first);
        assert!(table.admit(from(1), 0).is_ok());
        assert!(table.state.lock().per_address.is_empty());
    }

    #[test]
    fn unused_connections_are_closed_first_and_active_ones_only_if_unauthenticated() {
        let table = ConnectionTable::new(ClientLimits { connections: 64, ..ClientLimits::default() });
        let all = [1, 2, 3].map(|host| table.admit(from(host), 0).unwrap());
        all[0].usage.begin_call();
        all[1].usage.begin_call();
        all[1].usage.end_call();
        let now = Instant::now();
        table.close_idle(now, false);
        assert_eq!(closing(&all), [false, false, true]);
        table.close_idle(now + IDLE_AFTER, false);
        assert_eq!(closing(&all), [false, true, true]);
        table.close_idle(now + IDLE_AFTER, true);
        assert_eq!(closing(&all), [true; 3]);
    }

    #[test]
    fn memory_is_freed_from_the_largest_connections_and_never_from_small_ones() {
        let table = ConnectionTable::new(ClientLimits::default());
        let all = [1, 2, 3].map(|host| table.admit(from(host), 0).unwrap());
        let charges: Vec<_> =
            all.iter().zip([1000, 9 << 20, 2 << 20]).map(|(one, bytes)| one.usage.charge(bytes)).collect();
        table.free_memory(usize::MAX, 11 << 20);
        assert_eq!(closing(&all), [false; 3]);
        table.free_memory(1, 0);
        table.free_memory(1, 0);
        assert_eq!(closing(&all), [false, true, false]);
        table.free_memory(usize::MAX, 0);
        assert_eq!(closing(&all), [false, true, true]);
        drop(charges);
        assert_eq!(table.memory_bytes(), 0);
    }

    #[test]
    fn the_traffic_of_a_client_includes_its_closed_connections() {
        let table = ConnectionTable::new(ClientLimits::default());
        table.admit(from(2), 0).unwrap().usage.begin_call();
        let open = [1, 2].map(|host| table.admit(from(host), 0).unwrap());
        open.iter().for_each(|connection| connection.usage.begin_call());
        let busiest =
            ((Some([10, 0, 0, 2].into()), None), Traffic { calls: 2, connections: 1, ..Traffic::default() });
        assert_eq!(table.busiest(1), [busiest]);
    }
}
