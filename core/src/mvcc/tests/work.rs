//! Allowances: a command runs as it would without one, or fails as a whole.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::against_model::txn_request;
use super::*;
use crate::limits::{CONDITION_KEY_BYTES, CONDITION_VALUE_BYTES};
use crate::mvcc::request::{compare_result, compare_target};
use crate::mvcc::work::needs_allowance;

#[test]
fn each_kind_of_work_fails_one_byte_above_its_allowance() {
    let comparing = |target| TxnRequest {
        compare: vec![Compare {
            key: b("a"),
            range_end: b("c"),
            target,
            result: compare_result::NOT_EQUAL,
            ..Compare::default()
        }],
        ..TxnRequest::default()
    };
    let after_a_put = |op| {
        Step::Txn(TxnRequest { success: vec![RequestOp::Put(put("x", "")), op], ..TxnRequest::default() })
    };
    let rewrite = PutRequest { ignore_value: true, ..put("a", "") };
    let cases = [
        (after_a_put(RequestOp::Txn(comparing(compare_target::VERSION))), 2 * CONDITION_KEY_BYTES),
        (after_a_put(RequestOp::Txn(comparing(compare_target::VALUE))), 2 * CONDITION_VALUE_BYTES + 8),
        (after_a_put(RequestOp::Put(rewrite.clone())), 5),
        (Step::Put(rewrite), 5),
    ];

    for (step, work_bytes) in cases {
        let mut fixture = StoreFixture::new(0);
        fixture.put("a", "12345");
        fixture.put("b", "678");

        fixture.store.set_allowance(Some(work_bytes - 1));
        assert_eq!(fixture.apply(step.clone()), Err(Error::ResponseTooLarge), "{step:?}");
        assert_eq!(fixture.store.key_count(), 2);

        fixture.store.set_allowance(Some(work_bytes));
        assert!(fixture.apply(step).is_ok());

        fixture.store.set_allowance(Some(0));
        assert_eq!(fixture.delete("a", "c").deleted, 2, "a deletion needs no allowance");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(49), ..ProptestConfig::default() })]

    #[test]
    fn the_result_depends_only_on_the_live_keys_and_the_estimate_suffices(
        steps in prop::collection::vec((txn_request(), prop_oneof![0..40usize, 0..20_000usize]), 40),
    ) {
        let mut cached = StoreFixture::new(1 << 20);
        let mut uncached = StoreFixture::new(0);
        let mut unlimited = StoreFixture::new(0);
        for (request, allowance) in steps {
            let estimate = cached.store.reader().txn_work_bytes(&request);
            cached.store.set_allowance(Some(allowance));
            uncached.store.set_allowance(Some(allowance));
            uncached.store_all();

            let result = cached.txn(request.clone());
            prop_assert_eq!(&uncached.txn(request.clone()), &result);
            if result == Err(Error::ResponseTooLarge) {
                prop_assert!(needs_allowance(&request) && allowance < estimate);
            } else {
                prop_assert_eq!(unlimited.txn(request), result);
            }
            prop_assert_eq!(cached.read(&range("\0", "\0")), unlimited.read(&range("\0", "\0")));
        }
    }
}
