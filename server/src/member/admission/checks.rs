//! The hard limits, which refuse a write without a wait.

use folkmoot_core::codec::kv::{decode_put, decode_txn};
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;

use crate::auth::managed::count_without_subjects;
use crate::limits::{Limit, exceeded, limited};
use crate::member::NodeHandle;
use crate::wire::CallError;

/// Rejects a command that is too large, or that puts a key that is too long.
pub(super) fn check_sizes(node: &NodeHandle, command: &Command) -> Result<(), CallError> {
    if command.body.len() > node.settings().config.max_request_bytes {
        limited(Limit::RequestBytes);
        return Err(Error::RequestTooLarge.into());
    }

    let key_bytes_max = node.limits().key_bytes();
    // The first test saves decoding a command that is too short to hold such a key.
    if command.body.len() > key_bytes_max && puts_any(command, &|key| key.len() > key_bytes_max) {
        limited(Limit::KeyBytes);
        return Err(CallError::KeyTooLong(key_bytes_max));
    }
    Ok(())
}

/// Rejects a new user or role if the store has too many. The check cannot run at apply time, because members
/// may have different limits and would diverge. Concurrent requests can therefore all pass the check and together
/// exceed the limit.
pub(super) fn check_count(node: &NodeHandle, kind: Kind) -> Result<(), CallError> {
    let (limit, count, max) = match kind {
        Kind::UserAdd => {
            (Limit::Users, count_without_subjects(&node.authenticator().load()), node.limits().users)
        }
        Kind::RoleAdd => (Limit::Roles, node.authenticator().load().roles().count(), node.limits().roles),
        _ => return Ok(()),
    };

    if count < max { Ok(()) } else { Err(exceeded(limit, max)) }
}

/// Rejects new keys and leases while memory is low.
pub(super) fn check_memory(node: &NodeHandle, command: &Command) -> Result<(), CallError> {
    if !node.status().memory_low() {
        return Ok(());
    }

    let is_new_key = |key: &[u8]| !node.reader().has_key(key);
    if command.kind == Kind::LeaseGrant || puts_any(command, &is_new_key) {
        let memory_bytes = usize::try_from(node.limits().memory_bytes).unwrap_or(usize::MAX);
        return Err(exceeded(Limit::Memory, memory_bytes));
    }
    Ok(())
}

/// Returns whether any branch of a command puts a key that matches.
pub(super) fn puts_any(command: &Command, matches: &impl Fn(&[u8]) -> bool) -> bool {
    match command.kind {
        Kind::Put => decode_put(command.body.clone()).is_ok_and(|put| matches(&put.key)),
        Kind::Txn => decode_txn(command.body.clone()).is_ok_and(|txn| txn.puts_any(matches)),
        _ => false,
    }
}
