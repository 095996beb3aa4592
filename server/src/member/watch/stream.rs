//! One watch stream. It forwards the client's requests to the watch hub and receives response frames from it.

use std::sync::Arc;
use std::task::{Context, Poll};

use folkmoot_core::watch::{CreateRequest, StreamId, WatchFrame};

use super::frame_queue::{FrameQueue, Polled, WakeQueue};
use super::hub_thread::{HubHandle, Wake};
use crate::limits::current_usage;

/// Consumed frames are acknowledged to the hub in batches of about this many bytes, so that a fast client rarely wakes
/// the hub. The value is far below the hub's per-stream limit on unacknowledged bytes.
const REPORT_BYTES: usize = 32 * 1024;

/// A watch stream. Dropping it closes the stream.
pub struct WatchStream {
    hub: HubHandle,
    id: StreamId,
    frame_queue: Arc<FrameQueue>,
    unreported_bytes: usize,
}

impl WatchStream {
    /// Opens a stream on the runtime of `wake_queue`. Its frames are charged to the current call's connection.
    pub fn open(hub: HubHandle, wake_queue: Arc<WakeQueue>) -> Self {
        let frame_queue = Arc::new(FrameQueue::new(wake_queue, &current_usage()));
        let id = hub.open(Arc::clone(&frame_queue));
        Self { hub, id, frame_queue, unreported_bytes: 0 }
    }

    /// Creates a watcher. If the client lacks permission, `denied` holds the reason.
    pub fn create(&self, request: CreateRequest, denied: Option<String>) {
        self.frame_queue.request_sent();
        self.hub.create(self.id, request, denied);
    }

    /// Cancels a watcher.
    pub fn cancel(&self, watch_id: i64) {
        self.frame_queue.request_sent();
        self.hub.cancel(self.id, watch_id);
    }

    /// Requests a progress notification.
    pub fn progress(&self) {
        self.frame_queue.request_sent();
        self.hub.progress(self.id);
    }

    /// Returns whether to read further requests from the client. When this turns true again, the task
    /// that polls for frames is woken.
    pub fn accepts_requests(&self) -> bool {
        self.frame_queue.accepts_requests()
    }

    /// Polls for the next frame; `None` once the hub has stopped.
    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<WatchFrame>> {
        // Sent bytes are reported to the hub in batches. A full batch is reported only at the next poll, because its
        // last frame may be large, and stays in the transport's memory until then.
        if self.unreported_bytes >= REPORT_BYTES {
            self.hub.sent(self.id, std::mem::take(&mut self.unreported_bytes), Wake::Now);
        }

        let Poll::Ready((polled, is_last)) = self.frame_queue.poll(cx) else { return Poll::Pending };
        let Polled::Frame(frame) = polled else { return Poll::Ready(None) };

        self.unreported_bytes += frame.size_bytes();
        // After the last frame in the queue, a partial batch might never fill up, so report it now.
        if is_last && self.unreported_bytes < REPORT_BYTES {
            self.hub.sent(self.id, std::mem::take(&mut self.unreported_bytes), Wake::IfLagging);
        }
        Poll::Ready(Some(frame))
    }

    /// Waits for the next frame; `None` once the hub has stopped.
    pub async fn next(&mut self) -> Option<WatchFrame> {
        std::future::poll_fn(|cx| self.poll_frame(cx)).await
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.close(self.id);
    }
}
