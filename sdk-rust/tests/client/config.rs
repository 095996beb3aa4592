//! Tests of the configuration recipe against real servers.

#![cfg(feature = "config")]

use std::sync::Arc;
use std::time::Duration;

use crate::support::{self, eventually, soon};
use folkmoot_client::recipes::config::{ConfigEvent, ConfigWatch, ReaderState, Source};
use folkmoot_client::{Client, ErrorKind};
use folkmoot_harness::Faults;
use futures_util::StreamExt as _;
use serde::Deserialize;

#[derive(Clone, Debug, Deserialize, PartialEq)]
struct Gateway {
    timeout_ms: u64,
    #[serde(default)]
    upstreams: Vec<String>,
}

async fn changed<T>(
    watch: &mut ConfigWatch<T>,
    what: &str,
) -> folkmoot_client::recipes::config::ConfigChange<T> {
    match soon(what, watch.next()).await.unwrap() {
        ConfigEvent::Changed(change) => change,
        ConfigEvent::Rejected(rejection) => panic!("{rejection:?}"),
        ConfigEvent::Stale | ConfigEvent::Fresh => panic!("expected a change: {what}"),
    }
}

on_each! {
    async fn cf_11_c_11_the_type_selects_the_reading_and_debug_output_hides_values(server) {
        let client = server.client().await;
        let config = client.config("gw");
        config.publish().set("timeout_ms", "0900").set("upstreams.yaml", "[1.10, 007, true]").commit().await.unwrap();
        let read = config.typed::<Gateway>().open().await.unwrap();
        assert_eq!((read.current().timeout_ms, &*read.current().upstreams.join(" ")), (900, "1.10 007 true"));
        // With an earlier release in its namespace, the reader would fall back to that.
        let invalid = client.config("invalid");
        let publish = invalid.publish().set("timeout_ms", "hunter2");
        publish.clone().commit().await.unwrap();
        let error = invalid.typed::<Gateway>().open().await.unwrap_err();
        assert!(error.message().contains(r#"path="timeout_ms""#), "{error}");
        let printed = format!("{read:?} {publish:?}");
        assert!(!printed.contains("hunter2") && !printed.contains("1.10"), "{printed}");
    }

    async fn cf_27_concurrent_edits_of_one_file_all_take_effect(server) {
        let config = server.client().await.config("gw");
        config.publish().set("_.yaml", "db: {a: 1, b: 1, c: 1} # kept").commit().await.unwrap();

        let edits = [config.publish().set("db.a", "2"), config.publish().remove("db.b"), config.publish().set("db.c", "3")];
        futures_util::future::try_join_all(edits.map(|edit| edit.commit())).await.unwrap();

        assert_eq!(config.get("_.yaml").await.unwrap().unwrap(), "db: {a: 2, c: 3} # kept");
        assert_eq!(config.get("db.c").await.unwrap().unwrap(), "3");
    }

    async fn cf_4_a_config_watch_converts_into_a_stream(server) {
        let client = server.client().await;
        client.config("gw").publish().set("timeout_ms", "1").commit().await.unwrap();
        let watch = client.config("gw").typed::<Gateway>().open().await.unwrap();
        let mut events = watch.clone().into_stream();
        for wanted in 1..4 {
            let event = soon("a change", events.next()).await.unwrap().unwrap();
            let ConfigEvent::Changed(change) = event else { panic!("{event:?}") };
            assert_eq!(change.new.timeout_ms, wanted);
            client.put("config/gw/items/timeout_ms", (wanted + 1).to_string()).await.unwrap();
        }
    }

    async fn cf_1_cf_4_cf_5_valid_changes_are_applied_and_invalid_changes_rejected(server) {
        let client = server.client().await;
        let config = client.config("gw");
        let nothing = config.typed::<Gateway>().open().await.unwrap_err();
        assert_eq!(nothing.kind(), ErrorKind::InvalidConfig);
        config.publish().set("timeout_ms", "500").set("upstreams.yaml", "- a\n- b\n").commit().await.unwrap();
        let check = |_: Option<&Gateway>, new: &Gateway| match new.timeout_ms {
            0 => Err("a timeout is not zero"),
            _ => Ok(()),
        };
        let mut watch = config.typed::<Gateway>().validate(check).open().await.unwrap();
        let first = changed(&mut watch, "the first value").await;
        assert_eq!(*first.new, Gateway { timeout_ms: 500, upstreams: vec!["a".into(), "b".into()] });
        assert!(first.old.is_none() && first.source == Source::Live);
        client.put("config/gw/items/timeout_ms", "600").await.unwrap();
        let second = changed(&mut watch, "the second value").await;
        assert_eq!((second.new.timeout_ms, second.changed_paths), (600, vec!["timeout_ms".to_owned()]));
        assert_eq!(second.old.unwrap().timeout_ms, 500);
        for (bad, kind) in [("zero", ErrorKind::InvalidConfig), ("0", ErrorKind::Rejected)] {
            client.put("config/gw/items/timeout_ms", bad).await.unwrap();
            let ConfigEvent::Rejected(rejection) = soon("a refusal", watch.next()).await.unwrap() else { panic!() };
            assert_eq!(rejection.error.kind(), kind, "{:?}", rejection.error);
            if kind == ErrorKind::InvalidConfig {
                assert!(rejection.error.to_string().contains("path=\"timeout_ms\""), "{:?}", rejection.error);
            }
            assert_eq!(watch.current().timeout_ms, 600);
        }
        // Writing the current value again produces no event, so the next event comes from the second put.
        client.put("config/gw/items/timeout_ms", "600").await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        client.put("config/gw/items/timeout_ms", "700").await.unwrap();
        assert_eq!(changed(&mut watch, "the third value").await.new.timeout_ms, 700);
    }

    async fn cf_5_a_cleared_rejection_is_not_replayed_but_a_repeated_rejection_is_reported(server) {
        let client = server.client().await;
        let config = client.config("gw");
        config.publish().set("timeout_ms", "1").commit().await.unwrap();
        let opened = config.typed::<Gateway>().open().await.unwrap();
        let mut watch = opened.clone();
        changed(&mut watch, "the first value").await;
        for _ in 0..2 {
            client.put("config/gw/items/timeout_ms", "bad").await.unwrap();
            let event = soon("a refusal", watch.next()).await.unwrap();
            assert!(matches!(event, ConfigEvent::Rejected(_)), "{event:?}");
            // Restoring the valid value clears the rejection without producing an event.
            client.put("config/gw/items/timeout_ms", "1").await.unwrap();
            eventually("the rejection to be cleared", async || {
                config.readers().await.unwrap().pop().filter(|reader| reader.state == ReaderState::Current)
            })
            .await;
        }
        let late = eventually("a new watch without the rejection", async || {
            let mut late = opened.clone();
            changed(&mut late, "the current value").await;
            tokio::time::timeout(Duration::from_millis(50), late.next()).await.is_err().then_some(late)
        });
        let mut late = late.await;
        client.put("config/gw/items/timeout_ms", "2").await.unwrap();
        assert_eq!(changed(&mut late, "the next value").await.new.timeout_ms, 2);
    }

    async fn cf_4_an_async_validator_that_fails_panics_or_hangs_rejects_the_change(server) {
        let client = server.client().await;
        let config = client.config("gw");
        config.publish().set("timeout_ms", "1").commit().await.unwrap();
        // Simulates a validator that calls another service. It rejects the value 2, panics on 3 and hangs on 4.
        let check = async |_: Option<Arc<Gateway>>, new: Arc<Gateway>| {
            tokio::task::yield_now().await;
            match new.timeout_ms {
                2 => Err("two is refused"),
                3 => panic!("three is too much"),
                4 => std::future::pending().await,
                _ => Ok(()),
            }
        };
        let mut watch = config.typed::<Gateway>().validate_async(check).open().await.unwrap();
        assert_eq!(changed(&mut watch, "the first value").await.new.timeout_ms, 1);
        for (bad, why) in [("2", "two is refused"), ("3", "panicked"), ("4", "timed out")] {
            client.put("config/gw/items/timeout_ms", bad).await.unwrap();
            let ConfigEvent::Rejected(rejection) = soon("a refusal", watch.next()).await.unwrap() else { panic!() };
            assert!(rejection.error.to_string().contains(why), "{:?}", rejection.error);
        }
        client.put("config/gw/items/timeout_ms", "5").await.unwrap();
        assert_eq!(changed(&mut watch, "the last value").await.new.timeout_ms, 5);
    }

    async fn cf_2_a_reader_never_sees_half_a_publication(server) {
        let client = server.client().await;
        let config = client.config("flip");
        let publish = |value: usize| {
            (0..50).fold(config.publish(), |publish, n| publish.set(format!("k{n:02}"), value.to_string()))
        };
        publish(0).commit().await.unwrap();
        type All = std::collections::BTreeMap<String, usize>;
        let mut watch = config.typed::<All>().debounce(Duration::from_millis(1)).open().await.unwrap();
        for value in 1..=60 {
            publish(value).commit().await.unwrap();
        }
        loop {
            let change = changed(&mut watch, "the last value").await;
            let first = change.new["k00"];
            assert!(change.new.len() == 50 && change.new.values().all(|value| *value == first));
            if first == 60 {
                break;
            }
        }
    }

    async fn cf_2_a_publication_based_on_a_stale_revision_is_rejected(server) {
        let config = server.client().await.config("gw");
        config.publish().set("a", "1").commit().await.unwrap();
        let (items, revision) = config.items().await.unwrap();
        assert_eq!(items, [("a".to_owned(), "1".into())]);
        config.publish().set("a", "2").based_on(revision).commit().await.unwrap();
        let error = config.publish().set("a", "3").based_on(revision).commit().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert_eq!(config.get("a").await.unwrap().unwrap(), "2");
        assert_eq!(config.publish().set("a.json", "{").commit().await.unwrap_err().kind(), ErrorKind::InvalidConfig);
    }

    async fn cf_2_one_of_two_conflicting_concurrent_publications_is_rejected(server) {
        let config = server.client().await.config("gw");
        for round in 0..10 {
            let folder = format!("n{round}/a");
            let plain = format!("n{round}");
            let (one, other) = tokio::join!(
                config.publish().set(&folder, "1").commit(),
                config.publish().set(&plain, "2").commit(),
            );
            let ((Err(error), Ok(_)) | (Ok(_), Err(error))) = (one, other) else { panic!("one must fail") };
            assert_eq!(error.kind(), ErrorKind::InvalidConfig);
            assert!(error.message().contains(&format!("{folder:?}")), "{error}");
            assert!(error.message().contains(&format!("{plain:?}")), "{error}");
        }
        config.typed::<serde_json::Value>().open().await.unwrap();
    }

    async fn cf_6_the_disk_cache_is_used_while_the_store_is_unreachable(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await;
        let dir = tempfile::tempdir().unwrap();
        direct.config("gw").publish().set("timeout_ms", "500").commit().await.unwrap();
        let client = support::client(&proxy.endpoint()).await;
        let cached = |client: &Client| client.config("gw").typed::<Gateway>().cache_dir(dir.path());
        cached(&client).initial_timeout(support::HANG_TIMEOUT).open().await.unwrap();
        proxy.set(Faults::CUT);
        direct.config("gw").publish().set("timeout_ms", "600").commit().await.unwrap();
        let fresh = Client::builder().endpoints([proxy.endpoint()]).connect_lazy().unwrap();
        let mut watch = cached(&fresh).initial_timeout(Duration::from_millis(500)).open().await.unwrap();
        let first = changed(&mut watch, "the cached value").await;
        assert_eq!((first.new.timeout_ms, first.source), (500, Source::DiskCache));
        assert!(matches!(soon("the Stale event", watch.next()).await, Ok(ConfigEvent::Stale)));
        let uncached = fresh.config("gw").typed::<Gateway>().initial_timeout(Duration::from_millis(100));
        assert_eq!(uncached.open().await.unwrap_err().kind(), ErrorKind::Unavailable);
        proxy.set(Faults::NONE);
        let live = changed(&mut watch, "the live value").await;
        assert_eq!((live.new.timeout_ms, live.source), (600, Source::Live));
        assert!(matches!(soon("the Fresh event", watch.next()).await, Ok(ConfigEvent::Fresh)));
    }

    async fn cf_5_an_unreachable_store_is_reported_as_stale(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await.config("gw");
        direct.publish().set("timeout_ms", "500").commit().await.unwrap();
        let client = support::client(&proxy.endpoint()).await;
        let mut watch = client.config("gw").typed::<Gateway>().open().await.unwrap();
        changed(&mut watch, "the first value").await;
        assert!(!watch.is_stale());
        for timeout in [600, 700] {
            proxy.set(Faults::CUT);
            assert!(matches!(soon("the Stale event", watch.next()).await, Ok(ConfigEvent::Stale)));
            assert!(watch.is_stale());
            direct.publish().set("timeout_ms", timeout.to_string()).commit().await.unwrap();
            proxy.set(Faults::NONE);
            // The two events may come in any order.
            let mut is_fresh = false;
            let mut seen = 0;
            while !is_fresh || seen != timeout {
                match soon("the current value", watch.next()).await.unwrap() {
                    ConfigEvent::Changed(change) => seen = change.new.timeout_ms,
                    ConfigEvent::Fresh => is_fresh = true,
                    other => panic!("{other:?}"),
                }
            }
        }
    }

    async fn cf_6_an_auth_error_does_not_fall_back_to_the_disk_cache(server) {
        let direct = server.client().await;
        support::create_root(&direct).await;
        direct.config("gw").publish().set("timeout_ms", "500").commit().await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let open = async || {
            let client = server.client().await;
            client.config("gw").typed::<Gateway>().cache_dir(dir.path()).open().await
        };
        let mut watch = open().await.unwrap();
        changed(&mut watch, "the first value").await;
        direct.auth().enable().await.unwrap();
        let fresh = Client::builder().endpoints([server.endpoint()]).connect_lazy().unwrap();
        let refused = fresh.config("gw").typed::<Gateway>().cache_dir(dir.path()).open().await.unwrap_err();
        assert!(!refused.is_retryable(), "{refused:?}");
        assert_eq!(watch.current().timeout_ms, 500);
    }

    async fn cf_9_a_namespace_overrides_its_base_namespace(server) {
        let client = server.client().await;
        client.config("base").publish().set("timeout_ms", "1").set("upstreams.json", "[\"x\"]").commit().await.unwrap();
        client.config("gw").publish().set("timeout_ms", "2").commit().await.unwrap();
        let mut watch = client.config("gw").typed::<Gateway>().extends("base").open().await.unwrap();
        let first = changed(&mut watch, "the first value").await;
        assert_eq!(*first.new, Gateway { timeout_ms: 2, upstreams: vec!["x".into()] });
        client.config("gw").publish().remove("timeout_ms").commit().await.unwrap();
        assert_eq!(changed(&mut watch, "the base value").await.new.timeout_ms, 1);
        client.config("base").publish().set("timeout_ms", "3").commit().await.unwrap();
        assert_eq!(changed(&mut watch, "a change of the base").await.new.timeout_ms, 3);
    }

    async fn cf_10_an_oversized_or_invalid_publication_is_rejected(server) {
        let client = server.client().await;
        let config = client.config("gw");
        let large = config.publish().set("a.txt", vec![b'a'; (1 << 20) + 1]);
        assert_eq!(large.commit().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        let many = (0..129).fold(config.publish(), |publish, n| publish.set(format!("k{n}"), "1"));
        assert_eq!(many.commit().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        assert_eq!(config.publish().commit().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        for namespace in ["", "a/b", "..", ".x"] {
            let publish = client.config(namespace).publish().set("a", "1");
            assert_eq!(publish.commit().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        }
    }
}
