//! The rules by which a member and an agent share their resources among *owners*, such as users or addresses.
//!
//! - [`FairQueue`] decides whose work starts next.
//! - [`Shares`] refuses a resource that cannot be taken back, such as leases or registrations.
//! - [`evictions`] selects the connections to close when there are too many.
//! - [`heaviest`] selects the connections to close when they use too much memory.
//!
//! This crate performs no I/O and reads no clock.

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
    /// Returns whether this owner may use the last 64th of a resource.
    fn may_use_reserve(&self) -> bool;
}

/// Reduces an IPv6 address to its /64 network, because one machine can use the whole network.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> HOST_BITS << HOST_BITS).into()),
        address => address,
    }
}

/// The units that each owner has taken since a resource became scarce.
///
/// The first seven eighths of a resource go to any client, and are not attributed. Of the last eighth, an owner may take
/// only as much as it leaves free (the dynamic threshold of Choudhury and Hahne, 1998). The last 64th is a reserve.
pub struct Shares<O>(BTreeMap<O, usize>);

impl<O: Holder> Default for Shares<O> {
    fn default() -> Self {
        Self::new()
    }
}

impl<O: Holder> Shares<O> {
    /// Creates the shares of an unused resource.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Grants `owner` one more unit, unless that exceeds its share. `used` of `capacity` units are in use.
    pub fn take(&mut self, owner: &O, used: usize, capacity: usize) -> bool {
        let is_granted = self.allows(owner, 1, used, capacity);
        if is_granted {
            self.record(owner, 1, used, capacity);
        }
        is_granted
    }

    /// Returns whether `units` more are within the share of `owner`.
    pub fn allows(&self, owner: &O, units: usize, used: usize, capacity: usize) -> bool {
        let taken = self.taken_after(owner, units, used, capacity);
        if taken == 0 {
            return true;
        }

        let reserve = if owner.may_use_reserve() { 0 } else { capacity / RESERVE_DIVISOR };
        let must_stay_free = (taken - 1) + reserve;
        used + units + must_stay_free <= capacity
    }

    /// Records that `owner` takes `units` more, also beyond its share.
    pub fn record(&mut self, owner: &O, units: usize, used: usize, capacity: usize) {
        if scarce(used + units, capacity) == 0 {
            self.0.clear();
        } else {
            self.0.insert(owner.clone(), self.taken_after(owner, units, used, capacity));
        }
    }

    fn taken_after(&self, owner: &O, units: usize, used: usize, capacity: usize) -> usize {
        let taken = self.0.get(owner).copied().unwrap_or(0);
        // Units can return without a release, as leases do.
        scarce(used + units, capacity).min(taken + units)
    }

    /// Records that `owner` has returned a unit.
    pub fn release(&mut self, owner: &O) {
        self.release_many(owner, 1);
    }

    /// Records that `owner` has returned `units`.
    pub fn release_many(&mut self, owner: &O, units: usize) {
        if let Some((owner, taken)) = self.0.remove_entry(owner)
            && taken > units
        {
            self.0.insert(owner, taken - units);
        }
    }
}

/// Returns the used units of the last eighth.
fn scarce(used: usize, capacity: usize) -> usize {
    used.saturating_sub(capacity - capacity / SCARCE_DIVISOR)
}
