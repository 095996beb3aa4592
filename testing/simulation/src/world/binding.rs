//! The server's side of bound leases, and the samples that [`crate::bound_leases`] needs.
//!
//! Only a FIN without a goodbye from the stated address reaches the core. A reset, a goodbye and a connection through
//! an ordinary proxy are the same here: the client leaves, and the member reports nothing.

use std::collections::BTreeMap;
use std::ops::Range;

use folkmoot_core::auth::{Caller, Identity};
use folkmoot_core::node::{Input, Renewal};
use folkmoot_core::types::LeaseId;

use super::{Epoch, Host, Phase, SimEvent, World};
use crate::bound_leases::{Close, SAMPLE_EVERY};
use crate::client::BOUND_USER;
use crate::faults::{Class, FaultKind};
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::Nanos;

/// Number of entries by which a member of a calm cluster may lag.
const LAG_MAX: u64 = 20;

/// The keepalives that members have answered with success, by call. Each has the period from request to response.
pub type Renewals = BTreeMap<u64, (Renewal, Range<Nanos>)>;

/// The FIN of a bound connection.
#[derive(Debug)]
pub struct Fin {
    /// The member at the other end.
    pub host: HostIndex,
    /// The process of that member which accepted the connection.
    pub epoch: Epoch,
    /// The lease that the connection renews.
    pub lease: i64,
    /// All keepalives of the connection, in order.
    pub calls: Vec<u64>,
    /// Whether the client has died. Otherwise a proxy closes the connection.
    pub is_death: bool,
}

impl World {
    /// Reports the close of a connection to the core of its member, with the last keepalive that was answered.
    pub(super) fn fin_arrives(&mut self, fin: &Fin) {
        let host = &self.hosts[fin.host];
        let Some(running) = host.running.as_ref().filter(|_| host.epoch == fin.epoch) else { return };
        // A stream responds in order.
        let answered = fin.calls.iter().map_while(|call| self.renewals.get(call));
        let Some((renewal, keepalive)) = answered.last().cloned() else { return };

        let revision = running.node.auth().revision();
        let caller = Caller::User(Identity::new(BOUND_USER, revision));
        let lease = LeaseId::from_wire(fin.lease).expect("clients choose no id 0");
        self.note(|| format!("a connection closes; member={} lease={lease} death={}", host.id, fin.is_death));
        if host.paused_until > self.now {
            self.met(Situation::CloseDuringPause);
        }
        self.bound.closes.push(Close { lease: fin.lease, at: self.now, keepalive, is_death: fin.is_death });
        self.give(fin.host, Input::ClientDisconnected { leases: vec![(lease, renewal)], caller });
    }

    /// Records a pause of a member until `until`, if it is the leader.
    pub fn record_pause(&mut self, at: HostIndex, until: Nanos) {
        if self.leader() != Some(at) {
            return;
        }
        let paused_until = self.hosts[at].paused_until;
        let pauses = &mut self.bound.leader_pauses;
        if paused_until <= self.now {
            pauses.push(self.now..until);
        } else if let Some(running) = pauses.last_mut().filter(|pause| pause.end == paused_until) {
            running.end = until.max(paused_until);
        }
    }

    /// Takes a sample, and schedules the next one.
    pub(super) fn sample_regularly(&mut self) {
        self.sample();
        self.queue.push(self.now + SAMPLE_EVERY, SimEvent::Sample);
    }

    /// Records whether the network or a member is in trouble now.
    pub fn sample(&mut self) {
        let faults = || self.faults.active.values();
        let is_congested = self.network.is_congested(self.now);
        if is_congested || faults().any(|kind| kind.class() == Class::Network) {
            self.bound.network_troubled.push(self.now);
        }

        let has_fault = faults().any(|kind| !matches!(kind, FaultKind::MoveLeader | FaultKind::ProxyDown));
        // A hung sync may outlast the faults.
        let is_healing = self.phase != Phase::Faults && self.now < self.healed_since;
        if is_congested || has_fault || is_healing || !self.all_follow_the_leader() {
            self.bound.troubled.push(self.now);
        }
    }

    fn all_follow_the_leader(&self) -> bool {
        let Some(leader) = self.leader().map(|leader| &self.hosts[leader]) else { return false };
        let follows = |host: &Host| {
            let status = host.running.as_ref().map(|running| running.node.status());
            status.is_some_and(|status| status.leader == Some(leader.id))
                && host.applied().0 + LAG_MAX >= leader.applied().0
        };
        self.hosts.iter().all(follows)
    }
}
