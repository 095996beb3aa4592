//! Revokes the leases that a client has given up, however long the store stays away (S-5).
//!
//! An outage of the store doesn't count against a lease. So without a revocation, the keys of a lost session would block
//! their locks, ticks and partitions for up to another TTL once the store is back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::calls::stub;
use crate::backoff::Backoff;
use crate::error::Error;
use crate::lease_deadline::{LeaseDeadline, LostReason, SessionState};
use crate::outage::is_outage;
use crate::transport::{CallOptions, Connections};

const REQUESTS_AT_ONCE: usize = 16;
/// Attempts back off as for a lease with this TTL, which is by up to a second, unless they are refused (C-17).
const BACKOFF_TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct State {
    /// Bounded by the sessions that were open when the outage began, because the store grants no others meanwhile.
    leases: BTreeSet<i64>,
    has_task: bool,
}

/// The leases of one client that wait for their revocation.
#[derive(Debug)]
pub(crate) struct AbandonedLeases {
    connections: Arc<Connections>,
    state: Mutex<State>,
    /// Keeps sessions that open together from all sending the same revocations.
    flushing: tokio::sync::Mutex<()>,
    /// Ends the pause of the task, so that a new lease doesn't wait for the refusal of an old one.
    added: Notify,
}

impl AbandonedLeases {
    pub fn new(connections: Arc<Connections>) -> Arc<Self> {
        Arc::new(Self {
            connections,
            state: Mutex::default(),
            flushing: tokio::sync::Mutex::default(),
            added: Notify::new(),
        })
    }

    /// Revokes a lease in the background, until the store responds or the client is closed or dropped.
    pub fn add(self: &Arc<Self>, deadline: &LeaseDeadline) {
        if deadline.state() == SessionState::Lost(LostReason::LeaseGone) {
            return;
        }

        let mut state = self.state.lock();
        state.leases.insert(deadline.lease);
        if state.has_task {
            self.added.notify_one();
        } else {
            state.has_task = true;
            self.connections.handle.spawn(self.clone().run());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().leases.is_empty()
    }

    /// Tries all revocations now, without waiting for the backoff.
    pub async fn flush(&self) {
        let _alone = self.flushing.lock().await;
        self.revoke_all().await;
    }

    async fn run(self: Arc<Self>) {
        let mut backoff = Backoff::within_ttl(BACKOFF_TTL);
        loop {
            let failure = self.revoke_all().await;

            let is_client_dropped = Arc::strong_count(&self) == 1;
            if is_client_dropped || self.end_task_if_done() {
                return;
            }
            if let Some(error) = failure {
                let _ = tokio::time::timeout(backoff.next_after(&error), self.added.notified()).await;
            }
        }
    }

    fn end_task_if_done(&self) -> bool {
        let mut state = self.state.lock();
        state.has_task = !state.leases.is_empty();
        !state.has_task
    }

    /// Returns the error of a revocation that must be repeated, if there is one.
    async fn revoke_all(&self) -> Option<Error> {
        let leases = self.state.lock().leases.clone();
        let failure = Mutex::new(None);
        stream::iter(leases)
            .for_each_concurrent(REQUESTS_AT_ONCE, |lease| self.revoke(lease, &failure))
            .await;
        failure.into_inner()
    }

    async fn revoke(&self, lease: i64, failure: &Mutex<Option<Error>>) {
        let rpc = |channel, request| async move { stub(channel).lease_revoke(request).await };
        let call = CallOptions { ttl: Some(BACKOFF_TTL), ..CallOptions::idempotent() };
        let outcome = self.connections.unary(call, pb::LeaseRevokeRequest { id: lease }, rpc).await;

        tracing::debug!(lease, ?outcome, "tried to revoke an abandoned lease");
        if let Some(error) = outcome.err().filter(is_outage) {
            *failure.lock() = Some(error);
        } else {
            self.state.lock().leases.remove(&lease);
        }
    }
}
