//! Errors from reading the write-ahead log. Each message gives the problem, its location and what the operator should
//! do.

use super::{ChainError, Identity, RecordError};
use crate::types::LogIndex;

/// A log that cannot be read. The files were not changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WalError {
    /// The file has no segment header.
    #[error(
        "file is not a write-ahead log segment; remove it if it does not belong here, otherwise \
         remove this member and add it again with an empty data directory, or restore a backup: \
         segment={segment}"
    )]
    NotASegment {
        /// File name.
        segment: String,
    },
    /// The checksum of the header is wrong.
    #[error(
        "header of a write-ahead log segment is damaged; remove this member and add it again with \
         an empty data directory, or restore a backup: segment={segment}"
    )]
    HeaderDamaged {
        /// File name.
        segment: String,
    },
    /// A newer version wrote the segment.
    #[error(
        "write-ahead log has a format that this version does not read; start the version that \
         wrote it, or a newer one: segment={segment} format={version} newest_readable=1"
    )]
    UnsupportedVersion {
        /// File name.
        segment: String,
        /// Format version of the segment.
        version: u32,
    },
    /// The log belongs to another member or cluster.
    #[error(
        "write-ahead log belongs to another member; give each member its own data directory: \
         segment={segment} cluster={} member={} expected_cluster={} expected_member={}",
        found.cluster_id, found.member_id, expected.cluster_id, expected.member_id
    )]
    WrongIdentity {
        /// File name.
        segment: String,
        /// Identity in the segment.
        found: Identity,
        /// Identity of this member.
        expected: Identity,
    },
    /// The file is shorter than the size in its header.
    #[error(
        "write-ahead log segment was cut short; remove this member and add it again with an empty \
         data directory, or restore a backup: segment={segment} bytes={bytes} \
         expected_bytes={expected_bytes}"
    )]
    Truncated {
        /// File name.
        segment: String,
        /// Size of the file in bytes.
        bytes: u64,
        /// Size in the header in bytes.
        expected_bytes: u64,
    },
    /// A segment is missing from the chain, or the files are out of order.
    #[error(
        "write-ahead log segment is missing; put it back, or remove this member and add it again \
         with an empty data directory, or restore a backup: segment={segment} sequence={found} \
         expected_sequence={expected}"
    )]
    MissingSegment {
        /// Name of the file found in its place.
        segment: String,
        /// Sequence number of that file.
        found: u64,
        /// Expected sequence number.
        expected: u64,
    },
    /// A frame that was durable can no longer be read.
    #[error(
        "write-ahead log is damaged in the middle: entries that were acknowledged cannot be read; \
         remove this member and add it again with an empty data directory, or restore a backup: \
         segment={segment} offset={offset} frame={frame} proof={proof}"
    )]
    Damaged {
        /// File name.
        segment: String,
        /// End of the readable part, in bytes.
        offset: u64,
        /// Number of the unreadable frame.
        frame: u64,
        /// Evidence that the frame was durable.
        proof: String,
    },
    /// A valid frame contains bytes that are not records.
    #[error(
        "write-ahead log contains an unknown record; start the version \
         that wrote it, or a newer one: segment={segment} offset={offset}: {source}"
    )]
    Record {
        /// File name.
        segment: String,
        /// Offset of the frame in bytes.
        offset: u64,
        /// The invalid record.
        source: RecordError,
    },
    /// The records are valid, but do not form a log.
    #[error(
        "write-ahead log entries are out of order; remove this member and add it again with \
         an empty data directory, or restore a backup: segment={segment} offset={offset}: {source}"
    )]
    Chain {
        /// File name.
        segment: String,
        /// Offset of the frame in bytes.
        offset: u64,
        /// The violated rule.
        source: ChainError,
    },
    /// The commit index in the hard state is beyond the last entry.
    #[error(
        "write-ahead log ends before its commit index: entries were lost; remove this member and \
         add it again with an empty data directory, or restore a backup: commit={commit} \
         last_index={last}"
    )]
    CommitBeyondEnd {
        /// Commit index of the hard state.
        commit: LogIndex,
        /// Index of the last entry.
        last: LogIndex,
    },
}
