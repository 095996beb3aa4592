//! Removes the values of a configuration from the messages of models and validators, which often quote them (C-11).

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Length from which a part of a value is hidden, in bytes. Libraries shorten and escape the values that they quote.
const FRAGMENT_BYTES: usize = 6;
const MESSAGE_CHARS_MAX: usize = 2000;
/// Limit of the memory of [`SeenSecrets`].
const SEEN_BYTES_MAX: usize = 2 << 20;

/// The secrets that a reader has ever decrypted (CF-24). A program can quote one long after its rotation, for example
/// from a connection pool that it has opened at its start.
#[derive(Clone, Default)]
pub(super) struct SeenSecrets(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    values: HashSet<Value>,
    bytes: usize,
}

impl SeenSecrets {
    pub fn add(&self, secret: String) {
        let mut seen = self.0.lock();
        let bytes = size_of::<Value>() + secret.len();
        if seen.bytes <= SEEN_BYTES_MAX && seen.values.insert(secret.into()) {
            seen.bytes += bytes;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().values.is_empty()
    }

    /// Like [`redact`], and also hides these secrets. Withholds the whole message once they have exceeded their limit.
    pub fn redact(&self, message: &str, trees: &[&Value]) -> String {
        let seen = self.0.lock();
        if seen.bytes > SEEN_BYTES_MAX {
            return "message withheld because it may contain a secret, log it in the program".into();
        }
        redact(message, trees.iter().copied().chain(&seen.values))
    }
}

/// Replaces each text and number of `trees` in `message`, and each word that contains a part of one, by `***`.
pub fn redact<'a>(message: &str, trees: impl IntoIterator<Item = &'a Value>) -> String {
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let lowercase = message.to_ascii_lowercase();
    let mut mask = Mask::new(&lowercase);

    let mut pending: Vec<_> = trees.into_iter().collect();
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(list) => pending.extend(list),
            Value::Object(map) => pending.extend(map.values()),
            Value::Null | Value::Bool(_) => {}
            Value::Number(_) | Value::String(_) => {
                // The message may show the value as JSON, as plain text, or with its percent escapes decoded.
                let plain = value.as_str().unwrap_or_default();
                let decoded = percent_decode_str(plain).decode_utf8_lossy();
                for text in [value.to_string().trim_matches('"'), plain, &decoded] {
                    mask.hide_value(&text.to_ascii_lowercase());
                }
            }
        }
    }

    mask.hide_fragments();
    mask.hide_escapes();
    mask.apply(&message)
}

/// The bytes of a message that must be hidden.
struct Mask<'a> {
    /// The message in lowercase.
    message: &'a str,
    /// One for each byte.
    hidden: Vec<bool>,
    /// The fragments of the message that no value has contained so far.
    harmless: HashSet<&'a [u8]>,
}

impl<'a> Mask<'a> {
    fn new(message: &'a str) -> Self {
        let harmless = message.as_bytes().windows(FRAGMENT_BYTES).collect();
        Self { message, hidden: vec![false; message.len()], harmless }
    }

    /// Returns whether the offset `at` lies between two bytes of one word.
    fn splits_word(&self, at: usize) -> bool {
        let bytes = self.message.as_bytes();
        let is_word =
            |at: usize| bytes.get(at).is_some_and(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii());
        at > 0 && is_word(at - 1) && is_word(at)
    }

    /// Hides a lowercase value where it stands as whole words, and records its fragments.
    fn hide_value(&mut self, value: &str) {
        if value.is_empty() {
            return;
        }
        for fragment in value.as_bytes().windows(FRAGMENT_BYTES) {
            self.harmless.remove(fragment);
        }

        for (start, _) in self.message.match_indices(value) {
            let end = start + value.len();
            if !self.splits_word(start) && !self.splits_word(end) {
                self.hidden[start..end].fill(true);
            }
        }
    }

    /// Hides the fragments that any value has contained.
    fn hide_fragments(&mut self) {
        for (at, fragment) in self.message.as_bytes().windows(FRAGMENT_BYTES).enumerate() {
            if !self.harmless.contains(fragment) {
                self.hidden[at..at + FRAGMENT_BYTES].fill(true);
            }
        }
    }

    /// Hides each word that contains an escape, because the escape obscures which value the word comes from.
    fn hide_escapes(&mut self) {
        // Matches the start of `\u00e4`, `\xe4`, `\344` or `%e4`.
        let is_escape = |pair: &[u8]| matches!(pair, [b'\\', b'u' | b'x' | b'0'..=b'7'] | [b'%', b'0'..=b'9' | b'a'..=b'f']);

        let mut at = 0;
        for run in self.message.split(' ') {
            if run.as_bytes().windows(2).any(is_escape) {
                self.hidden[at..at + run.len()].fill(true);
            }
            at += run.len() + 1;
        }
    }

    /// Returns the message in its `original` case, without the words that have a hidden byte.
    fn apply(&self, original: &str) -> String {
        let mut redacted = String::new();
        let mut start = 0;
        // Each piece is a whole word or a separator. Adjacent hidden pieces share one mask.
        for end in (1..=original.len()).filter(|end| !self.splits_word(*end)) {
            if !self.hidden[start..end].contains(&true) {
                redacted += &original[start..end];
            } else if !redacted.ends_with("***") {
                redacted += "***";
            }
            start = end;
        }
        redacted
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn words_that_only_contain_a_short_value_stay() {
        assert_eq!(redact("min 1 exceeds 10", [&json!({"min": 1, "unit": "s"})]), "min *** exceeds 10");
        assert_eq!(redact("no such level: ABC", [&json!("abc")]), "no such level: ***");
    }

    proptest! {
        #[test]
        fn c_11_an_escaped_or_decoded_value_is_hidden(secret in "[H-Z$]{3}[äп€][H-Z$]{3}") {
            let url = percent_encoding::utf8_percent_encode(&secret, percent_encoding::NON_ALPHANUMERIC).to_string();
            for shown in [secret.escape_default().to_string(), secret.as_bytes().escape_ascii().to_string(), url.clone()] {
                prop_assert_eq!(redact(&format!("bad '{shown}' here"), [&json!(secret)]), "bad *** here");
            }
            prop_assert_eq!(redact(&secret, [&json!(format!("pg://u:{url}@h"))]), "***");
        }

        #[test]
        fn c_11_a_quoted_value_is_hidden(secret in r#"[H-ZÄ]([H-ZÄ]|["\\\n @-]){0,30}"#, keep in 6..20usize) {
            let shortened: String = secret.chars().take(keep).collect();
            let redacted = redact(&format!("got ({secret}), {secret:?}, ({shortened}...)"), [&json!({"a": [secret]})]);
            let has_escape = secret.split(' ').next().is_some_and(|run| run.contains(r"\U") || run.contains(r"\X"));
            let start = if has_escape { "got ***" } else { "got (***" };
            prop_assert!(redacted.starts_with(start) && !redacted.contains(char::is_uppercase), "{}", redacted);
        }
    }
}
