//! Tests of watches against real servers, over faulty connections.

use std::time::Duration;

use crate::support::{self, Server, eventually, soon};
use folkmoot_client::{Client, ErrorKind, EventKind, Keys, Put, Txn, WhenFull};
use folkmoot_harness::{Faults, Kind};
use futures_util::StreamExt as _;

/// Commits `count` transactions of three puts each, and returns the last revision.
async fn write(client: Client, count: usize) -> i64 {
    let mut last = 0;
    for n in 0..count {
        let txn = ["k/a", "k/b", "k/c"]
            .iter()
            .fold(Txn::new(), |txn, key| txn.and_then(Put::new(key, n.to_string())));
        last = client.commit(txn).await.expect("the server is reached directly").header.revision;
    }
    last
}

on_each! {
    async fn w_1_every_change_after_the_watch_opens_is_delivered(server) {
        let client = server.client().await;
        client.put("k", "before").await.unwrap();
        let mut watcher = client.watch("k").prev().open().await.unwrap();
        client.put("other", "").await.unwrap();
        let put = client.put("k", "1").await.unwrap();
        let batch = soon("the put", watcher.next()).await.unwrap().unwrap();
        assert_eq!(batch.revision, put.header.revision);
        assert_eq!(batch.header, put.header, "the event has the same header as the put");
        assert_eq!(batch.events[0].kv.value, "1");
        assert_eq!(batch.events[0].prev.as_ref().unwrap().value, "before");
        client.delete("k").await.unwrap();
        let batch = soon("the deletion", watcher.next()).await.unwrap().unwrap();
        assert_eq!(batch.events[0].kind, EventKind::Delete);
    }

    async fn w_3_w_4_dropped_connections_make_no_gap_and_no_duplicate(server) {
        let proxy = server.proxy().await;
        let writer = server.client().await;
        let client = support::client(&proxy.endpoint()).await;
        let mut watcher = client.watch(Keys::prefix("k/")).open().await.unwrap();
        let count = 400;
        let writing = tokio::spawn(write(writer, count));
        let mut revisions = Vec::new();
        while revisions.len() < count {
            let batch = soon("the next batch", watcher.next()).await.unwrap().unwrap();
            assert_eq!(batch.events.len(), 3, "a revision is whole");
            assert!(batch.events.iter().all(|event| event.kv.mod_revision == batch.revision));
            revisions.push(batch.revision);
            if revisions.len() % 50 == 10 {
                proxy.interrupt().await;
            }
        }
        assert!(revisions.is_sorted_by(|a, b| a < b));
        assert_eq!(revisions.last(), Some(&writing.await.unwrap()));
    }

    async fn w_2_a_watch_survives_a_restart_of_the_store(server) {
        let client = server.client().await;
        let mut watcher = client.watch("k").open().await.unwrap();
        client.put("k", "1").await.unwrap();
        assert_eq!(soon("event 1", watcher.next()).await.unwrap().unwrap().events[0].kv.value, "1");
        server.restart();
        eventually("a put", async || client.put("k", "2").await.ok()).await;
        assert_eq!(soon("event 2", watcher.next()).await.unwrap().unwrap().events[0].kv.value, "2");
    }

    async fn w_6_a_watch_from_a_compacted_revision_fails(server) {
        let client = server.client().await;
        let first = client.put("k", "1").await.unwrap().header.revision;
        let second = client.put("k", "2").await.unwrap().header.revision;
        client.compact(second, true).await.unwrap();
        let mut watcher = client.watch("k").from_revision(first).open().await.unwrap();
        let error = soon("the error", watcher.next()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Compacted { compact_revision: second });
        assert!(watcher.next().await.is_none());
        // Other watches on the same stream are not affected.
        let mut other = client.watch("k").open().await.unwrap();
        client.put("k", "3").await.unwrap();
        assert!(soon("an event", other.next()).await.unwrap().is_ok());
    }

    async fn w_8_a_slow_consumer_loses_no_events_and_blocks_no_other_watch(server) {
        let client = server.client().await;
        let mut slow = client.watch(Keys::prefix("k/")).buffer(4, 1 << 20).open().await.unwrap();
        let failing = client.watch(Keys::prefix("k/")).buffer(4, 1 << 20).when_full(WhenFull::Fail);
        let mut failing = failing.open().await.unwrap();
        let mut quick = client.watch(Keys::prefix("k/")).open().await.unwrap();
        write(client.clone(), 100).await;
        for _ in 0..100 {
            soon("the fast watch", quick.next()).await.unwrap().unwrap();
        }
        let mut last = 0;
        for _ in 0..100 {
            let batch = soon("the slow watch", slow.next()).await.unwrap().unwrap();
            assert!(batch.revision > last && batch.events.len() == 3);
            last = batch.revision;
        }
        for _ in 0..4 {
            failing.next().await.unwrap().unwrap();
        }
        let error = soon("the overflow", failing.next()).await.unwrap().unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::Overflow { .. }), "{error}");
    }

    async fn w_9_watches_share_streams_and_leave_none_behind(server) {
        let client = server.client().await;
        let mut watchers = Vec::new();
        for n in 0..250 {
            watchers.push(client.watch(format!("w/{n}")).open().await.unwrap());
        }
        assert_eq!(client.watch_stream_count(), 2);
        client.put("w/0", "").await.unwrap();
        client.put("w/249", "").await.unwrap();
        soon("event 1", watchers[0].next()).await.unwrap().unwrap();
        soon("event 2", watchers[249].next()).await.unwrap().unwrap();
        drop(watchers);
        eventually("no streams", async || (client.watch_stream_count() == 0).then_some(())).await;
    }

    async fn cancelling_next_loses_no_events(server) {
        let client = server.client().await;
        let mut watcher = client.watch(Keys::prefix("k/")).open().await.unwrap();
        let writing = tokio::spawn(write(client.clone(), 300));
        let mut values = Vec::new();
        let reading = async {
            while values.len() < 300 {
                let pause = crate::support::jitter(2000);
                if let Ok(batch) = tokio::time::timeout(pause, watcher.next()).await {
                    values.push(batch.unwrap().unwrap().events[0].kv.value.clone());
                }
            }
        };
        soon("three hundred batches", reading).await;
        assert!(values.iter().eq((0..300).map(|n| n.to_string()).collect::<Vec<_>>().iter()), "{values:?}");
        writing.await.unwrap();
    }

    async fn w_2_a_watch_without_permission_fails(server) {
        let anonymous = server.client().await;
        support::create_root(&anonymous).await;
        let auth = anonymous.auth();
        auth.user_add("guest", Some("secret")).await.unwrap();
        auth.enable().await.unwrap();
        let guest = Client::builder().endpoints([server.endpoint()]).auth("guest", "secret").connect().await.unwrap();
        let mut watcher = guest.watch("k").from_revision(1).open().await.unwrap();
        let error = soon("the refusal", watcher.next()).await.unwrap().unwrap_err();
        assert_eq!((error.kind(), error.endpoint()), (ErrorKind::PermissionDenied, Some(&*server.endpoint())));
        assert_eq!(error.message(), r#"watch rejected: etcdserver: permission denied user="guest" access=read key="k""#);
    }

    async fn w_2_a_refused_watch_resumes_without_a_gap_and_delays_no_other(server) {
        let root = server.root().await;
        support::create_root(&root).await;
        let auth = root.auth();
        auth.user_add("app", Some("secret")).await.unwrap();
        for name in ["kept", "revoked"] {
            auth.role_add(name).await.unwrap();
            auth.role_grant(name, Keys::prefix(name), folkmoot_client::Access::Read).await.unwrap();
            auth.user_grant_role("app", name).await.unwrap();
        }
        auth.enable().await.unwrap();
        let builder = Client::builder().endpoints([server.endpoint()]).request_timeout(support::HANG_TIMEOUT);
        let client = builder.auth("app", "secret").connect().await.unwrap();
        let mut revoked = client.watch("revoked").open().await.unwrap();
        let mut kept = client.watch("kept").open().await.unwrap();

        auth.user_revoke_role("app", "revoked").await.unwrap();
        let missed = root.put("revoked", "").await.unwrap().header.revision;
        // A new watch fails only after a new login, so both kinds of watch have been refused by then.
        let mut late = client.watch("revoked").from_revision(1).open().await.unwrap();
        soon("the refusal", late.next()).await.unwrap().unwrap_err();
        root.put("kept", "").await.unwrap();
        soon("the other put", kept.next()).await.unwrap().unwrap();

        auth.user_grant_role("app", "revoked").await.unwrap();
        assert_eq!(soon("the missed put", revoked.next()).await.unwrap().unwrap().revision, missed);
    }

    async fn an_invalid_watch_is_rejected(server) {
        let client = server.client().await;
        assert_eq!(
            client.watch("k").from_revision(0).open().await.unwrap_err().kind(),
            ErrorKind::InvalidArgument
        );
        let mut empty = client.watch(Keys::range("b".."a")).from_revision(1).open().await.unwrap();
        let error = soon("the refusal", empty.next()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }

    async fn w_7_a_watch_recovers_from_a_black_holed_connection(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await;
        let client = support::client(&proxy.endpoint()).await;
        let mut watcher = client.watch("k").open().await.unwrap();
        direct.put("k", "1").await.unwrap();
        soon("event 1", watcher.next()).await.unwrap().unwrap();
        proxy.set(Faults::BLACK_HOLE);
        direct.put("k", "2").await.unwrap();
        // The proxy discards the event for good, so the client recovers only if it detects that its ping timed out.
        let waiting = tokio::spawn(async move { watcher.next().await });
        tokio::time::sleep(Duration::from_secs(17)).await;
        proxy.set(Faults::NONE);
        let batch = soon("event 2", waiting).await.unwrap().unwrap().unwrap();
        assert_eq!(batch.events[0].kv.value, "2");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn w_5_progress_is_delivered_only_to_watches_that_request_it() {
    for kind in support::kinds() {
        let flag = match kind {
            Kind::Etcd => "--experimental-watch-progress-notify-interval",
            Kind::Folkmoot => "--watch-progress-notify-interval",
        };
        let server = Server::start_with(kind, &[flag, "200ms"]);
        let client = server.client().await;
        let mut quiet = client.watch("k").open().await.unwrap();
        let mut asks = client.watch("k").progress().open().await.unwrap();
        let other = client.put("other", "").await.unwrap().header.revision;
        let told = async {
            loop {
                let batch = asks.next().await.unwrap().unwrap();
                assert!(batch.events.is_empty(), "{batch:?}");
                if batch.revision >= other {
                    return;
                }
            }
        };
        soon("a progress notification", told).await;
        let put = client.put("k", "1").await.unwrap().header.revision;
        let batch = soon("an event on the plain watch", quiet.next()).await.unwrap().unwrap();
        assert_eq!((batch.revision, batch.events.len()), (put, 1));
    }
}
