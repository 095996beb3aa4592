//! The client of OpenID Connect providers: their keys for a member, and the flows in which a person gets an ID token.
//!
//! A provider is untrusted. Each response is bounded in size and time, no redirect is followed, and an [`Error`] is safe
//! to print. This crate verifies no signature: a member does that when it receives the token.

pub mod claims;
mod code;
mod device;
mod discovery;
mod error;
mod loopback;
mod response;
mod tokens;
mod transport;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use crate::code::{Attempt, Code, check_authorization_param, redirect_url};
pub use crate::device::DeviceLogin;
pub use crate::discovery::{Discovery, check_url};
pub use crate::error::Error;
pub use crate::loopback::LoopbackLogin;
pub use crate::tokens::{IdToken, Renewal, Tokens};
use crate::transport::Transport;

/// Logins reuse a discovery document for this long, because any stranger can start one.
const DISCOVERY_AGE_MAX: Duration = Duration::from_secs(60);

/// The client of one provider.
#[derive(Debug)]
pub struct Provider {
    issuer: String,
    transport: Transport,
    /// Whether the operator has named the authorities, so that only the operator's hosts pass TLS.
    has_own_authorities: bool,
    discovered: Mutex<Option<(Instant, Arc<Discovery>)>>,
}

impl Provider {
    /// Creates a client without sending a request. An empty `authorities_pem` selects the authorities of the system.
    ///
    /// # Errors
    /// The URL, the authorities or a variable for proxies is invalid.
    pub fn new(issuer_url: &str, authorities_pem: &[u8]) -> Result<Self, Error> {
        check_url(issuer_url)?;
        let transport = Transport::new(authorities_pem)?;
        Ok(Self {
            issuer: issuer_url.into(),
            transport,
            has_own_authorities: !authorities_pem.is_empty(),
            discovered: Mutex::default(),
        })
    }

    /// Returns the unparsed key set at `keys_url`, or else at the URL in the discovery document. The token `bearer` goes
    /// only to hosts that the operator has chosen: by their URL, or by their authority.
    pub async fn keys(&self, keys_url: Option<&str>, bearer: Option<&str>) -> Result<Vec<u8>, Error> {
        let url = match keys_url {
            Some(url) => discovery::parse_url(url)?,
            None => self.discover(bearer).await?.url("jwks_uri")?,
        };

        let is_at_issuer = url.origin() == discovery::parse_url(&self.issuer)?.origin();
        let is_certified = self.has_own_authorities && url.scheme() == "https";
        let is_chosen = keys_url.is_some() || is_at_issuer || is_certified;
        self.transport.get(&url, bearer.filter(|_| is_chosen)).await
    }

    /// Returns the unparsed claims about the owner of an access token; `None` if the provider rejects the token.
    pub async fn userinfo(&self, access_token: &str) -> Result<Option<Vec<u8>>, Error> {
        let url = self.recent_discovery().await?.url("userinfo_endpoint")?;
        self.transport.get_if_authorized(url, access_token).await
    }

    async fn discover(&self, bearer: Option<&str>) -> Result<Discovery, Error> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let document = self.transport.get(&discovery::parse_url(&url)?, bearer).await?;
        Discovery::parse(&self.issuer, &document)
    }

    async fn recent_discovery(&self) -> Result<Arc<Discovery>, Error> {
        let cached = self.discovered.lock().clone();
        if let Some((received, discovery)) = cached
            && received.elapsed() < DISCOVERY_AGE_MAX
        {
            return Ok(discovery);
        }

        let discovery = Arc::new(self.discover(None).await?);
        *self.discovered.lock() = Some((Instant::now(), Arc::clone(&discovery)));
        Ok(discovery)
    }
}
