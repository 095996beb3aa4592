//! The value of `--auth-token`: `simple`, or `jwt` with options such as `jwt,sign-method=ES256,priv-key=key.pem`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use folkmoot_text::parse_duration;

use super::jwt::Algorithm;

/// Lifetime of a signed token if the `ttl` option is not set.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// An error in the authentication or audit log configuration.
#[derive(Debug, thiserror::Error)]
pub enum AuthTokenError {
    /// The value of `--auth-token` is invalid.
    #[error("auth: invalid auth options: --auth-token={value:?}: {reason}")]
    Options {
        /// The value.
        value: String,
        /// The reason, with the values that are allowed.
        reason: String,
    },
    /// A file with a key cannot be used.
    #[error("cannot use a key of --auth-token: {reason}; path={}", path.display())]
    Key {
        /// Path of the file or directory.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// The thread that reloads the keys could not be spawned.
    #[error("cannot start a thread that reads the keys of --auth-token: {0}")]
    Thread(#[source] io::Error),
    /// The audit log cannot be written.
    #[error("cannot open the audit log, check --audit-log: {source}; path={}", path.display())]
    Audit {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

/// Kind of the tokens that a member issues.
pub enum TokenOptions {
    /// Random strings, whose hashes the members keep in memory.
    Simple,
    /// JSON Web Tokens.
    Jwt(JwtOptions),
}

/// Options of JSON Web Tokens.
#[derive(Clone, Debug)]
pub struct JwtOptions {
    /// `sign-method`: the only algorithm that is accepted.
    pub algorithm: Algorithm,
    /// `pub-key`: file with the public key.
    pub public_key: Option<PathBuf>,
    /// `priv-key`: file with the private key, or with the secret of an HMAC.
    pub private_key: Option<PathBuf>,
    /// `keys`: directory of additional verification keys, one per file.
    pub more_keys: Option<PathBuf>,
    /// `ttl`: time for which a token is valid.
    pub ttl: Duration,
}

/// Parses the value of `--auth-token`.
pub(super) fn parse(value: &str) -> Result<TokenOptions, AuthTokenError> {
    let invalid = |reason: String| AuthTokenError::Options { value: value.to_owned(), reason };
    let (kind, rest) = value.split_once(',').unwrap_or((value, ""));
    match kind {
        "" | "simple" if rest.is_empty() => Ok(TokenOptions::Simple),
        "jwt" => parse_jwt(rest).map(TokenOptions::Jwt).map_err(invalid),
        _ => Err(invalid("expected simple, or jwt with options".into())),
    }
}

/// Parses the options after `jwt,`. The error is the reason why they are invalid.
fn parse_jwt(options: &str) -> Result<JwtOptions, String> {
    let mut algorithm = None;
    let mut ttl = None;
    let mut public_key = None;
    let mut private_key = None;
    let mut more_keys = None;
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let (name, text) = option.split_once('=').ok_or_else(|| format!("{option:?} is not NAME=VALUE"))?;
        let is_repeated = match name {
            "sign-method" => {
                let known = Algorithm::parse(text)
                    .ok_or_else(|| format!("sign-method must be one of {}", Algorithm::names()))?;
                algorithm.replace(known).is_some()
            }
            // As in etcd, an empty value counts as unset.
            "ttl" | "pub-key" | "priv-key" | "keys" if text.is_empty() => false,
            "ttl" => {
                let time = parse_duration(text).filter(|time| !time.is_zero());
                let time = time.ok_or("ttl must be a duration such as 10m")?;
                ttl.replace(time).is_some()
            }
            "pub-key" => public_key.replace(PathBuf::from(text)).is_some(),
            "priv-key" => private_key.replace(PathBuf::from(text)).is_some(),
            "keys" => more_keys.replace(PathBuf::from(text)).is_some(),
            _ => {
                tracing::warn!(option = name, "ignored an unknown option of --auth-token");
                false
            }
        };
        if is_repeated {
            return Err(format!("{name} is given twice"));
        }
    }

    let algorithm =
        algorithm.ok_or_else(|| format!("sign-method is missing, one of {}", Algorithm::names()))?;
    if public_key.is_none() && private_key.is_none() && more_keys.is_none() {
        return Err("priv-key, pub-key or keys is missing".into());
    }
    if algorithm.of_secret().is_some() && private_key.is_none() && more_keys.is_none() {
        return Err("priv-key with the secret is missing".into());
    }

    let ttl = ttl.unwrap_or(TTL_DEFAULT);
    Ok(JwtOptions { algorithm, public_key, private_key, more_keys, ttl })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_etcd_writes_them() {
        assert!(matches!(parse("simple"), Ok(TokenOptions::Simple)));
        let Ok(TokenOptions::Jwt(jwt)) = parse("jwt,pub-key=a.pem,priv-key=b.pem,sign-method=RS256,ttl=10m")
        else {
            panic!("is valid")
        };
        assert_eq!(jwt.algorithm, Algorithm::Rs256);
        assert_eq!(jwt.private_key, Some("b.pem".into()));
        assert_eq!(jwt.ttl, Duration::from_secs(600));
    }

    #[test]
    fn wrong_options_are_refused_by_name() {
        for (value, reason) in [
            ("digest", "expected simple"),
            ("simple,ttl=1m", "expected simple"),
            ("jwt", "sign-method is missing"),
            ("jwt,sign-method=none,priv-key=a", "must be one of HS256"),
            ("jwt,sign-method=RS256", "priv-key, pub-key or keys is missing"),
            ("jwt,sign-method=RS256,sign-method=HS256,priv-key=a", "sign-method is given twice"),
            ("jwt,sign-method", "is not NAME=VALUE"),
            ("jwt,sign-method=RS256,priv-key=a,ttl=soon", "ttl must be a duration"),
        ] {
            let error = parse(value).map(drop).expect_err(value).to_string();
            assert!(error.starts_with("auth: invalid auth options") && error.contains(reason), "{error}");
        }
    }
}
