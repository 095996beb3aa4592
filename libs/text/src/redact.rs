//! Masks the credentials in a text that is about to be logged, reported or stored.
//!
//! Code never formats a value that it knows to be a secret. This module is for credentials that arrive in another
//! field, such as a name or a URL, and recognizes them by their form.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::Regex;

/// Each pattern is a credential, between the optional groups `before` and `after`.
const FORMS: [&str; 9] = [
    // The user and password of a URL. People forget to escape a password, so it reaches to the last `@`.
    r"(?<before>://)(?:[^ \n/:]*:[^ \n]*|[^ \n/:]+)(?<after>@)",
    // A query parameter.
    r#"(?<before>[?&][[:word:]-]*(?i-u:password|secret|token|key|signature|sig)=)[^ \n&"']+"#,
    // A password in a connection string, as of libpq, JDBC and ODBC.
    r#"(?<before>(?:^|[ \n;"'(])(?i-u:password|pwd)=)(?:'[^'\n]*'|[^ \n;"']+)"#,
    // The address of Go's driver for MySQL.
    r"(?<before>[[:alnum:]]:)[^ \n/][^ \n]*(?<after>@(?:tcp|unix)\()",
    // An API token, whose name is not secret.
    r"(?<before>folkmoot_[[:alnum:].-]+_)[[:alnum:]]{20,}",
    // A JWT, whose header begins with `{"`. A host name is put in lower case, where only `alg`, `typ` or `kid` after
    // that tells it from a word.
    r"(?:eyJ[[:word:]-]{8}|eyj(?:hbgci|0exai|rawqi))[[:word:]-]*\.[[:word:].-]+",
    // A private key of age.
    r"(?<before>AGE-SECRET-KEY-1)[[:alnum:]]+",
    // A private key in PEM, also with escaped line ends.
    r"(?<before>BEGIN [A-Z ]*PRIVATE KEY-----)[[:alnum:][:space:]+/=\\]{20,}",
    // A password before a host, without a scheme. The port tells it from a user such as `sso:kim@example.com`.
    r"(?<before>[[:alnum:]]:)[^ \n/][^ \n]*(?<after>@(?:[[:word:].-]+|\[[[:xdigit:]:]+\]):[0-9])",
];

/// Further forms, in which an application prints its settings or a command. Our own messages have harmless texts like
/// these, such as `token=NAME`.
const SETTING_FORMS: [&str; 6] = [
    // A variable or a keyword argument.
    r#"(?<before>(?i-u:password|passwd|passphrase|pwd|_pass|secret|token|(?:api|access|account|secret|private)[_-]?key) ?= ?)(?:b?'[^'\n]*'|\\?"[^"\n]*"|[^ \n;&"']+)"#,
    // A quoted value in a map, or after a flag in a list of words.
    r#"(?<before>(?i-u:password|passwd|passphrase|pwd|_pass|secret|token|(?:api|access|account|secret|private)[_-]?key)(?:\\?["'])?: ?|--password\\?["'], ?)(?:b?'[^'\n]*'|\\?"[^"\n]*")"#,
    // Without quotes, only letters are a part of a sentence, as in `cannot read the password: no such file`.
    r"(?<before>(?i-u:password|passwd|api-key|-token): )[^ \n]*[^[:alpha:] \n,.:;)][^ \n]*",
    // A flag of a command, or an element of XML.
    r#"(?<before>--password |<password>|["']-p|(?:-u|--user)(?:\\?["'],)? (?:\\?["'])?[^ \n:"']+:)[^ \n"']+"#,
    // A header of HTTP.
    r"(?<before>(?i-u:authorization)[^[:alnum:]\n]{1,8}(?i-u:basic|bearer|token) )[[:word:]+/=.~-]+",
    // A URL in JSON that escapes its slashes.
    r"(?<before>:\\+/\\+/)[^ \n/:]*:[^ \n]*(?<after>@)",
];

/// Each of the [`FORMS`] has one of these. Most commands thus never compile the patterns.
const MARKS: [&str; 11] = ["@", "?", "&", "word=", "WORD=", "wd=", "WD=", "folkmoot_", "eyJ", "eyj", "KEY-"];

static PATTERNS: LazyLock<[Regex; FORMS.len()]> =
    LazyLock::new(|| FORMS.map(|form| Regex::new(form).expect("the pattern is valid")));

/// Returns `text` with `***` in place of the credentials in URLs and connection strings, API tokens, JWTs and private keys.
pub fn redact(text: &str) -> Cow<'_, str> {
    if !MARKS.iter().any(|mark| text.contains(mark)) {
        return text.into();
    }
    mask(text, PATTERNS.as_slice())
}

/// Like [`redact`], for the text of an application. Also masks the values of names such as `password`.
pub fn redact_settings(text: &str) -> String {
    static SETTINGS: LazyLock<[Regex; SETTING_FORMS.len()]> =
        LazyLock::new(|| SETTING_FORMS.map(|form| Regex::new(form).expect("the pattern is valid")));
    mask(&redact(text), SETTINGS.as_slice()).into_owned()
}

/// Like [`redact`], but keeps `a:b@host:1`, which is an ordinary name for a key.
pub fn redact_key(key: &str) -> Cow<'_, str> {
    let [unmistakable @ .., _without_scheme] = &*PATTERNS;
    mask(key, unmistakable)
}

fn mask<'a>(text: &'a str, patterns: &[Regex]) -> Cow<'a, str> {
    let mut text = Cow::Borrowed(text);
    for pattern in patterns {
        if pattern.is_match(&text) {
            text = pattern.replace_all(&text, "${before}***${after}").into_owned().into();
        }
    }
    text
}

/// Checks a comma-separated list of addresses before it is split.
///
/// # Errors
/// Fails if it contains credentials. [`redact`] would not recognize a password with a comma or a space.
pub fn check_addresses(list: &str) -> Result<(), &'static str> {
    let is_socket = |address: &str| address.contains("unix:") || address.contains("unixs:");
    let has_credentials = |address: &str| address.contains(['@', '?']) || redact(address) != address;
    if list.split(',').any(|address| !is_socket(address) && has_credentials(address)) {
        return Err("address contains credentials or a query, remove them; a client logs in with --user");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ordinary_text_is_unchanged() {
        for text in [
            "user=sso:kim@example.com endpoints=http://a:1,https://[::1]:2",
            "unix://@abstract unix:///run/a@b https://example.com/@kim",
            "token:pipeline folkmoot_token_expiry_timestamp_seconds",
            "https://id.example.com/auth?client_id=a&code_challenge=b&user_code=c",
            "expected AGE-SECRET-KEY-1...",
            "honeyjar-backend.example.com",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn the_host_and_the_name_of_a_token_remain() {
        assert_eq!(redact("at http://kim:secret@host:9/a"), "at http://***@host:9/a");
        assert_eq!(redact(&format!("token:folkmoot_ci_{}", "x".repeat(32))), "token:folkmoot_ci_***");
    }

    #[test]
    fn a_sentence_about_a_password_is_unchanged() {
        for text in [
            "cannot read the password: no such file",
            "invalid token: expired",
            "password_file=/run/a",
            "(using password: YES)",
        ] {
            assert_eq!(redact_settings(text), text);
        }
    }

    proptest! {
        #[test]
        fn the_value_of_a_setting_is_masked(before in "[a-z ]{0,9}", after in "[a-z ]{0,9}") {
            for setting in [
                "{'host': 'db', 'password': 'CANARY 1'}",
                r#"{"dbPassword":"CANARY"}"#,
                "{ apiKey: 'CANARY' }",
                "PGPASSWORD=CANARY AWS_SECRET_ACCESS_KEY=CANARY DB_PASS=CANARY",
                "password = CANARY",
                "password: CANARY2",
                "['curl', '-u', 'app:CANARY', '--password', 'CANARY']",
                "mysql --password CANARY",
                "['mysql', '-pCANARY'] {'password': b'CANARY'} X-Api-Key: CANARY2 AccountKey=CANARY",
                "{'Authorization': 'Bearer CANARY'}",
                r"postgres:\/\/app:CANARY@db",
            ] {
                let plain = format!("{before} {setting} {after}");
                for text in [format!("{plain:?}"), plain] {
                    prop_assert!(!redact_settings(&text).contains("CANARY"), "{}", text);
                }
            }
        }

        #[test]
        fn a_credential_is_masked_in_any_surroundings(
            before in "[ -~]{0,9}",
            punctuation in "[!-~]{0,5}",
            after in "[ -~]{0,9}",
        ) {
            let secret = "CANARY".repeat(6);
            for credential in [
                format!("https://kim@example.com:{secret}{punctuation}{secret}@host"),
                format!("https://{secret}@host"),
                format!("kim:{secret}@[::1]:9"),
                format!("/path?a=b&access_Token={secret}"),
                format!(" host=db password={secret}"),
                format!(" password='{secret} {secret}'"),
                format!("jdbc:sqlserver://db;PWD={secret}"),
                format!("kim:{secret}@tcp(db:3306)/shop"),
                format!("folkmoot_ci_{secret}"),
                format!("eyJhbGciOiJ9.{secret}.{secret}"),
                format!("eyjhbgcioij9.{secret}.{secret}"),
                format!("AGE-SECRET-KEY-1{secret}"),
                format!("-----BEGIN EC PRIVATE KEY-----\n{secret}\n{secret}\n"),
            ] {
                let plain = format!("{before}{credential}{after}");
                for text in [format!("{plain:?}"), plain] {
                    prop_assert!(!redact(&text).contains("CANARY"), "{}", text);
                }
            }
        }
    }
}
