//! `folkmoot-bridge` for Node. This module is private: its only caller is the package's TypeScript, which has already
//! validated the types and ranges of arguments. It contains no recipes, retries or default values.
//!
//! - A call is a function that returns a promise. It accepts a number that identifies a cancellation token
//!   ([`cancel_new`]). When [`cancel_fire`] is called with that number, the call is dropped and the promise rejects.
//! - The message of an error is the text of a JSON object ([`call::fail`]), because napi keeps only the message when an
//!   async function fails.
//! - Background listeners (`ready_weak`, `on_lost`, checks) use weak threadsafe functions, which do not keep the
//!   process alive.
//! - Byte arguments are copied on the caller's thread, so no other thread refers to JavaScript objects.

// This crate has no Rust tests, but `cargo test --lib` would compile it again.
#![cfg(not(test))]
// The functions are documented in the public TypeScript classes, their only callers.
#![allow(missing_docs)]

mod admin;
mod call;
mod client;
mod config;
mod declarations;
mod kv;
mod lifecycle;
mod log;
mod metrics;
mod packed;
mod puts;
mod recipes;
mod registry;
mod session;
mod status;
mod stream;
mod trace;

pub use call::{cancel_drop, cancel_fire, cancel_new};
pub use lifecycle::{advertised_host, lifecycle_variables};
pub use log::on_log;
pub use metrics::metrics_snapshot;
pub use trace::set_trace_parent;
