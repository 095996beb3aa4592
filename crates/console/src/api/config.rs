//! Configurations with their releases and readers. All calls but `list` run in a worker.
//!
//! A request with options rejects unknown fields: a mistyped `percent` would publish to all readers. The browser adds
//! `readable` to every request.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use folkmoot_client::ErrorKind;
use folkmoot_client::recipes::config::{Config, ItemChange, Publish, Release, ReleaseKind, Secrets};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::scan::{Readable, Scan};
use crate::secret::is_secret;

const PREFIX: &str = "config/";
const NAMESPACES_MAX: usize = 2000;

#[derive(Deserialize)]
pub struct List {
    #[serde(default)]
    readable: Readable,
}

pub async fn list(caller: &Caller, List { readable }: List) -> Result<Value> {
    let store = caller.store()?;
    let mut names = Vec::new();
    let scan = Scan::new(&store, readable.within(PREFIX.as_bytes()), false);
    let (children, next) = scan.children(PREFIX.len(), NAMESPACES_MAX).await?;
    for child in &children {
        let name = str::from_utf8(&child.0[PREFIX.len()..]).ok().and_then(|name| name.strip_suffix('/'));
        if let Some(name) = name {
            match store.config(name).exists().await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                exists => names.extend(exists?.then_some(name)),
            }
        }
    }
    Ok(json!({ "names": names, "is_partial": next.is_some() }))
}

#[derive(Deserialize)]
pub struct Namespace {
    namespace: String,
    reveal: bool,
}

pub async fn get(caller: &Caller, Namespace { namespace, reveal }: Namespace) -> Result<Value> {
    let config = caller.store()?.config(namespace);
    let (items, revision) = config.items().await?;
    let releases = config.history().await?;
    let state = state(&items, &releases);
    let mut items = BTreeMap::from_iter(items.into_iter().map(|(path, value)| (path, (value, false))));
    let last =
        releases.iter().find(|release| !matches!(release.kind, ReleaseKind::Schema | ReleaseKind::Outside));
    let rollout = last.filter(|release| release.kind == ReleaseKind::Rollout);
    // A further change joins the rollout, so its edit must begin with the staged text.
    if let Some(rollout) = rollout {
        for ItemChange { path, after, .. } in config.diff(None, Some(rollout.number), true).await? {
            match after {
                Some(text) => items.insert(path, (text.into(), true)),
                None => items.remove(&path),
            };
        }
    }
    let secrets = if reveal { Secrets::default() } else { config.secrets().await? };
    let items = Value::from_iter(items.iter().map(|(path, (value, is_staged))| {
        let hidden = secrets.hide_item(path, value);
        let hidden =
            guess(path, hidden.as_ref().map_or(value, |text| text.as_bytes())).filter(|_| !reveal).or(hidden);
        json!({
            "path": path, "is_staged": is_staged, "is_hidden": hidden.is_some(),
            "text": hidden.unwrap_or_else(|| String::from_utf8_lossy(value).into_owned()),
        })
    }));
    let schema = config.schema().await?;
    let readers = config.readers().await?;
    let schema = schema.map(|text| if !reveal && may_hold_secret(&text) { "***".into() } else { text });
    Ok(json!({
        "items": items, "revision": revision, "schema": schema, "releases": releases, "rollout": rollout,
        "readers": readers, "state": state,
    }))
}

/// Returns a text that changes with the configuration. A release from outside grows without a new number.
fn state(items: &impl Hash, releases: &[Release]) -> String {
    let mut hasher = DefaultHasher::new();
    (items, releases.first().map(|release| release.number)).hash(&mut hasher);
    hasher.finish().to_string()
}

/// Returns whether a schema has both a secret and literal values.
fn may_hold_secret(schema: &str) -> bool {
    let has_any = |words: [&str; 3]| words.iter().any(|word| schema.contains(word));
    has_any(["writeOnly", "password", "secret"]) && has_any(["\"default\"", "\"examples\"", "\"const\""])
}

/// Hides an item that looks like a secret, although no schema marks it.
fn guess(path: &str, value: &[u8]) -> Option<String> {
    is_secret(path.as_bytes(), value).then(|| "***".into())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Diff {
    #[serde(default, rename = "readable")]
    _readable: IgnoredAny,
    namespace: String,
    before: Option<i64>,
    after: i64,
    reveal: bool,
}

pub async fn diff(
    caller: &Caller,
    Diff { namespace, before, after, reveal, .. }: Diff,
) -> Result<Vec<ItemChange>> {
    let mut changes = caller.store()?.config(namespace).diff(before, Some(after), reveal).await?;
    for ItemChange { path, before, after } in changes.iter_mut().filter(|_| !reveal) {
        for text in before.iter_mut().chain(after) {
            *text = guess(path, text.as_bytes()).unwrap_or_else(|| std::mem::take(text));
        }
    }
    Ok(changes)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draft {
    #[serde(default, rename = "readable")]
    _readable: IgnoredAny,
    namespace: String,
    /// New texts by path; `None` removes an item.
    items: BTreeMap<String, Option<String>>,
    /// A new schema; an empty text removes it.
    schema: Option<String>,
    /// Revision at which the edit began.
    based_on: i64,
    message: String,
    labels: BTreeMap<String, String>,
    percent: Option<u8>,
}

async fn publication(caller: &Caller, draft: Draft) -> Result<Publish> {
    let config = caller.store()?.config(draft.namespace);
    let mut publish = config.publish().based_on(draft.based_on).message(draft.message);
    for (path, text) in draft.items {
        publish = match text {
            Some(text) => publish.set(path, text),
            None => publish.remove(path),
        };
    }
    // `based_on` covers neither the schema nor the end of a rollout.
    if config
        .history()
        .await?
        .iter()
        .any(|release| release.kind != ReleaseKind::Outside && release.revision > draft.based_on)
    {
        return Err(superseded());
    }
    if let Some(schema) = &draft.schema {
        publish = publish.schema(Some(&**schema).filter(|schema| !schema.trim().is_empty()));
    }
    let publish = draft.percent.into_iter().fold(publish, Publish::percent);
    Ok(draft.labels.into_iter().fold(publish, |publish, (name, value)| publish.label(name, value)))
}

fn superseded() -> Error {
    Error::new(ErrorKind::Conflict, "the configuration has changed meanwhile, cancel and review it")
}

/// Makes all checks of a publication, and writes nothing.
pub async fn preview(caller: &Caller, draft: Draft) -> Result<()> {
    Ok(publication(caller, draft).await?.preview(false).await.map(drop)?)
}

pub async fn publish(caller: &Caller, draft: Draft) -> Result<Option<Release>> {
    Ok(publication(caller, draft).await?.release().await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Conclude {
    #[serde(default, rename = "readable")]
    _readable: IgnoredAny,
    namespace: String,
    /// The state that the user has seen.
    seen: String,
    message: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Promote,
    Abort,
    Rollback(i64),
}

pub async fn conclude(
    caller: &Caller,
    Conclude { namespace, seen, message, action, .. }: Conclude,
) -> Result<Release> {
    let config = caller.store()?.config(namespace);
    check_seen(&config, &seen).await?;
    Ok(match action {
        Action::Promote => config.promote(&message).await,
        Action::Abort => config.abort(&message).await,
        Action::Rollback(to) => config.rollback(Some(to), &message).await,
    }?)
}

async fn check_seen(config: &Config, seen: &str) -> Result<()> {
    let now = state(&config.items().await?.0, &config.newest_releases(1).await?);
    if now == seen { Ok(()) } else { Err(superseded()) }
}

#[derive(Deserialize)]
pub struct Deletion {
    namespace: String,
    /// The state that the user has seen.
    seen: String,
}

/// Deletes a namespace that has no readers.
pub async fn delete(caller: &Caller, Deletion { namespace, seen }: Deletion) -> Result<()> {
    let config = caller.store()?.config(namespace);
    check_seen(&config, &seen).await?;
    Ok(config.delete(false).await?)
}
