//! Locks, elections, jobs, service registry, configuration and more, built on leases, transactions and watches.

pub(crate) mod acquire;
pub(crate) mod admission;
pub(crate) mod barrier;
pub(crate) mod claim;
#[cfg(feature = "config")]
pub mod config;
pub(crate) mod cron;
pub mod election;
pub(crate) mod fence;
pub(crate) mod group;
pub(crate) mod job;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod message_queue;
pub mod mutex;
pub(crate) mod orphan_cleanup;
pub(crate) mod queue;
pub mod registry;
pub(crate) mod retry;
pub(crate) mod schedule;
pub(crate) mod shards;
pub(crate) mod shared_lock;
pub(crate) mod stm;
pub(crate) mod view;
pub(crate) mod waiter;
