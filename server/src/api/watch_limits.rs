//! Counts the watches of one stream against the limits of its connection and of the member.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use folkmoot_core::watch::WatchFrame;

use super::status::{cancel_reason, status};
use crate::node::{CallError, NodeHandle};
use crate::observe::metrics::limited_for;
use crate::work::{Usage, WatchPermit, current_usage};

/// The permits of one stream's watches.
pub struct WatchPermits {
    usage: Arc<Usage>,
    /// One entry for each request that the hub has not answered yet, in order; `None` if it is rejected.
    requested: VecDeque<Option<WatchPermit>>,
    by_watch_id: HashMap<i64, WatchPermit>,
}

impl WatchPermits {
    /// Creates the permits of the running call.
    pub fn new() -> Self {
        Self { usage: current_usage(), requested: VecDeque::new(), by_watch_id: HashMap::new() }
    }

    /// Counts a request to create a watch. Returns the reason to reject it: `denied`, or an exceeded limit.
    pub fn request(&mut self, node: &NodeHandle, key_bytes: usize, denied: Option<String>) -> Option<String> {
        if denied.is_some() {
            self.requested.push_back(None);
            return denied;
        }
        let permit = node.shared().connections.admit_watch(&self.usage, key_bytes);
        let exceeded = permit.as_ref().err().copied();
        self.requested.push_back(permit.ok());
        let (limit, value) = exceeded?;
        limited_for(limit, self.usage.peer);
        Some(cancel_reason(&status(CallError::Limited(limit, value))))
    }

    /// Returns whether the client has taken enough responses to send further requests.
    pub fn accepts_requests(&self) -> bool {
        const UNANSWERED_MAX: usize = 256;
        self.requested.len() < UNANSWERED_MAX
    }

    /// Releases the permit of a watch that this frame rejects or cancels.
    pub fn follow(&mut self, frame: &WatchFrame) {
        if frame.created {
            if let Some(permit) = self.requested.pop_front().flatten().filter(|_| !frame.canceled) {
                self.by_watch_id.insert(frame.watch_id, permit);
            }
        } else if frame.canceled && frame.compact_revision == 0 {
            // As in etcd, a watch that a compaction has ended stays in the hub until its client cancels it.
            self.by_watch_id.remove(&frame.watch_id);
        }
    }
}
