//! Many receivers of one client, which share a session, a reader and their transactions.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tokio::time::{sleep, timeout};

use super::{SECOND, connect, run};
use crate::client::Client;
use crate::error::ErrorKind;
use crate::kv::{Delete, Keys, Put};
use crate::recipes::message_queue::{ConsumedMessage, ReceiveOptions};
use crate::session::Session;
use crate::virtual_store::{self as store, Fault, outage};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MILLISECOND: Duration = Duration::from_millis(1);

type Outcome = Result<(), &'static str>;

fn calls(method: &str) -> usize {
    store::with(|store| store.calls.iter().filter(|call| *call == method).count())
}

fn keys_below(prefix: &str) -> usize {
    store::with(|store| store.keys.keys().filter(|key| key.starts_with(prefix.as_bytes())).count())
}

async fn fill(client: &Client, messages: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for _ in 0..messages {
        ids.push(client.enqueue("q", "").await.unwrap());
    }
    ids
}

async fn until_empty() {
    while keys_below("q/") > 0 {
        sleep(10 * MILLISECOND).await;
    }
}

#[test]
fn q_10_consumers_share_one_lease_and_their_transactions() {
    const MESSAGES: usize = 600;
    run(REQUEST_TIMEOUT, async |client| {
        let ids = fill(&client, MESSAGES).await;
        let work = async |_| -> Outcome { Ok(()) };

        tokio::select! {
            () = until_empty() => {}
            ended = join_all((0..32).map(|_| client.consume("q", &work))) => panic!("{ended:?}"),
        }

        let claims = store::with(|store| store.puts("q/claims/"));
        let claimed: Vec<_> =
            claims.iter().map(|kv| String::from_utf8_lossy(&kv.key["q/claims/".len()..])).collect();
        assert_eq!(claimed, ids);
        assert_eq!(calls("LeaseGrant"), 1);
        // Alone, each message needs two. This store answers at once, which keeps the batches small.
        assert!(calls("Txn") < MESSAGES, "{}", calls("Txn"));
    });
}

#[test]
fn q_10_a_loop_around_receive_keeps_its_lease_and_rarely_reads() {
    const MESSAGES: usize = 200;
    run(REQUEST_TIMEOUT, async |client| {
        let ids = fill(&client, MESSAGES).await;
        store::with(|store| store.calls.clear());

        for id in ids {
            let message = client.receive("q").await.unwrap();
            assert_eq!(message.id, id);
            message.ack().await.unwrap();
            sleep(100 * MILLISECOND).await;
        }
        sleep(2 * SECOND).await;

        // A claim and an acknowledgement for each message, and reads of 16, 64 and 256.
        assert_eq!((calls("LeaseGrant"), calls("Txn")), (1, 2 * MESSAGES + 3));
        assert!(store::with(|store| store.leases.is_empty()));
    });
}

#[test]
fn q_10_a_receiver_that_is_not_polled_holds_up_no_other() {
    run(REQUEST_TIMEOUT, async |client| {
        let mut hung = Box::pin(client.receive("q"));
        timeout(SECOND, &mut hung).await.unwrap_err();

        let id = client.enqueue("q", "").await.unwrap();

        assert_eq!(timeout(SECOND, client.receive("q")).await.unwrap().unwrap().id, id);
    });
}

#[test]
fn q_10_a_claim_without_a_holder_ends_although_its_session_lasts() {
    run(REQUEST_TIMEOUT, async |client| {
        let ids = fill(&client, 2).await;
        let held = client.receive("q").await.unwrap();
        // As after a request that has arrived late.
        let lease = store::with(|store| store.puts("q/claims/")[0].lease);
        client.put_with(Put::new(format!("q/claims/{}", ids[1]), "").lease(lease)).await.unwrap();

        let freed = timeout(3 * Session::DEFAULT_TTL, client.receive("q")).await.unwrap().unwrap();

        assert_eq!(freed.id, ids[1]);
        held.ack().await.unwrap();
    });
}

#[test]
fn q_10_a_refused_claim_fails_no_acknowledgement_beside_it() {
    run(REQUEST_TIMEOUT, async |client| {
        fill(&client, 8).await;
        let held = join_all((0..4).map(|_| client.receive("q"))).await;
        store::with(|store| store.denies_puts = true);

        let claims = join_all((0..4).map(|_| client.receive("q")));
        let acks = join_all(held.into_iter().map(|message| message.unwrap().ack()));
        let (claims, acks) = tokio::join!(claims, acks);

        assert!(claims.into_iter().all(|claim| claim.unwrap_err().kind() == ErrorKind::PermissionDenied));
        assert!(acks.iter().all(Result::is_ok), "{acks:?}");
        assert_eq!(keys_below("q/items/"), 4);
    });
}

#[test]
fn q_1_q_5_a_running_reader_follows_the_changes_of_an_operator() {
    run(REQUEST_TIMEOUT, async |client| {
        let ids = fill(&client, 40).await;
        let held = client.receive("q").await.unwrap();
        client.receive("q").await.unwrap().release().await.unwrap();

        // As `queue retry` and `queue remove` do it.
        client.delete(format!("q/attempts/{}", ids[1])).await.unwrap();
        client.delete(format!("q/items/{}", ids[2])).await.unwrap();
        sleep(MILLISECOND).await;
        for expected in [&ids[1], &ids[3]] {
            let message = client.receive("q").await.unwrap();
            assert_eq!((&message.id, message.attempt), (expected, 1));
            message.release().await.unwrap();
        }

        // Go's `Dequeue` deletes only the messages, so the next receiver must delete their attempts.
        client.delete(Delete::new(Keys::prefix("q/items/"))).await.unwrap();
        assert_eq!(held.ack().await.unwrap_err().kind(), ErrorKind::NotHeld);
        assert_eq!(keys_below("q/claims/"), 0);
        timeout(5 * SECOND, client.receive("q")).await.unwrap_err();
        assert_eq!(keys_below("q/"), 0);
    });
}

/// Lists a message as running until it is dropped.
struct Running<'a>(&'a RefCell<BTreeSet<String>>, String);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().remove(&self.1);
    }
}

fn faults() -> impl Strategy<Value = Vec<(Fault, u32, u32)>> {
    let fault = prop::sample::select(&[Fault::LostResponses, Fault::Crash, Fault::Stall, Fault::Full][..]);
    prop::collection::vec((fault, 0..300u32, 1..800u32), 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn q_1_q_10_each_message_has_one_receiver_and_is_done_despite_cancellations_and_faults(
        // The milliseconds of its work, and the number of attempts that fail.
        messages in prop::collection::vec((0..100u8, 0..3u8), 1..60),
        // The process of each consumer, and the milliseconds after which it is cancelled and started again.
        consumers in prop::collection::vec((0..2usize, 120..900u32), 1..12),
        // Each with the milliseconds before it, and those that it lasts.
        faults in faults(),
    ) {
        run(REQUEST_TIMEOUT, async |client| {
            let mut ids = BTreeSet::new();
            for (work_ms, failures) in &messages {
                ids.insert(client.enqueue("q", [*work_ms, *failures]).await.unwrap());
            }

            let running = RefCell::new(BTreeSet::new());
            let deliveries = RefCell::new(BTreeSet::new());
            let done = RefCell::new(BTreeSet::new());
            let work = async |message: ConsumedMessage| -> Outcome {
                assert!(running.borrow_mut().insert(message.id.clone()), "two receivers have one message");
                let _running = Running(&running, message.id.clone());
                assert!(deliveries.borrow_mut().insert((message.id.clone(), message.attempt)));

                sleep(u32::from(message.value[0]) * MILLISECOND).await;
                if message.attempt <= u32::from(message.value[1]) {
                    return Err("fails");
                }
                done.borrow_mut().insert(message.id);
                Ok(())
            };

            // No fault is long enough to end a session with this TTL.
            let ttl = Some(120 * SECOND);
            let options = ReceiveOptions { ttl, retry_delay: Some(20 * MILLISECOND), ..ReceiveOptions::default() };
            let processes = [connect(REQUEST_TIMEOUT), connect(REQUEST_TIMEOUT)];
            let consume = async |(process, life_ms): &(usize, u32)| loop {
                let consuming = processes[*process].consume_with("q", options, &work);
                timeout(*life_ms * MILLISECOND, consuming).await.expect_err("no fault ends a consumer");
            };
            let disturb = async {
                for (fault, pause_ms, length_ms) in &faults {
                    sleep(*pause_ms * MILLISECOND).await;
                    outage(*fault, *length_ms * MILLISECOND).await;
                }
                timeout(60 * SECOND, until_empty()).await.expect("no claim waits for the end of its session");
            };
            tokio::select! {
                () = disturb => {}
                _ = select_all(consumers.iter().map(|consumer| Box::pin(consume(consumer)))) => {}
            }

            assert_eq!(done.take(), ids);
        });
    }
}
