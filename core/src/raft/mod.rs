//! Consensus: [`RaftDriver`] drives the `raft` crate's `RawNode` and turns its output into log writes, messages and
//! committed entries ([`Ready`]).
//!
//! The module does not apply entries and does not use files, sockets or clocks: the caller supplies the ticks.
//! Election timeouts are derived from a seed, not from the crate's own random numbers.
//!
//! Invariants:
//! - An entry is returned as committed only when it is durable on this member and on a quorum.
//! - A message that depends on durable state, such as a vote or an acknowledgement, is sent only after that state is
//!   synced to the log.
//! - Single-member and multi-member clusters use the same code path.

mod driver;
mod election;
mod ingress;
mod membership;
mod read_index;
mod snapshot;
mod start;
mod status;
mod tail;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod wire;

pub use driver::{
    CommittedEntry, ConfState, Outgoing, RaftDriver, RaftDriverConfig, ReadRound, Readiness, Ready,
};
pub use election::{LeaderLoss, RoleChange, RoleState};
pub use ingress::Refused;
pub use membership::{MembershipChange, membership_payload};
pub use snapshot::{Arrival, SnapshotPoint};
pub use start::StartPoint;
pub use status::Role;
pub use tail::LogTail;
pub(crate) use wire::is_heartbeat;
