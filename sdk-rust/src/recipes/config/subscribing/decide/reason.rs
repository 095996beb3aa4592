//! Why a reader rejects a configuration, and how much of that the store may see (CF-24).
//!
//! An application can quote a secret in any encoding, and long after its rotation. So if the configuration has secrets,
//! the application's text stays in its process.

use folkmoot_formats::scalars::OCTAL_ADVICE;
use serde_json::Value;

use super::model::{FAULTS_MAX, PATH_MARK};
use crate::error::{Error, ErrorKind};
use crate::redaction;

const WITHHELD: &str = "the details may contain a secret, see the application's log";
/// A text whose name has one of these endings counts as a secret, also without encryption. Only letters are compared.
const SECRET_ENDINGS: [&str; 8] =
    ["password", "passwd", "secret", "token", "apikey", "accesskey", "secretkey", "privatekey"];

/// Keeps the texts of a configuration that are named like secrets out of all that the application stores (C-21).
pub(crate) fn remember_secrets(tree: &Value) {
    let is_secret = |name: &str| {
        let letters = String::from_iter(name.chars().filter(char::is_ascii_alphabetic)).to_ascii_lowercase();
        SECRET_ENDINGS.iter().any(|ending| letters.ends_with(ending))
    };

    let mut secrets = Vec::new();
    let mut pending = vec![tree];
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        for (name, inner) in value.as_object().into_iter().flatten() {
            match inner {
                Value::String(text) if is_secret(name) => secrets.push(&**text),
                _ => pending.push(inner),
            }
        }
    }
    redaction::remember(secrets);
}

/// The reason for a rejection.
#[derive(Clone, PartialEq)]
pub(crate) struct Reason {
    kind: ErrorKind,
    text: String,
    /// The step that failed and its paths; `None` if the text is Folkmoot's own, which repeats no value (C-11).
    summary: Option<String>,
}

impl Reason {
    /// Wraps an error that contains no text of the application.
    pub fn own(error: Error) -> Self {
        Self { kind: error.kind(), text: error.message().to_owned(), summary: None }
    }

    /// Wraps the error of a model, a validator or a callback. `step` says which of them failed with `tree`.
    pub fn of_application(step: &'static str, error: Error, tree: &Value) -> Self {
        let mut summary = format!("{step}; {WITHHELD}");
        if error.message().contains(OCTAL_ADVICE) {
            summary += &format!("; {OCTAL_ADVICE}");
        }
        for rest in error.message().split(PATH_MARK).skip(1).take(FAULTS_MAX) {
            let claimed = rest.split('"').next().unwrap_or_default();
            let path = existing_part(claimed, tree);
            if !path.is_empty() {
                summary += &format!(" path={path:?}");
            }
        }
        Self { summary: Some(summary), ..Self::own(error) }
    }

    /// Returns the whole error, for the application and its log.
    pub fn for_process(&self) -> Error {
        Error::new(self.kind, self.text.clone())
    }

    /// Returns the text for the reader's reports and for the release's state.
    pub fn for_store(&self, has_secrets: bool) -> String {
        self.summary.clone().filter(|_| has_secrets).unwrap_or_else(|| redaction::redact(&self.text))
    }
}

/// Returns the start of `path` that exists in the tree. The application has written it, so the rest could be a secret.
fn existing_part(path: &str, mut tree: &Value) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        let Some(inner) = tree.get(name).or_else(|| tree.get(name.parse::<usize>().ok()?)) else { break };
        names.push(name);
        tree = inner;
    }
    names.join("/")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn cf_24_the_store_gets_only_the_step_and_existing_paths(noise in r#"(SECRET| path="|db/|0/|"|\n|; ){0,9}"#) {
            let text = format!(r#"{noise} path="db/0/pin/SECRET""#);
            let tree = json!({ "db": [{ "pin": "SECRET" }] });
            let reason = Reason::of_application("failed", Error::invalid(text.clone()), &tree);

            let stored = reason.for_store(true);
            prop_assert!(!stored.contains("SECRET") && stored.ends_with(r#" path="db/0/pin""#), "{}", stored);
            prop_assert_eq!(reason.for_process().message().to_owned(), text.clone());
            prop_assert_eq!(reason.for_store(false), text);
        }
    }
}
