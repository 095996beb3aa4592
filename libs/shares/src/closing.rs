//! Selects the connections to close.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::hash::Hash;

/// Inactive connections have a reserve of this fraction (1/n) of the slots, but at least [`RESERVE_MIN`].
const RESERVE_DIVISOR: usize = 16;
const RESERVE_MIN: usize = 2;
/// A batch of inactive connections is at most this fraction (1/n) of the slots.
const BATCH_DIVISOR: usize = 32;

/// The state of an open connection, for [`evictions`].
pub struct Connection<T> {
    /// Its user, or its address.
    pub tenant: T,
    /// Grows with each accepted connection.
    pub number: u64,
    /// Whether it is within the grace period for its handshake and its first call.
    pub is_new: bool,
    /// Whether it has made a call, and has authenticated if it must.
    pub is_used: bool,
    /// Whether it has had no open call for long.
    pub is_idle: bool,
}

/// Returns the positions of a batch of connections to close, when all `capacity` slots are taken.
///
/// Unused connections go first, idle ones next, and new ones last. Within each group, the tenant with the most
/// connections loses its oldest. While these groups are smaller than a 16th of the slots, the tenant with the most
/// active connections loses its newest instead. The batch is empty if all are active and no tenant has two.
pub fn evictions<T: Hash + Eq>(connections: &[Connection<T>], capacity: usize) -> Vec<usize> {
    let mut inactive = Vec::new();
    let mut inactive_counts = HashMap::<&T, usize>::new();
    let mut active = HashMap::<&T, Vec<usize>>::new();
    for (at, connection) in connections.iter().enumerate() {
        if !connection.is_used || connection.is_idle {
            *inactive_counts.entry(&connection.tenant).or_default() += 1;
            inactive.push(at);
        } else {
            active.entry(&connection.tenant).or_default().push(at);
        }
    }

    // The reserve gives logins and health checks the time to finish.
    let reserve = (capacity / RESERVE_DIVISOR).max(RESERVE_MIN);
    let missing = reserve.saturating_sub(inactive.len());
    let mut of_largest_tenant = active.into_values().max_by_key(Vec::len).unwrap_or_default();
    if missing > 0 && of_largest_tenant.len() > 1 {
        of_largest_tenant.sort_unstable_by_key(|&at| Reverse(connections[at].number));
        of_largest_tenant.truncate(missing.min(of_largest_tenant.len() / 2));
        return of_largest_tenant;
    }

    inactive.sort_by_cached_key(|&at| {
        let Connection { tenant, number, is_new, is_used, .. } = &connections[at];
        (*is_new, *is_used, Reverse(inactive_counts[tenant]), *number)
    });

    // Close several at once, so that a connection flood does not trigger one scan per connection.
    let old_count = inactive.iter().filter(|&&at| !connections[at].is_new).count();
    let batch_size = old_count.min(capacity.div_ceil(BATCH_DIVISOR));
    // A new connection is closed only alone, and if there is no other.
    inactive.truncate(batch_size.max(1));
    inactive
}

/// Returns the positions of the accounts to close, each time the heaviest one of the heaviest tenant. An account is its
/// tenant and its bytes. Stops once `excess_bytes` will be freed, or once the others use at most `kept_bytes`.
pub fn heaviest<T: Hash + Eq>(
    accounts: impl Iterator<Item = (T, usize)>,
    excess_bytes: usize,
    kept_bytes: usize,
) -> Vec<usize> {
    let mut tenants = HashMap::<T, BinaryHeap<_>>::new();
    for (at, (tenant, bytes)) in accounts.enumerate() {
        tenants.entry(tenant).or_default().push((bytes, at));
    }

    // An account ranks by the memory that its tenant has left when its turn comes.
    let mut ranked = BinaryHeap::new();
    let mut total = 0_usize;
    for accounts in tenants.into_values() {
        let mut left = 0;
        for (bytes, at) in accounts.into_sorted_vec() {
            left += bytes;
            ranked.push((left, bytes, at));
        }
        total += left;
    }

    let goal = total.saturating_sub(excess_bytes).max(kept_bytes);
    let mut selected = Vec::new();
    while total > goal
        && let Some((_, bytes, at)) = ranked.pop()
    {
        total -= bytes;
        selected.push(at);
    }
    selected
}
