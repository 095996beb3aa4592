//! Locks, elections, service registry and configuration, built on leases, transactions and watches.

pub(crate) mod acquire;
#[cfg(feature = "config")]
pub mod config;
pub mod election;
pub(crate) mod fence;
pub(crate) mod keys;
pub(crate) mod locks;
pub mod mutex;
pub(crate) mod orphan_cleanup;
pub(crate) mod queue;
pub mod registry;
pub(crate) mod retry;
pub(crate) mod waiter;
