//! Service registry with load balancing in the client.
//!
//! # Guarantees
//! - An instance stays registered for as long as its process keeps the [`Registration`]. After a lost session, a
//!   restart of the store or a network partition, it is registered again automatically.
//! - If a process dies, its instances disappear after [about a second](crate::BindLeases). An instance that
//!   [drains](Registration::drain) before shutting down causes no failed calls.
//! - The workers of one server are one instance, which stays registered while any of them lives.
//! - Subscribers receive all changes in order. After a gap in the watch, they receive the net changes they missed.
//! - While the store is unavailable, clients keep using the last known instances. With a
//!   [cache directory](Registry::cache_dir), so do those that start then.
//! - If all instances of a service lose the store and expire, subscriptions and balancers keep them for five minutes.
//!
//! # Limits
//! A registered instance might be dead: after its machine fails, or behind a proxy, it stays registered until
//! the TTL expires. Report the results of calls with [`Pick::done`], so that a balancer leaves failing instances out.
//!
//! # Keys
//! An instance has the key `services/<namespace>/<service>/<id>`. etcd's naming package and its gRPC resolvers read and
//! write the same value format.

mod address;
mod advertise;
mod balance;
mod cache;
mod cache_writer;
mod cached_view;
mod callees;
mod drain_note;
mod earlier_leases;
mod endings;
mod expiry;
mod fields;
mod filter;
pub(crate) mod group;
mod hash_ring;
pub(super) mod health;
pub(crate) mod host_maintenance;
mod host_rule;
pub(crate) mod http_call;
mod instance;
pub(crate) mod layout;
mod limits;
mod neighbours;
mod plan;
mod pool;
pub(crate) mod reason;
pub(crate) mod record;
mod record_watches;
mod record_writer;
pub(crate) mod registration;
mod registration_task;
mod rotation;
pub(crate) mod service_view;
pub(crate) mod spellings;
mod subscribe;
pub(crate) mod summary;
pub(crate) mod variables;
pub(crate) mod worker;

pub use balance::{Outcome, Policy};
pub use filter::Filter;
pub(crate) use group::RegistrationGroup;
pub use instance::{CheckStatus, Health, Instance};
pub use reason::HealthReport;
pub use registration::{OnConflict, RegisterBuilder, Registration, RegistrationEvent, RegistrationEvents};
pub use subscribe::{Balancer, Pick, ServiceEvent, Subscription};

use std::path::PathBuf;
use std::time::Duration;

use self::cached_view::{CacheOptions, CachedView};
use self::drain_note::DrainNote;
use self::layout::Layout;
use self::reason::HealthSetter;
use self::record::Record;
use self::service_view::ServiceView;
use self::summary::Detail;
use crate::client::Client;
use crate::clock::now_ms;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Put, Txn};

/// Most attempts to write a record that other clients change at the same time.
const WRITE_ATTEMPTS_MAX: usize = 16;

/// The service registry of a namespace.
#[derive(Clone, Debug)]
pub struct Registry {
    client: Client,
    layout: Layout,
    zone: String,
    filters: Vec<Filter>,
    cache: CacheOptions,
}

/// The registry namespace of applications that name none.
pub const DEFAULT_NAMESPACE: &str = "default";

impl Client {
    /// Returns the service registry of the [default namespace](DEFAULT_NAMESPACE), which is all that most applications
    /// need.
    pub fn default_registry(&self) -> Registry {
        self.registry(DEFAULT_NAMESPACE)
    }

    /// Returns the service registry of this namespace, whose name must not be empty or contain a slash.
    ///
    /// The namespaces `go-zero:`, `kratos-grpc:` and `kratos-http:` contain the instances that those frameworks have
    /// registered, and are read-only. A key prefix may follow the colon, such as `kratos-grpc:/shop`.
    pub fn registry(&self, namespace: impl Into<String>) -> Registry {
        Registry {
            client: self.clone(),
            layout: Layout::of(&namespace.into()),
            zone: String::new(),
            filters: Vec::new(),
            cache: CacheOptions::default(),
        }
    }
}

/// Returns `text` if it can be one segment of a key. `what` names it in the error.
fn segment<'a>(what: &str, text: &'a str) -> Result<&'a str> {
    if text.is_empty() || text.contains('/') {
        return Err(Error::invalid(format!("{what} must not be empty or contain a slash {what}={text:?}")));
    }
    Ok(text)
}

impl Registry {
    /// Sets the zone of this process. Balancers prefer instances of the same zone.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Restricts `resolve`, `subscribe` and `balancer` to the instances that pass this filter and all earlier ones.
    pub fn matching(mut self, filter: Filter) -> Self {
        self.filters.push(filter);
        self
    }

    /// Makes subscriptions and balancers save their instances in this directory, and start from there if the store
    /// doesn't answer within the request timeout. Configurations and other applications may share the directory.
    ///
    /// To start during an outage, also create the client with [`connect_lazy`](crate::ClientBuilder::connect_lazy).
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.cache.dir = Some(dir.into());
        self
    }

    /// Sets for how long cached instances are used after they were last known to be current: from 3 seconds to 30 days,
    /// and one hour by default.
    pub fn cache_max_age(mut self, max_age: Duration) -> Self {
        self.cache.max_age = Some(max_age);
        self
    }

    fn accepts(&self, instance: &Instance) -> bool {
        self.filters.iter().all(|filter| filter.accepts(instance))
    }

    /// Returns the prefix of a service's records. Fails if a name is invalid, or the namespace is read-only.
    fn writable_prefix(&self, service: &str) -> Result<String> {
        Ok(format!("{}{}/", self.layout.writable_prefix()?, segment("service", service)?))
    }

    /// Prepares the registration of an instance. Nothing is sent before [`RegisterBuilder::open`].
    pub fn register(&self, instance: Instance) -> RegisterBuilder {
        RegisterBuilder::new(self.clone(), instance)
    }

    /// Returns an empty group of registrations, which share one lease with this TTL. Sends no request.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn group(&self, ttl: Duration) -> Result<RegistrationGroup> {
        RegistrationGroup::start(self, ttl)
    }

    /// Returns the sorted names of the services that have an instance.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn services(&self) -> Result<Vec<String>> {
        let summaries = self.summarize(Detail::Names).await?;
        Ok(summaries.into_iter().map(|summary| summary.name).collect())
    }

    /// Returns the registered instances of a service.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn resolve(&self, service: &str) -> Result<Vec<Instance>> {
        let all = self.layout.get(&self.client, Some(service)).await?;
        Ok(all.into_iter().filter(|instance| self.accepts(instance)).collect())
    }

    /// Sets the health of an instance, whichever process registered it.
    ///
    /// An operator takes an instance out of load balancing with [`Health::Draining`] or [`Health::Maintenance`], and
    /// puts it back with [`Health::Up`]. Until then, neither the instance's workers nor their health checks override the
    /// status, and a drain or maintenance outlasts a restart of up to five minutes. After [`Health::Up`], the
    /// instance has the health that it reports itself.
    ///
    /// # Errors
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument): the namespace is read-only.
    /// - [`NotFound`](crate::ErrorKind::NotFound): the instance is not registered.
    /// - [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition): the record is invalid, its format has no
    ///   health field, or it cannot be healthy because it has lost its lease.
    /// - [`Conflict`](crate::ErrorKind::Conflict): all 16 attempts raced with another writer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn set_health(&self, service: &str, id: &str, health: Health) -> Result<()> {
        let key = format!("{}{}", self.writable_prefix(service)?, segment("id", id)?);
        let note = DrainNote::of(&self.client, &key);
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let response = self.client.get(Get::new(&key)).await?;
            let mut revision = response.header.revision;

            let has_note = match response.first() {
                Some(kv) => {
                    if let Some(value) = self.with_status(kv, health)? {
                        let same = Compare::mod_revision(&key, Is::Equal, kv.mod_revision);
                        let txn = Txn::new().when(same).and_then(Put::new(&key, value).keep_lease());
                        let written = self.client.commit_idempotent(txn).await?;
                        if !written.succeeded {
                            continue;
                        }
                        revision = written.header.revision;
                    }
                    Record::read(kv).is_some()
                        || (kv.lease != 0 && group::reported_health(&kv.value).is_some())
                }
                // A drain can also be ended while the instance restarts.
                None if health == Health::Up && note.read().await?.is_some() => true,
                None => {
                    let text = format!("instance not found service={service:?} id={id:?}");
                    return Err(Error::new(ErrorKind::NotFound, text));
                }
            };

            // The instance maintains its note too, but it may be hung and about to be killed.
            if !has_note || note.update(health.is_paused().then_some(health), revision).await? {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Conflict, format!("record changed during every attempt key={key:?}")))
    }

    /// Sets the weight of an instance, whichever process registered it. It lasts until the instance restarts.
    ///
    /// # Errors
    /// As for [`Self::set_health`]. It's a failed precondition if an agent or a link maintains the record.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn set_weight(&self, service: &str, id: &str, weight: u32) -> Result<()> {
        let key = format!("{}{}", self.writable_prefix(service)?, segment("id", id)?);
        let refusal = |kind, text: &str| Error::new(kind, format!("{text} service={service:?} id={id:?}"));
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let response = self.client.get(Get::new(&key)).await?;
            let kv = response.first().ok_or_else(|| refusal(ErrorKind::NotFound, "instance not found"))?;
            if group::reported_health(&kv.value).is_some() {
                let text = "an agent or a link registers this instance, change the weight in its definition";
                return Err(refusal(ErrorKind::FailedPrecondition, text));
            }

            let edited =
                Instance::edit(&kv.value, |fields| drop(fields.insert("weight".into(), weight.into())));
            let value = edited.filter(|_| self.layout.read(kv).is_some()).ok_or_else(|| {
                refusal(
                    ErrorKind::FailedPrecondition,
                    "the record has no room for a weight, register it again",
                )
            })?;
            let same = Compare::mod_revision(&key, Is::Equal, kv.mod_revision);
            let txn = Txn::new().when(same).and_then(Put::new(&key, value).keep_lease());
            if self.client.commit_idempotent(txn).await?.succeeded {
                return Ok(());
            }
        }
        Err(refusal(ErrorKind::Conflict, "record changed during every attempt"))
    }

    /// Returns a stored value with an operator's status, or `None` if it has that already.
    fn with_status(&self, kv: &KeyValue, health: Health) -> Result<Option<Vec<u8>>> {
        if let Some(stored) = Record::read(kv).filter(|_| kv.lease != 0) {
            let mut record = stored.clone();
            record.set_by_operator(health, now_ms());
            return Ok((record != stored).then(|| record.encode()));
        }

        // After a drain, a record of a group returns to the health that the group has reported.
        let (health, setter) = match group::reported_health(&kv.value) {
            Some(reported) if health == Health::Up && reported.is_paused() => {
                (reported, HealthSetter::Operator)
            }
            Some(reported) if health == Health::Up => (reported, HealthSetter::Check),
            _ => (health, HealthSetter::Operator),
        };
        let report = HealthReport::from(health).set_by(setter);
        let value = Instance::with_health(&kv.value, &report, now_ms()).unwrap_or_default();

        // Decode the edited record as a subscriber would, to check that the edit has the requested effect.
        let has_health = |kv: &KeyValue| self.layout.read(kv).is_some_and(|read| read.health == health);
        if !has_health(&KeyValue { value: value.clone().into(), ..kv.clone() }) {
            let text = "health not supported by the record, which is invalid or has lost its lease; register the \
                        instance again";
            return Err(Error::new(ErrorKind::FailedPrecondition, format!("{text} key={:?}", kv.key_text())));
        }
        Ok((!has_health(kv)).then_some(value))
    }

    /// Follows the instances of a service.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn subscribe(&self, service: &str) -> Result<Subscription> {
        self.subscribe_where(service, |_| true).await
    }

    /// Like [`Self::subscribe`], but never with expired instances.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn subscribe_registered(&self, service: &str) -> Result<Subscription> {
        let view = ServiceView::without_expired(&self.client, &self.layout, Some(service)).await?;
        let registry = self.clone();
        Ok(Subscription::new(view.into(), self.layout.clone(), move |instance| registry.accepts(instance)))
    }

    /// Follows the instances of all services of the namespace.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn subscribe_all(&self) -> Result<Subscription> {
        let view = CachedView::open(&self.client, &self.layout, None, &self.cache).await?;
        let registry = self.clone();
        Ok(Subscription::new(view, self.layout.clone(), move |instance| registry.accepts(instance)))
    }

    /// Watches a service, reporting only the instances that match `filter`.
    ///
    /// An instance that stops matching the filter is reported as removed; one that starts to match is reported as
    /// added.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn subscribe_where(
        &self,
        service: &str,
        filter: impl Fn(&Instance) -> bool + Send + Sync + 'static,
    ) -> Result<Subscription> {
        let view = CachedView::open(&self.client, &self.layout, Some(service), &self.cache).await?;
        callees::note(&self.client, self.layout.namespace(), service)?;
        let registry = self.clone();
        let filter = move |instance: &Instance| registry.accepts(instance) && filter(instance);
        Ok(Subscription::new(view, self.layout.clone(), filter))
    }

    /// Returns a balancer, which picks instances of a service for calls.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn balancer(&self, service: &str, policy: Policy) -> Result<Balancer> {
        let subscription = self.subscribe(service).await?;
        let connections = self.client.connections()?;
        Ok(Balancer::start(
            subscription,
            service,
            policy,
            self.zone.clone(),
            self.client.environment_field(),
            &connections.handle,
        ))
    }
}
