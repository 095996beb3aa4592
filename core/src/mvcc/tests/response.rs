//! Tests the responses to write commands: their contents, their size limit, and when their records are read.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::env::{EngineError, EngineUsage, ScanStep};
use crate::limits::RESPONSE_BYTES_MAX;

/// An engine that counts its reads.
#[derive(Default)]
struct Counting {
    rows: MemoryEngine,
    reads: AtomicUsize,
}

impl Engine for Counting {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.rows.get(family, key)
    }
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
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

fn then(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn deleting(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { prev_kv: true, ..delete(key, range_end) }
}

/// Returns a store with the keys `k000` to `k199`, all with the value `old`.
fn with_many_keys() -> StoreFixture {
    let mut fixture = StoreFixture::new(0);
    for number in 0..200 {
        fixture.put(&format!("k{number:03}"), "old");
    }
    fixture
}

/// Returns the values in a range response, run-length encoded as `(value, count)`.
fn summary(op: &ResponseOp) -> Vec<(String, usize)> {
    let ResponseOp::Range(range) = op else { panic!("{op:?}") };
    let mut summary: Vec<(String, usize)> = Vec::new();
    for value in values(&range.kvs) {
        match summary.last_mut() {
            Some((last, count)) if *last == value => *count += 1,
            _ => summary.push((value, 1)),
        }
    }
    summary
}

#[test]
fn apply_reads_nothing_for_responses_and_writes_the_same_on_every_member() {
    let reads = then(vec![
        RequestOp::Range(range("k", "l")),
        RequestOp::Range(at(3, range("k", "l"))),
        RequestOp::Put(PutRequest { prev_kv: true, ..put("k000", "new") }),
        RequestOp::DeleteRange(deleting("k1", "k2")),
        RequestOp::Txn(then(vec![RequestOp::Range(range("k", "l"))])),
    ]);
    let outcomes = [true, false].map(|awaited| {
        let engine = Arc::new(Counting::default());
        let mut store = Store::open(engine.clone(), 1, -1, Options { value_cache_bytes: 0 }).unwrap();
        for number in 0..200 {
            let mut rows = WriteBatch::new();
            store.apply_put(put(&format!("k{number:03}"), "old"), &lease_exists, &mut rows).unwrap();
            engine.write(&rows).unwrap();
            store.stored(store.revision());
        }
        engine.reads.store(0, Ordering::Relaxed);
        let mut rows = WriteBatch::new();
        let (txn, events) = store.apply_txn(&reads, &lease_exists, &mut rows, awaited).unwrap();
        let (rest, _) = store.apply_delete_range(&deleting("k", "l"), &mut rows, awaited).unwrap();
        assert_eq!(engine.reads.load(Ordering::Relaxed), 0, "awaited={awaited}");
        assert_eq!(txn.complete().is_ok(), awaited);
        assert_eq!(rest.complete().map(|rest| rest.prev_kvs.len()).ok(), awaited.then_some(100));
        (rows, events)
    });
    assert_eq!(outcomes[0], outcomes[1]);
}

#[test]
fn a_deferred_txn_response_shows_the_state_at_each_operation() {
    let mut fixture = with_many_keys();
    fixture.store_batches(100);
    let all = || RequestOp::Range(range("k", "l"));
    let request = then(vec![
        all(),
        RequestOp::Put(put("k000", "new")),
        all(),
        RequestOp::DeleteRange(deleting("k1", "k2")),
        RequestOp::Range(range("k", "l")),
        RequestOp::Range(at(201, range("k", "l"))),
        RequestOp::Range(at(101, range("k", "l"))),
    ]);
    let mut rows = WriteBatch::new();
    let (response, _) = fixture.store.apply_txn(&request, &lease_exists, &mut rows, true).unwrap();
    fixture.unwritten.push_back((rows, fixture.store.revision()));
    assert!(!response.is_light());
    for number in 0..200 {
        fixture.put(&format!("k{number:03}"), "later");
    }
    fixture.store_all();

    let response = response.complete().unwrap();
    let old = |count| ("old".to_owned(), count);
    let new = ("new".to_owned(), 1);
    let ResponseOp::DeleteRange(deleted) = &response.responses[3] else { panic!("{response:?}") };
    assert_eq!((response.revision, deleted.deleted, deleted.prev_kvs.len()), (202, 100, 100));
    assert_eq!(summary(&response.responses[0]), [old(200)]);
    assert_eq!(summary(&response.responses[2]), [new.clone(), old(199)]);
    assert_eq!(summary(&response.responses[4]), [new, old(99)]);
    assert_eq!(summary(&response.responses[5]), [old(200)], "before the command");
    assert_eq!(summary(&response.responses[6]), [old(100)]);
}

#[test]
fn an_oversized_response_is_refused_up_front_or_dropped_after_apply() {
    let mut fixture = StoreFixture::new(1 << 30);
    fixture.put("large", &"x".repeat(1 << 20));
    let reads = |count| {
        let mut ops = vec![RequestOp::Put(put("x", "1"))];
        ops.extend((0..count).map(|_| RequestOp::Range(range("large", ""))));
        then(ops)
    };
    let reader = fixture.store.reader();
    assert_eq!(reader.check_txn_reads(&reads(60), RESPONSE_BYTES_MAX), Ok(()));
    assert_eq!(reader.check_txn_reads(&reads(64), RESPONSE_BYTES_MAX), Err(Error::ResponseTooLarge.into()));

    let mut rows = WriteBatch::new();
    let (response, _) = fixture.store.apply_txn(&reads(64), &lease_exists, &mut rows, true).unwrap();
    assert_eq!(response.complete(), Err(Error::AppliedWithoutResponse.into()));
    assert_eq!(values(&fixture.read(&range("x", "")).unwrap().kvs), ["1"]);
}

#[test]
fn a_deferred_response_fails_if_its_revision_was_compacted() {
    let mut fixture = with_many_keys();
    let request = then(vec![RequestOp::Put(put("x", "1")), RequestOp::Range(at(3, range("k", "l")))]);
    let mut rows = WriteBatch::new();
    let (response, _) = fixture.store.apply_txn(&request, &lease_exists, &mut rows, true).unwrap();
    fixture.compact(100).unwrap();
    assert_eq!(response.complete(), Err(Error::AppliedWithoutResponse.into()));
}

#[test]
fn the_size_estimate_counts_the_bytes_that_a_txn_reads() {
    let mut fixture = StoreFixture::new(1 << 30);
    for number in 0..10 {
        fixture.put(&format!("k{number}"), &"x".repeat(1000));
    }
    let reader = fixture.store.reader();
    let fits = |request: TxnRequest, bytes_max| match reader.check_txn_reads(&request, bytes_max) {
        Ok(()) => true,
        Err(failure) => {
            assert_eq!(failure, Error::ResponseTooLarge.into());
            false
        }
    };
    let write = || RequestOp::Put(put("x", "1"));
    assert!(fits(then(vec![write(), write()]), 0), "writes read nothing");
    let keeping = PutRequest { ignore_value: true, ..put("k0", "") };
    assert!(!fits(then(vec![RequestOp::Put(keeping)]), 1000), "a value that is kept is copied");
    assert!(!fits(then(vec![RequestOp::DeleteRange(deleting("k", "l"))]), 10_000));
    assert!(fits(then(vec![RequestOp::DeleteRange(delete("k", "l"))]), 0));
    let oldest = RangeRequest { limit: 1, sort_target: 2, ..range("k", "l") };
    assert!(fits(then(vec![RequestOp::Range(oldest)]), 2000), "a limit lowers the estimate");
    let inner = then(vec![RequestOp::Range(range("k", "l"))]);
    assert!(!fits(then(vec![RequestOp::Txn(inner.clone())]), 10_000));

    let same = Compare { target: 3, key: b("k"), range_end: b("l"), ..Compare::default() };
    let on_values = TxnRequest { compare: vec![same.clone()], ..then(vec![write()]) };
    assert!(!fits(on_values, 10_000), "value compares read the values");
    let absent = Compare { target: 0, key: b("none"), ..same };
    let other_branch = TxnRequest { compare: vec![Compare { result: 3, ..absent }], ..inner };
    assert!(fits(other_branch, 2000), "the branch not taken costs nothing");
}

#[test]
fn the_work_of_a_write_counts_the_stored_values_in_every_position() {
    const VALUE_BYTES: usize = 1 << 20;
    let mut fixture = StoreFixture::new(1 << 30);
    for key in ["k0", "k1"] {
        fixture.put(key, &"x".repeat(VALUE_BYTES));
    }
    let reader = fixture.store.reader();
    let putting = |put, count| then(vec![RequestOp::Put(put); count]);
    let keeping = |key| PutRequest { ignore_value: true, ..put(key, "") };
    let comparing = |target, end| TxnRequest {
        compare: vec![Compare { target, key: b("k0"), range_end: b(end), ..Compare::default() }],
        ..TxnRequest::default()
    };
    for (mut txn, values) in [
        (putting(put("k0", "1"), 3), 0),
        (putting(keeping("k0"), 3), 3),
        (putting(keeping("k0"), 100), 64),
        (putting(keeping("absent"), 64), 2),
        (putting(PutRequest { prev_kv: true, ..put("k1", "") }, 1), 1),
        (comparing(0, "l"), 0),
        (comparing(3, ""), 1),
        (comparing(3, "l"), 2),
    ] {
        for depth in 0..4 {
            assert_eq!(reader.txn_work_bytes(&txn) / VALUE_BYTES, values, "{txn:?}");
            txn = then(vec![RequestOp::Txn(txn)]);
            if depth % 2 == 0 {
                std::mem::swap(&mut txn.success, &mut txn.failure);
            }
        }
    }
}

#[test]
fn a_read_only_txn_is_bounded_by_the_values_of_the_revision_that_it_reads() {
    let mut fixture = StoreFixture::new(1 << 30);
    fixture.put("k", &"x".repeat(10_000));
    fixture.put("k", "");
    let reader = fixture.store.reader();
    for (revision, count, fits) in [(0, 2, true), (2, 1, true), (2, 2, false)] {
        let txn = then(vec![RequestOp::Range(at(revision, range("k", "l"))); count]);
        assert_eq!(
            reader.txn_read_within(&txn, 15_000).err(),
            (!fits).then(|| Error::ResponseTooLarge.into())
        );
    }
}
