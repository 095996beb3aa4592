//! Checks the rules of the vocabulary for every command and every flag.

use std::ffi::{OsStr, OsString};

use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory as _};
use folkmoot_client::Session;

use crate::args::Cli;
use crate::command_line::vocabulary::{SYNONYMS, VERBS, placeholder};
use crate::command_line::{canonical_line, parse};

/// Names that no visible flag has, because another one has their meaning.
const RETIRED_FLAGS: [&str; 7] = ["to", "to-time", "to-revision", "revision", "time", "count", "ns"];
/// Flags that have the same kind of value in every command.
const FLAG_VALUES: [(&str, &str); 8] = [
    ("at", "TIME"),
    ("limit", "N"),
    ("namespace", "NAMESPACE"),
    ("percent", "PERCENT"),
    ("release", "N"),
    ("rev", "N"),
    ("timeout", "DURATION"),
    ("ttl", "TTL"),
];

/// Returns every command with its path. The settings of `serve` have their own parser, and their own tests.
fn commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for child in command.get_subcommands().filter(|child| child.get_name() != "serve") {
            pending.push((format!("{path} {}", child.get_name()).trim().to_owned(), child.clone()));
        }
        found.push((path, command));
    }
    found
}

fn words(line: &str) -> Vec<OsString> {
    line.split_whitespace().map(|word| if word == "''" { "" } else { word }).map(OsString::from).collect()
}

/// Returns the line that clap receives.
fn canonical(line: &str) -> String {
    let sorted =
        canonical_line(&Cli::command(), words(line)).unwrap_or_else(|error| panic!("{line}: {error}"));
    sorted.into_words().join(OsStr::new(" ")).to_string_lossy().into_owned()
}

/// Returns the message with which a line is refused.
fn refusal(line: &str) -> String {
    let error = parse::<Cli>(words(&format!("folkmoot {line}"))).err();
    error.unwrap_or_else(|| panic!("{line} is accepted")).to_string()
}

/// Returns whether a command accepts `value` for one of its arguments, whatever else the line lacks.
fn accepts(path: &str, argument: &Arg, value: &str) -> bool {
    let flag = argument.get_long().map(|long| format!("--{long}=")).unwrap_or_default();
    let mut line = words(&format!("folkmoot {path}"));
    line.push(format!("{flag}{value}").into());

    let Err(error) = parse::<Cli>(line) else { return true };
    matches!(
        error.kind(),
        ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

#[test]
fn every_value_of_one_kind_has_one_syntax() {
    let kinds: [(&str, &[&str], &[&str]); 5] = [
        ("DURATION", &["10s", "0.5m"], &["10"]),
        ("TTL", &["10", "10s", "1m"], &["10500ms", "10.5"]),
        ("TIME", &["10m ago", "2026-12-24 18:00", "2026-12-24T17:00:00Z"], &["41"]),
        ("BYTES", &["134217728", "128MiB"], &["128MB"]),
        ("PERCENT", &["10", "10%"], &["0.5%"]),
    ];
    for (kind, valid, invalid) in kinds {
        let mut checked = 0;
        for (path, command) in commands() {
            for argument in command.get_arguments().filter(|argument| placeholder(argument) == kind) {
                for value in valid.iter().chain(invalid) {
                    let id = argument.get_id();
                    assert_eq!(accepts(&path, argument, value), valid.contains(value), "{path} {id} {value}");
                }
                checked += 1;
            }
        }
        assert!(checked > 0, "no argument has the placeholder {kind}");
    }
}

#[test]
fn every_flag_uses_the_words_of_the_vocabulary() {
    for (path, command) in commands() {
        for flag in command.get_arguments().filter(|flag| !flag.is_hide_set()) {
            let Some(long) = flag.get_long() else { continue };
            // `--to` is retired as the name of a revision. Beside a link's `--from`, it's a destination.
            let is_destination = path == "link" && long == "to";
            assert!(!RETIRED_FLAGS.contains(&long) || is_destination, "{path} --{long}");
            assert!(!["SECONDS", "MS"].contains(&placeholder(flag)), "{path} --{long} must take a DURATION");
            if let Some((_, wanted)) = FLAG_VALUES.iter().find(|(name, _)| *name == long) {
                assert_eq!(placeholder(flag), *wanted, "{path} --{long}");
            }
        }
    }
}

#[test]
fn every_command_has_its_synonyms_and_its_plural() {
    for (path, command) in commands() {
        let (parent, name) = path.rsplit_once(' ').unwrap_or(("", &path));
        assert!(!["del", "rm", "ls"].contains(&name), "{path}");
        // The store makes a token, whereas `add` stores what the caller supplies.
        assert!(name != "create" || path == "token create", "{path}");
        assert!(
            name != "remove" || ["member", "cluster"].contains(&parent),
            "only members are removed: {path}"
        );

        // This also fails if two commands of one group are synonyms.
        for synonym in SYNONYMS.iter().filter(|names| names.contains(&name)).copied().flatten() {
            assert_eq!(canonical(&format!("{parent} {synonym}")), path);
        }
        if command.find_subcommand("list").is_some() {
            assert_eq!(canonical(&format!("{path}s")), format!("{path} list"));
            assert_eq!(canonical(&format!("{path}s ls")), format!("{path} list"));
        }
    }
}

#[test]
fn no_command_takes_a_verb_for_a_name_unless_it_is_escaped() {
    let root = Cli::command();
    let takes_name = |command: &&Command| command.get_positionals().next().map(placeholder) == Some("NAME");
    let synonyms = SYNONYMS.iter().filter(|names| VERBS.iter().any(|verb| names.contains(verb)));
    let verbs: Vec<_> = synonyms.copied().flatten().chain(&VERBS).copied().collect();

    for name in root.get_subcommands().filter(takes_name).map(Command::get_name) {
        let (listing, rest) = match name {
            "every" => ("job list", "1h ./run.sh"),
            "elect" => ("locks", "host-a -- ./run.sh"),
            "leader" => ("locks", ""),
            _ => ("locks", "./run.sh"),
        };
        for &verb in &verbs {
            let line = format!("{name} {verb}");
            match verb {
                "list" | "ls" => assert_eq!(canonical(&line), listing),
                "help" => assert_eq!(canonical(&line), format!("{name} --help")),
                _ => {
                    for line in [format!("{line} {rest}"), line] {
                        assert!(refusal(&line).contains(&format!("{name} -- {verb}")), "{line}");
                    }
                }
            }

            let escaped = words(&format!("{name} -- {verb} {rest}"));
            let escaped = canonical_line(&root, escaped).expect("is a name").into_words();
            let matches =
                root.clone().no_binary_name(true).try_get_matches_from(escaped).expect("is complete");
            let (_, matches) = matches.subcommand().expect("has a command");
            assert_eq!(matches.get_one::<String>("name").map(String::as_str), Some(verb), "{name}");
        }
    }

    assert!(refusal("lock Release deploy").contains("-- Release"));
    for line in ["lock --ttl 5 list", "lock list -- ./run.sh", "elect -l list"] {
        assert!(refusal(line).contains("-- list"), "{line}");
    }
}

#[test]
fn only_del_takes_a_second_argument_as_the_end_of_a_range() {
    for keys in ["a z", "a -- z", "-- a z", "- z", "a --prev-kv z", "del z"] {
        for name in ["delete", "rm", "remove"] {
            assert!(refusal(&format!("{name} {keys}")).contains("--range-end"), "{name} {keys}");
        }
        assert!(parse::<Cli>(words(&format!("folkmoot del {keys}"))).is_ok(), "{keys}");
    }
    assert!(!refusal("delete --help").contains("[RANGE_END]"));
}

#[test]
fn a_secret_in_the_wrong_place_is_refused_and_not_repeated() {
    for (line, advice) in [
        ("set k=SEKRET", "KEY VALUE"),
        ("config set shop token=SEKRET", "PATH VALUE"),
        ("config set shop token=SEKRET port=5432", "PATH VALUE"),
        ("user passwd kim:SEKRET", "only NAME"),
        ("auth kim:SEKRET", "--user NAME"),
        ("--user kim SEKRET get a", "--user NAME"),
        ("--user=kim SEKRET get a", "--user NAME"),
    ] {
        let error = refusal(line);
        assert!(error.contains(advice) && !error.contains("SEKRET"), "{line}: {error}");
    }
    assert!(refusal("--user kim membr list").contains("'membr'"));
}

#[test]
fn a_wrong_guess_gets_advice_in_place_of_a_similar_word() {
    for (line, advice) in [
        ("health", "folkmoot status"),
        ("cluster health", "inspect"),
        ("ls app/", "--keys-only"),
        ("unlock deploy", "revoke"),
        ("logs", "standard error"),
        ("get k -o json", "-w json"),
        ("get k --json", "-w json"),
        ("put k v --ttl 30s", "lease grant"),
        ("lease rm 1", "lease revoke"),
        ("lease grant --ttl 10s", "lease grant 10s"),
        ("lease grant -5", "not in 1.."),
        ("lease renew 1", "keep-alive"),
        ("alarm clear", "disarm"),
        ("alarms clear", "disarm"),
        ("compact 1h", "--auto-compaction-retention"),
        ("leader", "folkmoot locks"),
        ("job status", "job runs"),
        ("job stop report", "job pause"),
        ("registry undrain web a", "--undo"),
        ("config revert shop", "config rollback"),
        ("config undo shop", "config rollback"),
        ("config releases shop", "config history"),
        ("config get shop --release 1", "config diff"),
        ("config unset shop limit", "config delete"),
        ("delete a --range-end=", "--range-end is empty"),
        ("service describe users", "service show"),
        ("registry deregister users a", "drain"),
        ("registry delete users a", "drain"),
        ("registry register web --port 8081", "HOST:PORT"),
        ("backup create file", "snapshot save"),
        ("config status", "readers"),
        ("config rollback shop 2", "--release N"),
    ] {
        let error = refusal(line);
        assert!(error.contains(advice) && !error.contains("similar"), "{line}: {error}");
    }
}

#[test]
fn a_value_that_looks_like_a_flag_is_not_repeated() {
    for command in ["put k", "config set shop token", "user add kim", "user passwd kim"] {
        let error = refusal(&format!("{command} --SEKRET"));
        assert!(!error.contains("SEKRET") && error.contains("put -- before"), "{error}");
    }
    assert!(refusal("put k v --leas 1").contains("'--leas'"));
}

#[test]
fn guesses_mean_the_regular_spellings() {
    for (line, meaning) in [
        ("services web -w json", "registry list --write-out=json web"),
        ("service drain web a", "registry drain web a"),
        ("jobs pause report", "job pause report"),
        ("lock ls -w json --recorded", "locks --write-out=json --recorded"),
        ("every list --key-prefix a/", "job list --key-prefix a/"),
        ("lock -- list", "lock -- list"),
        ("set a=b v", "put a=b v"),
        ("set -- a=b", "put -- a=b"),
        ("set a=b --ignore-value", "put --ignore-value a=b"),
        ("config set shop a b=c", "config set shop a b=c"),
        ("config set shop -- a=b c", "config set shop -- a=b c"),
        ("lock list jobs/ -w json", "locks jobs/ -w json"),
        ("locks list jobs/", "locks jobs/"),
        ("leader ls jobs/", "locks jobs/"),
        ("elect list jobs/", "locks jobs/"),
        ("lock --ttl 1m -- list ./run.sh", "lock --ttl=60 -- list ./run.sh"),
        ("elect -l -- list", "elect --listen list"),
        ("rm a --range-end z", "delete --range-end=z a"),
        ("registry list -n prod", "registry list --namespace=prod"),
        ("lease grant 1d", "lease grant 86400"),
        ("lock l ./run.sh --ttl 1m", "lock l ./run.sh --ttl 1m"),
        ("lease grant 1m", "lease grant 60"),
        ("lease grant --help", "lease grant --help"),
        ("get k --revision 4", "get --rev=4 k"),
    ] {
        assert_eq!(canonical(line), meaning);
        let error = parse::<Cli>(words(&format!("folkmoot {line}"))).err();
        assert!(
            error.as_ref().is_none_or(|error| error.kind() == ErrorKind::DisplayHelp),
            "{line}: {error:?}"
        );
    }
}

#[test]
fn every_ttl_has_the_default_of_the_sdks() {
    let wanted = Session::DEFAULT_TTL.as_secs().to_string();
    for (path, command) in commands() {
        for flag in command.get_arguments().filter(|flag| flag.get_long() == Some("ttl")) {
            assert_eq!(flag.get_default_values(), [wanted.as_str()], "{path}");
        }
    }
}
