//! A simulated client that takes locks the way etcd's clients do, then uses its fencing token to access a protected
//! resource.
//!
//! The lock's key is attached to a lease. The client considers the lock held only until the earliest time that the
//! lease could expire, measured on its own clock with a margin for clock drift.

use bytes::Bytes;
use folkmoot_checkers::history::{
    Compare, CompareOp, CompareTarget, DeleteRequest, FenceUse, KeyRange, KeyValue, LockHold, OpReply,
    OpRequest, PutRequest, RangeReply, RangeRequest, ReplyBody, Request, Revision, TxnRequest,
};

use super::CALL_TIMEOUT;
use crate::admission::{admits, limit_of};
use crate::mutants::{CLIENT_MUTANT, IGNORED_LIMITS, OVERTAKING_READER};
use crate::network::HostIndex;
use crate::random::Random;
use crate::sharing::{Decision, Mode};
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC};
use crate::world::{CallResult, World};

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Granting,
    Entering,
    Waiting,
    Holding,
    Away,
    Releasing,
    Revoking,
    Forgetting,
}

/// A client that takes one lock at a time.
pub struct LockClient {
    random: Random,
    number: u64,
    locks: u64,
    name: u64,
    mode: Mode,
    lease: i64,
    ttl: i64,
    /// The client's estimate of the earliest time at which the lease could expire.
    deadline: Nanos,
    requested_at: Nanos,
    token: Revision,
    waited: bool,
    renewing: bool,
    /// Index of the `LockHold` record in the history for the lock currently held, if it is exclusive.
    hold: Option<usize>,
    hold_until: Nanos,
    state: State,
    member: Option<HostIndex>,
}

/// Number of locks that clients compete for.
const LOCKS: u64 = 2;

impl LockClient {
    /// Creates client `number`.
    pub fn new(random: Random, number: u64) -> Self {
        Self {
            random,
            number,
            locks: 0,
            name: 0,
            mode: Mode::Mutex,
            lease: 0,
            ttl: 0,
            deadline: 0,
            requested_at: 0,
            token: 0,
            waited: false,
            renewing: false,
            hold: None,
            hold_until: 0,
            state: State::Idle,
            member: None,
        }
    }

    fn prefix(&self) -> String {
        format!("lock{}/", self.name)
    }

    fn key(&self) -> Bytes {
        let folder = match self.mode {
            Mode::Mutex => String::new(),
            Mode::Read => "read/".into(),
            Mode::Write => "write/".into(),
            Mode::Semaphore(limit) => format!("limit-{limit}/"),
        };
        Bytes::from(format!("{}{folder}{:x}", self.prefix(), self.lease))
    }

    /// Lock 0 is mostly a semaphore, and the other mostly a read-write lock.
    fn draw_mode(&mut self) -> Mode {
        match (self.name == 0) != self.random.one_in(10) {
            true => Mode::Semaphore(*self.random.pick(&[1, 2, 2, 3, 3, 3, 4, 10])),
            false if self.random.one_in(3) => *self.random.pick(&[Mode::Write, Mode::Write, Mode::Mutex]),
            false => Mode::Read,
        }
    }

    /// Applies the SDK's rule to the keys ahead of this client, oldest first.
    fn is_admitted(&self, ahead: &[&KeyValue]) -> bool {
        let limit = |key: &[u8]| limit_of(&key[self.prefix().len()..]);
        let own = limit(&self.key());
        let limits = ahead.iter().map(|kv| limit(&kv.key));
        match (*CLIENT_MUTANT.read(), self.mode) {
            (Some(IGNORED_LIMITS), Mode::Semaphore(_)) => {
                admits(own, limits.map(|limit| if limit == 1 { 1 } else { own }))
            }
            (Some(OVERTAKING_READER), Mode::Read) => admits(
                own,
                limits.enumerate().filter(|&(at, limit)| at == 0 || limit > 1).map(|(_, limit)| limit),
            ),
            _ => admits(own, limits),
        }
    }

    fn record_release(&self, time: Nanos, world: &mut World) {
        if let Some(hold) = self.hold {
            world.history.holds[hold].released = Some(time);
        }
    }

    fn call(&mut self, at: usize, request: Request, world: &mut World) {
        let member = world.choose_member(&mut self.random, self.member);
        self.member = Some(member);
        self.requested_at = world.now;
        world.call(at, member, request, CALL_TIMEOUT);
    }

    pub(super) fn step(&mut self, at: usize, world: &mut World) {
        match self.state {
            State::Idle | State::Forgetting if world.is_closing() => self.state = State::Idle,
            State::Idle | State::Forgetting => {
                self.locks += 1;
                self.name = self.random.below(LOCKS);
                self.lease = (self.number as i64 + 1) << 20 | self.locks as i64;
                if world.plan.shared_locks {
                    self.mode = self.draw_mode();
                }
                world.sharing.requests.insert(self.key(), (self.name, self.mode));
                self.state = State::Granting;
                let ttl = self.random.between(2, 6) as i64;
                self.call(at, Request::LeaseGrant { id: self.lease, ttl }, world);
            }
            State::Entering => self.enter(at, world),
            State::Waiting => self.poll(at, world),
            State::Holding => self.use_or_release(at, world),
            State::Away => {
                self.use_resource(world);
                self.revoke(at, world);
            }
            State::Granting | State::Releasing | State::Revoking => {}
        }
    }

    fn enter(&mut self, at: usize, world: &mut World) {
        let key = self.key();
        let put = PutRequest {
            key: key.clone(),
            value: Bytes::from(format!("{}.{}", self.number, self.locks)),
            lease: self.lease,
            ..PutRequest::default()
        };
        let txn = TxnRequest {
            compare: vec![Compare {
                range: KeyRange::One(key.clone()),
                op: CompareOp::Equal,
                target: CompareTarget::Create(0),
            }],
            success: vec![
                OpRequest::Put(put),
                OpRequest::Range(RangeRequest::new(KeyRange::prefix(self.prefix()))),
            ],
            failure: vec![OpRequest::Range(RangeRequest::new(KeyRange::prefix(self.prefix())))],
        };
        self.call(at, Request::Txn(txn), world);
    }

    fn poll(&mut self, at: usize, world: &mut World) {
        if world.now >= self.deadline {
            return self.revoke(at, world);
        }
        self.waited = true;
        // The lease must not expire while the client waits.
        self.renewing = self.random.one_in(3);
        if self.renewing {
            return self.call(at, Request::LeaseKeepAlive { id: self.lease }, world);
        }
        let range = RangeRequest::new(KeyRange::prefix(self.prefix()));
        self.call(at, Request::Range(range), world);
    }

    /// Checks whether this client has acquired the lock.
    fn check_acquired(&mut self, at: usize, range: &RangeReply, revision: Revision, world: &mut World) {
        let key = self.key();
        let Some(own) = range.kvs.iter().find(|kv| kv.key == key) else { return self.revoke(at, world) };
        let mut ahead: Vec<_> =
            range.kvs.iter().filter(|kv| kv.create_revision < own.create_revision).collect();
        ahead.sort_by_key(|kv| kv.create_revision);
        let has_entered = self.is_admitted(&ahead);
        world.sharing.decisions.push(Decision { key: key.clone(), revision, has_entered });
        if !has_entered {
            self.state = State::Waiting;
            return world.wake_client(at, self.random.between(20 * MS, 300 * MS));
        }
        if world.now >= self.deadline {
            return self.revoke(at, world);
        }
        self.token = own.create_revision;
        self.state = State::Holding;
        world.met(Situation::LockTaken);
        if self.waited {
            world.met(Situation::LockWaited);
        }
        self.hold = matches!(self.mode, Mode::Mutex | Mode::Write).then_some(world.history.holds.len());
        match self.mode {
            Mode::Mutex | Mode::Write => {
                world.history.holds.push(LockHold {
                    client: self.number,
                    contenders: KeyRange::prefix(self.prefix()),
                    key,
                    token: self.token,
                    acquired_revision: revision,
                    acquired: world.now,
                    // Record the lock as held until the deadline for now. A release or a renewal updates this time.
                    released: Some(self.deadline),
                });
            }
            _ if ahead.is_empty() => {}
            Mode::Read => world.met(Situation::ReadLockShared),
            Mode::Semaphore(_) => world.met(Situation::SemaphoreShared),
        }
        self.hold_until = world.now + self.random.spread(10 * MS, 3 * SEC);
        world.wake_client(at, 0);
    }

    fn use_or_release(&mut self, at: usize, world: &mut World) {
        if world.now >= self.deadline {
            world.met(Situation::LockLost);
            // A client that is suspended notices the expiry too late, when others already hold the lock. The fencing
            // token protects the resource in this case.
            if self.random.one_in(2) {
                self.state = State::Away;
                return world.wake_client(at, (self.ttl as u64 + 2) * SEC);
            }
            return self.revoke(at, world);
        }
        self.use_resource(world);
        if world.now >= self.hold_until {
            self.record_release(world.now, world);
            self.state = State::Releasing;
            let delete = DeleteRequest { range: KeyRange::One(self.key()), prev_kv: false };
            return self.call(at, Request::Delete(delete), world);
        }
        if self.random.one_in(3) && self.deadline.saturating_sub(world.now) < self.ttl as u64 * SEC / 2 {
            self.renewing = true;
            return self.call(at, Request::LeaseKeepAlive { id: self.lease }, world);
        }
        world.wake_client(at, self.random.spread(5 * MS, 400 * MS));
    }

    fn use_resource(&mut self, world: &mut World) {
        // The tokens of concurrent holders arrive in any order.
        if self.hold.is_none() {
            return;
        }
        let resource = Bytes::from(self.prefix());
        let uses = &mut world.history.fence_uses;
        let largest = uses
            .iter()
            .filter(|past| past.resource == resource && past.accepted)
            .map(|past| past.token)
            .max();
        let accepted = largest.is_none_or(|largest| self.token >= largest);
        uses.push(FenceUse { resource, client: self.number, token: self.token, at: world.now, accepted });
        if !accepted {
            world.met(Situation::FenceRefused);
        }
    }

    fn revoke(&mut self, at: usize, world: &mut World) {
        self.state = State::Revoking;
        self.call(at, Request::LeaseRevoke { id: self.lease }, world);
    }

    fn forget(&mut self, at: usize, world: &mut World) {
        self.state = State::Forgetting;
        let wait = self.ttl.max(2) as u64 * SEC + self.random.below(SEC);
        world.wake_client(at, wait);
    }

    /// Extends the deadline. The lease lives for at least `ttl` seconds after the request was sent; the client
    /// subtracts a quarter of that as a safety margin.
    fn renewed(&mut self, ttl: i64) {
        self.deadline = self.deadline.max(self.requested_at + ttl as u64 * SEC * 3 / 4);
    }

    pub(super) fn receive(&mut self, at: usize, result: CallResult, world: &mut World) {
        if matches!(result, CallResult::Lost | CallResult::NotConnected) {
            self.member = None;
        }
        let reply = match &result {
            CallResult::Ok(reply) => Some((reply.revision, &reply.body)),
            _ => None,
        };
        let soon = self.random.between(MS, 50 * MS);
        if std::mem::take(&mut self.renewing) {
            if let Some((_, ReplyBody::LeaseKeepAlive { ttl })) = reply
                && *ttl > 0
            {
                self.renewed(*ttl);
                if self.state == State::Holding {
                    self.record_release(self.deadline, world);
                }
            }
            return world.wake_client(at, soon);
        }
        match (self.state, reply) {
            (State::Granting, Some((_, ReplyBody::LeaseGrant { ttl, .. }))) => {
                self.ttl = *ttl;
                self.deadline = 0;
                self.renewed(*ttl);
                self.waited = false;
                self.state = State::Entering;
                world.wake_client(at, soon);
            }
            (State::Entering, Some((revision, ReplyBody::Txn(txn)))) => match txn.responses.last() {
                Some(OpReply::Range(range)) => {
                    let range = range.clone();
                    self.check_acquired(at, &range, revision, world);
                }
                _ => self.revoke(at, world),
            },
            // The next attempt shows whether the key was written.
            (State::Entering, None) if world.now < self.deadline => world.wake_client(at, soon),
            (State::Waiting, Some((revision, ReplyBody::Range(range)))) => {
                let range = range.clone();
                self.check_acquired(at, &range, revision, world);
            }
            (State::Waiting, None) => world.wake_client(at, soon),
            (State::Releasing, _) => self.revoke(at, world),
            (State::Revoking, Some(_)) => {
                self.state = State::Idle;
                world.wake_client(at, self.random.between(MS, 500 * MS));
            }
            (State::Granting | State::Revoking, None) => self.forget(at, world),
            _ => self.revoke(at, world),
        }
    }

    pub(super) fn is_quiet(&self) -> Result<(), String> {
        match self.state {
            State::Idle => Ok(()),
            _ => Err(format!("client {} still has a lock or a lease", self.number)),
        }
    }
}
