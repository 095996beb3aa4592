//! The queue that carries frames (watch responses) to one watch stream from the hub thread, which matches events to
//! watchers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

use folkmoot_core::watch::WatchFrame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{Charge, Usage};

/// Maximum number of a stream's requests that may wait for the hub. At this limit, the stream stops reading from its
/// client.
pub const UNSEEN_REQUESTS_MAX: u32 = 256;

/// Frame queue of one watch stream.
pub struct FrameQueue {
    state: Mutex<State>,
    wake_queue: Arc<WakeQueue>,
}

struct State {
    frames: VecDeque<WatchFrame>,
    /// Memory of `frames`. Shared events count for each stream, because each keeps them alive.
    charge: Charge,
    waker: Option<Waker>,
    unseen_requests: u32,
    ended: bool,
}

/// Result of polling a [`FrameQueue`].
pub enum Polled {
    /// The next frame.
    Frame(WatchFrame),
    /// The hub has stopped.
    Ended,
}

impl FrameQueue {
    /// Creates an empty queue for a stream on the runtime of `wake_queue`.
    pub fn new(wake_queue: Arc<WakeQueue>, usage: &Arc<Usage>) -> Self {
        let charge = usage.charge(0);
        let state = State { frames: VecDeque::new(), charge, waker: None, unseen_requests: 0, ended: false };
        Self { state: Mutex::new(state), wake_queue }
    }

    /// Returns the account of the stream's connection.
    pub fn usage(&self) -> Arc<Usage> {
        Arc::clone(self.state.lock().charge.usage())
    }

    /// Adds frames and wakes the stream.
    pub fn put(self: &Arc<Self>, frames: Vec<WatchFrame>) {
        self.wake_queue.pending_events.fetch_add(event_count(&frames), Ordering::Relaxed);

        let mut state = self.state.lock();
        let added_bytes: usize = frames.iter().map(WatchFrame::memory_bytes).sum();
        let bytes = state.charge.bytes() + added_bytes;
        state.charge.set(bytes);
        state.frames.extend(frames);
        drop(state);

        self.wake_queue.wake(self);
    }

    /// Records that the stream has sent a request to the hub.
    pub fn request_sent(&self) {
        self.state.lock().unseen_requests += 1;
    }

    /// Records that the hub has processed a request, and wakes the stream if it can now read from its client again.
    pub fn request_seen(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.unseen_requests -= 1;
        // The stream stops reading at the limit, so only the step below the limit needs to wake it.
        let reads_again = state.unseen_requests + 1 == UNSEEN_REQUESTS_MAX;
        drop(state);

        if reads_again {
            self.wake_queue.wake(self);
        }
    }

    /// Returns whether the stream may send another request.
    pub fn accepts_requests(&self) -> bool {
        self.state.lock().unseen_requests < UNSEEN_REQUESTS_MAX
    }

    /// Ends the stream once it has taken all frames.
    pub fn end(self: &Arc<Self>) {
        self.state.lock().ended = true;
        self.wake_queue.wake(self);
    }

    /// Returns the next frame, and whether the queue is empty after it.
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<(Polled, bool)> {
        let mut state = self.state.lock();
        if let Some(frame) = state.frames.pop_front() {
            let bytes = state.charge.bytes() - frame.memory_bytes();
            state.charge.set(bytes);
            self.wake_queue.pending_events.fetch_sub(frame.event_count() as u64, Ordering::Relaxed);
            return Poll::Ready((Polled::Frame(frame), state.frames.is_empty()));
        }
        if state.ended {
            return Poll::Ready((Polled::Ended, true));
        }

        match &mut state.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            waker => *waker = Some(cx.waker().clone()),
        }
        Poll::Pending
    }

    fn wake_stream(&self) {
        let waker = self.state.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for FrameQueue {
    fn drop(&mut self) {
        let unsent = event_count(&self.state.get_mut().frames);
        self.wake_queue.pending_events.fetch_sub(unsent, Ordering::Relaxed);
    }
}

fn event_count<'a>(frames: impl IntoIterator<Item = &'a WatchFrame>) -> u64 {
    frames.into_iter().map(|frame| frame.event_count() as u64).sum()
}

/// One runtime's list of watch streams that need waking.
#[derive(Default)]
pub struct WakeQueue {
    frame_queues: Mutex<Vec<Arc<FrameQueue>>>,
    notify: Notify,
    /// Events in the frame queues of all streams.
    pending_events: AtomicU64,
}

impl WakeQueue {
    /// Creates an empty queue.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of events that streams have yet to take.
    pub fn pending_events(&self) -> u64 {
        self.pending_events.load(Ordering::Relaxed)
    }

    /// Queues a stream for [`Self::deliver`] to wake. Only the first stream of a batch notifies that task.
    fn wake(&self, frame_queue: &Arc<FrameQueue>) {
        let mut frame_queues = self.frame_queues.lock();
        frame_queues.push(Arc::clone(frame_queue));
        let is_first = frame_queues.len() == 1;
        drop(frame_queues);

        if is_first {
            self.notify.notify_one();
        }
    }

    /// Wakes streams; never returns. Run it as a task on the queue's runtime.
    pub async fn deliver(self: Arc<Self>) {
        let mut frame_queues = Vec::new();
        loop {
            self.notify.notified().await;
            std::mem::swap(&mut *self.frame_queues.lock(), &mut frame_queues);
            for frame_queue in frame_queues.drain(..) {
                frame_queue.wake_stream();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_frames_are_charged_to_their_connection() {
        let usage = Usage::new(None);
        let frame = WatchFrame::default();
        let queue = Arc::new(FrameQueue::new(Arc::default(), &usage));
        queue.put(vec![frame.clone(); 3]);
        assert!(queue.poll(&mut Context::from_waker(Waker::noop())).is_ready());
        assert_eq!(usage.memory_bytes(), 2 * frame.memory_bytes());
        queue.wake_queue.frame_queues.lock().clear();
        drop(queue);
        assert_eq!(usage.memory_bytes(), 0);
    }
}
