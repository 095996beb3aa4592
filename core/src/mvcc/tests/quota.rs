//! Compares the counters and decisions of quotas with a recount, while reserved commands are applied in any order.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::against_model::txn_request;
use super::*;
use crate::mvcc::quota::{Quota, Reservation};

/// Returns the usage of each quota if every key had the largest size that the store or a pending put gives it.
fn recount(fixture: &StoreFixture, quotas: &[Quota], mut pending: Vec<&TxnRequest>) -> Vec<u64> {
    let live = fixture.store.reader().range(&range("\0", "\0")).unwrap().kvs;
    let mut values: BTreeMap<_, _> = live.into_iter().map(|kv| (kv.key, kv.value.len())).collect();
    while let Some(request) = pending.pop() {
        for op in request.success.iter().chain(&request.failure) {
            match op {
                RequestOp::Txn(inner) => pending.push(inner),
                RequestOp::Put(put) if !put.ignore_value => {
                    let bytes = values.entry(put.key.clone()).or_default();
                    *bytes = put.value.len().max(*bytes);
                }
                _ => {}
            }
        }
    }
    let usage = |quota: &Quota| {
        let below = values.iter().filter(|(key, _)| key.starts_with(quota.subject.as_bytes()));
        below.map(|(key, bytes)| if quota.unit() == "keys" { 1 } else { (key.len() + bytes) as u64 }).sum()
    };
    quotas.iter().map(usage).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(32), ..ProptestConfig::default() })]

    #[test]
    fn quotas_match_a_recount_and_reserved_commands_never_exceed_them(
        steps in prop::collection::vec((0..12, 0..60usize, txn_request()), 60),
    ) {
        let quotas = Quota::parse_list("a:keys=2,a:bytes=16,ab:bytes=3,b:keys=0,c:bytes=2").unwrap();
        let mut fixture = StoreFixture::new(0);
        fixture.put("ab", "above its quota");
        let reader = fixture.store.reader();
        let mut ids = Vec::from_iter(quotas.iter().map(|quota| reader.add_quota(quota.clone())));
        let mut pending: Vec<(TxnRequest, Reservation)> = Vec::new();
        for (action, pick, request) in steps {
            let requests = || pending.iter().map(|(request, _)| request);
            let ceilings = recount(&fixture, &quotas, requests().collect());
            let (used, sums): (Vec<_>, Vec<_>) =
                reader.quota_usages().iter().map(|usage| (usage.used, usage.used + usage.reserved)).unzip();
            assert_eq!((&used, &sums), (&recount(&fixture, &quotas, vec![]), &ceilings));
            let fits = |after: Vec<u64>| (0..quotas.len()).all(|at| after[at] <= ceilings[at].max(quotas[at].max));
            match action {
                // A write through another member.
                0 => drop(fixture.txn(request)),
                // A snapshot with a change that this store has not applied.
                1 => {
                    fixture.store_all();
                    let other = Store::open(fixture.engine.clone(), reader.revision(), -1, fixture.options);
                    let mut own = std::mem::replace(&mut fixture.store, other.unwrap());
                    let _ = fixture.txn(request);
                    fixture.store_all();
                    own.reopen(fixture.store.revision(), -1, fixture.options).unwrap();
                    fixture.store = own;
                }
                2 => drop(fixture.delete("a", "c")),
                3 => drop(pending.pop()),
                // New quotas count the keys and the pending puts that came before them.
                7 => {
                    for (id, quota) in ids.iter_mut().zip(&quotas) {
                        reader.remove_quota(*id);
                        *id = reader.add_quota(quota.clone());
                    }
                }
                4..=6 if !pending.is_empty() => {
                    let (request, _reservation) = pending.remove(pick % pending.len());
                    let _ = fixture.txn(request);
                    assert!(fits(recount(&fixture, &quotas, vec![])));
                }
                _ => {
                    let reserved = reader.reserve(&request, &[]).ok();
                    let after = recount(&fixture, &quotas, requests().chain([&request]).collect());
                    assert_eq!(reserved.is_some(), fits(after));
                    pending.extend(reserved.map(|reservation| (request, reservation)));
                }
            }
        }
    }

    #[test]
    fn a_key_in_the_index_of_recipes_counts_once_towards_the_quota_of_its_subject(
        prefix in "[aé.]{1,2}",
        keys in prop::collection::btree_set(r"[aé.]{0,2}(\.folkmoot/recipes/)?[aé.]{1,2}", 1..40),
    ) {
        let quotas = Quota::parse_list(&format!("{prefix}:keys=100")).unwrap();
        let mut fixture = StoreFixture::new(0);
        let reader = fixture.store.reader();
        reader.add_quota(quotas[0].clone());

        for key in &keys {
            fixture.put(key, "");
        }

        let counts = |key: &&String| {
            key.starts_with(&prefix) || key.replace(".folkmoot/recipes/", "").starts_with(&prefix)
        };
        let expected = keys.iter().filter(counts).count() as u64;
        assert_eq!(reader.quota_usages()[0].used, expected);
        reader.add_quota(quotas[0].clone());
        assert_eq!(reader.quota_usages()[1].used, expected, "after a recount");
    }

    #[test]
    fn each_role_counts_a_key_once_however_the_prefixes_overlap(
        roles in prop::collection::vec(prop::collection::vec("[ab]{1,3}", 0..4), 1..5),
        keys in prop::collection::btree_set("[abc]{1,4}", 1..40),
    ) {
        let limit = &Quota::parse_list("*:keys=100").unwrap()[0];
        let mut fixture = StoreFixture::new(0);
        let reader = fixture.store.reader();
        for prefixes in &roles {
            reader.add_quota(limit.for_role("role", prefixes.iter().cloned().map(Into::into).collect()));
        }

        for key in &keys {
            fixture.put(key, "");
        }

        for (prefixes, usage) in roles.iter().zip(reader.quota_usages()) {
            let expected = keys.iter().filter(|key| prefixes.iter().any(|prefix| key.starts_with(prefix))).count();
            assert_eq!(usage.used, expected as u64);
        }
    }
}

#[test]
fn the_quota_of_a_role_limits_only_its_users_and_has_a_margin_for_leases() {
    let mut fixture = StoreFixture::new(0);
    let reader = fixture.store.reader();
    reader.add_quota(Quota::parse_list("*:keys=8").unwrap()[0].for_role("shop", vec!["a".into()]));
    for number in 0..8 {
        fixture.put(&format!("a{number}"), "");
    }
    let reserve = |role: &str, key: &'static str, lease| {
        let put = RequestOp::Put(PutRequest { key: key.into(), lease, ..PutRequest::default() });
        reader.reserve(&TxnRequest { success: vec![put], ..TxnRequest::default() }, &[role.into()])
    };

    assert!(reserve("shop", "ax", 0).is_err());
    assert!(reserve("other", "ax", 0).is_ok());
    let leased = reserve("shop", "ax", 7);
    assert!(leased.is_ok() && reserve("shop", "ay", 7).is_err());
}

#[test]
fn a_list_of_quotas_is_parsed_strictly() {
    let quotas = Quota::parse_list("a:b=/:keys=0, a:b=/:bytes=7").unwrap();
    assert_eq!(quotas.iter().map(Quota::to_string).collect::<Vec<_>>(), ["a:b=/:keys=0", "a:b=/:bytes=7"]);
    for (reason, texts) in [
        (
            "expected PREFIX",
            &["a", ":keys=1", "a :keys=1", "a:key=1", "a:keys=1:bytes=2", "a:keys=1,bytes=2"][..],
        ),
        ("expected a whole number", &["a:keys=", "a:keys=-1", "a:bytes=1GiB"]),
        ("prefix has two quotas", &["a:keys=1,a:keys=2"]),
    ] {
        for text in texts {
            assert!(Quota::parse_list(text).unwrap_err().starts_with(reason), "{text}");
        }
    }
}
