//! Parses command lines in the syntax of etcdctl, which is wider than that of clap.
//!
//! A flag may stand before its command, a value may begin with a hyphen, and a switch may have a value, as in
//! `--prefix=false`. If clap parsed that value, the switch would count as present and conflict with other flags. So the
//! words are sorted into a [`CommandLine`] first, and clap parses its canonical form.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command, Parser};
use folkmoot_text::check_addresses;

pub use self::sorted::{CommandLine, find_flag, is_help, split_flag, takes_next_word};
use crate::conventions::conventions;
use crate::words;

mod abbreviations;
mod advice;
pub mod etcd_tools;
mod formats;
mod sorted;
pub mod vocabulary;

/// The ids of the arguments that list addresses of members.
const ADDRESS_LISTS: [&str; 5] =
    ["endpoints", "from", "initial_advertise_peer_urls", "initial_cluster", "peer_urls"];

/// Like [`Parser::try_parse_from`], but for the syntax of etcdctl.
pub fn parse<C: Parser>(words: Vec<OsString>) -> Result<C, clap::Error> {
    parse_with(C::command(), words)
}

/// Like [`parse`], with a variant of the definition of `C`.
pub fn parse_with<C: Parser>(root: Command, mut words: Vec<OsString>) -> Result<C, clap::Error> {
    let root = etcd_tools::adapt_definition(root);
    let has_program = !root.is_no_binary_name_set() && !words.is_empty();
    let program = if has_program { Some(words.remove(0)) } else { None };

    let after_user = advice::word_after_user(&words);
    let line = canonical_line(&root, words)?;
    let path = line.path.join(" ");
    let matches = root.try_get_matches_from(program.into_iter().chain(line.into_words()));
    let matches = matches.map_err(|error| advice::amend(error, &path, after_user.as_deref()))?;
    if conventions().refuses_missing_format {
        formats::check(&matches)?;
    }
    check_address_lists(&matches)?;
    C::from_arg_matches(&matches)
}

/// Refuses credentials in the addresses of members, which also appear in results and in the member list.
fn check_address_lists(matches: &ArgMatches) -> Result<(), clap::Error> {
    for id in ADDRESS_LISTS {
        let Ok(Some(values)) = matches.try_get_raw(id) else { continue };
        let list = Vec::from_iter(values.map(|value| value.to_string_lossy())).join(",");
        if let Err(reason) = check_addresses(&list) {
            return Err(clap::Error::raw(ErrorKind::ValueValidation, format!("{reason}; argument={id}\n")));
        }
    }
    matches.subcommand().map_or(Ok(()), |(_, inner)| check_address_lists(inner))
}

/// Returns the line that clap parses in place of `words`, which do not include the program.
pub fn canonical_line(root: &Command, mut words: Vec<OsString>) -> Result<CommandLine, clap::Error> {
    let (commands, spelling) = take_commands(root, &mut words);
    let mut line = CommandLine::sort(&commands, words)?;
    if conventions().rewrites_command_line {
        etcd_tools::adapt_line(&mut line, commands[commands.len() - 1])?;
    }
    if conventions().accepts_guesses {
        vocabulary::adapt_line(&mut line, &commands, &spelling)?;
    }
    Ok(line)
}

/// Parses a line of input, in which words may be quoted. Its first word is the command, not the program.
///
/// # Errors
/// Returns the reason, on one line.
pub fn parse_input<C: Parser>(line: &[u8]) -> Result<C, String> {
    let words = words::split(line)?;
    parse(words.into_iter().map(OsString::from_vec).collect()).map_err(|error| first_line(&error))
}

/// Returns the first line of the message, without the usage text after it.
fn first_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let line = text.lines().next().unwrap_or_default();
    line.trim_start_matches("error: ").trim_end_matches(':').to_owned()
}

/// Removes the names of the command and its subcommand from `words`. Returns their definitions, after `root`, and the
/// last of the names as it was written.
pub fn take_commands<'a>(root: &'a Command, words: &mut Vec<OsString>) -> (Vec<&'a Command>, String) {
    let mut commands = vec![root];
    let mut spelling = String::new();
    // The plural of a command implies its subcommand `list`, unless another subcommand follows.
    let mut implied = None;
    let mut at = 0;
    while let Some(word) = words.get_mut(at).filter(|word| *word != "--") {
        if let Some((name, value)) = split_flag(word) {
            // Skips a flag and its value. A flag that is unknown so far may belong to a later command, and is assumed
            // to have a value, as in etcdctl.
            let has_value = !is_help(word) && find_flag(&commands, name).is_none_or(takes_next_word);
            let value_is_next_word = has_value && value.is_none();
            at += if value_is_next_word { 2 } else { 1 };
            continue;
        }

        // Lines of input, such as those of `txn`, have no abbreviations.
        if conventions().accepts_abbreviations && !root.is_no_binary_name_set() {
            let group = commands[1..].last().map(|command| command.get_name());
            if let Some(name) = abbreviations::expand(group, &word.to_string_lossy()) {
                *word = name.into();
            }
        }

        let Some((command, implied_list)) =
            find_command(commands[commands.len() - 1], &word.to_string_lossy())
        else {
            break;
        };
        commands.push(command);
        implied = implied_list;
        spelling = words.remove(at).to_string_lossy().into_owned();
    }

    commands.extend(implied);
    (commands, spelling)
}

/// Returns the subcommand that `word` selects. If the word is a plural, also returns that command's `list`.
fn find_command<'a>(parent: &'a Command, word: &str) -> Option<(&'a Command, Option<&'a Command>)> {
    if !conventions().accepts_guesses {
        return Some((parent.find_subcommand(word)?, None));
    }
    match vocabulary::find_command(parent, word) {
        Some(command) => Some((command, None)),
        None => vocabulary::find_plural(parent, word).map(|(group, list)| (group, Some(list))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Parser, Debug, Default, PartialEq, Eq)]
    struct Line {
        #[arg(short, long, conflicts_with = "from_key")]
        prefix: bool,
        #[arg(long)]
        from_key: bool,
        #[arg(trailing_var_arg = true)]
        child: Vec<String>,
    }

    fn parsed(line: &str) -> Result<Line, ErrorKind> {
        parse(["program"].into_iter().chain(line.split(' ')).map(OsString::from).collect())
            .map_err(|error| error.kind())
    }

    #[test]
    fn a_switch_takes_a_boolean_after_an_equals_sign() {
        assert_eq!(parsed("--prefix=true"), Ok(Line { prefix: true, ..Line::default() }));
        assert_eq!(parsed("--prefix=false --from-key=1"), Ok(Line { from_key: true, ..Line::default() }));
        for line in ["--prefix --prefix=false", "--prefix=true --prefix=false"] {
            assert_eq!(parsed(line), Ok(Line::default()), "{line}");
        }
        assert_eq!(parsed("--prefix=false --prefix"), Ok(Line { prefix: true, ..Line::default() }));
        assert_eq!(parsed("--prefix=true --from-key=true"), Err(ErrorKind::ArgumentConflict));
        assert_eq!(parsed("--prefix=perhaps"), Err(ErrorKind::TooManyValues));
    }

    #[test]
    fn the_arguments_of_a_child_are_unchanged() {
        let child = ["ls", "--prefix=false"].map(String::from).into();
        assert_eq!(parsed("--prefix=false ls --prefix=false"), Ok(Line { child, ..Line::default() }));
    }
}
