//! One runtime's access to the watch hub.

use std::sync::Arc;

use super::NodeHandle;
use crate::member::watch::{HubHandle, WatchStream};

/// Opens watch streams, and reports on them.
pub struct Watches<'a> {
    pub(super) node: &'a NodeHandle,
}

impl Watches<'_> {
    /// Opens a watch stream.
    pub fn open(&self) -> WatchStream {
        let stream = WatchStream::open(self.hub().clone(), Arc::clone(&self.node.wake_queue));
        // The member may have ended its streams since it admitted this call.
        if self.node.status().out_of_service().is_some() {
            self.hub().end_all();
        }
        stream
    }

    /// Returns the handle of the watch hub's thread.
    pub fn hub(&self) -> &HubHandle {
        &self.node.shared.hub
    }

    /// Returns the number of events that wait for a watch stream to send them.
    pub fn pending_events(&self) -> u64 {
        self.node.shared.wake_queues.iter().map(|queue| queue.pending_events()).sum()
    }
}
