//! Subscriptions to the instances of a service, and the balancer that uses them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;

use super::balance::{Outcome, Picker, Policy};
use super::cached_view::CachedView;
use super::instance::Instance;
use super::layout::Layout;
use crate::backoff::Backoff;
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::KeyValue;
use crate::metrics::meters::PickMeter;
use crate::outage::RetryLog;
use crate::runtime;
use crate::view::ViewEvent;

/// Event of a [`Subscription`].
#[derive(Clone, Debug, PartialEq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum ServiceEvent {
    /// All instances. This is always the first event.
    Snapshot {
        /// The instances.
        instances: Vec<Instance>,
        /// Revision of the store.
        revision: i64,
    },
    /// Instances were added, updated or removed.
    Delta {
        /// New instances.
        added: Vec<Instance>,
        /// Instances whose record has changed, with the new content. A new reason alone is no change.
        updated: Vec<Instance>,
        /// Removed instances, with their last content.
        removed: Vec<Instance>,
        /// Revision of the store.
        revision: i64,
        /// True if this event holds the net changes across a gap in the watch, with intermediate changes omitted. False
        /// if it holds the changes from a single revision.
        resync: bool,
    },
    /// The connection to the store was lost, or the snapshot is from the cache. The last known instances stay in use.
    Stale,
    /// The connection to the store was restored.
    Fresh,
}

/// Selects the instances to follow.
struct Predicate(Box<dyn Fn(&Instance) -> bool + Send + Sync>);

impl std::fmt::Debug for Predicate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Predicate")
    }
}

/// Follows the instances of a service, or of a whole namespace.
#[derive(Debug)]
pub struct Subscription {
    view: CachedView,
    layout: Layout,
    filter: Predicate,
    known: BTreeMap<Bytes, Box<Instance>>,
    ready: VecDeque<ServiceEvent>,
}

impl Subscription {
    /// Decodes the records of `view`, and queues them as the first event.
    pub(super) fn new(
        view: CachedView,
        layout: Layout,
        filter: impl Fn(&Instance) -> bool + Send + Sync + 'static,
    ) -> Self {
        let mut subscription = Self {
            view,
            layout,
            filter: Predicate(Box::new(filter)),
            known: BTreeMap::new(),
            ready: VecDeque::new(),
        };

        for kv in &subscription.view.values() {
            if let Some(instance) = subscription.read(kv) {
                subscription.known.insert(kv.key.clone(), Box::new(instance));
            }
        }

        let instances = subscription.instances();
        let revision = subscription.view.revision();
        subscription.ready.push_back(ServiceEvent::Snapshot { instances, revision });
        subscription
    }

    /// Decodes the instance stored under a key. Returns `None` if it is invalid or the filter rejects it.
    fn read(&self, kv: &KeyValue) -> Option<Instance> {
        self.layout.read(kv).filter(|instance| (self.filter.0)(instance))
    }

    /// Returns the last known instances.
    pub fn instances(&self) -> Vec<Instance> {
        self.known.values().map(|instance| Instance::clone(instance)).collect()
    }

    /// Returns how many records were skipped: invalid ones, and those beyond the limits in `docs/reference/limits.md`.
    pub fn skipped(&self) -> u64 {
        self.view.live().map_or(0, |view| view.registered().skipped())
    }

    /// Returns whether valid instances may be missing for lack of room.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_partial(&self) -> bool {
        self.view.live().is_some_and(|view| view.registered().is_partial())
    }

    /// Returns the revision of the store that this subscription has reached.
    pub fn revision(&self) -> i64 {
        self.view.revision()
    }

    /// Waits for the next event. The first one is [`ServiceEvent::Snapshot`].
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<ServiceEvent> {
        if let Some(event) = self.ready.pop_front() {
            return Ok(event);
        }

        loop {
            let change = match self.view.next().await? {
                ViewEvent::Change(change) => change,
                ViewEvent::Stale => return Ok(ServiceEvent::Stale),
                ViewEvent::Fresh => return Ok(ServiceEvent::Fresh),
                // A change with the differences follows.
                ViewEvent::Reset => continue,
            };

            let mut added = Vec::new();
            let mut updated = Vec::new();
            let mut removed = Vec::new();
            for kv in &change.put {
                let Some(instance) = self.read(kv) else {
                    // The filter no longer accepts the instance.
                    removed.extend(self.known.remove(&kv.key).map(|old| *old));
                    continue;
                };
                match self.known.insert(kv.key.clone(), Box::new(instance.clone())) {
                    None => added.push(instance),
                    Some(old) if *old != instance && !old.differs_only_in_reason(&instance) => {
                        updated.push(instance);
                    }
                    // The key was put again, but the instance is the same for its callers.
                    Some(_) => {}
                }
            }
            for kv in &change.gone {
                removed.extend(self.known.remove(&kv.key).map(|old| *old));
            }

            if added.is_empty() && updated.is_empty() && removed.is_empty() {
                continue;
            }
            return Ok(ServiceEvent::Delta {
                added,
                updated,
                removed,
                revision: change.revision,
                resync: change.resync,
            });
        }
    }

    /// Returns the events as a stream, which ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<ServiceEvent>> + Send + Unpin + use<> {
        crate::stream::endless(self, |subscription| Box::pin(subscription.next()))
    }
}

#[derive(Debug)]
struct Shared {
    /// Id of the process that created the balancer, used to detect a fork.
    pid: u32,
    service: String,
    environment_field: String,
    engine: Mutex<Picker>,
    revision: AtomicI64,
    /// Ends the error about missing instances, after a start from the cache.
    explanation: Mutex<String>,
    picks: PickMeter,
}

impl Shared {
    /// Returns whether this is a forked child. A child cannot use the balancer: it has no subscription task, and may
    /// have inherited `engine` in a locked state.
    fn is_forked(&self) -> bool {
        self.pid != runtime::pid()
    }
}

/// Picks a service instance for each call. Clones share their latency and failure statistics.
///
/// While the store is unavailable, it uses the last known instances. It cannot be used in a forked child.
#[derive(Clone, Debug)]
pub struct Balancer {
    shared: Arc<Shared>,
    /// Stops the task that follows the service when the last clone is dropped.
    _following: Arc<SubscriptionTask>,
}

#[derive(Debug)]
struct SubscriptionTask {
    shared: Arc<Shared>,
    task: tokio::task::AbortHandle,
}

impl Drop for SubscriptionTask {
    fn drop(&mut self) {
        if !self.shared.is_forked() {
            self.task.abort();
        }
    }
}

/// Passes the changes of a service to the balancer, until the client is closed.
async fn follow(mut subscription: Subscription, shared: Arc<Shared>) {
    let mut backoff = Backoff::default();
    let mut retry_log = RetryLog::default();
    loop {
        let next = subscription.next().await;
        *shared.explanation.lock() = subscription.view.explanation();
        match next {
            Ok(event) => {
                backoff.reset();
                if let ServiceEvent::Delta { added, updated, removed, revision, .. } = event {
                    retry_log.succeeded();
                    shared.engine.lock().update(added.into_iter().chain(updated), &removed);
                    shared.revision.store(revision, Ordering::Relaxed);
                }
            }
            Err(error) if matches!(error.kind(), ErrorKind::Closed | ErrorKind::Forked) => return,
            // The cause may be temporary, such as too many records. Without a retry, the balancer would send calls
            // to dead instances for ever.
            Err(error) => {
                retry_log.failed(&shared.service, "service subscription failed", &error);
                backoff.wait().await;
            }
        }
    }
}

impl Balancer {
    /// Creates a balancer with the current instances of `subscription`, and spawns the task that follows it.
    pub(crate) fn start(
        subscription: Subscription,
        service: &str,
        policy: Policy,
        zone: String,
        environment_field: String,
        handle: &tokio::runtime::Handle,
    ) -> Self {
        let shared = Arc::new(Shared {
            pid: runtime::pid(),
            service: service.to_owned(),
            environment_field,
            engine: Mutex::new(Picker::new(policy, zone)),
            revision: subscription.revision().into(),
            explanation: Mutex::new(subscription.view.explanation()),
            picks: PickMeter::new(service),
        });
        shared.engine.lock().set(subscription.instances());

        let task = handle.spawn(follow(subscription, shared.clone()));
        let following = SubscriptionTask { shared: shared.clone(), task: task.abort_handle() };
        Self { shared, _following: Arc::new(following) }
    }

    /// Picks an instance for one call. Sends no request.
    ///
    /// # Errors
    /// [`NoInstances`](crate::ErrorKind::NoInstances) if there is none; [`Forked`](crate::ErrorKind::Forked) in a
    /// forked child.
    pub fn pick(&self) -> Result<Pick> {
        self.pick_for(b"")
    }

    /// Picks the instance that `key` hashes to. Requires [`Policy::RingHash`]; other policies ignore the key.
    ///
    /// # Errors
    /// As for [`Balancer::pick`].
    pub fn pick_for(&self, key: impl AsRef<[u8]>) -> Result<Pick> {
        if self.shared.is_forked() {
            return Err(Error::forked());
        }

        let now = BootInstant::now();
        let picked = self.shared.engine.lock().pick(now, key.as_ref(), &mut rand::rng());
        self.shared.picks.count(picked.is_some());
        match picked {
            Some(instance) => Ok(Pick { shared: self.shared.clone(), instance, begun: now, done: false }),
            None => {
                let revision = self.shared.revision.load(Ordering::Relaxed);
                let text = format!(
                    "no instance available service={:?}{} last_seen_revision={revision}{}",
                    self.shared.service,
                    self.shared.environment_field,
                    self.shared.explanation.lock()
                );
                Err(Error::new(ErrorKind::NoInstances, text))
            }
        }
    }

    /// Picks an instance for a retry, at none of the addresses in `tried`.
    pub(super) fn pick_untried(&self, key: &[u8], tried: &[String]) -> Option<Pick> {
        if self.shared.is_forked() {
            return None;
        }

        let now = BootInstant::now();
        let instance = self.shared.engine.lock().pick_untried(now, key, tried, &mut rand::rng())?;
        self.shared.picks.count(true);
        Some(Pick { shared: self.shared.clone(), instance, begun: now, done: false })
    }

    /// Returns the last known instances, or an empty list in a forked child.
    pub fn instances(&self) -> Vec<Instance> {
        if self.shared.is_forked() { Vec::new() } else { self.shared.engine.lock().instances() }
    }
}

/// An instance picked for one call. Dropping it without [`Pick::done`] counts as a success.
#[derive(Debug)]
pub struct Pick {
    shared: Arc<Shared>,
    instance: Arc<Instance>,
    begun: BootInstant,
    done: bool,
}

impl Pick {
    /// Returns the instance.
    pub fn instance(&self) -> &Instance {
        &self.instance
    }

    /// Returns the instance without copying it.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn shared_instance(&self) -> Arc<Instance> {
        self.instance.clone()
    }

    /// Returns the `host:port` of the instance.
    pub fn addr(&self) -> String {
        self.instance.addr()
    }

    /// Reports the result of the call. The latency is the time since the instance was picked.
    pub fn done<T, E>(self, result: &Result<T, E>) {
        let outcome = if result.is_ok() { Outcome::Success } else { Outcome::Failure };
        let latency = BootInstant::now().since(self.begun);
        self.done_with(outcome, latency);
    }

    /// Reports the result and the latency of the call.
    pub fn done_with(mut self, outcome: Outcome, latency: Duration) {
        self.finish(outcome, latency);
    }

    /// Ends the call without a result.
    pub(super) fn discard(mut self) {
        self.done = true;
        if !self.shared.is_forked() {
            self.shared.engine.lock().discard(&self.instance);
        }
    }

    /// Returns the time since the instance was picked.
    pub(super) fn elapsed(&self) -> Duration {
        BootInstant::now().since(self.begun)
    }

    /// Reports the call to the balancer, only once: `Drop` also calls this after [`Pick::done_with`].
    fn finish(&mut self, outcome: Outcome, latency: Duration) {
        if self.done {
            return;
        }
        self.done = true;

        // A forked child may have inherited `engine` in a locked state.
        if !self.shared.is_forked() {
            self.shared.engine.lock().done(&self.instance, outcome, latency, BootInstant::now());
        }
    }
}

impl Drop for Pick {
    fn drop(&mut self) {
        let latency = BootInstant::now().since(self.begun);
        self.finish(Outcome::Success, latency);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s_12_a_balancer_inherited_through_fork_fails_to_pick() {
        let balancer = |pid| {
            let mut engine = Picker::new(Policy::RoundRobin, String::new());
            engine.set([Instance::new("gw", "h:1")]);
            let engine = Mutex::new(engine);
            let shared = Arc::new(Shared {
                pid,
                service: "gw".to_owned(),
                environment_field: String::new(),
                engine,
                revision: 1_i64.into(),
                explanation: Mutex::default(),
                picks: PickMeter::new("gw"),
            });
            let task = runtime::private().expect("threads can be started").spawn(async {});
            let following = SubscriptionTask { shared: shared.clone(), task: task.abort_handle() };
            Balancer { shared, _following: Arc::new(following) }
        };
        let own = balancer(runtime::pid());
        let foreign = balancer(0);
        assert_eq!(own.pick().unwrap().addr(), "h:1");
        assert_eq!(foreign.pick().unwrap_err().kind(), ErrorKind::Forked);
        assert!(foreign.instances().is_empty());
    }
}
