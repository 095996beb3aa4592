//! Tests of the models that readers report, against real servers.

#![cfg(feature = "config")]

use std::collections::BTreeSet;

use folkmoot_client::recipes::config::{Config, ConfigWatch, Publish, ReleaseAction};
use folkmoot_client::unstable::config::{ModelCheck, Setting};
use folkmoot_client::{ErrorKind, Get};
use serde_json::{Value, json};

use crate::support::eventually;

/// Opens a reader whose model takes `rps` up to a limit. The reader itself accepts anything.
async fn reader(config: &Config, id: &str, most: u32) -> ConfigWatch<Value> {
    let properties =
        json!({ "rps": { "type": "integer", "maximum": most }, "code": { "default": "hunter2" } });
    let schema = json!({ "properties": properties, "required": ["rps"] });
    config.typed().id(id).extends("base").json_schema(schema.to_string()).open().await.unwrap()
}

async fn is_refused(publish: Publish, check: ModelCheck) -> bool {
    match publish.model_check(check).review(false).await {
        Err(error) if error.kind() == ErrorKind::Rejected => true,
        result => result.map(|_| false).unwrap(),
    }
}

on_each! {
    async fn cf_29_a_model_is_stored_once_and_ends_with_its_last_reader(server) {
        let client = server.client().await;
        let config = client.config("c");
        client.config("base").set_schema(Some(r#"{"properties": {"code": {"writeOnly": true}}}"#)).await.unwrap();
        let models = async || client.get(Get::prefix("config/c/readers/.model.")).await.unwrap().kvs;
        let refuses = async || is_refused(config.publish().set("rps", "11"), ModelCheck::RefuseUnanimous).await;

        let first = reader(&config, "a", 10).await;
        let second = reader(&config, "b", 10).await;
        let [stored] = &models().await[..] else { panic!("the readers share one key") };
        assert!(!stored.value_text().contains("hunter2") && refuses().await);
        assert_eq!(config.readers().await.unwrap().len(), 2);

        drop(first);
        eventually("the takeover", async || models().await.pop().filter(|kv| kv.lease != stored.lease)).await;
        assert!(refuses().await);

        drop(second);
        eventually("the end of the model", async || models().await.is_empty().then_some(())).await;
        assert!(!refuses().await);
    }

    async fn cf_29_the_running_value_follows_profiles_and_extended_namespaces(server) {
        let client = server.client().await;
        let base = client.config("base");
let config = client.config("c");
        base.publish().set("pool", "5").commit().await.unwrap();
        config.publish().set("_.yaml", "rps: 1\n---\nspring.config.activate.on-profile: prod\nrps: 2").commit().await.unwrap();
        let open = |id: &str| {
            let schema = json!({ "properties": { "pool": {}, "rps": {} } }).to_string();
            let validate = |_: Option<&Value>, new: &Value| if new["pool"] == 99 { Err("too large") } else { Ok(()) };
            config.typed().id(id).profile(id).extends("base").json_schema(schema).validate(validate).open()
        };
        let _readers = (open("dev").await.unwrap(), open("prod").await.unwrap());

        let shows = async |expected: [&str; 3]| {
            let line = |setting: Setting| {
                let running = BTreeSet::from_iter(setting.running.into_iter().filter_map(|running| running.value));
                let profiles = setting.profiles.unwrap_or_default().concat();
                let published = setting.published.unwrap();
                let mark = if setting.is_rejected { "!" } else { "" };
                format!("{}/{profiles} {published}{mark} {}", setting.name, Vec::from_iter(running).join(","))
            };
            let lines = async || BTreeSet::from_iter(config.settings(false).await.unwrap().settings.into_iter().map(line));
            eventually(expected[0], async || expected.iter().eq(&lines().await).then_some(())).await;
        };
        base.publish().set("pool", "6").label("id", "dev").commit().await.unwrap();
        shows(["pool/ 5 5,6", "rps/dev 1 1", "rps/prod 2 2"]).await;
        let revision = base.abort("").await.unwrap().revision;
        base.wait(revision).finish().await.unwrap();
        base.publish().set("pool", "99").commit().await.unwrap();
        shows(["pool/ 99! 5", "rps/dev 1 1", "rps/prod 2 2"]).await;
    }

    async fn cf_29_only_the_readers_of_a_change_count_and_none_holds_up_a_rollback(server) {
        let client = server.client().await;
        let config = client.config("c");
        client.config("base").publish().set("rps", "1").commit().await.unwrap();
        config.publish().set("rps", "500").commit().await.unwrap();
        let revision = config.publish().set("rps", "5").commit().await.unwrap();
        let _readers = (reader(&config, "old", 10).await, reader(&config, "new", 100).await);
        config.wait(revision).finish().await.unwrap();

        let set = |rps: &str| config.publish().set("rps", rps);
        assert!(is_refused(set("500"), ModelCheck::RefuseUnanimous).await);
        assert!(!is_refused(set("500"), ModelCheck::Warn).await);
        assert!(!is_refused(set("50"), ModelCheck::RefuseUnanimous).await);
        assert!(is_refused(set("50"), ModelCheck::RefuseAny).await);
        assert!(is_refused(set("50").label("id", "old"), ModelCheck::RefuseUnanimous).await);
        assert!(!is_refused(config.publish().remove("rps"), ModelCheck::RefuseAny).await);
        let rollback = config.action(ReleaseAction::Rollback(Some(1)));
        assert!(!is_refused(rollback, ModelCheck::RefuseAny).await);

        let revision = set("50").label("id", "new").model_check(ModelCheck::RefuseAny).commit().await.unwrap();
        config.wait(revision).finish().await.unwrap();
        let settings = config.settings(false).await.unwrap().settings;
        let rps = settings.iter().find(|setting| setting.name == "rps").unwrap();
        let running = Vec::from_iter(rps.running.iter().map(|running| (running.value.as_deref(), running.readers)));
        assert_eq!((rps.published.as_deref(), &running[..]), (Some("5"), &[(Some("5"), 1), (Some("50"), 1)][..]));
    }
}
