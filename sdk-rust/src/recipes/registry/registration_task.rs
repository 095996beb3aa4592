//! The background task behind a [`Registration`](super::Registration).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::FusedFuture as _;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::callees::Caller;
use super::drain_note::{self, DrainNote};
use super::earlier_leases::{EarlierLeases, Renewal};
use super::health::DesiredHealth;
use super::instance::{Health, Instance};
use super::reason::{HealthReport, REASON_INTERVAL};
use super::record_writer::RecordWriter;
use super::registration::{OnConflict, RegistrationEvent};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Event, EventKind, Keys};
use crate::outage::{RetryLog, is_outage};
use crate::recipes::retry::or_lost;
use crate::session::{BindLeases, Session};
use crate::watch::Watcher;

/// Interval at which a worker checks its siblings' processes. The lease of a dead one lasts another second (S-13).
const PROCESS_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Shortest time between two writes for new callees, so that a gateway's start causes only a few.
const CALLS_INTERVAL: Duration = Duration::from_secs(1);
/// Checks of the siblings' leases per TTL. Two of them fall into the last third of a lease.
const LEASE_CHECKS_PER_TTL: u32 = 6;

/// The background task that keeps one worker of an instance registered.
pub(super) struct RegistrationTask {
    pub client: Client,
    pub writer: RecordWriter,
    pub ttl: Duration,
    pub on_conflict: OnConflict,
    /// The health that this worker reports.
    pub wanted: watch::Receiver<DesiredHealth>,
    pub caller: Caller,
    /// The health that the stored record is known to have for this worker.
    pub written: watch::Sender<Option<Health>>,
    /// The drain that the note is known to have, and the time of its next renewal.
    pub noted: Option<(Health, Instant)>,
    pub events: mpsc::Sender<RegistrationEvent>,
    /// The sessions whose lease the record may have, oldest first. Revoking one before the record has moved
    /// would remove a live instance.
    pub sessions: Vec<Session>,
    pub earlier_leases: EarlierLeases,
    /// Keeps the leases alive from which the record has yet to move.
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

/// The request to deregister. The default is that of a dropped registration.
#[derive(Debug, Default)]
pub(super) struct Stop {
    /// The state to write first, if the owner has crashed.
    pub failure: Option<HealthReport>,
    pub response: Option<oneshot::Sender<Result<()>>>,
}

impl RegistrationTask {
    fn instance(&self) -> &Instance {
        &self.writer.state.last.instance
    }

    /// Returns the name of the registration in the log.
    fn name(&self) -> String {
        format!("{}/{}", self.instance().service, self.instance().id)
    }

    /// Reports that another client has ended the registration.
    fn report_conflict(&self) {
        tracing::warn!(
            name = self.name(),
            "registration lost, another client has taken or deleted its record"
        );
        let _ = self.events.try_send(RegistrationEvent::Conflict);
    }

    /// Puts the record with a live session. Returns that session.
    async fn begin(&mut self, attempt: Attempt) -> Result<Session> {
        if self.sessions.last().is_none_or(|session| session.check().is_err()) {
            // The lease outlives the session if the store was down, and a full store grants no other.
            let renew = |lost: &Session| self.earlier_leases.keep(&self.client, lost.lease(), self.ttl);
            self.renewals = self.sessions.iter().filter_map(renew).collect();

            let open = self.client.session().ttl(self.ttl).allow_short_ttl().keep_lease_on_loss();
            let bind = self.client.connections()?.options.bind_leases != Some(BindLeases::None);
            self.sessions.push(open.bind(bind).open().await?);
        }

        let session = self.sessions.last().expect("was just checked").clone();
        let on_conflict = if attempt == Attempt::First { self.on_conflict } else { OnConflict::Fail };
        self.apply_wanted();
        self.apply_calls();
        self.writer.join(session.lease(), on_conflict).await?;
        self.noted = self.writer.state.last.drain().map(|health| (health, Instant::now()));

        // The record has left the older leases, which can be revoked. Take this session out of the list first: the
        // record needs its lease, even if the session was lost meanwhile.
        self.sessions.pop();
        self.end_sessions();
        Ok(session)
    }

    /// Revokes the leases of the lost sessions. A live session ends with its last clone.
    pub fn end_sessions(&mut self) {
        self.renewals.clear();
        for session in self.sessions.drain(..).filter(|session| session.check().is_err()) {
            session.abandon_lease();
        }
    }

    /// Registers the instance, and again after each lost session, until it is deregistered, another instance takes its
    /// id, or the client is closed. `begun` receives the result of the first attempt.
    pub async fn run(&mut self, begun: oneshot::Sender<Result<()>>, mut stop: mpsc::Receiver<Stop>) {
        let mut begun = Some(begun);
        // After an outage of the store, the record must move before its old lease expires.
        let mut backoff = Backoff::within_ttl(self.ttl);
        // Number of successful registrations so far.
        let mut epoch = 0;
        let mut retry_log = RetryLog::default();

        loop {
            let attempt = if begun.is_some() { Attempt::First } else { Attempt::Later };
            let session = match self.begin(attempt).await {
                Ok(session) => session,
                Err(error) => {
                    if let Some(begun) = begun.take() {
                        // An outage doesn't fail the start.
                        let outcome = if is_outage(&error) { Ok(()) } else { Err(error.clone()) };
                        let is_caller_gone = begun.send(outcome).is_err();
                        if is_caller_gone || !is_outage(&error) {
                            return;
                        }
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
            self.sessions.push(session.clone());
            match begun.take() {
                Some(begun) => {
                    // A caller that is gone has also closed `stop`, which deregisters the instance below.
                    let _ = begun.send(Ok(()));
                }
                // If the queue is full, the event can be dropped: earlier `Reregistered` events are still queued.
                None => drop(self.events.try_send(RegistrationEvent::Reregistered { epoch })),
            }

            let _holding = session.deadline().holdings.add("session of the registration", &self.name());
            match self.keep(&session, &mut stop).await {
                End::Lost => {}
                End::Taken => {
                    self.report_conflict();
                    return;
                }
                End::Stopped(request) => return self.stop(request).await,
            }
        }
    }

    /// Copies the wanted health into the worker's entry.
    fn apply_wanted(&mut self) {
        let wanted = self.wanted.borrow_and_update();
        let state = &mut self.writer.state;
        state.worker.health = wanted.report.health;
        state.worker.reason.clone_from(&wanted.report.reason);
        state.since_ms = wanted.since_ms;
    }

    /// Adds the process's new callees to the worker's state. Returns whether there are any.
    fn apply_calls(&mut self) -> bool {
        let calls = &mut self.writer.state.calls;
        let count_before = calls.len();
        calls.extend(self.caller.callees(&self.client));
        calls.len() > count_before
    }

    /// Keeps the stored record up to date, for as long as `session` lasts.
    async fn keep(&mut self, session: &Session, stop: &mut mpsc::Receiver<Stop>) -> End {
        let mut watcher = self.watch().ok();
        let mut retry = Backoff::default();
        let mut retry_log = RetryLog::default();
        // The time of the next update if nothing else causes one.
        let mut update_due = Some(Instant::now());
        // The earliest time for a write that changes only the reason.
        let mut reason_due = Instant::now();
        let mut calls_due = Instant::now();
        let mut may_have_new_calls = false;
        let mut processes_due = Instant::now();
        let mut leases_due = Instant::now();
        let mut lease_check = self.writer.check_leases().fuse();

        loop {
            let has_new_reason = self.wanted.borrow().report.reason != self.writer.state.worker.reason;
            let has_siblings = self.writer.has_siblings();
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
                    if self.wanted.borrow().report.health == self.writer.state.worker.health {
                        continue;
                    }
                    self.apply_wanted();
                    reason_due = Instant::now();
                }
                () = sleep_until(reason_due), if has_new_reason => {
                    self.apply_wanted();
                    reason_due = Instant::now() + REASON_INTERVAL;
                }
                () = self.caller.changed(), if !may_have_new_calls => {
                    may_have_new_calls = true;
                    continue;
                }
                () = sleep_until(calls_due), if may_have_new_calls => {
                    may_have_new_calls = false;
                    if !self.apply_calls() {
                        continue;
                    }
                    calls_due = Instant::now() + CALLS_INTERVAL;
                }
                () = sleep_until(processes_due), if has_siblings => {
                    processes_due = Instant::now() + PROCESS_CHECK_INTERVAL;
                    if !self.writer.check_processes() {
                        continue;
                    }
                }
                event = event => match event {
                    Some(Ok(batch)) => self.observe(&batch.events),
                    Some(Err(error)) if error.kind() != ErrorKind::Closed => {
                        tracing::debug!(%error, "record watch ended");
                        watcher = None;
                        update_due = Some(Instant::now() + retry.next());
                        continue;
                    }
                    Some(Err(_)) | None => return End::Lost,
                },
                () = sleep_until(leases_due), if has_siblings && lease_check.is_terminated() => {
                    leases_due = Instant::now() + self.ttl / LEASE_CHECKS_PER_TTL;
                    lease_check = self.writer.check_leases().fuse();
                    continue;
                }
                states = &mut lease_check => match states {
                    Ok(states) => self.writer.note_leases(states),
                    Err(error) => tracing::debug!(%error, "leases of the other workers not checked"),
                },
                () = sleep_until(update_due.unwrap_or_else(Instant::now)), if update_due.is_some() => {}
            }

            // A watch that is refused again and again must keep its backoff.
            let had_watch = watcher.is_some();
            match self.update(session, &mut watcher).await {
                Ok(next) => {
                    update_due = next;
                    retry_log.succeeded();
                    if had_watch {
                        retry.reset();
                    }
                }
                Err(error) if error.kind() == ErrorKind::AlreadyRegistered => return End::Taken,
                Err(error) if error.kind() == ErrorKind::Closed => return End::Lost,
                Err(error) => {
                    update_due = Some(Instant::now() + retry.next());
                    retry_log.failed(&self.name(), "record could not be updated", &error);
                }
            }
        }
    }

    fn watch(&self) -> Result<Watcher> {
        self.client.watch(Keys::from(self.writer.key())).open_at(self.writer.revision() + 1)
    }

    fn observe(&mut self, events: &[Event]) {
        for Event { kind, kv, .. } in events {
            if kv.mod_revision > self.writer.revision() {
                self.writer.observe((*kind == EventKind::Put).then_some(kv), kv.mod_revision);
            }
        }
    }

    /// Brings the watch, the record and the drain note up to date. Returns when that is needed again.
    async fn update(&mut self, session: &Session, watcher: &mut Option<Watcher>) -> Result<Option<Instant>> {
        // A watch that has ended may have missed changes.
        if watcher.is_none() {
            self.writer.read().await?;
            *watcher = Some(self.watch()?);
        }

        if let Err(error) = self.writer.write(OnConflict::Fail).await {
            // A full store doesn't let the record move away from a dead sibling, but it still renews leases.
            let lease = self.writer.sibling_lease().filter(|_| is_outage(&error));
            let renewal = lease.and_then(|lease| self.earlier_leases.keep(&self.client, lease, self.ttl));
            self.renewals = Vec::from_iter(renewal);
            return Err(or_lost(session, error));
        }
        self.renewals.clear();
        self.written.send_replace(Some(self.writer.state.worker.health));

        self.update_note().await
    }

    /// Makes the drain note match the record, which is the holder's job. Returns the time of its next renewal.
    async fn update_note(&mut self) -> Result<Option<Instant>> {
        let drain = self.writer.state.last.drain();
        if !self.writer.is_holder() {
            self.noted = drain.map(|health| (health, Instant::now()));
            return Ok(None);
        }

        let is_current = match self.noted {
            Some((health, due)) => drain == Some(health) && Instant::now() < due,
            None => drain.is_none(),
        };
        if !is_current {
            let key = self.writer.key();
            if !DrainNote::of(&self.client, &key).update(drain, self.writer.revision()).await? {
                // The watch is about to report a newer record.
                return Ok(None);
            }
            self.noted = drain.map(|health| (health, Instant::now() + drain_note::RENEWAL_INTERVAL));
        }
        Ok(self.noted.map(|(_, due)| due))
    }

    /// Leaves the record, ends the sessions, and responds to the request with the first error.
    async fn stop(&mut self, Stop { failure, response }: Stop) {
        self.renewals.clear();

        let mut outcome = Ok(());
        if !self.sessions.is_empty() {
            outcome = self.writer.leave(failure.as_ref()).await;
        }

        // The record may still have this worker's lease. A sibling takes it over before that expires.
        let is_needed = self.sessions.iter().any(|session| self.writer.do_siblings_need(session.lease()));
        if is_needed || (outcome.is_err() && self.writer.has_siblings()) {
            self.sessions.drain(..).for_each(Session::detach);
        }
        for session in self.sessions.clone() {
            outcome = outcome.and(session.close().await);
        }

        if let Some(response) = response {
            let _ = response.send(outcome);
        }
    }
}
