//! A single value, and its place in the text of an item.

use std::ops::Range;

use serde_json::Value;

/// A single value, without its quotes and escapes.
#[derive(Clone, PartialEq, Eq)]
pub struct Scalar {
    /// Its characters.
    pub text: String,
    /// Whether quotes would change its meaning, as for a number in YAML.
    pub is_literal: bool,
}

impl Scalar {
    /// Creates a value that may be quoted.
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
pub struct Slot {
    /// The start of its key, or of the value itself in a list.
    pub entry_start: usize,
    /// The bytes of the value.
    pub span: Range<usize>,
    /// What those bytes mean.
    pub value: Scalar,
}

/// Returns the text of a single value of [`Reading::Written`].
pub fn written_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
