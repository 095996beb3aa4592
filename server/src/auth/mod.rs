//! Credentials of clients: tokens, passwords, certificates and trusted issuers.
//!
//! [`Authenticator::caller`] identifies the [`Caller`] of a request, but does not authorize it. Writes are authorized
//! by the state machine when it applies them ([`folkmoot_core::auth`]). Reads bypass the Raft log, so
//! [`Authenticator::read`] runs the same permission check for them.
//!
//! Invariants:
//! - A request without valid credentials is never attributed to a user or to the member itself.
//! - A token in use stays valid on every member, across restarts and snapshots.
//! - A token that has expired or was invalidated stays invalid after a restart or a restore, and on a new member.
//! - Passwords and tokens are never logged or stored. The Raft log holds bcrypt hashes of passwords and SHA-256 hashes
//!   of tokens.
//! - Passwords are hashed on a few threads, with a bounded queue: logins do not delay other calls.

mod audit;
mod audit_retention;
mod client_secret;
mod idle;
pub mod issuers;
mod jwt;
mod login_queue;
pub mod managed;
mod options;
mod passwords;
#[cfg(test)]
mod tests;
pub mod token_expiry;
mod tokens;

use std::future::Future;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use folkmoot_core::auth::{Auth, AuthReader, Call, Caller, Identity, Login, LoginUpdate, Logins, TokenHash};
use folkmoot_core::command::Command;
use folkmoot_core::error::Error;
use folkmoot_core::mvcc::TxnRequest;
use folkmoot_core::types::{ClusterId, LeaseId};
use folkmoot_shares::{FairQueue, Permit, Width};
use http::HeaderMap;
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;

use crate::config::Config;
pub use crate::config::Secret;
use crate::limits::{Client, Tenant};
use crate::wire::CallError;

pub use audit::{Audit, Decision, revision_of};
pub use client_secret::client_id;
use issuers::Issuer;
#[doc(hidden)]
pub use jwt::{Algorithm, Jwt};
use managed::{UsedTokens, is_managed};
pub use options::AuthTokenError;
#[doc(hidden)]
pub use options::JwtOptions;
use options::{TokenOptions, parse};
pub use passwords::{PASSWORD_BYTES_MAX, Passwords};
use token_expiry::TokenExpiries;
use tokens::Tokens;
pub use tokens::{LoginTerms, Replica, now_ms};

/// gRPC metadata keys that may carry the token. The first one that is present is used.
const TOKEN_HEADERS: [&str; 2] = ["token", "authorization"];
/// Metadata that a gateway in another process adds to its requests.
const GATEWAY_HEADER: &str = "grpcgateway-accept";
/// An auth revision that is older than every user.
const REVISION_BEFORE_USERS: u64 = 1;
/// An operator's change of users waits for at most this many logins and logouts.
const TENANTS_CHANGING_USERS_MAX: usize = 4;

/// Lets its holder change one tenant's users.
pub type UserChangePermit = Arc<Permit<Tenant>>;

/// Checks credentials and issues tokens.
pub struct Authenticator {
    auth: AuthReader,
    /// The simple tokens. Managed users always get these.
    tokens: Tokens,
    /// Signs the tokens of users with a password, if `--auth-token` selects that.
    jwt: Option<Jwt>,
    issuers: OnceLock<Vec<Arc<Issuer>>>,
    /// When this member started with these issuers, in milliseconds since 1970.
    started_at_ms: u64,
    used_tokens: UsedTokens,
    token_expiries: parking_lot::Mutex<Arc<TokenExpiries>>,
    /// Admits one login or logout of each tenant to change users.
    user_changes: FairQueue<Tenant>,
    passwords: Passwords,
    /// Whether a client certificate authenticates the user named by its common name.
    by_certificate: bool,
    /// Signals that users, roles or permissions have changed.
    changes: watch::Sender<()>,
    audit: Option<Audit>,
}

/// The fixed end of a managed user's login.
#[derive(Clone, Copy)]
pub struct LoginEnd {
    /// Seconds since 1970.
    pub seconds: i64,
    token_hash: TokenHash,
}

impl LoginEnd {
    /// Returns the end that the token of a request states. It is genuine if the request's caller is a user.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        let token = token_of(headers)?;
        Some(Self { seconds: tokens::stated_end(token)?, token_hash: tokens::hash_of(token) })
    }
}

/// Returns the command that ends the login of a request; `None` unless it has a simple token.
pub fn end_of_login(headers: &HeaderMap, logins: &Authenticator) -> Option<Command> {
    let hash = tokens::hash_of(token_of(headers)?);
    logins.tokens.keep_alive(&hash)?;
    Some(folkmoot_core::codec::auth::login_updates(&[(hash, folkmoot_core::auth::LoginUpdate::Revoked)]))
}

/// Returns the time that is left until `seconds` since 1970.
fn time_until(seconds: i64) -> Duration {
    let end = Duration::from_secs(seconds.try_into().unwrap_or(0));
    end.saturating_sub(std::time::UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// A newly issued token.
pub enum NewToken {
    /// A simple token. A member accepts it after applying the log entry with its hash.
    Simple {
        /// The token.
        token: String,
        /// The command for that entry.
        login: Command,
    },
    /// A signed token, valid at once.
    Signed(String),
}

impl Authenticator {
    /// Creates the authenticator of a member.
    ///
    /// # Errors
    /// Fails if the audit log or a key file named in `--auth-token` cannot be used.
    pub fn new(
        auth: AuthReader,
        logins: Logins,
        cluster: ClusterId,
        config: &Config,
    ) -> Result<Self, AuthTokenError> {
        let jwt = match parse(&config.auth_token)? {
            TokenOptions::Simple => None,
            TokenOptions::Jwt(options) => Some(Jwt::load(options)?.of_cluster(cluster)),
        };

        let open = |path: &Path| {
            Audit::open(path, auth.clone())
                .map_err(|source| AuthTokenError::Audit { path: path.into(), source })
        };
        let audit = config.audit_log.as_deref().map(open).transpose()?;

        Ok(Self {
            auth,
            tokens: Tokens::new(logins, config, now_ms),
            jwt,
            issuers: OnceLock::new(),
            started_at_ms: now_ms(),
            used_tokens: UsedTokens::default(),
            token_expiries: Default::default(),
            user_changes: FairQueue::new(Width { subject: 1, tenant: 1, all: TENANTS_CHANGING_USERS_MAX }),
            passwords: Passwords::new(config.bcrypt_cost, &config.limits),
            by_certificate: config.client_tls.client_cert_auth,
            changes: watch::Sender::new(()),
            audit,
        })
    }

    /// Returns the current users, roles and permissions.
    pub fn load(&self) -> Arc<Auth> {
        self.auth.load()
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.auth.is_enabled()
    }

    /// Returns the options of signed tokens; `None` with simple tokens.
    pub(crate) fn jwt_options(&self) -> Option<&JwtOptions> {
        self.jwt.as_ref().map(|jwt| &jwt.options)
    }

    /// Sets the trusted issuers. Only the first call has an effect.
    pub fn trust(&self, issuers: Vec<Arc<Issuer>>) {
        self.issuers.get_or_init(|| issuers);
    }

    /// Returns the value of `--auth-token` without the paths of its keys.
    pub fn token_kind(&self) -> String {
        let Some(jwt) = &self.jwt else { return "simple".into() };
        format!("jwt,sign-method={},ttl={}s", jwt.options.algorithm.name(), jwt.options.ttl.as_secs())
    }

    /// Returns the trusted issuers.
    pub fn issuers(&self) -> &[Arc<Issuer>] {
        self.issuers.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the trusted issuer with this name.
    pub fn issuer(&self, name: &str) -> Option<&Arc<Issuer>> {
        self.issuers().iter().find(|issuer| issuer.settings.name == name)
    }

    /// Returns the tenant that is charged for what a user consumes.
    pub fn tenant_of(&self, user: &Arc<str>) -> Arc<str> {
        managed::tenant_of(&self.auth, user)
    }

    /// Waits until a login or logout may change a tenant's users. A flood of them delays only that tenant.
    pub async fn user_change_permit(&self, tenant: &Arc<str>) -> UserChangePermit {
        Arc::new(self.user_changes.acquire(&Tenant::User(Arc::clone(tenant)), "").await)
    }

    /// Returns the API tokens that were used recently.
    pub fn used_tokens(&self) -> &UsedTokens {
        &self.used_tokens
    }

    /// Returns the summary of the API tokens, which can be a few seconds old.
    pub fn token_expiries(&self) -> Arc<TokenExpiries> {
        Arc::clone(&self.token_expiries.lock())
    }

    /// Replaces that summary.
    pub fn set_token_expiries(&self, expiries: TokenExpiries) {
        *self.token_expiries.lock() = Arc::new(expiries);
    }

    /// Returns the password hasher.
    pub fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    /// Returns the audit log, if there is one.
    pub fn audit(&self) -> Option<&Audit> {
        self.audit.as_ref()
    }

    /// Wakes the watch streams, so that they cancel any watch whose permission was revoked.
    pub fn changed(&self) {
        self.changes.send_replace(());
    }

    /// Returns a receiver that is notified of each change to users, roles or permissions.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns how often [`Self::login_updates`] has to run.
    pub fn login_scan_interval(&self) -> Duration {
        self.tokens.scan_interval()
    }

    /// Returns the uses and ends of logins that this member has to replicate.
    pub async fn login_updates(&self, is_leader: bool) -> Vec<(TokenHash, LoginUpdate)> {
        // Each request checks its user, so removing the logins of a changed one is only a cleanup.
        let is_obsolete =
            |login: &Login| is_leader && !self.load().is_valid_login(&login.user, login.checked_at);
        self.tokens.updates(is_leader, |login| is_obsolete(login) || self.is_withdrawn(login)).await
    }

    /// Returns the logins for which `is_wanted` holds.
    pub fn find_logins(&self, is_wanted: impl Fn(&Login) -> bool) -> Vec<TokenHash> {
        self.tokens.find_all(is_wanted)
    }

    /// Returns whether a login rests on a key or an issuer that this member no longer trusts.
    fn is_withdrawn(&self, login: &Login) -> bool {
        let Some(signature) = &login.signature else { return false };
        match managed::issuer_of(&login.user).and_then(|name| self.issuer(name)) {
            Some(issuer) => issuer.has_withdrawn(signature),
            // A later login may belong to a new issuer, which this member learns of at its next restart.
            None => signature.verified_at_ms < self.started_at_ms,
        }
    }

    /// Waits until a managed user's login reaches its fixed end or is removed. Meanwhile the login counts as in use,
    /// because the withdrawal of a key couldn't find the streams of an expired one.
    pub async fn until_ended(&self, end: LoginEnd) {
        let mut changes = self.changes();
        let removed = async {
            while let Some(pause) = self.tokens.keep_alive(&end.token_hash) {
                let _ = tokio::time::timeout(pause, changes.changed()).await;
            }
        };
        let _ = tokio::time::timeout(time_until(end.seconds), removed).await;
    }

    /// Identifies the caller from the request's token or the current connection's client certificate. While
    /// authentication is disabled, credentials are ignored.
    ///
    /// # Errors
    /// `InvalidAuthToken`, or the replica's error if it can't confirm that a token is unknown or has expired.
    pub async fn caller(
        &self,
        replica: &impl Replica,
        headers: &HeaderMap,
        is_gateway: bool,
    ) -> Result<Caller, CallError> {
        if !self.is_enabled() {
            return Ok(Caller::Anonymous);
        }
        if let Some(token) = token_of(headers) {
            let identity = self.identity(replica, token).await?;
            return Ok(Caller::User(Identity { client: client_id(headers), ..identity }));
        }

        // As in etcd, ignore the certificate of a gateway request: it could belong to a proxy (CVE-2018-16886).
        if self.by_certificate
            && !is_gateway
            && !headers.contains_key(GATEWAY_HEADER)
            && let Some(client) = Client::current()
            && let Some(certificate) = client.certificate()
            && !certificate.common_name().is_empty()
        {
            // One state serves both: if the name becomes a managed user later, this revision is too old for it.
            let state = self.load();
            if !is_managed(&state, certificate.common_name()) {
                let identity = Identity::new(certificate.common_name(), state.revision());
                return Ok(Caller::User(Identity { client: client_id(headers), ..identity }));
            }
        }
        Ok(Caller::Anonymous)
    }

    /// Returns the user of a simple or a signed token.
    async fn identity(&self, replica: &impl Replica, token: &str) -> Result<Identity, CallError> {
        let end = tokens::stated_end(token);
        match (end, &self.jwt) {
            (None, Some(jwt)) => return self.signed_identity(replica, jwt, token).await,
            (Some(end), _) if time_until(end).is_zero() => return Err(Error::InvalidAuthToken.into()),
            _ => {}
        }

        let identity = self.tokens.find(token, replica).await?;

        // Changing a password invalidates the user's tokens. Expired and unknown tokens get the same error.
        if !self.auth.load().is_valid_login(&identity.name, identity.revision) {
            return Err(Error::InvalidAuthToken.into());
        }
        if end.is_some() {
            // Other members may still trust an issuer that this one doesn't.
            if managed::issuer_of(&identity.name).is_some_and(|name| self.issuer(name).is_none()) {
                return Err(Error::InvalidAuthToken.into());
            }
            self.used_tokens.record(&identity.name);
        }
        Ok(identity)
    }

    /// Returns the user of a signed token. If the user's password has changed since the login, the identity gets a
    /// revision that fails every permission check.
    async fn signed_identity(
        &self,
        replica: &impl Replica,
        jwt: &Jwt,
        token: &str,
    ) -> Result<Identity, CallError> {
        // A token that is not cached needs a signature check, which is expensive.
        if let Some(client) = Client::current()
            && !jwt.remembers(token)
        {
            client.yield_to_others().await;
        }
        let (identity, password) = jwt.verify(token).ok_or(Error::InvalidAuthToken)?;

        // Compare the password's id, because auth revisions repeat in a cluster that has lost its latest changes.
        // Tokens of other issuers have no such id.
        let is_current = |state: &Auth| password.is_none() || password == password_id(state, &identity.name);
        let state = self.load();
        if is_current(&state) {
            return Ok(identity);
        }

        if identity.revision > state.revision() {
            // The client may have logged in on another member, with a password that this member has not applied yet.
            replica.catch_up().await?;
            if is_current(&self.load()) {
                return Ok(identity);
            }
        }

        // The permission check rejects this identity, with the error that etcd's clients expect for an old token.
        Ok(Identity { revision: REVISION_BEFORE_USERS, ..identity })
    }

    /// Creates a token for a user whose password was checked against `state`.
    ///
    /// # Errors
    /// `SigningKeyMissing` if this member can only verify tokens.
    pub fn new_token(&self, user: &str, state: &Auth) -> Result<NewToken, Error> {
        match &self.jwt {
            None => {
                let (token, login) = self.new_simple_token(user, state, LoginTerms::default());
                Ok(NewToken::Simple { token, login })
            }
            Some(jwt) => jwt.sign(user, state.revision(), password_id(state, user)).map(NewToken::Signed),
        }
    }

    /// Creates a simple token for a user of `state`, and the command that makes it valid.
    pub fn new_simple_token(&self, user: &str, state: &Auth, terms: LoginTerms) -> (String, Command) {
        let identity = Identity::new(user, state.revision());
        let tenant = self.tenant_of(&identity.name);
        self.tokens.issue(identity, &tenant, terms)
    }

    /// Returns a version number that changes whenever users, roles or permissions change.
    pub fn version(&self) -> u64 {
        self.auth.version()
    }

    /// Checks whether a caller may make the calls that are open to every user.
    ///
    /// # Errors
    /// Those of [`Auth::check`].
    pub fn check_user(&self, caller: &Caller) -> Result<(), Error> {
        // Granting a lease stands for these calls.
        self.auth.check(caller, &Call::LeaseGrant)
    }

    /// Authorizes a call and records the decision in the audit log. Not for calls that involve leases. Returns the auth
    /// state that the decision was based on.
    ///
    /// # Errors
    /// Those of [`Auth::check`].
    pub fn check(&self, method: &str, caller: &Caller, call: &Call<'_>) -> Result<Arc<Auth>, Error> {
        let state = self.load();
        let result = state.check(caller, call);
        if state.is_enabled() {
            self.record(method, caller, call, result.err());
        }
        result.map(|()| state)
    }

    /// Like [`Self::check`], but meant as a pre-check before expensive work on a command. Only a denial is audited
    /// here, because an allowed command is audited later with its outcome.
    ///
    /// # Errors
    /// Those of [`Auth::check`].
    pub fn check_early(&self, method: &str, caller: &Caller, call: &Call<'_>) -> Result<(), Error> {
        let result = self.auth.check(caller, call);
        if result.is_err() {
            self.record(method, caller, call, result.err());
        }
        result
    }

    /// Returns whether the caller has access to every key that a transaction names, ignoring leases. This is advisory:
    /// the state machine makes the binding decision when it applies the transaction.
    pub fn may_use_keys(&self, caller: &Caller, request: &TxnRequest) -> bool {
        let without_keys = |_: LeaseId, _: &[u8]| None;
        !self.is_enabled()
            || self.load().check_with_leases(caller, &Call::Txn(request), &without_keys).is_ok()
    }

    /// Runs a read if the caller has the permissions for it. If users or roles have changed by the time it ends, the
    /// permissions are checked again: the read may have returned keys that were written after a permission was revoked.
    ///
    /// # Errors
    /// Those of [`Auth::check`], and those of the read.
    pub async fn read<Q, A, E, F>(
        &self,
        method: &str,
        caller: &Caller,
        request: Q,
        call: impl for<'a> Fn(&'a Q) -> Call<'a>,
        read: impl FnOnce(Q) -> F,
    ) -> Result<A, E>
    where
        Q: Clone,
        E: From<CallError>,
        F: Future<Output = Result<A, E>>,
    {
        let denied = |error: Error| E::from(CallError::Request(error));
        if !self.is_enabled() {
            let response = read(request).await?;
            // If authentication was enabled during the read, no credentials were checked: the client must log in and
            // retry.
            return if self.is_enabled() { Err(denied(Error::UserEmpty)) } else { Ok(response) };
        }

        let before = self.check(method, caller, &call(&request)).map_err(denied)?;
        let request_for_recheck = request.clone();
        let response = read(request).await?;

        let after = self.load();
        if !Arc::ptr_eq(&before, &after) {
            after.check(caller, &call(&request_for_recheck)).map_err(denied)?;
        }
        Ok(response)
    }

    /// Runs `check` now and after each change of users, roles or permissions. Returns its first error.
    pub async fn until_denied(&self, check: impl Fn(&Auth) -> Result<(), Error>) -> Error {
        let mut changes = self.changes();
        loop {
            if let Err(error) = check(&self.load()) {
                return error;
            }
            changes.changed().await.expect("this value owns the sender");
        }
    }

    /// Records a request with an invalid token.
    pub fn record_invalid_token(&self, method: &str) {
        if let Some(audit) = &self.audit {
            let outcome = Err(Error::InvalidAuthToken.to_string());
            audit.record(&Caller::Anonymous, Decision::new(method).with_outcome(outcome));
        }
    }

    /// Writes a decision to the audit log, if there is one. Without an `error`, the call was allowed.
    fn record(&self, method: &str, caller: &Caller, call: &Call<'_>, error: Option<Error>) {
        if let Some(audit) = &self.audit {
            let no_revision = 0;
            let outcome = error.map_or(Ok(no_revision), |error| Err(error.to_string()));
            audit.record(caller, Decision::of_call(method, call).with_outcome(outcome));
        }
    }
}

/// Returns the token in the metadata of a request.
fn token_of(headers: &HeaderMap) -> Option<&str> {
    let value = TOKEN_HEADERS.iter().find_map(|name| headers.get(*name))?;
    // Treat a non-text value as an invalid token rather than a missing one.
    let text = value.to_str().unwrap_or("\0");
    Some(text.strip_prefix("Bearer ").unwrap_or(text))
}

/// Returns a number that changes each time the user's password is set. It is derived from the salted hash, so it is of
/// no use for guessing the password.
fn password_id(state: &Auth, user: &str) -> Option<u32> {
    let digest = Sha256::digest(&state.user(user)?.password.0);
    Some(u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]]))
}
