//! The limits on what items expand to. Publishers and readers parse with the same code, so both have them.

use serde_json::Value;

use crate::error::{Error, ErrorKind, Result};

/// Size of the changed items of a release, and so of one document. Its request holds them twice, and a store accepts
/// 1.5 MiB by default.
pub const CHANGE_BYTES_MAX: usize = 700 << 10;
/// Size of the parsed items of a namespace. A reader holds several copies during a change.
pub const TREE_BYTES_MAX: usize = 16 << 20;
/// Number of keys and values in a YAML document, with its aliases expanded.
pub const YAML_NODES_MAX: usize = 100_000;
/// An error shows only the start of a longer path.
const SHOWN_PATH_BYTES_MAX: usize = 200;
/// Number of characters in a document that can open an object or a list.
const OPENERS_MAX: usize = 50_000;
/// An item counts once for this many documents, because merging one visits the values of all earlier ones.
const DOCUMENTS_PER_COUNT: usize = 4;
/// Number of documents in an item.
const DOCUMENTS_MAX: usize = 128;
/// Size of the trees that a publisher builds for all profiles together.
const CHOICES_BYTES_MAX: usize = 8 * TREE_BYTES_MAX;
/// Memory of a parsed value without its text, and the addition for an object or a list.
const VALUE_BYTES: usize = 64;
const CONTAINER_BYTES: usize = 512;

/// Bounds the memory of a parser before it runs: a single one of the `openers` can allocate a kilobyte.
///
/// They also count within texts, because a second lexer could disagree with the parser about where a text ends.
pub fn check_document(text: &str, openers: &str) -> Result<(), String> {
    if text.len() > CHANGE_BYTES_MAX {
        return Err(format!("document is too large, split it bytes={} limit={CHANGE_BYTES_MAX}", text.len()));
    }

    let count = text.bytes().filter(|byte| openers.as_bytes().contains(byte)).count();
    if count > OPENERS_MAX {
        return Err(format!(
            "document is too large, split it characters={openers:?} count={count} limit={OPENERS_MAX}"
        ));
    }
    Ok(())
}

/// Fails if an item has too many documents.
pub fn check_document_count(count: usize) -> Result<(), String> {
    if count > DOCUMENTS_MAX {
        return Err(format!("item has more than {DOCUMENTS_MAX} documents, split it"));
    }
    Ok(())
}

/// Returns about the memory of a JSON text after parsing it into lists and maps of texts.
pub fn record_bytes(json: &[u8]) -> usize {
    CONTAINER_BYTES + json.len() + VALUE_BYTES * json.split(|byte| *byte == b',').count()
}

/// The size of parsed items.
#[derive(Debug, Default)]
pub struct TreeSize {
    bytes: usize,
}

impl TreeSize {
    /// Fails if building the tree for this many sets of profiles would take too long.
    pub fn check_choices(&self, count: usize) -> Result<(), String> {
        if self.bytes.saturating_mul(count) > CHOICES_BYTES_MAX {
            return Err(format!(
                "configuration is too large for its profiles, use several namespaces profiles={count}"
            ));
        }
        Ok(())
    }

    /// Counts an item. Fails if the items so far are too large.
    pub fn add<'a>(
        &mut self,
        path: &str,
        stored: &[u8],
        documents: impl ExactSizeIterator<Item = &'a Value>,
    ) -> Result<()> {
        // Each level of the path becomes an object in the tree.
        let place_bytes = CONTAINER_BYTES * path.split('/').count();
        // An item with many documents counts several times, because merging one visits the values of all earlier ones.
        let weight = documents.len().div_ceil(DOCUMENTS_PER_COUNT);
        let parsed_bytes =
            documents.map(|value| expanded_bytes(value, path.len())).fold(0, usize::saturating_add);

        // An item counts with at least its stored size: comments take no memory, but time to parse.
        let item_bytes = parsed_bytes.saturating_mul(weight).max(stored.len());
        self.bytes = self.bytes.saturating_add(place_bytes).saturating_add(item_bytes);

        if self.bytes > TREE_BYTES_MAX {
            let text = "configuration is too large when parsed, remove items or use several namespaces";
            let path = String::from_utf8_lossy(&path.as_bytes()[..path.len().min(SHOWN_PATH_BYTES_MAX)]);
            return Err(Error::new(
                ErrorKind::InvalidConfig,
                format!("{text} limit={TREE_BYTES_MAX} path={path:?}"),
            ));
        }
        Ok(())
    }
}

/// Returns the size in bytes that is counted for a value and all values within it.
///
/// Each value counts with its whole path, because changes, faults and environment variables spell that out.
pub fn expanded_bytes(value: &Value, path_bytes: usize) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(list) => {
            let sizes = list.iter().map(|value| expanded_bytes(value, path_bytes + 1));
            sizes.fold(CONTAINER_BYTES, usize::saturating_add)
        }
        Value::Object(map) => {
            let sizes = map.iter().map(|(key, value)| expanded_bytes(value, path_bytes + 1 + key.len()));
            sizes.fold(CONTAINER_BYTES, usize::saturating_add)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    content.saturating_add(VALUE_BYTES + path_bytes)
}
