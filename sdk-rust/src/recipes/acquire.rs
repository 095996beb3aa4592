//! Locks that need no session from the caller (M-13), and the wait that they share with other recipes.
//!
//! Each acquisition has a private session, which ends with it. So a loss leaves no dead session behind, and a forked
//! child inherits none. Only its lease may serve the next lock: see [`spares`](crate::lease_keeper::spares).

use std::time::Duration;

use bytes::Bytes;

use super::fence::FencingToken;
use super::keys::check_name;
use super::message_queue::Readers;
use super::mutex::{Guard, owner_or_default};
use super::shared_lock::LockMode;
use super::wait_queue::{self, WITHDRAWAL_MAX, WaiterOptions};
use super::waiter::WhenTaken;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::metrics::meters::{ACQUIRED, Timer};
use crate::outage::{Acceptance, RetryLog};
use crate::runtime;
use crate::session::{Session, SessionBuilder, SessionOptions};

/// Options of [`Client::lock_with`] and [`Client::lead_with`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct AcquireOptions {
    /// The description of a lock's owner, or the value that a leader publishes; `instance:pid` if empty.
    pub value: Bytes,
    /// How long the lock or leadership survives without contact with the store; 15 s by default, at least 5 s.
    pub ttl: Option<Duration>,
    /// Longest wait for the lock or leadership; unlimited by default.
    pub timeout: Option<Duration>,
}

impl Client {
    /// Waits for the lock with this name, also through outages of the store.
    ///
    /// The lock has a session of its own, which costs two writes. Locks in quick succession save them by reusing a
    /// lease, unless the caller reads [`Guard::token`] or [`Guard::key`]. A [`Mutex`](crate::Mutex) always saves them.
    ///
    /// # Errors
    /// [`Conflict`](ErrorKind::Conflict) if a key without a lease blocks the lock;
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) within the work of [`Client::with_lock`] for this lock.
    ///
    /// # Cancel safety
    /// As for [`Mutex::lock`](crate::Mutex::lock).
    pub async fn lock(&self, name: &str) -> Result<Guard> {
        self.lock_with(name, AcquireOptions::default()).await
    }

    /// As [`Client::lock`], with options. Fails with [`DeadlineExceeded`](ErrorKind::DeadlineExceeded) after the
    /// timeout.
    pub async fn lock_with(&self, name: &str, options: AcquireOptions) -> Result<Guard> {
        self.lock_as(name, LockMode::Exclusive, options).await
    }

    /// As [`Client::lock_with`], in any mode.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn lock_as(&self, name: &str, mode: LockMode, options: AcquireOptions) -> Result<Guard> {
        let waiter =
            &WaiterOptions { value: owner_or_default(self, options.value), ..WaiterOptions::default() };
        let attempt = |session| async move {
            wait_queue::acquire_as(&session, name, mode, WhenTaken::WaitAndRecord, waiter.clone()).await
        };
        let open = self.session_with_ttl(options.ttl).or_spare();

        // One wait, however many sessions it takes.
        let wait = Timer::lock_wait(name);
        let acceptance = Acceptance::default();
        let held = in_private_session(open, name, &acceptance, options.timeout, "lock not acquired", attempt)
            .await?;
        wait.end(ACQUIRED);
        // Only now, so that a wait that fails or is cancelled revokes its lease.
        held.waiter().session.allow_reuse();
        Ok(Guard(held))
    }

    /// Acquires the lock with this name if it has no holder and no waiter. Does not wait through outages.
    ///
    /// # Errors
    /// As for [`Mutex::try_lock`](crate::Mutex::try_lock).
    ///
    /// # Cancel safety
    /// As for [`Client::lock`].
    pub async fn try_lock(&self, name: &str) -> Result<Guard> {
        self.try_lock_with(name, AcquireOptions::default()).await
    }

    /// As [`Client::try_lock`], with options. The timeout limits the wait for the store.
    pub async fn try_lock_with(&self, name: &str, options: AcquireOptions) -> Result<Guard> {
        check_name(name)?;

        let open = self.session_with_ttl(options.ttl).private();
        let owner = owner_or_default(self, options.value);
        let attempt = async {
            match try_lock_in(open.clone().or_spare(), name, &owner).await {
                // An operator may have revoked the spare lease, which says nothing about the lock.
                Err(error) if error.kind() == ErrorKind::SessionLost => try_lock_in(open, name, &owner).await,
                result => result,
            }
        };

        let attempt = in_time(options.timeout, "lock not acquired", attempt);
        runtime::within(&self.connections()?.handle, attempt).await
    }

    /// Runs `work` under [`Client::lock`], and unlocks. If the lock is lost, `work` is dropped.
    ///
    /// # Errors
    /// As for [`Mutex::run`](crate::Mutex::run).
    pub async fn with_lock<F: Future>(
        &self,
        name: &str,
        work: impl FnOnce(FencingToken) -> F,
    ) -> Result<F::Output> {
        self.lock(name).await?.run(work).await
    }

    /// Waits briefly until cancelled calls have deleted their keys, which a close of the client would prevent (M-4).
    ///
    /// A binding's cancellation takes effect on another thread, so a call that still waits counts too. Also revokes
    /// the spare leases, because the process may exit right after the close.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn finish_cleanups(&self) -> Result<()> {
        let state = self.process_state()?;
        let connections = &state.connections;
        state.spares.revoke_all();
        connections.shared::<Readers>().stop_lingering();

        let cleaned_up = async { tokio::time::timeout(WITHDRAWAL_MAX, connections.cleaned_up()).await };
        // After the timeout, the keys expire with their leases.
        let _ = runtime::within(&connections.handle, cleaned_up).await;
        Ok(())
    }

    /// Returns a builder for a session with this TTL, or with the default.
    pub(super) fn session_with_ttl(&self, ttl: Option<Duration>) -> SessionBuilder {
        self.session().options(SessionOptions { ttl, allow_short_ttl: false }).internal()
    }
}

/// Opens a private session, and acquires the lock if it is free.
async fn try_lock_in(open: SessionBuilder, name: &str, owner: &Bytes) -> Result<Guard> {
    let session = open.open_or_revoke().await?;
    let guard = session.mutex(name).owner(owner).try_lock().await;
    match guard {
        Ok(_) => session.allow_reuse(),
        // A private session ends with its lock. Without one, it must be closed here.
        Err(_) => close_in_time(session).await,
    }
    guard
}

/// Runs `attempt` in a private session, and again in a new one after each loss or outage, for at most `timeout`.
///
/// A private session ends with its only lock or leadership. `failure` begins the text of the timeout's error.
pub(super) async fn in_private_session<T, F: Future<Output = Result<T>>>(
    open: SessionBuilder,
    name: &str,
    acceptance: &Acceptance,
    timeout: Option<Duration>,
    failure: &str,
    attempt: impl Fn(Session) -> F,
) -> Result<T> {
    check_name(name)?;
    let handle = open.client().connections()?.handle.clone();
    // Declared before the session, so that a cancellation starts the session's cleanup before this is dropped.
    let _owed = open.client().connections()?.owe_cleanup();

    let mut last_session = None;
    let mut backoff = Backoff::default();
    let mut retry_log = RetryLog::default();
    let attempts = async {
        loop {
            let result = match open.clone().private().open_or_revoke().await {
                Ok(session) => Box::pin(attempt(last_session.insert(session).clone())).await,
                Err(error) => Err(error),
            };
            match result {
                Err(error) if acceptance.outlasts(&error) => {
                    retry_log.failed(name, "wait was interrupted", &error);
                    backoff.wait_after(&error).await;
                }
                result => return result.inspect(|_| acceptance.record()),
            }
        }
    };

    let result = runtime::within(&handle, in_time(timeout, failure, attempts)).await;
    // Revoking the lease of a failed wait deletes its keys now, instead of after the TTL.
    if let (Err(_), Some(session)) = (&result, last_session) {
        runtime::within(&handle, close_in_time(session)).await;
    }
    result
}

/// Ends a session, and waits briefly for the store. If the revocation fails, the lease expires.
async fn close_in_time(session: Session) {
    // On a task of its own, so that the revocation continues after the timeout.
    let _ = tokio::time::timeout(WITHDRAWAL_MAX, tokio::spawn(session.close())).await;
}

/// Logs the error that ends a long-running recipe, which often runs as a task that no caller awaits.
pub(super) fn log_end(name: &str, error: &Error) {
    if !matches!(error.kind(), ErrorKind::Closed | ErrorKind::InvalidArgument) {
        tracing::error!(error = error.as_field(), name, "recipe has ended, fix the cause and start it again");
    }
}

/// Limits a wait. `failure` begins the text of the error.
pub(crate) async fn in_time<T>(
    timeout: Option<Duration>,
    failure: &str,
    wait: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(timeout) = timeout else { return wait.await };
    tokio::time::timeout(timeout, wait).await.unwrap_or_else(|_| {
        let text = format!("{failure} in time timeout={timeout:?}");
        Err(Error::new(ErrorKind::DeadlineExceeded, text).with_maybe_applied(false))
    })
}
