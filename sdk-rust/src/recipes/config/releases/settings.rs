//! Lists the settings of a namespace: what the models declare, what is published, and what the readers run (CF-29).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use folkmoot_formats::slots::written_text;
use folkmoot_formats::{edit, pointers};
use serde::Serialize;
use serde_json::{Value, json};

use super::history::Snapshot;
use super::running::{self, Group, Layer, layers_of, tree_for};
use crate::error::Result;
use crate::recipes::config::models::model::{Model, may_be_secret};
use crate::recipes::config::models::outline::{self, Declared, SETTINGS_MAX, SettingKind, name_of};
use crate::recipes::config::namespace::Config;
use crate::recipes::config::paths::Lookup;
use crate::recipes::config::secrets::cipher::is_ciphertext;
use crate::recipes::config::secrets::masking::{MASK, Secrets};

/// A value that readers run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RunningValue {
    /// Their default if none is set; `None` if that is unknown too.
    pub value: Option<String>,
    /// Number of the instances.
    pub readers: usize,
    /// Whether another value is published for them.
    pub is_outdated: bool,
}

/// One setting. A secret is `***`, and a list or a map is JSON.
#[derive(Clone, Debug, Default, Serialize)]
#[allow(missing_docs)]
pub struct Setting {
    /// Its dotted path.
    pub name: String,
    /// The profiles of the readers that this is about, if the setting is listed once for each.
    pub profiles: Option<Vec<String>>,
    /// Whether a document for certain profiles has it, so that its path alone may not address it.
    pub is_in_profile: bool,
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
#[derive(Clone, Debug, Default, Serialize)]
#[allow(missing_docs)]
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

/// What is published for the readers with certain profiles.
struct Published<'a> {
    profiles: &'a [String],
    all: View,
    /// Without the namespaces that they extend.
    own: Value,
}

/// All that the settings are described from.
struct Listing<'a> {
    snapshot: &'a Snapshot,
    /// At least one.
    published: Vec<Published<'a>>,
    /// Each with what it runs.
    groups: Vec<(Group<'a>, View)>,
    /// The documents that apply only to certain profiles.
    conditional: Vec<Value>,
    /// Has a value for each setting, so it shows which ones are secret before they are set.
    probe: View,
}

impl Config {
    /// Returns each setting that a model declares, followed by the other published values.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn settings(&self, show_secrets: bool) -> Result<Settings> {
        let snapshot = self.snapshot().await?;
        let fleet = self.fleet().await?;
        let of_schema = schema_as_model(&snapshot);
        let own = Layer::new(self.clone(), snapshot, fleet.readers.iter().map(|(reader, _)| reader));

        // The model of most readers decides the order, and describes the settings that several have.
        let mut live = Vec::from_iter(&fleet.models);
        let count = |digest: &String| fleet.readers.iter().filter(|(_, own)| own == digest).count();
        live.sort_by_cached_key(|(digest, _)| std::cmp::Reverse(count(digest)));
        let models = Vec::from_iter(live.iter().map(|(_, live)| &*live.model).chain(&of_schema));

        let mut bases = BTreeMap::new();
        let readable = live.iter().filter(|(_, live)| live.bases.is_some());
        for name in BTreeSet::from_iter(readable.flat_map(|(_, live)| &live.model.bases)) {
            bases.extend(Layer::read(self.client.config(name)).await.map(|layer| (name.as_str(), layer)));
        }

        let mut secrets = vec![own.snapshot.secrets(None).guessing(may_be_secret)];
        secrets.extend(bases.values().map(|layer| layer.snapshot.secrets(None)));
        secrets.extend(models.iter().map(|model| model.secrets()));
        let mut all = declared_by(&models);
        let probe = View::new(probe_of(&all), &secrets);
        let secrets = if show_secrets { &[][..] } else { &secrets };

        let mut published: Vec<Published<'_>> = Vec::new();
        for model in live.iter().map(|(_, live)| Some(&*live.model)).chain(live.is_empty().then_some(None)) {
            let profiles = model.map(|model| &model.profiles[..]).unwrap_or_default();
            if published.iter().all(|other| other.profiles != profiles) {
                let layers = layers_of(model, &own, &bases);
                let items = Vec::from_iter(layers.iter().map(|layer| layer.snapshot.items.clone()));
                let all = View::new(tree_for(model, &items)?, secrets);
                published.push(Published { profiles, all, own: tree_for(model, &items[items.len() - 1..])? });
            }
        }
        for Published { all: view, own, .. } in &published {
            let others = undeclared(&view.shown, own, &all);
            all.extend(others.into_iter().map(|declared| (declared, None)));
        }

        let (groups, has_all_readers) = running::groups(&fleet, &own, &bases).await;
        let with_view = |group| {
            let group: Group<'_> = group;
            let view = View::new(group.runs.clone(), secrets);
            (group, view)
        };
        let groups = groups.into_iter().map(with_view).collect();
        let snapshot = &own.snapshot;
        let listing =
            Listing { snapshot, published, groups, conditional: conditional_documents(snapshot), probe };

        let is_partial = !has_all_readers || all.len() >= SETTINGS_MAX;
        let rows = all.iter().take(SETTINGS_MAX).flat_map(|(declared, model)| listing.rows(declared, *model));
        Ok(Settings { settings: rows.collect(), has_model: !live.is_empty(), is_partial })
    }
}

impl Listing<'_> {
    /// Returns one row, or one for each set of profiles if those get different values.
    fn rows(&self, declared: &Declared, model: Option<&Model>) -> Vec<Setting> {
        let value = |index: usize| self.published[index].all.whole.pointer(&declared.pointer);
        let is_split = (1..self.published.len()).any(|index| value(index) != value(0));
        let count = if is_split { self.published.len() } else { 1 };
        self.published[..count]
            .iter()
            .map(|published| self.row(declared, model, published, is_split))
            .collect()
    }

    fn row(
        &self,
        declared: &Declared,
        model: Option<&Model>,
        published: &Published<'_>,
        is_split: bool,
    ) -> Setting {
        let Declared { pointer, kind, type_name, choices, description, is_required, .. } = declared.clone();
        let is_in_profile = self.conditional.iter().any(|document| document.pointer(&pointer).is_some());
        let is_concerned = |(group, _): &&(Group<'_>, View)| match group.model {
            Some(model) => !is_split || model.profiles == published.profiles,
            // Only a model names the profiles of its reader.
            None => !is_in_profile,
        };

        let mut is_rejected = false;
        let mut ids = BTreeMap::<_, BTreeSet<&str>>::new();
        for (group, runs) in self.groups.iter().filter(is_concerned) {
            let is_outdated = group.runs.pointer(&pointer) != group.due.pointer(&pointer);
            is_rejected |= is_outdated && group.has_rejected;
            if group.known.as_ref().is_some_and(|known| known.pointer(&pointer).is_none()) {
                continue;
            }

            let set = [&pointer].into_iter().chain(&declared.aliases).find_map(|place| runs.text(place));
            let value = set.or_else(|| self.default(group.model, &pointer, &group.runs));
            if value.is_some() || is_outdated {
                ids.entry((value, is_outdated)).or_default().extend(&group.ids);
            }
        }
        let counted = |((value, is_outdated), ids): (_, BTreeSet<_>)| RunningValue {
            value,
            readers: ids.len(),
            is_outdated,
        };
        let mut running = Vec::from_iter(ids.into_iter().map(counted));
        running.sort_by_key(|value| std::cmp::Reverse(value.readers));

        let default = self.default(model, &pointer, &published.all.whole);
        let is_own = published.own.pointer(&pointer).is_some();
        let item = format!("{}.json", &pointer[1..]);
        let has_item = !pointer.contains('~') && (!is_own || self.snapshot.items.contains_key(&item));
        Setting {
            name: name_of(&pointer),
            profiles: is_split.then(|| published.profiles.to_vec()),
            is_in_profile,
            kind,
            type_name,
            choices,
            description,
            is_required: is_required && default.is_none(),
            default,
            is_secret: self.probe.hides(&pointer) || published.all.hides(&pointer),
            published: published.all.text(&pointer),
            is_inherited: !is_own && published.all.whole.pointer(&pointer).is_some(),
            is_rejected,
            running,
            item: (kind == SettingKind::Document && has_item).then_some(item),
        }
    }

    /// Returns the text of the default that a model has beside the other values of `tree`.
    fn default(&self, model: Option<&Model>, pointer: &str, tree: &Value) -> Option<String> {
        let default = model?.default_at(pointer, tree)?;
        // A schema may have marked it since the reader has started.
        Some(if self.probe.hides(pointer) && *default != json!([]) {
            MASK.into()
        } else {
            written_text(default)
        })
    }
}

fn conditional_documents(snapshot: &Snapshot) -> Vec<Value> {
    let mut all = Vec::new();
    for (path, bytes) in &snapshot.items {
        let profiles = Lookup::profiles(path, bytes);
        if profiles.iter().any(|profile| !profile.is_empty()) {
            let documents = Secrets::default().documents(path, bytes).into_iter().flatten();
            all.extend(
                documents.zip(profiles).filter(|(_, profile)| !profile.is_empty()).map(|(tree, _)| tree),
            );
        }
    }
    all
}

fn schema_as_model(snapshot: &Snapshot) -> Option<Model> {
    let text = str::from_utf8(snapshot.schema.as_ref()?).ok()?;
    Model::new(text, &Secrets::default(), Vec::new(), Vec::new()).ok()
}

/// A setting, with the model that declares it.
type Entry<'a> = (Declared, Option<&'a Model>);

/// Returns the settings of all models. The first model that has a setting describes it.
fn declared_by<'a>(models: &[&'a Model]) -> Vec<Entry<'a>> {
    let mut seen = HashSet::new();
    let mut all = Vec::new();
    for model in models {
        let settings = outline::settings(&model.schema).unwrap_or_default().into_iter();
        all.extend(
            settings
                .filter(|setting| seen.insert(setting.pointer.clone()))
                .map(|setting| (setting, Some(*model))),
        );
    }
    all
}

/// Returns a tree with a value for each setting.
fn probe_of(declared: &[Entry<'_>]) -> Value {
    let mut tree = json!({});
    for (setting, model) in declared {
        let default = || model.and_then(|model| model.default_at(&setting.pointer, &Value::Null));
        let value = match setting.kind {
            SettingKind::Text => "x".into(),
            SettingKind::Integer | SettingKind::Number => 1.into(),
            SettingKind::Boolean | SettingKind::Choice => true.into(),
            SettingKind::Document => {
                default().filter(|list| **list != json!([])).cloned().unwrap_or_else(|| json!(["x"]))
            }
        };
        setting.insert_into(&mut tree, value);
    }
    tree
}

/// Returns the single values and the lists of `own` that no setting covers. `shown` lacks the names within secrets.
fn undeclared(shown: &Value, own: &Value, declared: &[Entry<'_>]) -> Vec<Declared> {
    let covered: HashSet<_> = declared.iter().map(|(setting, _)| &setting.pointer).collect();
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), shown)];
    while let Some((pointer, value)) = pending.pop() {
        if covered.contains(&pointer)
            || pointer.starts_with("/spring.config.")
            || own.pointer(&pointer).is_none()
        {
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
