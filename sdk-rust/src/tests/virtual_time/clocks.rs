//! One wrong clock, on a replica or on a member, doesn't steer the others (J-8).

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, connect, run};
use crate::error::Error;
use crate::recipes::job::{JobOptions, MissedTicks, Tick};
use crate::virtual_store::{self as store, CLOCK_STEP, ClockStep, MemberClock};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const DAY_MS: i64 = 24 * 60 * 60 * 1000;

fn set_member_clocks(errors_ms: &[i64]) {
    let now_ms = store::now_ms().unwrap();
    let clock = |(member_id, error_ms)| MemberClock {
        member_id,
        set_at: Instant::now(),
        set_to_ms: now_ms + error_ms,
    };
    store::with(|store| store.member_clocks = (1..).zip(errors_ms).map(clock).collect());
}

/// Runs a replica with this clock alone, and then beside one with a correct clock.
fn assert_ticks_are_on_time(step: ClockStep, members: &[i64], missed: MissedTicks) {
    const INTERVAL_MS: i64 = 10_000;
    run(REQUEST_TIMEOUT, async |client| {
        set_member_clocks(members);
        let start_ms = store::now_ms().unwrap();
        let ticks = RefCell::new(Vec::new());
        let work = async |tick: Tick| {
            let late_ms = store::now_ms().unwrap() - tick.time_ms;
            assert!(late_ms.abs() < 1000, "{step:?} {members:?} {missed:?} late_ms={late_ms}");
            ticks.borrow_mut().push((tick.time_ms - start_ms) / INTERVAL_MS);
            Ok::<_, Error>(())
        };
        let options = JobOptions { missed, ..JobOptions::default() };

        let wrong = client.every_until("j", "10s", options.clone(), sleep(45 * SECOND), &work);
        let correct = async {
            sleep(25 * SECOND).await;
            connect(REQUEST_TIMEOUT).every_until("j", "10s", options, sleep(30 * SECOND), &work).await
        };
        tokio::try_join!(CLOCK_STEP.scope(step, Box::pin(wrong)), Box::pin(correct)).unwrap();

        assert_eq!(ticks.take(), [1, 2, 3, 4, 5], "{step:?} {members:?} {missed:?}");
    });
}

#[test]
fn j_8_one_wrong_clock_moves_no_tick() {
    // The error of a replica's clock, and those of the members.
    let cases: [(i64, &[i64]); 7] = [
        (DAY_MS, &[0]),
        (11_000, &[0]),
        (DAY_MS, &[0, 0, 0]),
        (-DAY_MS, &[0, 0, 0]),
        (0, &[DAY_MS]),
        (0, &[0, DAY_MS, 0]),
        (0, &[0, -DAY_MS, 0]),
    ];
    for (by_ms, members) in cases {
        assert_ticks_are_on_time(ClockStep { at: Duration::ZERO, by_ms }, members, MissedTicks::All);
        assert_ticks_are_on_time(ClockStep { at: 15 * SECOND, by_ms }, members, MissedTicks::Latest);
    }
}

#[test]
fn j_8_the_last_run_outvotes_a_lone_member_that_falls_behind() {
    run(REQUEST_TIMEOUT, async |_| {
        let ticks = RefCell::new(Vec::new());
        let work = async |tick: Tick| {
            ticks.borrow_mut().push(tick.time_ms);
            Ok::<_, Error>(())
        };

        for error_ms in [0, -DAY_MS] {
            set_member_clocks(&[error_ms]);
            let replica = connect(REQUEST_TIMEOUT);
            replica.every_until("j", "10s", JobOptions::default(), sleep(92 * SECOND), &work).await.unwrap();
            assert_eq!(ticks.take().len(), 9, "{error_ms}");
        }
    });
}

#[test]
fn q_2_a_consumer_with_a_wrong_clock_delays_no_message() {
    run(REQUEST_TIMEOUT, async |client| {
        set_member_clocks(&[0]);
        client.enqueue("q", "").await.unwrap();

        let wrong = connect(REQUEST_TIMEOUT);
        let give_back = async { wrong.receive("q").await?.release().await };
        CLOCK_STEP.scope(ClockStep { at: Duration::ZERO, by_ms: DAY_MS }, give_back).await.unwrap();

        let message = timeout(2 * SECOND, client.receive("q")).await.unwrap().unwrap();
        assert_eq!(message.attempt, 2);
    });
}
