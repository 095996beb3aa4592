//! Typed configuration: watched, validated before use, and cached on disk.
//!
//! # Guarantees
//! - Changes published together become visible together: [`Publish`] is one transaction.
//! - Each publication is a numbered [`Release`], and is checked against the [schema](Config::set_schema) first.
//! - A configuration that cannot be parsed, does not fit its type or is rejected by the validator is never used. The
//!   last valid one stays in use, and readers receive a [`ConfigEvent::Rejected`].
//! - Readers do not miss changes: after a gap in the watch, the whole configuration is read again.
//! - With a cache, a process can start while the store is unavailable. [`ConfigChange::source`] then shows that the
//!   configuration is from the disk.
//! - In a namespace with [recipients](Publish::recipients), secrets are encrypted before they leave the publisher.
//!
//! # Limits
//! Processes apply a change at slightly different times. A cached configuration may be older than the version in the
//! store.
//!
//! # Keys
//! Each configuration item is stored under the key `config/<namespace>/items/<path>`, and any client may write it. See
//! [`typed`](Config::typed) for how items are combined into a typed value. `docs/decisions/0037-releases.md` lists the
//! other keys.

mod cache;
mod cipher;
pub(super) mod decode;
mod delivery;
mod encryption;
mod fallback;
mod feed;
mod formats;
#[cfg(test)]
mod go_vectors;
mod history;
mod layer;
mod ledger;
mod limits;
mod marks;
mod model;
mod profiles;
mod properties;
mod publish;
mod purge;
mod reader;
mod readers;
mod recipients;
mod redact;
mod removal;
mod report;
mod responses;
mod scalars;
mod schema;
mod secrets;
mod slots;
mod spellings;
mod spring;
mod start_turn;
pub(super) mod state;
mod task;
mod tree;
mod turn_wait;
mod turns;
mod wait;
mod watcher;
mod writer;
mod yaml;

#[doc(hidden)]
pub use formats::{Reading, parse_as_written};
pub use history::{ItemChange, Release, ReleaseKind};
#[doc(hidden)]
pub use marks::Marked;
pub use publish::Publish;
pub use purge::Purge;
pub use reader::ConfigWatch;
pub use readers::{ReaderState, ReaderStatus};
pub use responses::WaitProgress;
pub use secrets::Secrets;
pub use turns::Turns;
pub use wait::Wait;
pub use watcher::{ConfigBuilder, ConfigChange, ConfigEvent, Rejection, Source};
#[doc(hidden)]
pub use {cipher::generate_key, encryption::check_round_trip};
#[doc(hidden)]
pub use {model::Refusal, publish::PublishOptions, redact::redact, watcher::ConfigOptions};

use bytes::Bytes;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, Keys};

/// A configuration namespace.
#[derive(Clone, Debug)]
pub struct Config {
    client: Client,
    namespace: String,
    keys: recipients::KeyOptions,
}

/// Returns whether the name is a prefix of plain keys.
fn is_plain(namespace: &str) -> bool {
    namespace.ends_with('/')
}

fn key_of(namespace: &str, name: &str) -> String {
    format!("config/{namespace}/{name}")
}

fn items_prefix(namespace: &str) -> String {
    if is_plain(namespace) { namespace.to_owned() } else { key_of(namespace, "items/") }
}

/// Returns the keys that a reader follows: the head, the staged values and the items. They are adjacent, so one watch
/// receives a whole release.
fn live_keys(namespace: &str) -> Keys {
    // `0` follows `/`, so the range ends right after the keys below `items/`.
    Keys::range(key_of(namespace, ledger::HEAD)..key_of(namespace, "items0"))
}

fn check_namespace(namespace: &str) -> Result<()> {
    let is_malformed = namespace.is_empty() || namespace.starts_with('.') || namespace.contains(['/', '\0']);
    if is_malformed && !is_plain(namespace) {
        let text = "configuration namespace must not be empty, contain a slash or begin with a dot";
        return Err(Error::invalid(format!("{text} namespace={namespace:?}")));
    }
    Ok(())
}

impl Client {
    /// Returns the configuration namespace with this name. The name must not contain a slash or begin with a dot.
    ///
    /// A name that ends with a slash, such as `/myapp/`, is instead a prefix of plain keys, which are read as items. Such
    /// a configuration has no releases.
    pub fn config(&self, namespace: impl Into<String>) -> Config {
        Config { client: self.clone(), namespace: namespace.into(), keys: recipients::KeyOptions::default() }
    }

    /// Returns the names of the configuration namespaces that have items or releases.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn configs(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for name in self.folders("config/").await? {
            if self.config(&name).exists().await? {
                names.push(name);
            }
        }
        Ok(names)
    }
}

impl Config {
    /// Returns whether the namespace has items or releases.
    #[doc(hidden)]
    pub async fn exists(&self) -> Result<bool> {
        if check_namespace(&self.namespace).is_err() {
            return Ok(false);
        }
        let live = self.client.get(Get::new(live_keys(&self.namespace)).count_only()).await?;
        Ok(live.count > 0)
    }

    fn refusal(&self, why: &str) -> Error {
        Error::new(ErrorKind::FailedPrecondition, format!("{why} namespace={:?}", self.namespace))
    }

    fn not_found(&self) -> Error {
        self.refusal("configuration namespace does not exist").with_kind(ErrorKind::NotFound)
    }

    /// Returns the key of an item. Fails if the namespace or the path is invalid.
    fn key(&self, path: &str) -> Result<String> {
        check_namespace(&self.namespace)?;
        if path.is_empty() || path.starts_with('/') {
            return Err(Error::invalid(format!("item path must be relative and not empty path={path:?}")));
        }
        Ok(format!("{}{path}", items_prefix(&self.namespace)))
    }

    /// Returns a key beside the items, such as the head. Fails for a prefix of plain keys, which has none.
    fn own_key(&self, name: &str) -> Result<String> {
        check_namespace(&self.namespace)?;
        if is_plain(&self.namespace) {
            let text = "a prefix of plain keys has no releases, schema or readers; change its keys with put";
            return Err(Error::invalid(format!("{text} prefix={:?}", self.namespace)));
        }
        Ok(key_of(&self.namespace, name))
    }

    /// Returns the value of an item as stored, or `None` if it does not exist.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        let response = self.client.get(self.key(path)?).await?;
        Ok(response.first().map(|kv| kv.value.clone()))
    }

    /// Returns all items as stored, with their paths, and the revision at which they were read.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn items(&self) -> Result<(Vec<(String, Bytes)>, i64)> {
        check_namespace(&self.namespace)?;
        let prefix = items_prefix(&self.namespace);
        let response = self.client.get_bounded(Get::prefix(&prefix)).await?;

        let path = |key: &Bytes| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
        let items = response.kvs.into_iter().map(|kv| (path(&kv.key), kv.value)).collect();
        Ok((items, response.header.revision))
    }
}
