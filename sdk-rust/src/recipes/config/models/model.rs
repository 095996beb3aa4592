//! A reader's model as it is stored, without the defaults of its secrets.

use std::collections::BTreeSet;

use bytes::Bytes;
use folkmoot_formats::item::Reading;
use folkmoot_formats::pointers;
use folkmoot_formats::tree::{Items, Selection};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::outline;
use crate::error::{Error, Result};
use crate::recipes::config::secrets::masking::Secrets;
use crate::recipes::config::secrets::schema;

/// The number of the stored form. A model with another one is ignored.
const FORMAT: u32 = 1;
const MODEL_BYTES_MAX: usize = 128 << 10;
const BASES_MAX: usize = 16;
/// The keywords that may repeat a secret, and `title`, which only takes room.
const DROPPED_KEYWORDS: [&str; 5] = ["default", "example", "examples", "title", FIELD_NAME];
/// Has the name of a field in the application's code, if its key is an alias.
const FIELD_NAME: &str = "x-field";

/// A text whose path has one of these words counts as a secret, also without a mark.
const SECRET_WORDS: [&str; 10] = [
    "authorization",
    "password",
    "passwd",
    "passphrase",
    "pwd",
    "secret",
    "token",
    "credential",
    "dsn",
    "salt",
];
/// So does any value whose path ends with one of these.
const SECRET_ENDINGS: [&str; 7] = ["password", "pass", "secret", "token", "key", "keys", "pin"];

/// The settings that a reader expects, and the way in which it builds their tree.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Model {
    format: u32,
    /// A JSON Schema without defaults.
    pub schema: Value,
    /// A tree for each level of [`Declared::defaults`](outline::Declared::defaults), with `***` for each secret.
    defaults: Vec<Value>,
    /// The namespaces that it extends, from the lowest to the highest precedence.
    pub bases: Vec<String>,
    pub profiles: Vec<String>,
}

/// Returns whether a value looks like a secret, by its JSON pointer or its text.
pub(crate) fn may_be_secret(pointer: &str, text: &str) -> bool {
    let letters = String::from_iter(pointer.chars().filter(char::is_ascii_alphabetic)).to_ascii_lowercase();
    let is_number = text.parse::<f64>().is_ok();
    let has_secret_name = SECRET_ENDINGS.iter().any(|ending| letters.ends_with(ending))
        || (!is_number && SECRET_WORDS.iter().any(|word| letters.contains(word)));
    let is_trivial = matches!(text, "" | "true" | "false");
    !is_trivial && (has_secret_name || folkmoot_text::redact_settings(text) != text)
}

impl Model {
    /// Builds the model of a JSON Schema. `hidden` has the secrets that the reader's namespaces mark.
    pub fn new(text: &str, hidden: &Secrets, bases: Vec<String>, profiles: Vec<String>) -> Result<Self> {
        let mut schema = schema::parse(text.as_bytes())?;
        let mut defaults = Vec::new();
        for setting in outline::settings(&schema)? {
            defaults.resize(defaults.len().max(setting.defaults.len()), json!({}));
            for (tree, default) in defaults.iter_mut().zip(&setting.defaults) {
                if let Some(default) = default.clone().filter(|default| !default.is_null()) {
                    setting.insert_into(tree, default);
                }
            }
        }

        schema::edit_subschemas(&mut schema, &|inner| {
            if inner[FIELD_NAME]
                .as_str()
                .is_some_and(|name| may_be_secret(name, if inner["type"] == "string" { "x" } else { "1" }))
            {
                inner["writeOnly"] = true.into();
            }
            if let Value::Object(keywords) = inner {
                keywords.retain(|keyword, _| !DROPPED_KEYWORDS.contains(&keyword.as_str()));
            }
        });
        let model = Self { format: FORMAT, schema, defaults: Vec::new(), bases, profiles };
        let own = model.secrets();
        for tree in &mut defaults {
            hidden.hide_tree(tree);
            own.hide_tree(tree);
        }
        Ok(Self { defaults, ..model })
    }

    /// Returns the value that a setting has if `tree` lacks it, but keeps all others.
    pub fn default_at(&self, pointer: &str, tree: &Value) -> Option<&Value> {
        let mut level = 0;
        let mut parent = tree;
        for (depth, key) in pointers::keys(pointer).enumerate() {
            let inner = parent.get(&key);
            // An object that holds only this setting disappears with it.
            if parent.as_object().is_some_and(|map| inner.is_none() || map.len() > 1) {
                level = depth;
            }
            let Some(inner) = inner else { break };
            if inner.is_null() && depth + 1 < pointers::keys(pointer).count() {
                return None;
            }
            parent = inner;
        }
        self.defaults.get(level)?.pointer(pointer)
    }

    /// Returns the values that the model marks as secret, and those that look like one.
    pub fn secrets(&self) -> Secrets {
        Secrets::new([&Bytes::from(self.schema.to_string())], BTreeSet::new()).guessing(may_be_secret)
    }

    pub fn encode(&self) -> Result<String> {
        let text = json!(self).to_string();
        if text.len() > MODEL_BYTES_MAX || self.bases.len() > BASES_MAX {
            return Err(Error::invalid(format!(
                "model exceeds {MODEL_BYTES_MAX} bytes or extends more than {BASES_MAX} namespaces, shorten its \
                 descriptions or split it bytes={}",
                text.len()
            )));
        }
        Ok(text)
    }

    /// Returns `None` for a text that no reader of this format can have stored.
    pub fn decode(text: &str) -> Option<Self> {
        let model: Self = serde_json::from_str(text).ok().filter(|_| text.len() <= MODEL_BYTES_MAX)?;
        schema::parse(model.schema.to_string().as_bytes()).ok()?;
        (model.format == FORMAT && model.bases.len() <= BASES_MAX).then_some(model)
    }
}

/// Returns the tree that a reader with these profiles builds from `own` and its `bases`, and its other reading.
pub(crate) fn trees(
    reading: Reading,
    profiles: &[String],
    bases: &[Items],
    own: &Items,
) -> Result<(Value, Value)> {
    let unnamed = String::new();
    let layers = Vec::from_iter(bases.iter().chain([own]).map(|items| (&unnamed, items)));
    let selection = Selection::new(reading, profiles.to_vec()).map_err(Error::parsing)?;
    selection.trees(&layers, |_| String::new()).map_err(Error::parsing)
}
