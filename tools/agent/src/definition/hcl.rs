//! Reads HCL as JSON.
//!
//! Consul's files are in version 1 of the language, and the library parses version 2. In version 1, a block and an object
//! are the same thing, commas and line breaks between fields are optional, names may repeat, and `${` is plain text. So
//! a file is first respelled as one object of version 2. Each key begins with its line and a serial number, which make
//! it unique.

use hcl_edit::expr::{Expression, Object};
use serde_json::{Map, Value};

use crate::error::{Error, Result};

/// Limit of nested lists and objects. The library also limits its own recursion.
const DEPTH_MAX: usize = 24;
/// Limit of the fields of one object. The library compares each key with all earlier ones.
const FIELDS_MAX: usize = 2048;

/// Returns the fields of a file. Repeated blocks become a list. Errors repeat no content, which can hold secrets.
pub(super) fn parse(text: &str) -> Result<Map<String, Value>> {
    let mut tokens = split(text)?;
    respell(&mut tokens)?;

    let fields: String = tokens.iter().map(|token| token.text.as_str()).collect();
    // The braces make the whole file one object expression.
    let error_offset = match hcl_edit::parser::parse_expr(&format!("{{{fields}\n}}")) {
        Ok(Expression::Object(object)) => return to_fields(&object),
        // Any other expression has no position of an error, so the start of the file is reported.
        Ok(_) => 0,
        Err(error) => error.location().offset(),
    };
    Err(invalid(line_at(&tokens, error_offset), "check commas, quotes and escapes"))
}

/// Returns the line of the file for an offset in the respelled text.
fn line_at(tokens: &[Token], offset: usize) -> usize {
    let mut end = 0;
    for token in tokens {
        end += token.text.len();
        if end >= offset {
            return token.line;
        }
    }
    tokens.last().map_or(1, |token| token.line)
}

fn invalid(line: impl std::fmt::Display, advice: &str) -> Error {
    Error::invalid(format!("invalid HCL, {advice} line={line}"))
}

/// A word, a string, a heredoc or a punctuation mark.
struct Token {
    text: String,
    line: usize,
}

fn is_in_word(letter: char) -> bool {
    letter.is_alphanumeric() || "_-.".contains(letter)
}

/// Returns the tokens of a file, without spaces and comments.
fn split(mut text: &str) -> Result<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut line = 1;
    while let Some(first) = text.chars().next() {
        let end_at = |is_end: fn(char) -> bool| text.find(is_end).unwrap_or(text.len());
        let length = match text.as_bytes() {
            [b'#', ..] | [b'/', b'/', ..] => Some(end_at(|letter| letter == '\n')),
            [b'/', b'*', ..] => text[2..].find("*/").map(|content| content + "/**/".len()),
            [b'"', ..] => string_length(text),
            [b'<', b'<', ..] => heredoc_length(text),
            _ if first.is_ascii_whitespace() || "{}[]=,".contains(first) => Some(1),
            _ if is_in_word(first) => Some(end_at(|letter| !is_in_word(letter))),
            _ => return Err(invalid(line, "expected a name, a value or =")),
        };
        let length = length.ok_or_else(|| invalid(line, "close the string or comment"))?;
        let (token, rest) = text.split_at(length);

        let is_comment = matches!(first, '#' | '/');
        if !first.is_ascii_whitespace() && !is_comment {
            // In version 2, `${` and `%{` begin a template unless they are escaped.
            tokens.push(Token { text: token.replace("${", "$${").replace("%{", "%%{"), line });
        }
        line += token.matches('\n').count();
        text = rest;
    }
    Ok(tokens)
}

/// Returns the length of the string at the start of `text`, with its quotes; `None` if it does not end on its line.
fn string_length(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().skip(1);
    loop {
        match bytes.next()? {
            (at, b'"') => return Some(at + 1),
            (_, b'\n') => return None,
            (_, b'\\') => _ = bytes.next(),
            _ => {}
        }
    }
}

/// Returns the length of the heredoc at the start of `text`, with its closing marker; `None` if that is missing.
fn heredoc_length(text: &str) -> Option<usize> {
    let marker = text.lines().next()?.trim_start_matches(['<', '-']);
    let mut length = 0;
    for line in text.split_inclusive('\n') {
        if line.trim() == marker {
            return Some(length + line.trim_end().len());
        }
        length += line.len();
    }
    None
}

/// An open bracket.
enum Scope {
    Object { fields: usize },
    List,
}

/// Turns each field and each block into `"LINE SERIAL NAME" = VALUE`, on a line of its own.
///
/// The tokens then form the content of one object of HCL version 2, whose keys must be unique. `SERIAL` numbers the
/// fields of an object, so that a name may repeat. `LINE` is for errors.
fn respell(tokens: &mut [Token]) -> Result<()> {
    let mut scopes = vec![Scope::Object { fields: 0 }];
    let mut tokens = tokens.iter_mut().peekable();
    while let Some(Token { text, line }) = tokens.next() {
        let next = tokens.peek().map(|token| token.text.as_str());
        let is_name =
            text.starts_with(|first| first == '"' || is_in_word(first)) && matches!(next, Some("=" | "{"));
        let depth = scopes.len();

        match (text.as_str(), scopes.last_mut()) {
            ("{" | "[", _) if depth > DEPTH_MAX => {
                return Err(invalid(line, &format!("nest at most {DEPTH_MAX} levels")));
            }
            ("{", _) => scopes.push(Scope::Object { fields: 0 }),
            ("[", _) => scopes.push(Scope::List),
            ("}", Some(Scope::Object { .. })) | ("]", Some(Scope::List)) if depth > 1 => _ = scopes.pop(),
            ("}" | "]" | "=", _) => return Err(invalid(line, "found a stray bracket or =")),
            (name, Some(Scope::Object { fields })) if is_name => {
                *fields += 1;
                if *fields > FIELDS_MAX {
                    let advice = format!("put at most {FIELDS_MAX} fields into a block or file");
                    return Err(invalid(line, &advice));
                }

                let name = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(name);
                *text = format!("\n\"{line} {fields} {name}\" = ");
                // The new text has its own `=`, because a block has none.
                if let Some(sign) = tokens.next_if(|token| token.text == "=") {
                    sign.text.clear();
                }
            }
            // A value or a comma. The tokens are later joined without a separator.
            _ => text.insert(0, ' '),
        }
    }
    Ok(())
}

/// Converts a respelled object to JSON, and restores its names. The values of a repeated name become one list.
fn to_fields(object: &Object) -> Result<Map<String, Value>> {
    let mut fields = Map::new();
    for (key, value) in object.iter() {
        let key = key.as_expr().and_then(Expression::as_str).unwrap_or_default();
        let [line, _serial, name] = key.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            return Err(Error::invalid("invalid HCL, expected the name of a field"));
        };
        let mut value = to_value(value.expr(), line)?;

        if let Some(earlier) = fields.remove(name) {
            let mut items = into_items(earlier);
            items.extend(into_items(value));
            value = Value::Array(items);
        }
        fields.insert(name.to_owned(), value);
    }
    Ok(fields)
}

fn into_items(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        other => vec![other],
    }
}

/// Converts a literal to JSON, and rejects all other expressions. `line` is for the error.
fn to_value(expression: &Expression, line: &str) -> Result<Value> {
    let value = match expression {
        Expression::Object(object) => return to_fields(object).map(Value::Object),
        Expression::Array(items) => return items.iter().map(|item| to_value(item, line)).collect(),
        Expression::Bool(flag) => Some(Value::Bool(*flag.value())),
        Expression::String(text) => Some(text.as_str().into()),
        // JSON has no leading zeros, which mean an octal number in version 1.
        Expression::Number(_) => expression.to_string().parse().ok(),
        Expression::HeredocTemplate(heredoc) => {
            let parts = heredoc.template.iter().map(|part| part.as_literal().map(|text| text.as_str()));
            parts.collect::<Option<String>>().map(Value::String)
        }
        _ => None,
    };
    value.ok_or_else(|| {
        invalid(line, "expected a string in quotes, a decimal number, true, false, a list or an object")
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_forms_of_version_1_keep_their_meaning() {
        let text = "a { b { c = -1, } \"d e\" = [true,], } # }\n a = /* \" */ { f {} }\n g = <<-END\n  ${x}\n  END\n";
        let expected = json!({"a": [{"b": {"c": -1}, "d e": [true]}, {"f": {}}], "g": "${x}\n"});
        assert_eq!(Value::Object(parse(text).unwrap()), expected);
    }

    #[test]
    fn an_error_has_the_line_and_none_of_its_text() {
        for line in ["b = SECRET", "b = \"SECRET", "b = [1 2]", "b = \"SECRET\\q\"", "b = 010", "}", "b: 1"] {
            let error = parse(&format!("a = 1\n\n{line}\nc = 1")).unwrap_err().to_string();
            assert!(error.ends_with("line=3") && !error.contains("SECRET"), "{line}: {error}");
        }
    }

    #[test]
    fn hostile_nesting_is_refused() {
        for part in ["[", "{a=", "(", "-", "!", "1-", "a.", "a[", "\"${", "1 a="] {
            assert!(parse(&format!("a = {}1", part.repeat(20_000))).is_err(), "{part}");
        }
    }

    proptest! {
        #[test]
        fn a_string_is_never_a_template(text in r#"[$%{}"\\#/*<é \n]{0,12}"#) {
            let quoted = json!(text);
            let fields = parse(&format!("{quoted} = {quoted}")).unwrap();
            prop_assert_eq!(fields.get(&text), Some(&quoted));
        }
    }
}
