//! The facts about a registry that is too large to be read for each request (decision 69).
//!
//! All browsers share them. The console still has no permissions: a caller must be allowed to read all their sources,
//! and its own client brings them up to date.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::{CATALOG_PREFIX, Client, ErrorKind, Get, Result};
use folkmoot_oncall::Scope;
use folkmoot_oncall::problems::{Problem, ProblemScan, Services};
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

pub const ROOT: &str = "services/";
/// Shorter than the timeout of a call, so that a slow part of the store does not hide the problems of the others.
pub const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
/// A registry with more keys is large.
const SMALL_KEYS_MAX: i64 = 50_000;
/// The part of the first read that one request does. It holds a permit meanwhile.
const SLICE: Duration = Duration::from_secs(2);
/// The facts are dropped after this time without a request.
const IDLE_MAX: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub struct LargeRegistry {
    services: Arc<Mutex<Services>>,
    expiry: parking_lot::Mutex<Option<AbortHandle>>,
}

impl LargeRegistry {
    /// Returns the problems in `scope`, and the updated facts. Returns `None` if the registry is small, or if the caller
    /// may read only a part of it.
    pub async fn scan(
        &self,
        store: &Client,
        scope: &Scope,
    ) -> Result<Option<(Vec<Problem>, MutexGuard<'_, Services>)>> {
        // A scope is only the claim of a browser. The store checks the permissions for both counts.
        let is_shared = scope.covers(ROOT)
            && scope.covers(CATALOG_PREFIX)
            && count(store, ROOT).await?.is_some_and(|keys| keys > SMALL_KEYS_MAX)
            && count(store, CATALOG_PREFIX).await?.is_some();
        if !is_shared {
            return Ok(None);
        }

        self.postpone_expiry();
        let mut services = self.services.lock().await;
        let start = Instant::now();
        let mut scan = ProblemScan::new(store.clone(), scope.clone());
        if !services.is_current() {
            let problems = scan.problems_with(&mut services, start + SLICE).await?;
            if !services.is_current() {
                return Ok(Some((problems, services)));
            }
        }

        // The slice limits only the read. The checks that follow it get the whole timeout.
        let problems = scan.problems_with(&mut services, start + SCAN_TIMEOUT).await?;
        Ok(Some((problems, services)))
    }

    fn postpone_expiry(&self) {
        let services = Arc::clone(&self.services);
        let expiry = tokio::spawn(async move {
            sleep(IDLE_MAX).await;
            *services.lock().await = Services::default();
        });
        if let Some(earlier) = self.expiry.lock().replace(expiry.abort_handle()) {
            earlier.abort();
        }
    }
}

/// Returns the number of keys below a prefix; `None` unless the caller may read them all.
async fn count(store: &Client, prefix: &str) -> Result<Option<i64>> {
    match store.get(Get::prefix(prefix).count_only()).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        response => Ok(Some(response?.count)),
    }
}
