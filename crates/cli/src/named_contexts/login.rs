//! The login of a context, and its renewal.
//!
//! A provider may accept each refresh token only once, and end the login at a second use. All commands therefore share
//! the tokens through the file, and renew them under a lock.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use folkmoot_client::embedding::PasswordSource;
use folkmoot_client::{Error, ErrorKind};
use folkmoot_oidc::{Provider, Tokens};
use folkmoot_proto::folkmootpb::Issuer;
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
    pub client_id: String,
    /// The name of the user in the store.
    pub user: String,
    pub id_token: String,
    /// Arrival of the ID token by the local clock, in seconds since 1970.
    received_at: u64,
    lifetime_seconds: u64,
    pub refresh_token: Option<String>,
    /// The issuer's reason for ending the refresh token.
    refusal: Option<String>,
}

impl IssuerLogin {
    pub fn new(issuer: &Issuer, user: String, tokens: Tokens) -> Self {
        Self {
            issuer: issuer.name.clone(),
            issuer_url: issuer.url.clone(),
            authorities_pem: String::from_utf8_lossy(&issuer.authorities_pem).into_owned(),
            client_id: issuer.client_id.clone(),
            user,
            id_token: tokens.id.text,
            received_at: now().as_secs(),
            lifetime_seconds: tokens.id.lifetime.as_secs(),
            refresh_token: tokens.refresh,
            refusal: None,
        }
    }

    pub fn provider(&self) -> Result<Provider> {
        Ok(Provider::new(&self.issuer_url, self.authorities_pem.as_bytes())?)
    }

    pub fn is_expired(&self) -> bool {
        self.has_used(1.0)
    }

    /// Returns whether this share of the ID token's lifetime has passed. A clock that was set back counts as age, too.
    fn has_used(&self, share: f64) -> bool {
        let age = now().abs_diff(Duration::from_secs(self.received_at));
        age.as_secs_f64() >= share * self.lifetime_seconds as f64
    }

    fn is_due(&self, share: f64) -> bool {
        self.refresh_token.is_some() && self.has_used(share)
    }

    /// Returns the login with new tokens, or with the issuer's refusal. Blocks.
    fn refreshed(mut self) -> Result<Self> {
        let Some(refresh_token) = self.refresh_token.take() else { return Ok(self) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let response = runtime.block_on(self.provider()?.refresh(&self.client_id, &refresh_token));
        // A drop would wait for a name lookup that hangs.
        runtime.shutdown_background();

        match response {
            Ok(tokens) => Ok(Self {
                id_token: tokens.id.text,
                received_at: now().as_secs(),
                lifetime_seconds: tokens.id.lifetime.as_secs(),
                refresh_token: tokens.refresh.or(Some(refresh_token)),
                ..self
            }),
            Err(error) if error.is_refusal() => Ok(Self { refusal: Some(error.to_string()), ..self }),
            Err(error) => Err(error.into()),
        }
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
    pub user: String,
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
            user: login.user.clone(),
            check_interval: check_interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX),
        })
    }

    /// Returns the source of ID tokens for the client library.
    pub fn password_source(&self) -> PasswordSource {
        let handle = self.clone();
        Arc::new(move || handle.id_token())
    }

    /// Renews the login ahead of its end, until the result is dropped. `report` receives the start of each outage.
    pub fn keep_fresh(self, report: fn(&str)) -> Result<Renewer> {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("login".into()).spawn(move || {
            let mut is_failing = false;
            while stopped.recv_timeout(self.check_interval) == Err(RecvTimeoutError::Timeout) {
                let failure = self.renew(BACKGROUND_RENEWAL_SHARE, Duration::ZERO).err();
                if let Some(failure) = &failure
                    && !is_failing
                {
                    let since = jiff::Timestamp::now();
                    report(&format!(
                        "cannot renew the login, retrying: {} since={since:.0}",
                        failure.message()
                    ));
                }
                is_failing = failure.is_some();
            }
        })?;
        Ok(Renewer { stop, thread: Some(thread) })
    }

    /// Returns a valid ID token, and may block. The library retries after `Unavailable`, and gives up after `AuthFailed`.
    pub fn id_token(&self) -> folkmoot_client::Result<String> {
        let unavailable = |failure: Failure| {
            Error::new(ErrorKind::Unavailable, format!("cannot renew the login: {}", failure.message()))
        };
        let ended = |reason: &str| {
            let text = format!("login has ended, run `folkmoot login --context {}`: {reason}", self.context);
            Error::new(ErrorKind::AuthFailed, text)
        };

        let renewal = self.renew(URGENT_RENEWAL_SHARE, LOCK_TIMEOUT);
        match self.read().map_err(unavailable)? {
            None => Err(ended("the context was logged out or changed")),
            Some(login) if !login.is_expired() => Ok(login.id_token),
            Some(IssuerLogin { refresh_token: None, refusal, .. }) => {
                Err(ended(refusal.as_deref().unwrap_or("the ID token has expired")))
            }
            Some(_) => Err(unavailable(renewal.err().unwrap_or_else(|| self.file.busy()))),
        }
    }

    /// Renews a login that has used `share` of its lifetime, unless another command is at it for longer than `patience`.
    fn renew(&self, share: f64, patience: Duration) -> Result<()> {
        if !self.read()?.is_some_and(|login| login.is_due(share)) {
            return Ok(());
        }

        // Each context has a lock of its own, so that a slow issuer delays no other cluster.
        let lock_name = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(self.context.as_bytes()));
        let Some(_lock) = self.file.lock(&lock_name, patience)? else { return Ok(()) };
        let Some(old) = self.read()?.filter(|login| login.is_due(share)) else { return Ok(()) };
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
        context.login.as_mut().filter(|login| login.user == self.user)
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
