//! A frame is the atomic unit of writing in the write-ahead log: recovery keeps either all of it or none of it.
//!
//! ```text
//! magic u32 | payload length u32 | frame number u64 | synced mark u64 | crc32c of the payload |
//! crc32c of the header before it | payload | zeros to the end of the sector
//! ```
//!
//! Both checksums are seeded with the segment's [`Salt`]. The header has a checksum of its own, so that its length
//! field is verified before the payload is read. Otherwise a client could store values that look like headers, and
//! recovery would read megabytes for each of them.

use super::segment::{SECTOR_BYTES, SEGMENT_HEADER_BYTES, Salt};
use super::{u32_at, u64_at};

/// Size of a frame header in bytes.
pub const FRAME_HEADER_BYTES: usize = 32;
/// Largest payload of a frame in bytes.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = 1 << 30;

const MAGIC: u32 = u32::from_le_bytes(*b"FRM\n");

/// Returns the size in bytes that a frame with this payload takes in a segment.
pub const fn frame_bytes(payload_bytes: usize) -> usize {
    (FRAME_HEADER_BYTES + payload_bytes).next_multiple_of(SECTOR_BYTES)
}

/// Appends a frame to `out`; its payload is the concatenation of `parts`.
///
/// # Panics
///
/// Panics if the payload is larger than [`FRAME_PAYLOAD_BYTES_MAX`]; the writer must split it first.
pub fn encode_frame(out: &mut Vec<u8>, salt: Salt, number: u64, synced: u64, parts: &[&[u8]]) {
    let payload_bytes: usize = parts.iter().map(|part| part.len()).sum();
    assert!(payload_bytes <= FRAME_PAYLOAD_BYTES_MAX, "frame too large: bytes={payload_bytes}");
    let start = out.len();
    out.reserve(frame_bytes(payload_bytes));
    let length = u32::try_from(payload_bytes).expect("bounded above");
    let payload_crc = parts.iter().fold(salt.0, |crc, part| crc32c::crc32c_append(crc, part));
    out.extend_from_slice(&MAGIC.to_le_bytes());
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&synced.to_le_bytes());
    out.extend_from_slice(&payload_crc.to_le_bytes());
    let header_crc = crc32c::crc32c_append(salt.0, &out[start..]);
    out.extend_from_slice(&header_crc.to_le_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
    out.resize(start + frame_bytes(payload_bytes), 0);
}

/// Returns the payloads of a segment's frames, up to the first frame that is missing or damaged.
///
/// This is for tools that inspect a log: the payloads include the entries that a later record replaces or discards. Only
/// [`super::Recovery`] distinguishes damage from the end of the log.
pub fn frame_payloads(segment: &[u8], salt: Salt) -> impl Iterator<Item = &[u8]> {
    let mut offset = SEGMENT_HEADER_BYTES;
    std::iter::from_fn(move || {
        let frame = FrameHeader::read(segment, offset, salt)?;
        let payload = frame.payload(segment, offset, salt)?;
        offset = frame.end(offset);
        Some(payload)
    })
}

/// A frame header with a valid checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct FrameHeader {
    pub number: u64,
    pub synced: u64,
    payload_bytes: usize,
    payload_crc: u32,
}

impl FrameHeader {
    /// Decodes the header at `at`; `None` if there is no valid header of this segment.
    pub fn read(bytes: &[u8], at: usize, salt: Salt) -> Option<Self> {
        if u32_at(bytes, at)? != MAGIC {
            return None;
        }
        let header = bytes.get(at..at.checked_add(FRAME_HEADER_BYTES)?)?;
        let checked = FRAME_HEADER_BYTES - 4;
        if u32_at(header, checked)? != crc32c::crc32c_append(salt.0, &header[..checked]) {
            return None;
        }
        Some(Self {
            number: u64_at(header, 8)?,
            synced: u64_at(header, 16)?,
            payload_bytes: usize::try_from(u32_at(header, 4)?).ok()?,
            payload_crc: u32_at(header, 24)?,
        })
    }

    /// Returns the payload of the frame at `at`, or `None` if it is truncated or damaged.
    pub fn payload<'a>(&self, bytes: &'a [u8], at: usize, salt: Salt) -> Option<&'a [u8]> {
        let start = at.checked_add(FRAME_HEADER_BYTES)?;
        let payload = bytes.get(start..start.checked_add(self.payload_bytes)?)?;
        (crc32c::crc32c_append(salt.0, payload) == self.payload_crc).then_some(payload)
    }

    /// Returns the offset of the first sector after the frame at `at`.
    pub fn end(&self, at: usize) -> usize {
        at.saturating_add(frame_bytes(self.payload_bytes))
    }
}
