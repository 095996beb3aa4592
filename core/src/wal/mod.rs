//! Format of the write-ahead log: records, frames, segments, and recovery.
//!
//! The module encodes data that must be durable before the member may respond (log entries, the hard state, and the
//! point where the log restarts after a snapshot was installed), and decodes the segments after a restart. It does not
//! open or sync files. Damage that a crash could not have caused is reported as an error, and never repaired by
//! truncating the log.
//!
//! Layout: a log is a chain of segments, numbered without gaps. A segment is a one-sector header followed by frames,
//! each aligned to a sector. A frame is one write to the disk and contains the records of one or more [`WalBatch`]es.
//! Frames are numbered without gaps over the whole life of the log. Each frame contains the number of the last frame
//! that was known to be durable when it was written (the synced mark).
//!
//! Invariants:
//! - A frame is either completely in the log or not at all. Its checksum is seeded with the segment's own salt, so
//!   old data in a reused file never passes for a frame.
//! - If a later frame or segment proves that an unreadable frame had been synced, the log is corrupt and recovery
//!   fails. Otherwise the frame is treated as an unacknowledged partial write, and recovery truncates the log before
//!   it.
//! - An entry with an index at or below the last one replaces the log from there on (Raft's rule for conflicting
//!   entries). An entry that leaves a gap is an error.
//! - Decoders never panic: any bytes give a result or an error, and every length is checked against the available
//!   bytes before it is used.
//!
//! Damage in the very last frame cannot be distinguished from a crash during its write. In both cases the log is cut
//! before that frame.

mod chain;
mod error;
mod frame;
mod record;
mod recovery;
mod segment;

use bytes::Bytes;

use crate::types::{ClusterId, LogIndex, MemberId, Term};

pub use chain::{Chain, ChainError};
pub use error::WalError;
pub use frame::{FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX, encode_frame, frame_bytes, frame_payloads};
pub use record::{BatchBuilder, Record, RecordError, WalBatch, records};
pub use recovery::{Recovered, Recovery, Tail};
pub use segment::{FORMAT_VERSION, SECTOR_BYTES, SEGMENT_HEADER_BYTES, Salt, SegmentHeader};

/// Cluster and member that a log belongs to. Written into every segment and verified during recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The member.
    pub member_id: MemberId,
}

/// An entry of the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// Position in the log.
    pub index: LogIndex,
    /// Term of the leader that created the entry.
    pub term: Term,
    /// `raft`'s `EntryType` as an integer; not interpreted here.
    pub kind: u8,
    /// Payload; empty in the first entry of a new leader.
    pub data: Bytes,
}

/// Raft's persistent state besides the entries (section 5.2 of the Raft paper), and the commit index as a hint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// Latest term seen.
    pub term: Term,
    /// Id of the member that received this member's vote in `term`, 0 for none.
    pub vote: u64,
    /// Highest entry known to be committed. After a crash it may be too low, but never too high.
    pub commit: LogIndex,
}

/// Index and term of an entry, by which Raft compares logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogPoint {
    /// Position.
    pub index: LogIndex,
    /// Term of the entry there.
    pub term: Term,
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let end = at.checked_add(4)?;
    Some(u32::from_le_bytes(bytes.get(at..end)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let end = at.checked_add(8)?;
    Some(u64::from_le_bytes(bytes.get(at..end)?.try_into().ok()?))
}
