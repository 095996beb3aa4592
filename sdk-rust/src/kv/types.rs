//! Keys, values and answers of the store.

use bytes::Bytes;
use folkmoot_proto::{etcdserverpb as pb, mvccpb};

use crate::namespace::Namespace;

/// Response header: identifies the member that responded and the store's revision at that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Header {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Id of the member that answered.
    pub member_id: u64,
    /// Revision of the store when the member answered; 0 if the answer has none.
    pub revision: i64,
    /// Raft term of the member.
    pub raft_term: u64,
}

impl From<Option<pb::ResponseHeader>> for Header {
    fn from(header: Option<pb::ResponseHeader>) -> Self {
        header.map_or_else(Self::default, |header| Self {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        })
    }
}

/// A key with its value at a certain revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct KeyValue {
    /// The key, without the client's namespace.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Revision at which the key was created; 0 in a delete event.
    pub create_revision: i64,
    /// Revision of the last change.
    pub mod_revision: i64,
    /// Number of puts since the key was created; 0 in a delete event.
    pub version: i64,
    /// Id of the attached lease; 0 if there is none.
    pub lease: i64,
}

impl KeyValue {
    /// Returns a copy to keep. A clone would keep the whole receive buffer alive.
    pub(crate) fn detached(&self) -> Self {
        let key = Bytes::copy_from_slice(&self.key);
        let value = Bytes::copy_from_slice(&self.value);
        Self { key, value, ..*self }
    }

    pub(crate) fn from_wire(kv: mvccpb::KeyValue, namespace: &Namespace) -> Self {
        Self {
            key: namespace.strip(kv.key),
            value: kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }

    /// Returns the key as text, with invalid UTF-8 replaced.
    pub fn key_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    /// Returns the value as text, with invalid UTF-8 replaced.
    pub fn value_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.value)
    }
}

/// Kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum EventKind {
    /// The key was put.
    Put,
    /// The key was deleted, or its lease ended.
    Delete,
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Event {
    /// Kind of the change.
    pub kind: EventKind,
    /// The key after the change. For a deletion, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// The key before the change, if requested and not compacted.
    pub prev: Option<KeyValue>,
}

impl Event {
    pub(crate) fn from_wire(event: mvccpb::Event, namespace: &Namespace) -> Self {
        let kind = match event.r#type() {
            mvccpb::event::EventType::Put => EventKind::Put,
            mvccpb::event::EventType::Delete => EventKind::Delete,
        };
        Self {
            kind,
            kv: KeyValue::from_wire(event.kv.unwrap_or_default(), namespace),
            prev: event.prev_kv.map(|kv| KeyValue::from_wire(kv, namespace)),
        }
    }

    /// Returns whether the key was created by this change.
    pub fn is_create(&self) -> bool {
        self.kind == EventKind::Put && self.kv.create_revision == self.kv.mod_revision
    }
}

/// Answer to a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct GetResponse {
    /// Member that answered, and the store's revision at that time.
    pub header: Header,
    /// The keys found.
    pub kvs: Vec<KeyValue>,
    /// Whether there are more keys than the limit.
    pub more: bool,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
}

impl IntoIterator for GetResponse {
    type Item = KeyValue;
    type IntoIter = std::vec::IntoIter<KeyValue>;

    fn into_iter(self) -> Self::IntoIter {
        self.kvs.into_iter()
    }
}

impl GetResponse {
    pub(crate) fn from_wire(response: pb::RangeResponse, namespace: &Namespace) -> Self {
        Self {
            header: response.header.into(),
            kvs: response.kvs.into_iter().map(|kv| KeyValue::from_wire(kv, namespace)).collect(),
            more: response.more,
            count: response.count,
        }
    }

    /// Returns the first key found.
    pub fn first(&self) -> Option<&KeyValue> {
        self.kvs.first()
    }
}

/// Answer to a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct PutResponse {
    /// Member that answered, and the revision of the put.
    pub header: Header,
    /// The previous key and value, if requested.
    pub prev: Option<KeyValue>,
}

impl PutResponse {
    pub(crate) fn from_wire(response: pb::PutResponse, namespace: &Namespace) -> Self {
        Self {
            header: response.header.into(),
            prev: response.prev_kv.map(|kv| KeyValue::from_wire(kv, namespace)),
        }
    }
}

/// Answer to a deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct DeleteResponse {
    /// Member that answered, and the store's revision at that time.
    pub header: Header,
    /// Number of deleted keys.
    pub deleted: i64,
    /// The deleted keys and values, if requested.
    pub prev: Vec<KeyValue>,
}

impl DeleteResponse {
    pub(crate) fn from_wire(response: pb::DeleteRangeResponse, namespace: &Namespace) -> Self {
        Self {
            header: response.header.into(),
            deleted: response.deleted,
            prev: response.prev_kvs.into_iter().map(|kv| KeyValue::from_wire(kv, namespace)).collect(),
        }
    }
}
