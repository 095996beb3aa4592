//! The conventions of etcdctl and etcdutl 3.7 that apply only under their names.
//!
//! Under these names, a command line has the effect, the standard output and the exit code that it has with the real
//! tool, because scripts depend on them. Under its own name, the binary is stricter. `testing/compat/tools.py` compares
//! it with the real tools, and lists the differences that remain.

use std::env;
use std::ffi::{OsStr, OsString};
use std::sync::LazyLock;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};

use crate::command_line::{CommandLine, error, is_help, split_flag};
use crate::failure::{EtcdExit, Failure, Result};
use crate::{args, program};

/// Commands that etcdctl lacks. They must not make an abbreviation ambiguous.
const OWN_COMMANDS: [&str; 8] =
    ["serve", "registry", "config", "inspect", "convert", "every", "job", "queue"];
/// The commands of etcdutl that Folkmoot supports.
const ETCDUTL_COMMANDS: [&str; 4] = ["snapshot", "defrag", "version", "completion"];
/// Flags for which an empty value selects the default.
const DEFAULT_IF_EMPTY: [&str; 10] = [
    "order",
    "sort-by",
    "data-dir",
    "wal-dir",
    "peer-urls",
    "new-user-password",
    "dest-prefix",
    "dest-cacert",
    "dest-cert",
    "dest-key",
];
/// Commands that ignore `--write-out`.
const ALWAYS_TEXT: [&str; 10] = [
    "compact",
    "defrag",
    "version",
    "completion",
    "make-mirror",
    "check perf",
    "auth enable",
    "auth disable",
    "snapshot save",
    "snapshot restore",
];
/// Commands that ignore surplus arguments, such as the last word of `--cluster true`.
const IGNORE_SURPLUS: [&str; 12] = [
    "get",
    "put",
    "defrag",
    "version",
    "check perf",
    "lease list",
    "member list",
    "endpoint health",
    "endpoint status",
    "endpoint hashkv",
    "role grant-permission",
    "role revoke-permission",
];

static NAME: LazyLock<String> = LazyLock::new(program::name);

/// Whether this process was invoked as `etcdctl` or `etcdutl`.
pub fn is_active() -> bool {
    *NAME == "etcdctl" || is_etcdutl()
}

/// Whether this process was invoked as `etcdutl`.
pub fn is_etcdutl() -> bool {
    *NAME == "etcdutl"
}

/// Adds the flags that only the tool has.
pub fn adapt_definition(root: Command) -> Command {
    // Ignored: a data directory that is in use is refused at once.
    let timeout = Arg::new("timeout").long("timeout").value_parser(args::duration_or_zero);
    if is_etcdutl() { root.arg(timeout.global(true).hide(true)) } else { root }
}

/// Returns the only subcommand that begins with `word`, as in `user del`.
pub fn abbreviated<'a>(parent: &'a Command, word: &OsStr) -> Option<&'a Command> {
    let word = word.to_str().filter(|word| is_active() && !word.is_empty())?;
    let mut found = parent.get_subcommands().filter(|command| {
        let name = command.get_name();
        !OWN_COMMANDS.contains(&name)
            && command.get_all_aliases().chain([name]).any(|name| name.starts_with(word))
    });
    found.next().filter(|_| found.next().is_none())
}

/// Rewrites a command line of the tool into the one that means the same to `command`.
///
/// # Errors
/// Fails if the tool rejects the line, and `command` would not.
pub fn adapt_line(line: &mut CommandLine, command: &Command) -> std::result::Result<(), clap::Error> {
    let path = line.path.join(" ");
    let path = path.as_str();
    let first = line.arguments.first().map(|word| word.to_string_lossy());
    if is_etcdutl()
        && let Some(name) = line.path.first().map(String::as_str).or(first.as_deref())
        && !(ETCDUTL_COMMANDS.contains(&name) || name == "help" || name.starts_with('-'))
    {
        let text =
            format!("etcdutl {name} is not supported: data directories have another format than in etcd");
        return Err(error(ErrorKind::InvalidSubcommand, &text));
    }
    let lacks_command = command.has_subcommands() && first.is_none_or(|word| word == "options");
    if lacks_command || line.arguments.iter().any(|word| is_help(word)) {
        line.arguments = vec!["--help".into()];
        return Ok(());
    }
    if let Some((name, _)) = line.arguments.iter().find_map(|word| split_flag(word)) {
        return Err(error(ErrorKind::InvalidSubcommand, &format!("unknown flag: {}", name.escape_ascii())));
    }
    for flag in DEFAULT_IF_EMPTY {
        if line.get(flag).is_some_and(OsStr::is_empty) {
            line.remove(flag);
        }
    }
    if ALWAYS_TEXT.contains(&path) {
        line.remove("write-out");
        line.set("write-out", Some("simple".into()));
    }
    let is_not_positive =
        |text: &OsStr| text.to_string_lossy().parse::<i64>().is_ok_and(|number| number <= 0);
    match path {
        "defrag" if is_etcdutl() && line.get("data-dir").is_none() => {
            return Err(error(ErrorKind::NoEquals, "--data-dir is required"));
        }
        "completion" if line.arguments.len() != 1 => {
            return Err(error(ErrorKind::InvalidSubcommand, "expected the name of one shell"));
        }
        "get" | "make-mirror" => line.flags.retain(|(name, value)| {
            !(name.ends_with("rev")
                && value.as_ref().is_some_and(|value| value != "0" && is_not_positive(value)))
        }),
        "lock" if line.get("ttl").is_some_and(is_not_positive) => {
            line.remove("ttl");
            line.set("ttl", Some("60".into()));
        }
        "user add" if line.get("no-password").is_some() => line.remove("new-user-password"),
        "watch" => return adapt_watch(line),
        _ => {}
    }
    if command.has_subcommands() {
        return Ok(());
    }
    // `--` only ends the flags, wherever it stands.
    line.arguments.extend(line.escaped.take().unwrap_or_default());
    if IGNORE_SURPLUS.contains(&path) {
        line.arguments.truncate(command.get_positionals().count());
    }
    if !command.get_positionals().any(Arg::is_last_set) {
        line.escaped = Some(std::mem::take(&mut line.arguments));
    }
    Ok(())
}

/// Takes the range from the environment. `FOLKMOOT_WATCH_KEY` is not read, because `watch` sets it for its child.
fn adapt_watch(line: &mut CommandLine) -> std::result::Result<(), clap::Error> {
    let variable = |name| env::var_os(name).filter(|value: &OsString| !value.is_empty());
    let refuse = |text| Err(error(ErrorKind::ArgumentConflict, text));
    match (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(_)) => return refuse("ETCDCTL_WATCH_RANGE_END requires ETCDCTL_WATCH_KEY"),
        _ if line.get("interactive").is_some() => {
            line.arguments.clear();
            line.remove("prefix");
        }
        _ if line.escaped.as_ref().is_some_and(Vec::is_empty) => return refuse("command missing after --"),
        (Some(_), _) if !line.arguments.is_empty() => {
            return refuse("key given twice: unset ETCDCTL_WATCH_KEY");
        }
        (key, end) => line.arguments.extend(key.into_iter().chain(end)),
    }
    Ok(())
}

/// Prints the help, or converts an error in the command line to a failure with the tool's exit code.
pub fn report(error: &clap::Error) -> Result<()> {
    if !error.use_stderr() {
        return Ok(error.print()?);
    }
    let culprit = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let exit = match (error.kind(), culprit.split(' ').next().unwrap_or_default()) {
        (
            ErrorKind::MissingRequiredArgument | ErrorKind::ArgumentConflict | ErrorKind::UnknownArgument,
            _,
        )
        | (_, "--lease" | "--cacert" | "--cert" | "--key") => EtcdExit::BadArguments,
        (_, "<REVISION>" | "<SHELL>" | "<FILE>") => EtcdExit::Error,
        (_, name) if name.starts_with('<') => EtcdExit::BadArguments,
        (ErrorKind::InvalidValue, _) => EtcdExit::BadFeature,
        _ => EtcdExit::Error,
    };
    Err(Failure::usage(error.to_string().trim_start_matches("error: ").trim_end()).with_etcd_exit(exit))
}
