//! The backend of the web console: the files of `web/`, and a JSON API on top of the Rust SDK.
//!
//! The backend has no permissions and no sessions. Each request gets a client of its own, with the token from the
//! browser's cookie, and the store decides. Inside a member, it is bounded in three ways (decision 38): one thread, a
//! limit on the requests in progress and on the bytes that each reads, and a [worker](Console::work) process for
//! parsers.

mod api;
mod caller;
mod config;
mod console;
mod error;
mod files;
mod grant;
mod issuers;
mod key;
mod large_registry;
mod listen;
mod metrics;
mod permits;
mod scan;
mod secret;
mod timeline;
mod web;

pub use tonic::body::Body;

pub use crate::caller::own_member;
pub use crate::config::{Config, Connect};
pub use crate::console::Console;
