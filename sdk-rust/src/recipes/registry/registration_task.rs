//! The background task behind a [`Registration`](super::Registration).

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::WRITE_ATTEMPTS_MAX;
use super::earlier_leases::{EarlierLeases, Renewal};
use super::health::DesiredHealth;
use super::instance::{Health, Instance, unique};
use super::reason::{HealthReport, HealthSetter, REASON_INTERVAL};
use super::registration::{OnConflict, RegistrationEvent};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Event, EventKind, Get, Is, KeyValue, Keys, Put, Txn};
use crate::outage::{RetryLog, is_outage};
use crate::recipes::retry::or_lost;
use crate::session::{BindLeases, Session};

/// A suffix of an id consists of the random digits of a unique name from this position on.
const SUFFIX_START: usize = 20;

/// The background task that keeps an instance registered.
pub(super) struct RegistrationTask {
    pub client: Client,
    pub instance: Instance,
    pub ttl: Duration,
    pub on_conflict: OnConflict,
    /// The health status to write to the instance's record. Also updated when an operator edits the record directly.
    pub health: Arc<watch::Sender<DesiredHealth>>,
    pub wanted: watch::Receiver<DesiredHealth>,
    /// The last known health status in the stored record.
    pub written: watch::Sender<Option<Health>>,
    pub events: mpsc::Sender<RegistrationEvent>,
    /// The sessions whose lease the record may have, oldest first. Revoking one before the record has moved
    /// would remove a live instance.
    pub sessions: Vec<Session>,
    pub earlier_leases: EarlierLeases,
    /// Keeps the leases of the lost ones among these sessions alive.
    pub renewals: Vec<Arc<Renewal>>,
}

enum End {
    /// The session was lost: register again.
    Lost,
    /// The instance is to be deregistered.
    Stopped(Stop),
    /// Another instance has the id.
    Taken,
}

/// Distinguishes the first registration, for which the caller waits, from all later ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    Later,
}

/// The record after a change by another client.
enum Change {
    Put(KeyValue),
    Deleted,
}

impl Change {
    /// Returns the result of the newest event after `revision`, if there is one.
    fn newest_after(revision: i64, events: Vec<Event>) -> Option<Self> {
        let event = events.into_iter().rfind(|event| event.kv.mod_revision > revision)?;
        Some(match event.kind {
            EventKind::Put => Self::Put(event.kv),
            EventKind::Delete => Self::Deleted,
        })
    }
}

/// The request to deregister. The default is that of a dropped registration.
#[derive(Debug, Default)]
pub(super) struct Stop {
    /// The state to write first, if the owner has crashed.
    pub failure: Option<HealthReport>,
    pub response: Option<oneshot::Sender<Result<()>>>,
}

impl RegistrationTask {
    fn key(&self) -> Bytes {
        format!("services/{}/{}/{}", self.instance.namespace, self.instance.service, self.instance.id).into()
    }

    /// Returns the name of the registration in the log.
    fn name(&self) -> String {
        format!("{}/{}", self.instance.service, self.instance.id)
    }

    /// Reports that another client has ended the registration.
    fn report_conflict(&self) {
        tracing::warn!(
            name = self.name(),
            "registration lost, another client has taken or deleted its record"
        );
        let _ = self.events.try_send(RegistrationEvent::Conflict);
    }

    /// Puts the record with a live session. Returns that session and the revision.
    async fn begin(&mut self, attempt: Attempt) -> Result<(Session, i64)> {
        if self.sessions.last().is_none_or(|session| session.check().is_err()) {
            // The lease outlives the session if the store was down, and a full store grants no other.
            let renew = |lost: &Session| self.earlier_leases.keep(&self.client, lost.lease(), self.ttl);
            self.renewals = self.sessions.iter().filter_map(renew).collect();

            let open = self.client.session().ttl(self.ttl).allow_short_ttl().keep_lease_on_loss();
            let bind = self.client.connections()?.options.bind_leases != Some(BindLeases::None);
            self.sessions.push(open.bind(bind).open().await?);
        }

        let session = self.sessions.last().expect("was just checked").clone();
        let revision = self.register(&session, attempt).await?;

        // The record has left the older leases, which can be revoked. Take this session out of the list first: the
        // record needs its lease, even if the session was lost meanwhile.
        self.sessions.pop();
        self.end_sessions();
        Ok((session, revision))
    }

    /// Revokes the leases of the lost sessions. A live session ends with its last clone.
    pub fn end_sessions(&mut self) {
        self.renewals.clear();
        for session in self.sessions.drain(..).filter(|session| session.check().is_err()) {
            session.abandon_lease();
        }
    }

    /// Registers the instance, and again after each lost session, until it is deregistered, another instance takes its
    /// id, or the client is closed. `begun` receives the id, or the error of the first attempt.
    pub async fn run(&mut self, begun: oneshot::Sender<Result<String>>, mut stop: mpsc::Receiver<Stop>) {
        let mut begun = Some(begun);
        // After an outage of the store, the record must move before its old lease expires.
        let mut backoff = Backoff::within_ttl(self.ttl);
        // Number of successful registrations so far.
        let mut epoch = 0;
        let mut retry_log = RetryLog::default();

        loop {
            let attempt = if begun.is_some() { Attempt::First } else { Attempt::Later };
            let (session, revision) = match self.begin(attempt).await {
                Ok(registered) => registered,
                Err(error) => {
                    if let Some(begun) = begun.take()
                        && self.report_failed_start(begun, &error).is_break()
                    {
                        return;
                    }
                    // After a start without the store, the id may belong to an earlier process until its lease expires.
                    if error.kind() == ErrorKind::AlreadyRegistered && epoch > 0 {
                        self.report_conflict();
                        return;
                    }
                    if error.kind() == ErrorKind::Closed {
                        return;
                    }

                    retry_log.failed(&self.name(), "registration failed", &error);
                    tokio::select! {
                        () = backoff.wait_after(&error) => continue,
                        request = stop.recv() => return self.stop(request.unwrap_or_default()).await,
                    }
                }
            };

            backoff.reset();
            retry_log.succeeded();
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
            let _holding = session.deadline().holdings.add("session of the registration", &self.name());
            match self.keep(&session, revision, &mut stop).await {
                End::Lost => {}
                End::Taken => {
                    self.report_conflict();
                    return;
                }
                End::Stopped(request) => return self.stop(request).await,
            }
        }
    }

    /// Responds to the caller after the first attempt has failed. The task continues only if the cause is an outage, and
    /// the caller has received the id.
    fn report_failed_start(
        &mut self,
        begun: oneshot::Sender<Result<String>>,
        error: &Error,
    ) -> ControlFlow<()> {
        // The caller receives the id now, so it must not change later.
        if self.on_conflict == OnConflict::Suffix {
            // The failed attempt may have put a record under the old id.
            self.end_sessions();
            self.add_suffix();
        }

        if !is_outage(error) {
            let _ = begun.send(Err(error.clone()));
            return ControlFlow::Break(());
        }
        match begun.send(Ok(self.instance.id.clone())) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    }

    /// Writes the instance's record and returns the revision. If another instance has the same id, the first
    /// registration follows `on_conflict`, and a re-registration fails.
    async fn register(&mut self, session: &Session, attempt: Attempt) -> Result<i64> {
        let on_conflict = match attempt {
            Attempt::First => self.on_conflict,
            Attempt::Later => OnConflict::Fail,
        };

        for _ in 0..WRITE_ATTEMPTS_MAX {
            self.apply_wanted();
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
            let is_own = self.owns(kv, session, attempt);
            if is_own {
                let has_new_fields = self.adopt_operator_fields(&kv.value);
                let has_new_health = self.adopt_operator_health(&kv.value);
                // `put` has the old values, so encode the instance again.
                if has_new_fields || has_new_health {
                    continue;
                }
            }

            // An orphan is a registered record whose lease a later `put` has removed, so it would never expire.
            let is_orphaned = self.decode(&kv.value).is_some_and(|record| record.is_orphaned(kv.lease));
            if is_own || is_orphaned || on_conflict == OnConflict::Takeover {
                let same = Compare::mod_revision(key, Is::Equal, kv.mod_revision);
                let response = self.client.commit_idempotent(Txn::new().when(same).and_then(put)).await?;
                if response.succeeded {
                    self.written.send_replace(Some(self.instance.health));
                    return Ok(response.header.revision);
                }
                continue;
            }

            if on_conflict == OnConflict::Suffix {
                self.add_suffix();
                continue;
            }
            let text = format!("another instance is registered under this id key={:?}", kv.key_text());
            return Err(Error::new(ErrorKind::AlreadyRegistered, text));
        }
        Err(Error::new(ErrorKind::Conflict, "record changed during every attempt to put it"))
    }

    /// Copies the wanted health into the instance.
    fn apply_wanted(&mut self) {
        let wanted = self.wanted.borrow_and_update();
        self.instance.set_report(wanted.report.clone(), wanted.since_ms);
    }

    /// Returns whether the wanted health differs from that of the instance in more than its reason.
    fn wants_new_health(&self) -> bool {
        let wanted = self.wanted.borrow();
        wanted.report.health != self.instance.health || wanted.since_ms != self.instance.since_ms
    }

    fn add_suffix(&mut self) {
        self.instance.id = format!("{}-{}", self.instance.id, &unique().to_lowercase()[SUFFIX_START..]);
    }

    fn decode(&self, record: &[u8]) -> Option<Instance> {
        Instance::decode(&self.instance.namespace, &self.instance.service, &self.instance.id, record)
    }

    /// Returns whether the stored record belongs to this instance. It may have the lease of an earlier session, or
    /// none after an operator's `put`.
    fn owns(&self, kv: &KeyValue, session: &Session, attempt: Attempt) -> bool {
        if kv.lease == session.lease() {
            return true;
        }

        // Without a lease, the record was put by an operator. It is this instance's unless it has another address.
        let is_edited = kv.lease == 0 && attempt == Attempt::Later;
        let Some(record) = self.decode(&kv.value) else { return is_edited };
        record.incarnation == self.instance.incarnation
            || (is_edited && record.addr() == self.instance.addr())
    }

    /// Adopts an operator's changes of the weight and the labels. Returns whether there were any.
    fn adopt_operator_fields(&mut self, record: &[u8]) -> bool {
        let edited = self.decode(record).filter(|record| record.incarnation == self.instance.incarnation);
        let Some(Instance { weight, version, zone, attrs, tags, .. }) = edited else { return false };

        let mut instance = self.instance.clone().weight(weight).version(version).zone(zone);
        instance.attrs = attrs;
        instance.tags = tags;

        let has_changed = instance != self.instance;
        self.instance = instance;
        has_changed
    }

    /// Adopts the stored record's health if an operator has changed it. Returns whether it was adopted.
    fn adopt_operator_health(&self, record: &[u8]) -> bool {
        let Some(stated) = Instance::stated_health(record) else { return false };
        let written = *self.written.borrow();
        let is_edited = written.is_some_and(|written| written != stated);
        // An edit by hand leaves the start of the earlier health in the record.
        let stated_since_ms = Instance::stated_since_ms(record);
        let has_own_start = stated_since_ms > self.instance.since_ms;

        // One atomic step, so that a concurrent `set_health` is not lost. It notifies no receiver, because the caller
        // compares the record next.
        let mut is_adopted = false;
        self.health.send_if_modified(|wanted| {
            // If this process has set a health status that is not written yet, that status takes precedence.
            let is_pending = Some(wanted.report.health) != written && wanted.by == HealthSetter::Process;
            is_adopted = is_edited && !is_pending;
            if is_adopted {
                // An operator's `Up` only ends a drain: the last result of the health check applies again.
                let report = match &wanted.checked {
                    Some(checked) if stated == Health::Up => checked.clone(),
                    _ => stated.into(),
                };
                wanted.set(report, HealthSetter::Operator);
                if wanted.report.health == stated && has_own_start {
                    wanted.since_ms = stated_since_ms;
                }
            }
            false
        });

        if is_adopted {
            self.written.send_replace(Some(stated));
        }
        is_adopted
    }

    /// Keeps the stored record equal to the instance, for as long as `session` lasts. `revision` is that of the last put.
    async fn keep(&mut self, session: &Session, mut revision: i64, stop: &mut mpsc::Receiver<Stop>) -> End {
        let mut was_deleted = false;
        let mut watcher = self.client.watch(Keys::from(self.key())).open_at(revision + 1).ok();
        let mut retry = Backoff::default();
        let mut retry_log = RetryLog::default();
        // Whether the record must be put again.
        let mut dirty = false;
        // Whether the record must be re-read, because the watch ended and may have missed changes.
        let mut must_reread = false;
        // The earliest time for a write that changes only the reason.
        let mut reason_due = Instant::now();

        loop {
            let has_new_reason = self.wanted.borrow().report.reason != self.instance.reason;
            let mut change = None;
            let event = async {
                match &mut watcher {
                    Some(watcher) => watcher.next().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                request = stop.recv() => return End::Stopped(request.unwrap_or_default()),
                _ = session.lost() => return End::Lost,
                Ok(()) = self.wanted.changed() => {
                    if self.wants_new_health() {
                        dirty = true;
                        reason_due = Instant::now();
                    }
                }
                () = sleep_until(reason_due), if has_new_reason && !dirty => {
                    dirty = true;
                    reason_due = Instant::now() + REASON_INTERVAL;
                }
                () = retry.wait(), if dirty || must_reread => {}
                event = event => match event {
                    Some(Ok(batch)) => change = Change::newest_after(revision, batch.events),
                    Some(Err(error)) if error.kind() != ErrorKind::Closed => {
                        tracing::debug!(%error, "record watch ended");
                        watcher = None;
                        must_reread = true;
                        continue;
                    }
                    Some(Err(_)) | None => return End::Lost,
                },
            }

            if must_reread {
                match self.client.get(Get::new(self.key())).await {
                    Ok(response) => {
                        change = Some(response.first().cloned().map_or(Change::Deleted, Change::Put));
                        let keys = Keys::from(self.key());
                        watcher = self.client.watch(keys).open_at(response.header.revision + 1).ok();
                        must_reread = false;
                        if watcher.is_none() {
                            return End::Lost;
                        }
                    }
                    Err(error) => retry_log.failed(&self.name(), "record could not be read", &error),
                }
            }

            match change {
                Some(Change::Put(kv)) if !self.owns(&kv, session, Attempt::Later) => return End::Taken,
                Some(Change::Put(kv)) => {
                    self.adopt_operator_fields(&kv.value);
                    self.adopt_operator_health(&kv.value);
                    self.apply_wanted();
                    dirty |= kv.lease != session.lease()
                        || self.decode(&kv.value).as_ref() != Some(&self.instance);
                }
                Some(Change::Deleted) => {
                    // The first deletion is repaired, and a second one ends the registration.
                    // The end of the lease deletes the record too, and is no conflict.
                    if was_deleted && self.is_lease_alive(session).await {
                        return End::Taken;
                    }
                    was_deleted = true;
                    dirty = true;
                }
                None => {}
            }

            if dirty {
                match self.register(session, Attempt::Later).await.map_err(|error| or_lost(session, error)) {
                    Ok(put_revision) => {
                        revision = put_revision;
                        dirty = false;
                        retry.reset();
                        retry_log.succeeded();
                    }
                    Err(error) if error.kind() == ErrorKind::AlreadyRegistered => return End::Taken,
                    Err(error) => retry_log.failed(&self.name(), "record could not be put", &error),
                }
            }
        }
    }

    /// Returns whether the store confirms that the session's lease exists. An error counts as false.
    async fn is_lease_alive(&self, session: &Session) -> bool {
        matches!(self.client.lease_ttl(session.lease(), false).await, Ok(Some(_)))
    }

    /// Returns the state to write before the deletion. The last record shows how an instance has ended: it is down
    /// exactly after a crash.
    fn last_report(&self, failure: Option<HealthReport>) -> Option<HealthReport> {
        let wanted = self.wanted.borrow();
        let is_paused_by_operator = wanted.is_deliberate() && wanted.by == HealthSetter::Operator;
        if failure.is_some() && !is_paused_by_operator {
            return failure;
        }

        // A write without a response may have stored the health of the instance.
        let may_be_down =
            *self.written.borrow() == Some(Health::Down) || self.instance.health == Health::Down;
        may_be_down.then(HealthReport::shutting_down)
    }

    /// Deletes the record from whichever lease it has, and responds to the request.
    async fn stop(&mut self, Stop { failure, response }: Stop) {
        self.renewals.clear();

        let mut outcome = Ok(());
        for session in self.sessions.clone() {
            outcome = outcome.and(self.deregister(session, failure.clone()).await);
        }
        if let Some(response) = response {
            let _ = response.send(outcome);
        }
    }

    /// Deletes the record if it still has this session's lease, and closes the session. Returns the first error.
    async fn deregister(&mut self, session: Session, failure: Option<HealthReport>) -> Result<()> {
        let key = self.key();
        let has_own_lease = Compare::lease(key.clone(), Is::Equal, session.lease());

        if let Some(report) = self.last_report(failure) {
            self.health.send_modify(|wanted| wanted.set(report, HealthSetter::Process));
            self.apply_wanted();
            let put = Put::new(&key, self.instance.encode()).lease(session.lease());
            let txn = Txn::new().when(has_own_lease.clone()).and_then(put);
            // A full store refuses the put, and still accepts the deletion.
            if let Err(error) = self.client.commit_idempotent(txn).await {
                tracing::warn!(%error, service = self.instance.service, "last state of the instance not recorded");
            }
        }

        let deleted =
            self.client.commit_idempotent(Txn::new().when(has_own_lease).and_then(Delete::new(key))).await;
        let closed = session.close().await;
        deleted.map(drop).and(closed)
    }
}
