//! Concurrent increments of one key.

use std::time::Duration;

use futures_util::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, connect, run};
use crate::error::{ErrorKind, Result};
use crate::virtual_store::{self as store, Fault, outage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MILLISECOND: Duration = Duration::from_millis(1);

#[test]
fn t_5_waiting_increments_share_one_transaction_and_get_their_own_sums() {
    run(REQUEST_TIMEOUT, async |client| {
        let sums = join_all((0..500).map(|_| client.increment("c", 2))).await;

        assert!(sums.into_iter().map(Result::unwrap).eq((1..=500).map(|calls| 2 * calls)));
        assert_eq!(store::with(|store| store.writes), 1);
    });
}

#[test]
fn t_5_a_call_fails_only_for_its_own_reason() {
    run(REQUEST_TIMEOUT, async |client| {
        let add_all = async |amounts: [i64; 3]| {
            let results = join_all(amounts.map(|by| client.increment("c", by))).await;
            Vec::from_iter(results.into_iter().map(|result| result.map_err(|error| error.kind())))
        };
        let refused = Err(ErrorKind::FailedPrecondition);

        assert_eq!(add_all([i64::MAX, i64::MAX, -1]).await, [Ok(i64::MAX), refused, Ok(i64::MAX - 1)]);

        store::with(|store| store.denies_puts = true);
        assert_eq!(add_all([1, 0, 2]).await, [Err(ErrorKind::PermissionDenied), Ok(i64::MAX - 1), refused]);

        store::with(|store| store.denies_puts = false);
        client.put("c", "many").await.unwrap();
        assert_eq!(add_all([1, 0, -1]).await, [refused; 3]);
        assert_eq!(client.namespace("other/").increment("c", 1).await.unwrap(), 1);
    });
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Adds a bit that no other call adds, so that each sum shows which calls it includes.
    Add,
    Read,
    Overflow,
}

#[derive(Clone, Copy, Debug)]
struct Plan {
    kind: Kind,
    process: usize,
    start_ms: u32,
    cancel_after_ms: Option<u32>,
}

struct Record {
    by: i64,
    started: Instant,
    ended: Instant,
    /// `None` if the call was cancelled.
    result: Option<Result<i64>>,
}

fn plans() -> impl Strategy<Value = Vec<Plan>> {
    let kind = prop_oneof![4 => Just(Kind::Add), 1 => Just(Kind::Read), 1 => Just(Kind::Overflow)];
    let plan = (kind, 0..2usize, 0..100u32, prop::option::weighted(0.2, 0..20u32)).prop_map(
        |(kind, process, start_ms, cancel_after_ms)| Plan { kind, process, start_ms, cancel_after_ms },
    );
    prop::collection::vec(plan, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn t_4_t_5_increments_are_linearizable_despite_cancellations_and_lost_responses(
        plans in plans(),
        fault in prop::option::of((prop::sample::select(&[Fault::LostResponses, Fault::Crash][..]), 0..100u32)),
    ) {
        run(REQUEST_TIMEOUT, async |client| {
            client.put("c", "1").await.unwrap();
            store::with(|store| store.write_time = 7 * MILLISECOND);
            let processes = [connect(REQUEST_TIMEOUT), connect(REQUEST_TIMEOUT)];
            let call = async |(index, plan): (usize, &Plan)| {
                let by = match plan.kind {
                    Kind::Add => 2 << index,
                    Kind::Read => 0,
                    Kind::Overflow => i64::MAX,
                };
                sleep(plan.start_ms * MILLISECOND).await;
                let started = Instant::now();
                let limit = plan.cancel_after_ms.map_or(Duration::MAX, |ms| ms * MILLISECOND);
                let result = timeout(limit, processes[plan.process].increment("c", by)).await.ok();
                Record { by, started, ended: Instant::now(), result }
            };
            let disturb = async {
                let Some((fault, start_ms)) = fault else { return };
                sleep(start_ms * MILLISECOND).await;
                outage(fault, 20 * MILLISECOND).await;
            };

            let (records, ()) = tokio::join!(join_all(plans.iter().enumerate().map(call)), disturb);
            sleep(SECOND).await;
            let total = client.increment("c", 0).await.unwrap();

            let mut successes = Vec::new();
            for (plan, record) in plans.iter().zip(&records) {
                match (&record.result, plan.kind) {
                    (None, _) => {}
                    (Some(result), Kind::Overflow) => {
                        assert_eq!(result.as_ref().unwrap_err().kind(), ErrorKind::FailedPrecondition);
                    }
                    (Some(Err(error)), Kind::Add) if fault.is_some() => {
                        assert!(error.maybe_applied() || total & record.by == 0, "{error}");
                    }
                    (Some(result), _) => successes.push((*result.as_ref().unwrap(), record)),
                }
            }
            for (sum, record) in &successes {
                assert_eq!((sum & record.by, sum & total), (record.by, *sum));
                for (other_sum, other) in successes.iter().filter(|(_, other)| !std::ptr::eq(*other, *record)) {
                    let includes_other = sum & other_sum == *other_sum;
                    assert!(includes_other || sum < other_sum, "the sums have no common order");
                    assert!(includes_other || record.started <= other.ended, "a finished call is missing");
                    assert!(sum != other_sum || record.by == 0 || other.by == 0, "two calls have one sum");
                }
            }
        });
    }
}
