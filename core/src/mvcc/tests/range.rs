//! Tests that range reads match etcd in edge cases.

use super::*;
use crate::mvcc::request::{sort_order, sort_target};

/// Returns a store after the puts a=3 (rev 2), b=1 (rev 3), c=2 (rev 4, lease 1) and a=9 (rev 5). Key `a` ends up with
/// version 2, create revision 2 and mod revision 5.
fn fixture() -> StoreFixture {
    let mut fixture = StoreFixture::new(1 << 20);
    fixture.put("a", "3");
    fixture.put("b", "1");
    fixture.apply(Step::Put(PutRequest { lease: 1, ..put("c", "2") })).unwrap();
    fixture.put("a", "9");
    fixture
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

#[test]
fn a_new_store_has_revision_one_and_its_first_write_revision_two() {
    let mut fixture = StoreFixture::new(0);
    assert_eq!((fixture.store.revision(), fixture.store.compact_revision()), (1, -1));
    assert_eq!(fixture.read(&all()).unwrap(), RangeResponse { revision: 1, ..RangeResponse::default() });
    assert_eq!(fixture.put("a", ""), 2);
}

#[test]
fn only_a_range_end_of_exactly_one_zero_byte_is_open_ended() {
    let fixture = fixture();
    assert_eq!(keys(&fixture.read(&range("b", "\0")).unwrap().kvs), ["b", "c"]);
    assert_eq!(fixture.read(&range("b", "\0\0")).unwrap().count, 0);
    assert_eq!(keys(&fixture.read(&range("a", "c")).unwrap().kvs), ["a", "b"]);
    assert_eq!(fixture.read(&range("c", "a")).unwrap().count, 0, "an inverted interval is empty");
    assert_eq!(fixture.read(&range("a\0", "")).unwrap().count, 0);
}

#[test]
fn a_historical_read_reports_the_current_revision() {
    let fixture = fixture();
    let response = fixture.read(&at(4, range("a", ""))).unwrap();
    assert_eq!((response.revision, response.kvs[0].value.as_ref()), (5, b"3".as_slice()));
    assert_eq!(fixture.read(&at(6, all())), Err(Error::FutureRev));
}

#[test]
fn a_negative_revision_reads_the_current_state() {
    let fixture = fixture();
    assert_eq!(fixture.read(&at(-3, all())), fixture.read(&all()));
}

#[test]
fn the_compacted_revision_itself_can_be_read() {
    let mut fixture = fixture();
    fixture.compact(4).unwrap();
    assert_eq!(values(&fixture.read(&at(4, all())).unwrap().kvs), ["3", "1", "2"]);
    assert_eq!(fixture.read(&at(3, all())), Err(Error::Compacted));
}

#[test]
fn compacting_to_zero_succeeds_once_on_an_uncompacted_store() {
    let mut fixture = fixture();
    assert_eq!(fixture.compact(-1), Err(Error::Compacted));
    assert_eq!(fixture.compact(0), Ok(()));
    assert_eq!(fixture.compact(0), Err(Error::Compacted));
    assert_eq!(fixture.compact(6), Err(Error::FutureRev));
    assert_eq!(fixture.compact(5), Ok(()));
    assert_eq!(fixture.store.revision(), 5, "compaction makes no revision");
}

#[test]
fn limit_and_revision_filters_affect_more_but_not_count() {
    let fixture = fixture();
    let response = fixture.read(&RangeRequest { limit: 2, ..all() }).unwrap();
    assert_eq!((keys(&response.kvs), response.more, response.count), (vec!["a".into(), "b".into()], true, 3));
    let response = fixture.read(&RangeRequest { limit: 2, max_mod_revision: 4, ..all() }).unwrap();
    assert_eq!(
        (keys(&response.kvs), response.more, response.count),
        (vec!["b".into(), "c".into()], false, 3)
    );
    let response = fixture.read(&RangeRequest { limit: 3, ..all() }).unwrap();
    assert!(!response.more);
    let response = fixture.read(&RangeRequest { limit: i64::MAX, ..all() }).unwrap();
    assert_eq!(response.kvs.len(), 3);
}

#[test]
fn revision_filters_are_inclusive_and_may_be_negative() {
    let fixture = fixture();
    let found = |request: RangeRequest| keys(&fixture.read(&request).unwrap().kvs);
    assert_eq!(found(RangeRequest { min_mod_revision: 4, max_mod_revision: 4, ..all() }), ["c"]);
    assert_eq!(found(RangeRequest { min_create_revision: 2, max_create_revision: 3, ..all() }), ["a", "b"]);
    assert_eq!(found(RangeRequest { max_mod_revision: -1, ..all() }), Vec::<String>::new());
    assert_eq!(found(RangeRequest { min_mod_revision: -1, ..all() }), ["a", "b", "c"]);
}

#[test]
fn count_only_ignores_limit_and_filters() {
    let fixture = fixture();
    let request = RangeRequest { count_only: true, limit: 1, max_mod_revision: 3, keys_only: true, ..all() };
    let expected = RangeResponse { revision: 5, kvs: Vec::new(), more: false, count: 3 };
    assert_eq!(fixture.read(&request).unwrap(), expected);
    assert_eq!(fixture.read(&at(2, request)).unwrap(), RangeResponse { count: 1, ..expected });
}

#[test]
fn ranges_sort_by_each_target_in_each_direction() {
    let fixture = fixture();
    let sorted = |sort_target, sort_order| {
        keys(&fixture.read(&RangeRequest { sort_target, sort_order, ..all() }).unwrap().kvs).concat()
    };
    assert_eq!(sorted(sort_target::KEY, sort_order::DESCEND), "cba");
    assert_eq!(sorted(sort_target::VERSION, sort_order::ASCEND), "bca");
    assert_eq!(sorted(sort_target::CREATE, sort_order::DESCEND), "cba");
    assert_eq!(sorted(sort_target::MOD, sort_order::ASCEND), "bca");
    assert_eq!(sorted(sort_target::MOD, sort_order::DESCEND), "acb");
    assert_eq!(sorted(sort_target::VALUE, sort_order::ASCEND), "bca");
    assert_eq!(sorted(sort_target::VALUE, sort_order::DESCEND), "acb");
}

#[test]
fn without_a_sort_order_the_limit_applies_before_sorting() {
    let mut fixture = StoreFixture::new(0);
    for (key, value) in [("a", "4"), ("b", "3"), ("c", "2"), ("d", "1")] {
        fixture.put(key, value);
    }
    let request = RangeRequest { limit: 2, sort_target: sort_target::VALUE, ..all() };
    // The first limit + 1 keys are a, b, c. Sorted by value they are c, b, a; cut to the limit: c, b.
    let response = fixture.read(&request).unwrap();
    assert_eq!((keys(&response.kvs), response.more), (vec!["c".into(), "b".into()], true));
    let response = fixture.read(&RangeRequest { sort_order: sort_order::ASCEND, ..request }).unwrap();
    assert_eq!(keys(&response.kvs), ["d", "c"], "with an order everything is sorted first");
}

#[test]
fn keys_only_drops_the_value_and_keeps_the_lease() {
    let fixture = fixture();
    let request = RangeRequest { keys_only: true, ..range("c", "") };
    let kv = fixture.read(&request).unwrap().kvs.remove(0);
    assert_eq!((kv.value.len(), kv.lease, kv.mod_revision, kv.version), (0, LeaseId::from_wire(1), 4, 1));
    let kv =
        fixture.read(&RangeRequest { sort_target: sort_target::VALUE, ..request }).unwrap().kvs.remove(0);
    assert_eq!((kv.value.len(), kv.lease), (0, LeaseId::from_wire(1)));
}

#[test]
fn an_absent_key_gives_an_empty_response() {
    let response = fixture().read(&range("x", "")).unwrap();
    assert_eq!(response, RangeResponse { revision: 5, ..RangeResponse::default() });
}

#[test]
fn historical_reads_are_the_same_before_and_after_rows_are_stored() {
    let mut fixture = fixture();
    fixture.delete("b", "");
    fixture.put("b", "again");
    let past = |fixture: &StoreFixture| -> Vec<_> {
        (1..=7).map(|revision| fixture.read(&at(revision, all()))).collect()
    };
    let before = past(&fixture);
    for _ in 0..6 {
        fixture.store_batches(1);
        assert_eq!(past(&fixture), before);
    }
    assert_eq!(values(&before[4].as_ref().unwrap().kvs), ["9", "1", "2"]);
    assert_eq!(values(&before[5].as_ref().unwrap().kvs), ["9", "2"]);
    assert_eq!(values(&before[6].as_ref().unwrap().kvs), ["9", "again", "2"]);
}

#[test]
fn every_version_of_a_key_can_be_read() {
    let mut fixture = StoreFixture::new(0);
    for version in 0..40 {
        for key in ["a", "a\0", "b"] {
            fixture.put(key, &version.to_string());
        }
    }
    fixture.store_all();
    for revision in 2..=121 {
        let expected = (revision - 2) / 3;
        let kvs = fixture.read(&at(revision, all())).unwrap().kvs;
        assert_eq!(kvs[0].value, b(&expected.to_string()));
        assert_eq!(kvs[0].version, expected + 1);
        assert_eq!(kvs.len() as i64, (revision - 1).min(3));
    }
}

#[test]
fn a_store_refuses_to_open_with_rows_beyond_its_revision() {
    let mut fixture = fixture();
    fixture.store_all();
    let engine: Arc<dyn Engine> = fixture.engine.clone();
    let open =
        |revision, compact| Store::open(engine.clone(), revision, compact, Options::default()).map(|_| ());
    assert_eq!(open(5, -1), Ok(()));
    assert!(open(4, -1).unwrap_err().to_string().contains("row_revision=5"));
    assert!(open(5, 6).is_err());
}

#[test]
fn the_revision_survives_a_restart_after_all_keys_are_compacted_away() {
    let mut fixture = StoreFixture::new(0);
    fixture.put("a", "1");
    fixture.delete("a", "");
    fixture.compact(3).unwrap();
    fixture.put("b", "1");
    fixture.delete("b", "");
    fixture.compact(5).unwrap();
    fixture.store_all();
    fixture.collect_all_garbage();
    fixture.engine.flush().unwrap();
    fixture.crash();
    assert_eq!((fixture.store.revision(), fixture.store.compact_revision()), (5, 5));
    assert_eq!(fixture.rows(Family::Rev), 1, "the tombstone at the compact revision stays");
    assert_eq!(fixture.put("c", ""), 6);
    fixture.compact(6).unwrap();
    fixture.store_all();
    fixture.collect_all_garbage();
    assert_eq!(fixture.rows(Family::Rev), 1, "the next compaction removes the tombstone");
    fixture.assert_rebuilds();
}

#[test]
fn leased_keys_are_visited_in_order() {
    let mut fixture = fixture();
    fixture.apply(Step::Put(PutRequest { lease: 2, ..put("a", "") })).unwrap();
    let mut seen = Vec::new();
    fixture.store.for_each_leased(|lease, key| seen.push((lease.get(), key.clone())));
    assert_eq!(seen, [(2, b("a")), (1, b("c"))]);
}
