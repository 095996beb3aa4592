//! Many concurrent clients, clients that disconnect, and a server that stops under load.

use std::collections::BTreeMap;

use crate::common::{TestServer, bytes, get, put, put_request, watch_key, with_long_request_timeout};
use folkmoot_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::request_op::Request as Op;
use tonic::Code;
use tonic::transport::Channel;

#[tokio::test]
async fn increments_of_many_clients_are_all_counted() {
    const CLIENTS: usize = 16;
    const INCREMENTS: usize = 25;
    let server = TestServer::start();
    put(&mut server.kv().await, "counter", "0").await;
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..CLIENTS {
        let mut kv = server.kv().await;
        clients.spawn(async move {
            for _ in 0..INCREMENTS {
                loop {
                    let now = get(&mut kv, "counter").await.expect("is there");
                    let next: usize = std::str::from_utf8(&now.value).unwrap().parse::<usize>().unwrap() + 1;
                    let unchanged = pb::Compare {
                        target: pb::compare::CompareTarget::Mod as i32,
                        key: bytes("counter"),
                        target_union: Some(pb::compare::TargetUnion::ModRevision(now.mod_revision)),
                        ..Default::default()
                    };
                    let write = Op::RequestPut(put_request("counter", &next.to_string()));
                    let txn = pb::TxnRequest {
                        compare: vec![unchanged],
                        success: vec![pb::RequestOp { request: Some(write) }],
                        ..Default::default()
                    };
                    if kv.txn(txn).await.unwrap().into_inner().succeeded {
                        break;
                    }
                }
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended.unwrap();
    }
    let counter = get(&mut server.kv().await, "counter").await.unwrap();
    assert_eq!(counter.value, bytes(&(CLIENTS * INCREMENTS).to_string()));
    assert_eq!(counter.version as usize, CLIENTS * INCREMENTS + 1);
}

#[tokio::test]
async fn watchers_on_all_runtimes_receive_the_same_events() {
    let server = TestServer::start_with(|config| config.runtime_threads = 3);
    let mut watchers = Vec::new();
    for _ in 0..30 {
        let mut watcher = server.watcher().await;
        watcher.create(watch_key("a")).await;
        watchers.push(watcher);
    }
    let mut kv = server.kv().await;
    for number in 0..20 {
        put(&mut kv, "a", &number.to_string()).await;
    }
    for watcher in &mut watchers {
        let mut revisions = Vec::new();
        while revisions.len() < 20 {
            let response = watcher.next().await;
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        assert_eq!(revisions, (2..22).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn the_server_keeps_serving_after_clients_disconnect_mid_call() {
    let server = TestServer::start();
    for _ in 0..20 {
        let mut kv = server.kv().await;
        let mut watcher = server.watcher().await;
        watcher.create(watch_key("a")).await;
        let calls: Vec<_> = (0..20)
            .map(|number| {
                let mut kv = kv.clone();
                tokio::spawn(async move { kv.put(put_request(&format!("k{number}"), "v")).await })
            })
            .collect();
        kv.put(put_request("a", "1")).await.unwrap();
        for call in &calls {
            call.abort();
        }
    }
    server.assert_serves().await;
}

/// Returns whether a call started after the server's graceful GOAWAY, which promises that the call has no effect. tonic
/// reports this as `Internal`.
fn is_graceful_refusal(status: &tonic::Status) -> bool {
    std::iter::successors(std::error::Error::source(status), |error| error.source())
        .filter_map(|error| error.downcast_ref::<h2::Error>())
        .any(|error| error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR))
}

#[tokio::test]
async fn a_stop_under_load_loses_nothing_that_was_acknowledged() {
    let mut server = TestServer::start();
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut clients = tokio::task::JoinSet::new();
    for client in 0..8 {
        let mut kv = server.kv().await;
        let stopped = stopped.clone();
        clients.spawn(async move {
            let mut acknowledged = BTreeMap::new();
            for number in 0.. {
                let key = format!("c{client}/{number:06}");
                match kv.put(put_request(&key, &key)).await {
                    Ok(response) => {
                        acknowledged.insert(key, response.into_inner().header.unwrap().revision);
                    }
                    Err(status) => {
                        assert!(*stopped.borrow(), "refused before the stop: {status}");
                        if is_graceful_refusal(&status) {
                            return (acknowledged, Some(key));
                        }
                        assert!(
                            matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled),
                            "{status}"
                        );
                        return (acknowledged, None);
                    }
                }
            }
            unreachable!("the server stops");
        });
    }
    let mut kv = server.kv().await;
    while get(&mut kv, "c0/000100").await.is_none() {
        tokio::task::yield_now().await;
    }
    drop(kv);
    stop.send_replace(true);
    server.stop().await;
    let mut acknowledged = BTreeMap::new();
    let mut refused = Vec::new();
    while let Some(ended) = clients.join_next().await {
        let (written, unwritten) = ended.unwrap();
        acknowledged.extend(written);
        refused.extend(unwritten);
    }
    assert!(acknowledged.len() > 100);
    server.start_again();
    let mut kv = server.kv().await;
    let all = pb::RangeRequest { key: bytes("c"), range_end: bytes("d"), ..Default::default() };
    let found: BTreeMap<_, _> = kv
        .range(all)
        .await
        .unwrap()
        .into_inner()
        .kvs
        .into_iter()
        .map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), kv.mod_revision))
        .collect();
    for (key, revision) in acknowledged {
        assert_eq!(found.get(&key), Some(&revision), "{key}");
    }
    for key in refused {
        assert_eq!(found.get(&key), None, "{key} was refused and written");
    }
}

#[tokio::test]
async fn a_long_list_shows_one_revision_while_its_keys_are_overwritten() {
    const KEYS: usize = 40;
    // The cache is smaller than the values, so that some are read from the engine.
    let server = TestServer::start_with(|config| config.value_cache_bytes = 8 << 20);
    let mut kv = server.kv().await;
    let write = async |kv: &mut KvClient<Channel>, number: usize, version: usize| {
        put(kv, &format!("big/{number:02}"), &version.to_string().repeat(1_000_000)).await;
    };
    for number in 0..KEYS {
        write(&mut kv, number, 1).await;
    }
    let all = pb::RangeRequest { key: bytes("big/"), range_end: bytes("big0"), ..Default::default() };
    let mut reader = server.kv().await;
    let reads = tokio::spawn(async move {
        let mut answers = Vec::new();
        for _ in 0..4 {
            answers.push(reader.range(all.clone()).await.unwrap().into_inner());
        }
        answers
    });
    for version in 2.. {
        for number in 0..KEYS {
            write(&mut kv, number, version % 10).await;
        }
        if reads.is_finished() {
            break;
        }
    }
    for answer in reads.await.unwrap() {
        assert_eq!((answer.kvs.len(), answer.count, answer.more), (KEYS, KEYS as i64, false));
        let revision = answer.header.unwrap().revision;
        let newest = answer.kvs.iter().map(|kv| kv.mod_revision).max();
        assert_eq!(newest, Some(revision), "nothing was left out, and nothing is newer");
        for kv in answer.kvs {
            let digit = (kv.version % 10).to_string();
            assert!(kv.value.len() == 1_000_000 && kv.value.iter().all(|byte| *byte == digit.as_bytes()[0]));
        }
    }
}

#[tokio::test]
async fn long_reads_end_with_their_connection_and_make_no_other_client_wait() {
    const READS: usize = 40;
    // All clients share one runtime and its threads, and every value is read from the engine.
    let server = TestServer::start_with(|config| {
        config.runtime_threads = 1;
        config.value_cache_bytes = 0;
    });
    let mut kv = server.kv().await;
    for group in 0..1000 {
        let put = |number| pb::RequestOp {
            request: Some(Op::RequestPut(put_request(&format!("many/{group}/{number}"), &"v".repeat(500)))),
        };
        let txn = pb::TxnRequest { success: (0..120).map(put).collect(), ..Default::default() };
        kv.txn(txn).await.unwrap();
    }
    let all = pb::RangeRequest { key: bytes("many/"), range_end: bytes("many0"), ..Default::default() };
    let greedy = server.kv().await;
    let mut reads = tokio::task::JoinSet::new();
    for _ in 0..READS {
        let mut kv = greedy.clone();
        let all = all.clone();
        reads.spawn(async move { kv.range(all).await.map(|_| ()) });
    }
    // Wait for the first read to finish; by then the others are running or queued.
    reads.join_next().await.unwrap().unwrap().unwrap();
    reads.shutdown().await;
    drop(greedy);
    let asked = std::time::Instant::now();
    let list = pb::RangeRequest { limit: 1000, ..all };
    assert_eq!(kv.range(list).await.unwrap().into_inner().kvs.len(), 1000);
    // If the closed connection's reads had kept running, this would take several times longer than the limit below.
    assert!(asked.elapsed() < std::time::Duration::from_secs(5), "{:?}", asked.elapsed());
}

#[tokio::test]
async fn large_values_of_many_clients_wait_for_room_and_are_all_written() {
    const CLIENTS: usize = 120;
    let server = TestServer::start_with(with_long_request_timeout);
    let value = "x".repeat(1 << 20);
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..CLIENTS {
        let mut kv = server.kv().await;
        let request = put_request(&format!("large/{number}"), &value);
        clients.spawn(async move { kv.put(request).await });
    }
    while let Some(ended) = clients.join_next().await {
        ended.unwrap().expect("is not refused");
    }
    let all = pb::RangeRequest {
        key: bytes("large/"),
        range_end: bytes("large0"),
        count_only: true,
        ..Default::default()
    };
    assert_eq!(server.kv().await.range(all).await.unwrap().into_inner().count as usize, CLIENTS);
}

#[tokio::test]
async fn a_lock_waiters_key_is_deleted_when_its_deadline_expires() {
    let server = TestServer::start();
    let ask = |millis: &str| {
        let lock = folkmoot_proto::v3lockpb::LockRequest { name: bytes("queue"), lease: 0 };
        let mut request = tonic::Request::new(lock);
        request.metadata_mut().insert("grpc-timeout", millis.parse().unwrap());
        request
    };
    server.lock().await.lock(ask("60S")).await.expect("the lock is free");
    server.lock().await.lock(ask("1S")).await.expect_err("the lock is held");
    // The second client's key is deleted only after its call has failed, so watch for the deletion instead of sleeping.
    let mut watcher = server.watcher().await;
    watcher
        .create(pb::WatchCreateRequest {
            key: bytes("queue/"),
            range_end: bytes("queue0"),
            start_revision: 2,
            ..Default::default()
        })
        .await;
    loop {
        let response = watcher.next().await;
        if response
            .events
            .iter()
            .any(|event| event.r#type == folkmoot_proto::mvccpb::event::EventType::Delete as i32)
        {
            break;
        }
    }
}
