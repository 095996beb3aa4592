//! Sessions: leases that are renewed in the background, with a reliable check that they are valid.
//!
//! # Guarantees
//! While [`Session::check`] succeeds, the lease has not expired in the store, and no other client has acquired a lock
//! held through the session. The client declares the session lost before the lease can expire in the store. Its
//! deadline is measured from when the last acknowledged keepalive was sent, on a clock that keeps running during system
//! suspend. A lost session never becomes valid again.
//!
//! # Limits
//! A process that is paused between a check and its next step does not notice that time has passed. Work that must
//! not be done twice needs a fencing token: [`Guard::txn`](crate::Guard::txn) for writes to the store,
//! [`Guard::token`](crate::Guard::token) for everything else.
//!
//! A [bound](BindLeases) lease can end while [`Session::check`] still succeeds.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::Instant;

use crate::client::Client;
use crate::clock::BootInstant;
use crate::error::{Error, Result};
use crate::lease;
use crate::lease_deadline::LeaseDeadline;
pub use crate::lease_deadline::{LostReason, SessionState};
use crate::lease_keeper::KeepAliveGuard;
use crate::lease_keeper::calls::revoke;
use crate::lease_keeper::spares::{KeptLease, Origin};
use crate::metrics::{Probe, meters};
use crate::trace;
use crate::transport::Connections;
pub use crate::transport::options::BindLeases;

const TTL_MIN: Duration = Duration::from_secs(5);
const TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Longest wait for the revocation of a lease.
const CLOSE_MAX: Duration = Duration::from_secs(5);
/// Longest wait of a new session for the keepalive that binds it, and for the revocation of earlier leases.
const SETUP_MAX: Duration = Duration::from_secs(2);
/// Each of these waits also takes at most this part of the TTL.
const SETUP_DIVISOR: u32 = 10;

/// Options of a [`Session`] as one record, for language bindings.
#[cfg_attr(feature = "unstable", visibility::make(pub))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub(crate) struct SessionOptions {
    /// How long the session survives after losing contact with the store; 15 s by default.
    pub ttl: Option<Duration>,
    /// Allows a TTL of less than 5 s.
    pub allow_short_ttl: bool,
}

/// Options of a new [`Session`].
#[derive(Clone, Debug)]
#[must_use = "there is no session until it is opened"]
pub struct SessionBuilder {
    client: Client,
    options: SessionOptions,
    revoke_on_loss: bool,
    bind: Option<bool>,
    is_private: bool,
    is_internal: bool,
    takes_spare: bool,
}

impl Client {
    /// Returns a builder for a new session.
    pub fn session(&self) -> SessionBuilder {
        SessionBuilder {
            client: self.clone(),
            options: SessionOptions::default(),
            revoke_on_loss: true,
            bind: None,
            is_private: false,
            is_internal: false,
            takes_spare: false,
        }
    }
}

impl SessionBuilder {
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: SessionOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets how long the session survives after losing contact with the store. Must be between 5 s and 24 hours; the
    /// default is 15 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Allows a TTL of less than 5 s. Even a brief store outage or local pause can then end the session.
    pub fn allow_short_ttl(mut self) -> Self {
        self.options.allow_short_ttl = true;
        self
    }

    /// Sets whether this session's lease is bound to its connection; by default only with [`BindLeases::All`].
    pub fn bind(mut self, bind: bool) -> Self {
        self.bind = Some(bind);
        self
    }

    /// Leaves the lease in the store when the session is lost, so that its keys can move to another session.
    pub(crate) fn keep_lease_on_loss(mut self) -> Self {
        self.revoke_on_loss = false;
        self.internal()
    }

    /// Makes the session end with its only lock or leadership.
    pub(crate) fn private(mut self) -> Self {
        self.is_private = true;
        self.internal()
    }

    /// Marks a session that a recipe replaces after a loss. That loss is logged only if the session held something.
    pub(crate) fn internal(mut self) -> Self {
        self.is_internal = true;
        self
    }

    /// Lets [`Self::open_or_revoke`] use the lease of a released lock, which an operator may have revoked since.
    pub(crate) fn or_spare(mut self) -> Self {
        self.takes_spare = true;
        self
    }

    /// Opens the session on a task of its own, which revokes the lease if the future was dropped meanwhile.
    pub(crate) async fn open_or_revoke(self) -> Result<Session> {
        let state = self.client.process_state()?;
        let ttl = self.options.ttl.unwrap_or(Session::DEFAULT_TTL);
        if self.takes_spare
            && let Some(spare) = state.spares.take(ttl)
        {
            let inner = Inner::new(self.client, state.connections.clone(), spare, self.is_private);
            return Ok(Session { inner: Arc::new(inner) });
        }

        let task = state.connections.handle.spawn(trace::inherit(self.open()));
        task.await.map_err(|error| Error::internal(format!("session task failed: {error}")))?
    }

    /// Opens the session.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the TTL is out of range.
    ///
    /// # Cancel safety
    /// If the future is dropped, a lease may remain until it expires.
    pub async fn open(self) -> Result<Session> {
        let Self { client, options, revoke_on_loss, bind, is_private, is_internal, .. } = self;
        let ttl = options.ttl.unwrap_or(Session::DEFAULT_TTL);
        if ttl < TTL_MIN && !options.allow_short_ttl {
            return Err(Error::invalid(format!(
                "session TTL must be at least 5 s unless allow_short_ttl is set ttl={ttl:?}"
            )));
        }
        if ttl.is_zero() || ttl > TTL_MAX {
            return Err(Error::invalid(format!("session TTL must be between 1 s and 24 h ttl={ttl:?}")));
        }

        let state = client.process_state()?;
        let connections = state.connections.clone();
        let origin = Origin::now(&connections, ttl);
        let (mut lease, mut sent) = lease::grant(&connections, ttl, 0).await?;
        // The TTL counts from `sent`. If the request has waited through an outage, little of it is left, so request a
        // second lease. The first one expires unused.
        let is_half_expired = BootInstant::now().since(sent) > lease.ttl / 2;
        if is_half_expired {
            (lease, sent) = lease::grant(&connections, ttl, 0).await?;
        }

        let mut deadline = LeaseDeadline::new(lease.id, lease.ttl, sent);
        deadline.revoke_on_loss = AtomicBool::new(revoke_on_loss);
        deadline.is_internal = is_internal;
        let wants_binding = bind.unwrap_or(connections.options.bind_leases == Some(BindLeases::All));
        deadline.is_bound = wants_binding && connections.uses_tcp();
        let deadline = Arc::new(deadline);

        let kept = state.keeper.keep(&deadline);
        let inner = Inner::new(client, connections, KeptLease { deadline, kept, origin }, is_private);

        // The store is back, so remove this client's dead keys before the new session meets them. They would fail a
        // `try_lock`, and count as participants of a barrier.
        let limit = SETUP_MAX.min(lease.ttl / SETUP_DIVISOR);
        if !state.keeper.abandoned.is_empty() {
            let revoked = async { tokio::time::timeout(limit, state.keeper.abandoned.flush()).await };
            let _ = crate::runtime::within(&inner.connections.handle, Box::pin(revoked)).await;
        }

        if inner.deadline.is_bound {
            // A keepalive binds the lease to its connection, which should happen before the lease has keys. So wait
            // for the first response. After a timeout, a later keepalive binds it.
            let bound = async { tokio::time::timeout(limit, inner.deadline.answered.notified()).await };
            let _ = crate::runtime::within(&inner.connections.handle, bound).await;
        }
        Ok(Session { inner: Arc::new(inner) })
    }
}

#[derive(Debug)]
struct Inner {
    client: Client,
    connections: Arc<Connections>,
    deadline: Arc<LeaseDeadline>,
    is_private: bool,
    origin: Origin,
    /// See [`Session::allow_reuse`].
    may_pass_lease_on: AtomicBool,
    kept: Mutex<Option<KeepAliveGuard>>,
    /// One local mutex ("gate") per lock name, held by the task that waits for or holds that lock. All tasks in a
    /// session use the same key in the lock's queue, so without the gate they would all hold the lock at once.
    gates: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// Gates that stay locked until the session ends, because `forget` was called on their lock or leadership.
    forgotten: Mutex<Vec<OwnedMutexGuard<()>>>,
    /// Queues that a task has left without waiting. Each channel closes when the task's key is deleted.
    withdrawals: Mutex<HashMap<String, watch::Receiver<()>>>,
    /// End time of each running orphan cleanup, by queue name. A cleanup deletes queue keys created by delayed
    /// requests.
    orphan_cleanups: Mutex<HashMap<String, Instant>>,
    /// The session's part in the metrics, and that of its forgotten leaderships.
    probes: Mutex<Vec<Probe>>,
}

impl Inner {
    fn new(client: Client, connections: Arc<Connections>, lease: KeptLease, is_private: bool) -> Self {
        let KeptLease { deadline, kept, origin } = lease;
        let is_in = |wanted| {
            let deadline = deadline.clone();
            move || deadline.state() == wanted
        };
        let probes = meters::session(is_in(SessionState::Active), is_in(SessionState::Suspended));
        Self {
            client,
            connections,
            deadline,
            is_private,
            origin,
            may_pass_lease_on: AtomicBool::new(false),
            kept: Mutex::new(Some(kept)),
            gates: Mutex::default(),
            forgotten: Mutex::default(),
            withdrawals: Mutex::default(),
            orphan_cleanups: Mutex::default(),
            probes: Mutex::new(probes),
        }
    }

    /// Revokes the lease. If that fails or takes longer than [`CLOSE_MAX`], it continues in the background.
    fn revoke(&self) -> impl Future<Output = Result<()>> + use<> {
        let state = self.client.process_state();
        let deadline = self.deadline.clone();
        async move {
            let state = state?;
            let timeout = deadline.ttl.min(CLOSE_MAX);
            let outcome = revoke(&state.connections, deadline.lease, Some(timeout)).await;
            outcome.map(drop).inspect_err(|_| state.keeper.abandoned.add(&deadline))
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // A forked child must not end the session of its parent.
        if self.connections.is_forked() || self.deadline.is_over() {
            return;
        }

        let was_kept = self.kept.lock().take().is_some();
        // `close`, `detach` or `pass_lease_on` has ended the session already.
        if !was_kept {
            return;
        }
        self.deadline.close();

        let lease = self.deadline.lease;
        let revocation = self.revoke();
        self.connections.spawn_cleanup(async move {
            let outcome = revocation.await;
            tracing::debug!(lease, ?outcome, "a dropped session was revoked");
        });
    }
}

/// A lease that is renewed in the background.
///
/// Clones share the session. When the last one is dropped without [`Session::close`], the lease is revoked in the
/// background.
#[derive(Clone, Debug)]
pub struct Session {
    inner: Arc<Inner>,
}

impl Session {
    /// The TTL of a session, a job or a registration that is given none.
    pub const DEFAULT_TTL: Duration = Duration::from_secs(15);

    /// Returns the id of the lease.
    pub fn lease(&self) -> i64 {
        self.inner.deadline.lease
    }

    /// Returns how long the session survives after losing contact with the store.
    pub fn ttl(&self) -> Duration {
        self.inner.deadline.ttl
    }

    /// Returns the client that opened the session.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Returns the last known state, which may be outdated. Call [`Session::check`] before relying on the session.
    pub fn state(&self) -> SessionState {
        self.inner.deadline.state()
    }

    /// Returns an error if the session is over. Sends no request.
    ///
    /// Call it immediately before each step that relies on the session.
    ///
    /// # Errors
    /// [`SessionLost`](crate::ErrorKind::SessionLost) if the session was lost; [`Closed`](crate::ErrorKind::Closed)
    /// if it was closed; [`Forked`](crate::ErrorKind::Forked) in a forked child.
    pub fn check(&self) -> Result<()> {
        self.inner.deadline.check(BootInstant::now())
    }

    /// Returns how much longer the session stays valid if no further keepalive is acknowledged.
    pub fn remaining(&self) -> Duration {
        self.inner.deadline.instant().since(BootInstant::now())
    }

    /// Waits until the session is over, and returns the reason.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn lost(&self) -> Error {
        if self.inner.connections.is_forked() {
            return Error::forked();
        }
        self.inner.deadline.lost().await
    }

    /// Follows the state of the session. Intermediate states may be skipped, but the latest is always delivered.
    pub fn watch_state(&self) -> StateWatch {
        StateWatch { states: self.inner.deadline.states(), begun: false }
    }

    /// Stops renewing the lease without revoking it. Its keys remain until the TTL expires.
    ///
    /// A [bound](BindLeases) lease may also end with this process.
    pub fn detach(self) {
        if self.inner.connections.is_forked() {
            return;
        }
        // Dropping the guard stops the keepalives.
        drop(self.inner.kept.lock().take());
        self.inner.deadline.close();
    }

    /// Ends the session and revokes its lease, which releases all its locks and leaderships.
    ///
    /// Waits for the store for up to 5 s. If the store does not answer, the call fails, and the client keeps trying in
    /// the background.
    ///
    /// # Cancel safety
    /// If the future is dropped, the session is over in this process, but the lease may remain until it expires.
    pub async fn close(self) -> Result<()> {
        if self.inner.connections.is_forked() {
            return Err(Error::forked());
        }

        let kept = self.inner.kept.lock().take();
        if kept.is_none() || self.inner.deadline.is_over() {
            return Ok(());
        }
        self.inner.deadline.close();
        // Dropping the guard stops the keepalives.
        drop(kept);
        self.inner.revoke().await
    }

    /// Ends the session in this process, with `error` as the reason. Its lease stays until it is abandoned or expires.
    pub(crate) fn give_up(&self, error: Error) {
        self.inner.deadline.give_up(error);
        // Dropping the guard stops the keepalives.
        drop(self.inner.kept.lock().take());
    }

    /// Revokes the lease of a session that is over, in the background.
    pub(crate) fn abandon_lease(&self) {
        if let Ok(state) = self.inner.client.process_state() {
            state.keeper.abandoned.add(&self.inner.deadline);
        }
    }

    /// Runs `work`, but drops it and fails when the session is over.
    pub(crate) async fn unless_lost<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            why = self.lost() => Err(why),
            done = work => done.and_then(|done| self.check().map(|()| done)),
        }
    }

    /// See [`SessionBuilder::private`].
    pub(crate) fn is_private(&self) -> bool {
        self.inner.is_private
    }

    /// Lets the lease of this private session serve another lock, after its own lock is released.
    pub(crate) fn allow_reuse(&self) {
        self.inner.may_pass_lease_on.store(true, Ordering::Release);
    }

    /// Records that the caller has the lease id. It may attach keys to the lease, which must end with this session.
    pub(crate) fn expose_lease(&self) {
        self.inner.may_pass_lease_on.store(false, Ordering::Release);
    }

    /// Offers the lease, which must have no keys, to the client's next lock. If the client keeps it, closing or dropping
    /// this session has no effect.
    pub(crate) fn pass_lease_on(&self) {
        if !self.inner.may_pass_lease_on.load(Ordering::Acquire) {
            return;
        }
        let Ok(state) = self.inner.client.process_state() else { return };

        let mut owned = self.inner.kept.lock();
        let Some(kept) = owned.take() else { return };
        let lease = KeptLease { deadline: self.inner.deadline.clone(), kept, origin: self.inner.origin };
        *owned = state.spares.offer(lease).map(|refused| refused.kept);
    }

    pub(crate) fn connections(&self) -> &Arc<Connections> {
        &self.inner.connections
    }

    pub(crate) fn deadline(&self) -> &Arc<LeaseDeadline> {
        &self.inner.deadline
    }

    /// Returns a handle that does not keep the session alive.
    pub(crate) fn downgrade(&self) -> WeakSession {
        WeakSession(Arc::downgrade(&self.inner))
    }

    /// Sets the end time of the orphan cleanup for the queue `name`. Returns whether a cleanup task must be started.
    pub(crate) fn begin_orphan_cleanup(&self, name: &str, until: Instant) -> bool {
        self.inner.orphan_cleanups.lock().insert(name.to_owned(), until).is_none()
    }

    /// Records that this session's key in the queue `name` is being deleted, until `pending` closes.
    pub(crate) fn begin_withdrawal(&self, name: &str, pending: watch::Receiver<()>) {
        let mut withdrawals = self.inner.withdrawals.lock();
        // Forget the withdrawals that have finished: `has_changed` fails once their channel is closed.
        withdrawals.retain(|_, pending| pending.has_changed().is_ok());
        withdrawals.entry(name.to_owned()).or_insert(pending);
    }

    /// Waits, for at most `limit`, until a cancelled call has deleted its key in the queue `name` (M-4).
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn withdrawn(&self, name: &str, limit: Duration) {
        // The keys of a session that is over end with its lease.
        if self.check().is_err() {
            return;
        }

        let pending = self.inner.withdrawals.lock().get(name).cloned();
        if let Some(mut pending) = pending {
            // No value is ever sent, so `changed` returns when the channel closes.
            let wait = async { tokio::time::timeout(limit, pending.changed()).await };
            let _ = crate::runtime::within(&self.inner.connections.handle, wait).await;
        }
    }

    /// Keeps a gate locked until the session ends.
    pub(crate) fn keep_gate(&self, gate: OwnedMutexGuard<()>) {
        self.inner.forgotten.lock().push(gate);
    }

    /// Keeps a probe in the metrics until the session is dropped.
    pub(crate) fn keep_probe(&self, probe: Probe) {
        self.inner.probes.lock().push(probe);
    }

    /// Returns the gate for the queue `name`. It lets only one of this session's tasks into that queue at a time.
    pub(crate) fn gate(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut gates = self.inner.gates.lock();
        // Drop gates that no task is using.
        gates.retain(|_, gate| Arc::strong_count(gate) > 1);
        gates.entry(name.to_owned()).or_default().clone()
    }
}

/// A handle that does not keep the session alive.
#[derive(Clone, Debug)]
pub(crate) struct WeakSession(Weak<Inner>);

impl WeakSession {
    pub fn upgrade(&self) -> Option<Session> {
        self.0.upgrade().map(|inner| Session { inner })
    }

    /// Returns when the orphan cleanup for the queue `name` ends, or `None` if that time has passed.
    pub fn orphan_cleanup_until(&self, name: &str) -> Option<Instant> {
        let inner = self.0.upgrade()?;
        let mut cleanups = inner.orphan_cleanups.lock();
        let until = cleanups.get(name).copied().filter(|until| *until > Instant::now());
        if until.is_none() {
            cleanups.remove(name);
        }
        until
    }
}

/// Follows the state of a session.
#[derive(Debug)]
pub struct StateWatch {
    states: watch::Receiver<SessionState>,
    begun: bool,
}

impl StateWatch {
    /// Waits for the next state, starting with the current one. Returns `None` after the final state.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Option<SessionState> {
        if self.begun {
            let has_delivered_final = {
                // Call `has_changed` on the borrowed value: `Receiver::has_changed` fails once the session is dropped.
                let state = self.states.borrow();
                state.is_final() && !state.has_changed()
            };
            if has_delivered_final {
                return None;
            }
            self.states.changed().await.ok()?;
        }

        self.begun = true;
        Some(*self.states.borrow_and_update())
    }

    /// Returns the states as a stream.
    pub fn into_stream(self) -> impl Stream<Item = SessionState> + Send + Unpin + use<> {
        Box::pin(stream::unfold(self, |mut watch| async move { Some((watch.next().await?, watch)) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::block_on;

    #[test]
    fn s_6_the_final_state_is_delivered_after_the_session_is_dropped() {
        let deadline = LeaseDeadline::new(7, Session::DEFAULT_TTL, BootInstant::now());
        let mut states = StateWatch { states: deadline.states(), begun: false };
        assert_eq!(block_on(states.next()), Some(SessionState::Active));
        deadline.close();
        drop(deadline);
        assert_eq!(block_on(states.next()), Some(SessionState::Closed));
        assert_eq!(block_on(states.next()), None);
    }
}
