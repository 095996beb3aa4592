//! What a reader tells its application.

use std::sync::Arc;

use crate::error::Error;

/// Origin of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Source {
    /// The store.
    Live,
    /// The disk cache, used when the store is unavailable or has no valid configuration. It may be outdated.
    DiskCache,
    /// The stable release, because a newer one has failed or waits for this reader's batch.
    Fallback,
}

/// A new configuration.
#[derive(Clone, Debug)]
pub struct ConfigChange<T> {
    /// The previous configuration delivered to this reader; `None` in the first event.
    pub old: Option<Arc<T>>,
    /// The new configuration.
    pub new: Arc<T>,
    /// Paths of the values that differ, such as `limits/rps`.
    pub changed_paths: Vec<String>,
    /// Revision of the store at which the configuration was read.
    pub revision: i64,
    /// Origin of the configuration.
    pub source: Source,
}

/// A configuration that was rejected. The last valid one stays in use.
#[derive(Clone, Debug)]
pub struct Rejection {
    /// Revision of the store at which the configuration was read.
    pub revision: i64,
    /// Reason for the rejection.
    pub error: Error,
}

/// Event of a [`ConfigWatch`](crate::recipes::config::ConfigWatch).
#[derive(Clone, Debug)]
pub enum ConfigEvent<T> {
    /// There is a new configuration.
    Changed(ConfigChange<T>),
    /// The store has a new configuration, but it was rejected.
    Rejected(Rejection),
    /// The connection to the store was lost. The configuration stays in use and may be outdated.
    Stale,
    /// The connection to the store was restored. Changes made in the meantime arrive as separate events.
    Fresh,
}
