//! The id by which the store recognizes a write that its client sends again. See `docs/decisions/0100-write-ids.md`.
//!
//! In a command it is `marker u8 | client u128 le | number uv | number - oldest_open uv | index uv | revision uv |
//! tenant uv`.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use crate::types::LogIndex;
use crate::varint::{get_uv, put_uv};

/// First byte of the id of a command that is to be applied. No kind has this number.
const APPLIED: u8 = 61;
/// First byte of the id of a command that the leader has marked as skipped.
const SKIPPED: u8 = 60;

/// A point that the cluster had reached before the first attempt of a write.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Position {
    /// An applied log index.
    pub index: LogIndex,
    /// A revision. Unlike the index, it continues after a restore.
    pub revision: i64,
}

/// Identifies a put, a deletion or a transaction in all its attempts.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WriteId {
    /// Identifies the client, whichever user it logs in as. No other client can present it.
    pub client: u128,
    /// Number of the write among those of its client.
    pub number: u64,
    /// The client waits for none of its writes below this number. At most `number`.
    pub oldest_open: u64,
    /// The same in each attempt.
    pub position: Position,
    /// A hash of the tenant that is charged for remembering the write.
    pub tenant: u64,
    /// Set by the leader, unless it knows that no other attempt is in the log. The command then has no effect.
    pub is_skipped: bool,
}

impl WriteId {
    /// Returns whether a command that begins with this byte has an id.
    pub(crate) fn begins_with(byte: u8) -> bool {
        matches!(byte, APPLIED | SKIPPED)
    }

    pub(crate) fn encode(&self, buf: &mut BytesMut) {
        buf.put_u8(if self.is_skipped { SKIPPED } else { APPLIED });
        buf.put_u128_le(self.client);
        put_uv(buf, self.number);
        put_uv(buf, self.number.saturating_sub(self.oldest_open));
        put_uv(buf, self.position.index.0);
        put_uv(buf, self.position.revision.cast_unsigned());
        put_uv(buf, self.tenant);
    }

    /// Returns `None` if the id is truncated.
    pub(crate) fn decode(buf: &mut Bytes) -> Option<Self> {
        let is_skipped = buf.try_get_u8().ok()? == SKIPPED;
        let client = buf.try_get_u128_le().ok()?;
        let number = get_uv(buf)?;
        let oldest_open = number.saturating_sub(get_uv(buf)?);
        let position = Position { index: LogIndex(get_uv(buf)?), revision: get_uv(buf)?.cast_signed() };
        Some(Self { client, number, oldest_open, position, tenant: get_uv(buf)?, is_skipped })
    }
}
