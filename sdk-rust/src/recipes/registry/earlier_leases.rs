//! Renews the leases from which a registration or a group still has to move records.
//!
//! If a whole fleet restarts, its writes can take longer than the TTL, and a full store accepts none. A keepalive
//! needs no write.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::ErrorKind;

/// A quicker takeover renews nothing, so the records that it leaves behind expire on time.
const FIRST_RENEWAL_AFTER: Duration = Duration::from_millis(500);
const RENEWALS_PER_TTL: u32 = 3;
/// Most leases that are renewed at a time. Each interrupted takeover adds one.
const LEASES_MAX: usize = 16;

/// Renews one lease until it is dropped. The records on that lease share it.
pub(super) struct Renewal(JoinHandle<()>);

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Default)]
pub(super) struct EarlierLeases(HashMap<i64, Weak<Renewal>>);

impl EarlierLeases {
    /// Returns the leases that are being renewed.
    pub fn ids(&self) -> Vec<i64> {
        self.0.iter().filter(|(_, renewal)| renewal.strong_count() > 0).map(|(id, _)| *id).collect()
    }

    /// Starts or shares the renewal of a lease. Returns `None` beyond [`LEASES_MAX`]. `ttl` is that of the caller.
    pub fn keep(&mut self, client: &Client, lease: i64, ttl: Duration) -> Option<Arc<Renewal>> {
        if let Some(renewal) = self.0.get(&lease).and_then(Weak::upgrade) {
            return Some(renewal);
        }
        self.0.retain(|_, renewal| renewal.strong_count() > 0);
        if self.0.len() >= LEASES_MAX {
            tracing::warn!(lease = %format_args!("{lease:x}"), "too many earlier leases, this one is not renewed");
            return None;
        }

        let renewal = Arc::new(Renewal(tokio::spawn(renew(client.clone(), lease, ttl))));
        self.0.insert(lease, Arc::downgrade(&renewal));
        Some(renewal)
    }
}

async fn renew(client: Client, lease: i64, ttl: Duration) {
    sleep(FIRST_RENEWAL_AFTER).await;
    tracing::info!(lease = %format_args!("{lease:x}"), "renewing an earlier lease until its records have moved");

    let mut backoff = Backoff::within_ttl(ttl);
    loop {
        match client.lease_keep_alive_once(lease).await {
            Ok(renewed) => {
                backoff.reset();
                client.until_renewal_is_due(renewed.ttl / RENEWALS_PER_TTL).await;
            }
            Err(error) if matches!(error.kind(), ErrorKind::LeaseNotFound | ErrorKind::Closed) => return,
            Err(error) => {
                tracing::debug!(%error, "earlier lease not renewed");
                sleep(backoff.next()).await;
            }
        }
    }
}
