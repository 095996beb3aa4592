//! Converts trees to the values of templates, and those values to text.

use std::fmt::{self, Write as _};
use std::sync::Arc;

use folkmoot_client::unstable::config::Marked;
use minijinja::value::{Object, ObjectRepr, Serde, ValueKind};
use minijinja::{Error, Value};
use serde_json::Value as Json;

use super::errors::refusal;
use crate::commands::config::literals;

/// YAML limits a key without a leading `?` to 1024 characters.
const YAML_KEY_BYTES_MAX: usize = 1000;

/// A number or a boolean of a document that would print differently, such as `0.50` or `False`.
#[derive(Debug)]
struct Literal {
    text: String,
    meaning: Value,
}

impl Object for Literal {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn is_true(self: &Arc<Self>) -> bool {
        self.meaning.is_true()
    }

    fn render(self: &Arc<Self>, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// Converts a configuration or a parsed document, and keeps its order.
///
/// A number or a boolean that would print differently, such as `1.10` or `False`, is a [`Marked`] string in `tree`.
pub fn from_tree(tree: &Json) -> Value {
    match tree {
        Json::Object(map) => {
            Value::from_pairs(map.iter().map(|(name, value)| (name.as_str(), from_tree(value))))
        }
        Json::Array(items) => items.iter().map(from_tree).collect(),
        Json::String(string) => {
            let Marked { text, is_literal } = Marked::decode(string);
            match is_literal.then(|| spelled(text)).flatten() {
                Some(meaning) => Value::from_object(Literal { text: text.to_owned(), meaning }),
                None => text.into(),
            }
        }
        scalar => Serde(scalar).into(),
    }
}

/// Returns the number or the boolean that a text spells.
pub fn spelled(text: &str) -> Option<Value> {
    literals::meaning(text).map(|meaning| Serde(meaning).into())
}

/// Returns the value to compute with: a literal loses its spelling, and all others stay.
pub fn meaning(value: &Value) -> Value {
    value.downcast_object_ref::<Literal>().map_or(value, |literal| &literal.meaning).clone()
}

/// Returns the characters of a text or a literal.
pub fn written(value: &Value) -> Option<&str> {
    value.downcast_object_ref::<Literal>().map(|literal| literal.text.as_str()).or(value.as_str())
}

/// Restores the marks that [`from_tree`] has read, so that they survive a serializer.
pub fn with_marks(value: &Value) -> Result<Value, Error> {
    if let Some(text) = written(value) {
        return Ok(Marked { text, is_literal: value.as_str().is_none() }.encode().into());
    }

    match value.kind() {
        ValueKind::Map => {
            let mut pairs = Vec::new();
            for key in value.try_iter()? {
                let inner = with_marks(&value.get_item(&key)?)?;
                pairs.push((written(&key).map(Value::from).unwrap_or(key), inner));
            }
            Ok(Value::from_pairs(pairs))
        }
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.map(|item| with_marks(&item)).collect(),
        _ => Ok(value.clone()),
    }
}

/// Converts bytes to a text. If they are not UTF-8, the template fails where it uses them.
pub fn from_bytes(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes).map_or_else(|_| not_text().into(), Value::from)
}

fn not_text() -> Error {
    refusal("value is not UTF-8")
}

/// Returns the value, unless it is undefined. Its parts may be.
pub fn defined(value: &Value) -> Result<&Value, Error> {
    match value.kind() {
        // Reading any attribute provokes the engine's own error, which names the origin of the value.
        ValueKind::Undefined => value.get_attr("").map(|_| value),
        ValueKind::Invalid => Err(not_text()),
        _ => Ok(value),
    }
}

/// Fails if the value or a part of it is undefined, which the engine would print even in its strict mode.
pub fn check_defined(value: &Value) -> Result<(), Error> {
    match defined(value)?.kind() {
        ValueKind::Map => value.try_iter()?.try_for_each(|key| check_defined(&value.get_item(&key)?)),
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(|item| check_defined(&item)),
        _ => Ok(()),
    }
}

fn to_tree(value: &Value) -> Result<Json, Error> {
    check_defined(value)?;
    serde_json::to_value(with_marks(value)?).map_err(|_| refusal("keys of a map must be texts or numbers"))
}

/// Returns the text that `config exec` would pass. Jinja would print as Python does: `True`, `None`, `['a']`.
pub fn to_text(value: &Value) -> Result<String, Error> {
    if let Some(text) = written(value) {
        return Ok(text.to_owned());
    }
    match to_tree(value)? {
        Json::Null => Err(refusal("value is null, supply a text with default(TEXT, true)")),
        other => Ok(literals::text_of(&other)),
    }
}

/// Returns YAML in block style, without a final line break.
pub fn to_yaml(value: &Value) -> Result<String, Error> {
    let mut yaml = String::new();
    write_yaml(&mut yaml, &to_tree(value)?, "")?;
    Ok(yaml.trim_start().to_owned())
}

/// Appends a value after its key or dash.
fn write_yaml(out: &mut String, tree: &Json, indent: &str) -> fmt::Result {
    let deeper = format!("{indent}  ");
    match tree {
        Json::Object(map) if !map.is_empty() => map.iter().try_for_each(|(name, value)| {
            let key = yaml_text(name);
            if key.len() > YAML_KEY_BYTES_MAX {
                write!(out, "\n{indent}? {key}\n{indent}:")?;
            } else {
                write!(out, "\n{indent}{key}:")?;
            }
            write_yaml(out, value, &deeper)
        }),
        Json::Array(items) if !items.is_empty() => items.iter().try_for_each(|item| {
            write!(out, "\n{indent}-")?;
            write_yaml(out, item, &deeper)
        }),
        Json::String(text) => match Marked::decode(text) {
            Marked { text, is_literal: true } => write!(out, " {text}"),
            Marked { text, .. } => write!(out, " {}", yaml_text(text)),
        },
        other => write!(out, " {other}"),
    }
}

/// Returns a text as a YAML scalar. Quotes all but simple words, because the reader may follow YAML 1.1, where `no` is
/// false and `1:30` is 90.
fn yaml_text(text: &str) -> String {
    const KEYWORDS: [&str; 12] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];
    let is_word = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./".contains(letter));
    if is_word && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text)) {
        return text.to_owned();
    }

    let mut quoted = String::new();
    for letter in Json::from(text).to_string().chars() {
        match letter {
            // JSON allows these characters. YAML forbids them, or reads them as line breaks.
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                quoted += &format!("\\u{:04x}", u32::from(letter));
            }
            _ => quoted.push(letter),
        }
    }
    quoted
}
