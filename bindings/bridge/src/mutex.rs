//! Locks.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client as sdk;
use folkmoot_client::unstable::MutexOptions;
use futures_util::TryFutureExt as _;

use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, ffi_future};
use crate::held::{Held, Queue, Resource};
use crate::session::Session;

#[derive(Debug)]
struct Inner {
    mutex: sdk::Mutex,
    queue: Queue,
}

/// A named lock.
#[derive(Clone, Debug)]
pub struct Mutex(Arc<OwnedByProcess<Inner>>);

impl Session {
    /// Returns the lock with this name.
    pub fn mutex(&self, name: String, options: MutexOptions) -> Result<Mutex, BridgeError> {
        let mutex = self.sdk()?.mutex(&name).options(options);
        let queue = self.queue(name)?;
        Ok(Mutex(Arc::new(OwnedByProcess::new(Inner { mutex, queue }))))
    }
}

impl Mutex {
    /// Waits until the lock is acquired. After `timeout`, the client leaves the queue, and the error is
    /// `DEADLINE_EXCEEDED`. With `None`, the call waits for as long as the session lasts.
    ///
    /// `caller` identifies the task or thread, or is 0. If it holds this lock, the error is `FAILED_PRECONDITION` (M-11).
    ///
    /// # Cancel safety
    /// Dropping the future removes the caller from the queue. If the lock had just been acquired, it is released.
    pub async fn lock(&self, timeout: Option<Duration>, caller: i64) -> Result<Held, BridgeError> {
        let Inner { mutex, queue } = self.0.get()?;
        let lock = mutex.lock().map_ok(Resource::Lock);
        ffi_future(queue.acquire(caller, timeout, "lock not acquired", lock)).await
    }

    /// Acquires the lock if it is free and no other client waits for it; otherwise fails with `WOULD_BLOCK`.
    ///
    /// # Cancel safety
    /// As for [`Mutex::lock`].
    pub async fn try_lock(&self) -> Result<Held, BridgeError> {
        let Inner { mutex, .. } = self.0.get()?;
        ffi_future(async { Ok(Held::new(Resource::Lock(mutex.try_lock().await?))) }).await
    }

    /// Returns the holder and all waiters, in the order of the queue.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn contenders(&self) -> Result<Vec<sdk::Contender>, BridgeError> {
        let Inner { mutex, .. } = self.0.get()?;
        ffi_future(async { Ok(mutex.contenders().await?) }).await
    }
}
