//! Removes the values of a configuration from the messages of models and validators, which often quote them (C-11).

use std::collections::HashSet;

use percent_encoding::percent_decode_str;
use serde_json::Value;

/// Length from which a part of a value is hidden, in bytes. Libraries shorten and escape the values that they quote.
const FRAGMENT_BYTES: usize = 6;
const MESSAGE_CHARS_MAX: usize = 2000;

/// Replaces each text and number of `trees` in `message`, and each word that contains a part of one, by `***`.
pub fn redact<'a>(message: &str, trees: impl IntoIterator<Item = &'a Value>) -> String {
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let lowercase = message.to_ascii_lowercase();
    let bytes = lowercase.as_bytes();
    let is_word =
        |at: usize| bytes.get(at).is_some_and(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii());
    let splits_word = |at: usize| at > 0 && is_word(at - 1) && is_word(at);
    let mut hidden = vec![false; bytes.len()];
    let mut harmless: HashSet<_> = bytes.windows(FRAGMENT_BYTES).collect();
    let mut pending: Vec<_> = trees.into_iter().collect();
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(list) => pending.extend(list),
            Value::Object(map) => pending.extend(map.values()),
            Value::Null | Value::Bool(_) => {}
            Value::Number(_) | Value::String(_) => {
                let plain = value.as_str().unwrap_or_default();
                let decoded = percent_decode_str(plain).decode_utf8_lossy();
                for text in [value.to_string().trim_matches('"'), plain, &decoded] {
                    let text = text.to_ascii_lowercase();
                    for fragment in text.as_bytes().windows(FRAGMENT_BYTES) {
                        harmless.remove(fragment);
                    }
                    for (at, _) in lowercase.match_indices(&text).take_while(|_| !text.is_empty()) {
                        if !splits_word(at) && !splits_word(at + text.len()) {
                            hidden[at..at + text.len()].fill(true);
                        }
                    }
                }
            }
        }
    }
    for (at, _) in bytes.windows(FRAGMENT_BYTES).enumerate().filter(|(_, part)| !harmless.contains(*part)) {
        hidden[at..at + FRAGMENT_BYTES].fill(true);
    }
    // An escape hides which value a text comes from, so all of it up to the next spaces is removed.
    let mut at = 0;
    for run in bytes.split(|byte| *byte == b' ') {
        if run.windows(2).any(
            |pair| matches!(pair, [b'\\', b'u' | b'x' | b'0'..=b'7'] | [b'%', b'0'..=b'9' | b'a'..=b'f']),
        ) {
            hidden[at..at + run.len()].fill(true);
        }
        at += run.len() + 1;
    }
    let mut redacted = String::new();
    let mut start = 0;
    for end in (1..=bytes.len()).filter(|end| !splits_word(*end)) {
        if !hidden[start..end].contains(&true) {
            redacted += &message[start..end];
        } else if !redacted.ends_with("***") {
            redacted += "***";
        }
        start = end;
    }
    redacted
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
