//! Results of successful requests.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use crate::cluster::{Alarm, Member};
use crate::error::Error;
use crate::lease::LeaseKeys;
use crate::mvcc::{LazyDeleteRange, LazyTxn, PutResponse};
use crate::types::{Instant64, LeaseId, LogIndex};

/// Result of a successful request.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// Reply to [`crate::command::Kind::Put`].
    Put(PutResponse),
    /// Reply to [`crate::command::Kind::DeleteRange`].
    DeleteRange(LazyDeleteRange),
    /// Reply to [`crate::command::Kind::Txn`].
    Txn(LazyTxn),
    /// The error with which the log has answered a write with an id. Unlike other errors, it holds for all attempts.
    Rejected(Error),
    /// Reply to [`crate::command::Kind::Compact`].
    Compact {
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::command::Kind::LeaseGrant`].
    LeaseGrant {
        /// Id of the new lease.
        id: LeaseId,
        /// Effective time to live in seconds.
        ttl: i64,
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::command::Kind::LeaseRevoke`].
    LeaseRevoke {
        /// Revision after the lease's keys were deleted.
        revision: i64,
    },
    /// Reply to [`crate::command::Kind::Alarm`].
    Alarm {
        /// Alarms that were listed, raised or cleared.
        alarms: Vec<Alarm>,
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::command::Kind::Login`], and to changes of users, roles and permissions.
    Auth {
        /// Current revision of the key store.
        revision: i64,
    },
    /// Reply to commands without a result of their own.
    Done {
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::node::Input::ReadIndex`]: the read may now run on the published state.
    ReadIndex {
        /// This member has applied the log at least up to this index.
        applied: LogIndex,
    },
    /// Reply to [`crate::node::Input::LeaseRenew`].
    LeaseRenewed {
        /// Identifies this keepalive in [`crate::node::Input::ClientDisconnected`].
        renewal: Renewal,
        /// Granted time to live in seconds; 0 if the lease does not exist.
        ttl: i64,
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::node::Input::LeaseTimeToLive`].
    LeaseTimeToLive {
        /// Remaining time in whole seconds; -1 if the lease does not exist.
        ttl: i64,
        /// Granted time to live in seconds; 0 if the lease does not exist.
        granted_ttl: i64,
        /// Keys attached to the lease, if requested.
        keys: LeaseKeys,
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::node::Input::LeaseList`].
    LeaseList {
        /// Expiry time and id of each lease, in order of ids. The time is 0 on a member that does not lead: only the
        /// leader keeps deadlines. Shared by all requests that get the same list.
        leases: Arc<Vec<(Instant64, LeaseId)>>,
        /// Current revision.
        revision: i64,
    },
    /// Reply to [`crate::node::Input::HeldLeases`].
    HeldLeases {
        /// The selected leases of this page, in order of ids. A page may be empty without being the last.
        leases: Vec<HeldLease>,
        /// The id after which the next page begins; `None` on the last page.
        next: Option<LeaseId>,
    },
    /// Reply to [`crate::node::Input::TransferLeader`] and [`crate::node::Input::StepDown`].
    Transferred,
    /// Reply to [`crate::command::Kind::MemberAdd`], `MemberRemove`, `MemberUpdate` and `MemberPromote`: the members
    /// after the change, ordered by id.
    Members(Vec<Member>),
}

impl Reply {
    /// Whether the reply is about members, alarms or leadership, and not about stored keys.
    pub(crate) fn is_about_cluster(&self) -> bool {
        matches!(self, Self::Alarm { .. } | Self::Members(_) | Self::Transferred | Self::Done { .. })
    }
}

/// A lease with keys, and its holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldLease {
    /// Id of the lease.
    pub id: LeaseId,
    /// Granted time to live in seconds.
    pub ttl: i64,
    /// The user that has granted it, or last renewed it at this member; `None` if the member doesn't know.
    pub holder: Option<Arc<str>>,
    /// The smallest attached key.
    pub first_key: Bytes,
    /// Number of attached keys.
    pub key_count: usize,
}

/// Identifies an acknowledged keepalive without clocks, whose comparison would depend on the delays between members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewal {
    /// Hash of the client's member, its generation and its request number. The leader knows these too.
    pub(crate) id: NonZeroU64,
    /// A grant after this index is another lease with the same id.
    pub(crate) applied: LogIndex,
}

impl Renewal {
    /// An id that differs from that of every keepalive, because those are odd.
    pub(crate) const NEVER_NEWEST: NonZeroU64 = NonZeroU64::new(2).expect("is not zero");
}
