//! Messages with which members compare a slice of the scrub. Each is its kind, followed by protobuf.

use folkmoot_core::scrub::{End, Part, Slice};
use prost::Message as _;

/// First byte of a [`ScrubMessage`]. The core's own peer messages all start with a smaller byte.
const KIND: u8 = 131;

/// A message of the scrub. The random `id` matches a reply to its request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubMessage {
    /// Requests the hash of a slice.
    Request {
        /// Id of the request.
        id: u64,
        /// The slice. An open end arrives as the end of the part.
        slice: Slice,
    },
    /// Returns the hash.
    Reply {
        /// Id of the request.
        id: u64,
        /// `None` if the member cannot read the slice.
        hash: Option<u64>,
    },
}

#[derive(prost::Message)]
struct Fields {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(fixed64, optional, tag = "2")]
    hash: Option<u64>,
    /// Present exactly in a request.
    #[prost(uint32, optional, tag = "3")]
    part: Option<u32>,
    #[prost(bytes = "vec", tag = "4")]
    start: Vec<u8>,
    #[prost(bytes = "vec", optional, tag = "5")]
    end: Option<Vec<u8>>,
    #[prost(sint64, tag = "6")]
    compact_revision: i64,
    #[prost(sint64, tag = "7")]
    revision: i64,
}

impl ScrubMessage {
    /// Decodes a message from another member; `None` if it is of another kind.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let fields = Fields::decode(message.strip_prefix(&[KIND])?).ok()?;
        let Fields { id, hash, part, start, end, compact_revision, revision } = fields;
        let Some(part) = part else { return Some(Self::Reply { id, hash }) };

        let part = Part::from_number(part)?;
        let slice = Slice { part, start, end: End::Fixed(end), compact_revision, revision };
        Some(Self::Request { id, slice })
    }

    /// Encodes the message for another member.
    pub fn encode(self) -> bytes::Bytes {
        let fields = match self {
            Self::Reply { id, hash } => Fields { id, hash, ..Fields::default() },
            Self::Request { id, slice: Slice { part, start, end, compact_revision, revision } } => {
                let end = match end {
                    End::Open => None,
                    End::Fixed(end) => end,
                };
                Fields {
                    id,
                    part: Some(part as u32),
                    start,
                    end,
                    compact_revision,
                    revision,
                    ..Fields::default()
                }
            }
        };
        [vec![KIND], fields.encode_to_vec()].concat().into()
    }
}
