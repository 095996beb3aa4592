//! The service registry.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;

use super::call::{Table, Weak, bytes, call, fail, maybe_millis, millis, weak};
use super::client::Client;
use super::stream::stream;

fn health_name(health: bridge::Health) -> &'static str {
    match health {
        bridge::Health::Starting => "starting",
        bridge::Health::Up => "up",
        bridge::Health::Degraded => "degraded",
        bridge::Health::Draining => "draining",
        bridge::Health::Down => "down",
        bridge::Health::Maintenance => "maintenance",
    }
}

fn health_named(name: &str) -> Result<bridge::Health> {
    Ok(match name {
        "starting" => bridge::Health::Starting,
        "up" => bridge::Health::Up,
        "degraded" => bridge::Health::Degraded,
        "draining" => bridge::Health::Draining,
        "down" => bridge::Health::Down,
        "maintenance" => bridge::Health::Maintenance,
        other => return Err(Error::new(Status::InvalidArg, format!("unknown health value={other:?}"))),
    })
}

#[napi(object)]
pub struct Instance {
    pub id: String,
    pub service: String,
    pub namespace: String,
    pub host: String,
    pub port: u16,
    pub ports: HashMap<String, u16>,
    pub weight: u32,
    pub health: String,
    pub version: String,
    pub zone: String,
    pub attrs: HashMap<String, String>,
    pub tags: Vec<String>,
    pub incarnation: String,
    /// In seconds.
    pub ttl: f64,
    pub addr: String,
    pub reason: String,
    pub since_ms: f64,
}

impl From<bridge::Instance> for Instance {
    fn from(one: bridge::Instance) -> Self {
        Self {
            addr: one.addr(),
            id: one.id,
            service: one.service,
            namespace: one.namespace,
            host: one.host,
            port: one.port,
            ports: one.ports.into_iter().collect(),
            weight: one.weight,
            health: health_name(one.health).to_owned(),
            version: one.version,
            zone: one.zone,
            attrs: one.attrs.into_iter().collect(),
            tags: one.tags,
            incarnation: one.incarnation,
            ttl: one.ttl as f64,
            reason: one.reason,
            since_ms: one.since_ms as f64,
        }
    }
}

fn instances(found: Vec<bridge::Instance>) -> Vec<Instance> {
    found.into_iter().map(Into::into).collect()
}

#[napi(object)]
pub struct RegisterIn {
    pub service: String,
    pub id: String,
    pub host: String,
    pub port: u16,
    pub ports: HashMap<String, u16>,
    pub weight: u32,
    pub health: String,
    pub version: String,
    pub zone: String,
    pub attrs: HashMap<String, String>,
    pub tags: Vec<String>,
    pub ttl_ms: Option<f64>,
    /// `fail`, `takeover` or `suffix`.
    pub conflict: String,
}

#[napi(object, object_from_js = false)]
pub struct ServiceEvent {
    /// `snapshot`, `delta`, `stale` or `fresh`.
    pub kind: &'static str,
    pub instances: Vec<Instance>,
    pub added: Vec<Instance>,
    pub updated: Vec<Instance>,
    pub removed: Vec<Instance>,
    pub revision: BigInt,
    pub resync: bool,
}

impl From<bridge::ServiceEvent> for ServiceEvent {
    fn from(event: bridge::ServiceEvent) -> Self {
        let mut out = Self {
            kind: "stale",
            instances: vec![],
            added: vec![],
            updated: vec![],
            removed: vec![],
            revision: 0i64.into(),
            resync: false,
        };
        match event {
            bridge::ServiceEvent::Snapshot { instances: found, revision } => {
                out.kind = "snapshot";
                out.instances = instances(found);
                out.revision = revision.into();
            }
            bridge::ServiceEvent::Delta { added, updated, removed, revision, resync } => {
                out.kind = "delta";
                out.added = instances(added);
                out.updated = instances(updated);
                out.removed = instances(removed);
                out.revision = revision.into();
                out.resync = resync;
            }
            bridge::ServiceEvent::Stale => {}
            bridge::ServiceEvent::Fresh => out.kind = "fresh",
        }
        out
    }
}

stream!(ServiceStream(ServiceStream) -> ServiceEvent, ServiceEvent::from);

#[napi(object, object_from_js = false)]
pub struct RegistrationEvent {
    /// `reregistered` or `conflict`.
    pub kind: &'static str,
    /// Number of the session, which grows with each new one; 0 in a conflict.
    pub epoch: f64,
}

impl From<bridge::RegistrationEvent> for RegistrationEvent {
    fn from(event: bridge::RegistrationEvent) -> Self {
        match event {
            bridge::RegistrationEvent::Reregistered { epoch } => {
                Self { kind: "reregistered", epoch: epoch as f64 }
            }
            bridge::RegistrationEvent::Conflict => Self { kind: "conflict", epoch: 0.0 },
        }
    }
}

stream!(RegistrationStream(RegistrationStream) -> RegistrationEvent, RegistrationEvent::from);

static PROBES: Table<bridge::Probe> = Table::new();

/// Returns the result of a health check. Only the first result for a request has an effect.
#[napi]
pub fn answer_probe(number: u32, health: String, reason: String) -> Result<()> {
    let health = health_named(&health)?;
    if let Some(probe) = PROBES.take(number) {
        probe.answer(health.because(reason));
    }
    Ok(())
}

struct Check(Weak<u32>);

/// Wraps a function that passes its argument to [`answer_probe`].
pub(crate) fn health_check(function: &Function<u32, ()>) -> Result<Arc<dyn bridge::HealthCheck>> {
    Ok(Arc::new(Check(weak(function)?)))
}

impl std::fmt::Debug for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Check")
    }
}

impl bridge::HealthCheck for Check {
    fn check(&self, probe: bridge::Probe) {
        let number = PROBES.put(probe);
        if self.0.call(number, ThreadsafeFunctionCallMode::NonBlocking) != Status::Ok {
            PROBES.take(number);
        }
    }
}

#[napi]
pub struct Registry(bridge::Registry);

#[napi]
impl Client {
    #[napi]
    pub fn registry(&self, namespace: String, zone: String) -> Registry {
        Registry(self.0.registry(namespace, zone))
    }
}

#[napi]
impl Registry {
    #[napi]
    pub fn register<'e>(
        &self,
        env: &'e Env,
        register: RegisterIn,
        check: Option<Function<u32, ()>>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Registration>> {
        let on_conflict = match register.conflict.as_str() {
            "fail" => bridge::OnConflict::Fail,
            "takeover" => bridge::OnConflict::Takeover,
            "suffix" => bridge::OnConflict::Suffix,
            other => {
                return Err(Error::new(Status::InvalidArg, format!("unknown onConflict value={other:?}")));
            }
        };
        let options = bridge::RegisterOptions { ttl: maybe_millis(register.ttl_ms)?, on_conflict };
        let mut instance = bridge::Instance::new(register.service, "")
            .id(register.id)
            .weight(register.weight)
            .health(health_named(&register.health)?)
            .version(register.version)
            .zone(register.zone);
        (instance.host, instance.port) = (register.host, register.port);
        instance.ports = register.ports.into_iter().collect();
        instance.attrs = register.attrs.into_iter().collect();
        instance.tags = register.tags;
        let check = check.as_ref().map(health_check).transpose()?;
        let registry = self.0.clone();
        call(env, cancel, async move { registry.register(instance, options, check).await }, Registration)
    }

    #[napi]
    pub fn matching(
        &self,
        version: Option<String>,
        zone: Option<String>,
        tags: Vec<String>,
        attrs: HashMap<String, String>,
    ) -> Registry {
        Self(self.0.matching(bridge::Filter { version, zone, tags, attrs: attrs.into_iter().collect() }))
    }

    #[napi]
    pub fn cached(&self, dir: Option<String>, max_age_ms: Option<f64>) -> Result<Registry> {
        Ok(Self(self.0.cached(dir, maybe_millis(max_age_ms)?)))
    }

    #[napi]
    pub fn resolve<'e>(
        &self,
        env: &'e Env,
        service: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Vec<Instance>>> {
        let registry = self.0.clone();
        call(env, cancel, async move { registry.resolve(service).await }, instances)
    }

    #[napi]
    pub fn subscribe<'e>(
        &self,
        env: &'e Env,
        service: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ServiceStream>> {
        let registry = self.0.clone();
        call(env, cancel, async move { registry.subscribe(service).await }, ServiceStream)
    }

    #[napi]
    pub fn services<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Vec<String>>> {
        let registry = self.0.clone();
        call(env, cancel, async move { registry.services().await }, |names| names)
    }

    #[napi]
    pub fn subscribe_all<'e>(
        &self,
        env: &'e Env,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ServiceStream>> {
        let registry = self.0.clone();
        call(env, cancel, async move { registry.subscribe_all().await }, ServiceStream)
    }

    #[napi]
    pub fn balancer<'e>(
        &self,
        env: &'e Env,
        service: String,
        policy: String,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Balancer>> {
        let policy = match policy.as_str() {
            "round-robin" => bridge::Policy::RoundRobin,
            "weighted-random" => bridge::Policy::WeightedRandom,
            "p2c" => bridge::Policy::P2c,
            "ring-hash" => bridge::Policy::RingHash,
            other => return Err(Error::new(Status::InvalidArg, format!("unknown policy value={other:?}"))),
        };
        let registry = self.0.clone();
        call(env, cancel, async move { registry.balancer(service, policy).await }, Balancer)
    }
}

#[napi]
pub struct Registration(bridge::Registration);

#[napi]
impl Registration {
    #[napi]
    pub fn id(&self) -> Result<String> {
        self.0.id().map_err(fail)
    }

    #[napi]
    pub fn set_health(&self, health: String, reason: String) -> Result<()> {
        self.0.set_health(health_named(&health)?.because(reason)).map_err(fail)
    }

    #[napi]
    pub fn events(&self) -> Result<RegistrationStream> {
        Ok(RegistrationStream(self.0.events().map_err(fail)?))
    }

    #[napi]
    pub fn drain<'e>(&self, env: &'e Env, grace_ms: f64, cancel: Option<u32>) -> Result<PromiseRaw<'e, ()>> {
        let registration = self.0.clone();
        let grace = millis(grace_ms)?;
        call(env, cancel, async move { registration.drain(grace).await }, |()| ())
    }

    #[napi]
    pub fn deregister<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, ()>> {
        let registration = self.0.clone();
        call(env, cancel, async move { registration.deregister().await }, |()| ())
    }

    #[napi]
    pub fn fail<'e>(&self, env: &'e Env, reason: String, cancel: Option<u32>) -> Result<PromiseRaw<'e, ()>> {
        let registration = self.0.clone();
        call(env, cancel, async move { registration.fail(reason).await }, |()| ())
    }
}

#[napi]
pub struct Balancer(bridge::Balancer);

#[napi]
impl Balancer {
    #[napi]
    pub fn pick(&self, key: Option<Buffer>) -> Result<Pick> {
        Ok(Pick(self.0.pick(key.as_ref().map(bytes)).map_err(fail)?))
    }

    #[napi]
    pub fn instances(&self) -> Result<Vec<Instance>> {
        Ok(instances(self.0.instances().map_err(fail)?))
    }

    #[napi]
    pub fn http_call(
        &self,
        method: String,
        has_idempotency_key: bool,
        hash_key: Option<Buffer>,
        attempts: Option<u32>,
    ) -> Result<HttpCall> {
        let hash_key = hash_key.as_ref().map(bytes).unwrap_or_default();
        let attempts = attempts.and_then(NonZeroU32::new);
        let request = bridge::HttpRequest { method, has_idempotency_key, hash_key, attempts };
        Ok(HttpCall(self.0.http_call(request).map_err(fail)?))
    }
}

#[napi(object, object_from_js = false)]
pub struct HttpTarget {
    pub id: String,
    pub host: String,
    pub port: u16,
}

#[napi(object, object_to_js = false)]
pub struct HttpBody {
    pub has_length: bool,
    pub content_type: String,
    pub pause_ms: f64,
    pub longest_pause_ms: f64,
}

#[napi]
pub struct HttpCall(bridge::HttpCall);

#[napi]
impl HttpCall {
    #[napi]
    pub fn connect_timeout_ms() -> f64 {
        bridge::HTTP_CONNECT_TIMEOUT.as_secs_f64() * 1000.0
    }

    #[napi]
    pub fn target(&self) -> Result<Option<HttpTarget>> {
        let target = self.0.target().map_err(fail)?;
        Ok(target.map(|bridge::HttpTarget { id, host, port }| HttpTarget { id, host, port }))
    }

    #[napi]
    pub fn is_repeatable(&self) -> Result<bool> {
        self.0.is_repeatable().map_err(fail)
    }

    #[napi]
    pub fn failed(&self, failure: String, caller_ms: f64, can_resend: bool) -> Result<bool> {
        self.0.failed(&failure, millis(caller_ms)?, can_resend).map_err(fail)
    }

    #[napi]
    pub fn responded(&self, status: u16) -> Result<bool> {
        self.0.responded(status).map_err(fail)
    }

    #[napi]
    pub fn body_failed(&self, failure: String, caller_ms: f64, body: HttpBody) -> Result<()> {
        let body = bridge::HttpBody {
            has_length: body.has_length,
            content_type: body.content_type,
            pause: millis(body.pause_ms)?,
            longest_pause: millis(body.longest_pause_ms)?,
        };
        self.0.body_failed(&failure, millis(caller_ms)?, &body).map_err(fail)
    }

    #[napi]
    pub fn finish(&self) -> Result<()> {
        self.0.finish().map_err(fail)
    }

    #[napi]
    pub fn describe(&self, service: String, cause: String) -> Result<String> {
        self.0.describe(&service, &cause).map_err(fail)
    }
}

#[napi]
pub struct Pick(bridge::Pick);

#[napi]
impl Pick {
    #[napi]
    pub fn instance(&self) -> Result<Instance> {
        Ok(self.0.instance().map_err(fail)?.into())
    }

    #[napi]
    pub fn finish(&self, success: bool, latency_ms: Option<f64>) -> Result<()> {
        self.0.finish(success, maybe_millis(latency_ms)?).map_err(fail)
    }
}
