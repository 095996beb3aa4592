//! Many registrations on one lease, for a process that registers other applications.
//!
//! The caller states which instances should exist. One task makes the store match, with one session and a watch
//! for each record.

use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::drain_note::{self, DrainNote};
use super::earlier_leases::{EarlierLeases, Renewal};
use super::instance::{Health, Instance, unique};
use super::reason::{HealthReport, HealthSetter};
use super::record_watches::RecordWatches;
use super::{Registry, WRITE_ATTEMPTS_MAX, limits, segment, spellings};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::clock::now_ms;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Op, Put, Txn};
use crate::outage::RetryLog;
use crate::recipes::retry::or_lost;
use crate::runtime;
use crate::session::Session;
use crate::watch::WatchBatch;

/// Bounds of the number of records that are written at a time. A session starts low, because a whole fleet may start
/// with it.
const WRITES_MIN: usize = 2;
const WRITES_MAX: usize = 128;
/// A slower round of writes halves that number, and a quicker one doubles it.
const SLOW_ROUND: Duration = Duration::from_millis(500);
/// Records in one read. It is small, so that each group of a fleet finds its earlier lease soon.
const READS_MAX: usize = 16;
/// No record has this revision, so a write that requires it reads the record instead.
const UNKNOWN_REVISION: i64 = -1;

/// Instances that stay registered on one lease. It needs permission to read the whole namespace.
///
/// A new instance replaces an existing record of its id without a gap, and keeps an operator's drain. Dropping the group
/// leaves the records until the TTL ends, so a process that restarts within that time is not noticed. Its new group
/// renews the earlier lease until the records have moved.
#[derive(Debug)]
pub struct RegistrationGroup {
    registry: Registry,
    ttl: Duration,
    incarnation: String,
    /// Has no bound: the task empties it after each round of requests, and keeps one entry for each key.
    changes: mpsc::UnboundedSender<Change>,
    pid: u32,
}

struct Change {
    key: Bytes,
    wanted: Wanted,
    outcome: oneshot::Sender<Result<()>>,
}

enum Wanted {
    Present(Record),
    Removed(Ending),
    /// Only tests whether the key is written.
    Unchanged,
}

/// An encoded instance, without the start of its health.
#[derive(PartialEq)]
struct Record {
    value: Bytes,
    report: HealthReport,
}

#[derive(Clone, Copy)]
enum Ending {
    Orderly,
    Failed,
}

impl RegistrationGroup {
    pub(super) fn start(registry: &Registry, ttl: Duration) -> Result<Self> {
        let (changes, receiver) = mpsc::unbounded_channel();
        let task = GroupTask {
            client: registry.client.clone(),
            prefix: registry.layout.writable_prefix()?.to_owned(),
            ttl,
            session: None,
            watches: RecordWatches::default(),
            leases: Vec::new(),
            earlier_leases: EarlierLeases::default(),
            swept_at: Instant::now(),
            writes_max: WRITES_MIN,
            last_written: Bytes::new(),
            entries: HashMap::new(),
            unread: BTreeSet::new(),
            dirty: BTreeSet::new(),
            failed: BTreeSet::new(),
        };
        registry.client.connections()?.handle.spawn(task.run(receiver));
        Ok(Self { registry: registry.clone(), ttl, incarnation: unique(), changes, pid: runtime::pid() })
    }

    /// Adds an instance, or replaces the one with the same service and id. An unchanged instance causes no write.
    ///
    /// The change is queued by this call. The future reports the first attempt to store it, and may be dropped. Failed
    /// attempts are repeated. The group sets `since_ms`, and keeps that of an earlier record with the same health.
    /// It also sets `namespace`, `incarnation` and `ttl`.
    ///
    /// # Errors
    /// [`InvalidArgument`](ErrorKind::InvalidArgument) if the instance is invalid or too large; nothing is queued then.
    /// [`AlreadyRegistered`](ErrorKind::AlreadyRegistered) while a later process has taken the id over, or the service
    /// is registered in another spelling.
    pub fn put(&self, mut instance: Instance) -> impl Future<Output = Result<()>> + Send + use<> {
        self.registry.layout.namespace().clone_into(&mut instance.namespace);
        instance.incarnation.clone_from(&self.incarnation);
        instance.ttl = self.ttl.as_secs();
        let report = instance.report().set_by(HealthSetter::Process);
        // The task of the group sets the time when it writes the record.
        let unknown_since_ms = 0;
        instance.set_report(report.clone(), unknown_since_ms);

        let record = encode_reported(&instance, instance.health).into_boxed_slice();

        let key = instance.check_for_group().and_then(|()| self.key(&instance.service, &instance.id));
        self.queue(key, Wanted::Present(Record { value: record.into(), report }))
    }

    /// Removes an instance of this group, which ends in order. The future is like that of [`put`](Self::put).
    pub fn remove(&self, service: &str, id: &str) -> impl Future<Output = Result<()>> + Send + use<> {
        self.queue(self.key(service, id), Wanted::Removed(Ending::Orderly))
    }

    /// Like [`remove`](Self::remove), but the end counts as a crash, with the last reason of the instance. It stays
    /// orderly if the instance is draining or in maintenance.
    pub fn fail(&self, service: &str, id: &str) -> impl Future<Output = Result<()>> + Send + use<> {
        self.queue(self.key(service, id), Wanted::Removed(Ending::Failed))
    }

    /// Returns a future that fails if a write of this instance is outstanding. Sends no request.
    pub fn confirm(&self, service: &str, id: &str) -> impl Future<Output = Result<()>> + Send + use<> {
        self.queue(self.key(service, id), Wanted::Unchanged)
    }

    /// Returns the key of an instance. Fails if a name is invalid, or in a forked child.
    fn key(&self, service: &str, id: &str) -> Result<Bytes> {
        if self.pid != runtime::pid() {
            return Err(Error::forked());
        }
        Ok(format!("{}{}", self.registry.writable_prefix(service)?, segment("id", id)?).into())
    }

    /// Sends a change to the task now, and returns the future of its outcome. An error in `key` is returned by that
    /// future.
    fn queue(&self, key: Result<Bytes>, wanted: Wanted) -> impl Future<Output = Result<()>> + use<> {
        let (outcome, receiver) = oneshot::channel();
        let queued = match key {
            Ok(key) => {
                // If the task has ended, `outcome` is dropped, and the future reports that.
                let _ = self.changes.send(Change { key, wanted, outcome });
                Ok(())
            }
            Err(error) => Err(error),
        };

        async move {
            queued?;
            receiver.await.unwrap_or_else(|_| Err(Error::closed("the group")))
        }
    }
}

/// The wanted and the last known state of one key.
#[derive(Default)]
struct Entry {
    record: Option<Record>,
    /// The record before its removal.
    removed: Option<(Record, Ending)>,
    /// The health of the stored record, as far as it is known.
    stored_health: Option<Health>,
    /// The health to store, and its start in milliseconds since 1970.
    since: Option<(Health, i64)>,
    /// Revision of the stored record that the next write may replace; 0 for none.
    revision: i64,
    /// Whether the group still has to take the key over from an earlier process.
    is_new: bool,
    /// Keeps the stored record alive until it has the lease of the current session.
    renewal: Option<Arc<Renewal>>,
    /// `Draining` or `Maintenance`, if an operator has set it.
    operator_health: Option<Health>,
    waiters: Vec<oneshot::Sender<Result<()>>>,
}

impl Entry {
    /// Returns the state to store next, or `None` to delete the key. The health of an operator comes first.
    fn report(&self) -> Option<HealthReport> {
        match (&self.record, self.operator_health) {
            (Some(_), Some(health)) => Some(HealthReport::from(health).set_by(HealthSetter::Operator)),
            (Some(record), None) => Some(record.report.clone()),
            (None, _) => self.last_report(),
        }
    }

    /// Returns the state to store before the deletion, if the stored one would show the wrong ending.
    fn last_report(&self) -> Option<HealthReport> {
        let (record, ending) = self.removed.as_ref()?;
        match (ending, self.stored_health?) {
            (Ending::Orderly, Health::Down) => Some(HealthReport::shutting_down()),
            (Ending::Failed, Health::Starting | Health::Up | Health::Degraded) => {
                Some(Health::Down.because(&record.report.reason).set_by(HealthSetter::Check))
            }
            _ => None,
        }
    }

    /// Returns the start of `health`, which is now if the entry had another one.
    fn start_of(&mut self, health: Health) -> i64 {
        self.since.take_if(|(earlier, _)| *earlier != health);
        let (_, since_ms) = self.since.get_or_insert_with(|| (health, now_ms()));
        *since_ms
    }

    /// Returns the value that stores `report`.
    fn value(&mut self, report: &HealthReport) -> Result<Bytes> {
        let since_ms = self.start_of(report.health);
        let record = match (&self.record, &self.removed) {
            (Some(record), _) => Some(record.value.to_vec()),
            // A later process must not take the last state for the drain of an operator.
            (None, Some((record, _))) => Instance::edit(&record.value, |fields| {
                fields.insert("reported".to_owned(), json!(report.health));
            }),
            (None, None) => None,
        };
        let value = record.and_then(|record| Instance::with_health(&record, report, since_ms));
        value.map(Bytes::from).ok_or_else(|| Error::internal("record of a group cannot be encoded"))
    }

    /// Takes over what a stored record states: the health of an operator, and the start of an unchanged health.
    fn adopt(&mut self, stored: &[u8]) {
        self.operator_health = operator_health(stored);
        self.stored_health = Instance::stated_health(stored);

        let since_ms = Instance::stated_since_ms(stored);
        if let Some(report) = self.report()
            && self.stored_health == Some(report.health)
            && since_ms != 0
        {
            self.since = Some((report.health, since_ms));
        }
    }

    /// Makes the stored record match. `leases` are those that records of this group may have.
    ///
    /// Each write requires the last known revision. After a mismatch, the stored record decides whether to try again.
    /// Fails with `AlreadyRegistered` if it belongs to another process.
    async fn store(&mut self, key: &Bytes, session: &Session, leases: &[i64]) -> Result<()> {
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let report = self.report();
            let write: Op = match &report {
                Some(report) => Put::new(key, self.value(report)?).lease(session.lease()).into(),
                None => Delete::new(key.clone()).into(),
            };
            let same = Compare::mod_revision(key.clone(), Is::Equal, self.revision);
            let txn = Txn::new().when(same).and_then(write).or_else(Get::new(key.clone()));
            let is_last_report = self.record.is_none() && report.is_some();
            let response = match session.client().commit_idempotent(txn).await {
                Ok(response) => response,
                // A full store refuses the put, and still accepts the deletion.
                Err(error) if is_last_report && error.kind() == ErrorKind::ResourceExhausted => {
                    tracing::warn!(%error, "last state of the instance not recorded");
                    self.removed = None;
                    continue;
                }
                Err(error) => return Err(error),
            };

            if response.succeeded {
                self.revision = response.header.revision;
                self.stored_health = report.map(|report| report.health);
                // The next attempt deletes the key.
                if is_last_report {
                    continue;
                }
                return Ok(());
            }

            let Some(kv) = response.get(0).and_then(|get| get.first()) else {
                self.revision = 0;
                self.stored_health = None;
                continue;
            };
            // A `put` by another client removes the lease, but the record still belongs to this group.
            let has_lost_lease = kv.lease == 0 && (self.revision != 0 || self.record.is_some());
            // A new entry takes the key over from an earlier process, whatever its lease.
            let may_replace = self.is_new || has_lost_lease || leases.contains(&kv.lease);
            if !may_replace {
                // This group's record is gone already, and that of the other process must stay.
                if self.record.is_none() {
                    return Ok(());
                }
                let text = format!("another process has taken over this id key={:?}", kv.key_text());
                return Err(Error::new(ErrorKind::AlreadyRegistered, text));
            }

            self.revision = kv.mod_revision;
            self.adopt(&kv.value);
            // The stored record already matches, for example after a write whose response was lost.
            if self.record.is_some()
                && kv.lease == session.lease()
                && let Some(report) = self.report()
                && self.value(&report)? == kv.value
            {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Conflict, "record changed during every attempt to put it"))
    }
}

/// Returns the node that a record names.
fn stated_node(record: &[u8]) -> Option<String> {
    Some(limits::parse(record)?["Metadata"]["node"].as_str()?.to_owned())
}

/// Returns the record of an instance that another process registers, and for which that one has `reported` a health.
///
/// An operator changes only `health`, so the two show later whether the record was edited.
pub fn encode_reported(instance: &Instance, reported: Health) -> Vec<u8> {
    // The format of etcd's package `naming`, as in `Instance::encode`.
    let mut record = json!({"Op": 0, "Addr": instance.addr(), "Metadata": instance});
    record["Metadata"]["reported"] = json!(reported);
    record.to_string().into_bytes()
}

/// Returns the health that a group or a link has given a record.
pub fn reported_health(record: &[u8]) -> Option<Health> {
    let record = limits::parse(record)?;
    serde::Deserialize::deserialize(&record["Metadata"]["reported"]).ok()
}

/// Returns `Draining` or `Maintenance` if an operator has set it in this record.
///
/// An operator changes `health` but not `reported`, so a later process can still tell which of them drained a record.
pub fn operator_health(record: &[u8]) -> Option<Health> {
    let stated = Instance::stated_health(record)?;
    let is_edited = reported_health(record) != Some(stated);
    (is_edited && stated.is_paused()).then_some(stated)
}

/// Returns whether a retry would fail too, however long the group waits for the store.
fn is_permanent(error: &Error) -> bool {
    match error.kind() {
        ErrorKind::AuthFailed => !error.was_accepted(),
        ErrorKind::PermissionDenied | ErrorKind::InvalidArgument | ErrorKind::TooManyOps => true,
        _ => false,
    }
}

struct GroupTask {
    client: Client,
    prefix: String,
    ttl: Duration,
    session: Option<Session>,
    watches: RecordWatches,
    /// The leases that records may have, newest last. Old ones expire, because revoking them could remove a record.
    leases: Vec<i64>,
    earlier_leases: EarlierLeases,
    /// Time of the start, or of the last search for leftovers on the earlier leases.
    swept_at: Instant,
    /// Number of records in the next round of writes.
    writes_max: usize,
    /// The next round continues after this key, so that keys that fail or change often cannot starve the others.
    last_written: Bytes,
    entries: HashMap<Bytes, Entry>,
    /// Keys to read before the next write, because they may have a record on an earlier lease.
    unread: BTreeSet<Bytes>,
    /// Keys to write now.
    dirty: BTreeSet<Bytes>,
    /// Keys to write after a pause.
    failed: BTreeSet<Bytes>,
}

impl GroupTask {
    /// Applies the caller's changes and repairs those of other clients, until the group is dropped or the client
    /// closed.
    async fn run(mut self, mut changes: mpsc::UnboundedReceiver<Change>) {
        let mut backoff = Backoff::within_ttl(self.ttl);
        let mut retry_at = None;
        let mut retry_log = RetryLog::default();
        let mut received = Vec::new();
        let mut renew_notes_at = Instant::now() + drain_note::RENEWAL_INTERVAL;

        loop {
            let lost = async {
                let Some(session) = &self.session else { return pending().await };
                session.lost().await
            };
            let mut is_due = false;
            tokio::select! {
                count = changes.recv_many(&mut received, usize::MAX) => match count {
                    // The group was dropped.
                    0 => break,
                    _ => received.drain(..).for_each(|change| self.accept(change)),
                },
                _ = lost => self.forget_session(),
                (key, batch) = self.watches.next() => self.observe(key, batch),
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    self.dirty.append(&mut self.failed);
                    retry_at = None;
                }
                () = sleep_until(renew_notes_at) => {
                    self.renew_drain_notes();
                    renew_notes_at = Instant::now() + drain_note::RENEWAL_INTERVAL;
                }
                // Ready at once, so that dirty keys are written without a wait.
                () = async {}, if !self.dirty.is_empty() => is_due = true,
            }

            if is_due && let Err(error) = self.write().await {
                if error.kind() == ErrorKind::Closed {
                    break;
                }
                retry_log.failed(&self.prefix, "registration failed", &error);

                if error.kind() == ErrorKind::ResourceExhausted && self.swept_at.elapsed() >= self.ttl {
                    self.swept_at = Instant::now();
                    if let Err(error) = self.delete_leftovers().await {
                        tracing::warn!(%error, "cannot delete the removed instances of an earlier lease");
                    }
                }
            }

            if !self.failed.is_empty() {
                retry_at.get_or_insert_with(|| Instant::now() + backoff.next());
            } else if self.dirty.is_empty() {
                // All records have the newest lease now.
                self.leases.drain(..self.leases.len().saturating_sub(1));
                backoff.reset();
                retry_log.succeeded();
            }
        }
    }

    /// Starts to renew the notes of the drained instances. The next renewal makes up for a failure.
    fn renew_drain_notes(&self) {
        for (key, entry) in &self.entries {
            let Some(drain) = entry.operator_health.filter(|_| entry.record.is_some()) else { continue };
            let (client, key, revision) =
                (self.client.clone(), String::from_utf8_lossy(key).into_owned(), entry.revision);
            tokio::spawn(async move { DrainNote::of(&client, &key).update(Some(drain), revision).await });
        }
    }

    /// Marks all records for a write with the next session.
    fn forget_session(&mut self) {
        // The lease outlives the session if the store was down.
        let lost = self.session.take();
        let renewal = lost.and_then(|lost| self.earlier_leases.keep(&self.client, lost.lease(), self.ttl));
        self.writes_max = WRITES_MIN;

        // A restored store has records with the leases of any earlier time.
        for (key, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.record.is_some()) {
            entry.is_new = true;
            entry.renewal = entry.renewal.take().or_else(|| renewal.clone());
            self.unread.insert(key.clone());
        }
        self.dirty.extend(self.entries.keys().cloned());
    }

    /// Records the caller's change, and marks its key for a write. Responds at once if the store has that state
    /// already.
    fn accept(&mut self, Change { key, wanted, outcome }: Change) {
        let is_pending = self.dirty.contains(&key) || self.failed.contains(&key);
        let (record, ending) = match wanted {
            Wanted::Present(record) => (Some(record), None),
            Wanted::Removed(ending) => (None, Some(ending)),
            Wanted::Unchanged => {
                let unwritten = Error::new(ErrorKind::FailedPrecondition, "record is not written yet");
                let _ = outcome.send(if is_pending { Err(unwritten) } else { Ok(()) });
                return;
            }
        };
        let wanted = self.entries.get(&key).and_then(|entry| entry.record.as_ref());
        if !is_pending && wanted == record.as_ref() {
            let _ = outcome.send(Ok(()));
            return;
        }

        let entry = self.entries.entry(key.clone()).or_default();
        // An added instance may take its key over from an earlier process. An update may not.
        if entry.record.is_none() && record.is_some() {
            entry.is_new = true;
            self.unread.insert(key.clone());
        }
        let earlier = std::mem::replace(&mut entry.record, record);
        // A repeated removal keeps the ending of the first.
        if earlier.is_some() || entry.record.is_some() {
            entry.removed = earlier.zip(ending);
        }
        // The health starts now, even if an outage delays its write.
        if let Some(report) = entry.report() {
            entry.start_of(report.health);
        }
        entry.waiters.push(outcome);
        self.failed.remove(&key);
        self.dirty.insert(key);
    }

    /// Marks a record that another client has changed. `None` is the end of its watch.
    fn observe(&mut self, key: Bytes, batch: Option<WatchBatch>) {
        let Some(batch) = batch else {
            // Changes may be missed from now on, so compare the record after a pause. That also opens a new watch.
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.revision = if entry.revision == 0 { 0 } else { UNKNOWN_REVISION };
                self.failed.insert(key);
            }
            return;
        };

        for event in batch.events {
            match self.entries.get_key_value(&event.kv.key) {
                Some((key, entry)) if event.kv.mod_revision > entry.revision => {
                    self.dirty.insert(key.clone());
                }
                // A put that timed out can take effect after the removal, and would last as long as the lease.
                None if self.leases.contains(&event.kv.lease) => {
                    self.dirty.insert(event.kv.key);
                }
                _ => {}
            }
        }
    }

    /// Reads the records that the group is about to take over.
    async fn read_earlier_records(&mut self) -> Result<()> {
        while !self.unread.is_empty() {
            // An interrupted takeover leaves the first and the last keys on different leases.
            let mut unread = self.unread.iter().cloned();
            let mut keys: Vec<_> = unread.by_ref().take(READS_MAX / 2).collect();
            keys.extend(unread.rev().take(READS_MAX / 2));

            let txn = keys.iter().fold(Txn::new(), |txn, key| txn.and_then(Get::new(key.clone())));
            let response = match self.client.commit_idempotent(txn).await {
                Ok(response) => Some(response),
                // One key must not block the others. Each write reads its record too, and reports its own error.
                Err(error) if is_permanent(&error) => None,
                Err(error) => return Err(error),
            };

            // The record of a drained instance may have expired during a restart.
            let is_absent = |index| {
                response.as_ref().and_then(|read| read.get(index)).is_some_and(|get| get.kvs.is_empty())
            };
            let absent = Vec::from_iter(
                (0..keys.len()).filter(|index| is_absent(*index)).map(|index| keys[index].clone()),
            );
            if !absent.is_empty() {
                for (key, drain) in absent.iter().zip(DrainNote::read_all(&self.client, &absent).await?) {
                    if let Some(entry) = self.entries.get_mut(key) {
                        entry.operator_health = drain.or(entry.operator_health);
                    }
                }
            }

            for (index, key) in keys.iter().enumerate() {
                self.unread.remove(key);
                if let Some(get) = response.as_ref().and_then(|response| response.get(index)) {
                    self.prepare_takeover(key, get.first());
                }
            }
        }
        Ok(())
    }

    /// Makes the next write replace `stored`, and keeps that record alive until then.
    fn prepare_takeover(&mut self, key: &Bytes, stored: Option<&KeyValue>) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        let Some(kv) = stored else {
            entry.revision = 0;
            entry.stored_health = None;
            entry.renewal = None;
            return;
        };
        if entry.revision != kv.mod_revision {
            entry.revision = kv.mod_revision;
            entry.adopt(&kv.value);
        }

        let is_earlier = kv.lease != 0 && Some(kv.lease) != self.session.as_ref().map(Session::lease);
        // The lease of any other writer may also hold the locks of a dead process.
        let is_of_group = reported_health(&kv.value).is_some();
        entry.renewal = if is_earlier && is_of_group {
            self.earlier_leases.keep(&self.client, kv.lease, self.ttl)
        } else {
            None
        };
    }

    /// Deletes the unwanted records on the earlier leases. While the store is full, no record can move, so these leases
    /// would keep them for ever.
    async fn delete_leftovers(&mut self) -> Result<()> {
        // An earlier lease can also belong to the running group of another node, which had one of these ids.
        let mut wanted = self.entries.values().filter_map(|entry| entry.record.as_ref());
        let Some(node) = wanted.find_map(|record| stated_node(&record.value)) else { return Ok(()) };
        let is_wanted = |key: &Bytes| self.entries.get(key).is_some_and(|entry| entry.record.is_some());

        for lease in self.earlier_leases.ids() {
            let Some(attached) = self.client.lease_ttl(lease, true).await? else { continue };
            for key in attached.keys {
                if is_wanted(&key) || !key.starts_with(self.prefix.as_bytes()) {
                    continue;
                }

                let stored = self.client.get(Get::new(key.clone())).await?;
                let Some(kv) = stored.first() else { continue };
                if kv.lease == lease && stated_node(&kv.value).as_ref() == Some(&node) {
                    let same = Compare::mod_revision(key.clone(), Is::Equal, kv.mod_revision);
                    self.client.commit_idempotent(Txn::new().when(same).and_then(Delete::new(key))).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the keys of the next round of writes.
    fn next_writes(&self) -> Vec<Bytes> {
        let later = self.dirty.range::<Bytes, _>((Bound::Excluded(&self.last_written), Bound::Unbounded));
        let earlier = self.dirty.range::<Bytes, _>(..=&self.last_written);
        later.chain(earlier).take(self.writes_max).cloned().collect()
    }

    /// Prepares the writes of `keys`: opens their watches and the session, unless they are open. Returns the session.
    async fn connect(&mut self, keys: &[Bytes]) -> Result<Session> {
        // This comes first, because the grant of a lease waits behind the writes of all other groups.
        self.read_earlier_records().await?;

        let unwatched: Vec<_> = keys.iter().filter(|key| !self.watches.contains(key)).cloned().collect();
        if !unwatched.is_empty() {
            let revision = self.client.get(Get::new(&self.prefix)).await?.header.revision;
            for key in unwatched {
                self.watches.open(&self.client, key, revision + 1)?;
            }
        }

        if let Some(session) = &self.session {
            return Ok(session.clone());
        }

        let open = self.client.session().ttl(self.ttl).allow_short_ttl().keep_lease_on_loss();
        // The lease is not bound to the connection, so the records outlast a restart of this process within the TTL.
        let session = open.bind(false).open().await?;
        self.leases.push(session.lease());
        session.deadline().holdings.add("session of the registrations", &self.prefix).keep();
        Ok(self.session.insert(session).clone())
    }

    /// Returns the errors of the keys that would be created in a second spelling of their service.
    fn check_spellings(&self, keys: &[Bytes]) -> impl Future<Output = HashMap<Bytes, Error>> + use<> {
        let mut by_service = HashMap::<_, Vec<_>>::new();
        for key in keys {
            let is_created = |entry: &Entry| entry.is_new && entry.revision == 0 && entry.record.is_some();
            if self.entries.get(key).is_some_and(is_created) {
                let service = key[self.prefix.len()..].split(|byte| *byte == b'/').next().unwrap_or_default();
                by_service
                    .entry(String::from_utf8_lossy(service).into_owned())
                    .or_default()
                    .push(key.clone());
            }
        }

        let check = |(service, keys): (String, Vec<Bytes>)| {
            let (client, prefix) = (self.client.clone(), self.prefix.clone());
            async move {
                let error = spellings::check_in_store(&client, &prefix, &service).await.err()?;
                Some(Vec::from_iter(keys.into_iter().map(|key| (key, error.clone()))))
            }
        };
        let checks = join_all(by_service.into_iter().map(check));
        async move { checks.await.into_iter().flatten().flatten().collect() }
    }

    /// Writes some of the dirty records. Returns the first error.
    async fn write(&mut self) -> Result<()> {
        let mut keys = self.next_writes();
        let session = self.connect(&keys).await;
        // Without a session nothing is sent, so all dirty keys fail at once.
        if session.is_err() {
            keys = self.dirty.iter().cloned().collect();
        }
        let refusals = if session.is_ok() { self.check_spellings(&keys).await } else { HashMap::new() };
        let session = &session;
        let leases = &self.leases;

        let mut writes = Vec::new();
        for key in keys {
            self.dirty.remove(&key);
            self.last_written.clone_from(&key);
            let mut entry = self.entries.remove(&key).unwrap_or_default();
            let session = refusals.get(&key).map_or(session.as_ref(), Err);
            writes.push(async move {
                let outcome = match session {
                    Ok(session) => {
                        entry.store(&key, session, leases).await.map_err(|error| or_lost(session, error))
                    }
                    Err(error) => Err(error.clone()),
                };
                (key, entry, outcome)
            });
        }
        let start = Instant::now();
        let written = join_all(writes).await;
        let is_slow = start.elapsed() > SLOW_ROUND;
        let is_full = written.len() == self.writes_max;

        let mut first_failure = Ok(());
        for (key, entry, outcome) in written {
            self.settle(key, entry, &outcome);
            first_failure = first_failure.and(outcome);
        }

        let has_failed = first_failure.as_ref().is_err_and(|error| !is_permanent(error));
        if is_slow || has_failed {
            self.writes_max = WRITES_MIN.max(self.writes_max / 2);
        } else if is_full {
            self.writes_max = WRITES_MAX.min(self.writes_max * 2);
        }
        first_failure
    }

    /// Reports the outcome of a write to its callers. Keeps the entry if it has a record, or must be written again.
    fn settle(&mut self, key: Bytes, mut entry: Entry, outcome: &Result<()>) {
        for waiter in std::mem::take(&mut entry.waiters) {
            // A caller may have dropped its future.
            let _ = waiter.send(outcome.clone());
        }
        if outcome.is_ok() {
            entry.is_new = false;
        }
        // A record that the group may never write must expire, because its health would stay as it is.
        if outcome.as_ref().err().is_none_or(is_permanent) {
            entry.renewal = None;
        }

        // A denied removal of a record that was never written needs no retry, because there is nothing to remove.
        let is_refused = entry.is_new
            && entry.record.is_none()
            && outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
        let must_retry = outcome.is_err() && !is_refused;
        if must_retry {
            self.failed.insert(key.clone());
        } else {
            self.failed.remove(&key);
        }

        if must_retry || entry.record.is_some() {
            self.entries.insert(key, entry);
        } else {
            self.watches.retire(&key);
        }
    }
}

impl Drop for GroupTask {
    fn drop(&mut self) {
        // The lease is not revoked: the records stay until the TTL ends, so that a quick restart is not noticed.
        if let Some(session) = self.session.take() {
            session.detach();
        }
    }
}
