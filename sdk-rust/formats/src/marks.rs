//! Distinguishes the number `0.50` from the text `"0.50"` in a tree, whose own numbers have no spelling.

use serde_json::Value;

/// Begins a literal. It is doubled at the start of any other text, so no value can forge it.
const MARK: char = '\0';

/// A string in a tree of [`Reading::Marked`](crate::item::Reading::Marked).
#[derive(Clone, Copy, Debug)]
pub struct Marked<'a> {
    /// The text as it was written.
    pub text: &'a str,
    /// Whether it is a number or a boolean in its document.
    pub is_literal: bool,
}

impl<'a> Marked<'a> {
    /// Reads a string of the tree.
    pub fn decode(string: &'a str) -> Self {
        match string.strip_prefix(MARK) {
            Some(text) if !text.is_empty() => Self { text, is_literal: !text.starts_with(MARK) },
            _ => Self { text: string, is_literal: false },
        }
    }

    /// Returns the string for the tree.
    pub fn encode(self) -> String {
        let Self { text, is_literal } = self;
        if is_literal || text.starts_with(MARK) { format!("{MARK}{text}") } else { text.to_owned() }
    }
}

/// Marks the texts of a written tree that are numbers or booleans in the typed tree of the same items.
pub fn mark(written: &mut Value, typed: &Value) {
    match written {
        Value::Object(map) => map.iter_mut().for_each(|(name, value)| mark(value, &typed[name])),
        Value::Array(list) => list.iter_mut().enumerate().for_each(|(at, value)| mark(value, &typed[at])),
        Value::String(text) => {
            let is_literal = typed.is_number() || typed.is_boolean();
            *text = Marked { text, is_literal }.encode();
        }
        _ => {}
    }
}
