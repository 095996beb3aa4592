//! Readers on other threads, concurrent with the writer, storage and compaction.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::env::{EngineError, EngineUsage, ScanStep};

/// Each command sets all keys to the same value. A read at any revision must therefore see equal values, even though
/// values are constantly being evicted and rows deleted.
#[test]
fn readers_see_whole_commands_while_values_leave_memory_and_rows_are_removed() {
    const KEYS: usize = 300;
    let mut fixture = StoreFixture::new(0);
    let stop = AtomicBool::new(false);
    let reader = fixture.store.reader();
    let ops = |value: usize| -> TxnRequest {
        let put = |n: usize| RequestOp::Put(put(&format!("{n:04}"), &format!("value {value}")));
        TxnRequest { success: (0..KEYS).map(put).collect(), ..TxnRequest::default() }
    };
    fixture.txn(ops(0)).unwrap();
    let read = || {
        let mut newest = 0;
        let mut reads = 0;
        while !stop.load(Ordering::Relaxed) || reads < 20 {
            let back = reads % 3;
            let revision = if back == 0 { 0 } else { (reader.revision() - back).max(2) };
            let response = match reader.range(&at(revision, range("\0", "\0"))) {
                Ok(response) => response,
                Err(Failure::Request(Error::Compacted)) if revision > 0 => continue,
                Err(failure) => panic!("{failure}"),
            };
            assert_eq!((response.kvs.len(), response.count), (KEYS, KEYS as i64));
            let first = &response.kvs[0];
            for kv in &response.kvs {
                assert_eq!((&kv.value, kv.mod_revision), (&first.value, first.mod_revision));
            }
            let expected = if revision == 0 { response.revision } else { revision };
            assert_eq!(first.mod_revision, expected);
            assert_eq!(first.value, format!("value {}", expected - 2));
            assert!(response.revision >= newest, "a reader's revision never decreases");
            newest = response.revision;
            reads += 1;
            // A read of a few records under the lock, and a transaction with several reads.
            let few = reader.range(&range("0000", "0010")).unwrap();
            assert!(few.kvs.iter().all(|kv| kv.value == few.kvs[0].value));
            let both = vec![RequestOp::Range(range("0000", "")), RequestOp::Range(range("0299", ""))];
            let both = reader.txn_read_only(&TxnRequest { success: both, ..TxnRequest::default() }).unwrap();
            let [ResponseOp::Range(one), ResponseOp::Range(other)] = both.responses.as_slice() else {
                panic!()
            };
            assert_eq!(one.kvs[0].value, other.kvs[0].value);
            // The checksum must stay the same while physical compaction deletes the rows it covers.
            let compacted = reader.compact_revision();
            let hashes = [(); 2].map(|()| reader.hash_kv(compacted).map(|hash| hash.hash));
            if let [Ok(one), Ok(other)] = hashes {
                assert!(compacted < 0 || one == other, "checksum at the compacted revision changed");
            }
        }
    };
    std::thread::scope(|scope| {
        let readers = [scope.spawn(read), scope.spawn(read)];
        for value in 1..120 {
            fixture.txn(ops(value)).unwrap();
            if value % 3 == 0 {
                fixture.store_all();
            }
            if value % 5 == 0 {
                let revision = fixture.store.revision();
                fixture.compact(revision - 1).unwrap();
                fixture.store_all();
                while fixture.collect_garbage(50) {}
            }
        }
        stop.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().unwrap();
        }
    });
    fixture.assert_rebuilds();
}

type Hook = Box<dyn FnOnce() + Send>;

/// An engine that runs a hook just before the next read of a row.
#[derive(Default)]
struct Interrupted {
    rows: MemoryEngine,
    hook: Mutex<Option<Hook>>,
}

impl Engine for Interrupted {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let hook = self.hook.lock().take();
        if let Some(hook) = hook {
            hook();
        }
        self.rows.get(family, key)
    }
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.rows.scan(family, from, to, visit)
    }
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.rows.write(batch)
    }
    fn flush(&self) -> Result<(), EngineError> {
        self.rows.flush()
    }
    fn usage(&self) -> EngineUsage {
        self.rows.usage()
    }
}

/// Overwrites a key, compacts, and deletes the rows of the old version.
fn overwrite(engine: &Interrupted, store: &Mutex<Store>, key: &str, value: &str) {
    let mut store = store.lock();
    let mut rows = WriteBatch::new();
    store.apply_put(put(key, value), &lease_exists, &mut rows).unwrap();
    engine.rows.write(&rows).unwrap();
    let revision = store.revision();
    store.stored(revision);
    store.compact(revision).unwrap();
    let mut next = gc::plan(gc::load(&engine.rows).unwrap(), revision, revision);
    while let Some(state) = next {
        let step = gc::step(&engine.rows, state, 10, usize::MAX).unwrap();
        engine.rows.write(&step.batch).unwrap();
        next = step.next;
    }
}

fn interrupted() -> (Arc<Interrupted>, Arc<Mutex<Store>>, Reader) {
    let engine = Arc::new(Interrupted::default());
    let store = Store::open(engine.clone(), 1, -1, Options { value_cache_bytes: 0 }).unwrap();
    let reader = store.reader();
    let store = Arc::new(Mutex::new(store));
    overwrite(&engine, &store, "a", "old");
    (engine, store, reader)
}

impl Interrupted {
    fn before_next_get(self: &Arc<Self>, store: &Arc<Mutex<Store>>, value: &'static str) {
        let engine = self.clone();
        let store = store.clone();
        *self.hook.lock() = Some(Box::new(move || overwrite(&engine, &store, "a", value)));
    }
}

#[test]
fn a_read_racing_with_compaction_returns_the_newer_state() {
    let (engine, store, reader) = interrupted();
    assert_eq!(values(&reader.range(&range("a", "")).unwrap().kvs), ["old"]);
    engine.before_next_get(&store, "new");
    let response = reader.range(&range("a", "")).unwrap();
    assert_eq!((response.revision, values(&response.kvs)), (3, vec!["new".into()]));

    engine.before_next_get(&store, "newer");
    let txn = TxnRequest { success: vec![RequestOp::Range(range("a", ""))], ..TxnRequest::default() };
    let response = reader.txn_read_only(&txn).unwrap();
    let ResponseOp::Range(inner) = &response.responses[0] else { panic!() };
    assert_eq!((response.revision, values(&inner.kvs)), (4, vec!["newer".into()]));
}

#[test]
fn a_read_pinned_to_the_current_revision_fails_if_compacted_midway() {
    let (engine, store, reader) = interrupted();
    engine.before_next_get(&store, "new");
    assert_eq!(reader.range(&at(2, range("a", ""))), Err(Error::Compacted.into()));
}

#[test]
fn a_historical_read_fails_if_compacted_midway() {
    let (engine, store, reader) = interrupted();
    // Advance to revision 3. Revision 2 stays readable until the hook compacts it in the middle of a read.
    let mut rows = WriteBatch::new();
    store.lock().apply_put(put("b", ""), &lease_exists, &mut rows).unwrap();
    engine.rows.write(&rows).unwrap();
    store.lock().stored(3);
    assert_eq!(values(&reader.range(&at(2, range("a", ""))).unwrap().kvs), ["old"]);
    engine.before_next_get(&store, "new");
    assert_eq!(reader.range(&at(2, range("a", ""))), Err(Error::Compacted.into()));
}
