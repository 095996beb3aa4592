//! Finds the values that a reader may take for a secret, although the schema marks it under another spelling.
//!
//! Variables and Spring's binding ignore case and separators: `DB_PW`, `db-pw` and `Db.Pw` all stand for `db/pw`. So a
//! name is a secret if any way of cutting it at its separators leads to a mark.

use std::collections::HashMap;

use folkmoot_formats::{pointers, spring};
use serde_json::Value;

use super::schema::{self, Walk};
use crate::error::Result;

/// A longer key is secret only in the spelling of the schema.
pub(super) const KEY_BYTES_MAX: usize = 256;

/// Returns the form in which all spellings of a key are equal.
pub(super) fn letters(key: &str) -> String {
    key.chars().filter(|next| next.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns whether a subschema states that its value is an object or a list.
fn has_parts(schema: &Value) -> bool {
    let keywords = ["properties", "patternProperties", "additionalProperties", "items", "$ref"];
    let has_type = schema["type"] == "object" || schema["type"] == "array";
    has_type || keywords.iter().any(|keyword| schema.get(keyword).is_some())
}

/// Matches names with one schema.
pub(crate) struct Spellings<'a> {
    root: &'a Value,
    /// The properties of each visited subschema, by their [`letters`].
    properties: HashMap<*const Value, HashMap<String, Vec<&'a Value>>>,
}

impl<'a> Spellings<'a> {
    pub fn new(root: &'a Value) -> Self {
        Self { root, properties: HashMap::new() }
    }

    /// Returns whether a JSON pointer spells a secret or a part of one. Fails if `walk` runs out of steps.
    pub fn is_secret(&mut self, walk: &mut Walk, pointer: &str) -> Result<bool> {
        let mut name = String::new();
        for key in pointers::keys(pointer) {
            name.extend(spring::segments(&key).flat_map(|segment| ["/", segment.text]));
        }

        // Each entry holds a subschema, and the rest of the name from its next separator on.
        let mut pending = vec![(self.root, name.as_str())];
        while let Some((schema, rest)) = pending.pop() {
            // `token_ttl` is no part of the text `token`, but `KEYS_A` is one of the object `keys`.
            let ends_key = rest.is_empty() || rest.starts_with('/');
            if schema::is_secret(schema) && (ends_key || has_parts(schema)) {
                return Ok(true);
            }

            let mut next = match rest.get(1..) {
                Some(name) => self.descend(walk, schema, name)?,
                None => Vec::new(),
            };
            for (keyword, argument) in schema.as_object().into_iter().flatten() {
                let in_place = schema::subschemas_in_place(self.root, keyword, argument);
                next.extend(in_place.into_iter().map(|inner| (inner, rest)));
            }
            for entry in next {
                walk.step()?;
                pending.push(entry);
            }
        }
        Ok(false)
    }

    /// Returns each subschema that a start of `name` may select, with the rest of the name.
    fn descend<'n>(
        &mut self,
        walk: &mut Walk,
        schema: &'a Value,
        name: &'n str,
    ) -> Result<Vec<(&'a Value, &'n str)>> {
        let properties = self.properties.entry(std::ptr::from_ref(schema)).or_insert_with(|| {
            let mut properties: HashMap<_, Vec<_>> = HashMap::new();
            for (key, inner) in schema["properties"].as_object().into_iter().flatten() {
                properties.entry(letters(key)).or_default().push(inner);
            }
            properties
        });

        let start = name.bytes().chain([b'/']).take(KEY_BYTES_MAX).enumerate();
        let cuts = start.filter(|(_, byte)| b"/_-".contains(byte)).map(|(at, _)| name.split_at(at));
        let mut declared = Vec::new();
        let mut others = Vec::new();
        for (key, rest) in cuts {
            if let Some(subschemas) = properties.get(&letters(key)) {
                declared.extend(subschemas.iter().map(|inner| (*inner, rest)));
                // A declared `sort_key` is not the `key` of an additional property `sort`.
                others.clear();
            } else if !key.contains('/') {
                let mut subschemas = walk.subschemas_of_property(self.root, schema, key)?;
                let lowercase = key.to_lowercase();
                if lowercase != key && schema.get("patternProperties").is_some() {
                    subschemas.extend(walk.subschemas_of_property(self.root, schema, &lowercase)?);
                }
                if let Ok(index) = key.trim_matches('_').parse() {
                    subschemas.extend(schema::subschemas_of_element(schema, index));
                }
                others.extend(subschemas.into_iter().map(|inner| (inner, rest)));
            }
        }
        declared.extend(others);
        Ok(declared)
    }
}
