//! Sessions, locks and elections.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;

use super::call::{buffer, bytes, call, each, fail, in_millis, maybe_millis, millis, text, weak};
use super::client::Client;
use super::kv::{Token, TxnIn, TxnOut, unknown};
use super::registry::health_check;
use super::stream::stream;

fn state(state: bridge::SessionState) -> &'static str {
    match state {
        bridge::SessionState::Active => "active",
        bridge::SessionState::Suspended => "suspended",
        bridge::SessionState::Lost(bridge::LostReason::LeaseGone) => "lease-gone",
        bridge::SessionState::Lost(bridge::LostReason::ClusterReset) => "cluster-reset",
        // Also for reasons that `folkmoot-client` may add later.
        bridge::SessionState::Lost(_) => "expired",
        bridge::SessionState::Closed => "closed",
    }
}

stream!(StateStream(StateStream) -> String, |now| state(now).to_owned());

#[napi]
pub struct Session(pub(crate) bridge::Session);

/// TypeScript keeps open sessions, so this runs when a worker thread ends. Its locks must end with it.
impl Drop for Session {
    fn drop(&mut self) {
        let session = self.0.clone();
        drop(bridge::detached(async move { session.end().await }));
    }
}

#[napi]
impl Session {
    #[napi]
    pub fn lease(&self) -> Result<BigInt> {
        Ok(self.0.lease().map_err(fail)?.into())
    }

    #[napi]
    pub fn ttl_ms(&self) -> Result<f64> {
        Ok(in_millis(self.0.ttl().map_err(fail)?))
    }

    #[napi]
    pub fn state(&self) -> Result<&'static str> {
        Ok(state(self.0.state().map_err(fail)?))
    }

    #[napi]
    pub fn check(&self) -> Result<()> {
        self.0.check().map_err(fail)
    }

    #[napi]
    pub fn remaining_ms(&self) -> Result<f64> {
        Ok(in_millis(self.0.remaining().map_err(fail)?))
    }

    #[napi]
    pub fn watch_state(&self) -> Result<StateStream> {
        Ok(StateStream(self.0.watch_state().map_err(fail)?))
    }

    #[napi]
    pub fn detach(&self) -> Result<()> {
        self.0.detach().map_err(fail)
    }

    #[napi]
    pub fn end<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, ()>> {
        let session = self.0.clone();
        call(env, cancel, async move { session.end().await }, |()| ())
    }

    #[napi]
    pub fn mutex(&self, name: String, owner: Buffer, lock_delay_ms: f64) -> Result<Mutex> {
        let options = bridge::MutexOptions { value: bytes(&owner), lock_delay: millis(lock_delay_ms)? };
        Ok(Mutex(self.0.mutex(name, options).map_err(fail)?))
    }

    #[napi]
    pub fn election(&self, name: String) -> Result<Election> {
        Ok(Election(self.0.election(name).map_err(fail)?))
    }
}

#[napi(object)]
pub struct Contender {
    pub key: Buffer,
    pub owner: Buffer,
    pub lease: BigInt,
    pub revision: BigInt,
}

impl From<bridge::Contender> for Contender {
    fn from(one: bridge::Contender) -> Self {
        Self {
            key: buffer(&one.key),
            owner: buffer(&one.owner),
            lease: one.lease.into(),
            revision: one.revision.into(),
        }
    }
}

#[napi]
pub struct Mutex(bridge::Mutex);

#[napi]
impl Mutex {
    #[napi]
    pub fn lock<'e>(
        &self,
        env: &'e Env,
        timeout_ms: Option<f64>,
        caller: i64,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let mutex = self.0.clone();
        let timeout = maybe_millis(timeout_ms)?;
        call(env, cancel, async move { mutex.lock(timeout, caller).await }, Held::in_session)
    }

    #[napi]
    pub fn try_lock<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Held>> {
        let mutex = self.0.clone();
        call(env, cancel, async move { mutex.try_lock().await }, Held::in_session)
    }

    #[napi]
    pub fn contenders<'e>(
        &self,
        env: &'e Env,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<Contender>>> {
        let mutex = self.0.clone();
        call(env, cancel, async move { mutex.contenders().await }, each)
    }
}

#[napi(object)]
pub struct AcquireIn {
    pub value: Buffer,
    pub ttl_ms: Option<f64>,
    pub timeout_ms: Option<f64>,
}

impl AcquireIn {
    pub fn convert(self) -> Result<bridge::AcquireOptions> {
        let ttl = maybe_millis(self.ttl_ms)?;
        let timeout = maybe_millis(self.timeout_ms)?;
        Ok(bridge::AcquireOptions { value: bytes(&self.value), ttl, timeout })
    }
}

#[napi]
impl Client {
    #[napi]
    pub fn session<'e>(
        &self,
        env: &'e Env,
        ttl_ms: Option<f64>,
        allow_short_ttl: bool,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Session>> {
        let client = self.0.clone();
        let options = bridge::SessionOptions { ttl: maybe_millis(ttl_ms)?, allow_short_ttl };
        call(env, cancel, async move { client.session(options).await }, Session)
    }

    #[napi]
    pub fn leader<'e>(
        &self,
        env: &'e Env,
        name: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Option<Leader>>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.leader(name).await }, leader)
    }

    #[napi]
    pub fn observe<'e>(
        &self,
        env: &'e Env,
        name: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, LeaderStream>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.observe(name).await }, LeaderStream)
    }

    #[allow(clippy::too_many_arguments, reason = "JavaScript passes the arguments one by one")]
    #[napi]
    pub fn lock<'e>(
        &self,
        env: &'e Env,
        name: String,
        mode: String,
        limit: u32,
        options: AcquireIn,
        caller: i64,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let client = self.0.clone();
        let options = options.convert()?;
        let mode = match mode.as_str() {
            "lock" => bridge::LockMode::Exclusive,
            "read" => bridge::LockMode::Read,
            "write" => bridge::LockMode::Write,
            "semaphore" => bridge::LockMode::Semaphore { limit },
            other => return Err(unknown("lock mode", other)),
        };
        call(
            env,
            cancel,
            async move { client.lock_as(name, mode, options, caller).await },
            Held::with_own_session,
        )
    }

    #[napi]
    pub fn try_lock<'e>(
        &self,
        env: &'e Env,
        name: String,
        options: AcquireIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let client = self.0.clone();
        let options = options.convert()?;
        call(env, cancel, async move { client.try_lock(name, options).await }, Held::with_own_session)
    }
}

#[napi(object, object_from_js = false)]
pub struct ClaimInfo {
    pub time_ms: i64,
    pub index: u32,
    pub attempt: u32,
    pub id: String,
    pub value: Buffer,
}

/// A held resource, and whether it has a session of its own.
#[napi]
pub struct Held(bridge::Held, bool);

impl Held {
    fn in_session(held: bridge::Held) -> Self {
        Self(held, false)
    }

    pub(crate) fn with_own_session(held: bridge::Held) -> Self {
        Self(held, true)
    }
}

/// As for [`Session`]: TypeScript keeps a guard that has a session of its own.
impl Drop for Held {
    fn drop(&mut self) {
        if self.1 {
            drop(self.0.release());
        }
    }
}

#[napi]
impl Held {
    #[napi]
    pub fn token(&self) -> Result<Token> {
        Ok(self.0.token().map_err(fail)?.into())
    }

    #[napi]
    pub fn check(&self) -> Result<()> {
        self.0.check().map_err(fail)
    }

    #[napi]
    pub fn commit<'e>(
        &self,
        env: &'e Env,
        txn: TxnIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, TxnOut>> {
        let held = self.0.clone();
        let txn = bridge::Txn::try_from(&txn)?;
        call(env, cancel, async move { held.commit(txn).await }, TxnOut::from)
    }

    #[napi]
    pub fn release<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, bool>> {
        call(env, cancel, super::trace::start_now(|| self.0.release()), |held| held)
    }

    #[napi]
    pub fn detach(&self) -> Result<()> {
        self.0.detach().map_err(fail)
    }

    #[napi]
    pub fn leave<'e>(&self, env: &'e Env) -> Result<PromiseRaw<'e, ()>> {
        call(env, None, super::trace::start_now(|| self.0.leave()), |()| ())
    }

    #[napi]
    pub fn finish<'e>(
        &self,
        env: &'e Env,
        error: Option<String>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        call(env, cancel, super::trace::start_now(|| self.0.finish(error)), |()| ())
    }

    #[napi]
    pub fn reject<'e>(
        &self,
        env: &'e Env,
        reason: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        call(env, cancel, super::trace::start_now(|| self.0.reject(reason)), |()| ())
    }

    #[napi]
    pub fn info(&self) -> Result<ClaimInfo> {
        let bridge::ClaimInfo { time_ms, index, attempt, id, value } = self.0.info().map_err(fail)?;
        Ok(ClaimInfo { time_ms, index, attempt, id, value: buffer(&value) })
    }

    #[napi]
    pub fn proclaim<'e>(
        &self,
        env: &'e Env,
        value: Buffer,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        let held = self.0.clone();
        let value = bytes(&value);
        call(env, cancel, async move { held.proclaim(value).await }, |()| ())
    }

    #[napi]
    pub fn work_ended(&self) {
        self.0.work_ended();
    }

    #[napi]
    pub fn should_retry(&self, failure: String) -> bool {
        self.0.should_retry(&failure)
    }

    #[napi]
    pub fn hand_over(&self) {
        self.0.hand_over();
    }

    /// Calls the function once with the error after a loss, but not after a release.
    #[napi]
    pub fn on_lost(&self, callback: Function<String, ()>) -> Result<()> {
        let callback = weak(&callback)?;
        let lost = self.0.lost();
        bridge::runtime().map_err(fail)?.spawn(async move {
            if let Ok(Some(why)) = lost.await {
                callback.call(text(&why), ThreadsafeFunctionCallMode::NonBlocking);
            }
        });
        Ok(())
    }
}

#[napi(object)]
pub struct Leader {
    pub key: Buffer,
    pub value: Buffer,
    pub token: i64,
    pub revision: BigInt,
}

impl From<bridge::Leader> for Leader {
    fn from(leader: bridge::Leader) -> Self {
        Self {
            key: buffer(&leader.key),
            value: buffer(&leader.value),
            token: leader.token,
            revision: leader.revision.into(),
        }
    }
}

pub fn leader(found: Option<bridge::Leader>) -> Option<Leader> {
    found.map(Into::into)
}

#[napi(object, object_from_js = false)]
pub struct LeaderEvent {
    /// `elected`, `updated` or `vacant`.
    pub kind: &'static str,
    pub leader: Option<Leader>,
    pub revision: BigInt,
}

impl From<bridge::LeaderEvent> for LeaderEvent {
    fn from(event: bridge::LeaderEvent) -> Self {
        let of = |kind, leader: bridge::Leader| {
            let revision = leader.revision.into();
            Self { kind, leader: Some(leader.into()), revision }
        };
        match event {
            bridge::LeaderEvent::Elected(leader) => of("elected", leader),
            bridge::LeaderEvent::Updated(leader) => of("updated", leader),
            bridge::LeaderEvent::Vacant { revision } => {
                Self { kind: "vacant", leader: None, revision: revision.into() }
            }
        }
    }
}

stream!(LeaderStream(LeaderStream) -> LeaderEvent, LeaderEvent::from);

#[napi]
pub struct Election(bridge::Election);

#[napi]
impl Election {
    #[napi]
    pub fn campaign<'e>(
        &self,
        env: &'e Env,
        value: Buffer,
        ping: Function<u32, ()>,
        timeout_ms: Option<f64>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let election = self.0.clone();
        let value = bytes(&value);
        let timeout = maybe_millis(timeout_ms)?;
        let event_loop = Some(bridge::EventLoop(health_check(&ping)?));
        call(
            env,
            cancel,
            async move { election.campaign(value, timeout, event_loop).await },
            Held::in_session,
        )
    }

    #[napi]
    pub fn leader<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Option<Leader>>> {
        let election = self.0.clone();
        call(env, cancel, async move { election.leader().await }, leader)
    }

    #[napi]
    pub fn observe<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, LeaderStream>> {
        let election = self.0.clone();
        call(env, cancel, async move { election.observe().await }, LeaderStream)
    }
}
