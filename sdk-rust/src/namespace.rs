//! Key namespaces: a prefix that is added to keys in requests and removed from keys in answers.
//!
//! The prefix also applies to transaction conditions and watches, so code runs unchanged inside a namespace.

use bytes::Bytes;

/// The smallest key. As the end of a range, it means no upper bound.
const ZERO: &[u8] = b"\0";

/// Returns the range end for a prefix: the smallest key above all keys with that prefix, or `\0` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    // A trailing 0xff cannot be incremented, so the last byte below it is, and the rest is cut off.
    match prefix.iter().rposition(|byte| *byte != 0xff) {
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
        None => Bytes::from_static(ZERO),
    }
}

/// The key prefix of a namespace; empty for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Namespace(Bytes);

impl Namespace {
    pub fn new(prefix: impl Into<Bytes>) -> Self {
        Self(prefix.into())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a child namespace, formed by appending `prefix` to this namespace's prefix.
    pub fn nested(&self, prefix: &[u8]) -> Self {
        Self(self.key(prefix))
    }

    /// Prepends the prefix to `key`, giving the key as it is stored.
    pub fn key(&self, key: &[u8]) -> Bytes {
        if self.0.is_empty() { Bytes::copy_from_slice(key) } else { [&self.0, key].concat().into() }
    }

    /// Converts a range end to its stored form. An unbounded range stops at the end of the namespace.
    pub fn end(&self, end: &[u8]) -> Bytes {
        if self.0.is_empty() || end.is_empty() {
            Bytes::copy_from_slice(end)
        } else if end == ZERO {
            prefix_end(&self.0)
        } else {
            [&self.0, end].concat().into()
        }
    }

    /// Removes the prefix from a key of the store.
    pub fn strip(&self, key: Bytes) -> Bytes {
        if key.starts_with(&self.0) { key.slice(self.0.len()..) } else { key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_its_successor() {
        assert_eq!(prefix_end(b"a/"), "a0");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
        assert_eq!(prefix_end(b""), "\0");
    }

    #[test]
    fn a_range_stays_inside_its_namespace() {
        let namespace = Namespace::new("t/");
        assert_eq!(namespace.key(b"k"), "t/k");
        assert_eq!(namespace.end(b""), "");
        assert_eq!(namespace.end(b"m"), "t/m");
        assert_eq!(namespace.end(b"\0"), "t0");
        assert_eq!(namespace.strip(Bytes::from("t/k")), "k");
        assert_eq!(namespace.nested(b"u/").key(b"k"), "t/u/k");
    }

    #[test]
    fn an_empty_namespace_leaves_keys_unchanged() {
        let namespace = Namespace::default();
        assert_eq!(namespace.key(b"k"), "k");
        assert_eq!(namespace.end(b"\0"), "\0");
    }
}
