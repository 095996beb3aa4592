//! The `History` service: time and author of changes.

use bytes::Bytes;
use folkmoot_core::auth::{Auth, Call, Caller};
use folkmoot_core::error::Failure;
use folkmoot_core::limits::{VERSIONS_BYTES_MAX, VERSIONS_MAX};
use folkmoot_core::mvcc::{KeyVersion, RangeRequest, Reader, RevisionAt, validate};
use folkmoot_core::types::{KeyRange, LeaseId};
use folkmoot_proto::folkmootpb as pb;
use tonic::Status;

use crate::limits::{WorkLength, read_in_background};
use crate::member::NodeHandle;
use crate::wire::status;

/// The `History` service.
pub struct History {
    node: NodeHandle,
}

impl History {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Runs a linearizable read for a caller that may read `key`.
    async fn read<T: Send + 'static>(
        &self,
        method: &str,
        caller: &Caller,
        key: Bytes,
        work: impl FnOnce(&Reader) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Status> {
        let (node, range) = (&self.node, RangeRequest { key, ..RangeRequest::default() });
        validate::check_range(&range).map_err(status)?;
        node.read_index().await.map_err(status)?;
        let read = |_| async {
            read_in_background(WorkLength::Long, node.reader(), work)
                .await
                .map_err(|failure| node.failed(failure))
        };
        node.authenticator()
            .read(method, caller, range, |range| Call::Range(range), read)
            .await
            .map_err(status)
    }

    /// Returns the versions of a key.
    pub async fn versions(
        &self,
        caller: &Caller,
        request: pb::VersionsRequest,
    ) -> Result<pb::VersionsResponse, Status> {
        let pb::VersionsRequest { key, max_revision, limit } = request;
        let newest = if max_revision > 0 { max_revision } else { i64::MAX };
        let count = if limit > 0 { VERSIONS_MAX.min(limit as usize) } else { VERSIONS_MAX };
        let range = KeyRange::One(key.clone());
        let read = self.read("Versions", caller, key.clone(), move |reader| {
            let revision = reader.revision();
            Ok((revision, reader.versions(&key, newest.min(revision), count, VERSIONS_BYTES_MAX)?))
        });
        let (revision, (versions, more)) = read.await?;
        let auth = self.node.authenticator().load();
        let versions = versions.into_iter().map(|version| to_wire(version, &range, &auth)).collect();
        Ok(pb::VersionsResponse { header: self.node.header(revision), versions, more })
    }

    /// Returns the revision at a time.
    pub async fn revision_at(
        &self,
        caller: &Caller,
        request: pb::RevisionAtRequest,
    ) -> Result<pb::RevisionAtResponse, Status> {
        let time_ms = u64::try_from(request.time_ms).unwrap_or(0);
        match self.read("RevisionAt", caller, request.key, move |reader| reader.revision_at(time_ms)).await? {
            RevisionAt::Found { revision, clock_step } => Ok(pb::RevisionAtResponse {
                header: self.node.header_now(),
                revision,
                clock_step_revision: clock_step.unwrap_or(0),
            }),
            RevisionAt::TooEarly { oldest_ms } => {
                let oldest =
                    oldest_ms.and_then(|time| jiff::Timestamp::from_millisecond(time.cast_signed()).ok());
                Err(Status::failed_precondition(format!(
                    "history at this time is compacted or has no times, choose a later time oldest={}",
                    oldest.map_or_else(|| "none".to_owned(), |time| time.to_string())
                )))
            }
        }
    }
}

fn to_wire(version: KeyVersion, key: &KeyRange, auth: &Auth) -> pb::Version {
    let KeyVersion { revision, value, lease, stamp } = version;
    let stamp = stamp.as_ref();
    let user = stamp.and_then(|stamp| stamp.user.as_deref());
    pb::Version {
        revision,
        deleted: value.is_none(),
        value: value.unwrap_or_default(),
        lease: LeaseId::to_wire(lease),
        time_ms: stamp.map_or(0, |stamp| stamp.time_ms.cast_signed()),
        user: user.unwrap_or_default().to_owned(),
        user_is_revoked: auth.is_enabled() && user.is_some_and(|user| !auth.may_write(user, key)),
        address: stamp.and_then(|stamp| stamp.address).map(|address| address.to_string()).unwrap_or_default(),
    }
}
