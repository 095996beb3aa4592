//! The wait queue behind both locks and elections.
//!
//! Each waiter puts its own key under `<name>/`. The oldest key holds the lock, and each waiter watches only its
//! predecessor. All of this runs on this crate's own runtime, so a caller can drop its future at any time. The
//! background task then deletes the waiter's key, which also releases the lock if it had just been acquired.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedMutexGuard, oneshot, watch};
use tokio::time::Instant;

use super::batcher::Batcher;
use super::catalog;
use super::keys::{check_name, first, key_of, prefix};
use super::orphan_cleanup::withdraw;
use super::retry::{commit_with_retry, is_transient, or_lost, through_refusals_for};
use super::shared_lock::LockMode;
use super::waiter::{Position, Waiter, WhenTaken, position};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::holdings::Holding;
use crate::kv::{Compare, Delete, Get, GetResponse, KeyValue, Op, Put, Txn, TxnResponse};
use crate::outage::RetryLog;
use crate::session::Session;
use crate::trace;

/// How long a call that has timed out waits for the deletion of its key. The deletion then continues without it.
pub const WITHDRAWAL_MAX: Duration = Duration::from_millis(500);
/// Most keys that a waiter reads when it joins.
const SHORT_QUEUE: i64 = 16;

tokio::task_local! {
    /// The holders whose work is being polled. One task can run several futures, so its id would not identify them.
    static SCOPES: Vec<Waiter>;
}

/// Fails within the work of a holder that this session would wait for (M-11).
fn check_not_held(session: &Session, name: &str) -> Result<()> {
    let is_own = |holder: &Waiter| {
        let other = &holder.session;
        // Each `Client::lock` has a private session of its own, so all of one client's count as the same.
        let are_private = other.is_private() && session.is_private();
        let is_same_client = Arc::ptr_eq(other.connections(), session.connections());
        let is_same_session = is_same_client && (are_private || other.lease() == session.lease());
        is_same_session
            && other.client().keys().key(holder.name.as_bytes())
                == session.client().keys().key(name.as_bytes())
    };

    if SCOPES.try_with(|holders| holders.iter().any(is_own)) == Ok(true) {
        let text = format!("already held by this work, which would wait for itself name={name:?}");
        return Err(Error::new(ErrorKind::FailedPrecondition, text));
    }
    Ok(())
}

/// Keeps the other tasks of a session out of a queue. It is dropped after the session's key there is deleted.
#[derive(Debug)]
pub(crate) struct Gate {
    guard: OwnedMutexGuard<()>,
    pending: watch::Sender<()>,
}

/// Runs an attempt to get a lock. If the future is dropped, [`Session::withdrawn`] waits until the gate is dropped.
pub(crate) async fn attempt<F: Future>(
    session: &Session,
    name: &str,
    guard: OwnedMutexGuard<()>,
    run: impl FnOnce(Gate) -> F,
) -> F::Output {
    struct OnCancel<'a> {
        session: &'a Session,
        name: &'a str,
        /// `None` after the attempt has completed.
        pending: Option<watch::Receiver<()>>,
    }

    impl Drop for OnCancel<'_> {
        fn drop(&mut self) {
            if let Some(pending) = self.pending.take()
                && !self.session.connections().is_forked()
            {
                self.session.begin_withdrawal(self.name, pending);
            }
        }
    }

    // This channel carries no value, and closes when the gate is dropped. After a cancellation, the task that `run` has
    // spawned keeps the gate until the session's key is deleted.
    let (pending, receiver) = watch::channel(());
    let mut on_cancel = OnCancel { session, name, pending: Some(receiver) };
    let output = run(Gate { guard, pending }).await;
    on_cancel.pending.take();
    output
}

/// A key at the head of the queue, which holds the lock. Dropping it deletes the key in the background.
#[derive(Debug)]
pub(crate) struct HeldLock {
    waiter: Option<Waiter>,
    gate: Option<Gate>,
    /// Names the resource in the log if its session is lost.
    holding: Option<Holding>,
    /// See [`HeldLock::put_before_release`].
    last_put: Option<Box<Op>>,
}

impl HeldLock {
    pub fn new(waiter: Waiter, gate: Gate) -> Self {
        Self { waiter: Some(waiter), gate: Some(gate), holding: None, last_put: None }.logged_as("lock")
    }

    /// Holds a key that no other task of the session competes for.
    pub fn without_gate(waiter: Waiter) -> Self {
        Self { waiter: Some(waiter), gate: None, holding: None, last_put: None }
    }

    /// Sets a put that precedes a drop, or a release without a result. Its absence shows that the holder has crashed.
    pub fn put_before_release(&mut self, put: impl Into<Op>) {
        self.last_put = Some(Box::new(put.into()));
    }

    /// Sets the noun with which a loss of the session names this resource.
    pub fn logged_as(mut self, noun: &'static str) -> Self {
        let waiter = self.waiter();
        self.holding = Some(waiter.session.deadline().holdings.add(noun, &waiter.name));
        self
    }

    /// Leaves the deletion of the key to the caller.
    pub fn into_waiter(mut self) -> Waiter {
        self.waiter.take().expect("present until released")
    }

    /// Deletes the key in one transaction with `txn`, which is applied only while the key is held. Fails if the
    /// store still refuses that after `refusal_max`.
    pub async fn release_with(self, txn: Txn, refusal_max: Duration) -> Result<TxnResponse> {
        self.release_through(None, txn, refusal_max).await
    }

    /// As [`HeldLock::release_with`], and together with other transactions if there is a `batcher`.
    pub async fn release_through(
        mut self,
        batcher: Option<&Batcher>,
        txn: Txn,
        refusal_max: Duration,
    ) -> Result<TxnResponse> {
        self.last_put = None;
        let waiter = self.waiter();
        let txn = txn.when(waiter.fence()).and_then(Delete::new(waiter.key.clone()));

        let mut backoff = Backoff::default();
        let mut retry_log = RetryLog::default();
        let response = loop {
            let commit = || async {
                match batcher {
                    Some(batcher) => batcher.commit(&txn).await,
                    None => commit_with_retry(&waiter.session, &txn).await,
                }
            };
            match through_refusals_for(refusal_max, &waiter.session, &waiter.name, commit).await {
                // A release without the result would make finished work run again.
                Err(error) if error.kind() == ErrorKind::ResourceExhausted => {
                    retry_log.failed(&waiter.name, "result of the work was not stored", &error);
                    backoff.wait().await;
                }
                response => break response?,
            }
        };

        // The key is deleted, or ends with the private session. Otherwise, dropping `self` tries to delete it.
        if response.succeeded || waiter.session.is_private() {
            close_if_private(self.into_waiter().session).await;
        }
        Ok(response)
    }

    pub fn waiter(&self) -> &Waiter {
        self.waiter.as_ref().expect("present until released")
    }

    /// Runs `work`, and releases. A loss drops `work`. `noun` names the resource in errors.
    pub async fn run<F: Future>(self, noun: &str, work: F) -> Result<F::Output> {
        // Record this holder for `work`, so that acquiring the same lock within it fails rather than deadlocks.
        let mut scopes = SCOPES.try_with(Vec::clone).unwrap_or_default();
        scopes.push(self.waiter().clone());

        let done = tokio::select! {
            biased;
            why = self.waiter().lost() => return Err(why),
            done = SCOPES.scope(scopes, work) => done,
        };

        match self.release().await? {
            true => Ok(done),
            // `work` finished before the loss was noticed.
            false => Err(Error::new(ErrorKind::NotHeld, format!("{noun} was lost before the work was done"))),
        }
    }

    /// Deletes the key. Returns whether it still existed.
    pub async fn release(mut self) -> Result<bool> {
        let waiter = self.waiter.take().expect("present until released");
        let gate = self.gate.take();
        if waiter.session.connections().is_forked() {
            return Err(Error::forked());
        }

        let handle = waiter.session.connections().handle.clone();
        // Run on this crate's own runtime, so that the delete completes even if the caller drops the future.
        let leaving = handle.spawn(trace::inherit(leave(waiter, gate, self.last_put.take())));
        leaving.await.map_err(|error| Error::internal(format!("release task failed: {error}")))?
    }

    /// Keeps the key until the session ends. Until then, other tasks of this session wait, as other clients do.
    pub fn forget(mut self) {
        if let (Some(waiter), Some(gate)) = (self.waiter.take(), self.gate.take()) {
            waiter.session.keep_gate(gate.guard);
            if let Some(holding) = self.holding.take() {
                holding.keep();
            }
            // No caller holds a private session, so this task keeps it alive until the key is lost.
            if waiter.session.is_private() {
                waiter.session.connections().handle.clone().spawn(async move { waiter.lost().await });
            }
        }
    }
}

impl Drop for HeldLock {
    fn drop(&mut self) {
        let waiter = self.waiter.take();
        let gate = self.gate.take();
        let Some(waiter) = waiter else { return };
        if waiter.session.connections().is_forked() {
            // The key and the gate belong to the parent process.
            std::mem::forget((waiter, gate));
            return;
        }

        // A drop cannot wait, so a task deletes the key. `Session::withdrawn` waits until that task drops the gate.
        if let Some(gate) = &gate {
            waiter.session.begin_withdrawal(waiter.folder(), gate.pending.subscribe());
        }
        let connections = waiter.session.connections().clone();
        // A panic is a crash, which the absence of this put shows.
        let last_put = self.last_put.take().filter(|_| !std::thread::panicking());
        connections.spawn_cleanup(async move {
            let outcome = leave(waiter, gate, last_put).await;
            tracing::debug!(?outcome, "a dropped guard was released");
        });
    }
}

/// Deletes the key, opens the gate, and ends a private session. Returns whether the key still existed.
async fn leave(waiter: Waiter, gate: Option<Gate>, last_put: Option<Box<Op>>) -> Result<bool> {
    if let Some(put) = last_put {
        // In a transaction of its own, because a full store rejects a put and accepts the deletion.
        let txn = Txn::new().when(waiter.fence()).and_then(*put);
        let _ = Box::pin(waiter.commit(&txn)).await;
    }

    let left = waiter.leave().await;
    drop(gate);
    if matches!(left, Ok(true)) {
        waiter.session.pass_lease_on();
    }
    close_if_private(waiter.session).await;
    left
}

async fn close_if_private(session: Session) {
    if session.is_private() {
        // If the revocation fails, the lease expires.
        let _ = session.close().await;
    }
}

/// Options for a waiter. Public so that language bindings can configure locks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct WaiterOptions {
    /// Value of the waiter's key: the description of a lock's owner, or the value that a candidate proclaims.
    pub value: Bytes,
    /// Delay before the waiter takes over from a holder whose lease has ended.
    pub lock_delay: Duration,
}

/// Joins the queue, and waits until this waiter is first.
///
/// # Cancel safety
/// If the future is dropped, the key is deleted in the background.
pub(crate) async fn acquire(session: &Session, name: &str, options: WaiterOptions) -> Result<HeldLock> {
    acquire_as(session, name, LockMode::Exclusive, WhenTaken::Wait, options).await
}

/// The request of one waiter.
struct Request {
    name: String,
    /// See [`Waiter::folder`].
    folder: String,
    limit: u32,
    when_taken: WhenTaken,
    options: WaiterOptions,
}

/// As [`acquire`], in any mode.
pub(crate) async fn acquire_as(
    session: &Session,
    name: &str,
    mode: LockMode,
    when_taken: WhenTaken,
    options: WaiterOptions,
) -> Result<HeldLock> {
    check_name(name)?;
    let folder = mode.folder(name)?;
    session.check()?;
    check_not_held(session, name)?;

    let gate = session.gate(&folder);
    let gate = tokio::select! {
        biased;
        why = session.lost() => return Err(why),
        gate = gate.lock_owned() => gate,
    };

    let request =
        Request { name: name.to_owned(), folder: folder.clone(), limit: mode.limit(), when_taken, options };
    let delivered = attempt(session, &folder, gate, |gate| {
        let (deliver, delivered) = oneshot::channel();
        let task = wait_until_admitted(session.clone(), request, gate, deliver);
        session.connections().spawn_cleanup(trace::inherit(task));
        delivered
    });
    delivered.await.unwrap_or_else(|_| Err(Error::internal("lock task ended without a result")))
}

/// Joins the queue, waits until this waiter may enter, and delivers the result to [`acquire`].
async fn wait_until_admitted(
    session: Session,
    request: Request,
    gate: Gate,
    mut deliver: oneshot::Sender<Result<HeldLock>>,
) {
    let lost_before = session.connections().lost_responses();
    let Request { name, folder, limit, when_taken, options } = &request;

    let outcome = match join(&session, &request, &mut deliver).await {
        Ok(None) => {
            // The caller is gone, and it is unknown whether the key exists.
            withdraw(&session, folder).await;
            return;
        }
        Ok(Some(Joined { mut waiter, is_first, other_lease, behind, queue_keys })) => {
            let wait = async {
                // An exclusive waiter needs to watch only its predecessor.
                if *limit == 1 && *when_taken != WhenTaken::Fail {
                    waiter.wait(options.lock_delay, other_lease, behind).await
                } else {
                    session.unless_lost(waiter.wait_for_admission(*limit, *when_taken)).await
                }
            };
            let is_recorded = *when_taken == WhenTaken::WaitAndRecord;
            // `None` means that the caller is gone.
            let waited = tokio::select! {
                biased;
                () = deliver.closed() => None,
                () = std::future::ready(()), if is_first => Some(session.check()),
                waited = wait => Some(waited),
                never = catalog::record_long_wait(&session, name, queue_keys), if is_recorded => match never {},
            };

            let held = HeldLock::new(waiter, gate);
            match waited {
                Some(Ok(())) => Ok(held),
                Some(Err(error)) => {
                    // Delete the key before returning the error, because the caller may rely on it being gone.
                    let released = held.release().await;
                    tracing::debug!(?released, name, "left the queue after an error");
                    Err(error)
                }
                // Dropping `held` deletes the key.
                None => return,
            }
        }
        Err(error) => {
            // The put may have been applied, or may yet arrive, and its key would block the queue.
            let has_lost_response = || session.connections().lost_responses() != lost_before;
            if session.check().is_ok() && (error.maybe_applied() || has_lost_response()) {
                withdraw(&session, folder).await;
            }
            Err(error)
        }
    };

    // If the caller is gone, the result is dropped here, which releases the lock.
    let _ = deliver.send(outcome);
}

/// The result of joining a queue.
struct Joined {
    waiter: Waiter,
    /// Whether the waiter holds the lock without any further request. True if the joining transaction found no other
    /// key, and the waiter's own key already had the right value.
    is_first: bool,
    /// Lease of some other key in the queue, if there is one. If a lock delay is set, this is the first key's lease.
    other_lease: Option<i64>,
    /// The position behind another key, if the transaction has read the whole queue.
    behind: Option<Position>,
    /// Number of keys in the queue.
    queue_keys: i64,
}

/// Builds the transaction that puts `key` if it is absent. Both branches then read it, and other keys of the queue.
fn join_txn(name: &str, key: &Bytes, lease: i64, options: &WaiterOptions) -> Txn {
    // Any other key shows that this waiter must wait, and a short queue also shows its predecessor. Fetch the oldest
    // key only if the lock delay needs it, because sorting makes every etcd member read the whole queue.
    let others =
        if options.lock_delay.is_zero() { Get::prefix(prefix(name)).limit(SHORT_QUEUE) } else { first(name) };

    Txn::new()
        .when(Compare::absent(key.clone()))
        .and_then(Put::new(key, &options.value).lease(lease))
        .and_then(Get::new(key.clone()))
        .and_then(others.clone())
        .or_else(Get::new(key.clone()))
        .or_else(others)
}

/// Returns the key just ahead of `own_key`, if there is one and `queue` holds the whole queue.
fn predecessor<'a>(own_key: &KeyValue, queue: &'a GetResponse) -> Option<&'a KeyValue> {
    if queue.more {
        return None;
    }
    let ahead = queue.kvs.iter().filter(|other| other.create_revision < own_key.create_revision);
    ahead.max_by_key(|other| other.create_revision)
}

/// Puts the key of this session. Returns `None` if the caller went away before the key was confirmed.
async fn join(
    session: &Session,
    Request { name, folder, options, .. }: &Request,
    deliver: &mut oneshot::Sender<Result<HeldLock>>,
) -> Result<Option<Joined>> {
    let key = key_of(folder, session.lease());
    let txn = join_txn(name, &key, session.lease(), options);

    let lost_before = session.connections().lost_responses();
    let mut backoff = Backoff::default();
    loop {
        session.check()?;
        // Let this request finish even if the caller has gone. A cancelled request could still reach the store and
        // create the key after the cleanup has run.
        let response = match session.client().commit_idempotent(txn.clone()).await {
            Ok(response) => response,
            Err(error) if is_transient(&error) => {
                tokio::select! {
                    () = deliver.closed() => return Ok(None),
                    () = backoff.wait() => continue,
                }
            }
            Err(error) => return Err(or_lost(session, error)),
        };

        // If the key was absent, the first response is the put's, and the range responses follow.
        let first_get = usize::from(response.succeeded);
        let Some(kv) = response.get(first_get).and_then(|get| get.first()) else { continue };
        let Some(others) = response.get(first_get + 1) else { continue };
        if kv.lease != session.lease() {
            let text = "queue key of this session was overwritten by another client";
            return Err(Error::new(ErrorKind::Conflict, format!("{text} key={:?}", kv.key_text())));
        }

        let other_lease = others.kvs.iter().find(|other| other.key != key).map(|other| other.lease);
        let own_key_exists = true;
        let behind = predecessor(kv, others).map(|other| position(own_key_exists, Some(other)));
        let has_value = kv.value == options.value;

        let mut waiter = Waiter {
            session: session.clone(),
            name: name.to_owned(),
            key,
            created: kv.create_revision,
            read_revision: response.header.revision,
            read_at: Instant::now(),
            maybe_in_flight: session.connections().lost_responses() != lost_before,
        };

        // An earlier attempt of this session has left the key, with another value.
        if !has_value && let Err(error) = waiter.set_value(kv.mod_revision, &options.value).await {
            let left = waiter.leave().await;
            tracing::debug!(?left, name, "existing queue key could not be updated");
            return Err(error);
        }

        // If the value had to be replaced, the key may have been deleted meanwhile, so do not assume it is first.
        return Ok(Some(Joined {
            waiter,
            is_first: other_lease.is_none() && has_value,
            other_lease,
            behind,
            queue_keys: others.count,
        }));
    }
}
