//! Proposes changes of users and roles, for operators and for managed users.

use folkmoot_core::auth::{Auth, Caller, Change};
use folkmoot_core::codec::auth::{decode_change, encode};
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::node::Reply;
use folkmoot_proto::etcdserverpb as pb;
use tonic::Status;

use super::auth_size;
use crate::auth::UserChangePermit;
use crate::auth::managed::{Origin, is_managed};
use crate::limits::despite_cancellation;
use crate::member::NodeHandle;
use crate::wire::CallError;

/// Proposes one change at a time, so that each is checked against the result of those before it.
pub async fn propose(node: &NodeHandle, caller: &Caller, command: Command) -> Result<Reply, CallError> {
    let node = node.clone();
    let caller = caller.clone();
    // A proposed change is applied even if the call is cancelled, so the lock must be held until then.
    despite_cancellation(async move {
        let lock = node.budgets().auth_change.lock();
        let locked = tokio::time::timeout(node.settings().request_timeout, lock).await;
        let _guard = locked.map_err(|_| Error::TooManyRequests)?;

        let memory_bytes = usize::try_from(node.limits().memory_bytes).unwrap_or(usize::MAX);
        auth_size::check(&node.authenticator().load(), &command, memory_bytes)?;
        node.propose(&caller, command).await
    })
    .await
}

/// Proposes a change for a login or logout. A client can't free its tenant's permit early by cancelling the call.
pub async fn propose_for_tenant(
    node: &NodeHandle,
    permit: &UserChangePermit,
    command: Command,
) -> Result<Reply, CallError> {
    let node = node.clone();
    let permit = permit.clone();
    despite_cancellation(async move {
        let _held = permit;
        propose(&node, &Caller::Member, command).await
    })
    .await
}

/// Refuses to give a managed user a password, or other roles than those of its origin.
pub fn check_unmanaged(state: &Auth, command: &Command) -> Result<(), Status> {
    let user = match decode_change(command.kind, command.body.clone()) {
        Ok(Change::ChangePassword { name, .. }) => name,
        Ok(Change::GrantRole { user, .. } | Change::RevokeRole { user, .. }) => user,
        _ => return Ok(()),
    };
    if is_managed(state, &user) {
        return Err(Status::failed_precondition(format!(
            "folkmoot: this user belongs to an issuer or an API token: change the rules of --issuers-file, or create \
             another token; user={user}"
        )));
    }
    Ok(())
}

pub fn add_managed(name: &str, origin: &Origin) -> Command {
    let hashed_password = origin.to_hashed_password();
    encode(
        Kind::UserAdd,
        &pb::AuthUserAddRequest { name: name.into(), hashed_password, ..Default::default() },
    )
}

/// Returns the change that ends the logins of a managed user. Setting a password does that, even the same one.
pub fn end_logins(name: &str, origin: &Origin) -> Command {
    let hashed_password = origin.to_hashed_password();
    let request =
        pb::AuthUserChangePasswordRequest { name: name.into(), hashed_password, ..Default::default() };
    encode(Kind::UserChangePassword, &request)
}

pub fn delete(name: &str) -> Command {
    encode(Kind::UserDelete, &pb::AuthUserDeleteRequest { name: name.into() })
}

pub fn grant_role(name: &str, role: &str) -> Command {
    encode(Kind::UserGrantRole, &pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() })
}

/// Returns whether a role can be granted. The role `root` needs no `role add`.
pub fn role_exists(state: &Auth, role: &str) -> bool {
    role == folkmoot_core::auth::ROOT || state.roles().any(|(name, _)| **name == *role)
}
