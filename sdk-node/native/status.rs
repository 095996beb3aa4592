//! Releases and readers of configurations, held locks, versions of keys, and the activity of members.

use std::collections::BTreeMap;

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{buffer, bytes, call, each, millis, signed};
use super::client::Client;
use super::config::Config;
use super::session::Contender;

#[napi(object, object_from_js = false)]
pub struct Release {
    pub number: i64,
    #[napi(ts_type = "'publish' | 'rollback' | 'rollout' | 'promote' | 'abort' | 'schema' | 'outside'")]
    pub kind: String,
    pub target: String,
    pub time_ms: Option<i64>,
    pub author: String,
    pub stated_author: String,
    pub message: String,
    pub paths: Vec<String>,
    pub revision: BigInt,
    #[napi(ts_type = "'pending' | 'stable' | 'failed'")]
    pub state: String,
    pub rejected_by: String,
    pub reason: String,
}

impl From<bridge::Release> for Release {
    fn from(one: bridge::Release) -> Self {
        Self {
            number: one.number,
            kind: format!("{:?}", one.kind).to_lowercase(),
            target: one.target,
            time_ms: one.time_ms,
            author: one.author,
            stated_author: one.stated_author,
            message: one.message,
            paths: one.paths,
            revision: one.revision.into(),
            state: format!("{:?}", one.state).to_lowercase(),
            rejected_by: one.rejected_by,
            reason: one.reason,
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct ItemChange {
    pub path: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

impl From<bridge::ItemChange> for ItemChange {
    fn from(one: bridge::ItemChange) -> Self {
        Self { path: one.path, before: one.before, after: one.after }
    }
}

#[napi(object, object_from_js = false)]
pub struct ReaderStatus {
    pub id: String,
    pub user: String,
    pub process: String,
    pub labels: BTreeMap<String, String>,
    pub release: i64,
    #[napi(ts_type = "'current' | 'lagging' | 'rejected' | 'gone'")]
    pub state: String,
    pub reason: String,
}

impl From<bridge::ReaderStatus> for ReaderStatus {
    fn from(one: bridge::ReaderStatus) -> Self {
        Self {
            id: one.id,
            user: one.user,
            process: one.process,
            labels: one.labels,
            release: one.release,
            state: format!("{:?}", one.state).to_lowercase(),
            reason: one.reason,
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct KeyVersion {
    pub revision: BigInt,
    pub value: Option<Buffer>,
    pub lease: BigInt,
    pub time_ms: Option<i64>,
    pub user: String,
    pub address: String,
}

impl From<bridge::KeyVersion> for KeyVersion {
    fn from(one: bridge::KeyVersion) -> Self {
        Self {
            revision: one.revision.into(),
            value: one.value.as_ref().map(buffer),
            lease: one.lease.into(),
            time_ms: one.time_ms,
            user: one.user,
            address: one.address,
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct LockStatus {
    pub name: String,
    pub holder: Contender,
    pub since_ms: Option<i64>,
    pub waiters: Vec<Contender>,
    pub kind: String,
}

impl From<bridge::LockStatus> for LockStatus {
    fn from(one: bridge::LockStatus) -> Self {
        Self {
            name: one.name,
            holder: one.holder.into(),
            since_ms: one.since_ms,
            waiters: each(one.waiters),
            kind: one.kind,
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct ClientActivity {
    pub address: String,
    pub user: String,
    pub calls: i64,
    pub received_bytes: i64,
    pub sent_bytes: i64,
    pub connections: i64,
    pub watches: i64,
}

impl From<bridge::ClientActivity> for ClientActivity {
    fn from(one: bridge::ClientActivity) -> Self {
        Self {
            address: one.address,
            user: one.user,
            calls: one.calls,
            received_bytes: one.received_bytes,
            sent_bytes: one.sent_bytes,
            connections: one.connections,
            watches: one.watches,
        }
    }
}

#[napi(object, object_from_js = false)]
pub struct PrefixActivity {
    pub prefix: String,
    pub reads: i64,
    pub writes: i64,
    pub written_bytes: i64,
}

impl From<bridge::PrefixActivity> for PrefixActivity {
    fn from(one: bridge::PrefixActivity) -> Self {
        Self { prefix: one.prefix, reads: one.reads, writes: one.writes, written_bytes: one.written_bytes }
    }
}

#[napi(object, object_from_js = false)]
pub struct Activity {
    pub clients: Vec<ClientActivity>,
    pub prefixes: Vec<PrefixActivity>,
}

impl From<bridge::Activity> for Activity {
    fn from(one: bridge::Activity) -> Self {
        Self { clients: each(one.clients), prefixes: each(one.prefixes) }
    }
}

#[napi]
impl Config {
    #[napi]
    pub fn history<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Vec<Release>>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.history().await }, each)
    }

    #[napi]
    pub fn diff<'e>(
        &self,
        env: &'e Env,
        before: Option<i64>,
        after: Option<i64>,
        show_secrets: bool,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<ItemChange>>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.diff(before, after, show_secrets).await }, each)
    }

    #[napi]
    pub fn rollback<'e>(
        &self,
        env: &'e Env,
        to: Option<i64>,
        message: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Release>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.rollback(to, message).await }, Into::into)
    }

    #[napi]
    pub fn promote<'e>(
        &self,
        env: &'e Env,
        message: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Release>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.promote(message).await }, Into::into)
    }

    #[napi]
    pub fn abort<'e>(
        &self,
        env: &'e Env,
        message: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Release>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.abort(message).await }, Into::into)
    }

    #[napi]
    pub fn set_schema<'e>(
        &self,
        env: &'e Env,
        schema: Option<String>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ()>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.set_schema(schema).await }, Into::into)
    }

    #[napi]
    pub fn schema<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Option<String>>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.schema().await }, Into::into)
    }

    #[napi]
    pub fn readers<'e>(
        &self,
        env: &'e Env,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<ReaderStatus>>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.readers().await }, each)
    }

    #[napi]
    pub fn wait_for_readers<'e>(
        &self,
        env: &'e Env,
        revision: BigInt,
        timeout: Option<f64>,
        rollback_on_reject: bool,
        min_readers: i64,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<ReaderStatus>>> {
        let revision = signed(&revision)?;
        let timeout = timeout.map(millis).transpose()?;
        let config = self.0.clone();
        call(
            env,
            cancel,
            async move { config.wait_for_readers(revision, timeout, rollback_on_reject, min_readers).await },
            each,
        )
    }
}

#[napi]
impl Client {
    #[napi]
    pub fn configs<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Vec<String>>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.configs().await }, each)
    }

    #[napi]
    pub fn locks<'e>(
        &self,
        env: &'e Env,
        prefix: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<LockStatus>>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.locks(prefix).await }, each)
    }

    #[napi]
    pub fn history<'e>(
        &self,
        env: &'e Env,
        key: Buffer,
        limit: u32,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<KeyVersion>>> {
        let key = bytes(&key);
        let client = self.0.clone();
        call(env, cancel, async move { client.history(key, limit).await }, each)
    }

    #[napi]
    pub fn top<'e>(
        &self,
        env: &'e Env,
        endpoint: String,
        duration: f64,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Activity>> {
        let duration = millis(duration)?;
        let client = self.0.clone();
        call(env, cancel, async move { client.top(endpoint, duration).await }, Into::into)
    }
}
