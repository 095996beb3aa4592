//! Authentication: `auth enable`, `disable` and `status`.

use clap::{Args, Subcommand};
use folkmoot_client::ErrorKind;
use folkmoot_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthEnableResponse, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use crate::context::Context;
use crate::failure::Result;
use crate::output::{fields, json, plain};

/// Name of both the superuser and the superuser role.
const ROOT: &str = "root";
/// The store's error message when the user `root` does not have the role `root`.
const ROOT_ROLE_MISSING: &str = "etcdserver: root user does not have root role";

/// Enable or disable authentication
#[derive(Args)]
pub struct AuthArgs {
    #[command(subcommand)]
    command: AuthCommand,
}

#[derive(Subcommand)]
enum AuthCommand {
    /// Require a user and permissions for all requests
    ///
    /// Needs the user root. Creates the role root and grants it to this user if necessary.
    #[command(after_help = "\
Examples:
  folkmoot user add root                           asks for a password
  folkmoot auth enable
  folkmoot user list --user root                   asks for it again")]
    Enable,
    /// Allow all requests without a user
    #[command(after_help = "\
Examples:
  folkmoot auth disable --user root                keeps users and roles")]
    Disable,
    /// Show whether authentication is enabled; needs no user
    #[command(after_help = "\
Examples:
  folkmoot auth status
  folkmoot auth status -w json | jq '.enabled // false'")]
    Status,
}

impl AuthArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let print =
            |text, header| context.printer.print(|| plain::lines([text]), || json::header_only(header));
        match self.command {
            AuthCommand::Enable => print("Authentication Enabled", enable(context).await?.header),
            AuthCommand::Disable => {
                let store = context.store().await?.messages();
                let response = store.auth_disable(AuthDisableRequest {}).await?;
                print("Authentication Disabled", response.header)
            }
            AuthCommand::Status => status(context).await,
        }
    }
}

/// Enables authentication. If the user `root` lacks the role `root`, creates and grants the role first.
async fn enable(context: &Context) -> Result<AuthEnableResponse> {
    let store = context.store().await?.messages();
    match store.auth_enable(AuthEnableRequest {}).await {
        // Add the role below, and retry.
        Err(error) if error.message() == ROOT_ROLE_MISSING => {}
        response => return Ok(response?),
    }

    if let Err(error) = store.role_add(AuthRoleAddRequest { name: ROOT.into() }).await
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(error.into());
    }
    store.user_grant_role(AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }).await?;
    Ok(store.auth_enable(AuthEnableRequest {}).await?)
}

async fn status(context: &Context) -> Result<()> {
    // Connect lazily: with authentication enabled, an eager connect needs credentials, but this command must work
    // without them.
    let store = match context.connect.credentials {
        Some(_) => context.store().await?.messages(),
        None => context.connect.lazy()?.messages(),
    };
    let response = context.connect.unless_unreachable(store.auth_status(AuthStatusRequest {})).await?;

    let enabled = response.enabled;
    let revision = response.auth_revision;
    context.printer.print_response(
        || plain::lines([format!("Authentication Status: {enabled}"), format!("AuthRevision: {revision}")]),
        || fields::header(response.header).value("Enabled", enabled).value("AuthRevision", revision),
        || json::auth_status(&response),
    )
}
