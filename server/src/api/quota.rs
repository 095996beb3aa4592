//! Quota check for requests, before they enter the log.

use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;

use crate::node::{CallError, NodeHandle};
use crate::upkeep;

/// Bytes charged against the quota for each lease, as in etcd.
pub const LEASE_COST_BYTES: u64 = 64;

/// If the quota or disk is exhausted, rejects a request that needs space and raises the `NOSPACE` alarm.
///
/// # Errors
/// `NoSpace`. As in etcd, this is checked before anything else about the request.
pub async fn check(node: &NodeHandle, caller: &Caller, cost: u64) -> Result<(), CallError> {
    let size = node.status().engine_total_bytes().saturating_add(cost);
    let is_full = node.status().disk_low() || node.settings().quota_bytes.is_some_and(|quota| size >= quota);
    if cost == 0 || !is_full {
        return Ok(());
    }
    // The alarm blocks writes for all clients, so an unauthenticated caller must not be able to raise it.
    if node.authenticator().check_user(caller).is_ok() {
        // The request is rejected either way. If raising the alarm fails, the next request tries again.
        let _ = Box::pin(upkeep::raise_space_alarm(node)).await;
    }
    Err(Error::NoSpace.into())
}
