//! Parses one item. No error repeats a value, because it may be a secret (C-11).

use std::fmt;
use std::ops::Range;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::error::{Error, ErrorKind, Result};
use crate::limits::{TreeSize, check_document};
use crate::profiles::{self, Profiles, Settings};
pub use crate::reading::Reading;
use crate::reading::{Content, DEPTH_MAX};
use crate::scalars::{self, NOT_FINITE, TOO_LARGE};
use crate::{marks, properties, spring, yaml};

/// One document of an item.
pub struct Document {
    /// Its content.
    pub value: Value,
    /// When it applies.
    pub settings: Settings,
}

/// A parsed item.
pub struct Item {
    /// Its path without the suffix.
    pub place: String,
    /// If there are several, each is an object.
    pub documents: Vec<Document>,
    reading: Reading,
}

impl Item {
    /// Returns the names of the item's place in the tree.
    pub fn names(&self) -> Vec<&str> {
        names(&self.place)
    }

    /// Returns the settings of its documents.
    pub fn settings(&self) -> impl Iterator<Item = &Settings> {
        self.documents.iter().map(|document| &document.settings)
    }

    /// Merges the documents that apply to the `active` profiles, without their conditions. Later ones take precedence.
    pub fn value(&self, active: &Profiles) -> Value {
        if self.documents.is_empty() {
            return Value::Null;
        }

        let mut merged = Map::new();
        for document in self.documents.iter().filter(|document| document.settings.applies(active)) {
            let mut map = match document.value.clone() {
                Value::Object(map) => map,
                // `parse` accepts a value that is no object only as an item's single document.
                only => return only,
            };
            if document.settings.is_conditional() {
                spring::retain(&mut map, "", &mut |name, _| !profiles::is_condition(name));
            }
            match self.reading {
                Reading::Spring => spring::override_properties(&mut merged, map),
                _ => spring::override_tree(&mut merged, map),
            }
        }
        merged.into()
    }
}

/// A JSON value. Parsing rejects duplicate keys.
struct Strict(Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictVisitor).map(Strict)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        match Number::from_f64(value) {
            Some(number) => Ok(number.into()),
            None => Err(E::custom(NOT_FINITE)),
        }
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(Strict(value)) = sequence.next_element()? {
            values.push(value);
        }
        Ok(values.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((key, Strict(value))) = entries.next_entry::<String, Strict>()? {
            if map.contains_key(&key) {
                return Err(de::Error::custom(format!("duplicate key {key:?}")));
            }
            map.insert(key, value);
        }
        Ok(map.into())
    }
}

/// Returns the line and the column of a byte offset, for an error.
fn position(text: &str, offset: usize) -> String {
    let mut lines = text.get(..offset).unwrap_or(text).split('\n');
    let line = lines.clone().count();
    let column = lines.next_back().map_or(0, str::len) + 1;
    format!("line={line} column={column}")
}

/// Returns the positions of the numbers in valid JSON.
fn json_numbers(text: &str) -> Vec<Range<usize>> {
    let bytes = text.as_bytes();
    let mut numbers = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let start = at;
        at += 1;
        match bytes[start] {
            // Skip a string with its escapes and its closing quote, because it may contain digits.
            b'"' => {
                while at < bytes.len() && bytes[at] != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at += 1;
            }
            b'-' | b'0'..=b'9' => {
                let ends = |byte: &u8| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
                at = bytes[start..].iter().position(ends).map_or(bytes.len(), |length| start + length);
                numbers.push(start..at);
            }
            _ => {}
        }
    }
    numbers
}

/// Parses JSON. Rejects duplicate keys and integers above 64 bits. Except in the default and alternative readings, a
/// number that would print differently becomes its written text.
fn json(text: &str, reading: Reading) -> Result<Value, String> {
    let parse =
        |text: &str| serde_json::from_str(text).map(|Strict(value)| value).map_err(|error| error.to_string());
    let value = parse(text)?;

    // The parser silently converts an integer that exceeds 64 bits to a float.
    let numbers = json_numbers(text);
    let is_too_large = |number: &str| scalars::is_integer(number) && scalars::integer(number, 10).is_err();
    if let Some(span) = numbers.iter().find(|span| is_too_large(&text[span.start..span.end])) {
        return Err(format!("{TOO_LARGE} {}", position(text, span.start)));
    }
    if matches!(reading, Reading::Default | Reading::Alternative) {
        return Ok(value);
    }

    // The parser does not return the text of a number, so those that would change get quotes.
    let mut quoted = String::new();
    let mut end = 0;
    for span in numbers {
        quoted += &text[end..span.start];
        end = span.end;
        quoted += &scalars::plain(&text[span], Reading::Written).to_string();
    }
    parse(&(quoted + &text[end..]))
}

fn toml(text: &str, reading: Reading) -> Result<Value, String> {
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        format!("{} {}", error.message(), position(text, offset))
    })?;
    toml_table(table.get_ref(), text, reading)
}

/// Converts a table, with its keys in the order in which they stand in `text`, the whole document.
fn toml_table(table: &DeTable<'_>, text: &str, reading: Reading) -> Result<Value, String> {
    let mut entries = Vec::from_iter(table);
    entries.sort_by_key(|(key, _)| key.span().start);
    entries
        .into_iter()
        .map(|(key, value)| Ok((key.get_ref().to_string(), toml_value(value, text, reading)?)))
        .collect()
}

/// Returns a parsed string with the line breaks of Unix. The library keeps those of the file, and escapes must stay.
pub fn toml_string(parsed: &str, written: &str) -> String {
    if written.contains("\r\n")
        && let Ok(value) = DeValue::parse(&written.replace("\r\n", "\n"))
        && let DeValue::String(string) = value.get_ref()
    {
        return string.to_string();
    }
    parsed.to_owned()
}

/// Converts a value of the document `text`. A date becomes its written text.
fn toml_value(value: &Spanned<DeValue<'_>>, text: &str, reading: Reading) -> Result<Value, String> {
    let written = text.get(value.span()).unwrap_or_default();
    let number = match value.get_ref() {
        DeValue::Table(table) => return toml_table(table, text, reading),
        DeValue::Array(list) => return list.iter().map(|value| toml_value(value, text, reading)).collect(),
        DeValue::String(string) => return Ok(toml_string(string, written).into()),
        DeValue::Boolean(flag) => return Ok((*flag).into()),
        DeValue::Datetime(_) => return Ok(written.into()),
        DeValue::Integer(integer) => scalars::integer(integer.as_str(), integer.radix()),
        DeValue::Float(float) => scalars::float(float.as_str()),
    };
    let number = number.map_err(|why| format!("{why} {}", position(text, value.span().start)))?;
    Ok(if reading == Reading::Written { scalars::as_written(number, written) } else { number })
}

/// Returns the names of a place in the tree.
pub fn names(place: &str) -> Vec<&str> {
    let mut names: Vec<_> = place.split('/').filter(|name| !name.is_empty()).collect();
    names.pop_if(|name| *name == "_");
    names
}

/// Returns the suffix of an item's path in lowercase; empty if it has none.
pub fn suffix(path: &str) -> String {
    path.rsplit_once('.').map_or("", |(_, suffix)| suffix).to_ascii_lowercase()
}

/// Drops what `echo` and editors leave around a plain value: the blank lines around a single line, and the blanks
/// around a number or a boolean.
pub fn without_padding(text: &str) -> &str {
    let trimmed = text.trim_ascii();
    if [Reading::Default, Reading::Alternative]
        .iter()
        .any(|reading| !scalars::plain(trimmed, *reading).is_string())
    {
        return trimmed;
    }

    let mut filled = text.lines().filter(|line| !line.trim_ascii().is_empty());
    match (filled.next(), filled.next()) {
        (Some(only), None) => only,
        (None, _) if text.lines().count() == 1 => text.lines().next().unwrap_or(text),
        _ => text,
    }
}

/// Parses one item, in the format that the suffix of its path names. With an unknown suffix it is one plain value.
pub fn parse(path: &str, bytes: &[u8], reading: Reading) -> Result<Item> {
    let refuse = |why: String| Error::new(ErrorKind::InvalidConfig, format!("{why} path={path:?}"));
    if path.split('/').count() > DEPTH_MAX {
        return Err(refuse(format!("path has more than {DEPTH_MAX} levels")));
    }

    let whole = std::str::from_utf8(bytes).map_err(|error| {
        refuse(format!("item is not UTF-8, save it as UTF-8 and publish it again: {error}"))
    })?;
    // Some editors write a byte order mark, which is not part of the text.
    let text = whole.strip_prefix('\u{feff}').unwrap_or(whole);

    // The item's place in the tree is its path without a known suffix.
    let (mut place, suffix) = path.rsplit_once('.').unwrap_or((path, ""));
    let suffix = suffix.to_ascii_lowercase();
    let single = |value| vec![Content { value, settings: Map::new().into() }];
    // `check_document` counts the characters that can open an object or a list in each format.
    let contents = match &*suffix {
        "json" => check_document(text, "{[").and_then(|()| json(text, reading)).map(single),
        "toml" => check_document(text, "{[.").and_then(|()| toml(text, reading)).map(single),
        "yaml" | "yml" => check_document(text, "{[").and_then(|()| yaml::parse(text, reading)),
        "properties" => check_document(text, "[.").and_then(|()| properties::java(text, reading)),
        "env" => check_document(text, "").and_then(|()| properties::dotenv(text, reading)).map(single),
        "txt" => Ok(single(whole.into())),
        _ => {
            place = path;
            Ok(single(scalars::plain(without_padding(text), reading)))
        }
    };
    let contents = contents.map_err(refuse)?;
    TreeSize::default().add(path, bytes, contents.iter().map(|content| &content.value))?;

    let is_spring_format = matches!(&*suffix, "yaml" | "yml" | "properties");
    // Keys of other formats may need brackets, or Spring would drop their special characters.
    let spell = if is_spring_format { str::to_owned } else { spring::protect };
    let has_several = contents.len() > 1;
    let mut documents = Vec::new();
    for (Content { mut value, settings }, number) in contents.into_iter().zip(1..) {
        if has_several && !value.is_object() {
            let why = "only mappings can be merged, publish this document as an item of its own";
            return Err(refuse(format!("{why} document={number}")));
        }

        let settings = Settings::of(&settings).map_err(|why| refuse(format!("{why} document={number}")))?;
        // An object or a list with elements is flattened into Spring's properties.
        let has_properties = value.is_object() || value.get(0).is_some();
        if reading == Reading::Spring && has_properties {
            let mut properties = Map::new();
            spring::flatten("", &value, spell, &mut properties);
            value = properties.into();
        }
        documents.push(Document { value, settings });
    }
    Ok(Item { place: place.to_owned(), documents, reading })
}

/// Parses a text like an item with this suffix, in [`Reading::Marked`].
///
/// # Errors
/// [`InvalidConfig`](ErrorKind::InvalidConfig) if the text is invalid or too large, or has several documents.
pub fn parse_as_written(suffix: &str, text: &str) -> Result<Value> {
    let mut tree = parse_single(suffix, text, Reading::Written)?;
    marks::mark(&mut tree, &parse_single(suffix, text, Reading::Default)?);
    Ok(tree)
}

/// Parses a text that has at most one document. Returns null if it has none.
fn parse_single(suffix: &str, text: &str, reading: Reading) -> Result<Value> {
    // `parse` selects the format by the suffix of a path.
    let placeholder_path = format!("_.{suffix}");
    let mut documents = parse(&placeholder_path, text.as_bytes(), reading)?.documents;
    if documents.len() > 1 {
        return Err(Error::new(
            ErrorKind::InvalidConfig,
            "text has several documents, store each on its own",
        ));
    }
    Ok(documents.pop().map_or(Value::Null, |document| document.value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn read(path: &str, text: &str) -> Result<Value> {
        Ok(parse(path, text.as_bytes(), Reading::Default)?.value(&Profiles::new()))
    }

    #[test]
    fn cf_3_yaml_has_no_foreign_tags() {
        assert_eq!(read("a.YAML", "---\na: !!str 1\n---\n").unwrap(), json!({"a": "1"}));
        assert!(read("a.yaml", "a: !include b.yaml").unwrap_err().message().contains("tag=!include"));
        for text in ["a: !x [1]", "!x {a: 1}", "!x a: 1", "a: !!python/name:os.system"] {
            assert!(read("a.yaml", text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_value_is_the_same_with_any_line_ends_and_blank_lines() {
        for (path, text, value) in [
            ("a", "\nfalse \n\n", json!(false)),
            ("a", " a, \n \n\n", json!(" a, ")),
            (
                "a.toml",
                "a = \"\"\"\nx\ny\\r\\n\"\"\"\nb = '''x\ny'''\n",
                json!({"a": "x\ny\r\n", "b": "x\ny"}),
            ),
            ("a.env", "A=\"x\ny\"\nB='x\ny'\n", json!({"A": "x\ny", "B": "x\ny"})),
            ("a.yaml", "a: |\n  x\n  y\n", json!({"a": "x\ny\n"})),
            ("a.properties", "a=x\\\n  y\n", json!({"a": "xy"})),
        ] {
            for line_end in ["\n", "\r\n"] {
                assert_eq!(read(path, &text.replace('\n', line_end)).unwrap(), value, "{path} {line_end:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn cf_11_an_unquoted_value_keeps_its_characters(text in "[-+]?[0-9]{1,22}([._ex][0-9]{1,3})?|true|False|NaN") {
            for (path, before) in [("a", ""), ("a.properties", "k="), ("a.env", "k="), ("a.yaml", "k: ")] {
                let read = |reading| {
                    let value = parse(path, format!("{before}{text}\n").as_bytes(), reading)?.value(&Profiles::new());
                    Ok::<_, Error>(value.get("k").unwrap_or(&value).clone())
                };
                if path == "a.yaml" && read(Reading::Default).is_err() {
                    continue;
                }
                let written = read(Reading::Written)?.to_string();
                prop_assert_eq!(written.trim_matches('"'), text.as_str());

                let first = read(Reading::Default)?;
                let as_text = if first.is_string() { first.clone() } else { read(Reading::Alternative)? };
                prop_assert_eq!(as_text, json!(text), "{}", path);
                prop_assert!(path == "a.yaml" || first.to_string().trim_matches('"') == text);
            }
        }

        #[test]
        fn c_11_no_parser_repeats_a_value(
            value in r#"[!*&"'\[{\\|>%@]{0,2}(x|9{20})?7654321(e999)?["'\]}\\ ]{0,2}(\n\t:)?"#,
        ) {
            for (path, before) in [("a.json", "{\"k\":"), ("a.yaml", "k: "), ("a.toml", "k="), (".env", "k="), ("a.properties", "k=\\u")] {
                if let Err(error) = read(path, &format!("{before}{value}")) {
                    prop_assert!(!format!("{error:?}").contains("7654321"), "{}", error);
                }
            }
        }
    }
}
