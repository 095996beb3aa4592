//! Tests of rolling restarts, release states and the start of a new reader against real servers.

#![cfg(feature = "config")]

use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_client::recipes::config::ReleaseState::{Failed, Pending, Stable};
use folkmoot_client::recipes::config::{
    Config, ConfigBuilder, ConfigChange, ConfigEvent, ConfigWatch, ReleaseState, RollingRestart, Source,
};
use serde_json::{Value, json};

use crate::support::{HANG_TIMEOUT, eventually};

const RESTART: RollingRestart =
    RollingRestart { percent: 25, limit: Duration::from_secs(3600), typical: Duration::ZERO };

async fn next(watch: &mut ConfigWatch<Value>, mode: &str) -> ConfigChange<Value> {
    loop {
        let event = tokio::time::timeout(HANG_TIMEOUT, watch.next()).await.expect("a change is due");
        if let ConfigEvent::Changed(change) = event.unwrap() {
            assert_eq!(change.new["mode"], mode);
            return change;
        }
    }
}

async fn accept(watch: &mut ConfigWatch<Value>, mode: &str) -> Source {
    let change = next(watch, mode).await;
    watch.confirm(&change, Ok(())).await;
    change.source
}

/// Returns whether another configuration follows.
async fn reject(watch: &mut ConfigWatch<Value>, mode: &str) -> bool {
    let change = next(watch, mode).await;
    watch.confirm(&change, Err("crashed".into())).await
}

async fn publish(config: &Config, mode: &str) {
    config.publish().set("mode", mode).commit().await.unwrap();
}

fn reader(config: &Config, id: &str) -> ConfigBuilder<Value> {
    config.typed().id(id).rolling_restart(RESTART)
}

async fn states(config: &Config) -> Vec<ReleaseState> {
    config.history().await.unwrap().iter().map(|release| release.state).collect()
}

async fn until_state(config: &Config, state: ReleaseState) {
    eventually("the state", async || (states(config).await[0] == state).then_some(())).await;
}

async fn until_readers(config: &Config, count: usize) {
    eventually("the readers", async || (config.readers().await.unwrap().len() == count).then_some(())).await;
}

/// Publishes a release, and has it accepted by a reader that then ends.
async fn publish_stable(config: &Config, mode: &str) {
    publish(config, mode).await;
    let watch = config.typed::<Value>().open().await.unwrap();
    until_state(config, Stable).await;
    watch.withdraw().await;
    until_readers(config, 0).await;
}

/// Runs a reader without a health check period, which marks the release as stable if the `others` allow that.
async fn pass_by(config: &Config, others: usize) {
    config.typed::<Value>().open().await.unwrap().withdraw().await;
    until_readers(config, others).await;
}

on_each! {
    async fn cf_22_the_first_failure_stops_the_release_and_the_next_release_starts_afresh(server) {
        let config = server.client().await.config("c");
        publish(&config, "good").await;
        let mut first = reader(&config, "a").open().await.unwrap();
        accept(&mut first, "good").await;
        let mut second = reader(&config, "b").open().await.unwrap();
        accept(&mut second, "good").await;

        publish(&config, "bad").await;
        let has_slot = |watch: &ConfigWatch<Value>| watch.current()["mode"] == "bad";
        eventually("a slot", async || (has_slot(&first) || has_slot(&second)).then_some(())).await;
        if has_slot(&second) {
            std::mem::swap(&mut first, &mut second);
        }
        assert!(reject(&mut first, "bad").await);
        accept(&mut first, "good").await;
        eventually("the stop", async || {
            config.readers().await.unwrap().into_iter().find(|reader| reader.reason.starts_with("stopped"))
        })
        .await;
        assert!(!has_slot(&second));

        publish(&config, "better").await;
        tokio::join!(accept(&mut first, "better"), accept(&mut second, "better"));
    }

    async fn cf_22_a_reader_that_begins_with_its_cache_receives_a_newer_release_afterwards(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        publish(&config, "old").await;
        config.typed::<Value>().cache_dir(dir.path()).once().open().await.unwrap();

        publish(&config, "new").await;
        let mut watch = reader(&config, "a").cache_dir(dir.path()).begin_with_cache().open().await.unwrap();
        assert_eq!(accept(&mut watch, "old").await, Source::DiskCache);
        assert_eq!(accept(&mut watch, "new").await, Source::Live);
    }

    async fn cf_22_a_start_gets_the_release_only_if_a_slot_is_free(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let cached = |id| reader(&config, id).cache_dir(dir.path());
        publish(&config, "old").await;
        config.typed::<Value>().cache_dir(dir.path()).once().open().await.unwrap();
        publish(&config, "new").await;

        // No reader confirms the new release, so the shared cache keeps the old one.
        let mut first = cached("a").open().await.unwrap();
        next(&mut first, "new").await;
        let mut routine_starts = Vec::new();
        for id in ["b", "b", "c"] {
            let mut watch = cached(id).open().await.unwrap();
            next(&mut watch, "old").await;
            routine_starts.push(watch);
        }
        next(&mut cached("job").once().open().await.unwrap(), "new").await;
    }

    async fn cf_22_a_worker_that_never_waits_gets_its_slot_at_a_start(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let cached = |id| reader(&config, id).cache_dir(dir.path());
        publish(&config, "old").await;
        let mut earlier = cached("a").open().await.unwrap();
        accept(&mut earlier, "old").await;
        earlier.withdraw().await;
        let mut starting = cached("a").open().await.unwrap();
        next(&mut starting, "old").await;

        // A job gets the newest release, but leaves the values that have passed a health check period in the cache.
        publish(&config, "new").await;
        next(&mut config.typed().cache_dir(dir.path()).once().open().await.unwrap(), "new").await;
        let mut worker = cached("b").open().await.unwrap();
        next(&mut worker, "new").await;

        // A program that fails with its cache may be a newer one, which needs the release.
        let mut newer_program = cached("c").open().await.unwrap();
        assert!(reject(&mut newer_program, "old").await);
        next(&mut newer_program, "new").await;
    }

    async fn cf_26_a_release_is_stable_only_when_every_reader_has_accepted_it(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        publish(&config, "new").await;
        let mut first = reader(&config, "a").open().await.unwrap();
        let checking = next(&mut first, "new").await;

        // A reader without a health check period accepts it at once, and makes its last attempt when it ends.
        config.typed::<Value>().open().await.unwrap().withdraw().await;
        until_readers(&config, 1).await;
        let mut second = reader(&config, "b").open().await.unwrap();
        assert_eq!(accept(&mut second, "old").await, Source::Fallback);

        first.confirm(&checking, Ok(())).await;
        let last = next(&mut second, "new").await;
        assert_eq!(states(&config).await, [Pending, Stable]);
        second.confirm(&last, Ok(())).await;
        until_state(&config, Stable).await;
    }

    async fn cf_22_a_worker_that_recycles_keeps_its_slot_only_until_it_has_passed(server) {
        let passed = vec![Ok(())];
        let crashed_later = vec![Ok(()), Err("crashed".to_owned())];
        let cases = [(passed, "new"), (vec![], "old"), (crashed_later, "old")];
        for (index, (verdicts, expected)) in cases.into_iter().enumerate() {
            let config = server.client().await.config(format!("c{index}"));
            let dir = tempfile::tempdir().unwrap();
            let cached = |id| reader(&config, id).cache_dir(dir.path());
            publish(&config, "old").await;
            config.typed::<Value>().cache_dir(dir.path()).once().open().await.unwrap();
            publish(&config, "new").await;

            let mut worker = reader(&config, "a").open().await.unwrap();
            let checking = next(&mut worker, "new").await;
            let mut refused = cached("b").open().await.unwrap();
            next(&mut refused, "old").await;
            for verdict in verdicts {
                worker.confirm(&checking, verdict).await;
            }
            worker.withdraw().await;
            until_readers(&config, 1).await;

            let mut successor = reader(&config, "a").open().await.unwrap();
            next(&mut successor, "new").await;
            next(&mut cached("c").open().await.unwrap(), expected).await;
        }
    }

    async fn cf_26_a_start_fails_a_release_unless_the_stable_one_fails_too(server) {
        let cases = [(Some(Ok(())), Failed), (None, Failed), (Some(Err("crashed".to_owned())), Pending)];
        for (index, (second_try, expected)) in cases.into_iter().enumerate() {
            let config = server.client().await.config(format!("c{index}"));
            publish_stable(&config, "old").await;
            publish(&config, "new").await;

            let mut watch = reader(&config, "a").open().await.unwrap();
            assert!(reject(&mut watch, "new").await);
            let stable = next(&mut watch, "old").await;
            if let Some(outcome) = second_try {
                watch.confirm(&stable, outcome).await;
            }
            watch.withdraw().await;

            until_readers(&config, 0).await;
            assert_eq!(states(&config).await[0], expected);
        }
    }

    async fn cf_26_a_failure_outlasts_its_reader_and_a_compaction_until_a_retry(server) {
        let client = server.client().await;
        let config = client.config("c");
        publish_stable(&config, "old").await;
        publish(&config, "new").await;
        assert_eq!(config.retry().await.unwrap_err().kind(), ErrorKind::FailedPrecondition);

        let mut canary = reader(&config, "a").open().await.unwrap();
        assert!(reject(&mut canary, "new").await);
        accept(&mut canary, "old").await;
        canary.withdraw().await;
        until_readers(&config, 0).await;

        // A release without new values keeps the state.
        let revision = config.publish().schema(Some("{}")).commit().await.unwrap();
        client.compact(revision, true).await.unwrap();
        assert_eq!(states(&config).await, [Failed, Failed, Stable]);
        let failed = config.history().await.unwrap().remove(1);
        assert_eq!((&*failed.rejected_by, &*failed.reason), ("a", "crashed"));
        assert_eq!(config.wait(revision).min_readers(0).finish().await.unwrap_err().kind(), ErrorKind::Rejected);

        next(&mut config.typed().once().open().await.unwrap(), "old").await;
        next(&mut config.typed().passive().open().await.unwrap(), "new").await;
        let mut watch = reader(&config, "b").open().await.unwrap();
        assert_eq!(accept(&mut watch, "old").await, Source::Fallback);

        // A retry also reaches the reader that has rejected the release.
        config.retry().await.unwrap();
        assert!(reject(&mut watch, "new").await);
        accept(&mut watch, "old").await;
        until_state(&config, Failed).await;
        config.retry().await.unwrap();
        accept(&mut watch, "new").await;
        until_state(&config, Stable).await;
    }

    async fn cf_26_a_deployment_keeps_what_the_fleet_runs_and_the_fleet_clears_a_failure(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        let open = async |id| config.typed::<Value>().id(id).confirm_manually().open().await.unwrap();
        let (mut healthy, mut flaky) = (open("a").await, open("b").await);
        tokio::join!(accept(&mut healthy, "old"), accept(&mut flaky, "old"));

        publish(&config, "new").await;
        accept(&mut healthy, "new").await;
        assert!(reject(&mut flaky, "new").await);
        accept(&mut flaky, "old").await;
        until_state(&config, Failed).await;
        flaky.withdraw().await;
        until_readers(&config, 1).await;

        assert_eq!(accept(&mut open("b").await, "new").await, Source::Live);
        until_state(&config, Stable).await;
    }

    async fn cf_26_a_sidecar_does_not_clear_the_failure_of_a_reader_that_it_has_outlived(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        let sidecar = config.typed::<Value>().open().await.unwrap();
        let mut application = reader(&config, "a").open().await.unwrap();
        accept(&mut application, "old").await;

        publish(&config, "bad").await;
        eventually("the sidecar", async || (sidecar.current()["mode"] == "bad").then_some(())).await;
        assert!(reject(&mut application, "bad").await);
        until_state(&config, Failed).await;
        application.withdraw().await;
        until_readers(&config, 1).await;

        let mut successor = reader(&config, "a").open().await.unwrap();
        next(&mut successor, "old").await;
        successor.withdraw().await;
        // A reader that leaves records its success at once.
        sidecar.withdraw().await;
        assert_eq!(states(&config).await[0], Failed);
    }

    async fn cf_4_a_start_that_fails_with_the_stable_release_tries_the_one_before(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "good").await;
        publish(&config, "untried").await;
        publish_stable(&config, "bad").await;

        let mut watch = reader(&config, "a").open().await.unwrap();
        assert!(reject(&mut watch, "bad").await);
        assert_eq!(accept(&mut watch, "good").await, Source::Fallback);
        eventually("the rejection", async || config.readers().await.unwrap().pop().filter(|one| one.reason.contains("crashed")))
            .await;
    }

    async fn cf_12_a_mistyped_name_is_rejected_until_a_retry(server) {
        #[derive(serde::Deserialize)]
        struct Limits {
            rps: Option<u32>,
        }
        let config = server.client().await.config("c");
        config.publish().set("rps", "5").commit().await.unwrap();
        let watch = config.typed::<Limits>().open().await.unwrap();

        let revision = config.publish().replace().set("rsp", "6").commit().await.unwrap();
        let error = config.wait(revision).finish().await.unwrap_err();
        assert!(error.message().contains("removes a value in use"), "{error}");
        assert_eq!(watch.current().rps, Some(5));

        // Nor does it slip through with the next release, after a restart.
        until_state(&config, Failed).await;
        watch.withdraw().await;
        let watch = config.typed::<Limits>().open().await.unwrap();
        let revision = config.publish().set("other", "1").commit().await.unwrap();
        config.wait(revision).finish().await.unwrap_err();
        assert_eq!(watch.current().rps, Some(5));

        until_state(&config, Failed).await;
        config.retry().await.unwrap();
        until_state(&config, Stable).await;
        assert_eq!(watch.current().rps, None);
    }

    async fn cf_26_no_write_to_the_state_key_brings_back_an_older_release(server) {
        let client = server.client().await;
        let config = client.config("c");
        publish_stable(&config, "old").await;
        publish_stable(&config, "new").await;

        for (keep, forged) in (10..).zip([r#"{"failure":{"reader":"eve"},"stable":1}"#, "{}", "damaged"]) {
            client.put("config/c/head.state", forged).await.unwrap();
            assert_eq!(states(&config).await[0], Stable);

            // Nor does a later head make the key count as the publisher's.
            config.publish().set("mode", "new").keep(keep).commit().await.unwrap();
            accept(&mut reader(&config, "a").open().await.unwrap(), "new").await;
        }
    }

    async fn cf_26_an_unfinished_health_check_outlasts_its_reader(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        publish(&config, "new").await;
        reader(&config, "a").open().await.unwrap().withdraw().await;
        until_readers(&config, 0).await;

        pass_by(&config, 0).await;
        assert_eq!(states(&config).await, [Pending, Stable]);
        config.publish().set("unrelated", "1").commit().await.unwrap();
        pass_by(&config, 0).await;
        assert_eq!(states(&config).await, [Pending, Pending, Stable]);

        let mut restarted = reader(&config, "a").open().await.unwrap();
        accept(&mut restarted, "new").await;
        until_state(&config, Stable).await;
    }

    async fn cf_26_neither_a_retry_nor_a_rollout_hides_a_reader_that_still_fails(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        publish(&config, "new").await;
        let open = async |id| config.typed::<Value>().id(id).confirm_manually().open().await.unwrap();
        let undecided = open("b").await;
        let mut failing = open("a").await;
        let change = next(&mut failing, "new").await;
        failing.confirm(&change, Ok(())).await;
        failing.confirm(&change, Err("crashed".into())).await;
        until_state(&config, Failed).await;
        undecided.withdraw().await;
        until_readers(&config, 1).await;

        config.retry().await.unwrap();
        pass_by(&config, 1).await;
        assert_eq!(states(&config).await, [Pending, Stable]);

        config.publish().set("mode", "newer").label("id", "a").commit().await.unwrap();
        next(&mut failing, "newer").await;
        pass_by(&config, 1).await;
        assert_eq!(states(&config).await, [Pending, Pending, Stable]);
    }

    async fn cf_26_failed_values_return_neither_by_a_wider_rollout_nor_by_a_rollback(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "good").await;
        let mut canary = reader(&config, "a").open().await.unwrap();
        accept(&mut canary, "good").await;
        let mut fail = async |mode| {
            assert!(reject(&mut canary, mode).await);
            accept(&mut canary, "good").await;
            until_state(&config, Failed).await;
        };

        for mode in ["bad", "worse"] {
            publish(&config, mode).await;
            fail(mode).await;
        }
        assert_eq!(config.rollback(None, "").await.unwrap().target, "1");

        config.publish().set("mode", "bad").label("id", "a").commit().await.unwrap();
        fail("bad").await;
        let wider = config.publish().set("mode", "bad").percent(50).release().await.unwrap();
        assert_eq!(wider.unwrap().state, Failed);
        assert_eq!(config.promote("").await.unwrap_err().kind(), ErrorKind::FailedPrecondition);
        let urgent = config.publish().set("other", "1").commit().await.unwrap_err();
        assert!(urgent.message().contains("abort it first"), "{urgent}");

        config.abort("").await.unwrap();
        let again = config.rollback(None, "").await.unwrap_err();
        assert!(again.message().contains("has failed, so name a release"), "{again}");
    }

    async fn cf_26_enough_passes_outweigh_a_reader_that_never_gets_to_try(server) {
        const PASSES_MAX: usize = 64;
        let client = server.client().await;
        let config = client.config("c");
        publish(&config, "new").await;
        let _undecided = config.typed::<Value>().confirm_manually().open().await.unwrap();

        for (count, expected) in [(PASSES_MAX - 1, Pending), (PASSES_MAX, Stable)] {
            let passed: Vec<_> = (0..count).map(|id| id.to_string()).collect();
            client.put("config/c/head.state", json!({"passed": passed}).to_string()).await.unwrap();
            pass_by(&config, 1).await;
            assert_eq!(states(&config).await, [expected]);
        }
    }

    async fn cf_26_retention_keeps_the_stable_release(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "good").await;
        for mode in ["a", "b", "c", "bad"] {
            config.publish().set("mode", mode).keep(2).commit().await.unwrap();
        }
        assert_eq!(states(&config).await, [Pending, Pending, Stable]);

        let mut watch = reader(&config, "a").open().await.unwrap();
        assert!(reject(&mut watch, "bad").await);
        assert_eq!(accept(&mut watch, "good").await, Source::Fallback);
        assert_eq!(config.rollback(Some(1), "").await.unwrap().state, Stable);
    }

    async fn cf_26_a_rollout_has_its_own_state(server) {
        let config = server.client().await.config("c");
        publish_stable(&config, "old").await;
        let mut other = reader(&config, "b").open().await.unwrap();
        accept(&mut other, "old").await;

        config.publish().set("mode", "new").label("id", "a").commit().await.unwrap();
        let _canary = config.typed::<Value>().id("a").open().await.unwrap();
        until_state(&config, Stable).await;

        config.promote("").await.unwrap();
        assert!(reject(&mut other, "new").await);
        until_state(&config, Failed).await;
        next(&mut reader(&config, "c").open().await.unwrap(), "old").await;
    }

    async fn cf_4_a_plain_put_is_stopped_by_a_failure_but_falls_back_only_to_the_cache(server) {
        let client = server.client().await;
        let config = client.config("c");
        let dir = tempfile::tempdir().unwrap();
        let cached = async |id| reader(&config, id).cache_dir(dir.path()).open().await.unwrap();
        publish_stable(&config, "good").await;
        let mut canary = cached("a").await;
        accept(&mut canary, "good").await;

        client.put("config/c/items/mode", "bad").await.unwrap();
        assert!(reject(&mut canary, "bad").await);
        canary.withdraw().await;
        until_readers(&config, 0).await;

        let mut stopped = cached("b").await;
        assert_eq!(accept(&mut stopped, "good").await, Source::DiskCache);
        let mut without_cache = reader(&config, "c").open().await.unwrap();
        assert!(!reject(&mut without_cache, "bad").await);
        config.retry().await.unwrap();
        next(&mut stopped, "bad").await;
    }

    async fn cf_22_a_stopped_reader_restarts_with_its_cache(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let open = async || reader(&config, "b").cache_dir(dir.path()).open().await.unwrap();
        publish(&config, "good").await;
        let _checking = reader(&config, "a").open().await.unwrap();
        let mut second = open().await;
        accept(&mut second, "good").await;

        // This reader does not restart in batches, whereas the unfinished health check period holds back the second
        // one.
        let mut rejecting = config.typed::<Value>().id("c").confirm_manually().open().await.unwrap();
        accept(&mut rejecting, "good").await;
        publish(&config, "bad").await;
        assert!(reject(&mut rejecting, "bad").await);
        eventually("the stop", async || {
            config.readers().await.unwrap().into_iter().find(|reader| reader.reason.starts_with("stopped"))
        })
        .await;

        eventually("a start with the cache", async || (open().await.current()["mode"] == "good").then_some(())).await;
    }

    async fn cf_26_a_failure_blames_the_namespace_that_has_changed_last(server) {
        let client = server.client().await;
        let base = client.config("base");
        let config = client.config("c");
        let open = async |id| reader(&config, id).extends("base").open().await.unwrap();
        publish_stable(&base, "good").await;
        config.publish().set("size", "1").commit().await.unwrap();
        publish(&base, "bad").await;

        let mut first = open("a").await;
        assert!(reject(&mut first, "bad").await);
        accept(&mut first, "good").await;

        until_state(&base, Failed).await;
        assert_eq!(states(&config).await, [Pending]);
        assert_eq!(next(&mut open("b").await, "good").await.new["size"], 1);
    }

    async fn cf_26_a_service_with_a_pending_change_does_not_fail_its_base(server) {
        let client = server.client().await;
        let base = client.config("base");
        let config = client.config("c");
        publish_stable(&config, "good").await;
        publish(&config, "bad").await;
        base.publish().set("size", "1").commit().await.unwrap();

        let mut watch = reader(&config, "a").extends("base").open().await.unwrap();
        assert!(reject(&mut watch, "bad").await);
        accept(&mut watch, "good").await;

        until_state(&config, Failed).await;
        assert_ne!(states(&base).await, [Failed]);
    }

    async fn cf_22_a_rollback_interrupts_a_health_check_period(server) {
        let config = server.client().await.config("c");
        publish(&config, "good").await;
        let mut watch = reader(&config, "a").open().await.unwrap();
        accept(&mut watch, "good").await;

        publish(&config, "hangs").await;
        next(&mut watch, "hangs").await;
        let rollback = config.rollback(None, "").await.unwrap();
        accept(&mut watch, "good").await;
        config.wait_for_readers(rollback.revision, HANG_TIMEOUT, false).await.unwrap();
    }

    async fn cf_6_the_cache_holds_only_what_the_program_has_accepted(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let open = async || config.typed::<Value>().confirm_manually().cache_dir(dir.path()).open().await.unwrap();
        publish(&config, "good").await;
        accept(&mut open().await, "good").await;

        // The first process dies during the health check period, and the second one rejects the release.
        publish(&config, "bad").await;
        next(&mut open().await, "bad").await;
        let mut second = open().await;
        assert!(reject(&mut second, "bad").await);
        accept(&mut second, "good").await;
        until_state(&config, Failed).await;
        assert_eq!(accept(&mut open().await, "good").await, Source::DiskCache);

        let mut newer_program = open().await;
        assert!(reject(&mut newer_program, "good").await);
        assert_eq!(accept(&mut newer_program, "bad").await, Source::Live);
    }

    async fn cf_4_a_new_reader_falls_back_to_the_stable_release(server) {
        let config = server.client().await.config("c");
        let careful = || config.typed::<Value>().validate(|_, new| if new["mode"] == "bad" { Err("no") } else { Ok(()) });
        publish_stable(&config, "good").await;
        publish(&config, "untried").await;
        publish(&config, "bad").await;

        careful().once().open().await.unwrap_err();
        assert_eq!(next(&mut careful().open().await.unwrap(), "good").await.source, Source::Fallback);
    }
}
