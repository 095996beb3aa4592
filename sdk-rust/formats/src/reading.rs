//! What all parsers take and return.

use serde_json::Value;

/// Most names in the path of an item or in the key of a property. The tree is traversed by recursion.
pub const DEPTH_MAX: usize = 32;

/// An unquoted value such as `123` or `0.50` can mean a number or a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// The meaning that a reader gets first.
    Default,
    /// The other meaning, for a field whose type rejects the first.
    Alternative,
    /// For variables and files: a number or a boolean that would print differently is the written text.
    Written,
    /// Like `Written`, but each string is [`Marked`](crate::marks::Marked). Only for whole trees.
    Marked,
    /// Flat properties, with the names and the texts that Spring Boot reads.
    Spring,
}

/// One document, as the parser of its format returns it.
pub(crate) struct Content {
    pub value: Value,
    /// The keys that may concern profiles, in Spring's reading. So all readings select the same documents.
    pub settings: Value,
}
