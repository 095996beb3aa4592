//! Per-peer traffic counters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::types::MemberId;
use parking_lot::{Mutex, RwLock};

use super::instruments::{Counter, Histogram, InProgress};

/// Counters for one peer.
pub struct PeerMetrics {
    /// Bytes of messages sent to it.
    pub sent_bytes: Counter,
    /// Bytes of messages received from it.
    pub received_bytes: Counter,
    /// Number of times that messages to it were dropped or may have been lost.
    pub send_failures: Counter,
    /// Connections to it that were lost.
    pub disconnects: Counter,
    /// Measured round trips.
    pub round_trips: Histogram,
    /// Snapshots that it accepted.
    pub snapshots_sent: Counter,
    /// Snapshot transfers to it that were abandoned.
    pub snapshots_not_sent: Counter,
    /// Snapshots on their way to it.
    pub snapshots_sending: InProgress,
    /// Time taken by each successful snapshot transfer to it.
    pub snapshot_durations: Histogram,
    /// Snapshots received from it.
    pub snapshots_received: Counter,
    /// Snapshots received from it that could not be used.
    pub snapshots_refused: Counter,
    sending_since: Mutex<Option<Instant>>,
}

impl Default for PeerMetrics {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            received_bytes: Counter::default(),
            send_failures: Counter::default(),
            disconnects: Counter::default(),
            round_trips: Histogram::in_seconds(Duration::from_micros(100), 16),
            snapshots_sent: Counter::default(),
            snapshots_not_sent: Counter::default(),
            snapshots_sending: InProgress::default(),
            snapshot_durations: Histogram::in_seconds(Duration::from_millis(100), 10),
            snapshots_received: Counter::default(),
            snapshots_refused: Counter::default(),
            sending_since: Mutex::default(),
        }
    }
}

impl PeerMetrics {
    /// Records the start of a snapshot transfer. Pair every call with [`Self::snapshot_ended`], even if a later
    /// transfer supersedes this one.
    pub fn snapshot_begins(&self) {
        self.snapshots_sending.begin();
        *self.sending_since.lock() = Some(Instant::now());
    }

    /// Records the end of an outgoing snapshot transfer.
    pub fn snapshot_ended(&self, success: bool) {
        self.snapshots_sending.end();
        if !success {
            self.snapshots_not_sent.increment();
            return;
        }

        self.snapshots_sent.increment();
        if let Some(start) = self.sending_since.lock().take() {
            self.snapshot_durations.observe(start.elapsed());
        }
    }
}

/// Counters of all other members that this process has had traffic with.
#[derive(Default)]
pub struct PeerTable {
    peers: RwLock<BTreeMap<MemberId, Arc<PeerMetrics>>>,
}

impl PeerTable {
    /// Returns a peer's counters, creating them on first use. The table stays small, because the transport accepts
    /// messages only from cluster members.
    pub fn of(&self, member: MemberId) -> Arc<PeerMetrics> {
        if let Some(peer) = self.peers.read().get(&member) {
            return Arc::clone(peer);
        }
        Arc::clone(self.peers.write().entry(member).or_default())
    }

    /// Returns the counters of all members, ordered by id.
    pub fn all(&self) -> Vec<(MemberId, Arc<PeerMetrics>)> {
        self.peers.read().iter().map(|(id, peer)| (*id, Arc::clone(peer))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_snapshot_is_counted_once_as_sent_or_failed() {
        let table = PeerTable::default();
        let peer = table.of(MemberId(2));
        peer.snapshot_begins();
        peer.snapshot_begins();
        assert_eq!(peer.snapshots_sending.get(), 2);
        peer.snapshot_ended(false);
        table.of(MemberId(2)).snapshot_ended(true);
        assert_eq!(peer.snapshots_sending.get(), 0);
        assert_eq!((peer.snapshots_sent.get(), peer.snapshots_not_sent.get()), (1, 1));
        assert_eq!(peer.snapshot_durations.count(), 1);
        assert_eq!(table.all().len(), 1);
    }
}
