//! A model of the SDK's keepalive stream with one bound lease. It follows `sdk-rust/src/lease_keeper`, and keeps the
//! client's side of S-13.

use std::collections::BTreeMap;

use folkmoot_checkers::history::{Reply, ReplyBody, Request};

use crate::bound_leases::HURRY_FOR;
use crate::mutants::{self, FALLBACK_TO_ONE, HURRY_NEEDS_A_RESPONSE, LATE_FALLBACK, NO_HURRY};
use crate::network::HostIndex;
use crate::random::Random;
use crate::time::{MS, Nanos, SEC};
use crate::world::{CallResult, Epoch, Fin, SimEvent, World};

/// Time between two keepalives for [`HURRY_FOR`] after a connection broke.
const HURRY_INTERVAL: Nanos = 500 * MS;
const BACKOFF_FIRST: Nanos = 50 * MS;
const BACKOFF_MAX: Nanos = SEC;
/// Longest TTL of a lease, in seconds.
pub const TTL_MAX: u64 = 24;
/// The SDK has no timeout for a keepalive. It leaves a silent connection before this one.
const TIMEOUT: Nanos = TTL_MAX * SEC / 3 + SEC;

struct Connection {
    member: HostIndex,
    epoch: Epoch,
    /// All keepalives, in order.
    calls: Vec<u64>,
    /// Number of those that have a response.
    answered: usize,
    last_response: Option<Nanos>,
}

/// Renews one lease.
pub struct Keeper {
    client: usize,
    lease: i64,
    ttl: Nanos,
    /// The lease counts as lost from this time.
    deadline: Nanos,
    connection: Option<Connection>,
    /// The member of the last connection.
    member: HostIndex,
    /// Number of members at the last connection.
    member_count: u64,
    connect_at: Nanos,
    backoff: Nanos,
    /// Time of the next keepalive.
    due: Nanos,
    /// Send times of all keepalives, by call.
    sent: BTreeMap<u64, Nanos>,
    waiting_since: Option<Nanos>,
    /// Whether the overdue keepalive has been sent to other members.
    repeated: bool,
    hurry_until: Nanos,
}

impl Keeper {
    /// Creates the keeper of a lease that was granted just now. It first connects to the member after `member`.
    pub fn new(client: usize, lease: i64, ttl: Nanos, member: HostIndex, now: Nanos) -> Self {
        Self {
            client,
            lease,
            ttl,
            deadline: now + ttl,
            connection: None,
            member,
            member_count: 1,
            connect_at: now,
            backoff: BACKOFF_FIRST,
            due: now,
            sent: BTreeMap::new(),
            waiting_since: None,
            repeated: false,
            hurry_until: 0,
        }
    }

    /// Whether the lease has ended, or may have expired.
    pub fn is_lost(&self, now: Nanos) -> bool {
        now >= self.deadline
    }

    /// Returns the member of the present connection.
    pub fn member(&self) -> Option<HostIndex> {
        self.connection.as_ref().map(|connection| connection.member)
    }

    /// Whether this call is the first keepalive on the present connection.
    pub fn is_first(&self, call: u64) -> bool {
        self.connection.as_ref().is_some_and(|connection| connection.calls.first() == Some(&call))
    }

    /// Returns when a keepalive of this keeper was sent.
    pub fn sent_at(&self, call: u64) -> Option<Nanos> {
        self.sent.get(&call).copied()
    }

    /// Connects, and sends the keepalives that are due.
    pub fn beat(&mut self, random: &mut Random, world: &mut World) {
        let now = world.now;
        if self.connection.as_ref().is_some_and(|open| world.hosts[open.member].epoch != open.epoch) {
            self.broke(random, now);
        }
        if self.connection.is_none() {
            if now < self.connect_at {
                return;
            }
            self.connect(world);
        }

        let is_hurrying = now < self.hurry_until;
        let interval_max = if is_hurrying { HURRY_INTERVAL } else { Nanos::MAX };
        if now >= self.due {
            let interval = random.between(self.ttl * 9 / 30, self.ttl * 11 / 30);
            self.due = now + interval.min(interval_max);
            self.waiting_since.get_or_insert(now);
            if is_hurrying {
                self.repeated = false;
            }
            let call = self.send(self.member, world);
            self.connection.as_mut().expect("connected above").calls.push(call);
        }

        let timeout_max = if mutants::is_chosen(LATE_FALLBACK) { Nanos::MAX } else { interval_max };
        let timeout = timeout_max.min(self.ttl / 6);
        let is_overdue = self.waiting_since.is_some_and(|since| now >= since + timeout);
        if is_overdue && !self.repeated {
            self.repeated = true;
            let members = world.hosts.len();
            let others = if is_hurrying && !mutants::is_chosen(FALLBACK_TO_ONE) { members - 1 } else { 1 };
            for step in 1..=others {
                self.send((self.member + step) % members, world);
            }
        }

        if self.finds_dead(now) {
            // The client says goodbye, so the member reports nothing.
            self.down(random, now);
        }
    }

    fn connect(&mut self, world: &World) {
        self.member = (self.member + 1) % world.hosts.len();
        self.member_count = world.hosts.len() as u64;
        let epoch = world.hosts[self.member].epoch;
        self.connection = Some(Connection {
            member: self.member,
            epoch,
            calls: Vec::new(),
            answered: 0,
            last_response: None,
        });
        self.due = world.now;
    }

    fn send(&mut self, member: HostIndex, world: &mut World) -> u64 {
        let call = world.call(self.client, member, Request::LeaseKeepAlive { id: self.lease }, TIMEOUT);
        self.sent.insert(call, world.now);
        call
    }

    /// Returns the send time of the oldest keepalive on the connection that has no response.
    fn oldest_unanswered(&self) -> Option<Nanos> {
        let connection = self.connection.as_ref()?;
        connection.calls.get(connection.answered).map(|call| self.sent[call])
    }

    fn finds_dead(&self, now: Nanos) -> bool {
        let last_response = self.connection.as_ref().and_then(|connection| connection.last_response);
        self.oldest_unanswered().is_some_and(|sent| now >= sent + self.ttl / 3 && last_response < Some(sent))
    }

    /// Handles the outcome of a call. Calls of other keepers are ignored.
    pub fn receive(&mut self, call: u64, result: &CallResult, random: &mut Random, now: Nanos) {
        let Some(&sent) = self.sent.get(&call) else { return };
        let ttl = match result {
            CallResult::Ok(Reply { body: ReplyBody::LeaseKeepAlive { ttl }, .. }) => Some(*ttl),
            _ => None,
        };
        match ttl {
            Some(1..) if !self.is_lost(now) => self.deadline = self.deadline.max(sent + self.ttl),
            Some(_) => self.deadline = 0,
            None => {}
        }

        let connection = self.connection.as_mut();
        let position = connection.as_ref().and_then(|open| open.calls.iter().position(|own| *own == call));
        let (Some(connection), Some(position)) = (connection, position) else {
            // A lease is bound only while its newest keepalive is from the connection.
            if ttl.is_some() {
                self.due = self.due.min(now + HURRY_INTERVAL);
            }
            return;
        };
        match result {
            _ if position < connection.answered => {}
            CallResult::Ok(_) => {
                connection.answered = position + 1;
                connection.last_response = Some(now);
                self.backoff = BACKOFF_FIRST;
                self.waiting_since = self.oldest_unanswered();
                self.repeated = false;
            }
            CallResult::Lost => self.broke(random, now),
            _ => self.down(random, now),
        }
    }

    /// Sends a FIN without a goodbye, which reaches the member after `delay`.
    pub fn send_fin(&self, is_death: bool, delay: Nanos, world: &mut World) {
        let Some(connection) = &self.connection else { return };
        let fin = Fin {
            host: connection.member,
            epoch: connection.epoch,
            lease: self.lease,
            calls: connection.calls.clone(),
            is_death,
        };
        world.queue.push(world.now + delay, SimEvent::Fin(Box::new(fin)));
    }

    /// Handles the loss of the connection, which the member may have seen as a close.
    pub fn broke(&mut self, random: &mut Random, now: Nanos) {
        let Some(connection) = &self.connection else { return };
        let is_ignored = connection.last_response.is_none() && mutants::is_chosen(HURRY_NEEDS_A_RESPONSE);
        if !is_ignored && !mutants::is_chosen(NO_HURRY) {
            self.hurry_until = now + HURRY_FOR;
        }
        self.down(random, now);
    }

    fn down(&mut self, random: &mut Random, now: Nanos) {
        self.connection = None;
        let pause_max = if now < self.hurry_until { HURRY_INTERVAL / self.member_count } else { BACKOFF_MAX };
        self.connect_at = now + random.below(self.backoff).min(pause_max);
        self.backoff = BACKOFF_MAX.min(2 * self.backoff);
        if std::mem::take(&mut self.repeated) {
            self.waiting_since = None;
        }
    }
}
