//! Queue of messages for one peer.
//!
//! The queue limits both the number of messages and their total size. Without a connection nothing is queued: a late
//! Raft message is of little use, and Raft retransmits anyway.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::Bytes;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    frames: VecDeque<Bytes>,
    bytes: usize,
    since: Option<Instant>,
}

impl Outbox {
    /// Opens the queue when a connection was established.
    pub fn open(&mut self) {
        self.since = Some(Instant::now());
    }

    /// Closes the queue and drops its messages when the connection is lost.
    pub fn close(&mut self) {
        *self = Self::default();
    }

    /// Returns when the current connection was established.
    pub fn since(&self) -> Option<Instant> {
        self.since
    }

    /// Queues a message. Returns `false` if the queue is closed or full: the message is dropped.
    pub fn push(&mut self, frame: Bytes, frames_max: usize, bytes_max: usize) -> bool {
        let bytes = self.bytes + frame.len();
        if self.since.is_none() || self.frames.len() >= frames_max || bytes > bytes_max {
            return false;
        }
        self.bytes = bytes;
        self.frames.push_back(frame);
        true
    }

    /// Removes and returns the oldest messages, stopping once their total size reaches `bytes` or the queue is empty.
    pub fn take(&mut self, bytes: usize) -> Vec<Bytes> {
        let mut taken = Vec::new();
        let mut taken_bytes = 0;
        while taken_bytes < bytes
            && let Some(frame) = self.frames.pop_front()
        {
            taken_bytes += frame.len();
            taken.push(frame);
        }
        self.bytes -= taken_bytes;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_or_closed_outbox_rejects_messages() {
        let mut outbox = Outbox::default();
        assert!(!outbox.push(Bytes::from_static(b"1"), 2, 10));
        outbox.open();
        assert!(outbox.push(Bytes::from_static(b"1"), 2, 10));
        assert!(!outbox.push(Bytes::from_static(b"0123456789"), 2, 10));
        assert!(outbox.push(Bytes::from_static(b"012345678"), 2, 10));
        assert!(!outbox.push(Bytes::new(), 2, 10));
        assert_eq!(outbox.take(1), [&b"1"[..]]);
        assert_eq!(outbox.take(100), [&b"012345678"[..]]);
        assert!(outbox.push(Bytes::from_static(b"0123456789"), 2, 10));
        outbox.close();
        assert!(outbox.take(100).is_empty() && outbox.since().is_none());
    }
}
