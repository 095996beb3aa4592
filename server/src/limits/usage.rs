//! Resources that one connection uses: calls, watches and memory.
//!
//! Memory use is an estimate. It only needs to be accurate enough to choose which connections to close.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

/// Estimated memory of an open call without its messages: task, headers and HTTP/2 stream.
const CALL_BYTES: usize = 8 << 10;

/// Counters of one connection. Its runtime writes them, and any thread may read them.
#[derive(Debug, Default)]
pub struct Usage {
    /// Address of the client; `None` on a Unix socket.
    pub peer: Option<SocketAddr>,
    /// The first user that was authenticated on this connection.
    pub user: OnceLock<Arc<str>>,
    /// Calls that have begun.
    pub calls: AtomicU64,
    /// Calls whose response has begun.
    pub answered: AtomicU64,
    /// Bytes read from the connection.
    pub received_bytes: AtomicU64,
    /// Bytes written to the connection.
    pub sent_bytes: AtomicU64,
    pub(super) watches: AtomicUsize,
    open_calls: AtomicUsize,
    /// Sum of all [`Charge`]s.
    charged_bytes: AtomicUsize,
    /// Request body bytes that the HTTP/2 layer has buffered and no call has read yet.
    queued_bytes: AtomicUsize,
    is_closing: AtomicBool,
    closing: Notify,
}

impl Usage {
    /// Creates the counters of a connection from `peer`.
    pub fn new(peer: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self { peer, ..Self::default() })
    }

    /// Returns the estimated memory that closing the connection would free, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.open_calls.load(Relaxed) * CALL_BYTES
            + self.charged_bytes.load(Relaxed)
            + self.queued_bytes.load(Relaxed)
    }

    /// Returns the number of calls in progress.
    pub fn open_calls(&self) -> usize {
        self.open_calls.load(Relaxed)
    }

    /// Records a new call, which counts as open until [`Self::end_call`].
    pub(crate) fn begin_call(&self) {
        self.calls.fetch_add(1, Relaxed);
        self.open_calls.fetch_add(1, Relaxed);
    }

    pub(crate) fn end_call(&self) {
        if self.open_calls.fetch_sub(1, Relaxed) == 1 {
            // No calls are left, so the HTTP/2 layer has discarded any unread request bodies.
            self.queued_bytes.store(0, Relaxed);
        }
    }

    /// Charges `bytes` of memory to the connection until the returned guard is dropped.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { usage: Arc::clone(self), bytes: 0 };
        charge.raise_to(bytes);
        charge
    }

    /// Counts bytes of a request body that HTTP/2 has buffered. Flow control keeps the total below `window_bytes`.
    pub fn body_queued(&self, bytes: usize, window_bytes: usize) {
        self.queued_bytes.store((self.queued_bytes.load(Relaxed) + bytes).min(window_bytes), Relaxed);
    }

    /// Subtracts request body bytes that a call has read from the buffered total.
    pub fn body_read(&self, bytes: usize) {
        self.queued_bytes.store(self.queued_bytes.load(Relaxed).saturating_sub(bytes), Relaxed);
    }

    /// Signals the connection's task to close the connection.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Relaxed);
        self.closing.notify_one();
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Relaxed)
    }

    /// Waits until the connection must be closed. Only the task of the connection may call this.
    pub async fn must_close(&self) {
        self.closing.notified().await;
    }
}

/// Memory charged to a connection until this value is dropped.
pub struct Charge {
    usage: Arc<Usage>,
    bytes: usize,
}

impl Charge {
    /// Raises the charge to `bytes`, unless it is higher already.
    pub fn raise_to(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.usage.charged_bytes.fetch_add(bytes - self.bytes, Relaxed);
            self.bytes = bytes;
        }
    }

    /// Returns the size of the charge in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the counters of the connection.
    pub fn usage(&self) -> &Arc<Usage> {
        &self.usage
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.usage.charged_bytes.fetch_sub(self.bytes, Relaxed);
        }
    }
}
