//! Keys as text, and ranges of keys.

use std::fmt::{self, Write as _};

use folkmoot_client::{Keys, Permission};
use serde::{Deserialize, Serialize};

/// Any bytes as a text that people can read and type: `\xNN` for a byte that is not visible text, and `\\`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Key(pub Vec<u8>);

impl Key {
    pub fn of(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    /// Returns the first key after `key`.
    pub fn after(key: &[u8]) -> Self {
        Self([key, b"\0"].concat())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |f: &mut fmt::Formatter<'_>, bytes: &[u8]| {
            bytes.iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))
        };

        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\\' => f.write_str("\\\\")?,
                    _ if folkmoot_text::is_invisible(c) => escape(f, c.encode_utf8(&mut [0; 4]).as_bytes())?,
                    _ => f.write_char(c)?,
                }
            }
            escape(f, chunk.invalid())?;
        }
        Ok(())
    }
}

impl From<Key> for String {
    fn from(key: Key) -> Self {
        key.to_string()
    }
}

/// A backslash that begins no escape stands for itself.
impl From<String> for Key {
    fn from(text: String) -> Self {
        let digit = |byte: &u8| char::from(*byte).to_digit(16).unwrap_or(0) as u8;

        // The escapes are `\\` for a backslash, and `\xHH` for any byte.
        let mut bytes = Vec::new();
        let mut rest = text.as_bytes();
        loop {
            let (byte, length) = match rest {
                [] => return Self(bytes),
                [b'\\', b'\\', ..] => (b'\\', 2),
                [b'\\', b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                    (digit(high) << 4 | digit(low), 4)
                }
                [byte, ..] => (*byte, 1),
            };
            bytes.push(byte);
            rest = &rest[length..];
        }
    }
}

/// The keys from `start` to before `end`; `None` for no upper bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub start: Key,
    pub end: Option<Key>,
}

impl Range {
    pub fn prefix(prefix: &[u8]) -> Self {
        let (start, end) = Keys::prefix(prefix).bounds();
        Self::of_wire(&start, &end)
    }

    /// Converts etcd's form of a range: an empty `range_end` means one key, and a zero byte means no upper bound.
    pub fn of_wire(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            b"" => Some(Key::after(key)),
            b"\0" => None,
            end => Some(Key::of(end)),
        };
        Self { start: Key::of(key), end }
    }

    pub fn of_permission(permission: &Permission) -> Self {
        Self::of_wire(&permission.key, &permission.range_end)
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.start <= *key && self.end.as_ref().is_none_or(|end| key < end)
    }

    /// Returns the keys that are in both ranges; `None` if there are none.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let start = (&self.start).max(&other.start).clone();
        let end = [&self.end, &other.end].into_iter().flatten().min().cloned();
        let is_empty = end.as_ref().is_some_and(|end| *end <= start);
        if is_empty { None } else { Some(Self { start, end }) }
    }

    /// Returns sorted ranges that neither overlap nor touch.
    pub fn union(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_by(|one, other| one.start.cmp(&other.start));

        // An `end` of `None` is unbounded: such a range absorbs all later ones.
        let mut merged = Vec::<Self>::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                    last.end = match (last.end.take(), range.end) {
                        (Some(one), Some(other)) => Some(one.max(other)),
                        _ => None,
                    };
                }
                _ => merged.push(range),
            }
        }
        merged
    }

    /// Returns the range in the form that the SDK takes.
    pub fn keys(&self) -> Keys {
        match &self.end {
            Some(end) if *end == Key::after(&self.start.0) => Keys::one(&self.start.0),
            Some(end) => Keys::range::<&[u8]>(&self.start.0[..]..&end.0[..]),
            None => Keys::range::<&[u8]>(&self.start.0[..]..),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn key() -> impl Strategy<Value = Key> {
        vec(select(&b"\0ab\xff"[..]), 1..3).prop_map(Key)
    }

    fn range() -> impl Strategy<Value = Range> {
        (key(), proptest::option::of(key())).prop_map(|(start, end)| Range { start, end })
    }

    proptest! {
        #[test]
        fn every_key_returns_unchanged_from_its_visible_text(bytes in vec(select(&b"\\\\xx0a\n\0\xe2\x80\xae\xc3\xff"[..]), 0..12)) {
            let text = Key::of(&bytes).to_string();
            prop_assert!(!text.contains(folkmoot_text::is_invisible));
            prop_assert_eq!(Key::from(text).0, bytes);
        }

        #[test]
        fn union_and_intersection_contain_the_right_keys_once(ranges in vec(range(), 2..6), key in key()) {
            let both = ranges[0].intersection(&ranges[1]).is_some_and(|both| both.contains(&key));
            prop_assert_eq!(both, ranges[0].contains(&key) && ranges[1].contains(&key));
            let count = |ranges: &[Range]| ranges.iter().filter(|range| range.contains(&key)).count();
            prop_assert_eq!(count(&ranges).min(1), count(&Range::union(ranges)));
        }
    }
}
