//! Errors at the start of a server.

use std::io;
use std::path::PathBuf;

use folkmoot_core::error::Fatal;
use folkmoot_storage::{DamagedPart, StorageError};

use super::Unreadable;
use crate::config::{ConfigError, ServiceUrl};

/// Reason why a server could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The restore of `--restore-if-empty` failed.
    #[error("cannot restore the newest backup; to choose another state, run folkmoot backup restore: {0}")]
    Restore(String),
    /// Invalid settings.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The address of a listener cannot be used.
    #[error("cannot listen for {purpose}: {source}; choose another address with {flag}; url={url}")]
    Listen {
        /// `clients`, `metrics` or `peers`.
        purpose: &'static str,
        /// The flag that sets the URL.
        flag: &'static str,
        /// URL of the listener.
        url: String,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A certificate, another TLS file or a TLS setting is unusable.
    #[error("cannot use TLS for {purpose}: {source}")]
    Tls {
        /// `clients` or `peers`.
        purpose: &'static str,
        /// The reason, with the name of the file.
        source: folkmoot_tls::TlsError,
    },
    /// The cache would not fit into the memory.
    #[error(
        "--block-cache-bytes exceeds the memory of the machine or cgroup: lower it, or set it to 0 for the default; \
         bytes={bytes} memory={memory}"
    )]
    CacheTooLarge {
        /// The configured size in bytes.
        bytes: usize,
        /// The available memory in bytes.
        memory: u64,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The stored data is damaged, or the engine failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The member has stopped at damaged data.
    #[error(transparent)]
    Damaged(#[from] Unreadable),
    /// This member is not allowed to join or bootstrap the cluster.
    #[error(transparent)]
    Join(#[from] crate::member::peer::JoinError),
    /// The member's cluster has the ids of another one, which still has members.
    #[error(
        "this member has created a second cluster, probably after it lost its volume, because a member of the first one \
         has called it: move this data directory away, and mount the right volume, or replace the member with \
         `folkmoot member remove` and `folkmoot member add`; to keep this store instead, stop the former members, and \
         delete {}",
        marker.display()
    )]
    Duplicate {
        /// The file that records the finding.
        marker: PathBuf,
    },
    /// The first start of a restored member would hide writes or repeat revisions that the backups have.
    #[error("refused the first start of this restored member: {0}")]
    Restored(String),
    /// `--force-new-cluster` would do harm.
    #[error("refused --force-new-cluster: {0}")]
    Force(String),
    /// The authentication settings are unusable.
    #[error(transparent)]
    Auth(#[from] crate::auth::AuthTokenError),
    /// The transport to the other members could not be started.
    #[error(transparent)]
    Peers(#[from] folkmoot_peer::StartError),
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The trace exporter could not be started.
    #[error("cannot export traces: {0}")]
    Traces(Box<dyn std::error::Error + Send + Sync>),
    /// The member failed before it could serve.
    #[error("member failed while it started: {0}")]
    Failed(String),
}

impl StartError {
    pub(crate) fn listen_for_peers(url: &ServiceUrl, source: io::Error) -> Self {
        Self::Listen { purpose: "peers", flag: "--listen-peer-urls", url: url.to_string(), source }
    }

    /// Returns the damage that has caused this error, if any.
    pub(crate) fn unreadable(&self) -> Option<Unreadable> {
        match self {
            Self::Storage(error) => Unreadable::new(error.damaged_part(), error),
            Self::Fatal(fatal) => Unreadable::new(DamagedPart::of(fatal), fatal),
            Self::Damaged(unreadable) => Some(unreadable.clone()),
            _ => None,
        }
    }
}
