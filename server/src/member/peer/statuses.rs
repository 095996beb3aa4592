//! The statuses that the members send each other, so that each of them knows the problems of the whole cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::types::MemberId;
use folkmoot_proto::etcdserverpb::{ClusterProblem, StatusResponse};
use parking_lot::Mutex;
use prost::Message as _;

/// First byte of the message, which a `StatusResponse` follows.
const KIND: u8 = 132;
/// A larger status is ignored, so its member counts as silent.
const STATUS_BYTES_MAX: usize = 512 << 10;
/// Age at which a status expires.
const VALID_FOR: Duration = Duration::from_secs(5);

/// The latest status of each member.
#[derive(Default)]
pub struct Statuses {
    own: Mutex<Option<StatusResponse>>,
    others: Mutex<BTreeMap<MemberId, (StatusResponse, Instant)>>,
}

impl Statuses {
    /// Records the status of another member. Returns `false` if the message is of another kind.
    pub(super) fn receive(&self, from: MemberId, message: &[u8]) -> bool {
        let Some(body) = message.strip_prefix(&[KIND]) else { return false };
        if body.len() <= STATUS_BYTES_MAX
            && let Ok(status) = StatusResponse::decode(body)
        {
            self.others.lock().insert(from, (status, Instant::now()));
        }
        true
    }

    /// Returns the status of another member, unless it has expired.
    pub fn of(&self, member: MemberId) -> Option<StatusResponse> {
        let mut others = self.others.lock();
        others.retain(|_, (_, received)| received.elapsed() < VALID_FOR);
        others.get(&member).map(|(status, _)| status.clone())
    }

    /// Returns the status of the Raft leader, if that is another member and has sent one since its election.
    pub fn of_leader(&self, leader: Option<MemberId>) -> Option<StatusResponse> {
        let leader = leader?;
        self.of(leader).filter(|status| status.leader == leader.0)
    }

    /// Returns the Raft leader's list of problems, or else this member's own.
    pub fn problems(&self, leader: Option<MemberId>) -> Vec<ClusterProblem> {
        let status = self.of_leader(leader).or_else(|| self.own.lock().clone());
        status.and_then(|status| status.diagnostics).unwrap_or_default().problems
    }

    /// Replaces this member's status.
    pub fn set_own(&self, status: StatusResponse) {
        *self.own.lock() = Some(status);
    }

    /// Returns the message with this member's status, once it has one.
    pub(super) fn message(&self) -> Option<Bytes> {
        let body = self.own.lock().as_ref()?.encode_to_vec();
        Some([&[KIND][..], &body].concat().into())
    }
}
