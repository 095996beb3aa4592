//! The words that a user may guess, and the commands, flags and values that they mean (decision 60).
//!
//! Each rule applies to every command, so a new command declares nothing. None applies under the names of etcd's tools.

use std::ffi::{OsStr, OsString};

use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::sorted::{CommandLine, error, find_flag};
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
const FLAG_SYNONYMS: [(&str, &str); 1] = [("rev", "revision")];
/// Commands whose first argument is a name, each with the command that `COMMAND list` means.
const LISTINGS: [(&str, &[&str]); 5] = [
    ("lock", &["locks"]),
    ("locks", &["locks"]),
    ("elect", &["locks"]),
    ("leader", &["locks"]),
    ("every", &["job", "list"]),
];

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

/// Returns whether `spelling` is a synonym of the flag `long`.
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

/// Rewrites a line into the one that clap accepts for it. `commands` lead from the root to the selected command.
///
/// # Errors
/// Fails if a value has an invalid unit.
pub(super) fn adapt_line(line: &mut CommandLine, commands: &[&Command]) -> Result<(), clap::Error> {
    if redirect(line, commands[0]).is_some() {
        return Ok(());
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

/// Makes `lock list` list the locks, and `lock help` print the help, instead of waiting for a lock with that name.
///
/// Returns `None` and changes nothing if the word is a name: `--` or another argument follows, or the line has a flag
/// that the listing lacks.
fn redirect(line: &mut CommandLine, root: &Command) -> Option<()> {
    let (_, listing) = LISTINGS.iter().find(|(name, _)| line.path == [*name])?;
    let mut commands = vec![root];
    for name in *listing {
        commands.push(commands[commands.len() - 1].find_subcommand(name)?);
    }

    let (word, later_words) = line.arguments.split_first()?;
    let is_only_argument = line.escaped.is_none() && later_words.first().is_none_or(|word| is_flag(word));
    let has_flags =
        line.flags.iter().all(|(long, _)| find_flag(&commands, format!("--{long}").as_bytes()).is_some());
    if !(resembles_subcommand(word) && is_only_argument && has_flags) {
        return None;
    }

    if is_list(word) {
        line.path = listing.iter().map(|name| (*name).to_owned()).collect();
        line.arguments.remove(0);
    } else {
        line.arguments = vec!["--help".into()];
    }
    Some(())
}

fn is_flag(word: &OsStr) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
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
