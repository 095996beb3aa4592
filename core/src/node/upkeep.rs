//! Schedules engine flushes and log purges, and measures how far the engine lags behind.

use std::collections::VecDeque;

use super::{NodeConfig, Output};
use crate::mutant::mutant;
use crate::types::{Instant64, LogIndex};

/// Rows make a flush due at this multiple of the log's limit, which ordinary puts reach first. Otherwise a short log
/// could take very long to replay.
const ROWS_PER_LOG_BYTE: u64 = 4;

/// Progress of the engine and the log.
pub struct Upkeep {
    unstored: VecDeque<(LogIndex, usize)>,
    unstored_bytes: usize,
    /// Those of `unstored` that are larger than all later ones. The first is the largest.
    peaks: VecDeque<(LogIndex, usize)>,
    handed_out: LogIndex,
    flush_running: bool,
    flushed: LogIndex,
    flushed_at: Instant64,
    logged_bytes: u64,
    /// Size of the rows handed out since the last flush was requested.
    row_bytes: u64,
    purge_to: Option<LogIndex>,
    /// Revision of the last [`Output::Store`].
    pub stored_revision: i64,
}

impl Upkeep {
    /// Starts with an engine that durably holds everything up to the log index `flushed`. `revision` is the store's
    /// revision at that index.
    pub fn new(flushed: LogIndex, revision: i64) -> Self {
        Self {
            unstored: VecDeque::new(),
            unstored_bytes: 0,
            peaks: VecDeque::new(),
            handed_out: flushed,
            flush_running: false,
            flushed,
            flushed_at: Instant64(0),
            logged_bytes: 0,
            row_bytes: 0,
            purge_to: None,
            stored_revision: revision,
        }
    }

    /// Counts bytes written to the log.
    pub fn logged(&mut self, bytes: usize) {
        self.logged_bytes += bytes as u64;
    }

    /// Records rows handed to the engine, up to log index `index`.
    pub fn handed_out(&mut self, index: LogIndex, bytes: usize) {
        self.handed_out = index;
        self.unstored_bytes += bytes;
        self.row_bytes += bytes as u64;
        self.unstored.push_back((index, bytes));

        while self.peaks.back().is_some_and(|(_, peak_bytes)| *peak_bytes <= bytes) {
            self.peaks.pop_back();
        }
        self.peaks.push_back((index, bytes));
    }

    /// Records that the engine has written the rows up to `index`.
    pub fn stored(&mut self, index: LogIndex) {
        while self.unstored.front().is_some_and(|(handed, _)| *handed <= index) {
            let (_, bytes) = self.unstored.pop_front().expect("looked at above");
            self.unstored_bytes -= bytes;
        }
        while self.peaks.front().is_some_and(|(handed, _)| *handed <= index) {
            self.peaks.pop_front();
        }
    }

    /// Records that the engine has made everything up to `index` durable.
    pub fn flushed(&mut self, now: Instant64, index: LogIndex) {
        assert!(
            self.flushed <= index && index <= self.handed_out,
            "flushed index was never given to the engine"
        );
        self.flushed = index;
        self.flushed_at = now;
        self.flush_running = false;
        self.purge_to = Some(index);
    }

    /// Returns the size of the rows that the engine has yet to write, without the largest batch. One large deletion
    /// takes seconds to write, and other commands and keepalives must continue meanwhile.
    pub fn backlog_bytes(&self) -> usize {
        let largest_bytes = self.peaks.front().map_or(0, |(_, bytes)| *bytes);
        self.unstored_bytes - largest_bytes
    }

    /// Requests a flush when one is due. After a flush, requests a purge of the log up to the flushed index, but not
    /// beyond `needed_after`: followers may need the later entries.
    pub fn plan(
        &mut self,
        now: Instant64,
        config: &NodeConfig,
        needed_after: LogIndex,
        out: &mut Vec<Output>,
    ) {
        if mutant!("the_log_is_purged_before_the_engine_is_durable") && self.handed_out.0.is_multiple_of(64) {
            self.purge_to = Some(self.handed_out);
        }
        if let Some(flushed) = self.purge_to.take() {
            out.push(Output::PurgeLog { up_to: flushed.min(needed_after) });
        }
        if self.flushed_at == Instant64(0) {
            self.flushed_at = now;
        }
        let due = self.logged_bytes.max(self.row_bytes / ROWS_PER_LOG_BYTE)
            >= config.log_bytes_between_flushes
            || now.since(self.flushed_at) >= config.time_between_flushes;
        if due && !self.flush_running && self.handed_out > self.flushed {
            self.flush_running = true;
            self.logged_bytes = 0;
            self.row_bytes = 0;
            out.push(Output::Flush);
        }
    }
}
