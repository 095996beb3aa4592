//! Calls to members: selection of the member, token, timeouts and retries.
//!
//! This layer distinguishes calls only by their [`Safety`]: reads, retryable writes and non-retryable writes. If the
//! response to a non-retryable write is lost, the call fails with `Ambiguous`.

mod batching;
mod call;
#[cfg(feature = "tls")]
mod certificates;
mod connections;
#[cfg(feature = "tls")]
mod connector;
pub(crate) mod endpoint;
mod login;
pub(crate) mod names;
pub(crate) mod options;
mod pool;
mod probe;
mod roster;
mod seen;
pub(crate) mod status;
mod sync;
pub(crate) mod tls;
mod token;
mod unary_channel;
#[cfg(feature = "tls")]
mod verify;

pub(crate) use self::call::{Call, Safety};
pub(crate) use self::connections::Connections;
pub(crate) use self::login::RENEWALS_MAX;
pub(crate) use self::seen::{Consistency, Mark, Verdict};
pub(crate) use self::token::Used;
pub(crate) use self::unary_channel::Method;
