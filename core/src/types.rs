//! Basic types: ids, revisions, key ranges and key-value records.
//!
//! Keys and values are [`bytes::Bytes`]: arbitrary byte strings, ordered bytewise.

use std::fmt;
use std::num::NonZeroU64;

use bytes::Bytes;

macro_rules! id_u64 {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // etcd prints ids in lower-case hex without padding.
                write!(f, "{:x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:x})"), self.0)
            }
        }
    };
}

id_u64! {
    /// Id of a cluster member. Never zero, never reused after the member was removed.
    MemberId
}
id_u64! {
    /// Id of a cluster, fixed when the cluster is first started.
    ClusterId
}

/// Id of one client of an SDK: a hash of the secret that it sends with its requests. Unlike its user, this stays the
/// same when its credentials change. No response contains it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ClientId(NonZeroU64);

impl ClientId {
    /// Converts a stored field; 0 becomes `None`.
    pub fn from_wire(id: u64) -> Option<Self> {
        NonZeroU64::new(id).map(Self)
    }

    /// Returns the id as it is stored; never 0.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

/// A Raft term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term(pub u64);

/// A position in the Raft log; the first entry has index 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct LogIndex(pub u64);

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for LogIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Id of a lease. Negative ids are valid, as in etcd. Zero means "no lease" on the wire and is `None` here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeaseId(i64);

impl LeaseId {
    /// Converts a wire field; 0 becomes `None`.
    pub fn from_wire(id: i64) -> Option<Self> {
        (id != 0).then_some(Self(id))
    }

    /// Returns the id as sent on the wire; never 0.
    pub fn get(self) -> i64 {
        self.0
    }

    /// Converts an optional lease to its wire field; `None` becomes 0.
    pub fn to_wire(id: Option<Self>) -> i64 {
        id.map_or(0, Self::get)
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A point in the history of the store: `main` counts the log commands that changed at least one key, `sub` counts
/// the changes within one command, from 0.
///
/// A new, empty store has main revision 1; the first write creates revision 2.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Revision {
    /// Main revision, one per command that changed a key; clients call it "the revision".
    pub main: i64,
    /// Position of the change within its command, from 0.
    pub sub: u32,
}

impl Revision {
    /// Returns the first revision of `main`, with sub revision 0.
    pub fn start_of(main: i64) -> Self {
        Self { main, sub: 0 }
    }
}

/// A range of keys, normalised from the wire's `(key, range_end)` pair.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeyRange {
    /// Exactly one key.
    One(Bytes),
    /// `from <= key < to`; empty when `to <= from`.
    Span(Bytes, Bytes),
    /// `from <= key`, without an upper end (`range_end` is one zero byte).
    From(Bytes),
}

impl KeyRange {
    /// Converts the wire's pair. The caller must reject or replace an empty `key` first.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        if range_end.is_empty() {
            Self::One(key)
        } else if range_end.as_ref() == [0] {
            Self::From(key)
        } else {
            Self::Span(key, range_end)
        }
    }

    /// Returns the lower bound of the range.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::One(key) | Self::Span(key, _) | Self::From(key) => key,
        }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one.as_ref() == key,
            Self::Span(from, to) => from.as_ref() <= key && key < to.as_ref(),
            Self::From(from) => from.as_ref() <= key,
        }
    }

    /// Returns whether the range can contain no key, because its end is not after its start.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Span(from, to) if to <= from)
    }
}

/// One version of a key, as sent to clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value; may be empty.
    pub value: Bytes,
    /// Main revision of the put that created the key, after its last deletion if there was one.
    pub create_revision: i64,
    /// Main revision of the last put.
    pub mod_revision: i64,
    /// Number of puts since the key was created, from 1.
    pub version: i64,
    /// Lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// Monotonic time in nanoseconds since an arbitrary start, supplied by the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Instant64(pub u64);

impl Instant64 {
    /// Returns this time plus `d`, saturating.
    pub fn after(self, d: std::time::Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> std::time::Duration {
        std::time::Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_end_of_one_zero_byte_is_open_ended() {
        let all = KeyRange::from_wire(Bytes::from_static(b"b"), Bytes::from_static(b"\0"));
        assert!(all.contains(b"b") && all.contains(b"\xff\xff") && !all.contains(b"a"));
        let two = KeyRange::from_wire(Bytes::from_static(b"b"), Bytes::from_static(b"\0\0"));
        assert!(two.is_empty() && !two.contains(b"b"));
    }

    #[test]
    fn an_empty_range_end_means_one_key() {
        let one = KeyRange::from_wire(Bytes::from_static(b"b"), Bytes::new());
        assert!(one.contains(b"b") && !one.contains(b"b\0"));
    }
}
