//! The command lines that etcdctl and etcdutl 3.7 accept or reject, unlike Folkmoot under its own name.

use std::env;
use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};

use super::sorted::{CommandLine, error, is_help, split_flag};
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::values::duration_or_zero;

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
/// TTL of `lock` in seconds, if `--ttl` is zero or negative.
const LOCK_TTL_FALLBACK: &str = "60";

type LineResult = std::result::Result<(), clap::Error>;

/// Adds the flags that only the tool has.
pub(super) fn adapt_definition(root: Command) -> Command {
    if !conventions().has_only_offline_commands {
        return root;
    }
    // Ignored: a data directory that is in use is refused at once.
    let timeout = Arg::new("timeout").long("timeout").value_parser(duration_or_zero);
    root.arg(timeout.global(true).hide(true))
}

/// Rewrites a command line of the tool into the one that means the same to `command`.
///
/// # Errors
/// Fails if the tool rejects the line, and `command` would not.
pub(super) fn adapt_line(line: &mut CommandLine, command: &Command) -> LineResult {
    if conventions().has_only_offline_commands {
        require_offline_command(line)?;
    }

    // A command without its subcommand prints the help.
    let lacks_command =
        command.has_subcommands() && line.arguments.first().is_none_or(|word| word == "options");
    if lacks_command || line.arguments.iter().any(|word| is_help(word)) {
        line.arguments = vec!["--help".into()];
        return Ok(());
    }
    // Sorting has removed the known flags from the arguments.
    if let Some((name, _)) = line.arguments.iter().find_map(|word| split_flag(word)) {
        return Err(error(ErrorKind::InvalidSubcommand, &format!("unknown flag: {}", name.escape_ascii())));
    }

    let path = line.path.join(" ");
    adapt_common_flags(line, &path);
    if path == "watch" {
        return adapt_watch(line);
    }
    adapt_own_flags(line, &path)?;
    if !command.has_subcommands() {
        adapt_arguments(line, &path, command);
    }
    Ok(())
}

/// Fails if the line names a command that is not available under the name `etcdutl`.
fn require_offline_command(line: &CommandLine) -> LineResult {
    // An unknown command has remained among the arguments.
    let first_argument = line.arguments.first().map(|word| word.to_string_lossy());
    let Some(name) = line.path.first().map(String::as_str).or(first_argument.as_deref()) else {
        return Ok(());
    };

    if ETCDUTL_COMMANDS.contains(&name) || name == "help" || name.starts_with('-') {
        return Ok(());
    }
    let text = format!("etcdutl {name} is not supported: data directories have another format than in etcd");
    Err(error(ErrorKind::InvalidSubcommand, &text))
}

/// Adapts the flags that several commands have.
fn adapt_common_flags(line: &mut CommandLine, path: &str) {
    for flag in DEFAULT_IF_EMPTY {
        if line.get(flag).is_some_and(OsStr::is_empty) {
            line.remove(flag);
        }
    }

    if ALWAYS_TEXT.contains(&path) {
        line.remove("write-out");
        line.set("write-out", Some("simple".into()));
    }
}

/// Adapts the flags of the command at `path`.
fn adapt_own_flags(line: &mut CommandLine, path: &str) -> LineResult {
    match path {
        "defrag" if conventions().has_only_offline_commands && line.get("data-dir").is_none() => {
            return Err(error(ErrorKind::NoEquals, "--data-dir is required"));
        }
        "completion" if line.arguments.len() != 1 => {
            return Err(error(ErrorKind::InvalidSubcommand, "expected the name of one shell"));
        }
        // Drops negative revisions, so that these flags have their default.
        "get" | "make-mirror" => line.flags.retain(|(name, value)| {
            let is_revision = name.ends_with("rev");
            let is_negative = value.as_ref().is_some_and(|value| value != "0" && is_not_positive(value));
            !(is_revision && is_negative)
        }),
        "lock" if line.get("ttl").is_some_and(is_not_positive) => {
            line.remove("ttl");
            line.set("ttl", Some(LOCK_TTL_FALLBACK.into()));
        }
        "user add" if line.get("no-password").is_some() => line.remove("new-user-password"),
        _ => {}
    }
    Ok(())
}

fn is_not_positive(text: &OsStr) -> bool {
    text.to_string_lossy().parse::<i64>().is_ok_and(|number| number <= 0)
}

/// Merges the positional arguments before and after `--`, and drops surplus ones where etcdctl ignores them.
fn adapt_arguments(line: &mut CommandLine, path: &str, command: &Command) {
    // `--` only ends the flags, wherever it stands.
    line.arguments.extend(line.escaped.take().unwrap_or_default());
    if IGNORE_SURPLUS.contains(&path) {
        line.arguments.truncate(command.get_positionals().count());
    }

    // Moves all arguments behind `--`, where clap cannot mistake one that begins with a hyphen for a flag. This is not
    // possible if the command reserves that place for an argument of its own.
    if !command.get_positionals().any(Arg::is_last_set) {
        line.escaped = Some(std::mem::take(&mut line.arguments));
    }
}

/// Takes the range from the environment. `FOLKMOOT_WATCH_KEY` is not read, because `watch` sets it for its child.
fn adapt_watch(line: &mut CommandLine) -> LineResult {
    let variable = |name| env::var_os(name).filter(|value: &OsString| !value.is_empty());
    let refuse = |text| Err(error(ErrorKind::ArgumentConflict, text));
    let key = variable("ETCDCTL_WATCH_KEY");
    let range_end = variable("ETCDCTL_WATCH_RANGE_END");
    if key.is_none() && range_end.is_some() {
        return refuse("ETCDCTL_WATCH_RANGE_END requires ETCDCTL_WATCH_KEY");
    }

    // An interactive watch reads its ranges from standard input.
    if line.get("interactive").is_some() {
        line.arguments.clear();
        line.remove("prefix");
        return Ok(());
    }

    if line.escaped.as_ref().is_some_and(Vec::is_empty) {
        return refuse("command missing after --");
    }
    if key.is_some() && !line.arguments.is_empty() {
        return refuse("key given twice: unset ETCDCTL_WATCH_KEY");
    }
    line.arguments.extend(key);
    line.arguments.extend(range_end);
    Ok(())
}

/// Prints the help, or converts an error in the command line to a failure with the tool's exit code.
pub fn report(error: &clap::Error) -> Result<()> {
    if !error.use_stderr() {
        return Ok(error.print()?);
    }

    let invalid = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    // clap appends the placeholder of its value to a flag.
    let culprit = invalid.split(' ').next().unwrap_or_default();
    // The culprit is a flag, or a positional argument in angle brackets.
    let exit = match (error.kind(), culprit) {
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
