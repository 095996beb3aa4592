//! The periodic corruption check: the leader compares the HashKV of all members, and raises `CORRUPT` if they differ.
//!
//! The core compares hashes of applied entries every second, which misses rows that a member loses afterwards. This
//! check finds those, but reads the whole store, so it runs only with `--corrupt-check-time` or the feature gate
//! `CompactHashCheck`.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};
use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::{Alarm, AlarmKind};
use folkmoot_core::codec;
use folkmoot_core::types::MemberId;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::hash_kv;
use crate::config::Gate;
use crate::node::NodeHandle;

/// First byte of a [`HashMessage`]. The messages of the core begin with lower numbers.
const KIND: u8 = 128;

/// A request for the hash at a revision, or its reply: `128 | revision i64 | [compacted revision i64 | hash u32]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashMessage {
    revision: i64,
    /// Compacted revision and hash; `None` in a request.
    result: Option<(i64, u32)>,
}

impl HashMessage {
    /// Decodes a message from another member; `None` if it is of another kind.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let mut rest = message.strip_prefix(&[KIND])?;
        let revision = rest.try_get_i64_le().ok()?;
        Some(Self { revision, result: rest.try_get_i64_le().ok().zip(rest.try_get_u32_le().ok()) })
    }

    fn encode(self) -> Bytes {
        let mut message = vec![KIND];
        message.put_i64_le(self.revision);
        if let Some((compact_revision, hash)) = self.result {
            message.put_i64_le(compact_revision);
            message.put_u32_le(hash);
        }
        message.into()
    }
}

/// Runs the checks while this member leads, and answers those of other leaders; never returns.
pub async fn check_for_corruption(node: NodeHandle, mut messages: Receiver<(MemberId, HashMessage)>) {
    let config = &node.settings().config;
    let mut periodic = Box::pin(sleep(config.corrupt_check_time));
    let mut after_compaction = Box::pin(sleep(config.compact_hash_check_time));
    let mut compacted = node.reader().compact_revision();
    loop {
        tokio::select! {
            message = messages.recv() => match message {
                Some((from, HashMessage { revision, result: None })) => answer(&node, from, revision).await,
                Some(_late_reply) => {}
                None => return,
            },
            () = &mut periodic, if !config.corrupt_check_time.is_zero() => {
                compare(&node, &mut messages).await;
                periodic.set(sleep(config.corrupt_check_time));
            }
            () = &mut after_compaction, if config.feature_gates.is_on(Gate::CompactHashCheck) => {
                if compacted != node.reader().compact_revision() {
                    compacted = node.reader().compact_revision();
                    compare(&node, &mut messages).await;
                }
                after_compaction.set(sleep(config.compact_hash_check_time));
            }
        }
    }
}

/// Sends this member's hash to the leader. Sends nothing if it lags far behind, or has compacted the revision.
async fn answer(node: &NodeHandle, leader: MemberId, revision: i64) {
    // After this, the member has applied all that the leader had: the revision, and compactions, which add none.
    if node.read_index().await.is_ok()
        && let Ok(own) = hash_kv(node, revision).await
    {
        let reply = HashMessage { revision, result: Some((own.compact_revision, own.hash)) };
        node.shared().peers.send(leader, reply.encode());
    }
}

async fn compare(node: &NodeHandle, messages: &mut Receiver<(MemberId, HashMessage)>) {
    let (me, members) = (node.member_id(), node.status().members());
    let (start, revision, compacted) =
        (Instant::now(), node.reader().revision(), node.reader().compact_revision());
    if node.status().leader() != Some(me) || members.len() < 2 {
        return;
    }
    // Replies to an earlier check may be older than the last compaction.
    while messages.try_recv().is_ok() {}
    for member in members.iter().filter(|member| member.id != me) {
        node.shared().peers.send(member.id, HashMessage { revision, result: None }.encode());
    }
    let Ok(own) = hash_kv(node, revision).await else { return };
    let mut results = BTreeMap::from([(me, (own.compact_revision, own.hash))]);
    // Other members may have slower disks.
    let deadline = Instant::now() + 3 * start.elapsed() + node.settings().request_timeout;
    while results.len() < members.len()
        && let Ok(Some((from, reply))) = timeout_at(deadline, messages.recv()).await
    {
        results.extend(reply.result.filter(|_| reply.revision == revision).map(|result| (from, result)));
    }
    // A compaction at this very revision can change its hash (decision 14), and an alarm stops all writes.
    if node.read_index().await.is_err() || node.reader().compact_revision() != compacted {
        return;
    }
    results.retain(|_, (compact_revision, _)| *compact_revision == own.compact_revision);
    let hashes: Vec<_> = results.into_iter().map(|(member, (_, hash))| (member, hash)).collect();
    for member in corrupt(&hashes, members.len()) {
        tracing::error!(%member, revision, ?hashes, "stored keys differ between members, replace the corrupt member");
        let alarm = Alarm { member, kind: AlarmKind::Corrupt };
        if !node.status().alarms().contains(&alarm) {
            // If this fails, the next check raises the alarm.
            let _ = node.propose(&Caller::Member, codec::cluster::activate(alarm)).await;
        }
    }
    tracing::info!("number-of-peers-checked" = hashes.len() - 1, "finished peer corruption check");
}

/// Returns the members whose hash differs from that of a majority. If hashes differ and none has a majority, returns
/// the member id 0, as etcd does.
fn corrupt(hashes: &[(MemberId, u32)], member_count: usize) -> Vec<MemberId> {
    let differing = |hash: u32| hashes.iter().filter(move |other| other.1 != hash).map(|other| other.0);
    let is_trusted = |hash: &u32| match differing(*hash).count() {
        0 => true,
        count => hashes.len() - count > member_count / 2,
    };
    hashes
        .iter()
        .map(|(_, hash)| *hash)
        .find(is_trusted)
        .map_or(vec![MemberId(0)], |hash| differing(hash).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_named_only_by_a_majority() {
        let of = |hashes: &[u32], count| {
            corrupt(&(1..).map(MemberId).zip(hashes.iter().copied()).collect::<Vec<_>>(), count)
        };
        assert_eq!(of(&[7], 3), []);
        assert_eq!(of(&[7, 7, 7], 3), []);
        assert_eq!(of(&[8, 7, 7], 3), [MemberId(1)]);
        assert_eq!(of(&[8, 7], 3), [MemberId(0)]);
        assert_eq!(of(&[8, 7, 7], 5), [MemberId(0)]);
    }
}
