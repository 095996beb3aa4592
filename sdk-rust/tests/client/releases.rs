//! Tests of releases, readers and rollouts against real servers.

#![cfg(feature = "config")]
#![allow(clippy::print_stderr)]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use folkmoot_client::recipes::config::{ConfigEvent, Publish, ReaderState, ReleaseKind, Source};
use folkmoot_client::unstable::config::generate_key;
use folkmoot_client::{ErrorKind, Get};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

use crate::support::{HANG_TIMEOUT, eventually};

on_each! {
    async fn cf_2_cf_14_concurrent_publishers_get_one_number_each_and_old_releases_expire(server) {
        let client = server.client().await;
        let config = client.config("c");
        config.publish().set("first", "kept").keep(5).commit().await.unwrap();
        let releases = try_join_all((0..12).map(|n| config.publish().set("n", n.to_string()).release())).await.unwrap();
        let numbers: Vec<_> = releases.iter().flatten().map(|release| release.number).collect();
        assert_eq!(BTreeSet::from_iter(numbers.clone()), (2..14).collect());
        let revision = config.publish().set("other", "1").replace().commit().await.unwrap();
        client.compact(revision, true).await.unwrap();
        assert_eq!(config.history().await.unwrap().len(), 5);
        assert_eq!(client.get(Get::prefix("config/c/values/")).await.unwrap().count, 6);
        assert_eq!(config.rollback(Some(9), "").await.unwrap_err().kind(), ErrorKind::NotFound);
        config.rollback(Some(10), "").await.unwrap();
        let n = numbers.iter().position(|number| *number == 10);
        assert_eq!(*config.typed::<Value>().open().await.unwrap().current(), json!({ "first": "kept", "n": n }));
    }

    async fn cf_20_a_reader_has_one_report_after_a_long_outage(server) {
        // The session is lost within 10 s, and its own attempt to revoke the lease ends 10 s later.
        const OUTAGE: Duration = Duration::from_secs(22);
        let client = server.client().await;
        let config = client.config("c");
        let revision = config.publish().set("n", "1").commit().await.unwrap();
        let mut reader = config.typed::<Value>().open().await.unwrap();
        reader.next().await.unwrap();
        config.wait(revision).finish().await.unwrap();
        let reports = async || client.get(Get::prefix("config/c/readers/")).await.unwrap().kvs;
        let old_lease = reports().await[0].lease;

        server.kill();
        tokio::time::sleep(OUTAGE).await;
        server.restart();

        let with_new = async || Some(reports().await).filter(|all| all.iter().any(|kv| kv.lease != old_lease));
        assert_eq!(eventually("the new report", with_new).await.len(), 1);
    }

    async fn cf_24_a_report_repeats_no_secret_and_no_reader_starts_with_a_purged_one(server) {
        let (private, public) = generate_key(false);
        let key_file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&key_file, private).unwrap();
        let config = server.client().await.config("c").age_key_file(key_file.path());
        let schema = Some(r#"{"properties": {"pin": {"writeOnly": true}}}"#);
        config.publish().schema(schema).recipients([public]).set("pin", "hunter1").commit().await.unwrap();

        let mut reader = config.typed::<Value>().confirm_manually().open().await.unwrap();
        let ConfigEvent::Changed(first) = reader.next().await.unwrap() else { panic!("no first change") };
        reader.confirm(&first, Ok(())).await;
        config.wait(first.revision).finish().await.unwrap();
        let revision = config.publish().set("pin", "hunter2").commit().await.unwrap();
        let ConfigEvent::Changed(second) = reader.next().await.unwrap() else { panic!("no second change") };
        reader.confirm(&second, Err("login with hunter2 failed".into())).await;
        let error = config.wait(revision).finish().await.unwrap_err();
        assert!(error.message().contains("could not be applied") && !error.message().contains("login"), "{error}");

        let check = |_: Option<&Value>, new: &Value| if new["pin"] == "hunter2" { Err("wrong") } else { Ok(()) };
        let mut late = config.typed().validate(check).open().await.unwrap();
        assert!(matches!(late.next().await, Ok(ConfigEvent::Changed(change)) if change.source == Source::Fallback));
        assert_eq!(config.purge().await.unwrap().releases, [1]);
        assert_eq!(config.typed().validate(check).open().await.unwrap_err().kind(), ErrorKind::Rejected);

        // The first secret is in neither the accepted nor the delivered release.
        let mut newest = revision;
        for (pin, outcome) in [("otter", Ok(())), ("badger", Err("pool with hunter1 failed".into()))] {
            newest = config.publish().set("pin", pin).commit().await.unwrap();
            loop {
                let ConfigEvent::Changed(change) = reader.next().await.unwrap() else { continue };
                if change.new["pin"] == pin {
                    reader.confirm(&change, outcome).await;
                    break;
                }
                reader.confirm(&change, Ok(())).await;
            }
        }
        let error = config.wait(newest).finish().await.unwrap_err();
        let stored = format!("{error} {:?}", config.history().await.unwrap());
        assert!(stored.contains("could not be applied") && !stored.contains(" with hunter"), "{stored}");
    }

    async fn cf_14_a_change_from_outside_of_any_size_is_recorded(server) {
        let client = server.client().await;
        let config = client.config("c");
        let large = "x".repeat(600_000);
        for path in ["a", "b", "c"] {
            client.put(format!("config/c/items/{path}"), &large).await.unwrap();
        }
        config.publish().remove("a").commit().await.unwrap();
        assert_eq!(config.history().await.unwrap()[1].kind, ReleaseKind::Outside);
        assert_eq!(config.rollback(Some(1), "").await.unwrap_err().kind(), ErrorKind::NotFound, "never existed");
        config.rollback(None, "").await.unwrap();
        assert!(config.get("a").await.unwrap().unwrap() == large);
    }

    async fn cf_16_a_secret_stays_hidden_in_the_history_after_its_schema_is_gone(server) {
        let config = server.client().await.config("c");
        config.publish().set("db.yaml", "pin: hunter2\nhost: h").commit().await.unwrap();
        let schema = json!({ "properties": { "db": { "properties": { "pin": { "writeOnly": true } } } } });
        config.set_schema(Some(&schema.to_string())).await.unwrap();
        let masked = config.diff(Some(0), None, false).await.unwrap()[0].after.clone().unwrap();
        assert_eq!(config.publish().set("db.yaml", &masked).commit().await.unwrap_err().kind(), ErrorKind::InvalidConfig);
        config.publish().remove("db.yaml").schema(None).commit().await.unwrap();
        assert_eq!(config.diff(None, None, false).await.unwrap()[0].before.as_ref(), Some(&masked));
        assert_eq!(masked.parse::<Value>().unwrap(), json!({ "pin": "***", "host": "h" }));
    }

    async fn cf_17_a_wait_names_readers_that_lag_and_reverts_no_later_release(server) {
        let client = server.client().await;
        let config = client.config("c");
        let slow = config.typed::<Value>().id("slow").confirm_manually().open().await.unwrap();
        eventually("its report", async || config.readers().await.unwrap().pop()).await;
        let first = config.publish().set("a", "1").commit().await.unwrap();
        let error = config.wait_for_readers(first, Duration::from_millis(100), true).await.unwrap_err();
        assert!(error.message().contains(r#"lagging=["slow"]"#), "{error}");
        let second = config.publish().set("a", "2").commit().await.unwrap();
        let mut events = slow.clone();
        while let ConfigEvent::Changed(change) = events.next().await.unwrap() {
            slow.confirm(&change, Err("no".into())).await;
            if change.revision >= second {
                break;
            }
        }
        let error = config.wait_for_readers(first, HANG_TIMEOUT, true).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
        assert_eq!(config.get("a").await.unwrap().unwrap(), "2");
        client.lease_revoke(client.leases().await.unwrap()[0]).await.unwrap();
        eventually("a new report", async || config.readers().await.unwrap().pop()).await;
        let third = config.publish().set("a", "3").label("id", "typo").commit().await.unwrap();
        let error = config.wait_for_readers(third, Duration::ZERO, false).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FailedPrecondition);
    }

    async fn cf_20_a_reader_that_ends_without_a_response_fails_the_wait_until_it_returns(server) {
        let config = server.client().await.config("c");
        let open = |id| config.typed::<Value>().id(id);
        let until_states = async |states: &[ReaderState]| {
            eventually("the reports", async || {
                config.readers().await.unwrap().iter().map(|reader| &reader.state).eq(states).then_some(())
            })
            .await;
        };
        let _steady = open("a").open().await.unwrap();
        let crashing = open("b").confirm_manually().open().await.unwrap();
        eventually("both reports", async || (config.readers().await.unwrap().len() == 2).then_some(())).await;
        let revision = config.publish().set("a", "1").commit().await.unwrap();
        drop(crashing);
        until_states(&[ReaderState::Current]).await;

        let wait = || config.wait(revision).timeout(Duration::ZERO);
        let error = wait().min_readers(0).finish().await.unwrap_err();
        assert!(error.message().contains(r#"gone=["b"]"#), "{error}");

        let _returned = open("b").open().await.unwrap();
        until_states(&[ReaderState::Current; 2]).await;
        assert_eq!(wait().finish().await.unwrap().len(), 2);
        assert_eq!(wait().min_readers(3).finish().await.unwrap_err().kind(), ErrorKind::FailedPrecondition);

        config.publish().set("a", "2").commit().await.unwrap();
        until_states(&[ReaderState::Current; 2]).await;
        assert_eq!(wait().finish().await.unwrap_err().kind(), ErrorKind::Conflict);
    }

    async fn cf_7_a_rejected_release_is_taken_back_with_its_schema_and_a_promotion_always_can_be(server) {
        let config = server.client().await.config("c");
        config.publish().set("a", "1").keep(2).commit().await.unwrap();
        let _reader = config.typed::<std::collections::BTreeMap<String, u8>>().open().await.unwrap();
        eventually("its report", async || config.readers().await.unwrap().pop()).await;
        let revision = config.publish().set("b", "x").schema(Some(r#"{"required": ["b"]}"#)).commit().await.unwrap();
        config.wait_for_readers(revision, HANG_TIMEOUT, true).await.unwrap_err();
        assert_eq!((config.get("b").await.unwrap(), config.schema().await.unwrap()), (None, None));
        config.publish().set("a", "2").percent(1).commit().await.unwrap();
        config.promote("").await.unwrap();
        assert_eq!(config.rollback(None, "").await.unwrap().target, "3");
    }

    async fn cf_8_a_tenth_of_many_readers_take_a_rollout_also_after_their_restart(server) {
        let config = server.client().await.config("shop");
        let clients: Vec<_> = stream::iter(0..100).then(|_| server.client()).collect().await;
        let open = |n: usize| clients[n % 100].config("shop").typed::<Value>().id(format!("web-{n}")).open();
        let open_all = || stream::iter(0..1000).map(open).buffered(50).map(Result::unwrap).collect::<Vec<_>>();
        let confirmed = async |publish: Publish| {
            let reports = config.wait_for_readers(publish.commit().await.unwrap(), HANG_TIMEOUT, false).await.unwrap();
            // On a busy machine, a reader can lose its lease after it has confirmed, and then confirm again.
            BTreeSet::from_iter(reports.iter().map(|report| &report.id)).len()
        };
        let readers = open_all().await;
        eventually("all reports", async || (config.readers().await.unwrap().len() == 1000).then_some(())).await;
        let start = Instant::now();
        assert_eq!(confirmed(config.publish().set("rps", "1")).await, 1000);
        let time = start.elapsed();
        let count = confirmed(config.publish().set("rps", "2").percent(10)).await;
        eprintln!("1,000 readers confirmed in {time:?}; a rollout to 10 % reached {count}");
        let values: Vec<_> = readers.into_iter().map(|reader| reader.current()).collect();
        assert_eq!(values.iter().filter(|tree| tree["rps"] == 2).count(), count);
        assert!((70..=130).contains(&count));
        assert!(open_all().await.iter().map(|reader| reader.current()).eq(values));
    }
}
