//! Guesses which plain values are secrets. This protects screens: the caller may read them, and can request them.

use memchr::memmem;

const WORDS: [&str; 10] = [
    "password",
    "passwd",
    "secret",
    "token",
    "credential",
    "apikey",
    "api_key",
    "api-key",
    "private_key",
    "private-key",
];

/// Returns whether a value stays hidden until the user requests it.
pub fn is_secret(key: &[u8], value: &[u8]) -> bool {
    if value.is_empty() {
        return false;
    }
    let (key, value) = (key.to_ascii_lowercase(), value.to_ascii_lowercase());
    is_configuration(&key)
        || memmem::find(&value, b"private key-----").is_some()
        || memmem::find_iter(&value, "://").any(|at| has_url_password(&value[at + 3..]))
        || WORDS.iter().any(|word| {
            memmem::find(&key, word.as_bytes()).is_some()
                || memmem::find_iter(&value, word).any(|at| is_assigned(&value[at + word.len()..]))
        })
}

/// Only the schema of a namespace marks its secrets, and only a worker may evaluate it.
fn is_configuration(key: &[u8]) -> bool {
    let mut names = key.split(|byte| *byte == b'/');
    names.next() == Some(b"config") && matches!(names.nth(1), Some(b"items" | b"values" | b"head.staged"))
}

/// Recognises the rest of `password = x` and `"secret_key": "x"`, but not of `"secret": {`.
fn is_assigned(rest: &[u8]) -> bool {
    let rest = ["_access_key", "_key", "key"]
        .iter()
        .find_map(|end| rest.strip_prefix(end.as_bytes()))
        .unwrap_or(rest);
    let mut rest = rest.iter().take(64).filter(|byte| !b" \t\"'\\".contains(byte));
    matches!(rest.next(), Some(b':' | b'=' | b'>'))
        && rest.next().is_some_and(|byte| !b"{},\r\n".contains(byte))
}

fn has_url_password(rest: &[u8]) -> bool {
    let authority = rest.iter().take_while(|byte| !b"/ \n\"".contains(byte));
    authority.skip_while(|byte| **byte != b':').any(|byte| *byte == b'@')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_contents_give_secrets_away() {
        for (key, value, expected) in [
            ("/registry/secrets/default/tls", "k8s", true),
            ("db/PASSWORD", "x", true),
            ("config/shop/items/pin", "1", true),
            ("config/shop/values/0000000001", "1", true),
            ("config/shop/head.staged", "1", true),
            ("app", r#"{"dbPassword": "x"}"#, true),
            ("app", "AWS_SECRET_ACCESS_KEY=x", true),
            ("app", "postgres://kim:x@db/shop", true),
            ("app", "-----BEGIN EC PRIVATE KEY-----", true),
            ("app", r#"{"f:secret":{},"secretName":"tls"}"#, false),
            ("app", "http://db:5432/@kim", false),
            ("config/version", "42", false),
        ] {
            assert_eq!(is_secret(key.as_bytes(), value.as_bytes()), expected, "{key} {value}");
        }
    }
}
