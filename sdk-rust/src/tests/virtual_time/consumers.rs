//! Consumers that are stopped, crash or hang.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::queue_keys::{count, dead_letters, last_error};
use super::{SECOND, connect, run};
use crate::client::Client;
use crate::error::ErrorKind;
use crate::recipes::message_queue::{ConsumedMessage, ReceiveOptions};
use crate::virtual_store as store;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

type Outcome = Result<(), &'static str>;

fn with_attempts(max_attempts: u32) -> ReceiveOptions {
    ReceiveOptions { max_attempts: Some(max_attempts), ..ReceiveOptions::default() }
}

#[test]
fn q_7_a_stop_waits_for_the_work_but_only_for_the_grace() {
    for (work_takes, stops_after, messages_left) in [(4, 4, 1), (30, 11, 2)] {
        run(REQUEST_TIMEOUT, async |client| {
            for value in ["first", "second"] {
                client.enqueue("q", value).await.unwrap();
            }
            let work = async |_| -> Outcome {
                sleep(work_takes * SECOND).await;
                Ok(())
            };

            let start = Instant::now();
            client.consume_until("q", with_attempts(1), sleep(SECOND), &work).await.unwrap();
            assert_eq!(start.elapsed().as_secs(), stops_after);
            assert_eq!((count(&client, "items").await, count(&client, "claims").await), (messages_left, 0));
        });
    }
}

#[test]
fn q_7_a_stop_at_any_moment_costs_no_attempt() {
    run(REQUEST_TIMEOUT, async |client| {
        let id = client.enqueue("q", "slow").await.unwrap();
        let options = ReceiveOptions { grace: Some(Duration::ZERO), ..with_attempts(1) };
        let starts = Cell::new(0);
        let work = async |_| -> Outcome {
            starts.set(starts.get() + 1);
            pending().await
        };

        // Stops a consumer at each of its steps, until some have got as far as the work.
        for steps in (0..).take_while(|_| starts.get() < 3) {
            let mut remaining = 0..steps;
            let after_steps = poll_fn(|_| remaining.next().map_or(Poll::Ready(()), |_| Poll::Pending));
            let stop = timeout(SECOND, after_steps);
            let _ = client.consume_until("q", options, stop, &work).await.unwrap();
            sleep(SECOND).await;
            assert_eq!(last_error(&client, &id).await, None, "steps={steps}");
        }

        let message = client.receive_with("q", options).await.unwrap();
        assert!(message.id == id && message.attempt > 3, "{message:?}");
    });
}

#[test]
fn q_6_work_that_ignores_its_time_limit_loses_its_message() {
    run(REQUEST_TIMEOUT, async |client| {
        let id = client.enqueue("q", "v").await.unwrap();
        let options = ReceiveOptions { time_limit: Some(3 * SECOND), ..ReceiveOptions::default() };
        let hung = client.consumer("q", options).unwrap().claim().await.unwrap();
        let start = Instant::now();
        assert_eq!(hung.lost().await.kind(), ErrorKind::DeadlineExceeded);

        // The limit, 10 s for the work to end, and the first delay.
        let again = client.receive("q").await.unwrap();
        assert_eq!((start.elapsed().as_secs(), again.attempt), (14, 2));
        let error = last_error(&client, &id).await.unwrap();
        assert!(error.contains("time limit"), "{error}");
        hung.finish(None).await.unwrap_err();
        again.ack().await.unwrap();
    });
}

#[test]
fn q_9_c_21_a_rejected_message_dies_at_once_and_its_error_has_no_password() {
    run(REQUEST_TIMEOUT, async |client| {
        client.enqueue("q", "v").await.unwrap();
        client.receive("q").await.unwrap().reject("no table at postgres://app:hunter2@db").await.unwrap();

        let [(_, dead)] = &dead_letters(&client).await[..] else { panic!("expected one dead letter") };
        assert_eq!((dead.count, dead.error.as_deref()), (1, Some("no table at postgres://***@db")));
        assert_eq!(count(&client, "items").await, 0);
    });
}

/// Runs a process with these many consumers, until a message that begins with `!` crashes it, or the queue is empty.
/// The second byte of a message is the time that its work takes, in seconds.
async fn run_process(
    admin: &Client,
    consumers: usize,
    options: ReceiveOptions,
    done: &RefCell<BTreeSet<String>>,
) {
    let client = connect(REQUEST_TIMEOUT);
    let crash = Notify::new();
    let work = async |message: ConsumedMessage| -> Outcome {
        sleep(u32::from(message.value[1]) * SECOND).await;
        if message.value[0] == b'!' {
            crash.notify_one();
            pending::<()>().await;
        }
        done.borrow_mut().insert(message.id);
        Ok(())
    };
    let until_empty = async {
        while count(admin, "items").await > 0 {
            sleep(SECOND).await;
        }
    };

    let mut all = std::pin::pin!(join_all((0..consumers).map(|_| client.consume_with("q", options, &work))));
    tokio::select! {
        () = crash.notified() => {}
        () = until_empty => {}
        ended = &mut all => panic!("{ended:?}"),
    }
    // A closed client gives nothing back.
    client.close();
    for lease in store::with(|store| Vec::from_iter(store.leases.keys().copied())) {
        let _ = admin.lease_revoke(lease).await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn q_8_only_the_messages_that_crash_a_process_die(
        messages in prop::collection::vec((prop::bool::weighted(0.3), 0..5u8), 1..12),
        consumers in 1..5usize,
        max_attempts in 1..5u32,
    ) {
        run(REQUEST_TIMEOUT, async |client| {
            let mut healthy = BTreeSet::new();
            for (is_poison, seconds) in &messages {
                let id = client.enqueue("q", [if *is_poison { b'!' } else { b'.' }, *seconds]).await.unwrap();
                healthy.extend((!is_poison).then_some(id));
            }

            let done = RefCell::default();
            while count(&client, "items").await > 0 {
                run_process(&client, consumers, with_attempts(max_attempts), &done).await;
            }

            assert_eq!(done.into_inner(), healthy);
            let dead = dead_letters(&client).await;
            assert_eq!(dead.len(), messages.len() - healthy.len());
            for (value, letter) in dead {
                assert!(value[0] == b'!' && letter.count >= max_attempts, "{letter:?}");
                assert!(letter.error.unwrap().contains("died or lost the store while it handled this message and no other"));
            }
        });
    }
}
