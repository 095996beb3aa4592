//! Repeats the leader's last heartbeats while its core thread is busy.
//!
//! Applying a deletion of very many keys can outlast the election timeout. An election would not help, because the next
//! leader must apply the same entry. Raft tolerates repeated messages, and an old heartbeat confirms no newer read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::node::is_heartbeat;
use folkmoot_core::types::MemberId;
use parking_lot::Mutex;

use super::Peers;
use crate::member::Published;

/// Checks in one election timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;
/// Election timeouts after which the core thread counts as hung, and the followers may replace this leader.
const BUSY_TIMEOUTS_MAX: u32 = 3;

/// The last heartbeat for each member, and the time at which the core sent it.
#[derive(Default)]
pub(super) struct Heartbeats(Mutex<BTreeMap<MemberId, (Instant, Bytes)>>);

impl Heartbeats {
    /// Keeps a message if it is a heartbeat.
    pub fn record(&self, to: MemberId, message: &Bytes) {
        if is_heartbeat(message) {
            self.0.lock().insert(to, (Instant::now(), message.clone()));
        }
    }
}

/// While `member` leads, resends each heartbeat that the core has not renewed for one check interval. Gives a heartbeat
/// up after [`BUSY_TIMEOUTS_MAX`] election timeouts. Runs until the transport stops.
pub(super) async fn repeat(
    peers: Peers,
    member: MemberId,
    published: Arc<Published>,
    election_timeout: Duration,
) {
    let interval = election_timeout / CHECKS_PER_TIMEOUT;
    loop {
        tokio::time::sleep(interval).await;

        let is_leader = published.leader() == Some(member);
        let mut heartbeats = peers.heartbeats.0.lock();
        heartbeats.retain(|_, (sent, _)| is_leader && sent.elapsed() < BUSY_TIMEOUTS_MAX * election_timeout);

        for (to, (sent, message)) in heartbeats.iter() {
            if sent.elapsed() >= interval {
                peers.handle.send(*to, message.clone());
            }
        }
    }
}
