//! Decodes messages from other members and dispatches each to its handler.

use bytes::Bytes;

use super::Node;
use super::message::Message;
use crate::error::Fatal;
use crate::raft::{Readiness, Refused};
use crate::types::MemberId;

impl Node {
    /// Handles a lost connection to a peer, or a message that could not be sent to it.
    pub(super) fn unreachable(&mut self, peer: MemberId) {
        self.raft.unreachable(peer);
        self.forwarding.send_again |= self.raft.leader() == Some(peer);
    }

    /// Handles a message from another member.
    pub(super) fn receive(&mut self, from: MemberId, message: Bytes) {
        self.contacts.received(from, self.now);
        match Message::decode(message) {
            Some(Message::Raft(message)) => self.receive_raft(from, message),
            Some(Message::Forward { term, entry }) => self.commands_forwarded(from, term, entry),
            Some(Message::Membership { term, entry }) => self.membership_forwarded(from, term, entry),
            Some(Message::Refused { generation, error, requests }) => {
                self.forwards_refused(generation, error, &requests)
            }
            Some(Message::LeaseRequests { generation, requests }) => {
                self.lease_requests_arrived(from, generation, requests);
            }
            Some(Message::LeaseReplies { generation, replies }) => {
                self.lease_replies_arrived(from, generation, replies)
            }
            Some(Message::Disconnected { term, caller, leases }) => {
                self.disconnect_reported(term, caller, leases);
            }
            Some(Message::Withdraw { term, leases }) => self.lessor.disconnects.withdraw(term, leases),
            Some(Message::Hash { index, hash }) => self.integrity.received(from, index, hash),
            Some(Message::Corrupt { newest }) => self.integrity.admitted(from, newest),
            Some(Message::Unhealthy { generation, request, uncounted }) => {
                self.change_is_unhealthy(generation, request, uncounted);
            }
            // Accept peer reachability data only from the current leader.
            Some(Message::Contacts { mut ages }) if self.raft.leader() == Some(from) => {
                ages.retain(|(id, _)| *id != self.config.member_id);
                self.contacts.inherit(&ages, self.now);
            }
            Some(Message::Contacts { .. }) => {}
            Some(Message::EntryFormat { newest }) => self.entry_format_reported(from, newest),
            Some(Message::NoSnapshot { term, copies }) => self.snapshot_refused(from, term, copies),
            Some(Message::Space { applied, space }) => self.space_reported(from, applied, space),
            None => self.refused = Some((from, Refused::Undecodable)),
        }
    }

    fn receive_raft(&mut self, from: MemberId, message: Bytes) {
        if self.membership.removed || self.corruption.abstains() {
            return;
        }
        let to_append = !self.is_behind() && !self.service.sits_out;
        let readiness = Readiness { to_lead: self.is_fit(), to_append };
        match self.raft.peer_message(from, message, readiness) {
            Ok(true) => self.contacts.responded(from, self.now),
            Ok(false) => self.yield_to_candidate(),
            Err(Refused::LogLost) => {
                self.failed.get_or_insert(Fatal::LogLost(format!(
                    "{}; remove the member from the cluster and add it again with an empty data directory",
                    Refused::LogLost
                )));
            }
            // Raft treats the dropped message like one lost on the network.
            Err(refused) => self.refused = Some((from, refused)),
        }
    }
}
