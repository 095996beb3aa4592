//! The lease requests that don't go through the log.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use folkmoot_core::limits::RESPONSE_BYTES_MAX;
use folkmoot_core::node::{HeldLease, HolderFilter, Input, Renewal, Reply, Slot};
use folkmoot_core::types::{ClientId, Instant64, LeaseId};
use folkmoot_proto::etcdserverpb::LeaseTimeToLiveResponse;

use super::NodeHandle;
use crate::limits::current_usage;
use crate::member::reply_queue::WaitEnd;
use crate::wire::CallError;

/// Number of keys of a lease above which their list is a large response.
const LIGHT_LEASE_KEYS_MAX: usize = 1000;

/// Renews and inspects leases. Grants and revocations are writes, so they use [`NodeHandle::propose`].
pub struct Leases<'a> {
    pub(super) node: &'a NodeHandle,
}

impl Leases<'_> {
    /// Renews a lease. Returns its granted time to live in seconds and the renewal, or `None` if it does not exist.
    /// With an `owner`, a lease that anyone else granted counts as missing.
    pub async fn renew(
        &self,
        caller: &Caller,
        id: LeaseId,
        owner: Option<ClientId>,
    ) -> Result<Option<(i64, Renewal)>, CallError> {
        let caller = caller.clone();
        match self.submit_to_lessor(|slot| Input::LeaseRenew { slot, id, caller, owner }).await {
            Ok(Reply::LeaseRenewed { ttl, renewal, .. }) => {
                let exists = ttl > 0;
                self.node.metrics.leases_renewed.add(u64::from(exists));
                Ok(exists.then_some((ttl, renewal)))
            }
            Ok(other) => unreachable!("unexpected reply to a lease renewal: {other:?}"),
            Err(CallError::Request(Error::LeaseNotFound)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the remaining and granted time to live of a lease, and its keys if `keys` is set.
    pub async fn time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, CallError> {
        let caller = caller.clone();
        match self.submit_to_lessor(|slot| Input::LeaseTimeToLive { slot, id, keys, caller }).await? {
            Reply::LeaseTimeToLive { ttl, granted_ttl, keys, revision } => {
                if keys.len() > LIGHT_LEASE_KEYS_MAX {
                    // The set is shared with the state only until that changes.
                    let _charge = current_usage().charge(keys.len() * size_of::<Bytes>());
                    self.node.budgets().large_response(RESPONSE_BYTES_MAX).await;
                }

                let keys = keys.iter().cloned().collect();
                Ok(LeaseTimeToLiveResponse {
                    header: self.node.header(revision),
                    id: id.get(),
                    ttl,
                    granted_ttl,
                    keys,
                })
            }
            other => unreachable!("unexpected reply to a lease time-to-live request: {other:?}"),
        }
    }

    /// Returns the leases stored by this member, each with its expiry time, and the revision.
    pub async fn list(&self, caller: &Caller) -> Result<(Arc<Vec<(Instant64, LeaseId)>>, i64), CallError> {
        let caller = caller.clone();
        match self.node.core.submit_with_timeout(|slot| Input::LeaseList { slot, caller }).await? {
            Reply::LeaseList { leases, revision } => Ok((leases, revision)),
            other => unreachable!("unexpected reply to a lease list request: {other:?}"),
        }
    }

    /// Returns a page of the leases that `filter` selects, and the `after` for the next one. Checks no permission.
    pub async fn held(
        &self,
        filter: HolderFilter,
        after: Option<LeaseId>,
    ) -> Result<(Vec<HeldLease>, Option<LeaseId>), CallError> {
        match self.node.core.submit_with_timeout(|slot| Input::HeldLeases { slot, filter, after }).await? {
            Reply::HeldLeases { leases, next } => Ok((leases, next)),
            other => unreachable!("unexpected reply to a request for held leases: {other:?}"),
        }
    }

    /// Sends a request that only the leader can answer. Returns `NoLeader`, as etcd does, if it times
    /// out without a leader.
    async fn submit_to_lessor(&self, input: impl FnOnce(Slot) -> Input) -> Result<Reply, CallError> {
        self.node.core.submit(Instant::now(), input).await.map_err(|end| match end {
            WaitEnd::Failed(error) => CallError::Request(error),
            WaitEnd::Expired if self.node.status().leader().is_none() => CallError::Request(Error::NoLeader),
            WaitEnd::Expired => CallError::Request(Error::Timeout),
        })
    }
}
