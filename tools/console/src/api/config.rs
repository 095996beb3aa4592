//! Configurations with their releases and readers. All calls but `list` run in a worker.
//!
//! A request with options rejects unknown fields: a mistyped `percent` would publish to all readers. The browser adds
//! `readable` to every request.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use bytes::Bytes;
use folkmoot_client::recipes::config::{
    Config, ItemChange, Lookup, NameKind, Publish, Release, ReleaseAction, Secrets,
};
use folkmoot_client::unstable::config::{ModelCheck, ReaderCounts, Settings, Staged};
use folkmoot_client::{Client, ErrorKind};
use folkmoot_oncall::describe_rejection;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::short;
use super::states::{Filter, Names, States};
use super::values::Table;
use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::scan::{Content, Readable, Scan};
use crate::secret::{is_secret, schema_may_hold_secret};

const PREFIX: &str = "config/";
const NAMESPACES_MAX: usize = 2000;
/// The text that stands for a secret.
pub const MASK: &str = "***";

#[derive(Deserialize)]
pub struct List {
    #[serde(default)]
    readable: Readable,
}

/// Returns the names of the configurations that the caller may read, and whether the list was cut short.
pub async fn list(caller: &Caller, List { readable }: List) -> Result<Value> {
    let (names, is_partial) = names(&caller.store()?, &readable).await?;
    Ok(json!({ "names": names, "is_partial": is_partial }))
}

/// Returns the readable namespaces, and whether the list was cut at [`NAMESPACES_MAX`].
async fn names(store: &Client, readable: &Readable) -> Result<(Vec<String>, bool)> {
    let scan = Scan::new(store, readable.within(PREFIX.as_bytes()), Content::Keys);
    let (children, next) = scan.children(PREFIX.len(), NAMESPACES_MAX).await?;

    let mut names = Vec::new();
    for child in &children {
        let Ok(child) = str::from_utf8(&child.0[PREFIX.len()..]) else { continue };
        let Some(name) = child.strip_suffix('/') else { continue };
        match store.config(name).is_in_use().await {
            Ok(true) => names.push(name.to_owned()),
            Ok(false) => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok((names, next.is_some()))
}

/// Returns the namespaces, each with its newest release, its rollout, and the response of its readers.
pub async fn states(caller: &Caller, filter: Filter) -> Result<States> {
    let store = &caller.store()?;
    let (all, _) = names(store, &filter.readable).await?;
    let mut matching = Names::new(&filter);
    for name in all {
        matching.add(name);
    }
    matching.states(|name| summary(store.config(name))).await
}

async fn summary(config: Config) -> folkmoot_client::Result<Value> {
    let releases = config.newest_releases(1).await?;
    let release = releases.first().map(|release| {
        json!({
            "number": release.number, "time_ms": release.time_ms,
            "message": short(release.message.as_bytes()), "author": short(release.author.as_bytes()),
        })
    });
    let rollout = config.staged().await?.map(|staged| short(staged.readers.as_bytes()));

    let readers = ReaderCounts::of(&config.readers().await?);
    Ok(json!({
        "release": release, "rollout": rollout, "readers": readers.total,
        "lagging": readers.lagging, "rejecting": readers.rejected,
    }))
}

#[derive(Deserialize)]
pub struct Namespace {
    namespace: String,
    reveal: bool,
}

/// An item, as the editor shows it.
struct Item {
    value: Bytes,
    /// Whether the value comes from the rollout in progress.
    is_staged: bool,
}

/// Returns all that the page of a configuration shows. Secrets are masked unless `reveal` is set.
pub async fn get(caller: &Caller, Namespace { namespace, reveal }: Namespace) -> Result<Value> {
    let config = caller.store()?.config(namespace);
    let (items, revision) = config.items().await?;
    let mut releases = config.history().await?;
    let state = state(&items, &releases);
    for release in &mut releases {
        release.reason = describe_rejection(&release.reason);
    }

    let staged = config.staged().await?;
    let rollout =
        staged.as_ref().and_then(|staged| releases.iter().find(|release| release.number == staged.release));
    let removals = staged.iter().flat_map(|staged| &staged.items).filter(|(_, value)| value.is_none());
    let staged_removals = Vec::from_iter(removals.map(|(path, _)| path.clone()));
    let items = with_staged(items, staged);

    let secrets = if reveal { Secrets::default() } else { config.secrets().await? };
    let items = Value::from_iter(items.iter().map(|(path, Item { value, is_staged })| {
        let hidden = if reveal { None } else { hidden_text(&secrets, path, value) };
        json!({
            "path": path, "is_staged": is_staged, "is_hidden": hidden.is_some(),
            "is_encrypted": Secrets::is_encrypted(path, value), "is_binary": str::from_utf8(value).is_err(),
            "text": hidden.unwrap_or_else(|| String::from_utf8_lossy(value).into_owned()),
        })
    }));

    let schema = config.schema().await?;
    // In doubt, the page takes the precautions for encrypted secrets.
    let has_recipients = !config.recipients().await.is_ok_and(|recipients| recipients.is_empty());
    let mut readers = config.readers().await?;
    for reader in &mut readers {
        reader.reason = describe_rejection(&reader.reason);
    }
    let has_model = config.has_model().await?;
    let schema = schema
        .map(|text| if !reveal && schema_may_hold_secret(text.as_bytes()) { MASK.into() } else { text });

    Ok(json!({
        "items": items, "revision": revision, "schema": schema, "releases": releases, "rollout": rollout,
        "readers": readers, "state": state, "has_recipients": has_recipients, "staged_removals": staged_removals,
        "has_model": has_model,
    }))
}

/// Returns the items as the readers of the rollout have them. A further change joins the rollout, so its edit must
/// begin with the staged text.
fn with_staged(items: Vec<(String, Bytes)>, staged: Option<Staged>) -> BTreeMap<String, Item> {
    let items = items.into_iter().map(|(path, value)| (path, Item { value, is_staged: false }));
    let mut items = BTreeMap::from_iter(items);
    for (path, value) in staged.into_iter().flat_map(|staged| staged.items) {
        match value {
            Some(value) => items.insert(path, Item { value, is_staged: true }),
            None => items.remove(&path),
        };
    }
    items
}

/// Returns the text to show in place of an item; `None` if it has no secret.
pub fn hidden_text(secrets: &Secrets, path: &str, value: &[u8]) -> Option<String> {
    let hidden = secrets.hide_item(path, value);
    let visible = hidden.as_ref().map_or(value, |text| text.as_bytes());
    // An item may look like a secret, although no schema marks it.
    if is_secret(path.as_bytes(), visible) { Some(MASK.into()) } else { hidden }
}

/// Returns each single value of a configuration, and those that its rollout changes. Secrets are masked unless `reveal`
/// is set.
pub async fn values(caller: &Caller, Namespace { namespace, reveal }: Namespace) -> Result<Table> {
    let config = caller.store()?.config(namespace);
    let (items, _) = config.items().await?;
    let staged = config.staged().await?;
    let secrets = if reveal { None } else { Some(config.secrets().await?) };

    // The sort is stable, so the staged text of an item follows the current one.
    let mut texts =
        Vec::from_iter(items.into_iter().map(|(path, value)| (path, Item { value, is_staged: false })));
    let mut changed = BTreeSet::new();
    for (path, value) in staged.into_iter().flat_map(|staged| staged.items) {
        changed.insert(path.clone());
        texts.extend(value.map(|value| (path, Item { value, is_staged: true })));
    }
    texts.sort_by(|(one, _), (other, _)| one.cmp(other));

    let mut table = Table::default();
    for (path, Item { value, is_staged }) in texts {
        table.add(&path, &value, secrets.as_ref(), is_staged);
    }
    table.mark_removals(&changed);
    Ok(table)
}

/// Returns the settings that the readers' models declare, with their values. Secrets are masked unless `reveal` is set.
pub async fn settings(caller: &Caller, Namespace { namespace, reveal }: Namespace) -> Result<Settings> {
    let mut all = caller.store()?.config(namespace).settings(reveal).await?;
    for setting in all.settings.iter_mut().filter(|_| !reveal) {
        // The other tabs hide these too.
        let running = setting.running.iter_mut().map(|running| &mut running.value);
        for text in running.chain([&mut setting.published, &mut setting.default]).flatten() {
            let name: &str =
                if text.parse::<f64>().is_ok() || text.parse::<bool>().is_ok() { "" } else { &setting.name };
            if is_secret(name.as_bytes(), text.as_bytes()) {
                *text = MASK.into();
                setting.is_secret = true;
            }
        }
    }
    Ok(all)
}

/// Returns a text that changes with the configuration. A release from outside grows without a new number.
fn state(items: &impl Hash, releases: &[Release]) -> String {
    let mut hasher = DefaultHasher::new();
    (items, releases.first().map(|release| release.number)).hash(&mut hasher);
    hasher.finish().to_string()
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

/// Returns the items that differ between two releases. Secrets are masked unless `reveal` is set.
pub async fn diff(
    caller: &Caller,
    Diff { namespace, before, after, reveal, .. }: Diff,
) -> Result<Vec<ItemChange>> {
    let config = caller.store()?.config(namespace);
    let show_secrets = true;
    masked(&config, config.diff(before, Some(after), show_secrets).await?, reveal).await
}

/// Unless `reveal` is set, hides the secrets in changes, and the values that look like one although no schema marks them.
async fn masked(config: &Config, changes: Vec<ItemChange>, reveal: bool) -> Result<Vec<ItemChange>> {
    if reveal {
        return Ok(changes);
    }
    let secrets =
        config.secrets().await?.guessing(|pointer, text| is_secret(pointer.as_bytes(), text.as_bytes()));

    let hide = |ItemChange { path, before, after }: ItemChange| {
        let [old, new] = [&before, &after].map(|text| text.as_ref().map(String::as_bytes));
        let mut change = secrets.change(&path, old, new);
        // What remains is in a comment, or in a form that no single value shows.
        for text in [&mut change.before, &mut change.after].into_iter().flatten() {
            if is_secret(b"", text.as_bytes()) {
                *text = MASK.into();
            }
        }
        if change.before == change.after && change.after.as_deref() == Some(MASK) {
            change.after = Some(format!("{MASK} (changed)"));
        }
        change
    };
    Ok(changes.into_iter().map(hide).collect())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draft {
    #[serde(default, rename = "readable")]
    _readable: IgnoredAny,
    namespace: String,
    /// New texts by path; `None` removes an item.
    items: BTreeMap<String, Option<String>>,
    value: Option<ValueEdit>,
    /// A new schema; an empty text removes it.
    schema: Option<String>,
    /// Revision at which the edit began.
    based_on: i64,
    message: String,
    labels: BTreeMap<String, String>,
    percent: Option<u8>,
    /// Whether to publish in spite of the readers' models.
    #[serde(default)]
    force: bool,
}

/// A change of one value.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ValueEdit {
    /// The item in which the user has seen the value; `None` for a setting, which may have none yet.
    item: Option<String>,
    path: String,
    profile: Option<String>,
    /// `None` removes the value.
    text: Option<String>,
}

impl ValueEdit {
    /// Fails unless the path leads into that item, because the publication would then change something else.
    async fn add_to(self, publish: Publish, config: &Config) -> Result<Publish> {
        let Self { item, path, profile, text } = self;
        let lookup = Lookup { kind: Some(NameKind::Path), profile };

        if let Some(item) = item {
            let (items, _) = config.items().await?;
            let items = with_staged(items, config.staged().await?);
            let items = Vec::from_iter(items.into_iter().map(|(name, item)| (name, item.value)));
            if lookup.find(&items, &path)?.is_none_or(|found| found.item != item) {
                let text =
                    format!("path does not lead to this value, edit its item path={path:?} item={item:?}");
                return Err(Error::new(ErrorKind::NotFound, text));
            }
        }

        let publish = publish.lookup(lookup);
        Ok(match text {
            Some(text) => publish.set(path, text),
            None => publish.remove(path),
        })
    }
}

/// Turns a draft into a publication that is ready to run. It fails if the namespace has changed since the edit began.
///
/// A secret must be encrypted before it reaches a member, so the publication refuses one in the clear.
async fn publication(caller: &Caller, draft: Draft) -> Result<Publish> {
    let config = caller.store()?.config(draft.namespace).ciphertext_only();
    let check = if draft.force { ModelCheck::Off } else { ModelCheck::RefuseAny };
    let mut publish =
        config.publish().unchanged_since(draft.based_on).message(draft.message).model_check(check);
    for (path, text) in draft.items {
        publish = match text {
            Some(text) => publish.set_item(path, text),
            None => publish.remove_item(path),
        };
    }

    if let Some(edit) = draft.value {
        publish = edit.add_to(publish, &config).await?;
    }
    if let Some(schema) = &draft.schema {
        let schema = if schema.trim().is_empty() { None } else { Some(schema.as_str()) };
        publish = publish.schema(schema);
    }
    if let Some(percent) = draft.percent {
        publish = publish.percent(percent);
    }
    for (name, value) in draft.labels {
        publish = publish.label(name, value);
    }
    Ok(publish)
}

fn superseded() -> Error {
    Error::new(ErrorKind::Conflict, "the configuration has changed meanwhile, cancel and review it")
}

/// Makes all checks of a publication, and writes nothing.
pub async fn preview(caller: &Caller, draft: Draft) -> Result<()> {
    let show_secrets = false;
    publication(caller, draft).await?.preview(show_secrets).await?;
    Ok(())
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
    /// A rollback that takes the last change back.
    Undo,
    Retry,
}

impl Action {
    /// Returns the publication of this action; `None` for a retry, which makes no release.
    fn publication(&self, config: &Config) -> Option<Publish> {
        let action = match self {
            Self::Promote => ReleaseAction::Promote,
            Self::Abort => ReleaseAction::Abort,
            Self::Rollback(to) => ReleaseAction::Rollback(Some(*to)),
            Self::Undo => ReleaseAction::Rollback(None),
            Self::Retry => return None,
        };
        Some(config.action(action))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Review {
    #[serde(default, rename = "readable")]
    _readable: IgnoredAny,
    namespace: String,
    action: Action,
    reveal: bool,
}

/// Makes all checks of [`conclude`], and returns what it would change. Secrets are masked unless `reveal` is set.
pub async fn review(
    caller: &Caller,
    Review { namespace, action, reveal, .. }: Review,
) -> Result<Vec<ItemChange>> {
    let config = caller.store()?.config(namespace).ciphertext_only();
    let Some(publish) = action.publication(&config) else { return Ok(Vec::new()) };
    let show_secrets = true;
    let preview = publish.review(show_secrets).await?;

    let mut changes = masked(&config, preview.items, reveal).await?;
    if let Some(mut schema) = preview.schema {
        for text in [&mut schema.before, &mut schema.after].into_iter().flatten() {
            if !reveal && schema_may_hold_secret(text.as_bytes()) {
                *text = MASK.into();
            }
        }
        changes.push(schema);
    }
    Ok(changes)
}

/// Promotes or aborts the rollout, rolls back or retries, unless the configuration has changed since the user saw it.
/// A retry makes no release.
pub async fn conclude(
    caller: &Caller,
    Conclude { namespace, seen, message, action, .. }: Conclude,
) -> Result<Option<Release>> {
    let config = caller.store()?.config(namespace).ciphertext_only();
    let revision = check_seen(&config, &seen).await?;

    let Some(publish) = action.publication(&config) else {
        config.retry().await?;
        return Ok(None);
    };
    Ok(publish.message(message).unchanged_since(revision).release().await?)
}

/// Fails with a conflict unless `seen` is the current [`state`] of the configuration. Returns a revision with that state.
async fn check_seen(config: &Config, seen: &str) -> Result<i64> {
    let (items, revision) = config.items().await?;
    let releases = config.newest_releases(1).await?;
    if state(&items, &releases) == seen { Ok(revision) } else { Err(superseded()) }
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
    let force = false;
    Ok(config.delete(force).await?)
}
