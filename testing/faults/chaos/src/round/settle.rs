//! After the faults: quiesces the healed cluster and reads the complete state of every member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_checkers::history as h;
use folkmoot_proto::etcdserverpb as pb;
use pb::lease_client::LeaseClient;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::load::session::Client;
use crate::load::watching::{WatchPlan, read_history};
use crate::load::{KEY_COUNT, key};
use crate::wire;

/// Time within which all members of a healed cluster must have applied the same entries.
pub const AGREE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for revoking all leases, and for reading a member's history.
const REST_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of all members.
#[derive(Debug, Default)]
pub struct ClusterState {
    /// Newest revision.
    pub revision: h::Revision,
    /// Each member's event history since its compacted revision, recorded by a watch.
    pub histories: Vec<h::Watch>,
    /// Hash of each member's history up to the newest revision.
    pub hashes: Vec<(h::MemberId, u64)>,
    /// Newest compacted revision of all members.
    pub compacted: h::Revision,
}

/// Repeats a call that may be refused for a moment while the leader changes.
async fn call_with_retries(session: &mut Client, request: h::Request) -> Result<h::Reply, String> {
    let deadline = Instant::now() + REST_TIMEOUT;
    loop {
        if let Some(reply) = session.call(request.clone()).await {
            return Ok(reply);
        }
        if Instant::now() > deadline {
            let last = session.operations.last();
            return Err(format!("healed cluster does not serve: {last:?}"));
        }
    }
}

/// Returns all leases that any member knows.
pub async fn leases(cluster: &Cluster) -> Result<BTreeSet<h::LeaseId>, String> {
    let mut leases = BTreeSet::new();
    for address in cluster.client_addresses() {
        let mut client = LeaseClient::new(wire::channel(address));
        let list = wire::within(REST_TIMEOUT, client.lease_leases(pb::LeaseLeasesRequest {})).await;
        let list = list.map_err(|status| format!("cannot list leases: {}", status.message()))?;
        leases.extend(list.leases.iter().map(|lease| lease.id));
    }
    Ok(leases)
}

/// Revokes all leases, so that no expiry can change the store later.
pub async fn end_leases(cluster: &Cluster, session: &mut Client) -> Result<(), String> {
    let deadline = Instant::now() + REST_TIMEOUT;
    loop {
        let leases = leases(cluster).await?;
        if leases.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("leases remain after they were revoked: {leases:x?}"));
        }
        for id in leases {
            // This fails if the lease has just expired, which is fine: it is gone either way.
            session.call(h::Request::LeaseRevoke { id }).await;
        }
    }
}

/// Returns the newest revision.
pub async fn revision(session: &mut Client) -> Result<h::Revision, String> {
    let read = h::RangeRequest { count_only: true, ..h::RangeRequest::new(h::KeyRange::all()) };
    Ok(call_with_retries(session, h::Request::Range(read)).await?.revision)
}

/// Puts and deletes every watched key as an end marker. A watch that receives the marker must have received all earlier
/// events.
pub async fn mark(session: &mut Client) -> Result<(), String> {
    for index in 0..KEY_COUNT {
        let value = format!("c{} mark {index}", session.client).into();
        let put = h::PutRequest { key: key(index), value, ..Default::default() };
        call_with_retries(session, h::Request::Put(put)).await?;
        let delete = h::DeleteRequest { range: h::KeyRange::One(key(index)), prev_kv: false };
        call_with_retries(session, h::Request::Delete(delete)).await?;
    }
    // The final state must not be empty.
    let put = h::PutRequest { key: key(0), value: "the end".into(), ..Default::default() };
    call_with_retries(session, h::Request::Put(put)).await.map(|_| ())
}

/// Reads the complete state of every member: all keys, the hash, and the remaining history. The compacted revision
/// itself is included if `from_compacted` is set.
pub async fn read_all(
    cluster: &Arc<Cluster>,
    session: &mut Client,
    from_compacted: bool,
) -> Result<ClusterState, String> {
    let newest = revision(session).await?;
    let mut found = ClusterState { revision: newest, ..ClusterState::default() };
    for node in cluster.nodes() {
        session.switch_to(node);
        let name = cluster.name(node);
        for serializable in [false, true] {
            let read = h::RangeRequest { serializable, ..h::RangeRequest::new(h::KeyRange::all()) };
            if session.call(h::Request::Range(read)).await.is_none() {
                return Err(format!(
                    "healed member does not serve name={name}: {:?}",
                    session.operations.last()
                ));
            }
            session.switch_to(node);
        }
        // Pass 0 to hash at the current revision. With an explicit revision that equals the compacted one, the response
        // would report the previous compaction instead of the latest.
        let hash = wire::hash_kv(cluster.client_address(node), 0).await;
        let hash = hash.map_err(|status| format!("no hash from name={name}: {}", status.message()))?;
        let id = hash.header.map_or(0, |header| header.member_id);
        found.hashes.push((id, hash.hash.into()));
        let compacted = hash.compact_revision.max(0);
        found.compacted = found.compacted.max(compacted);
        let from = compacted + i64::from(!from_compacted);
        let plan = WatchPlan::plain(h::WatchRequest::new(h::KeyRange::all(), from.max(1)));
        let history = read_history(session, &plan, newest, REST_TIMEOUT).await;
        found.histories.push(history);
    }
    if revision(session).await? != newest {
        return Err(format!("cluster changed while at rest revision={newest}"));
    }
    Ok(found)
}
