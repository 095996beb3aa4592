//! Service registry: instances, subscriptions and load balancing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_client::recipes::registry::{
    self as recipe, HealthReport, Instance, Policy, RegistrationEvent, ServiceEvent,
};
use folkmoot_client::unstable::registry::RegisterOptions;
use futures_util::FutureExt as _;
use parking_lot::Mutex as Lock;
use tokio::sync::watch;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, detached, ffi_call, ffi_future, without_panic};
use crate::health::{HealthCheck, run_check};
use crate::stream::{Cell, Source, stream};

#[derive(Debug)]
pub(crate) struct RegistrationEvents(recipe::RegistrationEvents);

impl Source for RegistrationEvents {
    type Item = RegistrationEvent;
    const QUICK: bool = true;

    async fn pull(&mut self) -> Option<Result<RegistrationEvent>> {
        Some(Ok(self.0.next().await?))
    }
}

stream! {
    /// The events of a registration. Up to 64 events are kept until they are received; further ones are dropped.
    RegistrationStream(RegistrationEvents) -> RegistrationEvent
}

#[derive(Debug)]
pub(crate) struct Services(recipe::Subscription);

impl Source for Services {
    type Item = ServiceEvent;
    // Polling may start a request to the store, so the future must not be polled once and then dropped: that would
    // cancel the request.
    const QUICK: bool = false;

    async fn pull(&mut self) -> Option<Result<ServiceEvent>> {
        Some(self.0.next().await.map_err(Into::into))
    }
}

stream! {
    /// Follows the instances of a service. The first event has all instances.
    ServiceStream(Services) -> ServiceEvent
}

impl ServiceStream {
    fn new(subscription: recipe::Subscription) -> Self {
        Self(Cell::new(Services(subscription)))
    }
}

/// The services of a namespace. It may be used in a forked child.
#[derive(Clone, Debug)]
pub struct Registry {
    client: Client,
    namespace: String,
    zone: String,
    filters: Vec<recipe::Filter>,
    cache_dir: Option<String>,
    cache_max_age: Option<Duration>,
}

impl Client {
    /// Returns the registry of this namespace. `zone` is the zone of this process; empty if it has none.
    pub fn registry(&self, namespace: String, zone: String) -> Registry {
        Registry {
            client: self.clone(),
            namespace,
            zone,
            filters: Vec::new(),
            cache_dir: None,
            cache_max_age: None,
        }
    }
}

impl Registry {
    fn sdk(&self) -> Result<recipe::Registry> {
        let mut registry = self.client.sdk()?.registry(&self.namespace).zone(&self.zone);
        for filter in &self.filters {
            registry = registry.matching(filter.clone());
        }
        if let Some(dir) = &self.cache_dir {
            registry = registry.cache_dir(dir);
        }
        if let Some(max_age) = self.cache_max_age {
            registry = registry.cache_max_age(max_age);
        }
        Ok(registry)
    }

    /// Returns a registry whose subscriptions and balancers have these cache settings. `None` leaves one as it is.
    pub fn cached(&self, dir: Option<String>, max_age: Option<Duration>) -> Self {
        let mut registry = self.clone();
        registry.cache_dir = dir.or(registry.cache_dir);
        registry.cache_max_age = max_age.or(registry.cache_max_age);
        registry
    }

    /// Returns a registry that finds only the instances that also pass this filter.
    pub fn matching(&self, filter: recipe::Filter) -> Self {
        let mut registry = self.clone();
        registry.filters.push(filter);
        registry
    }

    /// Registers an instance, and keeps it registered. If `check` is given, it determines the instance's health.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is deregistered in the background.
    pub async fn register(
        &self,
        instance: Instance,
        options: RegisterOptions,
        check: Option<Arc<dyn HealthCheck>>,
    ) -> Result<Registration, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async {
            let register = registry.register(instance).options(options);
            let registration = match check {
                Some(check) => {
                    let is_checking = Arc::new(AtomicBool::new(false));
                    register.health(move || run_check(check.clone(), is_checking.clone())).await?
                }
                None => register.open().await?,
            };
            self.client.registrations().add(registration.downgrade())?;
            Ok(Registration::new(registration))
        })
        .await
    }

    /// Returns the registered instances of a service.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn resolve(&self, service: String) -> Result<Vec<Instance>, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async { Ok(registry.resolve(&service).await?) }).await
    }

    /// Follows the instances of a service.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn subscribe(&self, service: String) -> Result<ServiceStream, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async { Ok(ServiceStream::new(registry.subscribe(&service).await?)) }).await
    }

    /// Returns the sorted names of the services that have an instance.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn services(&self) -> Result<Vec<String>, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async { Ok(registry.services().await?) }).await
    }

    /// Follows the instances of all services of the namespace.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn subscribe_all(&self) -> Result<ServiceStream, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async { Ok(ServiceStream::new(registry.subscribe_all().await?)) }).await
    }

    /// Returns a balancer, which picks instances of a service for calls.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn balancer(&self, service: String, policy: Policy) -> Result<Balancer, BridgeError> {
        let registry = self.sdk()?;
        ffi_future(async {
            let balancer = registry.balancer(&service, policy).await?;
            Ok(Balancer(Arc::new(OwnedByProcess::new(balancer))))
        })
        .await
    }
}

#[derive(Debug)]
struct Entry {
    id: String,
    registration: Lock<Option<Arc<recipe::Registration>>>,
    events: RegistrationStream,
    /// Set when the deregistration starts, which ends a running [`Registration::drain`].
    over: watch::Sender<bool>,
    is_handed_over: AtomicBool,
}

impl Drop for Entry {
    fn drop(&mut self) {
        // Once the application has received the registration, the garbage collector must not deregister an instance
        // that is still serving. In any other case, dropping the registration ends it.
        if let Some(registration) = self.registration.get_mut().take()
            && *self.is_handed_over.get_mut()
            && registration.ended().now_or_never().is_none()
        {
            tracing::warn!(
                id = self.id,
                "registration was garbage-collected, and stays until its client closes"
            );
            // The task keeps the registration, which would be deregistered if it were dropped.
            tokio::spawn(async move { registration.ended().await });
        }
    }
}

/// A registered instance. Until [`Registration::hand_over`], dropping the last clone deregisters it.
#[derive(Clone, Debug)]
pub struct Registration(Arc<OwnedByProcess<Entry>>);

impl Registration {
    /// As [`Held::hand_over`](crate::Held::hand_over).
    pub fn hand_over(&self) {
        if let Ok(entry) = self.0.get() {
            entry.is_handed_over.store(true, Ordering::Relaxed);
        }
    }

    fn new(mut registration: recipe::Registration) -> Self {
        let events = RegistrationStream(Cell::new(RegistrationEvents(registration.events())));
        let id = registration.id().to_owned();
        let registration = Lock::new(Some(Arc::new(registration)));
        Self(Arc::new(OwnedByProcess::new(Entry {
            id,
            registration,
            events,
            over: watch::Sender::new(false),
            is_handed_over: AtomicBool::new(false),
        })))
    }

    /// Returns the id within the service.
    pub fn id(&self) -> Result<String, BridgeError> {
        Ok(self.0.get()?.id.clone())
    }

    /// Sets the health of the instance.
    pub fn set_health(&self, health: impl Into<HealthReport>) -> Result<(), BridgeError> {
        let entry = self.0.get()?;
        ffi_call(|| match &*entry.registration.lock() {
            Some(registration) => {
                registration.set_health(health);
                Ok(())
            }
            None => Err(BridgeError::closed("the registration")),
        })
    }

    /// Returns the events of the registration. If this is called more than once, each event goes to only one of the
    /// returned streams.
    pub fn events(&self) -> Result<RegistrationStream, BridgeError> {
        Ok(self.0.get()?.events.clone())
    }

    /// Sets the health to [`Draining`](recipe::Health::Draining), and waits for `grace` so that clients stop sending calls. A
    /// deregistration ends the wait.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance stays draining.
    pub async fn drain(&self, grace: Duration) -> Result<(), BridgeError> {
        let entry = self.0.get()?;
        let mut over = entry.over.subscribe();
        let registration = entry.registration.lock().clone();
        let Some(registration) = registration else { return Err(BridgeError::closed("the registration")) };

        ffi_future(async {
            let drained = tokio::select! {
                biased;
                _ = over.wait_for(|over| *over) => Ok(()),
                drained = registration.drain(grace) => drained,
            };
            // Drop the reference now: `deregister` waits until all other references are gone.
            drop(registration);
            Ok(drained?)
        })
        .await
    }

    /// Removes the instance from the registry. Has no effect after the first call.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is removed in the background.
    pub async fn deregister(&self) -> Result<(), BridgeError> {
        self.end(None).await
    }

    /// Marks the instance as down for this reason, and removes it, so that its end counts as a crash. Has no effect
    /// after a deregistration.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is removed in the background.
    pub async fn fail(&self, reason: String) -> Result<(), BridgeError> {
        self.end(Some(reason)).await
    }

    async fn end(&self, failure: Option<String>) -> Result<()> {
        let entry = self.0.get()?;
        entry.over.send_replace(true);
        let Some(mut registration) = entry.registration.lock().take() else { return Ok(()) };

        let leaving = async move {
            let alone = loop {
                match Arc::try_unwrap(registration) {
                    Ok(alone) => break alone,
                    // A running `drain` still has a reference. It was notified and ends soon.
                    Err(shared) => registration = shared,
                }
                tokio::task::yield_now().await;
            };
            match failure {
                Some(reason) => Ok(alone.fail(&reason).await?),
                None => Ok(alone.deregister().await?),
            }
        };
        detached(leaving).await
    }
}

/// Picks instances of a service for calls. While the store is unavailable, it uses the last known instances.
#[derive(Clone, Debug)]
pub struct Balancer(pub(crate) Arc<OwnedByProcess<recipe::Balancer>>);

impl Balancer {
    /// Picks an instance for one call; `key` is used only by [`Policy::RingHash`]. Fails with `NO_INSTANCES` if no
    /// instance is available.
    pub fn pick(&self, key: Option<Bytes>) -> Result<Pick, BridgeError> {
        let balancer = self.0.get()?;
        without_panic(|| {
            let pick = match key {
                Some(key) => balancer.pick_for(key)?,
                None => balancer.pick()?,
            };
            let instance = pick.shared_instance();
            Ok(Pick(Arc::new(Picked { instance, since: Instant::now(), pick: Lock::new(Some(pick)) })))
        })
    }

    /// Returns the last known instances.
    pub fn instances(&self) -> Result<Vec<Instance>, BridgeError> {
        let balancer = self.0.get()?;
        ffi_call(|| Ok(balancer.instances()))
    }
}

#[derive(Debug)]
struct Picked {
    instance: Arc<Instance>,
    since: Instant,
    /// `None` once the result has been reported.
    pick: Lock<Option<recipe::Pick>>,
}

/// An instance picked for one call. Dropping the last clone without [`Pick::finish`] counts as a success.
#[derive(Clone, Debug)]
pub struct Pick(Arc<Picked>);

impl Pick {
    /// Returns the instance.
    pub fn instance(&self) -> Result<Instance, BridgeError> {
        Ok(Instance::clone(&self.0.instance))
    }

    /// Returns the `host:port` of the instance.
    pub fn addr(&self) -> String {
        self.0.instance.addr()
    }

    /// Reports the result of the call. `latency` defaults to the time since the pick. Only the first report
    /// counts.
    pub fn finish(&self, success: bool, latency: Option<Duration>) -> Result<(), BridgeError> {
        let picked = &self.0;
        without_panic(|| {
            // Whoever holds the lock is the first to report. A forked child may have inherited it in that state.
            if let Some(pick) = picked.pick.try_lock().and_then(|mut pick| pick.take()) {
                let outcome = if success { recipe::Outcome::Success } else { recipe::Outcome::Failure };
                pick.done_with(outcome, latency.unwrap_or_else(|| picked.since.elapsed()));
            }
            Ok(())
        })
    }
}
