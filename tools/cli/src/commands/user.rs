//! Users: `user add`, `delete`, `get`, `list`, `passwd`, `grant-role` and `revoke-role`.

use clap::{Args, Subcommand};
use folkmoot_proto::authpb::UserAddOptions;
use folkmoot_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use serde_json::{Map, Value};

use super::remaining::Revocation;
use super::role::{print_change, text as role_text};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::{json, plain};
use crate::password::PasswordArgs;

const USER_MISSING: &str = "etcdserver: user name not found";

/// Manage users and their roles
#[derive(Args)]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

// Positional arguments cannot be named `user`, because that clap id is taken by the global `--user` flag.
#[derive(Subcommand)]
enum UserCommand {
    /// Add a user
    ///
    /// Asks for the password twice if the command line contains none. Other processes on this machine can read
    /// the command line.
    #[command(after_help = "\
Examples:
  folkmoot user add kim                            asks for the password
  folkmoot user add kim --interactive=false < password.txt
  folkmoot user add kim:secret
  folkmoot user add kim --no-password              client certificate only")]
    Add(AddArgs),
    /// Delete a user, and list the access that stays
    #[command(after_help = "\
Examples:
  folkmoot user delete kim")]
    Delete {
        /// Name
        name: String,
    },
    /// Show the roles of a user
    #[command(after_help = "\
Examples:
  folkmoot user get kim
  folkmoot user get kim --detail                   with the permissions")]
    Get {
        /// Name
        name: String,
        /// Show the permissions of the roles, too
        #[arg(long)]
        detail: bool,
    },
    /// List all users with their roles
    #[command(after_help = "\
Examples:
  folkmoot user list
  folkmoot user list -w json | jq -r '.users[]'")]
    List,
    /// Change the password of a user
    #[command(after_help = "\
Examples:
  folkmoot user passwd kim                         asks for the new password
  folkmoot user passwd kim --interactive=false < password.txt")]
    Passwd {
        /// Name
        name: String,
        #[command(flatten)]
        password: PasswordArgs,
    },
    /// Grant a role to a user
    #[command(after_help = "\
Examples:
  folkmoot user grant-role kim deployer
  folkmoot user grant-role kim root                may do everything")]
    GrantRole {
        /// Name of the user
        name: String,
        /// Name of the role
        role: String,
    },
    /// Revoke a role from a user
    #[command(after_help = "\
Examples:
  folkmoot user revoke-role kim deployer")]
    RevokeRole {
        /// Name of the user
        name: String,
        /// Name of the role
        role: String,
    },
}

#[derive(Args)]
struct AddArgs {
    /// Name, which may be followed by the password
    #[arg(value_name = "NAME[:PASSWORD]")]
    name: String,
    /// Password; the name may then contain colons
    #[arg(long, value_name = "PASSWORD")]
    new_user_password: Option<String>,
    /// Add a user that can authenticate only with a client certificate
    #[arg(long, conflicts_with = "new_user_password")]
    no_password: bool,
    #[command(flatten)]
    password: PasswordArgs,
}

impl AddArgs {
    /// Returns the user name and the password, which is `None` with `--no-password`.
    fn credentials(self) -> Result<(String, Option<String>)> {
        if self.no_password {
            return Ok((self.name, None));
        }
        if let Some(password) = self.new_user_password {
            return Ok((self.name, Some(password)));
        }

        match self.name.split_once(':') {
            Some(("", _)) => Err(Failure::usage("empty user name is not allowed")),
            Some((name, password)) => Ok((name.to_owned(), Some(password.to_owned()))),
            None => {
                let password = self.password.read(&self.name)?;
                Ok((self.name, Some(password)))
            }
        }
    }
}

impl UserArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            UserCommand::Add(args) => add(context, args).await,
            UserCommand::Delete { name } => {
                let text = format!("User {name} deleted");
                let store = context.store().await?;
                let request = AuthUserDeleteRequest { name: name.clone() };
                let delete = async {
                    print_change(context, text, store.messages().user_delete(request).await?.header)
                };
                Revocation::User(&name).run(context, &store, delete).await
            }
            UserCommand::Get { name, detail } => get(context, name, detail).await,
            UserCommand::List => list(context).await,
            UserCommand::Passwd { name, password } => {
                let password = not_empty(password.read(&name)?)?;
                let request = AuthUserChangePasswordRequest {
                    name: name.clone(),
                    password,
                    hashed_password: String::new(),
                };
                let store = context.store().await?;
                let change = async {
                    let response = store.messages().user_change_password(request).await?;
                    print_change(context, "Password updated", response.header)
                };
                Revocation::Password(&name).run(context, &store, change).await
            }
            UserCommand::GrantRole { name: user, role } => {
                let text = format!("Role {role} is granted to user {user}");
                let request = AuthUserGrantRoleRequest { user, role };
                let response = context.store().await?.messages().user_grant_role(request).await?;
                print_change(context, text, response.header)
            }
            UserCommand::RevokeRole { name, role } => {
                let text = format!("Role {role} is revoked from user {name}");
                let request = AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
                let store = context.store().await?;
                let revoke = async {
                    print_change(context, text, store.messages().user_revoke_role(request).await?.header)
                };
                Revocation::RoleOfUser { user: &name, role: &role }.run(context, &store, revoke).await
            }
        }
    }
}

/// Refuses an empty password, with which anyone could log in.
fn not_empty(password: String) -> Result<String> {
    if password.is_empty() && conventions().refuses_empty_arguments {
        return Err(Failure::usage(
            "the password is empty: check that its variable is set; a user who logs in only by certificate needs \
             `user add --no-password`",
        ));
    }
    Ok(password)
}

async fn add(context: &Context, args: AddArgs) -> Result<()> {
    let (name, password) = args.credentials()?;
    let password = password.map(not_empty).transpose()?;
    let text = format!("User {name} created");
    let request = AuthUserAddRequest {
        name,
        options: Some(UserAddOptions { no_password: password.is_none() }),
        password: password.unwrap_or_default(),
        hashed_password: String::new(),
    };

    let response = context.store().await?.messages().user_add(request).await?;
    print_change(context, text, response.header)
}

async fn list(context: &Context) -> Result<()> {
    let store = context.store().await?.messages();
    let response = store.user_list(AuthUserListRequest {}).await?;
    if !context.printer.wants_own_table() {
        let document = || json::names(response.header, "users", &response.users);
        return context.printer.print(|| plain::lines(&response.users), document);
    }

    let mut rows = Vec::new();
    for name in response.users {
        let user = match store.user_get(AuthUserGetRequest { name: name.clone() }).await {
            // It was deleted meanwhile.
            Err(error) if error.message().starts_with(USER_MISSING) => continue,
            user => user?,
        };
        rows.push([name, user.roles.join(",")]);
    }
    context.printer.print_table(["USER", "ROLES"], rows, "no user found")
}

/// Prints a user's roles and, if `detail` is set, each role's permissions.
async fn get(context: &Context, name: String, detail: bool) -> Result<()> {
    let store = context.store().await?.messages();
    let response = store.user_get(AuthUserGetRequest { name: name.clone() }).await?;

    let mut text = format!("User: {name}\n").into_bytes();
    let mut document = json::names(response.header, "roles", &response.roles);
    if detail {
        let mut permissions = Map::new();
        for role in &response.roles {
            let role_response = store.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
            text.push(b'\n');
            text.extend(role_text(role, &role_response));
            permissions.insert(role.clone(), role_response.perm.iter().map(json::permission).collect());
        }
        document["permissions"] = Value::Object(permissions);
    } else {
        let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
        text.extend(format!("Roles:{roles}\n").into_bytes());
    }

    context.printer.print(|| text, || document)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(
        name: &str,
        new_user_password: Option<&str>,
        no_password: bool,
    ) -> Option<(String, Option<String>)> {
        let password = PasswordArgs::default();
        let new_user_password = new_user_password.map(str::to_owned);
        AddArgs { name: name.into(), new_user_password, no_password, password }.credentials().ok()
    }

    #[test]
    fn the_password_of_a_new_user_follows_the_first_colon() {
        let some = |name: &str, password: Option<&str>| Some((name.to_owned(), password.map(str::to_owned)));
        assert_eq!(credentials("kim:a:b", None, false), some("kim", Some("a:b")));
        assert_eq!(credentials("kim:", None, false), some("kim", Some("")));
        assert_eq!(credentials("kim:a", Some("b"), false), some("kim:a", Some("b")));
        assert_eq!(credentials("kim:a", None, true), some("kim:a", None));
        assert_eq!(credentials(":a", None, false), None);
    }
}
