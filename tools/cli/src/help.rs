//! The layout of the help: a short first page, and `help --all` with all commands and the connection options.
//!
//! The layout is applied only to a command line that requests the help, so it cannot change how a line is parsed.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::error::ErrorKind;
use clap::{Command, Parser};

use crate::command_line;
use crate::command_line::vocabulary::find_command;

/// Headings, each with its commands.
type Groups = &'static [(&'static str, &'static [&'static str])];

/// What people need first.
const FIRST_PAGE: Groups = &[
    ("Get started", &["dev", "status", "console"]),
    ("Applications", &["service", "config", "environment", "job", "queue", "locks", "events", "problem"]),
    ("Run a command under Folkmoot", &["every", "elect", "lock", "render"]),
    ("Keys", &["put", "get", "delete", "watch", "history"]),
    ("The cluster", &["cluster", "serve", "agent", "inspect", "member", "backup"]),
    ("Access", &["login", "context", "user", "role"]),
];
/// The global options that the first page shows.
const FIRST_PAGE_OPTIONS: [&str; 4] = ["endpoints", "context", "environment", FORMAT_OPTION];
const FIRST_PAGE_END: &str = "\
Examples:
  folkmoot dev                                     all you need, on this machine
  folkmoot config set shop rps 100                 from another shell
  folkmoot service show shop

`folkmoot COMMAND --help` explains a command, with examples.
`folkmoot help --all` lists all commands and the connection options.";
const ALL: Groups = &[
    ("Keys", &["put", "get", "delete", "watch", "txn", "lease", "history", "undo"]),
    (
        "Services and configuration",
        &["registry", "instance", "environment", "link", "site", "config", "render"],
    ),
    ("Locks, leaders and jobs", &["lock", "locks", "elect", "leader", "every", "job", "queue"]),
    ("Servers", &["dev", "serve", "agent", "console"]),
    (
        "The cluster",
        &[
            "cluster",
            "status",
            "inspect",
            "problem",
            "events",
            "top",
            "member",
            "endpoint",
            "move-leader",
            "upgrade",
            "alarm",
            "compact",
            "defrag",
            "check",
            "statefulset",
        ],
    ),
    ("Backups and migration", &["backup", "snapshot", "import", "make-mirror", "convert"]),
    ("Access", &["login", "logout", "whoami", "context", "user", "role", "token", "auth"]),
    ("This program", &["completion", "version"]),
];
/// Commands for which the connection options have no effect.
const WITHOUT_CONNECTION: [&str; 6] = ["serve", "dev", "cluster", "convert", "completion", "version"];
const CONNECTION_HINT: &str = "Connection options, such as --endpoints and --user: see folkmoot help --all";
/// The global option that the page of every command shows.
const FORMAT_OPTION: &str = "write-out";
/// The global options that do not concern the connection.
const OUTPUT_OPTIONS: [&str; 2] = [FORMAT_OPTION, "hex"];

/// Takes the error with which `C` has rejected `words`. If it is a page of the help, returns that page in this layout.
pub fn lay_out<C: Parser>(error: clap::Error, words: Vec<OsString>) -> clap::Error {
    let is_page =
        matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand);
    if !is_page {
        return error;
    }
    command_line::parse_with::<C>(with_layout(C::command()), words).err().unwrap_or(error)
}

/// Returns whether the words after the program are `help --all`, or another spelling of it.
pub fn wants_all(words: &[OsString]) -> bool {
    matches!(words, [help, all] if (help == "help" || command_line::is_help(help)) && (all == "--all" || all == "-a"))
}

/// Returns the page with all commands and global options.
pub fn page_of_all(root: Command) -> StyledStr {
    let root = root.mut_args(|option| {
        let is_output = option.get_long().is_some_and(|long| OUTPUT_OPTIONS.contains(&long));
        option.help_heading((!is_output).then_some("Connection options"))
    });
    page(root, ALL)
}

fn with_layout(root: Command) -> Command {
    // All commands inherit a global option together with its visibility, so the first page is rendered beforehand.
    let first_page = first_page(&root);
    let root = root.override_help(first_page).mut_args(|option| {
        let is_shown = option.get_long() == Some(FORMAT_OPTION);
        option.hide(!is_shown)
    });

    root.mut_subcommands(|command| {
        if WITHOUT_CONNECTION.contains(&command.get_name()) { command } else { with_connection_hint(command) }
    })
}

/// Ends the pages of a command and of its subcommands with [`CONNECTION_HINT`].
fn with_connection_hint(command: Command) -> Command {
    let ending = match command.get_after_help() {
        Some(examples) => format!("{examples}\n\n{CONNECTION_HINT}"),
        None => CONNECTION_HINT.to_owned(),
    };
    command.after_help(ending).mut_subcommands(with_connection_hint)
}

fn first_page(root: &Command) -> StyledStr {
    let root = root.clone().after_help(FIRST_PAGE_END).mut_args(|option| {
        let is_shown = option.get_long().is_some_and(|long| FIRST_PAGE_OPTIONS.contains(&long));
        option.hide(!is_shown)
    });
    page(root, FIRST_PAGE)
}

fn page(root: Command, commands: Groups) -> StyledStr {
    let groups = groups(&root, commands);
    let template = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}{{all-args}}{{after-help}}");

    // clap has one heading for all commands. They are hidden from its list, which also drops them from the usage.
    let without_list = root.mut_subcommands(|command| command.hide(true));
    without_list.override_usage("folkmoot [OPTIONS] <COMMAND>").help_template(template).render_help()
}

/// Returns the lists of commands, in the styles of clap's own lists.
fn groups(root: &Command, commands: Groups) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width =
        commands.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or_default();

    // Writing to a string cannot fail.
    let mut text = String::new();
    for (heading, names) in commands {
        let _ = writeln!(text, "{header}{heading}:{header:#}");
        for name in *names {
            let about = find_command(root, name).and_then(Command::get_about).cloned().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    const TERMINAL_COLUMNS: usize = 80;

    fn page(line: &str) -> String {
        let words: Vec<_> = line.split_whitespace().map(OsString::from).collect();
        let error = command_line::parse::<Cli>(words.clone()).err().expect("requests the help");
        lay_out::<Cli>(error, words).to_string()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(Command::get_name).collect();
        commands.sort_unstable();

        let mut grouped: Vec<_> = ALL.iter().flat_map(|(_, names)| *names).copied().collect();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn the_description_of_every_command_fits_on_its_line() {
        let lists = StyledStr::from(groups(&Cli::command(), ALL)).to_string();
        let wide: Vec<_> = lists.lines().filter(|line| line.len() >= TERMINAL_COLUMNS).collect();
        assert!(wide.is_empty(), "move the details into a second paragraph: {wide:#?}");
    }

    #[test]
    fn the_first_page_is_short_and_leads_to_the_rest() {
        let names = Vec::from_iter(FIRST_PAGE.iter().flat_map(|(_, names)| *names));
        assert!(names.len() <= 32 && names.iter().all(|name| find_command(&Cli::command(), name).is_some()));

        let first = page("folkmoot --help");
        assert!(
            first.lines().count() <= 72 && first.contains("help --all") && !first.contains("--cacert"),
            "{first}"
        );
        assert_eq!(page_of_all(Cli::command()).to_string().matches("--cacert <FILE>").count(), 1);
    }

    #[test]
    fn every_request_for_the_first_page_prints_the_same() {
        let first = page("folkmoot --help");
        assert!(first.contains("\nKeys:\n  put ") && !first.contains("Commands:"), "{first}");
        for line in ["folkmoot", "folkmoot -h", "folkmoot help", "folkmoot --endpoints a:1 --help"] {
            assert_eq!(page(line), first, "{line}");
        }
    }

    #[test]
    fn the_page_of_a_command_only_refers_to_the_connection_options() {
        fn check(path: &str, command: &Command, connects: bool) {
            let full = page(&format!("folkmoot {path} --help"));
            assert_eq!(page(&format!("folkmoot help {path}")), full);
            for text in [full, page(&format!("folkmoot {path} -h"))] {
                assert!(text.contains("--write-out") && !text.contains("--auth-jwt-token"), "{text}");
                assert_eq!(text.contains(CONNECTION_HINT), connects, "{text}");
            }
            for inner in command.get_subcommands() {
                check(&format!("{path} {}", inner.get_name()), inner, connects);
            }
        }
        for command in Cli::command().get_subcommands() {
            check(command.get_name(), command, !WITHOUT_CONNECTION.contains(&command.get_name()));
        }
    }
}
