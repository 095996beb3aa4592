//! Builds one tree of values from the items of a namespace. Performs no I/O.
//!
//! The client's `Config::typed` describes the places and formats of items.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::error::{Error, ErrorKind, Result};
use crate::item::{Item, Reading, parse};
use crate::limits::TreeSize;
use crate::profiles::{self, Profiles, Settings};
use crate::{scalars, spring};

/// New values by path; `None` removes an item.
pub type Changes = BTreeMap<String, Option<Bytes>>;

/// Items by path.
pub type Items = BTreeMap<String, Bytes>;

/// Merges `over` into `base`. Objects are merged key by key, and any other value is replaced.
pub fn overlay(base: &mut Value, over: Value) {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            for (key, value) in over {
                match base.get_mut(&key) {
                    Some(below) => overlay(below, value),
                    None => drop(base.insert(key, value)),
                }
            }
        }
        (base, over) => *base = over,
    }
}

/// Returns whether [`overlay`] would discard a value of `base`.
fn overrides(base: &Value, over: &Value) -> bool {
    match (base, over) {
        (Value::Object(base), Value::Object(over)) => {
            // One large item may be compared with thousands of small ones.
            let smaller = if base.len() < over.len() { base } else { over };
            smaller.keys().any(|key| match (base.get(key), over.get(key)) {
                (Some(base), Some(over)) => overrides(base, over),
                _ => false,
            })
        }
        _ => !base.is_null(),
    }
}

/// Copies the single value at `path` from `other`, which has the same shape. Returns whether that changed `tree`.
/// A text such as `0400` stays, because its number would be a guess.
pub fn copy_value(tree: &mut Value, other: &Value, path: &str) -> bool {
    let pointer = pointer_of(path);
    match (tree.pointer_mut(&pointer), other.pointer(&pointer)) {
        (Some(Value::String(text)), _) if scalars::is_ambiguous_octal(text) => false,
        (Some(value), Some(other)) if !other.is_object() && !other.is_array() => {
            let has_changed = *value != *other;
            *value = other.clone();
            has_changed
        }
        _ => false,
    }
}

/// Converts a path such as `limits/rps` to a JSON pointer.
pub fn pointer_of(path: &str) -> String {
    format!("/{}", path.replace('~', "~0"))
}

/// Inserts the value of an item at its place in the tree. Returns false on a conflict: only objects can be merged,
/// and only objects can have items below them.
fn place(root: &mut Value, place: &str, value: Value) -> bool {
    let mut names: Vec<&str> = place.split('/').filter(|name| !name.is_empty()).collect();
    let is_folder = names.last() == Some(&"_");
    if is_folder {
        names.pop();
    }

    let mut at = root;
    for name in &names {
        let Some(folder) = at.as_object_mut() else { return false };
        at = folder.entry(*name).or_insert(Value::Null);
        if at.is_null() {
            *at = Value::Object(Map::new());
        }
    }

    // An empty object is a free place, which may take any value. A folder's `_` and the root are merged instead.
    let is_new = !is_folder && at.as_object().is_some_and(Map::is_empty) && !names.is_empty();
    match (&*at, &value) {
        _ if is_new => *at = value,
        // A YAML file may consist of comments.
        (Value::Object(_), Value::Null) if is_folder => {}
        (Value::Object(_), Value::Object(_)) if !overrides(at, &value) => overlay(at, value),
        _ => return false,
    }
    true
}

/// A conflict between two items.
#[derive(Debug, PartialEq, Eq)]
struct ItemConflict {
    path: String,
    /// Path of the other item, or `None` if the item at `path` is invalid by itself.
    other: Option<String>,
}

impl ItemConflict {
    fn into_error(self) -> Error {
        let Self { path, other } = self;
        let text = match other {
            Some(other) => format!(
                "item conflicts with another one, because a path has either one value or items below it; change or \
                 remove one of them path={path:?} other={other:?}"
            ),
            None => format!("item `_` of a folder must be an object path={path:?}"),
        };
        Error::new(ErrorKind::InvalidConfig, text)
    }
}

/// The value of an item for one reader.
struct Placed<'a> {
    path: &'a str,
    /// Its place in the tree.
    place: &'a str,
    value: Value,
}

impl Placed<'_> {
    /// Returns the tree that has only this item; `None` if the item is invalid by itself.
    fn alone(&self) -> Option<Value> {
        let mut tree = Value::Object(Map::new());
        place(&mut tree, self.place, self.value.clone()).then_some(tree)
    }
}

/// Places all items in one tree. Fails at the first conflict, or with `changed` at the first that involves one of those
/// items.
fn assemble(items: &[Placed<'_>], changed: Option<&[&str]>) -> Result<Value, ItemConflict> {
    let mut root = Value::Object(Map::new());
    let mut changed_trees = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let is_changed = changed.is_some_and(|changed| changed.contains(&item.path));
        if place(&mut root, item.place, item.value.clone()) {
            if is_changed && let Some(tree) = item.alone() {
                changed_trees.push((item.path, tree));
            }
            continue;
        }

        // The item does not fit, so look for the earlier one that it conflicts with.
        let item_tree = item.alone();
        let contradicts =
            |other: &Value| item_tree.as_ref().is_some_and(|item_tree| overrides(other, item_tree));
        let conflict = |other: Option<&str>| ItemConflict {
            path: item.path.to_owned(),
            other: other.map(str::to_owned),
        };

        // If this item is unchanged, its conflict counts only if the earlier item is a changed one.
        let any_conflict_counts = changed.is_none() || is_changed;
        if any_conflict_counts {
            let earlier = &items[..index];
            let other = earlier.iter().find(|other| other.alone().as_ref().is_some_and(contradicts));
            return Err(conflict(other.map(|other| other.path)));
        }
        if let Some((other, _)) = changed_trees.iter().find(|(_, tree)| contradicts(tree)) {
            return Err(conflict(Some(other)));
        }
    }
    Ok(root)
}

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidConfig, why)
}

/// The parsed items of one namespace.
#[derive(Default)]
pub struct Parsed<'a> {
    items: Vec<(&'a str, Item)>,
    size: TreeSize,
}

impl<'a> Parsed<'a> {
    /// Parses all items.
    pub fn new(items: &'a Items, reading: Reading) -> Result<Self> {
        let mut parsed = Self::default();
        for (path, bytes) in items {
            parsed.push(path, bytes, parse(path, bytes, reading)?)?;
        }
        Ok(parsed)
    }

    fn push(&mut self, path: &'a str, bytes: &[u8], item: Item) -> Result<()> {
        self.size.add(path, bytes, item.documents.iter().map(|document| &document.value))?;
        self.items.push((path, item));
        Ok(())
    }

    /// Returns enough sets of profiles that each document applies. Each comes with the field that names it in an error,
    /// which is empty if the documents use no profiles.
    pub fn profile_choices(&self) -> Result<Vec<(Profiles, String)>> {
        let settings: Vec<_> = self.items.iter().flat_map(|(_, item)| item.settings()).collect();
        let choices = profiles::choices(&settings).map_err(invalid)?;
        self.size.check_choices(choices.len()).map_err(invalid)?;

        let has_profiles = choices.iter().any(|named| !named.is_empty());
        let with_field = |named: Profiles| {
            let field = has_profiles.then(|| format!(" profiles={:?}", Vec::from_iter(&named)));
            (named, field.unwrap_or_default())
        };
        Ok(choices.into_iter().map(with_field).collect())
    }

    fn root_settings(&self) -> impl Iterator<Item = &Settings> {
        self.items.iter().filter(|(_, item)| item.names().is_empty()).flat_map(|(_, item)| item.settings())
    }

    /// Selects the documents for a reader that names these profiles. The files at the root of all its namespaces
    /// configure one application, so they share the settings `root`. Any other file has only its own.
    fn select(&self, named: &Profiles, root: &[&Settings]) -> Result<Vec<Placed<'_>>> {
        let at_root = profiles::activate(named, root).map_err(invalid)?;
        let mut placed = Vec::new();
        for (path, item) in &self.items {
            let value = if item.names().is_empty() {
                item.value(&at_root)
            } else {
                let active = profiles::activate(named, &Vec::from_iter(item.settings()))
                    .map_err(|why| invalid(format!("{why} path={path:?}")))?;
                item.value(&active)
            };
            placed.push(Placed { path, place: &item.place, value });
        }
        Ok(placed)
    }

    /// Builds the tree of this namespace alone. See [`assemble`] for `changed`.
    pub fn tree(&self, named: &Profiles, changed: Option<&[&str]>) -> Result<Value> {
        let placed = self.select(named, &Vec::from_iter(self.root_settings()))?;
        assemble(&placed, changed).map_err(ItemConflict::into_error)
    }

    /// Joins the selected values of [`Reading::Spring`].
    fn properties(&self, placed: &[Placed<'_>]) -> Result<Map<String, Value>> {
        let mut all = Map::new();
        for ((path, item), Placed { value, .. }) in self.items.iter().zip(placed) {
            let mut prefix = String::new();
            for name in item.names() {
                prefix = spring::join(&prefix, &spring::protect(name));
            }
            let mut item_properties = Map::new();
            spring::flatten(&prefix, value, str::to_owned, &mut item_properties);

            for (name, value) in item_properties.into_iter().filter(|(name, _)| !name.is_empty()) {
                // As in a tree, another item may fill an empty value.
                if all.insert(name, value).is_some_and(|old| old != "") {
                    return Err(invalid(format!(
                        "item repeats a property of another item, remove one path={path:?}"
                    )));
                }
            }
        }
        Ok(all)
    }
}

/// The [`Reading`] and the profiles of one reader.
#[derive(Clone, Debug)]
pub struct Selection {
    reading: Reading,
    /// The profiles that the reader names.
    pub profiles: Profiles,
}

impl Selection {
    /// Checks the names of the profiles.
    pub fn new(reading: Reading, profiles: Vec<String>) -> Result<Self> {
        if let Some(name) = profiles.iter().find(|name| !profiles::is_name(name)) {
            let text = "profile must be one name, without commas, operators or spaces around it";
            return Err(Error::new(ErrorKind::InvalidArgument, format!("{text} profile={name:?}")));
        }
        Ok(Self { reading, profiles: BTreeSet::from_iter(profiles) })
    }

    /// Returns the tree of namespaces, of which later ones take precedence, and the tree with the values to try if the
    /// model rejects one. `fields` returns the text that names a namespace at the end of an error.
    pub fn trees(
        &self,
        layers: &[(&String, &Items)],
        fields: impl Fn(&str) -> String,
    ) -> Result<(Value, Value)> {
        let locate = |error: Error, namespace: &str| error.with_fields(&fields(namespace));
        if self.reading == Reading::Marked {
            let mut tree = self.tree(Reading::Written, layers, &locate)?;
            crate::marks::mark(&mut tree, &self.tree(Reading::Default, layers, &locate)?);
            return Ok((tree, Value::Null));
        }

        let tree = self.tree(self.reading, layers, &locate)?;
        let alternative = match self.reading {
            Reading::Default => self.tree(Reading::Alternative, layers, &locate)?,
            _ => Value::Null,
        };
        Ok((tree, alternative))
    }

    /// Builds the tree of all namespaces. Later namespaces override earlier ones.
    ///
    /// `reading` decides whether an unquoted value such as `0.50` is a number or a text. With [`Reading::Spring`], the
    /// result is one flat object of properties.
    fn tree(
        &self,
        reading: Reading,
        layers: &[(&String, &Items)],
        locate: &dyn Fn(Error, &str) -> Error,
    ) -> Result<Value> {
        let mut parsed = Vec::new();
        for (namespace, items) in layers {
            parsed.push(Parsed::new(items, reading).map_err(|error| locate(error, namespace))?);
        }
        let root: Vec<_> = parsed.iter().flat_map(Parsed::root_settings).collect();

        let mut tree = Value::Object(Map::new());
        for ((namespace, _), layer) in layers.iter().zip(&parsed) {
            let locate = |error| locate(error, namespace);
            let placed = layer.select(&self.profiles, &root).map_err(locate)?;
            match &mut tree {
                Value::Object(properties) if reading == Reading::Spring => {
                    spring::override_properties(properties, layer.properties(&placed).map_err(locate)?);
                }
                tree => {
                    let layer_tree =
                        assemble(&placed, None).map_err(|conflict| locate(conflict.into_error()))?;
                    overlay(tree, layer_tree);
                }
            }
        }
        Ok(tree)
    }
}

/// Builds the tree of one namespace, for a reader that names no profile.
pub fn build(items: &Items, reading: Reading) -> Result<Value> {
    Parsed::new(items, reading)?.tree(&Profiles::new(), None)
}

/// Fails if one of the `changed` items conflicts with another item, or if the namespace is too large. Other problems of
/// unchanged items are ignored, because this change did not cause them.
pub fn check(items: &Items, changed: &[&str]) -> Result<()> {
    // Removals must be able to shrink a namespace that is too large.
    if !changed.iter().any(|path| items.contains_key(*path)) {
        return Ok(());
    }

    let mut parsed = Parsed::default();
    let mut sizes = [Reading::Alternative, Reading::Written].map(|reading| (reading, TreeSize::default()));
    for (path, bytes) in items {
        let Ok(item) = parse(path, bytes, Reading::Default) else { continue };
        parsed.push(path, bytes, item)?;
        // The same items are larger for a reader that takes numbers as texts.
        for (reading, size) in &mut sizes {
            let documents = parse(path, bytes, *reading)?.documents;
            size.add(path, bytes, documents.iter().map(|document| &document.value))?;
        }
    }
    for (named, field) in parsed.profile_choices()? {
        parsed.tree(&named, Some(changed)).map_err(|error| error.with_fields(&field))?;
    }
    Ok(())
}

/// Returns whether two trees are equal and have their keys in the same order, which a rendered file shows.
pub fn is_same(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            old.keys().eq(new.keys()) && old.values().zip(new.values()).all(|(old, new)| is_same(old, new))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_same(old, new))
        }
        _ => old == new,
    }
}

/// Returns the paths at which two trees differ.
pub fn changed(old: &Value, new: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    differ(old, new, String::new(), &mut paths);
    paths.sort();
    paths
}

/// Adds the paths at or below `at` whose values differ. A missing key counts as null.
fn differ(old: &Value, new: &Value, at: String, paths: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let below = |key: &String| if at.is_empty() { key.clone() } else { format!("{at}/{key}") };
            for (key, value) in old {
                differ(value, new.get(key).unwrap_or(&Value::Null), below(key), paths);
            }
            for (key, value) in new.iter().filter(|(key, _)| !old.contains_key(*key)) {
                differ(&Value::Null, value, below(key), paths);
            }
        }
        _ if old != new => paths.push(at),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn build(items: &Items) -> Result<Value> {
        super::build(items, Reading::Default)
    }

    fn items(items: &[(&str, &str)]) -> Items {
        items.iter().map(|(path, text)| ((*path).to_owned(), Bytes::from((*text).to_owned()))).collect()
    }

    #[test]
    fn cf_3_items_of_every_format_make_one_tree() {
        let tree = build(&items(&[
            ("_.yaml", "name: gw\nlimits:\n  rps: 10\n"),
            ("limits/burst", "20"),
            ("limits/note.txt", "10"),
            ("tls.toml", "min = \"1.2\"\nsince = 2024-01-01\n"),
            ("upstreams.json", r#"["a","b"]"#),
            ("debug", "true"),
            ("big", "9223372036854775807"),
            ("exact.json", "0.12345678901234567"),
        ]));
        assert_eq!(
            tree.unwrap(),
            json!({
                "name": "gw", "limits": {"rps": 10, "burst": 20, "note": "10"},
                "tls": {"min": "1.2", "since": "2024-01-01"}, "upstreams": ["a", "b"], "debug": true,
                "big": 9_223_372_036_854_775_807_i64,
                "exact": 0.123_456_789_012_345_67,
            })
        );
    }

    #[test]
    fn cf_3_duplicate_keys_are_refused_in_every_format() {
        for (path, text) in
            [("a.json", r#"{"x":1,"x":2}"#), ("a.yaml", "x: 1\nx: 2\n"), ("a.toml", "x = 1\nx = 2\n")]
        {
            let error = build(&items(&[(path, text)])).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidConfig);
            assert!(error.message().contains(&format!("path={path:?}")), "{error}");
        }
    }

    #[test]
    fn cf_3_yaml_anchors_are_expanded() {
        let tree = build(&items(&[("_.yaml", "a: &x\n  k: 1\nb: *x\n")])).unwrap();
        assert_eq!(tree, json!({"a": {"k": 1}, "b": {"k": 1}}));
    }

    #[test]
    fn conflicting_items_are_rejected_with_both_paths() {
        let clashes = [
            [("a", "1"), ("a/b", "2")],
            [("limits.json", "{\"rps\":1}"), ("limits/rps", "2")],
            [("a.json", "1"), ("a.yaml", "1")],
            [("a.toml", "x = 1"), ("a.yaml", "x: 2")],
            [("_.yaml", "a: 1"), ("a/b/c", "2")],
        ];
        for pair in clashes {
            let others = [("0", "x"), ("z/y", "x")];
            let error = build(&items(&[&pair[..], &others].concat())).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidConfig);
            for (path, _) in pair {
                assert!(error.message().contains(&format!("{path:?}")), "{error}");
            }
        }
        assert!(build(&items(&[("a.json", "{\"b\":1}"), ("a/c", "2")])).is_ok());
        let error = build(&items(&[("_", "1"), ("a", "1")])).unwrap_err();
        assert!(error.message().ends_with("path=\"_\""), "{error}");
    }

    #[test]
    fn a_change_is_rejected_only_for_conflicts_that_involve_it() {
        let broken = [("a", "1"), ("a/b", "2"), ("c.json", "{"), ("d", "1")];
        let with = |path, text| check(&items(&[&broken[..], &[(path, text)]].concat()), &[path]);
        with("e", "1").unwrap();
        with("_.yaml", "f: 1").unwrap();
        let error = with("d/e", "1").unwrap_err();
        assert!(error.message().ends_with("path=\"d/e\" other=\"d\""), "{error}");
        assert!(with("a/c", "1").is_err());
    }

    #[test]
    fn cf_11_a_yaml_integer_with_leading_zeros_is_a_number_only_for_a_number_field() {
        let items = items(&[("_.yaml", "a: 009698\nlist: [&x -007, +08, *x]\nno: '0644'")]);
        assert_eq!(
            build(&items).unwrap(),
            json!({"a": "009698", "list": ["-007", "+08", "-007"], "no": "0644"})
        );
        let numbers = super::build(&items, Reading::Alternative).unwrap();
        assert_eq!(numbers, json!({"a": 9698, "list": [-7, 8, -7], "no": "0644"}));
    }

    #[test]
    fn cf_3_items_must_fit_together_for_every_profile() {
        let items = items(&[("_.yaml", "spring.config.activate.on-profile: x & y\na: 1"), ("a", "2")]);
        assert_eq!(build(&items).unwrap(), json!({"a": 2}));
        let error = check(&items, &["a"]).unwrap_err();
        assert!(error.message().ends_with(r#"profiles=["x", "y"]"#), "{error}");
    }

    #[test]
    fn an_integer_is_exact_or_refused_in_every_format() {
        let most = u64::MAX.to_string();
        let least = i64::MIN.to_string();
        let huge = "123456789012345678901234567890";
        for (path, before, after) in [
            ("a.json", "{\"s\":\"\\\\\\\"9\",\n\"id\":", "}"),
            ("a.yaml", "s: é\nid: ", "\n"),
            ("a.toml", "id = ", "\n"),
        ] {
            let read = |number: &str| build(&items(&[(path, &format!("{before}{number}{after}"))]));
            for exact in [&most, &least] {
                match read(exact) {
                    Ok(tree) => assert!(tree.to_string().contains(exact), "{tree}"),
                    Err(error) => assert!(path == "a.toml" && *exact == most, "{error}"),
                }
            }
            for large in [huge, "18446744073709551616", "-9223372036854775809"] {
                let error = read(large).unwrap_err();
                assert!(error.message().contains(&format!("path={path:?}")), "{error}");
                assert!(!error.message().contains(large), "{error}");
            }
            assert!(read("1.5e300").unwrap().to_string().contains("1.5e+300"));
        }
        let error = build(&items(&[("a.json", &format!("{{\n \"id\": {huge}}}"))])).unwrap_err();
        assert!(error.message().contains("line=2 column=8"), "{error}");
    }

    #[test]
    fn a_byte_order_mark_is_stripped_except_in_txt_items() {
        for (path, text) in [("a.json", "1"), ("a.yaml", "1"), ("a.toml", "b = 1"), ("a", "1")] {
            let marked = build(&items(&[(path, &format!("\u{feff}{text}"))])).unwrap();
            assert_eq!(marked, build(&items(&[(path, text)])).unwrap());
        }
        assert_eq!(build(&items(&[("a.txt", "\u{feff}1")])).unwrap(), json!({"a": "\u{feff}1"}));
    }

    #[test]
    fn cf_9_an_overlay_overrides_its_base_path_by_path() {
        let mut base = json!({"a": {"x": 1, "y": 2}, "l": [1, 2]});
        overlay(&mut base, json!({"a": {"y": 3}, "l": [9], "n": 1}));
        assert_eq!(base, json!({"a": {"x": 1, "y": 3}, "l": [9], "n": 1}));
    }

    #[test]
    fn cf_5_changed_paths_are_named() {
        let paths = changed(&json!({"a": {"x": 1, "y": 2}, "b": 1}), &json!({"a": {"x": 1, "y": 3}, "c": 1}));
        assert_eq!(paths, ["a/y", "b", "c"]);
    }
}
