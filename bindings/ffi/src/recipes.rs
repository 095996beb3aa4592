//! Jobs, shards, shared locks, views, counters, STM, barriers and queues.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_bridge::{self as bridge, AcquireOptions, Bytes, LockMode};

use crate::client::NativeClient;
use crate::completions::{Callback, Task, start, start_call};
use crate::error::Result;

#[uniffi::export]
impl NativeClient {
    pub fn lock_as(&self, call: i64, name: String, mode: LockMode, options: AcquireOptions, caller: i64) {
        start_call!(call, self.0 => lock_as(name, mode, options, caller));
    }

    pub fn job(&self, name: String, schedule: String, options: bridge::JobOptions) -> Result<NativeClaims> {
        Ok(NativeClaims(self.0.job(name, schedule, options)?))
    }

    pub fn shards(&self, name: String, partitions: u32, ttl: Option<Duration>) -> Result<NativeClaims> {
        Ok(NativeClaims(self.0.shards(name, partitions, ttl)?))
    }

    pub fn consumer(&self, name: String, options: bridge::ReceiveOptions) -> Result<NativeClaims> {
        Ok(NativeClaims(self.0.consumer(name, options)?))
    }

    /// `check` is the id of a callback, which receives `Reply::CheckHealth`.
    pub fn candidate(
        &self,
        name: String,
        options: AcquireOptions,
        check: Option<i64>,
    ) -> Result<NativeClaims> {
        let check = check.map(|id| Arc::new(Callback(id)) as _);
        let event_loop = None;
        Ok(NativeClaims(self.0.candidate(name, options, check, event_loop)?))
    }

    pub fn declarations(&self, service: String, namespace: String) -> Result<NativeDeclarations> {
        Ok(NativeDeclarations(self.0.declarations(service, namespace)?))
    }

    pub fn last_run(&self, call: i64, name: String) {
        start_call!(call, self.0 => last_run(name));
    }

    pub fn view(&self, call: i64, prefix: Bytes) {
        start_call!(call, self.0 => view(prefix));
    }

    /// Replies with `Reply::Revision`, the variant for all 64-bit integers.
    pub fn increment(&self, call: i64, key: Bytes, by: i64) {
        start_call!(call, self.0 => increment(key, by));
    }

    pub fn stm(&self) -> Result<NativeStm> {
        Ok(NativeStm(self.0.stm()?))
    }

    pub fn hold_barrier(&self, call: i64, name: String) {
        start_call!(call, self.0 => hold_barrier(name));
    }

    pub fn release_barrier(&self, call: i64, name: String) {
        start_call!(call, self.0 => release_barrier(name));
    }

    pub fn wait_barrier(&self, call: i64, name: String, timeout: Option<Duration>) {
        start_call!(call, self.0 => wait_barrier(name, timeout));
    }

    pub fn enter_barrier(&self, call: i64, name: String, count: u32, options: AcquireOptions) {
        start_call!(call, self.0 => enter_barrier(name, count, options));
    }

    pub fn enqueue(&self, call: i64, name: String, value: Bytes) {
        start_call!(call, self.0 => enqueue(name, value));
    }

    pub fn receive(&self, call: i64, name: String, options: bridge::ReceiveOptions) {
        start_call!(call, self.0 => receive(name, options));
    }
}

/// The ticks, partitions, messages or leaderships that this replica claims.
#[derive(uniffi::Object)]
pub struct NativeClaims(bridge::Claims);

#[uniffi::export]
impl NativeClaims {
    pub fn claim(&self, call: i64) {
        start_call!(call, self.0 => claim());
    }

    pub fn drain(&self, call: i64) {
        start_call!(call, self.0 => drain());
    }

    pub fn leave(&self, call: i64) {
        let done = self.0.leave();
        start(call, Task::Detached, Box::pin(async { Ok(done.await?.into()) }));
    }
}

#[derive(uniffi::Object)]
pub struct NativeDeclarations(bridge::Declarations);

#[uniffi::export]
impl NativeDeclarations {
    pub fn declare(&self, call: i64, recipes: Vec<String>, config: Option<String>) {
        start_call!(call, self.0 => declare(recipes, config));
    }

    pub fn permits(&self, recipe: String) -> Result<bool> {
        Ok(self.0.permits(recipe)?)
    }

    pub fn end_all(&self, call: i64) {
        start_call!(call, self.0 => end());
    }
}

#[derive(uniffi::Object)]
pub struct NativeView(bridge::View);

impl From<bridge::View> for NativeView {
    fn from(handle: bridge::View) -> Self {
        Self(handle)
    }
}

#[uniffi::export]
impl NativeView {
    pub fn get(&self, key: Bytes) -> Result<Option<bridge::KeyValue>> {
        Ok(self.0.get(key)?)
    }

    pub fn snapshot(&self) -> Result<bridge::ViewSnapshot> {
        Ok(self.0.snapshot()?)
    }

    pub fn wait_for(&self, call: i64, revision: i64, timeout: Option<Duration>) {
        start_call!(call, self.0 => wait_for(revision, timeout));
    }

    pub fn stop(&self) {
        self.0.stop();
    }
}

#[derive(uniffi::Object)]
pub struct NativeStm(bridge::Stm);

#[uniffi::export]
impl NativeStm {
    pub fn get(&self, call: i64, key: Bytes) {
        start_call!(call, self.0 => get(key));
    }

    pub fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        Ok(self.0.put(key, value)?)
    }

    pub fn delete(&self, key: Bytes) -> Result<()> {
        Ok(self.0.delete(key)?)
    }

    pub fn commit(&self, call: i64) {
        start_call!(call, self.0 => commit());
    }
}
