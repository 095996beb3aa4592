//! The login of a context, and its renewal.
//!
//! A provider may accept each refresh token only once, and end the login at a second use. All commands therefore share
//! the tokens through the file, and renew them under a lock.

use std::fmt::{self, Display};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use folkmoot_client::unstable::PasswordSource;
use folkmoot_client::{Error, ErrorKind};
use folkmoot_oidc::{Provider, Tokens};
use folkmoot_proto::folkmootpb::Issuer;
use folkmoot_text::shell_word;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{ContextsFile, LOCK_TIMEOUT, NamedContext, NamedContexts};
use crate::failure::{Failure, Result};

/// The share of its lifetime after which a running command renews an ID token. The rest covers an outage of the issuer.
const BACKGROUND_RENEWAL_SHARE: f64 = 0.5;
/// The share after which a login waits for a renewal. The rest covers a member's clock that is ahead.
const URGENT_RENEWAL_SHARE: f64 = 0.8;
const CHECKS_PER_LIFETIME: u32 = 16;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A login at an issuer. It pins the issuer's address, so a cluster cannot redirect the refresh token later.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IssuerLogin {
    pub issuer: String,
    issuer_url: String,
    authorities_pem: String,
    client_id: String,
    #[serde(default)]
    public_client_secret: String,
    #[serde(default)]
    needs_access_token: bool,
    /// The name of the user in the store.
    pub user: String,
    /// The name of the person at the issuer.
    subject: String,
    /// The password for the cluster. With `needs_access_token`, it includes that token.
    pub id_token: String,
    /// Arrival of the ID token by the local clock, in seconds since 1970.
    received_at: u64,
    lifetime_seconds: u64,
    pub refresh_token: Option<String>,
    /// The reason why the refresh token has ended.
    refusal: Option<String>,
    /// Set while renewals fail. It is in the file, because only the command with the lock receives the error.
    outage: Option<Outage>,
}

/// A series of failed renewals, with the time of the first and the reason of the latest.
#[derive(Clone, Serialize, Deserialize)]
struct Outage {
    since: String,
    reason: String,
}

impl Outage {
    fn starting_now(reason: &str) -> Self {
        Self { since: format!("{:.0}", jiff::Timestamp::now()), reason: reason.into() }
    }
}

impl Display for Outage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} since={}", self.reason, self.since)
    }
}

impl IssuerLogin {
    pub fn new(issuer: &Issuer, user: String, tokens: Tokens) -> Self {
        Self {
            issuer: issuer.name.clone(),
            issuer_url: issuer.url.clone(),
            authorities_pem: String::from_utf8_lossy(&issuer.authorities_pem).into_owned(),
            client_id: issuer.client_id.clone(),
            public_client_secret: issuer.public_client_secret.clone(),
            needs_access_token: issuer.needs_access_token,
            user,
            subject: tokens.id.subject,
            id_token: tokens.id.password,
            received_at: now().as_secs(),
            lifetime_seconds: tokens.id.lifetime.as_secs(),
            refresh_token: tokens.refresh,
            refusal: None,
            outage: None,
        }
    }

    /// Fails if the cluster now names another provider or client than at this login.
    pub fn check_unchanged(&self, issuer: &Issuer, context: &str) -> Result<()> {
        if issuer.url == self.issuer_url && issuer.client_id == self.client_id {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the cluster's issuer has changed; if you expect that, first run `folkmoot logout --context {}`; \
             old_url={:?} old_client={:?} new_url={:?} new_client={:?}",
            shell_word(context),
            self.issuer_url,
            self.client_id,
            issuer.url,
            issuer.client_id
        )))
    }

    pub fn is_same_account(&self, other: &Self) -> bool {
        self.issuer_url == other.issuer_url && self.subject == other.subject
    }

    pub fn provider(&self) -> Result<Provider> {
        Ok(Provider::new(&self.issuer_url, self.authorities_pem.as_bytes())?)
    }

    /// Returns the settings that a renewal or a revocation needs, as they were at the login.
    pub fn client_settings(&self) -> Issuer {
        Issuer {
            client_id: self.client_id.clone(),
            public_client_secret: self.public_client_secret.clone(),
            needs_access_token: self.needs_access_token,
            ..Issuer::default()
        }
    }

    pub fn is_expired(&self) -> bool {
        self.has_used(1.0)
    }

    /// Returns whether this share of the ID token's lifetime has passed. A clock that was set back counts as age, too.
    fn has_used(&self, share: f64) -> bool {
        let age = now().abs_diff(Duration::from_secs(self.received_at));
        age.as_secs_f64() >= share * self.lifetime_seconds as f64
    }

    fn is_due(&self, share: f64, stale: Option<&str>) -> bool {
        self.refresh_token.is_some() && (self.has_used(share) || stale == Some(self.id_token.as_str()))
    }

    /// Returns the login with new tokens, with a refusal, or with an outage. Blocks.
    fn refreshed(mut self) -> Result<Self> {
        let Some(refresh_token) = self.refresh_token.clone() else { return Ok(self) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let response = runtime.block_on(self.provider()?.refresh(&self.client_settings(), &refresh_token));
        // A drop would wait for a name lookup that hangs.
        runtime.shutdown_background();

        let id_token = response.and_then(|renewal| {
            self.refresh_token = renewal.refresh.or(Some(refresh_token));
            renewal.id
        });
        Ok(match id_token {
            Ok(token) if token.subject != self.subject => {
                self.ended("issuer has renewed it for another person")
            }
            Ok(token) => Self {
                id_token: token.password,
                received_at: now().as_secs(),
                lifetime_seconds: token.lifetime.as_secs(),
                outage: None,
                ..self
            },
            Err(error) if error.is_refusal() => self.ended(&error.to_string()),
            Err(error) => self.failing(&error.to_string()),
        })
    }

    fn ended(self, reason: &str) -> Self {
        Self { refresh_token: None, refusal: Some(reason.into()), outage: None, ..self }
    }

    fn failing(self, reason: &str) -> Self {
        let outage = match self.outage {
            Some(outage) => Outage { reason: reason.into(), ..outage },
            None => Outage::starting_now(reason),
        };
        Self { outage: Some(outage), ..self }
    }
}

impl From<folkmoot_oidc::Error> for Failure {
    fn from(error: folkmoot_oidc::Error) -> Self {
        Self::new(error.to_string())
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A running command's access to the login of its context.
#[derive(Clone, Serialize, Deserialize)]
pub struct LoginHandle {
    file: ContextsFile,
    context: String,
    endpoints: Vec<String>,
    /// These identify the person. The user in the store does not, because its name can change with its roles.
    issuer_url: String,
    subject: String,
    check_interval: Duration,
}

impl LoginHandle {
    /// Returns `None` if the context has no login.
    pub fn new(file: &ContextsFile, name: &str, context: &NamedContext) -> Option<Self> {
        let login = context.login.as_ref()?;
        let check_interval = Duration::from_secs(login.lifetime_seconds) / CHECKS_PER_LIFETIME;
        Some(Self {
            file: file.clone(),
            context: name.into(),
            endpoints: context.endpoints.clone(),
            issuer_url: login.issuer_url.clone(),
            subject: login.subject.clone(),
            check_interval: check_interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX),
        })
    }

    /// Returns the source of ID tokens for the client library.
    pub fn password_source(&self) -> PasswordSource {
        let handle = self.clone();
        Arc::new(move |stale: Option<&str>| handle.id_token(stale))
    }

    /// Renews the login ahead of its end, until the result is dropped. `report` receives the start of each outage.
    pub fn keep_fresh(self, report: fn(&str)) -> Result<Renewer> {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("login".into()).spawn(move || {
            let mut is_failing = false;
            while stopped.recv_timeout(self.check_interval) == Err(RecvTimeoutError::Timeout) {
                let outage = match self
                    .renew(BACKGROUND_RENEWAL_SHARE, None, Duration::ZERO)
                    .and_then(|()| self.read())
                {
                    Ok(login) => login.and_then(|login| login.outage),
                    Err(failure) => Some(Outage::starting_now(failure.message())),
                };
                if let Some(outage) = &outage
                    && !is_failing
                {
                    report(&format!("cannot renew the login, retrying: {outage}"));
                }
                is_failing = outage.is_some();
            }
        })?;
        Ok(Renewer { stop, thread: Some(thread) })
    }

    /// Returns a valid ID token, and may block. Fails with `AuthFailed` if the person must log in again.
    /// It first tries to replace `stale`, a token that a member has not accepted.
    pub fn id_token(&self, stale: Option<&str>) -> folkmoot_client::Result<String> {
        let unavailable = |failure: Failure| {
            Error::new(ErrorKind::Unavailable, format!("cannot renew the login: {}", failure.message()))
        };
        let ended = |reason: &str| {
            let text = format!(
                "login has ended, run `folkmoot login --context {}`: {reason}",
                shell_word(&self.context)
            );
            Error::new(ErrorKind::AuthFailed, text)
        };

        let renewal = self.renew(URGENT_RENEWAL_SHARE, stale, LOCK_TIMEOUT);
        match self.read().map_err(unavailable)? {
            None => Err(ended("the context was logged out or changed")),
            Some(login) if !login.is_expired() => Ok(login.id_token),
            Some(IssuerLogin { refresh_token: None, refusal, .. }) => {
                Err(ended(refusal.as_deref().unwrap_or("the ID token has expired")))
            }
            Some(IssuerLogin { outage: Some(outage), .. }) if renewal.is_ok() => {
                Err(unavailable(Failure::new(outage.to_string())))
            }
            Some(_) => Err(unavailable(renewal.err().unwrap_or_else(|| self.file.busy()))),
        }
    }

    /// Renews a login that has used `share` of its lifetime or has the `stale` token, unless another command is at it for
    /// longer than `patience`. A failure of the issuer is stored in the login, and is not returned.
    fn renew(&self, share: f64, stale: Option<&str>, patience: Duration) -> Result<()> {
        if !self.read()?.is_some_and(|login| login.is_due(share, stale)) {
            return Ok(());
        }

        // Each context has a lock of its own, so that a slow issuer delays no other cluster.
        let lock_name = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(self.context.as_bytes()));
        let Some(_lock) = self.file.lock(&lock_name, patience)? else { return Ok(()) };
        let Some(old) = self.read()?.filter(|login| login.is_due(share, stale)) else { return Ok(()) };
        let new = old.clone().refreshed()?;

        self.file.update(|contexts| {
            // A logout or a new login in the meantime takes precedence.
            if let Some(stored) = self.find(contexts).filter(|stored| stored.id_token == old.id_token) {
                *stored = new;
            }
            Ok(())
        })
    }

    fn read(&self) -> Result<Option<IssuerLogin>> {
        Ok(self.find(&mut self.file.read()?).cloned())
    }

    /// Returns the login, unless the name now stands for another cluster or another person.
    fn find<'a>(&self, contexts: &'a mut NamedContexts) -> Option<&'a mut IssuerLogin> {
        let context =
            contexts.contexts.get_mut(&self.context).filter(|context| context.covers(&self.endpoints))?;
        context
            .login
            .as_mut()
            .filter(|login| login.issuer_url == self.issuer_url && login.subject == self.subject)
    }
}

/// The thread of [`LoginHandle::keep_fresh`]. A drop waits for a renewal in progress, whose tokens would be lost.
pub struct Renewer {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Renewer {
    fn drop(&mut self) {
        // Both fail only after a panic of the thread, which has been printed.
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
