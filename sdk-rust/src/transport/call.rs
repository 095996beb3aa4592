//! Per-call options, and access to response headers.

use std::time::Duration;

use folkmoot_proto::{etcdserverpb as pb, folkmootpb};

use super::revision_tracker::Consistency;

/// Whether a call is safe to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Safety {
    /// The call changes nothing.
    Read,
    /// Applying the call twice is harmless, or the duplicate is detected.
    Idempotent,
    /// The call can be retried only if it definitely was not applied, or under the id of a write.
    Once,
}

/// Options of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    pub safety: Safety,
    pub consistency: Consistency,
    /// Overrides the request timeout of the client.
    pub timeout: Option<Duration>,
    /// If set, the call is sent only to the member with this index.
    pub only: Option<usize>,
    /// Whether a background task may send the call after the client was closed.
    pub outlives_client: bool,
    /// The TTL of the lease that this call grants, which shortens the pauses between attempts.
    pub ttl: Option<Duration>,
}

impl CallOptions {
    pub fn new(safety: Safety, consistency: Consistency) -> Self {
        Self { safety, consistency, timeout: None, only: None, outlives_client: false, ttl: None }
    }

    pub fn read() -> Self {
        Self::new(Safety::Read, Consistency::Unordered)
    }

    pub fn idempotent() -> Self {
        Self::new(Safety::Idempotent, Consistency::Unordered)
    }

    pub fn once() -> Self {
        Self::new(Safety::Once, Consistency::Unordered)
    }

    /// Returns whether a response proves that the store works. A member without a leader still serves other reads.
    pub fn needs_leader(self) -> bool {
        self.safety != Safety::Read || self.consistency == Consistency::Linearizable
    }

    pub fn timeout(mut self, timeout: Option<Duration>) -> Self {
        self.timeout = timeout;
        self
    }
}

/// A response that may have a header.
pub(crate) trait HasHeader {
    fn header(&self) -> Option<&pb::ResponseHeader>;
}

macro_rules! headed {
    ($package:ident: $($message:ident)*) => {
        $(impl HasHeader for $package::$message {
            fn header(&self) -> Option<&pb::ResponseHeader> {
                self.header.as_ref()
            }
        })*
    };
}

headed! {
    folkmootpb:
    VersionsResponse RevisionAtResponse WritersResponse ChangesResponse DeletionsResponse MemberEventsResponse
    TopResponse BackUpResponse FinalizeResponse
}

headed! {
    pb:
    RangeResponse PutResponse DeleteRangeResponse TxnResponse CompactionResponse
    LeaseGrantResponse LeaseRevokeResponse LeaseTimeToLiveResponse LeaseLeasesResponse
    MemberAddResponse MemberRemoveResponse MemberUpdateResponse MemberListResponse MemberPromoteResponse
    AlarmResponse StatusResponse DefragmentResponse HashResponse HashKvResponse MoveLeaderResponse
    DowngradeResponse
    AuthEnableResponse AuthDisableResponse AuthStatusResponse AuthenticateResponse
    AuthUserAddResponse AuthUserGetResponse AuthUserListResponse AuthUserDeleteResponse
    AuthUserChangePasswordResponse AuthUserGrantRoleResponse AuthUserRevokeRoleResponse
    AuthRoleAddResponse AuthRoleGetResponse AuthRoleListResponse AuthRoleDeleteResponse
    AuthRoleGrantPermissionResponse AuthRoleRevokePermissionResponse
}

macro_rules! without_header {
    ($($message:ident)*) => {
        $(impl HasHeader for folkmootpb::$message {
            fn header(&self) -> Option<&pb::ResponseHeader> {
                None
            }
        })*
    };
}

without_header! {
    IssuersResponse WhoAmIResponse LogOutResponse TokenCreateResponse TokenListResponse TokenRevokeResponse
    RemainingAccessResponse
}

/// A stream has no header; its messages have one each.
impl<T> HasHeader for tonic::Streaming<T> {
    fn header(&self) -> Option<&pb::ResponseHeader> {
        None
    }
}
