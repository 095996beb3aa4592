//! Trusted issuers (`--issuers-file`): providers of OpenID Connect and Kubernetes, whose tokens serve as passwords.
//!
//! Invariant: an issuer that is down, slow or hostile affects only its own new logins. Each has its own keys, queue and
//! limit of users, and a start never waits for one.

mod file;
mod key_set;
mod keys;
mod refusal;
mod rules;
mod token;
mod userinfo;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folkmoot_core::auth::Signature;
use folkmoot_core::error::Error;
use folkmoot_proto::etcdserverpb::IssuerStatus;

use super::Secret;
use super::idle::preferably_when_idle;
use super::login_queue::LoginQueue;
use crate::config::{Config, ConfigError};

pub use file::{IssuerSettings, parse_issuers};
pub use key_set::{KeyId, KeySet};
use keys::Keys;
pub use refusal::Refusal;
pub use token::{Subject, verify_token};
use userinfo::Userinfo;

/// Time for which a token with an unknown key waits for new keys. The client then has time to try again.
const NEW_KEYS_WITHIN: Duration = Duration::from_secs(1);
/// Threads that check the signatures of one issuer.
const THREADS: usize = 1;
/// Time for a check at idle priority. One on the curve P-521 takes milliseconds, for which a write would wait.
const IDLE_TIMEOUT: Duration = Duration::from_millis(10);

/// A trusted issuer.
pub struct Issuer {
    /// Its entry in the file.
    pub settings: Arc<IssuerSettings>,
    /// Equal on members that give its tokens the same users and roles.
    pub fingerprint: [u8; 32],
    /// The certificates of `ca-file`; empty without it.
    pub authorities_pem: String,
    keys: Keys,
    userinfo: Option<Userinfo>,
    queue: LoginQueue,
}

impl Issuer {
    /// Reads the issuers of the file at `path`.
    ///
    /// # Errors
    /// The file, or a `ca-file` that it names, is unreadable or invalid.
    pub fn load_all(path: &Path, config: &Config) -> Result<Vec<Arc<Self>>, ConfigError> {
        let invalid =
            |reason| ConfigError(format!("cannot use --issuers-file: {reason}; path={}", path.display()));
        let all_settings = file::read(path).and_then(|text| parse_issuers(&text)).map_err(invalid)?;

        let load = |settings| Self::load(Arc::new(settings), config).map(Arc::new).map_err(invalid);
        all_settings.into_iter().map(load).collect()
    }

    fn load(settings: Arc<IssuerSettings>, config: &Config) -> Result<Self, String> {
        let authorities_pem =
            settings.ca_file.as_deref().map(read_certificates).transpose()?.unwrap_or_default();
        let userinfo = settings.userinfo.then(|| Userinfo::new(&settings.url, authorities_pem.as_bytes()));
        Ok(Self {
            userinfo: userinfo.transpose()?,
            keys: Keys::load(Arc::clone(&settings), authorities_pem.as_bytes(), &config.data_dir)?,
            queue: LoginQueue::new(THREADS),
            fingerprint: settings.fingerprint(),
            authorities_pem,
            settings,
        })
    }

    /// Refreshes the keys until the runtime stops.
    pub async fn keep_keys_current(self: Arc<Self>) {
        self.keys.keep_current().await;
    }

    /// Returns whether the issuer has withdrawn the key of a signature since it was verified.
    pub fn has_withdrawn(&self, signature: &Signature) -> bool {
        self.keys.has_withdrawn(signature)
    }

    /// Returns the state of the keys.
    pub fn status(&self) -> IssuerStatus {
        self.keys.status()
    }

    /// Returns the verdict on a token. A token of an unknown key gets a second attempt if the keys change soon.
    ///
    /// # Errors
    /// `TooManyRequests` if this issuer's queue is full.
    pub async fn verify(&self, password: &Secret) -> Result<Result<Subject, Refusal>, Error> {
        let mut keys = self.keys.subscribe();
        let mut verdict = self.verify_now(password.clone(), None).await?;

        if matches!(verdict, Err(Refusal::UnknownKey)) {
            self.keys.request_refresh();
            if tokio::time::timeout(NEW_KEYS_WITHIN, keys.changed()).await.is_err() {
                return Ok(Err(self.explain_unknown_key()));
            }
            verdict = self.verify_now(password.clone(), None).await?;
        }

        if matches!(verdict, Err(Refusal::NeedsUserinfo))
            && let Some(userinfo) = &self.userinfo
            && let (_, Some(access_token)) = token::split_password(password.expose())
        {
            verdict = match userinfo.fetch(access_token).await {
                Ok(json) => self.verify_now(password.clone(), Some(json)).await?,
                Err(refusal) => Err(refusal),
            };
        }
        Ok(verdict)
    }

    fn explain_unknown_key(&self) -> Refusal {
        let status = self.status();
        if !status.error.is_empty() {
            Refusal::KeysUnavailable(status.error)
        } else if status.keys == 0 {
            Refusal::KeysUnavailable("the issuer has not responded yet".into())
        } else {
            Refusal::UnknownKey
        }
    }

    async fn verify_now(
        &self,
        password: Secret,
        userinfo: Option<Bytes>,
    ) -> Result<Result<Subject, Refusal>, Error> {
        let settings = Arc::clone(&self.settings);
        let keys = self.keys.subscribe();
        let verify = move || {
            let keys = Arc::clone(&keys.borrow());
            let now = jiff::Timestamp::now().as_second();
            verify_token(&settings, &keys, password.expose(), userinfo.as_deref(), now)
        };
        self.queue.run(move || preferably_when_idle(IDLE_TIMEOUT, verify)).await
    }
}

/// Returns only the certificates of a PEM file. Clients without a login receive them, and the file may also hold a key.
fn read_certificates(path: &Path) -> Result<String, String> {
    let invalid = || format!("expected certificates (PEM) in {}", path.display());
    let mut pem = String::new();
    for certificate in folkmoot_trust::certificates(&file::read(path)?) {
        let encoded = STANDARD.encode(certificate);
        pem.push_str(&format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n"));
    }
    if pem.is_empty() { Err(invalid()) } else { Ok(pem) }
}
