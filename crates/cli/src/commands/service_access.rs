//! `service add` and `service delete`: the role and the token of one service.

use std::time::Duration;

use clap::Args;
use folkmoot_client::service_access::{Credentials, Existing, ServiceAccess};
use folkmoot_text::shell_word;
use serde_json::{Map, Value, json};

use super::remaining::{Revocation, TOKEN_USER_PREFIX};
use crate::client::ConnectOptions;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{list, note, plain};
use crate::{environment, values};

/// Create a service's role and token, and print the variables to start it with
///
/// The service can then register, discover others in its environment, read and report its configuration, and use
/// jobs, elections, locks, queues and keys below apps/SERVICE/. It can change nothing of another service.
///
/// Needs the role root. etcd has no tokens, so there the service gets a user with a random password.
#[derive(Args)]
#[command(after_help = "\
Examples:
  (umask 077; folkmoot service add shop --environment prod > shop.env)
  folkmoot service add shop --new-token            before the token expires")]
pub struct AddArgs {
    /// Service
    service: String,
    /// Create a token even if the service has a valid one; on etcd, replace its password
    #[arg(long)]
    new_token: bool,
    /// Time until the token expires, such as 12h or 365d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = values::duration)]
    expires_in: Duration,
}

/// Delete the role and revoke the tokens that `service add` has created
///
/// The service's instances lose their access at once, and their leases within 15 s. Its configuration and its other
/// keys stay.
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot service delete shop --environment prod")]
pub struct DeleteArgs {
    /// Service
    service: String,
}

impl AddArgs {
    pub(super) async fn run(self, context: &Context, namespace: &str) -> Result<()> {
        let store = context.store().await?;
        let access = ServiceAccess::new(&store, &self.service)?;
        let existing = access.existing().await?;
        let earlier = existing.valid();
        // Otherwise a script would leave another valid token behind at each run, and two teams could share one name.
        if !earlier.is_empty() && !self.new_token {
            return Err(Failure::new(format!(
                "the service has already been added, and its secret isn't stored: add --new-token to get a new one; \
                 service={:?} credentials={}",
                self.service,
                earlier.join(",")
            )));
        }

        // The secret comes last, so that no failure can keep it from being printed.
        let is_enforced = store.auth().is_enabled().await?;
        let mut variables = connection_variables(&context.connect)?;
        access.permit(namespace).await?;
        let Credentials { user, password, token } = access.issue(&existing, self.expires_in).await?;
        variables.extend([("FOLKMOOT_USER", user), ("FOLKMOOT_PASSWORD", password)]);

        let role = access.role();
        let lines =
            || plain::lines(variables.iter().map(|(name, value)| format!("{name}={}", shell_word(value))));
        let document = || {
            let variables =
                variables.iter().map(|(name, value)| ((*name).to_owned(), Value::from(value.as_str())));
            let token = token.as_ref().map(|token| &token.name);
            json!({ "role": role, "token": token, "variables": Map::from_iter(variables) })
        };
        context.printer.print(lines, document)?;

        let credentials = match &token {
            Some(token) => {
                let expiry = list::time(Some(token.expires_at.saturating_mul(1000)));
                format!("the token {}, which expires at {expiry}", token.name)
            }
            None => "a user of the same name".to_owned(),
        };
        note(&format!("The service has the role {role} and {credentials}. The secret isn't shown again."));
        if let Existing::Tokens { .. } = existing {
            for name in earlier {
                note(&format!("Once no instance uses the earlier token, run: folkmoot token revoke {name}"));
            }
        }
        if context.connect.tls.as_ref().is_some_and(|tls| tls.identity.is_some()) {
            note("If the members require a client certificate, also set FOLKMOOT_CERT and FOLKMOOT_KEY.");
        }
        if !is_enforced {
            note(
                "Authentication is disabled, so every client can still do everything: see docs/guides/security.md.",
            );
        }
        Ok(())
    }
}

/// Returns the variables that lead to this cluster and environment. They never include the caller's credentials.
fn connection_variables(connect: &ConnectOptions) -> Result<Vec<(&'static str, String)>> {
    let mut variables = vec![("FOLKMOOT_ENDPOINTS", connect.endpoints.join(","))];
    match connect.tls.as_ref().map(|tls| &tls.authorities) {
        Some(Some(file)) => {
            variables.push(("FOLKMOOT_CACERT", std::path::absolute(file)?.display().to_string()))
        }
        Some(None) => variables.push(("FOLKMOOT_INSECURE_TRANSPORT", "false".into())),
        None => {}
    }
    if !environment::name().is_empty() {
        variables.push((environment::VARIABLE, environment::name().into()));
    }
    Ok(variables)
}

impl DeleteArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        let access = ServiceAccess::new(&store, &self.service)?;
        let role = access.role();

        let delete = async {
            if !access.delete().await? {
                return Err(Failure::new(format!(
                    "`service add` has created no such service; to remove an instance, stop its process or run \
                     `folkmoot registry drain{} SERVICE ID`; role={role:?}",
                    environment::flag()
                )));
            }
            let text = format!("Role {role} and its credentials deleted");
            context.printer.print(|| plain::lines([text]), || json!({ "deleted": role }))
        };
        let delete = Revocation::Role(&role).run(context, &store, delete);
        match access.existing().await? {
            Existing::Tokens { own, .. } if !own.is_empty() => {
                let users =
                    Vec::from_iter(own.iter().map(|token| format!("{TOKEN_USER_PREFIX}{}", token.name)));
                Revocation::TokensOfService(&users).run(context, &store, delete).await
            }
            _ => delete.await,
        }
    }
}
