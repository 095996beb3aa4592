//! Answers of a server: one enum over the generated protobuf responses, errors and watch logs.
//!
//! This module only defines the types; `compare` decides whether two answers are equal.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::mvccpb;
use folkmoot_proto::v3electionpb as election;
use folkmoot_proto::v3lockpb as lock;

use crate::admin::AdminReply;
use crate::request::StreamIndex;
use crate::transport::Failure;

/// One answer of one server.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// Answer of `KV.Range`.
    Range(pb::RangeResponse),
    /// Answer of `KV.Put`.
    Put(pb::PutResponse),
    /// Answer of `KV.DeleteRange`.
    DeleteRange(pb::DeleteRangeResponse),
    /// Answer of `KV.Txn`.
    Txn(pb::TxnResponse),
    /// Answer of `KV.Compact`.
    Compact(pb::CompactionResponse),
    /// Answer of `Maintenance.HashKV`.
    HashKv(pb::HashKvResponse),
    /// Answer of `Lease.LeaseGrant`.
    Grant(pb::LeaseGrantResponse),
    /// Answer of `Lease.LeaseRevoke`.
    Revoke(pb::LeaseRevokeResponse),
    /// First message of a `Lease.LeaseKeepAlive` stream.
    KeepAlive(pb::LeaseKeepAliveResponse),
    /// Answer of `Lease.LeaseTimeToLive`.
    TimeToLive(pb::LeaseTimeToLiveResponse),
    /// Answer of `Lease.LeaseLeases`.
    Leases(pb::LeaseLeasesResponse),
    /// Answer of `Lock.Lock`.
    Lock(lock::LockResponse),
    /// Answer of `Lock.Unlock`.
    Unlock(lock::UnlockResponse),
    /// Answer of `Election.Campaign`.
    Campaign(election::CampaignResponse),
    /// Answer of `Election.Leader`.
    Leader(election::LeaderResponse),
    /// Answer of `Election.Proclaim`.
    Proclaim(election::ProclaimResponse),
    /// Answer of `Election.Resign`.
    Resign(election::ResignResponse),
    /// Response of the Auth, Cluster or Maintenance service.
    Admin(Box<AdminReply>),
    /// First message of `Maintenance.Snapshot`. Its content is not compared.
    Snapshot,
    /// A response that no correct server sends. It makes any comparison fail.
    Malformed(String),
    /// A gRPC status other than OK.
    Error {
        /// The status code.
        code: tonic::Code,
        /// The status message; etcd clients distinguish errors by it.
        message: String,
    },
    /// The server did not answer before the timeout.
    Silence,
    /// The request was not sent, because it is invalid in the current state (possible after a failing test case has
    /// been shrunk).
    Skipped,
    /// The response to one watch control request: the messages for its watcher, or the rejections on its stream.
    Control(Vec<WatchItem>),
    /// Everything that all watchers received since the last comparison.
    Watched(Vec<WatcherLog>),
}

/// Messages that one watcher received, in order.
#[derive(Clone, Debug, PartialEq)]
pub struct WatcherLog {
    /// Number of the watch stream.
    pub stream: StreamIndex,
    /// Id of the watcher; -1 for rejected creations and for progress of the whole stream.
    pub watch_id: i64,
    /// Received items, oldest first. How they were grouped into responses is not recorded.
    pub items: Vec<WatchItem>,
}

/// One item that a watcher received.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchItem {
    /// The watcher was created.
    Created {
        /// Revision in the header.
        revision: i64,
    },
    /// The server rejected the watcher.
    Rejected {
        /// Revision in the header.
        revision: i64,
        /// Reason in the response.
        reason: String,
    },
    /// The watcher was canceled.
    Canceled {
        /// Revision in the header.
        revision: i64,
        /// The compacted revision, if compaction is the cause.
        compact_revision: i64,
        /// Reason in the response.
        reason: String,
    },
    /// A response without events: a progress notification.
    Progress {
        /// Revision in the header.
        revision: i64,
    },
    /// One event.
    Event(mvccpb::Event),
    /// A violation of the watch API's guarantees. It makes any comparison fail, even if both servers show the same
    /// violation.
    Broken(String),
}

impl Reply {
    /// Returns the response header, if the answer has one.
    pub fn header(&self) -> Option<&pb::ResponseHeader> {
        match self {
            Reply::Range(r) => r.header.as_ref(),
            Reply::Put(r) => r.header.as_ref(),
            Reply::DeleteRange(r) => r.header.as_ref(),
            Reply::Txn(r) => r.header.as_ref(),
            Reply::Compact(r) => r.header.as_ref(),
            Reply::HashKv(r) => r.header.as_ref(),
            Reply::Grant(r) => r.header.as_ref(),
            Reply::Revoke(r) => r.header.as_ref(),
            Reply::KeepAlive(r) => r.header.as_ref(),
            Reply::TimeToLive(r) => r.header.as_ref(),
            Reply::Leases(r) => r.header.as_ref(),
            Reply::Lock(r) => r.header.as_ref(),
            Reply::Unlock(r) => r.header.as_ref(),
            Reply::Campaign(r) => r.header.as_ref(),
            Reply::Leader(r) => r.header.as_ref(),
            Reply::Proclaim(r) => r.header.as_ref(),
            Reply::Resign(r) => r.header.as_ref(),
            Reply::Admin(r) => r.header(),
            Reply::Error { .. } | Reply::Malformed(_) | Reply::Silence | Reply::Skipped => None,
            Reply::Snapshot | Reply::Control(_) | Reply::Watched(_) => None,
        }
    }

    /// Returns the response header for modification, if the answer has one.
    pub fn header_mut(&mut self) -> Option<&mut pb::ResponseHeader> {
        match self {
            Reply::Range(r) => r.header.as_mut(),
            Reply::Put(r) => r.header.as_mut(),
            Reply::DeleteRange(r) => r.header.as_mut(),
            Reply::Txn(r) => r.header.as_mut(),
            Reply::Compact(r) => r.header.as_mut(),
            Reply::HashKv(r) => r.header.as_mut(),
            Reply::Grant(r) => r.header.as_mut(),
            Reply::Revoke(r) => r.header.as_mut(),
            Reply::KeepAlive(r) => r.header.as_mut(),
            Reply::TimeToLive(r) => r.header.as_mut(),
            Reply::Leases(r) => r.header.as_mut(),
            Reply::Lock(r) => r.header.as_mut(),
            Reply::Unlock(r) => r.header.as_mut(),
            Reply::Campaign(r) => r.header.as_mut(),
            Reply::Leader(r) => r.header.as_mut(),
            Reply::Proclaim(r) => r.header.as_mut(),
            Reply::Resign(r) => r.header.as_mut(),
            Reply::Admin(r) => r.header_mut(),
            Reply::Error { .. } | Reply::Malformed(_) | Reply::Silence | Reply::Skipped => None,
            Reply::Snapshot | Reply::Control(_) | Reply::Watched(_) => None,
        }
    }

    /// Returns the answer's label in the coverage table: `ok`, or the error message.
    pub fn outcome(&self) -> String {
        match self {
            Reply::Error { code, message } => format!("{code:?}: {message}"),
            Reply::Malformed(_) => "malformed response".into(),
            Reply::Silence => "no response".into(),
            Reply::Skipped => "skipped".into(),
            Reply::Watched(logs) => match logs.first().and_then(|log| log.items.first()) {
                Some(WatchItem::Rejected { reason, .. }) => format!("rejected: {reason}"),
                _ => "ok".into(),
            },
            _ => "ok".into(),
        }
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Reply {
        match failure.code {
            Some(code) => Reply::Error { code, message: failure.message },
            None => Reply::Malformed(failure.message),
        }
    }
}
