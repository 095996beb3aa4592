//! TLS of a server, for clients and between members.
//!
//! [`Acceptor`] prepares every accepted connection, [`Connector`] every opened one. Both return a [`Stream`], with or
//! without TLS, over TCP or a Unix socket. It has the verified [`Certificate`] of the other side.
//!
//! Invariants:
//! - No connection waits for another one's client: a client that does not answer only uses up its own time.
//! - Changed files are read again. While they cannot be used, the last valid ones stay in use, and no connection ends.
//! - A revocation list applies to the whole chain, and to connections that are open already.
//!
//! Only this crate decides which certificates are trusted. The rules for the names of members are in `folkmoot-peer`.

mod acceptor;
mod certificate;
mod connector;
mod error;
mod files;
mod options;
mod protocol;
mod reload;
mod revocation;
mod self_signed;
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod verify;

pub use acceptor::{AcceptError, Acceptor};
pub use certificate::Certificate;
pub use connector::Connector;
pub use error::{TlsError, explain};
pub use options::{TlsOptions, TlsProtocol};
pub use socket::Socket;
pub use stream::Stream;
