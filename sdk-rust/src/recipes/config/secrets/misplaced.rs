//! Finds values that have the name of a secret, at a path that the schema doesn't mark.

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use super::masking::{Leaf, Placed, Secrets};
use super::schema::{self, Walk};
use super::spellings::{KEY_BYTES_MAX, letters};
use crate::recipes::config::formats::tree::Items;

const FINDINGS_MAX: usize = 10;

/// Returns the item and the path of the first such values. Skips those that are the same in the `checked` items.
pub(crate) fn find(
    schema: &[u8],
    secrets: &Secrets,
    items: &Items,
    checked: &Items,
) -> BTreeSet<(String, String)> {
    let names = schema::parse(schema).map(|schema| secret_names(&schema)).unwrap_or_default();
    let mut found = BTreeSet::new();
    if names.is_empty() {
        return found;
    }

    for (item, text) in items.iter().filter(|(item, text)| checked.get(*item) != Some(*text)) {
        let mut skipped = secrets.leaves(item, text).unwrap_or_default();
        skipped.extend(checked.get(item).into_iter().flat_map(|old| all_leaves(item, old)));
        let skipped: BTreeSet<_> = skipped.iter().map(|leaf| (leaf.identity(), &leaf.text)).collect();

        for leaf in all_leaves(item, text) {
            if found.len() < FINDINGS_MAX
                && !skipped.contains(&(leaf.identity(), &leaf.text))
                && let Some(path) = up_to_name(&leaf.place.pointer, &names)
            {
                found.insert((item.clone(), path.to_owned()));
            }
        }
    }
    found
}

fn all_leaves(item: &str, text: &[u8]) -> Vec<Leaf> {
    let root = BTreeSet::from([String::new()]);
    Placed::new(item, text).map(|placed| placed.leaves(&root)).unwrap_or_default()
}

/// Returns the [`letters`] of each property that is a secret, or is a list or a map of secrets.
fn secret_names(root: &Value) -> HashSet<String> {
    let mut names = HashSet::new();
    let mut visited = HashSet::new();
    let mut walk = Walk::default();

    let mut pending = vec![("", root)];
    while let Some((name, schema)) = pending.pop() {
        if name.len() > KEY_BYTES_MAX || !visited.insert((name, std::ptr::from_ref(schema))) {
            continue;
        }
        if schema::is_secret(schema) && !name.is_empty() {
            names.insert(letters(name));
        }

        for (keyword, argument) in schema.as_object().into_iter().flatten() {
            let members = argument.as_object().into_iter().flatten();
            let next: Vec<_> = match keyword.as_str() {
                "properties" => members.map(|(key, inner)| (key.as_str(), inner)).collect(),
                "patternProperties" => members.map(|(_, inner)| (name, inner)).collect(),
                "items" | "additionalProperties" => vec![(name, argument)],
                _ => {
                    let in_place = schema::subschemas_in_place(root, keyword, argument);
                    in_place.into_iter().map(|inner| (name, inner)).collect()
                }
            };
            if (0..=next.len()).any(|_| walk.step().is_err()) {
                return names;
            }
            pending.extend(next);
        }
    }
    names
}

/// Returns a pointer's path up to the first key that ends with one of the `names`, as `DB_API_KEY` does with `apiKey`.
/// The keys below it are left out, because they may be secret too.
fn up_to_name<'a>(pointer: &'a str, names: &HashSet<String>) -> Option<&'a str> {
    let path = pointer.strip_prefix('/')?;
    let mut start = 0;
    for key in path.split(['/', '.', '[']) {
        let end = start + key.len();
        let mut endings = key.match_indices(['_', '-']).map(|(at, _)| &key[at..]).chain([key]);
        if key.len() <= KEY_BYTES_MAX && endings.any(|ending| names.contains(&letters(ending))) {
            return Some(&path[..end]);
        }
        start = end + 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secrets_name_is_found_in_each_format_but_only_outside_its_place() {
        let mark = json!({ "writeOnly": true });
        let db = json!({ "apiKey": { "anyOf": [mark] }, "tokens": { "additionalProperties": mark } });
        let schema = json!({
            "$defs": { "db": { "properties": db } },
            "properties": { "db": { "$ref": "#/$defs/db" }, "parent": { "$ref": "#" } },
        });
        let schema = Bytes::from(schema.to_string());
        let secrets = Secrets::new([&schema], BTreeSet::new()).strict(true);

        for (suffix, text, path) in [
            ("yaml", "db: {api-key: x, api_key_ttl: 1, key: 1}", "app/db/api-key"),
            ("json", r#"{"db": {"tokens": {"hunter2": "x"}}}"#, "app/db/tokens"),
            ("toml", "db.apiKey = 1", "app/db/apiKey"),
            ("properties", "db.apiKey=x", "app/db/apiKey"),
            ("env", "DB_API_KEY=x", "app/DB_API_KEY"),
        ] {
            let items = |name: &str, end: &str| {
                Items::from([(format!("{name}.{suffix}"), format!("{text}{end}").into())])
            };
            let paths = |items: Items, checked: Items| {
                Vec::from_iter(find(&schema, &secrets, &items, &checked).into_iter().map(|(_, path)| path))
            };

            assert_eq!(paths(items("app", ""), Items::new()), [path]);
            assert!(paths(items("_", ""), Items::new()).is_empty(), "{text}");
            assert!(paths(items("app", "\n"), items("app", "")).is_empty(), "{text}");
        }
    }
}
