//! Tests of the `mvcc` module as a whole. Unit tests live next to the functions they cover.

mod against_model;
mod changes;
mod hash_script;
mod history;
mod index;
mod model;
mod pages;
mod quota;
mod range;
mod response;
mod scrub;
mod space;
mod sparse;
mod threads;
mod txn;
mod validate;
mod values;
mod versions;
mod work;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::index::Live;
use super::*;
use crate::env::{Engine, Family, MemoryEngine, WriteBatch};
use crate::error::{Error, Failure};
use crate::event::EventBatch;
use crate::types::{KeyValue, LeaseId};

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: b(key), value: b(value), ..PutRequest::default() }
}

fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: b(key), range_end: b(range_end), prev_kv: false }
}

fn range(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: b(key), range_end: b(range_end), ..RangeRequest::default() }
}

fn at(revision: i64, request: RangeRequest) -> RangeRequest {
    RangeRequest { revision, ..request }
}

fn keys(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| kv.key.escape_ascii().to_string()).collect()
}

fn values(kvs: &[KeyValue]) -> Vec<String> {
    kvs.iter().map(|kv| kv.value.escape_ascii().to_string()).collect()
}

/// Leases 1 to 3 exist in tests.
fn lease_exists(id: LeaseId) -> bool {
    (1..=3).contains(&id.get())
}

/// A command in the test log.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(i64),
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Response {
    Put(PutResponse),
    Delete(DeleteRangeResponse),
    Txn(TxnResponse),
    Compact,
}

/// A store over an in-memory engine. It simulates a real member's delayed row writes, crashes and compaction.
struct StoreFixture {
    engine: Arc<MemoryEngine>,
    store: Store,
    options: Options,
    log: Vec<Step>,
    /// Row batches that are not written yet, with the revision of the store after each.
    unwritten: VecDeque<(WriteBatch, i64)>,
}

impl StoreFixture {
    fn new(value_cache_bytes: usize) -> Self {
        let engine = Arc::new(MemoryEngine::new());
        let options = Options { value_cache_bytes };
        let store = Store::open(engine.clone(), 1, -1, options).unwrap();
        Self { engine, store, options, log: Vec::new(), unwritten: VecDeque::new() }
    }

    fn apply(&mut self, step: Step) -> Result<(Response, Option<EventBatch>), Error> {
        self.log.push(step.clone());
        self.execute(step, self.log.len() as u64)
    }

    fn execute(&mut self, step: Step, index: u64) -> Result<(Response, Option<EventBatch>), Error> {
        let mut rows = WriteBatch::new();
        let result = match step {
            Step::Put(request) => {
                self.store.apply_put(request, &lease_exists, &mut rows).map(|(a, e)| (Response::Put(a), e))
            }
            Step::Delete(request) => self
                .store
                .apply_delete_range(&request, &mut rows, true)
                .map(|(a, e)| (Response::Delete(a.complete().unwrap()), e)),
            Step::Txn(request) => self
                .store
                .apply_txn(&request, &lease_exists, &mut rows, true)
                .map(|(a, e)| (Response::Txn(a.complete().unwrap()), e)),
            Step::Compact(revision) => {
                self.store.compact(revision).map(|()| (Response::Compact, None)).map_err(Failure::Request)
            }
        };
        let changed = result.as_ref().is_ok_and(|(_, events)| events.is_some());
        assert_eq!(changed, !rows.is_empty(), "rows are written exactly with a new revision");
        self.store.record_compaction(&mut rows);
        self.store.record_clock_step(&mut rows);
        let mut position = index.to_le_bytes().to_vec();
        position.extend(self.store.revision().to_le_bytes());
        position.extend(self.store.compact_revision().to_le_bytes());
        rows.put(Family::Meta, b"position", &position);
        self.unwritten.push_back((rows, self.store.revision()));
        let result = result.map(|(response, events)| (response, events.map(Arc::unwrap_or_clone)));
        result.map_err(|failure| match failure {
            Failure::Request(error) => error,
            Failure::Fatal(fatal) => panic!("{fatal}"),
        })
    }

    fn put(&mut self, key: &str, value: &str) -> i64 {
        match self.apply(Step::Put(put(key, value))).unwrap() {
            (Response::Put(response), Some(_)) => response.revision,
            other => panic!("{other:?}"),
        }
    }

    fn delete(&mut self, key: &str, range_end: &str) -> DeleteRangeResponse {
        match self.apply(Step::Delete(delete(key, range_end))).unwrap().0 {
            Response::Delete(response) => response,
            other => panic!("{other:?}"),
        }
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Error> {
        match self.apply(Step::Txn(request))?.0 {
            Response::Txn(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    fn compact(&mut self, revision: i64) -> Result<(), Error> {
        self.apply(Step::Compact(revision)).map(|_| ())
    }

    fn read(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        match self.store.reader().range(request) {
            Ok(response) => {
                self.assert_lists(request, &response);
                Ok(response)
            }
            Err(Failure::Request(error)) => Err(error),
            Err(Failure::Fatal(fatal)) => panic!("{fatal}"),
        }
    }

    /// Checks that reading a listing piece by piece gives the same result as a single range read.
    fn assert_lists(&self, request: &RangeRequest, response: &RangeResponse) {
        let reader = self.store.reader();
        let Some(mut listing) = reader.list(request).unwrap() else { return };
        assert_eq!(
            (listing.revision, listing.count, listing.more),
            (response.revision, response.count, response.more)
        );
        let mut sizes = Vec::new();
        listing.each_record(&mut |kv, bytes| sizes.push((kv.mod_revision, bytes)));
        let size = |kv: &KeyValue| (kv.mod_revision, [kv.key.len(), kv.value.len()]);
        let expected: Vec<_> = response.kvs.iter().map(size).collect();
        assert_eq!(sizes, expected);
        let pieces =
            std::iter::from_fn(|| Some(listing.next(&reader, 3).unwrap()).filter(|piece| !piece.is_empty()));
        assert_eq!(pieces.flatten().collect::<Vec<_>>(), response.kvs);
        assert_eq!(&reader.list(request).unwrap().unwrap().rest(&reader).unwrap(), response);
    }

    /// Writes the next `count` batches to the engine.
    fn store_batches(&mut self, count: usize) {
        for _ in 0..count {
            let Some((rows, revision)) = self.unwritten.pop_front() else { return };
            self.engine.write(&rows).unwrap();
            self.store.stored(revision);
        }
    }

    fn store_all(&mut self) {
        self.store_batches(usize::MAX);
    }

    /// Returns the position stored in the engine: `(last command index, revision, compact revision)`.
    fn position(&self) -> (u64, i64, i64) {
        let Some(row) = self.engine.get(Family::Meta, b"position").unwrap() else { return (0, 1, -1) };
        let number = |at: usize| i64::from_le_bytes(row[at..at + 8].try_into().unwrap());
        (number(0) as u64, number(8), number(16))
    }

    /// Runs one step of physical compaction. Returns false if there is nothing to do.
    fn collect_garbage(&mut self, rows_max: usize) -> bool {
        let (_, _, recorded_compaction) = self.position();
        let state = gc::load(self.engine.as_ref()).unwrap();
        let stored = self.store.reader().stored_revision();
        let Some(state) = gc::plan(state, recorded_compaction, stored) else { return false };
        let step = gc::step(self.engine.as_ref(), state, rows_max, usize::MAX).unwrap();
        self.engine.write(&step.batch).unwrap();
        true
    }

    fn collect_all_garbage(&mut self) {
        while self.collect_garbage(3) {}
    }

    /// Drops all rows that were not flushed, restarts the store and replays the log from there.
    fn crash(&mut self) {
        self.engine.crash();
        self.unwritten.clear();
        let (index, revision, compact_revision) = self.position();
        self.store = Store::open(self.engine.clone(), revision, compact_revision, self.options).unwrap();
        for at in index as usize..self.log.len() {
            let _ = self.execute(self.log[at].clone(), at as u64 + 1);
        }
    }

    /// Checks that a store opened on the current rows has the same index, except for cached values.
    fn assert_rebuilds(&mut self) {
        self.store_all();
        let (_, revision, compact_revision) = self.position();
        let rebuilt = Store::open(self.engine.clone(), revision, compact_revision, self.options).unwrap();
        let ours = self.store.shared.state.read();
        let theirs = rebuilt.shared.state.read();
        ours.tree.check();
        theirs.tree.check();
        ours.values.check(&ours.tree);
        let without_values = |state: &super::store::State| -> Vec<_> {
            let without_value = |live: &Live| Live { content: live.content.without_value(), ..live.clone() };
            state.tree.iter().map(without_value).collect()
        };
        assert_eq!(without_values(&ours), without_values(&theirs));
        assert_eq!(ours.ages, theirs.ages);
    }

    fn rows(&self, family: Family) -> usize {
        let mut count = 0;
        self.engine
            .scan(family, &[], None, &mut |_, _| {
                count += 1;
                crate::env::ScanStep::Next
            })
            .unwrap();
        count
    }
}
