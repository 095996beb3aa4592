//! `serve`: runs a member in this process.
//!
//! Converts flags, environment variables and the configuration file into a [`Config`], and finds the other members of a
//! new cluster if the settings ask for that; the server library does the rest.

use std::any::Any;
use std::env;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches};
use folkmoot_server::config::{Config, ConfigFile, LogFormat};
use folkmoot_server::log;
use folkmoot_server::version::ETCD_VERSION;
use folkmoot_server::{RunError, Server, StartError};
use folkmoot_text::shell_word;

use crate::conventions::conventions;
use crate::failure::{EXIT_FAILURE, Failure, Result};
use crate::os;
use crate::settings::line::{self, Request};
use crate::settings::{
    self, CLUSTER_FILE, ResolvedConfig, SETTINGS, Setting, SettingValue, check_file, choose,
};

mod container;
mod discovery;
mod free_ports;

use container::Start;

/// The settings that `-h` shows.
const COMMON_SETTINGS: [&str; 16] = [
    "name",
    "data-dir",
    "cluster-file",
    "config-file",
    "listen-client-urls",
    "listen-peer-urls",
    "quota-backend-bytes",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "auto-compaction-retention",
    "backup-to",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "log-level",
];
const SHORT_HELP_END: &str = "\
Examples:
  folkmoot serve                                   on 127.0.0.1:2379
  folkmoot serve --cluster-file cluster.yaml       after folkmoot cluster init

These are the most common settings. `folkmoot serve --help` lists all.";
const EXAMPLES: &str = "\
Each flag is also read from the environment: --data-dir from ETCD_DATA_DIR or
FOLKMOOT_DATA_DIR. Setting both the flag and a variable is an error.
docs/reference/server-settings.md lists all settings, and how they differ from
etcd's.

Examples:
  On 127.0.0.1:2379, with the data in default.folkmoot:
    folkmoot serve
  As a member of a secure cluster, from folkmoot cluster init:
    folkmoot serve --cluster-file cluster.yaml
  For clients on other machines:
    folkmoot serve --data-dir /var/lib/folkmoot \\
      --listen-client-urls http://0.0.0.0:2379 \\
      --advertise-client-urls http://10.0.0.5:2379
  With at most 10000 keys and 100 MB below /team-a/:
    folkmoot serve --prefix-quotas /team-a/:keys=10000,/team-a/:bytes=100000000
  With etcd's configuration file:
    folkmoot serve --config-file /etc/etcd/etcd.conf.yml
  At most 8 GiB, one hour of history:
    folkmoot serve --quota-backend-bytes=8GiB \\
      --auto-compaction-retention=1h
  With backups, which it restores after the loss of its data:
    folkmoot serve --backup-to s3://backups/folkmoot --restore-if-empty
  With authentication from the first request on:
    ETCD_ROOT_PASSWORD_FILE=/run/secrets/root folkmoot serve
  In a container:
    ETCD_NAME=a ETCD_DATA_DIR=/data folkmoot serve";

/// Starts a second program in this process once the member is ready. Takes the member's client URL and data directory.
pub type Companion = Box<dyn FnOnce(&str, &Path) -> Result<RunningCompanion> + Send>;

/// The second program of `dev`.
pub struct RunningCompanion {
    /// Its part of the greeting.
    pub greeting: String,
    /// Stops the program when it is dropped.
    pub _guard: Box<dyn Any>,
}

/// Arguments of `serve`, for the help and for completion scripts. [`run`] parses the actual command line, which uses
/// Go's flag syntax.
pub struct ServeArgs;

impl Args for ServeArgs {
    fn augment_args(command: Command) -> Command {
        let command = command
            .about("Run a member")
            .long_about(
                "Run a member\n\nAccepts the flags, the ETCD_* variables and the configuration file of etcd.",
            )
            .after_help(EXAMPLES);
        SETTINGS.iter().fold(command, |command, setting| command.arg(setting.argument()))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServeArgs {
    fn from_arg_matches(_: &ArgMatches) -> std::result::Result<Self, clap::Error> {
        Ok(Self)
    }

    fn update_from_arg_matches(&mut self, _: &ArgMatches) -> std::result::Result<(), clap::Error> {
        Ok(())
    }
}

/// Runs a member until the process receives a stop signal. `words` are the server's command-line arguments. Only
/// `dev` has a `companion`.
///
/// # Errors
/// Invalid flags give exit code 2, and all other failures exit code 1. With JSON logging, the error is written as a log
/// line.
pub fn run(words: Vec<OsString>, companion: Option<Companion>) -> Result<()> {
    let is_for_development = companion.is_some();
    let refused = |reason: &str| if is_for_development { Failure::new(reason) } else { refused(reason) };

    let flags = match line::parse(words) {
        Ok(Request::Serve(flags)) => flags,
        Ok(Request::ShortHelp) if conventions().accepts_guesses => return print_short_help(),
        Ok(Request::Help | Request::ShortHelp) => return print_help(),
        Ok(Request::Version) => return print_version(),
        Err(failure) if failure.is_usage() => return Err(failure),
        Err(failure) => return Err(refused(failure.message())),
    };

    // Validate the flags on their own first. As in etcd, an invalid flag is a usage error, but an invalid environment
    // variable or configuration file is not.
    check_flags(&flags)?;

    let Start { mut chosen, user } =
        container::resolve(flags, env::vars_os()).map_err(|reason| refused(&reason))?;
    settings::add_audit_log(&mut chosen);
    // Switch first, so that log files belong to the user who will rotate them.
    let switched = user.map_or(Ok(()), os::drop_root);
    log::init(&chosen.config).map_err(|reason| refused(&reason))?;
    if let Err(error) = switched {
        tracing::warn!(%error, user, "cannot switch to the data directory's owner: set the container's user");
    }
    log_origins(&chosen);

    let format = chosen.config.log_format;
    let file = chosen.file.map(|path| ConfigFile { path: path.into(), check: check_file });
    serve(Config { file, is_for_development, ..chosen.config }, companion).map_err(|failure| {
        if is_for_development && format == LogFormat::Console {
            return Failure::new(failure.message());
        }
        logged(format, "server stopped", failure.message())
    })
}

/// Returns whether the server's arguments or an environment variable set the setting named `flag`.
pub fn is_set(flag: &str, words: &[OsString]) -> bool {
    let has_flag = match line::parse(words.to_vec()) {
        Ok(Request::Serve(flags)) => flags.iter().any(|given| given.setting.flag == flag),
        _ => false,
    };
    // As in etcd, an empty variable counts as unset.
    let names = env::vars_os().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name);
    let mut of_variables = names.filter_map(|name| Setting::find_variable(name.to_str()?));
    has_flag || of_variables.any(|setting| setting.flag == flag)
}

/// Returns a usage error if the flags are invalid, regardless of the environment and the configuration file.
fn check_flags(flags: &[SettingValue]) -> Result<()> {
    let is_no_file = |given: &&SettingValue| !["config-file", CLUSTER_FILE].contains(&given.setting.flag);
    let flags = flags.iter().filter(is_no_file).cloned().collect();
    choose(flags, Vec::new()).map(drop).map_err(Failure::usage)
}

/// Reports invalid settings and returns the failure to exit with. The error is logged as JSON, because log parsers
/// expect JSON from the very first line.
fn refused(reason: &str) -> Failure {
    // Cannot fail: the default configuration has no log file to open.
    let _ = log::init(&Config::default());
    logged(LogFormat::Json, "failed to verify flags", reason)
}

/// Logs a fatal error and returns the failure to exit with. Only with console logging is it also printed as plain text,
/// which would break parsers of JSON.
fn logged(format: LogFormat, event: &str, reason: &str) -> Failure {
    log::fatal(event, reason);
    if format == LogFormat::Console { Failure::new(reason) } else { Failure::silent(EXIT_FAILURE) }
}

/// Logs anything about the settings that may surprise the operator, such as a configuration file that overrides all
/// flags.
fn log_origins(chosen: &ResolvedConfig) {
    if let Some(path) = &chosen.file {
        tracing::info!(
            path,
            "loaded server configuration, other configuration command line flags and environment variables will be \
             ignored if provided"
        );
    }
    for (source, warning) in &chosen.warnings {
        tracing::warn!(setting = source, "{warning}");
    }
    for name in &chosen.unknown_variables {
        tracing::warn!("environment-variable" = name, "unrecognized environment variable");
    }
}

/// Completes the configuration, including the discovery of a new cluster, and runs the member until it stops.
fn serve(mut config: Config, companion: Option<Companion>) -> Result<()> {
    let is_for_development = config.is_for_development;
    if env!("BUILD_PROFILE") != "release" && !is_for_development {
        tracing::warn!("this is a development build; for production and benchmarks, build with RELEASE=1");
    }

    os::disable_huge_pages();
    if config.memory_mlock {
        lock_memory()?;
    }

    if conventions().has_etcd_server_defaults {
        apply_etcd_defaults(&mut config);
    }
    discovery::resolve(&mut config)?;
    config.console = crate::console::of_member(&config);
    config.problem_scanner = crate::problem_metrics::of_member(&config);

    // Print the greeting only with console logging: plain text would break JSON log parsers.
    let greeting_config = (config.log_format == LogFormat::Console).then(|| config.clone());
    let data_dir = config.data_dir.clone();
    // A directory that the user has made may hold other files too.
    let is_default_dir = data_dir == conventions().default_data_dir(&config.name);
    let hides_from_git = is_default_dir || (is_for_development && !data_dir.exists());
    let on_ready = |server: &Server| {
        let url = &server.client_urls()[0];
        if hides_from_git {
            hide_from_git(&data_dir);
        }
        let companion = companion.map(|start| start(url, &data_dir));

        // The member is useful without its agent, so a failure is only reported.
        let of_companion = match &companion {
            None => String::new(),
            Some(Ok(running)) => running.greeting.clone(),
            Some(Err(failure)) => format!(
                "The agent did not start: {}{}\n\n",
                failure.message(),
                advise(free_ports::for_agent())
            ),
        };
        if let Some(config) = greeting_config {
            print_greeting(url, &config, &of_companion);
        } else if let Some(Err(failure)) = &companion {
            tracing::error!(error = failure.message(), "agent not started");
        }
        companion
    };

    let config = Config { release_memory: folkmoot_allocator::release_memory, ..config };
    folkmoot_server::run(config, on_ready).map_err(|error| {
        let can_move = is_for_development && is_port_taken(&error);
        let flags = can_move.then(|| free_ports::for_member(&data_dir)).flatten();
        Failure::new(format!("{error}{}", advise(flags)))
    })
}

/// Keeps `git add -A` from staging a data directory that is in a working tree, as Python's virtual environments do.
fn hide_from_git(data_dir: &Path) {
    let file = data_dir.join(".gitignore");
    let created = fs::File::create_new(&file).and_then(|mut file| file.write_all(b"*\n"));
    if let Err(error) = created
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        tracing::warn!(%error, path = %file.display(), "cannot hide the data directory from git");
    }
}

fn is_port_taken(error: &RunError) -> bool {
    matches!(
        error,
        RunError::Start(StartError::Listen { purpose: "clients" | "peers", source, .. })
            if source.kind() == io::ErrorKind::AddrInUse
    )
}

fn advise(flags: Option<String>) -> String {
    flags.map(|flags| format!("\nTo run beside it, add: {flags}")).unwrap_or_default()
}

fn apply_etcd_defaults(config: &mut Config) {
    // etcd never discards history on its own.
    config.compact_near_quota.get_or_insert(false);

    // Tools for etcd may start only a majority of a new cluster.
    config.bootstraps_like_etcd = true;
}

fn print_greeting(url: &str, config: &Config, of_companion: &str) {
    let client = match conventions().suggested_client {
        Some(name) => PathBuf::from(name),
        None => env::args_os().next().map_or_else(|| "folkmoot".into(), PathBuf::from),
    };
    let text = greeting(url, config, &client) + of_companion + "Ctrl-C stops the server; its data stays.\n\n";
    // The server keeps running if standard error is closed.
    let _ = io::stderr().write_all(folkmoot_text::redact(&text).as_bytes());
}

/// Locks all current and future pages of this process in RAM as they are touched.
fn lock_memory() -> Result<()> {
    let Err(error) = os::lock_memory() else { return Ok(()) };
    Err(Failure::new(format!(
        "cannot lock the memory of --memory-mlock: grant the capability IPC_LOCK, or raise the limit (ulimit -l, \
         LimitMEMLOCK); error={error}"
    )))
}

fn print_help() -> Result<()> {
    let command = Command::new("serve").bin_name(conventions().serve_command).max_term_width(110);
    ServeArgs::augment_args(command).print_help().map_err(Failure::from)
}

fn print_short_help() -> Result<()> {
    let command = Command::new("serve").bin_name(conventions().serve_command).max_term_width(110);
    let common = SETTINGS.iter().filter(|setting| COMMON_SETTINGS.contains(&setting.flag));
    let command = command.about("Run a member").after_help(SHORT_HELP_END).disable_help_flag(true);
    command.args(common.map(|setting| setting.argument())).print_help().map_err(Failure::from)
}

/// Prints the version in etcd's four-line format, because other tools parse its first line.
fn print_version() -> Result<()> {
    let architecture = match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };

    let text = format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: none (Folkmoot {})\nGo Version: none\nGo OS/Arch: {}/{architecture}\n",
        env!("CARGO_PKG_VERSION"),
        env::consts::OS
    );
    io::stdout().write_all(text.as_bytes()).map_err(Failure::from)
}

/// Returns the greeting shown at startup: client URL, data directory and first commands to try.
fn greeting(url: &str, config: &Config, program: &Path) -> String {
    let url = url.replace("://0.0.0.0:", "://127.0.0.1:").replace("://[::]:", "://[::1]:");
    let address = url.strip_prefix("http://").unwrap_or(&url);
    let options = match address {
        // The saved context has the rest.
        _ if config.cluster_file.is_some() => String::new(),
        "localhost:2379" | "127.0.0.1:2379" => String::new(),
        _ => format!("--endpoints {} {}", shell_word(address), certificate_options(address, config)),
    };

    let data_dir = std::path::absolute(&config.data_dir);
    let program = shell_word(&program.to_string_lossy());
    let data_dir = data_dir.as_deref().map_or("?".into(), Path::to_string_lossy);
    let has_console =
        config.console.is_some() && url.starts_with("http") && config.listen_client_http_urls.is_empty();
    let console = if has_console { format!("The console is at {url}/console/\n") } else { String::new() };

    format!(
        "\nFolkmoot is ready for clients at {address}. Its data is in {data_dir}.\n{console}\
         Try it in another shell:\n\n    {program} {options}put hello world\n    {program} {options}get hello\n\n"
    )
}

/// Returns the TLS flags that a client needs to verify this server and, if required, to present its own certificate.
fn certificate_options(url: &str, config: &Config) -> String {
    let tls = &config.client_tls;
    if !url.starts_with("https://") {
        return String::new();
    }

    // `ca.pem`, `client.pem` and `client.key` are placeholders for the user's own files.
    let authorities = match &tls.trusted_ca_file {
        Some(file) => file.clone(),
        None if tls.has_certificate() => "ca.pem".into(),
        None => config.data_dir.join("tls/client/cert.pem"),
    };
    let client_cert_flags =
        if tls.trusted_ca_file.is_some() { "--cert client.pem --key client.key " } else { "" };
    format!("--cacert {} {client_cert_flags}", shell_word(&authorities.to_string_lossy()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_shows_address_data_dir_and_a_working_command() {
        let mut config = Config { data_dir: "/data".into(), ..Config::default() };
        let text = greeting("http://0.0.0.0:4000", &config, Path::new("bin/folkmoot"));
        assert!(text.contains("clients at 127.0.0.1:4000. Its data is in /data."), "{text}");
        assert!(text.contains("    bin/folkmoot --endpoints 127.0.0.1:4000 put hello world\n"), "{text}");
        let usual = greeting("http://localhost:2379", &config, Path::new("folkmoot"));
        assert!(usual.contains("    folkmoot put hello world\n"), "{usual}");

        config.client_tls.auto_tls = true;
        let encrypted = greeting("https://localhost:2379", &config, Path::new("folkmoot"));
        let options = "--endpoints https://localhost:2379 --cacert /data/tls/client/cert.pem get hello\n";
        assert!(encrypted.contains(options), "{encrypted}");
        config.client_tls.trusted_ca_file = Some("/ca.pem".into());
        let verified = greeting("https://m1:2379", &config, Path::new("folkmoot"));
        assert!(verified.contains("--cacert /ca.pem --cert client.pem --key client.key put"), "{verified}");
    }
}
