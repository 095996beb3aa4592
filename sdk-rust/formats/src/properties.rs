//! The formats with one key on each line: `.properties` and `.env`. Neither expands `${…}`.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::limits::check_document_count;
use crate::reading::{Content, DEPTH_MAX, Reading};
use crate::scalars::plain;
use crate::values::{Scalar, Slot, written_text};
use crate::{profiles, spring};

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];
/// Number of hexadecimal digits after `\u`.
const UNICODE_ESCAPE_DIGITS: usize = 4;

/// A logical line. Its value still has its escapes.
struct Property {
    key: String,
    value: String,
    line: usize,
}

/// Parses Spring's variant of the format of `java.util.Properties`. `a.b`, `a[0]` and `a[b.c]` lie below `a`.
pub(crate) fn java(text: &str, reading: Reading) -> Result<Vec<Content>, String> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    split_documents(&text)?.iter().map(|properties| read_document(properties, reading)).collect()
}

/// Returns the properties of each document. The lines `#---` and `!---` separate documents.
///
/// As in Spring, such a line is an ordinary comment in two cases: it directly follows a comment with the same mark
/// (`#` or `!`), or another comment stands between it and the next property.
fn split_documents(text: &str) -> Result<Vec<Vec<Property>>, String> {
    let mut documents = Vec::new();
    let mut current = Vec::new();
    // The mark of the previous line if that was a comment. Separators do not count as lines here.
    let mut comment_mark = None;
    let mut lines = text.split('\n').zip(1..).peekable();
    while let Some((whole, number)) = lines.next() {
        let mut part = whole.trim_start_matches(BLANKS);
        let previous_mark = comment_mark.take();
        let Some(first) = part.chars().next() else { continue };

        if matches!(first, '#' | '!') {
            let is_separator = matches!(whole.trim_end_matches(BLANKS), "#---" | "!---");
            if is_separator && previous_mark != Some(first) {
                if whole.ends_with(BLANKS) && lines.peek().is_some_and(|(next, _)| next.starts_with(BLANKS)) {
                    let why = "blanks after the separator make Spring misread the next line, remove them";
                    return Err(format!("{why} line={number}"));
                }
                comment_mark = previous_mark;
                if !current.is_empty() {
                    documents.push(std::mem::take(&mut current));
                }
                check_document_count(documents.len())?;
                continue;
            }

            if current.is_empty() {
                // A comment before the first property undoes the separator: the previous document continues.
                current = documents.pop().unwrap_or_default();
            }
            comment_mark = Some(first);
            continue;
        }

        // A backslash at the end of a line continues the property on the next one.
        let mut line = String::new();
        while is_continued(part) {
            line += &part[..part.len() - 1];
            part = lines.next().map_or("", |(part, _)| part.trim_start_matches(BLANKS));
        }
        line += part;
        current.push(Property::new(&line, number)?);
    }
    documents.push(current);
    Ok(documents)
}

/// Returns the single values of a valid properties item.
pub(crate) fn java_slots(text: &str) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    let mut start = 0;
    while start < text.len() {
        let (line, offsets) = logical_line(text, &mut start);
        if line.is_empty() {
            continue;
        }

        let property = Property::new(&line, 0).ok()?;
        let separators = if property.key.ends_with("[]") { "," } else { "" };
        let mut rest = property.value.trim_start_matches(BLANKS);
        if rest.is_empty() && find_unescaped(&line, "=:").is_some() {
            let end = offsets.last()? + 1;
            slots.push(Slot { entry_start: offsets[0], span: end..end, value: Scalar::text("") });
        }
        while !rest.is_empty() {
            let first = line.len() - rest.len();
            let length = find_unescaped(rest, separators).unwrap_or(rest.len());
            if length > 0 {
                let span = offsets[first]..offsets[first + length - 1] + 1;
                let entry_start = if separators.is_empty() { offsets[0] } else { span.start };
                slots.push(Slot { entry_start, span, value: Scalar::text(unescape(&rest[..length])?) });
            }
            rest = rest.get(length + 1..).unwrap_or_default().trim_start_matches(BLANKS);
        }
    }
    Some(slots)
}

/// Joins the line at `start` with its continuations, and moves `start` behind them. Also returns the offset in `text` of
/// each byte. A comment is an empty line.
fn logical_line(text: &str, start: &mut usize) -> (String, Vec<usize>) {
    let mut line = String::new();
    let mut offsets = Vec::new();
    let is_comment = text[*start..].trim_start_matches(BLANKS).starts_with(['#', '!']);
    loop {
        let rest = text[*start..].trim_start_matches(BLANKS);
        let (part, after) = rest.split_at(rest.find(['\r', '\n']).unwrap_or(rest.len()));
        let next = after.strip_prefix("\r\n").or(after.get(1..)).unwrap_or_default();
        *start = text.len() - next.len();
        if is_comment {
            return (line, offsets);
        }

        let offset = text.len() - rest.len();
        let length = part.len() - usize::from(is_continued(part));
        line += &part[..length];
        offsets.extend(offset..offset + length);
        if !is_continued(part) {
            return (line, offsets);
        }
    }
}

/// Returns whether a line ends with a backslash that is not escaped.
fn is_continued(line: &str) -> bool {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    backslashes % 2 == 1
}

fn invalid_escape(line: usize) -> String {
    format!("invalid \\u escape, write a backslash as \\\\ line={line}")
}

impl Property {
    /// Splits a logical line into its key and its value.
    fn new(text: &str, line: usize) -> Result<Self, String> {
        let key_end = find_unescaped(text, "=: \t\x0c").unwrap_or(text.len());
        let (key, rest) = text.split_at(key_end);
        let key = unescape(key).ok_or_else(|| invalid_escape(line))?;
        let is_space_or_control = |character: char| character <= ' ';
        let key = key.trim_matches(is_space_or_control);
        if key.is_empty() {
            return Err(format!("line has no key, remove it line={line}"));
        }

        let rest = rest.trim_start_matches(BLANKS);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
        Ok(Self { key: key.to_owned(), value: value.to_owned(), line })
    }

    /// Returns the name and the value. `a[]=x,y` is the list `a`.
    fn read(&self, reading: Reading) -> Result<(&str, Value), String> {
        let read = |text: &str| {
            let text = unescape(text.trim_start_matches(BLANKS)).ok_or_else(|| invalid_escape(self.line))?;
            Ok::<_, String>(plain(&text, reading))
        };
        let Some(name) = self.key.strip_suffix("[]") else { return Ok((&self.key, read(&self.value)?)) };

        let mut list = Vec::new();
        let mut rest = self.value.as_str();
        // An empty value gives one element. A trailing comma adds none.
        while list.is_empty() || !rest.is_empty() {
            let end = find_unescaped(rest, ",").unwrap_or(rest.len());
            list.push(read(&rest[..end])?);
            rest = rest.get(end + 1..).unwrap_or_default();
        }
        Ok((name, list.into()))
    }
}

/// Builds one document: flat for Spring's reading, and otherwise a tree.
fn read_document(properties: &[Property], reading: Reading) -> Result<Content, String> {
    let mut settings = Map::new();
    let mut flat = Map::new();
    let mut root = Branch::default();
    for property in properties {
        let (name, value) = property.read(reading)?;
        if profiles::may_be_setting(name) {
            settings.insert(name.to_owned(), property.read(Reading::Spring)?.1);
        }
        if reading == Reading::Spring {
            flat.insert(name.to_owned(), value.clone());
        }
        root.insert(name, value, property.line)?;
    }

    // Built in every reading, so that all of them reject the same documents.
    let tree = root.into_object()?;
    let value = if reading == Reading::Spring { flat } else { tree };
    Ok(Content { value: value.into(), settings: settings.into() })
}

/// The properties at and below one name.
#[derive(Default)]
struct Branch<'a> {
    value: Option<Value>,
    /// The line of the value.
    line: usize,
    /// The first line that has this name, which gives the order.
    first_line: usize,
    index: Option<usize>,
    children: HashMap<&'a str, Box<Branch<'a>>>,
}

impl<'a> Branch<'a> {
    /// Sets the property `name` below this branch. Fails if it is too deep or already has a value.
    fn insert(&mut self, name: &'a str, value: Value, line: usize) -> Result<(), String> {
        if spring::segments(name).count() > DEPTH_MAX {
            return Err(format!(
                "key has more than {DEPTH_MAX} levels, write a name with dots as a[b.c] line={line}"
            ));
        }

        let mut branch = self;
        for segment in spring::segments(name) {
            let new = || Box::new(Self { first_line: line, index: segment.index(), ..Self::default() });
            branch = branch.children.entry(segment.text).or_insert_with(new);
        }

        if branch.value.replace(value).is_some() {
            return Err(format!(
                "duplicate key; remove the earlier line, which Spring ignores, or put #--- between documents with no \
                 comment next to it earlier={} line={line}",
                branch.line
            ));
        }
        branch.line = line;
        Ok(())
    }

    /// Returns the value of a branch that does not have both a value and children.
    fn into_value(mut self) -> Result<Value, String> {
        if let Some(value) = self.value.take() {
            return Ok(value);
        }

        // The children form a list if their indexes are 0, 1, 2 and so on. Otherwise they form an object.
        let length = self.children.len();
        let is_element = |child: &Self| child.index.is_some_and(|index| index < length) && !child.is_mixed();
        if !self.children.values().all(|child| is_element(child)) {
            return self.into_object().map(Value::Object);
        }

        let mut elements = Vec::from_iter(self.children.into_values());
        elements.sort_by_key(|element| element.index);
        elements.into_iter().map(|element| element.into_value()).collect()
    }

    /// Returns whether this name has both a value and properties below it.
    fn is_mixed(&self) -> bool {
        self.value.is_some() && !self.children.is_empty()
    }

    /// Converts the children into a JSON object.
    ///
    /// If `a` has both a value and the key `b` below it, as loggers do, that key becomes `a.b`.
    fn into_object(self) -> Result<Map<String, Value>, String> {
        let mut children = Vec::from_iter(self.children);
        children.sort_by_key(|(_, child)| child.first_line);

        let mut map = Map::new();
        for (name, mut child) in children {
            let line = child.first_line;
            let (value, below) = match child.value.take() {
                Some(value) => (value, child.into_object()?),
                None => (child.into_value()?, Map::new()),
            };

            let below = below.into_iter().map(|(key, value)| (format!("{name}.{key}"), value));
            for (key, value) in std::iter::once((name.to_owned(), value)).chain(below) {
                if map.insert(key, value).is_some() {
                    return Err(format!("duplicate key, with and without brackets; remove one line={line}"));
                }
            }
        }
        Ok(map)
    }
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

/// Resolves Java's backslash escapes; `None` if a `\u` escape is invalid. Those are UTF-16 units, and may form pairs.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut rest = text.chars();
    while let Some(next) = rest.next() {
        let escaped = if next == '\\' { rest.next() } else { None };
        let plain = match escaped {
            Some('u') => {
                let digits = rest.as_str().get(..UNICODE_ESCAPE_DIGITS)?;
                units.push(u16::from_str_radix(digits, 16).ok()?);
                rest.nth(UNICODE_ESCAPE_DIGITS - 1);
                continue;
            }
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('f') => '\x0c',
            Some(other) => other,
            None => next,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

/// Parses lines of `NAME=value`, with an optional `export`, quotes and comments. A quoted value is a text.
pub(crate) fn dotenv(text: &str, reading: Reading) -> Result<Value, String> {
    let mut variables = Map::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let refuse = |why| {
            let parsed = &text[..text.len() - rest.len()];
            format!("{why} line={}", parsed.split('\n').count())
        };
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

/// Returns the values of a valid `.env` item.
pub(crate) fn dotenv_slots(text: &str) -> Option<Vec<Slot>> {
    let mut slots = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if !rest.starts_with('#') {
            let (_, written, after) = variable(rest, Reading::Written)?;
            let has_type = |reading| variable(rest, reading).is_some_and(|(_, value, _)| !value.is_string());
            let is_literal = has_type(Reading::Default) || has_type(Reading::Alternative);

            let (_, from_value) = rest.split_once('=')?;
            let padded = from_value[..from_value.len() - after.len()].trim_end_matches(BLANKS);
            let end = text.len() - from_value.len() + padded.len();
            let span = end - padded.trim_start_matches(BLANKS).len()..end;
            let value = Scalar { text: written_text(&written), is_literal };
            slots.push(Slot { entry_start: text.len() - rest.len(), span, value });
            rest = after;
        }
        rest = rest.split_once('\n').map_or("", |(_, next)| next.trim_start());
    }
    Some(slots)
}

/// Returns the name and the value of the first variable, and the text after them; `None` if it is malformed.
fn variable(text: &str, reading: Reading) -> Option<(&str, Value, &str)> {
    let (name, rest) = text.strip_prefix("export ").unwrap_or(text).split_once('=')?;
    let name = name.trim_matches(BLANKS);
    if name.is_empty() || name.contains(char::is_whitespace) {
        return None;
    }

    let (value, after) = match rest.trim_start_matches(BLANKS).split_at_checked(1) {
        Some(("'", quoted)) => {
            quoted.split_once('\'').map(|(value, after)| (value.replace("\r\n", "\n").into(), after))?
        }
        Some(("\"", quoted)) => {
            let end = find_unescaped(quoted, "\"")?;
            // Split at escaped backslashes first, so that `\\n` does not become a line break.
            let unescape = |part: &str| part.replace("\r\n", "\n").replace("\\n", "\n").replace("\\\"", "\"");
            let parts: Vec<_> = quoted[..end].split("\\\\").map(unescape).collect();
            (parts.join("\\").into(), &quoted[end + 1..])
        }
        _ => {
            let line = rest.lines().next().unwrap_or_default();
            let comment = [" #", "\t#"].iter().filter_map(|mark| line.find(mark)).min();
            let end = comment.unwrap_or(line.len());
            (plain(line[..end].trim_matches(BLANKS), reading), &rest[end..])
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

    fn java(text: &str, reading: Reading) -> Result<Value, String> {
        Ok(super::java(text, reading)?.remove(0).value)
    }

    #[test]
    fn cf_3_properties_nest_as_in_spring() {
        let text = "# c\\\n! c\na.b = 1\r\na[c.d]: x=y\nl[0].n 01\nl[1].n=p\\\n   q\\\\\nk\\ \\==\\t\nempty";
        let tree =
            json!({"a": {"b": 1, "c.d": "x=y"}, "l": [{"n": "01"}, {"n": "pq\\"}], "k =": "\t", "empty": ""});
        assert_eq!(java(text, Reading::Default).unwrap(), tree);

        let text = "a.b=1\na=2\nl[1]=y\nl[0]=x\nm[404]=z\rn[]=1, 02";
        let tree = json!({"a": 2, "a.b": 1, "l": ["x", "y"], "m": {"404": "z"}, "n": [1, "02"]});
        assert_eq!(java(text, Reading::Default).unwrap(), tree);
        for bad in ["a=1\na=2", "a=1\na.b=2\n[a.b]=3", "=1", "a=\\u12", &"a.".repeat(99)] {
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
