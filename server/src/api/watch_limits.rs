//! Enforces the per-connection and per-member watch limits for one stream. Each watch holds a permit.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use folkmoot_core::watch::WatchFrame;

use crate::limits::{Usage, WatchPermit, current_usage, limited_for};
use crate::member::NodeHandle;
use crate::wire::{CallError, cancel_reason, status};

/// Maximum number of create requests of one stream that wait for their response.
const UNANSWERED_MAX: usize = 256;

/// The permits of one stream's watches.
pub struct WatchPermits {
    usage: Arc<Usage>,
    /// One entry per pending create request, oldest first; `None` if the request is being rejected.
    requested: VecDeque<Option<WatchPermit>>,
    by_watch_id: HashMap<i64, WatchPermit>,
}

impl WatchPermits {
    /// Creates an empty set of permits, charged to the current call's connection.
    pub fn new() -> Self {
        Self { usage: current_usage(), requested: VecDeque::new(), by_watch_id: HashMap::new() }
    }

    /// Acquires a permit for a new watch. Returns a rejection reason if `denied` is set or a limit is exceeded.
    ///
    /// Each request adds one entry to `requested`, also a rejected one, because responses are matched by their order.
    pub fn request(&mut self, node: &NodeHandle, key_bytes: usize, denied: Option<String>) -> Option<String> {
        if denied.is_some() {
            self.requested.push_back(None);
            return denied;
        }

        match node.budgets().connections.admit_watch(&self.usage, key_bytes) {
            Ok(permit) => {
                self.requested.push_back(Some(permit));
                None
            }
            Err((limit, value)) => {
                self.requested.push_back(None);
                limited_for(limit, self.usage.peer);
                Some(cancel_reason(&status(CallError::Limited(limit.flag(), value))))
            }
        }
    }

    /// Returns false while too many create requests are pending, which happens if the client is not reading responses.
    pub fn accepts_requests(&self) -> bool {
        self.requested.len() < UNANSWERED_MAX
    }

    /// Updates the permits from an outgoing watch response. A watch that is rejected or cancelled releases its permit.
    pub fn follow(&mut self, frame: &WatchFrame) {
        if frame.created {
            // Create responses arrive in the order of their requests. A rejected request has no permit.
            if let Some(Some(permit)) = self.requested.pop_front()
                && !frame.canceled
            {
                self.by_watch_id.insert(frame.watch_id, permit);
            }
        } else if frame.canceled && frame.compact_revision == 0 {
            // As in etcd, a compacted watch stays registered until the client cancels it, so it keeps its permit.
            self.by_watch_id.remove(&frame.watch_id);
        }
    }
}
