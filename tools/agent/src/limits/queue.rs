//! The fair queue of `folkmoot-shares`, with the agent's tenants and its gauge of waiting tasks.

use super::{Tenant, Width};
use crate::metrics::WAITING_TASKS;

/// Bounds the work that runs at once, and shares it among tenants and their subjects. The callers bound the number of
/// waiters. Clones share the queue.
#[derive(Clone)]
pub struct FairQueue(folkmoot_shares::FairQueue<Tenant>);

/// Dropping it lets the next work start.
pub type Permit = folkmoot_shares::Permit<Tenant>;

impl FairQueue {
    pub fn new(width: Width) -> Self {
        Self(folkmoot_shares::FairQueue::new(width))
    }

    /// Waits until the tenant's work on `subject` may start.
    pub async fn acquire(&self, tenant: &Tenant, subject: &str) -> Permit {
        let _waiting = WAITING_TASKS.enter();
        self.0.acquire(tenant, subject).await
    }

    /// Runs `work` on another thread, which keeps the permit even if the future is dropped. Returns `None` if `work`
    /// panics.
    pub async fn run<T: Send + 'static>(
        &self,
        tenant: &Tenant,
        subject: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.acquire(tenant, subject).await;
        let (result, _permit) = tokio::task::spawn_blocking(move || (work(), permit)).await.ok()?;
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn another_tenant_and_another_subject_overtake_a_flood() {
        let queue = &FairQueue::new(Width::ONE);
        let order = &Mutex::new(Vec::new());
        let others = [(1, "other"), (2, "flood")];

        let jobs = [(1, "flood"); 20].into_iter().chain(others).map(|(token, subject)| async move {
            let _permit = queue.acquire(&Tenant::Token(token), subject).await;
            order.lock().push((token, subject));
            tokio::task::yield_now().await;
        });
        futures_util::future::join_all(jobs).await;

        assert!(others.iter().all(|job| order.lock()[..3].contains(job)));
    }
}
