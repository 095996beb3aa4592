//! Protocols that operators run through the command line. Not a stable API, and not part of the other SDKs.
//!
//! These modules print nothing. They return their progress, and the caller reports it.
//!
//! A mirror never repeats a write that may have been applied, and an import ends only if its fence has held.

pub mod discovery;
pub mod live_import;
pub mod mirror;
pub mod permissions;
pub mod service_access;
#[cfg(feature = "srv")]
pub mod srv_discovery;

use crate::error::{Error, ErrorKind};

/// Returns the error of an operation that cannot continue.
fn failed(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::FailedPrecondition, message)
}
