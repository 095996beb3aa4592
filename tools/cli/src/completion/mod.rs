//! Completion in shells: the command `completion`, which prints a script, and the program that the script calls.
//!
//! The script runs `folkmoot __complete WORD...` with the line up to the cursor. That prints one candidate a line, with
//! a tab before its description. If it fails, the shell completes file names.
//!
//! The scripts of clap_complete's dynamic engine are not used: the one for bash splits `HOST:PORT` into three words.
//!
//! Completion never prompts, prints an error, or offers a name that a shell would interpret.

use std::ffi::OsString;
use std::io::{self, Write as _};

use clap::{Arg, Args, Command, CommandFactory};
use clap_complete::Shell;

use self::names::Names;
use crate::command_line::{CommandLine, find_flag, split_flag, take_commands, takes_next_word};
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::Printer;

mod names;

/// The first argument with which the scripts call this binary.
pub const REQUEST: &str = "__complete";

/// Print a completion script for a shell
///
/// In bash, zsh and fish, it also completes the names of services, namespaces, jobs, queues, elections and locks.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot completion bash > /etc/bash_completion.d/folkmoot
  source <(folkmoot completion zsh)
  folkmoot completion fish > ~/.config/fish/completions/folkmoot.fish")]
pub struct CompletionArgs {
    /// Shell
    shell: Shell,
}

impl CompletionArgs {
    /// Prints the completion script for the commands of `C`.
    pub fn run<C: CommandFactory>(self, printer: Printer) -> Result<()> {
        let script = match (conventions().tool_name, self.shell) {
            (None, Shell::Bash) => include_bytes!("folkmoot.bash").to_vec(),
            (None, Shell::Zsh) => include_bytes!("folkmoot.zsh").to_vec(),
            (None, Shell::Fish) => include_bytes!("folkmoot.fish").to_vec(),
            (tool_name, shell) => {
                let mut script = Vec::new();
                clap_complete::generate(
                    shell,
                    &mut C::command(),
                    tool_name.unwrap_or("folkmoot"),
                    &mut script,
                );
                script
            }
        };

        let text = String::from_utf8_lossy(&script).into_owned();
        printer.print(|| script, || text.into())
    }
}

pub struct Candidate {
    pub word: String,
    description: Option<String>,
}

impl Candidate {
    fn new(word: impl Into<String>, description: Option<impl ToString>) -> Self {
        let first_line = |text: String| text.lines().next().map(str::to_owned);
        Self { word: word.into(), description: description.and_then(|text| first_line(text.to_string())) }
    }
}

/// Prints the candidates for the last of `words`. The first word is the name of the program.
///
/// # Errors
/// Fails without a message if the last word is free text, such as the name of a file.
pub fn run(root: Command, words: &[OsString]) -> Result<()> {
    let candidates = candidates(root, words).ok_or_else(|| Failure::new(""))?;

    let mut stdout = io::stdout().lock();
    for Candidate { word, description } in candidates {
        match description {
            Some(description) => writeln!(stdout, "{word}\t{description}")?,
            None => writeln!(stdout, "{word}")?,
        }
    }
    Ok(())
}

/// Returns `None` if the last word is free text.
pub fn candidates(mut root: Command, words: &[OsString]) -> Option<Vec<Candidate>> {
    let [_program, earlier @ .., current] = words else { return None };
    let current = current.to_str()?;

    // Adds `help`, `--help` and the global options to all commands.
    root.build();
    let typed = Typed::read(&root, earlier.to_vec())?;

    let mut candidates = typed.candidates(current)?;
    candidates.retain(|candidate| candidate.word.starts_with(current));
    Some(candidates)
}

/// The words before the one to complete.
struct Typed<'a> {
    /// Leads from the root to the selected command.
    commands: Vec<&'a Command>,
    line: CommandLine,
    /// The flag at the end, if its value is the word to complete.
    open_flag: Option<&'a Arg>,
}

impl<'a> Typed<'a> {
    /// Parses the words before the one to complete. Returns `None` if they are invalid.
    fn read(root: &'a Command, mut words: Vec<OsString>) -> Option<Self> {
        let (commands, _) = take_commands(root, &mut words);

        // A last flag that still lacks its value is set aside: the word to complete is that value.
        let open_flag = match words.last().and_then(|word| split_flag(word)) {
            Some((name, None)) => find_flag(&commands, name).filter(|flag| takes_next_word(flag)),
            _ => None,
        };
        if open_flag.is_some() {
            words.pop();
        }

        let line = CommandLine::sort(&commands, words).ok()?;
        Some(Self { commands, line, open_flag })
    }

    fn selected(&self) -> &'a Command {
        self.commands[self.commands.len() - 1]
    }

    /// Returns the words that may stand in the place of `current`; `None` for free text.
    fn candidates(&self, current: &str) -> Option<Vec<Candidate>> {
        let child_position = self.selected().get_positionals().position(Arg::is_trailing_var_arg_set);
        let has_child = child_position.is_some_and(|position| self.line.arguments.len() > position);
        if has_child || self.line.escaped.is_some() {
            return None;
        }

        if let Some(flag) = self.open_flag {
            return self.values(flag, current);
        }
        if !current.starts_with('-') {
            return self.subcommands_and_arguments(current);
        }
        let Some((name, start)) = current.split_once('=') else {
            return Some(self.flags());
        };

        let flag = name.starts_with("--").then(|| find_flag(&self.commands, name.as_bytes()))??;
        let mut values = self.values(flag, start)?;
        for value in &mut values {
            value.word = format!("{name}={}", value.word);
        }
        Some(values)
    }

    fn flags(&self) -> Vec<Candidate> {
        let visible = self.selected().get_arguments().filter(|flag| !flag.is_hide_set());
        let candidate = |flag: &Arg| Some(Candidate::new(format!("--{}", flag.get_long()?), flag.get_help()));
        visible.filter_map(candidate).collect()
    }

    /// Returns the values of the next positional argument and, before the first one, the subcommands. Returns `None`
    /// for free text.
    fn subcommands_and_arguments(&self, start: &str) -> Option<Vec<Candidate>> {
        let position = self.line.arguments.len();
        let argument = self.selected().get_positionals().nth(position);
        let values = argument.and_then(|argument| self.values(argument, start));
        if position > 0 || !self.selected().has_subcommands() {
            return values;
        }

        let visible = self.selected().get_subcommands().filter(|command| !command.is_hide_set());
        let subcommands = visible.map(|command| Candidate::new(command.get_name(), command.get_about()));
        Some(subcommands.chain(values.unwrap_or_default()).collect())
    }

    /// Returns the values of a flag or of a positional argument; `None` for free text.
    fn values(&self, argument: &Arg, start: &str) -> Option<Vec<Candidate>> {
        if let Some(names) = Names::of(&self.line, argument) {
            let names = names.read(&self.line, start);
            return Some(names.into_iter().map(|word| Candidate { word, description: None }).collect());
        }

        let choices = argument.get_value_parser().possible_values()?;
        let visible = choices.filter(|choice| !choice.is_hide_set());
        Some(visible.map(|choice| Candidate::new(choice.get_name(), choice.get_help())).collect())
    }
}
