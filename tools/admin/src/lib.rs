//! The calls of an operator, for the command line and the console. Applications don't need them, so no SDK has them.
//!
//! These modules print nothing. They return their progress, and the caller reports it.
//!
//! A mirror never repeats a write that may have been applied, and an import ends only if its fence has held.

use folkmoot_client::{Error, ErrorKind};

pub mod discovery;
pub mod history;
pub mod jobs;
pub mod live_import;
pub mod mirror;
pub mod permissions;
pub mod queues;
pub mod service_access;
pub mod srv_discovery;

/// Returns the error of an operation that cannot continue.
fn failed(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::FailedPrecondition, message)
}
