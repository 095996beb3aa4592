//! Simple tokens: random strings, whose hashes name replicated [`Logins`] (decision 85).
//!
//! A request only notes its time in memory, and the member reports such uses later, in batches. As in etcd, a token
//! expires after a TTL without a request. A member refuses it as idle only once the log has removed its login, so no
//! late report, restart or change of a clock brings it back.
//!
//! The token of a managed user also states a fixed end, which no use extends.

use std::time::{Duration, UNIX_EPOCH};

use folkmoot_core::auth::{Identity, KnownLogin, Login, LoginUpdate, Logins, Signature, TokenHash};
use folkmoot_core::codec;
use folkmoot_core::codec::auth::NewLogin;
use folkmoot_core::command::Command;
use folkmoot_core::error::Error;
use rand::distr::{Alphanumeric, SampleString as _};
use sha2::{Digest as _, Sha256};

use crate::config::Config;
use crate::wire::CallError;

/// Length of the random part of a token in characters, which gives 190 bits of randomness.
const RANDOM_CHARS: usize = 32;
/// Precedes the fixed end of a token.
const END_MARK: &str = ".ends.";
/// A token in constant use is reported this often per TTL. A restart forgets the uses since the last report.
const REPORTS_PER_TTL: u32 = 10;
/// Time that the other members get to report their uses, before the Raft leader removes a login as abandoned.
const REPORT_GRACE: Duration = Duration::from_secs(15);
/// The most logins that a store keeps, unless its quota is small.
const LOGINS_MAX: u64 = 100_000;
/// Any quota has room for this many.
const LOGINS_MIN: u64 = 256;
/// Even with the longest user names, logins then take only about a quarter of the quota.
const QUOTA_BYTES_PER_LOGIN: u64 = 4096;
/// A scan holds up requests for this many logins at a time.
const SCAN_STEP: usize = 256;

/// A member's copy of the replicated state, as far as the check of a token needs it.
pub trait Replica: Sync {
    /// Returns whether the member has caught up once since its process started.
    fn has_started(&self) -> bool;

    /// Waits until the member has applied all committed entries.
    fn catch_up(&self) -> impl Future<Output = Result<(), CallError>> + Send;

    /// Replicates the expiry of a login, and waits until the member has applied it.
    fn commit_expiry(&self, command: Command) -> impl Future<Output = Result<(), CallError>> + Send;
}

/// What a managed user's login has in addition to one with a password.
#[derive(Clone, Copy, Default)]
pub struct LoginTerms {
    /// The fixed end, in seconds since 1970.
    pub ends_at: Option<i64>,
    /// See [`NewLogin::active_until`].
    pub active_until: u64,
    /// The signature of an issuer's token.
    pub signature: Option<Signature>,
}

/// Issues and checks simple tokens.
pub struct Tokens {
    logins: Logins,
    /// The TTL of new logins.
    ttl: Duration,
    logins_max: u64,
    /// Returns milliseconds since 1970.
    clock: fn() -> u64,
}

enum Lookup {
    Live(Identity),
    IdleSince(u64),
    Unknown,
}

impl Tokens {
    /// Takes the TTL and the store's quota from `config`.
    pub fn new(logins: Logins, config: &Config, clock: fn() -> u64) -> Self {
        // The default quota has room for all.
        let quota_bytes = u64::try_from(config.quota_backend_bytes).ok().filter(|bytes| *bytes > 0);
        let logins_max =
            (quota_bytes.unwrap_or(u64::MAX) / QUOTA_BYTES_PER_LOGIN).clamp(LOGINS_MIN, LOGINS_MAX);
        Self { logins, ttl: config.auth_token_ttl, logins_max, clock }
    }

    /// Returns a new token, and the command that makes it valid.
    pub fn issue(&self, identity: Identity, tenant: &str, terms: LoginTerms) -> (String, Command) {
        // A client still sends this token after a move to etcd. etcd reads a token of two parts as `RANDOM.INDEX`, and
        // blocks the request until its log has that index. It rejects any other, so the client logs in again.
        let random = Alphanumeric.sample_string(&mut rand::rng(), RANDOM_CHARS);
        let end = terms.ends_at.map(|seconds| format!("{END_MARK}{seconds}")).unwrap_or_default();
        let token = format!("{random}{end}");

        let login = Login {
            user: identity.name,
            tenant: tenant.into(),
            checked_at: identity.revision,
            ttl_ms: self.ttl.as_millis().try_into().unwrap_or(u64::MAX),
            used_at_ms: (self.clock)(),
            signature: terms.signature,
        };
        let new = NewLogin {
            token_hash: hash_of(&token),
            active_until: terms.active_until,
            logins_max: self.logins_max,
            login,
        };
        (token, codec::auth::login(&new))
    }

    /// Returns the user of a token, and extends its life. A token in use needs no other member.
    ///
    /// # Errors
    /// `InvalidAuthToken` if the token is unknown or has expired, or the replica's error if it can't confirm that.
    pub async fn find(&self, token: &str, replica: &impl Replica) -> Result<Identity, CallError> {
        let hash = hash_of(token);
        // A starting member may not have replayed the end of this login yet.
        if replica.has_started()
            && let Lookup::Live(identity) = self.look_up(&hash)
        {
            return Ok(identity);
        }
        // Boxed, so that this rare path stays out of the future that every call allocates.
        Box::pin(self.find_with_quorum(hash, replica)).await
    }

    async fn find_with_quorum(&self, hash: TokenHash, replica: &impl Replica) -> Result<Identity, CallError> {
        // The client may have logged in on another member, or used its token there.
        replica.catch_up().await?;
        loop {
            let expiry = match self.look_up(&hash) {
                Lookup::Live(identity) => return Ok(identity),
                Lookup::Unknown => return Err(Error::InvalidAuthToken.into()),
                Lookup::IdleSince(time_ms) => LoginUpdate::IdleSince(time_ms),
            };
            replica.commit_expiry(codec::auth::login_updates(&[(hash, expiry)])).await?;
        }
    }

    /// Looks a login up on this member, and records a use if it's live.
    fn look_up(&self, hash: &TokenHash) -> Lookup {
        let now_ms = (self.clock)();
        let found = self.logins.with(hash, |login| {
            if Duration::from_millis(now_ms.saturating_sub(login.last_use_ms()))
                >= self.ttl_of(login.stored())
            {
                return Lookup::IdleSince(login.last_use_ms());
            }
            login.record_use(now_ms);
            Lookup::Live(Identity::new(login.stored().user.clone(), login.stored().checked_at))
        });
        found.unwrap_or(Lookup::Unknown)
    }

    /// Records a use by an open stream. Returns when the next one is due; `None` if the login has been removed.
    pub fn keep_alive(&self, hash: &TokenHash) -> Option<Duration> {
        let now_ms = (self.clock)();
        self.logins.with(hash, |login| {
            login.record_use(now_ms);
            self.ttl_of(login.stored()) / REPORTS_PER_TTL
        })
    }

    fn ttl_of(&self, login: &Login) -> Duration {
        if login.ttl_ms == 0 { self.ttl } else { Duration::from_millis(login.ttl_ms) }
    }

    /// Returns the logins for which `is_wanted` holds.
    pub fn find_all(&self, is_wanted: impl Fn(&Login) -> bool) -> Vec<TokenHash> {
        let mut found = Vec::new();
        let mut cursor = None;
        loop {
            cursor = self.logins.scan(cursor, SCAN_STEP, |hash, login| {
                found.extend(is_wanted(login.stored()).then_some(*hash));
            });
            if cursor.is_none() {
                return found;
            }
        }
    }

    /// Returns how often [`Self::updates`] has to run.
    pub fn scan_interval(&self) -> Duration {
        const SHORTEST: Duration = Duration::from_millis(100);
        const LONGEST: Duration = Duration::from_secs(1);
        (self.ttl / REPORTS_PER_TTL).clamp(SHORTEST, LONGEST)
    }

    /// Returns what this member has to report. An update is returned again until it has been applied.
    pub async fn updates(
        &self,
        is_leader: bool,
        is_revoked: impl Fn(&Login) -> bool,
    ) -> Vec<(TokenHash, LoginUpdate)> {
        let elapsed = self.scan_interval();
        let mut updates = Vec::new();
        let mut cursor = None;
        loop {
            let now_ms = (self.clock)();
            cursor = self.logins.scan(cursor, SCAN_STEP, |hash, login| {
                login.unreported_for =
                    if is_leader { login.unreported_for + elapsed } else { Duration::ZERO };
                if is_revoked(login.stored()) {
                    updates.push((*hash, LoginUpdate::Revoked));
                } else if is_report_due(login, now_ms) {
                    updates.push((*hash, LoginUpdate::UsedAt(login.last_use_ms())));
                } else if is_abandoned(login) {
                    updates.push((*hash, LoginUpdate::IdleSince(login.last_use_ms())));
                }
            });
            if cursor.is_none() {
                return updates;
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Doesn't use the time of day, so that a leader with a wrong clock ends no login that is in use elsewhere.
fn is_abandoned(login: &KnownLogin) -> bool {
    login.unreported_for >= Duration::from_millis(login.stored().ttl_ms) + REPORT_GRACE
}

fn is_report_due(login: &KnownLogin, now_ms: u64) -> bool {
    let reported_ms = login.stored().used_at_ms;
    let age = Duration::from_millis(now_ms.saturating_sub(reported_ms));
    login.last_use_ms() > reported_ms && age >= Duration::from_millis(login.stored().ttl_ms) / REPORTS_PER_TTL
}

/// Returns the fixed end that a token states, in seconds since 1970. The token's hash covers it.
pub fn stated_end(token: &str) -> Option<i64> {
    token.get(RANDOM_CHARS..)?.strip_prefix(END_MARK)?.parse().ok()
}

/// Returns the hash under which a token's login is stored.
pub fn hash_of(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

/// Returns the time of day in milliseconds since 1970.
pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
