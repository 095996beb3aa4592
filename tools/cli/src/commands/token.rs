//! API tokens: `token create`, `list` and `revoke`.

use std::time::Duration;

use clap::{Args, Subcommand};
use folkmoot_proto::folkmootpb::ApiToken;
use serde_json::{Value, json};

use super::remaining::{Revocation, TOKEN_USER_PREFIX};
use crate::context::Context;
use crate::failure::Result;
use crate::output::{list, note, plain};
use crate::values;

/// Create, list and revoke API tokens
///
/// An API token is a credential for one application, with its own roles and an expiry. The application logs in as the
/// user `token`, with the secret as its password. These commands need the role root.
#[derive(Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Subcommand)]
enum TokenCommand {
    /// Create a token, and print its secret once
    #[command(after_help = "\
Examples:
  folkmoot token create pipeline --role publisher
  folkmoot token create audit --role shop --role billing --expires-in 12h")]
    Create {
        /// Name of the token: letters, digits, `-` and `.`
        name: String,
        /// Role of the token; repeat it for several
        #[arg(long = "role", value_name = "ROLE", required = true)]
        roles: Vec<String>,
        /// Time until the token expires, such as 12h or 365d
        #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = values::duration)]
        expires_in: Duration,
    },
    /// List the tokens with their roles, expiry, last use and creator
    #[command(after_help = "\
Examples:
  folkmoot token list
  folkmoot token list -w json")]
    List,
    /// Revoke a token, and end its logins, watches and leases
    ///
    /// Its leases end within 15 seconds, with their keys and locks. A client that logs in with another token keeps them.
    #[command(after_help = "\
Examples:
  folkmoot token revoke pipeline")]
    Revoke {
        /// Name of the token
        name: String,
    },
}

impl TokenArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        match self.command {
            TokenCommand::Create { name, roles, expires_in } => {
                let created = store.logins().create_token(&name, roles, expires_in).await?;
                let token = created.token.unwrap_or_default();
                let mut document = document(&token);
                document["secret"] = json!(created.secret);
                context.printer.print(|| plain::lines([&created.secret]), || document)?;

                let end = list::time(milliseconds(token.expires_at));
                note(&format!(
                    "This secret is not shown again. It is the password of the user token until {end}."
                ));
                Ok(())
            }
            TokenCommand::List => {
                let tokens = store.logins().tokens().await?;
                if tokens.is_empty() && !context.printer.is_json() {
                    note("No API tokens. Create one with: folkmoot token create NAME --role ROLE");
                }
                let titles = ["NAME", "STATE", "ROLES", "EXPIRES", "LAST USED", "CREATED BY"];
                let documents = || json!({ "tokens": Vec::from_iter(tokens.iter().map(document)) });
                context.printer.print_list(titles, tokens.iter().map(row), documents)
            }
            TokenCommand::Revoke { name } => {
                let revoke = async {
                    store.logins().revoke_token(&name).await?;
                    let text = || plain::lines([format!("Token {name} revoked")]);
                    context.printer.print(text, || json!({ "revoked": name }))
                };
                Revocation::User(&format!("{TOKEN_USER_PREFIX}{name}")).run(context, &store, revoke).await
            }
        }
    }
}

/// Converts a time of the protocol, in which 0 means none.
fn milliseconds(seconds: i64) -> Option<i64> {
    (seconds != 0).then(|| seconds.saturating_mul(1000))
}

fn state(token: &ApiToken) -> &'static str {
    match jiff::Timestamp::now().as_second() {
        now if now >= token.expires_at => "expired",
        now if now >= token.warns_at => "expiring",
        _ => "valid",
    }
}

fn row(token: &ApiToken) -> [String; 6] {
    let last_use = match milliseconds(token.last_used_at) {
        None => "never".into(),
        time => list::time(time),
    };
    let end = list::time(milliseconds(token.expires_at));
    [token.name.clone(), state(token).into(), token.roles.join(","), end, last_use, token.created_by.clone()]
}

fn document(token: &ApiToken) -> Value {
    json!({
        "name": token.name,
        "state": state(token),
        "roles": token.roles,
        "created_ms": milliseconds(token.created_at),
        "created_by": token.created_by,
        "expires_ms": milliseconds(token.expires_at),
        "last_used_ms": milliseconds(token.last_used_at),
    })
}
