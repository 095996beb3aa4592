//! A lock across processes.
//!
//! # Guarantees
//! - The lock has one holder at a time and is granted in request order, even among tasks that share a
//!   session.
//! - The fencing [`token`](Guard::token) of a holder is greater than those of all earlier holders.
//! - A transaction from [`Guard::txn`] is applied only while the lock is held: the store itself compares the token.
//! - The session of a holder detects the loss of the lock before another client can acquire it. If the process dies
//!   or is disconnected, the lock is released after the TTL of the session.
//! - Dropping the [`Mutex::lock`] future at any point leaves no key behind.
//!
//! # Limits
//! A process can be paused right after checking that it holds the lock, and resume after losing it. The lock alone
//! therefore cannot prevent work from being done twice. For that, use [`Guard::txn`] or a resource that checks the
//! fencing token.
//!
//! # Keys
//! Each waiter creates the key `<name>/<lease in hex>` with its owner as the value. Go's `concurrency.Mutex` and `etcdctl lock`
//! use the same layout, so they share the queue. Every key under `<name>/` counts as a waiter, including the keys of
//! another lock named `<name>/…`.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::fence::{FencedTxn, FencingToken};
use super::shared_lock::LockMode;
pub(crate) use super::wait_queue::WaiterOptions as MutexOptions;
use super::wait_queue::{self, Gate, HeldLock};
use super::waiter::{Waiter, WhenTaken, blocked_by, lock_taken};
use super::{keys, orphan_cleanup, retry};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Keys, Order, Put, SortBy, Txn};
use crate::metrics::meters::{ACQUIRED, Timer};
use crate::session::Session;
use crate::trace;

/// A handle to a named lock. Creating it sends no request.
#[derive(Clone, Debug)]
pub struct Mutex {
    session: Session,
    name: String,
    options: MutexOptions,
    mode: LockMode,
    /// The way in which [`Mutex::lock`] waits.
    when_taken: WhenTaken,
}

/// The holder of a lock, or a client that waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Contender {
    /// Its key in the queue.
    pub key: Bytes,
    /// Its description, as set with [`Mutex::owner`].
    pub owner: Bytes,
    /// Lease id of its session.
    pub lease: i64,
    /// Create revision of its key, which determines its position in the queue. For the holder, this is the fencing
    /// token.
    pub revision: i64,
}

impl From<KeyValue> for Contender {
    fn from(kv: KeyValue) -> Self {
        Self { key: kv.key, owner: kv.value, lease: kv.lease, revision: kv.create_revision }
    }
}

/// Returns `owner`, or `instance:pid` if it is empty.
pub(super) fn owner_or_default(client: &Client, owner: Bytes) -> Bytes {
    if owner.is_empty() { client.process().into() } else { owner }
}

impl Session {
    /// Returns the lock with this name, which must not be empty or end with a slash.
    pub fn mutex(&self, name: impl Into<String>) -> Mutex {
        let mutex = Mutex {
            session: self.clone(),
            name: name.into(),
            options: MutexOptions::default(),
            mode: LockMode::Exclusive,
            when_taken: WhenTaken::WaitAndRecord,
        };
        mutex.owner(self.client().process())
    }
}

impl Mutex {
    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: MutexOptions) -> Self {
        self.options =
            MutexOptions { value: owner_or_default(self.session.client(), options.value), ..options };
        self
    }

    /// Shares the lock with other sessions.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn mode(mut self, mode: LockMode) -> Self {
        self.mode = mode;
        self
    }

    /// Writes only the keys that etcd's clients write, and so no record in the catalog.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn unrecorded(mut self) -> Self {
        self.when_taken = WhenTaken::Wait;
        self
    }

    /// Sets a description of this client, which [`Mutex::contenders`] returns; `instance:pid` by default.
    pub fn owner(mut self, owner: impl AsRef<[u8]>) -> Self {
        self.options.value = Bytes::copy_from_slice(owner.as_ref());
        self
    }

    /// Sets a delay before this client takes over from a holder whose lease has ended; none by default.
    ///
    /// The delay gives the previous holder time to stop any unfenced work. It is skipped if that holder unlocked and
    /// its session is still alive, or if its lease had already ended when this client joined the queue.
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.options.lock_delay = delay;
        self
    }

    /// Waits until the lock is acquired. There is no timeout.
    ///
    /// # Errors
    /// - [`SessionLost`](crate::ErrorKind::SessionLost) or [`Closed`](crate::ErrorKind::Closed): the session has
    ///   ended.
    /// - [`NotHeld`](crate::ErrorKind::NotHeld): another client deleted the key of this waiter.
    /// - [`Conflict`](crate::ErrorKind::Conflict): a key without a lease blocks the lock.
    ///
    /// # Cancel safety
    /// Dropping the future removes this waiter from the queue in the background. If the lock had just been acquired, it
    /// is released.
    pub async fn lock(&self) -> Result<Guard> {
        let wait = Timer::lock_wait(&self.name);
        let guard = self.acquire(self.when_taken).await?;
        wait.end(ACQUIRED);
        Ok(guard)
    }

    async fn acquire(&self, when_taken: WhenTaken) -> Result<Guard> {
        let options = self.options.clone();
        wait_queue::acquire_as(&self.session, &self.name, self.mode, when_taken, options).await.map(Guard)
    }

    /// Acquires the lock if it is free and no other client waits for it. Needs one round trip.
    ///
    /// # Errors
    /// [`WouldBlock`](crate::ErrorKind::WouldBlock) if the lock is taken;
    /// [`Conflict`](crate::ErrorKind::Conflict) if a key without a lease blocks it;
    /// [`SessionLost`](crate::ErrorKind::SessionLost) or [`Closed`](crate::ErrorKind::Closed) if the session has
    /// ended.
    ///
    /// # Cancel safety
    /// As for [`Mutex::lock`].
    pub async fn try_lock(&self) -> Result<Guard> {
        if self.mode != LockMode::Exclusive {
            return self.acquire(WhenTaken::Fail).await;
        }

        keys::check_name(&self.name)?;
        self.session.check()?;
        self.withdrawn().await;
        // The tasks of a session share one key. If another one has the gate, it holds the lock or waits for it.
        let gate = self.session.gate(&self.name).try_lock_owned().map_err(|_| lock_taken(&self.name))?;

        // Run on this crate's own runtime, so that no key is left behind if the caller drops the future.
        let spawn = |gate| {
            let task =
                take_if_free(self.session.clone(), self.name.clone(), self.options.value.clone(), gate);
            self.session.connections().handle.spawn(trace::inherit(task))
        };
        let joined = wait_queue::attempt(&self.session, &self.name, gate, spawn).await;
        let held = joined.map_err(|error| Error::internal(format!("lock task failed: {error}")))??;
        held.map(Guard).ok_or_else(|| lock_taken(&self.name))
    }

    /// Acquires the lock, runs `work`, and unlocks. If the lock is lost, `work` is dropped.
    ///
    /// # Errors
    /// As for [`Mutex::lock`]. Also fails with [`NotHeld`](crate::ErrorKind::NotHeld) or
    /// [`SessionLost`](crate::ErrorKind::SessionLost) if the lock is lost before `work` is done.
    ///
    /// # Cancel safety
    /// As for [`Mutex::lock`]; `work` is dropped with the future.
    pub async fn run<T, F: Future<Output = T>>(&self, work: impl FnOnce(FencingToken) -> F) -> Result<T> {
        self.lock().await?.run(work).await
    }

    /// Returns the holder and all waiters, in the order of the queue.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn contenders(&self) -> Result<Vec<Contender>> {
        keys::check_name(&self.name)?;
        self.withdrawn().await;
        let all = Get::prefix(keys::prefix(&self.name)).sort(SortBy::Create, Order::Ascending);
        let response = self.session.client().get_bounded(all).await?;
        Ok(response.kvs.into_iter().map(Contender::from).collect())
    }

    /// Waits, for at most the request timeout, until a cancelled call of this session has deleted its key in the queue.
    async fn withdrawn(&self) {
        self.session.withdrawn(&self.name, self.session.connections().options.request_timeout).await;
    }
}

/// Puts the key of the session if the queue is empty. Returns `None` if the lock is taken.
async fn take_if_free(session: Session, name: String, value: Bytes, gate: Gate) -> Result<Option<HeldLock>> {
    let key = keys::key_of(&name, session.lease());
    let queue_keys = Keys::prefix(keys::prefix(&name));
    let txn = Txn::new()
        .when(Compare::create_revision(queue_keys, Is::Equal, 0))
        .and_then(Put::new(&key, &value).lease(session.lease()))
        .or_else(Get::new(key.clone()))
        .or_else(keys::first(&name));

    let lost_before = session.connections().lost_responses();
    let response = match session.client().commit_idempotent(txn).await {
        Ok(response) => response,
        Err(error) => {
            // The put may have been applied, or may yet arrive. Delete the key before the gate admits another task.
            if error.maybe_applied() || session.connections().lost_responses() != lost_before {
                orphan_cleanup::withdraw(&session, &name).await;
            }
            drop(gate);
            return Err(retry::or_lost(&session, error));
        }
    };
    let read_revision = response.header.revision;
    let maybe_in_flight = session.connections().lost_responses() != lost_before;

    // Only the branch for a queue that is not empty reads keys.
    let key_read_by = |index| if response.succeeded { None } else { response.get(index)?.first() };
    let existing = key_read_by(0).filter(|kv| kv.lease == session.lease());
    let first = key_read_by(1);

    let created = match existing {
        Some(existing) => existing.create_revision,
        None if response.succeeded => read_revision,
        None => {
            if maybe_in_flight {
                // A delayed attempt may still arrive after the lock is freed, and create a key that blocks it.
                orphan_cleanup::start(&session, &name, read_revision);
            }
            return match first {
                Some(first) if first.lease == 0 => Err(blocked_by(&first.key)),
                _ => Ok(None),
            };
        }
    };
    let mut waiter =
        Waiter { session, name, key, created, read_revision, read_at: Instant::now(), maybe_in_flight };

    if let Some(existing) = existing {
        // If an earlier attempt of this call created the key, the queue was empty then, so the lock is ours. But if a
        // delayed request from an abandoned call created it, other waiters may be ahead.
        let is_first = first.is_some_and(|first| first.key == existing.key);
        if !is_first {
            waiter.leave().await?;
            return Ok(None);
        }

        // The earlier attempt may have written a different value.
        if existing.value != value
            && let Err(error) = waiter.set_value(existing.mod_revision, &value).await
        {
            let left = waiter.leave().await;
            tracing::debug!(?left, "existing queue key could not be updated");
            return Err(error);
        }
    }

    let held = HeldLock::new(waiter, gate);
    held.waiter().check()?;
    Ok(Some(held))
}
/// A held lock. Dropping it unlocks in the background.
#[derive(Debug)]
#[must_use = "a guard that is dropped unlocks"]
pub struct Guard(pub(super) HeldLock);

impl Guard {
    /// Runs `work`, and unlocks. A loss drops `work`.
    pub(super) async fn run<F: Future>(self, work: impl FnOnce(FencingToken) -> F) -> Result<F::Output> {
        let work = work(self.token());
        self.0.run("lock", work).await
    }

    /// Returns the fencing token, which is greater than those of all earlier holders.
    pub fn token(&self) -> FencingToken {
        self.expose_lease();
        self.peek_token()
    }

    /// Records that the caller has read the key, which contains the lease id (M-13).
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn expose_lease(&self) {
        self.0.waiter().session.expose_lease();
    }

    /// Returns the token to a binding, which must call [`Guard::expose_lease`] before its caller reads it.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn peek_token(&self) -> FencingToken {
        self.0.waiter().token()
    }

    /// Returns the key of the holder in the store.
    pub fn key(&self) -> &Bytes {
        self.expose_lease();
        &self.0.waiter().key
    }

    /// Returns an error if the session is over. Sends no request.
    pub fn check(&self) -> Result<()> {
        self.0.waiter().check()
    }

    /// Starts a transaction that is applied only while the lock is held.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(self.0.waiter(), ErrorKind::NotHeld)
    }

    /// Waits until the lock is lost, and returns the reason: the session has ended, or another client deleted the
    /// key.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn lost(&self) -> Error {
        self.0.waiter().lost().await
    }

    /// As [`Guard::lost`], but the future does not borrow the guard.
    ///
    /// It also completes after an unlock, because that deletes the key.
    pub fn watch_lost(&self) -> impl Future<Output = Error> + Send + use<> {
        let waiter = self.0.waiter().clone();
        async move { waiter.lost().await }
    }

    /// Unlocks, and waits for the store to confirm. Returns false if another client had already deleted this holder's
    /// key.
    ///
    /// A newer holder is never affected.
    ///
    /// # Errors
    /// [`SessionLost`](crate::ErrorKind::SessionLost) if the session had already been lost.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock is released in the background.
    pub async fn unlock(self) -> Result<bool> {
        self.0.release().await
    }

    /// Keeps the lock until the session ends.
    pub fn forget(self) {
        self.0.forget();
    }
}
