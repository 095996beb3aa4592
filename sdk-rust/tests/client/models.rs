//! Tests of the models that readers report, against real servers.

#![cfg(feature = "config")]

use folkmoot_client::recipes::config::{Config, ConfigWatch, ModelCheck, Publish, ReleaseAction};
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
