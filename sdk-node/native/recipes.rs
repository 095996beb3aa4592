//! Jobs, shards, views, transactional memory, barriers and queues.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{buffer, bytes, call, fail, maybe_millis, signed};
use super::client::Client;
use super::kv::unknown;
use super::packed::pack;
use super::registry::health_check;
use super::session::{AcquireIn, Held};

#[napi(object)]
pub struct JobIn {
    pub time_zone: Option<String>,
    /// `latest`, `all` or `skip`.
    pub missed: String,
    pub repeat: bool,
    pub ttl_ms: Option<f64>,
    pub time_limit_ms: Option<f64>,
    pub grace_ms: Option<f64>,
    pub retries: u32,
    pub retry_delay_ms: Option<f64>,
}

#[napi(object)]
pub struct ReceiveIn {
    pub ttl_ms: Option<f64>,
    pub timeout_ms: Option<f64>,
    pub retry_delay_ms: Option<f64>,
    pub max_attempts: Option<u32>,
    pub time_limit_ms: Option<f64>,
    pub grace_ms: Option<f64>,
}

impl ReceiveIn {
    fn convert(self) -> Result<bridge::ReceiveOptions> {
        Ok(bridge::ReceiveOptions {
            ttl: maybe_millis(self.ttl_ms)?,
            timeout: maybe_millis(self.timeout_ms)?,
            retry_delay: maybe_millis(self.retry_delay_ms)?,
            max_attempts: self.max_attempts,
            time_limit: maybe_millis(self.time_limit_ms)?,
            grace: maybe_millis(self.grace_ms)?,
        })
    }
}

#[napi(object, object_from_js = false)]
pub struct JobRun {
    pub tick_ms: i64,
    pub attempt: u32,
    pub runner: String,
    #[napi(ts_type = "'running' | 'succeeded' | 'failed' | 'interrupted'")]
    pub state: String,
    pub error: Option<String>,
    pub started_ms: i64,
    pub ended_ms: Option<i64>,
    pub skipped: u32,
}

impl From<bridge::JobRun> for JobRun {
    fn from(run: bridge::JobRun) -> Self {
        Self {
            tick_ms: run.tick_ms,
            attempt: run.attempt,
            runner: run.runner,
            state: format!("{:?}", run.state).to_lowercase(),
            error: run.error,
            started_ms: run.started_ms,
            ended_ms: run.ended_ms,
            skipped: run.skipped,
        }
    }
}

#[napi]
impl Client {
    #[napi]
    pub fn job(&self, name: String, schedule: String, options: JobIn) -> Result<Claims> {
        let JobIn { time_zone, missed, repeat, ttl_ms, time_limit_ms, grace_ms, retries, retry_delay_ms } =
            options;
        let missed = match missed.as_str() {
            "latest" => bridge::MissedTicks::Latest,
            "all" => bridge::MissedTicks::All,
            "skip" => bridge::MissedTicks::Skip,
            other => return Err(unknown("policy for missed ticks", other)),
        };
        let options = bridge::JobOptions {
            time_zone,
            missed,
            repeat,
            ttl: maybe_millis(ttl_ms)?,
            time_limit: maybe_millis(time_limit_ms)?,
            grace: maybe_millis(grace_ms)?,
            retries,
            retry_delay: maybe_millis(retry_delay_ms)?,
        };
        Ok(Claims(self.0.job(name, schedule, options).map_err(fail)?))
    }

    #[napi]
    pub fn shards(&self, name: String, partitions: u32, ttl_ms: Option<f64>) -> Result<Claims> {
        Ok(Claims(self.0.shards(name, partitions, maybe_millis(ttl_ms)?).map_err(fail)?))
    }

    #[napi]
    pub fn consumer(&self, name: String, options: ReceiveIn) -> Result<Claims> {
        Ok(Claims(self.0.consumer(name, options.convert()?).map_err(fail)?))
    }

    #[napi]
    pub fn candidate(
        &self,
        name: String,
        options: AcquireIn,
        ping: Function<u32, ()>,
        check: Option<Function<u32, ()>>,
    ) -> Result<Claims> {
        let check = check.as_ref().map(health_check).transpose()?;
        let event_loop = Some(bridge::EventLoop(health_check(&ping)?));
        Ok(Claims(self.0.candidate(name, options.convert()?, check, event_loop).map_err(fail)?))
    }

    #[napi]
    pub fn stm(&self) -> Result<Stm> {
        Ok(Stm(self.0.stm().map_err(fail)?))
    }

    #[napi]
    pub fn last_run<'e>(
        &self,
        env: &'e Env,
        name: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Option<JobRun>>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.last_run(name).await }, |run| run.map(JobRun::from))
    }

    #[napi]
    pub fn view<'e>(
        &self,
        env: &'e Env,
        prefix: Buffer,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, View>> {
        let client = self.0.clone();
        let prefix = bytes(&prefix);
        call(env, cancel, async move { client.view(prefix).await }, View)
    }

    #[napi]
    pub fn increment<'e>(
        &self,
        env: &'e Env,
        key: Buffer,
        by: BigInt,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, BigInt>> {
        let client = self.0.clone();
        let key = bytes(&key);
        let by = signed(&by)?;
        call(env, cancel, async move { client.increment(key, by).await }, BigInt::from)
    }

    #[napi]
    pub fn hold_barrier<'e>(
        &self,
        env: &'e Env,
        name: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, bool>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.hold_barrier(name).await }, |changed| changed)
    }

    #[napi]
    pub fn release_barrier<'e>(
        &self,
        env: &'e Env,
        name: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, bool>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.release_barrier(name).await }, |changed| changed)
    }

    #[napi]
    pub fn wait_barrier<'e>(
        &self,
        env: &'e Env,
        name: String,
        timeout: Option<f64>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        let client = self.0.clone();
        let timeout = maybe_millis(timeout)?;
        call(env, cancel, async move { client.wait_barrier(name, timeout).await }, |()| ())
    }

    #[napi]
    pub fn enter_barrier<'e>(
        &self,
        env: &'e Env,
        name: String,
        count: u32,
        options: AcquireIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let client = self.0.clone();
        let options = options.convert()?;
        call(
            env,
            cancel,
            async move { client.enter_barrier(name, count, options).await },
            Held::with_own_session,
        )
    }

    #[napi]
    pub fn enqueue<'e>(
        &self,
        env: &'e Env,
        name: String,
        value: Buffer,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, String>> {
        let client = self.0.clone();
        let value = bytes(&value);
        call(env, cancel, async move { client.enqueue(name, value).await }, |id| id)
    }

    #[napi]
    pub fn receive<'e>(
        &self,
        env: &'e Env,
        name: String,
        options: ReceiveIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Held>> {
        let client = self.0.clone();
        let options = options.convert()?;
        call(env, cancel, async move { client.receive(name, options).await }, Held::with_own_session)
    }
}

#[napi]
pub struct Claims(bridge::Claims);

/// A worker thread that ends runs no `finally` block, but must leave its jobs and groups.
impl Drop for Claims {
    fn drop(&mut self) {
        drop(self.0.leave());
    }
}

#[napi]
impl Claims {
    #[napi]
    pub fn claim<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Held>> {
        let claims = self.0.clone();
        call(env, cancel, async move { claims.claim().await }, Held::with_own_session)
    }

    #[napi]
    pub fn drain<'e>(&self, env: &'e Env) -> Result<PromiseRaw<'e, ()>> {
        let claims = self.0.clone();
        call(env, None, async move { claims.drain().await }, |()| ())
    }

    #[napi]
    pub fn leave<'e>(&self, env: &'e Env) -> Result<PromiseRaw<'e, ()>> {
        call(env, None, self.0.leave(), |()| ())
    }
}

#[napi(object, object_from_js = false)]
pub struct ViewSnapshot {
    pub revision: BigInt,
    pub stale: bool,
    pub kvs: Vec<Buffer>,
}

#[napi]
pub struct View(bridge::View);

#[napi]
impl View {
    #[napi]
    pub fn get(&self, key: Buffer) -> Result<Vec<Buffer>> {
        Ok(pack(self.0.get(bytes(&key)).map_err(fail)?))
    }

    #[napi]
    pub fn snapshot(&self) -> Result<ViewSnapshot> {
        let snapshot = self.0.snapshot().map_err(fail)?;
        Ok(ViewSnapshot {
            revision: snapshot.revision.into(),
            stale: snapshot.stale,
            kvs: pack(snapshot.kvs),
        })
    }

    #[napi]
    pub fn wait_for<'e>(
        &self,
        env: &'e Env,
        revision: BigInt,
        timeout_ms: Option<f64>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        let view = self.0.clone();
        let revision = signed(&revision)?;
        let timeout = maybe_millis(timeout_ms)?;
        call(env, cancel, async move { view.wait_for(revision, timeout).await }, |()| ())
    }

    #[napi]
    pub fn stop(&self) {
        self.0.stop();
    }
}

#[napi]
pub struct Stm(bridge::Stm);

#[napi]
impl Stm {
    #[napi]
    pub fn get<'e>(
        &self,
        env: &'e Env,
        key: Buffer,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Option<Buffer>>> {
        let stm = self.0.clone();
        let key = bytes(&key);
        call(env, cancel, async move { stm.get(key).await }, |value| value.as_ref().map(buffer))
    }

    #[napi]
    pub fn put(&self, key: Buffer, value: Buffer) -> Result<()> {
        self.0.put(bytes(&key), bytes(&value)).map_err(fail)
    }

    #[napi]
    pub fn delete(&self, key: Buffer) -> Result<()> {
        self.0.delete(bytes(&key)).map_err(fail)
    }

    #[napi]
    pub fn commit<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, bool>> {
        let stm = self.0.clone();
        call(env, cancel, async move { stm.commit().await }, |committed| committed)
    }
}
