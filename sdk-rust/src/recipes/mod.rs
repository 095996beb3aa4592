//! Locks, elections, jobs, service registry, configuration and more, built on leases, transactions and watches.
//!
//! A waiter holds a lock only once a single read finds its key and no earlier one. Results are written under the
//! fence.

pub(crate) mod acquire;
pub(crate) mod admission;
pub(crate) mod barrier;
pub(crate) mod batcher;
mod cache_files;
pub(crate) mod catalog;
pub(crate) mod claim;
pub(crate) mod claim_loop;
#[cfg(feature = "config")]
pub mod config;
pub(crate) mod counter;
pub(crate) mod cron;
pub(crate) mod declarations;
pub(crate) mod decode;
pub mod election;
pub(crate) mod fence;
#[cfg(test)]
#[cfg(feature = "config")]
mod go_vectors;
mod hash;
pub(crate) mod holders;
pub(crate) mod job;
pub(crate) mod keys;
pub(crate) mod lead;
pub(crate) mod leader_health;
pub(crate) mod membership;
pub(crate) mod message_queue;
pub mod mutex;
pub(crate) mod orphan_cleanup;
mod passive;
pub mod registry;
pub(crate) mod retry;
pub(crate) mod retry_delay;
pub(crate) mod schedule;
pub(crate) mod shards;
pub(crate) mod shared_lock;
pub(crate) mod state;
pub(crate) mod stm;
pub(crate) mod time_limit;
pub(crate) mod view;
pub(crate) mod wait_queue;
pub(crate) mod waiter;
