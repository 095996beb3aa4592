//! Messages of the periodic corruption check.

use bytes::{Buf as _, BufMut as _};
use folkmoot_core::types::MemberId;

use super::Peers;

/// First byte of a [`HashMessage`]. The core's own peer messages all start with a smaller byte.
const KIND: u8 = 128;
/// Size of the fields that follow [`KIND`].
const FIELDS_BYTES: usize = size_of::<u64>() + size_of::<u8>() + size_of::<i64>() + size_of::<u32>();

// The values of the field `step`.
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const CORRUPT: u8 = 3;

/// A corruption-check message; `check` is a random id for one run of the check. Wire format:
/// `128 | check u64 | step u8 | revision i64 | hash u32`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashMessage {
    pub(crate) check: u64,
    pub(crate) step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// The leader requests the hash at a revision.
    Request { revision: i64 },
    /// A member returns its hash, and the compacted revision that the hash depends on.
    Reply { compact_revision: i64, hash: u32 },
    /// The leader reports that the receiver's hash differs from the quorum's.
    Corrupt,
}

impl HashMessage {
    /// Decodes a message from another member; `None` if it is of another kind.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut fields = message.strip_prefix(&[KIND])?;
        if fields.len() < FIELDS_BYTES {
            return None;
        }

        let check = fields.get_u64_le();
        let step = fields.get_u8();
        let revision = fields.get_i64_le();
        let hash = fields.get_u32_le();

        let step = match step {
            REQUEST => Step::Request { revision },
            REPLY => Step::Reply { compact_revision: revision, hash },
            CORRUPT => Step::Corrupt,
            _ => return None,
        };
        Some(Self { check, step })
    }

    /// Sends the message to another member.
    pub fn send(self, peers: &Peers, to: MemberId) {
        let (step, revision, hash) = match self.step {
            Step::Request { revision } => (REQUEST, revision, 0),
            Step::Reply { compact_revision, hash } => (REPLY, compact_revision, hash),
            Step::Corrupt => (CORRUPT, 0, 0),
        };

        let mut message = vec![KIND];
        message.put_u64_le(self.check);
        message.put_u8(step);
        message.put_i64_le(revision);
        message.put_u32_le(hash);
        peers.send(to, message.into());
    }
}
