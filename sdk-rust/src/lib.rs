//! The Rust SDK of Folkmoot: service discovery, configuration, jobs, leaders and locks. It also works with etcd.
//!
//! # Connect
//! Start a store with `folkmoot dev`. One [`Client`] serves a whole process, and its clones share their connections.
//!
//! ```no_run
//! # async fn example() -> folkmoot_client::Result<()> {
//! // Reads FOLKMOOT_ENDPOINTS, here 127.0.0.1:2379, and the variables with credentials.
//! let client = folkmoot_client::Client::builder().connect().await?;
//! client.put("greeting", "hello").await?;
//! # Ok(())
//! # }
//! ```
//!
//! It has etcd's calls for [keys](kv), [watches](watch) and leases. Most programs use the recipes below instead.
//!
//! # Call services by name
//! An instance stays in the [registry](recipes::registry) for as long as you keep its registration. A balancer follows
//! a service's healthy instances, and picks one without a request.
//!
//! ```no_run
//! # async fn example(client: folkmoot_client::Client) -> folkmoot_client::Result<()> {
//! use folkmoot_client::recipes::registry::{Instance, Policy};
//!
//! let registry = client.default_registry();
//! let registration = registry.register(Instance::new("users", "10.0.0.5:8080")).open().await?;
//!
//! let orders = registry.balancer("orders", Policy::P2c).await?;
//! println!("calling {}", orders.pick()?.addr());
//! # Ok(())
//! # }
//! ```
//!
//! # Follow a configuration
//! With the feature `config`, a [configuration](recipes::config) is read into your type. If a change doesn't fit, or
//! the store is away, you keep the last good value.
//!
//! ```no_run
//! # #[cfg(feature = "config")]
//! # async fn example(client: folkmoot_client::Client) -> folkmoot_client::Result<()> {
//! #[derive(serde::Deserialize)]
//! struct Settings {
//!     rps: u32,
//! }
//!
//! let settings = client.config("users").typed::<Settings>().open().await?;
//! println!("limit: {}", settings.current().rps);
//! # Ok(())
//! # }
//! ```
//!
//! # Do work on one replica
//! [`Client::every`] runs a job once for each tick, [`Client::lead`] runs work on an elected leader, and
//! [`Client::lock`] gives you a lock. A process can lose each of them during a pause, so write through its fence: the
//! store rejects that transaction once another process has taken over.
//!
//! ```no_run
//! # async fn example(client: folkmoot_client::Client) -> folkmoot_client::Result<()> {
//! let guard = client.lock("apps/users/import").await?;
//! guard.txn().put("apps/users/cursor", "42").commit().await?;
//! guard.unlock().await?;
//! # Ok(())
//! # }
//! ```
//!
//! There are also [shards](Client::shards), [semaphores](Client::semaphore), [read-write locks](Client::read_lock),
//! [barriers](Client::double_barrier), [queues](Client::receive), [counters](Client::increment), [`Stm`] to change
//! several keys atomically, and a [`View`] of a prefix. A [`Session`] lets several of them share a lease.
//!
//! # Stability
//! Shards, semaphores, read-write locks, barriers, queues, views, transactional memory, counters, key history,
//! activity reports, metrics and traces are experimental and may change in any release. So may all that the feature
//! `unstable` adds, which exists for Folkmoot's own tools.
//!
//! # Errors
//! All calls return [`Error`]; its [`ErrorKind`] is the reason. Each call that contacts the store may fail with
//! [`Unavailable`](crate::ErrorKind::Unavailable), [`DeadlineExceeded`](crate::ErrorKind::DeadlineExceeded),
//! [`AuthFailed`](crate::ErrorKind::AuthFailed), [`PermissionDenied`](crate::ErrorKind::PermissionDenied),
//! [`ClusterReset`](crate::ErrorKind::ClusterReset), [`Closed`](crate::ErrorKind::Closed) or
//! [`Forked`](crate::ErrorKind::Forked). The documentation of a call lists the other kinds that callers should
//! handle.
//!
//! Reads and writes are retried on other members until the request timeout expires, and a write applies at most once. If
//! the store can't tell whether it was applied, as on etcd, it fails with [`Ambiguous`](crate::ErrorKind::Ambiguous).
//!
//! # Threads
//! Keepalives, watches and other background work run on two threads owned by this crate. The crate's futures may be
//! awaited on any async runtime, or without one.

// Some code has no caller but the tools, which reach it through the feature `unstable`.
#![cfg_attr(not(feature = "unstable"), allow(dead_code, unused_imports))]

mod activity;
mod auth;
mod backoff;
mod client;
mod clock;
mod cluster;
mod environment;
mod environments;
mod error;
mod eviction;
#[cfg(feature = "uniffi")]
mod ffi_types;
mod history;
mod holdings;
mod identity;
mod isolation;
pub mod kv;
mod lease;
mod lease_deadline;
mod lease_keeper;
mod logins;
mod maintenance;
mod messages;
pub mod metrics;
mod missing;
mod namespace;
mod os;
mod outage;
mod pages;
pub mod recipes;
mod redaction;
mod runtime;
mod scan;
mod selection;
pub mod session;
mod stream;
mod table;
#[cfg(test)]
mod test_support;
#[cfg(test)]
mod tests;
mod trace;
mod transport;
mod unique;
#[cfg(feature = "unstable")]
pub mod unstable;
mod view;
#[cfg(test)]
mod virtual_store;
pub mod watch;
mod watch_hub;

pub use activity::{Activity, ClientActivity, PrefixActivity};
pub use auth::{Access, Auth, Permission};
pub use client::{Client, ClientBuilder};
pub use cluster::Member;
pub use error::{Error, ErrorKind, Result};
pub use history::{KeyVersion, RevisionAt};
pub use kv::{
    Compare, Delete, DeleteResponse, Event, EventKind, Get, GetResponse, Header, Is, KeyValue, Keys, Op,
    OpResponse, Order, Put, PutResponse, SortBy, Txn, TxnResponse,
};
pub use lease::{Lease, LeaseTtl};
pub use logins::Logins;
pub use maintenance::{Alarm, AlarmKind, HashKv, MemberStatus};
pub use recipes::acquire::AcquireOptions;
pub use recipes::catalog::RecipeKind;
pub use recipes::election::{Election, Leader, LeaderEvent, Leadership, Observer, Tenure};
pub use recipes::fence::{FencedTxn, FencingToken};
pub use recipes::holders::LockStatus;
pub use recipes::job::{JobOptions, JobRun, MissedTicks, RunState, Tick};
pub use recipes::message_queue::{ConsumedMessage, Message, ReceiveOptions};
pub use recipes::mutex::{Contender, Guard, Mutex};
pub use recipes::schedule::ticks_after;
pub use recipes::shards::Partition;
pub use recipes::stm::Stm;
pub use recipes::view::{View, ViewSnapshot};
pub use runtime::private as runtime;
pub use session::{BindLeases, LostReason, Session, SessionBuilder, SessionState};
pub use trace::TraceParent;
pub use transport::tls::Tls;
pub use watch::{WatchBatch, WatchBuilder, Watcher, WhenFull};

#[cfg(feature = "uniffi")]
uniffi::setup_scaffolding!("folkmoot_records");

/// Compiles the examples in the README together with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
