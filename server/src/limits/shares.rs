//! The owners among which a member shares its watches, leases and queues. `folkmoot-shares` has the rules.

use std::net::IpAddr;
use std::sync::Arc;

use folkmoot_core::auth::ROOT;
use folkmoot_shares::Holder;
pub use folkmoot_shares::network_of;

use super::context::RequestContext;
use super::usage::Usage;

/// The holder of a share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Owner {
    /// An authenticated tenant with all its connections: one user, or an issuer's subjects with the same roles.
    User(Arc<str>),
    /// The clients of one address that have not logged in; `None` for Unix sockets and the member itself.
    Address(Option<IpAddr>),
}

impl Owner {
    /// Returns the owner of a connection.
    pub fn of(usage: &Usage) -> Self {
        match usage.tenant.get() {
            Some(tenant) => Self::User(Arc::clone(tenant)),
            None => Self::Address(usage.peer.map(|peer| network_of(peer.ip()))),
        }
    }

    /// Returns the owner of the current call.
    pub fn current() -> Self {
        let owner = RequestContext::with(|call| match &call.tenant {
            Some(tenant) => Self::User(Arc::clone(tenant)),
            None => Self::of(call.usage()),
        });
        owner.unwrap_or(Self::Address(None))
    }
}

impl Holder for Owner {
    fn may_use_reserve(&self) -> bool {
        matches!(self, Self::User(name) if &**name == ROOT)
    }
}

/// The units that each [`Owner`] has taken since a resource became scarce.
pub type Shares = folkmoot_shares::Shares<Owner>;

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn greedy_owners_leave_room_for_another_and_any_number_of_them_for_root() {
        let user = |name: &str| Owner::User(name.into());
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let capacity = random.random_range(100..1000);
            let owners = [1, 2, 3, 200][seed as usize % 4];
            let mut shares = Shares::new();
            let mut held = Vec::new();
            let mut peak = 0;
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
