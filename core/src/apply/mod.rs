//! Applies committed commands, in log order, to the replicated state.
//!
//! Applying is deterministic: the result depends only on the state and the entry, not on clocks, randomness, local
//! settings or connections. Every member therefore reaches the same state and the same responses.
//!
//! Invariants:
//! - The rows of an entry and the applied index take effect in one write; see [`crate::mvcc::Rows`].
//! - A rejected command changes nothing but the applied index and the hash.
//! - A deterministic failure, which occurs on every member, becomes an error response to the client. A failure local to
//!   this member is a [`crate::error::Fatal`].
//! - The cost of an entry depends only on what it changes.

mod gate;
mod lease_owners;
mod machine;
mod membership;
pub mod meta;
mod observer;
mod users;

pub use machine::{AppliedWrite, Effect, Machine};
pub use observer::ApplyObserver;
