//! Parses command lines in the syntax of etcdctl, which is wider than that of clap.
//!
//! A flag may stand before its command, a value may begin with a hyphen, and a switch may have a value, as in
//! `--prefix=false`. If clap parsed that value, the switch would count as present and conflict with other flags. So the
//! words are sorted into a [`CommandLine`] first, and clap parses its canonical form.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Parser};
use folkmoot_server::config::parse_bool;

use crate::etcd_tools;

/// The words of a command line, by their role.
#[derive(Default)]
pub struct CommandLine {
    /// Names of the command and its subcommand.
    pub path: Vec<String>,
    /// Long names of the flags, with their values.
    pub flags: Vec<(String, Option<OsString>)>,
    /// Other words before `--`, including unknown flags.
    pub arguments: Vec<OsString>,
    /// Words after `--`.
    pub escaped: Option<Vec<OsString>>,
}

/// Like [`Parser::try_parse_from`], but for the syntax of etcdctl.
pub fn parse<C: Parser>(mut words: Vec<OsString>) -> Result<C, clap::Error> {
    let mut root = C::command();
    if etcd_tools::is_active() {
        root = etcd_tools::adapt_definition(root);
    }
    let program = (!root.is_no_binary_name_set() && !words.is_empty()).then(|| words.remove(0));
    let commands = take_commands(&root, &mut words);
    let mut line = CommandLine::sort(&commands, words)?;
    if etcd_tools::is_active() {
        etcd_tools::adapt_line(&mut line, commands[commands.len() - 1])?;
    }
    let matches = root.try_get_matches_from(program.into_iter().chain(line.into_words()));
    C::from_arg_matches(&matches.map_err(hide_surplus_argument)?)
}

/// A surplus argument is often a password, or the rest of a value without quotes (C-11).
fn hide_surplus_argument(mut error: clap::Error) -> clap::Error {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    if error.kind() == ErrorKind::UnknownArgument && argument.is_some_and(|word| !word.starts_with('-')) {
        error.insert(ContextKind::InvalidArg, ContextValue::String("***".into()));
    }
    error
}

/// Removes the names of the command and its subcommand from `words`. Returns their definitions, after `root`.
fn take_commands<'a>(root: &'a Command, words: &mut Vec<OsString>) -> Vec<&'a Command> {
    let mut commands = vec![root];
    let mut at = 0;
    while let Some(word) = words.get(at).filter(|word| *word != "--") {
        let parent = commands[commands.len() - 1];
        if let Some((name, value)) = split_flag(word) {
            // As in etcdctl, the flag of a later command is assumed to have a value.
            let has_value = !is_help(word) && find_flag(&commands, name).is_none_or(takes_next_word);
            at += if value.is_none() && has_value { 2 } else { 1 };
        } else if let Some(command) =
            parent.find_subcommand(word).or_else(|| etcd_tools::abbreviated(parent, word))
        {
            commands.push(command);
            words.remove(at);
        } else {
            break;
        }
    }
    commands
}

/// Splits `--name=value`, `-n=value` or `-nvalue`. The name keeps its hyphens. Returns `None` for other words.
pub fn split_flag(word: &OsStr) -> Option<(&[u8], Option<&OsStr>)> {
    let word = word.as_bytes();
    let (name, rest) = word.split_at(match word {
        [b'-', b'-', ..] => word.iter().position(|&byte| byte == b'=').unwrap_or(word.len()),
        [b'-', _, ..] => 2,
        _ => return None,
    });
    Some((name, (!rest.is_empty()).then(|| OsStr::from_bytes(rest.strip_prefix(b"=").unwrap_or(rest)))))
}

/// Whether the word requests the help. clap defines these flags only when it parses.
pub fn is_help(word: &OsStr) -> bool {
    word == "-h" || word == "--help"
}

fn find_flag<'a>(commands: &[&'a Command], name: &[u8]) -> Option<&'a Arg> {
    commands.iter().rev().flat_map(|command| command.get_arguments()).find(|flag| match name {
        [b'-', b'-', long @ ..] => flag.get_long().map(str::as_bytes) == Some(long),
        _ => flag.get_short() == Some(char::from(name[1])),
    })
}

fn takes_next_word(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

impl CommandLine {
    fn sort(commands: &[&Command], words: Vec<OsString>) -> Result<Self, clap::Error> {
        let path = commands[1..].iter().map(|command| command.get_name().to_owned()).collect();
        let mut line = Self { path, ..Self::default() };
        // The flags after the name of a child process are its own. etcdctl requires `--` for that.
        let child = commands[commands.len() - 1].get_positionals().position(Arg::is_trailing_var_arg_set);
        let child = child.filter(|_| !etcd_tools::is_active());
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let known = split_flag(&word).and_then(|(name, value)| {
                let flag = find_flag(commands, name)?;
                Some((flag, flag.get_long()?, value.map(OsStr::to_owned)))
            });
            match known {
                _ if child.is_some_and(|child| line.arguments.len() > child) => line.arguments.push(word),
                None if word == "--" => line.escaped = Some(words.by_ref().collect()),
                None => line.arguments.push(word),
                Some((flag, long, None)) if takes_next_word(flag) => {
                    let missing = || error(ErrorKind::NoEquals, &format!("--{long} requires a value"));
                    line.set(long, Some(words.next().ok_or_else(missing)?));
                }
                Some((flag, long, Some(value))) if !flag.get_action().takes_values() => {
                    line.remove(long);
                    match value.to_str().and_then(parse_bool) {
                        Some(true) => line.set(long, None),
                        Some(false) => {}
                        None => line.set(long, Some(value)),
                    }
                }
                Some((_, long, value)) => line.set(long, value),
            }
        }
        Ok(line)
    }

    /// Appends a flag, which overrides its earlier occurrences.
    pub fn set(&mut self, long: &str, value: Option<OsString>) {
        self.flags.push((long.to_owned(), value));
    }

    /// Returns the last value of a flag; it is empty for a switch.
    pub fn get(&self, long: &str) -> Option<&OsStr> {
        self.flags
            .iter()
            .rfind(|(name, _)| name == long)
            .map(|(_, value)| value.as_deref().unwrap_or_default())
    }

    /// Removes all occurrences of a flag.
    pub fn remove(&mut self, long: &str) {
        self.flags.retain(|(name, _)| name != long);
    }

    fn into_words(self) -> impl Iterator<Item = OsString> {
        let flags = self.flags.into_iter().map(|(long, value)| {
            let mut word = OsString::from(format!("--{long}"));
            if let Some(value) = value {
                word.push("=");
                word.push(value);
            }
            word
        });
        let escaped =
            self.escaped.into_iter().flat_map(|words| std::iter::once(OsString::from("--")).chain(words));
        self.path.into_iter().map(OsString::from).chain(flags).chain(self.arguments).chain(escaped)
    }
}

/// Returns an error that is printed like those of clap.
pub fn error(kind: ErrorKind, message: &str) -> clap::Error {
    clap::Error::raw(kind, format!("{message}\n"))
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
