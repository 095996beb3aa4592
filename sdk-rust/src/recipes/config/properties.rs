//! The formats with one key on each line: `.properties` and `.env`. Neither expands `${…}`.

use serde_json::{Map, Value};

use super::formats::{DEPTH_MAX, Reading, scalar};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Parses the format of `java.util.Properties`. As in Spring, `a.b`, `a[0]` and `a[b.c]` lie below `a`.
pub(super) fn java(text: &str, reading: Reading) -> Result<Value, String> {
    let mut root = Value::Object(Map::new());
    let mut lines = text.lines().map(|line| line.trim_start_matches(BLANKS)).zip(1..);
    while let Some((mut part, number)) = lines.next() {
        if part.is_empty() || part.starts_with(['#', '!']) {
            continue;
        }
        let mut line = String::new();
        while (part.len() - part.trim_end_matches('\\').len()) % 2 == 1 {
            line += &part[..part.len() - 1];
            part = lines.next().map_or("", |(part, _)| part);
        }
        line += part;
        let (key, rest) = line.split_at(find_unescaped(&line, "=: \t\x0c").unwrap_or(line.len()));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS);
        let (key, value) =
            unescape(key).zip(unescape(value)).ok_or_else(|| format!("invalid \\u escape line={number}"))?;
        *vacant_place(&mut root, &key).ok_or_else(|| {
            format!(
                "key is malformed or repeated, skips an index, or has both a value and keys below it; write a name \
                 with dots as a[b.c] line={number}"
            )
        })? = scalar(&value, reading);
    }
    Ok(root)
}

/// Creates the place of a property. Returns `None` if the key is malformed or contradicts an earlier one.
fn vacant_place<'a>(mut at: &'a mut Value, mut key: &str) -> Option<&'a mut Value> {
    for _ in 0..DEPTH_MAX {
        let bracketed = key.strip_prefix('[');
        let (name, rest) = match bracketed {
            Some(inner) => inner.split_once(']')?,
            None => key.split_at(key.find(['.', '[']).unwrap_or(key.len())),
        };
        let index = bracketed.and_then(|_| name.parse::<usize>().ok());
        if at.is_null() {
            *at = if index.is_some() { Value::Array(Vec::new()) } else { Value::Object(Map::new()) };
        }
        at = match (at, index) {
            (Value::Object(map), None) => map.entry(name).or_insert(Value::Null),
            (Value::Array(list), Some(index)) => {
                list.extend((index == list.len()).then_some(Value::Null));
                list.get_mut(index)?
            }
            _ => return None,
        };
        if rest.is_empty() {
            return at.is_null().then_some(at);
        }
        key = rest.strip_prefix('.').unwrap_or(rest);
    }
    None
}

/// Returns the offset of the first of the `wanted` characters that no backslash escapes.
fn find_unescaped(text: &str, wanted: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.find(|next| {
        let is_found = !is_escaped && wanted.contains(next);
        is_escaped = !is_escaped && next == '\\';
        is_found
    })
}

fn unescape(text: &str) -> Option<String> {
    let (mut units, mut rest) = (Vec::new(), text.chars());
    while let Some(next) = rest.next() {
        let plain = match (next == '\\').then(|| rest.next()).flatten() {
            Some('u') => {
                units.push(u16::from_str_radix(rest.as_str().get(..4)?, 16).ok()?);
                rest.nth(3);
                continue;
            }
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('f') => '\x0c',
            other => other.unwrap_or(next),
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

/// Parses lines of `NAME=value`, with an optional `export`, quotes and comments. A quoted value is a text.
pub(super) fn dotenv(text: &str, reading: Reading) -> Result<Value, String> {
    let mut variables = Map::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let refuse = |why| format!("{why} line={}", text[..text.len() - rest.len()].split('\n').count());
        if !rest.starts_with('#') {
            let (name, value, after) = variable(rest, reading).ok_or_else(|| {
                refuse("expected NAME=value, with matching quotes; end a plain item's name with .txt")
            })?;
            if variables.insert(name.to_owned(), value).is_some() {
                return Err(refuse("duplicate key"));
            }
            rest = after;
        }
        rest = rest.split_once('\n').map_or("", |(_, next)| next.trim_start());
    }
    Ok(variables.into())
}

/// Returns the name and the value of the first variable, and the text after them.
fn variable(text: &str, reading: Reading) -> Option<(&str, Value, &str)> {
    let (name, rest) = text.strip_prefix("export ").unwrap_or(text).split_once('=')?;
    let name = Some(name.trim_matches(BLANKS))
        .filter(|name| !name.is_empty() && !name.contains(char::is_whitespace))?;
    let (value, after) = match rest.trim_start_matches(BLANKS).split_at_checked(1) {
        Some(("'", quoted)) => quoted.split_once('\'').map(|(value, after)| (value.into(), after))?,
        Some(("\"", quoted)) => {
            let end = find_unescaped(quoted, "\"")?;
            let unescape = |part: &str| part.replace("\\n", "\n").replace("\\\"", "\"");
            let parts: Vec<_> = quoted[..end].split("\\\\").map(unescape).collect();
            (parts.join("\\").into(), &quoted[end + 1..])
        }
        _ => {
            let line = rest.lines().next().unwrap_or_default();
            let end = [" #", "\t#"].iter().filter_map(|mark| line.find(mark)).min().unwrap_or(line.len());
            (scalar(line[..end].trim_matches(BLANKS), reading), &rest[end..])
        }
    };
    let trailer = after.lines().next().unwrap_or_default().trim_start();
    (trailer.is_empty() || trailer.starts_with('#')).then_some((name, value, after))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn cf_3_properties_nest_as_in_spring() {
        let text = "# c\\\n! c\na.b = 1\r\na[c.d]: x=y\nl[0].n 01\nl[1].n=p\\\n   q\\\\\nk\\ \\==\\t\nempty";
        let tree =
            json!({"a": {"b": 1, "c.d": "x=y"}, "l": [{"n": "01"}, {"n": "pq\\"}], "k =": "\t", "empty": ""});
        assert_eq!(java(text, Reading::Default).unwrap(), tree);
        for bad in ["a=1\na=2", "a=1\na.b=2", "a.b=1\na=2", "l[1]=1", "a[=1", "a=\\u12", &"a.".repeat(99)] {
            assert!(java(bad, Reading::Default).is_err(), "{bad}");
        }
    }

    #[test]
    fn cf_3_variables_may_have_quotes_and_comments() {
        let text = "# c\nexport A=1 # c\r\nB='2' # c\nC=\"x\ny\\n\\d\"\nD=p#$Q\nE=\nF=é";
        let tree = json!({"A": 1, "B": "2", "C": "x\ny\n\\d", "D": "p#$Q", "E": "", "F": "é"});
        assert_eq!(dotenv(text, Reading::Default).unwrap(), tree);
        for bad in ["A", "A\nB=1", "A='x", "A='x'y", "A=1\nA=2", "=1"] {
            assert!(dotenv(bad, Reading::Default).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn cf_11_an_escaped_text_is_read_back(text in r#"x([\\"'n#=\n ]|\PC){0,12}"#) {
            let units: String = text.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
            prop_assert_eq!(java(&format!("k={units}"), Reading::Default), Ok(json!({"k": text})));
            let quoted = text.replace('\\', "\\\\").replace('"', "\\\"");
            prop_assert_eq!(dotenv(&format!("k=\"{quoted}\""), Reading::Default), Ok(json!({"k": text})));
        }
    }
}
