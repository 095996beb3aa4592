//! Checks how the command line is parsed.

mod completion;
mod vocabulary;

use std::time::Duration;

use clap::CommandFactory as _;
use clap::error::ErrorKind;

use super::*;
use crate::client::TlsOptions;
use crate::command_line::vocabulary::find_command;
use crate::failure::{Failure, Result};

fn refusal(line: &str) -> ErrorKind {
    let words = line.split_whitespace();
    Cli::try_parse_from(words).err().unwrap_or_else(|| panic!("{line}")).kind()
}

fn accepted(line: &str) -> Cli {
    Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn no_terminal(user: &str) -> Result<String> {
    Err(Failure::usage(format!("no password for {user}")))
}

#[test]
fn the_clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn the_command_of_each_problem_is_accepted_with_any_name() {
    use folkmoot_oncall::Subject;
    use folkmoot_oncall::problems::{Problem, ProblemKind};

    for kind in ProblemKind::ALL {
        for name in ["a b", "it's \"$HOME\"; `x` \\ #", "-x", "--help", "list", "help", "é*"] {
            let command = Problem::new(kind, Subject::service(name, name), 0, None, "").command;
            let words = shlex::split(&command).unwrap().into_iter().map(Into::into).collect();
            crate::command_line::parse::<Cli>(words).unwrap_or_else(|error| panic!("{command}: {error}"));
        }
    }
}

#[test]
fn every_command_shows_examples() {
    fn check(command: &clap::Command) {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(help.contains("Examples:") || command.has_subcommands(), "{}", command.get_name());
        let wide: Vec<_> = help.lines().filter(|line| line.len() >= 80).collect();
        assert!(wide.is_empty(), "lines are wider than a terminal: {wide:#?}");
        command.get_subcommands().for_each(check);
    }
    check(&Cli::command());
}

#[test]
fn client_flags_are_accepted_before_or_after_the_command() {
    for line in ["folkmoot -w json --endpoints a:1 get k", "folkmoot get k --endpoints=a:1 --write-out=json"]
    {
        let connect = accepted(line).globals.connect(|_| None, no_terminal).expect("is valid");
        assert_eq!(connect.endpoints, ["a:1"]);
    }
}

#[test]
fn repeated_endpoints_add_up_and_other_flags_keep_their_last_value() {
    let line = "folkmoot get k --endpoints a:1 --endpoints b:1,c:1 --dial-timeout 1s --dial-timeout 3s --rev 1 --rev 2";
    let connect = accepted(line).globals.connect(|_| None, no_terminal).expect("is valid");
    assert_eq!(connect.endpoints, ["a:1", "b:1", "c:1"]);
    assert_eq!(connect.dial_timeout, Duration::from_secs(3));
}

#[test]
fn every_flag_of_etcds_tools_exists_unless_it_is_listed_as_missing() {
    let page = include_str!("../../../../../docs/reference/compatibility.md");
    let mut root = Cli::command();
    root.build();
    for line in include_str!("../../../../../testing/compat/etcd-3.7/command-flags.txt").lines() {
        let (flags, names): (Vec<_>, Vec<_>) = line.split(' ').partition(|word| word.starts_with('-'));
        let Some(command) = names[1..].iter().try_fold(&root, |parent, name| find_command(parent, name))
        else {
            assert!(page.contains(&format!("`{}` | no |", names.join(" "))), "{line}");
            continue;
        };
        for flag in flags {
            let exists = command.get_arguments().any(|known| {
                known.get_long().is_some_and(|long| flag == format!("--{long}"))
                    || known.get_short().is_some_and(|short| flag == format!("-{short}"))
            });
            assert_eq!(exists, !page.contains(&format!("`{flag}` is missing")), "{names:?} {flag}");
        }
    }
}

#[test]
fn an_environment_variable_applies_unless_its_flag_is_given() {
    let times = |line: &str, variable: &str| {
        let variable = |name: &str| (name == "COMMAND_TIMEOUT").then(|| variable.to_owned());
        let connect = accepted(line).globals.connect(variable, no_terminal)?;
        Ok((connect.command_timeout.as_secs(), connect.dial_timeout.as_secs()))
    };
    assert_eq!(times("folkmoot get k", ""), Ok((5, 2)));
    assert_eq!(times("folkmoot get k", "1m"), Ok((60, 2)));
    assert_eq!(times("folkmoot get k --command-timeout 7s --dial-timeout 3s", "1m"), Ok((7, 3)));
    let refused: Result<_> = times("folkmoot get k", "60");
    let refused = refused.expect_err("has no unit");
    assert!(refused.is_usage() && refused.message().contains("COMMAND_TIMEOUT=\"60\""), "{refused:?}");
}

#[test]
fn invalid_values_are_usage_errors() {
    assert_eq!(refusal("folkmoot get k --command-timeout 5"), ErrorKind::ValueValidation);
    assert_eq!(refusal("folkmoot get a --prefix --from-key"), ErrorKind::ArgumentConflict);
    assert_eq!(refusal("folkmoot elect e"), ErrorKind::MissingRequiredArgument);
    assert_eq!(refusal("folkmoot put k v --lease xyz"), ErrorKind::ValueValidation);
    for command in ["lock l", "elect e v", "registry register s a:1"] {
        for ttl in ["0", "-1", "86401", "ten"] {
            let line = format!("folkmoot {command} --ttl={ttl}");
            assert_eq!(refusal(&line), ErrorKind::ValueValidation, "{line}");
        }
        assert_eq!(refusal(&format!("folkmoot {command} --kill-after 0s")), ErrorKind::ValueValidation);
    }
    assert_eq!(refusal("folkmoot lock --try --timeout 1s l"), ErrorKind::ArgumentConflict);
    assert_eq!(refusal("folkmoot elect -l e -- true"), ErrorKind::ArgumentConflict);
    assert_eq!(refusal("folkmoot registry register s a:1 --attr colour"), ErrorKind::ValueValidation);
    assert_eq!(refusal("folkmoot registry register s a:1 --port http"), ErrorKind::ValueValidation);
    assert_eq!(refusal("folkmoot config set n p v --file f"), ErrorKind::ArgumentConflict);
}

#[test]
fn cert_and_key_flags_must_be_given_together() {
    let tls = |line: &str| accepted(line).globals.connect(|_| None, no_terminal).map(|connect| connect.tls);
    assert_eq!(tls("folkmoot get k"), Ok(None));
    let files = TlsOptions {
        authorities: Some("ca.pem".into()),
        identity: Some(("me.pem".into(), "me.key".into())),
        skip_verify: false,
    };
    assert_eq!(tls("folkmoot get k --cacert ca.pem --cert me.pem --key me.key"), Ok(Some(files)));
    assert!(tls("folkmoot get k --cert me.pem").expect_err("has no key").is_usage());
    assert!(tls("folkmoot get k --key me.key").expect_err("has no certificate").is_usage());
}

#[test]
fn skipping_verification_does_not_enable_tls() {
    let tls = |line: &str, variable: Option<&str>| {
        let variable =
            |name: &str| variable.filter(|_| name == "INSECURE_SKIP_TLS_VERIFY").map(str::to_owned);
        accepted(&format!("folkmoot get k {line}"))
            .globals
            .connect(variable, no_terminal)
            .map(|connect| connect.tls)
    };
    let skipping = || Ok(Some(TlsOptions { skip_verify: true, ..TlsOptions::default() }));
    assert_eq!(tls("--insecure-skip-tls-verify --endpoints https://a:1", None), skipping());
    assert_eq!(tls("--endpoints https://a:1", Some("true")), skipping());
    assert_eq!(tls("--insecure-skip-tls-verify --insecure-transport=false", None), skipping());
    assert_eq!(tls("--insecure-skip-tls-verify --endpoints a:1", None), Ok(None));
    assert_eq!(tls("--insecure-skip-tls-verify=false --endpoints https://a:1", Some("true")), Ok(None));
    assert_eq!(tls("--insecure-transport", None), Ok(None));
    assert_eq!(tls("--insecure-transport=false", None), Ok(Some(TlsOptions::default())));
    assert_eq!(tls("--endpoints https://a:1", Some("")), Ok(None));
    assert!(tls("", Some("perhaps")).expect_err("is not a boolean").is_usage());
    assert_eq!(refusal("folkmoot get k --insecure-transport=perhaps"), ErrorKind::ValueValidation);
}

#[test]
fn the_password_is_read_from_its_flag_the_user_or_a_variable() {
    let log_in = |line: &str, variable: Option<&str>| {
        let variable = |name: &str| variable.filter(|_| name == "PASSWORD").map(str::to_owned);
        accepted(line).globals.connect(variable, no_terminal).map(|connect| connect.credentials)
    };
    let kim = || Ok(Some(("kim".to_owned(), "a:b".to_owned())));
    assert_eq!(log_in("folkmoot get k --user kim:a:b", None), kim());
    assert_eq!(log_in("folkmoot get k --user kim --password a:b", None), kim());
    assert_eq!(log_in("folkmoot get k --user kim", Some("a:b")), kim());
    assert!(log_in("folkmoot get k --user kim", None).expect_err("has no password").is_usage());
    assert!(log_in("folkmoot get k --password x", None).expect_err("has no name").is_usage());
    let prompted = accepted("folkmoot get k --user kim").globals.connect(|_| None, |_| Ok("a:b".into()));
    assert_eq!(prompted.map(|connect| connect.credentials), kim());
}

#[test]
fn sort_options_are_case_insensitive() {
    accepted("folkmoot get k --sort-by CREATE --order DESCEND");
    accepted("folkmoot get k --sort-by modify --order ascend");
}

#[test]
fn the_command_run_under_a_lock_keeps_its_own_flags() {
    accepted("folkmoot lock deploy ls -l --all");
    accepted("folkmoot lock deploy -- ls -l");
}
