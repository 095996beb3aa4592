//! Checks the completion of the real commands and flags.

use std::ffi::OsString;

use clap::CommandFactory as _;

use crate::args::Cli;
use crate::completion::candidates;

fn completed(line: &str) -> Option<String> {
    let words: Vec<_> = ["folkmoot"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
    let candidates = candidates(Cli::command(), &words)?;
    Some(candidates.into_iter().map(|candidate| candidate.word).collect::<Vec<_>>().join(" "))
}

#[test]
fn commands_flags_and_choices_are_completed() {
    for (line, expected) in [
        ("regi", "registry"),
        ("--endpoints a:1 --debug regi", "registry"),
        ("help regi", "registry"),
        ("registry --namespace registry dr", "drain"),
        ("get k --pre", "--prefix"),
        ("job list --endp", "--endpoints"),
        ("get --keepalive", ""),
        ("get -w js", "json"),
        ("get --write-out=js", "--write-out=json"),
        ("completion z", "zsh"),
    ] {
        assert_eq!(completed(line).as_deref(), Some(expected), "{line}");
    }
}

#[test]
fn files_and_the_words_of_a_child_are_left_to_the_shell() {
    for line in [
        "snapshot save ",
        "get --cacert ",
        "get --cacert=",
        "lock l ./run --t",
        "config exec n -- ./run --t",
        "get -=x",
    ] {
        assert_eq!(completed(line), None, "{line}");
    }
}
