//! The command line: global options and the list of commands.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum as _};
use folkmoot_server::config::{parse_bool, parse_duration};

use crate::agent::{AgentArgs, DevArgs};
use crate::client::{ConnectOptions, TlsOptions, split_endpoints};
use crate::commands::local::{CompletionArgs, VersionArgs};
use crate::commands::{ClientCommand, Context};
use crate::console::ConsoleArgs;
use crate::etcd_tools;
use crate::etcdctl_flags::EtcdctlFlags;
use crate::failure::{EtcdExit, Failure, Result};
use crate::output::{Format, Printer};
use crate::password;
use crate::serve::ServeArgs;

/// Default endpoint, used if neither `--endpoints` nor its environment variable is set.
const ENDPOINT_DEFAULT: &str = "127.0.0.1:2379";
const COMMAND_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const DIAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// Prefixes of the environment variables that stand in for flags. If a variable is set under both prefixes, the first
/// prefix wins.
pub const VARIABLE_PREFIXES: [&str; 2] = ["FOLKMOOT_", "ETCDCTL_"];

/// A key-value and coordination store that speaks the etcd v3 API: server and client
#[derive(Parser)]
#[command(
    name = "folkmoot",
    version,
    max_term_width = 110,
    subcommand_required = true,
    arg_required_else_help = true,
    args_override_self = true,
    after_help = "\
Examples:
  folkmoot serve                                   a member on 127.0.0.1:2379
  folkmoot put config/version 42                   from another shell
  folkmoot get config/ --prefix
  folkmoot lock deploy ./deploy.sh                 runs while holding the lock

Each command has its own examples: folkmoot get --help
Client options are also read from the environment: --dial-timeout from
FOLKMOOT_DIAL_TIMEOUT or ETCDCTL_DIAL_TIMEOUT.
Exit codes: 0 success; 1 failure, reported on standard error; 2 wrong usage."
)]
pub struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub globals: Globals,
    /// The selected command.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Subcommand)]
pub enum Command {
    Serve(ServeArgs),
    Agent(Box<AgentArgs>),
    Dev(DevArgs),
    Console(ConsoleArgs),
    #[command(flatten)]
    Client(Box<ClientCommand>),
    Completion(CompletionArgs),
    Version(VersionArgs),
}

/// Options of every command.
#[derive(Args)]
#[command(next_help_heading = "Client options (also environment variables, such as FOLKMOOT_ENDPOINTS)")]
pub struct Globals {
    /// Client addresses of the members, comma-separated; also unix://PATH [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "HOST:PORT,...")]
    endpoints: Vec<String>,
    /// Output format: simple, json, fields, or table for members and endpoints [default: simple]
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
    /// JWT to authenticate with, instead of --user
    #[arg(long, global = true, value_name = "TOKEN")]
    auth_jwt_token: Option<String>,
    #[command(flatten)]
    more: EtcdctlFlags,
}

/// Parses a duration greater than zero.
pub fn duration(text: &str) -> std::result::Result<Duration, String> {
    match parse_duration(text) {
        Some(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("expected a duration above zero, such as 500ms, 10s or 1h30m".into()),
    }
}

/// Parses a duration. A negative one counts as zero, as in etcdctl.
pub fn duration_or_zero(text: &str) -> std::result::Result<Duration, String> {
    let duration = match text.strip_prefix('-') {
        Some(amount) => parse_duration(amount).map(|_| Duration::ZERO),
        None => parse_duration(text),
    };
    duration.ok_or_else(|| "expected a duration, such as 500ms, 10s or 1h30m".into())
}

/// Parses a boolean in the forms that etcdctl accepts.
pub fn boolean(text: &str) -> std::result::Result<bool, String> {
    parse_bool(text).ok_or_else(|| "expected true or false".into())
}

/// Returns the value of a flag, or else of its environment variable. An empty variable counts as unset.
pub fn flag_or_variable<T: Default>(
    given: Option<T>,
    name: &str,
    variable: impl Fn(&str) -> Option<String>,
    read: impl Fn(&str) -> std::result::Result<T, String>,
) -> Result<Option<T>> {
    match (given, variable(name).filter(|text| !text.is_empty())) {
        (Some(given), _) => Ok(Some(given)),
        // etcdctl reads an invalid value as zero or false.
        (None, Some(text)) if etcd_tools::is_active() => Ok(Some(read(&text).unwrap_or_default())),
        (None, Some(text)) => read(&text).map(Some).map_err(|reason| {
            Failure::usage(format!("invalid environment variable: {reason}; {name}={text:?}"))
        }),
        (None, None) => Ok(None),
    }
}

impl Globals {
    /// Returns the printer for the selected output format.
    ///
    /// # Errors
    /// Fails if the environment variable holds no valid format.
    pub fn printer(&self) -> Result<Printer> {
        let format = match (self.write_out, from_environment("WRITE_OUT")) {
            (None, Some(text)) => Format::from_str(&text, true).map_err(|_| {
                let expected = "expected simple, json, fields or table";
                Failure::usage(format!("invalid environment variable: {expected}; WRITE_OUT={text:?}"))
                    .with_etcd_exit(EtcdExit::BadFeature)
            })?,
            (given, _) => given.unwrap_or_default(),
        };
        Ok(Printer::new(format, self.more.is_hex(from_environment)?))
    }

    /// Returns the connection options and the printer for a client command.
    ///
    /// # Errors
    /// Fails if a variable holds an invalid value, or if flags and variables contradict each other.
    pub fn context(&self) -> Result<Context> {
        self.more.start_log(from_environment)?;
        Ok(Context { connect: self.connect(from_environment, password::of_user)?, printer: self.printer()? })
    }

    /// Returns the connection options. `prompt_for` is called for the password if a user is given without one.
    fn connect(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        prompt_for: impl FnOnce(&str) -> Result<String>,
    ) -> Result<ConnectOptions> {
        let or_variable = |given: &Option<String>, name| given.clone().or_else(|| variable(name));
        let file =
            |given: &Option<PathBuf>, name| given.clone().or_else(|| variable(name).map(PathBuf::from));
        let flag = |given, name| flag_or_variable(given, name, &variable, boolean);
        let time = |given, name| flag_or_variable(given, name, &variable, duration_or_zero);
        // An empty `--endpoints` usually comes from an unset shell variable. Falling back to localhost could run the
        // command against the wrong store.
        let given = or_variable(&(!self.endpoints.is_empty()).then(|| self.endpoints.join(",")), "ENDPOINTS");
        let discovery = self.more.discovery(&variable)?;
        if discovery.is_none() && given.as_ref().is_some_and(|given| split_endpoints(given).is_empty()) {
            return Err(Failure::usage("no available endpoints: --endpoints is empty")
                .with_etcd_exit(EtcdExit::BadConnection));
        }
        let endpoints = endpoints(given);
        let skip_verify = flag(self.insecure_skip_tls_verify, "INSECURE_SKIP_TLS_VERIFY")? == Some(true);
        let may_be_plain = flag(self.insecure_transport, "INSECURE_TRANSPORT")? != Some(false);
        // Only under the name etcdctl does `--insecure-skip-tls-verify` enable encryption by itself.
        let has_tls_scheme =
            |endpoint: &String| endpoint.starts_with("https://") || endpoint.starts_with("unixs:");
        let is_encrypted = !may_be_plain
            || discovery.as_ref().is_some_and(|discovery| discovery.needs_tls)
            || skip_verify && (etcd_tools::is_active() || endpoints.iter().any(has_tls_scheme));
        let tls = tls_options(
            file(&self.cacert, "CACERT"),
            file(&self.cert, "CERT"),
            file(&self.key_file, "KEY"),
            skip_verify,
            is_encrypted,
        )?;
        let command_timeout = time(self.command_timeout, "COMMAND_TIMEOUT")?
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(COMMAND_TIMEOUT_DEFAULT);
        let token = or_variable(&self.auth_jwt_token, "AUTH_JWT_TOKEN").filter(|token| !token.is_empty());
        let mut password_file = None;
        let file_or_prompt = |user: &str| {
            password_file = file(&self.password_file, "PASSWORD_FILE");
            if password_file.is_some() { Ok(String::new()) } else { prompt_for(user) }
        };
        Ok(ConnectOptions {
            endpoints: match discovery {
                Some(discovery) => vec![discovery.endpoint(tls.is_some())],
                None => endpoints,
            },
            dial_timeout: match time(self.dial_timeout, "DIAL_TIMEOUT")?.unwrap_or(DIAL_TIMEOUT_DEFAULT) {
                Duration::ZERO => command_timeout,
                // In etcdctl, a short timeout does not end the attempt.
                timeout if etcd_tools::is_active() => timeout.max(DIAL_TIMEOUT_DEFAULT),
                timeout => timeout,
            },
            command_timeout,
            tls,
            credentials: match token {
                Some(_) => None,
                None => credentials(
                    or_variable(&self.user, "USER"),
                    self.password
                        .clone()
                        .or_else(|| variable("PASSWORD").filter(|_| self.password_file.is_none())),
                    file_or_prompt,
                )?,
            },
            password_file,
            token,
        })
    }
}

/// Returns whether an environment variable stands in for an option of client commands, such as `FOLKMOOT_ENDPOINTS`.
pub fn is_client_variable(name: &str) -> bool {
    let Some(option) = VARIABLE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)) else {
        return false;
    };
    let option = option.to_ascii_lowercase().replace('_', "-");
    ["author", "labels", "reader-id"].contains(&&*option)
        || Globals::augment_args(clap::Command::new(""))
            .get_arguments()
            .any(|known| known.get_long() == Some(option.as_str()))
}

/// Returns the variable that stands in for a flag. An empty variable counts as unset, and etcdutl reads none.
pub fn from_environment(name: &str) -> Option<String> {
    let read = |prefix| env::var(format!("{prefix}{name}")).ok().filter(|text| !text.is_empty());
    VARIABLE_PREFIXES.into_iter().find_map(read).filter(|_| !etcd_tools::is_etcdutl())
}

/// Returns the TLS options, or `None` if no TLS file is given and `is_encrypted` is false.
///
/// # Errors
/// Fails if a certificate is given without its key, or a key without its certificate.
pub fn tls_options(
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    skip_verify: bool,
    is_encrypted: bool,
) -> Result<Option<TlsOptions>> {
    let identity = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => {
            return Err(Failure::usage("--cert requires --key, the private key of the certificate"));
        }
        (None, Some(_)) => return Err(Failure::usage("--key requires --cert, the certificate of the key")),
    };
    let is_wanted = is_encrypted || authorities.is_some() || identity.is_some();
    Ok(is_wanted.then_some(TlsOptions { authorities, identity, skip_verify }))
}

/// Returns name and password; `user` may hold both, as `NAME:PASSWORD`. Calls `prompt_for` if no password is given.
///
/// # Errors
/// Fails if a password is given without a user, or if `prompt_for` fails.
pub fn credentials(
    user: Option<String>,
    password: Option<String>,
    prompt_for: impl FnOnce(&str) -> Result<String>,
) -> Result<Option<(String, String)>> {
    // An empty value usually comes from an unset shell variable, as in `--user "$NAME:$PASSWORD"`.
    let user = user.filter(|user| !user.is_empty() && user != ":");
    match (user, password.filter(|password| !password.is_empty())) {
        (None, None) => Ok(None),
        (None, Some(_)) if etcd_tools::is_active() => Ok(None),
        (None, Some(_)) => Err(Failure::usage("--password requires --user")),
        (Some(name), Some(password)) => Ok(Some((name, password))),
        (Some(user), None) => match user.split_once(':') {
            Some(("", _) | (_, "")) if etcd_tools::is_active() => Ok(None),
            Some((name, password)) => Ok(Some((name.to_owned(), password.to_owned()))),
            None => prompt_for(&user).map(|password| Some((user, password))),
        },
    }
}

fn endpoints(given: Option<String>) -> Vec<String> {
    match split_endpoints(&given.unwrap_or_default()) {
        none if none.is_empty() => vec![ENDPOINT_DEFAULT.to_owned()],
        endpoints => endpoints,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::error::ErrorKind;

    use super::*;

    fn refusal(line: &str) -> ErrorKind {
        let words = line.split_whitespace();
        Cli::try_parse_from(words).err().unwrap_or_else(|| panic!("{line}")).kind()
    }

    fn accepted(line: &str) -> Cli {
        Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    fn no_terminal(user: &str) -> Result<String> {
        Err(Failure::usage(format!("no password for {user}")))
    }

    #[test]
    fn the_clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_shows_examples() {
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Examples:") || command.has_subcommands(), "{}", command.get_name());
            let wide: Vec<_> = help.lines().filter(|line| line.len() >= 80).collect();
            assert!(wide.is_empty(), "lines are wider than a terminal: {wide:#?}");
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn the_default_endpoint_is_used_when_none_is_given() {
        assert_eq!(endpoints(None), [ENDPOINT_DEFAULT]);
        assert_eq!(endpoints(Some(String::new())), [ENDPOINT_DEFAULT]);
        assert_eq!(endpoints(Some("a:1,b:2".into())), ["a:1", "b:2"]);
    }

    #[test]
    fn client_flags_are_accepted_before_or_after_the_command() {
        for line in
            ["folkmoot -w json --endpoints a:1 get k", "folkmoot get k --endpoints=a:1 --write-out=json"]
        {
            let connect = accepted(line).globals.connect(|_| None, no_terminal).expect("is valid");
            assert_eq!(connect.endpoints, ["a:1"]);
        }
    }

    #[test]
    fn repeated_endpoints_add_up_and_other_flags_keep_their_last_value() {
        let line = "folkmoot get k --endpoints a:1 --endpoints b:1,c:1 --dial-timeout 1s --dial-timeout 3s --rev 1 --rev 2";
        let connect = accepted(line).globals.connect(|_| None, no_terminal).expect("is valid");
        assert_eq!(connect.endpoints, ["a:1", "b:1", "c:1"]);
        assert_eq!(connect.dial_timeout, Duration::from_secs(3));
    }

    #[test]
    fn every_flag_of_etcds_tools_exists_unless_it_is_listed_as_missing() {
        let page = include_str!("../../../docs/compatibility.md");
        let mut root = Cli::command();
        root.build();
        for line in include_str!("../../../testing/compat/etcd-3.7/command-flags.txt").lines() {
            let (flags, names): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with('-'));
            let Some(command) =
                names[1..].iter().try_fold(&root, |parent, name| parent.find_subcommand(name))
            else {
                assert!(page.contains(&format!("`{}` | no |", names.join(" "))), "{line}");
                continue;
            };
            for flag in flags {
                let exists = command.get_arguments().any(|known| {
                    known.get_long().is_some_and(|long| flag == format!("--{long}"))
                        || known.get_short().is_some_and(|short| flag == format!("-{short}"))
                });
                assert_eq!(exists, !page.contains(&format!("`{flag}` is missing")), "{names:?} {flag}");
            }
        }
    }

    #[test]
    fn an_environment_variable_applies_unless_its_flag_is_given() {
        let times = |line: &str, variable: &str| {
            let variable = |name: &str| (name == "COMMAND_TIMEOUT").then(|| variable.to_owned());
            let connect = accepted(line).globals.connect(variable, no_terminal)?;
            Ok((connect.command_timeout.as_secs(), connect.dial_timeout.as_secs()))
        };
        assert_eq!(times("folkmoot get k", ""), Ok((5, 2)));
        assert_eq!(times("folkmoot get k", "1m"), Ok((60, 2)));
        assert_eq!(times("folkmoot get k --command-timeout 7s --dial-timeout 3s", "1m"), Ok((7, 3)));
        let refused: Result<_> = times("folkmoot get k", "60");
        let refused = refused.expect_err("has no unit");
        assert!(refused.is_usage() && refused.message().contains("COMMAND_TIMEOUT=\"60\""), "{refused:?}");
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

    #[test]
    fn invalid_values_are_usage_errors() {
        assert_eq!(refusal("folkmoot get k --command-timeout 5"), ErrorKind::ValueValidation);
        assert_eq!(refusal("folkmoot get a --prefix --from-key"), ErrorKind::ArgumentConflict);
        assert_eq!(refusal("folkmoot elect e"), ErrorKind::MissingRequiredArgument);
        assert_eq!(refusal("folkmoot put k v --lease xyz"), ErrorKind::ValueValidation);
        for command in ["lock l", "elect e v", "registry register s a:1"] {
            for ttl in ["0", "-1", "86401", "ten"] {
                let line = format!("folkmoot {command} --ttl={ttl}");
                assert_eq!(refusal(&line), ErrorKind::ValueValidation, "{line}");
            }
            assert_eq!(refusal(&format!("folkmoot {command} --kill-after 0s")), ErrorKind::ValueValidation);
        }
        assert_eq!(refusal("folkmoot lock --try --timeout 1s l"), ErrorKind::ArgumentConflict);
        assert_eq!(refusal("folkmoot elect -l e -- true"), ErrorKind::ArgumentConflict);
        assert_eq!(refusal("folkmoot registry register s a:1 --attr colour"), ErrorKind::ValueValidation);
        assert_eq!(refusal("folkmoot registry register s a:1 --port http"), ErrorKind::ValueValidation);
        assert_eq!(refusal("folkmoot config set n p v --file f"), ErrorKind::ArgumentConflict);
        assert_eq!(refusal("folkmoot config set n p v --rev 3 --force"), ErrorKind::ArgumentConflict);
    }

    #[test]
    fn cert_and_key_flags_must_be_given_together() {
        let tls =
            |line: &str| accepted(line).globals.connect(|_| None, no_terminal).map(|connect| connect.tls);
        assert_eq!(tls("folkmoot get k"), Ok(None));
        let files = TlsOptions {
            authorities: Some("ca.pem".into()),
            identity: Some(("me.pem".into(), "me.key".into())),
            skip_verify: false,
        };
        assert_eq!(tls("folkmoot get k --cacert ca.pem --cert me.pem --key me.key"), Ok(Some(files)));
        assert!(tls("folkmoot get k --cert me.pem").expect_err("has no key").is_usage());
        assert!(tls("folkmoot get k --key me.key").expect_err("has no certificate").is_usage());
    }

    #[test]
    fn skipping_verification_does_not_enable_tls() {
        let tls = |line: &str, variable: Option<&str>| {
            let variable =
                |name: &str| variable.filter(|_| name == "INSECURE_SKIP_TLS_VERIFY").map(str::to_owned);
            accepted(&format!("folkmoot get k {line}"))
                .globals
                .connect(variable, no_terminal)
                .map(|connect| connect.tls)
        };
        let skipping = || Ok(Some(TlsOptions { skip_verify: true, ..TlsOptions::default() }));
        assert_eq!(tls("--insecure-skip-tls-verify --endpoints https://a:1", None), skipping());
        assert_eq!(tls("--endpoints https://a:1", Some("true")), skipping());
        assert_eq!(tls("--insecure-skip-tls-verify --insecure-transport=false", None), skipping());
        assert_eq!(tls("--insecure-skip-tls-verify --endpoints a:1", None), Ok(None));
        assert_eq!(tls("--insecure-skip-tls-verify=false --endpoints https://a:1", Some("true")), Ok(None));
        assert_eq!(tls("--insecure-transport", None), Ok(None));
        assert_eq!(tls("--insecure-transport=false", None), Ok(Some(TlsOptions::default())));
        assert_eq!(tls("--endpoints https://a:1", Some("")), Ok(None));
        assert!(tls("", Some("perhaps")).expect_err("is not a boolean").is_usage());
        assert_eq!(refusal("folkmoot get k --insecure-transport=perhaps"), ErrorKind::ValueValidation);
    }

    #[test]
    fn the_password_is_read_from_its_flag_the_user_or_a_variable() {
        let log_in = |line: &str, variable: Option<&str>| {
            let variable = |name: &str| variable.filter(|_| name == "PASSWORD").map(str::to_owned);
            accepted(line).globals.connect(variable, no_terminal).map(|connect| connect.credentials)
        };
        let kim = || Ok(Some(("kim".to_owned(), "a:b".to_owned())));
        assert_eq!(log_in("folkmoot get k --user kim:a:b", None), kim());
        assert_eq!(log_in("folkmoot get k --user kim --password a:b", None), kim());
        assert_eq!(log_in("folkmoot get k --user kim", Some("a:b")), kim());
        assert!(log_in("folkmoot get k --user kim", None).expect_err("has no password").is_usage());
        assert!(log_in("folkmoot get k --password x", None).expect_err("has no name").is_usage());
        let prompted = accepted("folkmoot get k --user kim").globals.connect(|_| None, |_| Ok("a:b".into()));
        assert_eq!(prompted.map(|connect| connect.credentials), kim());
    }

    #[test]
    fn sort_options_are_case_insensitive() {
        accepted("folkmoot get k --sort-by CREATE --order DESCEND");
        accepted("folkmoot get k --sort-by modify --order ascend");
    }

    #[test]
    fn the_command_run_under_a_lock_keeps_its_own_flags() {
        accepted("folkmoot lock deploy ls -l --all");
        accepted("folkmoot lock deploy -- ls -l");
    }
}
