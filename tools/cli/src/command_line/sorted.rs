//! Sorts the words of a command line by their role.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::error::ErrorKind;
use clap::{Arg, Command};
use folkmoot_server::config::parse_bool;

use super::vocabulary::is_flag_synonym;
use crate::conventions::conventions;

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

/// Splits `--name=value`, `-n=value` or `-nvalue`. The name keeps its hyphens. Returns `None` for other words.
pub fn split_flag(word: &OsStr) -> Option<(&[u8], Option<&OsStr>)> {
    let word = word.as_bytes();
    let name_length = match word {
        [b'-', b'-', ..] => word.iter().position(|&byte| byte == b'=').unwrap_or(word.len()),
        [b'-', _, ..] => "-n".len(),
        _ => return None,
    };

    let (name, rest) = word.split_at(name_length);
    if rest.is_empty() {
        return Some((name, None));
    }
    let value = rest.strip_prefix(b"=").unwrap_or(rest);
    Some((name, Some(OsStr::from_bytes(value))))
}

/// Whether the word requests the help. clap defines these flags only when it parses.
pub fn is_help(word: &OsStr) -> bool {
    word == "-h" || word == "--help"
}

/// Returns the definition of a flag, from the innermost of `commands` that has it. `name` includes its hyphens.
pub fn find_flag<'a>(commands: &[&'a Command], name: &[u8]) -> Option<&'a Arg> {
    commands.iter().rev().flat_map(|command| command.get_arguments()).find(|flag| {
        let has_name = match name {
            [b'-', b'-', long @ ..] => flag.get_long().is_some_and(|known| known.as_bytes() == long),
            _ => flag.get_short() == Some(char::from(name[1])),
        };
        let has_synonym = flag.get_long().is_some_and(|long| is_flag_synonym(long, name));
        has_name || (has_synonym && conventions().accepts_guesses)
    })
}

/// Returns whether the next word is the flag's value, if the flag's own word contains none.
pub fn takes_next_word(flag: &Arg) -> bool {
    flag.get_action().takes_values() && !flag.is_require_equals_set()
}

/// A word that names a flag of the command.
struct KnownFlag<'a> {
    definition: &'a Arg,
    long: &'a str,
    /// The value within the same word.
    value: Option<OsString>,
}

impl<'a> KnownFlag<'a> {
    /// Returns `None` unless `word` is a flag of one of `commands`, and that flag has a long name.
    fn of(commands: &[&'a Command], word: &OsStr) -> Option<Self> {
        let (name, value) = split_flag(word)?;
        let definition = find_flag(commands, name)?;
        Some(Self { definition, long: definition.get_long()?, value: value.map(OsStr::to_owned) })
    }
}

impl CommandLine {
    /// Divides `words` into flags, positional arguments and the words after `--`.
    ///
    /// `commands` lead from the root to the selected command. Their names are not among `words`.
    pub fn sort(commands: &[&Command], words: Vec<OsString>) -> Result<Self, clap::Error> {
        let path = commands[1..].iter().map(|command| command.get_name().to_owned()).collect();
        let mut line = Self { path, ..Self::default() };

        let selected = commands[commands.len() - 1];
        // The position of the argument that names a child process. Later words belong to that process.
        let child_position = if conventions().child_takes_later_flags {
            selected.get_positionals().position(Arg::is_trailing_var_arg_set)
        } else {
            None
        };

        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let belongs_to_child = child_position.is_some_and(|position| line.arguments.len() > position);
            if belongs_to_child {
                line.arguments.push(word);
            } else if let Some(flag) = KnownFlag::of(commands, &word) {
                line.add_flag(flag, &mut words)?;
            } else if word == "--" {
                line.escaped = Some(words.by_ref().collect());
            } else {
                line.arguments.push(word);
            }
        }
        Ok(line)
    }

    /// Adds a flag. Takes its value from `later_words` if it lacks one.
    fn add_flag(
        &mut self,
        flag: KnownFlag<'_>,
        later_words: &mut impl Iterator<Item = OsString>,
    ) -> Result<(), clap::Error> {
        let KnownFlag { definition, long, value } = flag;
        let is_switch = !definition.get_action().takes_values();
        match value {
            None if takes_next_word(definition) => {
                let missing = || error(ErrorKind::NoEquals, &format!("--{long} requires a value"));
                let value = later_words.next().ok_or_else(missing)?;
                self.set(long, Some(value));
            }
            // `--switch=true` becomes `--switch`, and `--switch=false` only removes the earlier occurrences.
            Some(value) if is_switch => {
                self.remove(long);
                match value.to_str().and_then(parse_bool) {
                    Some(true) => self.set(long, None),
                    Some(false) => {}
                    // clap reports the invalid value.
                    None => self.set(long, Some(value)),
                }
            }
            value => self.set(long, value),
        }
        Ok(())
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

    /// Returns the canonical form: the commands, the flags as `--long=value`, the arguments, and the escaped words.
    pub fn into_words(self) -> Vec<OsString> {
        let mut words: Vec<OsString> = self.path.into_iter().map(OsString::from).collect();

        for (long, value) in self.flags {
            let mut word = OsString::from(format!("--{long}"));
            if let Some(value) = value {
                word.push("=");
                word.push(value);
            }
            words.push(word);
        }

        words.extend(self.arguments);
        if let Some(escaped) = self.escaped {
            words.push("--".into());
            words.extend(escaped);
        }
        words
    }
}

/// Returns an error that is printed like those of clap.
pub fn error(kind: ErrorKind, message: &str) -> clap::Error {
    clap::Error::raw(kind, format!("{message}\n"))
}
