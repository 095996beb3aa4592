//! Messages with which a damaged member asks the others for their health. Each is its kind, followed by protobuf.

use bytes::Bytes;
use prost::Message as _;

/// First byte of a [`RepairMessage`].
const KIND: u8 = 140;

/// A request, or its reply.
#[derive(prost::Message)]
pub struct RepairMessage {
    /// A random number, which proves that a reply is newer than its request.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// Present exactly in a reply.
    #[prost(message, optional, tag = "2")]
    pub health: Option<PeerHealth>,
}

/// The facts about a member that decide on the repair of another one.
#[derive(Clone, prost::Message)]
pub struct PeerHealth {
    /// Identifies its release.
    #[prost(string, tag = "1")]
    pub release: String,
    /// Whether it has data, and knows of no damage.
    #[prost(bool, tag = "2")]
    pub is_intact: bool,
    /// Whether it repairs itself, or is about to.
    #[prost(bool, tag = "3")]
    pub claims_repair: bool,
    /// Its term; `None` if it has lost its log.
    #[prost(uint64, optional, tag = "4")]
    pub term: Option<u64>,
    /// Last index of its log, if it is the Raft leader of that term.
    #[prost(uint64, optional, tag = "5")]
    pub leader_log_end: Option<u64>,
    /// An index that it has applied.
    #[prost(uint64, tag = "6")]
    pub applied: u64,
    /// Ids of the voters at that index, or later.
    #[prost(fixed64, repeated, tag = "7")]
    pub voters: Vec<u64>,
}

impl RepairMessage {
    /// Decodes a message from another member; `None` if it is of another kind.
    pub fn from_bytes(message: &[u8]) -> Option<Self> {
        Self::decode(message.strip_prefix(&[KIND])?).ok()
    }

    /// Encodes the message for another member.
    pub fn to_bytes(&self) -> Bytes {
        [vec![KIND], self.encode_to_vec()].concat().into()
    }
}
