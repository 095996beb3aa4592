//! Requests to a server: one enum over the generated protobuf types.
//!
//! A generated request is *symbolic*: its revisions are relative to the store's state at the time it is sent
//! ("three before the current revision"), so that a script has the same effect on a fresh store and on one that has
//! already run a thousand scripts. [`Request::resolve`] replaces the symbols by numbers just before the request is
//! sent. This module opens no connections.

use std::collections::{HashMap, HashSet};

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::v3electionpb as election;
use folkmoot_proto::v3lockpb as lock;

use crate::admin::AdminRequest;

/// Number of a watch stream within one script. Watcher ids are unique only within a stream.
pub type StreamIndex = u32;

/// Placeholder in a script for the peer URL of the server that receives the request.
pub const OWN_URL: &str = "own";

/// Identity with which a client sends requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// No token.
    Anonymous,
    /// This user's most recent token, or no token if the user has not logged in yet.
    User(&'static str),
    /// A token that no server has issued.
    Forged,
}

/// One request of a script.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// `KV.Range`.
    Range(pb::RangeRequest),
    /// `KV.RangeStream`, with its parts merged into one response. etcd supports it since 3.7.
    RangeStream(pb::RangeRequest),
    /// `KV.Put`.
    Put(pb::PutRequest),
    /// `KV.DeleteRange`.
    DeleteRange(pb::DeleteRangeRequest),
    /// `KV.Txn`.
    Txn(pb::TxnRequest),
    /// `KV.Compact`.
    Compact(pb::CompactionRequest),
    /// `Maintenance.HashKV`.
    HashKv(pb::HashKvRequest),
    /// `Lease.LeaseGrant`. A lease granted with id 0 is revoked at once, because each server picks a different random
    /// id for it.
    Grant(pb::LeaseGrantRequest),
    /// `Lease.LeaseRevoke`.
    Revoke(pb::LeaseRevokeRequest),
    /// One message on a fresh `Lease.LeaseKeepAlive` stream.
    KeepAlive(pb::LeaseKeepAliveRequest),
    /// `Lease.LeaseTimeToLive`.
    TimeToLive(pb::LeaseTimeToLiveRequest),
    /// `Lease.LeaseLeases`.
    Leases,
    /// `Lock.Lock`.
    Lock(lock::LockRequest),
    /// `Lock.Unlock`.
    Unlock(lock::UnlockRequest),
    /// `Election.Campaign`.
    Campaign(election::CampaignRequest),
    /// `Election.Leader`.
    Leader(election::LeaderRequest),
    /// `Election.Proclaim`.
    Proclaim(election::ProclaimRequest),
    /// `Election.Resign`.
    Resign(election::ResignRequest),
    /// Creates a watcher on one of the script's watch streams.
    Watch {
        /// Number of the stream, which is opened on first use.
        stream: StreamIndex,
        /// The create request as sent.
        create: pb::WatchCreateRequest,
    },
    /// Cancels a watcher. The server does not answer if the id is unknown.
    Cancel {
        /// Number of the stream.
        stream: StreamIndex,
        /// The watcher to cancel.
        watch_id: i64,
    },
    /// Requests progress on a stream whose watchers are all synced.
    Progress {
        /// Number of the stream.
        stream: StreamIndex,
    },
    /// A call of the Auth, Cluster or Maintenance service.
    Admin(AdminRequest),
    /// The first message of `Maintenance.Snapshot`.
    Snapshot,
    /// Switches the identity used for subsequent requests.
    CallAs(Caller),
    /// Waits until every live watcher has received all events, then compares everything received since the last
    /// comparison.
    Settle,
}

/// Symbol for the store's current revision; add an offset to it.
pub const CURRENT: i64 = 1 << 56;
/// Symbol for the last compacted revision.
pub const COMPACTED: i64 = 2 << 56;
/// In a compare: symbol for the revision of the last put of the compared key.
pub const WRITTEN: i64 = 3 << 56;
/// In a leader key: symbol for the revision that the last campaign for that key returned.
pub const CAMPAIGNED: i64 = 4 << 56;
/// Largest offset that can be added to or subtracted from a symbol.
const REACH: i64 = 1 << 20;

/// State that [`Request::resolve`] needs to replace symbols by numbers.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Version of the reference server, as major, minor and patch.
    pub reference: [u64; 3],
    /// Revision in the most recent response header.
    pub revision: i64,
    /// Revision of the last successful compaction; 0 before the first.
    pub compacted: i64,
    /// Revision of this script's last put, by key.
    pub written: HashMap<Vec<u8>, i64>,
    /// Revisions of transactions that may have deleted and recreated a key.
    pub recreating: HashSet<i64>,
    /// Revision of the last successful campaign, by election key.
    pub campaigned: HashMap<Vec<u8>, i64>,
}

impl Context {
    fn number(&self, symbol: i64, key: &[u8]) -> i64 {
        let near = |base: i64| {
            let offset = symbol.wrapping_sub(base);
            (-REACH..=REACH).contains(&offset).then_some(offset)
        };
        let known = |map: &HashMap<Vec<u8>, i64>| map.get(key).copied().unwrap_or(0);
        if let Some(offset) = near(CURRENT) {
            self.revision + offset
        } else if let Some(offset) = near(COMPACTED) {
            self.compacted + offset
        } else if let Some(offset) = near(WRITTEN) {
            known(&self.written) + offset
        } else if let Some(offset) = near(CAMPAIGNED) {
            known(&self.campaigned) + offset
        } else {
            symbol
        }
    }

    fn range(&self, range: &mut pb::RangeRequest) {
        for field in [
            &mut range.revision,
            &mut range.min_mod_revision,
            &mut range.max_mod_revision,
            &mut range.min_create_revision,
            &mut range.max_create_revision,
        ] {
            *field = self.number(*field, &[]);
        }
    }

    fn txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            use pb::compare::TargetUnion::{CreateRevision, Lease, ModRevision, Version};
            let key = compare.key.to_vec();
            if let Some(CreateRevision(n) | ModRevision(n) | Version(n) | Lease(n)) =
                &mut compare.target_union
            {
                *n = self.number(*n, &key)
            }
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(pb::request_op::Request::RequestRange(range)) => self.range(range),
                Some(pb::request_op::Request::RequestTxn(inner)) => self.txn(inner),
                _ => {}
            }
        }
    }

    fn leader(&self, leader: &mut Option<election::LeaderKey>) {
        if let Some(leader) = leader {
            leader.rev = self.number(leader.rev, &leader.key);
        }
    }
}

impl Request {
    /// Returns a copy of the request with every symbolic revision replaced by its number.
    pub fn resolve(&self, context: &Context) -> Request {
        let mut request = self.clone();
        match &mut request {
            Request::Range(range) | Request::RangeStream(range) => context.range(range),
            Request::Txn(txn) => context.txn(txn),
            Request::Compact(compact) => compact.revision = context.number(compact.revision, &[]),
            Request::HashKv(hash) => hash.revision = context.number(hash.revision, &[]),
            Request::Watch { create, .. } => {
                let number = context.number(create.start_revision, &[]);
                // On a store with few revisions, the offset could give a negative start revision, which etcd treats
                // differently.
                create.start_revision = if number == create.start_revision { number } else { number.max(1) };
            }
            Request::Proclaim(proclaim) => context.leader(&mut proclaim.leader),
            Request::Resign(resign) => context.leader(&mut resign.leader),
            _ => {}
        }
        request
    }

    /// Returns a short name for the request type, as shown in reports.
    pub fn kind(&self) -> &'static str {
        match self {
            Request::Range(_) => "range",
            Request::RangeStream(_) => "range_stream",
            Request::Put(_) => "put",
            Request::DeleteRange(_) => "delete_range",
            Request::Txn(_) => "txn",
            Request::Compact(_) => "compact",
            Request::HashKv(_) => "hash_kv",
            Request::Grant(_) => "lease_grant",
            Request::Revoke(_) => "lease_revoke",
            Request::KeepAlive(_) => "lease_keep_alive",
            Request::TimeToLive(_) => "lease_time_to_live",
            Request::Leases => "lease_leases",
            Request::Lock(_) => "lock",
            Request::Unlock(_) => "unlock",
            Request::Campaign(_) => "campaign",
            Request::Leader(_) => "leader",
            Request::Proclaim(_) => "proclaim",
            Request::Resign(_) => "resign",
            Request::Watch { .. } => "watch",
            Request::Cancel { .. } => "watch_cancel",
            Request::Progress { .. } => "watch_progress",
            Request::Admin(request) => request.kind(),
            Request::Snapshot => "snapshot",
            Request::CallAs(_) => "call_as",
            Request::Settle => "settle",
        }
    }
}

/// Wraps a request as an operation of a transaction.
pub fn op(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbolic_revisions_are_resolved_and_literal_revisions_are_kept() {
        let mut context = Context { revision: 40, compacted: 12, ..Context::default() };
        context.written.insert(b"a".to_vec(), 33);
        let range = |revision| Request::Range(pb::RangeRequest { revision, ..Default::default() });
        assert_eq!(range(CURRENT - 3).resolve(&context), range(37));
        assert_eq!(range(COMPACTED + 1).resolve(&context), range(13));
        for plain in [0, -1, 7, i64::MIN, i64::MAX] {
            assert_eq!(range(plain).resolve(&context), range(plain));
        }
        let compare = |number| {
            Request::Txn(pb::TxnRequest {
                compare: vec![pb::Compare {
                    key: b"a".to_vec().into(),
                    target_union: Some(pb::compare::TargetUnion::ModRevision(number)),
                    ..Default::default()
                }],
                ..Default::default()
            })
        };
        assert_eq!(compare(WRITTEN).resolve(&context), compare(33));
    }
}
