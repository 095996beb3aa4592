//! Keeps one client from taking all of a counted resource, such as watches, leases or places in a queue.
//!
//! The first seven eighths of a resource go to any client, and are not attributed. Of the last eighth, an [`Owner`] may
//! take only as much as it leaves free (the dynamic threshold of Choudhury and Hahne, 1998). The last 64th is reserved
//! for `root`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use folkmoot_core::auth::ROOT;

use super::context::RequestContext;
use super::usage::Usage;

/// The holder of a share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Owner {
    /// An authenticated user, with all its connections.
    User(Arc<str>),
    /// The clients of one address that have not logged in; `None` for Unix sockets and the member itself.
    Address(Option<IpAddr>),
}

impl Owner {
    /// Returns the owner of a connection.
    pub fn of(usage: &Usage) -> Self {
        let address = || Self::Address(usage.peer.map(|peer| network_of(peer.ip())));
        usage.user.get().cloned().map_or_else(address, Self::User)
    }

    /// Returns the owner of the current call.
    pub fn current() -> Self {
        RequestContext::with(|call| call.user.clone().map_or_else(|| Self::of(call.usage()), Self::User))
            .unwrap_or(Self::Address(None))
    }
}

/// Reduces an IPv6 address to its /64 network, because one machine can use the whole network.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}

/// The units that each owner has taken since a resource became scarce.
#[derive(Default)]
pub struct Shares(BTreeMap<Owner, usize>);

impl Shares {
    /// Creates the shares of an unused resource.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Grants `owner` one more unit, unless that exceeds its share. `used` of `capacity` units are in use.
    pub fn take(&mut self, owner: &Owner, used: usize, capacity: usize) -> bool {
        let Some(scarce) = used.checked_sub(capacity - capacity / 8) else {
            self.0.clear();
            return true;
        };
        // Units can return without a release, as leases do.
        let taken = self.0.get(owner).map_or(0, |taken| scarce.min(*taken));
        let is_root = matches!(owner, Owner::User(name) if &**name == ROOT);
        let is_granted = used + taken + if is_root { 0 } else { capacity / 64 } < capacity;
        if is_granted {
            self.0.insert(owner.clone(), taken + 1);
        }
        is_granted
    }

    /// Records that `owner` has returned a unit.
    pub fn release(&mut self, owner: &Owner) {
        if let Some((owner, taken @ 2..)) = self.0.remove_entry(owner) {
            self.0.insert(owner, taken - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn greedy_owners_leave_room_for_another_and_any_number_of_them_for_root() {
        let user = |name: &str| Owner::User(name.into());
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let (capacity, owners) = (random.random_range(100..1000), [1, 2, 3, 200][seed as usize % 4]);
            let (mut shares, mut held, mut peak) = (Shares::new(), Vec::new(), 0);
            for _ in 0..4 * capacity {
                let owner = user(&random.random_range(0..owners).to_string());
                if !held.is_empty() && random.random_bool(0.2) {
                    shares.release(&held.swap_remove(random.random_range(0..held.len())));
                } else if shares.take(&owner, held.len(), capacity) {
                    held.push(owner);
                }
                let modest = user(if owners <= 3 { "ann" } else { ROOT });
                assert!(held.len() < capacity && shares.take(&modest, held.len(), capacity), "seed {seed}");
                shares.release(&modest);
                peak = peak.max(held.len());
            }
            assert!(peak * 100 >= capacity * 92, "seed {seed}: {peak} of {capacity}");
        }
    }
}
