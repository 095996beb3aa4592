//! The options of every command, and the [`Context`] that follows from them and from their environment variables.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum as _};
use folkmoot_text::check_addresses;

use self::etcdctl_flags::EtcdctlFlags;
pub use self::selection::{Selection, named_context, overriding_variables};
use crate::client::{ConnectOptions, PasswordOrigin, TlsFlags, credentials, split_endpoints};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::named_contexts::PATH_VARIABLE;
use crate::output::{Format, Printer};
use crate::values::{boolean, duration_or_zero};
use crate::variables::{VARIABLE_PREFIXES, flag_or_variable, from_environment};
use crate::{environment, password};

mod etcdctl_flags;
mod selection;

/// Default endpoint, used if neither `--endpoints` nor its environment variable is set.
const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// Options of single commands and of services that have a variable, too.
const COMMAND_OPTIONS: [&str; 10] = [
    "advertise-host",
    "advertise-port",
    "age-key-file",
    "author",
    "default-instance-id",
    "drain-seconds",
    "expect-recipients",
    "instance-id",
    "labels",
    "passive",
];

/// Options of every command.
#[derive(Args)]
#[command(next_help_heading = "Client options (also environment variables, such as FOLKMOOT_ENDPOINTS)")]
pub struct Globals {
    /// Client addresses of the members, comma-separated; also unix://PATH [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    endpoints: Vec<String>,
    /// Saved cluster and login to use, see `folkmoot context` [default: the current context]
    #[arg(long, global = true, value_name = "NAME", hide = !conventions().has_named_contexts)]
    context: Option<String>,
    /// Environment to work in, such as prod; '' for none [default: that of the context, or none]
    #[arg(long, global = true, value_name = "NAME", value_parser = environment::parse)]
    #[arg(hide = !conventions().has_environments)]
    environment: Option<String>,
    /// Output format: json, simple, table for lists, or fields as in etcdctl [default: table or simple]
    #[arg(short, long, global = true, value_name = "FORMAT", hide_possible_values = true)]
    write_out: Option<Format>,
    /// Timeout of a request; does not limit the wait for a lock or an election [default, or if 0: 5s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration_or_zero)]
    command_timeout: Option<Duration>,
    /// Timeout of a connection attempt; 0 for --command-timeout [default: 2s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = duration_or_zero)]
    dial_timeout: Option<Duration>,
    /// Verify the members' certificates with this CA bundle (PEM) instead of the system's; enables TLS
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM); requires --key, enables TLS
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key (PEM) of --cert
    #[arg(id = "key_file", long = "key", global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Accept any server certificate, for tests only: a man in the middle can read and change all data
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    insecure_skip_tls_verify: Option<bool>,
    /// Allow connections without TLS; =false requires TLS for every endpoint [default: true]
    #[arg(long, global = true, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    insecure_transport: Option<bool>,
    /// User to authenticate as; asks for the password on a terminal if there is none
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// Password of --user
    #[arg(long, global = true, value_name = "PASSWORD")]
    password: Option<String>,
    /// File whose first line is the password of --user; each login reads it again
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Shell command that prints the password of --user; each login runs it again
    #[arg(long, global = true, value_name = "COMMAND", conflicts_with_all = ["password", "password_file"])]
    password_command: Option<String>,
    /// JWT to authenticate with, instead of --user
    #[arg(long, global = true, value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    #[command(flatten)]
    more: EtcdctlFlags,
}

impl Globals {
    /// Returns the printer for the selected output format.
    ///
    /// # Errors
    /// Fails if the environment variable holds no valid format.
    pub fn printer(&self) -> Result<Printer> {
        let format = match (self.write_out, from_environment("WRITE_OUT")) {
            (Some(given), _) => Some(given),
            (None, Some(text)) => Some(format_of_variable(&text)?),
            (None, None) => None,
        };
        let is_hex = self.more.is_hex(from_environment)?;
        Ok(Printer::new(format, is_hex))
    }

    /// Returns the connection options and the printer for a client command.
    ///
    /// # Errors
    /// Fails if a variable holds an invalid value, or if flags and variables contradict each other.
    pub fn context(&self) -> Result<Context> {
        self.context_in(self.selection_with_warnings()?.as_ref())
    }

    /// Like [`Globals::context`], but ignores the named contexts. A server must not act as the person who has started
    /// it, and an import from etcd connects to another cluster.
    pub fn unnamed_context(&self) -> Result<Context> {
        if self.context.is_some() {
            return Err(Failure::usage(
                "this command uses no context, replace --context with connection flags",
            ));
        }
        self.context_in(None)
    }

    fn context_in(&self, selection: Option<&Selection>) -> Result<Context> {
        self.more.start_log(from_environment)?;
        let connect = self.connect_in(selection, password::of_user)?;
        let printer = self.printer()?;
        Ok(Context { connect, printer })
    }

    /// Returns the connection options. `variable` reads the environment variable of an option, such as `ENDPOINTS`.
    /// `prompt_for` is called for the password if a user is given without one.
    pub fn connect(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        prompt_for: impl FnOnce(&str) -> Result<String>,
    ) -> Result<ConnectOptions> {
        let given = self.given_endpoints(&variable);
        check_addresses(given.as_deref().unwrap_or_default()).map_err(Failure::usage)?;
        let discovery = self.more.discovery(&variable)?;
        // An empty `--endpoints` usually comes from an unset shell variable. Falling back to localhost could run the
        // command against the wrong store.
        if discovery.is_none() && given.as_ref().is_some_and(|given| split_endpoints(given).is_empty()) {
            return Err(Failure::usage("no available endpoints: --endpoints is empty")
                .with_etcd_exit(EtcdExit::BadConnection));
        }
        let mut endpoints = endpoints(given);

        let mut tls_flags = self.tls_flags(&variable, &endpoints)?;
        tls_flags.requires_tls |= discovery.as_ref().is_some_and(|discovery| discovery.needs_tls);
        let tls = tls_flags.into_options()?;
        if let Some(discovery) = discovery {
            endpoints = vec![discovery.endpoint(tls.is_some())];
        }

        let command_timeout = self.command_timeout(&variable)?;
        let dial_timeout = self.dial_timeout(&variable, command_timeout)?;

        let token = self.auth_jwt_token.clone().or_else(|| variable("AUTH_JWT_TOKEN"));
        let token = token.filter(|token| !token.is_empty());
        let Login { credentials, password_origin } = match token {
            Some(_) => Login::default(),
            None => self.login(&variable, prompt_for)?,
        };

        Ok(ConnectOptions {
            endpoints,
            dial_timeout,
            command_timeout,
            tls,
            credentials,
            password_origin,
            login: None,
            token,
        })
    }

    fn given_endpoints(&self, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
        if self.endpoints.is_empty() { variable("ENDPOINTS") } else { Some(self.endpoints.join(",")) }
    }

    fn tls_flags(&self, variable: impl Fn(&str) -> Option<String>, endpoints: &[String]) -> Result<TlsFlags> {
        let switch = |given, name| flag_or_variable(given, name, &variable, boolean);
        let skip_verify = switch(self.insecure_skip_tls_verify, "INSECURE_SKIP_TLS_VERIFY")? == Some(true);
        let forbids_plaintext = switch(self.insecure_transport, "INSECURE_TRANSPORT")? == Some(false);

        let has_tls_scheme =
            |endpoint: &String| endpoint.starts_with("https://") || endpoint.starts_with("unixs:");
        let skip_verify_implies_tls =
            conventions().skip_verify_enables_tls || endpoints.iter().any(has_tls_scheme);

        let file =
            |given: &Option<PathBuf>, name| given.clone().or_else(|| variable(name).map(PathBuf::from));
        Ok(TlsFlags {
            cacert: file(&self.cacert, "CACERT"),
            cert: file(&self.cert, "CERT"),
            key: file(&self.key_file, "KEY"),
            skip_verify,
            requires_tls: forbids_plaintext || (skip_verify && skip_verify_implies_tls),
        })
    }

    fn command_timeout(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Duration> {
        let given = flag_or_variable(self.command_timeout, "COMMAND_TIMEOUT", variable, duration_or_zero)?;
        Ok(match given {
            None | Some(Duration::ZERO) => COMMAND_TIMEOUT_DEFAULT,
            Some(timeout) => timeout,
        })
    }

    /// Returns the time limit of a connection attempt. A `--dial-timeout` of zero stands for `command_timeout`.
    fn dial_timeout(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        command_timeout: Duration,
    ) -> Result<Duration> {
        let given = flag_or_variable(self.dial_timeout, "DIAL_TIMEOUT", variable, duration_or_zero)?;
        Ok(match given {
            None => DIAL_TIMEOUT_DEFAULT,
            Some(Duration::ZERO) => command_timeout,
            Some(timeout) if conventions().ignores_short_dial_timeout => timeout.max(DIAL_TIMEOUT_DEFAULT),
            Some(timeout) => timeout,
        })
    }

    /// Returns the user and the password from the flags, or else from their variables. With a file or a command, the
    /// password is empty: the client library fetches it at each login.
    fn login(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        prompt_for: impl FnOnce(&str) -> Result<String>,
    ) -> Result<Login> {
        let user = self.user.clone().or_else(|| variable("USER"));
        let password = match &self.password {
            Some(password) => Some(password.clone()),
            None if self.origin_flag().is_some() => None,
            None => variable("PASSWORD"),
        };

        // A file or a command counts only for a user without a password.
        let mut password_origin = None;
        let origin_or_prompt = |user: &str| {
            password_origin = match self.origin_flag() {
                None => origin_variable(&variable)?,
                given => given,
            };
            if password_origin.is_some() { Ok(String::new()) } else { prompt_for(user) }
        };
        let credentials = credentials(user, password, origin_or_prompt)?;
        if credentials.is_none() && self.password_command.is_some() {
            return Err(Failure::usage("--password-command requires --user"));
        }
        Ok(Login { credentials, password_origin })
    }

    fn origin_flag(&self) -> Option<PasswordOrigin> {
        let file = self.password_file.clone().map(PasswordOrigin::File);
        file.or_else(|| self.password_command.clone().map(PasswordOrigin::Command))
    }
}

fn origin_variable(variable: impl Fn(&str) -> Option<String>) -> Result<Option<PasswordOrigin>> {
    match (variable("PASSWORD_FILE"), variable("PASSWORD_COMMAND")) {
        (Some(_), Some(_)) => Err(Failure::usage(
            "FOLKMOOT_PASSWORD_FILE and FOLKMOOT_PASSWORD_COMMAND are both set, unset one",
        )),
        (Some(path), None) => Ok(Some(PasswordOrigin::File(path.into()))),
        (None, command) => Ok(command.map(PasswordOrigin::Command)),
    }
}

/// The fields of [`ConnectOptions`] for a login with a password.
#[derive(Default)]
struct Login {
    credentials: Option<(String, String)>,
    password_origin: Option<PasswordOrigin>,
}

fn format_of_variable(text: &str) -> Result<Format> {
    let ignore_case = true;
    Format::from_str(text, ignore_case).map_err(|_| {
        let expected = "expected simple, json, fields or table";
        Failure::usage(format!("invalid environment variable: {expected}; WRITE_OUT={text:?}"))
            .with_etcd_exit(EtcdExit::BadFeature)
    })
}

/// Returns whether an environment variable stands in for an option of client commands, such as `FOLKMOOT_ENDPOINTS`.
pub fn is_client_variable(name: &str) -> bool {
    let Some(option) = VARIABLE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) else {
        return false;
    };
    let option = option.to_ascii_lowercase().replace('_', "-");
    if COMMAND_OPTIONS.contains(&option.as_str()) || name == PATH_VARIABLE {
        return true;
    }

    let globals = Globals::augment_args(clap::Command::new(""));
    globals.get_arguments().any(|known| known.get_long() == Some(option.as_str()))
}

fn endpoints(given: Option<String>) -> Vec<String> {
    let endpoints = split_endpoints(&given.unwrap_or_default());
    if endpoints.is_empty() { vec![ENDPOINT_DEFAULT.to_owned()] } else { endpoints }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_endpoint_is_used_when_none_is_given() {
        assert_eq!(endpoints(None), [ENDPOINT_DEFAULT]);
        assert_eq!(endpoints(Some(String::new())), [ENDPOINT_DEFAULT]);
        assert_eq!(endpoints(Some("a:1,b:2".into())), ["a:1", "b:2"]);
    }

    #[test]
    fn variables_of_client_options_are_known() {
        for name in ["FOLKMOOT_ENDPOINTS", "FOLKMOOT_COMMAND_TIMEOUT", "ETCDCTL_KEY"] {
            assert!(is_client_variable(name), "{name}");
        }
        for name in ["FOLKMOOT_FROB", "ETCD_ENDPOINTS", "ENDPOINTS", "FOLKMOOT_"] {
            assert!(!is_client_variable(name), "{name}");
        }
    }
}
