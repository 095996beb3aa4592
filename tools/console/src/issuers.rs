//! The clients of OpenID Connect issuers, each with permits of its own.

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_oidc::{Provider, Renewal};
use folkmoot_proto::folkmootpb::Issuer;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::{Error, Result};
use crate::permits::{Permit, Permits, QUEUE_TIMEOUT, Quota};

/// Requests in progress at one issuer. Further ones wait, because many people share an address behind a proxy.
const ISSUER_QUOTA: Quota = Quota { total: 16, per_address: 8 };
/// A permit stays taken for at least this long, which bounds the rate at which strangers can call an issuer.
const PERMIT_TIME_MIN: Duration = Duration::from_millis(250);
/// Time for which a browser can fetch the result of a refresh again.
const REFRESH_KEPT_FOR: Duration = Duration::from_secs(60);
/// Beyond this number of refreshes, a finished one is forgotten early. It exceeds the number that can be running.
const REFRESHES_MAX: usize = 64;

/// The clients of the issuers that the store has listed last.
#[derive(Debug, Default)]
pub struct IssuerClients(Mutex<Vec<Arc<IssuerClient>>>);

#[derive(Debug)]
pub struct IssuerClient {
    pub issuer: Issuer,
    pub provider: Provider,
    permits: Permits,
    refreshes: Mutex<VecDeque<Refresh>>,
}

type RefreshResult = Result<Renewal, folkmoot_oidc::Error>;

/// A running or recent request for new tokens.
struct Refresh {
    token: String,
    attempt: u64,
    result: watch::Receiver<Option<RefreshResult>>,
}

impl Refresh {
    /// Returns whether this request has sent or received the refresh token `token`.
    fn involves(&self, token: &str) -> bool {
        let is_successor = |renewal: &Renewal| renewal.refresh.as_deref() == Some(token);
        self.token == token || matches!(&*self.result.borrow(), Some(Ok(renewal)) if is_successor(renewal))
    }
}

impl fmt::Debug for Refresh {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Refresh").finish_non_exhaustive()
    }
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
            tokio::time::sleep(PERMIT_TIME_MIN).await;
            drop(held);
        });
        Ok(permit)
    }

    /// Sends a refresh token to the issuer, once for each attempt.
    ///
    /// An issuer may end a login whose token is used twice. The request therefore continues if the browser leaves, as in
    /// a reload, and the browser gets the same result when it asks again.
    pub async fn refresh(
        self: &Arc<Self>,
        permit: &Arc<Permit>,
        token: &str,
        attempt: u64,
    ) -> Result<RefreshResult> {
        let mut receiver = self.join_or_start_refresh(permit, token, attempt);
        let result = receiver.wait_for(Option::is_some).await.ok().and_then(|result| (*result).clone());
        result.ok_or_else(|| {
            Error::new(ErrorKind::Internal, "request to the issuer has ended without a result")
        })
    }

    /// Forgets the refreshes that led to `token`, so that an older cookie can't fetch their results after a logout.
    pub fn forget_refreshes(&self, token: &str) {
        let mut token = token.to_owned();
        let mut refreshes = self.refreshes.lock();
        while let Some(index) = refreshes.iter().rposition(|known| known.involves(&token)) {
            token.clone_from(&refreshes[index].token);
            refreshes.remove(index);
        }
    }

    fn join_or_start_refresh(
        self: &Arc<Self>,
        permit: &Arc<Permit>,
        token: &str,
        attempt: u64,
    ) -> watch::Receiver<Option<RefreshResult>> {
        let mut refreshes = self.refreshes.lock();
        if let Some(known) = refreshes.iter().find(|known| known.token == token && known.attempt == attempt) {
            return known.result.clone();
        }

        let (sender, receiver) = watch::channel(None);
        if refreshes.len() == REFRESHES_MAX {
            // Failures go first, because any stranger can cause them.
            let failed = refreshes.iter().position(|known| matches!(*known.result.borrow(), Some(Err(_))));
            let finished = refreshes.iter().position(|known| known.result.borrow().is_some());
            refreshes.remove(failed.or(finished).unwrap_or_default());
        }
        refreshes.push_back(Refresh { token: token.into(), attempt, result: receiver.clone() });

        let client = Arc::clone(self);
        let permit = Arc::clone(permit);
        let token = token.to_owned();
        tokio::spawn(async move {
            let result = client.provider.refresh(&client.issuer, &token).await;
            sender.send_replace(Some(result));
            drop(permit);

            // The channel closes if the entry is evicted.
            if tokio::time::timeout(REFRESH_KEPT_FOR, sender.closed()).await.is_err() {
                client.refreshes.lock().retain(|known| known.token != token || known.attempt != attempt);
            }
        });
        receiver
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
        let client = Arc::new(IssuerClient {
            issuer: issuer.clone(),
            provider,
            permits: Permits::new(ISSUER_QUOTA),
            refreshes: Mutex::default(),
        });
        clients.push(Arc::clone(&client));
        Ok(client)
    }
}
