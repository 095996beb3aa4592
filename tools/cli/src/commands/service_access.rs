//! `service add`: the role and the token of one service.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use folkmoot_admin::service_access::{Credentials, Existing, Purpose, ServiceAccess};
use folkmoot_text::shell_word;
use serde_json::json;

use super::prometheus_files::{self, PrometheusFiles};
use crate::client::{ConnectOptions, TlsOptions};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{list, note, plain};
use crate::{environment, values};

const DEFAULT_NAMESPACE: &str = "default";
const DEFAULT_LIFETIME: &str = "90d";
/// A larger bundle, such as that of a whole system, is passed on by its path.
const INLINE_CA_BYTES_MAX: usize = 16 << 10;

/// Create a service's role and token, and print the variables to start it with
///
/// The service can then register, discover others in its environment, read and report its configuration, and use
/// jobs, elections, locks, queues and keys below apps/SERVICE/. It can change nothing of another service.
///
/// Its keys have a quota, which `serve --service-quotas` changes.
///
/// Needs the role root. etcd has no tokens, so there the service gets a user with a random password.
#[derive(Args)]
#[command(after_help = "\
Examples:
  (umask 077; folkmoot service add shop --environment prod > shop.env)
  folkmoot service add shop --new-token            before the token expires
  folkmoot service add agent --agent               for /etc/default
  folkmoot service add monitor --prometheus monitoring")]
pub struct AddArgs {
    /// Service
    service: String,
    /// Instead, let it register and discover all services and nodes of the namespace, as an agent does
    #[arg(long)]
    agent: bool,
    /// Instead, let it see names in the metrics, and write a complete configuration of Prometheus to this folder
    #[arg(long, value_name = "DIR", conflicts_with = "agent")]
    prometheus: Option<PathBuf>,
    /// Create a token even if the service has a valid one; on etcd, replace its password
    #[arg(long)]
    new_token: bool,
    /// Time until the token expires, such as 12h or 365d
    #[arg(long, value_name = "DURATION", default_value = DEFAULT_LIFETIME, value_parser = lifetime)]
    expires_in: Lifetime,
}

/// A token's lifetime, with the text for the command that renews it.
#[derive(Clone)]
struct Lifetime {
    duration: Duration,
    text: String,
}

fn lifetime(text: &str) -> std::result::Result<Lifetime, String> {
    Ok(Lifetime { duration: values::duration(text)?, text: text.to_owned() })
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
        let authorities =
            context.connect.tls.as_ref().map(TlsOptions::read_authorities).transpose()?.flatten();
        let mut variables = connection_variables(&context.connect, authorities.as_deref())?;
        let files = match &self.prometheus {
            Some(_) if matches!(existing, Existing::User(_)) => {
                return Err(Failure::new(
                    "--prometheus needs an API token, which etcd doesn't have: omit the flag",
                ));
            }
            Some(folder) => Some(PrometheusFiles::write(folder, &store, authorities.as_deref()).await?),
            None => None,
        };
        access.permit(self.purpose(), namespace).await?;
        let Credentials { user, password, token } = access.issue(&existing, self.expires_in.duration).await?;

        let role = access.role();
        let token_name = token.as_ref().map(|token| &token.name);
        let expires_ms = token.as_ref().map(|token| token.expires_at.saturating_mul(1000));
        let mut document = json!({ "role": role, "token": token_name, "expires_ms": expires_ms });
        let lines = if let Some((files, folder)) = files.zip(self.prometheus.as_ref()) {
            files.set_token(&password)?;
            let config = folder.join(prometheus_files::CONFIG);
            document["config"] = json!(config);
            vec![format!("Start Prometheus with --config.file={}", shell_word(&config.to_string_lossy()))]
        } else {
            variables.extend([("FOLKMOOT_USER", user), ("FOLKMOOT_PASSWORD", password)]);
            document["variables"] = variables.iter().map(|(name, value)| (*name, value.as_str())).collect();
            variables.iter().map(|(name, value)| assignment(name, value)).collect()
        };
        if let Err(failure) = context.printer.print(|| plain::lines(lines), || document) {
            // Nobody has the secret, and the token would keep the command from being repeated.
            if let Some(name) = token_name {
                store.logins().revoke_token(name).await?;
            }
            return Err(failure);
        }

        let credentials = match &token {
            Some(token) => {
                format!("the token {}, which expires at {}", token.name, list::time(expires_ms))
            }
            None => "a user of the same name".to_owned(),
        };
        note(&format!("The service has the role {role} and {credentials}. The secret isn't shown again."));
        if let Existing::Tokens { .. } = existing {
            note(&format!("To renew it before then, run: {}", self.renewal(namespace)));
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

    fn purpose(&self) -> Purpose {
        match (self.agent, &self.prometheus) {
            (true, _) => Purpose::Agent,
            (false, Some(_)) => Purpose::Scraper,
            (false, None) => Purpose::Application,
        }
    }

    /// Returns this command with `--new-token`.
    fn renewal(&self, namespace: &str) -> String {
        let mut command = format!("folkmoot service add {}{}", self.service, environment::flag());
        if namespace != DEFAULT_NAMESPACE {
            command += &format!(" --namespace {}", shell_word(namespace));
        }
        if self.agent {
            command += " --agent";
        }
        if let Some(folder) = &self.prometheus {
            command += &format!(" --prometheus {}", shell_word(&folder.to_string_lossy()));
        }
        if self.expires_in.text != DEFAULT_LIFETIME {
            command += &format!(" --expires-in {}", shell_word(&self.expires_in.text));
        }
        command + " --new-token"
    }
}

/// Returns a line that a shell, systemd and Docker's `--env-file` read alike. Docker would keep any quotes.
fn assignment(name: &str, value: &str) -> String {
    let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+,-./:=@_".contains(&byte));
    format!("{name}={}", if is_plain { value.to_owned() } else { shell_word(value) })
}

/// Returns the variables that lead to this cluster and environment. They never include the caller's credentials.
fn connection_variables(
    connect: &ConnectOptions,
    authorities: Option<&[u8]>,
) -> Result<Vec<(&'static str, String)>> {
    let mut variables = vec![("FOLKMOOT_ENDPOINTS", connect.endpoints.join(","))];
    match connect.tls.as_ref().map(|tls| &tls.authorities) {
        Some(Some(file)) => {
            let inline = authorities.map(folkmoot_tls::inline_authorities);
            let value = match inline.filter(|inline| inline.len() <= INLINE_CA_BYTES_MAX) {
                Some(inline) => inline,
                None => std::path::absolute(file)?.display().to_string(),
            };
            variables.push(("FOLKMOOT_CACERT", value));
        }
        Some(None) => variables.push(("FOLKMOOT_INSECURE_TRANSPORT", "false".into())),
        None => {}
    }
    if !environment::name().is_empty() {
        variables.push((environment::VARIABLE, environment::name().into()));
    }
    Ok(variables)
}
