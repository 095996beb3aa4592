//! Sessions, locks and elections.

use std::time::Duration;

use folkmoot_bridge::{self as bridge, Bytes};

use crate::completions::{Task, start, start_call};
use crate::error::Result;
use crate::stream::NativeStream;

#[derive(uniffi::Object)]
pub struct NativeSession(bridge::Session);

impl From<bridge::Session> for NativeSession {
    fn from(handle: bridge::Session) -> Self {
        Self(handle)
    }
}

#[uniffi::export]
impl NativeSession {
    pub fn lease(&self) -> Result<i64> {
        Ok(self.0.lease()?)
    }

    pub fn ttl(&self) -> Result<Duration> {
        Ok(self.0.ttl()?)
    }

    pub fn state(&self) -> Result<bridge::SessionState> {
        Ok(self.0.state()?)
    }

    pub fn check(&self) -> Result<()> {
        Ok(self.0.check()?)
    }

    pub fn remaining(&self) -> Result<Duration> {
        Ok(self.0.remaining()?)
    }

    pub fn detach(&self) -> Result<()> {
        Ok(self.0.detach()?)
    }

    pub fn states(&self) -> Result<NativeStream> {
        Ok(self.0.watch_state()?.into())
    }

    pub fn mutex(&self, name: String, options: bridge::MutexOptions) -> Result<NativeMutex> {
        Ok(NativeMutex(self.0.mutex(name, options)?))
    }

    pub fn election(&self, name: String) -> Result<NativeElection> {
        Ok(NativeElection(self.0.election(name)?))
    }

    pub fn lost(&self, call: i64) {
        start_call!(call, self.0 => lost());
    }

    pub fn revoke(&self, call: i64) {
        start_call!(call, self.0 => end(), Detached);
    }
}

#[derive(uniffi::Object)]
pub struct NativeMutex(bridge::Mutex);

#[uniffi::export]
impl NativeMutex {
    pub fn lock(&self, call: i64, timeout: Option<Duration>, caller: i64) {
        start_call!(call, self.0 => lock(timeout, caller));
    }

    pub fn try_lock(&self, call: i64) {
        start_call!(call, self.0 => try_lock());
    }

    pub fn contenders(&self, call: i64) {
        start_call!(call, self.0 => contenders());
    }
}

#[derive(uniffi::Object)]
pub struct NativeElection(bridge::Election);

#[uniffi::export]
impl NativeElection {
    pub fn campaign(&self, call: i64, value: Bytes, timeout: Option<Duration>) {
        let event_loop = None;
        start_call!(call, self.0 => campaign(value, timeout, event_loop));
    }

    pub fn leader(&self, call: i64) {
        start_call!(call, self.0 => leader());
    }

    pub fn observe(&self, call: i64) {
        start_call!(call, self.0 => observe());
    }
}

/// A held lock, leadership, tick, partition or message.
#[derive(uniffi::Object)]
pub struct NativeHeld(pub(crate) bridge::Held);

impl From<bridge::Held> for NativeHeld {
    fn from(handle: bridge::Held) -> Self {
        Self(handle)
    }
}

#[uniffi::export]
impl NativeHeld {
    pub fn token(&self) -> Result<bridge::FencingToken> {
        Ok(self.0.token()?)
    }

    pub fn check(&self) -> Result<()> {
        Ok(self.0.check()?)
    }

    pub fn commit(&self, call: i64, txn: bridge::Txn) {
        start_call!(call, self.0 => commit(txn));
    }

    pub fn lost(&self, call: i64) {
        start_call!(call, self.0 => lost());
    }

    /// Unlocks or resigns.
    pub fn release(&self, call: i64) {
        let done = self.0.release();
        start(call, Task::Detached, Box::pin(async { Ok(done.await?.into()) }));
    }

    pub fn info(&self) -> Result<bridge::ClaimInfo> {
        Ok(self.0.info()?)
    }

    /// Ends a claim. Unlike a release it can be cancelled, because a double barrier waits for other clients.
    pub fn finish(&self, call: i64, error: Option<String>) {
        let done = self.0.finish(error);
        start(call, Task::Own, Box::pin(async { Ok(done.await?.into()) }));
    }

    pub fn reject(&self, call: i64, reason: String) {
        let done = self.0.reject(reason);
        start(call, Task::Detached, Box::pin(async { Ok(done.await?.into()) }));
    }

    /// Ends a scope.
    pub fn leave(&self, call: i64) {
        let done = self.0.leave();
        start(call, Task::Detached, Box::pin(async { Ok(done.await?.into()) }));
    }

    pub fn detach(&self) -> Result<()> {
        Ok(self.0.detach()?)
    }

    pub fn work_ended(&self) {
        self.0.work_ended();
    }

    pub fn should_retry(&self, failure: String) -> bool {
        self.0.should_retry(&failure)
    }

    /// For a leadership only.
    pub fn proclaim(&self, call: i64, value: Bytes) {
        start_call!(call, self.0 => proclaim(value));
    }
}
