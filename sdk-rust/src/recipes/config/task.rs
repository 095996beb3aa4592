//! Builds a typed configuration from the store, the cache or another reader's release.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::cache::{Cache, Cached, RejectedRelease};
use super::feed::{Feed, Received};
use super::model::{self, Validate};
use super::reader::Loaded;
use super::report::{Identity, Report};
use super::tree::{self, Items};
use super::turns::Turns;
use super::watcher::Source;
use super::{fallback, is_plain, ledger};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};

/// Time for finding and reading the release of another reader.
const FALLBACK_TIME_MAX: Duration = Duration::from_secs(10);

/// A valid configuration, which the program may still reject.
pub(super) struct Candidate<T> {
    pub loaded: Arc<Loaded<T>>,
    /// One for each namespace; none if they are unknown.
    pub releases: Vec<i64>,
}

impl<T> Clone for Candidate<T> {
    fn clone(&self) -> Self {
        Self { loaded: self.loaded.clone(), releases: self.releases.clone() }
    }
}

/// The state with which a reader begins.
pub(super) struct Start<T> {
    pub feed: Feed,
    /// `None` if the store has not responded.
    pub received: Option<Received>,
    pub first: Candidate<T>,
    /// The reason for which an earlier process has rejected `received`.
    pub rejection: Option<String>,
}

/// The configuration with which a new reader in turns begins, if its cache differs from the newest release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Beginning {
    /// The cached one, because the program may be running with it.
    Cached,
    /// The cached one while other readers do not run the newest yet, but only once for each version.
    CachedOnce,
    /// The newest one, because a later turn could not apply it.
    Newest,
}

/// The settings of a reader.
pub(super) struct ConfigTask<T> {
    pub client: Client,
    /// Namespaces, ordered from lowest to highest precedence.
    pub namespaces: Vec<String>,
    pub selection: tree::Selection,
    pub validate: Option<Validate<T>>,
    pub cache: Option<Cache>,
    pub debounce: Duration,
    /// `None` for a passive reader.
    pub identity: Option<Identity>,
    pub confirms_manually: bool,
    pub turns: Option<Turns>,
    pub is_once: bool,
    pub beginning: Beginning,
    /// Shows a line to a person.
    pub notice: fn(&str),
}

impl<T> Clone for ConfigTask<T> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            namespaces: self.namespaces.clone(),
            selection: self.selection.clone(),
            validate: self.validate.clone(),
            cache: self.cache.clone(),
            identity: self.identity.clone(),
            ..*self
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigTask<T> {
    fn namespace(&self) -> &str {
        self.namespaces.last().expect("there is at least one")
    }

    fn feed(&self) -> Feed {
        Feed::new(self.client.clone(), self.namespaces.clone(), self.identity.clone(), self.debounce)
    }

    /// Returns the start of a forked child, with the configuration of its parent.
    pub fn resume(&self, loaded: Arc<Loaded<T>>) -> Start<T> {
        let first = Candidate { loaded, releases: Vec::new() };
        Start { feed: self.feed(), received: None, first, rejection: None }
    }

    /// Finds the first configuration: the newest one, or else the cached one, or else that of another reader. The
    /// cached one comes first if the newest was rejected before, or needs a turn.
    pub async fn start(&self, initial_timeout: Duration) -> Result<Start<T>> {
        let mut feed = self.feed();
        let endpoints = self.client.connections()?.endpoints().join(",");
        let connected = timeout(initial_timeout, feed.connect()).await.unwrap_or_else(|_| {
            let text = format!("no response from the store initial_timeout={initial_timeout:?}");
            Err(Error::new(ErrorKind::Unavailable, text).at(&endpoints))
        });

        if let Ok(received) = &connected
            && let Some(reason) = self.remembered(received)
            && let Some(first) = self.load_cached().await
        {
            (self.notice)(&format!(
                "newest release was rejected before, starting with the cached configuration; \
                 delete the cache to try it again; reason={reason:?}"
            ));
            return Ok(Start { feed, received: connected.ok(), first, rejection: Some(reason) });
        }

        if let Ok(received) = &connected
            && self.cached().is_some_and(|cached| cached.layers != received.layers)
            && self.needs_turn(&received.version, initial_timeout).await
            && let Some(first) = self.load_cached().await
        {
            self.postpone(&received.version);
            return Ok(Start { feed, received: connected.ok(), first, rejection: None });
        }

        let live = match &connected {
            Ok(received) => self.load(received, None).await,
            Err(error) => Err(error.clone()),
        };
        let received = connected.ok();
        let first = match live {
            Ok(first) => first,
            Err(error) => self.substitute(&error, received.as_ref()).await.ok_or(error)?,
        };

        if !self.confirms_manually {
            self.store(&first, None);
        }
        Ok(Start { feed, received, first, rejection: None })
    }

    /// Returns whether a new process with other values in its cache must wait for a turn to apply `version` (CF-22).
    async fn needs_turn(&self, version: &str, time_limit: Duration) -> bool {
        if self.beginning == Beginning::Cached {
            return true;
        }
        if self.turns.is_none() || self.is_once {
            return false;
        }
        if self.has_cached_rejection(version) {
            return true;
        }

        // A process that ends before its turn, as in a crash loop, would otherwise never get the correction.
        let was_postponed = self.cached().is_some_and(|cached| cached.postponed.as_deref() == Some(version));
        if was_postponed || self.beginning == Beginning::Newest {
            return false;
        }

        // If the reports are unreadable, a needless restart is the smaller harm.
        let is_proven = timeout(time_limit, Box::pin(self.do_all_readers_run(version))).await;
        !matches!(is_proven, Ok(Ok(true)))
    }

    /// Records and reports that this process begins with its cache although `version` is newer.
    fn postpone(&self, version: &str) {
        if self.beginning == Beginning::CachedOnce
            && let Some(cached) = self.cached()
        {
            (self.notice)("starting with the cached configuration, because the newest release needs a turn");
            self.write(&Cached { postponed: Some(version.to_owned()), ..cached });
        }
    }

    /// Returns whether all readers of this reader's own namespace have accepted `version`; also if there are none.
    async fn do_all_readers_run(&self, version: &str) -> Result<bool> {
        let Some(namespace) = self.namespaces.iter().rfind(|name| !is_plain(name)) else { return Ok(true) };
        let config = self.client.config(namespace);
        for (kv, _) in config.reports().await? {
            let report: Report = ledger::decode(&kv)?;
            // A reader without a version only extends this namespace.
            if !report.version.is_empty() && !report.has_accepted(version) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns another first configuration, if the store is unavailable or has no valid one.
    async fn substitute(&self, error: &Error, received: Option<&Received>) -> Option<Candidate<T>> {
        let has_no_valid_config =
            matches!(error.kind(), ErrorKind::ClusterReset | ErrorKind::InvalidConfig | ErrorKind::Rejected);
        if !has_no_valid_config && !error.kind().is_retryable() {
            return None;
        }
        if let Some(cached) = self.load_cached().await {
            (self.notice)(&format!("using the cached configuration: {error}"));
            return Some(cached);
        }
        self.load_fallback(&received?.layers).await
    }

    /// Builds the configuration from the store's content. The validator receives `old` as the previous one.
    pub async fn load(&self, received: &Received, old: Option<&Loaded<T>>) -> Result<Candidate<T>> {
        let loaded = self.decode(received.layers.clone(), received.revision(), Source::Live, old).await?;
        Ok(Candidate { loaded: Arc::new(loaded), releases: received.releases.clone() })
    }

    /// Builds the configuration from items. Errors name the namespace and the revision.
    async fn decode(
        &self,
        layers: BTreeMap<String, Items>,
        revision: i64,
        source: Source,
        old: Option<&Loaded<T>>,
    ) -> Result<Loaded<T>> {
        let locate = |error: Error, namespace: &str| {
            let text = format!("{} namespace={namespace:?} revision={revision}", error.message());
            Error::new(error.kind(), text)
        };
        self.warn_of_empty_namespaces(&layers, old);

        let ordered: Vec<_> = self.namespaces.iter().filter_map(|name| layers.get_key_value(name)).collect();
        let (mut tree, alternative) = self.selection.trees(&ordered, locate)?;
        let value = model::accept(&mut tree, &alternative, old, self.validate.as_ref()).await;
        let value = value.map_err(|error| locate(error, self.namespace()))?;
        Ok(Loaded { value, tree, revision, source, layers })
    }

    /// Warns of each namespace without items, unless it had none in `old` either.
    fn warn_of_empty_namespaces(&self, layers: &BTreeMap<String, Items>, old: Option<&Loaded<T>>) {
        for (namespace, items) in layers {
            let was_empty = old.and_then(|old| old.layers.get(namespace)).is_some_and(Items::is_empty);
            if !items.is_empty() || was_empty {
                continue;
            }

            let text = "configuration namespace has no items, check its name";
            if namespace == self.namespace() {
                tracing::warn!(namespace, "{text}");
            } else {
                (self.notice)(&format!("{text} namespace={namespace:?}"));
            }
        }
    }

    /// Builds the newest release that another reader runs, other than the `rejected` items.
    pub async fn load_fallback(&self, rejected: &BTreeMap<String, Items>) -> Option<Candidate<T>> {
        if self.is_once || self.identity.is_none() {
            return None;
        }

        let (loaded, releases) = match self.find_fallback(rejected).await {
            Ok(found) => found?,
            Err(why) => {
                (self.notice)(&format!("cannot start with the release of another reader: {why}"));
                return None;
            }
        };

        (self.notice)(&format!(
            "newest release rejected, starting with an older release that another reader runs; \
             correct it or roll it back; namespaces={:?} releases={releases:?}",
            self.namespaces
        ));
        Some(Candidate { loaded: Arc::new(loaded), releases })
    }

    /// Returns the configuration of another reader and its releases, if there is one; or the reason for a failure.
    async fn find_fallback(
        &self,
        rejected: &BTreeMap<String, Items>,
    ) -> Result<Option<(Loaded<T>, Vec<i64>)>, String> {
        let search = Box::pin(async {
            let mut backoff = Backoff::default();
            loop {
                match fallback::find(&self.client, &self.namespaces, rejected).await {
                    Err(error) if error.is_retryable() => backoff.wait().await,
                    result => return result,
                }
            }
        });
        let older = match timeout(FALLBACK_TIME_MAX, search).await {
            Ok(Ok(Some(older))) => older,
            Ok(Ok(None)) => return Ok(None),
            Ok(Err(error)) => return Err(error.to_string()),
            Err(elapsed) => return Err(elapsed.to_string()),
        };

        match self.decode(older.layers, older.revision, Source::Fallback, None).await {
            Ok(loaded) => Ok(Some((loaded, older.releases))),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Reads the cache file; `None` if there is none, or if it belongs to another cluster.
    fn cached(&self) -> Option<Cached> {
        let cluster_id = self.client.cluster_id();
        let cached = self.cache.as_ref()?.read()?;
        // The id is 0 until the store has responded.
        (cluster_id == 0 || cluster_id == cached.cluster_id).then_some(cached)
    }

    /// Builds the cached configuration; `None` if there is none, or if it is invalid for this program.
    pub async fn load_cached(&self) -> Option<Candidate<T>> {
        let cached = self.cached()?;
        let loaded = self.decode(cached.layers, cached.revision, Source::DiskCache, None).await.ok()?;
        Some(Candidate { loaded: Arc::new(loaded), releases: cached.releases })
    }

    /// Caches a configuration that the program has accepted.
    pub fn store(&self, accepted: &Candidate<T>, rejected: Option<RejectedRelease>) {
        let Candidate { loaded, releases } = accepted;
        if self.cache.is_none() || loaded.source == Source::DiskCache {
            return;
        }

        if let Some(before) = self.cached()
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
            rejected,
            postponed: None,
        });
    }

    /// Records in the cache which release the next process must not start with.
    pub fn remember(&self, rejected: Option<RejectedRelease>) {
        if let Some(cached) = self.cached()
            && cached.rejected != rejected
            && !self.is_once
        {
            self.write(&Cached { rejected, ..cached });
        }
    }

    /// Returns the reason for which an earlier process has rejected this content.
    pub fn remembered(&self, received: &Received) -> Option<String> {
        if !self.confirms_manually || self.is_once {
            return None;
        }
        let rejected = self.cached()?.rejected?;
        rejected.reason.filter(|_| rejected.version == received.version)
    }

    /// Records that another reader has stopped this version, so that a restart does not skip the queue for it.
    pub fn remember_stop(&self, version: String) {
        // The reader that has rejected it may share the cache.
        if !self.has_cached_rejection(&version) {
            self.remember(Some(RejectedRelease { version, reason: None }));
        }
    }

    fn has_cached_rejection(&self, version: &str) -> bool {
        self.cached().and_then(|cached| cached.rejected).is_some_and(|rejected| rejected.version == version)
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
