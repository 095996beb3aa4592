//! Parses one item. No error repeats a value, because it may be a secret (C-11).

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use serde_saphyr::Spanned;

use super::limits::{TREE_BYTES_MAX, TreeSize, YAML_NODES_MAX, check_document};
use super::properties;
use crate::error::{Error, ErrorKind, Result};

/// Most names in the path of an item or in the key of a property. The tree is traversed by recursion.
pub(super) const DEPTH_MAX: usize = 32;

/// An unquoted value such as `123` or `0.50` can mean a number or a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The meaning that a reader gets first.
    Default,
    /// The other meaning, for a field whose type rejects the first.
    Alternative,
}

/// A value parsed from any supported format. Parsing rejects duplicate keys.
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

    fn visit_i128<E: de::Error>(self, _: i128) -> Result<Value, E> {
        Err(E::custom(TOO_LARGE))
    }

    fn visit_u128<E: de::Error>(self, _: u128) -> Result<Value, E> {
        Err(E::custom(TOO_LARGE))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        match Number::from_f64(value) {
            Some(number) => Ok(number.into()),
            None => Err(E::custom("number is not finite")),
        }
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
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
            // The TOML parser represents dates and times as a map with such a key.
            if key.starts_with("$__toml_private") {
                return Ok(value);
            }
            insert(&mut map, key, value).map_err(de::Error::custom)?;
        }
        Ok(map.into())
    }
}

/// Reads a value without a format. By default it is a text, unless a boolean or a number prints the same.
pub(super) fn scalar(text: &str, reading: Reading) -> Value {
    let typed = match text.trim() {
        "true" => Some(true.into()),
        "false" => Some(false.into()),
        number if is_integer(number) => integer(number),
        number => number.parse().ok().and_then(Number::from_f64).map(Value::from),
    };
    let is_exact = typed.as_ref().map(Value::to_string).as_deref() == Some(text);
    typed.filter(|_| is_exact == (reading == Reading::Default)).unwrap_or_else(|| text.into())
}

/// Returns whether a number is written as a decimal integer.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the value of a decimal integer, or `None` if it needs more than 64 bits.
fn integer(text: &str) -> Option<Value> {
    let signed = text.parse::<i64>().map(Value::from);
    signed.or_else(|_| text.parse::<u64>().map(Value::from)).ok()
}

/// Converting such an integer to a float would silently lose precision.
const TOO_LARGE: &str = "integer exceeds 64 bits; to store it as a string, put it in quotes";

/// Returns the line and the column of a byte offset, for an error.
fn position(text: &str, offset: usize) -> String {
    let mut lines = text.get(..offset).unwrap_or(text).split('\n');
    format!("line={} column={}", lines.clone().count(), lines.next_back().map_or(0, str::len) + 1)
}

/// Rejects JSON containing an integer that exceeds 64 bits, because the parser silently converts it to a float.
fn check_json_integers(text: &str) -> Result<(), String> {
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let start = at;
        at += 1;
        match bytes[start] {
            b'"' => {
                while at < bytes.len() && bytes[at] != b'"' {
                    at += if bytes[at] == b'\\' { 2 } else { 1 };
                }
                at += 1;
            }
            b'-' | b'0'..=b'9' => {
                let ends = |byte: &u8| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
                at = bytes[start..].iter().position(ends).map_or(bytes.len(), |length| start + length);
                let number = &text[start..at];
                if is_integer(number) && integer(number).is_none() {
                    return Err(format!("{TOO_LARGE} {}", position(text, start)));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// A YAML value and its position in the source text. The parser turns an integer into a float if it has a leading zero
/// or exceeds 64 bits, so [`resolve`] reparses such numbers from the source.
type SpannedYaml = Spanned<Yaml>;

enum Yaml {
    Float(f64),
    Scalar(Value),
    Sequence(Vec<SpannedYaml>),
    Mapping(Vec<(String, SpannedYaml)>),
}

impl<'de> Deserialize<'de> for Yaml {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(YamlVisitor)
    }
}

struct YamlVisitor;

impl<'de> Visitor<'de> for YamlVisitor {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Yaml, E> {
        Ok(Yaml::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(value.into()))
    }

    fn visit_unit<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Scalar(Value::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Yaml, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = sequence.next_element()? {
            values.push(value);
        }
        Ok(Yaml::Sequence(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Yaml, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Yaml::Mapping(map))
    }
}

/// Converts a parsed YAML value. `text` is the text that it was parsed from.
fn resolve(
    SpannedYaml { value, defined, .. }: SpannedYaml,
    text: &str,
    reading: Reading,
) -> Result<Value, String> {
    let span = defined.span();
    let from = span.byte_offset().unwrap_or(0) as usize;
    let written = text.get(from..from + span.byte_len().unwrap_or(0) as usize).unwrap_or_default().trim();
    Ok(match value {
        Yaml::Float(_) | Yaml::Scalar(Value::Number(_) | Value::Bool(_))
            if reading == Reading::Alternative =>
        {
            written.into()
        }
        Yaml::Scalar(value) => value,
        Yaml::Float(_) if is_integer(written) => {
            integer(written).ok_or_else(|| format!("{TOO_LARGE} {}", position(text, from)))?
        }
        Yaml::Float(value) => value.into(),
        Yaml::Sequence(values) => values
            .into_iter()
            .map(|value| resolve(value, text, reading))
            .collect::<Result<Vec<_>, _>>()?
            .into(),
        Yaml::Mapping(entries) => {
            let mut map = Map::new();
            for (key, value) in entries {
                let value = resolve(value, text, reading)?;
                insert(&mut map, key, value)?;
            }
            map.into()
        }
    })
}

fn insert(map: &mut Map<String, Value>, key: String, value: Value) -> Result<(), String> {
    match map.contains_key(&key) {
        true => Err(format!("duplicate key {key:?}")),
        false => {
            map.insert(key, value);
            Ok(())
        }
    }
}

fn yaml(text: &str, reading: Reading) -> Result<Value, String> {
    // The parser counts the content of an anchor again for each alias.
    let budget = serde_saphyr::budget! {
        max_nodes: YAML_NODES_MAX,
        max_recorded_anchor_events: 2 * YAML_NODES_MAX,
        max_total_scalar_bytes: TREE_BYTES_MAX,
        max_recorded_anchor_bytes: TREE_BYTES_MAX,
    };
    // In YAML 1.2, only `true` and `false` are booleans; `no`, `on` and `y` are strings.
    let options = serde_saphyr::options! {
        strict_booleans: true, reject_unsupported_tags: true, with_snippet: false, budget: budget
    };
    let documents = serde_saphyr::from_multiple_with_options::<SpannedYaml>(text, options);
    let mut documents = documents.map_err(|error| match error {
        serde_saphyr::Error::UnsupportedTag { tag, location } => {
            // An unquoted password that begins with `!` is a tag, too.
            let is_common =
                ["!include", "!import", "!env", "!ref", "!secret", "!vault"].contains(&&*tag.to_lowercase());
            let name = if is_common { format!(" tag={tag}") } else { String::new() };
            format!("YAML tag is not supported, remove it or quote the value{name} line={}", location.line())
        }
        serde_saphyr::Error::NonFiniteFloat { location, .. } => {
            format!(
                "number is not finite; to store it as a string, put it in quotes line={}",
                location.line()
            )
        }
        // Within an alias, the parser wraps this error in another one.
        error if error.to_string().starts_with("budget breached") => {
            format!("document is too large with its aliases expanded, split it: {error}")
        }
        error => error.to_string(),
    })?;
    if documents.len() > 1 {
        return Err("item has several YAML documents, publish each as an item of its own".to_owned());
    }
    documents.pop().map_or(Ok(Value::Null), |document| resolve(document, text, reading))
}

fn json(text: &str) -> Result<Value, String> {
    let Strict(value) = serde_json::from_str(text).map_err(|error| error.to_string())?;
    check_json_integers(text).map(|()| value)
}

fn toml(text: &str) -> Result<Value, String> {
    toml::from_str(text).map(|Strict(value)| value).map_err(|error| {
        format!("{} {}", error.message(), position(text, error.span().map_or(0, |span| span.start)))
    })
}

/// Parses one item. Returns its place in the tree and its value.
pub(crate) fn parse(path: &str, bytes: &[u8], reading: Reading) -> Result<(String, Value)> {
    let refuse = |why: String| Error::new(ErrorKind::InvalidConfig, format!("{why} path={path:?}"));
    if path.split('/').count() > DEPTH_MAX {
        return Err(refuse(format!("path has more than {DEPTH_MAX} levels")));
    }
    let whole = std::str::from_utf8(bytes).map_err(|error| refuse(format!("item is not UTF-8: {error}")))?;
    // Some editors write a byte order mark, which is not part of the text.
    let text = whole.strip_prefix('\u{feff}').unwrap_or(whole);
    let (place, suffix) = path.rsplit_once('.').unwrap_or((path, ""));
    let value = match &*suffix.to_ascii_lowercase() {
        "json" => check_document(text, "{[").and_then(|()| json(text)),
        "toml" => check_document(text, "{[.").and_then(|()| toml(text)),
        "yaml" | "yml" => check_document(text, "{[").and_then(|()| yaml(text, reading)),
        "properties" => check_document(text, "[.").and_then(|()| properties::java(text, reading)),
        "env" => check_document(text, "").and_then(|()| properties::dotenv(text, reading)),
        "txt" => Ok(whole.into()),
        _ => {
            // `echo` and editors end a single line with a line break.
            let line = text.lines().next().filter(|_| text.lines().count() == 1);
            return Ok((path.to_owned(), scalar(line.unwrap_or(text), reading)));
        }
    };
    let value = value.map_err(refuse)?;
    TreeSize::default().add(path, bytes, &value)?;
    Ok((place.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn read(path: &str, text: &str) -> Result<Value> {
        Ok(parse(path, text.as_bytes(), Reading::Default)?.1)
    }

    #[test]
    fn cf_3_yaml_has_one_document_and_no_foreign_tags() {
        assert_eq!(read("a.YAML", "---\na: !!str 1\n---\n").unwrap(), json!({"a": "1"}));
        assert!(read("a.yaml", "a: 1\n---\nb: 2").unwrap_err().message().contains("several YAML documents"));
        assert!(read("a.yaml", "a: !include b.yaml").unwrap_err().message().contains("tag=!include"));
        for text in ["a: !x [1]", "!x {a: 1}", "!x a: 1", "a: !!python/name:os.system"] {
            assert!(read("a.yaml", text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn cf_11_an_unquoted_value_keeps_its_characters(text in "[-+]?[0-9]{1,22}([._ex][0-9]{1,3})?|true|False|NaN") {
            for (path, before) in [("a", ""), ("a.properties", "k="), ("a.env", "k="), ("a.yaml", "k: ")] {
                let read = |reading| {
                    let (_, value) = parse(path, format!("{before}{text}\n").as_bytes(), reading)?;
                    Ok::<_, Error>(value.get("k").unwrap_or(&value).clone())
                };
                if path == "a.yaml" && read(Reading::Default).is_err() {
                    continue;
                }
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
