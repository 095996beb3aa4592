//! Room for *large* responses: those that exceed a piece, because their watcher does not accept fragments.
//!
//! They have a limit of their own, so other unread responses do not delay them. Cursors get the room in the order of
//! their arrival. While a cursor waits, a stream keeps its part of the room only as long as its client reads.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Hub, StreamId};
use crate::types::Instant64;

/// Interval at which the progress of a large response is checked.
const READ_INTERVAL: Duration = Duration::from_secs(3);
/// Bytes that a client must read in each interval.
const READ_BYTES_MIN: usize = 768 << 10;

struct Response {
    memory_bytes: usize,
    /// Bytes in the stream's outbox up to the end of this response.
    unsent_bytes: usize,
    /// Intervals left at the minimum rate. Without this bound, other calls on the connection could feign progress.
    intervals: usize,
    /// Start of the current interval, and the bytes that the connection had sent by then.
    checked: Option<(Instant64, u64)>,
}

/// The unsent large responses; at most one for each stream.
#[derive(Default)]
pub(super) struct LargeResponses {
    by_stream: BTreeMap<StreamId, Response>,
    memory_bytes: usize,
}

impl LargeResponses {
    pub(super) fn contains(&self, stream: StreamId) -> bool {
        self.by_stream.contains_key(&stream)
    }

    pub(super) fn insert(&mut self, stream: StreamId, memory_bytes: usize, unsent_bytes: usize) {
        let intervals = unsent_bytes / READ_BYTES_MIN;
        let response = Response { memory_bytes, unsent_bytes, intervals, checked: None };
        let replaced = self.by_stream.insert(stream, response);
        self.memory_bytes += memory_bytes;
        self.memory_bytes -= replaced.map_or(0, |old| old.memory_bytes);
    }

    /// Records that `bytes` have left the stream's outbox.
    pub(super) fn sent(&mut self, stream: StreamId, bytes: usize) {
        let Some(response) = self.by_stream.get_mut(&stream) else { return };
        response.unsent_bytes = response.unsent_bytes.saturating_sub(bytes);
        if response.unsent_bytes == 0 {
            self.memory_bytes -= response.memory_bytes;
            self.by_stream.remove(&stream);
        }
    }
}

impl Hub {
    pub(super) fn has_room_for_large(&self) -> bool {
        self.streams.large.memory_bytes <= self.config.outboxes_bytes / 2
    }

    /// Returns whether a watcher waits until other clients have read their large responses. While it does, call
    /// [`Hub::close_stalled`] several times a second.
    pub fn is_contended(&self) -> bool {
        !self.has_room_for_large()
            && self.oversized.iter().any(|cursor| self.watchers.resolve(*cursor).is_some())
    }

    /// Closes and returns the streams that delay others with a large response which they do not read. The caller must
    /// free their frames. `sent_bytes` returns the bytes that a stream's connection has sent since it was opened.
    pub fn close_stalled(&mut self, now: Instant64, sent_bytes: impl Fn(StreamId) -> u64) -> Vec<StreamId> {
        let mut stalled = Vec::new();
        if !self.is_contended() {
            return stalled;
        }
        for (stream, response) in &mut self.streams.large.by_stream {
            let sent = sent_bytes(*stream);
            let (since, before) = *response.checked.get_or_insert((now, sent));
            if now.since(since) < READ_INTERVAL {
                continue;
            }
            if response.intervals == 0 || sent < before + READ_BYTES_MIN as u64 {
                stalled.push(*stream);
            } else {
                response.intervals -= 1;
                response.checked = Some((now, sent));
            }
        }
        for stream in &stalled {
            self.close_stream(*stream);
        }
        stalled
    }
}
