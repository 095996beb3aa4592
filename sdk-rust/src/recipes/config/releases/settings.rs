//! Lists the settings of a namespace: what the models declare, what is published, and what the readers run (CF-29).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};

use super::history::Snapshot;
use super::live_models::{Fleet, LiveModel};
use super::readers::ReaderState;
use crate::error::Result;
use crate::recipes::config::formats::item::Reading;
use crate::recipes::config::formats::slots::written_text;
use crate::recipes::config::formats::tree::Items;
use crate::recipes::config::formats::{edit, pointers};
use crate::recipes::config::models::model::{Model, may_be_secret, trees};
use crate::recipes::config::models::outline::{self, Declared, SETTINGS_MAX, SettingKind, name_of};
use crate::recipes::config::namespace::Config;
use crate::recipes::config::secrets::cipher::is_ciphertext;
use crate::recipes::config::secrets::masking::{MASK, Secrets};

/// Readers with further combinations of a release and a model are left out.
const GROUPS_MAX: usize = 16;

/// A value that readers run.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RunningValue {
    /// `None` if they use their default.
    pub value: Option<String>,
    /// Number of the instances.
    pub readers: usize,
    /// Whether another value is published for them.
    pub is_outdated: bool,
}

/// One setting. A secret is `***`, and a list or a map is JSON.
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize)]
pub struct Setting {
    /// Its dotted path.
    pub name: String,
    pub kind: SettingKind,
    /// Describes its values; empty if no model declares it.
    #[serde(rename = "type")]
    pub type_name: String,
    pub choices: Vec<String>,
    pub description: String,
    pub default: Option<String>,
    pub is_required: bool,
    pub is_secret: bool,
    /// The value for all readers outside of a rollout; `None` if none is set.
    pub published: Option<String>,
    /// Whether that value comes from a namespace that the readers extend.
    pub is_inherited: bool,
    /// Whether readers have rejected the release that changes it.
    pub is_rejected: bool,
    pub running: Vec<RunningValue>,
    /// For a list or a map, the JSON item that can hold it, unless it's stored elsewhere.
    pub item: Option<String>,
}

/// The result of [`Config::settings`].
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize)]
pub struct Settings {
    pub settings: Vec<Setting>,
    /// Whether a reader reports a model. If not, the types come from the namespace's schema.
    pub has_model: bool,
    /// Whether settings or readers are left out.
    pub is_partial: bool,
}

/// A tree, and the same with its secrets hidden.
struct View {
    whole: Value,
    shown: Value,
}

impl View {
    fn new(whole: Value, secrets: &[Secrets]) -> Self {
        let mut shown = whole.clone();
        for secrets in secrets {
            secrets.hide_tree(&mut shown);
        }
        Self { whole, shown }
    }

    fn text(&self, pointer: &str) -> Option<String> {
        self.whole.pointer(pointer)?;
        let text = self.shown.pointer(pointer).map_or_else(|| MASK.to_owned(), written_text);
        Some(if is_ciphertext(&text) { MASK.to_owned() } else { text })
    }

    fn hides(&self, pointer: &str) -> bool {
        self.whole.pointer(pointer) != self.shown.pointer(pointer)
    }
}

/// Readers that run the same values.
struct Group {
    ids: BTreeSet<String>,
    runs: View,
    /// The tree that is published for them.
    due: Value,
    has_rejected: bool,
}

/// Returns the values as a reader with this model gets them, each with its written text.
fn tree_for(live: Option<&LiveModel>, items: &Items) -> Result<Value> {
    let profiles = live.map(|live| &live.model.profiles[..]).unwrap_or_default();
    let bases = live.and_then(|live| live.bases.as_deref()).unwrap_or_default();
    Ok(trees(Reading::Written, profiles, bases, items)?.0)
}

impl Config {
    /// Returns each setting that a model declares, followed by the other published values.
    #[doc(hidden)]
    pub async fn settings(&self, show_secrets: bool) -> Result<Settings> {
        let snapshot = self.snapshot().await?;
        let fleet = self.fleet().await?;

        // The model of most readers decides the order, and the profiles of the published values.
        let mut models = Vec::from_iter(&fleet.models);
        let count = |digest: &String| fleet.readers.iter().filter(|(_, own)| own == digest).count();
        models.sort_by_cached_key(|(digest, _)| std::cmp::Reverse(count(digest)));
        let of_schema = schema_as_model(&snapshot);
        let models = Vec::from_iter(models.into_iter().map(|(_, live)| live).chain(&of_schema));

        let secrets = self.secrets_of(&snapshot, &models).await;
        let declared = declared_by(&models);
        let probe = View::new(probe_of(&declared), &secrets);
        let secrets = if show_secrets { &[][..] } else { &secrets };
        let published = View::new(tree_for(models.first().copied(), &snapshot.items)?, secrets);
        let profiles = models.first().map(|live| &live.model.profiles[..]).unwrap_or_default();
        let (own, _) = trees(Reading::Written, profiles, &[], &snapshot.items)?;
        let (groups, has_all_readers) = self.groups(&snapshot, &fleet, secrets).await;

        let mut all = declared;
        let others = undeclared(&published.shown, &own, &all);
        all.extend(others);
        let is_partial = !has_all_readers || all.len() >= SETTINGS_MAX;
        all.truncate(SETTINGS_MAX);

        let setting = |declared: Declared| {
            let Declared { pointer, kind, type_name, choices, description, default, is_required } = declared;
            let is_secret = probe.hides(&pointer) || published.hides(&pointer);
            let is_own = own.pointer(&pointer).is_some();
            let item = format!("{}.json", &pointer[1..]);
            let has_item = !pointer.contains('~') && (!is_own || snapshot.items.contains_key(&item));
            let is_outdated =
                |group: &&Group| group.runs.whole.pointer(&pointer) != group.due.pointer(&pointer);
            Setting {
                name: name_of(&pointer),
                kind,
                type_name,
                choices,
                description,
                default: default
                    .map(|value| if probe.hides(&pointer) { MASK.into() } else { written_text(&value) }),
                is_required,
                is_secret,
                published: published.text(&pointer),
                is_inherited: !is_own && published.whole.pointer(&pointer).is_some(),
                is_rejected: groups.iter().filter(is_outdated).any(|group| group.has_rejected),
                running: running(&groups, &pointer),
                item: (kind == SettingKind::Document && has_item).then_some(item),
            }
        };
        Ok(Settings {
            settings: all.into_iter().map(setting).collect(),
            has_model: !fleet.models.is_empty(),
            is_partial,
        })
    }

    /// Returns all that marks a secret: the namespace, the models, and the namespaces that those extend.
    async fn secrets_of(&self, snapshot: &Snapshot, models: &[&LiveModel]) -> Vec<Secrets> {
        let mut all = vec![snapshot.secrets(None).guessing(may_be_secret)];
        all.extend(models.iter().map(|live| live.model.secrets()));

        let readable = models.iter().filter(|live| live.bases.is_some());
        for name in BTreeSet::from_iter(readable.flat_map(|live| &live.model.bases)) {
            all.push(self.client.config(name).secrets().await.unwrap_or_else(|_| Secrets::all()));
        }
        all
    }

    /// Returns the readers by the values that they run, and whether that covers all of them.
    async fn groups(&self, snapshot: &Snapshot, fleet: &Fleet, secrets: &[Secrets]) -> (Vec<Group>, bool) {
        let mut ids = BTreeMap::<_, BTreeSet<String>>::new();
        for (reader, digest) in &fleet.readers {
            let rollout = snapshot.head.rollout.as_ref();
            let is_selected =
                rollout.is_some_and(|rollout| rollout.selects(&self.namespace, &reader.id, &reader.labels));
            let earlier = (reader.state != ReaderState::Current).then_some(reader.release);
            let key = (earlier, reader.state == ReaderState::Rejected, is_selected, digest);
            ids.entry(key).or_default().insert(reader.id.clone());
        }

        let count = ids.len();
        let mut groups = Vec::new();
        for ((earlier, has_rejected, is_selected, digest), ids) in ids.into_iter().take(GROUPS_MAX) {
            let group = async {
                let live = fleet.models.get(digest);
                let items = if is_selected { snapshot.items_with_staged() } else { snapshot.items.clone() };
                let due = tree_for(live, &items)?;
                let runs = match earlier {
                    Some(release) => {
                        tree_for(live, &self.values(snapshot, snapshot.manifest(release)?).await?)?
                    }
                    None => due.clone(),
                };
                Result::<_>::Ok(Group { ids, runs: View::new(runs, secrets), due, has_rejected })
            };
            // Their release may have expired.
            groups.extend(group.await.ok());
        }
        let is_complete = groups.len() == count && !fleet.is_partial;
        (groups, is_complete)
    }
}

fn schema_as_model(snapshot: &Snapshot) -> Option<LiveModel> {
    let text = str::from_utf8(snapshot.schema.as_ref()?).ok()?;
    let model = Model::new(text, &Secrets::default(), Vec::new(), Vec::new()).ok()?;
    Some(LiveModel { model: Arc::new(model), bases: None })
}

/// Returns the settings of all models with their defaults. The first model that has a setting describes it.
fn declared_by(models: &[&LiveModel]) -> Vec<Declared> {
    let mut seen = HashSet::new();
    let mut all = Vec::new();
    for LiveModel { model, .. } in models {
        for setting in outline::settings(&model.schema).unwrap_or_default() {
            if seen.insert(setting.pointer.clone()) {
                let default = model.defaults.pointer(&setting.pointer).cloned();
                all.push(Declared {
                    is_required: setting.is_required && default.is_none(),
                    default,
                    ..setting
                });
            }
        }
    }
    all
}

/// Returns a tree with a value for each setting. Masking it shows which ones are secret before they are set.
fn probe_of(declared: &[Declared]) -> Value {
    let mut tree = json!({});
    for setting in declared {
        let value = match setting.kind {
            SettingKind::Text => "x".into(),
            SettingKind::Integer | SettingKind::Number => 1.into(),
            SettingKind::Boolean | SettingKind::Choice => true.into(),
            SettingKind::Document => setting.default.clone().unwrap_or_else(|| json!(["x"])),
        };
        setting.insert_into(&mut tree, value);
    }
    tree
}

/// Returns the single values and the lists of `own` that no setting covers. `shown` lacks the names within secrets.
fn undeclared(shown: &Value, own: &Value, declared: &[Declared]) -> Vec<Declared> {
    let covered: HashSet<_> = declared.iter().map(|setting| &setting.pointer).collect();
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), shown)];
    while let Some((pointer, value)) = pending.pop() {
        if covered.contains(&pointer) || own.pointer(&pointer).is_none() {
            continue;
        }
        match value {
            Value::Object(map) => {
                pending.extend(map.iter().rev().map(|(key, inner)| (pointers::join(&pointer, key), inner)))
            }
            _ if pointer.is_empty() => {}
            _ => {
                let kind = if edit::is_single(value) { SettingKind::Text } else { SettingKind::Document };
                found.push(Declared { pointer, kind, ..Declared::default() });
            }
        }
    }
    found
}

/// Returns the values at `pointer` that readers run, the most common first.
fn running(groups: &[Group], pointer: &str) -> Vec<RunningValue> {
    let mut ids = BTreeMap::<_, BTreeSet<&String>>::new();
    for Group { ids: readers, runs, due, .. } in groups {
        let is_outdated = runs.whole.pointer(pointer) != due.pointer(pointer);
        ids.entry((runs.text(pointer), is_outdated)).or_default().extend(readers);
    }

    let value = |((value, is_outdated), ids): (_, BTreeSet<_>)| RunningValue {
        value,
        readers: ids.len(),
        is_outdated,
    };
    let mut values = Vec::from_iter(ids.into_iter().map(value));
    values.sort_by_key(|value| std::cmp::Reverse(value.readers));
    values
}
