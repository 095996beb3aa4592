//! Permits of which one address can hold only a part, so that it cannot lock the others out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub type Permit = [OwnedSemaphorePermit; 2];

#[derive(Debug)]
pub struct Permits {
    all: Arc<Semaphore>,
    share: usize,
    shares: Mutex<HashMap<Option<IpAddr>, Arc<Semaphore>>>,
}

impl Permits {
    pub fn new(count: usize, share: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(count)), share, shares: Mutex::default() }
    }

    /// Returns `None` if no permit becomes free in time.
    pub async fn acquire(&self, address: Option<IpAddr>, timeout: Duration) -> Option<Permit> {
        let share = {
            let mut shares = self.shares.lock();
            shares.retain(|_, share| Arc::strong_count(share) > 1);
            Arc::clone(shares.entry(address).or_insert_with(|| Arc::new(Semaphore::new(self.share))))
        };
        let both = async {
            Some([share.acquire_owned().await.ok()?, Arc::clone(&self.all).acquire_owned().await.ok()?])
        };
        tokio::time::timeout(timeout, both).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_address_leaves_a_permit_to_the_others() {
        let permits = Permits::new(3, 2);
        let mut held = Vec::new();
        for last in [1, 1, 1, 2, 3] {
            held.push(permits.acquire(Some([10, 0, 0, last].into()), Duration::ZERO).await);
        }
        assert_eq!(Vec::from_iter(held.iter().map(Option::is_some)), [true, true, false, true, false]);
    }
}
