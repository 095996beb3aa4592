//! The limits of the rule that a refusal is an outage (C-17). The module `outages` generates the other cases.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, connect, connect_as, run};
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::virtual_store::{self as store, Fault, outage};

const MINUTE: Duration = Duration::from_secs(60);

/// Runs a test with a client that the store has served.
fn run_as_user(test: impl AsyncFnOnce(Client)) {
    run(5 * SECOND, async |_| {
        store::enable_auth();
        let client = connect(5 * SECOND);
        client.get("k").await.unwrap();
        test(client).await;
    });
}

async fn no_work<T>(_: T) -> Result<()> {
    Ok(())
}

#[test]
fn c_7_each_call_that_waits_for_a_login_gets_the_members_reason() {
    for fault in [Fault::Stall, Fault::Crash] {
        run(5 * SECOND, async |_| {
            store::enable_auth();
            std::fs::write(store::password_file().unwrap(), store::UNVERIFIABLE_TOKEN).unwrap();
            let client = connect(5 * SECOND);
            tokio::spawn(async move {
                sleep(SECOND).await;
                outage(fault, MINUTE).await;
            });

            let (login, read, write) = tokio::join!(client.verify(), client.get("k"), client.put("k", ""));

            for error in [login.unwrap_err(), read.unwrap_err(), write.unwrap_err()] {
                assert!(error.message().contains("issuer's keys"), "{fault:?} {error}");
                assert_eq!(error.kind(), ErrorKind::Unavailable);
            }
            assert!(!client.get("k").await.unwrap_err().message().contains("issuer's keys"));
        });
    }
}

#[test]
fn c_7_a_watch_on_etcd_outlasts_several_outdated_tokens_in_a_row() {
    for count in 1..=crate::transport::RENEWALS_MAX {
        run_as_user(async |client| {
            let mut watcher = client.watch("k").open().await.unwrap();
            sleep(SECOND).await;

            store::with(|store| store.outdated_logins = count);
            outage(Fault::Crash, SECOND / 10).await;
            client.put("k", "").await.unwrap();

            timeout(MINUTE / 3, watcher.next()).await.expect("no wait for the next login").unwrap().unwrap();
        });
    }
}

#[test]
fn c_17_a_first_attempt_and_a_single_call_fail_at_once() {
    run_as_user(async |client| {
        tokio::spawn(outage(Fault::MissingRole, MINUTE));
        let start = Instant::now();

        let mut watcher = client.watch("k").from_revision(1).open().await.unwrap();
        let errors = [
            watcher.next().await.unwrap().unwrap_err(),
            client.put("k", "").await.unwrap_err(),
            client.lock("m").await.unwrap_err(),
            client.lead("e", no_work).await.unwrap_err(),
            client.every("j", "1s", no_work).await.unwrap_err(),
            client.shards("g", 1, no_work).await.unwrap_err(),
            client.consume("q", no_work).await.unwrap_err(),
        ];

        assert!(errors.iter().all(|error| error.kind() == ErrorKind::PermissionDenied), "{errors:?}");
        assert!(start.elapsed() < SECOND);
    });
}

#[test]
fn c_17_a_refused_holder_keeps_its_lock_until_its_deadline() {
    run_as_user(async |client| {
        let ttl = 15 * SECOND;
        let session = client.session().ttl(ttl).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();

        tokio::spawn(outage(Fault::MissingRole, ttl / 2));
        timeout(MINUTE, guard.lost()).await.expect_err("a short refusal costs no lock");

        tokio::spawn(outage(Fault::MissingRole, MINUTE));
        let loss = timeout(ttl, guard.lost()).await.unwrap();
        assert_eq!(loss.kind(), ErrorKind::SessionLost);
        assert!(store::with(|store| store.leases.contains_key(&session.lease())), "the holder stops first");
    });
}

#[test]
fn c_17_retries_back_off_to_a_minute() {
    run_as_user(async |client| {
        // Each attempt of a consumer opens a session.
        let attempts =
            || store::with(|store| store.calls.iter().filter(|call| *call == "LeaseGrant").count());
        let refusal = async {
            client.enqueue("q", "").await.unwrap();
            sleep(SECOND / 2).await;
            tokio::spawn(outage(Fault::MissingRole, 60 * MINUTE));
            sleep(20 * MINUTE).await;

            let before = attempts();
            sleep(10 * MINUTE).await;
            attempts() - before
        };
        let work = async |_| -> Result<()> {
            sleep(SECOND).await;
            Ok(())
        };

        tokio::select! {
            count = refusal => assert!((10..=20).contains(&count), "{count}"),
            Err(error) = client.consume("q", &work) => panic!("{error}"),
        }
    });
}

/// Lets a refusal reach its longest pauses, and returns how often each method is called in the next ten minutes.
async fn late_calls<const N: usize>(methods: [&str; N]) -> [usize; N] {
    sleep(15 * MINUTE).await;
    store::with(|store| store.calls.clear());
    sleep(10 * MINUTE).await;
    methods.map(|method| store::with(|store| store.calls.iter().filter(|call| *call == method).count()))
}

#[test]
fn c_17_a_revoked_token_slows_all_requests_and_a_new_one_works_at_once() {
    for method in ["Watch", "LeaseRevoke"] {
        run_as_user(async |client| {
            let watcher = client.watch("k").open().await.unwrap();
            let session = client.session().ttl(15 * SECOND).open().await.unwrap();
            // One at a time, because a request that waits for another's login can time out, and is repeated sooner.
            if method == "Watch" {
                drop(session);
            } else {
                drop(watcher);
            }
            sleep(SECOND).await;
            let refusal = tokio::spawn(outage(Fault::LateToken, 26 * MINUTE));

            let counts = late_calls(["Authenticate", method]).await;
            assert!(counts.iter().all(|count| (1..=21).contains(count)), "{method} {counts:?}");

            refusal.await.unwrap();
            client.get("k").await.unwrap();
        });
    }
}

#[test]
fn s_18_a_session_is_lost_10_s_after_a_revocation_however_long_logins_wait() {
    for request_timeout in [5 * SECOND, 20 * SECOND, MINUTE] {
        // Without a password, no login reaches the store, as while a password command runs.
        for (watch_count, has_password) in [(0, true), (1, true), (0, false), (1, false)] {
            run(request_timeout, async |_| {
                store::enable_auth();
                let client = connect_as("token", request_timeout);
                let session = client.session().ttl(60 * MINUTE).open().await.unwrap();
                let mut watchers = Vec::new();
                for _ in 0..watch_count {
                    watchers.push(client.watch("k").open().await.unwrap());
                }
                sleep(SECOND).await;

                if !has_password {
                    std::fs::write(store::password_file().unwrap(), "").unwrap();
                }
                let start = Instant::now();
                tokio::spawn(outage(Fault::LateToken, 5 * MINUTE));
                let error = session.lost().await;

                assert_eq!(start.elapsed().as_secs(), 10, "{request_timeout:?} {watch_count} {has_password}");
                assert!(error.message().contains("revoked") || !has_password, "{error}");
            });
        }
    }
}

#[test]
fn w_7_a_member_that_refuses_all_watches_is_not_silent() {
    run_as_user(async |client| {
        let _watcher = client.watch("k").open().await.unwrap();
        sleep(SECOND).await;
        tokio::spawn(outage(Fault::MissingRole, 60 * MINUTE));

        let [logins, streams] = late_calls(["Authenticate", "Watch"]).await;
        assert!(streams <= logins + 1, "only a login needs a new stream: {streams} {logins}");
    });
}

#[test]
fn c_17_a_denied_receive_or_acknowledgement_fails() {
    run_as_user(async |client| {
        let mut receiving = Box::pin(client.receive("q"));
        assert!(timeout(SECOND, &mut receiving).await.is_err());
        client.enqueue("q", "").await.unwrap();
        store::with(|store| store.denies_puts = true);
        let error = timeout(SECOND, receiving).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);

        store::with(|store| store.denies_puts = false);
        let message = client.receive("q").await.unwrap();
        store::with(|store| store.denies_deletes = true);
        let error = timeout(20 * SECOND, message.ack()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    });
}
