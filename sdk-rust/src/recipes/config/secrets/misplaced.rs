//! Finds values that have the name of a secret, at a path that the schema doesn't mark.

use std::collections::{BTreeSet, HashSet};

use folkmoot_formats::tree::Items;
use serde_json::{Value, json};

use super::masking::{Placed, Secrets};
use super::schema::{self, Walk};
use super::spellings::{KEY_BYTES_MAX, letters};

const FINDINGS_MAX: usize = 10;

/// A value with the name of a secret.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Misplaced {
    /// Whether the schema lists this name without a mark, or the value is a boolean. It may then be meant to be public.
    pub may_be_public: bool,
    pub item: String,
    pub path: String,
}

/// Returns the first such values, and those that can't be meant to be public before the others. Skips the values that
/// are the same in the `checked` items.
pub(crate) fn find(schema: &[u8], secrets: &Secrets, items: &Items, checked: &Items) -> BTreeSet<Misplaced> {
    let mut found = BTreeSet::new();
    let Ok(mut schema) = schema::parse(schema) else { return found };
    let names = secret_names(&schema);
    if names.is_empty() {
        return found;
    }
    mark_names(&mut schema, &names);
    let listed = Secrets::new([&schema.to_string().into()], BTreeSet::new());

    for (item, text) in items.iter().filter(|(item, text)| checked.get(*item) != Some(*text)) {
        let mut skipped = secrets.leaves(item, text).unwrap_or_default();
        skipped.extend(checked.get(item).into_iter().flat_map(|old| Placed::all_leaves(item, old)));
        let skipped: BTreeSet<_> = skipped.iter().map(|leaf| (leaf.identity(), &leaf.text)).collect();
        let listed =
            BTreeSet::from_iter(listed.leaves(item, text).into_iter().flatten().map(|leaf| leaf.place));

        for leaf in Placed::all_leaves(item, text) {
            if !skipped.contains(&(leaf.identity(), &leaf.text))
                && let Some(path) = up_to_name(&leaf.place.pointer, &names)
            {
                let is_flag = ["true", "false"].iter().any(|flag| leaf.text.eq_ignore_ascii_case(flag));
                let may_be_public = is_flag || listed.contains(&leaf.place);
                found.insert(Misplaced { may_be_public, item: item.clone(), path: path.to_owned() });
            }
            if found.len() > FINDINGS_MAX {
                found.pop_last();
            }
        }
    }
    found
}

/// Marks each property whose key has one of the `names` as a secret.
fn mark_names(schema: &mut Value, names: &HashSet<String>) {
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten();
    for (_, inner) in properties.filter(|(key, _)| up_to_name(&format!("/{key}"), names).is_some()) {
        match inner.as_object_mut() {
            Some(keywords) => keywords.extend([("secret".to_owned(), true.into())]),
            None => *inner = json!({ "secret": true }),
        }
    }

    match schema {
        Value::Object(map) => map.values_mut().for_each(|inner| mark_names(inner, names)),
        Value::Array(list) => list.iter_mut().for_each(|inner| mark_names(inner, names)),
        _ => {}
    }
}

/// Returns the [`letters`] of each property that is a secret, or is a list or a map of secrets. Each also counts
/// with the name of its parent in front, as in `dbpassword`.
fn secret_names(root: &Value) -> HashSet<String> {
    let mut names = HashSet::new();
    let mut visited = HashSet::new();
    let mut walk = Walk::default();

    let mut pending = vec![("", "", root)];
    while let Some((parent, name, schema)) = pending.pop() {
        if name.len() > KEY_BYTES_MAX || !visited.insert((parent, name, std::ptr::from_ref(schema))) {
            continue;
        }
        if schema::is_secret(schema) && !name.is_empty() {
            names.extend([letters(name), letters(parent) + &letters(name)]);
        }

        for (keyword, argument) in schema.as_object().into_iter().flatten() {
            let members = argument.as_object().into_iter().flatten();
            let next: Vec<_> = match keyword.as_str() {
                "properties" => members.map(|(key, inner)| (name, key.as_str(), inner)).collect(),
                "patternProperties" => members.map(|(_, inner)| (parent, name, inner)).collect(),
                "items" | "additionalProperties" => vec![(parent, name, argument)],
                _ => {
                    let in_place = schema::subschemas_in_place(root, keyword, argument);
                    in_place.into_iter().map(|inner| (parent, name, inner)).collect()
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
        // In `MONKEY`, no capital begins a word.
        let has_lowercase = key.contains(char::is_lowercase);
        let begins_word = |next: char| !next.is_alphanumeric() || (has_lowercase && next.is_uppercase());
        let mut endings = key.match_indices(begins_word).map(|(at, _)| &key[at..]).chain([key]);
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
        let secrets = Secrets::new([&schema], BTreeSet::new());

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
                Vec::from_iter(find(&schema, &secrets, &items, &checked).into_iter().map(|found| found.path))
            };

            assert_eq!(paths(items("app", ""), Items::new()), [path]);
            assert!(paths(items("_", ""), Items::new()).is_empty(), "{text}");
            assert!(paths(items("app", "\n"), items("app", "")).is_empty(), "{text}");
        }
    }

    #[test]
    fn only_a_listed_name_or_a_flag_may_be_public() {
        let db = json!({ "properties": { "password": { "writeOnly": true } } });
        let schema = Bytes::from(json!({ "properties": { "db": db, "demo_password": true } }).to_string());
        let secrets = Secrets::new([&schema], BTreeSet::new());

        for (text, may_be_public) in [
            ("dbPassword: x", Some(false)),
            ("DBPASSWORD: x", Some(false)),
            ("database: {password: 1}", Some(false)),
            ("demo_password: x", Some(true)),
            ("DEMO_PASSWORD: x", Some(true)),
            ("needs_password: true", Some(true)),
            ("NOPASSWORD: x", None),
        ] {
            let items = Items::from([("_.yaml".to_owned(), text.into())]);
            let found = find(&schema, &secrets, &items, &Items::new()).pop_first();
            assert_eq!(found.map(|found| found.may_be_public), may_be_public, "{text}");
        }
    }
}
