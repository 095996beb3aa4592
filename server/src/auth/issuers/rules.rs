//! The rules that map the claims of a token to roles.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The claims of a token, or the patterns for them.
pub type Claims = Map<String, Value>;

/// Roles for each token that matches all of `claims`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    claims: Claims,
    pub roles: Vec<String>,
}

impl Rule {
    /// Refuses a rule that would match every token, or none, by accident.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.roles.is_empty() || self.roles.iter().any(String::is_empty) {
            return Err("needs roles, each with a name");
        }
        check_patterns(&self.claims)
    }

    pub fn matches(&self, claims: &Claims) -> bool {
        all_match(&self.claims, claims)
    }
}

fn check_patterns(patterns: &Claims) -> Result<(), &'static str> {
    if patterns.is_empty() {
        return Err(r#"needs a claim; for all subjects of the issuer, write {sub: "*"}"#);
    }
    patterns.values().try_for_each(|pattern| match pattern {
        Value::Object(nested) => check_patterns(nested),
        Value::Array(_) => Err("has a list as the value of a claim; write one rule for each value"),
        Value::Null => Err("has a claim without a value"),
        Value::String(_) | Value::Bool(_) | Value::Number(_) => Ok(()),
    })
}

fn all_match(patterns: &Claims, claims: &Claims) -> bool {
    patterns.iter().all(|(name, pattern)| match claims.get(name) {
        Some(Value::Array(elements)) => elements.iter().any(|element| matches(pattern, element)),
        Some(claim) => matches(pattern, claim),
        None => false,
    })
}

/// Values of different types never match.
fn matches(pattern: &Value, claim: &Value) -> bool {
    match (pattern, claim) {
        (Value::String(pattern), Value::String(text)) => matches_text(pattern, text),
        (Value::Object(patterns), Value::Object(claims)) => all_match(patterns, claims),
        _ => pattern == claim,
    }
}

/// Matches a whole text in linear time. `*` stands for any text.
fn matches_text(pattern: &str, text: &str) -> bool {
    let Some((prefix, after_prefix)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = after_prefix.rsplit_once('*').unwrap_or(("", after_prefix));
    let Some(mut rest) = text.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) else {
        return false;
    };

    // The earliest match of each piece leaves the most room for the next.
    for piece in middle.split('*') {
        let Some((_, after_piece)) = rest.split_once(piece) else { return false };
        rest = after_piece;
    }
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches_by_backtracking(pattern: &[u8], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'*', rest @ ..] => {
                (0..=text.len()).any(|skipped| matches_by_backtracking(rest, &text[skipped..]))
            }
            [first, rest @ ..] => text.first() == Some(first) && matches_by_backtracking(rest, &text[1..]),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_pattern_matches_the_same_texts_as_with_backtracking(pattern in "[aé*]{0,6}", text in "[aé*]{0,6}") {
            let expected = matches_by_backtracking(pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(matches_text(&pattern, &text), expected);
        }
    }
}
