//! The bytes of a record in the index: its key, and its value while that is cached.

use std::sync::Arc;

use bytes::Bytes;

/// Longest key that is copied instead of shared, in bytes. Readers clone many records at once, so copying long keys
/// could exhaust memory.
const COPIED_BYTES_MAX: usize = 128;

/// A key with or without its value, in the space of two pointers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// A short key without a value, as in most records of a large store. It takes one allocation without a header.
    Key(Box<[u8]>),
    Shared(Arc<Shared>),
}

#[derive(Debug, PartialEq, Eq)]
struct Shared {
    key: Bytes,
    /// Empty if the value is not cached.
    value: Bytes,
}

impl Content {
    /// Stores a key with its value. An empty value is not stored.
    pub fn new(key: &Bytes, value: &Bytes) -> Self {
        if value.is_empty() && key.len() <= COPIED_BYTES_MAX {
            return Self(Form::Key(key[..].into()));
        }
        Self(Form::Shared(Arc::new(Shared { key: key.clone(), value: value.clone() })))
    }

    /// Stores a copy of a key, without a value.
    #[inline]
    pub fn of_key(key: &[u8]) -> Self {
        match key.len() {
            ..=COPIED_BYTES_MAX => Self(Form::Key(key.into())),
            _ => Self::new(&Bytes::copy_from_slice(key), &Bytes::new()),
        }
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        match &self.0 {
            Form::Key(key) => key,
            Form::Shared(shared) => &shared.key,
        }
    }

    /// Returns the key, as a copy or a shared reference.
    pub fn to_key(&self) -> Bytes {
        match &self.0 {
            Form::Key(key) => Bytes::copy_from_slice(key),
            Form::Shared(shared) => shared.key.clone(),
        }
    }

    /// Returns the key without copying it.
    pub fn into_key(self) -> Bytes {
        match self.0 {
            Form::Key(key) => key.into(),
            Form::Shared(shared) => shared.key.clone(),
        }
    }

    /// Returns the value if it is cached and not empty.
    pub fn value(&self) -> Option<&Bytes> {
        match &self.0 {
            Form::Key(_) => None,
            Form::Shared(shared) => Some(&shared.value).filter(|value| !value.is_empty()),
        }
    }

    /// Returns the key alone, which does not keep the value in memory.
    pub fn without_value(&self) -> Self {
        match &self.0 {
            Form::Key(_) => self.clone(),
            Form::Shared(shared) => Self::new(&shared.key, &Bytes::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_key_is_never_copied() {
        let key = Bytes::from(vec![b'b'; COPIED_BYTES_MAX + 1]);
        let content = Content::new(&key, &"value".into()).without_value();
        assert_eq!((content.to_key().as_ptr(), content.value()), (key.as_ptr(), None));
    }

    #[test]
    fn a_key_without_its_value_releases_the_value() {
        let value = Bytes::from(vec![7; 100]);
        let content = Content::new(&"key".into(), &value);
        assert_eq!(content.value(), Some(&value));
        let key = content.without_value();
        drop(content);
        assert!(value.is_unique());
        assert_eq!(key, Content::of_key(b"key"));
    }
}
