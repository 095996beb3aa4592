//! The bytes of a key in the index.

use std::cmp::Ordering;
use std::ops::Deref;

use bytes::Bytes;

/// Longest key that is copied instead of shared, in bytes.
const COPIED_BYTES_MAX: usize = 128;

/// An owned key. Short keys are copied, because a copy has 16 bytes of overhead, whereas a shared [`Bytes`] has 56.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Copied(Box<[u8]>),
    /// A long key, which is reference-counted. Readers clone many keys at once, so copying long keys could exhaust
    /// memory.
    Shared(Box<Bytes>),
}

impl Key {
    #[inline]
    pub fn new(key: &[u8]) -> Self {
        match key.len() {
            ..=COPIED_BYTES_MAX => Self::Copied(key.into()),
            _ => Self::Shared(Box::new(Bytes::copy_from_slice(key))),
        }
    }

    pub fn to_bytes(&self) -> Bytes {
        self.clone().into()
    }
}

impl From<Key> for Bytes {
    fn from(key: Key) -> Self {
        match key {
            Key::Copied(key) => key.into(),
            Key::Shared(key) => *key,
        }
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(key) => key,
            Self::Shared(key) => key,
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self[..].cmp(other)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_shared_and_sort_among_short_ones() {
        let long = Key::new(&[b'b'; COPIED_BYTES_MAX + 1]);
        assert_eq!(long.to_bytes().as_ptr(), long.as_ptr());
        assert!(Key::new(b"b") < long && long < Key::new(b"c"));
    }
}
