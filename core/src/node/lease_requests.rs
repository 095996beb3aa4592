//! Lease renewals and queries from this member's clients. The leader answers them itself; other members send them to
//! the leader in batches, and repeat them until they get a reply. Repeated requests do no harm.
//!
//! Invariant: each request's reply slot is handed back exactly once, when the request finishes or times out.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Slot;
use super::message::LeaseRequest;
use crate::auth::Caller;
use crate::types::{ClientId, Instant64, LeaseId, MemberId};

/// Time after which a request without a reply is sent to the leader again.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Origin of a lease request that the leader processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Requester {
    /// Client of this member, with the request number in [`LeaseRequests`].
    Local(u64),
    /// Client of another member.
    Remote {
        /// Member that sent the request.
        member: MemberId,
        /// Generation of that member, which increases each time it starts.
        generation: u64,
        /// Request number of that member.
        request: u64,
    },
}

/// Lease request of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingRequest {
    /// Slot for the reply; `None` for a keepalive that the member sends in a client's name.
    pub slot: Option<Slot>,
    /// Id of the lease.
    pub id: LeaseId,
    /// Requested operation.
    pub operation: LeaseOperation,
    /// Client that made the request.
    pub caller: Caller,
    /// Number of times that the request was sent to a leader, or processed by this member.
    pub attempts: u32,
    since: Instant64,
    state: State,
}

/// Operation on a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaseOperation {
    /// Renewal.
    Renew {
        /// The client that must have granted the lease, if that matters.
        owner: Option<ClientId>,
    },
    /// Query for the remaining time.
    TimeToLive {
        /// Whether to return the keys attached to the lease.
        keys: bool,
    },
}

impl LeaseOperation {
    /// Returns whether this is a keepalive.
    pub fn is_renewal(self) -> bool {
        matches!(self, Self::Renew { .. })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// In [`LeaseRequests::queued`].
    Queued,
    /// Being processed by this member as the leader.
    Processing,
    /// Sent to the leader at this time.
    Sent(Instant64),
}

/// Lease requests of this member's clients that are not answered yet.
#[derive(Default)]
pub struct LeaseRequests {
    pending: BTreeMap<u64, PendingRequest>,
    queued: Vec<u64>,
    last: u64,
}

impl LeaseRequests {
    /// Queues a request.
    pub fn push(
        &mut self,
        now: Instant64,
        slot: Option<Slot>,
        id: LeaseId,
        operation: LeaseOperation,
        caller: Caller,
    ) {
        self.last += 1;
        let pending =
            PendingRequest { slot, id, operation, caller, attempts: 0, since: now, state: State::Queued };
        self.pending.insert(self.last, pending);
        self.queued.push(self.last);
    }

    /// Whether requests wait to be processed here or sent to the leader.
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Takes the queued requests for this member to process as the leader. Returns `(request number, lease, operation)`
    /// for each.
    pub fn take_to_process(&mut self) -> Vec<(u64, LeaseId, LeaseOperation)> {
        let mut requests = Vec::with_capacity(self.queued.len());
        for request in self.queued.drain(..) {
            if let Some(pending) = self.pending.get_mut(&request) {
                pending.state = State::Processing;
                pending.attempts += 1;
                requests.push((request, pending.id, pending.operation));
            }
        }
        requests
    }

    /// Takes the queued requests to be sent to the leader at time `now`.
    pub fn take_to_send(&mut self, now: Instant64) -> Vec<LeaseRequest> {
        let mut requests = Vec::with_capacity(self.queued.len());
        for request in self.queued.drain(..) {
            if let Some(pending) = self.pending.get_mut(&request) {
                pending.state = State::Sent(now);
                pending.attempts += 1;
                requests.push(LeaseRequest {
                    number: request,
                    renew: pending.operation.is_renewal(),
                    id: pending.id,
                });
            }
        }
        requests
    }

    /// Requeues a request that this member could not answer, because it no longer leads.
    pub fn requeue(&mut self, request: u64) {
        if let Some(pending) = self.pending.get_mut(&request)
            && pending.state != State::Queued
        {
            pending.state = State::Queued;
            self.queued.push(request);
        }
    }

    /// Requeues all requests that were sent to the previous leader, because it may never reply.
    pub fn leader_changed(&mut self) {
        self.requeue_if(|state| matches!(state, State::Sent(_)));
    }

    /// Requeues requests whose reply is overdue. Drops those that have waited for `longest` or more, and returns their
    /// slots.
    pub fn retry_or_expire(&mut self, now: Instant64, longest: Duration) -> Vec<Slot> {
        self.requeue_if(|state| matches!(state, State::Sent(at) if now.since(at) >= RETRY_AFTER));
        let mut gone = Vec::new();
        while let Some(oldest) = self.pending.first_entry()
            && now.since(oldest.get().since) >= longest
        {
            gone.extend(oldest.remove().slot);
        }
        gone
    }

    fn requeue_if(&mut self, condition: impl Fn(State) -> bool) {
        for (request, pending) in &mut self.pending {
            if condition(pending.state) {
                pending.state = State::Queued;
                self.queued.push(*request);
            }
        }
    }

    /// Removes and returns an answered request; `None` if it was answered before.
    pub fn finish(&mut self, request: u64) -> Option<PendingRequest> {
        self.pending.remove(&request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: i64) -> LeaseId {
        LeaseId::from_wire(number).expect("not zero")
    }

    #[test]
    fn a_request_is_repeated_until_it_gets_a_reply() {
        let mut requests = LeaseRequests::default();
        requests.push(
            Instant64(0),
            Some(Slot(1)),
            id(7),
            LeaseOperation::Renew { owner: None },
            Caller::Anonymous,
        );
        let first = requests.take_to_send(Instant64(0));
        assert_eq!(first.len(), 1);
        assert!(!requests.has_queued());
        let later = Instant64(0).after(RETRY_AFTER);
        assert_eq!(requests.retry_or_expire(later, Duration::from_secs(7)), vec![]);
        assert_eq!(requests.take_to_send(later), first);
        requests.leader_changed();
        assert_eq!(requests.take_to_process().len(), 1);
        assert_eq!(requests.finish(first[0].number).and_then(|pending| pending.slot), Some(Slot(1)));
        assert_eq!(requests.finish(first[0].number), None);
        requests.requeue(first[0].number);
        assert!(!requests.has_queued());
    }

    #[test]
    fn a_request_without_a_reply_times_out() {
        let mut requests = LeaseRequests::default();
        requests.push(
            Instant64(0),
            Some(Slot(1)),
            id(7),
            LeaseOperation::Renew { owner: None },
            Caller::Anonymous,
        );
        requests.push(
            Instant64(5),
            Some(Slot(2)),
            id(7),
            LeaseOperation::TimeToLive { keys: true },
            Caller::Anonymous,
        );
        requests.take_to_send(Instant64(5));
        assert_eq!(requests.retry_or_expire(Instant64(10), Duration::from_nanos(10)), vec![Slot(1)]);
        assert_eq!(requests.retry_or_expire(Instant64(15), Duration::from_nanos(10)), vec![Slot(2)]);
    }
}
