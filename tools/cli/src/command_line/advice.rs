//! Amends the errors of clap: adds advice for likely guesses, and removes words that may be secrets.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::sorted::split_flag;
use super::vocabulary::are_synonyms;
use crate::conventions::conventions;

/// Replaces a word that may be a secret.
const MASK: &str = "***";
/// Commands whose value or password may begin with a hyphen, and then looks like an unknown flag.
const TAKE_SECRETS: [&str; 4] = ["put", "config set", "user add", "user passwd"];

const LIKE_CONSULS_DEV: &str = "`folkmoot dev --trusted-network` replaces `consul agent -dev -client=0.0.0.0`; \
    see docs/guides/from-consul.md";

const REMOVE_INSTANCE: &str =
    "stop the process that registered the instance, or run `folkmoot registry drain SERVICE ID`";

const TOP_LEVEL: &str = "";
const ANY_COMMAND: &str = "*";
/// A command, the words that it refuses, and what to do instead. A word stands for its synonyms too.
const ADVICE: [(&str, &[&str], &str); 30] = [
    (TOP_LEVEL, &["health"], "`folkmoot status` checks the cluster and its applications"),
    (
        "cluster",
        &["status", "health", "list"],
        "`folkmoot inspect` checks the cluster, and lists its members",
    ),
    (TOP_LEVEL, &["list"], "`folkmoot get PREFIX --prefix --keys-only` lists keys"),
    (TOP_LEVEL, &["unlock"], "stop the holder, or revoke its lease: `folkmoot locks -w json` shows both"),
    (TOP_LEVEL, &["logs"], "a member logs to its standard error; `folkmoot history KEY` lists changes"),
    (TOP_LEVEL, &["consul"], LIKE_CONSULS_DEV),
    ("agent", &["-d", "-c", "--dev", "--client"], LIKE_CONSULS_DEV),
    (ANY_COMMAND, &["-o", "--output", "--json"], "-w selects the format, as in `-w json`"),
    ("put", &["--ttl"], "a key expires with its lease: run `folkmoot lease grant 30s`, and pass --lease ID"),
    ("lease", &["delete"], "`folkmoot lease revoke ID` ends a lease, and deletes its keys"),
    (
        "lease",
        &["renew", "refresh", "extend"],
        "`folkmoot lease keep-alive ID` renews a lease; --once does it once",
    ),
    ("lease grant", &["--ttl"], "the TTL is the argument: `folkmoot lease grant 10s`"),
    ("alarm", &["clear", "delete"], "`folkmoot alarm disarm` clears the alarms"),
    ("alarm list", &[MASK], "the list takes no argument; `folkmoot alarm disarm` clears the alarms"),
    (
        "compact",
        &["<REVISION>"],
        "the argument is a revision; for a time, start the members with --auto-compaction-retention=1h",
    ),
    (
        "leader",
        &["<NAME>"],
        "`folkmoot locks` lists the elections; `folkmoot inspect` shows the leader of the cluster",
    ),
    ("job", &["status"], "`folkmoot job list` shows all jobs, and `folkmoot job runs NAME` the runs of one"),
    ("job", &["stop"], "`folkmoot job pause NAME` lets no further tick start; a running tick continues"),
    ("registry", &["undrain", "resume"], "`folkmoot registry drain SERVICE ID --undo` ends a drain"),
    (
        "registry",
        &["status", "info", "describe"],
        "`folkmoot service show SERVICE` shows all about a service",
    ),
    ("registry", &["deregister", "unregister"], REMOVE_INSTANCE),
    ("registry delete", &[MASK], REMOVE_INSTANCE),
    (
        "registry register",
        &["--port"],
        "the address is an argument: `folkmoot registry register web HOST:PORT`",
    ),
    (
        "backup",
        &["create", "save"],
        "`folkmoot backup now` adds to the scheduled backups, and `folkmoot snapshot save FILE` writes a file",
    ),
    (
        "config",
        &["revert", "restore", "undo"],
        "`folkmoot config rollback NAMESPACE` takes the last change back",
    ),
    ("config", &["releases"], "`folkmoot config history NAMESPACE` lists the releases"),
    (
        "config get",
        &["--release", "--rev", "--at"],
        "`folkmoot config diff NAMESPACE RELEASE` shows how an earlier release differs from the newest",
    ),
    ("config", &["unset"], "`folkmoot config delete NAMESPACE PATH` deletes an item"),
    (
        "config",
        &["status"],
        "`folkmoot config readers NAMESPACE` shows the release that each application runs",
    ),
    ("config rollback", &[MASK], "--release N selects a release; `folkmoot config history` lists them"),
];

/// Returns the word after the value of `--user`, where a user may put the password by mistake.
pub(super) fn word_after_user(words: &[OsString]) -> Option<String> {
    let next = words.iter().enumerate().find_map(|(at, word)| match split_flag(word)? {
        (b"--user", Some(_)) => words.get(at + 1),
        (b"--user", None) => words.get(at + 2),
        _ => None,
    })?;
    Some(next.to_string_lossy().into_owned())
}

/// Amends an error in the line of the command at `path`, such as `config set`.
pub(super) fn amend(mut error: clap::Error, path: &str, after_user: Option<&str>) -> clap::Error {
    let Some(mut word) = refused_word(&error) else { return error };
    let is_unknown = error.kind() == ErrorKind::UnknownArgument;

    // A surplus argument is often a password, or the rest of a value without quotes (C-11).
    if is_unknown && !word.starts_with('-') {
        MASK.clone_into(&mut word);
        error.insert(ContextKind::InvalidArg, ContextValue::String(MASK.into()));
    }

    let resembles_flag = error.get(ContextKind::SuggestedArg).is_some();
    if let Some(advice) = advice(path, &word) {
        replace_tips(&mut error, advice);
    } else if takes_password_for_command(&error, after_user) {
        error.insert(ContextKind::InvalidSubcommand, ContextValue::String(MASK.into()));
        replace_tips(&mut error, "to log in, pass --user NAME, and enter the password at the prompt");
    } else if is_unknown && word != MASK && !resembles_flag && TAKE_SECRETS.contains(&path) {
        error.insert(ContextKind::InvalidArg, ContextValue::String(MASK.into()));
        replace_tips(
            &mut error,
            "the command has no such flag; put -- before a value that begins with a hyphen",
        );
    }
    error
}

/// Returns whether the error is about an unknown subcommand that may be a password, or contain one.
fn takes_password_for_command(error: &clap::Error, after_user: Option<&str>) -> bool {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return false };
    let resembles_command = error.get(ContextKind::SuggestedSubcommand).is_some();
    let is_suspect = word.contains(':') || (after_user == Some(word.as_str()) && !resembles_command);
    is_suspect && error.kind() == ErrorKind::InvalidSubcommand && conventions().accepts_guesses
}

/// Returns the subcommand, flag or argument that the error is about.
fn refused_word(error: &clap::Error) -> Option<String> {
    let context = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument | ErrorKind::ValueValidation | ErrorKind::MissingRequiredArgument => {
            ContextKind::InvalidArg
        }
        _ => return None,
    };
    // clap appends the placeholder of its value to a flag.
    error.get(context)?.to_string().split(' ').next().map(str::to_owned)
}

fn advice(path: &str, word: &str) -> Option<&'static str> {
    if !conventions().accepts_guesses {
        return None;
    }
    let (_, _, advice) = ADVICE.iter().find(|(command, guesses, _)| {
        [path, ANY_COMMAND].contains(command) && guesses.iter().any(|guess| are_synonyms(guess, word))
    })?;
    Some(advice)
}

/// clap's own tips go by spelling alone, so they suggest `register` for `deregister`.
fn replace_tips(error: &mut clap::Error, tip: &'static str) {
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}
