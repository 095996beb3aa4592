//! The server's TLS support, for both client and peer connections.
//!
//! [`Acceptor`] prepares every accepted connection, [`Connector`] every outgoing one. Both return a [`Stream`], with or
//! without TLS, over TCP or a Unix socket. The stream has the verified [`Certificate`] of the other side.
//!
//! Invariants:
//! - A client that stalls during the handshake delays no other connection.
//! - Changed files are read again. If the new files are invalid, the last valid ones stay in use, and no connection
//!   ends.
//! - A revocation list applies to the whole verified chain, and to connections that are open already.
//! - The first load and each reload run the same function, and so the same checks.
//!
//! `folkmoot-trust` decides which certificates are trusted. Matching a certificate's names to a cluster member is left
//! to `folkmoot-peer`.

mod acceptor;
mod certificate;
mod clients;
mod cluster_ca;
mod connector;
mod error;
mod files;
pub mod host;
mod https;
mod issued;
pub mod listen;
mod options;
mod port_owner;
mod protocol;
mod proxy;
mod reload;
mod revocation;
mod self_signed;
mod socket;
mod state;
mod stream;
#[cfg(test)]
mod tests;
mod verify;

pub use acceptor::{AcceptError, Acceptor};
pub use certificate::Certificate;
pub use clients::ClientCertificates;
pub use cluster_ca::{CaTexts, ClusterCa, PreviousCa};
pub use connector::Connector;
pub use error::{TlsError, explain};
pub use folkmoot_trust::{INLINE_PREFIX, authorities_as_pem, inline_authorities};
pub use https::{https_config, https_config_from_pem};
pub use issued::Issuance;
pub use options::{TlsOptions, TlsProtocol};
pub use proxy::proxies;
pub use socket::Socket;
pub use state::{Expiry, TlsState};
pub use stream::Stream;
