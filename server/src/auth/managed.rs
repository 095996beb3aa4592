//! Managed users: those that a member creates for the subject of an issuer, or for an API token (decision 64).
//!
//! A managed user is an ordinary user with an [`Origin`] in place of its password hash. That text is no bcrypt hash, so
//! it matches no password, also in an older release and in etcd.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use folkmoot_core::auth::{Auth, User};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The name under which a client logs in with an API token.
pub const TOKEN_LOGIN: &str = "token";
/// Begins the name of an API token's user.
pub const TOKEN_USER_PREFIX: &str = "token:";
/// Begins each API token, so that scanners for leaked secrets can find it.
pub const SECRET_PREFIX: &str = "folkmoot_";
/// Length of the random part of an API token. With 190 bits, a fast hash protects it.
const SECRET_RANDOM_CHARS: usize = 32;
/// Begins the stored form of an [`Origin`].
const MARK: &str = "$managed$";
/// Longest name of an issuer or of an API token.
const NAME_BYTES_MAX: usize = 64;
/// The rule of [`is_valid_name`], for errors.
pub const NAME_RULE: &str = "a name has 1 to 64 letters, digits, '-' or '.'";

/// The credential that a managed user stands for. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// A subject of an issuer, with one set of roles.
    Subject {
        /// Hash of the issuer's URL, the claim `sub` and the roles.
        fingerprint: String,
    },
    /// An API token.
    Token {
        /// Hash of the secret.
        digest: String,
        /// Time of its creation, in seconds since 1970.
        created_at: i64,
        /// Its end, in seconds since 1970.
        expires_at: i64,
    },
}

impl Origin {
    /// Returns the origin of a user; `None` unless it is managed.
    pub fn of(user: &User) -> Option<Self> {
        serde_json::from_slice(user.password.0.strip_prefix(MARK.as_bytes())?).ok()
    }

    /// Returns the value for the field `hashed_password` of a change.
    pub fn to_hashed_password(&self) -> String {
        let json = serde_json::to_string(self).expect("texts and numbers have a JSON form");
        STANDARD.encode(format!("{MARK}{json}"))
    }
}

/// Returns whether a user of this name exists, and is managed.
pub fn is_managed(state: &Auth, name: &str) -> bool {
    state.user(name).is_some_and(|user| user.password.0.starts_with(MARK.as_bytes()))
}

/// Returns the name of the issuer that a managed user belongs to; `None` for the user of an API token.
pub fn issuer_of(user: &str) -> Option<&str> {
    user.split_once(':').map(|(issuer, _)| issuer).filter(|issuer| *issuer != TOKEN_LOGIN)
}

/// Returns the further users that the subject `name` has for other sets of roles.
pub fn second_users(state: &Auth, name: &str) -> Vec<Arc<str>> {
    let prefix = format!("{name}#");
    let names = state.users().map(|(name, _)| name);
    names.filter(|other| other.starts_with(&prefix) && is_managed(state, other)).cloned().collect()
}

/// Counts the users for `--max-users`. Each issuer has a limit of its own, so that it cannot use up the operator's.
pub fn count_without_subjects(state: &Auth) -> usize {
    state.users().filter(|(name, _)| issuer_of(name).is_none() || !is_managed(state, name)).count()
}

/// Returns whether a text has the form of an API token or of a JSON Web Token, whose header begins with `{"`.
pub fn looks_like_token(text: &str) -> bool {
    name_in_secret(text.trim()).is_some() || (text.starts_with("eyJ") && text.contains('.'))
}

/// Returns whether a text can name an issuer or an API token. It then has none of the separators of users and secrets.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Returns the SHA-256 of a text, in characters that are safe in names of files and users.
pub fn digest(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(text))
}

/// Returns a new secret for the API token `name`.
pub fn new_secret(name: &str) -> String {
    let random = Alphanumeric.sample_string(&mut rand::rng(), SECRET_RANDOM_CHARS);
    format!("{SECRET_PREFIX}{name}_{random}")
}

/// Returns the name of the API token that a secret claims to be; `None` for a text of another form.
pub fn name_in_secret(secret: &str) -> Option<&str> {
    let (name, random) = secret.strip_prefix(SECRET_PREFIX)?.split_once('_')?;
    (is_valid_name(name) && random.len() == SECRET_RANDOM_CHARS).then_some(name)
}

/// Returns the user of the API token `name`.
pub fn token_user(name: &str) -> String {
    format!("{TOKEN_USER_PREFIX}{name}")
}

/// The activity of managed users since this member's start.
pub struct Activity {
    started: Instant,
    /// The latest login at any member, or request at this one.
    latest: Mutex<HashMap<Arc<str>, Instant>>,
    /// Users of API tokens with a request at this member that the store may not record yet.
    used_tokens: Mutex<HashSet<Arc<str>>>,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), latest: Mutex::default(), used_tokens: Mutex::default() }
    }

    /// Records a login from the log. It does not count as the use of a token, because a restart applies it again.
    pub(super) fn logged_in(&self, user: &Arc<str>) {
        self.latest.lock().insert(Arc::clone(user), Instant::now());
    }

    /// Records a request at this member.
    pub fn used(&self, user: &Arc<str>) {
        self.latest.lock().insert(Arc::clone(user), Instant::now());
        if user.starts_with(TOKEN_USER_PREFIX) {
            self.used_tokens.lock().insert(Arc::clone(user));
        }
    }

    /// Returns the time since a user's latest activity, or else since this member's start.
    pub fn idle_time(&self, user: &str) -> Duration {
        self.latest.lock().get(user).unwrap_or(&self.started).elapsed()
    }

    /// Returns the users of the API tokens that were used since the previous call.
    pub fn take_used_tokens(&self) -> HashSet<Arc<str>> {
        std::mem::take(&mut self.used_tokens.lock())
    }

    /// Drops the records of deleted users.
    pub(super) fn retain_users_of(&self, state: &Auth) {
        self.latest.lock().retain(|user, _| state.user(user).is_some());
    }
}
