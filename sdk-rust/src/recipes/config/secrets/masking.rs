//! Hides the values that a schema marks as secret (CF-16). In doubt, a value is hidden.

use std::collections::BTreeSet;

use bytes::Bytes;
use folkmoot_formats::edit::Position;
use folkmoot_formats::item::{self, Reading};
use folkmoot_formats::tree::Changes;
use folkmoot_formats::{pointers, slots, spring, yaml};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use super::cipher::is_ciphertext;
use super::encryption;
use super::schema::{self, Walk};
use super::spellings::Spellings;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::paths::Found;

pub(crate) const MASK: &str = "***";
/// Stands for a secret that differs from the one on the other side of a diff.
const CHANGED: &str = "*** (changed)";
/// A name with more levels is hidden without a look at the schema.
const LEVELS_MAX: usize = 128;

/// Replaces the secrets of a namespace by `***`, in all their spellings, for one output. The default hides nothing.
#[derive(Debug, Default)]
pub struct Secrets {
    /// The schemas that mark any secret; `None` for one that cannot be read.
    schemas: Vec<Option<Value>>,
    /// JSON pointers that earlier schemas have marked.
    known: BTreeSet<String>,
    /// The [`uniform`] names of those.
    known_names: BTreeSet<String>,
    /// Recognizes further secrets by their pointers and texts.
    guess: Option<fn(&str, &str) -> bool>,
    walk: Mutex<Walk>,
}

/// An item that differs between two releases. If only hidden parts differ, both texts are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ItemChange {
    /// Path of the item.
    pub path: String,
    /// The earlier text; `None` if the item was added.
    pub before: Option<String>,
    /// The later text; `None` if the item was removed.
    pub after: Option<String>,
}

/// The position of a value in an item.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// Index among the documents of the item.
    document: usize,
    /// JSON pointer in the tree of the namespace.
    pub pointer: String,
}

/// A single value that is secret, in the clear or as a ciphertext.
pub(crate) struct Leaf {
    pub place: Place,
    pub text: String,
    /// The condition of its document; empty if that applies to all profiles.
    pub on_profile: String,
    /// Whether it lies within an object that is secret as a whole.
    pub has_secret_name: bool,
}

impl Leaf {
    /// Returns the profiles and the pointer, which identify a secret across releases. The index of its document does not.
    pub fn identity(&self) -> (&str, &str) {
        (&self.on_profile, &self.place.pointer)
    }

    /// Returns whether its name has an index, in any spelling.
    pub fn is_in_list(&self) -> bool {
        self.list().is_some()
    }

    /// Returns the start of its pointer before the first index; `None` outside of a list.
    pub fn list(&self) -> Option<&str> {
        let mut start = 0;
        for level in self.place.pointer.split(['/', '.', '[', ']', '_']) {
            if level.parse::<usize>().is_ok() {
                return Some(&self.place.pointer[..start]);
            }
            start += level.len() + 1;
        }
        None
    }

    /// Returns whether it is a placeholder for a secret. Quotes count too, because some formats keep them in the value.
    pub fn is_mask(&self) -> bool {
        matches!(self.text.trim().trim_matches(['"', '\'']), MASK | CHANGED)
    }

    /// Adds the path to the text of an error, unless that is secret too.
    pub fn error(&self, why: &str) -> String {
        if self.has_secret_name {
            return why.to_owned();
        }
        let text = format!("{why} path={:?}", self.place.pointer.trim_start_matches('/'));
        if self.on_profile.is_empty() { text } else { format!("{text} on-profile={:?}", self.on_profile) }
    }
}

/// The properties that a value inherits from the lists and objects around it.
#[derive(Clone, Copy, Default)]
struct Surroundings {
    is_secret: bool,
    has_secret_name: bool,
}

/// The documents of an item for all profiles, each alone in a tree.
pub(crate) struct Placed {
    trees: Vec<Value>,
    /// The condition of each document.
    on_profiles: Vec<String>,
    pointer: String,
}

impl Placed {
    /// Parses an item, and nests each document below the names of its path; `None` if it cannot be parsed.
    pub fn new(path: &str, bytes: &[u8]) -> Option<Self> {
        Self::parse(path, bytes).ok()
    }

    fn parse(path: &str, bytes: &[u8]) -> Result<Self> {
        let mut item = item::parse(path, bytes, Reading::Written).map_err(Error::parsing)?;
        let on_profiles = item.settings().map(|settings| settings.on_profile.clone()).collect();
        let mut values: Vec<_> = item.documents.drain(..).map(|document| document.value).collect();
        // An item without content may have a secret in a comment.
        if values.is_empty() {
            values.push(Value::Null);
        }

        let names = item.names();
        // With the names `a` and `b`, a document becomes `{"a": {"b": document}}`, and the pointer is `/a/b`.
        let place = |value| names.iter().rfold(value, |value, name| json!({ *name: value }));
        Ok(Self {
            trees: values.into_iter().map(place).collect(),
            on_profiles,
            pointer: names.iter().fold(String::new(), |parent, name| pointers::join(&parent, name)),
        })
    }

    /// Returns all single values of an item; none if it cannot be parsed.
    pub fn all_leaves(path: &str, bytes: &[u8]) -> Vec<Leaf> {
        Self::new(path, bytes).map(|item| item.leaves(&[String::new()].into())).unwrap_or_default()
    }

    /// Returns a place in the form that edits of this item take.
    pub fn position(&self, place: &Place) -> Option<Position> {
        let pointer = place.pointer.strip_prefix(&self.pointer)?.to_owned();
        Some(Position { document: place.document, pointer })
    }

    pub fn at(&self, place: &Place) -> Option<&Value> {
        self.trees.get(place.document)?.pointer(&place.pointer)
    }

    /// Returns the ciphertexts, and the single values at or below the `secrets`. Nulls and empty texts hide nothing.
    pub fn leaves(&self, secrets: &BTreeSet<String>) -> Vec<Leaf> {
        let mut pending = Vec::new();
        for (document, tree) in self.trees.iter().enumerate() {
            pending.push((Place { document, pointer: String::new() }, tree, Surroundings::default()));
        }

        let mut leaves = Vec::new();
        while let Some((place, value, mut around)) = pending.pop() {
            around.is_secret |= secrets.contains(&place.pointer);
            let below =
                |key: &str| Place { document: place.document, pointer: pointers::join(&place.pointer, key) };
            match value {
                Value::Null => {}
                Value::Object(map) => {
                    around.has_secret_name = around.is_secret;
                    pending.extend(map.iter().map(|(key, inner)| (below(key), inner, around)));
                }
                Value::Array(list) => {
                    pending.extend(
                        list.iter().enumerate().map(|(at, inner)| (below(&at.to_string()), inner, around)),
                    );
                }
                _ => {
                    let Surroundings { is_secret, has_secret_name } = around;
                    let text = slots::written_text(value);
                    if is_ciphertext(&text) || (is_secret && !text.is_empty()) {
                        let on_profile = self.on_profiles[place.document].clone();
                        leaves.push(Leaf { place, text, on_profile, has_secret_name });
                    }
                }
            }
        }
        leaves
    }

    /// Returns the documents for display: a text as it is, and anything else as JSON.
    fn text(&self) -> String {
        let texts = self.trees.iter().map(|tree| match tree.pointer(&self.pointer) {
            Some(Value::String(text)) => text.clone(),
            Some(value) => format!("{value:#}\n"),
            None => MASK.to_owned(),
        });
        texts.collect::<Vec<_>>().join("---\n")
    }
}

/// Returns the form in which the pointers to all spellings of a property are equal.
fn uniform(pointer: &str) -> String {
    pointers::keys(pointer).map(|key| spring::uniform(&key)).collect()
}

fn is_yaml(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, suffix)| matches!(&*suffix.to_ascii_lowercase(), "yaml" | "yml"))
}

fn undetermined(path: &str) -> Error {
    let text = "secrets cannot be found, because the schema is invalid or takes too long; simplify it";
    Error::invalid(format!("{text} item={path:?}"))
}

/// Returns whether any part of a schema marks a secret.
fn marks_any(schema: &Value) -> bool {
    match schema {
        Value::Object(map) => schema::is_secret(schema) || map.values().any(marks_any),
        Value::Array(list) => list.iter().any(marks_any),
        _ => false,
    }
}

impl Secrets {
    /// Hides all values, as a schema that cannot be read does.
    pub(crate) fn all() -> Self {
        Self { schemas: vec![None], ..Self::default() }
    }

    pub(crate) fn new<'a>(schemas: impl IntoIterator<Item = &'a Bytes>, known: BTreeSet<String>) -> Self {
        let schemas = schemas.into_iter().map(|text| schema::parse(text).ok());
        Self {
            schemas: schemas.filter(|schema| schema.as_ref().is_none_or(marks_any)).collect(),
            known_names: known.iter().map(|at| uniform(at)).collect(),
            known,
            ..Self::default()
        }
    }

    /// Returns the secrets that `items` show by themselves, which are the encrypted ones.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn of_ciphertexts(items: &[(String, Bytes)]) -> Self {
        let places =
            items.iter().flat_map(|(path, value)| encryption::ciphertexts(path, Some(value)).into_keys());
        Self::new([], places.map(|place| place.pointer).collect())
    }

    /// Also hides each single value for which `guess`, given its JSON pointer and its text, returns true.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn guessing(self, guess: fn(&str, &str) -> bool) -> Self {
        Self { guess: Some(guess), ..self }
    }

    /// Returns a test of whether a pointer spells a marked name. Its result is `None` if a schema cannot be evaluated.
    fn spelling_test(&self) -> impl FnMut(&str) -> Option<bool> {
        let mut schemas = Vec::from_iter(self.schemas.iter().flatten().map(Spellings::new));
        move |pointer| {
            for schema in &mut schemas {
                if schema.is_secret(&mut self.walk.lock(), pointer).ok()? {
                    return Some(true);
                }
            }
            Some(false)
        }
    }

    /// Returns whether no value can be a secret.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_empty(&self) -> bool {
        self.schemas.is_empty() && self.known.is_empty() && self.guess.is_none()
    }

    /// Returns the pointers that the schemas mark; `None` if one cannot be evaluated.
    fn marked(&self, tree: &Value) -> Option<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for schema in &self.schemas {
            found.extend(self.walk.lock().marked(schema.as_ref()?, tree).ok()?);
        }
        Some(found)
    }

    /// Returns the pointers of the secrets in any of the trees; `None` if a schema cannot be evaluated.
    ///
    /// A document can override a secret under another spelling, such as the single key `db.pass-word`.
    fn find(&self, trees: &[Value]) -> Option<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for tree in trees {
            found.extend(self.known.iter().filter(|at| tree.pointer(at).is_some()).cloned());
            found.extend(self.marked(tree)?);
        }

        let names: BTreeSet<_> = found.iter().map(|at| uniform(at)).collect();
        let is_secret = |name: &str| names.contains(name) || self.known_names.contains(name);
        let mut spells_secret = self.spelling_test();

        // Find the other spellings. Each entry holds a JSON pointer, Spring's name for it, and the value.
        let mut pending: Vec<_> = trees.iter().map(|tree| (String::new(), String::new(), tree)).collect();
        while let Some((at, name, value)) = pending.pop() {
            let form = uniform(&at);
            // Each level of a uniform name ends with a slash, as in `db/password/`, so this includes the name itself.
            let mut levels = form.match_indices('/').take(LEVELS_MAX).map(|(end, _)| &form[..=end]);
            let is_within_secret = levels.any(is_secret);
            // The schema describes nested keys, so it has not yet been applied to a key such as `a.b[0]`.
            let has_compound_key = at.contains(['.', '[']);
            if is_within_secret || (has_compound_key && self.marks_name(&name)?) {
                found.insert(at);
                continue;
            }

            // A single value also stands for the elements of a list, which Spring reads from `a,b`.
            let is_single = !value.is_object() && !value.is_array() && !value.is_null();
            let is_guessed = || self.guess.is_some_and(|guess| guess(&at, &slots::written_text(value)));
            if is_single && (is_guessed() || spells_secret(&format!("{at}/0"))?) {
                found.insert(at);
                continue;
            }

            for (key, inner) in value.as_object().into_iter().flatten() {
                pending.push((pointers::join(&at, key), spring::join(&name, key), inner));
            }
            for (index, inner) in value.as_array().into_iter().flatten().enumerate() {
                pending.push((format!("{at}/{index}"), format!("{name}[{index}]"), inner));
            }
        }
        Some(found)
    }

    /// Returns whether a property such as `a.b[0]` would be a secret if its levels were nested; `None` if a schema
    /// cannot be evaluated. A name with too many levels to check counts as a secret.
    fn marks_name(&self, name: &str) -> Option<bool> {
        let segments: Vec<_> = spring::segments(name).take(LEVELS_MAX + 1).collect();
        if segments.len() > LEVELS_MAX {
            return Some(true);
        }

        // `a.b[0]` becomes `{"a": {"b": [null]}}`.
        let tree = segments.iter().rfold(Value::Null, |inner, segment| match segment.index() {
            Some(_) => Value::Array(vec![inner]),
            None => Value::from_iter([(segment.text, inner)]),
        });
        Some(!self.marked(&tree)?.is_empty())
    }

    /// Hides the secrets in the tree of a configuration. Returns whether it had any.
    pub fn hide_tree(&self, tree: &mut Value) -> bool {
        !self.is_empty() && self.hide_trees(std::slice::from_mut(tree))
    }

    /// Replaces the secrets in `trees` by the mask, or everything if a schema cannot be evaluated. Returns whether it
    /// hid anything.
    fn hide_trees(&self, trees: &mut [Value]) -> bool {
        // The empty pointer hides the whole tree.
        let found = self.find(trees).unwrap_or_else(|| [String::new()].into());
        for pointer in &found {
            for value in trees.iter_mut().filter_map(|tree| tree.pointer_mut(pointer)) {
                *value = MASK.into();
            }
        }
        !found.is_empty()
    }

    /// Returns whether an item or a value may contain a secret. The other values in a secret's item are not hidden.
    pub fn hides(&self, found: &Found) -> bool {
        let Found { item, value, stored, pointer } = found;
        let Some(pointer) = pointer else { return self.hide_item(item, stored).is_some() };
        let Ok(leaves) = self.leaves(item, stored) else { return true };

        let may_be_alias = is_yaml(item) && stored.contains(&b'&');
        leaves.iter().any(|leaf| leaf.place.pointer == *pointer || (may_be_alias && *value == leaf.text))
    }

    /// Returns the text to show in place of an item; `None` if it has no secret. A document is shown as JSON.
    pub fn hide_item(&self, path: &str, value: &[u8]) -> Option<String> {
        if self.is_empty() {
            return None;
        }

        let Some(mut item) = self.parse_without_aliases(path, value) else { return Some(MASK.to_owned()) };
        self.hide_trees(&mut item.trees).then(|| item.text())
    }

    /// Parses an item. A mask in the text of YAML also reaches the anchor and the aliases of a secret.
    fn parse_without_aliases(&self, path: &str, value: &[u8]) -> Option<Placed> {
        if self.is_empty() || !is_yaml(path) || !value.contains(&b'&') {
            return Placed::new(path, value);
        }
        Placed::new(path, &encryption::masked(path, &Bytes::copy_from_slice(value), self, |_| true)?)
    }

    /// Returns the documents of an item with their secrets hidden, each at its place in a tree of its own; `None` if the
    /// item cannot be parsed.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn documents(&self, path: &str, value: &[u8]) -> Option<Vec<Value>> {
        let mut trees = self.parse_without_aliases(path, value)?.trees;
        if !self.is_empty() {
            self.hide_trees(&mut trees);
        }
        Some(trees)
    }

    /// Returns two versions of an item to show side by side, with their secrets hidden.
    pub fn change(&self, path: &str, before: Option<&[u8]>, after: Option<&[u8]>) -> ItemChange {
        let versions = [before, after].map(|value| value.map(|value| (value, self.hide_item(path, value))));
        let has_secret = versions.iter().flatten().any(|(_, hidden)| hidden.is_some());

        // `hide_item` shows a version with a secret as JSON, which drops its comments. The other version is then shown
        // as JSON too, because it may have the same secret in a comment.
        let plain = |value| {
            if has_secret && let Some(item) = Placed::new(path, value) {
                return item.text();
            }
            String::from_utf8_lossy(value).into_owned()
        };
        let with_changes =
            before.zip(after).and_then(|(before, after)| self.show_changes(path, before, after));
        let [before, after] =
            versions.map(|version| version.map(|(value, hidden)| hidden.unwrap_or_else(|| plain(value))));
        ItemChange { path: path.to_owned(), before, after: with_changes.or(after) }
    }

    /// Like [`Self::hide_item`] for `after`, but states which secrets have changed; `None` if none has.
    fn show_changes(&self, path: &str, before: &[u8], after: &[u8]) -> Option<String> {
        let mut item = self.parse_without_aliases(path, after)?;
        let [old, new] = [before, after].map(|text| {
            let leaves = self.leaves(path, text).unwrap_or_default();
            BTreeSet::from_iter(leaves.into_iter().map(|leaf| (leaf.place, leaf.text)))
        });
        if old == new || !self.hide_trees(&mut item.trees) {
            return None;
        }

        for (Place { document, pointer }, _) in old.symmetric_difference(&new) {
            // A secret object or list has one mask for all its values.
            let ends = pointer.match_indices('/').map(|(end, _)| end).chain([pointer.len()]);
            for end in ends {
                let value = item.trees.get_mut(*document).and_then(|tree| tree.pointer_mut(&pointer[..end]));
                if let Some(mask) = value.filter(|value| **value == MASK) {
                    *mask = CHANGED.into();
                }
            }
        }
        Some(item.text())
    }

    /// Returns whether an item or a value may have to be decrypted.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn needs_key(found: &Found) -> bool {
        super::cipher::may_have_ciphertext(&found.value)
    }

    /// Returns whether an item has an encrypted value.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_encrypted(path: &str, value: &[u8]) -> bool {
        !encryption::ciphertexts(path, Some(value)).is_empty()
    }

    /// Returns the secret values and the ciphertexts of an item. Fails if they cannot be determined.
    pub(crate) fn leaves(&self, path: &str, value: &[u8]) -> Result<Vec<Leaf>> {
        let item = Placed::parse(path, value)?;
        let found = if self.is_empty() { Some(BTreeSet::new()) } else { self.find(&item.trees) };
        Ok(item.leaves(&found.ok_or_else(|| undetermined(path))?))
    }

    /// Fails if an encrypted item still has text at the place of a secret. YAML can hold text that is not a value.
    pub(crate) fn check_no_remains(&self, path: &str, value: &[u8]) -> Result<()> {
        if !is_yaml(path) {
            return Ok(());
        }

        let root = Placed::parse(path, value)?.pointer;
        let mut spells_secret = self.spelling_test();
        let is_exposed = |at: &str, text: &str| {
            let is_harmless = text.is_empty() || text == MASK || text == CHANGED || is_ciphertext(text);
            !is_harmless && (self.known.contains(at) || spells_secret(at).unwrap_or(true))
        };
        let text = String::from_utf8_lossy(value);
        let Some(at) = yaml::find_written(text.trim_start_matches('\u{feff}'), &root, is_exposed) else {
            return Ok(());
        };

        // The names within a secret are secret too.
        let mut parents = at.match_indices('/').map(|(end, _)| &at[..end]);
        let secret = parents.find(|parent| spells_secret(parent).unwrap_or(true)).unwrap_or(&at);
        let why = "secret would stay in the clear, because YAML does not read it as a value; quote a text that \
                   begins with & or {, and remove a secret from the source of a << that overrides it";
        let text = format!("{why} path={:?} item={path:?}", secret.trim_start_matches('/'));
        Err(Error::new(ErrorKind::InvalidConfig, text))
    }

    /// Returns the JSON pointers of the secrets in items.
    pub(crate) fn places<'a>(
        &self,
        items: impl Iterator<Item = (&'a String, &'a Bytes)>,
    ) -> BTreeSet<String> {
        if self.is_empty() {
            return BTreeSet::new();
        }

        let distinct: BTreeSet<_> = items.collect();
        let mut places = BTreeSet::new();
        for (path, value) in distinct {
            if let Some(item) = Placed::new(path, value)
                && let Some(found) = self.find(&item.trees)
            {
                places.extend(found);
            }
        }
        places
    }

    /// Refuses to replace a secret by its mask, as an edit of the output would.
    pub(crate) fn check_unmasked(&self, changes: &Changes) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }

        for (path, value) in changes {
            let Some(value) = value else { continue };
            let Some(item) = Placed::new(path, value) else { continue };

            let is_masked = |at: &String| {
                item.trees.iter().filter_map(|tree| tree.pointer(at)).any(|value| value == MASK)
            };
            if let Some(at) = self.find(&item.trees).into_iter().flatten().find(is_masked) {
                let text = format!(
                    "secret is {MASK}, as in output that hides it or after a purge; pass its value path={:?}",
                    at.trim_start_matches('/')
                );
                return Err(Error::new(ErrorKind::InvalidConfig, text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cf_16_a_secret_is_hidden_below_any_keyword_in_any_item(
            levels in proptest::collection::vec(0..9, 0..6), folders in 0..4, cut in 0..2usize,
        ) {
            let mut schema = json!({ "$ref": "#/$defs/a%20b" });
            let mut value = json!("hunter2");
            for level in levels {
                (schema, value) = match level {
                    0 => (json!({ "properties": { "a/~": schema } }), json!({ "a/~": value })),
                    1 => (json!({ "patternProperties": { "^a$": schema } }), json!({ "a": value })),
                    2 => (json!({ "additionalProperties": schema }), json!({ "a": value })),
                    3 => (json!({ "items": schema }), json!([value, value])),
                    4 => (json!({ "prefixItems": [{}, schema] }), json!([1, value])),
                    5 => (json!({ "anyOf": [{}, schema] }), value),
                    6 => (json!({ "if": false, "then": schema }), value),
                    7 => (json!({ "allOf": [false, schema] }), value),
                    _ => (json!({ "format": "password" }), json!({ "a": value })),
                };
            }
            let schema = json!({ "$defs": { "a b": { "writeOnly": true } }, "properties": { "a": schema } });
            let secrets = Secrets::new([&Bytes::from(schema.to_string())], BTreeSet::new());
            let mut path = String::new();
            let mut value = json!({ "a": value });
            for _ in 0..folders {
                if let Some(inner) = value.get("a").cloned() {
                    path += "a/";
                    value = inner;
                }
            }
            let shown = secrets.hide_item(&(path + "_.json"), &value.to_string().as_bytes()[cut..]);
            prop_assert!(shown.is_some_and(|text| !text.contains("hunter2")));
            prop_assert_eq!(secrets.hide_item("b", b"public"), None);
        }
    }
}
