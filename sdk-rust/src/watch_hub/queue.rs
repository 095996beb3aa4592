//! The queue between a watch and its consumer, limited by both batch count and total size.
//!
//! When the queue is full, the watch is cancelled at the member. Once the consumer has drained half of the queue, the
//! watch starts again where it stopped. So memory is bounded, nothing is lost, and a slow consumer does not delay the
//! other watches on the same stream.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use folkmoot_proto::etcdserverpb::ResponseHeader;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::cursor::RawBatch;
use crate::error::Error;

/// An item for the consumer.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    /// A batch of events, with the header of the message that it arrived in.
    Batch(RawBatch, ResponseHeader),
    /// All changes up to the revision of this header were delivered.
    Progress(ResponseHeader),
    /// Whether the watch is connected to the store. Queued only if the consumer requested connection updates.
    Connected(bool),
}

#[derive(Debug, Default)]
struct State {
    /// The items, each with its size in bytes.
    items: VecDeque<(Item, usize)>,
    bytes: usize,
    /// Whether the watch is paused because the queue was full.
    is_paused: bool,
    /// The error that ended the watch.
    end: Option<Error>,
    ended: bool,
    connected: Option<bool>,
}

/// Result of taking an item.
#[derive(Debug)]
pub(crate) enum Pop {
    Item {
        item: Item,
        /// Whether the watch was paused, and must be resumed now.
        resume: bool,
    },
    End(Option<Error>),
}

#[derive(Debug)]
pub(crate) struct Queue {
    state: Mutex<State>,
    waker: AtomicWaker,
    batches_max: usize,
    bytes_max: usize,
    reports_connection: bool,
}

impl Queue {
    pub fn new(batches_max: usize, bytes_max: usize, reports_connection: bool) -> Self {
        Self {
            state: Mutex::default(),
            waker: AtomicWaker::new(),
            batches_max: batches_max.max(1),
            bytes_max: bytes_max.max(1),
            reports_connection,
        }
    }

    /// Adds a batch. Returns false if the queue is full; the watch then counts as paused.
    pub fn push(&self, batch: RawBatch, header: ResponseHeader) -> bool {
        let bytes: usize = batch.events.iter().map(event_bytes).sum();
        let mut state = self.state.lock();
        let fits = state.items.len() < self.batches_max && state.bytes + bytes <= self.bytes_max;
        // An empty queue accepts any batch, because one above the limit could otherwise never be delivered.
        if !fits && !state.items.is_empty() {
            state.is_paused = true;
            return false;
        }

        state.bytes += bytes;
        state.items.push_back((Item::Batch(batch, header), bytes));
        drop(state);
        self.waker.wake();
        true
    }

    /// Adds a progress notification, also to a full queue.
    pub fn push_progress(&self, header: ResponseHeader) {
        let mut state = self.state.lock();
        // The latest notification replaces earlier ones.
        if let Some((Item::Progress(last), _)) = state.items.back_mut() {
            *last = header;
        } else {
            state.items.push_back((Item::Progress(header), 0));
        }
        drop(state);
        self.waker.wake();
    }

    /// Reports a change of the connection, if the consumer has requested that. It replaces an unread report at the end
    /// of the queue.
    pub fn push_connected(&self, connected: bool) {
        let mut state = self.state.lock();
        if !self.reports_connection || state.connected == Some(connected) {
            return;
        }

        state.connected = Some(connected);
        if let Some((Item::Connected(last), _)) = state.items.back_mut() {
            *last = connected;
        } else {
            state.items.push_back((Item::Connected(connected), 0));
        }
        drop(state);
        self.waker.wake();
    }

    /// Ends the queue. The consumer receives the error after the remaining items.
    pub fn end(&self, error: Error) {
        let mut state = self.state.lock();
        if !state.ended {
            state.ended = true;
            state.end = Some(error);
        }
        drop(state);
        self.waker.wake();
    }

    /// Takes the next item, or the end after the last one. A paused watch must resume once the queue is half empty.
    pub fn poll_pop(&self, cx: &mut Context<'_>) -> Poll<Pop> {
        self.waker.register(cx.waker());
        let mut state = self.state.lock();
        match state.items.pop_front() {
            Some((item, bytes)) => {
                state.bytes -= bytes;
                let is_half_empty =
                    state.items.len() <= self.batches_max / 2 && state.bytes <= self.bytes_max / 2;
                let resume = state.is_paused && is_half_empty;
                if resume {
                    state.is_paused = false;
                }
                Poll::Ready(Pop::Item { item, resume })
            }
            None if state.ended => Poll::Ready(Pop::End(state.end.take())),
            None => Poll::Pending,
        }
    }
}

/// Returns the approximate size of an event in memory, in bytes.
pub(super) fn event_bytes(event: &folkmoot_proto::mvccpb::Event) -> usize {
    let kv_bytes = |kv: &folkmoot_proto::mvccpb::KeyValue| kv.key.len() + kv.value.len();
    let content_bytes = event.kv.as_ref().map_or(0, kv_bytes) + event.prev_kv.as_ref().map_or(0, kv_bytes);
    content_bytes + size_of_val(event)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::task::noop_waker_ref;

    fn push(queue: &Queue, revision: i64) -> bool {
        queue.push(RawBatch { revision, events: vec![Default::default()] }, ResponseHeader::default())
    }

    fn pop(queue: &Queue) -> Option<Pop> {
        match queue.poll_pop(&mut Context::from_waker(noop_waker_ref())) {
            Poll::Ready(pop) => Some(pop),
            Poll::Pending => None,
        }
    }

    #[test]
    fn w_8_a_full_queue_rejects_batches_and_resumes_when_half_empty() {
        let queue = Queue::new(4, usize::MAX, false);
        assert!((1..=4).all(|revision| push(&queue, revision)));
        assert!(!push(&queue, 5));
        let resumes: Vec<bool> = (0..4)
            .map(|_| matches!(pop(&queue).expect("has items"), Pop::Item { resume: true, .. }))
            .collect();
        assert_eq!(resumes, [false, true, false, false], "resumes once, when half empty");
        assert!(pop(&queue).is_none());
    }

    #[test]
    fn w_8_bytes_are_bounded_but_one_large_batch_passes() {
        let queue = Queue::new(100, 1, false);
        assert!(push(&queue, 1), "a single batch may exceed the limit");
        assert!(!push(&queue, 2));
    }

    #[test]
    fn queued_batches_are_delivered_before_the_final_error() {
        let queue = Queue::new(4, usize::MAX, false);
        push(&queue, 1);
        queue.end(Error::closed("it"));
        assert!(matches!(pop(&queue), Some(Pop::Item { .. })));
        assert!(matches!(pop(&queue), Some(Pop::End(Some(_)))));
        assert!(matches!(pop(&queue), Some(Pop::End(None))));
    }
}
