//! Typed configuration: watched, validated before use, and cached on disk.
//!
//! # Guarantees
//! - Changes published together become visible together: [`Publish`] is one transaction.
//! - A configuration that cannot be parsed, does not fit its type or is rejected by the validator is never used. The
//!   last valid one stays in use, and readers receive a [`ConfigEvent::Rejected`].
//! - Readers do not miss changes: after a gap in the watch, the whole configuration is read again.
//! - With a cache, a process can start while the store is unavailable. [`ConfigChange::source`] then shows that the
//!   configuration is from the disk.
//!
//! # Limits
//! Processes apply a change at slightly different times. A cached configuration may be older than the version in the
//! store.
//!
//! # Keys
//! Each configuration item is stored under the key `config/<namespace>/items/<path>`, and any client may write it. See
//! [`typed`](Config::typed) for how items are combined into a typed value.

mod cache;
mod formats;
mod model;
mod properties;
mod reader;
mod redact;
mod tree;
mod watcher;

pub use reader::ConfigWatch;
pub use watcher::{ConfigBuilder, ConfigChange, ConfigEvent, Rejection, Source};
#[doc(hidden)]
pub use {model::Refusal, watcher::ConfigOptions};

use bytes::Bytes;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Keys, Put, Txn};
use crate::runtime;

const ITEM_BYTES_MAX: usize = 1 << 20;
const ITEMS_MAX: usize = 128;
/// Maximum number of attempts to publish. Each attempt checks the changes against the current items again.
const ATTEMPTS_MAX: u32 = 64;

/// A configuration namespace.
#[derive(Clone, Debug)]
pub struct Config {
    client: Client,
    namespace: String,
}

fn items_prefix(namespace: &str) -> String {
    format!("config/{namespace}/items/")
}

fn check_namespace(namespace: &str) -> Result<()> {
    if namespace.is_empty() || namespace.starts_with('.') || namespace.contains(['/', '\0']) {
        let text = "configuration namespace must not be empty, contain a slash or begin with a dot";
        return Err(Error::invalid(format!("{text} namespace={namespace:?}")));
    }
    Ok(())
}

impl Client {
    /// Returns the configuration namespace with this name. The name must not contain a slash or begin with a dot.
    pub fn config(&self, namespace: impl Into<String>) -> Config {
        Config { client: self.clone(), namespace: namespace.into() }
    }
}

impl Config {
    fn key(&self, path: &str) -> Result<String> {
        check_namespace(&self.namespace)?;
        if path.is_empty() || path.starts_with('/') {
            return Err(Error::invalid(format!("item path must be relative and not empty path={path:?}")));
        }
        Ok(format!("{}{path}", items_prefix(&self.namespace)))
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
        let response = self.client.get(Get::prefix(&prefix)).await?;
        let path = |key: &Bytes| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
        let items = response.kvs.into_iter().map(|kv| (path(&kv.key), kv.value)).collect();
        Ok((items, response.header.revision))
    }

    /// Rejects changes that conflict with the other items or with each other.
    fn check(&self, present: &[KeyValue], changes: &[(String, Option<Bytes>)]) -> Result<()> {
        let prefix = items_prefix(&self.namespace).len();
        let path = |key: &Bytes| std::str::from_utf8(&key[prefix..]).map(str::to_owned).ok();
        let mut items: tree::Items =
            present.iter().filter_map(|kv| Some((path(&kv.key)?, kv.value.clone()))).collect();
        for (path, value) in changes {
            match value {
                Some(value) => drop(items.insert(path.clone(), value.clone())),
                None => drop(items.remove(path)),
            }
        }
        let changed: Vec<_> = changes.iter().map(|(path, _)| &**path).collect();
        tree::check(&items, &changed)
    }

    /// Starts an atomic batch of item changes. Nothing is sent until [`Publish::commit`].
    pub fn publish(&self) -> Publish {
        Publish { config: self.clone(), changes: Vec::new(), based_on: None }
    }
}

/// A batch of item changes that take effect together.
#[derive(Clone)]
#[must_use = "nothing is published until it is committed"]
pub struct Publish {
    config: Config,
    changes: Vec<(String, Option<Bytes>)>,
    based_on: Option<i64>,
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for Publish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publish").field("namespace", &self.config.namespace).finish_non_exhaustive()
    }
}

impl Publish {
    /// Sets an item to a value of up to 1 MiB.
    pub fn set(mut self, path: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        self.changes.push((path.into(), Some(Bytes::copy_from_slice(value.as_ref()))));
        self
    }

    /// Removes an item.
    pub fn remove(mut self, path: impl Into<String>) -> Self {
        self.changes.push((path.into(), None));
        self
    }

    /// Makes the commit fail if any item in the namespace was set after `revision`. Pass the revision returned by
    /// [`Config::items`].
    pub fn based_on(mut self, revision: i64) -> Self {
        self.based_on = Some(revision);
        self
    }

    /// Publishes 1 to 128 changes, and returns their revision.
    ///
    /// # Errors
    /// - [`InvalidConfig`](crate::ErrorKind::InvalidConfig): an item cannot be parsed, or conflicts with another
    ///   item.
    /// - [`Conflict`](crate::ErrorKind::Conflict): an item was set after the revision passed to [`Publish::based_on`],
    ///   or all 64 attempts raced with another writer.
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument): there are too few or too many changes, or an item
    ///   has an invalid path or is too large.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(self) -> Result<i64> {
        let Self { config, changes, based_on } = self;
        if changes.is_empty() || changes.len() > ITEMS_MAX {
            let text =
                format!("publication must change between 1 and {ITEMS_MAX} items count={}", changes.len());
            return Err(Error::invalid(text));
        }
        let mut txn = Txn::new();
        for (path, value) in &changes {
            let key = config.key(path)?;
            txn = match value {
                None => txn.and_then(Delete::new(key)),
                Some(value) if value.len() > ITEM_BYTES_MAX => {
                    let text =
                        format!("item exceeds {ITEM_BYTES_MAX} bytes bytes={} path={path:?}", value.len());
                    return Err(Error::invalid(text));
                }
                Some(value) => {
                    formats::parse(path, value, formats::Reading::Default)?;
                    txn.and_then(Put::new(key, value))
                }
            };
        }
        let unchanged_since = |revision: i64| {
            let items = Keys::prefix(items_prefix(&config.namespace));
            txn.clone().when(Compare::mod_revision(items, Is::Less, revision + 1))
        };
        let conflict = || {
            let text = "configuration changed since it was read, read it again and retry";
            Err(Error::new(ErrorKind::Conflict, text))
        };
        if changes.iter().all(|(_, value)| value.is_none()) {
            let txn = based_on.map_or_else(|| txn.clone(), unchanged_since);
            let response = config.client.commit(txn).await?;
            return if response.succeeded { Ok(response.header.revision) } else { conflict() };
        }
        let mut backoff = Backoff::default();
        for _ in 0..ATTEMPTS_MAX {
            // The changes are validated against the items read here, so the transaction must fail if any item is set
            // after this read.
            let items = match config.client.get(Get::prefix(items_prefix(&config.namespace))).await {
                // A role without read permission publishes without this check.
                Err(error) if error.kind() == ErrorKind::PermissionDenied && based_on.is_none() => {
                    return Ok(config.client.commit(txn.clone()).await?.header.revision);
                }
                items => items?,
            };
            if based_on.is_some_and(|revision| items.kvs.iter().any(|kv| kv.mod_revision > revision)) {
                return conflict();
            }
            config.check(&items.kvs, &changes)?;
            let response = config.client.commit(unchanged_since(items.header.revision)).await?;
            if response.succeeded {
                return Ok(response.header.revision);
            }
            runtime::within(&config.client.connections()?.handle, backoff.wait()).await;
        }
        conflict()
    }
}
