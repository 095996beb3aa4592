//! Lists all leases, a slice at a time, because a leader that read a million leases at once would miss its heartbeats.
//!
//! A lease that exists for the whole duration of the request appears exactly once. A lease that is granted or revoked
//! during the request may be missing. A request that arrives while a list is being collected gets the next list.

use std::sync::Arc;

use super::{Node, Reply, Slot};
use crate::auth::{Call, Caller};
use crate::error::Error;
use crate::types::{Instant64, LeaseId};

/// State of the list that is being collected.
#[derive(Default)]
pub struct LeaseList {
    /// Requests that get the next list.
    waiting: Vec<(Slot, Caller)>,
    /// Requests that get the current list; empty while none is being collected.
    requesters: Vec<(Slot, Caller)>,
    found: Vec<(Instant64, LeaseId)>,
    /// Last id in `found`; the next slice starts after it.
    after: Option<LeaseId>,
}

impl LeaseList {
    /// Starts the current list again, because a snapshot replaced the leases.
    pub fn restart(&mut self) {
        self.found = Vec::new();
        self.after = None;
    }

    /// Returns whether any request is waiting, in which case the next slice should be collected immediately.
    pub fn has_work(&self) -> bool {
        !self.requesters.is_empty() || !self.waiting.is_empty()
    }
}

impl Node {
    /// Queues a request for the list.
    pub(super) fn lease_list_requested(&mut self, slot: Slot, mut caller: Caller) {
        // Equal callers share one permission check of all leases, and the client doesn't affect its result.
        if let Caller::User(identity) = &mut caller {
            identity.client = None;
        }

        match self.machine.permits(&caller, &Call::LeaseLeases) {
            Ok(()) => self.lessor.list.waiting.push((slot, caller)),
            Err(error) => self.replies.push((slot, Err(error))),
        }
    }

    /// Collects the next slice of leases. After the last slice, replies to the waiting requests.
    pub(super) fn list_leases(&mut self) {
        let list = &mut self.lessor.list;
        if !list.has_work() {
            return;
        }
        if list.requesters.is_empty() {
            std::mem::swap(&mut list.requesters, &mut list.waiting);
        }
        let listed = list.found.len();
        list.after = self.lessor.deadlines.list(self.machine.leases(), list.after, &mut list.found);
        if self.machine.auth().is_enabled() {
            self.refuse_listing(listed);
        }
        let list = &mut self.lessor.list;
        if list.requesters.is_empty() {
            return list.restart();
        }
        if list.after.is_some() {
            return;
        }
        let leases = Arc::new(std::mem::take(&mut list.found));
        let revision = self.machine.store().revision();
        for (slot, _) in list.requesters.drain(..) {
            let leases = Arc::clone(&leases);
            self.replies.push((slot, Ok(Reply::LeaseList { leases, revision })));
        }
    }

    /// Rejects the requests whose callers lack the permission to see some lease in `found[from..]`.
    fn refuse_listing(&mut self, from: usize) {
        let list = &mut self.lessor.list;
        // Many requests may have the same caller.
        let mut results: Vec<(Caller, Result<(), Error>)> = Vec::new();
        let mut result_of = |caller: &Caller| match results.iter().find(|(known, _)| known == caller) {
            Some((_, result)) => *result,
            None => {
                let mut leases = list.found[from..].iter();
                let result =
                    leases.try_for_each(|(_, id)| self.machine.permits(caller, &Call::ListedLease(*id)));
                results.push((caller.clone(), result));
                result
            }
        };
        list.requesters.retain(|(slot, caller)| match result_of(caller) {
            Ok(()) => true,
            Err(error) => {
                self.replies.push((*slot, Err(error)));
                false
            }
        });
    }
}
