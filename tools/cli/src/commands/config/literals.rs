//! Literals are the numbers and booleans of a document that keep their spelling, such as `0.50` or `False`.

use folkmoot_client::unstable::config::Marked;
use serde_json::{Deserializer, Number, Value};

/// Returns the number or the boolean that a text spells in one of the formats.
pub fn meaning(text: &str) -> Option<Value> {
    let text = text.trim();
    for (words, flag) in [(["true", "yes", "on"], true), (["false", "no", "off"], false)] {
        if words.iter().any(|word| word.eq_ignore_ascii_case(text)) {
            return Some(flag.into());
        }
    }

    let (sign, unsigned) = text.split_at(usize::from(text.starts_with(['-', '+'])));
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ => (10, unsigned),
    };
    if !digits.starts_with(|first: char| first == '.' || first.is_digit(radix)) {
        return None;
    }

    let digits = format!("{sign}{}", digits.replace('_', ""));
    let number = match i128::from_str_radix(&digits, radix) {
        Ok(integer) => Number::from_i128(integer),
        Err(_) if radix == 10 => digits.parse().ok().and_then(Number::from_f64),
        Err(_) => None,
    };
    number.map(Value::from)
}

/// Returns the written text of a marked scalar, and JSON for a list or a map.
pub fn text_of(marked: &Value) -> String {
    match marked.as_str() {
        Some(text) => Marked::decode(text).text.to_owned(),
        None => unmark_json(&marked.to_string()),
    }
}

/// Removes the marks from the strings in JSON. A literal is a number or a boolean that is held as a marked string to
/// keep its spelling, such as `0.50` or `False`. It loses its quotes, and keeps its spelling if JSON allows that.
pub fn unmark_json(mut json: &str) -> String {
    let mut out = String::new();
    while let Some(start) = json.find('"') {
        // Parses only the string that begins at this quote.
        let mut strings = Deserializer::from_str(&json[start..]).into_iter::<String>();
        let Some(Ok(string)) = strings.next() else { break };
        let (quoted, rest) = json[start..].split_at(strings.byte_offset());
        out += &json[..start];
        json = rest;

        let Marked { text, is_literal } = Marked::decode(&string);
        let is_key = rest.starts_with(':');
        // Keys, and strings without a mark, stay as they are.
        if is_key || text == string {
            out += quoted;
        } else if is_literal && text.parse::<Number>().is_ok() {
            out += text;
        } else {
            out += &meaning(text).unwrap_or_else(|| text.into()).to_string();
        }
    }
    out + json
}
