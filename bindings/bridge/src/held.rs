//! A held lock, leadership or claim. Its rules are the same in all languages, and are kept here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::unstable::{Claim, ClaimInfo, ClaimKind, LeaderRun, LockMode, WITHDRAWAL_MAX};
use folkmoot_client::{self as sdk, ErrorKind};
use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex as Lock;
use tokio::sync::{RwLock, watch};

use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, detached, ffi_call, ffi_future};
use crate::health::EventLoop;

/// The `caller` of a call that does not identify its task or thread.
pub(crate) const NO_CALLER: i64 = 0;

#[derive(Debug)]
pub(crate) enum Resource {
    Lock(sdk::Guard),
    Leadership(sdk::Leadership),
    Claim(Box<Claim>),
}

/// Evaluates the same expression for each kind of resource.
macro_rules! each {
    ($resource:expr, $inner:ident => $body:expr) => {
        match $resource {
            Resource::Lock($inner) => $body,
            Resource::Leadership($inner) => $body,
            Resource::Claim($inner) => $body,
        }
    };
}

impl Resource {
    /// Wraps a leadership. The pings start here, because a candidate can win while its event loop is blocked.
    pub fn leadership(won: sdk::Leadership, event_loop: Option<EventLoop>) -> Self {
        if let Some(event_loop) = event_loop {
            event_loop.report_stalls(&won);
        }
        Self::Leadership(won)
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Lock(_) => Kind::Lock,
            Self::Leadership(_) => Kind::Leadership,
            Self::Claim(claim) => Kind::Claim(claim.kind()),
        }
    }

    fn peek_token(&self) -> sdk::FencingToken {
        match self {
            Self::Lock(guard) => guard.peek_token(),
            Self::Leadership(leadership) => leadership.token(),
            Self::Claim(claim) => claim.token(),
        }
    }

    fn check(&self) -> sdk::Result<()> {
        each!(self, inner => inner.check())
    }

    /// Returns whether the resource was still held. After the work of a loop, a release means that it was stopped.
    async fn release(self, has_work_ended: bool) -> sdk::Result<bool> {
        match self {
            Self::Lock(guard) => guard.unlock().await,
            Self::Leadership(leadership) => leadership.resign().await,
            Self::Claim(claim) if has_work_ended => claim.interrupt().await,
            Self::Claim(claim) => claim.release().await,
        }
    }
}

/// The kind of a [`Resource`], which a handle still needs after the release.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Lock,
    Leadership,
    Claim(ClaimKind),
}

impl Kind {
    /// Returns the word for the resource in errors.
    fn noun(self) -> &'static str {
        match self {
            Self::Lock => "lock",
            Self::Leadership => "leadership",
            Self::Claim(claim) => claim.noun(),
        }
    }

    /// Returns the error for a resource that is no longer held.
    fn error_kind(self) -> ErrorKind {
        match self {
            Self::Lock | Self::Claim(_) => ErrorKind::NotHeld,
            Self::Leadership => ErrorKind::NotLeader,
        }
    }
}

/// The state in which a release has found the resource.
#[derive(PartialEq)]
enum Found {
    Held,
    Lost,
    AlreadyReleased,
}

#[derive(Debug)]
pub(crate) enum Status {
    Held,
    Lost(BridgeError),
    Released,
}

/// The tasks or threads that hold the locks of a session or client (M-11).
#[derive(Debug, Default)]
pub(crate) struct Holders(Lock<Vec<Holder>>);

#[derive(Debug)]
struct Holder {
    name: Vec<u8>,
    mode: LockMode,
    caller: i64,
    status: watch::Receiver<Status>,
}

impl Holders {
    /// Waits for `acquire`, unless `caller` holds the lock. It identifies a task or thread, or is [`NO_CALLER`].
    pub async fn acquire(
        &self,
        name: &[u8],
        mode: LockMode,
        caller: i64,
        acquire: impl Future<Output = Result<Resource>>,
    ) -> Result<Held> {
        if self.would_deadlock(name, mode, caller) {
            let text = "already held by this task or thread, which would wait for itself; release it first";
            let name = String::from_utf8_lossy(name);
            return Err(BridgeError::new(ErrorKind::FailedPrecondition, format!("{text} name={name:?}")));
        }

        let held = Held::new(acquire.await?);
        if caller != NO_CALLER {
            let mut holders = self.0.lock();
            // A holder that excludes this one has lost the lock.
            holders.retain(|holder| holder.name != name || !holder.mode.deadlocks(mode));
            let status = held.0.get()?.status.subscribe();
            holders.push(Holder { name: name.to_vec(), mode, caller, status });
        }
        Ok(held)
    }

    /// Returns whether `caller` holds this lock in a mode that would make it wait for itself. Also forgets the holders
    /// that have released or lost their lock.
    fn would_deadlock(&self, name: &[u8], mode: LockMode, caller: i64) -> bool {
        let mut holders = self.0.lock();
        holders.retain(|holder| matches!(*holder.status.borrow(), Status::Held));
        holders
            .iter()
            .any(|holder| holder.caller == caller && holder.name == name && holder.mode.deadlocks(mode))
    }
}

/// The queue of a lock or an election, as one session uses it.
#[derive(Debug)]
pub(crate) struct Queue {
    pub session: sdk::Session,
    pub name: String,
    pub holders: Arc<Holders>,
}

impl Queue {
    /// Waits for `acquire`. `caller` identifies the task or thread of the other language, or is [`NO_CALLER`].
    /// `failure` begins the message of a timeout, as in "lock not acquired".
    pub async fn acquire(
        &self,
        caller: i64,
        timeout: Option<Duration>,
        failure: &str,
        acquire: impl Future<Output = sdk::Result<Resource>>,
    ) -> Result<Held> {
        let Self { session, name, holders } = self;
        session.check()?;

        let in_time = async {
            let timeout = timeout.unwrap_or(Duration::MAX);
            let acquired = tokio::time::timeout(timeout, acquire).await;
            let Ok(resource) = acquired else {
                session.withdrawn(name, WITHDRAWAL_MAX).await;
                return Err(BridgeError::late(format!("{failure} in time timeout={timeout:?}")));
            };
            Ok(resource?)
        };
        holders.acquire(name.as_bytes(), LockMode::Exclusive, caller, in_time).await
    }
}

#[derive(Debug)]
struct State {
    /// Only a release takes the write lock, which waits for running proclamations.
    resource: RwLock<Option<Resource>>,
    token: sdk::FencingToken,
    info: Option<ClaimInfo>,
    leader_run: Option<LeaderRun>,
    /// See [`Held::work_ended`].
    working: Lock<Option<watch::Receiver<()>>>,
    has_work_ended: AtomicBool,
    kind: Kind,
    status: watch::Sender<Status>,
    is_handed_over: AtomicBool,
    /// Whether the release has found the resource lost.
    was_lost: AtomicBool,
}

impl State {
    /// Returns the error "lock was `fact`", or its equivalent for this kind of resource.
    fn error(&self, fact: &str) -> BridgeError {
        let Self { kind, token, .. } = self;
        let noun = kind.noun();
        let text = format!("{noun} was {fact} key={} token={}", token.key.escape_ascii(), token.revision);
        BridgeError::new(kind.error_kind(), text)
    }

    /// Keeps the resource, and with it the session, until one of them is lost.
    fn keep(&self, resource: Resource) {
        let status = self.status.clone();
        tokio::spawn(async move {
            let why = each!(&resource, inner => inner.lost().await);
            lose(&status, why);
        });
    }
}

impl Drop for State {
    fn drop(&mut self) {
        // After the hand-over, the garbage collector must not end a lock under running work. In any other case,
        // dropping the resource releases it.
        match self.resource.get_mut().take() {
            Some(resource) if *self.is_handed_over.get_mut() && resource.check().is_ok() => {
                let fact = "garbage-collected while held, and stays held until its session ends; keep a reference \
                            and release it";
                tracing::warn!("{}", self.error(fact).message);
                self.keep(resource);
            }
            _ => drop(self.status.send_replace(Status::Released)),
        }
    }
}

/// A held lock or leadership. Until [`Held::hand_over`], dropping the last clone releases it in the background.
#[derive(Clone, Debug)]
pub struct Held(Arc<OwnedByProcess<State>>);

impl From<Claim> for Held {
    fn from(claim: Claim) -> Self {
        Self::new(Resource::Claim(Box::new(claim)))
    }
}

impl Held {
    pub(crate) fn new(resource: Resource) -> Self {
        let claim = match &resource {
            Resource::Claim(claim) => Some(claim),
            _ => None,
        };
        let leader_run = match &resource {
            Resource::Leadership(won) => Some(LeaderRun::of(won)),
            _ => None,
        };

        Self(Arc::new(OwnedByProcess::new(State {
            token: resource.peek_token(),
            info: claim.map(|claim| claim.info().clone()),
            working: Lock::new(claim.and_then(|claim| claim.working())),
            has_work_ended: AtomicBool::new(false),
            leader_run,
            kind: resource.kind(),
            resource: RwLock::new(Some(resource)),
            status: watch::Sender::new(Status::Held),
            is_handed_over: AtomicBool::new(false),
            was_lost: AtomicBool::new(false),
        })))
    }

    /// Runs `work` on the resource. Fails after a loss or a release.
    fn with<T>(&self, work: impl FnOnce(&Resource) -> T) -> Result<T> {
        let state = self.0.get()?;
        ffi_call(|| match (&*state.status.borrow(), state.resource.try_read().as_deref()) {
            (Status::Held, Ok(Some(resource))) => Ok(work(resource)),
            (Status::Lost(why), Ok(Some(resource))) => {
                // A revoked lease first shows as a deleted key. The caller must learn that it needs a new session.
                resource.check()?;
                Err(why.clone())
            }
            _ => Err(state.error("already released")),
        })
    }

    /// Records that the caller has received this handle. From now on, dropping it logs a warning and releases
    /// nothing (M-10).
    pub fn hand_over(&self) {
        if let Ok(state) = self.0.get() {
            state.is_handed_over.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the fencing token, which is greater than those of all earlier holders.
    ///
    /// Its key contains the lease id, so the lease then serves no further lock (M-13). Call it only on demand.
    pub fn token(&self) -> Result<sdk::FencingToken, BridgeError> {
        self.expose_lease();
        self.peek_token()
    }

    /// Records that the caller has read the token. Has no effect after the release, or in a forked child.
    pub fn expose_lease(&self) {
        if let Ok(state) = self.0.get()
            && let Ok(Some(Resource::Lock(guard))) = state.resource.try_read().as_deref()
        {
            guard.expose_lease();
        }
    }

    /// Returns the token to a binding, which must call [`Held::expose_lease`] before its caller reads it.
    pub fn peek_token(&self) -> Result<sdk::FencingToken, BridgeError> {
        Ok(self.0.get()?.token.clone())
    }

    /// Fails after a release, the end of the session, or a loss that [`Held::lost`] has seen. Sends no request.
    pub fn check(&self) -> Result<(), BridgeError> {
        Ok(self.with(Resource::check)??)
    }

    /// Commits a transaction that is applied only while held; otherwise fails with `NOT_HELD` or `NOT_LEADER`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(&self, txn: sdk::Txn) -> Result<sdk::TxnResponse, BridgeError> {
        let fenced = match self.0.get()?.resource.try_read().as_deref() {
            // The work of a partition that must move may still save its progress. The store decides.
            Ok(Some(Resource::Claim(claim))) => claim.txn(),
            _ => self.with(|resource| each!(resource, inner => inner.txn()))?,
        };
        let txn = fenced.with(txn);
        ffi_future(async { Ok(txn.commit().await?) }).await
    }

    /// Replaces the proclaimed value of a leadership.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn proclaim(&self, value: Bytes) -> Result<(), BridgeError> {
        let state = self.0.get()?;
        ffi_future(async {
            match &*state.resource.read().await {
                Some(Resource::Leadership(leadership)) => Ok(leadership.proclaim(value).await?),
                _ => Err(state.error("already released")),
            }
        })
        .await
    }

    /// Waits for the loss, and returns the reason, or `None` after a release. The future does not keep this handle
    /// alive.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub fn lost(&self) -> impl Future<Output = Result<Option<BridgeError>, BridgeError>> + Send + use<> {
        let status = self.0.get().map(|state| state.status.clone());
        let lost = self.with(|resource| each!(resource, inner => inner.watch_lost().boxed())).ok();
        ffi_future(async move { Ok(until_lost(&status?, lost).await) })
    }

    /// Unlocks or resigns. The future waits for the store, and returns false if it was no longer held.
    ///
    /// # Cancel safety
    /// The release starts with this call, and continues if the future is dropped.
    pub fn release(&self) -> impl Future<Output = Result<bool, BridgeError>> + Send + use<> {
        self.start_release().map_ok(|found| found == Found::Held)
    }

    /// Returns the subject of a tick, partition or message.
    pub fn info(&self) -> Result<ClaimInfo, BridgeError> {
        Ok(self.0.get()?.info.clone().unwrap_or_default())
    }

    /// Reports that the work of a loop has ended. The next work waits for this call, and for the end of the claim. The
    /// work itself may end its claim earlier, for example by an acknowledgement.
    pub fn work_ended(&self) {
        if let Ok(state) = self.0.get() {
            state.has_work_ended.store(true, Ordering::Relaxed);
            state.working.lock().take();
        }
    }

    /// Ends a claim after its work, instead of a release: records a tick, releases a partition, acknowledges a message,
    /// or waits until all have left a double barrier. `error` is the failure of the work.
    ///
    /// For a leadership, an `error` only records that the work has failed, without its text. The caller then resigns.
    ///
    /// # Cancel safety
    /// As for [`Held::release`]. Dropping the future ends only the wait at a barrier.
    pub fn finish(
        &self,
        error: Option<String>,
    ) -> impl Future<Output = Result<(), BridgeError>> + Send + use<> {
        // The status changes at once. A detached task then takes the resource and starts to finish the claim. It
        // returns the future of the outcome, or `None` if nothing is left to finish.
        let previous_status = self.0.get().map(|state| {
            let is_failed_leader = state.kind == Kind::Leadership && error.is_some();
            (!is_failed_leader).then(|| state.status.send_replace(Status::Released))
        });
        let state = self.0.clone();
        let started = detached(async move {
            let state = state.get()?;
            let Some(previous_status) = previous_status? else {
                let resource = state.resource.read().await;
                if let Some(Resource::Leadership(leadership)) = &*resource {
                    leadership.record_failure(None).await;
                }
                return Ok(None);
            };

            let resource = match previous_status {
                Status::Released => None,
                _ => state.resource.write().await.take(),
            };
            if let Some(Resource::Claim(claim)) = resource {
                return Ok(Some(claim.finish(error)));
            }

            // The work may have released a tick or partition itself. Only an acknowledgement must not fail silently.
            match state.kind {
                Kind::Claim(ClaimKind::Message) => {
                    Err(state.error("already acknowledged, rejected or released"))
                }
                _ => Ok(None),
            }
        });

        async move {
            let Some(finish) = started.await? else { return Ok(()) };
            Ok(finish.await?)
        }
    }

    /// Makes a message a dead letter, with `reason` as its error.
    ///
    /// # Cancel safety
    /// As for [`Held::release`].
    pub fn reject(&self, reason: String) -> impl Future<Output = Result<(), BridgeError>> + Send + use<> {
        if let Ok(state) = self.0.get()
            && let Ok(Some(Resource::Claim(claim))) = state.resource.try_read().as_deref()
        {
            claim.reject(reason);
        }
        self.finish(None)
    }

    /// Ends a scope: releases, unless the holder has done so. Fails after a loss, because the work in the scope may
    /// have run unprotected.
    ///
    /// # Cancel safety
    /// As for [`Held::release`].
    pub fn leave(&self) -> impl Future<Output = Result<(), BridgeError>> + Send + use<> {
        let state = self.0.clone();
        self.start_release().map(move |found| match found? {
            Found::Lost => Err(state.get()?.error("lost before it was released")),
            Found::Held | Found::AlreadyReleased => Ok(()),
        })
    }

    /// Starts the release in a task of its own. The future returns the state in which the release found the resource.
    fn start_release(&self) -> impl Future<Output = Result<Found>> + Send + use<> {
        // The status changes at once, so that the caller's next `lock` does not find itself as the holder.
        let previous_status = self.0.get().map(|state| {
            let previous_status = state.status.send_replace(Status::Released);
            let is_lost =
                matches!(&previous_status, Status::Lost(why) if why.code != ErrorKind::Closed.code());
            state.was_lost.fetch_or(is_lost, Ordering::Relaxed);
            previous_status
        });
        let has_work_ended = self.0.get().is_ok_and(|state| state.has_work_ended.load(Ordering::Relaxed));

        let state = self.0.clone();
        detached(async move {
            if matches!(previous_status?, Status::Released) {
                return Ok(Found::AlreadyReleased);
            }
            let resource = state.get()?.resource.write().await.take();
            let Some(resource) = resource else { return Ok(Found::AlreadyReleased) };

            let was_held = resource.release(has_work_ended).await;
            let was_lost = match &was_held {
                Ok(was_held) => !was_held,
                Err(error) => error.kind() == ErrorKind::SessionLost,
            };
            state.get()?.was_lost.fetch_or(was_lost, Ordering::Relaxed);
            Ok(if was_held? { Found::Held } else { Found::Lost })
        })
    }

    /// Decides whether to campaign again after the scope of a leadership has failed and ended, and logs that (E-8).
    /// `failure` is the error with its stack.
    pub fn should_retry(&self, failure: &str) -> bool {
        let Ok(State { leader_run: Some(run), was_lost, .. }) = self.0.get() else { return false };
        run.should_retry(was_lost.load(Ordering::Relaxed), failure)
    }

    /// Keeps the lock or leadership until the session ends, without this handle and without a warning.
    pub fn detach(&self) -> Result<(), BridgeError> {
        let before = self.0.get()?.status.send_replace(Status::Released);
        if matches!(before, Status::Released) {
            return Ok(());
        }

        let state = self.0.clone();
        // The task goes on without its future.
        drop(detached(async move {
            let state = state.get()?;
            if let Some(resource) = state.resource.write().await.take() {
                state.keep(resource);
            }
            Ok(())
        }));
        Ok(())
    }
}

/// Records a loss. A release deletes the key too, and is no loss.
fn lose(status: &watch::Sender<Status>, why: sdk::Error) {
    status.send_modify(|status| {
        if matches!(status, Status::Held) {
            *status = Status::Lost(why.into());
        }
    });
}

/// Waits until `lost` resolves or the status changes, and returns the reason of a loss; `None` if there was none.
/// Without `lost`, only reads the status.
async fn until_lost(
    status: &watch::Sender<Status>,
    lost: Option<BoxFuture<'_, sdk::Error>>,
) -> Option<BridgeError> {
    if let Some(lost) = lost {
        let mut changes = status.subscribe();
        tokio::select! {
            biased;
            () = changes.wait_for(|status| !matches!(status, Status::Held)).map(drop) => {}
            why = lost => lose(status, why),
        }
    }

    match &*status.borrow() {
        Status::Lost(why) => Some(why.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_release_during_the_wait_is_not_a_loss() {
        let status = watch::Sender::new(Status::Held);
        let lost = async {
            status.send_replace(Status::Released);
            sdk::Client::builder().endpoints(["ftp://invalid"]).connect_lazy().expect_err("any error")
        };
        let reason = until_lost(&status, Some(lost.boxed())).await;
        assert!(reason.is_none(), "{reason:?}");
    }
}
