//! The in-memory part of the log, which `raft` uses as its storage: all entries that are not applied yet, and some
//! applied ones for followers that lag slightly.
//!
//! A follower that lags further needs a snapshot. When `raft` requests one, it gets a temporary error until the
//! caller has copied the engine and [offered](LogTail::offer) the copy.
//!
//! Invariant: `start_index` is the index before the first entry held; entries are consecutive.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

/// The in-memory part of the log; see the module.
#[derive(Debug, Default)]
pub struct LogTail {
    start_index: u64,
    start_term: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    hard_state: HardState,
    conf_state: ConfState,
    offer: Option<Snapshot>,
    /// Whether a snapshot was requested that could not be provided.
    snapshot_requested: Cell<bool>,
}

impl LogTail {
    /// Creates a log without entries that starts after `(start_index, start_term)`, with the durable state that
    /// `raft` starts from.
    pub fn new(start_index: u64, start_term: u64, hard_state: HardState, conf_state: ConfState) -> Self {
        Self { start_index, start_term, hard_state, conf_state, ..Self::default() }
    }

    /// Appends entries. An entry at or below the last index replaces the existing one and all after it.
    pub fn append(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            if entry.index <= self.last() {
                let keep = entry.index.saturating_sub(self.start_index + 1) as usize;
                for gone in self.entries.drain(keep..) {
                    self.bytes -= gone.data.len();
                }
            }
            assert_eq!(entry.index, self.last() + 1, "the log has a gap");
            self.bytes += entry.data.len();
            self.entries.push_back(entry);
        }
    }

    /// Removes all entries and starts again after `index`, because a snapshot replaced the log.
    pub fn reset(&mut self, index: u64, term: u64) {
        self.entries.clear();
        self.bytes = 0;
        self.start_index = index;
        self.start_term = term;
    }

    /// Sets the snapshot that followers receive from now on, or none.
    pub fn offer(&mut self, snapshot: Option<Snapshot>) {
        self.offer = snapshot;
    }

    /// Returns whether `raft` has requested a snapshot since the last call and found none suitable.
    pub fn take_snapshot_request(&self) -> bool {
        self.snapshot_requested.take()
    }

    /// Returns the index before the first entry held.
    pub fn start(&self) -> u64 {
        self.start_index
    }

    /// Removes the entries up to and including `index`.
    pub fn compact(&mut self, index: u64) {
        while self.entries.front().is_some_and(|entry| entry.index <= index) {
            let gone = self.entries.pop_front().expect("looked at above");
            self.bytes -= gone.data.len();
            self.start_index = gone.index;
            self.start_term = gone.term;
        }
    }

    /// Returns the index up to which entries can be removed so that at most `count_max` applied entries remain,
    /// totalling at most `bytes_max` bytes. Entries after `applied` or `ceiling` always stay. Examines only the entries
    /// that can be removed and those that are not applied.
    pub fn surplus(&self, applied: u64, count_max: usize, bytes_max: usize, ceiling: u64) -> u64 {
        let applied_count = applied.saturating_sub(self.start_index) as usize;
        let unapplied_bytes: usize =
            self.entries.iter().skip(applied_count).map(|entry| entry.data.len()).sum();
        let mut applied_bytes = self.bytes - unapplied_bytes;
        let mut index = self.start_index;
        for (position, entry) in self.entries.iter().take(applied_count).enumerate() {
            let fits = applied_count - position <= count_max && applied_bytes <= bytes_max;
            if fits || entry.index > ceiling {
                break;
            }
            applied_bytes -= entry.data.len();
            index = entry.index;
        }
        index
    }

    /// Returns the total size of the entry payloads in bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the last index.
    pub fn last(&self) -> u64 {
        self.start_index + self.entries.len() as u64
    }

    fn position(&self, index: u64) -> usize {
        (index - self.start_index - 1) as usize
    }
}

impl Storage for LogTail {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.start_index {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "entries beyond the last index were requested; high={high}");
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let mut size = 0u64;
        let mut found = Vec::new();
        for entry in self.entries.range(self.position(low)..self.position(high)) {
            size = size.saturating_add(entry.data.len() as u64 + 32);
            if !found.is_empty() && size > max_size {
                break;
            }
            found.push(entry.clone());
        }
        Ok(found)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start_index {
            return Ok(self.start_term);
        }
        if index < self.start_index {
            return Err(StorageError::Compacted.into());
        }
        self.entries
            .get(self.position(index))
            .map(|entry| entry.term)
            .ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start_index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let fits = |snapshot: &&Snapshot| {
            let metadata = snapshot.get_metadata();
            let members = metadata.get_conf_state();
            // The snapshot must list the receiver as a member, or the receiver ignores it. It must also reach the start
            // of the in-memory log, or the receiver would immediately need another snapshot.
            metadata.index >= request_index.max(self.start_index)
                && (members.voters.contains(&to) || members.learners.contains(&to))
        };
        match self.offer.as_ref().filter(fits) {
            Some(snapshot) => Ok(snapshot.clone()),
            None => {
                self.snapshot_requested.set(true);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64, bytes: usize) -> Entry {
        Entry { index, term, data: vec![0; bytes].into(), ..Entry::default() }
    }

    fn tail(count: u64) -> LogTail {
        let mut tail = LogTail::new(10, 1, HardState::default(), ConfState::default());
        tail.append((11..11 + count).map(|index| entry(index, 2, 100)).collect());
        tail
    }

    #[test]
    fn an_entry_at_an_existing_index_replaces_the_log_suffix() {
        let mut tail = tail(5);
        tail.append(vec![entry(13, 3, 7)]);
        assert_eq!(tail.last(), 13);
        assert_eq!(tail.term(13).unwrap(), 3);
        assert_eq!(tail.size_bytes(), 207);
        assert!(tail.term(14).is_err());
    }

    #[test]
    fn the_term_of_the_entry_before_the_first_stays_known() {
        let mut tail = tail(5);
        assert_eq!(tail.term(10).unwrap(), 1);
        tail.compact(12);
        assert_eq!((tail.first_index().unwrap(), tail.term(12).unwrap()), (13, 2));
        assert!(tail.entries(12, 14, None, GetEntriesContext::empty(false)).is_err());
    }

    #[test]
    fn a_size_limit_still_gives_one_entry() {
        let tail = tail(5);
        let found = tail.entries(11, 16, Some(1), GetEntriesContext::empty(false)).unwrap();
        assert_eq!(found.len(), 1);
        let found = tail.entries(11, 16, Some(270), GetEntriesContext::empty(false)).unwrap();
        assert_eq!(found.len(), 2);
    }

    #[test]
    fn a_snapshot_must_include_its_receiver_and_connect_to_the_log() {
        let mut tail = tail(10);
        assert!(
            tail.snapshot(0, 7).is_err() && tail.take_snapshot_request() && !tail.take_snapshot_request()
        );
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 15;
        snapshot.mut_metadata().mut_conf_state().voters = vec![7];
        tail.offer(Some(snapshot));
        assert!(tail.snapshot(0, 7).is_ok() && !tail.take_snapshot_request());
        assert!(tail.snapshot(0, 8).is_err() && tail.take_snapshot_request());
        assert!(tail.snapshot(16, 7).is_err());
        tail.compact(16);
        assert!(tail.snapshot(0, 7).is_err());
    }

    #[test]
    fn compaction_keeps_unapplied_entries_and_a_bounded_number_of_others() {
        let tail = tail(10);
        assert_eq!(tail.surplus(10, 0, 0, u64::MAX), 10);
        assert_eq!(tail.surplus(15, 0, 0, u64::MAX), 15);
        assert_eq!(tail.surplus(15, 2, usize::MAX, u64::MAX), 13);
        assert_eq!(tail.surplus(15, 100, 300, u64::MAX), 12);
        assert_eq!(tail.surplus(15, 0, 0, 13), 13, "kept for a follower");
        assert_eq!(tail.surplus(15, 0, 0, 3), 10, "never below the start of the log");
    }
}
