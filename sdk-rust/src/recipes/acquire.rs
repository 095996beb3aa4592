//! Locks and leaderships that need no session from the caller (M-13, E-8).
//!
//! Each acquisition has a private session, which ends with it. So a loss leaves no dead session behind, and a forked
//! child inherits none.

use std::time::Duration;

use bytes::Bytes;

use super::election::{Leadership, Tenure};
use super::fence::FencingToken;
use super::keys::check_name;
use super::mutex::{Guard, owner_or_default};
use super::queue::{self, HeldLock, WITHDRAWAL_MAX, WaiterOptions};
use super::retry::is_outage;
use super::shared_lock::LockMode;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime;
use crate::session::{Session, SessionOptions};

/// Options of [`Client::lock_with`] and [`Client::lead_with`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct AcquireOptions {
    /// The description of a lock's owner (`host:pid` if empty), or the value that a leader publishes.
    pub value: Bytes,
    /// How long the lock or leadership survives without contact with the store; 15 s by default, at least 5 s.
    pub ttl: Option<Duration>,
    /// Longest wait for the lock or leadership; unlimited by default.
    pub timeout: Option<Duration>,
}

impl Client {
    /// Waits for the lock with this name, also through outages of the store.
    ///
    /// The lock has a session of its own, which costs two writes. A [`Mutex`](crate::Mutex) saves them.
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
    #[doc(hidden)]
    pub async fn lock_as(&self, name: &str, mode: LockMode, options: AcquireOptions) -> Result<Guard> {
        let options = AcquireOptions { value: owner_or_default(options.value), ..options };
        self.acquire(name, mode, options, "lock not acquired").await.map(Guard)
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

    /// Runs `work` as the leader of the election with this name, resigns, and returns its result.
    ///
    /// If the leadership is lost before the resignation, `work` is dropped, and runs again after the next election that
    /// this process wins.
    ///
    /// # Errors
    /// As for [`Client::lock`].
    ///
    /// # Cancel safety
    /// As for [`Election::run`](crate::Election::run).
    pub async fn lead<F: Future>(&self, name: &str, work: impl FnMut(Tenure) -> F) -> Result<F::Output> {
        self.lead_with(name, AcquireOptions::default(), work).await
    }

    /// As [`Client::lead`], with options. The timeout applies to each campaign.
    pub async fn lead_with<F: Future>(
        &self,
        name: &str,
        options: AcquireOptions,
        mut work: impl FnMut(Tenure) -> F,
    ) -> Result<F::Output> {
        loop {
            match self.campaign(name, options.clone()).await?.run(&mut work).await {
                Err(error) if is_loss(&error) => tracing::warn!(name, "leadership lost, campaigning again"),
                result => return result,
            }
        }
    }

    /// Runs one campaign of [`Client::lead`], for language bindings.
    #[doc(hidden)]
    pub async fn campaign(&self, name: &str, options: AcquireOptions) -> Result<Leadership> {
        self.acquire(name, LockMode::Exclusive, options, "election not won").await.map(Leadership::new)
    }

    async fn acquire(
        &self,
        name: &str,
        mode: LockMode,
        options: AcquireOptions,
        failure: &str,
    ) -> Result<HeldLock> {
        let waiter = &WaiterOptions { value: options.value.clone(), ..WaiterOptions::default() };
        let attempt =
            |session| async move { queue::acquire_as(&session, name, mode, true, waiter.clone()).await };
        self.in_private_session(name, &options, failure, attempt).await
    }

    /// Runs `attempt` in a private session, and again in a new one after each loss or outage.
    pub(super) async fn in_private_session<T, F: Future<Output = Result<T>>>(
        &self,
        name: &str,
        options: &AcquireOptions,
        failure: &str,
        attempt: impl Fn(Session) -> F,
    ) -> Result<T> {
        check_name(name)?;
        let handle = self.connections()?.handle.clone();
        let open =
            self.session().options(SessionOptions { ttl: options.ttl, allow_short_ttl: false }).private();
        let (mut last_session, mut backoff) = (None, Backoff::default());
        let attempts = async {
            loop {
                let result = match open.clone().open_or_revoke().await {
                    Ok(session) => attempt(last_session.insert(session).clone()).await,
                    Err(error) => Err(error),
                };
                match result {
                    Err(error) if is_loss(&error) || is_outage(&error) => {
                        tracing::warn!(%error, name, "wait was interrupted, will retry");
                    }
                    result => return result,
                }
                backoff.wait().await;
            }
        };
        let result = runtime::within(&handle, in_time(options.timeout, failure, attempts)).await;
        if let (Err(_), Some(session)) = (&result, last_session) {
            // If the revocation fails, the lease expires.
            let close = async { tokio::time::timeout(WITHDRAWAL_MAX, tokio::spawn(session.close())).await };
            let _ = runtime::within(&handle, close).await;
        }
        result
    }
}

/// Limits a wait. `failure` begins the text of the error.
pub(super) async fn in_time<T>(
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

pub(super) fn is_loss(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::SessionLost | ErrorKind::NotHeld | ErrorKind::NotLeader)
}
