//! Tests of turns, trials and the start of a new reader against real servers.

#![cfg(feature = "config")]

use std::time::Duration;

use folkmoot_client::recipes::config::{
    Config, ConfigBuilder, ConfigChange, ConfigEvent, ConfigWatch, Source, Turns,
};
use serde_json::Value;

use crate::support::{HANG_TIMEOUT, eventually};

const TURNS: Turns = Turns { percent: 25, limit: Duration::from_secs(3600), typical: Duration::ZERO };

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
    config.typed().id(id).in_turns(TURNS)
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
        let has_turn = |watch: &ConfigWatch<Value>| watch.current()["mode"] == "bad";
        eventually("a turn", async || (has_turn(&first) || has_turn(&second)).then_some(())).await;
        if has_turn(&second) {
            std::mem::swap(&mut first, &mut second);
        }
        assert!(reject(&mut first, "bad").await);
        accept(&mut first, "good").await;
        eventually("the stop", async || {
            config.readers().await.unwrap().into_iter().find(|reader| reader.reason.starts_with("stopped"))
        })
        .await;
        assert!(!has_turn(&second));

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

    async fn cf_22_a_start_gets_the_release_only_if_a_turn_is_free(server) {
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

    async fn cf_22_a_worker_that_never_waits_gets_its_turn_at_a_start(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let cached = |id| reader(&config, id).cache_dir(dir.path());
        publish(&config, "old").await;
        let mut earlier = cached("a").open().await.unwrap();
        accept(&mut earlier, "old").await;
        earlier.withdraw().await;
        let mut starting = cached("a").open().await.unwrap();
        next(&mut starting, "old").await;

        // A job gets the newest release, but leaves the values that have passed a trial in the cache.
        publish(&config, "new").await;
        next(&mut config.typed().cache_dir(dir.path()).once().open().await.unwrap(), "new").await;
        let mut worker = cached("b").open().await.unwrap();
        next(&mut worker, "new").await;

        // A program that fails with its cache may be a newer one, which needs the release.
        let mut newer_program = cached("c").open().await.unwrap();
        assert!(reject(&mut newer_program, "old").await);
        next(&mut newer_program, "new").await;
    }

    async fn cf_22_without_a_turn_and_a_cache_a_start_gets_the_release_of_the_others_until_one_has_passed(server) {
        let config = server.client().await.config("c");
        publish(&config, "old").await;
        let mut first = reader(&config, "a").open().await.unwrap();
        accept(&mut first, "old").await;
        publish(&config, "new").await;
        let on_trial = next(&mut first, "new").await;

        let mut second = reader(&config, "b").open().await.unwrap();
        assert_eq!(accept(&mut second, "old").await, Source::Fallback);

        first.confirm(&on_trial, Ok(())).await;
        next(&mut second, "new").await;
        next(&mut reader(&config, "c").open().await.unwrap(), "new").await;
    }

    async fn cf_22_a_worker_that_ends_after_each_trial_keeps_the_turn_only_until_it_has_passed(server) {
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
            let on_trial = next(&mut worker, "new").await;
            let mut refused = cached("b").open().await.unwrap();
            next(&mut refused, "old").await;
            for verdict in verdicts {
                worker.confirm(&on_trial, verdict).await;
            }
            worker.withdraw().await;

            let mut successor = reader(&config, "a").open().await.unwrap();
            next(&mut successor, "new").await;
            next(&mut cached("c").open().await.unwrap(), expected).await;
        }
    }

    async fn cf_22_a_restart_stops_a_release_only_if_the_program_has_worked_with_its_cache(server) {
        for has_worked in [false, true] {
            let config = server.client().await.config(format!("worked-{has_worked}"));
            let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
            publish(&config, "old").await;
            for dir in &dirs {
                config.typed::<Value>().cache_dir(dir.path()).once().open().await.unwrap();
            }
            publish(&config, "new").await;

            let open = async |index: usize| reader(&config, "a").cache_dir(dirs[index].path()).open().await.unwrap();
            let mut rejecting = open(0).await;
            assert!(reject(&mut rejecting, "new").await);
            if has_worked {
                accept(&mut rejecting, "old").await;
            }
            rejecting.withdraw().await;

            let _successor = open(0).await;
            next(&mut open(1).await, if has_worked { "old" } else { "new" }).await;
        }
    }

    async fn cf_4_a_new_reader_falls_back_although_the_others_have_ended_during_its_trial(server) {
        let config = server.client().await.config("c");
        publish(&config, "good").await;
        let mut peer = config.typed::<Value>().confirm_manually().open().await.unwrap();
        accept(&mut peer, "good").await;
        eventually("its report", async || config.readers().await.unwrap().pop().filter(|peer| peer.release > 0)).await;

        publish(&config, "bad").await;
        let mut watch = reader(&config, "b").open().await.unwrap();
        peer.withdraw().await;
        assert!(reject(&mut watch, "bad").await);
        assert_eq!(accept(&mut watch, "good").await, Source::Fallback);
    }

    async fn cf_4_only_a_trial_makes_a_release_displace_its_predecessor_as_the_fallback(server) {
        for (peer_has_trials, has_trials, falls_back) in [(false, true, true), (true, true, false), (false, false, false)] {
            let config = server.client().await.config(format!("c-{peer_has_trials}-{has_trials}"));
            let open = async |id, in_turns: bool| {
                let builder = if in_turns { reader(&config, id) } else { config.typed().id(id).confirm_manually() };
                builder.open().await.unwrap()
            };
            publish(&config, "good").await;
            publish(&config, "bad").await;
            let mut peer = open("a", peer_has_trials).await;
            accept(&mut peer, "bad").await;
            eventually("its report", async || config.readers().await.unwrap().pop().filter(|peer| peer.release > 0)).await;

            let mut watch = open("b", has_trials).await;
            assert_eq!(reject(&mut watch, "bad").await, falls_back);
            if falls_back {
                assert_eq!(accept(&mut watch, "good").await, Source::Fallback);
            }
        }
    }

    async fn cf_4_a_rollout_is_a_fallback_only_for_the_readers_that_it_selected(server) {
        let config = server.client().await.config("c");
        let is_good = |_: Option<&Value>, new: &Value| if new["mode"] == "good" { Ok(()) } else { Err("bad") };
        let in_zone = |zone| config.typed::<Value>().label("zone", zone).validate(is_good);
        publish(&config, "bad").await;
        config.publish().set("mode", "good").label("zone", "eu").commit().await.unwrap();
        let _peer = in_zone("eu").open().await.unwrap();
        eventually("its report", async || config.readers().await.unwrap().pop()).await;
        config.abort("").await.unwrap();

        in_zone("us").open().await.unwrap_err();
        assert_eq!(next(&mut in_zone("eu").open().await.unwrap(), "good").await.source, Source::Fallback);
    }

    async fn cf_4_a_search_that_finds_no_fallback_is_repeated_after_the_next_failure(server) {
        let config = server.client().await.config("c");
        publish(&config, "good").await;
        let mut peer = reader(&config, "a").open().await.unwrap();
        let on_trial = next(&mut peer, "good").await;

        publish(&config, "bad").await;
        let mut watch = reader(&config, "b").open().await.unwrap();
        let bad = next(&mut watch, "bad").await;
        assert!(!watch.confirm(&bad, Err("crashed".into())).await);

        peer.confirm(&on_trial, Ok(())).await;
        eventually("the report of the peer", async || {
            config.readers().await.unwrap().into_iter().find(|reader| reader.release > 0)
        })
        .await;
        assert!(watch.confirm(&bad, Err("crashed".into())).await);
        assert_eq!(accept(&mut watch, "good").await, Source::Fallback);
    }

    async fn cf_22_a_stopped_reader_restarts_with_its_cache(server) {
        let config = server.client().await.config("c");
        let dir = tempfile::tempdir().unwrap();
        let open = async || reader(&config, "b").cache_dir(dir.path()).open().await.unwrap();
        publish(&config, "good").await;
        let _on_trial = reader(&config, "a").open().await.unwrap();
        let mut second = open().await;
        accept(&mut second, "good").await;

        // This reader takes no turns, whereas the unfinished trial holds back the second one.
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

    async fn cf_4_a_fallback_on_trial_serves_the_next_reader_with_the_release_of_its_base(server) {
        let client = server.client().await;
        let base = client.config("base");
        let config = client.config("c");
        let open = async |id| config.typed().id(id).confirm_manually().extends("base").open().await.unwrap();
        publish(&base, "good").await;
        let mut old = open("a").await;
        accept(&mut old, "good").await;
        eventually("its report", async || base.readers().await.unwrap().pop().filter(|old| old.release > 0)).await;

        publish(&base, "bad").await;
        let mut first = open("b").await;
        assert!(reject(&mut first, "bad").await);
        old.withdraw().await;
        eventually("only the rejection", async || {
            let readers = config.readers().await.unwrap();
            matches!(&readers[..], [only] if only.reason == "crashed").then_some(())
        })
        .await;

        let mut second = open("c").await;
        assert!(reject(&mut second, "bad").await);
        assert_eq!(accept(&mut second, "good").await, Source::Fallback);
    }

    async fn cf_4_the_first_override_of_a_base_has_a_fallback(server) {
        let client = server.client().await;
        let base = client.config("base");
        let config = client.config("c");
        publish(&base, "good").await;
        let is_good = |_: Option<&Value>, new: &Value| if new["mode"] == "good" { Ok(()) } else { Err("bad") };
        let open = async |id| config.typed::<Value>().id(id).extends("base").validate(is_good).open().await.unwrap();
        let _old = open("a").await;
        eventually("its report", async || config.readers().await.unwrap().pop()).await;

        publish(&config, "bad").await;
        assert_eq!(next(&mut open("b").await, "good").await.source, Source::Fallback);
    }

    async fn cf_22_a_rollback_interrupts_a_trial(server) {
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

        // The first process dies during the trial, and the second one after its rejection.
        publish(&config, "bad").await;
        next(&mut open().await, "bad").await;
        assert!(reject(&mut open().await, "bad").await);
        assert_eq!(accept(&mut open().await, "good").await, Source::DiskCache);

        let mut newer_program = open().await;
        assert!(reject(&mut newer_program, "good").await);
        assert_eq!(accept(&mut newer_program, "bad").await, Source::Live);
    }

    async fn cf_4_a_new_reader_tries_once_the_release_that_another_one_runs(server) {
        let config = server.client().await.config("c");
        let careful = || config.typed::<Value>().validate(|_, new| if new["mode"] == "bad" { Err("no") } else { Ok(()) });
        publish(&config, "older").await;
        publish(&config, "good").await;
        let dir = tempfile::tempdir().unwrap();
        careful().cache_dir(dir.path()).once().open().await.unwrap();
        publish(&config, "bad").await;
        let _from_cache = careful().cache_dir(dir.path()).id("a").open().await.unwrap();
        eventually("its report", async || config.readers().await.unwrap().pop()).await;

        careful().once().open().await.unwrap_err();
        assert_eq!(next(&mut careful().open().await.unwrap(), "good").await.source, Source::Fallback);

        let mut broken = config.typed().id("b").confirm_manually().open().await.unwrap();
        assert!(reject(&mut broken, "bad").await);
        assert!(!reject(&mut broken, "good").await);
    }
}
