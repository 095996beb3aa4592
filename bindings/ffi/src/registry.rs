//! The service registry.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use folkmoot_bridge::{self as bridge, BridgeError, Bytes, Health, HealthReport, Instance};
use parking_lot::RwLock;

use crate::completions::{Callback, start_call};
use crate::error::Result;
use crate::reply::Reply;
use crate::stream::NativeStream;

/// Returns an instance of a service at `host:port`, with the default values.
#[uniffi::export]
pub fn new_instance(service: String, address: String) -> Instance {
    Instance::new(service, address)
}

/// Receives the result of one health check.
#[derive(uniffi::Object)]
pub struct Probe(mpsc::Sender<HealthReport>);

#[uniffi::export]
impl Probe {
    pub fn answer(&self, health: Health, reason: String) {
        // The receiver is gone after the first answer.
        let _ = self.0.send(health.because(reason));
    }
}

impl bridge::HealthCheck for Callback {
    fn check(&self, probe: bridge::Probe) {
        let (sender, receiver) = mpsc::channel();
        self.invoke(Reply::CheckHealth { value: Arc::new(Probe(sender)) });
        // Block until the SDK answers. `folkmoot-bridge` starts no further check meanwhile, so a check that hangs ties
        // up only one SDK thread.
        if let Ok(report) = receiver.recv() {
            probe.answer(report);
        }
    }
}

#[derive(uniffi::Object)]
pub struct NativeRegistry(pub(crate) bridge::Registry);

#[uniffi::export]
impl NativeRegistry {
    /// `check` is the id of a callback, which receives `Reply::CheckHealth`.
    pub fn register(
        &self,
        call: i64,
        instance: Instance,
        options: bridge::RegisterOptions,
        check: Option<i64>,
    ) {
        let check = check.map(|id| Arc::new(Callback(id)) as _);
        start_call!(call, self.0 => register(instance, options, check));
    }

    pub fn matching(&self, filter: bridge::Filter) -> Self {
        Self(self.0.matching(filter))
    }

    pub fn cached(&self, dir: Option<String>, max_age: Option<Duration>) -> Self {
        Self(self.0.cached(dir, max_age))
    }

    pub fn resolve(&self, call: i64, service: String) {
        start_call!(call, self.0 => resolve(service));
    }

    pub fn subscribe(&self, call: i64, service: String) {
        start_call!(call, self.0 => subscribe(service));
    }

    pub fn services(&self, call: i64) {
        start_call!(call, self.0 => services());
    }

    pub fn subscribe_all(&self, call: i64) {
        start_call!(call, self.0 => subscribe_all());
    }

    pub fn balancer(&self, call: i64, service: String, policy: bridge::Policy) {
        start_call!(call, self.0 => balancer(service, policy));
    }
}

#[derive(uniffi::Object)]
pub struct NativeRegistration(pub(crate) bridge::Registration);

impl From<bridge::Registration> for NativeRegistration {
    fn from(handle: bridge::Registration) -> Self {
        Self(handle)
    }
}

#[uniffi::export]
impl NativeRegistration {
    pub fn id(&self) -> Result<String> {
        Ok(self.0.id()?)
    }

    pub fn set_health(&self, health: Health, reason: String) -> Result<()> {
        Ok(self.0.set_health(health.because(reason))?)
    }

    pub fn events(&self) -> Result<NativeStream> {
        Ok(self.0.events()?.into())
    }

    pub fn drain(&self, call: i64, grace: Duration) {
        start_call!(call, self.0 => drain(grace));
    }

    pub fn deregister(&self, call: i64) {
        start_call!(call, self.0 => deregister(), Detached);
    }

    pub fn fail(&self, call: i64, reason: String) {
        start_call!(call, self.0 => fail(reason), Detached);
    }
}

#[derive(uniffi::Object)]
pub struct NativeBalancer(RwLock<Option<bridge::Balancer>>);

impl From<bridge::Balancer> for NativeBalancer {
    fn from(balancer: bridge::Balancer) -> Self {
        Self(RwLock::new(Some(balancer)))
    }
}

impl NativeBalancer {
    fn get(&self) -> Result<bridge::Balancer, BridgeError> {
        self.0.read().clone().ok_or_else(|| BridgeError::closed("the balancer"))
    }
}

#[uniffi::export]
impl NativeBalancer {
    pub fn pick(&self, key: Option<Bytes>) -> Result<NativePick> {
        Ok(NativePick(self.get()?.pick(key)?))
    }

    pub fn instances(&self) -> Result<Vec<Instance>> {
        Ok(self.get()?.instances()?)
    }

    /// Ends the subscription of the balancer. Later calls fail with `CLOSED`.
    pub fn stop(&self) {
        *self.0.write() = None;
    }
}

#[derive(uniffi::Object)]
pub struct NativePick(bridge::Pick);

#[uniffi::export]
impl NativePick {
    pub fn instance(&self) -> Result<Instance> {
        Ok(self.0.instance()?)
    }

    pub fn finish(&self, success: bool, latency: Option<Duration>) -> Result<()> {
        Ok(self.0.finish(success, latency)?)
    }
}
