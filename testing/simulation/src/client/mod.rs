//! Simulated clients.
//!
//! A client is a state machine with at most one call (for watch clients: one stream) at a time. Only a client
//! with a bound lease has several. A client sees only what it would see over the network.

mod bound;
mod keeper;
mod kv;
mod lease;
mod lock;
mod repeats;
mod user;
mod watch;
pub mod wire;

use folkmoot_core::watch::WatchFrame;

pub use bound::BoundClient;
pub use kv::KvClient;
pub use lease::LeaseClient;
pub use lock::LockClient;
pub use user::{BOUND_USER, UserClient};
pub use watch::WatchClient;

use crate::network::HostIndex;
use crate::random::Random;
use crate::time::{MS, Nanos, SEC};
use crate::world::{CallResult, Phase, SimEvent, World};

/// How long clients wait for an answer.
pub const CALL_TIMEOUT: Nanos = 4 * SEC;

/// A client of any kind.
pub enum Client {
    /// Reads and writes keys.
    Kv(KvClient),
    /// Holds leases with keys attached.
    Lease(LeaseClient),
    /// Takes locks.
    Lock(LockClient),
    /// Watches.
    Watch(WatchClient),
    /// A user with restricted permissions, or the administrator who changes them.
    User(UserClient),
    /// Holds bound leases.
    Bound(BoundClient),
}

impl World {
    /// Creates the clients of the plan and schedules their first steps.
    pub fn create_clients(&mut self) {
        let mut number = 0;
        for (kind, count) in self.plan.clients().into_iter().enumerate() {
            for position in 0..count {
                let random = Random::new(self.plan.seed, "client", number);
                let client = match kind {
                    0 => Client::Kv(KvClient::new(random, number, &self.plan)),
                    1 => Client::Lease(LeaseClient::new(random, number)),
                    2 => Client::Lock(LockClient::new(random, number)),
                    3 => Client::Watch(WatchClient::new(random)),
                    4 => Client::User(UserClient::new(random, position, &self.plan)),
                    _ => Client::Bound(BoundClient::new(random, number)),
                };
                let at = self.clients.len();
                self.clients.push(Some(client));
                if !self.plan.idle.contains(&at) {
                    self.queue.push(SEC + number * MS, SimEvent::Client(at));
                }
                number += 1;
            }
        }
    }

    /// Whether clients should start nothing new, because the run is about to end.
    pub fn is_closing(&self) -> bool {
        match self.phase {
            Phase::Healing(since) => self.now > since + 2 * SEC,
            Phase::Resting(_) => true,
            _ => false,
        }
    }

    /// Runs one step of a client. The client is taken out of the list meanwhile, so that the step may change
    /// the rest of the simulation.
    fn with_client<T>(&mut self, at: usize, step: impl FnOnce(&mut Client, &mut Self) -> T) -> Option<T> {
        let mut client = self.clients[at].take()?;
        let result = step(&mut client, self);
        self.clients[at] = Some(client);
        Some(result)
    }

    /// Schedules the next step of a client after `time`.
    pub fn wake_client(&mut self, at: usize, time: Nanos) {
        self.queue.push(self.now + time, SimEvent::Client(at));
    }

    /// Runs the scheduled step of a client.
    pub fn client_steps(&mut self, at: usize) {
        self.with_client(at, |client, world| match client {
            Client::Kv(client) => client.step(at, world),
            Client::Lease(client) => client.step(at, world),
            Client::Lock(client) => client.step(at, world),
            Client::Watch(client) => client.step(at, world),
            Client::User(client) => client.step(at, world),
            Client::Bound(client) => client.step(at, world),
        });
    }

    /// Delivers the outcome of a call to its client.
    pub fn client_receives(&mut self, at: usize, call: u64, result: CallResult) {
        self.with_client(at, |client, world| match client {
            Client::Kv(client) => client.receive(at, result, world),
            Client::Lease(client) => client.receive(at, result, world),
            Client::Lock(client) => client.receive(at, result, world),
            Client::Watch(_) => unreachable!("watch clients make no calls; call={call}"),
            Client::User(client) => client.receive(at, result, world),
            Client::Bound(client) => client.receive(at, call, &result, world),
        });
    }

    /// Closes the connections of all clients with bound leases. They reach no member until this fault ends.
    pub fn proxy_dies(&mut self, fault: usize) {
        for at in 0..self.clients.len() {
            self.with_client(at, |client, world| {
                if let Client::Bound(client) = client {
                    client.proxy_closes(world);
                    let cuts = (0..world.hosts.len()).map(|host| (at, host));
                    world.faults.client_cuts.entry(fault).or_default().extend(cuts);
                }
            });
        }
    }

    /// Whether the plan has users, and no member has enabled authentication yet.
    pub fn awaits_authentication(&self) -> bool {
        let mut running = self.hosts.iter().filter_map(|host| host.running.as_ref());
        self.plan.user_clients > 0 && !running.any(|running| running.node.auth().is_enabled())
    }

    /// Delivers a frame to a watch client.
    pub fn watch_frame(&mut self, at: usize, stream: u64, frame: WatchFrame) {
        self.with_client(at, |client, world| {
            if let Client::Watch(client) = client {
                client.frame(at, stream, frame, world);
            }
        });
    }

    /// Reports a lost stream to its watch client.
    pub fn watch_stream_lost(&mut self, at: usize, stream: u64) {
        self.with_client(at, |client, world| {
            if let Client::Watch(client) = client {
                client.stream_lost(at, stream, world);
            }
        });
    }

    /// Returns an error if any client is still waiting for an answer, holding a lease, or missing events.
    pub fn clients_are_quiet(&mut self) -> Result<(), String> {
        if let Some((_, call)) = self.calls.iter().next() {
            return Err(format!("client {} waits for an answer", call.client));
        }
        for at in 0..self.clients.len() {
            if self.plan.idle.contains(&at) {
                continue;
            }
            self.with_client(at, |client, world| match client {
                Client::Watch(client) => client.is_caught_up(at, world),
                Client::Lease(client) => client.is_quiet(),
                Client::Lock(client) => client.is_quiet(),
                Client::Kv(_) | Client::User(_) | Client::Bound(_) => Ok(()),
            })
            .unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    /// Picks the member for a client's next call, usually the same one as last time.
    pub fn choose_member(&mut self, random: &mut Random, before: Option<HostIndex>) -> HostIndex {
        match before {
            Some(before) if !self.hosts[before].gone && !random.one_in(10) => before,
            _ => {
                let there: Vec<HostIndex> =
                    (0..self.hosts.len()).filter(|at| !self.hosts[*at].gone).collect();
                *random.pick(&there)
            }
        }
    }
}
