//! The caller's login, and users and roles.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_admin::permissions::{self, RecipePermission};
use folkmoot_client::unstable::environments::{self, prefix_of};
use folkmoot_client::{Access, Client, ErrorKind, Get, Keys, Permission};
use folkmoot_proto::etcdserverpb::{AuthRoleRevokePermissionRequest, AuthenticateRequest};
use folkmoot_proto::folkmootpb::WhoAmIResponse;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Nothing;
use crate::caller::{Caller, Login};
use crate::error::{Error, Result};
use crate::key::{Key, Range};
use crate::scan::Readable;

const ROOT: &str = "root";
const CONCURRENT_READS: usize = 16;

#[derive(Deserialize)]
pub struct Credentials {
    pub user: String,
    pub password: String,
}

/// Exchanges a name and a password for a login; `None` if authentication is disabled.
pub async fn log_in(caller: &Caller, Credentials { user, password }: Credentials) -> Result<Option<Login>> {
    let request = AuthenticateRequest { name: user.clone(), password };
    let store = caller.cluster()?;
    let token = match store.messages().authenticate(request).await {
        Ok(response) => response.token,
        Err(error) if error.message().ends_with("authentication is not enabled") => return Ok(None),
        Err(error) => return Err(Error { maybe_applied: false, ..error.into() }),
    };

    // With an ID token or an API token as the password, the store chooses the name. etcd lacks this call.
    store.messages().set_token(&token)?;
    let account = match store.logins().who_am_i().await {
        Err(error) if error.kind() == ErrorKind::FailedPrecondition => {
            WhoAmIResponse { user, ..Default::default() }
        }
        response => response?,
    };
    Ok(Some(Login { user: account.user, token, logins_since: account.logins_since }))
}

/// Fails with `AuthFailed` unless the store accepts the caller's login, or needs none. Works without a quorum.
pub async fn check_login(caller: &Caller) -> Result<()> {
    let store = caller.cluster()?;
    let response = match caller.identity.login {
        // This needs no permission, so it adds no denial to the audit log.
        Some(_) => store.txn().commit().await.map(drop),
        None => store.get(Get::new("\0").count_only().serializable()).await.map(drop),
    };
    Ok(response?)
}

/// Returns the permissions of each role of a user.
async fn permissions(
    store: &Client,
    user: &str,
) -> folkmoot_client::Result<BTreeMap<String, Vec<Permission>>> {
    let reads = stream::iter(store.auth().user_roles(user).await?).map(|role| of_role(store, role));
    reads.buffered(CONCURRENT_READS).try_collect().await
}

/// Returns a role with its permissions.
async fn of_role(store: &Client, role: String) -> folkmoot_client::Result<(String, Vec<Permission>)> {
    // The role `root` has all permissions, and need not exist.
    if role == ROOT {
        let (key, range_end) = Keys::all().bounds();
        return Ok((role, vec![Permission { access: Access::ReadWrite, key, range_end }]));
    }

    let permissions = store.auth().role_permissions(&role).await?;
    Ok((role, permissions))
}

/// Returns the caller and its permissions, so that the pages offer only actions that can succeed. `readable` and
/// `writable` are keys of the page's environment, and `readable_environments` are keys of the cluster.
pub async fn session(caller: &Caller, _: Nothing) -> Result<Value> {
    let prefix = prefix_of(&caller.identity.environment)?;

    // The permissions start as those of `root`, and are narrowed once the roles are known.
    let is_read_only = caller.shared.config.is_read_only;
    let mut session = json!({
        "user": null, "is_root": true, "is_read_only": is_read_only, "readable": null, "writable": null,
        "readable_environments": null,
    });

    let refusal = match check_login(&caller.anonymous()).await {
        // The store needs no login.
        Ok(()) => return Ok(session),
        Err(error) if error.is(ErrorKind::AuthFailed) => error,
        Err(error) => return Err(error),
    };

    let Some(Login { user, .. }) = &caller.identity.login else { return Err(refusal) };
    session["user"] = json!(user);

    let roles = match permissions(&caller.cluster()?, user).await {
        Ok(roles) if roles.contains_key(ROOT) => return Ok(session),
        Ok(roles) => roles,
        Err(error) if error.kind() == ErrorKind::AuthFailed => return Err(error.into()),
        // Without a quorum the roles are unknown, and the overview is needed most.
        Err(_) => {
            session["is_root"] = json!(null);
            session["writable"] = json!([]);
            return Ok(session);
        }
    };

    session["is_root"] = json!(false);
    let readable = Readable(Some(granted_ranges(&roles, Access::Read)));
    session["readable"] = json!(readable.below(&prefix));
    session["writable"] = json!(Readable(Some(granted_ranges(&roles, Access::Write))).below(&prefix));
    session["readable_environments"] = json!(readable.within(environments::PREFIX.as_bytes()));
    Ok(session)
}

/// Returns the ranges in which one of the roles grants this access.
fn granted_ranges(roles: &BTreeMap<String, Vec<Permission>>, access: Access) -> Vec<Range> {
    let grants =
        |permission: &&Permission| permission.access == access || permission.access == Access::ReadWrite;
    Range::union(roles.values().flatten().filter(grants).map(Range::of_permission).collect())
}

/// Returns a permission as JSON, with the kind of its range.
fn describe(permission: &Permission) -> Value {
    let Permission { access, key, range_end } = permission;
    // In etcd's ranges, an empty end selects one key, and the end `\0` means that there is no upper bound.
    let kind = match (&key[..], &range_end[..]) {
        (b"" | b"\0", b"\0") => "all",
        (_, b"") => "key",
        (_, end) if Keys::prefix(key).bounds().1 == end => "prefix",
        (_, b"\0") => "from",
        _ => "range",
    };
    let access = format!("{access:?}").to_lowercase();
    json!({ "access": access, "kind": kind, "key": Key::of(key), "end": Key::of(range_end) })
}

#[derive(Deserialize)]
pub struct List {
    /// Lists only this user and its roles, which needs no role `root`.
    only: Option<String>,
}

/// Returns the users with their roles, the roles with their permissions, and the API tokens.
pub async fn list(caller: &Caller, List { only }: List) -> Result<Value> {
    let store = &caller.cluster()?;
    let tokens = if only.is_none() { api_tokens(store).await? } else { Vec::new() };
    let (roles, users) = match only {
        Some(user) => (store.auth().user_roles(&user).await?, vec![user]),
        None => (store.auth().roles().await?, store.auth().users().await?),
    };

    let users = stream::iter(users).map(|name| async move {
        let roles = store.auth().user_roles(&name).await;
        roles.map(|roles| json!({ "name": name, "roles": roles }))
    });
    let users: Vec<_> = users.buffered(CONCURRENT_READS).try_collect().await?;

    let roles = stream::iter(roles).map(|role| of_role(store, role)).buffered(CONCURRENT_READS);
    let roles = roles.map_ok(|(name, permissions)| {
        let permissions = Value::from_iter(permissions.iter().map(describe));
        json!({ "name": name, "permissions": permissions })
    });
    let roles: Vec<_> = roles.try_collect().await?;

    Ok(json!({ "users": users, "roles": roles, "tokens": tokens }))
}

async fn api_tokens(store: &Client) -> Result<Vec<Value>> {
    let tokens = match store.logins().tokens().await {
        // etcd lacks this call.
        Err(error) if error.kind() == ErrorKind::FailedPrecondition => Vec::new(),
        tokens => tokens?,
    };

    let milliseconds = |seconds: i64| seconds.saturating_mul(1000);
    let documents = tokens.iter().map(|token| {
        json!({
            "name": token.name,
            "created_by": token.created_by,
            "warns_ms": milliseconds(token.warns_at),
            "expires_ms": milliseconds(token.expires_at),
            "last_used_ms": milliseconds(token.last_used_at),
        })
    });
    Ok(documents.collect())
}

#[derive(Deserialize)]
pub struct Explain {
    user: String,
    key: Key,
}

/// Returns the permissions of a user that cover a key.
pub async fn explain(caller: &Caller, Explain { user, key }: Explain) -> Result<Vec<Value>> {
    let mut reasons = Vec::new();
    for (role, granted) in permissions(&caller.cluster()?, &user).await? {
        for permission in &granted {
            if Range::of_permission(permission).contains(&key) {
                reasons.push(json!({ "role": role, "permission": describe(permission) }));
            }
        }
    }
    Ok(reasons)
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum Change {
    AddUser { user: String, password: String },
    SetPassword { user: String, password: String },
    DeleteUser { user: String },
    GrantRole { user: String, role: String },
    RevokeRole { user: String, role: String },
    AddRole { role: String },
    DeleteRole { role: String },
    Grant { role: String, access: String, key: Key, is_prefix: bool },
    Permit { role: String, right: RecipePermission, name: String, key_prefix: String },
    Revoke { role: String, key: Key, end: Key },
    RevokeToken { name: String },
}

#[derive(Deserialize)]
pub struct NewToken {
    name: String,
    role: String,
    days: u32,
}

/// Creates an API token, and returns its secret.
pub async fn create_token(caller: &Caller, NewToken { name, role, days }: NewToken) -> Result<String> {
    let ttl = Duration::from_secs(24 * 60 * 60) * days;
    Ok(caller.cluster()?.logins().create_token(&name, vec![role], ttl).await?.secret)
}

/// Changes a user or a role. A recipe is permitted in the page's environment, and keys are those of the cluster.
pub async fn change(caller: &Caller, change: Change) -> Result<()> {
    let store = caller.cluster()?;
    let auth = store.auth();

    let result = match change {
        Change::AddUser { user, password } => auth.user_add(&user, Some(&password)).await,
        Change::SetPassword { user, password } => auth.user_change_password(&user, &password).await,
        Change::DeleteUser { user } => auth.user_delete(&user).await,
        Change::GrantRole { user, role } => auth.user_grant_role(&user, &role).await,
        Change::RevokeRole { user, role } => auth.user_revoke_role(&user, &role).await,
        Change::AddRole { role } => auth.role_add(&role).await,
        Change::DeleteRole { role } => auth.role_delete(&role).await,
        Change::Grant { key, is_prefix: false, .. } if key.0.is_empty() => {
            return Err(Error::invalid("key must not be empty"));
        }
        Change::Grant { role, access, key, is_prefix } => {
            let access = parse_access(&access)?;
            let keys = if is_prefix { Keys::prefix(key.0) } else { Keys::one(key.0) };
            auth.role_grant(&role, keys, access).await
        }
        Change::Permit { role, right, name, key_prefix } => {
            let key_prefix = prefix_of(&caller.identity.environment)? + &key_prefix;
            permissions::permit(&store, &role, &[(right, name)], &key_prefix).await.map(drop)
        }
        Change::RevokeToken { name } => store.logins().revoke_token(&name).await,
        Change::Revoke { role, key, end } => {
            let request =
                AuthRoleRevokePermissionRequest { role, key: key.0.into(), range_end: end.0.into() };
            store.messages().role_revoke_permission(request).await.map(drop)
        }
    };
    Ok(result?)
}

fn parse_access(text: &str) -> Result<Access> {
    match text {
        "read" => Ok(Access::Read),
        "write" => Ok(Access::Write),
        "readwrite" => Ok(Access::ReadWrite),
        _ => Err(Error::invalid("access must be read, write or readwrite")),
    }
}
