//! A client for Folkmoot and all other stores with the etcd v3 API.
//!
//! [`Client`] provides methods for [keys and values](kv), leases, [watches](watch), members, maintenance and
//! authentication. The crate also offers these coordination primitives:
//!
//! - [`Session`](session): a lease that is renewed in the background, with a reliable way to check that it is still
//!   valid.
//! - [`Mutex`](recipes::mutex) and [`Election`](recipes::election): one holder or leader at a time, with a fencing
//!   token that keeps a former holder or leader from writing.
//! - [Jobs](Client::every) that run once for each tick, [shards](Client::shards), [semaphores](Client::semaphore),
//!   [read-write locks](Client::read_lock), [barriers](Client::double_barrier) and a [queue](Client::receive).
//! - [`Stm`] to change several keys atomically, [counters](Client::increment), and a [`View`] of a prefix.
//! - [`Registry`](recipes::registry): service discovery with load balancing in the client.
//! - [`Config`](recipes::config): typed configuration that is watched, validated and cached on disk. It needs the
//!   feature `config`.
//!
//! ```no_run
//! # async fn example() -> folkmoot_client::Result<()> {
//! let client = folkmoot_client::Client::connect(["http://127.0.0.1:2379"]).await?;
//! let guard = client.lock("locks/import").await?;
//! guard.txn().put("import/cursor", "42").commit().await?;
//! guard.unlock().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Stability
//! Shards, semaphores, read-write locks, barriers, queues, views, transactional memory, counters, key history,
//! activity reports, metrics and traces are experimental and may change in any release.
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

mod activity;
mod auth;
mod backoff;
mod client;
mod clock;
mod cluster;
#[cfg(all(test, feature = "srv"))]
mod dns_tests;
#[doc(hidden)]
pub mod embedding;
mod environment;
#[doc(hidden)]
pub mod environments;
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
mod operations;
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
mod trace;
mod transport;
mod unique;
mod view;
#[cfg(test)]
mod virtual_store;
#[cfg(test)]
mod virtual_time;
pub mod watch;
mod watch_hub;

pub use activity::{Activity, ClientActivity, PrefixActivity};
pub use auth::{Access, Auth, Permission};
pub use client::{Client, ClientBuilder};
pub use cluster::Member;
pub use error::{Error, ErrorKind, Result};
#[doc(hidden)]
pub use history::{ChangeCursor, ChangesPage, DeletionsPage, KeyChange, MemberEvent, RevisionMeta};
pub use history::{KeyVersion, RevisionAt};
pub use kv::{
    Compare, Delete, DeleteResponse, Event, EventKind, Get, GetResponse, Header, Is, KeyValue, Keys, Op,
    OpResponse, Order, Put, PutResponse, SortBy, Txn, TxnResponse,
};
pub use lease::{Lease, LeaseTtl};
pub use logins::Logins;
pub use maintenance::{Alarm, AlarmKind, HashKv, MemberStatus};
#[cfg(feature = "srv")]
#[doc(hidden)]
pub use operations::srv_discovery;
#[doc(hidden)]
pub use operations::{discovery, live_import, mirror, permissions, service_access};
pub use recipes::acquire::AcquireOptions;
pub use recipes::catalog::RecipeKind;
pub use recipes::election::{Election, Leader, LeaderEvent, Leadership, Observer, Tenure};
pub use recipes::fence::{FencedTxn, FencingToken};
pub use recipes::holders::LockStatus;
pub use recipes::job::{JobOptions, JobRun, JobStatus, MissedTicks, RunState, Tick};
pub use recipes::message_queue::{
    ConsumedMessage, Message, MessageState, MessageStatus, QueueStatus, ReceiveOptions,
};
pub use recipes::mutex::{Contender, Guard, Mutex};
pub use recipes::schedule::ticks_after;
pub use recipes::shards::Partition;
pub use recipes::stm::Stm;
pub use recipes::view::{View, ViewSnapshot};
pub use runtime::private as runtime;
pub use session::{BindLeases, LostReason, Session, SessionBuilder, SessionState};
pub use trace::TraceParent;
#[doc(hidden)]
pub use trace::{start_with_parent, with_parent};
pub use transport::tls::Tls;
pub use watch::{WatchBatch, WatchBuilder, Watcher, WhenFull};
#[doc(hidden)]
pub use {
    environment::default_instance_id, environment::host, pages::Pages, recipes::catalog::CATALOG_PREFIX,
    recipes::claim::Claim, recipes::claim::ClaimInfo, recipes::claim::ClaimKind, recipes::claim_loop::Claims,
    recipes::lead::Candidate, recipes::lead::LeaderRun, recipes::shared_lock::LockMode,
    recipes::wait_queue::WITHDRAWAL_MAX, transport::endpoint::dial, transport::endpoint::dial_socket,
    view::PrefixView, view::ViewEvent,
};

#[cfg(feature = "uniffi")]
uniffi::setup_scaffolding!("folkmoot_records");

/// Compiles the examples in the README together with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
