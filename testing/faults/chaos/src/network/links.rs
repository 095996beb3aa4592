//! The current condition of each link, which is a directed pair of nodes.
//!
//! Each member is a node, and one last node stands for all clients. Link faults, called troubles here, are imposed one
//! by one and may overlap; the condition of a link combines all of them. A trouble ends when its guard is dropped, so
//! none remains by accident. The modules that forward traffic (`switch`, `proxy`) read the conditions but never change
//! them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// Index of a network node: one per member, followed by one that all clients share.
pub type NodeIndex = usize;

/// One fault of a link.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LinkFault {
    /// No data passes.
    Blocked,
    /// Each packet is lost with this probability; the proxy resets connections instead.
    Loss(f64),
    /// Delays all data by `base` plus a random amount of up to `jitter`.
    Delay {
        /// The minimum delay.
        base: Duration,
        /// The maximum random extra delay. It never reorders data.
        jitter: Duration,
    },
    /// Limits the rate to this many bytes a second.
    Rate(u64),
}

/// All troubles of one link, combined.
#[derive(Clone, Copy, Debug, PartialEq, Default)]
pub struct Condition {
    /// Whether no data passes.
    pub blocked: bool,
    /// Probability of loss.
    pub loss: f64,
    /// Minimum delay.
    pub delay: Duration,
    /// Random addition to the delay.
    pub jitter: Duration,
    /// Bytes a second, if limited.
    pub rate: Option<u64>,
}

impl Condition {
    /// Whether this link delays or throttles data.
    pub fn waits(&self) -> bool {
        !self.delay.is_zero() || !self.jitter.is_zero() || self.rate.is_some()
    }

    fn add_fault(&mut self, link_fault: LinkFault) {
        match link_fault {
            LinkFault::Blocked => self.blocked = true,
            LinkFault::Loss(loss) => self.loss = self.loss.max(loss),
            LinkFault::Delay { base, jitter } => {
                self.delay += base;
                self.jitter += jitter;
            }
            LinkFault::Rate(rate) => self.rate = Some(self.rate.map_or(rate, |old| old.min(rate))),
        }
    }
}

struct ActiveFault {
    id: u64,
    pairs: Vec<(NodeIndex, NodeIndex)>,
    link_fault: LinkFault,
}

struct State {
    next_id: u64,
    imposed: Vec<ActiveFault>,
    /// One condition per link, at index `from * node_count + to`.
    conditions: Vec<Condition>,
}

/// The conditions of all links.
pub struct Links {
    node_count: usize,
    state: Mutex<State>,
    /// Counts changes of the conditions, so that tasks can wait for one.
    changes: watch::Sender<u64>,
    /// Numbers of packets (or chunks, with proxies) that were carried and that were dropped.
    carried: AtomicU64,
    dropped: AtomicU64,
}

impl Links {
    /// Creates links without faults between this many nodes.
    pub fn new(node_count: usize) -> Arc<Links> {
        let conditions = vec![Condition::default(); node_count * node_count];
        Arc::new(Links {
            node_count,
            state: Mutex::new(State { next_id: 0, imposed: Vec::new(), conditions }),
            changes: watch::Sender::new(0),
            carried: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the current condition of a link.
    pub fn condition(&self, from: NodeIndex, to: NodeIndex) -> Condition {
        self.state().conditions[from * self.node_count + to]
    }

    /// Imposes a trouble on links until the guard is dropped.
    #[must_use = "the trouble ends when the guard is dropped"]
    pub fn impose(self: &Arc<Self>, pairs: Vec<(NodeIndex, NodeIndex)>, link_fault: LinkFault) -> FaultGuard {
        let mut state = self.state();
        let id = state.next_id;
        state.next_id += 1;
        state.imposed.push(ActiveFault { id, pairs, link_fault });
        self.derive(state);
        FaultGuard { links: self.clone(), id }
    }

    fn derive(&self, mut state: MutexGuard<'_, State>) {
        let mut conditions = vec![Condition::default(); self.node_count * self.node_count];
        for imposed in &state.imposed {
            for (from, to) in &imposed.pairs {
                conditions[from * self.node_count + to].add_fault(imposed.link_fault);
            }
        }
        state.conditions = conditions;
        drop(state);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Waits until the link is not blocked.
    pub async fn unblocked(&self, from: NodeIndex, to: NodeIndex) {
        let mut changes = self.changes.subscribe();
        while self.condition(from, to).blocked {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Counts a packet that was carried.
    pub fn count_carried(&self) {
        self.carried.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a packet that was dropped.
    pub fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the numbers of packets carried and dropped so far.
    pub fn counts(&self) -> (u64, u64) {
        (self.carried.load(Ordering::Relaxed), self.dropped.load(Ordering::Relaxed))
    }
}

/// Guard that keeps a trouble in force.
pub struct FaultGuard {
    links: Arc<Links>,
    id: u64,
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        let mut state = self.links.state();
        state.imposed.retain(|imposed| imposed.id != self.id);
        self.links.derive(state);
    }
}

/// Returns all pairs between two groups, in both directions.
pub fn between(left: &[NodeIndex], right: &[NodeIndex]) -> Vec<(NodeIndex, NodeIndex)> {
    let mut pairs = one_way(left, right);
    pairs.extend(one_way(right, left));
    pairs
}

/// Returns all pairs from one group to another.
pub fn one_way(from: &[NodeIndex], to: &[NodeIndex]) -> Vec<(NodeIndex, NodeIndex)> {
    from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))).filter(|(a, b)| a != b).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_faults_add_up_and_end_independently() {
        let links = Links::new(3);
        let ms = Duration::from_millis;
        let slow = links.impose(one_way(&[0], &[1, 2]), LinkFault::Delay { base: ms(10), jitter: ms(5) });
        let slower = links.impose(between(&[0], &[1]), LinkFault::Delay { base: ms(20), jitter: ms(0) });
        let cut = links.impose(one_way(&[1], &[0]), LinkFault::Blocked);
        assert_eq!(links.condition(0, 1).delay, ms(30));
        assert_eq!(links.condition(0, 1).jitter, ms(5));
        assert!(links.condition(1, 0).blocked && !links.condition(0, 1).blocked);
        drop(slow);
        assert_eq!(links.condition(0, 1).delay, ms(20));
        assert_eq!(links.condition(0, 2), Condition::default());
        drop((slower, cut));
        assert_eq!(links.condition(1, 0), Condition::default());
    }

    #[test]
    fn the_highest_loss_and_the_lowest_rate_apply() {
        let links = Links::new(2);
        let pairs = || one_way(&[0], &[1]);
        let _a = links.impose(pairs(), LinkFault::Loss(0.1));
        let _b = links.impose(pairs(), LinkFault::Loss(0.3));
        let _c = links.impose(pairs(), LinkFault::Rate(2000));
        let _d = links.impose(pairs(), LinkFault::Rate(1000));
        let condition = links.condition(0, 1);
        assert_eq!((condition.loss, condition.rate), (0.3, Some(1000)));
        assert!(condition.waits());
    }

    #[test]
    fn a_node_has_no_link_to_itself() {
        assert_eq!(between(&[0, 1], &[1]), [(0, 1), (1, 0)]);
    }
}
