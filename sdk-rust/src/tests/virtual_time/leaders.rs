//! Leaders that are alive, but make no progress.

use std::cell::RefCell;
use std::future::{pending, ready};
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{FAULTS, SECOND, run};
use crate::clock::now_ms;
use crate::error::{ErrorKind, Result};
use crate::recipes::acquire::AcquireOptions;
use crate::recipes::registry::Health;
use crate::virtual_store::{self as store, Fault, outage};

/// Returns each status that the record of the election `e` has had.
fn records() -> Vec<String> {
    let puts = store::with(|store| store.puts(".folkmoot/recipes/e/election"));
    puts.iter().map(|kv| String::from_utf8_lossy(&kv.value).split_once('\n').unwrap().0.to_owned()).collect()
}

#[test]
fn e_9_three_failures_in_a_row_end_the_work_and_two_successes_start_it_again() {
    const CHECKS: u32 = 8;
    // Each bit is the result of one check: 1 for a failure. All later checks pass.
    for pattern in 0..1u64 << CHECKS {
        let fails = move |index: u32| (pattern >> index) & 1 == 1;
        let third_failure = (2..CHECKS).find(|&last| (last - 2..=last).all(fails));
        let second_success =
            third_failure.and_then(|at| (at + 2..2 * CHECKS).find(|&last| !fails(last - 1) && !fails(last)));

        run(5 * SECOND, async |client| {
            let checks = std::sync::Arc::new(AtomicU32::new(0));
            let counted = checks.clone();
            let check = move || {
                let index = counted.fetch_add(1, Ordering::Relaxed);
                let passing = [Health::Up, Health::Starting, Health::Degraded][index as usize % 3];
                ready(if fails(index) { Health::Down } else { passing })
            };
            let checks_at_starts = RefCell::new(Vec::new());
            let work = |_| {
                checks_at_starts.borrow_mut().push(checks.load(Ordering::Relaxed));
                pending::<Result<()>>()
            };

            let leading = client.lead_with_health("e", AcquireOptions::default(), check, work);
            timeout(70 * SECOND, leading).await.unwrap_err();

            let restart = checks_at_starts.borrow().get(1).copied();
            assert_eq!(restart, second_success.map(|index| index + 1), "{pattern:b}");
            let reason = third_failure.map(|_| "health check failed");
            assert_eq!(records().get(1).map(String::as_str), reason, "{pattern:b}");
        });
    }
}

#[test]
fn e_9_a_successor_waits_for_the_work_of_an_unhealthy_leader_but_only_for_the_grace() {
    for (work_ends_after, successor_after) in [(0, 0), (4, 4), (600, 10)] {
        run(5 * SECOND, async |client| {
            let options =
                AcquireOptions { ttl: Some(60 * SECOND), timeout: Some(90 * SECOND), ..Default::default() };
            let mut candidate = client.candidate("e", options.clone()).health(pending::<Health>);
            let hung = candidate.campaign().await.unwrap();

            let reason = "health check failed: timed out after 3s";
            assert!(hung.lost().await.message().contains(reason));
            assert_eq!(records(), ["", reason]);
            assert_eq!(hung.txn().put("k", "").commit().await.unwrap_err().kind(), ErrorKind::SessionLost);

            let lost_at = Instant::now();
            tokio::spawn(async move {
                sleep(work_ends_after * SECOND).await;
                drop(hung);
            });
            let successor = client.candidate("e", options).campaign().await.unwrap();
            assert_eq!(lost_at.elapsed().as_secs(), successor_after);

            successor.resign().await.unwrap();
            assert_eq!(candidate.campaign().await.unwrap_err().kind(), ErrorKind::DeadlineExceeded);
        });
    }
}

#[test]
fn e_9_an_unhealthy_leader_leaves_nothing_behind_whatever_the_store_does() {
    for fault in FAULTS.into_iter().chain([Fault::Full]) {
        for length in [3, 12, 60] {
            run(5 * SECOND, async |client| {
                let check = || ready(Health::Down);
                let work = |_| pending::<Result<()>>();
                let leading = client.lead_with_health("e", AcquireOptions::default(), check, work);
                let faults = async {
                    // The third check fails after 15 s.
                    sleep(14 * SECOND).await;
                    outage(fault, length * SECOND).await;
                    sleep(40 * SECOND).await;
                    assert!(store::with(|store| store.keys.is_empty()), "{fault:?} {length}");
                };
                tokio::select! {
                    ended = leading.boxed() => panic!("{ended:?}"),
                    () = faults => {}
                }
            });
        }
    }
}

#[test]
fn e_10_a_stalled_leader_is_reported_and_keeps_leading_and_the_report_clears() {
    for is_store_full in [false, true] {
        run(5 * SECOND, async |client| {
            let leadership = client.candidate("e", AcquireOptions::default()).campaign().await.unwrap();
            let thaws_at = Instant::now() + 100 * SECOND;
            leadership.report_stalls(move || sleep_until(thaws_at));
            sleep(5 * SECOND).await;
            let report = format!("stalled {}", now_ms());

            sleep(9 * SECOND).await;
            assert_eq!(records(), [""]);
            sleep(80 * SECOND).await;
            assert_eq!(records(), ["", &report]);

            if is_store_full {
                outage(Fault::Full, 30 * SECOND).await;
            }
            sleep(15 * SECOND).await;
            assert_eq!(records(), ["", &report, ""]);
            assert!(leadership.resign().await.unwrap());
        });
    }
}

#[test]
fn e_10_the_end_of_a_stall_erases_no_failure() {
    run(5 * SECOND, async |client| {
        let session = client.session().open().await.unwrap();
        let leadership = session.election("e").campaign("a").await.unwrap();
        leadership.report_stalls(pending);
        sleep(20 * SECOND).await;

        leadership.record_failure(Some("bug")).await;
        leadership.resign().await.unwrap();
        sleep(20 * SECOND).await;
        assert_eq!(records()[2..], ["bug"]);
    });
}
