//! Write-ahead log records, and the batches in which they are handed to the log writer. On disk, records are wrapped in
//! checksummed frames.
//!
//! All numbers are little-endian and of fixed size:
//!
//! ```text
//! entry       1 u8 | kind u8 | index u64 | term u64 | length u32 | data
//! hard state  2 u8 | term u64 | vote u64 | commit u64
//! reset       3 u8 | index u64 | term u64
//! ```

use crate::types::{LogIndex, Term};

use super::{HardState, LogPoint, u32_at, u64_at};

const ENTRY: u8 = 1;
const HARD_STATE: u8 = 2;
const RESET: u8 = 3;

const ENTRY_HEADER_BYTES: usize = 22;
const HARD_STATE_BYTES: usize = 25;
const RESET_BYTES: usize = 17;

/// A decoded record that borrows from the encoded bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// A log entry.
    Entry {
        /// Index and term.
        point: LogPoint,
        /// `raft`'s `EntryType` as an integer.
        kind: u8,
        /// Payload.
        data: &'a [u8],
    },
    /// A new hard state, which replaces the previous one.
    HardState(HardState),
    /// Discards all entries, because a snapshot was installed at this point. The log continues after it.
    Reset(LogPoint),
}

/// Bytes with a valid checksum that are not records of this format.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The record type is unknown, because a newer version wrote it or because of a bug.
    #[error("record of unknown type: type={0}")]
    UnknownType(u8),
    /// The record extends beyond its frame or batch.
    #[error("record exceeds its frame")]
    TooShort,
}

/// Decodes the records of a frame's payload or of a batch. Stops after the first error.
pub fn records(bytes: &[u8]) -> impl Iterator<Item = Result<Record<'_>, RecordError>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let record = split_record(rest)?;
        match record {
            Ok((record, after)) => {
                rest = after;
                Some(Ok(record))
            }
            Err(error) => {
                rest = &[];
                Some(Err(error))
            }
        }
    })
}

type Split<'a> = Result<(Record<'a>, &'a [u8]), RecordError>;

fn split_record(bytes: &[u8]) -> Option<Split<'_>> {
    let record_type = *bytes.first()?;
    let split = match record_type {
        ENTRY => split_entry(bytes),
        HARD_STATE => split_hard_state(bytes),
        RESET => split_reset(bytes),
        other => return Some(Err(RecordError::UnknownType(other))),
    };
    Some(split.ok_or(RecordError::TooShort))
}

fn split_entry(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let kind = *bytes.get(1)?;
    let point = LogPoint { index: LogIndex(u64_at(bytes, 2)?), term: Term(u64_at(bytes, 10)?) };
    let data_bytes = usize::try_from(u32_at(bytes, 18)?).ok()?;
    let end = ENTRY_HEADER_BYTES.checked_add(data_bytes)?;
    let data = bytes.get(ENTRY_HEADER_BYTES..end)?;
    Some((Record::Entry { point, kind, data }, &bytes[end..]))
}

fn split_hard_state(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let state = HardState {
        term: Term(u64_at(bytes, 1)?),
        vote: u64_at(bytes, 9)?,
        commit: LogIndex(u64_at(bytes, 17)?),
    };
    Some((Record::HardState(state), &bytes[HARD_STATE_BYTES..]))
}

fn split_reset(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let point = LogPoint { index: LogIndex(u64_at(bytes, 1)?), term: Term(u64_at(bytes, 9)?) };
    Some((Record::Reset(point), &bytes[RESET_BYTES..]))
}

/// Encoded records that become durable together.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WalBatch {
    /// The encoded records.
    pub bytes: Vec<u8>,
    /// Index of the first entry in the batch, if any.
    pub first_index: Option<LogIndex>,
    /// Index of the last entry in the batch, if any.
    pub last_index: Option<LogIndex>,
    /// Last hard state in the batch, if any.
    pub hard_state: Option<HardState>,
}

impl WalBatch {
    /// Returns whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

/// Encodes records into a [`WalBatch`].
#[derive(Debug, Default)]
pub struct BatchBuilder {
    batch: WalBatch,
}

impl BatchBuilder {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allocates memory for entries of these sizes and a hard state, so that large batches are not copied as they grow.
    pub fn reserve(&mut self, entry_sizes: impl Iterator<Item = usize>) {
        self.batch.bytes.reserve(entry_sizes.map(|bytes| 3 * ENTRY_HEADER_BYTES + bytes).sum());
    }

    /// Appends an entry; `kind` is `raft`'s `EntryType` as an integer.
    ///
    /// An index at or below the last one replaces the log from there on. The index must not leave a gap, or the log
    /// writer returns an error.
    ///
    /// # Panics
    ///
    /// Panics if `data` is 4 GiB or longer; requests are limited to far less.
    pub fn push_entry(&mut self, index: LogIndex, term: Term, kind: u8, data: &[u8]) {
        let data_bytes = u32::try_from(data.len()).expect("entries are bounded far below 4 GiB");
        let bytes = &mut self.batch.bytes;
        bytes.reserve(ENTRY_HEADER_BYTES + data.len());
        bytes.extend_from_slice(&[ENTRY, kind]);
        bytes.extend_from_slice(&index.0.to_le_bytes());
        bytes.extend_from_slice(&term.0.to_le_bytes());
        bytes.extend_from_slice(&data_bytes.to_le_bytes());
        bytes.extend_from_slice(data);
        self.batch.first_index.get_or_insert(index);
        self.batch.last_index = Some(index);
    }

    /// Appends the hard state.
    pub fn push_hard_state(&mut self, state: HardState) {
        let bytes = &mut self.batch.bytes;
        bytes.push(HARD_STATE);
        bytes.extend_from_slice(&state.term.0.to_le_bytes());
        bytes.extend_from_slice(&state.vote.to_le_bytes());
        bytes.extend_from_slice(&state.commit.0.to_le_bytes());
        self.batch.hard_state = Some(state);
    }

    /// Appends a reset: the log is emptied and continues after `point`, because a snapshot up to there was installed.
    /// The hard state that belongs to the snapshot must follow in the same batch.
    pub fn push_reset(&mut self, point: LogPoint) {
        let bytes = &mut self.batch.bytes;
        bytes.push(RESET);
        bytes.extend_from_slice(&point.index.0.to_le_bytes());
        bytes.extend_from_slice(&point.term.0.to_le_bytes());
    }

    /// Returns whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Returns the encoded size in bytes.
    pub fn size_bytes(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Returns the batch.
    pub fn finish(self) -> WalBatch {
        self.batch
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn point(index: u64, term: u64) -> LogPoint {
        LogPoint { index: LogIndex(index), term: Term(term) }
    }

    #[test]
    fn records_read_back_in_push_order() {
        let state = HardState { term: Term(3), vote: u64::MAX, commit: LogIndex(6) };
        let mut builder = BatchBuilder::new();
        builder.push_reset(point(6, 2));
        builder.push_entry(LogIndex(7), Term(3), 0, b"data");
        builder.push_entry(LogIndex(8), Term(3), 2, b"");
        builder.push_hard_state(state);
        let batch = builder.finish();
        assert_eq!((batch.first_index, batch.last_index), (Some(LogIndex(7)), Some(LogIndex(8))));
        assert_eq!(batch.hard_state, Some(state));
        let read: Vec<_> = records(&batch.bytes).map(|record| record.expect("valid")).collect();
        assert_eq!(
            read,
            [
                Record::Reset(point(6, 2)),
                Record::Entry { point: point(7, 3), kind: 0, data: b"data" },
                Record::Entry { point: point(8, 3), kind: 2, data: b"" },
                Record::HardState(state),
            ]
        );
    }

    #[test]
    fn a_truncated_record_is_an_error_and_ends_the_iteration() {
        let mut builder = BatchBuilder::new();
        builder.push_entry(LogIndex(1), Term(1), 0, b"data");
        let bytes = builder.finish().bytes;
        for cut in 1..bytes.len() {
            let read: Vec<_> = records(&bytes[..cut]).collect();
            assert_eq!(read, [Err(RecordError::TooShort)], "cut={cut}");
        }
    }

    #[test]
    fn a_length_beyond_the_buffer_is_an_error() {
        let mut bytes = vec![ENTRY; ENTRY_HEADER_BYTES];
        bytes[18..22].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(records(&bytes).collect::<Vec<_>>(), [Err(RecordError::TooShort)]);
    }

    proptest! {
        // The bytes are below 5, so that some inputs have valid record types and lengths.
        #[test]
        fn arbitrary_bytes_give_at_most_one_error(bytes in proptest::collection::vec(0u8..5, 0..200)) {
            let mut errors = 0;
            for record in records(&bytes) {
                errors += usize::from(record.is_err());
            }
            prop_assert!(errors <= 1);
        }
    }
}
