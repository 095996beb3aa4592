//! A block: the envelope of every handshake message.

use bytes::{Buf, Bytes, BytesMut};

use crate::codec::Malformed;

/// Range of versions of the peer protocol. The dialling member offers every version that it supports; the response
/// contains only the chosen one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    oldest: u16,
    newest: u16,
}

#[doc(hidden)]
impl Versions {
    /// The versions that this member speaks.
    pub const OURS: Self = Self { oldest: 1, newest: 1 };

    pub const fn only(version: u16) -> Self {
        Self { oldest: version, newest: version }
    }

    pub const fn newest(self) -> u16 {
        self.newest
    }

    /// Returns the newest version that is in both ranges.
    fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }

    /// Returns the oldest version, and how many newer ones follow.
    fn to_wire(self) -> (u16, u8) {
        (self.oldest, u8::try_from(self.newest - self.oldest).unwrap_or(u8::MAX))
    }

    fn from_wire(oldest: u16, newer: u8) -> Self {
        Self { oldest, newest: oldest.saturating_add(u16::from(newer)) }
    }
}

/// Largest body of a hello, a welcome or a refusal, in bytes.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 4 * 1024;
/// Largest body of a cluster info response, in bytes.
pub(crate) const INFO_BYTES_MAX: usize = 4 << 20;

const MAGIC: [u8; 4] = *b"FKMP";
const PREFIX_BYTES: usize = 12;
const HEADER_BYTES: usize = PREFIX_BYTES + 4;

/// Type of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum BlockKind {
    /// Requests a connection for messages.
    Messages = 1,
    /// Requests a connection for a snapshot.
    Snapshot = 2,
    /// Requests the members of the cluster.
    ClusterInfo = 3,
    /// Requests the identity of the listening member.
    Probe = 4,
    /// Requests the term and the index of the last log entry. Earlier builds close the connection.
    LogEnd = 5,
    /// Accepts the connection: frames may follow.
    Welcome = 16,
    /// Refuses the connection.
    Refused = 17,
    /// Answers [`Self::ClusterInfo`].
    ClusterInfoResponse = 18,
    /// Answers [`Self::Probe`].
    ProbeResponse = 19,
    /// Answers [`Self::LogEnd`].
    LogEndResponse = 20,
}

impl BlockKind {
    fn from_wire(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Messages,
            2 => Self::Snapshot,
            3 => Self::ClusterInfo,
            4 => Self::Probe,
            5 => Self::LogEnd,
            16 => Self::Welcome,
            17 => Self::Refused,
            18 => Self::ClusterInfoResponse,
            19 => Self::ProbeResponse,
            20 => Self::LogEndResponse,
            _ => return None,
        })
    }
}

/// Why received bytes are not a valid handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlockError {
    /// The sender does not speak the peer protocol.
    #[error("not the peer protocol, check the port")]
    Magic,
    /// The sender speaks none of this member's versions of the protocol. Contains the sender's oldest version.
    #[error("peer protocol versions differ, upgrade the older member: ours={ours} theirs={0}", ours = Versions::OURS.newest)]
    Version(u16),
    /// The body is larger than allowed.
    #[error("handshake too large: bytes={bytes} max={bytes_max}")]
    TooLarge {
        /// The announced size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The block was changed in transit.
    #[error("handshake does not match its checksum")]
    Checksum,
    /// The kind is unknown, or not expected here.
    #[error("unexpected handshake: kind={0}")]
    Kind(u8),
    /// The body cannot be decoded.
    #[error("handshake is malformed: {0}")]
    Malformed(#[from] Malformed),
}

/// A block with a valid checksum.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct Block {
    /// Newest version that both sides speak.
    pub version: u16,
    pub kind: BlockKind,
    pub body: Bytes,
    /// Checksum of the block. It is used to salt the checksums of the frames that follow.
    pub crc: u32,
}

impl Block {
    /// Encodes a block, and returns it with its checksum.
    ///
    /// # Panics
    ///
    /// If the body is 4 GiB or larger; bodies are limited to far less.
    pub fn encode(versions: Versions, kind: BlockKind, body: &[u8]) -> (Vec<u8>, u32) {
        let (oldest, newer) = versions.to_wire();
        let length = u32::try_from(body.len()).expect("bounded far below 4 GiB");
        let mut out = Vec::with_capacity(HEADER_BYTES + body.len());
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&oldest.to_le_bytes());
        out.extend_from_slice(&[kind as u8, newer]);
        out.extend_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&out), body);
        out.extend_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(body);
        (out, crc)
    }

    /// Removes a block from `buffer`, if it is complete.
    pub fn decode(buffer: &mut BytesMut, body_bytes_max: usize) -> Result<Option<Self>, BlockError> {
        // Errors are returned as early as possible: a sender that is not a peer may never complete the block.
        let known = buffer.len().min(MAGIC.len());
        if buffer[..known] != MAGIC[..known] {
            return Err(BlockError::Magic);
        }
        let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let u32_at =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let theirs = Versions::from_wire(u16::from_le_bytes([header[4], header[5]]), header[7]);
        let version = Versions::OURS.common(theirs).ok_or(BlockError::Version(theirs.oldest))?;
        let bytes = usize::try_from(u32_at(8)).unwrap_or(usize::MAX);
        if bytes > body_bytes_max {
            return Err(BlockError::TooLarge { bytes, bytes_max: body_bytes_max });
        }
        let kind = header[6];
        let crc = u32_at(PREFIX_BYTES);
        let checked = crc32c::crc32c(&header[..PREFIX_BYTES]);
        if buffer.len() < HEADER_BYTES + bytes {
            return Ok(None);
        }
        buffer.advance(HEADER_BYTES);
        let body = buffer.split_to(bytes).freeze();
        if crc32c::crc32c_append(checked, &body) != crc {
            return Err(BlockError::Checksum);
        }
        let kind = BlockKind::from_wire(kind).ok_or(BlockError::Kind(kind))?;
        Ok(Some(Self { version, kind, body, crc }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoding_any_bytes_never_panics(
            bytes in proptest::collection::vec(any::<u8>(), 0..100),
            begin in 0..8_usize,
        ) {
            let start = Block::encode(Versions::OURS, BlockKind::Probe, b"").0;
            let stream = [&start[..begin], &bytes].concat();
            let _ = Block::decode(&mut BytesMut::from(stream.as_slice()), 64);
        }

        #[test]
        fn a_block_is_decoded_only_when_complete(body in proptest::collection::vec(any::<u8>(), 0..100)) {
            let (stream, crc) = Block::encode(Versions::OURS, BlockKind::Welcome, &body);
            for end in 0..stream.len() {
                prop_assert_eq!(Block::decode(&mut BytesMut::from(&stream[..end]), 100), Ok(None));
            }
            let whole = Block::decode(&mut BytesMut::from(stream.as_slice()), 100);
            prop_assert_eq!(whole, Ok(Some(Block { version: 1, kind: BlockKind::Welcome, body: body.into(), crc })));
        }
    }

    #[test]
    fn a_block_with_a_flipped_bit_is_never_decoded() {
        let stream = Block::encode(Versions::OURS, BlockKind::Messages, b"who I am").0;
        for bit in 0..stream.len() * 8 {
            let mut harmed = stream.clone();
            harmed[bit / 8] ^= 1 << (bit % 8);
            let decoded = Block::decode(&mut BytesMut::from(harmed.as_slice()), 1 << 20);
            assert!(!matches!(decoded, Ok(Some(_))), "bit={bit}");
        }
    }

    #[test]
    fn the_highest_common_version_is_negotiated() {
        let versions = |oldest, newest| Versions { oldest, newest };
        assert_eq!(versions(1, 3).common(versions(2, 5)), Some(3));
        assert_eq!(versions(2, 5).common(versions(1, 2)), Some(2));
        assert_eq!(versions(1, 2).common(versions(3, 3)), None);
        let decode = |versions| {
            let block = Block::encode(versions, BlockKind::Probe, b"").0;
            Block::decode(&mut BytesMut::from(block.as_slice()), 64)
                .map(|block| block.expect("is whole").version)
        };
        assert_eq!(decode(versions(1, 7)), Ok(1));
        assert_eq!(decode(versions(2, 7)), Err(BlockError::Version(2)));
    }

    #[test]
    fn an_oversized_block_is_refused_by_its_header_alone() {
        let stream = Block::encode(Versions::OURS, BlockKind::Messages, &[0; 65]).0;
        let decoded = Block::decode(&mut BytesMut::from(&stream[..HEADER_BYTES]), 64);
        assert_eq!(decoded, Err(BlockError::TooLarge { bytes: 65, bytes_max: 64 }));
    }
}
