//! Roles: `role add`, `delete`, `get`, `list`, `permit`, `grant-permission` and `revoke-permission`.

use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use folkmoot_client::{Client, Keys};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::authpb::permission::Type;
use folkmoot_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest, ResponseHeader,
};

use super::kv::{AllKeysArgs, IntervalArgs};
use super::permit::PermitArgs;
use super::remaining::Revocation;
use crate::context::Context;
use crate::conventions::conventions;
use crate::environment;
use crate::failure::Result;
use crate::output::{fields, json, list, plain};

/// The smallest key. As a range end, it means that the range has no upper bound.
const ZERO: &[u8] = b"\0";
const ROLE_MISSING: &str = "etcdserver: role name not found";

/// Manage roles and their permissions
///
/// Roles belong to the cluster. With an environment, the keys that you grant and revoke are those within it.
#[derive(Args)]
pub struct RoleArgs {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Subcommand)]
enum RoleCommand {
    /// Add a role without permissions
    #[command(after_help = "\
Examples:
  folkmoot role add deployer
  folkmoot role grant-permission deployer readwrite jobs/ --prefix
  folkmoot user grant-role kim deployer")]
    Add {
        /// Name
        role: String,
    },
    /// Delete a role, and revoke it from all users
    #[command(after_help = "\
Examples:
  folkmoot role delete deployer")]
    Delete {
        /// Name
        role: String,
    },
    /// Show the keys that a role may read and write
    #[command(after_help = "\
Examples:
  folkmoot role get deployer
  folkmoot role get deployer -w json | jq '.perm // []'")]
    Get {
        /// Name
        role: String,
    },
    /// List all roles with the keys that they may read and write
    ///
    /// A prefix ends with *. Long lists of keys are cut: `role get` shows all.
    #[command(after_help = "\
Examples:
  folkmoot role list
  folkmoot role list -w json | jq -r '.roles[]'")]
    List,
    Permit(Box<PermitArgs>),
    /// Grant a role access to a key or a range of keys
    #[command(after_help = "\
Examples:
  folkmoot role grant-permission deployer read myshop/version
  folkmoot role grant-permission deployer readwrite jobs/ --prefix
  folkmoot role grant-permission auditor read '' --prefix --all-keys")]
    GrantPermission {
        /// Name
        role: String,
        /// Kind of access: read, write or readwrite
        #[arg(ignore_case = true, hide_possible_values = true)]
        permission: Access,
        #[command(flatten)]
        interval: IntervalArgs,
        #[command(flatten)]
        consent: AllKeysArgs,
    },
    /// Revoke the access of a role to a key or a range of keys, exactly as it was granted
    #[command(after_help = "\
Examples:
  folkmoot role revoke-permission deployer myshop/version
  folkmoot role revoke-permission deployer jobs/ --prefix")]
    RevokePermission {
        /// Name
        role: String,
        #[command(flatten)]
        interval: IntervalArgs,
    },
}

#[derive(Clone, Copy, ValueEnum)]
enum Access {
    Read,
    Write,
    Readwrite,
}

impl From<Access> for Type {
    fn from(access: Access) -> Self {
        match access {
            Access::Read => Self::Read,
            Access::Write => Self::Write,
            Access::Readwrite => Self::Readwrite,
        }
    }
}

impl RoleArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = async || context.store().await.map(|store| store.messages());
        match self.command {
            RoleCommand::Add { role: name } => {
                let text = format!("Role {name} created");
                let response = store().await?.role_add(AuthRoleAddRequest { name }).await?;
                print_change(context, text, response.header)
            }
            RoleCommand::Delete { role } => {
                let text = format!("Role {role} deleted");
                let request = AuthRoleDeleteRequest { role: role.clone() };
                let store = context.store().await?;
                let delete = async {
                    print_change(context, text, store.messages().role_delete(request).await?.header)
                };
                Revocation::Role(&role).run(context, &store, delete).await
            }
            RoleCommand::Get { role } => {
                let response = store().await?.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
                context.printer.print_response(
                    || text(&role, &response),
                    || fields::role(&response),
                    || json::role(&response),
                )
            }
            RoleCommand::List => print_roles(context).await,
            RoleCommand::Permit(args) => args.run(context).await,
            RoleCommand::GrantPermission { role: name, permission, interval, consent } => {
                consent.check(&interval)?;
                let text = environment::named_in(&format!("Role {name} updated"));
                let keys = interval.keys()?;
                let store = context.store().await?;
                let (key, range_end) = range(&store, &keys);
                let perm = Some(Permission { perm_type: Type::from(permission).into(), key, range_end });
                let request = AuthRoleGrantPermissionRequest { name, perm };
                grant(context, &store, request, text).await
            }
            RoleCommand::RevokePermission { role, interval } => {
                let keys = interval.keys()?;
                let store = context.store().await?;
                let (key, range_end) = range(&store, &keys);
                let given = if store.environment().is_some() { &key[..] } else { interval.key.as_bytes() };
                let what = if range_end.is_empty() {
                    concat(&[b"key ", given])
                } else {
                    concat(&[b"range ", &range_text(given, &range_end)])
                };
                let text = concat(&[b"Permission of ", &what, b" is revoked from role ", role.as_bytes()]);

                let request = AuthRoleRevokePermissionRequest {
                    role: role.clone(),
                    key: key.clone(),
                    range_end: range_end.clone(),
                };
                let revoke = async {
                    print_change(
                        context,
                        text,
                        store.messages().role_revoke_permission(request).await?.header,
                    )
                };
                Revocation::Permission { role: &role, key: &key, range_end: &range_end }
                    .run(context, &store, revoke)
                    .await
            }
        }
    }
}

/// Grants a permission. It replaces the role's permission for the same keys, and so may take access away.
async fn grant(
    context: &Context,
    store: &Client,
    request: AuthRoleGrantPermissionRequest,
    text: String,
) -> Result<()> {
    let role = request.name.clone();
    let mut is_narrower = false;
    if let Some(new) = request.perm.as_ref().filter(|new| new.perm_type() != Type::Readwrite)
        && conventions().lists_remaining_access
        && let Ok(old) = store.messages().role_get(AuthRoleGetRequest { role: role.clone() }).await
    {
        let is_replaced = |old: &Permission| old.key == new.key && old.range_end == new.range_end;
        is_narrower = old.perm.iter().any(|old| is_replaced(old) && old.perm_type != new.perm_type);
    }

    let change =
        async { print_change(context, text, store.messages().role_grant_permission(request).await?.header) };
    if is_narrower { Revocation::Role(&role).run(context, store, change).await } else { change.await }
}

async fn print_roles(context: &Context) -> Result<()> {
    let store = context.store().await?.messages();
    let response = store.role_list(AuthRoleListRequest {}).await?;
    if !context.printer.wants_own_table() {
        return context.printer.print_response(
            || plain::lines(&response.roles),
            || fields::roles(&response),
            || json::names(response.header, "roles", &response.roles),
        );
    }

    let mut rows = Vec::new();
    for name in response.roles {
        let role = match store.role_get(AuthRoleGetRequest { role: name.clone() }).await {
            // It was deleted meanwhile.
            Err(error) if error.message().starts_with(ROLE_MISSING) => continue,
            role => role?,
        };
        rows.push([name, keys_cell(&role, Type::Read), keys_cell(&role, Type::Write)]);
    }
    context.printer.print_table(["ROLE", "READ", "WRITE"], rows, "no role found")
}

/// Returns the keys to which a role has this access, for a cell of a table.
fn keys_cell(role: &AuthRoleGetResponse, access: Type) -> String {
    let keys = |permission: &Permission| {
        let Permission { key, range_end, .. } = permission;
        let is_everything = matches!(&key[..], b"" | ZERO) && range_end == ZERO;
        if range_end.is_empty() {
            key.to_vec()
        } else if is_everything {
            b"*".to_vec()
        } else if is_prefix(permission) {
            concat(&[key, b"*"])
        } else {
            range_text(key, range_end)
        }
    };
    let all: Vec<_> = permissions(role, access).map(keys).collect();
    list::short(&String::from_utf8_lossy(&all.join(&b' ')))
}

/// Returns the permissions of a role that include this access.
fn permissions(role: &AuthRoleGetResponse, access: Type) -> impl Iterator<Item = &Permission> {
    role.perm.iter().filter(move |permission| [access, Type::Readwrite].contains(&permission.perm_type()))
}

fn is_prefix(Permission { key, range_end, .. }: &Permission) -> bool {
    let (_, prefix_end) = Keys::prefix(key).bounds();
    !key.is_empty() && prefix_end == range_end
}

/// Prints the result of a change: a line of text, or the header of the response.
pub fn print_change(context: &Context, text: impl AsRef<[u8]>, header: Option<ResponseHeader>) -> Result<()> {
    context.printer.print_response(
        || plain::lines([text]),
        || fields::header(header),
        || json::header_only(header),
    )
}

/// Returns the range of a permission, within the environment of `store`.
fn range(store: &Client, keys: &Keys) -> (Bytes, Bytes) {
    let (key, range_end) = store.stored_range(keys);
    // The store rejects an empty key in a permission. Use `\0`, the smallest valid key, instead.
    let key = if key.is_empty() { Bytes::from_static(ZERO) } else { key };
    (key, range_end)
}

/// Concatenates byte strings. Output is built as bytes because keys need not be UTF-8.
fn concat(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

/// Formats a key range as a half-open interval. Not used for single keys.
fn range_text(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    match range_end {
        ZERO => concat(&[b"[", key, b", <open ended>"]),
        end => concat(&[b"[", key, b", ", end, b")"]),
    }
}

/// Formats a role for display: its name, the ranges that it may read, and those that it may write.
pub fn text(role: &str, response: &AuthRoleGetResponse) -> Vec<u8> {
    let mut lines = vec![format!("Role {role}").into_bytes()];
    for (title, access) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        lines.push(title.into());
        lines.extend(permissions(response, access).map(permission_line));
    }
    plain::lines(lines)
}

fn permission_line(permission: &Permission) -> Vec<u8> {
    let Permission { key, range_end, .. } = permission;
    if range_end.is_empty() {
        return concat(&[b"\t", key]);
    }

    let range = range_text(key, range_end);
    if is_prefix(permission) {
        concat(&[b"\t", &range, b" (prefix ", key, b")"])
    } else {
        concat(&[b"\t", &range])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_shows_keys_ranges_and_prefixes() {
        let permission = |kind: Type, key: &'static str, range_end: &'static str| Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: range_end.into(),
        };
        let perm = vec![
            permission(Type::Readwrite, "a/", "a0"),
            permission(Type::Read, "k1", ""),
            permission(Type::Write, "k2", "k9"),
            permission(Type::Read, "k4", "\0"),
        ];
        let wanted = "\
Role r
KV Read:
\t[a/, a0) (prefix a/)
\tk1
\t[k4, <open ended>
KV Write:
\t[a/, a0) (prefix a/)
\t[k2, k9)
";
        let role = AuthRoleGetResponse { header: None, perm };
        assert_eq!(String::from_utf8(text("r", &role)).as_deref(), Ok(wanted));
        assert_eq!(keys_cell(&role, Type::Write), "a/* [k2, k9)");
    }
}
