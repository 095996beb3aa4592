//! The transport between the members of a cluster: messages, snapshots, and two requests that a server may send
//! before it is a member.
//!
//! Messages are opaque bytes and snapshots are directories of files: the crate depends on neither Raft nor a storage
//! engine. The caller supplies the membership, which determines who may connect.
//!
//! Each pair of members has two connections for messages, one for each direction: a member sends on the connection it
//! dialled and receives on the one it accepted. A snapshot has a connection of its own.
//!
//! Invariants:
//! - Messages of one connection arrive in order, each at most once and unchanged. A message may be lost with its
//!   connection; it is never repeated.
//! - Messages are exchanged only with current members whose disk id matches the recorded one. With TLS, each must also
//!   present its own certificate.
//! - No input causes a panic. Memory grows only with bytes that arrived, up to a bound.
//! - Sending never blocks. A message that does not fit into the queue is dropped and reported.

mod backoff;
mod codec;
mod config;
mod connection;
mod dial;
mod dial_error;
mod event;
mod evidence;
#[doc(hidden)]
mod frame;
mod handle;
mod handshake;
mod inbound;
mod listener;
mod member;
mod newcomer;
mod outbound;
mod outbox;
mod pending;
mod request;
mod roster;
mod shared;
mod snapshot;
mod stream;
mod tasks;
#[cfg(test)]
mod tests;
mod transfer;
mod url;
mod warnings;

pub use codec::Malformed;
pub use config::{Identity, PeerConfig, StartError};
pub use dial_error::DialError;
pub use event::{Event, Flow, SnapshotToSend};
pub use handle::PeerHandle;
pub use handshake::{BackupReport, BlockError, ClusterInfo, MemberInfo, ProbeResponse, Refusal};
pub use listener::PeerListener;
pub use member::PeerMember;
pub use newcomer::serve_description;
pub use request::{FetchError, fetch_cluster, fetch_log_end, probe};
pub use snapshot::{SnapshotError, SnapshotProgress, SpaceShortage};
pub use stream::PeerTls;
pub use url::{PeerUrl, UrlError};

/// The wire format, for the fuzz targets.
#[doc(hidden)]
pub mod fuzzing {
    pub use crate::frame::{Decoder, Encoder, Frame, FrameError, Kind, Salt};
    pub use crate::handshake::{Block, Hello, Versions, Welcome};
}
