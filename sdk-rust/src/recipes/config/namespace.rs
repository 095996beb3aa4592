//! The handle of a namespace, and the names of its keys.

use bytes::Bytes;
use folkmoot_formats::tree::Items;

use super::secrets::cipher::Binding;
use super::secrets::keys::KeyOptions;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, KeyValue, Keys};
use crate::recipes::config::paths::Lookup;

pub(super) const HEAD: &str = "head";
pub(super) const STAGED: &str = "head.staged";
pub(super) const STATE: &str = "head.state";
pub(super) const ROLLOUT_STATE: &str = "head.state.rollout";
pub(super) const SCHEMA: &str = "schema";
/// The schema that the running rollout has replaced; empty if there was none.
pub(super) const REPLACED_SCHEMA: &str = "schema.replaced";
pub(super) const RECIPIENTS: &str = "age-recipients";
pub(super) const RECORDS: &str = "releases/";
pub(super) const VALUES: &str = "values/";
pub(super) const READERS: &str = "readers/";

/// A configuration namespace.
#[derive(Clone, Debug)]
pub struct Config {
    pub(super) client: Client,
    pub(super) namespace: String,
    pub(super) keys: KeyOptions,
}

/// Returns whether the name is a prefix of plain keys.
pub(super) fn is_plain(namespace: &str) -> bool {
    namespace.ends_with('/')
}

pub(super) fn key_of(namespace: &str, name: &str) -> String {
    format!("config/{namespace}/{name}")
}

pub(super) fn items_prefix(namespace: &str) -> String {
    if is_plain(namespace) { namespace.to_owned() } else { key_of(namespace, "items/") }
}

/// Returns whether readers write this one of the [`live_keys`], so that its put is no change of the configuration.
pub(super) fn is_state_key(namespace: &str, key: &[u8]) -> bool {
    key.starts_with(key_of(namespace, STATE).as_bytes())
}

/// Returns the keys that a reader follows: the head, the staged values, the states and the items. They are adjacent,
/// so one watch receives a whole release.
pub(super) fn live_keys(namespace: &str) -> Keys {
    // `0` follows `/`, so the range ends right after the keys below `items/`.
    Keys::range(key_of(namespace, HEAD)..key_of(namespace, "items0"))
}

pub(super) fn check_namespace(namespace: &str) -> Result<()> {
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
        Config { client: self.clone(), namespace: namespace.into(), keys: KeyOptions::default() }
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
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn exists(&self) -> Result<bool> {
        if check_namespace(&self.namespace).is_err() {
            return Ok(false);
        }
        let live = self.client.get(Get::new(live_keys(&self.namespace)).count_only()).await?;
        Ok(live.count > 0)
    }

    pub(super) fn refusal(&self, why: &str) -> Error {
        let text = format!("{why} namespace={:?}{}", self.namespace, self.client.environment_field());
        Error::new(ErrorKind::FailedPrecondition, text)
    }

    pub(super) fn binding(&self) -> Binding {
        Binding::new(self.client.environment(), &self.namespace)
    }

    pub(super) fn not_found(&self) -> Error {
        self.refusal("configuration namespace does not exist").with_kind(ErrorKind::NotFound)
    }

    /// Returns the key of an item. Fails if the namespace or the path is invalid.
    pub(super) fn key(&self, path: &str) -> Result<String> {
        check_namespace(&self.namespace)?;
        if path.is_empty() || path.starts_with('/') {
            return Err(Error::invalid(format!("item path must be relative and not empty path={path:?}")));
        }
        Ok(format!("{}{path}", items_prefix(&self.namespace)))
    }

    /// Returns a key beside the items, such as the head. Fails for a prefix of plain keys, which has none.
    pub(super) fn own_key(&self, name: &str) -> Result<String> {
        check_namespace(&self.namespace)?;
        if is_plain(&self.namespace) {
            let text = "a prefix of plain keys has no releases, schema or readers; change its keys with put";
            return Err(Error::invalid(format!("{text} prefix={:?}", self.namespace)));
        }
        Ok(key_of(&self.namespace, name))
    }

    /// Returns an item as stored, or the text of the value at a dotted path such as `db.pool_size`; `None` if it does not
    /// exist. An encrypted secret is returned as its ciphertext.
    ///
    /// # Errors
    /// As for [`Lookup::find`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.get_with(path, &Lookup::default()).await
    }

    /// Like [`Config::get`], for a name that has several meanings.
    pub async fn get_with(&self, path: &str, lookup: &Lookup) -> Result<Option<Bytes>> {
        if lookup.is_always_item(path) {
            let response = self.client.get(self.key(path)?).await?;
            return Ok(response.first().map(|kv| kv.value.clone()));
        }

        let (items, _) = self.items().await?;
        Ok(lookup.find(&items, path)?.map(|found| found.value))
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

/// Returns the items among these keys.
pub(super) fn items_of<'a>(namespace: &str, kvs: impl IntoIterator<Item = &'a KeyValue>) -> Items {
    let prefix = items_prefix(namespace);
    let path = |key: &[u8]| Some(std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?.to_owned());
    kvs.into_iter().filter_map(|kv| Some((path(&kv.key)?, kv.value.clone()))).collect()
}
