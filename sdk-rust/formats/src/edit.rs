//! Sets, inserts or removes one value in the text of an item, and keeps the rest of the text (CF-27).
//!
//! The editor only proposes edits. Each one is parsed again, and is used only if exactly the addressed value has changed.

use std::ops::Range;

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::item::{self, Reading};
use crate::slots::{self, ItemText, Scalar, Slot, written_text};
use crate::{pointers, scalars};

const BLANKS: [char; 2] = [' ', '\t'];
const LINE_BREAKS: [char; 2] = ['\r', '\n'];

/// The position of a single value in an item.
#[derive(Clone, PartialEq, Eq)]
pub struct Position {
    /// Index among the item's documents.
    pub document: usize,
    /// JSON pointer within that document.
    pub pointer: String,
}

impl Position {
    fn get<'a>(&self, documents: &'a [Value]) -> Option<&'a Value> {
        documents.get(self.document)?.pointer(&self.pointer)
    }
}

/// Returns the item with `text` as the value at `position`; `None` if that value cannot be changed alone.
pub fn set(path: &str, bytes: &[u8], position: &Position, text: &str) -> Option<Bytes> {
    let editor = Editor::new(path, bytes, position)?;
    let slot = editor.slot()?;
    if slot.value.text == text && !position.get(&editor.documents)?.is_null() {
        return Some(Bytes::copy_from_slice(bytes));
    }

    let (edited, is_quoted) = editor.replace(slot, text)?;
    if slot.value.is_literal && is_quoted && !position.get(&editor.documents)?.is_null() {
        tracing::warn!(
            item = path,
            value = position.pointer,
            "the value needs quotes, so it is a string from now on; publish the whole item to undo that"
        );
    }
    Some(edited)
}

/// Returns the item with a new key at `position`, after the last single value of its map; `None` if that fails.
pub fn insert(path: &str, bytes: &[u8], position: &Position, text: &str) -> Option<Bytes> {
    let (parent, _) = position.pointer.rsplit_once('/')?;
    let key = pointers::keys(&position.pointer).last()?;
    let mut expected = documents(path, bytes)?;
    let map = expected.get_mut(position.document)?.pointer_mut(parent)?.as_object_mut()?;
    let (last, _) = map.iter().rfind(|(_, value)| is_single(value))?;

    let sibling = Position { pointer: pointers::join(parent, last), ..*position };
    let editor = Editor::new(path, bytes, &sibling)?;
    // In YAML, a text makes the editor quote a value that Spring would misread.
    let placeholder = if editor.is_yaml() { "x" } else { "0" };
    map.insert(key.clone(), scalars::plain(placeholder, Reading::Written));

    let insertions = editor.insertions(editor.slot()?, &key, placeholder)?;
    let mut edits = insertions.iter().filter_map(|(at, new)| editor.splice(&(*at..*at), new));
    let inserted = edits.find(|edited| documents(path, edited).as_ref() == Some(&expected))?;
    let editor = Editor::new(path, &inserted, position)?;
    Some(editor.replace(editor.slot()?, text)?.0)
}

/// Returns the item without the value at `position`; `None` if that value cannot be removed alone.
pub fn remove(path: &str, bytes: &[u8], position: &Position) -> Option<Bytes> {
    let editor = Editor::new(path, bytes, position)?;
    let removals = removals(editor.item.text, editor.slot()?)?;
    let mut edits = removals.iter().filter_map(|(span, new)| editor.splice(span, new));
    edits.find(|edited| editor.is_only_removed(edited))
}

fn documents(path: &str, bytes: &[u8]) -> Option<Vec<Value>> {
    let item = item::parse(path, bytes, Reading::Written).ok()?;
    Some(item.documents.into_iter().map(|document| document.value).collect())
}

/// Returns whether a value is neither an object nor a list.
pub fn is_single(value: &Value) -> bool {
    !value.is_object() && !value.is_array()
}

struct Editor<'a> {
    item: ItemText<'a>,
    byte_order_mark: &'a [u8],
    suffix: String,
    documents: Vec<Value>,
    position: &'a Position,
}

impl<'a> Editor<'a> {
    fn new(path: &'a str, bytes: &'a [u8], position: &'a Position) -> Option<Self> {
        let item = ItemText::with_empty_values(path, bytes)?;
        let byte_order_mark = bytes.strip_suffix(item.text.as_bytes())?;
        let documents = documents(path, bytes)?;
        Some(Self { item, byte_order_mark, suffix: item::suffix(path), documents, position })
    }

    fn is_yaml(&self) -> bool {
        matches!(&*self.suffix, "yaml" | "yml")
    }

    /// Finds the value in the text.
    fn slot(&self) -> Option<&Slot> {
        let old = self.position.get(&self.documents)?;
        let old_text = written_text(old);
        let numbered = self.item.numbered(|value| match old {
            Value::Null => value.is_literal && scalars::yaml_1_2(&value.text) == Ok(Value::Null),
            _ => value.text == old_text,
        })?;

        let probe = documents(self.item.path, &numbered)?;
        self.item.slots.get(slots::number_in(self.position.get(&probe)?)?)
    }

    /// Returns the item with `text` in `slot`, and whether that needs double quotes.
    fn replace(&self, slot: &Slot, text: &str) -> Option<(Bytes, bool)> {
        let gap = self.item.gap(&slot.span);
        let comment = self.block_comment(slot);
        self.spellings(slot, text).into_iter().find_map(|new| {
            let edited = self.splice(&slot.span, &format!("{gap}{new}{comment}"))?;
            self.is_only_set(&edited, text).then(|| (edited, new.starts_with('"')))
        })
    }

    /// Returns the ways to add an entry after that of `slot`, the tidiest first. Each is an offset and a text.
    fn insertions(&self, slot: &Slot, key: &str, value: &str) -> Option<Vec<(usize, String)>> {
        let text = self.item.text;
        let before = text.get(..slot.entry_start)?;
        let margin = &before[before.rfind(LINE_BREAKS).map_or(0, |at| at + 1)..];
        let line_end = slot.span.end + text.get(slot.span.end..)?.split(LINE_BREAKS).next()?.len();

        let is_first_in_line = margin.trim_start_matches([' ', '\t', '-']).is_empty();
        let line_break = if text.contains("\r\n") { "\r\n" } else { "\n" };
        let new_line = format!("{line_break}{}", margin.replace('-', " "));
        let sign = if self.suffix == "toml" { " =" } else { ":" };

        let mut insertions = Vec::new();
        for key in [key.to_owned(), Value::from(key).to_string()] {
            let entry = format!("{key}{sign} {value}");
            if is_first_in_line {
                insertions.push((line_end, format!("{new_line}{entry}")));
                insertions.push((slot.span.end, format!(",{new_line}{entry}")));
            }
            insertions.push((slot.span.end, format!(", {entry}")));
        }
        Some(insertions)
    }

    /// Returns the comment in a YAML block's header, as in `| # why`, which lies within the slot.
    fn block_comment(&self, slot: &Slot) -> &str {
        let old = self.item.text.get(slot.span.clone()).unwrap_or_default();
        let header = old.split(LINE_BREAKS).next().unwrap_or_default();
        match header.find(BLANKS) {
            Some(start) if self.is_yaml() && header.starts_with(['|', '>']) => &header[start..],
            _ => "",
        }
    }

    /// Returns the ways to write `text` into `slot`, beginning with the style of the old value.
    fn spellings(&self, slot: &Slot, text: &str) -> Vec<String> {
        let old = self.item.text.get(slot.span.clone()).unwrap_or_default();
        let escaped = self.item.spell(&Scalar::text(text));
        let is_printable = !text.contains(|next: char| next.is_control() || slots::INVISIBLE.contains(next));
        if !is_printable {
            return vec![escaped];
        }
        if self.suffix == "properties" {
            return vec![text.to_owned(), escaped];
        }

        let was_literal = slot.value.is_literal || slot.value.text.starts_with(slots::LITERAL_PREFIX);
        let was_quoted = !was_literal && old.starts_with(['"', '\'', '|', '>']);
        // Parsers disagree about other characters outside of quotes.
        let is_word = text.chars().all(|next| next.is_alphanumeric() || "+-._/:@".contains(next));
        // A text must not turn into something else for Spring, as `no` and `0123` would.
        let is_misread =
            self.is_yaml() && !was_literal && scalars::yaml_1_1(text).is_some_and(|read| read != text);

        let mut spellings = Vec::new();
        if !was_quoted && is_word && !is_misread {
            spellings.push(text.to_owned());
        }
        if old.starts_with('\'') {
            spellings.push(format!("'{text}'"));
        }
        spellings.push(Value::from(text).to_string());
        spellings
    }

    fn splice(&self, span: &Range<usize>, new: &str) -> Option<Bytes> {
        let before = self.item.text.get(..span.start)?;
        let after = self.item.text.get(span.end..)?;
        Some([self.byte_order_mark, before.as_bytes(), new.as_bytes(), after.as_bytes()].concat().into())
    }

    /// Returns whether the value reads as `text` in `edited`, and all others are unchanged.
    fn is_only_set(&self, edited: &[u8], text: &str) -> bool {
        let Some(actual) = documents(self.item.path, edited) else { return false };
        let Some(new) = self.position.get(&actual) else { return false };

        let mut expected = self.documents.clone();
        if let Some(value) = expected[self.position.document].pointer_mut(&self.position.pointer) {
            value.clone_from(new);
        }
        is_single(new) && written_text(new) == text && actual == expected
    }

    /// Returns whether the value is missing from `edited`, and all others are unchanged.
    fn is_only_removed(&self, edited: &[u8]) -> bool {
        let Some(actual) = documents(self.item.path, edited) else { return false };
        // In these formats, `a` may exist only as a part of the key `a.b`, and then disappears with it.
        let has_implicit_parents = matches!(&*self.suffix, "properties" | "toml");

        let mut expected = self.documents.clone();
        let mut pointer = self.position.pointer.as_str();
        while let Some((parent, _)) = pointer.rsplit_once('/') {
            let key = pointers::keys(pointer).last().unwrap_or_default();
            let container = expected[self.position.document].pointer_mut(parent);
            let Some(remaining) = container.and_then(|container| remove_child(container, &key)) else {
                return false;
            };
            if actual == expected {
                return true;
            }
            if remaining > 0 || !has_implicit_parents {
                return false;
            }
            pointer = parent;
        }

        // A document disappears with its last property.
        expected.remove(self.position.document) == Value::Object(Map::new()) && actual == expected
    }
}

/// Removes a key or an index. Returns the number of children that remain.
fn remove_child(container: &mut Value, key: &str) -> Option<usize> {
    if let Value::Object(map) = container {
        map.remove(key)?;
        return Some(map.len());
    }
    let list = container.as_array_mut()?;
    let index = key.parse().ok().filter(|index| *index < list.len())?;
    list.remove(index);
    Some(list.len())
}

/// Returns the edits that may remove a value with its key, the tidiest first. Each is a span and its new text.
fn removals(text: &str, slot: &Slot) -> Option<Vec<(Range<usize>, &'static str)>> {
    let start = slot.entry_start;
    let end = slot.span.end;
    let before = text.get(..start)?;
    let after = text.get(end..)?;
    let offset_of = |rest: &str| text.len() - rest.len();
    let mut removals = Vec::new();

    // Its lines, with the comment at their end.
    let line_start = before.rfind(LINE_BREAKS).map_or(0, |at| at + 1);
    let (trailer, line_end) = after.split_at(after.find(LINE_BREAKS).unwrap_or(after.len()));
    let trailer = trailer.trim_start_matches([' ', '\t', ',']);
    if trailer.is_empty() || trailer.starts_with('#') {
        let next_line = line_end.strip_prefix("\r\n").or(line_end.get(1..)).unwrap_or_default();
        removals.push((line_start..offset_of(next_line), ""));
    }

    // The entry with one of the commas around it, or alone.
    if let Some(rest) = after.trim_start().strip_prefix(',') {
        removals.push((start..offset_of(rest.trim_start_matches(BLANKS)), ""));
    }
    if let Some(kept) = before.trim_end().strip_suffix(',') {
        removals.push((kept.len()..end, ""));
    }
    removals.push((start..offset_of(after.trim_start()), ""));

    // Without its last entry, a YAML block would be a null. A dash needs no indentation, but a bracket does.
    removals.push((start..end, "{}"));
    if let Some(kept) = before.trim_end_matches(BLANKS).strip_suffix('-') {
        removals.push((kept.len()..end, "[]"));
        removals.push((kept.len()..end, "  []"));
    }
    Some(removals)
}
