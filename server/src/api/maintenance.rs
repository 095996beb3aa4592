//! The `Maintenance` service.

use folkmoot_core::auth::{Auth, Call, Caller};
use folkmoot_core::codec;
use folkmoot_core::error::Error;
use folkmoot_core::node::Reply;
use folkmoot_core::types::MemberId;
use folkmoot_diagnosis::{Check, UNUSABLE_SETTING};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::maintenance_server;
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;
use tonic::{Request, Response, Status};

use super::Answer;
use super::checks::{caller_of, check_cluster_rows};
use super::response_stream::while_permitted;
use super::snapshot;
use crate::config::QUOTA_BYTES_DEFAULT;
use crate::member::NodeHandle;
use crate::upkeep::{defragment, hash_all, hash_kv};
use crate::version::{CLUSTER_VERSION, ETCD_VERSION, major_minor};
use crate::wire::{ResponseStream, status};

/// Metadata that requests Folkmoot's own version, and the diagnostics, in the status.
const REAL_VERSION_HEADER: &str = "folkmoot-real-version";
/// Metadata that selects the format of a snapshot.
const SNAPSHOT_FORMAT_HEADER: &str = "folkmoot-snapshot-format";

/// The `Maintenance` service.
pub struct Maintenance {
    node: NodeHandle,
}

impl Maintenance {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    fn check_root<T>(&self, method: &str, request: &Request<T>) -> Result<(), Status> {
        let result = self.node.authenticator().check(method, &caller_of(request), &Call::Maintain);
        result.map(drop).map_err(status)
    }

    /// Refuses to copy or rewrite a damaged database. The result would pass for an intact one.
    fn check_intact(&self) -> Result<(), Status> {
        if self.node.disk().damage().current().is_some() {
            return Err(Status::data_loss(
                "this member has damaged data: run 'folkmoot inspect' for the next step",
            ));
        }
        Ok(())
    }

    /// Returns the status with Folkmoot's own version and the diagnostics, including those that only root may see.
    pub fn full_status(&self) -> pb::StatusResponse {
        let mut response = self.status_now();
        response.version = env!("CARGO_PKG_VERSION").into();
        response.diagnostics = Some(super::diagnostics(&self.node));

        let unusable = self.node.counters().next_start.unusable();
        response.errors.extend(unusable.iter().map(|name| format!("{UNUSABLE_SETTING}{name}")));
        response
    }

    /// Returns the fields of the status that every client receives.
    fn status_now(&self) -> pb::StatusResponse {
        let published = self.node.status();
        let leader = published.leader();
        let mut errors = Vec::new();
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        for alarm in published.alarms().iter() {
            errors.push(format!("memberID:{} alarm:{} ", alarm.member.0, alarm.kind.name()));
        }

        let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        pb::StatusResponse {
            header: self.node.header_now(),
            version: ETCD_VERSION.into(),
            // Never 0, because clients divide by it.
            db_size: bytes(published.engine_total_bytes()).max(1),
            leader: leader.map_or(0, |leader| leader.0),
            raft_index: published.committed(),
            raft_term: published.term(),
            raft_applied_index: published.applied(),
            errors,
            db_size_in_use: bytes(published.engine_live_bytes()),
            is_learner: published.learner(),
            storage_version: CLUSTER_VERSION.into(),
            db_size_quota: match self.node.settings().config.quota_backend_bytes {
                0 => QUOTA_BYTES_DEFAULT,
                quota => quota,
            },
            downgrade_info: Some(pb::DowngradeInfo::default()),
            backup: crate::backup::status(&self.node),
            diagnostics: None,
        }
    }

    /// Validates a downgrade, which may only target the previous minor version. Enabling one is not supported.
    async fn downgrade(&self, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse, Status> {
        let cluster = self.node.status().cluster_version();
        let (major, minor) = major_minor(&cluster).unwrap_or_default();
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate) => {
                let (target_major, target_minor) = major_minor(&request.version)
                    .ok_or_else(|| status(Error::WrongDowngradeVersionFormat))?;
                self.node.read_index().await.map_err(status)?;
                let is_previous_minor = target_major == major && target_minor.checked_add(1) == Some(minor);
                if !is_previous_minor {
                    return Err(status(Error::InvalidDowngradeTargetVersion));
                }
            }
            Ok(DowngradeAction::Enable) => {
                return Err(Status::unimplemented("folkmoot: downgrading the cluster is not supported yet"));
            }
            // etcd returns success even if no downgrade is in progress.
            Ok(DowngradeAction::Cancel) => {}
            Err(_) => return Err(status(Error::UnknownMethod)),
        }
        Ok(pb::DowngradeResponse { header: self.node.header_now(), version: format!("{major}.{minor}") })
    }
}

#[tonic::async_trait]
impl maintenance_server::Maintenance for Maintenance {
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Answer<pb::AlarmResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        if AlarmAction::try_from(request.action).is_err() {
            // etcd crashes on an unknown action.
            return Err(Status::invalid_argument(format!(
                "etcdserver: unknown alarm action {}",
                request.action
            )));
        }
        if request.action() == AlarmAction::Activate {
            check_cluster_rows("alarms", self.node.status().alarms().len())?;
        }

        match self.node.propose(&caller, codec::cluster::alarm(&request)).await? {
            Reply::Alarm { alarms, revision } => Ok(Response::new(pb::AlarmResponse {
                header: self.node.header(revision),
                alarms: alarms.into_iter().map(codec::cluster::alarm_to_wire).collect(),
            })),
            other => unreachable!("unexpected reply to an alarm request: {other:?}"),
        }
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Answer<pb::StatusResponse> {
        let caller = caller_of(&request);
        let state = self.node.authenticator().check("Status", &caller, &Call::Inspect).map_err(status)?;
        // etcd's clients choose features by the version, so the real one is sent only on request.
        if !request.metadata().contains_key(REAL_VERSION_HEADER) {
            return Ok(Response::new(self.status_now()));
        }

        let mut response = self.full_status();
        let diagnostics = response.diagnostics.get_or_insert_default();
        diagnostics.problems.retain(|problem| problem.open);
        // Only root may list and replace the tokens.
        if state.check(&caller, &Call::Administer).is_err() {
            diagnostics.expiring_tokens.iter_mut().for_each(|token| token.name.clear());
            diagnostics.problems.retain(|problem| Check::of(problem) != Check::TokenExpiry);
        }
        Ok(Response::new(response))
    }

    async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Answer<pb::DefragmentResponse> {
        self.check_root("Defragment", &request)?;
        self.check_intact()?;
        tracing::info!("starting defragment");
        defragment(&self.node).await?;
        tracing::info!("finished defragment");
        Ok(Response::new(pb::DefragmentResponse { header: None }))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Answer<pb::HashResponse> {
        self.check_root("Hash", &request)?;
        let (hash, revision) = hash_all(&self.node).await.map_err(status)?;
        Ok(Response::new(pb::HashResponse { header: self.node.header(revision), hash }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Answer<pb::HashKvResponse> {
        self.check_root("HashKV", &request)?;
        let hash = hash_kv(&self.node, request.into_inner().revision).await.map_err(status)?;
        Ok(Response::new(pb::HashKvResponse {
            header: self.node.header(hash.revision),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }))
    }

    type SnapshotStream = ResponseStream<pb::SnapshotResponse>;

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Answer<Self::SnapshotStream> {
        self.check_root("Snapshot", &request)?;
        self.check_intact()?;
        let format = match request.metadata().get(SNAPSHOT_FORMAT_HEADER) {
            Some(name) if name == "archive" => snapshot::Format::Archive,
            _ => snapshot::Format::Etcd,
        };

        // A member that is cut off would replace a newer backup by old data.
        self.node.read_index().await.map_err(|error| {
            Status::failed_precondition(format!(
                "folkmoot: no snapshot was taken, because this member cannot confirm that its data is current ({}): \
                 use another member; to rescue this one's data, stop it and run `folkmoot snapshot save --data-dir`",
                status(error).message()
            ))
        })?;

        let stream = snapshot::stream(&self.node, format).await?;
        let check = |state: &Auth, caller: &Caller| state.check(caller, &Call::Maintain);
        Ok(Response::new(while_permitted(&self.node, &caller_of(&request), stream, check)))
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Answer<pb::MoveLeaderResponse> {
        self.check_root("MoveLeader", &request)?;
        let target = MemberId(request.into_inner().target_id);
        self.node.core().transfer_leader(target).await.map_err(status)?;
        Ok(Response::new(pb::MoveLeaderResponse { header: None }))
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Answer<pb::DowngradeResponse> {
        self.check_root("Downgrade", &request)?;
        Maintenance::downgrade(self, request.into_inner()).await.map(Response::new)
    }
}
