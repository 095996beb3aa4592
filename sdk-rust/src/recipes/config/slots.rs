//! Replaces single values in the text of an item, and keeps its comments, order and layout.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::formats::{self, Reading};
use super::secrets::{Leaf, Placed};
use super::{properties, yaml};

const NOT_REPLACEABLE: &str =
    "secret cannot be replaced within its document, write it as a quoted text or as an item of its own";

/// A single value, without its quotes and escapes.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Scalar {
    pub text: String,
    /// Whether quotes would change its meaning, as for a number in YAML.
    pub is_literal: bool,
}

impl Scalar {
    pub fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), is_literal: false }
    }

    /// Returns whether the value can stand in a document. A literal gets no quotes, so it must not contain syntax.
    pub fn is_writable(&self) -> bool {
        let is_word = self.text.chars().all(|next| next.is_ascii_alphanumeric() || "+-._:".contains(next));
        let ends_as_value = !self.text.is_empty() && !self.text.ends_with([':', '-']);
        !self.is_literal || (is_word && ends_as_value)
    }
}

/// A value and its bytes in the item, with its quotes.
pub(super) struct Slot {
    pub span: Range<usize>,
    pub value: Scalar,
}

/// The way in which a format writes a text.
#[derive(Clone, Copy)]
enum Quoting {
    /// JSON, TOML and YAML have a common form of string.
    Json,
    Dotenv,
    Properties,
    None,
}

impl Quoting {
    fn write(self, value: &Scalar) -> String {
        let text = &value.text;
        match self {
            _ if value.is_literal => text.clone(),
            Self::Json => format!("\"{}\"", escape(text, "\"\\\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}")),
            Self::Dotenv => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
            // A separator at the start of a value would count as the end of the key.
            Self::Properties if text.starts_with([' ', '=', ':']) => format!("\\{}", escape(text, "\\,")),
            Self::Properties => escape(text, "\\,"),
            Self::None => text.clone(),
        }
    }
}

/// Writes control characters and the `special` ones as `\uXXXX`.
fn escape(text: &str, special: &str) -> String {
    let mut escaped = String::new();
    for next in text.chars() {
        if next.is_control() || special.contains(next) {
            escaped += &format!("\\u{:04x}", u32::from(next));
        } else {
            escaped.push(next);
        }
    }
    escaped
}

/// New values, by the index of their slot.
pub(super) type Replacements = BTreeMap<usize, Scalar>;

/// The text of a valid item, with its values in the order of the text.
pub(super) struct ItemText<'a> {
    path: &'a str,
    text: &'a str,
    quoting: Quoting,
    pub slots: Vec<Slot>,
}

impl<'a> ItemText<'a> {
    /// Returns `None` if the item is invalid.
    pub fn new(path: &'a str, bytes: &'a [u8]) -> Option<Self> {
        // The scanners below rely on valid syntax, and on the limits of the parser.
        let item = formats::parse(path, bytes, Reading::Written).ok()?;
        let whole = str::from_utf8(bytes).ok()?;
        let text = whole.strip_prefix('\u{feff}').unwrap_or(whole);

        let suffix = path.rsplit_once('.').map_or("", |(_, suffix)| suffix).to_ascii_lowercase();
        let (quoting, mut slots) = match &*suffix {
            "json" => (Quoting::Json, json_slots(text)?),
            "toml" => (Quoting::Json, toml_slots(text)?),
            "yaml" | "yml" => (Quoting::Json, yaml::slots(text)?),
            "properties" => (Quoting::Properties, properties::java_slots(text)?),
            "env" => (Quoting::Dotenv, properties::dotenv_slots(text)?),
            _ => {
                let value = Scalar::text(written_text(&item.documents.first()?.value));
                (Quoting::None, vec![Slot { span: 0..text.len(), value }])
            }
        };

        slots.retain(|slot| !slot.value.text.is_empty());
        slots.sort_by_key(|slot| slot.span.start);
        Some(Self { path, text, quoting, slots })
    }

    /// Returns the item with other values.
    pub fn replace(&self, replacements: &Replacements) -> Result<Bytes, String> {
        let mut text = String::new();
        let mut end = 0;
        for (index, value) in replacements {
            let span = &self.slots[*index].span;
            text += self.text.get(end..span.start).ok_or(NOT_REPLACEABLE)?;
            text += &self.quoting.write(value);
            end = span.end;
        }
        text += self.text.get(end..).ok_or(NOT_REPLACEABLE)?;
        Ok(text.into())
    }

    /// Returns the index of the slot of each leaf. YAML's aliases let several leaves share one.
    ///
    /// Only the parsers decide where a value lies in the tree. So each candidate is replaced by its index, and the item
    /// is parsed again.
    fn locate(&self, leaves: &[Leaf]) -> Option<Vec<usize>> {
        let texts: BTreeSet<_> = leaves.iter().map(|leaf| &leaf.text).collect();
        let candidates = self.slots.iter().enumerate().filter(|(_, slot)| texts.contains(&slot.value.text));
        let numbered = candidates.map(|(index, _)| (index, Scalar::text(format!("slot{index}")))).collect();
        let probe = Placed::new(self.path, &self.replace(&numbered).ok()?)?;

        let index_of = |leaf: &Leaf| {
            let index: usize = probe.at(&leaf.place)?.as_str()?.strip_prefix("slot")?.parse().ok()?;
            (self.slots.get(index)?.value.text == leaf.text).then_some(index)
        };
        leaves.iter().map(index_of).collect()
    }
}

/// Replaces the `leaves` of an item by the results of `convert`.
///
/// Fails unless writing the old values into the same slots would give each kind of reader the same documents. So an
/// encryption cannot change the meaning of an item.
pub(super) fn rewrite(
    path: &str,
    bytes: &Bytes,
    leaves: &[Leaf],
    mut convert: impl FnMut(&Leaf, &Scalar) -> Result<Scalar, String>,
) -> Result<Bytes, String> {
    if leaves.is_empty() {
        return Ok(bytes.clone());
    }
    let item = ItemText::new(path, bytes).ok_or(NOT_REPLACEABLE)?;
    let indexes = item.locate(leaves).ok_or(NOT_REPLACEABLE)?;

    let old: Replacements = indexes.iter().map(|index| (*index, item.slots[*index].value.clone())).collect();
    if !old.values().all(Scalar::is_writable) || !means_the_same(path, bytes, &item.replace(&old)?) {
        return Err(NOT_REPLACEABLE.to_owned());
    }

    let mut new = Replacements::new();
    for (index, leaf) in BTreeMap::from_iter(indexes.into_iter().zip(leaves)) {
        new.insert(index, convert(leaf, &old[&index]).map_err(|why| leaf.error(&why))?);
    }
    item.replace(&new)
}

/// Returns whether two texts of an item have the same documents in every reading.
pub(super) fn means_the_same(path: &str, one: &[u8], other: &[u8]) -> bool {
    let documents = |bytes, reading| {
        let item = formats::parse(path, bytes, reading).ok()?;
        Some(Vec::from_iter(item.documents.into_iter().map(|document| document.value)))
    };
    let readings = [Reading::Default, Reading::Alternative, Reading::Written, Reading::Spring];
    readings.into_iter().all(|reading| documents(one, reading) == documents(other, reading))
}

/// Returns the text of a single value of [`Reading::Written`].
pub(super) fn written_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn json_slots(text: &str) -> Option<Vec<Slot>> {
    let is_syntax = |next: char| next.is_ascii_whitespace() || "{}[],:".contains(next);
    let mut slots = Vec::new();
    let mut rest = text.trim_start_matches(is_syntax);
    while !rest.is_empty() {
        let (value, length) = if rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
            (Scalar::text(strings.next()?.ok()?), strings.byte_offset())
        } else {
            let word = rest.split(is_syntax).next()?;
            (Scalar { text: word.to_owned(), is_literal: true }, word.len())
        };

        let start = text.len() - rest.len();
        let is_key = rest[length..].trim_start().starts_with(':');
        if !is_key {
            slots.push(Slot { span: start..start + length, value });
        }
        rest = rest[length..].trim_start_matches(is_syntax);
    }
    Some(slots)
}

fn toml_slots(text: &str) -> Option<Vec<Slot>> {
    let table = DeTable::parse(text).ok()?;
    let mut slots = Vec::new();
    let mut pending = Vec::from_iter(table.get_ref().values());
    while let Some(node) = pending.pop() {
        let span = node.span();
        match node.get_ref() {
            DeValue::Table(table) => pending.extend(table.values()),
            DeValue::Array(list) => pending.extend(list.iter()),
            DeValue::String(string) => slots.push(Slot { span, value: Scalar::text(string.to_string()) }),
            other => {
                // Readers receive a date as its text.
                let is_literal = !matches!(other, DeValue::Datetime(_));
                let value = Scalar { text: text.get(span.clone())?.to_owned(), is_literal };
                slots.push(Slot { span, value });
            }
        }
    }
    Some(slots)
}
