//! Tests of the conditions under which the lease of a released lock serves the next one (M-13).

use std::time::Duration;

use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, timeout};

use super::{FAULTS, SECOND, run};
use crate::client::Client;
use crate::error::ErrorKind;
use crate::kv::Put;
use crate::recipes::acquire::AcquireOptions;
use crate::recipes::mutex::Guard;
use crate::virtual_store::{self as store, Fault, outage};

const MOMENT: Duration = Duration::from_millis(10);

fn leases() -> Vec<i64> {
    store::with(|store| store.leases.keys().copied().collect())
}

/// Returns the lease of the newest key below `prefix`, without the client noticing.
fn lease_of(prefix: &str) -> i64 {
    store::with(|store| store.puts(prefix).last().unwrap().lease)
}

fn with_ttl(seconds: u32) -> AcquireOptions {
    AcquireOptions { ttl: Some(seconds * SECOND), ..AcquireOptions::default() }
}

/// Acquires and releases the lock "m", and returns its lease.
async fn lock_once(client: &Client) -> i64 {
    assert!(client.lock("m").await.unwrap().unlock().await.unwrap());
    lease_of("m/")
}

/// Runs a test with a client that has one spare lease.
fn with_spare(test: impl AsyncFnOnce(Client, i64)) {
    run(5 * SECOND, async |client| {
        lock_once(&client).await;
        assert!(leases().is_empty(), "a single lock keeps no lease");
        let spare = lock_once(&client).await;
        assert_eq!(leases(), [spare]);
        test(client, spare).await;
    });
}

#[test]
fn m_13_a_lock_in_a_series_sends_two_writes_and_its_lease_ends_after_a_second() {
    with_spare(async |client, _| {
        store::with(|store| store.calls.clear());
        lock_once(&client).await;
        client.try_lock("other").await.unwrap().unlock().await.unwrap();
        client.semaphore("permits", 2).await.unwrap().unlock().await.unwrap();
        assert_eq!(store::with(|store| store.calls.clone()), ["Txn"; 6]);

        sleep(SECOND + MOMENT).await;
        assert!(leases().is_empty());
    });
}

#[test]
fn m_13_a_reused_lease_lasts_as_long_as_its_lock() {
    with_spare(async |client, spare| {
        let guard = client.lock("m").await.unwrap();
        sleep(100 * SECOND).await;
        assert_eq!(leases(), [spare]);
        assert!(guard.unlock().await.unwrap());
        assert!(leases().is_empty());
    });
}

#[test]
fn m_13_only_the_lease_is_reused_and_only_for_the_same_ttl() {
    with_spare(async |client, spare| {
        let _longer = client.lock_with("longer", with_ttl(20)).await.unwrap();
        assert_ne!(lease_of("longer/"), spare);

        let owner = AcquireOptions { value: "owner".into(), ..AcquireOptions::default() };
        let _inner = client.namespace("inner/").lock_with("m", owner).await.unwrap();
        assert_eq!(lease_of("inner/m/"), spare);
        assert_eq!(store::with(|store| store.puts("inner/m/"))[0].value, "owner");

        client.lock_with("longest", with_ttl(61)).await.unwrap().unlock().await.unwrap();
        assert!(!leases().contains(&lease_of("longest/")));
    });
}

#[test]
fn m_13_a_lease_whose_id_was_read_ends_with_its_lock() {
    let reads: [fn(&Guard) -> bytes::Bytes; 2] = [|guard| guard.key().clone(), |guard| guard.token().key];
    for read in reads {
        with_spare(async |client, spare| {
            let guard = client.lock("m").await.unwrap();
            assert_eq!(read(&guard), format!("m/{spare:x}"));
            client.put_with(Put::new("attached", "").lease(spare)).await.unwrap();
            guard.unlock().await.unwrap();
            assert!(store::with(|store| store.keys.is_empty() && store.leases.is_empty()));
        });
    }
}

#[test]
fn m_4_m_13_a_lease_is_not_reused_after_a_lost_response() {
    for is_unlock_affected in [false, true] {
        with_spare(async |client, spare| {
            let start = Instant::now();
            let lose_responses = || drop(tokio::spawn(outage(Fault::LostResponses, MOMENT)));
            if !is_unlock_affected {
                lose_responses();
            }
            let guard = client.lock("m").await.unwrap();
            if is_unlock_affected {
                lose_responses();
            }
            guard.unlock().await.unwrap();

            assert_eq!(lease_of("m/"), spare);
            assert!(leases().is_empty());
            assert!(start.elapsed() < SECOND, "the age of the lease would explain its end");
        });
    }
}

#[test]
fn m_4_m_13_a_cancelled_wait_and_a_broken_lock_revoke_their_leases() {
    with_spare(async |client, spare| {
        let guard = client.lock("m").await.unwrap();
        timeout(MOMENT, client.lock("m")).await.unwrap_err();
        sleep(MOMENT).await;
        assert_eq!(leases(), [spare]);

        client.delete(guard.peek_token().key).await.unwrap();
        assert!(!guard.unlock().await.unwrap());
        assert!(leases().is_empty());
    });
}

#[test]
fn m_13_a_spare_lease_that_an_operator_has_revoked_is_replaced() {
    for waits in [false, true] {
        with_spare(async |client, spare| {
            store::with(|store| store.revoke(spare)).unwrap();
            let guard = if waits { client.lock("m").await } else { client.try_lock("m").await };
            assert!(guard.unwrap().unlock().await.unwrap());
        });
    }
}

#[test]
fn s_9_m_13_an_earlier_holder_of_the_same_key_is_fenced() {
    with_spare(async |client, _| {
        let earlier = client.lock("m").await.unwrap();
        let token = earlier.peek_token();
        let stale = earlier.txn().put("k", "stale");
        let lost = earlier.watch_lost();
        earlier.unlock().await.unwrap();

        let later = client.lock("m").await.unwrap();
        assert_eq!(later.peek_token().key, token.key);
        assert!(later.peek_token() > token);
        assert_eq!(stale.commit().await.unwrap_err().kind(), ErrorKind::NotHeld);
        assert_eq!(lost.await.kind(), ErrorKind::NotHeld);

        // The earlier session has now been dropped, which must not end the lease.
        sleep(MOMENT).await;
        assert!(later.unlock().await.unwrap());
    });
}

#[test]
fn m_13_spare_leases_are_bounded_and_end_with_the_client() {
    with_spare(async |client, _| {
        let guards = try_join_all((0..40).map(|_| client.read_lock("m"))).await.unwrap();
        assert_eq!(leases().len(), 40);
        try_join_all(guards.into_iter().map(Guard::unlock)).await.unwrap();
        assert_eq!(leases().len(), 16);

        client.close();
        sleep(MOMENT).await;
        assert!(leases().is_empty());
    });
}

#[test]
fn m_4_m_13_generated_series_of_locks_exclude_each_other_and_leave_nothing() {
    let contend = async |client: &Client, holder: &tokio::sync::Mutex<()>, seed| {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..15 {
            let patience = MOMENT * random.random_range(0..20);
            let Ok(guard) = timeout(patience, client.lock("m")).await else { continue };
            let guard = guard.unwrap();

            let alone = holder.try_lock().expect("the lock has one holder");
            sleep(MOMENT * random.random_range(0..8)).await;
            drop(alone);
            if random.random() {
                assert!(guard.unlock().await.unwrap());
            }
        }
    };

    let faults = FAULTS.into_iter().chain([Fault::LostResponses, Fault::Full]).cycle();
    for (seed, fault) in (0..10).zip(faults) {
        run(5 * SECOND, async |client| {
            let holder = tokio::sync::Mutex::new(());
            let contenders = (0..3).map(|index| contend(&client, &holder, u64::from(3 * seed + index)));
            tokio::join!(futures_util::future::join_all(contenders), async {
                sleep(10 * MOMENT * seed).await;
                outage(fault, 10 * MOMENT).await;
            });

            sleep(2 * SECOND).await;
            assert!(store::with(|store| store.keys.is_empty()), "seed={seed}");
            // A lease whose grant got no response can only expire.
            sleep(15 * SECOND).await;
            assert!(leases().is_empty(), "seed={seed}");
        });
    }
}
