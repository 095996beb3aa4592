//! Selects a program from the name that this binary is invoked under, so that a symbolic link named `etcd`, `etcdctl`
//! or `etcdutl` can replace that tool.

use std::ffi::OsString;
use std::path::Path;

use crate::child::watchdog;
use crate::command_line::is_help;
use crate::completion;
use crate::conventions::Invocation;
use crate::settings::line;

/// The shells that a container's command may name.
const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];

/// Program that a command line runs.
#[derive(Debug, PartialEq, Eq)]
pub enum Program {
    /// Runs a member. Holds the arguments after the program name or after `serve`.
    Server(Vec<OsString>),
    /// Runs a member and an agent. Holds the arguments after `dev`.
    Dev(Vec<OsString>),
    /// Runs `gateway` or `grpc-proxy`. The arguments include the program name.
    Proxy(Vec<OsString>),
    /// Guards the child process of a command.
    Watchdog,
    /// Completes a line for a shell. Holds the words of that line.
    Complete(Vec<OsString>),
    /// Stands in for a shell, which the image lacks. Its entry point is this binary, so it receives `sh -c …`.
    MissingShell,
    /// Runs any other command. The arguments include the program name.
    Command(Vec<OsString>),
}

/// Selects the program by the name of this binary and the first word after it.
pub fn select(words: Vec<OsString>) -> Program {
    let program = words.first().map(OsString::as_os_str).unwrap_or_default();
    let first = words.get(1).and_then(|word| word.to_str()).unwrap_or_default();
    let second = words.get(2).and_then(|word| word.to_str()).unwrap_or_default();
    if matches!(first, "gateway" | "grpc-proxy") {
        return Program::Proxy(words);
    }
    if Path::new(program).file_name().is_some_and(|name| name == watchdog::NAME) {
        return Program::Watchdog;
    }

    let after_program = || words.iter().skip(1).cloned().collect();
    let after_command = || words.iter().skip(2).cloned().collect();
    match Invocation::of(program) {
        Invocation::Etcd => Program::Server(after_program()),
        Invocation::Etcdctl | Invocation::Etcdutl => Program::Command(words),
        Invocation::Folkmoot => match first {
            "serve" => Program::Server(after_command()),
            // These programs have parsers of their own, which also print their help.
            "help" if words.len() == 3 && matches!(second, "serve" | "gateway" | "grpc-proxy") => {
                select(vec![program.to_owned(), second.into(), "--help".into()])
            }
            completion::REQUEST => Program::Complete(after_command()),
            "dev" if !words.iter().any(|word| is_help(word)) => Program::Dev(after_command()),
            _ if line::is_flag(first) => Program::Server(after_program()),
            _ if is_shell(first) => Program::MissingShell,
            _ => Program::Command(words),
        },
    }
}

fn is_shell(word: &str) -> bool {
    let name = word.rsplit_once('/').map_or(word, |(_, name)| name);
    !word.starts_with('-') && SHELLS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').filter(|word| !word.is_empty()).map(OsString::from).collect()
    }

    #[test]
    fn a_server_is_started_by_its_name_its_command_or_its_flags() {
        for (line, flags) in [
            ("/usr/local/bin/etcd", ""),
            ("etcd --name a", "--name a"),
            ("folkmoot serve", ""),
            ("folkmoot help serve", "--help"),
            ("folkmoot serve --name a", "--name a"),
            ("folkmoot -listen-client-urls http://a:1", "-listen-client-urls http://a:1"),
            ("folkmoot --config-file=/etc/etcd.yml", "--config-file=/etc/etcd.yml"),
        ] {
            assert_eq!(select(words(line)), Program::Server(words(flags)), "{line}");
        }
    }

    #[test]
    fn other_command_lines_run_client_commands() {
        for line in [
            "folkmoot",
            "folkmoot --help",
            "folkmoot --version",
            "folkmoot get serve",
            "folkmoot completion bash",
            "folkmoot --cacert=/etc/sh get k",
            "folkmoot --endpoints a:1 get k",
            "etcdctl put a 1",
            "/opt/etcdutl snapshot status backup.db",
            "etcdutl --help",
        ] {
            assert_eq!(select(words(line)), Program::Command(words(line)), "{line}");
        }
    }
}
