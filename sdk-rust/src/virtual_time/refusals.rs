//! The limits of the rule that a refusal is an outage (C-17). The module `outages` generates the other cases.

use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, connect, run};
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
