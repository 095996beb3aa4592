//! A configuration that has been built from items.

use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_formats::tree::{self, Items};
use serde_json::Value;

use crate::recipes::config::releases::report::Unused;
use crate::recipes::config::subscribing::events::Source;

pub(crate) struct Loaded<T> {
    pub value: Arc<T>,
    pub unused: Unused,
    pub tree: Value,
    pub revision: i64,
    pub source: Source,
    /// The items as stored, so with their ciphertexts.
    pub layers: BTreeMap<String, Items>,
    /// Whether a value was decrypted.
    pub has_secrets: bool,
}

impl<T> Loaded<T> {
    pub fn has_same_values(&self, other: &Self) -> bool {
        std::ptr::eq(self, other) || tree::is_same(&self.tree, &other.tree)
    }
}
