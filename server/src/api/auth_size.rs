//! Bounds the memory of users, roles and permissions. No closed connection frees it, and each start loads it again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use folkmoot_core::auth::{Auth, Role};
use folkmoot_core::command::{Command, Kind};

use crate::limits::{Limit, exceeded};
use crate::wire::CallError;

/// Estimated memory of a user, a role or a permission, without its names and keys.
const ENTRY_BYTES: usize = 64;
/// The memory limit is divided by this to give the bound.
const MEMORY_DIVISOR: usize = 64;
/// Each distinct set of roles that a user has keeps its own copies of their ranges: for reading and for writing.
const COPIES_PER_ROLE_SET: usize = 2;
/// The bound under a small memory limit. It holds the default numbers of users and roles, with short names.
const BYTES_MIN: usize = 6 << 20;

/// Rejects a change that would let `state` take more than a 64th of `memory_bytes`. Deletions always pass.
pub(super) fn check(state: &Auth, command: &Command, memory_bytes: usize) -> Result<(), CallError> {
    let usual_bytes_max = limit_bytes(memory_bytes);
    let bytes_max = match command.kind {
        Kind::UserAdd | Kind::UserGrantRole | Kind::RoleAdd | Kind::RoleGrantPermission => usual_bytes_max,
        // These can grow the state too, but an operator needs them when it is full.
        Kind::UserRevokeRole | Kind::UserChangePassword => 2 * usual_bytes_max,
        _ => return Ok(()),
    };

    let is_permission = matches!(command.kind, Kind::RoleGrantPermission);
    // A new permission is stored in its role, and at worst copied into every set of roles.
    let copies = if is_permission { 1 + COPIES_PER_ROLE_SET * role_sets(state).len() } else { 1 };
    let added_bytes = copies * (ENTRY_BYTES + command.body.len());

    if size_bytes(state) + added_bytes > bytes_max {
        return Err(exceeded(Limit::Memory, memory_bytes));
    }
    Ok(())
}

/// Returns whether `state` takes more than half of what [`check`] allows.
pub(super) fn is_half_full(state: &Auth, memory_bytes: usize) -> bool {
    size_bytes(state) > limit_bytes(memory_bytes) / 2
}

fn limit_bytes(memory_bytes: usize) -> usize {
    (memory_bytes / MEMORY_DIVISOR).max(BYTES_MIN)
}

fn role_sets(state: &Auth) -> BTreeSet<&Vec<Arc<str>>> {
    state.users().map(|(_, user)| &user.roles).collect()
}

fn size_bytes(state: &Auth) -> usize {
    // The size has three parts: the copies in the sets of roles, the roles themselves, and the users.
    let roles: HashMap<_, _> = state.roles().map(|(name, role)| (name, role_bytes(role))).collect();
    let role_sets_bytes: usize =
        role_sets(state).into_iter().flatten().filter_map(|name| roles.get(name)).sum();
    let mut bytes = COPIES_PER_ROLE_SET * role_sets_bytes;
    bytes += roles.iter().map(|(name, bytes)| ENTRY_BYTES + name.len() + bytes).sum::<usize>();
    for (name, user) in state.users() {
        let role_names_bytes: usize = user.roles.iter().map(|role| ENTRY_BYTES + role.len()).sum();
        bytes += ENTRY_BYTES + name.len() + user.password.0.len() + role_names_bytes;
    }

    bytes
}

/// Returns the estimated memory of a role's permissions.
fn role_bytes(role: &Role) -> usize {
    role.permissions
        .iter()
        .map(|permission| ENTRY_BYTES + permission.key.len() + permission.range_end.len())
        .sum()
}
