//! Managed users: those that a member creates for the subject of an issuer, or for an API token (decision 64).
//!
//! A managed user is an ordinary user with an [`Origin`] in place of its password hash. That text is no bcrypt hash, so
//! it matches no password, also in an older release and in etcd.

use std::collections::HashSet;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
pub use folkmoot_core::auth::TOKEN_USER_PREFIX;
use folkmoot_core::auth::{Auth, AuthReader, User};
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The name under which a client logs in with an API token.
pub const TOKEN_LOGIN: &str = "token";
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
        /// See [`tenant_of`]. Empty for the users in older backups.
        #[serde(default)]
        tenant: String,
        /// Time of the user's creation, in seconds since 1970.
        #[serde(default)]
        created_at: i64,
    },
    /// An API token.
    Token {
        /// Hash of the secret.
        digest: String,
        /// Time of its creation, in seconds since 1970.
        created_at: i64,
        /// Its end, in seconds since 1970.
        expires_at: i64,
        /// The user that created it; empty if authentication was disabled.
        #[serde(default)]
        created_by: String,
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

/// Returns the tenant that is charged for what a user consumes (decision 83).
///
/// A team can create any number of subjects, so all subjects with the same issuer and roles are one tenant. Only an
/// operator creates other users, and each is a tenant of its own.
pub fn tenant_of(auth: &AuthReader, user: &Arc<str>) -> Arc<str> {
    let Some(issuer) = issuer_of(user) else { return Arc::clone(user) };
    match auth.load().user(user).map(Origin::of) {
        Some(Some(Origin::Subject { tenant, .. })) if !tenant.is_empty() => tenant.into(),
        Some(_) => Arc::clone(user),
        // Records outlive their writer, and a team must not gain a share with each subject that is replaced.
        None => format!("{issuer} (deleted users)").into(),
    }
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

/// The result of presenting an API token's correct secret.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum TokenUse {
    /// A login or a request.
    Accepted,
    /// A login attempt after the expiry.
    Refused,
}

/// The users of API tokens with a request at this member that the store may not record yet.
#[derive(Default)]
pub struct UsedTokens(Mutex<HashSet<(Arc<str>, TokenUse)>>);

impl UsedTokens {
    /// Records a managed user's request.
    pub fn record(&self, user: &Arc<str>) {
        if user.starts_with(TOKEN_USER_PREFIX) {
            self.0.lock().insert((Arc::clone(user), TokenUse::Accepted));
        }
    }

    /// Records a login attempt with an expired token.
    pub fn record_refusal(&self, user: &str) {
        self.0.lock().insert((user.into(), TokenUse::Refused));
    }

    /// Returns the users that were recorded since the previous call.
    pub fn take(&self) -> HashSet<(Arc<str>, TokenUse)> {
        std::mem::take(&mut self.0.lock())
    }
}
