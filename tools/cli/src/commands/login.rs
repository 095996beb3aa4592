//! `login`, `logout` and `whoami`.

use std::ffi::OsString;
use std::process::Stdio;

use clap::{Args, ValueEnum};
use folkmoot_client::ErrorKind;
use folkmoot_oidc::{Provider, Tokens};
use folkmoot_proto::folkmootpb::Issuer;
use serde_json::json;

use super::contexts::{check_name, note_overrides};
use crate::client::ConnectOptions;
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::globals::{Globals, Selection, named_context};
use crate::named_contexts::{ContextsFile, IssuerLogin, LoginHandle, NamedContext, NamedContexts};
use crate::output::list::{self, printable};
use crate::output::{note, plain};

/// The port is fixed, because Google and Okta accept only a registered one.
const REDIRECT_PORT_DEFAULT: u16 = 18379;

/// Log in with your company's account, in a browser
///
/// Opens your browser, or the program that BROWSER names. Over SSH or without a desktop, it prints a code that
/// you confirm on another machine. The login is saved in a context, which becomes the current one. A new context
/// is named by --context, or else after its endpoints.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot login --context prod --endpoints https://store.example.com:2379
  folkmoot login                             again, in the current context

docs/guides/single-sign-on.md describes the setup.")]
pub struct LoginArgs {
    /// Issuer to log in at, if the cluster has several [default: that of the last login]
    #[arg(long, value_name = "NAME")]
    issuer: Option<String>,
    /// Log in with this machine's browser, or with a code on any device [default: browser, if there is one]
    #[arg(long, value_enum)]
    flow: Option<Flow>,
    /// In the browser flow, listen on this port of localhost; 0 selects a free one
    #[arg(long, value_name = "PORT", default_value_t = REDIRECT_PORT_DEFAULT)]
    redirect_port: u16,
}

#[derive(Clone, Copy, ValueEnum)]
enum Flow {
    Browser,
    Device,
}

impl LoginArgs {
    pub async fn run(self, globals: &Globals) -> Result<()> {
        let printer = globals.printer()?;
        let file = ContextsFile::locate()?;
        let contexts = file.read()?;
        let selection = match globals.context_name() {
            Some(name) if !contexts.contexts.contains_key(&name) => None,
            _ => globals.selection()?,
        };

        let connect = globals.connect_anonymously(selection.as_ref())?;
        let mut context = named_context(&connect, globals.environment_to_save(selection.as_ref()))?;
        let name = match selection {
            Some(selection) => {
                context.endpoints = selection.context.endpoints;
                selection.name
            }
            None => globals.context_name().unwrap_or_else(|| unused_name(&contexts, &context.endpoints)),
        };
        check_name(&name)?;

        let previous = contexts.contexts.get(&name).and_then(|context| context.login.as_ref());
        let issuer = self.choose(issuers(&connect).await?, previous)?;
        // Only the person may select another issuer. A cluster could otherwise obtain a token for another one's client.
        if let Some(previous) = previous
            && self.issuer.as_ref().is_none_or(|name| *name == previous.issuer)
        {
            previous.check_unchanged(&issuer, &name)?;
        }

        // A file that cannot be written is reported before the person has done any work.
        file.update(|_| Ok(()))?;
        let tokens = match (self.flow, browser()) {
            (Some(Flow::Device), _) | (None, None) => device_flow(&issuer).await?,
            (_, browser) => browser_flow(&issuer, self.redirect_port, browser).await?,
        };

        let credentials = Some((issuer.name.clone(), tokens.id.password.clone()));
        let caller = ConnectOptions { credentials, ..connect }.store().await?.logins().who_am_i().await?;
        if caller.user.is_empty() {
            return Err(Failure::new("the cluster has no logins, because authentication is not enabled"));
        }
        if tokens.refresh.is_none() {
            let lifetime = tokens.id.lifetime;
            note(&format!(
                "The login ends in {lifetime:?}, because the issuer sent no refresh token. See docs/guides/single-sign-on.md."
            ));
        }

        let login = IssuerLogin::new(&issuer, caller.user.clone(), tokens);
        note_overrides(&name, &context);
        save(&file, &name, context, login).await?;
        printer.print(
            || plain::lines([printable(&format!("Logged in as {}; context {name} is current", caller.user))]),
            || json!({ "context": name, "user": caller.user, "roles": caller.roles }),
        )
    }

    fn choose(&self, issuers: Vec<Issuer>, previous: Option<&IssuerLogin>) -> Result<Issuer> {
        let named = |name: &str| issuers.iter().find(|issuer| issuer.name == name);
        let chosen = match (&self.issuer, issuers.as_slice()) {
            (_, []) => {
                return Err(Failure::new(
                    "the cluster has no issuer with a client-id: add one to its --issuers-file, or pass --user to commands",
                ));
            }
            (Some(name), _) => named(name),
            (None, [only]) => Some(only),
            (None, _) => previous.and_then(|login| named(&login.issuer)),
        };
        chosen.cloned().ok_or_else(|| {
            let names = Vec::from_iter(issuers.iter().map(|issuer| printable(&issuer.name)));
            Failure::usage(format!(
                "select one of the cluster's issuers with --issuer; issuers={}",
                names.join(",")
            ))
        })
    }
}

/// Stores a context with its new login, makes it the current one, and revokes the replaced login of another account.
async fn save(file: &ContextsFile, name: &str, mut context: NamedContext, login: IssuerLogin) -> Result<()> {
    context.login = Some(login.clone());
    let replaced = file.update(|contexts| {
        contexts.current = Some(name.into());
        Ok(contexts.contexts.insert(name.into(), context).and_then(|old| old.login))
    })?;

    // Some providers revoke all tokens of an account together, which would end the new login.
    if let Some(old) = replaced.filter(|old| !old.is_same_account(&login))
        && let Err(failure) = revoke(&old).await
    {
        note(&format!("The previous refresh token is not revoked: {}", failure.message()));
    }
    Ok(())
}

/// Returns the name for a context with these endpoints: the first one, unless another cluster has that name.
fn unused_name(contexts: &NamedContexts, endpoints: &[String]) -> String {
    let first = endpoints.first().cloned().unwrap_or_default();
    let is_taken = contexts.contexts.get(&first).is_some_and(|context| context.endpoints != endpoints);
    if is_taken { format!("{first}+{}", contexts.contexts.len()) } else { first }
}

async fn issuers(connect: &ConnectOptions) -> Result<Vec<Issuer>> {
    // An eager connect would need credentials.
    let store = connect.lazy()?;
    let request = async {
        match store.logins().issuers().await {
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => Ok(Vec::new()),
            issuers => issuers,
        }
    };
    connect.unless_unreachable(request).await
}

/// Returns the program that opens a page on the person's screen, if this machine has one.
fn browser() -> Option<OsString> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if let Some(program) = variable("BROWSER") {
        return Some(program);
    }
    if variable("SSH_CONNECTION").is_some() {
        return None;
    }
    if cfg!(target_os = "macos") {
        return Some("open".into());
    }

    let has_desktop = variable("DISPLAY").is_some() || variable("WAYLAND_DISPLAY").is_some();
    has_desktop.then(|| "xdg-open".into())
}

async fn browser_flow(issuer: &Issuer, port: u16, browser: Option<OsString>) -> Result<Tokens> {
    let provider = Provider::new(&issuer.url, &issuer.authorities_pem)?;
    let login = provider.authorize_loopback(issuer, port).await?;
    note(&format!(
        "Log in on this page. If your browser is on another machine, use --flow device instead.\n\n  {}\n",
        login.url
    ));

    if let Some(program) = browser {
        let mut command = tokio::process::Command::new(&program);
        command.arg(&login.url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // In a process group of its own, the browser survives Ctrl-C.
        if let Err(error) = command.process_group(0).spawn() {
            note(&format!("cannot start the browser, open the page yourself: {error}; program={program:?}"));
        }
    }
    Ok(login.wait().await?)
}

async fn device_flow(issuer: &Issuer) -> Result<Tokens> {
    let provider = Provider::new(&issuer.url, &issuer.authorities_pem)?;
    let login = provider.authorize_device(issuer).await.map_err(|error| {
        Failure::new(format!("cannot start the device flow (the alternative is --flow browser): {error}"))
    })?;
    note(&format!(
        "Open this page in a browser, and confirm the code {}\n\n  {}\n",
        login.user_code, login.url
    ));
    Ok(login.wait(|error| note(&format!("retrying: {error}"))).await?)
}

/// End the login of a context
///
/// Deletes its tokens, ends your logins in the cluster, also those of the console, and revokes the refresh
/// token at the issuer. The context keeps its endpoints.
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot logout\n  folkmoot logout --context prod")]
pub struct LogoutArgs {}

impl LogoutArgs {
    pub async fn run(self, globals: &Globals) -> Result<()> {
        let printer = globals.printer()?;
        let Some(selection) = globals.selection()? else {
            return Err(Failure::new("no context applies, name one with --context"));
        };
        let connect = globals.connect_anonymously(Some(&selection))?;
        let Selection { file, name, context } = selection;

        // The cluster accepts a logout only with a valid token. The other steps go on without one.
        if let Some(handle) = LoginHandle::new(&file, &name, &context) {
            let _ = tokio::task::spawn_blocking(move || handle.id_token(None)).await;
        }

        // The tokens are deleted before the requests, so that a running command cannot log in again.
        let login = file.update(|contexts| {
            let context =
                contexts.contexts.get_mut(&name).filter(|context| context.covers(&connect.endpoints));
            Ok(context.and_then(|context| context.login.take()))
        })?;
        let record = || json!({ "context": name, "user": login.as_ref().map(|login| &login.user) });
        let Some(login) = &login else {
            note("A password or a certificate has no logout. To take one back, see docs/guides/revoking.md.");
            return printer.print(|| plain::lines([format!("Context {name} has no login")]), record);
        };

        let mut failures = Vec::new();
        if let Err(failure) = end_in_cluster(connect, login).await {
            failures.push(format!(
                "the cluster has not ended the login, so log in and out again: {}",
                failure.message()
            ));
        }
        if let Err(failure) = revoke(login).await {
            failures.push(format!("the refresh token is not revoked: {}", failure.message()));
        }
        if !failures.is_empty() {
            return Err(Failure::new(format!("the tokens are deleted here, but {}", failures.join("; "))));
        }
        if !login.is_expired() {
            note("A copy of the ID token can log in until it expires, and your session at the issuer stays.");
        }
        printer.print(|| plain::lines([format!("Logged out of context {name}")]), record)
    }
}

async fn end_in_cluster(connect: ConnectOptions, login: &IssuerLogin) -> Result<()> {
    if login.is_expired() {
        note("This login has expired already, so your other logins in the cluster stay.");
        return Ok(());
    }

    let connect =
        ConnectOptions { credentials: Some((login.issuer.clone(), login.id_token.clone())), ..connect };
    Ok(connect.store().await?.logins().log_out().await?)
}

async fn revoke(login: &IssuerLogin) -> Result<()> {
    if let Some(token) = &login.refresh_token
        && !login.provider()?.revoke(&login.client_settings(), token).await?
    {
        note("The issuer offers no revocation, so a copy of the refresh token would stay valid.");
    }
    Ok(())
}

/// Print your user and roles, as the cluster reports them
#[derive(Args)]
#[command(after_help = "Examples:\n  folkmoot whoami\n  folkmoot whoami --context prod -w json")]
pub struct WhoamiArgs {}

impl WhoamiArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        const MS_PER_SECOND: i64 = 1000;
        let store = match context.store().await {
            Err(failure) if failure.message().ends_with("user name is empty") => {
                return Err(Failure::new(format!(
                    "{}; pass --user, or run `folkmoot login`",
                    failure.message()
                )));
            }
            store => store?,
        };
        let caller = match store.logins().who_am_i().await {
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => {
                return Err(Failure::new(
                    "this store does not report its caller, use `folkmoot user get NAME`",
                ));
            }
            caller => caller?,
        };
        let user = Some(&caller.user).filter(|user| !user.is_empty());
        let expires_at = Some(caller.expires_at).filter(|time| *time > 0);
        let endpoints = &context.connect.endpoints;

        let mut lines = match user {
            Some(user) => vec![format!("User: {user}"), format!("Roles: {}", caller.roles.join(" "))],
            None => vec!["No user: authentication is not enabled".to_owned()],
        };
        lines.push(format!("Endpoints: {}", endpoints.join(",")));
        let environment = Some(environment::name()).filter(|name| !name.is_empty());
        lines.extend(environment.map(|name| format!("Environment: {name}")));
        lines.extend(
            expires_at.map(|time| format!("Token ends: {}", list::time(time.checked_mul(MS_PER_SECOND)))),
        );
        context.printer.print(
            || plain::lines(lines.iter().map(|line| printable(line))),
            || {
                json!({
                    "user": user, "roles": caller.roles, "endpoints": endpoints, "environment": environment,
                    "expires_at": expires_at,
                })
            },
        )
    }
}
