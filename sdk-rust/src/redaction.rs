//! Masks the secrets in an application's text before the store gets it (C-21).
//!
//! Credentials in URLs and tokens are recognized by their form. Other secrets are recognized because this process has
//! loaded them, through any of its clients.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;

const MASK: &str = "***";
/// A shorter secret would mask parts of ordinary words and numbers.
const SECRET_BYTES_MIN: usize = 4;
/// Beyond these limits, the oldest secrets are forgotten.
const SECRETS_MAX: usize = 4096;
const SECRETS_BYTES_MAX: usize = 4 << 20;
/// The rest of a text is dropped. The store keeps far less.
const TEXT_CHARS_MAX: usize = 64 << 10;

/// The newest first. It has no lock, which a forked child could inherit while it's held.
static SECRETS: LazyLock<ArcSwap<Vec<Arc<str>>>> = LazyLock::new(ArcSwap::default);

/// Makes [`redact`] mask these secrets, also if they are quoted with escapes.
pub(crate) fn remember<'a>(secrets: impl IntoIterator<Item = &'a str>) {
    // A token has a form, and would evict other secrets with each renewal.
    let is_needed =
        |secret: &&str| secret.len() >= SECRET_BYTES_MIN && folkmoot_text::redact(secret) == *secret;
    let mut added: Vec<Arc<str>> = Vec::new();
    for secret in secrets.into_iter().map(str::trim).filter(is_needed).take(SECRETS_MAX) {
        let quoted = serde_json::Value::from(secret).to_string();
        added.extend([secret.into(), quoted[1..quoted.len() - 1].into()]);
    }
    if added.is_empty() {
        return;
    }

    SECRETS.rcu(|known| {
        let mut seen = HashSet::new();
        let mut bytes = 0;
        let distinct = added.iter().chain(known.iter()).filter(|secret| seen.insert(*secret));
        let kept = distinct.take(SECRETS_MAX).take_while(|secret| {
            bytes += secret.len();
            bytes <= SECRETS_BYTES_MAX
        });
        Vec::from_iter(kept.cloned())
    });
}

/// Returns `text` with `***` in place of each secret. Cut a text only afterwards, or half a secret would remain.
pub(crate) fn redact(text: &str) -> String {
    let start = String::from_iter(text.chars().take(TEXT_CHARS_MAX));
    folkmoot_text::redact_settings(&without(&start, &SECRETS.load()))
}

/// Masks each run of bytes that belong to a secret. Secrets may overlap, so all are found before any is replaced.
fn without(text: &str, secrets: &[Arc<str>]) -> String {
    let mut is_secret = vec![false; text.len()];
    for secret in secrets {
        for (start, _) in text.match_indices(&**secret) {
            is_secret[start..start + secret.len()].fill(true);
        }
    }

    let mut masked = String::new();
    for (at, character) in text.char_indices() {
        if !is_secret[at] {
            masked.push(character);
        } else if at == 0 || !is_secret[at - 1] {
            masked += MASK;
        }
    }
    masked
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn c_21_an_error_keeps_all_but_its_secrets() {
        remember(["correct \"horse\" battery\n", "on"]);

        let error = r#"cannot connect to postgres://app:hunter2@db/shop as "correct \"horse\" battery""#;
        assert_eq!(redact(error), r#"cannot connect to postgres://***@db/shop as "***""#);
    }

    proptest! {
        #[test]
        fn c_21_no_part_of_overlapping_secrets_remains(
            secret in "[A-Zé]{8,20}",
            before in "[a-z ]{0,9}",
            after in "[a-z ]{0,9}",
        ) {
            let letters = Vec::from_iter(secret.chars());
            let halves = [&letters[..6], &letters[4..]].map(|half| String::from_iter(half).into());
            let text = format!("{before}{secret}{after}");
            let masked = without(&text, &halves);
            prop_assert!(masked.starts_with(&format!("{before}***")) && masked.ends_with(&after), "{}", masked);
            prop_assert!(halves.iter().all(|half| !masked.contains(&**half)), "{}", masked);
        }
    }
}
