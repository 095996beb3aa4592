//! The clients of OpenID Connect issuers, each with permits of its own.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_oidc::Provider;
use folkmoot_proto::folkmootpb::Issuer;
use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::permits::{Permit, Permits, QUEUE_TIMEOUT, Quota};

/// Requests in progress at one issuer. Further ones wait, because many people share an address behind a proxy.
const ISSUER_QUOTA: Quota = Quota { total: 16, per_address: 8 };
/// A permit stays taken for at least this long, which bounds the rate at which strangers can call an issuer.
const TURN_TIME_MIN: Duration = Duration::from_millis(250);

/// The clients of the issuers that the store has listed last.
#[derive(Debug, Default)]
pub struct IssuerClients(Mutex<Vec<Arc<IssuerClient>>>);

#[derive(Debug)]
pub struct IssuerClient {
    pub issuer: Issuer,
    pub provider: Provider,
    permits: Permits,
}

impl IssuerClient {
    /// Waits for one of this issuer's permits. The caller must hold no other, so that a slow issuer delays no other call.
    pub async fn admit(&self, address: Option<IpAddr>) -> Result<Arc<Permit>> {
        let Some(permit) = self.permits.acquire(address, QUEUE_TIMEOUT).await else {
            let text = "too many logins wait for this issuer, retry later";
            return Err(Error::new(ErrorKind::ResourceExhausted, text));
        };

        // The timer has a task of its own, because a client can cancel its call.
        let permit = Arc::new(permit);
        let held = Arc::clone(&permit);
        tokio::spawn(async move {
            tokio::time::sleep(TURN_TIME_MIN).await;
            drop(held);
        });
        Ok(permit)
    }
}

impl IssuerClients {
    /// Returns the client with this name. Consumes the list, so that a waiting call keeps no copy of the authorities.
    pub fn get(&self, issuers: Vec<Issuer>, name: &str) -> Result<Arc<IssuerClient>> {
        let Some(issuer) = issuers.iter().find(|issuer| issuer.name == name) else {
            return Err(Error::new(ErrorKind::NotFound, "no such issuer, reload the page"));
        };

        let mut clients = self.0.lock();
        clients.retain(|client| issuers.contains(&client.issuer));
        if let Some(client) = clients.iter().find(|client| client.issuer == *issuer) {
            return Ok(Arc::clone(client));
        }

        let provider = Provider::new(&issuer.url, &issuer.authorities_pem)?;
        let client =
            Arc::new(IssuerClient { issuer: issuer.clone(), provider, permits: Permits::new(ISSUER_QUOTA) });
        clients.push(Arc::clone(&client));
        Ok(client)
    }
}
