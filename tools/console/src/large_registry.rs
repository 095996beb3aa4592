//! The facts about a registry that is too large to be read for each request (decision 69).
//!
//! All browsers share them. The console still has no permissions: a caller must be allowed to read all their sources,
//! and its own client brings them up to date.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::{Client, ErrorKind, Get, Result};
use folkmoot_oncall::Scope;
use folkmoot_oncall::problems::{Problem, ProblemScan, Services};
use tokio::sync::{Mutex, OwnedMutexGuard};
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
/// Most environments whose facts are kept.
const REGISTRIES_MAX: usize = 3;

/// The facts of the environments that were requested last, the newest first.
#[derive(Debug, Default)]
pub struct LargeRegistry(parking_lot::Mutex<VecDeque<Facts>>);

#[derive(Debug)]
struct Facts {
    environment: String,
    services: Arc<Mutex<Services>>,
    expiry: AbortHandle,
}

impl Drop for Facts {
    fn drop(&mut self) {
        self.expiry.abort();
    }
}

impl LargeRegistry {
    /// Returns the problems in `scope`, and the updated facts. Returns `None` if the registry is small, or if the caller
    /// may read only a part of it.
    pub async fn scan(
        &self,
        store: &Client,
        scope: &Scope,
    ) -> Result<Option<(Vec<Problem>, OwnedMutexGuard<Services>)>> {
        // A scope is only the claim of a browser. The store checks the permissions for both counts.
        let is_shared = scope.covers(ROOT)
            && scope.covers(CATALOG_PREFIX)
            && count(store, ROOT).await?.is_some_and(|keys| keys > SMALL_KEYS_MAX)
            && count(store, CATALOG_PREFIX).await?.is_some();
        if !is_shared {
            return Ok(None);
        }

        let mut services = self.facts_of(store.environment().unwrap_or_default()).lock_owned().await;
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

    /// Returns the facts of an environment, and postpones their expiry.
    fn facts_of(&self, environment: &str) -> Arc<Mutex<Services>> {
        let mut all = self.0.lock();
        let position = all.iter().position(|facts| facts.environment == environment);
        let former = position.and_then(|position| all.remove(position));
        let services = former.map(|facts| Arc::clone(&facts.services)).unwrap_or_default();

        let expiring = Arc::clone(&services);
        let expiry = tokio::spawn(async move {
            sleep(IDLE_MAX).await;
            *expiring.lock().await = Services::default();
        });
        let environment = environment.to_owned();
        all.push_front(Facts { environment, services: Arc::clone(&services), expiry: expiry.abort_handle() });
        all.truncate(REGISTRIES_MAX);
        services
    }
}

/// Returns the number of keys below a prefix; `None` unless the caller may read them all.
async fn count(store: &Client, prefix: &str) -> Result<Option<i64>> {
    match store.get(Get::prefix(prefix).count_only()).await {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        response => Ok(Some(response?.count)),
    }
}
