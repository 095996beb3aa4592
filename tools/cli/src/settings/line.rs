//! Parses server flags the way Go's `flag` package does, so that any etcd command line works.
//!
//! A flag has one or two dashes. Its value follows `=`, or is the next argument even if that begins with a dash. A
//! boolean flag takes a value only after `=`. A flag may be repeated.

use std::ffi::OsString;

use super::{Setting, SettingValue};
use crate::failure::{Failure, Result};

/// The action that a command line selects.
#[derive(Debug)]
pub enum Request {
    /// Run a member with these flags.
    Serve(Vec<SettingValue>),
    /// Print the help.
    Help,
    /// Print the help of the most common settings.
    ShortHelp,
    /// Print the version.
    Version,
}

/// Parses the arguments after the name of the program or after `serve`.
///
/// # Errors
/// An unknown flag, a missing value or a positional argument.
pub fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Request> {
    let words: Vec<String> = words.into_iter().map(into_text).collect::<Result<_>>()?;
    let mut words = words.into_iter();

    let mut flags = Vec::new();
    let mut wants_version = false;
    while let Some(word) = words.next() {
        if word == "--" {
            // Anything after `--` is a positional argument, and the server accepts none.
            match words.next() {
                Some(word) => return Err(stray(&word)),
                None => break,
            }
        }

        let Some((name, value)) = split(&word) else {
            let is_flag = word.len() > 1 && word.starts_with('-');
            return Err(if is_flag {
                Failure::usage(format!("bad flag syntax: {word}"))
            } else {
                stray(&word)
            });
        };

        match name {
            "help" => return Ok(Request::Help),
            "h" => return Ok(Request::ShortHelp),
            _ => {}
        }
        if name == "version" {
            wants_version = value != Some("false");
            continue;
        }

        let Some(setting) = Setting::find(name) else {
            return Err(Failure::usage(format!("unknown flag --{name}: see folkmoot serve --help")));
        };
        let value = match value {
            Some(value) => value.to_owned(),
            None if setting.is_switch() => "true".into(),
            None => words.next().ok_or_else(|| Failure::usage(format!("--{name} needs a value")))?,
        };
        flags.push(SettingValue { source: format!("--{name}"), setting, value });
    }
    Ok(if wants_version { Request::Version } else { Request::Serve(flags) })
}

fn into_text(word: OsString) -> Result<String> {
    word.into_string().map_err(|word| Failure::usage(format!("not UTF-8: {}", word.to_string_lossy())))
}

/// Returns the failure for a positional argument. Its exit code is 1, as in etcd.
fn stray(word: &str) -> Failure {
    Failure::new(format!("{word:?} is not a valid flag"))
}

/// Returns whether a word is a known server flag.
pub fn is_flag(word: &str) -> bool {
    split(word).is_some_and(|(name, _)| Setting::find(name).is_some())
}

/// Splits `--name=value` into name and value. Returns `None` if the word is not a flag.
fn split(word: &str) -> Option<(&str, Option<&str>)> {
    let flag = word.strip_prefix("--").or_else(|| word.strip_prefix('-'))?;
    if flag.is_empty() || flag.starts_with(['-', '=']) {
        return None;
    }
    match flag.split_once('=') {
        Some((name, value)) => Some((name, Some(value))),
        None => Some((flag, None)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Request> {
        parse(line.split(' ').filter(|word| !word.is_empty()).map(OsString::from))
    }

    fn flags(line: &str) -> Vec<(&'static str, String)> {
        match parsed(line) {
            Ok(Request::Serve(flags)) => {
                flags.into_iter().map(|given| (given.setting.flag, given.value)).collect()
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_have_one_or_two_dashes_and_values_in_two_forms() {
        let expected = [("name", "a".to_owned()), ("data-dir", "/d".to_owned())];
        for line in ["--name a --data-dir=/d", "-name=a -data-dir /d", "-name a --data-dir /d"] {
            assert_eq!(flags(line), expected, "{line}");
        }
        assert_eq!(flags("--initial-cluster=a=http://h:1"), [("initial-cluster", "a=http://h:1".into())]);
        assert_eq!(flags("--quota-backend-bytes -1"), [("quota-backend-bytes", "-1".into())]);
        // The next word is the value, whatever it looks like.
        assert_eq!(flags("--name --data-dir"), [("name", "--data-dir".into())]);
        assert_eq!(flags("--name="), [("name", String::new())]);
        assert!(flags("").is_empty());
    }

    #[test]
    fn a_switch_takes_a_value_only_after_an_equals_sign() {
        assert_eq!(
            flags("--client-cert-auth --pre-vote=false"),
            [("client-cert-auth", "true".into()), ("pre-vote", "false".into())]
        );
        let failure = parsed("--pre-vote false").expect_err("stray argument");
        assert_eq!((failure.message(), failure.is_usage()), ("\"false\" is not a valid flag", false));
    }

    #[test]
    fn a_flag_that_does_not_exist_is_a_usage_error() {
        for line in ["--frob", "-frob=1", "--name a --frob", "--name", "---name=a", "--=a"] {
            let failure = parsed(line).expect_err(line);
            assert!(failure.is_usage(), "{failure:?}");
        }
        assert!(flags("--").is_empty());
        for line in ["stray", "-", "-- --name=a"] {
            assert!(!parsed(line).expect_err(line).is_usage(), "{line}");
        }
    }

    #[test]
    fn flags_from_before_etcd_3_6_map_to_their_current_names() {
        assert_eq!(
            flags("--experimental-watch-progress-notify-interval=5s"),
            [("watch-progress-notify-interval", "5s".into())]
        );
        assert_eq!(
            flags("--experimental-initial-corrupt-check"),
            [("experimental-initial-corrupt-check", "true".into())]
        );
    }

    #[test]
    fn help_and_version_are_requested_by_flags() {
        assert!(matches!(parsed("-h"), Ok(Request::ShortHelp)));
        assert!(matches!(parsed("--name a --help --frob"), Ok(Request::Help)));
        assert!(matches!(parsed("--version"), Ok(Request::Version)));
    }

    #[test]
    fn only_server_flags_start_a_server() {
        assert!(is_flag("-listen-client-urls") && is_flag("--data-dir=/d"));
        for word in ["--endpoints", "-w", "--help", "--version", "get", "-", ""] {
            assert!(!is_flag(word), "{word}");
        }
    }
}
