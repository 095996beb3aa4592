//! Test model: a simple store with its whole history, and bugs that tests can switch on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::{Error, Failure};
use crate::event::{Event, EventBatch, EventKind, History, PrevVersion};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};

/// Bugs of earlier watch implementations. Tests switch one on to show that the checker detects it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// A lagging watcher skips compacted revisions instead of being cancelled (etcd issue 17529).
    pub cursor_skips_compacted: bool,
    /// A progress notification is sent ahead of events that are still undelivered (etcd issue 15220).
    pub progress_overtakes: bool,
    /// After a snapshot is installed, live watchers start again at their first revision (etcd issue 15271).
    pub reset_goes_back: bool,
    /// Watchers get events from before their start revision (etcd issue 20221).
    pub future_gets_events: bool,
    /// A full outbox drops the event.
    pub full_drops_events: bool,
    /// A lagging watcher receives the last revision of a catch-up read twice (etcd issue 17247).
    pub cursor_repeats: bool,
}

/// One change of a transaction.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Put(Bytes, Bytes, Option<LeaseId>),
    Delete(Bytes),
}

/// A store that keeps every revision in memory.
#[derive(Default)]
pub(super) struct Store(Mutex<State>);

struct State {
    revision: i64,
    compact_revision: i64,
    stored: i64,
    keys: BTreeMap<Bytes, (Revision, KeyValue)>,
    log: BTreeMap<i64, Arc<EventBatch>>,
    /// The record that each event superseded, by the revision of the event.
    superseded: BTreeMap<(i64, u32), KeyValue>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            revision: 1,
            compact_revision: -1,
            stored: 1,
            keys: BTreeMap::new(),
            log: BTreeMap::new(),
            superseded: BTreeMap::new(),
        }
    }
}

impl Store {
    /// Applies changes of different keys as one revision. Returns `None` if nothing changed (deletes of absent keys).
    /// If `evicted` is set, the events omit the previous values, which must then be read with [`History::prev_kv`].
    pub(super) fn apply(&self, changes: Vec<Change>, evicted: bool) -> Option<Arc<EventBatch>> {
        let state = &mut *self.0.lock();
        let main = state.revision + 1;
        let mut events = Vec::new();
        for change in changes {
            let sub = events.len() as u32;
            let key = match &change {
                Change::Put(key, ..) | Change::Delete(key) => key.clone(),
            };
            let before = state.keys.get(&key).cloned();
            let (kind, kv) = match change {
                Change::Put(key, value, lease) => {
                    let (create_revision, version) =
                        before.as_ref().map_or((main, 1), |(_, kv)| (kv.create_revision, kv.version + 1));
                    let kv = KeyValue { key, value, create_revision, mod_revision: main, version, lease };
                    state.keys.insert(kv.key.clone(), (Revision { main, sub }, kv.clone()));
                    (EventKind::Put, kv)
                }
                Change::Delete(key) => {
                    if state.keys.remove(&key).is_none() {
                        continue;
                    }
                    (EventKind::Delete, KeyValue { key, mod_revision: main, ..KeyValue::default() })
                }
            };
            let prev = before.map(|(revision, kv)| {
                state.superseded.insert((main, sub), kv.clone());
                PrevVersion {
                    revision,
                    create_revision: kv.create_revision,
                    version: kv.version,
                    lease: kv.lease,
                    value: (!evicted).then_some(kv.value),
                }
            });
            events.push(Event { kind, sub, kv, omitted_bytes: 0, prev });
        }
        if events.is_empty() {
            return None;
        }
        state.revision = main;
        let batch = Arc::new(EventBatch { revision: main, events, revision_meta: None });
        state.log.insert(main, batch.clone());
        Some(batch)
    }

    pub(super) fn revision(&self) -> i64 {
        self.0.lock().revision
    }

    pub(super) fn compact_revision(&self) -> i64 {
        self.0.lock().compact_revision
    }

    pub(super) fn compact(&self, revision: i64) {
        let state = &mut *self.0.lock();
        assert!(revision > state.compact_revision && revision <= state.revision);
        state.compact_revision = revision;
    }

    pub(super) fn stored(&self) -> i64 {
        self.0.lock().stored
    }

    pub(super) fn set_stored(&self, revision: i64) {
        self.0.lock().stored = revision;
    }

    /// Returns all batches from `from` up to and including `to`, even if they are compacted.
    pub(super) fn truth(&self, from: i64, to: i64) -> Vec<Arc<EventBatch>> {
        if from > to {
            return Vec::new();
        }
        self.0.lock().log.range(from..=to).map(|(_, batch)| batch.clone()).collect()
    }

    /// Returns the record that an event superseded, even if it is compacted.
    pub(super) fn true_prev(&self, event: &Event) -> Option<KeyValue> {
        self.0.lock().superseded.get(&(event.kv.mod_revision, event.sub)).cloned()
    }
}

impl History for Store {
    fn batches(
        &self,
        from: i64,
        to: i64,
        revisions_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Arc<EventBatch>>, Failure> {
        let state = self.0.lock();
        assert!(from < to && to <= state.stored + 1, "read of unstored revisions {from}..{to}");
        if from < state.compact_revision {
            return Err(Failure::Request(Error::Compacted));
        }
        let mut bytes = 0;
        let batches = state.log.range(from..to).map(|(_, batch)| batch.clone()).take(revisions_max);
        Ok(batches
            .take_while(|batch| {
                let fits = bytes < bytes_max;
                bytes += batch.size_bytes();
                fits
            })
            .collect())
    }

    fn sparse_batches(&self, keys: &KeyRange, from: i64, to: i64) -> Option<Vec<Arc<EventBatch>>> {
        /// Small, so that generated cases take both paths.
        const EVENTS_MAX: usize = 4;

        let mut batches = Vec::new();
        let mut event_count = 0;
        for batch in self.truth(from, to - 1) {
            let mut batch = Arc::unwrap_or_clone(batch);
            batch.events.retain(|event| keys.contains(&event.kv.key));
            event_count += batch.events.len();
            if event_count > EVENTS_MAX {
                return None;
            }
            if !batch.events.is_empty() {
                batches.push(Arc::new(batch));
            }
        }
        (self.compact_revision() < from).then_some(batches)
    }

    fn value(&self, event: &Event) -> Result<Option<Bytes>, Failure> {
        let state = self.0.lock();
        if event.kv.mod_revision < state.compact_revision {
            return Err(Error::Compacted.into());
        }
        Ok(Some(state.log[&event.kv.mod_revision].events[event.sub as usize].kv.value.clone()))
    }

    fn prev_kv(&self, event: &Event) -> Result<Option<KeyValue>, Failure> {
        let state = self.0.lock();
        if event.kv.mod_revision - 1 < state.compact_revision {
            return Ok(None);
        }
        Ok(state.superseded.get(&(event.kv.mod_revision, event.sub)).cloned())
    }
}
