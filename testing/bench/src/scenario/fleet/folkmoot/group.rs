//! Sends the requests with which a restarted agent moves its records to a new lease.
//!
//! The originals are `group.rs` and `earlier_leases.rs` in `sdk-rust/src/recipes/registry`. Unlike them, this never
//! registers an absent record, so that the final count finds each loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb as pb;
use prost::Message;
use rand::seq::SliceRandom as _;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::agent::{REQUEST_TIMEOUT, get, revision_of};
use super::{
    Folkmoot, GRANT, KEEPALIVE, KEEPALIVE_BACKOFF_MAX, KEEPALIVE_EVERY, NAMESPACE, RANGE, TTL, TXN, key,
    lease, operation, unary,
};
use crate::scenario::fleet::model::{Change, Instance, residents_of_host};
use crate::scenario::fleet::store::Backoff;
use crate::wire::{CallError, Channel};

/// The constants of the SDK.
const READS_MAX: usize = 16;
const WRITES_MIN: usize = 2;
const WRITES_MAX: usize = 128;
const SLOW_ROUND: Duration = Duration::from_millis(500);
const FIRST_RENEWAL_AFTER: Duration = Duration::from_millis(500);

const EXPIRY_POLL: Duration = Duration::from_secs(2);

/// The state of a host's registrations.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub lease: i64,
    /// Number of records that need a watch by now, and the revision after which new watches start.
    pub watched: usize,
    pub revision: i64,
}

pub struct SimulatedGroup {
    store: Arc<Folkmoot>,
    host: usize,
    channel: Mutex<Option<Channel>>,
}

impl SimulatedGroup {
    pub fn new(store: Arc<Folkmoot>, host: usize) -> Arc<Self> {
        store.progress(host).send_modify(|progress| progress.watched = 0);
        Arc::new(Self { store, host, channel: Mutex::default() })
    }

    /// Moves the records, waits for the end of the earlier lease, and keeps renewing the new one.
    pub async fn run(self: Arc<Self>) {
        let mut earlier_renewal = JoinSet::new();
        let records = self.read_records(&mut earlier_renewal).await;

        let grant = pb::LeaseGrantRequest { id: 0, ttl: TTL.as_secs() as i64 };
        let granted: pb::LeaseGrantResponse = self.call(GRANT, grant).await;
        self.store.progress(self.host).send_modify(|progress| progress.lease = granted.id);
        let mut renewal = JoinSet::new();
        renewal.spawn(Arc::clone(&self).renew(granted.id, KEEPALIVE_EVERY));

        tokio::select! {
            () = self.move_records(&records, granted.id) => {}
            // The new lease has expired, so no write can succeed.
            _ = renewal.join_next() => {}
        }
        drop(earlier_renewal);
        self.store.tally.counts().last_moved = Some(Instant::now());

        self.await_expiry(lease(self.host)).await;
        self.store.tally.counts().restarted_hosts += 1;
        renewal.join_next().await;
    }

    /// Returns the records with their revisions. The first one starts the renewal of its lease.
    async fn read_records(self: &Arc<Self>, renewal: &mut JoinSet<()>) -> Vec<(Instance, i64)> {
        let mut records = Vec::new();
        for page in residents_of_host(self.host).chunks(READS_MAX) {
            let success = page.iter().copied().map(read).collect();
            let txn: pb::TxnResponse = self.call(TXN, pb::TxnRequest { success, ..Default::default() }).await;

            for (instance, op) in page.iter().zip(txn.responses) {
                let Some(pb::response_op::Response::ResponseRange(range)) = op.response else { continue };
                let Some(kv) = range.kvs.first() else { continue };
                if renewal.is_empty() {
                    renewal.spawn(Arc::clone(self).renew(kv.lease, FIRST_RENEWAL_AFTER));
                }
                records.push((*instance, kv.mod_revision));
            }
        }
        records
    }

    async fn move_records(self: &Arc<Self>, mut records: &[(Instance, i64)], lease: i64) {
        let mut writes_max = WRITES_MIN;
        while !records.is_empty() {
            let (round, rest) = records.split_at(writes_max.min(records.len()));
            records = rest;

            let request = pb::RangeRequest { key: NAMESPACE.into(), ..Default::default() };
            let response: pb::RangeResponse = self.call(RANGE, request).await;
            self.store.progress(self.host).send_modify(|progress| {
                progress.watched += round.len();
                progress.revision = revision_of(response.header);
            });

            let start = Instant::now();
            let mut writes = JoinSet::new();
            for (instance, revision) in round {
                let txn = replace(*instance, *revision, lease);
                let group = Arc::clone(self);
                writes.spawn(async move { group.call::<()>(TXN, txn).await });
            }
            writes.join_all().await;

            let next = if start.elapsed() > SLOW_ROUND { writes_max / 2 } else { writes_max * 2 };
            writes_max = next.clamp(WRITES_MIN, WRITES_MAX);
        }
    }

    /// Renews a lease until it is gone.
    async fn renew(self: Arc<Self>, id: i64, first_after: Duration) {
        sleep(first_after).await;
        let request = pb::LeaseKeepAliveRequest { id };
        while self.call::<pb::LeaseKeepAliveResponse>(KEEPALIVE, request).await.ttl > 0 {
            sleep(KEEPALIVE_EVERY).await;
        }
    }

    /// A record that has not moved vanishes only with its lease. A real agent does not send these requests.
    async fn await_expiry(&self, id: i64) {
        sleep(TTL).await;
        let method = "/etcdserverpb.Lease/LeaseTimeToLive";
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        while self.call::<pb::LeaseTimeToLiveResponse>(method, request).await.granted_ttl > 0 {
            sleep(EXPIRY_POLL).await;
        }
    }

    /// Repeats a call until it succeeds.
    async fn call<R: Message + Default>(&self, method: &'static str, request: impl Message + Clone) -> R {
        let mut backoff = Backoff::default();
        loop {
            let attempt = async { unary(self.connect().await?, method, request.clone()).await };
            match timeout(REQUEST_TIMEOUT, attempt).await {
                Ok(Ok(response)) => return response,
                Ok(Err(error)) => {
                    self.store.tally.failed(&error);
                    self.channel.lock().await.take_if(|_| error.is_transport());
                }
                Err(elapsed) => self.store.tally.failed(&elapsed),
            }
            backoff.wait_at_most(KEEPALIVE_BACKOFF_MAX).await;
        }
    }

    /// Returns the connection of this host. The SDK also skips a member that is down without a pause.
    async fn connect(&self) -> Result<Channel, CallError> {
        let mut channel = self.channel.lock().await;
        if channel.is_none() {
            let mut endpoints = self.store.endpoints.clone();
            endpoints.shuffle(&mut rand::rng());
            for endpoint in endpoints {
                *channel = Channel::connect(&endpoint).await.ok();
                if channel.is_some() {
                    break;
                }
            }
        }
        channel.clone().ok_or_else(|| CallError::Transport("no member accepts a connection".into()))
    }
}

fn read(instance: Instance) -> pb::RequestOp {
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(get(instance))) }
}

/// The comparison fails only if the record has expired, or an earlier attempt has moved it.
fn replace(instance: Instance, revision: i64, lease: i64) -> pb::TxnRequest {
    let is_unchanged = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Mod.into(),
        target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
        key: key(instance),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![is_unchanged],
        success: vec![operation(instance, Change::Register, lease)],
        failure: vec![read(instance)],
    }
}
