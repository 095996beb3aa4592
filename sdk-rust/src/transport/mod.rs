//! Calls to members: selection of the member, token, timeouts and retries.
//!
//! The only property of a call that matters to this layer is its [`Safety`]: a read, a write that may be repeated, or a
//! write that may not. If the answer to a write of the last kind is lost, the call fails with `Ambiguous` and is not
//! repeated.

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

pub(crate) use self::call::{Call, Safety};
pub(crate) use self::connections::Connections;
pub(crate) use self::login::RENEWALS_MAX;
pub(crate) use self::seen::{Consistency, Mark, Verdict};
pub(crate) use self::token::Used;
pub(crate) use self::unary_channel::Method;
