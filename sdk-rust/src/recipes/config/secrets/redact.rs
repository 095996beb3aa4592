//! Removes the values of a configuration from the messages of models and validators, which often quote them (C-11).

use std::collections::HashSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Length from which a part of a value is hidden, in bytes. Libraries shorten and escape the values that they quote.
const FRAGMENT_BYTES: usize = 6;
const MESSAGE_CHARS_MAX: usize = 2000;
/// Limit of the memory for decrypted secrets.
const SECRETS_BYTES_MAX: usize = 2 << 20;
/// Length of the longest other value that is remembered. A private key fits.
const PLAIN_VALUE_BYTES_MAX: usize = 8 << 10;
/// A generation of replaced values is full at either of these limits.
const GENERATION_BYTES: usize = 512 << 10;
const GENERATION_VALUES: usize = 25_000;

/// The values that a reader has given to its program (C-11, CF-24). The program can quote a password long after its
/// rotation, for example from a connection pool that it has opened at its start.
///
/// It has no lock, because a forked child continues to use it.
#[derive(Clone, Default)]
pub(crate) struct SeenValues(Arc<ArcSwap<Seen>>);

#[derive(Clone, Default)]
struct Seen {
    /// The decrypted values. None is forgotten.
    secrets: ValueSet,
    /// The values of the first configuration, which a program most often keeps. A reader has no schema, so any value
    /// may be a secret.
    first: ValueSet,
    /// The values of the latest configuration, and of the one that was running when it arrived.
    latest: ValueSet,
    /// The values that have left the configuration, in two generations.
    replaced: ValueSet,
    replaced_before: ValueSet,
}

#[derive(Clone, Default)]
struct ValueSet {
    values: Arc<HashSet<String>>,
    /// Length of all values.
    bytes: usize,
}

impl ValueSet {
    /// Returns those values of `trees` that are worth remembering.
    fn of(trees: [&Value; 2]) -> Self {
        let mut set = Self::default();
        for value in texts_and_numbers(trees) {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            if (FRAGMENT_BYTES..=PLAIN_VALUE_BYTES_MAX).contains(&text.len()) {
                set.insert(&text);
            }
        }
        set
    }

    fn insert(&mut self, text: &str) {
        if !self.values.contains(text) {
            Arc::make_mut(&mut self.values).insert(text.to_owned());
            self.bytes += text.len();
        }
    }

    fn to_tree(&self) -> Value {
        self.values.iter().cloned().collect()
    }
}

impl Seen {
    fn has_too_many_secrets(&self) -> bool {
        self.secrets.bytes + self.secrets.values.len() * size_of::<String>() > SECRETS_BYTES_MAX
    }

    /// Hides the secrets and `trees`. Withholds the whole message if a secret could not be recorded.
    fn redact(&self, message: &str, trees: &[&Value]) -> String {
        if self.has_too_many_secrets() {
            return "message withheld because it may contain a secret, log it in the program".into();
        }
        let secrets = self.secrets.to_tree();
        redact(message, trees.iter().copied().chain([&secrets]))
    }

    fn set_latest(&mut self, latest: ValueSet) {
        for text in self.latest.values.difference(&latest.values) {
            if self.replaced.bytes >= GENERATION_BYTES || self.replaced.values.len() >= GENERATION_VALUES {
                self.replaced_before = std::mem::take(&mut self.replaced);
            }
            self.replaced.insert(text);
        }

        if self.first.values.is_empty() {
            self.first = latest.clone();
        }
        self.latest = latest;
    }
}

impl SeenValues {
    /// Records the values of a configuration, and which of them were decrypted. The `running` values are not replaced
    /// yet, because the program may reject the new ones.
    pub fn add(&self, tree: &Value, running: &Value, secrets: &[String]) {
        self.0.rcu(|before| {
            let mut seen = Seen::clone(before);
            for secret in secrets {
                if !seen.has_too_many_secrets() {
                    seen.secrets.insert(secret);
                }
            }
            seen.set_latest(ValueSet::of([tree, running]));
            seen
        });
    }

    /// Like [`redact`], and also hides the earlier values.
    pub fn redact(&self, message: &str, trees: &[&Value]) -> String {
        let seen = self.0.load();
        let earlier =
            [&seen.first, &seen.latest, &seen.replaced, &seen.replaced_before].map(ValueSet::to_tree);
        seen.redact(message, &[trees, earlier.each_ref().as_slice()].concat())
    }

    /// Hides only the decrypted secrets, in a message that was written for publishers.
    pub fn redact_secrets(&self, message: String) -> String {
        let seen = self.0.load();
        if seen.secrets.values.is_empty() { message } else { seen.redact(&message, &[]) }
    }
}

fn texts_and_numbers<'a>(trees: impl IntoIterator<Item = &'a Value>) -> Vec<&'a Value> {
    let mut found = Vec::new();
    let mut pending: Vec<_> = trees.into_iter().collect();
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(list) => pending.extend(list),
            Value::Object(map) => pending.extend(map.values()),
            Value::Null | Value::Bool(_) => {}
            Value::Number(_) | Value::String(_) => found.push(value),
        }
    }
    found
}

/// Replaces each text and number of `trees` in `message`, and each word that contains a part of one, by `***`.
pub fn redact<'a>(message: &str, trees: impl IntoIterator<Item = &'a Value>) -> String {
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let lowercase = message.to_ascii_lowercase();
    let mut mask = Mask::new(&lowercase);

    for value in texts_and_numbers(trees) {
        // The message may show the value as JSON, as plain text, trimmed, or with its percent escapes decoded.
        let json = value.to_string();
        let plain = value.as_str().unwrap_or_default();
        let decoded = percent_decode_str(plain).decode_utf8_lossy();
        let mut forms = vec![json.trim_matches('"'), plain, plain.trim(), &decoded];
        forms.dedup();
        for form in forms {
            mask.hide_value(&form.to_ascii_lowercase());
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
        // Matches the start of `\u00e4`, `\xe4`, `\344`, `\'` or `%e4`.
        let is_escape = |pair: &[u8]| matches!(pair, [b'\\', b'u' | b'x' | b'\'' | b'0'..=b'7'] | [b'%', b'0'..=b'9' | b'a'..=b'f']);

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

    #[test]
    fn a_short_value_is_hidden_after_pythons_strip_and_repr() {
        assert_eq!(redact("bad abcde here", [&json!("abcde\n")]), "bad *** here");
        assert_eq!(redact(r#"bad 'abc\'d"e' here"#, [&json!("abc'd\"e")]), "bad *** here");
    }

    #[test]
    fn a_secret_beyond_the_limit_is_neither_kept_nor_shown() {
        let seen = SeenValues::default();
        let large = |letter: &str| letter.repeat(SECRETS_BYTES_MAX / 2);

        // Each release decrypts the same secret again.
        for _ in 0..3 {
            seen.add(&Value::Null, &Value::Null, &[large("x")]);
        }
        assert_eq!(seen.redact("refused xxxxxxxx", &[]), "refused ***");

        seen.add(&Value::Null, &Value::Null, &[large("y"), "hunter2".into()]);
        assert_eq!(seen.0.load().secrets.values.len(), 2);
        assert!(seen.redact("refused hunter2", &[]).starts_with("message withheld"));
    }

    #[test]
    fn a_busy_item_displaces_neither_the_first_nor_the_recent_values() {
        let seen = SeenValues::default();
        for (password, releases) in [(json!(918_273_645), 1), (json!("hunter2"), 1000), (json!("badger"), 50)]
        {
            for release in 0..releases {
                seen.add(
                    &json!({"password": password, "busy": format!("{release:04000}")}),
                    &Value::Null,
                    &[],
                );
            }
        }

        assert_eq!(seen.redact("tried 918273645 and hunter2", &[]), "tried *** and ***");
        assert!(seen.0.load().replaced.bytes < GENERATION_BYTES + PLAIN_VALUE_BYTES_MAX);
    }

    #[test]
    fn unchanged_values_displace_no_password() {
        let seen = SeenValues::default();
        let unchanged: Vec<_> = (0..2 * GENERATION_VALUES).map(|number| format!("{number:08}")).collect();
        for password in ["ferret", "hunter2", "badger", "weasel"] {
            seen.add(&json!({"password": password, "unchanged": unchanged}), &Value::Null, &[]);
        }
        assert_eq!(seen.redact("tried ferret and hunter2", &[]), "tried *** and ***");
    }

    #[test]
    fn rejected_releases_do_not_displace_the_running_password() {
        let seen = SeenValues::default();
        let running = json!("hunter2");
        seen.add(&json!("ferret"), &Value::Null, &[]);
        seen.add(&running, &json!("ferret"), &[]);
        for release in 0..1000 {
            seen.add(&json!(format!("{release:04000}")), &running, &[]);
        }
        seen.add(&json!("weasel"), &json!("badger"), &[]);

        assert_eq!(seen.redact("tried hunter2", &[]), "tried ***");
    }

    proptest! {
        #[test]
        fn c_11_each_earlier_value_is_hidden(passwords in prop::collection::vec("[H-Z]{6,20}", 1..20)) {
            let seen = SeenValues::default();
            for password in &passwords {
                seen.add(&json!({"db": [{"password": password}]}), &Value::Null, &[]);
            }
            for password in &passwords {
                prop_assert_eq!(seen.redact(&format!("bad {password} here"), &[]), "bad *** here");
            }
        }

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
