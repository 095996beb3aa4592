//! Tracks write-ahead log metadata: the first and last entry, the hard state, and which segments can be deleted. The
//! log writer and recovery both feed their records through this module, so they always arrive at the same state.

use std::collections::VecDeque;

use super::{HardState, LogPoint, Record};
use crate::types::LogIndex;

/// A record that does not fit into the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChainError {
    /// An entry is missing before this one.
    #[error("entry leaves a gap: index={index} last_index={last}")]
    Hole {
        /// Index of the entry.
        index: LogIndex,
        /// Last index before it.
        last: LogIndex,
    },
    /// The entry would replace one that a snapshot or the engine already covers.
    #[error("entry replaces one before the start of the log: index={index} start={start}")]
    BeforeStart {
        /// Index of the entry.
        index: LogIndex,
        /// The point after which the log starts.
        start: LogIndex,
    },
}

/// Metadata of a write-ahead log; see the module documentation.
///
/// Invariants: `start <= last`; segments are ordered by number.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Chain {
    /// The point after which the log starts.
    pub start: LogPoint,
    /// The last entry, or `start` if there are no entries.
    pub last: LogPoint,
    /// The latest hard state.
    pub hard_state: HardState,
    segments: VecDeque<Segment>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Segment {
    sequence: u64,
    /// Last entry before the segment, as stored in its header.
    before: LogPoint,
    /// Whether `before` is still in the log. If a later leader replaced it, recovery cannot start at this segment.
    can_be_first: bool,
    /// Whether the log was reset in this segment or a later one. After a reset, a new entry no longer counts as
    /// overwriting `before`, even if its index is lower.
    sealed: bool,
}

impl Chain {
    /// Adds a new segment at the end of the log.
    pub fn open_segment(&mut self, sequence: u64) {
        self.segments.push_back(Segment { sequence, before: self.last, can_be_first: true, sealed: false });
    }

    /// Updates the state with a record of the newest segment.
    pub fn observe(&mut self, record: &Record<'_>) -> Result<(), ChainError> {
        match *record {
            Record::Entry { point, .. } => self.observe_entry(point)?,
            Record::HardState(state) => self.hard_state = state,
            Record::Reset(point) => {
                self.start = point;
                self.last = point;
                for segment in &mut self.segments {
                    segment.sealed = true;
                }
            }
        }
        Ok(())
    }

    fn observe_entry(&mut self, point: LogPoint) -> Result<(), ChainError> {
        let index = point.index;
        let last = self.last.index;
        if index.0 > last.0.saturating_add(1) {
            return Err(ChainError::Hole { index, last });
        }
        if index <= self.start.index {
            return Err(ChainError::BeforeStart { index, start: self.start.index });
        }
        if index <= last {
            for segment in self.segments.iter_mut().rev().take_while(|segment| !segment.sealed) {
                if index <= segment.before.index {
                    segment.can_be_first = false;
                }
            }
        }
        self.last = point;
        Ok(())
    }

    /// Returns the number of the newest segment.
    pub fn newest(&self) -> Option<u64> {
        self.segments.back().map(|segment| segment.sequence)
    }

    /// Returns the oldest segment that must be kept, given that the engine holds everything up to `up_to`, or `None` if
    /// nothing can be deleted. The older segments must be deleted as a unit, because a partial deletion could leave the
    /// log beginning with a segment that recovery cannot start from.
    ///
    /// The last entry before the returned segment is at or below `up_to` and still in the log.
    pub fn first_needed(&self, up_to: LogIndex) -> Option<u64> {
        self.segments
            .iter()
            .skip(1)
            .rfind(|segment| segment.can_be_first && segment.before.index <= up_to)
            .map(|segment| segment.sequence)
    }

    /// Removes the segments before this one from the state.
    pub fn remove_before(&mut self, sequence: u64) {
        self.segments.retain(|segment| segment.sequence >= sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

    fn entry(index: u64, term: u64) -> Record<'static> {
        let point = LogPoint { index: LogIndex(index), term: Term(term) };
        Record::Entry { point, kind: 0, data: b"" }
    }

    fn chain(script: &[&[Record<'static>]]) -> Chain {
        let mut chain = Chain::default();
        for (records, sequence) in script.iter().zip(1..) {
            chain.open_segment(sequence);
            for record in *records {
                chain.observe(record).expect("fits");
            }
        }
        chain
    }

    #[test]
    fn an_entry_must_not_leave_a_hole() {
        let mut chain = chain(&[&[entry(1, 1)]]);
        let error = ChainError::Hole { index: LogIndex(3), last: LogIndex(1) };
        assert_eq!(chain.observe(&entry(3, 1)), Err(error));
    }

    #[test]
    fn an_entry_must_not_overwrite_an_index_covered_by_a_snapshot() {
        let point = LogPoint { index: LogIndex(9), term: Term(2) };
        let mut chain = chain(&[&[entry(1, 1), Record::Reset(point)]]);
        let error = ChainError::BeforeStart { index: LogIndex(9), start: LogIndex(9) };
        assert_eq!(chain.observe(&entry(9, 3)), Err(error));
        assert_eq!(chain.observe(&entry(10, 3)), Ok(()));
    }

    #[test]
    fn a_segment_is_purged_when_all_its_entries_are_covered() {
        let chain = chain(&[&[entry(1, 1), entry(2, 1)], &[entry(3, 1)]]);
        assert_eq!(chain.first_needed(LogIndex(1)), None);
        assert_eq!(chain.first_needed(LogIndex(2)), Some(2));
    }

    #[test]
    fn the_newest_segment_is_never_purged() {
        assert_eq!(chain(&[&[entry(1, 1)]]).first_needed(LogIndex(9)), None);
    }

    #[test]
    fn a_segment_stays_while_its_successor_replaces_its_entries() {
        // Segment 2's header says that it follows entry 3 of term 1, but a later leader overwrote that entry.
        let script: &[&[Record<'static>]] = &[
            &[entry(1, 1), entry(2, 1), entry(3, 1)],
            &[entry(2, 2), entry(3, 2), entry(4, 2)],
            &[entry(5, 2)],
        ];
        assert_eq!(chain(&script[..2]).first_needed(LogIndex(3)), None);
        assert_eq!(chain(script).first_needed(LogIndex(4)), Some(3));
    }

    #[test]
    fn entries_after_a_reset_do_not_keep_segments_before_it() {
        let reset = Record::Reset(LogPoint { index: LogIndex(2), term: Term(5) });
        let chain = chain(&[&[entry(1, 1), entry(2, 1), entry(3, 1)], &[reset, entry(3, 5)]]);
        assert_eq!(chain.first_needed(LogIndex(3)), Some(2));
    }
}
