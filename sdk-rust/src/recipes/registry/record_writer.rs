//! The requests with which one worker joins, updates and leaves the record of its instance (R-19, decision 90).
//!
//! Every write is a compare-and-swap. The worker whose lease the record has is called its holder.

use std::time::Duration;

use futures_util::future::{BoxFuture, try_join, try_join_all};
use tokio::sync::mpsc::WeakSender;

use super::drain_note::DrainNote;
use super::instance::{Health, Instance};
use super::layout::Layout;
use super::limits::{self, WORKERS_MAX};
use super::plan::{Plan, WorkerState};
use super::reason::{HealthReport, HealthSetter};
use super::record::Record;
use super::registration::OnConflict;
use super::registration_task::Stop;
use super::spellings;
use super::worker::Worker;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::clock::now_ms;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Op, Put, Txn};

/// A write fails only if another one succeeds, so this lets all workers start or stop at once.
const ATTEMPTS_MAX: usize = 2 * WORKERS_MAX;
/// Bounds of the random pause after a write has lost against another one.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A lease is about to expire with less than this part of its TTL. A running worker renews it at two thirds.
const EXPIRING_DIVISOR: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseState {
    Renewed,
    Expiring,
    Expired,
}

pub(super) struct RecordWriter {
    client: Client,
    pub state: WorkerState,
    /// Shows whether the application still wants the registration.
    owner: WeakSender<Stop>,
    /// The instance's key as of `revision`.
    stored: Option<KeyValue>,
    revision: i64,
    /// The lease of a record that was deleted while it listed this worker, until that deletion has been counted.
    deleted_from: Option<i64>,
    was_deleted: bool,
}

impl RecordWriter {
    pub fn new(client: Client, state: WorkerState, owner: WeakSender<Stop>) -> Self {
        Self { client, state, owner, stored: None, revision: 0, deleted_from: None, was_deleted: false }
    }

    pub fn key(&self) -> String {
        let instance = &self.state.last.instance;
        format!("services/{}/{}/{}", instance.namespace, instance.service, instance.id)
    }

    /// Returns the revision up to which changes of the record are known.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the record's lease if that is a sibling's.
    pub fn sibling_lease(&self) -> Option<i64> {
        let lease = self.stored.as_ref()?.lease;
        self.siblings().iter().any(|sibling| sibling.lease == lease).then_some(lease)
    }

    /// Returns whether other workers may lose their record if this lease is revoked.
    pub fn do_siblings_need(&self, lease: i64) -> bool {
        self.stored.as_ref().is_some_and(|kv| kv.lease == lease) && !self.siblings().is_empty()
    }

    pub fn is_holder(&self) -> bool {
        self.stored.as_ref().is_some_and(|kv| kv.lease == self.state.worker.lease)
    }

    pub fn has_siblings(&self) -> bool {
        self.state.last.workers.len() > 1
    }

    /// Returns the other workers in the stored record.
    fn siblings(&self) -> Vec<Worker> {
        let record = self.stored.as_ref().and_then(Record::read);
        let mut workers = record.map(|record| record.workers).unwrap_or_default();
        workers.retain(|worker| worker.id != self.state.worker.id);
        workers
    }

    /// Returns the siblings that this worker checks: the holder checks all, and the others only the holder.
    fn monitored(&self) -> impl Iterator<Item = &Worker> {
        let holder = self.stored.as_ref().map(|kv| kv.lease);
        let siblings = self.state.last.workers.iter().filter(|worker| worker.id != self.state.worker.id);
        siblings.filter(move |sibling| self.is_holder() || Some(sibling.lease) == holder)
    }

    /// Notes the state of the key at a revision.
    pub fn observe(&mut self, stored: Option<&KeyValue>, revision: i64) {
        if let Some(earlier) = &self.stored
            && stored.is_none_or(|kv| kv.create_revision != earlier.create_revision)
            && Record::read(earlier).is_some_and(|record| record.has_worker(&self.state.worker.id))
        {
            self.deleted_from = Some(earlier.lease);
        }
        self.stored = stored.map(KeyValue::detached);
        self.revision = revision;
    }

    pub async fn read(&mut self) -> Result<()> {
        let response = self.client.get(self.key()).await?;
        self.observe(response.first(), response.header.revision);
        Ok(())
    }

    /// Applies `write` if the key is unchanged, and reads the key in either case. Returns whether it was applied.
    async fn swap(&mut self, write: impl Into<Op>) -> Result<bool> {
        let key = self.key();
        let known = self.stored.as_ref().map_or(0, |kv| kv.mod_revision);
        let txn = Txn::new()
            .when(Compare::mod_revision(&key, Is::Equal, known))
            .and_then(write)
            .and_then(Get::new(&key))
            .or_else(Get::new(&key));
        let response = self.client.commit_idempotent(txn).await?;

        let get_index = usize::from(response.succeeded);
        self.observe(response.get(get_index).and_then(|get| get.first()), response.header.revision);
        Ok(response.succeeded)
    }

    /// Registers the worker with a new lease.
    pub async fn join(&mut self, lease: i64, on_conflict: OnConflict) -> Result<()> {
        self.state.worker.lease = lease;
        self.read().await?;

        // Deletions are counted for each session.
        self.deleted_from = None;
        self.was_deleted = false;
        self.write(on_conflict).await
    }

    /// Brings the stored record up to date. Sends no request if it is.
    ///
    /// Fails with `AlreadyRegistered` if another instance has the id, or after the second deletion of the record.
    pub async fn write(&mut self, on_conflict: OnConflict) -> Result<()> {
        let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
        for _ in 0..ATTEMPTS_MAX {
            self.count_deletion().await?;
            if !self.state.has_joined {
                // Joining only to leave again would delay the other workers. But if a write was applied without a
                // response, the record has this lease and must be handed over.
                if self.owner.strong_count() == 0 && !self.is_holder() {
                    return Err(Error::new(ErrorKind::Closed, "registration was cancelled"));
                }
                self.find_exited(self.siblings());
            }

            let record = match self.state.plan(self.stored.as_ref(), now_ms()) {
                Plan::Keep(record) => {
                    self.accept(record);
                    return Ok(());
                }
                Plan::Update(record) => {
                    // An operator's edit must survive even if the record expires before this write succeeds.
                    if self.state.has_joined {
                        self.state.last.clone_from(&record);
                    }
                    record
                }
                Plan::Conflict if on_conflict != OnConflict::Takeover => return Err(self.conflict()),
                Plan::Create | Plan::Conflict => self.new_record().await?,
            };

            let value = record.encode();
            limits::check_shared(record.workers.len(), &value)?;
            if self.swap(Put::new(self.key(), value).lease(self.state.worker.lease)).await? {
                self.accept(record);
                return Ok(());
            }

            backoff.wait().await;
            self.read().await?;
        }
        Err(contended())
    }

    fn conflict(&self) -> Error {
        let other =
            self.stored.as_ref().and_then(super::layout::read).map(|other| other.addr()).unwrap_or_default();
        let text = format!(
            "another instance is registered under this id, give each server its own id or FOLKMOOT_INSTANCE_ID \
             key={:?} address={:?} other_address={other:?}",
            self.key(),
            self.state.last.instance.addr()
        );
        Error::new(ErrorKind::AlreadyRegistered, text)
    }

    async fn new_record(&self) -> Result<Record> {
        let Instance { namespace, service, .. } = &self.state.last.instance;
        let layout = Layout::of(namespace);
        let key = self.key();
        let note = DrainNote::of(&self.client, &key);
        let spelling = Box::pin(spellings::check_in_store(&self.client, layout.prefix(), service));
        let (drain, ()) = try_join(note.read(), spelling).await?;

        let mut record = self.state.new_record(now_ms());
        if let Some(drain) = drain {
            record.set_by_operator(drain, now_ms());
        }
        Ok(record)
    }

    /// Notes that the store has this record.
    fn accept(&mut self, record: Record) {
        self.state.last = record;
        self.state.has_joined = true;
        self.state.dead.clear();
        self.state.expiring = None;
    }

    /// Fails if an operator has deleted the record for the second time.
    async fn count_deletion(&mut self) -> Result<()> {
        let Some(lease) = self.deleted_from.take() else { return Ok(()) };

        // The end of a lease deletes the record too.
        let is_by_operator = lease_state(&self.client, lease).await? != LeaseState::Expired;
        if is_by_operator && self.was_deleted {
            return Err(Error::new(ErrorKind::AlreadyRegistered, "record was deleted twice"));
        }
        self.was_deleted |= is_by_operator;
        Ok(())
    }

    /// Looks for siblings whose process has exited. Returns whether it has found a new one.
    pub fn check_processes(&mut self) -> bool {
        self.find_exited(self.monitored().cloned().collect())
    }

    fn find_exited(&mut self, siblings: Vec<Worker>) -> bool {
        let mut has_found = false;
        for sibling in siblings {
            if self.state.worker.sees_exit_of(&sibling) {
                has_found |= self.state.dead.insert(sibling.lease);
            }
        }
        has_found
    }

    /// Looks for siblings that no longer renew their lease: they are frozen, cut off, or have died out of sight.
    ///
    /// The future doesn't borrow the writer, so a slow response delays no write. Its result goes to [`Self::note_leases`].
    pub fn check_leases(&self) -> BoxFuture<'static, Result<Vec<(i64, LeaseState)>>> {
        let mut requests = Vec::new();
        for &Worker { lease, .. } in self.monitored() {
            let client = self.client.clone();
            requests.push(async move { lease_state(&client, lease).await.map(|state| (lease, state)) });
        }
        Box::pin(try_join_all(requests))
    }

    pub fn note_leases(&mut self, states: Vec<(i64, LeaseState)>) {
        for (lease, state) in states {
            match state {
                LeaseState::Renewed => {}
                LeaseState::Expiring => self.state.expiring = Some(lease),
                LeaseState::Expired => _ = self.state.dead.insert(lease),
            }
        }
    }

    /// Removes the worker from the record, and leaves that on a sibling's lease. The last worker deletes it.
    pub async fn leave(&mut self, failure: Option<&HealthReport>) -> Result<()> {
        let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
        for _ in 0..ATTEMPTS_MAX {
            match self.try_leave(failure).await {
                Ok(true) => return Ok(()),
                // A missing lease is that of the successor, which has just ended.
                Err(error) if error.kind() != ErrorKind::LeaseNotFound => return Err(error),
                _ => backoff.wait().await,
            }
        }
        Err(contended())
    }

    /// Returns false if the record has changed meanwhile.
    async fn try_leave(&mut self, failure: Option<&HealthReport>) -> Result<bool> {
        self.read().await?;
        self.find_exited(self.siblings());

        let Some(kv) = &self.stored else { return Ok(true) };
        let holder = kv.lease;
        let record = self.state.shared_record(kv, now_ms());
        let Some(mut record) = record.filter(|record| record.has_worker(&self.state.worker.id)) else {
            return Ok(true);
        };

        let mut rest = record.clone();
        rest.workers.retain(|worker| worker.id != self.state.worker.id);
        if let Some(successor) = self.find_successor(&rest, holder).await? {
            rest.update_health(now_ms());
            let put = Put::new(self.key(), rest.encode());
            return match self.swap(put.clone().lease(successor)).await {
                // After a token's rotation, the lease can be another user's (decision 82). Its worker takes the record
                // over when it sees that the holder has left.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    self.swap(put.keep_lease()).await
                }
                outcome => outcome,
            };
        }

        if let Some(HealthReport { health, reason }) = last_report(&record, failure) {
            record.workers = vec![Worker { health, reason, ..self.state.worker.clone() }];
            record.set_by_operator(Health::Up, now_ms());
            match self.swap(Put::new(self.key(), record.encode()).keep_lease()).await {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                // A full store refuses the put, and still accepts the deletion.
                Err(error) => {
                    let service = &record.instance.service;
                    tracing::warn!(%error, service, "last state of the instance not recorded");
                }
            }
        }
        self.swap(Delete::new(self.key())).await
    }

    /// Returns the lease of a worker that can hold the record. Prefers one that is being renewed, and then `holder`.
    async fn find_successor(&self, record: &Record, holder: i64) -> Result<Option<i64>> {
        let mut leases: Vec<_> = record.workers.iter().map(|worker| worker.lease).collect();
        leases.sort_by_key(|lease| *lease != holder);

        let mut expiring = None;
        for lease in leases {
            match lease_state(&self.client, lease).await? {
                LeaseState::Renewed => return Ok(Some(lease)),
                LeaseState::Expiring => expiring = Some(lease),
                LeaseState::Expired => {}
            }
        }
        Ok(expiring)
    }
}

async fn lease_state(client: &Client, lease: i64) -> Result<LeaseState> {
    Ok(match client.lease_ttl(lease, false).await? {
        None => LeaseState::Expired,
        Some(ttl) if ttl.remaining < ttl.granted / EXPIRING_DIVISOR => LeaseState::Expiring,
        Some(_) => LeaseState::Renewed,
    })
}

/// Returns the state to write before the deletion. The last record shows how an instance has ended: it is down exactly
/// after a crash.
fn last_report(record: &Record, failure: Option<&HealthReport>) -> Option<HealthReport> {
    match failure {
        Some(failure) if record.drain().is_none() => Some(failure.clone().set_by(HealthSetter::Process)),
        _ => (record.instance.health == Health::Down).then(HealthReport::shutting_down),
    }
}

fn contended() -> Error {
    Error::new(ErrorKind::Conflict, "record changed during every attempt to put it")
}
