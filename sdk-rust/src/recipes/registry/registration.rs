//! Registration of an instance, maintained by a background task.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::{mpsc, oneshot, watch};

use super::Registry;
use super::callees::Caller;
use super::earlier_leases::EarlierLeases;
use super::health::{DesiredHealth, report, result_of, run_checks, spawn_check};
use super::instance::{Health, Instance, unique};
use super::plan::WorkerState;
use super::reason::{HealthReport, HealthSetter};
use super::record::Record;
use super::record_writer::RecordWriter;
use super::registration_task::{RegistrationTask, Stop};
use super::variables::LifecycleVariables;
use super::worker::Worker;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::outage::is_outage;
use crate::recipes::acquire::in_time;
use crate::session::Session;
use crate::{environment, os, runtime};

/// Most events that wait for the caller. Further ones are dropped.
const EVENTS_MAX: usize = 64;
/// Longest wait for a deregistration. It is below the default timeout of a command, so that the two do not race.
const DEREGISTER_MAX: Duration = Duration::from_secs(4);

/// The action to take if another instance is already registered under the same id.
///
/// A registration with the same id and the same address is no conflict: it joins that instance as another worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum OnConflict {
    /// Fail with [`AlreadyRegistered`](crate::ErrorKind::AlreadyRegistered).
    #[default]
    Fail,
    /// Replace the other instance.
    Takeover,
    /// Avoid conflicts by always adding `-HOST-PORT` to the id.
    Suffix,
}

/// Event of a registration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum RegistrationEvent {
    /// The instance was registered after its session was lost, or after a start without the store.
    Reregistered {
        /// How many sessions this registration has used, including the current one.
        epoch: u64,
    },
    /// The registration has ended: another instance has taken the id, or this instance's key was deleted repeatedly.
    Conflict,
}

/// Options of a registration as one record, for language bindings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct RegisterOptions {
    /// How long the instance stays registered after losing contact with the store; 15 s by default.
    pub ttl: Option<Duration>,
    /// The action to take if another instance is already registered under the same id.
    pub on_conflict: OnConflict,
}

/// Options of a registration.
#[must_use = "nothing is registered until it is opened"]
pub struct RegisterBuilder {
    registry: Registry,
    instance: Instance,
    options: RegisterOptions,
}

impl RegisterBuilder {
    pub(crate) fn new(registry: Registry, instance: Instance) -> Self {
        Self { registry, instance, options: RegisterOptions::default() }
    }

    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: RegisterOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets how long the instance stays registered after losing contact with the store; 15 s by default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl = Some(ttl);
        self
    }

    /// Sets what happens if the id is already registered; [`OnConflict::Fail`] by default.
    pub fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.options.on_conflict = on_conflict;
        self
    }

    /// Registers the instance, and runs the health check `check` every 5 s.
    ///
    /// The check returns a [`Health`], or adds a reason with [`Health::because`].
    /// An instance that would start as `Up` starts with the result of a first check.
    /// The health changes after three consecutive results other than [`Health::Up`], or after two consecutive `Up`
    /// results. A check that takes longer than 3 s counts as [`Health::Down`]. Checks run on the caller's tokio
    /// runtime. If there is none, they run on a separate thread and are allowed to block.
    ///
    /// # Errors
    /// As for [`RegisterBuilder::open`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is deregistered in the background.
    pub async fn health<F, H>(mut self, check: F) -> Result<Registration>
    where
        F: Fn() -> H + Send + 'static,
        H: Future<Output: Into<HealthReport>> + Send + 'static,
    {
        if self.instance.health == Health::Up {
            let handle = self.registry.client.connections()?.handle.clone();
            let first = {
                let _entered = handle.enter();
                check()
            };
            let first = runtime::within(&handle, result_of(first)).await;
            self.instance.health = first.health;
            self.instance.reason = first.reason;
        }

        let registration = self.open().await?;
        let checks = run_checks(check, registration.health.clone());
        spawn_check(tokio::runtime::Handle::try_current().ok(), checks)?;
        Ok(registration)
    }

    /// Registers the instance, and keeps it registered until the [`Registration`] is dropped.
    ///
    /// Registrations with the same service, id and address are the workers of one instance, which has the best health
    /// that any of them reports and stays registered until the last one ends.
    ///
    /// If the store is unavailable, the call returns after the request timeout with a warning in the log. The instance
    /// is registered when the store is back, and reports [`RegistrationEvent::Reregistered`].
    ///
    /// With `FOLKMOOT_PASSIVE`, the call succeeds without writing anything.
    ///
    /// # Errors
    /// [`AlreadyRegistered`](crate::ErrorKind::AlreadyRegistered) if another instance has the id and the policy is
    /// [`OnConflict::Fail`]; [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the address cannot be called,
    /// or if a name or id contains a slash.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is deregistered in the background.
    pub async fn open(self) -> Result<Registration> {
        let Self { registry, mut instance, options } = self;
        let ttl = options.ttl.unwrap_or(Session::DEFAULT_TTL);
        registry.layout.namespace().clone_into(&mut instance.namespace);
        instance.incarnation = unique();
        let name = registry.client.instance_id();
        let id = registration_id(&registry.client, &instance, options.on_conflict);
        instance.id.clone_from(&id);
        instance.ttl = ttl.as_secs();
        let initial = DesiredHealth::initial(instance.report());
        instance.set_report(initial.report.clone(), initial.since_ms);
        instance.check_new()?;
        // Fails if the namespace is invalid or read-only.
        registry.writable_prefix(&instance.service)?;
        let grace = LifecycleVariables::read()?.drain;
        if registry.client.is_passive() {
            tracing::warn!(
                service = instance.service,
                "FOLKMOOT_PASSIVE is set, so the instance is not registered"
            );
            return Registration::passive(&registry.client, id, initial);
        }

        let caller = Caller::new(&registry.client, &instance.namespace, &instance.service)?;
        let state = WorkerState {
            worker: Worker {
                id: format!("{:016x}", crate::unique::short_number()),
                pid: runtime::pid(),
                pid_namespace: os::pid_namespace(&environment::host()).unwrap_or_default(),
                ..Worker::default()
            },
            since_ms: initial.since_ms,
            calls: BTreeSet::new(),
            last: Record::new(instance, name),
            has_joined: false,
            dead: BTreeSet::new(),
            expiring: None,
        };

        let connections = registry.client.connections()?;
        let (health, wanted) = watch::channel(initial);
        let (stop, stopped) = mpsc::channel(1);
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let (begun, first_outcome) = oneshot::channel();
        let health = Arc::new(health);
        let (written, written_receiver) = watch::channel(None);

        let mut task = RegistrationTask {
            client: registry.client.clone(),
            writer: RecordWriter::new(registry.client.clone(), state, stop.downgrade()),
            ttl,
            on_conflict: options.on_conflict,
            wanted,
            caller,
            written,
            noted: None,
            events,
            sessions: Vec::new(),
            earlier_leases: EarlierLeases::default(),
            renewals: Vec::new(),
        };
        connections.handle.spawn(async move {
            task.run(begun, stopped).await;
            task.end_sessions();
        });

        first_outcome
            .await
            .unwrap_or_else(|_| Err(Error::internal("registration task ended without a result")))?;
        Ok(Registration {
            id,
            grace,
            health,
            written: written_receiver,
            stop,
            events: receiver,
            handle: connections.handle.clone(),
            pid: runtime::pid(),
        })
    }
}

/// Returns the id within the service. It never depends on what is registered, so all workers of a server arrive at
/// the same one, in any start order and during an outage.
fn registration_id(client: &Client, instance: &Instance, on_conflict: OnConflict) -> String {
    let Instance { id, host, port, .. } = instance;
    let is_generated = id.is_empty() && !client.is_instance_id_chosen();
    let name = if id.is_empty() { client.instance_id() } else { id.clone() };

    if on_conflict == OnConflict::Suffix {
        format!("{name}-{host}-{port}")
    } else if is_generated {
        // Servers with the same command line, or in one pod, have the same generated name.
        format!("{name}-{port}")
    } else {
        name
    }
}

impl std::fmt::Debug for RegisterBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegisterBuilder").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// A registered instance. Dropping it deregisters the instance in the background; during a panic, as after a
/// [failure](Registration::fail).
#[derive(Debug)]
pub struct Registration {
    id: String,
    /// Replaces the argument of [`Registration::drain`].
    grace: Option<Duration>,
    health: Arc<watch::Sender<DesiredHealth>>,
    written: watch::Receiver<Option<Health>>,
    stop: mpsc::Sender<Stop>,
    events: mpsc::Receiver<RegistrationEvent>,
    handle: tokio::runtime::Handle,
    pid: u32,
}

impl Registration {
    /// Returns a registration that writes nothing, and ends like any other (C-24).
    fn passive(client: &Client, id: String, health: DesiredHealth) -> Result<Self> {
        let connections = client.connections()?;
        let mut closing = connections.closing();
        let (health, wanted) = watch::channel(health);
        let (stop, mut stopped) = mpsc::channel(1);
        let (events, receiver) = mpsc::channel(1);
        // The caller may drop its client, which would count as a close.
        let client = client.clone();
        connections.handle.spawn(async move {
            let _open_until_the_end = (client, wanted, events);
            tokio::select! {
                _ = stopped.recv() => {}
                _ = closing.wait_for(|is_closed| *is_closed) => {}
            }
        });

        Ok(Self {
            id,
            grace: Some(Duration::ZERO),
            health: Arc::new(health),
            written: watch::channel(None).1,
            stop,
            events: receiver,
            handle: connections.handle.clone(),
            pid: runtime::pid(),
        })
    }

    /// Returns the id within the service.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Reports the health of this worker: a [`Health`], or one with a reason from [`Health::because`].
    ///
    /// An operator's status takes precedence. While the health stays the same, a new reason is written at most once
    /// a minute.
    pub fn set_health(&self, health: impl Into<HealthReport>) {
        let report = health.into();
        self.health.send_modify(|desired| desired.set(report, HealthSetter::Process));
    }

    /// Sets the health from the caller's own check, unless this worker is draining or in maintenance.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn report_check(&self, health: HealthReport) {
        report(&self.health, health);
    }

    /// Waits for the next event. Returns `None` after the registration has ended.
    ///
    /// Up to 64 events are kept until they are received. Further ones are dropped.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn event(&mut self) -> Option<RegistrationEvent> {
        self.events.recv().await
    }

    /// Waits until the registration has ended, by a conflict or with its client.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn ended(&self) {
        self.stop.closed().await;
    }

    /// Returns a handle that can end this registration, and does not keep it alive.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn downgrade(&self) -> WeakRegistration {
        WeakRegistration(self.stop.downgrade())
    }

    /// Takes the event receiver, so that one task can read events while another drains and deregisters.
    ///
    /// Afterwards, [`Registration::event`] returns `None`.
    pub fn events(&mut self) -> RegistrationEvents {
        let (_, closed_receiver) = mpsc::channel(1);
        RegistrationEvents { receiver: std::mem::replace(&mut self.events, closed_receiver) }
    }

    /// Sets the health to [`Health::Draining`], and waits for `grace` so that clients stop sending calls.
    ///
    /// Afterwards, close your listeners and call [`deregister`](Registration::deregister). This method first waits up
    /// to `grace` for the store to confirm the new health, and then waits out the grace period. It therefore takes at
    /// most twice `grace`. An instance with several workers drains once all of them do.
    ///
    /// `FOLKMOOT_DRAIN_SECONDS` replaces `grace`.
    ///
    /// # Errors
    /// [`Forked`](crate::ErrorKind::Forked) in a forked child.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance stays draining.
    pub async fn drain(&self, grace: Duration) -> Result<()> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }

        let grace = self.grace.unwrap_or(grace);
        self.set_health(HealthReport::shutting_down());
        let mut written = self.written.clone();
        runtime::within(&self.handle, async move {
            let draining = written.wait_for(|written| *written == Some(Health::Draining));
            if tokio::time::timeout(grace, draining).await.is_err() && !grace.is_zero() {
                tracing::warn!(
                    id = self.id,
                    "the store has not confirmed the drain, callers may still use this instance"
                );
            }
            tokio::time::sleep(grace).await;
        })
        .await;
        Ok(())
    }

    /// Removes this worker, and with the last one the instance. This counts as an orderly end, even if it was down.
    ///
    /// Waits for the store for up to 4 s. An outage is only logged, because the record expires with its lease.
    ///
    /// # Errors
    /// The store's refusal, such as a missing permission; [`Forked`](crate::ErrorKind::Forked) in a forked child.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is removed in the background.
    pub async fn deregister(self) -> Result<()> {
        self.end(None).await
    }

    /// Marks the instance as down for this reason, and removes it, so that its end counts as a crash.
    ///
    /// The reason is as for [`Health::because`]. The end of an instance that an operator has drained stays orderly.
    ///
    /// # Errors
    /// As for [`Registration::deregister`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is removed in the background.
    pub async fn fail(self, reason: &str) -> Result<()> {
        self.end(Some(Health::Down.because(reason))).await
    }

    async fn end(self, failure: Option<HealthReport>) -> Result<()> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }

        let (response, answered) = oneshot::channel();
        // The task has ended already, after a conflict or with its client.
        if self.stop.send(Stop { failure, response: Some(response) }).await.is_err() {
            return Ok(());
        }

        let answered = async { answered.await.unwrap_or(Ok(())) };
        let answered = in_time(Some(DEREGISTER_MAX), "instance not deregistered", answered);
        match runtime::within(&self.handle, answered).await {
            Err(error) if is_outage(&error) => {
                tracing::warn!(
                    error = error.as_field(),
                    id = self.id,
                    "deregistration not confirmed, the record expires after its TTL"
                );
                Ok(())
            }
            outcome => outcome,
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if std::thread::panicking() && self.pid == runtime::pid() {
            // This fails only if the registration has ended, or is ending.
            let _ =
                self.stop.try_send(Stop { failure: Some(Health::Down.because("panicked")), response: None });
        }
    }
}

/// Ends a registration for a client that closes.
#[derive(Debug)]
pub struct WeakRegistration(mpsc::WeakSender<Stop>);

impl WeakRegistration {
    /// Returns whether the registration has ended, or was dropped.
    pub fn is_over(&self) -> bool {
        self.0.upgrade().is_none_or(|stop| stop.is_closed())
    }

    /// Ends the registration, as a crash if there is a `failure`. Waits for the store without a limit.
    pub async fn end(self, failure: Option<&str>) {
        let Some(stop) = self.0.upgrade() else { return };
        let failure = failure.map(|reason| Health::Down.because(reason));
        // This fails only if the registration has ended already.
        let _ = stop.send(Stop { failure, response: None }).await;
        stop.closed().await;
    }
}

/// Receiver of the events of a registration.
#[derive(Debug)]
pub struct RegistrationEvents {
    receiver: mpsc::Receiver<RegistrationEvent>,
}

impl RegistrationEvents {
    /// Waits for the next event. Returns `None` after the registration has ended.
    ///
    /// Up to 64 events are kept until they are received. Further ones are dropped.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Option<RegistrationEvent> {
        self.receiver.recv().await
    }

    /// Returns the events as a stream.
    pub fn into_stream(mut self) -> impl Stream<Item = RegistrationEvent> + Send + Unpin + use<> {
        futures_util::stream::poll_fn(move |cx| self.receiver.poll_recv(cx))
    }
}
