//! Tests of the load that clients cause when they return (decision 69).

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, run};
use crate::client::Client;
use crate::kv::Delete;
use crate::recipes::registry::Instance;
use crate::view::{PrefixView, ViewEvent};
use crate::virtual_store::{self as store, Fault, outage};

fn calls(method: &str) -> usize {
    store::with(|store| store.calls.iter().filter(|call| *call == method).count())
}

async fn put(client: &Client, key: &str) -> i64 {
    client.put(key, "").await.unwrap().header.revision
}

/// Compacts the history behind all quiet watches, and breaks their connection.
async fn compact_and_crash(client: &Client) {
    put(client, "other").await;
    let revision = put(client, "other").await;
    store::with(|store| store.compact_revision = revision);
    outage(Fault::Crash, SECOND / 100).await;
}

async fn next_change(view: &mut PrefixView) -> Instant {
    while !matches!(view.next().await.unwrap(), ViewEvent::Change(_)) {}
    Instant::now()
}

#[test]
fn a_quiet_view_resumes_after_a_compaction_unless_the_progress_of_its_store_is_unsafe() {
    for (version, reads) in [("3.6.0", 0), ("3.5.12", 1)] {
        for written in ["neighbour", "unwatched"] {
            run(5 * SECOND, async |client| {
                store::with(|store| store.version = version);
                let mut quiet = PrefixView::open(&client, "quiet").await.unwrap();
                let _neighbour = PrefixView::open(&client, "neighbour").await.unwrap();
                for _ in 0..100 {
                    put(&client, written).await;
                    sleep(SECOND).await;
                }

                let seconds_of_history = 35;
                store::with(|store| store.compact_revision = store.revision() - seconds_of_history);
                let before = store::with(|store| store.ranges_read);
                outage(Fault::Crash, SECOND).await;
                put(&client, "quiet").await;
                next_change(&mut quiet).await;
                assert_eq!(store::with(|store| store.ranges_read) - before, reads, "{version} {written}");
            });
        }
    }
}

#[test]
fn compacted_views_spread_their_reads_over_seconds() {
    run(5 * SECOND, async |client| {
        let opened = join_all((0..100).map(|_| PrefixView::open(&client, "key"))).await;
        let mut views: Vec<_> = opened.into_iter().map(Result::unwrap).collect();
        compact_and_crash(&client).await;
        put(&client, "key").await;

        let start = Instant::now();
        let ends = join_all(views.iter_mut().map(next_change)).await;
        let seconds: BTreeSet<_> = ends.iter().map(|end| (*end - start).as_secs()).collect();
        assert!((4..=6).contains(&seconds.len()), "{seconds:?}");
    });
}

#[test]
fn a_refused_watch_is_retried_with_growing_pauses() {
    run(5 * SECOND, async |client| {
        store::with(|store| store.refuses_watches = true);
        let mut view = PrefixView::open(&client, "key").await.unwrap();
        put(&client, "key").await;
        timeout(60 * SECOND, next_change(&mut view)).await.unwrap_err();
        assert!(calls("Watch") < 100);

        store::with(|store| store.refuses_watches = false);
        next_change(&mut view).await;
    });
}

#[test]
fn a_group_receives_only_its_own_records_and_rewrites_none_after_a_compaction() {
    run(5 * SECOND, async |client| {
        let key = "services/n/api/own";
        let group = client.registry("n").group(60 * SECOND).unwrap();
        group.put(Instance::new("api", "h:1").id("own")).await.unwrap();
        put(&client, "services/n/api/foreign").await;
        sleep(SECOND).await;
        assert_eq!(store::with(|store| store.events_sent), 1);

        compact_and_crash(&client).await;
        sleep(20 * SECOND).await;
        assert_eq!(store::with(|store| store.puts(key).len()), 1);

        client.delete(Delete::new(key)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(store::with(|store| store.puts(key).len()), 2);

        group.remove("api", "own").await.unwrap();
        sleep(600 * SECOND).await;
        assert_eq!(client.process_state().unwrap().hub.stream_count(), 0);
    });
}
