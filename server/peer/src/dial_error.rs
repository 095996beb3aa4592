//! The error of an outgoing connection.

use std::io;
use std::time::Duration;

use crate::handshake::{BlockError, Refusal};
use crate::url::{PeerUrl, UrlError};

/// Why a connection or a request to a member failed.
#[derive(Debug, thiserror::Error)]
pub enum DialError {
    /// The URL is invalid.
    #[error("{0}")]
    Url(#[from] UrlError),
    /// The member has no URL.
    #[error("member has no peer URL")]
    NoUrl,
    /// The connection could not be established.
    #[error("cannot connect, check that the member runs and the URL is right: url={url}: {source}")]
    Connect {
        /// The URL.
        url: PeerUrl,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The TLS handshake failed: one side rejected the other side's certificate.
    #[error("TLS handshake failed: {reason}: url={url}")]
    Tls {
        /// The URL.
        url: PeerUrl,
        /// The reason.
        reason: String,
    },
    /// The member did not answer in time.
    #[error("no response within {within:?}, check the network and the URL: url={url}")]
    TimedOut {
        /// The URL.
        url: PeerUrl,
        /// The timeout.
        within: Duration,
    },
    /// The connection broke during the handshake.
    #[error("connection ended in the handshake: url={url}: {reason}")]
    Broken {
        /// The URL.
        url: PeerUrl,
        /// The reason.
        reason: String,
    },
    /// The server at the URL does not speak the peer protocol.
    #[error("{source}: url={url}")]
    NotAMember {
        /// The URL.
        url: PeerUrl,
        /// The violation of the protocol.
        source: BlockError,
    },
    /// The member refused the connection, or a different member answered at its URL.
    #[error("{refusal}: url={url}")]
    Refused {
        /// The URL.
        url: PeerUrl,
        /// The reason.
        refusal: Refusal,
    },
}

impl DialError {
    /// Returns the refusal, if either side refused.
    pub fn refusal(&self) -> Option<&Refusal> {
        match self {
            Self::Refused { refusal, .. } => Some(refusal),
            _ => None,
        }
    }
}
