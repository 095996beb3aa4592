//! The shared base of the language bindings. It wraps `folkmoot-client` in types that can cross a language boundary.
//!
//! `folkmoot-client` uses generics, borrowing futures and methods that consume `self`, none of which other languages
//! can call. This crate exposes the same functionality through simpler types and adds no logic: retries, default values
//! and recipes such as locks belong to `folkmoot-client`.
//!
//! # Types
//!
//! **Handles**: [`Client`], [`Session`], [`Mutex`], [`Election`], [`Held`], [`Claims`], [`View`], [`Stm`], [`Registry`],
//! [`Registration`], [`Balancer`], [`Pick`], [`HttpCall`], [`Config`], [`ConfigReader`], [`Declarations`], [`Auth`]. They are
//! `Clone + Send + Sync`, and clones refer to the same object.
//! Every method takes `&self`, so a binding clones the handle into a future:
//! `let client = self.0.clone(); async move { client.put(put).await }`. In a forked child, a [`Client`] opens new
//! connections, which its [`Registry`], [`Config`], [`ConfigReader`] and [`Auth`] use too.
//! All other handles return `FORKED` there, and
//! dropping them has no effect, because the locks and sessions behind them belong to the parent.
//!
//! **Calls** are `async fn`s. Any executor may poll them, they may be dropped at any time, and they never block.
//! Their timers and sockets belong to the per-process [`runtime`]. A binding that has no executor can run calls on that
//! runtime with [`spawn`], or with [`spawn_short`] for put requests. Host-language code never runs on the runtime's
//! worker threads, because a callback that blocked there would stop the keepalives.
//!
//! **Streams**: [`WatchStream`], [`StateStream`], [`LeaderStream`], [`RegistrationStream`], [`ServiceStream`],
//! [`ConfigStream`], [`SnapshotStream`]. They have four methods, and no `next`:
//! - `ready().await` waits until there is an item or the stream has ended. It removes no item, so a cancelled call
//!   loses nothing, and a second call is harmless.
//! - `take()` returns an item at once, or `None` if there is none yet.
//! - `done()` returns whether the stream has ended.
//! - `stop()` ends the stream and wakes all callers that wait in `ready`.
//!
//! A consumer calls `take` in a loop. On `None`, it exits if `done` is true, and otherwise awaits `ready`. If `take`
//! returns an error, the stream has ended.
//!
//! **Guards**: [`Held`] and [`Registration`]. A binding calls `hand_over` when it passes one to the caller. Before that,
//! dropping the last clone releases the resource, so a cancelled call leaks nothing. After that, the resource stays
//! until it is released or its session ends, so the garbage collector cannot end a lock under running work.
//!
//! **Callbacks**: [`ConfigCheck`] and [`HealthCheck`] are traits that bindings implement. They are called on a thread
//! that may block, for example to wait for an interpreter lock. They report their result through their argument,
//! immediately or later ([`Candidate::accept`], [`Candidate::reject`], [`Probe::answer`]); dropping the argument
//! without a result counts as a failed check. An accepted configuration may carry an [`Attachment`]: the object that
//! the binding built from it. All later events for that configuration include the attachment. A second
//! [`ConfigCheck`] may serve as the change callback: see [`Config::open`].
//!
//! **Logs**: [`log_to`] passes the log records of the client to a [`Log`], which bindings implement with the logger
//! of their language.
//!
//! **Metrics**: [`metrics_snapshot`] returns all metrics with their descriptions, so no binding names one.
//!
//! **Traces**: a call that a binding wraps in [`with_parent`] joins the trace of that [`TraceParent`], also in the shared
//! task. A call that starts at once, through [`detached`], needs [`start_with_parent`] instead.
//!
//! **Records** are all the remaining types. They are re-exported from `folkmoot-client`, so a new option or result
//! needs no code here. Where this crate defines its own version of such a type, a comment explains why. Keys and values
//! are [`Bytes`], revisions and lease ids `i64`, cluster and member ids `u64`, times `Duration`.
//!
//! **Errors** are always a [`BridgeError`]: a stable `code` (listed in `folkmoot_client::ErrorKind::code`), a
//! `message`, the flags `retryable` and `maybe_applied`, the `endpoint`, and `details` as JSON. A panic becomes the
//! error `INTERNAL` and never leaves this crate.
//!
//! The functions of this crate have no generics and no lifetimes, except those implied by `async`. No method is named
//! `close`, `next`, `return`, `throw` or `finalize`, which some binding generators reserve.

mod admin;
mod client;
mod config;
mod declarations;
mod election;
mod error;
mod ffi_guard;
mod health;
mod held;
mod http_call;
mod kv;
mod lifecycle;
mod log;
mod mutex;
mod recipes;
mod registrations;
mod registry;
mod session;
mod shared_task;
mod stream;
mod watch;

pub use admin::{Auth, SnapshotStream};
pub use bytes::Bytes;
pub use client::{Client, ConnectOptions, TlsOptions};
pub use config::{
    Attachment, Candidate, Config, ConfigCheck, ConfigDocument, ConfigEventRecord, ConfigReader, ConfigState,
    ConfigStream,
};
pub use declarations::Declarations;
pub use election::{Election, LeaderStream};
pub use error::BridgeError;
pub use ffi_guard::{detached, runtime};
pub use folkmoot_client::metrics::{Metric, MetricKind, MetricSample, snapshot as metrics_snapshot};
pub use folkmoot_client::recipes::config::{
    ItemChange, ReaderState, ReaderStatus, Release, ReleaseKind, ReleaseState, Source as ConfigSource,
};
pub use folkmoot_client::recipes::registry::{
    Filter, Health, HealthReport, Instance, OnConflict, Policy, RegistrationEvent, ServiceEvent,
};
pub use folkmoot_client::unstable::config::{ConfigOptions, PublishOptions};
pub use folkmoot_client::unstable::registry::{LifecycleVariables, RegisterOptions};
pub use folkmoot_client::unstable::{
    ClaimInfo, GetOptions, LockMode, MutexOptions, PutOptions, SessionOptions, WatchOptions,
    start_with_parent, with_parent,
};
pub use folkmoot_client::{
    Access, AcquireOptions, Activity, Alarm, AlarmKind, BindLeases, ClientActivity, Compare, Contender,
    Delete, DeleteResponse, Event, EventKind, FencingToken, Get, GetResponse, HashKv, Header, Is, JobOptions,
    JobRun, KeyValue, KeyVersion, Keys, Leader, LeaderEvent, Lease, LeaseTtl, LockStatus, LostReason, Member,
    MemberStatus, MissedTicks, Op, OpResponse, Permission, PrefixActivity, Put, PutResponse, ReceiveOptions,
    RunState, SessionState, SortBy, TraceParent, Txn, TxnResponse, ViewSnapshot, WatchBatch,
};
pub use health::{EventLoop, HealthCheck, Probe};
pub use held::Held;
pub use http_call::{HTTP_CONNECT_TIMEOUT, HttpBody, HttpCall, HttpRequest, HttpTarget};
pub use lifecycle::lifecycle_variables;
pub use log::{Log, LogLevel, LogRecord, log_to};
pub use mutex::Mutex;
pub use recipes::{Claims, Stm, View};
pub use registry::{Balancer, Pick, Registration, RegistrationStream, Registry, ServiceStream};
pub use session::{Session, StateStream};
pub use shared_task::{Running, spawn, spawn_short};
pub use watch::WatchStream;
