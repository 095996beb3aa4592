//! Selects the named context of a command, and combines it with the flags and the variables.

use std::path::{Path, PathBuf};

use super::Globals;
use crate::client::{ConnectOptions, PasswordOrigin, split_endpoints};
use crate::conventions::conventions;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::named_contexts::{ContextsFile, LoginHandle, NAME_VARIABLE, NamedContext};
use crate::output::note;
use crate::variables::{VARIABLE_PREFIXES, from_environment};

/// The variables that still apply with `--context`. The others describe a cluster, which may be a different one.
const NEUTRAL_VARIABLES: [&str; 2] = ["COMMAND_TIMEOUT", "DIAL_TIMEOUT"];
const CREDENTIAL_VARIABLES: [&str; 5] =
    ["USER", "PASSWORD", "PASSWORD_FILE", "PASSWORD_COMMAND", "AUTH_JWT_TOKEN"];
const ORIGIN_VARIABLES: [&str; 2] = ["PASSWORD_FILE", "PASSWORD_COMMAND"];
const CONNECTION_VARIABLES: [&str; 9] = [
    "ENDPOINTS",
    "DISCOVERY_SRV",
    "DISCOVERY_SRV_NAME",
    "INSECURE_DISCOVERY",
    "CACERT",
    "CERT",
    "KEY",
    "INSECURE_TRANSPORT",
    "INSECURE_SKIP_TLS_VERIFY",
];

/// The context that applies to a command.
pub struct Selection {
    pub file: ContextsFile,
    pub name: String,
    pub context: NamedContext,
}

impl Globals {
    /// Returns the name in `--context` or in its variable.
    pub fn context_name(&self) -> Option<String> {
        self.context.clone().or_else(context_variable)
    }

    /// Returns the full names of the variables that `--context` overrides.
    pub fn overridden_variables(&self) -> Vec<String> {
        if self.context.is_none() {
            return Vec::new();
        }
        let names = CREDENTIAL_VARIABLES.into_iter().chain(CONNECTION_VARIABLES);
        names.flat_map(|name| VARIABLE_PREFIXES.map(|prefix| format!("{prefix}{name}"))).collect()
    }

    /// Returns the named context, or else the current one. A context never applies to endpoints that it lacks.
    pub fn selection(&self) -> Result<Option<Selection>> {
        let requested = self.context_name();
        let file = match ContextsFile::locate() {
            Err(_) if requested.is_none() => return Ok(None),
            file => file?,
        };
        let contexts = file.read()?;
        let Some(name) = requested.as_ref().or(contexts.current.as_ref()) else { return Ok(None) };
        let context = contexts.get(name)?;

        let variable = |name: &str| self.variable_beside_context(name);
        let given = split_endpoints(&self.given_endpoints(variable).unwrap_or_default());
        if context.covers(&given) && self.more.discovery(variable)?.is_none() {
            return Ok(Some(Selection { file, name: name.clone(), context: context.clone() }));
        }
        if requested.is_none() {
            return Ok(None);
        }
        Err(Failure::usage(format!(
            "the context has other endpoints, omit them or change it with `folkmoot context set`; \
             context={name:?} endpoints={}",
            context.endpoints.join(",")
        )))
    }

    /// Returns the first environment that is set: by the flag, by the context in `--context`, by the variable, or by
    /// any other context.
    pub fn environment(&self, selection: Option<&Selection>) -> Result<Option<String>> {
        if !conventions().has_environments {
            let refusal = Failure::usage("etcd's tools have no environments, run this command as folkmoot");
            return if self.environment.is_some() { Err(refusal) } else { Ok(None) };
        }

        let saved = self.environment_to_save(selection);
        if self.environment.is_none() && (saved.is_none() || self.context.is_none()) {
            return Ok(environment::from_variable().map_err(Failure::usage)?.or(saved));
        }
        Ok(self.environment.clone().or(saved))
    }

    /// Returns the environment that a context gets: that of the flag, or else the one that it has.
    pub fn environment_to_save(&self, selection: Option<&Selection>) -> Option<String> {
        let name = self.environment.clone().or_else(|| selection?.context.environment.clone());
        name.filter(|name| !name.is_empty())
    }

    /// Like [`Globals::selection`], but ignores a file that is damaged and not needed.
    pub fn usable_selection(&self) -> Result<Option<Selection>> {
        self.selection().or_else(|failure| if self.can_ignore(&failure) { Ok(None) } else { Err(failure) })
    }

    fn can_ignore(&self, failure_of_selection: &Failure) -> bool {
        !failure_of_selection.is_usage() && self.is_explicit()
    }

    /// Like [`Globals::selection`], but warns of a file that is unsafe, or that is damaged and not needed.
    pub(super) fn selection_with_warnings(&self) -> Result<Option<Selection>> {
        let selection = match self.selection() {
            Err(failure) if self.can_ignore(&failure) => {
                note(&format!("continuing without a context: {}", failure.message()));
                None
            }
            selection => selection?,
        };
        if let Some(warning) = selection.as_ref().and_then(|selection| selection.file.mode_warning()) {
            note(&warning);
        }
        Ok(selection)
    }

    /// Returns whether the command itself names its endpoints and their use of TLS. A bare `HOST:PORT` may rely on a
    /// context for TLS, and must not receive a password in the clear.
    fn is_explicit(&self) -> bool {
        let given = split_endpoints(&self.given_endpoints(from_environment).unwrap_or_default());
        let has_scheme = |endpoint: &String| {
            ["http:", "https:", "unix:", "unixs:"].iter().any(|scheme| endpoint.starts_with(scheme))
        };
        let has_authority = self.cacert.is_some() || from_environment("CACERT").is_some();
        let decides_tls = has_authority || given.iter().all(has_scheme);
        self.context_name().is_none() && !given.is_empty() && decides_tls
    }

    /// Returns the connection options. The context supplies those that no flag and no variable sets.
    pub fn connect_in(
        &self,
        selection: Option<&Selection>,
        prompt_for: impl FnOnce(&str) -> Result<String>,
    ) -> Result<ConnectOptions> {
        let Some(Selection { file, name, context }) = selection else {
            return self.connect(from_environment, prompt_for);
        };

        // Credentials are replaced as a whole, so that one user never gets the password of another.
        let has_own_user = self.has_user_flag()
            || ["USER", "AUTH_JWT_TOKEN"].iter().any(|name| self.variable_beside_context(name).is_some());
        let has_own_origin = ORIGIN_VARIABLES.iter().any(|name| self.variable_beside_context(name).is_some());
        let variable = |name: &str| match self.variable_beside_context(name) {
            None if has_own_user && CREDENTIAL_VARIABLES.contains(&name) => None,
            None if has_own_origin && ORIGIN_VARIABLES.contains(&name) => None,
            given => given.or_else(|| option_of(context, name)),
        };

        let mut connect = self.connect(variable, prompt_for)?;
        if !has_own_user && let Some(login) = &context.login {
            connect.credentials = Some((login.issuer.clone(), login.id_token.clone()));
            connect.login = LoginHandle::new(file, name, context);
        }
        Ok(connect)
    }

    /// Like [`Globals::connect_in`], but without a user.
    pub fn connect_anonymously(&self, selection: Option<&Selection>) -> Result<ConnectOptions> {
        if self.has_user_flag() {
            return Err(Failure::usage(
                "this command is for logins at an issuer; `folkmoot context set NAME --user USER` saves another user",
            ));
        }
        let connect = self.connect_in(selection, |_| Ok(String::new()))?;
        Ok(ConnectOptions { credentials: None, password_origin: None, token: None, login: None, ..connect })
    }

    /// Returns the context that the flags alone describe.
    pub fn context_of_flags(&self) -> Result<NamedContext> {
        if self.endpoints.is_empty() && self.more.discovery(|_| None)?.is_none() {
            return Err(Failure::usage("a context needs --endpoints"));
        }
        if self.password_file.is_some() && self.user.is_none() {
            return Err(Failure::usage("--password-file requires --user"));
        }
        named_context(&self.connect(|_| None, |_| Ok(String::new()))?, self.environment_to_save(None))
    }

    fn has_user_flag(&self) -> bool {
        self.user.is_some() || self.auth_jwt_token.is_some()
    }

    fn variable_beside_context(&self, name: &str) -> Option<String> {
        from_environment(name).filter(|_| self.context.is_none() || NEUTRAL_VARIABLES.contains(&name))
    }
}

/// Returns an option of a context, in the form of the variable with this name.
fn option_of(context: &NamedContext, name: &str) -> Option<String> {
    match name {
        "ENDPOINTS" => Some(context.endpoints.join(",")),
        "INSECURE_TRANSPORT" => Some((!context.requires_tls).to_string()),
        "INSECURE_SKIP_TLS_VERIFY" => Some(context.skips_tls_verify.to_string()),
        "CACERT" => context.cacert.clone(),
        "CERT" => context.cert.clone(),
        "KEY" => context.key.clone(),
        "USER" => context.user.clone(),
        "PASSWORD_FILE" => context.password_file.clone(),
        // A context applies in every directory, and must not run a script that happens to lie there.
        "PASSWORD_COMMAND" => context.password_command.as_ref().map(|line| format!("cd / || exit; {line}")),
        _ => None,
    }
}

/// Returns the context that stands for these options, without a login.
pub fn named_context(connect: &ConnectOptions, environment: Option<String>) -> Result<NamedContext> {
    let (user, password) = connect.credentials.clone().unzip();
    if connect.token.is_some() || password.is_some_and(|password| !password.is_empty()) {
        return Err(Failure::usage(
            "a context stores no password or token, use --user NAME --password-file FILE, or --password-command",
        ));
    }
    // Invalid endpoints and certificates are reported now, and not by each later command.
    connect.lazy()?.close();

    let (password_file, password_command) = match connect.password_origin.clone() {
        None => (None, None),
        Some(PasswordOrigin::File(path)) => (Some(path), None),
        Some(PasswordOrigin::Command(line)) => (None, Some(line)),
    };

    let tls = connect.tls.clone().unwrap_or_default();
    let (cert, key) = tls.identity.unzip();
    let stored = |path: Option<PathBuf>| path.as_deref().map(absolute_text).transpose();
    Ok(NamedContext {
        endpoints: connect.endpoints.clone(),
        environment,
        requires_tls: connect.tls.is_some(),
        skips_tls_verify: tls.skip_verify,
        cacert: match tls.authorities.as_deref().and_then(Path::to_str) {
            Some(inline) if inline.starts_with(folkmoot_tls::INLINE_PREFIX) => Some(inline.to_owned()),
            _ => stored(tls.authorities)?,
        },
        cert: stored(cert)?,
        key: stored(key)?,
        user,
        password_file: stored(password_file)?,
        password_command,
        login: None,
    })
}

fn absolute_text(path: &Path) -> Result<String> {
    let text = std::path::absolute(path)?.into_os_string().into_string();
    text.map_err(|path| Failure::usage(format!("a context stores only paths in UTF-8; path={path:?}")))
}

/// Returns the options whose variables replace the cluster, the environment or the user of the current context.
pub fn overriding_variables(name: &str, context: &NamedContext) -> Vec<&'static str> {
    let endpoints = split_endpoints(&from_environment("ENDPOINTS").unwrap_or_default());
    let other_environment = environment::from_variable().ok().flatten();
    let options = [
        (
            "environment",
            other_environment.zip(context.environment.as_ref()).is_some_and(|(other, own)| other != *own),
        ),
        ("context", context_variable().is_some_and(|other| other != name)),
        ("endpoints", !context.covers(&endpoints)),
        ("discovery-srv", from_environment("DISCOVERY_SRV").is_some()),
        ("user", from_environment("USER").is_some()),
        ("auth-jwt-token", from_environment("AUTH_JWT_TOKEN").is_some()),
    ];
    options.into_iter().filter_map(|(option, overrides)| overrides.then_some(option)).collect()
}

fn context_variable() -> Option<String> {
    let name = std::env::var(NAME_VARIABLE).ok();
    name.filter(|name| !name.is_empty() && conventions().has_named_contexts)
}
