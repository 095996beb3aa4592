//! Work that fails, hangs or is stopped: in leaders, jobs, shards and queues.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::queue_keys::{count, dead_letters};
use super::{SECOND, connect, run};
use crate::error::ErrorKind;
use crate::recipes::job::{JobOptions, MissedTicks, RunState, Tick};
use crate::recipes::message_queue::{ConsumedMessage, ReceiveOptions};
use crate::virtual_store::{self as store, Fault, outage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(60 * 60);

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[test]
fn e_8_only_an_error_without_an_outage_ends_a_leader() {
    run(REQUEST_TIMEOUT, async |client| {
        let other = connect(REQUEST_TIMEOUT);
        let runs = Cell::new(0);
        let work = async |_| -> Outcome {
            sleep(SECOND).await;
            match runs.replace(runs.get() + 1) {
                // The work's own timeout.
                0 => {
                    tokio::spawn(outage(Fault::Stall, 2 * SECOND));
                    timeout(SECOND / 10, client.put("k", "")).await??;
                }
                // An error of another client, which the work replaces by its own.
                1 => {
                    tokio::spawn(outage(Fault::Full, SECOND));
                    other.put("k", "").await.map_err(|_| "not saved")?;
                }
                _ => Err("bug")?,
            }
            Ok(())
        };
        assert_eq!(client.lead("e", &work).await.unwrap_err().to_string(), "bug");
        assert_eq!(runs.get(), 3);
    });
}

#[test]
fn j_3_a_tick_that_falls_into_a_pause_of_the_store_runs_afterwards() {
    for length in [2, 7, 14, 25, 45] {
        run(REQUEST_TIMEOUT, async |client| {
            let pause = async {
                sleep(99 * SECOND).await;
                outage(Fault::Pause, length * SECOND).await;
                sleep(15 * SECOND).await;
            };
            let work = async |_| -> Outcome { Ok(()) };
            client.every_until("j", "100s", JobOptions::default(), pause, &work).await.unwrap();
            assert_eq!(client.last_run("j").await.unwrap().unwrap().state, RunState::Succeeded, "{length}");
        });
    }
}

#[test]
fn j_3_no_tick_is_lost_before_the_first_run_or_to_a_change_of_the_schedule() {
    // The schedule and the zone of each replica, and the seconds at which it starts and stops.
    let berlin = ("*/10 * * * * *", Some("Europe/Berlin"));
    for replicas in [
        [(("10s", None), 1, 4), (("10s", None), 23, 35)],
        [(("*/10 * * * * *", None), 1, 14), (("0/10 * * * * *", None), 23, 35)],
        [(berlin, 1, 14), (("*/10 * * * * *", Some("Europe/Paris")), 23, 35)],
        [(("1h", None), 1, 25), (berlin, 5, 35)],
    ] {
        run(REQUEST_TIMEOUT, async |client| {
            let start_ms = crate::clock::now_ms();
            let ticks = RefCell::new(Vec::new());
            let work = async |tick: Tick| -> Outcome {
                ticks.borrow_mut().push((tick.time_ms - start_ms) / 1000);
                Ok(())
            };
            let replica = async |((schedule, zone), start, stop): ((&str, Option<&str>), u32, u32)| {
                sleep(start * SECOND).await;
                let time_zone = zone.map(str::to_owned);
                let options = JobOptions { time_zone, missed: MissedTicks::All, ..JobOptions::default() };
                client
                    .every_until("j", schedule, options, sleep((stop - start) * SECOND), &work)
                    .await
                    .unwrap();
            };

            futures_util::future::join_all(replicas.map(&replica)).await;
            assert_eq!(ticks.take(), [10, 20, 30], "{replicas:?}");
        });
    }
}

#[test]
fn j_4_a_failed_tick_has_its_retries_with_a_growing_delay() {
    for (failures, starts) in [(1, &[100, 105][..]), (9, &[100, 105, 115, 135])] {
        run(REQUEST_TIMEOUT, async |client| {
            let start = Instant::now();
            let started = RefCell::new(Vec::new());
            let work = async |tick: Tick| -> Outcome {
                started.borrow_mut().push(start.elapsed().as_secs());
                if tick.attempt <= failures { Err("no database".into()) } else { Ok(()) }
            };
            let options = JobOptions { retries: 3, retry_delay: Some(5 * SECOND), ..JobOptions::default() };
            client.every_until("j", "100s", options, sleep(199 * SECOND), &work).await.unwrap();
            assert_eq!(started.take(), starts);
        });
    }
}

#[test]
fn j_4_a_failed_tick_is_repeated_only_after_an_outage_and_not_for_ever() {
    for (repeat, outages, attempts) in [(true, 0, 1), (true, 2, 3), (true, u32::MAX, 8), (false, 2, 1)] {
        run(REQUEST_TIMEOUT, async |client| {
            // Like a command, this work shows the client none of its requests.
            let work = async |tick: Tick| -> Outcome {
                if tick.attempt <= outages {
                    tokio::spawn(outage(Fault::Pause, SECOND * 3 / 4));
                }
                Err("exit status 1".into())
            };
            let options = JobOptions { repeat, ..JobOptions::default() };
            client.every_until("j", "5m", options, sleep(590 * SECOND), &work).await.unwrap();

            let last = client.last_run("j").await.unwrap().unwrap();
            assert_eq!((last.state, last.attempt), (RunState::Failed, attempts));
        });
    }
}

#[test]
fn j_10_work_that_ignores_its_time_limit_blocks_only_its_own_replica() {
    run(REQUEST_TIMEOUT, async |client| {
        let options = JobOptions { time_limit: Some(3 * SECOND), ..JobOptions::default() };
        let replica = || client.job("j", "1s", options.clone(), Duration::ZERO).unwrap();
        let mut stuck = replica();
        let hung = stuck.claim().await.unwrap();
        let start = Instant::now();
        assert_eq!(hung.lost().await.kind(), ErrorKind::DeadlineExceeded);
        assert_eq!(start.elapsed().as_secs(), 3);

        // Another replica takes over after the time limit, plus the 10 s in which the work should have ended.
        replica().claim().await.unwrap().finish(None).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 13);
        assert_eq!(hung.txn().put("k", "").commit().await.unwrap_err().kind(), ErrorKind::NotHeld);
        let runs = client.job_status("j").await.unwrap().unwrap().runs;
        assert!(runs[1].error.as_ref().unwrap().contains("time limit"), "{runs:?}");

        timeout(60 * SECOND, stuck.claim()).await.expect_err("the work has not ended");
        hung.finish(None).await.unwrap();
        timeout(2 * SECOND, stuck.claim()).await.unwrap().unwrap();
    });
}

#[test]
fn j_11_a_stop_waits_for_the_running_tick_but_only_for_the_grace() {
    // The tick begins after 10 s, and the stop after 11 s.
    for (work_takes, state, stops_after) in [(4, RunState::Succeeded, 14), (30, RunState::Interrupted, 16)] {
        run(REQUEST_TIMEOUT, async |client| {
            let start = Instant::now();
            let options = JobOptions { grace: Some(5 * SECOND), ..JobOptions::default() };
            let work = async |_| -> Outcome {
                sleep(work_takes * SECOND).await;
                Ok(())
            };
            client.every_until("j", "10s", options, sleep(11 * SECOND), &work).await.unwrap();
            assert_eq!(start.elapsed().as_secs(), stops_after);
            assert_eq!(client.last_run("j").await.unwrap().unwrap().state, state);
        });
    }
}

#[test]
fn j_11_a_tick_that_is_claimed_at_the_moment_of_the_stop_still_runs() {
    // Stops the replica at each of its steps, from just before the tick until the work has begun.
    for steps in 0.. {
        let was_running = run(REQUEST_TIMEOUT, async |client| {
            let runs = Cell::new(0);
            let work = async |_| -> Outcome {
                runs.set(runs.get() + 1);
                Ok(())
            };
            let stop = async {
                sleep(SECOND * 19 / 2).await;
                let mut remaining = 0..steps;
                poll_fn(|_| remaining.next().map_or(Poll::Ready(()), |_| Poll::Pending)).await;
                runs.get() > 0
            };
            let options = JobOptions { grace: Some(5 * SECOND), ..JobOptions::default() };
            let was_running = client.every_until("j", "10s", options, stop, &work).await.unwrap();

            let recorded = client.last_run("j").await.unwrap().map(|run| run.state);
            assert_eq!(recorded, (runs.get() == 1).then_some(RunState::Succeeded), "steps={steps}");
            was_running
        });
        if was_running {
            break;
        }
    }
}

#[test]
fn j_12_j_13_a_pause_and_a_requested_run_cost_no_tick_and_twenty_runs_stay() {
    run(REQUEST_TIMEOUT, async |client| {
        let ticks = RefCell::new(Vec::new());
        let work = async |tick: Tick| -> Outcome {
            ticks.borrow_mut().push(tick.time_ms);
            Ok(())
        };
        let operator = async {
            sleep(SECOND * 5 / 2).await;
            client.put("j/paused", "").await.unwrap();
            sleep(10 * SECOND).await;
            client.put("j/requested", "").await.unwrap();
            sleep(10 * SECOND).await;
            // Two ticks before the pause, and the requested run.
            assert_eq!(ticks.borrow().len(), 3);
            client.delete("j/paused").await.unwrap();
            sleep(30 * SECOND).await;
        };
        let options = JobOptions { missed: MissedTicks::All, ..JobOptions::default() };
        client.every_until("j", "1s", options, operator, &work).await.unwrap();

        let mut ticks = ticks.take();
        let kept = client.job_status("j").await.unwrap().unwrap().runs;
        assert!(kept.iter().map(|run| &run.tick_ms).eq(ticks.iter().rev().take(20)));
        // The third run is the requested one. Without it, the schedule has no gap.
        ticks.remove(2);
        assert!(ticks.windows(2).all(|pair| pair[1] - pair[0] == 1000), "{ticks:?}");
    });
}

#[test]
fn g_3_a_partition_waits_for_the_work_of_its_lost_claim() {
    run(REQUEST_TIMEOUT, async |client| {
        let mut member = client.partitions("g", 2, None).unwrap();
        let slow = member.claim().await.unwrap();
        let quick = member.claim().await.unwrap();
        let indexes = [quick.info().index, slow.info().index];
        client.lease_revoke(slow.session().lease()).await.unwrap();

        // Both claims are lost. Each partition can be claimed again only once its old claim is dropped.
        drop(quick);
        let first = member.claim().await.unwrap();
        let start = Instant::now();
        tokio::spawn(async move {
            sleep(30 * SECOND).await;
            drop(slow);
        });
        let second = member.claim().await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 30);
        assert_eq!([first.info().index, second.info().index], indexes);
    });
}

#[test]
fn q_2_q_4_a_message_that_fails_for_an_hour_costs_little_and_is_set_aside_later() {
    const MESSAGE_BYTES: usize = 100_000;
    let written =
        || store::with(|store| store.puts("").iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>());

    run(REQUEST_TIMEOUT, async |client| {
        client.enqueue("q", vec![0; MESSAGE_BYTES]).await.unwrap();
        let start = Instant::now();
        let deliveries = RefCell::new(Vec::new());
        let work = async |_| -> Outcome {
            deliveries.borrow_mut().push(start.elapsed().as_secs());
            Err("no database".into())
        };
        let options = ReceiveOptions { ttl: Some(HOUR), ..ReceiveOptions::default() };

        timeout(HOUR, client.consume_with("q", options, &work)).await.unwrap_err();
        eprintln!("bytes written in an hour: {}", written());
        assert_eq!(deliveries.borrow()[..5], [0, 1, 3, 7, 15]);
        assert_eq!((count(&client, "attempts").await, count(&client, "claims").await), (1, 0));
        assert!(written() < 2 * MESSAGE_BYTES);

        timeout(HOUR / 2, client.consume_with("q", options, &work)).await.unwrap_err();
        let [(value, dead)] = &dead_letters(&client).await[..] else { panic!("expected one dead letter") };
        assert_eq!(
            (value.len(), dead.count, dead.error.as_deref()),
            (MESSAGE_BYTES, 25, Some("no database"))
        );
    });
}

#[test]
fn q_2_failed_and_held_messages_block_no_later_one() {
    run(REQUEST_TIMEOUT, async |client| {
        for value in ["hangs"].into_iter().chain(["fails"; 50]).chain(["works"]) {
            client.enqueue("q", value).await.unwrap();
        }
        let work = async |message: ConsumedMessage| -> Outcome {
            match &message.value[..] {
                b"hangs" => pending().await,
                b"fails" => Err("fails".into()),
                _ => Ok(()),
            }
        };
        let consumers = futures_util::future::join(client.consume("q", &work), client.consume("q", &work));
        timeout(SECOND / 2, consumers).await.unwrap_err();
        assert_eq!(count(&client, "items").await, 51);
    });
}
