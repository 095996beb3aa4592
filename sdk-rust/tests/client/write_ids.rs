//! Tests of writes with ids.

use std::time::Duration;

use folkmoot_client::{Client, Error, ErrorKind, Put, PutResponse};
use folkmoot_harness::{Faults, Kind, Proxy};

use crate::support::{HANG_TIMEOUT, Server, create_root, eventually, soon};

/// Starts a member, and waits until it takes ids.
async fn server() -> Server {
    let server = Server::start(Kind::Folkmoot);
    server.until_finalized().await;
    server
}

async fn connect(proxies: &[Proxy]) -> Client {
    let builder = Client::builder().endpoints(proxies.iter().map(Proxy::endpoint));
    builder.request_timeout(HANG_TIMEOUT).connect().await.unwrap()
}

/// Sends a put whose answer is lost. Its connection breaks once `meanwhile` has run.
async fn put_without_answer(
    client: &Client,
    proxy: &Proxy,
    put: Put,
    meanwhile: impl Future<Output = ()>,
) -> Result<PutResponse, Error> {
    proxy.mute_after(b"lost");
    let fault = async {
        eventually("the request", async || (!proxy.awaits_marker()).then_some(())).await;
        meanwhile.await;
        proxy.drop_connections();
    };
    soon("the put", async { tokio::join!(client.put_with(put), fault).0 }).await
}

async fn until_value(client: &Client, value: &str) {
    let has_value = async || (client.get("k").await.ok()?.kvs.first()?.value == value).then_some(());
    eventually("the value", has_value).await;
}

async fn version(client: &Client) -> i64 {
    client.get("k").await.unwrap().kvs[0].version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_answer_is_lost_gets_its_original_response_and_applies_once() {
    let server = server().await;
    let proxies = [server.proxy().await];
    let client = connect(&proxies).await;
    let other = server.client().await;
    let first = other.put("k", "first").await.unwrap();

    let overwrite = async {
        until_value(&other, "lost").await;
        other.put("k", "later").await.unwrap();
    };
    let response =
        put_without_answer(&client, &proxies[0], Put::new("k", "lost").prev(), overwrite).await.unwrap();

    assert_eq!(response.header.revision, first.header.revision + 1);
    assert_eq!(response.prev.unwrap().value, "first");
    assert_eq!(version(&other).await, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c_3_c_5_a_write_leaves_a_dead_connection_and_its_old_revision_is_no_reset() {
    let server = server().await;
    let proxies = [server.proxy().await, server.proxy().await];
    // Only one connection goes silent, so its member passes all checks. The write leaves it shortly before this timeout.
    let builder = Client::builder().endpoints(proxies.iter().map(Proxy::endpoint));
    let client = builder.request_timeout(Duration::from_secs(5)).connect().await.unwrap();
    let other = server.client().await;

    proxies[0].mute_after(b"lost");
    let writes = async {
        let mut count = 0;
        while proxies[0].awaits_marker() {
            client.put("k", "lost").await.unwrap();
            count += 1;
        }
        count
    };
    let later_call = async {
        eventually("the request", async || (!proxies[0].awaits_marker()).then_some(())).await;
        other.put("later", "").await.unwrap();
        client.put("later", "").await.unwrap();
    };
    let (count, ()) = tokio::join!(writes, later_call);

    assert_eq!(version(&other).await, count);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_from_the_log_is_definite_after_a_lost_answer() {
    let server = server().await;
    let proxies = [server.proxy().await];
    let client = connect(&proxies).await;

    let error =
        put_without_answer(&client, &proxies[0], Put::new("k", "lost").lease(5), async {}).await.unwrap_err();

    assert_eq!((error.kind(), error.maybe_applied()), (ErrorKind::LeaseNotFound, false), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c_3_a_repeat_that_is_refused_before_the_log_is_ambiguous() {
    let server = server().await;
    let proxies = [server.proxy().await];
    let client = connect(&proxies).await;
    let other = server.client().await;
    create_root(&other).await;

    let lock_out = async {
        until_value(&other, "lost").await;
        other.auth().enable().await.unwrap();
    };
    let error = put_without_answer(&client, &proxies[0], Put::new("k", "lost"), lock_out).await.unwrap_err();

    assert_eq!((error.kind(), error.maybe_applied()), (ErrorKind::Ambiguous, true), "{error}");
    assert!(error.message().starts_with("the write got no response and may be applied"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn c_3_an_original_that_arrives_after_its_repeat_has_no_effect() {
    let server = server().await;
    let proxies = [server.proxy().await, server.proxy().await];
    let client = connect(&proxies).await;
    for _ in &proxies {
        client.put("other", "").await.unwrap();
    }

    proxies[0].set(Faults { spacing: Duration::from_millis(300), ..Faults::HOLD });
    let mut count = 0;
    while !proxies[0].holds(0, b"repeated") {
        soon("a put", client.put("k", "repeated")).await.unwrap();
        count += 1;
    }

    // A skipped write takes an index, but no revision.
    let other = server.client().await;
    let endpoint = server.endpoint();
    let index = async || other.status(&endpoint).await.unwrap().raft_applied_index;
    let before = index().await;
    proxies[0].change(|faults| faults.hold_to_store = false);
    eventually("the original", async || (index().await > before).then_some(())).await;
    assert_eq!(version(&other).await, count);
}
