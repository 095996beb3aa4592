//! Applies commands that change keys.
//!
//! A command is fully validated against the current state before any of it runs, so a rejected command changes nothing.
//! Only an engine failure can interrupt the execution; the store then refuses all further reads and commands.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLockWriteGuard};

use super::compare::{self, branch};
use super::content::Content;
use super::index::Live;
use super::pieces::Deferred;
use super::range::View;
use super::request::{DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest};
use super::response::{LazyDeleteRange, LazyTxn, PickedDeletion, PickedOp, PickedTxn, Picker};
use super::rows::{self, Version};
use super::space::{TurnoverCounter, version_bytes};
use super::store::{Miss, State, Store};
use super::versions::Bookmark;
use super::work::Allowance;
use crate::env::{Engine, WriteBatch};
use crate::error::{Error, Failure};
use crate::event::{Event, EventBatch, EventKind, PrevVersion};
use crate::revision_meta::RevisionMeta;
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};

/// Number of keys that a range deletion looks up at once.
const DELETION_STEP: usize = if cfg!(test) { 3 } else { 1024 };

/// A command that is being applied. All its changes get the same main revision.
///
/// After a change, call [`commit`](Self::commit). If the `Txn` is dropped instead, the store
/// refuses all further reads and commands.
pub struct Txn<'a> {
    state: RwLockWriteGuard<'a, State>,
    engine: &'a dyn Engine,
    rows: &'a mut WriteBatch,
    scratch: &'a mut Vec<u8>,
    deferred: &'a mut Deferred,
    revision_meta: Option<&'a RevisionMeta>,
    events: Vec<Event>,
    /// Number of events whose rows are in `rows`. The others are deferred.
    encoded_count: usize,
    /// Number of operations, for metrics.
    ops: u64,
    /// Size of the versions that the command has put.
    written_bytes: u64,
    /// Size of the versions that it has replaced or deleted.
    replaced_bytes: u64,
    turnover: &'a TurnoverCounter,
    bookmark: &'a Mutex<Bookmark>,
}

impl Drop for Txn<'_> {
    fn drop(&mut self) {
        // `commit` takes the events. Any that are left belong to an interrupted command.
        self.state.broken |= !self.events.is_empty();
    }
}

impl<'a> Txn<'a> {
    pub(super) fn new(store: &'a mut Store, rows: &'a mut WriteBatch) -> Self {
        let Store { shared, scratch, deferred, revision_meta, .. } = store;
        Self {
            state: shared.state.write(),
            engine: shared.engine.as_ref(),
            rows,
            scratch,
            deferred,
            revision_meta: revision_meta.as_ref(),
            events: Vec::new(),
            encoded_count: 0,
            ops: 0,
            written_bytes: 0,
            replaced_bytes: 0,
            turnover: &shared.turnover,
            bookmark: &shared.bookmark,
        }
    }

    fn view(&self) -> View<'_> {
        View { written: !self.events.is_empty(), ..self.state.view(self.engine) }
    }

    fn next_revision(&self) -> Revision {
        let sub = u32::try_from(self.events.len()).expect("a command changes fewer keys than fit in memory");
        Revision { main: self.state.revision + 1, sub }
    }

    /// Writes a key. For `ignore_value` and `ignore_lease`, the key's existence is checked only before the command
    /// starts. If an earlier operation in the command has since deleted the key, `ignore_value` gives an empty value
    /// and `ignore_lease` gives no lease.
    pub fn put(&mut self, request: PutRequest) -> Result<PutResponse, Failure> {
        let prev_kv = self.put_ref(&request, request.prev_kv)?;
        Ok(PutResponse { revision: self.state.revision + 1, prev_kv })
    }

    fn put_ref(&mut self, request: &PutRequest, wants_prev: bool) -> Result<Option<KeyValue>, Failure> {
        self.ops += 1;
        self.state.operations.puts += 1;
        let mut value = None;
        let mut omitted_bytes = 0;
        let mut lease = LeaseId::from_wire(request.lease);
        let mut prev_kv = None;
        if wants_prev || request.ignore_value || request.ignore_lease {
            let view = self.view();
            let live = view.tree.get(&request.key);
            if request.ignore_lease {
                lease = live.and_then(Live::lease);
            }
            if let Some(live) = live {
                prev_kv = wants_prev.then(|| view.key_value(live)).transpose().map_err(Miss::or_damaged)?;
                if request.ignore_value {
                    value = Some(match live.cached_value() {
                        Some(cached) => cached,
                        None if self.deferred.is_due(self.rows) => {
                            omitted_bytes = live.value_bytes;
                            Bytes::new()
                        }
                        // A value from the engine is copied, because it may be a slice of a whole row.
                        None => Bytes::copy_from_slice(&view.value(live).map_err(Miss::or_damaged)?),
                    });
                }
            }
        }
        // Copy the value: it is a slice of the log entry, and would otherwise keep the whole entry in memory.
        let value = value.unwrap_or_else(|| Bytes::copy_from_slice(&request.value));
        self.write(&request.key, value, omitted_bytes, lease);
        Ok(prev_kv)
    }

    fn write(&mut self, key: &[u8], value: Bytes, omitted_bytes: u32, lease: Option<LeaseId>) {
        let revision = self.next_revision();
        let value_bytes =
            u32::try_from(value.len()).expect("values are bounded far below 4 GiB") + omitted_bytes;
        self.state.operations.put_bytes += key.len() as u64 + u64::from(value_bytes);
        let mut prev = None;
        let mut kv = KeyValue { value, mod_revision: revision.main, lease, ..KeyValue::default() };
        let state = &mut *self.state;
        let values = &mut state.values;
        let mut prev_bytes = None;
        state.tree.upsert(key, |live| match live {
            Some(live) => {
                kv.key = live.content.to_key();
                kv.create_revision = live.create_revision;
                kv.version = live.version + 1;
                values.removed(live.content.value());
                prev = Some(PrevVersion {
                    revision: live.revision(),
                    create_revision: live.create_revision,
                    version: live.version,
                    lease: live.lease(),
                    value: live.cached_value(),
                });
                live.content = Content::new(&kv.key, &kv.value);
                live.mod_main = revision.main;
                live.mod_sub = revision.sub;
                live.version = kv.version;
                live.lease = LeaseId::to_wire(lease);
                prev_bytes = Some(std::mem::replace(&mut live.value_bytes, value_bytes));
                None
            }
            None => {
                kv.key = Bytes::copy_from_slice(key);
                kv.create_revision = revision.main;
                kv.version = 1;
                Some(Live {
                    content: Content::new(&kv.key, &kv.value),
                    create_revision: revision.main,
                    mod_main: revision.main,
                    version: 1,
                    lease: LeaseId::to_wire(lease),
                    mod_sub: revision.sub,
                    value_bytes,
                })
            }
        });
        values.added(kv.value.len());
        state.ages.add(revision.main);
        state.quotas.get_mut().changed(key, prev_bytes, Some(value_bytes));
        match &prev {
            Some(prev) => state.ages.remove(prev.revision.main),
            None => state.key_bytes += key.len(),
        }

        self.written_bytes += version_bytes(key.len(), value_bytes);
        self.replaced_bytes += prev_bytes.map_or(0, |bytes| version_bytes(key.len(), bytes));
        self.record(Event { kind: EventKind::Put, sub: revision.sub, kv, omitted_bytes, prev });
    }

    /// Deletes the keys of a range, and collects their previous records in `picker` if the response needs them.
    fn delete_range(&mut self, request: &DeleteRangeRequest, picker: &mut Picker) -> PickedDeletion {
        self.count_delete();
        let prev = picker.deleted(&self.view(), request);
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let before = self.events.len();
        loop {
            let doomed: Vec<Content> =
                self.state.tree.range(&keys).take(DELETION_STEP).map(|live| live.content.clone()).collect();
            for content in &doomed {
                self.delete(content.key());
            }
            if doomed.len() < DELETION_STEP {
                break;
            }
            // A vector that grows is in memory twice. The margin is for further operations of a transaction.
            self.events.reserve(self.state.tree.count(&keys) + DELETION_STEP);
        }
        let deleted = i64::try_from(self.events.len() - before).unwrap_or(i64::MAX);
        if deleted > 0 {
            picker.keys_changed();
        }
        PickedDeletion { revision: self.view().current(), deleted, prev }
    }

    /// Deletes those of `keys` that exist, in key order.
    pub fn delete_keys(&mut self, keys: impl IntoIterator<Item = Bytes>) -> Result<(), Failure> {
        let mut keys: Vec<Bytes> = keys.into_iter().collect();
        keys.sort_unstable();
        self.events.reserve_exact(keys.len());
        for key in keys {
            self.count_delete();
            self.delete(&key);
        }
        Ok(())
    }

    fn count_delete(&mut self) {
        self.ops += 1;
        self.state.operations.deletes += 1;
    }

    /// Deletes a key, if it exists.
    fn delete(&mut self, key: &[u8]) {
        let revision = self.next_revision();
        let state = &mut *self.state;
        let Some(live) = state.tree.remove(key) else { return };
        state.values.removed(live.content.value());
        state.key_bytes -= key.len();
        state.ages.remove(live.mod_main);
        state.quotas.get_mut().changed(key, Some(live.value_bytes), None);
        self.replaced_bytes += version_bytes(key.len(), live.value_bytes);

        let prev = PrevVersion {
            revision: live.revision(),
            create_revision: live.create_revision,
            version: live.version,
            lease: live.lease(),
            value: live.cached_value(),
        };
        let kv =
            KeyValue { key: live.content.into_key(), mod_revision: revision.main, ..KeyValue::default() };
        self.record(Event {
            kind: EventKind::Delete,
            sub: revision.sub,
            kv,
            omitted_bytes: 0,
            prev: Some(prev),
        });
    }

    /// Adds a change to the events of the command, and to the rows unless it must be deferred.
    fn record(&mut self, event: Event) {
        if !self.deferred.is_due(self.rows) {
            rows::put_version(self.rows, self.scratch, &Version::of(&event), self.revision_meta);
            self.encoded_count += 1;
        }
        self.events.push(event);
    }

    /// Ends the command. Readers see its changes from now on, under a new revision. Returns `None`
    /// if it changed nothing.
    pub fn commit(mut self) -> Option<Arc<EventBatch>> {
        self.state.operations.txns += u64::from(self.ops > 1);
        let events = std::mem::take(&mut self.events);
        if events.is_empty() {
            return None;
        }
        self.state.revision += 1;
        let revision = self.state.revision;
        *self.bookmark.lock() = Bookmark::new(revision, self.revision_meta);
        if let Some(revision_meta) = self.revision_meta {
            self.state.clock.observe(revision, revision_meta.time_ms);
            self.turnover.add(revision_meta, self.written_bytes, self.replaced_bytes);
        }
        let batch = Arc::new(EventBatch { revision, events, revision_meta: self.revision_meta.cloned() });
        self.deferred.push(self.rows, &batch, self.encoded_count);
        self.state.unstored.push_back(Arc::clone(&batch));
        Some(batch)
    }

    /// Checks that the lease of a put exists.
    fn check_lease(request: &PutRequest, lease_exists: &dyn Fn(LeaseId) -> bool) -> Result<(), Error> {
        match LeaseId::from_wire(request.lease) {
            Some(lease) if !lease_exists(lease) => Err(Error::LeaseNotFound),
            _ => Ok(()),
        }
    }

    /// Checks that the key exists if the put sets `ignore_value` or `ignore_lease`.
    fn check_kept(&self, request: &PutRequest) -> Result<(), Error> {
        let keeps = request.ignore_value || request.ignore_lease;
        if keeps && self.state.tree.get(&request.key).is_none() { Err(Error::KeyNotFound) } else { Ok(()) }
    }

    /// Validates the operations of the chosen branches, in order, against the state before the transaction.
    fn check_ops(
        &self,
        request: &TxnRequest,
        path: &mut impl Iterator<Item = bool>,
        lease_exists: &dyn Fn(LeaseId) -> bool,
        allowance: &mut Allowance,
    ) -> Result<(), Error> {
        for op in branch(request, next_branch(path)) {
            match op {
                RequestOp::Unset => return Err(Error::KeyNotFound),
                RequestOp::Range(range) => check_txn_range(&self.view(), range)?,
                RequestOp::Put(put) => {
                    Self::check_lease(put, lease_exists)?;
                    self.check_kept(put)?;
                    allowance.charge_put(&self.state.tree, put)?;
                }
                RequestOp::DeleteRange(_) => {}
                RequestOp::Txn(inner) => self.check_ops(inner, path, lease_exists, allowance)?,
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        request: &TxnRequest,
        path: &mut impl Iterator<Item = bool>,
        picker: &mut Picker,
    ) -> Result<PickedTxn, Failure> {
        let succeeded = next_branch(path);
        let branch = branch(request, succeeded);
        let mut ops = Vec::with_capacity(branch.len());
        for op in branch {
            ops.push(match op {
                RequestOp::Unset => return Err(Error::KeyNotFound.into()),
                RequestOp::Range(range) => {
                    self.ops += 1;
                    self.state.operations.ranges += 1;
                    PickedOp::Range(picker.range(&self.view(), range))
                }
                RequestOp::Put(put) => {
                    let prev = picker.replaced(&self.view(), put);
                    self.put_ref(put, false)?;
                    picker.keys_changed();
                    PickedOp::Put(self.state.revision + 1, prev)
                }
                RequestOp::DeleteRange(delete) => PickedOp::DeleteRange(self.delete_range(delete, picker)),
                RequestOp::Txn(inner) => PickedOp::Txn(self.execute(inner, path, picker)?),
            });
        }
        // Inner transactions have an empty header, as in etcd. The caller sets the revision of the outermost one.
        Ok(PickedTxn { revision: 0, succeeded, ops })
    }
}

fn next_branch(path: &mut impl Iterator<Item = bool>) -> bool {
    path.next().expect("the path has an element for each transaction on it")
}

/// Checks a range inside a transaction, as etcd does. A negative revision does not mean the current one here: it is
/// compared with the compacted revision like any other.
pub(super) fn check_txn_range(view: &View<'_>, request: &RangeRequest) -> Result<(), Error> {
    match request.revision {
        0 => Ok(()),
        revision if revision > view.revision => Err(Error::FutureRev),
        revision if revision < view.compact_revision => Err(Error::Compacted),
        _ => Ok(()),
    }
}

impl Store {
    fn begin_whole<'a>(&'a mut self, rows: &'a mut WriteBatch) -> Result<Txn<'a>, Failure> {
        let txn = self.begin(rows);
        txn.state.check_whole()?;
        Ok(txn)
    }

    /// Applies a put and adds its rows to `rows`. `lease_exists` returns whether a lease exists.
    ///
    /// # Errors
    /// `EmptyKey`, `LeaseNotFound`, `KeyNotFound`; `ResponseTooLarge` above the allowance. The store is left unchanged.
    pub fn apply_put(
        &mut self,
        request: PutRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
        rows: &mut WriteBatch,
    ) -> Result<(PutResponse, Option<Arc<EventBatch>>), Failure> {
        if request.key.is_empty() {
            return Err(Error::EmptyKey.into());
        }
        let mut allowance = Allowance::new(self.allowance_bytes);
        let mut txn = self.begin_whole(rows)?;
        Txn::check_lease(&request, lease_exists)?;
        txn.check_kept(&request)?;
        allowance.charge_put(&txn.state.tree, &request)?;

        txn.events.reserve_exact(1);
        let response = txn.put(request)?;
        Ok((response, txn.commit()))
    }

    /// Applies a deletion and adds its rows to `rows`. Set `awaited` if this member is serving the client. Otherwise
    /// the records that the response needs are not collected.
    ///
    /// # Errors
    /// `EmptyKey`. The store is left unchanged.
    pub fn apply_delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        rows: &mut WriteBatch,
        awaited: bool,
    ) -> Result<(LazyDeleteRange, Option<Arc<EventBatch>>), Failure> {
        if request.key.is_empty() {
            return Err(Error::EmptyKey.into());
        }
        let shared = Arc::clone(&self.shared);
        let mut picker = Picker::new(awaited, self.kept_response_bytes);
        let mut txn = self.begin_whole(rows)?;
        let picked = txn.delete_range(request, &mut picker);
        Ok((picker.finish(shared, txn.state.epoch, picked), txn.commit()))
    }

    /// Applies a transaction and adds its rows to `rows`. First evaluates the conditions that decide which branches
    /// run, then checks the operations of these branches, both against the state before the transaction. Then executes
    /// the operations. Set `awaited` if this member is serving the client. Otherwise the records that the response
    /// needs are not collected.
    ///
    /// # Errors
    /// `TooManyOps` if it nests too deep, `LeaseNotFound`, `KeyNotFound`, `FutureRev`, `Compacted`; `ResponseTooLarge`
    /// above the allowance. The store is left unchanged.
    pub fn apply_txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(LeaseId) -> bool,
        rows: &mut WriteBatch,
        awaited: bool,
    ) -> Result<(LazyTxn, Option<Arc<EventBatch>>), Failure> {
        let shared = Arc::clone(&self.shared);
        let mut allowance = Allowance::new(self.allowance_bytes);
        let mut picker = Picker::new(awaited, self.kept_response_bytes);
        let mut txn = self.begin_whole(rows)?;
        let path = compare::choose(&txn.view(), request, &mut allowance).map_err(Miss::or_damaged)?;
        txn.check_ops(request, &mut path.iter().copied(), lease_exists, &mut allowance)?;

        let mut picked = txn.execute(request, &mut path.iter().copied(), &mut picker)?;
        picked.revision = txn.view().current();
        Ok((picker.finish(shared, txn.state.epoch, picked), txn.commit()))
    }
}
