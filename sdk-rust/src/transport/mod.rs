//! Calls to members: selection of the member, token, timeouts and retries.
//!
//! This layer distinguishes calls only by their [`Safety`]: reads, retryable writes and non-retryable writes. If the
//! response to a non-retryable write is lost, the call fails with `Ambiguous`, unless the write has an id.
//!
//! It detects a store that has gone back in time, and keeps using the last valid certificates.

mod attempts;
mod batching;
mod call;
#[cfg(feature = "tls")]
mod certificates;
mod client_secret;
mod connections;
#[cfg(feature = "tls")]
mod connector;
pub(crate) mod denial;
pub(crate) mod endpoint;
mod greeting;
mod login;
mod members;
pub(crate) mod names;
pub(crate) mod options;
pub(crate) mod password;
mod pool;
mod probe;
pub(crate) mod read_limit;
mod revision_tracker;
mod roster;
mod rotation;
mod sockets;
pub(crate) mod status;
mod sync;
pub(crate) mod tls;
mod token;
mod unary_channel;
mod verdict;
mod write_ids;

pub(crate) use self::call::{CallOptions, Safety};
pub(crate) use self::client_secret::ClientSecret;
pub(crate) use self::connections::Connections;
pub(crate) use self::login::RENEWALS_MAX;
pub use self::login::TOKEN_LOGIN;
pub(crate) use self::pool::Verdict;
pub(crate) use self::revision_tracker::{Consistency, Freshness, Mark};
pub use self::sockets::SocketSource;
pub use self::token::ANONYMOUS;
pub(crate) use self::token::UsedToken;
pub(crate) use self::unary_channel::Method;
pub use self::unary_channel::Socket;
