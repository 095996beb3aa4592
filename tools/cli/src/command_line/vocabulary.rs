//! The words that a user may guess, and the commands, flags and values that they mean (decision 60).
//!
//! Each rule applies to every command, so a new command declares nothing. None applies under the names of etcd's tools.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::sorted::{CommandLine, error, find_flag, split_flag};
use crate::units::Unit;

const LIST: &[&str] = &["list", "ls"];
/// A command with one of the names in a row also has the others.
pub const SYNONYMS: [&[&str]; 9] = [
    &["delete", "del", "remove", "rm"],
    LIST,
    &["put", "set"],
    &["get", "show"],
    &["add", "create"],
    &["registry", "service"],
    &["locks", "elections", "leaders"],
    &["timetolive", "ttl"],
    &["keep-alive", "keepalive"],
];
/// Flags, each with the other spelling that it also has.
const FLAG_SYNONYMS: [(&str, &str); 2] = [("rev", "--revision"), ("namespace", "-n")];
/// etcdctl's name for `delete`. Only after it, a second argument is the end of a range.
const RANGE_DELETE: &str = "del";

/// Arguments that a user may join with their value: the command, the position, the separator, and the refusal.
const JOINED_VALUES: [(&str, usize, u8, &str); 3] = [
    ("put", 0, b'=', "the key contains '=', and no value follows: write KEY VALUE"),
    ("config set", 1, b'=', "the path contains '=': write PATH VALUE, for one item at a time"),
    ("user passwd", 0, b':', "the name contains ':': write only NAME, and enter the password at the prompt"),
];

/// Words that a user may take for a subcommand, in any case. Each stands for its synonyms too.
pub const VERBS: [&str; 29] = [
    "list",
    "help",
    "get",
    "put",
    "add",
    "delete",
    "status",
    "info",
    "describe",
    "watch",
    "acquire",
    "release",
    "unlock",
    "campaign",
    "resign",
    "observe",
    "run",
    "pause",
    "resume",
    "break",
    "revoke",
    "free",
    "force-release",
    "clear",
    "holders",
    "who",
    "current",
    "step-down",
    "stop",
];

/// A command whose first argument is a name, in the place where other commands have a subcommand.
struct NameTaker {
    command: &'static str,
    /// The command that `COMMAND list` means.
    listing: &'static [&'static str],
    /// The tip for a verb that is refused.
    advice: &'static str,
}

const LOCK_ADVICE: &str =
    "`folkmoot lock NAME` holds a lock until it is stopped; `folkmoot locks` lists the holders";
const LEADER_ADVICE: &str =
    "`folkmoot elect NAME VALUE` campaigns until it is stopped; `folkmoot leader NAME` prints the leader";
const JOB_ADVICE: &str = "`folkmoot job` shows, starts, pauses and deletes jobs";
const NAME_TAKERS: [NameTaker; 5] = [
    NameTaker { command: "lock", listing: &["locks"], advice: LOCK_ADVICE },
    NameTaker { command: "locks", listing: &["locks"], advice: LOCK_ADVICE },
    NameTaker { command: "elect", listing: &["locks"], advice: LEADER_ADVICE },
    NameTaker { command: "leader", listing: &["locks"], advice: LEADER_ADVICE },
    NameTaker { command: "every", listing: &["job", "list"], advice: JOB_ADVICE },
];

/// Returns whether two words are equal, or names of the same command.
pub(super) fn are_synonyms(one: &str, other: &str) -> bool {
    one == other || SYNONYMS.iter().any(|names| names.contains(&one) && names.contains(&other))
}

/// Returns the subcommand that has `word` as its name or as a synonym.
pub fn find_command<'a>(parent: &'a Command, word: &str) -> Option<&'a Command> {
    parent.find_subcommand(word).or_else(|| {
        let synonyms = SYNONYMS.iter().find(|names| names.contains(&word))?;
        synonyms.iter().find_map(|name| parent.find_subcommand(name))
    })
}

/// Returns the command that a plural such as `members` names, with its subcommand `list`.
pub(super) fn find_plural<'a>(parent: &'a Command, word: &str) -> Option<(&'a Command, &'a Command)> {
    let group = find_command(parent, word.strip_suffix('s')?)?;
    Some((group, group.find_subcommand("list")?))
}

/// Returns whether `spelling`, which includes its hyphens, is a synonym of the flag `long`.
pub(super) fn is_flag_synonym(long: &str, spelling: &[u8]) -> bool {
    FLAG_SYNONYMS.iter().any(|(name, synonym)| *name == long && synonym.as_bytes() == spelling)
}

/// Returns whether an argument may have been meant as a subcommand.
pub fn resembles_subcommand(word: &OsStr) -> bool {
    is_list(word) || word == "help"
}

fn is_list(word: &OsStr) -> bool {
    LIST.iter().any(|name| word == *name)
}

fn is_verb(word: &OsStr) -> bool {
    let word = word.to_string_lossy().to_ascii_lowercase();
    VERBS.iter().any(|verb| are_synonyms(verb, &word))
}

/// Rewrites a line into the one that clap accepts for it. `commands` lead from the root to the selected command, which
/// the user has written as `spelling`.
///
/// # Errors
/// Fails if a value has an invalid unit, or if the line would do something that its author is unlikely to mean.
pub(super) fn adapt_line(
    line: &mut CommandLine,
    commands: &[&Command],
    spelling: &str,
) -> Result<(), clap::Error> {
    refuse_unintended_range(line, spelling)?;
    refuse_joined_value(line)?;

    if let Some(taker) = NAME_TAKERS.iter().find(|taker| line.path == [taker.command]) {
        if line.arguments.first().is_some_and(|word| is_verb(word)) {
            return follow_verb(line, commands[0], taker);
        }
        unescape_name(line, commands[commands.len() - 1]);
    }

    for (long, value) in &mut line.flags {
        let name = format!("--{long}");
        if let (Some(flag), Some(value)) = (find_flag(commands, name.as_bytes()), value) {
            remove_unit(flag, &name, value)?;
        }
    }

    // Unknown flags have remained among the arguments, for clap to report.
    let arguments = line.arguments.iter_mut().take_while(|word| !is_flag(word));
    let values = arguments.chain(line.escaped.iter_mut().flatten());
    for (argument, value) in commands[commands.len() - 1].get_positionals().zip(values) {
        remove_unit(argument, &format!("<{}>", placeholder(argument)), value)?;
    }
    Ok(())
}

/// Refuses `rm a z`, which looks as if it deleted two keys, but would delete all keys between them. Also refuses an
/// empty end of a range, which is often a variable that is not set.
fn refuse_unintended_range(line: &CommandLine, spelling: &str) -> Result<(), clap::Error> {
    if !matches!(&line.path[..], [name] if are_synonyms(name, RANGE_DELETE)) {
        return Ok(());
    }
    if line.get("range-end").is_some_and(OsStr::is_empty) {
        let text = "--range-end is empty: name the first key to keep, or use --from-key";
        return Err(error(ErrorKind::InvalidValue, text));
    }
    if spelling == RANGE_DELETE {
        return Ok(());
    }

    let arguments = line.arguments.iter().take_while(|word| !is_flag(word));
    let keys: Vec<_> = arguments.chain(line.escaped.iter().flatten()).collect();
    if keys.len() < 2 {
        return Ok(());
    }
    let text = format!(
        "{spelling} takes one key: run it once for each key, or select a range with --prefix or --range-end END"
    );
    Err(error(ErrorKind::InvalidValue, &text))
}

/// Refuses `put k=v`, which would wait for the value of the key `k=v`. The word is not repeated: it may hold a secret.
fn refuse_joined_value(line: &CommandLine) -> Result<(), clap::Error> {
    let path = line.path.join(" ");
    let Some((_, position, separator, refusal)) = JOINED_VALUES.iter().find(|(command, ..)| *command == path)
    else {
        return Ok(());
    };

    let argument = line.arguments.iter().take_while(|word| !is_flag(word)).nth(*position);
    let is_joined = argument.is_some_and(|word| word.as_bytes().contains(separator));
    // A key may be any text, so only the lack of a value makes it suspect.
    let word_count = line.arguments.len() + line.escaped.as_ref().map_or(0, Vec::len);
    let is_complete_put = path == "put" && (word_count > 1 || line.get("ignore-value").is_some());
    if !is_joined || is_complete_put {
        return Ok(());
    }

    let text =
        format!("{refusal}\n\n  tip: if the '{}' belongs to it, put -- before it", char::from(*separator));
    Err(error(ErrorKind::InvalidValue, &text))
}

/// Makes `lock list` list the locks, and `lock help` print the help. The first argument of `line` is a verb.
///
/// # Errors
/// Fails for other verbs, and for a listing with a flag or a `--` that suggests that the verb was meant as a name.
fn follow_verb(line: &mut CommandLine, root: &Command, taker: &NameTaker) -> Result<(), clap::Error> {
    let verb = line.arguments.remove(0);
    if verb == "help" {
        line.arguments = vec!["--help".into()];
        return Ok(());
    }

    let mut listing = vec![root];
    for name in taker.listing {
        listing.extend(listing[listing.len() - 1].find_subcommand(name));
    }
    let has_all_flags =
        line.flags.iter().all(|(long, _)| find_flag(&listing, format!("--{long}").as_bytes()).is_some());
    if is_list(&verb) && has_all_flags && line.escaped.is_none() {
        line.path = taker.listing.iter().map(|name| (*name).to_owned()).collect();
        return Ok(());
    }

    let NameTaker { command, advice, .. } = taker;
    let verb = verb.display();
    let text = format!(
        "{command} takes a name, and '{verb}' looks like a subcommand\n\n  tip: {advice}\n  \
         tip: if it is the name, put -- between the flags and the name: `folkmoot {command} -- {verb}`"
    );
    Err(error(ErrorKind::InvalidSubcommand, &text))
}

/// Supports `elect -- list VALUE -- COMMAND`. In such a command, clap takes all words after `--` for the child's.
fn unescape_name(line: &mut CommandLine, command: &Command) {
    if !line.arguments.is_empty() || !command.get_positionals().any(Arg::is_last_set) {
        return;
    }
    let Some(escaped) = line.escaped.take_if(|words| words.first().is_some_and(|word| is_verb(word))) else {
        return;
    };

    let mut parts = escaped.splitn(2, |word| word == "--").map(<[_]>::to_vec);
    line.arguments = parts.next().unwrap_or_default();
    line.escaped = parts.next();
}

fn is_flag(word: &OsStr) -> bool {
    split_flag(word).is_some()
}

/// Returns the name of an argument's value in the help.
pub fn placeholder(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// Replaces a value such as `1m` by the plain number that `argument` takes.
fn remove_unit(argument: &Arg, name: &str, value: &mut OsString) -> Result<(), clap::Error> {
    let Some(unit) = Unit::of(placeholder(argument)) else { return Ok(()) };
    let text = value.to_string_lossy();
    if text.parse::<i128>().is_ok() {
        return Ok(());
    }

    let invalid =
        |reason| error(ErrorKind::ValueValidation, &format!("invalid value '{text}' for '{name}': {reason}"));
    let number = unit.count(&text).map_err(invalid)?;
    *value = number.to_string().into();
    Ok(())
}
