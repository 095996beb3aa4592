//! The Protobuf encoding of `raft`'s messages, as `eraftpb.proto` of the crate `raft-proto` defines it.
//!
//! `raft` is built with the types of `protobuf` 2, because their payloads are [`Bytes`]: `raft` clones each entry
//! several times, and these clones share one buffer. The parser of that crate recurses without a limit
//! (RUSTSEC-2024-0437), so bytes from peers and from the disk are decoded by prost into the types of this module.
//!
//! The types leave out the fields that Folkmoot never sets.

use bytes::Bytes;
use protobuf::ProtobufEnum as _;
use raft::eraftpb;

/// A message between two members.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    #[prost(int32, tag = "1")]
    pub msg_type: i32,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(uint64, tag = "3")]
    pub from: u64,
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    #[prost(uint64, tag = "6")]
    pub index: u64,
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<Snapshot>,
    #[prost(bool, tag = "10")]
    pub reject: bool,
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    pub context: Bytes,
    #[prost(uint64, tag = "13")]
    pub request_snapshot: u64,
    #[prost(uint64, tag = "14")]
    pub deprecated_priority: u64,
    #[prost(uint64, tag = "15")]
    pub commit_term: u64,
    #[prost(int64, tag = "16")]
    pub priority: i64,
}

/// A log entry, or the context of a read-index request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Entry {
    #[prost(int32, tag = "1")]
    pub entry_type: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// The description of a snapshot. `data` is the id of the engine copy.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Snapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// The last entry that a snapshot includes, and the configuration after it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// The ids of the voters and learners.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
}

/// The payload of a membership entry. `context` is the command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ConfChange {
    #[prost(int32, tag = "2")]
    pub change_type: i32,
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub context: Vec<u8>,
}

/// Returns whether a message that this member has encoded is a heartbeat.
pub fn is_heartbeat(encoded: &[u8]) -> bool {
    /// Key of the field `msg_type`, which prost writes first.
    const TYPE_KEY: u8 = 1 << 3;
    encoded.starts_with(&[TYPE_KEY, eraftpb::MessageType::MsgHeartbeat as u8])
}

impl Message {
    /// Converts the message for `raft`. Returns `None` if its type or the type of an entry is unknown.
    pub fn into_raft(self) -> Option<eraftpb::Message> {
        Some(eraftpb::Message {
            msg_type: eraftpb::MessageType::from_i32(self.msg_type)?,
            to: self.to,
            from: self.from,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            entries: self.entries.into_iter().map(Entry::into_raft).collect::<Option<_>>()?,
            commit: self.commit,
            snapshot: self.snapshot.map(Snapshot::into_raft).into(),
            reject: self.reject,
            reject_hint: self.reject_hint,
            context: self.context,
            request_snapshot: self.request_snapshot,
            deprecated_priority: self.deprecated_priority,
            commit_term: self.commit_term,
            priority: self.priority,
            ..eraftpb::Message::default()
        })
    }
}

impl From<eraftpb::Message> for Message {
    fn from(message: eraftpb::Message) -> Self {
        Self {
            msg_type: message.msg_type.value(),
            to: message.to,
            from: message.from,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            entries: message.entries.into_iter().map(Entry::from).collect(),
            commit: message.commit,
            snapshot: message.snapshot.into_option().map(Snapshot::from),
            reject: message.reject,
            reject_hint: message.reject_hint,
            context: message.context,
            request_snapshot: message.request_snapshot,
            deprecated_priority: message.deprecated_priority,
            commit_term: message.commit_term,
            priority: message.priority,
        }
    }
}

impl Entry {
    /// Converts the entry for `raft`. Returns `None` if its type is unknown.
    pub fn into_raft(self) -> Option<eraftpb::Entry> {
        let Self { entry_type, term, index, data } = self;
        let entry_type = eraftpb::EntryType::from_i32(entry_type)?;
        Some(eraftpb::Entry { entry_type, term, index, data, ..eraftpb::Entry::default() })
    }
}

impl From<eraftpb::Entry> for Entry {
    fn from(entry: eraftpb::Entry) -> Self {
        Self { entry_type: entry.entry_type.value(), term: entry.term, index: entry.index, data: entry.data }
    }
}

impl Snapshot {
    fn into_raft(self) -> eraftpb::Snapshot {
        let SnapshotMetadata { conf_state, index, term } = self.metadata.unwrap_or_default();
        let ConfState { voters, learners } = conf_state.unwrap_or_default();
        let mut snapshot = eraftpb::Snapshot { data: self.data, ..eraftpb::Snapshot::default() };
        let metadata = snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = term;
        metadata.set_conf_state((voters, learners).into());
        snapshot
    }
}

impl From<eraftpb::Snapshot> for Snapshot {
    fn from(mut snapshot: eraftpb::Snapshot) -> Self {
        let mut metadata = snapshot.take_metadata();
        let eraftpb::ConfState { voters, learners, .. } = metadata.take_conf_state();
        let conf_state = Some(ConfState { voters, learners });
        let metadata = Some(SnapshotMetadata { conf_state, index: metadata.index, term: metadata.term });
        Self { data: snapshot.data, metadata }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use protobuf::Message as _;

    use super::*;

    /// Returns a message in which each field has a different value.
    fn full_message() -> eraftpb::Message {
        let conf_state = Some(ConfState { voters: vec![20, 21], learners: vec![22] });
        let metadata = Some(SnapshotMetadata { conf_state, index: 23, term: 24 });
        let message = Message {
            msg_type: 3,
            to: 102,
            from: 103,
            term: 104,
            log_term: 105,
            index: 106,
            entries: vec![Entry { entry_type: 1, term: 30, index: 31, data: "entry".into() }],
            commit: 108,
            snapshot: Some(Snapshot { data: "copy".into(), metadata }),
            reject: true,
            reject_hint: 111,
            context: "context".into(),
            request_snapshot: 113,
            deprecated_priority: 114,
            commit_term: 115,
            priority: -116,
        };
        message.into_raft().unwrap()
    }

    #[test]
    fn the_encoding_is_that_of_the_raft_crate() {
        let message = full_message();
        let ours = Message::from(message.clone()).encode_to_vec();
        assert_eq!(eraftpb::Message::parse_from_bytes(&ours).unwrap(), message);
        let theirs = message.write_to_bytes().unwrap();
        assert_eq!(Message::decode(&theirs[..]).unwrap().into_raft(), Some(message));

        let ours = ConfChange { change_type: 2, node_id: 7, context: b"command".to_vec() }.encode_to_vec();
        let read = eraftpb::ConfChange::parse_from_bytes(&ours).unwrap();
        assert_eq!((read.change_type.value(), read.node_id, &read.context[..]), (2, 7, &b"command"[..]));
    }

    #[test]
    fn deeply_nested_groups_are_an_error() {
        // The start of a group with the unknown field number 20.
        let nested = [0xa3, 0x01].repeat(1 << 20);
        assert!(Message::decode(&nested[..]).is_err());
    }
}
