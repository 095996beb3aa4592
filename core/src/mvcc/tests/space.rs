//! Compares scans with the effect of compactions, and checks to whom history is charged.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::against_model::txn_request;
use super::*;
use crate::mvcc::space::version_bytes;
use crate::revision_meta::RevisionMeta;

fn scan_after_compaction(fixture: &mut StoreFixture, revision: i64) -> SpaceScan {
    fixture.compact(revision).unwrap();
    fixture.store_all();
    fixture.collect_all_garbage();
    fixture.store.reader().scan_space().unwrap()
}

#[test]
fn a_version_counts_for_its_writer_and_later_as_history() {
    let mut fixture = StoreFixture::new(0);
    let reader = fixture.store.reader();
    reader.take_turnover();
    fixture.store.set_revision_meta(Some(RevisionMeta {
        time_ms: 1,
        address: None,
        user: Some("ann".into()),
    }));

    let long = version_bytes(1, 5);
    let short = version_bytes(1, 1);
    let steps = [
        (Step::Put(put("k", "12345")), Some(long), 0),
        (Step::Put(put("k", "1")), Some(short), long),
        (Step::Delete(delete("k", "")), None, short),
    ];
    for (step, written, replaced_bytes) in steps {
        fixture.apply(step.clone()).unwrap();
        let written_bytes = written.map(|bytes| (Writer::User("ann".into()), bytes)).into_iter().collect();
        assert_eq!(reader.take_turnover(), Turnover { written_bytes, replaced_bytes }, "{step:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(49), ..ProptestConfig::default() })]

    #[test]
    fn a_scan_finds_the_oldest_revision_that_frees_enough(
        requests in prop::collection::vec(txn_request(), 60),
        percent in 0..100u64,
    ) {
        let mut fixture = StoreFixture::new(0);
        fixture.put("last", "1");
        for request in requests {
            let _ = fixture.txn(request);
        }
        fixture.put("last", "2");
        fixture.store_all();

        let before = fixture.store.reader().scan_space().unwrap();
        let kept_bytes = before.history_bytes() * percent / 100;
        let revision = before.revision_to_keep(kept_bytes).unwrap();
        prop_assert!(scan_after_compaction(&mut fixture, revision - 1).history_bytes() > kept_bytes);

        let after = scan_after_compaction(&mut fixture, revision);
        prop_assert!(after.history_bytes() <= kept_bytes);
        prop_assert_eq!(after.live_bytes, before.live_bytes);
    }
}
