//! Options of reads, puts and deletions.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::range_request;

use crate::namespace::{Namespace, prefix_end};

/// One key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Keys {
    pub(crate) key: Bytes,
    /// End of the range, exclusive. Empty for the single key, `\0` for no upper bound.
    pub(crate) end: Bytes,
}

impl Keys {
    /// Selects one key.
    pub fn one(key: impl AsRef<[u8]>) -> Self {
        Self { key: Bytes::copy_from_slice(key.as_ref()), end: Bytes::new() }
    }

    /// Selects all keys with this prefix. An empty prefix selects all keys.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        let end = prefix_end(prefix);
        let key = if prefix.is_empty() { Bytes::from_static(b"\0") } else { Bytes::copy_from_slice(prefix) };
        Self { key, end }
    }

    /// Selects all keys.
    pub fn all() -> Self {
        Self::prefix("")
    }

    /// Selects the keys in this range, in byte order.
    pub fn range<K: AsRef<[u8]>>(range: impl RangeBounds<K>) -> Self {
        // Appending a zero byte to a key gives its immediate successor.
        let after = |key: &K| [key.as_ref(), b"\0"].concat();
        // In etcd's ranges, a single zero byte stands for an open start or an open end.
        let key = match range.start_bound() {
            Bound::Included(key) => key.as_ref().to_owned(),
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => vec![0],
        };
        let end = match range.end_bound() {
            Bound::Included(key) => after(key),
            Bound::Excluded(key) => key.as_ref().to_owned(),
            Bound::Unbounded => vec![0],
        };
        Self { key: key.into(), end: end.into() }
    }

    /// Returns the key and the end of the range, as the protocol defines them: the end is exclusive, empty for a single
    /// key, and `\0` for no upper bound. Used by the CLI.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn bounds(&self) -> (Bytes, Bytes) {
        (self.key.clone(), self.end.clone())
    }

    /// Returns the key and the end of the range, as sent to the store.
    pub(crate) fn wire(&self, namespace: &Namespace) -> (Bytes, Bytes) {
        // As a range start, `\0` means "from the first key". The first key of a namespace is its prefix.
        let starts_at_first_key = !self.end.is_empty() && self.key == b"\0"[..];
        let key = if starts_at_first_key && !namespace.is_empty() {
            namespace.key(b"")
        } else {
            namespace.key(&self.key)
        };
        (key, namespace.end(&self.end))
    }
}

impl From<&str> for Keys {
    fn from(key: &str) -> Self {
        Self::one(key)
    }
}

impl From<&String> for Keys {
    fn from(key: &String) -> Self {
        Self::one(key)
    }
}

impl From<String> for Keys {
    fn from(key: String) -> Self {
        Self::one(key)
    }
}

impl From<&[u8]> for Keys {
    fn from(key: &[u8]) -> Self {
        Self::one(key)
    }
}

impl From<Bytes> for Keys {
    fn from(key: Bytes) -> Self {
        Self { key, end: Bytes::new() }
    }
}

/// Field by which an answer is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum SortBy {
    /// The key, in byte order.
    Key,
    /// The number of puts since the key was created.
    Version,
    /// The revision at which the key was created.
    Create,
    /// The revision of the last put.
    Mod,
    /// The value, in byte order.
    Value,
}

/// Direction in which an answer is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Smallest first.
    Ascending,
    /// Largest first.
    Descending,
}

/// Options of a [`Get`] as one record, for language bindings and the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct GetOptions {
    /// Largest number of keys in the answer; 0 for no limit.
    pub limit: i64,
    /// Revision at which the keys are read; 0 for the latest.
    pub revision: i64,
    /// Sort field; `None` sorts by key.
    pub sort: Option<SortBy>,
    /// Sorts the largest first.
    pub descending: bool,
    /// Allows any member to answer from its own state, which may be outdated.
    pub serializable: bool,
    /// Returns the keys without their values.
    pub keys_only: bool,
    /// Returns only the number of keys.
    pub count_only: bool,
    /// Returns only keys that were last modified at this revision or later; 0 for no bound.
    pub min_mod_revision: i64,
    /// Returns only keys that were last modified at this revision or earlier; 0 for no bound.
    pub max_mod_revision: i64,
    /// Returns only keys that were created at this revision or later; 0 for no bound.
    pub min_create_revision: i64,
    /// Returns only keys that were created at this revision or earlier; 0 for no bound.
    pub max_create_revision: i64,
}

/// A read of one key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Get {
    keys: Keys,
    options: GetOptions,
}

impl<K: Into<Keys>> From<K> for Get {
    fn from(keys: K) -> Self {
        Self::new(keys)
    }
}

impl Get {
    /// Reads these keys. The read is linearizable and returns the latest revision, unless other options are set.
    pub fn new(keys: impl Into<Keys>) -> Self {
        Self { keys: keys.into(), options: GetOptions::default() }
    }

    /// Reads all keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new(Keys::prefix(prefix))
    }

    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: GetOptions) -> Self {
        self.options = options;
        self
    }

    /// Limits the answer to this many keys; 0 means no limit.
    ///
    /// [`GetResponse::more`](crate::GetResponse::more) is set if there are further keys.
    pub fn limit(mut self, limit: i64) -> Self {
        self.options.limit = limit;
        self
    }

    /// Reads the keys as they were at this revision; the latest by default.
    pub fn at_revision(mut self, revision: i64) -> Self {
        self.options.revision = revision;
        self
    }

    /// Sorts the answer; by key in ascending order by default.
    pub fn sort(mut self, by: SortBy, order: Order) -> Self {
        self.options.sort = Some(by);
        self.options.descending = order == Order::Descending;
        self
    }

    /// Allows any member to answer from its own state, without contacting the leader.
    ///
    /// The answer may be outdated, but never older than what this client has read before.
    pub fn serializable(mut self) -> Self {
        self.options.serializable = true;
        self
    }

    /// Returns the keys without their values.
    pub fn keys_only(mut self) -> Self {
        self.options.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.options.count_only = true;
        self
    }

    /// Returns only keys that were last modified at this revision or later.
    pub fn min_mod_revision(mut self, revision: i64) -> Self {
        self.options.min_mod_revision = revision;
        self
    }

    /// Returns only keys that were last modified at this revision or earlier.
    pub fn max_mod_revision(mut self, revision: i64) -> Self {
        self.options.max_mod_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or later.
    pub fn min_create_revision(mut self, revision: i64) -> Self {
        self.options.min_create_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or earlier.
    pub fn max_create_revision(mut self, revision: i64) -> Self {
        self.options.max_create_revision = revision;
        self
    }

    pub(crate) fn first_key(&self) -> Bytes {
        self.keys.key.clone()
    }

    pub(crate) fn is_serializable(&self) -> bool {
        self.options.serializable
    }

    pub(crate) fn wire(&self, namespace: &Namespace) -> pb::RangeRequest {
        let (key, range_end) = self.keys.wire(namespace);
        let options = &self.options;
        let target = match options.sort {
            None | Some(SortBy::Key) => range_request::SortTarget::Key,
            Some(SortBy::Version) => range_request::SortTarget::Version,
            Some(SortBy::Create) => range_request::SortTarget::Create,
            Some(SortBy::Mod) => range_request::SortTarget::Mod,
            Some(SortBy::Value) => range_request::SortTarget::Value,
        };
        // The order is `None` only if no sorting was requested. Descending without a field sorts by key.
        let order = match (options.sort, options.descending) {
            (None, false) => range_request::SortOrder::None,
            (Some(_), false) => range_request::SortOrder::Ascend,
            (_, true) => range_request::SortOrder::Descend,
        };

        pb::RangeRequest {
            key,
            range_end,
            limit: options.limit,
            revision: options.revision,
            sort_order: order.into(),
            sort_target: target.into(),
            serializable: options.serializable,
            keys_only: options.keys_only,
            count_only: options.count_only,
            min_mod_revision: options.min_mod_revision,
            max_mod_revision: options.max_mod_revision,
            min_create_revision: options.min_create_revision,
            max_create_revision: options.max_create_revision,
        }
    }
}

/// Options of a [`Put`] as one record, for language bindings and the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct PutOptions {
    /// Id of the lease to which the key is attached; 0 for none.
    pub lease: i64,
    /// Returns the previous key and value.
    pub prev: bool,
    /// Keeps the key's current value. The key must exist, and the value passed to the put must be empty.
    pub keep_value: bool,
    /// Keeps the key's current lease. The key must exist.
    pub keep_lease: bool,
}

/// A put of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Put {
    key: Bytes,
    value: Bytes,
    options: PutOptions,
}

impl Put {
    /// Stores the value under the key.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let key = Bytes::copy_from_slice(key.as_ref());
        let value = Bytes::copy_from_slice(value.as_ref());
        Self { key, value, options: PutOptions::default() }
    }

    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: PutOptions) -> Self {
        self.options = options;
        self
    }

    /// Attaches the key to a lease: the store deletes the key when the lease ends.
    pub fn lease(mut self, lease: i64) -> Self {
        self.options.lease = lease;
        self
    }

    /// Returns the previous key and value, in [`PutResponse::prev`](crate::PutResponse::prev).
    pub fn prev(mut self) -> Self {
        self.options.prev = true;
        self
    }

    /// Keeps the key's current value. The key must exist, and the value passed to this put must be empty.
    pub fn keep_value(mut self) -> Self {
        self.options.keep_value = true;
        self
    }

    /// Keeps the key's current lease. The key must exist.
    pub fn keep_lease(mut self) -> Self {
        self.options.keep_lease = true;
        self
    }

    pub(crate) fn wire(&self, namespace: &Namespace) -> pb::PutRequest {
        let PutOptions { lease, prev, keep_value, keep_lease } = self.options;
        pb::PutRequest {
            key: namespace.key(&self.key),
            value: self.value.clone(),
            lease,
            prev_kv: prev,
            ignore_value: keep_value,
            ignore_lease: keep_lease,
        }
    }
}

/// A deletion of one key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Delete {
    keys: Keys,
    prev: bool,
}

impl<K: Into<Keys>> From<K> for Delete {
    fn from(keys: K) -> Self {
        Self::new(keys)
    }
}

impl Delete {
    /// Deletes these keys.
    pub fn new(keys: impl Into<Keys>) -> Self {
        Self { keys: keys.into(), prev: false }
    }

    /// Deletes all keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        Self::new(Keys::prefix(prefix))
    }

    /// Returns the deleted keys and values, in [`DeleteResponse::prev`](crate::DeleteResponse::prev).
    pub fn prev(mut self) -> Self {
        self.prev = true;
        self
    }

    pub(crate) fn wire(&self, namespace: &Namespace) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.keys.wire(namespace);
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.prev }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_ranges_convert_to_key_and_range_end() {
        assert_eq!(Keys::range("a".."b"), Keys { key: "a".into(), end: "b".into() });
        assert_eq!(Keys::range("a"..="b"), Keys { key: "a".into(), end: "b\0".into() });
        assert_eq!(Keys::range("a"..), Keys { key: "a".into(), end: "\0".into() });
        assert_eq!(Keys::all(), Keys { key: "\0".into(), end: "\0".into() });
    }

    #[test]
    fn the_range_of_all_keys_is_limited_to_the_namespace() {
        let wire = Keys::all().wire(&Namespace::new("n/"));
        assert_eq!(wire, (Bytes::from("n/"), Bytes::from("n0")));
    }
}
