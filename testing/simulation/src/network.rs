//! Simulated links between members. Each pair of members has two independent links, one per direction.
//!
//! By default a link behaves like a TCP connection: messages arrive once and in order, unless the link is cut, in which
//! case they are lost or delivered late. Three faults are harsher than the real transport ([`NetFault::Duplicate`],
//! [`NetFault::Reorder`] and [`NetFault::Replay`]); Raft must tolerate them. A link never corrupts a message,
//! because the real transport's checksums would detect that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::random::Random;
use crate::time::{MS, Nanos, US};

/// Index of a member in `World::hosts`.
pub type HostIndex = usize;

/// A network fault that is in force for a while.
#[derive(Clone, Debug)]
pub enum NetFault {
    /// Drops messages with this probability.
    Loss(f64),
    /// Duplicates messages with this probability.
    Duplicate(f64),
    /// Lets messages overtake each other.
    Reorder,
    /// Delivers messages a second time, after a delay of up to this duration.
    Replay(Nanos),
    /// Delays each message by up to this much.
    Delay(Nanos),
    /// Adds this delay to a single one-way link.
    SlowLink(HostIndex, HostIndex, Nanos),
    /// Cuts all links between members of different groups.
    Groups(Vec<BTreeSet<HostIndex>>),
    /// Cuts these one-way links, given as `(from, to)`.
    Cut(BTreeSet<(HostIndex, HostIndex)>),
}

#[derive(Default)]
struct Link {
    last_arrival: Nanos,
    /// Messages held back until the link is no longer cut.
    held: Vec<Bytes>,
}

/// All links, and the faults in force.
pub struct Network {
    random: Random,
    latency: (Nanos, Nanos),
    links: BTreeMap<(HostIndex, HostIndex), Link>,
    faults: BTreeMap<usize, NetFault>,
    /// Messages sent.
    pub sent: u64,
    /// Messages lost.
    pub lost: u64,
}

/// Kinds (first bytes) of the messages that carry commands to the leader.
const FORWARD: u8 = 2;
const MEMBERSHIP: u8 = 3;
/// Maximum number of messages that one cut link holds back; further ones are lost.
const HELD_MAX: usize = 32;

impl Network {
    /// Creates a network without faults, with latencies between these bounds.
    pub fn new(random: Random, latency: (Nanos, Nanos)) -> Self {
        Self { random, latency, links: BTreeMap::new(), faults: BTreeMap::new(), sent: 0, lost: 0 }
    }

    /// Starts fault `number`.
    pub fn begin(&mut self, number: usize, fault: NetFault) {
        self.faults.insert(number, fault);
    }

    /// Ends fault `number`. Returns the messages that can be delivered now: sender, receiver, bytes.
    pub fn end(&mut self, number: usize) -> Vec<(HostIndex, HostIndex, Bytes)> {
        self.faults.remove(&number);
        let open: Vec<_> = self.links.keys().copied().filter(|(from, to)| !self.is_cut(*from, *to)).collect();
        let mut late = Vec::new();
        for (from, to) in open {
            let link = self.links.get_mut(&(from, to)).expect("listed above");
            late.extend(link.held.drain(..).map(|message| (from, to, message)));
        }
        late
    }

    /// Whether nothing passes from `from` to `to`.
    pub fn is_cut(&self, from: HostIndex, to: HostIndex) -> bool {
        self.faults.values().any(|fault| match fault {
            NetFault::Groups(groups) => {
                let side = |at| groups.iter().position(|group| group.contains(&at));
                side(from) != side(to)
            }
            NetFault::Cut(cut) => cut.contains(&(from, to)),
            _ => false,
        })
    }

    /// Whether any fault cuts links.
    pub fn has_cut(&self) -> bool {
        self.faults.values().any(|fault| matches!(fault, NetFault::Groups(_) | NetFault::Cut(_)))
    }

    /// Whether a link still carries messages that a fault has delayed.
    pub fn is_congested(&self, now: Nanos) -> bool {
        let (_, latency_max) = self.latency;
        self.links.values().any(|link| link.last_arrival > now + latency_max + MS)
    }

    /// Drops the messages held back on all links of `host`, because its connections broke.
    pub fn forget_held(&mut self, host: HostIndex) {
        for ((from, to), link) in &mut self.links {
            if *from == host || *to == host {
                link.held.clear();
            }
        }
    }

    /// Closes the connection of a process that ended. Returns the time at which the other side notices, which is after
    /// all in-flight messages have arrived; `None` if the link is cut.
    pub fn close(&mut self, now: Nanos, from: HostIndex, to: HostIndex) -> Option<Nanos> {
        if self.is_cut(from, to) {
            return None;
        }
        let link = self.links.entry((from, to)).or_default();
        let arrival = (now + self.latency.0).max(link.last_arrival + US);
        link.last_arrival = arrival;
        Some(arrival)
    }

    /// Sends a message and appends the arrival time of each copy to `out`. A lost message has none.
    pub fn send(
        &mut self,
        now: Nanos,
        from: HostIndex,
        to: HostIndex,
        message: &Bytes,
        out: &mut Vec<Nanos>,
    ) {
        self.sent += 1;
        if self.is_cut(from, to) {
            self.lost += 1;
            let link = self.links.entry((from, to)).or_default();
            if link.held.len() < HELD_MAX && self.random.one_in(8) {
                link.held.push(message.clone());
            }
            return;
        }
        let (low, high) = self.latency;
        let mut latency = self.random.spread(low, high);
        let mut loss = 0.0f64;
        let mut twice = 0.0f64;
        let mut replay = 0;
        let mut reorder = false;
        for fault in self.faults.values() {
            match fault {
                NetFault::Loss(p) => loss = loss.max(*p),
                NetFault::Duplicate(p) => twice = twice.max(*p),
                NetFault::Reorder => reorder = true,
                NetFault::Replay(late) => replay = replay.max(*late),
                NetFault::Delay(more) => latency += self.random.below(*more),
                NetFault::SlowLink(a, b, more) if (*a, *b) == (from, to) => latency += more,
                _ => {}
            }
        }
        // Unlike Raft messages, forwarded commands rely on the transport to deliver them at most once in a term.
        // `World::replay_forwards` tests separately that a replay in a later term is harmless.
        let repeats = !matches!(message.first(), Some(&FORWARD | &MEMBERSHIP));
        if !repeats {
            (twice, replay) = (0.0, 0);
        }
        if self.random.chance(loss) {
            self.lost += 1;
            return;
        }
        if reorder && self.random.one_in(4) {
            latency += self.random.spread(MS, 200 * MS);
        }
        let mut arrival = now + latency;
        if !reorder {
            let link = self.links.entry((from, to)).or_default();
            arrival = arrival.max(link.last_arrival + US);
            link.last_arrival = arrival;
        }
        out.push(arrival);
        if self.random.chance(twice) {
            out.push(arrival + self.random.spread(US, 50 * MS));
        }
        if replay > 0 && self.random.one_in(50) {
            out.push(arrival + self.random.spread(10 * MS, replay));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrivals(network: &mut Network, from: HostIndex, to: HostIndex, count: usize) -> Vec<Nanos> {
        let mut out = Vec::new();
        for at in 0..count as u64 {
            network.send(at * US, from, to, &Bytes::from_static(b"m"), &mut out);
        }
        out
    }

    #[test]
    fn a_link_without_faults_delivers_everything_once_and_in_order() {
        let mut network = Network::new(Random::new(1, "net", 0), (100 * US, 10 * MS));
        let arrivals = arrivals(&mut network, 0, 1, 1000);
        assert_eq!(arrivals.len(), 1000);
        assert!(arrivals.is_sorted());
    }

    #[test]
    fn a_one_way_partition_blocks_one_direction_and_delivers_some_late() {
        let mut network = Network::new(Random::new(1, "net", 0), (100 * US, 10 * MS));
        network.begin(7, NetFault::Cut([(0, 1)].into()));
        assert!(arrivals(&mut network, 0, 1, 100).is_empty());
        assert_eq!(arrivals(&mut network, 1, 0, 100).len(), 100);
        let late = network.end(7);
        assert!(!late.is_empty() && late.iter().all(|(from, to, _)| (*from, *to) == (0, 1)));
        assert_eq!(arrivals(&mut network, 0, 1, 10).len(), 10);
    }
}
