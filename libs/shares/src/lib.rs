//! The rules by which a member and an agent share their resources among *tenants*, such as users or addresses.
//!
//! - [`FairQueue`] decides whose work starts next.
//! - [`Shares`] refuses a resource that cannot be taken back, such as leases or registrations.
//! - [`evictions`] selects the connections to close when there are too many.
//! - [`heaviest`] selects the connections to close when they use too much memory.
//!
//! This crate performs no I/T and reads no clock.

mod closing;
mod fair_queue;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use closing::{Connection, evictions, heaviest};
pub use fair_queue::{FairQueue, Flow, Permit, Width};

/// A resource is scarce once only this fraction (1/n) of it is free.
const SCARCE_DIVISOR: usize = 8;
/// The reserve is this fraction (1/n) of a resource.
const RESERVE_DIVISOR: usize = 64;
/// Bits of an IPv6 address that follow its network.
const HOST_BITS: u32 = 64;

/// The holder of a share.
pub trait Holder: Ord + Clone {
    /// Returns whether this tenant may use the last 64th of a resource.
    fn may_use_reserve(&self) -> bool;
}

/// Reduces an IPv6 address to its /64 network, because one machine can use the whole network.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> HOST_BITS << HOST_BITS).into()),
        address => address,
    }
}

/// The units that each tenant has taken since a resource became scarce.
///
/// The first seven eighths of a resource go to any client, and are not attributed. Of the last eighth, a tenant may
/// take only as much as it leaves free (the dynamic threshold of Choudhury and Hahne, 1998). The last 64th is a
/// reserve.
pub struct Shares<T>(BTreeMap<T, usize>);

impl<T: Holder> Default for Shares<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Holder> Shares<T> {
    /// Creates the shares of an unused resource.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Grants `tenant` one more unit, unless that exceeds its share. `used` of `capacity` units are in use.
    pub fn take(&mut self, tenant: &T, used: usize, capacity: usize) -> bool {
        let is_granted = self.allows(tenant, 1, used, capacity);
        if is_granted {
            self.record(tenant, 1, used, capacity);
        }
        is_granted
    }

    /// Returns whether `units` more are within the share of `tenant`.
    pub fn allows(&self, tenant: &T, units: usize, used: usize, capacity: usize) -> bool {
        let taken = self.taken_after(tenant, units, used, capacity);
        if taken == 0 {
            return true;
        }

        let reserve = if tenant.may_use_reserve() { 0 } else { capacity / RESERVE_DIVISOR };
        let must_stay_free = (taken - 1) + reserve;
        used + units + must_stay_free <= capacity
    }

    /// Records that `tenant` takes `units` more, also beyond its share.
    pub fn record(&mut self, tenant: &T, units: usize, used: usize, capacity: usize) {
        if scarce(used + units, capacity) == 0 {
            self.0.clear();
        } else {
            self.0.insert(tenant.clone(), self.taken_after(tenant, units, used, capacity));
        }
    }

    fn taken_after(&self, tenant: &T, units: usize, used: usize, capacity: usize) -> usize {
        let taken = self.0.get(tenant).copied().unwrap_or(0);
        // Units can return without a release, as leases do.
        scarce(used + units, capacity).min(taken + units)
    }

    /// Records that `tenant` has returned a unit.
    pub fn release(&mut self, tenant: &T) {
        self.release_many(tenant, 1);
    }

    /// Records that `tenant` has returned `units`.
    pub fn release_many(&mut self, tenant: &T, units: usize) {
        if let Some((tenant, taken)) = self.0.remove_entry(tenant)
            && taken > units
        {
            self.0.insert(tenant, taken - units);
        }
    }
}

/// Returns the used units of the last eighth.
fn scarce(used: usize, capacity: usize) -> usize {
    used.saturating_sub(capacity - capacity / SCARCE_DIVISOR)
}
