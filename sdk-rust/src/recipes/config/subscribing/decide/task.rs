//! Builds a typed configuration from the store, the stable release or the cache.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use folkmoot_formats::tree::{self, Items};
use serde::de::DeserializeOwned;

use super::batches::RollingRestart;
use super::loaded::Loaded;
use super::model::{self, OwnModel, Validate};
use super::reason::{self, Reason};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::secrets::keys::KeyOptions;
use crate::recipes::config::subscribing::events::Source;
use crate::recipes::config::subscribing::read::cache::{Cache, Cached};
use crate::recipes::config::subscribing::read::feed::Received;

/// A valid configuration, which the application may still reject.
pub(crate) struct Candidate<T> {
    pub loaded: Arc<Loaded<T>>,
    /// One for each namespace; none if they are unknown.
    pub releases: Vec<i64>,
    /// A later release with the same values in other ciphertexts. The cache takes its items.
    pub reencrypted: Option<Arc<Loaded<T>>>,
    /// Says which of the earlier releases it is.
    origin: &'static str,
}

impl<T> Candidate<T> {
    pub fn new(loaded: impl Into<Arc<Loaded<T>>>, releases: Vec<i64>) -> Self {
        Self { loaded: loaded.into(), releases, reencrypted: None, origin: "" }
    }

    /// Names the origin, for a notice.
    pub fn describe(&self) -> String {
        match self.loaded.source {
            Source::Live => "the newest release".to_owned(),
            Source::DiskCache => "the cached configuration".to_owned(),
            Source::Fallback => format!("{} {:?}", self.origin, self.releases),
        }
    }
}

impl<T> Clone for Candidate<T> {
    fn clone(&self) -> Self {
        Self {
            loaded: self.loaded.clone(),
            releases: self.releases.clone(),
            reencrypted: self.reencrypted.clone(),
            origin: self.origin,
        }
    }
}

/// The items of an earlier release or of the cache. The validator sees them only if they are needed.
pub(crate) struct Earlier {
    pub layers: BTreeMap<String, Items>,
    pub releases: Vec<i64>,
    pub revision: i64,
    pub source: Source,
    /// Names an earlier release in a notice.
    pub origin: &'static str,
}

impl From<Cached> for Earlier {
    fn from(Cached { layers, releases, revision, .. }: Cached) -> Self {
        Self { layers, releases, revision, source: Source::DiskCache, origin: "" }
    }
}

/// The settings of a reader.
pub(crate) struct ConfigTask<T> {
    pub client: Client,
    /// Namespaces, ordered from lowest to highest precedence.
    pub namespaces: Vec<String>,
    pub selection: tree::Selection,
    /// Never reset, not even by a fork, because the application may keep a secret that a release has removed.
    pub has_seen_secrets: Arc<AtomicBool>,
    pub has_public_reasons: bool,
    pub validate: Option<Validate<T>>,
    pub cache: Option<Cache>,
    pub keys: KeyOptions,
    pub debounce: Option<Duration>,
    /// `None` for a passive reader.
    pub identity: Option<Identity>,
    pub model: Option<OwnModel>,
    pub confirms_manually: bool,
    pub restart: Option<RollingRestart>,
    pub is_once: bool,
    pub begins_with_cache: bool,
    /// Shows a line to a person.
    pub notice: fn(&str),
}

impl<T> Clone for ConfigTask<T> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            namespaces: self.namespaces.clone(),
            selection: self.selection.clone(),
            has_seen_secrets: self.has_seen_secrets.clone(),
            validate: self.validate.clone(),
            cache: self.cache.clone(),
            keys: self.keys.clone(),
            identity: self.identity.clone(),
            model: self.model.clone(),
            ..*self
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigTask<T> {
    fn namespace(&self) -> &str {
        self.namespaces.last().expect("there is at least one")
    }

    /// Builds the configuration from the store's content. The validator receives `old` as the previous one.
    pub async fn load(&self, received: &Received, old: Option<&Loaded<T>>) -> Result<Candidate<T>, Reason> {
        let loaded = self.decode(received.layers.clone(), received.revision(), Source::Live, old).await?;
        Ok(Candidate::new(loaded, received.releases.clone()))
    }

    /// Builds the configuration from items. Errors name the namespace and the revision.
    async fn decode(
        &self,
        layers: BTreeMap<String, Items>,
        revision: i64,
        source: Source,
        old: Option<&Loaded<T>>,
    ) -> Result<Loaded<T>, Reason> {
        let fields = |namespace: &str| {
            format!(" namespace={namespace:?}{} revision={revision}", self.client.environment_field())
        };
        let locate = |error: Error, namespace: &str| {
            Error::new(error.kind(), error.message().to_owned() + &fields(namespace))
        };
        self.warn_of_empty_namespaces(&layers, old);

        let mut decrypted = BTreeMap::new();
        for (namespace, items) in &layers {
            let result = self.keys.decrypt(&self.client, namespace, items.clone()).await;
            let items = result.map_err(|error| Reason::own(locate(error, namespace)))?;
            decrypted.insert(namespace.clone(), items);
        }
        let has_secrets = decrypted != layers;
        self.has_seen_secrets.fetch_or(has_secrets, Ordering::Relaxed);

        let ordered: Vec<_> =
            self.namespaces.iter().filter_map(|name| decrypted.get_key_value(name)).collect();
        let (mut tree, alternative) =
            self.selection.trees(&ordered, fields).map_err(|error| Reason::own(Error::parsing(error)))?;

        reason::remember_secrets(&tree);
        let value = model::accept(&mut tree, &alternative, old, self.validate.as_ref()).await;
        let (value, unused) = value.map_err(|error| {
            let step = if error.kind() == ErrorKind::Rejected { model::REJECTED } else { model::MISFIT };
            Reason::of_application(step, locate(error, self.namespace()), &tree)
        })?;
        Ok(Loaded { value, unused, tree, revision, source, layers, has_secrets })
    }

    /// Warns of each namespace without items, unless it had none in `old` either.
    fn warn_of_empty_namespaces(&self, layers: &BTreeMap<String, Items>, old: Option<&Loaded<T>>) {
        for (namespace, items) in layers {
            let was_empty = old.and_then(|old| old.layers.get(namespace)).is_some_and(Items::is_empty);
            if !items.is_empty() || was_empty {
                continue;
            }

            let text = "configuration namespace has no items yet; if it should have some, check its name";
            if namespace == self.namespace() {
                tracing::warn!(namespace, environment = self.client.environment(), "{text}");
            } else {
                (self.notice)(&format!("{text} namespace={namespace:?}{}", self.client.environment_field()));
            }
        }
    }

    /// Reads the cache file; `None` if there is none, or if it belongs to another cluster.
    pub fn cached(&self) -> Option<Cached> {
        let cluster_id = self.client.cluster_id();
        let cached = self.cache.as_ref()?.read()?;
        // The id is 0 until the store has responded.
        (cluster_id == 0 || cluster_id == cached.cluster_id).then_some(cached)
    }

    /// Builds an earlier configuration; `None` if it is invalid for this application.
    pub async fn load_earlier(&self, earlier: Earlier) -> Option<Candidate<T>> {
        let loaded = self.decode(earlier.layers, earlier.revision, earlier.source, None).await.ok()?;
        Some(Candidate { origin: earlier.origin, ..Candidate::new(loaded, earlier.releases) })
    }

    /// Removes configurations from `earlier` until one is valid, and returns that.
    pub async fn next_earlier(&self, earlier: &mut VecDeque<Earlier>) -> Option<Candidate<T>> {
        loop {
            if let Some(candidate) = self.load_earlier(earlier.pop_front()?).await {
                return Some(candidate);
            }
        }
    }

    /// Caches a configuration that the application has accepted.
    pub fn store(&self, accepted: &Candidate<T>) {
        let Candidate { loaded, releases, reencrypted, .. } = accepted;
        let loaded = reencrypted.as_ref().unwrap_or(loaded);
        if self.cache.is_none() || loaded.source == Source::DiskCache {
            return;
        }

        let before = self.cached();
        // A job that runs before its service, such as a migration, must not replace the service's last good values.
        if self.is_once && before.as_ref().is_some_and(|before| before.has_passed_check) {
            return;
        }

        if let Some(before) = before
            && loaded.source == Source::Live
            && before.revision > loaded.revision
            && before.layers != loaded.layers
        {
            tracing::warn!(
                cached = before.revision,
                live = loaded.revision,
                "store is older than the cached configuration, it was restored from a backup"
            );
        }

        let cluster_id = self.client.cluster_id();
        self.write(&Cached {
            cluster_id,
            revision: loaded.revision,
            layers: loaded.layers.clone(),
            releases: releases.clone(),
            has_passed_check: self.restart.is_some() && !self.is_once,
        });
    }

    fn write(&self, cached: &Cached) {
        let Some(cache) = &self.cache else { return };
        if let Err(error) = cache.write(cached) {
            (self.notice)(&format!(
                "configuration could not be cached: {error}; dir={}",
                cache.dir.display()
            ));
        }
    }
}
