//! Guesses which plain values are secrets. This protects screens: the caller may read them, and can request them.

use folkmoot_client::unstable::environments;
use memchr::memmem;

const WORDS: [&str; 16] = [
    "password",
    "passwd",
    "passphrase",
    "_pass",
    "-pass",
    ".pass",
    "pwd",
    "secret",
    "token",
    "credential",
    "apikey",
    "api_key",
    "api-key",
    "privatekey",
    "private_key",
    "private-key",
];
/// Keys of PEM and of age, addresses of MySQL, and variables of Kubernetes in protobuf.
const MARKS: [&str; 5] =
    ["age-secret-key-", "private key-----", "private key block-----", "@tcp(", "password\x12"];
/// After one of the words, these name the place of a secret.
const REFERENCES: [&str; 4] = ["name", "ref", "file", "path"];
/// The separators between a name and its value.
const ASSIGNMENT_SIGNS: [&str; 4] = [":", "=", ">", "value"];
/// A value that begins with one of these is an object or a mask.
const HARMLESS_STARTS: [&str; 3] = ["{}", "{\"", "\"***"];
/// Bytes after one of the words in which an assignment is recognised.
const ASSIGNMENT_BYTES_MAX: usize = 80;

/// Returns whether a value stays hidden until the user requests it.
pub fn is_secret(key: &[u8], value: &[u8]) -> bool {
    if value.is_empty() {
        return false;
    }

    // A page without an environment shows the keys of all environments too.
    let key = environments::split(key).map_or(key, |(_, within)| within).to_ascii_lowercase();
    let value = value.to_ascii_lowercase();
    // The second form has its slashes escaped, as JSON allows.
    let scheme_ends = ["://", r":\/\/"];
    is_configuration(&key)
        || (key.starts_with(b"config/") && schema_may_hold_secret(&value))
        || WORDS.iter().any(|word| contains(&key, word))
        || MARKS.iter().any(|mark| contains(&value, mark))
        || scheme_ends.iter().any(|end| rests_after(&value, end).any(has_url_password))
        || WORDS.iter().any(|word| rests_after(&value, word).any(is_assigned))
}

/// Returns whether a text may be a schema that has both a secret and literal values.
pub fn schema_may_hold_secret(schema: &[u8]) -> bool {
    let schema = schema.to_ascii_lowercase();
    let has_literal = ["default", "examples", "const", "enum"].iter().any(|word| contains(&schema, word));
    has_literal && WORDS.iter().chain(&MARKS).chain(&["writeonly", "@"]).any(|word| contains(&schema, word))
}

fn contains(text: &[u8], word: &str) -> bool {
    memmem::find(text, word.as_bytes()).is_some()
}

/// Returns the rest of a text after each occurrence of a word.
fn rests_after<'a>(text: &'a [u8], word: &'a str) -> impl Iterator<Item = &'a [u8]> {
    memmem::find_iter(text, word).map(move |at| &text[at + word.len()..])
}

/// Returns whether a key holds values of a configuration, which all stay hidden. Only the schema of a namespace marks
/// its secrets, and only a worker may evaluate it.
fn is_configuration(key: &[u8]) -> bool {
    let mut names = key.split(|byte| *byte == b'/');
    names.next() == Some(b"config") && matches!(names.nth(1), Some(b"items" | b"values" | b"head.staged"))
}

/// Returns whether `rest`, the text after one of the [`WORDS`], assigns a value to that word, as in `password_2 = x`
/// and `"name": "token", "value": "x"`. An object or a mask does not count as a value.
fn is_assigned(rest: &[u8]) -> bool {
    let rest = &rest[..rest.len().min(ASSIGNMENT_BYTES_MAX)];
    let name_bytes =
        rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(byte)).count();
    let (name_suffix, rest) = rest.split_at(name_bytes);
    // A name such as `password_file` holds the place of a secret, not the secret.
    if REFERENCES.iter().any(|end| name_suffix.ends_with(end.as_bytes())) {
        return false;
    }

    // Without backslashes, JSON that is quoted within JSON matches too.
    let rest =
        Vec::from_iter(rest.iter().copied().filter(|byte| !byte.is_ascii_whitespace() && *byte != b'\\'));
    let punctuation_bytes = rest.iter().take_while(|byte| b"\"',".contains(byte)).count();
    let rest = &rest[punctuation_bytes..];

    let Some(value) = ASSIGNMENT_SIGNS.iter().find_map(|sign| rest.strip_prefix(sign.as_bytes())) else {
        return false;
    };
    !HARMLESS_STARTS.iter().any(|start| value.starts_with(start.as_bytes()))
}

/// Recognises `user:password@` in the rest of a URL after its scheme.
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
            (".folkmoot/environments/prod/config/shop/items/pin", "1", true),
            ("config/shop/head.staged", "1", true),
            ("app", r#"{"dbPassword": "x"}"#, true),
            ("app", "AWS_SECRET_ACCESS_KEY=x", true),
            ("app", "postgres://kim:x@db/shop", true),
            ("app", "-----BEGIN EC PRIVATE KEY-----", true),
            ("app", r#"{"f:secret":{},"secretName":"tls"}"#, false),
            ("app", "http://db:5432/@kim", false),
            ("app", r#"{"name":"DB_PASSWORD","value":"x"}"#, true),
            ("app", r#"{"privateKey":"{noop}x"}"#, true),
            ("app", "password_prod:\n  x", true),
            ("app", r"postgres:\/\/kim:x@db", true),
            ("app", r#"{"password": "***"}"#, false),
            ("app/DB_PASS", "x", true),
            ("app", "HOST=db\nDB_PASS=x", true),
            ("app", "AGE-SECRET-KEY-1QQQ", true),
            ("config/shop/schema", r#"{"properties":{"pin":{"writeOnly":true,"default":"1"}}}"#, true),
            ("config/shop/schema", r#"{"properties":{"rps":{"default":1}}}"#, false),
            ("config/version", "42", false),
        ] {
            assert_eq!(is_secret(key.as_bytes(), value.as_bytes()), expected, "{key} {value}");
        }
    }
}
