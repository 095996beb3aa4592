//! Permits of which one address can hold only a part, so that it cannot lock the others out.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Longest wait for a permit.
pub const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Dropping it frees the permit.
pub struct Permit {
    _of_address: OwnedSemaphorePermit,
    _of_all: OwnedSemaphorePermit,
}

/// Numbers of permits.
pub struct Quota {
    pub total: usize,
    pub per_address: usize,
}

#[derive(Debug)]
pub struct Permits {
    all: Arc<Semaphore>,
    per_address: usize,
    shares: Mutex<HashMap<Option<IpAddr>, Arc<Semaphore>>>,
}

impl Permits {
    pub fn new(Quota { total, per_address }: Quota) -> Self {
        Self { all: Arc::new(Semaphore::new(total)), per_address, shares: Mutex::default() }
    }

    /// Takes a permit from the share of the address, and then from the total. Returns `None` if none becomes free in
    /// time. Waiters are served in order, and the addresses of an IPv6 network have one share.
    pub async fn acquire(&self, address: Option<IpAddr>, timeout: Duration) -> Option<Permit> {
        let address = address.map(folkmoot_shares::network_of);
        let share = {
            let mut shares = self.shares.lock();
            // Each holder and each waiter has a reference to the share of its address.
            shares.retain(|_, share| Arc::strong_count(share) > 1);
            Arc::clone(shares.entry(address).or_insert_with(|| Arc::new(Semaphore::new(self.per_address))))
        };

        let both = async {
            let of_address = share.acquire_owned().await.ok()?;
            let of_all = Arc::clone(&self.all).acquire_owned().await.ok()?;
            Some(Permit { _of_address: of_address, _of_all: of_all })
        };
        tokio::time::timeout(timeout, both).await.ok()?
    }
}

/// The resources of a call. Each class has its own permits, so that the status is available while data calls hang.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Needs little memory.
    Small,
    /// Holds keys and values.
    Data,
    /// Parses a configuration, in a process of its own.
    Worker,
    /// Waits for a change.
    Wait,
    Login,
    Backup,
}

/// The permits of each [`Class`].
#[derive(Debug)]
pub struct ClassPermits {
    small: Permits,
    data: Permits,
    worker: Permits,
    wait: Permits,
    login: Permits,
    backup: Permits,
}

impl ClassPermits {
    pub fn new() -> Self {
        Self {
            small: Permits::new(Quota { total: 8, per_address: 6 }),
            data: Permits::new(Quota { total: 3, per_address: 2 }),
            worker: Permits::new(Quota { total: 2, per_address: 1 }),
            wait: Permits::new(Quota { total: 48, per_address: 32 }),
            login: Permits::new(Quota { total: 4, per_address: 2 }),
            backup: Permits::new(Quota { total: 2, per_address: 1 }),
        }
    }

    pub fn of(&self, class: Class) -> &Permits {
        match class {
            Class::Small => &self.small,
            Class::Data => &self.data,
            Class::Worker => &self.worker,
            Class::Wait => &self.wait,
            Class::Login => &self.login,
            Class::Backup => &self.backup,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_address_leaves_a_permit_to_the_others() {
        let permits = Permits::new(Quota { total: 3, per_address: 2 });
        let mut held = Vec::new();
        for last in [1, 1, 1, 2, 3] {
            held.push(permits.acquire(Some([10, 0, 0, last].into()), Duration::ZERO).await);
        }
        assert_eq!(Vec::from_iter(held.iter().map(Option::is_some)), [true, true, false, true, false]);
    }

    #[tokio::test]
    async fn an_ipv6_network_has_one_share() {
        let permits = Permits::new(Quota { total: 3, per_address: 1 });
        let mut held = Vec::new();
        for address in ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"] {
            held.push(permits.acquire(address.parse().ok(), Duration::ZERO).await);
        }
        assert_eq!(Vec::from_iter(held.iter().map(Option::is_some)), [true, false, true]);
    }
}
