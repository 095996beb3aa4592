//! Builds one tree of values from the items of a namespace. Performs no I/O.
//!
//! [`Config::typed`](super::Config::typed) describes the places and formats of items.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Map, Value};

use super::formats::{Reading, parse};
use super::limits::TreeSize;
use crate::error::{Error, ErrorKind, Result};

/// Items by path.
pub(crate) type Items = BTreeMap<String, Bytes>;

/// Merges `over` into `base`. Objects are merged key by key, and any other value is replaced.
pub(crate) fn overlay(base: &mut Value, over: Value) {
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
            smaller
                .keys()
                .filter_map(|key| base.get(key).zip(over.get(key)))
                .any(|(base, over)| overrides(base, over))
        }
        _ => !base.is_null(),
    }
}

/// Copies the single value at `path` from `other`, which has the same shape. Returns whether that changed `tree`.
pub(crate) fn copy_value(tree: &mut Value, other: &Value, path: &str) -> bool {
    let pointer = format!("/{}", path.replace('~', "~0"));
    match (tree.pointer_mut(&pointer), other.pointer(&pointer)) {
        (Some(value), Some(other)) if !other.is_object() && !other.is_array() => {
            std::mem::replace(value, other.clone()) != *other
        }
        _ => false,
    }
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
    let is_new = !is_folder && at.as_object().is_some_and(Map::is_empty) && !names.is_empty();
    match (&*at, &value) {
        _ if is_new => *at = value,
        (Value::Object(_), Value::Object(_)) if !overrides(at, &value) => overlay(at, value),
        _ => return false,
    }
    true
}

/// A conflict between two items.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ItemConflict {
    pub path: String,
    /// Path of the other item, or `None` if the item at `path` is invalid by itself.
    pub other: Option<String>,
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

/// Parsed items: path, place in the tree and value.
type Parsed<'a> = Vec<(&'a str, String, Value)>;

/// Returns the tree that has only this item; `None` if the item is invalid by itself.
fn alone(at: &str, value: &Value) -> Option<Value> {
    let mut tree = Value::Object(Map::new());
    place(&mut tree, at, value.clone()).then_some(tree)
}

/// Fails at the first conflict, or with `changed` at the first that involves one of those items.
fn assemble(items: &Parsed<'_>, changed: Option<&[&str]>) -> Result<Value, ItemConflict> {
    let mut root = Value::Object(Map::new());
    let mut changed_trees = Vec::new();
    for (index, (path, at, value)) in items.iter().enumerate() {
        let is_changed = changed.is_some_and(|changed| changed.contains(path));
        if place(&mut root, at, value.clone()) {
            if is_changed {
                changed_trees.extend(alone(at, value).map(|tree| (*path, tree)));
            }
            continue;
        }

        let own = alone(at, value);
        let contradicts = |other: &Value| own.as_ref().is_some_and(|own| overrides(other, own));
        let conflict =
            |other: Option<&str>| ItemConflict { path: (*path).to_owned(), other: other.map(str::to_owned) };
        if changed.is_none() || is_changed {
            let other = items[..index]
                .iter()
                .find(|(_, at, value)| alone(at, value).as_ref().is_some_and(contradicts));
            return Err(conflict(other.map(|(other, ..)| *other)));
        }
        if let Some((other, _)) = changed_trees.iter().find(|(_, tree)| contradicts(tree)) {
            return Err(conflict(Some(other)));
        }
    }
    Ok(root)
}

/// Builds the tree of one namespace.
pub(crate) fn build(items: &Items, reading: Reading) -> Result<Value> {
    let mut parsed = Parsed::new();
    let mut size = TreeSize::default();
    for (path, bytes) in items {
        let (place, value) = parse(path, bytes, reading)?;
        size.add(path, bytes, &value)?;
        parsed.push((path, place, value));
    }
    assemble(&parsed, None).map_err(ItemConflict::into_error)
}

/// Fails if one of the `changed` items conflicts with another item, or if the namespace is too large. Other problems of
/// unchanged items are ignored, because this change did not cause them.
pub(crate) fn check(items: &Items, changed: &[&str]) -> Result<()> {
    // Removals must be able to shrink a namespace that is too large.
    if !changed.iter().any(|path| items.contains_key(*path)) {
        return Ok(());
    }

    let mut parsed = Parsed::new();
    let mut size = TreeSize::default();
    let mut alternative_size = TreeSize::default();
    for (path, bytes) in items {
        let Ok((place, value)) = parse(path, bytes, Reading::Default) else { continue };
        size.add(path, bytes, &value)?;
        // A reader builds a tree for each reading.
        alternative_size.add(path, bytes, &parse(path, bytes, Reading::Alternative)?.1)?;
        parsed.push((path, place, value));
    }
    assemble(&parsed, Some(changed)).map(drop).map_err(ItemConflict::into_error)
}

/// Returns the paths at which two trees differ.
pub(crate) fn changed(old: &Value, new: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    differ(old, new, String::new(), &mut paths);
    paths.sort();
    paths
}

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
    fn yaml_integers_may_have_leading_zeros() {
        let text = "a: 009698\nmode: 0644\nlist: [&x -007, +08, *x]\nno: '0644'\nfloat: 007.50\né: 00";
        let wanted = json!({
            "a": 9698, "mode": 644, "list": [-7, 8, -7], "no": "0644", "float": 7.5, "é": 0,
        });
        assert_eq!(build(&items(&[("_.yaml", text)])).unwrap(), wanted);
    }

    #[test]
    fn an_integer_is_exact_or_refused_in_every_format() {
        let (most, least) = (u64::MAX.to_string(), i64::MIN.to_string());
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
