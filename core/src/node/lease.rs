//! Lease requests from the clients of all members, and lease expiry. Only the leader renews and expires leases.

use std::collections::BTreeMap;

use super::lease_binding::Disconnects;
use super::lease_clock::LeaseClock;
use super::lease_holders::Holders;
use super::lease_list::LeaseList;
use super::lease_requests::{LeaseOperation, LeaseRequests, PendingRequest, Requester};
use super::message::{LeaseReply, LeaseRequest, Message};
use super::reads::Waiter;
use super::{Node, Output, Reply, Slot};
use crate::auth::{Call, Caller};
use crate::cluster::Alarm;
use crate::codec;
use crate::error::Error;
use crate::lease::{CHECKPOINTS_PER_ENTRY_MAX, Deadlines, RenewOutcome};
use crate::limits;
use crate::mutant::mutant;
use crate::raft::Role;
use crate::reply::Renewal;
use crate::types::{LeaseId, LogIndex, MemberId};

/// Largest number of requests in one message to the leader.
const REQUESTS_PER_MESSAGE: usize = 10_000;

/// Lease requests of this member's clients and, on the leader, the deadlines of all leases.
#[derive(Default)]
pub struct Lessor {
    pub requests: LeaseRequests,
    pub list: LeaseList,
    pub deadlines: Deadlines,
    pub clock: LeaseClock,
    pub disconnects: Disconnects,
    pub holders: Holders,
    /// Replies for the clients of other members, keyed by member and generation (which increases each time that member
    /// starts).
    replies: BTreeMap<(MemberId, u64), Vec<LeaseReply>>,
    /// Keepalives for leases that are being revoked. They are answered once the revocation is applied.
    parked_renewals: BTreeMap<LeaseId, Vec<Requester>>,
    /// Keepalives that wait until the lease's checkpoint is cleared.
    clearing: BTreeMap<LeaseId, Vec<Requester>>,
}

impl Node {
    /// Checks the caller's permissions against this member's local state, then queues the request.
    pub(super) fn lease_requested(
        &mut self,
        slot: Slot,
        id: LeaseId,
        operation: LeaseOperation,
        caller: Caller,
    ) {
        match self.machine.permits(&caller, &call(id, operation)) {
            Ok(()) => {
                if operation.is_renewal() && !self.renews_reused_id(id, operation) {
                    self.renewed_by(id, &caller);
                }
                self.lessor.requests.push(self.now, Some(slot), id, operation, caller);
            }
            // A denial would end the stream, which the client's other sessions share.
            Err(Error::PermissionDenied) if self.renews_reused_id(id, operation) => {
                self.replies.push((slot, Err(Error::LeaseNotFound)));
            }
            Err(error) => self.replies.push((slot, Err(error))),
        }
    }

    /// Returns whether a keepalive is meant for a lease that has ended, and whose id someone else has taken (S-17).
    fn renews_reused_id(&self, id: LeaseId, operation: LeaseOperation) -> bool {
        let LeaseOperation::Renew { owner: Some(client) } = operation else { return false };
        self.machine.leases().get(id).is_some_and(|lease| !lease.may_belong_to(client))
    }

    /// Processes the queued lease requests if this member is the leader; otherwise sends them to the leader.
    pub(super) fn forward_lease_requests(&mut self, out: &mut Vec<Output>) {
        if !self.lessor.requests.has_queued() {
            return;
        }
        let now = self.now;
        if self.raft.role() == Role::Leader {
            for (number, id, operation) in self.lessor.requests.take_to_process() {
                self.wait_for_leadership(Requester::Local(number), id, operation.is_renewal());
            }
        } else if let Some(leader) = self.raft.leader() {
            let generation = self.config.generation;
            for requests in self.lessor.requests.take_to_send(now).chunks(REQUESTS_PER_MESSAGE) {
                let message = Message::LeaseRequests { generation, requests: requests.to_vec() };
                out.push(Output::Send { to: leader, message: message.encode() });
            }
        }
    }

    fn wait_for_leadership(&mut self, requester: Requester, id: LeaseId, renew: bool) {
        if renew {
            self.lessor.disconnects.cancel_grace(id);
        }
        let waiter = if renew { Waiter::Renew(requester, id) } else { Waiter::TimeToLive(requester, id) };
        if mutant!("keepalives_need_no_quorum") {
            let applied = self.machine.applied().index;
            self.reads.push_confirmed(self.now, applied, waiter);
        } else {
            self.reads.push(self.now, waiter);
        }
    }

    /// Handles lease requests from another member. A non-leader ignores them, and the sender retries.
    pub(super) fn lease_requests_arrived(
        &mut self,
        from: MemberId,
        generation: u64,
        requests: Vec<LeaseRequest>,
    ) {
        if self.raft.role() == Role::Leader {
            for LeaseRequest { number, renew, id } in requests {
                self.wait_for_leadership(
                    Requester::Remote { member: from, generation, request: number },
                    id,
                    renew,
                );
            }
        }
    }

    /// Handles the leader's replies. Replies from an earlier leader are ignored, because the new one gets the
    /// requests too.
    pub(super) fn lease_replies_arrived(
        &mut self,
        from: MemberId,
        generation: u64,
        replies: Vec<LeaseReply>,
    ) {
        if generation != self.config.generation || self.raft.leader() != Some(from) {
            return;
        }
        for LeaseReply { request, ttl, granted_ttl, applied } in replies {
            // A lease's keys are read from local state, so wait until this member reaches the leader's applied index.
            let waiter = Waiter::LeaseReply { request, ttl, granted_ttl };
            self.reads.push_confirmed(self.now, applied, waiter);
        }
    }

    /// Renews a lease. The caller must have confirmed leadership and applied everything committed before the request
    /// arrived.
    pub(super) fn renew(&mut self, requester: Requester, id: LeaseId) {
        if self.lessor.disconnects.is_revoking(id, self.machine.applied().index) {
            return self.lessor.parked_renewals.entry(id).or_default().push(requester);
        }
        match self.lessor.deadlines.renew(self.lease_time(), self.machine.leases(), id) {
            RenewOutcome::Renewed { ttl, clear_checkpoint } => {
                self.lessor.deadlines.identify_renewal(id, self.renewal_for(requester).id);
                // A report may have started a grace while this keepalive waited for its quorum.
                if !mutant!("a_keepalive_in_progress_withdraws_no_report") {
                    self.lessor.disconnects.cancel_grace(id);
                }
                if !clear_checkpoint {
                    return self.reply_to(requester, ttl, ttl);
                }
                // Acknowledge the renewal only when the checkpoint is cleared: the next leader would otherwise expire
                // the lease early, based on the stale checkpoint.
                let waiting = self.lessor.clearing.entry(id).or_default();
                waiting.push(requester);
                if waiting.len() == 1 {
                    let command = codec::lease::checkpoint(&[(id, 0)]);
                    if !self.append(vec![self.proposals.own_entry(&command)]) {
                        let waiting = self.lessor.clearing.remove(&id);
                        waiting.into_iter().flatten().for_each(|requester| self.give_up(requester));
                    }
                }
            }
            RenewOutcome::NotFound => self.reply_to(requester, 0, 0),
            RenewOutcome::Expiring => self.lessor.parked_renewals.entry(id).or_default().push(requester),
            RenewOutcome::NotLeader => self.give_up(requester),
        }
    }

    /// Answers a query for the remaining time of a lease, under the same conditions as [`Self::renew`].
    pub(super) fn time_to_live(&mut self, requester: Requester, id: LeaseId) {
        match (self.machine.leases().get(id), self.lessor.deadlines.term()) {
            (None, _) => self.reply_to(requester, -1, 0),
            (Some(_), None) => self.give_up(requester),
            (Some(lease), Some(_)) => {
                let granted = lease.granted_ttl;
                let left = self.lessor.deadlines.remaining(self.lease_time(), self.machine.leases(), id);
                self.reply_to(requester, left.unwrap_or(-1), granted);
            }
        }
    }

    /// Answers the keepalives that were waiting for this lease's revocation. They get a TTL of 0, meaning "not found".
    pub(super) fn unpark_renewals(&mut self, id: LeaseId) {
        // The checkpoint of a revoked lease is never cleared, so keepalives must stop waiting for that too.
        let waiting = [self.lessor.parked_renewals.remove(&id), self.lessor.clearing.remove(&id)];
        for requester in waiting.into_iter().flatten().flatten() {
            self.reply_to(requester, 0, 0);
        }
    }

    /// Continues the renewals that waited for a revocation which was denied.
    pub(super) fn resume_renewals(&mut self, id: LeaseId) {
        for requester in self.lessor.parked_renewals.remove(&id).into_iter().flatten() {
            self.renew(requester, id);
        }
    }

    /// Continues the renewals that waited until the lease's checkpoint was cleared.
    pub(super) fn checkpointed(&mut self, id: LeaseId) {
        for requester in self.lessor.clearing.remove(&id).into_iter().flatten() {
            self.renew(requester, id);
        }
    }

    /// Drops all lease deadlines, because this member no longer leads or its state is corrupt.
    pub(super) fn stop_leasing(&mut self) {
        if mutant!("a_deposed_leader_revokes_leases") {
            let due =
                self.lessor.deadlines.due(self.now, self.machine.leases(), limits::LEASE_REVOKE_IDS_MAX);
            let leases = self.machine.leases();
            let granted: Vec<_> =
                due.iter().filter_map(|id| Some((*id, leases.get(*id)?.grant_index))).collect();
            self.proposals.push_own(codec::lease::expire(self.raft.term(), &granted));
        }
        self.lessor.deadlines.demote();
        self.lessor.disconnects.demote();
        let waiting = std::mem::take(&mut self.lessor.parked_renewals).into_values();
        let clearing = std::mem::take(&mut self.lessor.clearing).into_values();
        for requester in waiting.chain(clearing).flatten() {
            self.give_up(requester);
        }
    }

    /// Abandons a request that this member was processing as the leader. A local client's request goes to the next
    /// leader; other members retry their requests themselves.
    fn give_up(&mut self, requester: Requester) {
        if let Requester::Local(request) = requester {
            self.lessor.requests.requeue(request);
        }
    }

    fn reply_to(&mut self, requester: Requester, ttl: i64, granted_ttl: i64) {
        match requester {
            Requester::Local(request) => self.reply_to_lease_request(request, ttl, granted_ttl),
            Requester::Remote { member, generation, request } => {
                let applied = self.machine.applied().index;
                let reply = LeaseReply { request, ttl, granted_ttl, applied };
                self.lessor.replies.entry((member, generation)).or_default().push(reply);
            }
        }
    }

    /// Replies to a client of this member, unless the request was answered before.
    pub(super) fn reply_to_lease_request(&mut self, request: u64, ttl: i64, granted_ttl: i64) {
        let Some(pending) = self.lessor.requests.finish(request) else { return };
        let PendingRequest { slot, id, operation, caller, attempts, .. } = pending;
        if operation.is_renewal() {
            self.renewal_finished(id, &caller);
        }
        let Some(slot) = slot else { return };

        // Only now has a follower caught up with the leader.
        if self.renews_reused_id(id, operation) {
            return self.replies.push((slot, Err(Error::LeaseNotFound)));
        }

        // Keys may have been attached since the request was queued.
        if !operation.is_renewal()
            && let Err(error) = self.machine.permits(&caller, &call(id, operation))
        {
            return self.replies.push((slot, Err(error)));
        }
        let revision = self.machine.store().revision();
        let reply = match operation {
            LeaseOperation::Renew { .. } => {
                let mut renewal = self.renewal_for(Requester::Local(request));
                // Another copy may still reach the leader, and would make this keepalive the newest again.
                if attempts > 1 && !mutant!("a_repeated_keepalive_hides_a_later_one") {
                    renewal.id = Renewal::NEVER_NEWEST;
                }
                Reply::LeaseRenewed { ttl, revision, renewal }
            }
            LeaseOperation::TimeToLive { keys } => {
                let lease = self.machine.leases().get(id).filter(|_| keys);
                let keys = lease.map(|lease| lease.keys().clone()).unwrap_or_default();
                Reply::LeaseTimeToLive { ttl, granted_ttl, keys, revision }
            }
        };
        self.replies.push((slot, Ok(reply)));
    }

    /// Sends the replies for other members' clients.
    pub(super) fn send_lease_replies(&mut self, out: &mut Vec<Output>) {
        if self.corruption.detected {
            // Replies from a corrupt state may be wrong. The other members repeat their requests.
            self.lessor.replies.clear();
        }
        for ((to, generation), replies) in std::mem::take(&mut self.lessor.replies) {
            let message = Message::LeaseReplies { generation, replies };
            out.push(Output::Send { to, message: message.encode() });
        }
    }

    /// Sends unanswered lease requests again, and times out the old ones.
    pub(super) fn retry_lease_requests(&mut self) {
        let error = match self.raft.leader() {
            None => Error::NoLeader,
            Some(_) => Error::Timeout,
        };
        for slot in self.lessor.requests.retry_or_expire(self.now, self.config.give_up_after()) {
            self.replies.push((slot, Err(error)));
        }
    }

    /// Returns whether this member is allowed to expire leases. It must be the leader, its deadlines must be from the
    /// current term, and no leadership transfer can be pending.
    pub(super) fn may_expire(&self) -> bool {
        self.lessor.deadlines.term() == Some(self.raft.term())
            && self.raft.role() == Role::Leader
            && self.raft.transferring_to().is_none()
            // An expiry would take a revision that the next store uses again.
            && !self.machine.alarms().list(Some(Alarm::FENCE.kind)).contains(&Alarm::FENCE)
    }

    /// Proposes revoking the expired leases. The entry can't commit if another leader has been elected meanwhile.
    pub(super) fn expire_leases(&mut self) {
        if !self.may_expire() {
            return;
        }
        let now = self.lease_time();
        let due = self.lessor.deadlines.due(now, self.machine.leases(), limits::LEASE_REVOKE_IDS_MAX);
        if due.is_empty() {
            return;
        }
        let leases = self.machine.leases();
        let granted: Vec<(LeaseId, LogIndex)> =
            due.iter().filter_map(|id| Some((*id, leases.get(*id)?.grant_index))).collect();
        let command = codec::lease::expire(self.raft.term(), &granted);
        if !self.append(vec![self.proposals.own_entry(&command)]) {
            self.lessor.deadlines.unmark(now, &due);
        }
    }

    /// Replicates the remaining time of long leases, so that the next leader does not grant them their full time
    /// again. Called once a second.
    pub(super) fn checkpoint_leases(&mut self) {
        let now = self.lease_time();
        if !self.config.lease_checkpoints || self.lessor.deadlines.term() != Some(self.raft.term()) {
            return;
        }
        let left = self.lessor.deadlines.checkpoints(now, self.machine.leases(), CHECKPOINTS_PER_ENTRY_MAX);
        if !left.is_empty() {
            let command = codec::lease::checkpoint(&left);
            self.append(vec![self.proposals.own_entry(&command)]);
        }
    }
}

fn call(id: LeaseId, operation: LeaseOperation) -> Call<'static> {
    match operation {
        LeaseOperation::Renew { .. } => Call::LeaseKeepAlive(id),
        LeaseOperation::TimeToLive { keys } => Call::LeaseTimeToLive { id, keys },
    }
}
