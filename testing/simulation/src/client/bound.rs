//! A client that holds one bound lease at a time, behind a proxy that preserves its address and port. Its connections
//! break, and sooner or later it dies. A successor may then use the id of its lease.

use bytes::Bytes;
use folkmoot_checkers::history::{PutRequest, Request};

use super::CALL_TIMEOUT;
use super::keeper::{Keeper, TTL_MAX};
use crate::bound_leases::{FOREIGN_KEYS, OWN_KEYS};
use crate::network::HostIndex;
use crate::random::Random;
use crate::time::{MS, Nanos, SEC, US};
use crate::world::{CallResult, World};

/// Longest time between two steps of a live client.
const STEP_MAX: Nanos = 30 * MS;
/// Average time between two accidents of a restless client.
const ACCIDENT_EVERY: Nanos = 3 * SEC;
/// The same for a quiet client. Only such a client shows the faults that follow its frequent renewals.
const QUIET_ACCIDENT_EVERY: Nanos = 12 * SEC;
/// The proxy closes one in this many connections instead of passing their first response on.
const FIRST_RESPONSE_LOST_ONE_IN: u64 = 6;
/// Remaining time of a pause in which the leader may change.
const LONG_PAUSE: Nanos = 2 * SEC;
/// Time after which a member repeats a keepalive.
const REPEATED_AFTER: Nanos = 500 * MS;
/// Longest time from the death of a process to the close of its socket.
const FIN_DELAY_MAX: Nanos = 300 * MS;
/// Bounds of the time from a close to the end of its grace, in a calm cluster.
const GRACE_ENDS: (Nanos, Nanos) = (1000 * MS, 1200 * MS);

/// Action of the successor of a dead client.
#[derive(Clone, Copy)]
enum Successor {
    /// Sends one keepalive, on a stream that binds nothing.
    Renews,
    /// Revokes the lease, and grants its id again without waiting for the response.
    Revokes,
    /// The second half of [`Self::Revokes`].
    Grants,
    /// Attaches a key that the dead client may not delete.
    AttachesForeignKey,
}

enum State {
    Idle,
    Granting { call: u64 },
    Living { keeper: Box<Keeper>, accident_at: Nanos },
    Dead(Successor),
}

/// A client with a bound lease.
pub struct BoundClient {
    random: Random,
    number: u64,
    /// Average time between two accidents.
    accident_every: Nanos,
    leases: u64,
    lease: i64,
    /// TTL in seconds.
    ttl: u64,
    /// The member for calls other than those of the keeper.
    member: HostIndex,
    state: State,
}

impl BoundClient {
    /// Creates client `number`.
    pub fn new(random: Random, number: u64) -> Self {
        let accident_every = if number.is_multiple_of(2) { QUIET_ACCIDENT_EVERY } else { ACCIDENT_EVERY };
        Self { random, number, accident_every, leases: 0, lease: 0, ttl: 0, member: 0, state: State::Idle }
    }

    pub(super) fn step(&mut self, at: usize, world: &mut World) {
        if world.is_closing() {
            return self.abandon(world);
        }
        let mut pause = self.random.between(MS, STEP_MAX);
        match &mut self.state {
            State::Idle if world.awaits_authentication() => {}
            State::Idle => self.grant_next(at, world),
            State::Granting { .. } => {}
            State::Living { keeper, .. } if keeper.is_lost(world.now) => self.abandon(world),
            State::Living { keeper, accident_at } if world.now < *accident_at => {
                keeper.beat(&mut self.random, world);
                // Chance alone rarely closes a connection during a long pause of its member.
                let paused_until = keeper.member().map_or(0, |member| world.hosts[member].paused_until);
                if self.accident_every == QUIET_ACCIDENT_EVERY && paused_until > world.now + LONG_PAUSE {
                    self.proxy_closes(world);
                }
            }
            State::Living { keeper, accident_at } => {
                *accident_at = world.now + self.random.wait(self.accident_every);
                match self.random.below(8) {
                    0..3 => pause = self.die(world),
                    // A firewall resets the connection.
                    3 => keeper.broke(&mut self.random, world.now),
                    _ => self.proxy_closes(world),
                }
            }
            &mut State::Dead(successor) => pause = self.succeed(at, successor, world),
        }
        world.wake_client(at, pause);
    }

    fn grant_next(&mut self, at: usize, world: &mut World) {
        self.leases += 1;
        self.lease = (self.number as i64 + 1) * 1_000_000 + self.leases as i64;
        self.ttl = *self.random.pick(&[TTL_MAX / 2, TTL_MAX]);
        self.member = world.choose_member(&mut self.random, None);
        self.state = State::Granting { call: self.grant(at, world) };
    }

    fn grant(&self, at: usize, world: &mut World) -> u64 {
        let request = Request::LeaseGrant { id: self.lease, ttl: self.ttl as i64 };
        world.call(at, self.member, request, CALL_TIMEOUT)
    }

    fn attach(&self, at: usize, prefix: &str, world: &mut World) {
        let key = Bytes::from(format!("{prefix}{}", self.lease));
        let put = PutRequest { key: key.clone(), value: key, lease: self.lease, ..PutRequest::default() };
        world.call(at, self.member, Request::Put(put), CALL_TIMEOUT);
    }

    /// Stops renewing the lease.
    fn abandon(&mut self, world: &mut World) {
        if let State::Living { .. } = std::mem::replace(&mut self.state, State::Idle) {
            world.bound.abandoned.push((self.lease, world.now));
        }
    }

    /// Closes both sides of the connection. The member cannot distinguish this from the death of the client.
    pub(super) fn proxy_closes(&mut self, world: &mut World) {
        if let State::Living { keeper, .. } = &mut self.state {
            keeper.send_fin(false, 0, world);
            keeper.broke(&mut self.random, world.now);
        }
    }

    /// Ends the process. Returns the time until its successor acts.
    fn die(&mut self, world: &mut World) -> Nanos {
        let fin_delay = self.random.spread(100 * US, FIN_DELAY_MAX);
        if let State::Living { keeper, .. } = &self.state {
            keeper.send_fin(true, fin_delay, world);
        }
        self.abandon(world);

        self.member = world.choose_member(&mut self.random, None);
        self.state = match self.random.below(8) {
            0..3 => State::Dead(Successor::Renews),
            3..5 => State::Dead(Successor::Revokes),
            5 if world.plan.user_clients > 0 => State::Dead(Successor::AttachesForeignKey),
            _ => State::Idle,
        };
        // The races are at both ends of the grace.
        let (earliest_end, latest_end) = GRACE_ENDS;
        match self.random.one_in(2) {
            true => self.random.spread(10 * MS, earliest_end),
            false => fin_delay + self.random.between(earliest_end, latest_end),
        }
    }

    /// Acts on the lease of the dead client, and then leaves it alone. Returns the time until the next step.
    fn succeed(&mut self, at: usize, successor: Successor, world: &mut World) -> Nanos {
        self.state = State::Idle;
        match successor {
            Successor::Renews => {
                world.call(at, self.member, Request::LeaseKeepAlive { id: self.lease }, CALL_TIMEOUT);
            }
            Successor::Revokes => {
                world.call(at, self.member, Request::LeaseRevoke { id: self.lease }, CALL_TIMEOUT);
                self.state = State::Dead(Successor::Grants);
            }
            Successor::Grants => {
                self.grant(at, world);
            }
            Successor::AttachesForeignKey => self.attach(at, FOREIGN_KEYS, world),
        }
        // The longest latency keeps the grant behind the revocation.
        world.plan.client_latency.1
    }

    pub(super) fn receive(&mut self, at: usize, call: u64, result: &CallResult, world: &mut World) {
        let is_ok = matches!(result, CallResult::Ok(_));
        match &mut self.state {
            State::Granting { call: grant } if *grant == call && is_ok => {
                let keeper = Box::new(Keeper::new(at, self.lease, self.ttl * SEC, self.member, world.now));
                let accident_at = world.now + self.random.wait(self.accident_every);
                self.state = State::Living { keeper, accident_at };
                self.attach(at, OWN_KEYS, world);
            }
            State::Granting { call: grant } if *grant == call => self.state = State::Idle,
            State::Living { keeper, .. } => {
                if is_ok && keeper.is_first(call) && self.random.one_in(FIRST_RESPONSE_LOST_ONE_IN) {
                    return self.proxy_closes(world);
                }
                let was_repeated = keeper.sent_at(call).is_some_and(|sent| world.now > sent + REPEATED_AFTER);
                keeper.receive(call, result, &mut self.random, world.now);
                // Chance alone rarely lets a keepalive overtake a copy of a dead client's last one.
                if is_ok && was_repeated && self.random.one_in(4) {
                    self.die(world);
                    self.state = State::Dead(Successor::Renews);
                }
            }
            _ => {}
        }
    }
}
