//! Leases: their replicated state ([`Leases`]), and the deadlines that only the leader keeps ([`Deadlines`]).
//!
//! [`Leases`] are equal on every member and changed only by applying log entries. They do not depend on time, so a
//! member can replay the log at any speed. [`Deadlines`] exist only in the leader's memory. Each new leader restarts
//! the countdown from the full TTL, or from the time left at the last checkpoint, so a lease may expire late but never
//! early. A lease ends before its TTL only if its client has bound it to a connection, or its API token is revoked.
//!
//! This module does not delete keys (it returns the keys of a lease, and [`crate::apply`] deletes them), does not
//! propose log entries, and does not read a clock.
//!
//! An expiry is a log entry that carries its leader's term.

mod deadlines;
mod keys;
mod leases;
pub mod rows;
#[cfg(test)]
mod tests;
mod wheel;

use std::time::Duration;

pub use deadlines::{CHECKPOINT_INTERVAL, CHECKPOINTS_PER_ENTRY_MAX, Deadlines, RenewOutcome};
pub use keys::LeaseKeys;
pub use leases::{Lease, LeaseOwner, Leases};
pub use wheel::SLOT_TIME;

/// Returns the minimum time to live in seconds: one and a half election timeouts, rounded up, as in etcd. A lease of
/// this length survives a change of leader.
pub fn min_ttl(election_timeout: Duration) -> i64 {
    let millis = election_timeout.as_millis().saturating_mul(3).div_ceil(2);
    i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
}
