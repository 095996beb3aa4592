//! Replaces single values in the text of an item, and keeps its comments, order and layout.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use crate::item::{self, Reading};
pub use crate::values::{Scalar, Slot, written_text};
use crate::{properties, yaml};

/// The error for a value that can't be replaced in place.
pub const NOT_REPLACEABLE: &str =
    "secret cannot be replaced within its document, write it as a quoted text or as an item of its own";

/// Begins the ciphertext of a [literal](Scalar::is_literal), which loses its quotes when it is decrypted.
pub const LITERAL_PREFIX: &str = "folkmoot-age-literal:";

/// Characters that some parsers drop, refuse or take for a line break.
pub const INVISIBLE: &str = "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}";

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
            Self::Json => format!("\"{}\"", escape(text, &format!("\"\\{INVISIBLE}"))),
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
pub type Replacements = BTreeMap<usize, Scalar>;

/// The text of a valid item, with its values in the order of the text.
pub struct ItemText<'a> {
    /// The item's path, whose suffix selects the format.
    pub path: &'a str,
    /// The item without its byte order mark.
    pub text: &'a str,
    quoting: Quoting,
    /// Its values.
    pub slots: Vec<Slot>,
}

impl<'a> ItemText<'a> {
    /// Returns `None` if the item is invalid.
    pub fn new(path: &'a str, bytes: &'a [u8]) -> Option<Self> {
        let mut item = Self::with_empty_values(path, bytes)?;
        item.slots.retain(|slot| !slot.value.text.is_empty());
        Some(item)
    }

    /// Like [`Self::new`], but empty texts have slots too.
    pub fn with_empty_values(path: &'a str, bytes: &'a [u8]) -> Option<Self> {
        // The scanners below rely on valid syntax, and on the limits of the parser.
        let item = item::parse(path, bytes, Reading::Written).ok()?;
        let whole = str::from_utf8(bytes).ok()?;
        let text = whole.strip_prefix('\u{feff}').unwrap_or(whole);

        let (quoting, mut slots) = match &*item::suffix(path) {
            "json" => (Quoting::Json, json_slots(text)?),
            "toml" => (Quoting::Json, toml_slots(text)?),
            "yaml" | "yml" => (Quoting::Json, yaml::slots(text)?),
            "properties" => (Quoting::Properties, properties::java_slots(text)?),
            "env" => (Quoting::Dotenv, properties::dotenv_slots(text)?),
            _ => {
                let value = Scalar::text(written_text(&item.documents.first()?.value));
                (Quoting::None, vec![Slot { entry_start: 0, span: 0..text.len(), value }])
            }
        };

        slots.sort_by_key(|slot| slot.span.start);
        Some(Self { path, text, quoting, slots })
    }

    /// Returns a value with the quotes and escapes of the item's format.
    pub fn spell(&self, value: &Scalar) -> String {
        self.quoting.write(value)
    }

    /// Returns the item with each candidate replaced by the index of its slot, which [`number_in`] reads.
    ///
    /// Only the parsers decide where a value lies in the tree, so parsing the result shows which slot holds which value.
    pub fn numbered(&self, is_candidate: impl Fn(&Scalar) -> bool) -> Option<Bytes> {
        let candidates = self.slots.iter().enumerate().filter(|(_, slot)| is_candidate(&slot.value));
        let numbers = candidates.map(|(index, _)| (index, Scalar::text(format!("slot{index}"))));
        self.replace(&numbers.collect()).ok()
    }

    /// Returns the blank that must precede a new value, where YAML has nothing after a key's colon.
    pub fn gap(&self, span: &Range<usize>) -> &'static str {
        if span.is_empty() && matches!(self.quoting, Quoting::Json) { " " } else { "" }
    }

    /// Returns the item with other values.
    pub fn replace(&self, replacements: &Replacements) -> Result<Bytes, String> {
        let mut text = String::new();
        let mut end = 0;
        for (index, value) in replacements {
            let span = &self.slots[*index].span;
            text += self.text.get(end..span.start).ok_or(NOT_REPLACEABLE)?;
            text += self.gap(span);
            text += &self.spell(value);
            end = span.end;
        }
        text += self.text.get(end..).ok_or(NOT_REPLACEABLE)?;
        Ok(text.into())
    }
}

/// Returns the index of the slot that holds a value of a [numbered](ItemText::numbered) item.
pub fn number_in(value: &Value) -> Option<usize> {
    value.as_str()?.strip_prefix("slot")?.parse().ok()
}

/// Returns whether two texts of an item have the same documents in every reading.
pub fn means_the_same(path: &str, one: &[u8], other: &[u8]) -> bool {
    let documents = |bytes, reading| {
        let item = item::parse(path, bytes, reading).ok()?;
        Some(Vec::from_iter(item.documents.into_iter().map(|document| document.value)))
    };
    let readings = [Reading::Default, Reading::Alternative, Reading::Written, Reading::Spring];
    readings.into_iter().all(|reading| documents(one, reading) == documents(other, reading))
}

fn json_slots(text: &str) -> Option<Vec<Slot>> {
    let is_syntax = |next: char| next.is_ascii_whitespace() || "{}[],:".contains(next);
    let mut slots = Vec::new();
    let mut key_start = None;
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
        if let Some(after_key) = rest[length..].trim_start().strip_prefix(':') {
            let has_single_value = !after_key.trim_start().starts_with(['{', '[']);
            key_start = has_single_value.then_some(start);
        } else {
            slots.push(Slot {
                entry_start: key_start.take().unwrap_or(start),
                span: start..start + length,
                value,
            });
        }
        rest = rest[length..].trim_start_matches(is_syntax);
    }
    Some(slots)
}

fn toml_slots(text: &str) -> Option<Vec<Slot>> {
    let table = DeTable::parse(text).ok()?;
    let mut slots = Vec::new();
    let mut pending = Vec::from_iter(table.get_ref().iter().map(|(key, node)| (key.span().start, node)));
    while let Some((entry_start, node)) = pending.pop() {
        let span = node.span();
        match node.get_ref() {
            DeValue::Table(table) => pending.extend(table.iter().map(|(key, node)| (key.span().start, node))),
            DeValue::Array(list) => pending.extend(list.iter().map(|node| (node.span().start, node))),
            DeValue::String(string) => {
                let value = Scalar::text(item::toml_string(string, text.get(span.clone())?));
                slots.push(Slot { entry_start, span, value });
            }
            other => {
                // Readers receive a date as its text.
                let is_literal = !matches!(other, DeValue::Datetime(_));
                let value = Scalar { text: text.get(span.clone())?.to_owned(), is_literal };
                slots.push(Slot { entry_start, span, value });
            }
        }
    }
    Some(slots)
}
