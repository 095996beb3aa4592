//! Enforces `--prefix-quotas` and `--service-quotas` on every command that this member proposes. The key store does the
//! counting.

use std::time::Instant;

use folkmoot_core::auth::{Call, Caller};
use folkmoot_core::codec::kv::{decode_put, decode_txn};
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::mvcc::quota::Reservation;
use folkmoot_core::mvcc::{RequestOp, TxnRequest};

use super::latest_start;
use super::service_quotas::limited_roles;
use crate::limits::{Limit, limited};
use crate::member::NodeHandle;
use crate::wire::CallError;

/// Returns whether any quota applies to a caller. If not, [`reserve`] can be skipped.
pub fn has_quotas(node: &NodeHandle, caller: &Caller) -> bool {
    let is_service = || !limited_roles(&node.authenticator().load(), caller).is_empty();
    !node.settings().config.prefix_quotas.is_empty() || (matches!(caller, Caller::User(_)) && is_service())
}

/// Reserves room for the puts of a command, or rejects it. Returns `None` unless it is a put or a transaction.
pub async fn reserve(
    node: &NodeHandle,
    caller: &Caller,
    command: &Command,
    arrived: Instant,
) -> Result<Option<Reservation>, CallError> {
    if let Ok(reservation) = try_reserve(node, caller, command) {
        return Ok(reservation);
    }

    // This member may not have applied a deletion or a permission that another member has acknowledged.
    let latest = latest_start(node, arrived);
    match tokio::time::timeout_at(latest.into(), node.read_index()).await {
        Ok(caught_up) => caught_up?,
        Err(_) => return Err(Error::TooManyRequests.into()),
    }

    let result = try_reserve(node, caller, command);
    if matches!(result, Err(CallError::OverQuota(_))) {
        limited(Limit::PrefixQuota);
    }
    result
}

/// Like [`reserve`], but decides by this member's current state, which may lag.
fn try_reserve(
    node: &NodeHandle,
    caller: &Caller,
    command: &Command,
) -> Result<Option<Reservation>, CallError> {
    let as_txn = |put| TxnRequest { success: vec![RequestOp::Put(put)], ..TxnRequest::default() };
    let request = match command.kind {
        Kind::Put => decode_put(command.body.clone()).map(as_txn),
        Kind::Txn => decode_txn(command.body.clone()),
        _ => return Ok(None),
    };
    let request = request.map_err(|fatal| node.failed(fatal.into()))?;

    // A caller without permission must neither see a quota nor take room in it. Leaving the denial to apply would let
    // the write bypass the quota if the permission arrives first.
    let state = node.authenticator().load();
    state.check_with_leases(caller, &Call::Txn(&request), &|_, _| None)?;

    node.admission().services().follow_roles(node);
    node.reader().reserve(&request, limited_roles(&state, caller)).map(Some).map_err(CallError::OverQuota)
}
