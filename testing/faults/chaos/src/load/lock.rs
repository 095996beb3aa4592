//! A client that competes for a lock as etcd's clients do, and uses a protected resource while it holds the lock.
//! Each contender has one key, attached to its own lease. The live key with the smallest create revision holds the
//! lock, and that revision is the fencing token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_checkers::history as h;
use rand::RngExt;

use super::session::Client;
use super::{Context, LOCK_PREFIX, Recorded, TTL_SECONDS_MIN};

/// Number of locks that clients compete for.
const LOCK_COUNT: usize = 2;
/// Pause between two reads of the queue.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between two renewals of a lease.
const RENEW_EVERY: Duration = Duration::from_millis(600);
/// Longest wait for a lock.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);

/// Protected resources, which are not part of the store. Each one remembers the largest fencing token that it has
/// seen and rejects smaller ones.
#[derive(Clone, Default)]
pub struct Fences(Arc<Mutex<FenceState>>);

#[derive(Default)]
struct FenceState {
    largest: BTreeMap<Bytes, h::Revision>,
    uses: Vec<h::FenceUse>,
}

impl Fences {
    fn use_it(&self, session: &Client, resource: &Bytes, token: h::Revision) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let largest = state.largest.entry(resource.clone()).or_default();
        let accepted = token >= *largest;
        *largest = token.max(*largest);
        let client = session.client;
        let at = session.clock.now();
        state.uses.push(h::FenceUse { resource: resource.clone(), client, token, at, accepted });
    }

    /// Returns all uses so far, in order, and clears the list.
    pub fn take(&self) -> Vec<h::FenceUse> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner).uses)
    }
}

struct Contender {
    session: Client,
    holds: Vec<h::LockHold>,
    lease: h::LeaseId,
    /// The time, on the client's own clock, until which its lease is guaranteed not to expire.
    valid_until: h::Nanos,
    renewed: h::Nanos,
}

/// Runs the client until the work phase ends.
pub async fn run(session: Client, context: Context, fences: Fences) -> Recorded {
    let mut contender = Contender { session, holds: Vec::new(), lease: 0, valid_until: 0, renewed: 0 };
    let mut count = 0;
    while !context.is_over() {
        count += 1;
        contender.compete(&context, &fences, count).await;
    }
    Recorded { operations: contender.session.operations, holds: contender.holds, ..Recorded::default() }
}

impl Contender {
    async fn compete(&mut self, context: &Context, fences: &Fences, count: i64) {
        self.lease = context.lease_id(self.session.client, count);
        if !self.grant().await {
            return;
        }
        let lock = format!("{LOCK_PREFIX}{}/", self.session.rng.random_range(0..LOCK_COUNT));
        let key = Bytes::from(format!("{lock}{:x}", self.lease));
        let contenders = h::KeyRange::prefix(lock.clone());
        if self.queue_up(&key).await
            && let Some((token, revision)) = self.wait_until_first(context, &contenders, &key).await
        {
            let acquired = self.session.clock.now();
            if acquired < self.valid_until {
                let released = self.use_resource(context, fences, &Bytes::from(lock), token).await;
                self.holds.push(h::LockHold {
                    client: self.session.client,
                    contenders,
                    key: key.clone(),
                    token,
                    acquired_revision: revision,
                    acquired,
                    released: Some(released),
                });
            }
        }
        // Usually revoke the lease. The rest of the time, abandon it so that it has to expire.
        if self.session.rng.random_bool(0.7) {
            self.session.call(h::Request::LeaseRevoke { id: self.lease }).await;
        }
    }

    /// Records a grant or a renewal. The lease lives at least for its TTL from the time of the *request*.
    fn record_renewal(&mut self, requested: h::Nanos, ttl: i64) {
        let ttl = Duration::from_secs(u64::try_from(ttl).unwrap_or(0));
        self.valid_until = requested + u64::try_from(ttl.as_nanos()).unwrap_or(0);
        self.renewed = requested;
    }

    async fn grant(&mut self) -> bool {
        let requested = self.session.clock.now();
        let request = h::Request::LeaseGrant { id: self.lease, ttl: TTL_SECONDS_MIN };
        match self.session.call(request).await {
            Some(h::Reply { body: h::ReplyBody::LeaseGrant { ttl, .. }, .. }) => {
                self.record_renewal(requested, ttl);
                true
            }
            _ => false,
        }
    }

    /// Renews the lease if a renewal is due. Returns false if the lease has expired or might have.
    async fn renew(&mut self) -> bool {
        let requested = self.session.clock.now();
        if u128::from(requested - self.renewed) < RENEW_EVERY.as_nanos() {
            return true;
        }
        match self.session.call(h::Request::LeaseKeepAlive { id: self.lease }).await {
            Some(h::Reply { body: h::ReplyBody::LeaseKeepAlive { ttl }, .. }) if ttl > 0 => {
                self.record_renewal(requested, ttl);
                true
            }
            Some(_) => false,
            // The outcome is unknown, and the lease may live on.
            None => requested < self.valid_until,
        }
    }

    async fn queue_up(&mut self, key: &Bytes) -> bool {
        let range = h::KeyRange::One(key.clone());
        let put = h::PutRequest { key: key.clone(), lease: self.lease, ..Default::default() };
        let absent =
            h::Compare { range: range.clone(), op: h::CompareOp::Equal, target: h::CompareTarget::Create(0) };
        let txn = h::TxnRequest {
            compare: vec![absent],
            success: vec![h::OpRequest::Put(put)],
            failure: vec![h::OpRequest::Range(h::RangeRequest::new(range))],
        };
        self.session.call(h::Request::Txn(txn)).await.is_some()
    }

    /// Waits until the client's key is the first in the queue. Returns the token and the revision of
    /// the read that showed this.
    async fn wait_until_first(
        &mut self,
        context: &Context,
        contenders: &h::KeyRange,
        key: &Bytes,
    ) -> Option<(h::Revision, h::Revision)> {
        let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
        while tokio::time::Instant::now() < deadline && self.renew().await {
            let read = h::Request::Range(h::RangeRequest::new(contenders.clone()));
            if let Some(reply) = self.session.call(read).await
                && let h::ReplyBody::Range(found) = reply.body
            {
                let own = found.kvs.iter().find(|kv| kv.key == *key)?.create_revision;
                if found.kvs.iter().all(|kv| kv.create_revision >= own) {
                    return Some((own, reply.revision));
                }
            }
            if context.sleep(POLL_INTERVAL).await {
                return None;
            }
        }
        None
    }

    /// Uses the resource for a while. Returns the time at which the client no longer considered the lock held.
    async fn use_resource(
        &mut self,
        context: &Context,
        fences: &Fences,
        resource: &Bytes,
        token: h::Revision,
    ) -> h::Nanos {
        let uses = self.session.rng.random_range(2..12);
        for _ in 0..uses {
            let alive = self.renew().await;
            let now = self.session.clock.now();
            if !alive || now >= self.valid_until {
                return now.min(self.valid_until);
            }
            fences.use_it(&self.session, resource, token);
            if context.sleep(Duration::from_millis(self.session.rng.random_range(5..60))).await {
                break;
            }
        }
        // Simulate a client that is suspended, possibly until after its lease has expired, and then uses the resource
        // without checking its clock. Only the fencing token protects the resource in this case.
        if self.session.rng.random_bool(0.1) && !context.is_over() {
            let asleep = Duration::from_millis(self.session.rng.random_range(500..4000));
            context.sleep(asleep).await;
            fences.use_it(&self.session, resource, token);
        }
        self.session.clock.now().min(self.valid_until)
    }
}
