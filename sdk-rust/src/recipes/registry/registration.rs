//! Registration of an instance, maintained by a background task.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot, watch};

use super::Registry;
use super::health::{DesiredHealth, HealthSetter, result_of, run_checks};
use super::instance::{Health, Instance, unique};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, EventKind, Get, Is, KeyValue, Put, Txn};
use crate::lease::keeper;
use crate::recipes::retry::{is_outage, or_lost};
use crate::runtime;
use crate::session::Session;

const TTL_DEFAULT: Duration = Duration::from_secs(15);

/// The action to take if another instance is already registered under the same id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum OnConflict {
    /// Fail with [`AlreadyRegistered`](crate::ErrorKind::AlreadyRegistered).
    #[default]
    Fail,
    /// Replace the other instance.
    Takeover,
    /// Add a random suffix to the id.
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
#[doc(hidden)]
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
    #[doc(hidden)]
    pub fn options(mut self, options: RegisterOptions) -> Self {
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
        H: Future<Output = Health> + Send + 'static,
    {
        if self.instance.health == Health::Up {
            let handle = self.registry.client.connections()?.handle.clone();
            let first = {
                let _entered = handle.enter();
                check()
            };
            self.instance.health = runtime::within(&handle, result_of(first)).await;
        }
        let registration = self.open().await?;
        let checks = run_checks(check, registration.health.clone());
        // The check must not delay the threads that renew leases.
        match tokio::runtime::Handle::try_current() {
            Ok(handle) => drop(handle.spawn(checks)),
            Err(_) => {
                let handle = runtime::private()?;
                handle.clone().spawn_blocking(move || handle.block_on(checks));
            }
        }
        Ok(registration)
    }

    /// Registers the instance, and keeps it registered until the [`Registration`] is dropped.
    ///
    /// If the store is unavailable, the call returns after the request timeout with a warning in the log. The instance
    /// is registered when the store is back, and reports [`RegistrationEvent::Reregistered`].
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
        let ttl = options.ttl.unwrap_or(TTL_DEFAULT);
        registry.namespace.clone_into(&mut instance.namespace);
        instance.incarnation = unique();
        if instance.id.is_empty() {
            instance.id = instance.incarnation.to_lowercase();
        }
        instance.ttl = ttl.as_secs();
        instance.check()?;
        registry.prefix(&instance.service)?;
        let connections = registry.client.connections()?;
        let (health, wanted) =
            watch::channel(DesiredHealth { health: instance.health, by: HealthSetter::Process });
        let (stop, stopped) = mpsc::channel(1);
        let (events, receiver) = mpsc::channel(64);
        let (begun, begins) = oneshot::channel();
        let health = Arc::new(health);
        let (written, draining) = watch::channel(None);
        let mut task = RegistrationTask {
            client: registry.client.clone(),
            instance,
            ttl,
            on_conflict: options.on_conflict,
            health: Arc::clone(&health),
            wanted,
            written,
            events,
            sessions: Vec::new(),
        };
        connections.handle.spawn(async move {
            task.run(begun, stopped).await;
            task.end_sessions();
        });
        let id = begins
            .await
            .unwrap_or_else(|_| Err(Error::internal("registration task ended without a result")))?;
        Ok(Registration {
            id,
            health,
            written: draining,
            stop,
            events: receiver,
            handle: connections.handle.clone(),
            pid: runtime::pid(),
        })
    }
}

impl std::fmt::Debug for RegisterBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RegisterBuilder").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// The background task that keeps an instance registered.
struct RegistrationTask {
    client: Client,
    instance: Instance,
    ttl: Duration,
    on_conflict: OnConflict,
    /// The health status to write to the instance's record. Also updated when an operator edits the record directly.
    health: Arc<watch::Sender<DesiredHealth>>,
    wanted: watch::Receiver<DesiredHealth>,
    /// The last known health status in the stored record.
    written: watch::Sender<Option<Health>>,
    events: mpsc::Sender<RegistrationEvent>,
    /// The sessions whose lease the record may have, oldest first. Revoking one before the record has moved
    /// would remove a live instance.
    sessions: Vec<Session>,
}

enum End {
    /// The session was lost: register again.
    Lost,
    /// The instance is to be deregistered.
    Stopped(Option<oneshot::Sender<Result<()>>>),
    /// Another instance has the id.
    Taken,
}

type Stop = oneshot::Sender<Result<()>>;

impl RegistrationTask {
    fn key(&self) -> Bytes {
        format!("services/{}/{}/{}", self.instance.namespace, self.instance.service, self.instance.id).into()
    }

    /// Puts the record with a live session. Returns that session and the revision.
    async fn begin(&mut self, first: bool) -> Result<(Session, i64)> {
        if self.sessions.last().is_none_or(|session| session.check().is_err()) {
            let open = self.client.session().ttl(self.ttl).allow_short_ttl().keep_lease_on_loss();
            self.sessions.push(open.open().await?);
        }
        let session = self.sessions.last().expect("was just checked").clone();
        let revision = self.register(&session, first).await?;
        // The record has this lease now, so it must stay even if its session was lost meanwhile.
        self.sessions.pop();
        self.end_sessions();
        Ok((session, revision))
    }

    /// Revokes the leases of the lost sessions. A live session ends with its last clone.
    fn end_sessions(&mut self) {
        for session in self.sessions.drain(..).filter(|session| session.check().is_err()) {
            keeper::give_up(session.connections(), session.deadline());
        }
    }

    async fn run(&mut self, begun: oneshot::Sender<Result<String>>, mut stop: mpsc::Receiver<Stop>) {
        let mut begun = Some(begun);
        // After an outage of the store, the record must move before its old lease expires.
        let mut backoff = Backoff::within_ttl(self.ttl);
        let mut epoch = 0;
        let mut reported = None;
        loop {
            let (session, revision) = match self.begin(begun.is_some()).await {
                Ok(registered) => registered,
                Err(error) => {
                    if let Some(begun) = begun.take() {
                        // The caller receives the id now, so it must not change later.
                        if self.on_conflict == OnConflict::Suffix {
                            // The failed attempt may have put a record under the old id.
                            self.end_sessions();
                            self.add_suffix();
                        }
                        let is_deferred = is_outage(&error);
                        let result =
                            is_deferred.then(|| self.instance.id.clone()).ok_or_else(|| error.clone());
                        if begun.send(result).is_err() || !is_deferred {
                            return;
                        }
                    }
                    // After a start without the store, the id may belong to an earlier process until its lease expires.
                    if error.kind() == ErrorKind::AlreadyRegistered && epoch > 0 {
                        let _ = self.events.try_send(RegistrationEvent::Conflict);
                        return;
                    }
                    if error.kind() == ErrorKind::Closed {
                        return;
                    }
                    if reported.replace(error.kind()) != Some(error.kind()) {
                        tracing::warn!(%error, service = self.instance.service, "registration failed, will retry");
                    }
                    tokio::select! {
                        () = backoff.wait() => continue,
                        response = stop.recv() => {
                            if let Some(response) = response {
                                let _ = response.send(Ok(()));
                            }
                            return;
                        }
                    }
                }
            };
            backoff.reset();
            reported = None;
            epoch += 1;
            match begun.take() {
                Some(begun) => {
                    if begun.send(Ok(self.instance.id.clone())).is_err() {
                        let closed = session.close().await;
                        tracing::debug!(?closed, "deregistered an instance, because the caller is gone");
                        return;
                    }
                }
                // If the queue is full, the event can be dropped: earlier `Reregistered` events are still queued.
                None => drop(self.events.try_send(RegistrationEvent::Reregistered { epoch })),
            }
            self.sessions.push(session.clone());
            match self.keep(&session, revision, &mut stop).await {
                End::Lost => {}
                End::Taken => {
                    let _ = self.events.try_send(RegistrationEvent::Conflict);
                    return;
                }
                End::Stopped(response) => {
                    let outcome = self.deregister(session).await;
                    if let Some(response) = response {
                        let _ = response.send(outcome);
                    }
                    return;
                }
            }
        }
    }

    /// Writes the instance's record and returns the revision. If another instance has the same id, the first
    /// registration follows `on_conflict`, and a re-registration fails.
    async fn register(&mut self, session: &Session, first: bool) -> Result<i64> {
        for _ in 0..16 {
            self.instance.health = self.wanted.borrow_and_update().health;
            let key = self.key();
            let put = Put::new(&key, self.instance.encode()).lease(session.lease());
            let txn = Txn::new()
                .when(Compare::absent(key.clone()))
                .and_then(put.clone())
                .or_else(Get::new(key.clone()));
            let response = self.client.commit_idempotent(txn).await?;
            if response.succeeded {
                self.written.send_replace(Some(self.instance.health));
                return Ok(response.header.revision);
            }
            let Some(kv) = response.get(0).and_then(|get| get.first()) else { continue };
            let own = self.owns(kv, session, first);
            if own && (self.adopt_operator_fields(&kv.value) | self.adopt_operator_health(&kv.value)) {
                continue;
            }
            let is_orphaned = self.decode(&kv.value).is_some_and(|record| record.is_orphaned(kv.lease));
            if own || is_orphaned || (first && self.on_conflict == OnConflict::Takeover) {
                let same = Compare::mod_revision(key, Is::Equal, kv.mod_revision);
                let response = self.client.commit_idempotent(Txn::new().when(same).and_then(put)).await?;
                if response.succeeded {
                    self.written.send_replace(Some(self.instance.health));
                    return Ok(response.header.revision);
                }
                continue;
            }
            if first && self.on_conflict == OnConflict::Suffix {
                self.add_suffix();
                continue;
            }
            let text = format!("another instance is registered under this id key={:?}", kv.key_text());
            return Err(Error::new(ErrorKind::AlreadyRegistered, text));
        }
        Err(Error::new(ErrorKind::Conflict, "record changed during every attempt to put it"))
    }

    fn add_suffix(&mut self) {
        self.instance.id = format!("{}-{}", self.instance.id, &unique().to_lowercase()[20..]);
    }

    fn decode(&self, record: &[u8]) -> Option<Instance> {
        Instance::decode(&self.instance.namespace, &self.instance.service, &self.instance.id, record)
    }

    /// Returns whether the stored record belongs to this instance. It may have the lease of an earlier session, or
    /// none after an operator's `put`.
    fn owns(&self, kv: &KeyValue, session: &Session, first: bool) -> bool {
        let is_edited = kv.lease == 0 && !first;
        kv.lease == session.lease()
            || self.decode(&kv.value).map_or(is_edited, |record| {
                record.incarnation == self.instance.incarnation
                    || (is_edited && record.addr() == self.instance.addr())
            })
    }

    /// Adopts an operator's changes of the weight and the labels. Returns whether there were any.
    fn adopt_operator_fields(&mut self, record: &[u8]) -> bool {
        let edited = self.decode(record).filter(|record| record.incarnation == self.instance.incarnation);
        let Some(Instance { weight, version, zone, attrs, tags, .. }) = edited else { return false };
        let mut instance = self.instance.clone().weight(weight).version(version).zone(zone);
        (instance.attrs, instance.tags) = (attrs, tags);
        std::mem::replace(&mut self.instance, instance) != self.instance
    }

    /// Adopts the stored record's health if an operator has changed it. Returns whether it was adopted.
    fn adopt_operator_health(&self, record: &[u8]) -> bool {
        let Some(said) = Instance::stated_health(record) else { return false };
        let written = *self.written.borrow();
        let mut foreign = false;
        // One atomic step, so that a concurrent `set_health` is not lost. It notifies no receiver, because the record
        // already has this health.
        self.health.send_if_modified(|wanted| {
            // If this process has set a health status that is not written yet, that status takes precedence.
            let pending = Some(wanted.health) != written && wanted.by == HealthSetter::Process;
            foreign = written.is_some_and(|written| written != said) && !pending;
            if foreign {
                *wanted = DesiredHealth { health: said, by: HealthSetter::Operator };
            }
            false
        });
        if foreign {
            self.written.send_replace(Some(said));
        }
        foreign
    }

    async fn keep(&mut self, session: &Session, mut revision: i64, stop: &mut mpsc::Receiver<Stop>) -> End {
        let mut was_deleted = false;
        let mut watcher = self.client.watch(crate::kv::Keys::from(self.key())).open_at(revision + 1).ok();
        let mut retry = Backoff::default();
        let mut dirty = false;
        // Whether the record must be re-read, because the watch ended and may have missed changes.
        let mut unseen = false;
        loop {
            // The record after a change by another client; `Some(None)` if it was deleted.
            let mut change = None;
            let event = async {
                match &mut watcher {
                    Some(watcher) => watcher.next().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                response = stop.recv() => return End::Stopped(response),
                _ = session.lost() => return End::Lost,
                Ok(()) = self.wanted.changed() => dirty = true,
                () = retry.wait(), if dirty || unseen => {}
                event = event => match event {
                    Some(Ok(batch)) => {
                        let later = batch.events.into_iter().rfind(|event| event.kv.mod_revision > revision);
                        change = later.map(|event| (event.kind == EventKind::Put).then_some(event.kv));
                    }
                    Some(Err(error)) if error.kind() != ErrorKind::Closed => {
                        tracing::debug!(%error, "record watch ended");
                        watcher = None;
                        unseen = true;
                        continue;
                    }
                    Some(Err(_)) | None => return End::Lost,
                },
            }
            if unseen {
                match self.client.get(Get::new(self.key())).await {
                    Ok(response) => {
                        change = Some(response.first().cloned());
                        let keys = crate::kv::Keys::from(self.key());
                        watcher = self.client.watch(keys).open_at(response.header.revision + 1).ok();
                        unseen = false;
                        if watcher.is_none() {
                            return End::Lost;
                        }
                    }
                    Err(error) => tracing::debug!(%error, "record could not be read, will retry"),
                }
            }
            match change {
                Some(Some(kv)) if !self.owns(&kv, session, false) => return End::Taken,
                Some(Some(kv)) => {
                    self.adopt_operator_fields(&kv.value);
                    self.adopt_operator_health(&kv.value);
                    self.instance.health = self.wanted.borrow().health;
                    dirty |= kv.lease != session.lease()
                        || self.decode(&kv.value).as_ref() != Some(&self.instance);
                }
                // The end of the lease deletes the record too, and is no conflict.
                Some(None)
                    if was_deleted
                        && matches!(self.client.lease_ttl(session.lease(), false).await, Ok(Some(_))) =>
                {
                    return End::Taken;
                }
                Some(None) => (was_deleted, dirty) = (true, true),
                None => {}
            }
            if dirty {
                match self.register(session, false).await.map_err(|error| or_lost(session, error)) {
                    Ok(now) => {
                        revision = now;
                        dirty = false;
                        retry.reset();
                    }
                    Err(error) if error.kind() == ErrorKind::AlreadyRegistered => return End::Taken,
                    Err(error) => tracing::debug!(%error, "record could not be put, will retry"),
                }
            }
        }
    }

    async fn deregister(&self, session: Session) -> Result<()> {
        let key = self.key();
        let own = Compare::lease(key.clone(), Is::Equal, session.lease());
        let deleted = self.client.commit_idempotent(Txn::new().when(own).and_then(Delete::new(key))).await;
        let closed = session.close().await;
        deleted.map(drop).and(closed)
    }
}

/// A registered instance. Dropping it deregisters the instance in the background.
#[derive(Debug)]
pub struct Registration {
    id: String,
    health: Arc<watch::Sender<DesiredHealth>>,
    written: watch::Receiver<Option<Health>>,
    stop: mpsc::Sender<Stop>,
    events: mpsc::Receiver<RegistrationEvent>,
    handle: tokio::runtime::Handle,
    pid: u32,
}

impl Registration {
    /// Returns the id within the service.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Sets the health of the instance.
    pub fn set_health(&self, health: Health) {
        self.health.send_replace(DesiredHealth { health, by: HealthSetter::Process });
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
    #[doc(hidden)]
    pub async fn ended(&self) {
        self.stop.closed().await;
    }

    /// Takes the event receiver, so that one task can read events while another drains and deregisters.
    ///
    /// Afterwards, [`Registration::event`] returns `None`.
    pub fn events(&mut self) -> RegistrationEvents {
        let (_, none) = mpsc::channel(1);
        RegistrationEvents { receiver: std::mem::replace(&mut self.events, none) }
    }

    /// Sets the health to [`Health::Draining`], and waits for `grace` so that clients stop sending calls.
    ///
    /// Afterwards, close your listeners and call [`deregister`](Registration::deregister). This method first waits up
    /// to `grace` for the store to confirm the new health, and then waits out the grace period. It therefore takes at
    /// most twice `grace`.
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
        self.set_health(Health::Draining);
        let mut written = self.written.clone();
        runtime::within(&self.handle, async move {
            let draining = written.wait_for(|written| *written == Some(Health::Draining));
            if tokio::time::timeout(grace, draining).await.is_err() && !grace.is_zero() {
                tracing::warn!("the store has not confirmed the drain, callers may still use this instance");
            }
            tokio::time::sleep(grace).await;
        })
        .await;
        Ok(())
    }

    /// Removes the instance from the registry.
    ///
    /// # Errors
    /// [`Forked`](crate::ErrorKind::Forked) in a forked child.
    ///
    /// # Cancel safety
    /// If the future is dropped, the instance is removed in the background.
    pub async fn deregister(self) -> Result<()> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }
        let (response, answered) = oneshot::channel();
        if self.stop.send(response).await.is_err() {
            return Ok(());
        }
        answered.await.unwrap_or(Ok(()))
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
