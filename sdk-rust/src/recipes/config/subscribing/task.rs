//! Builds a typed configuration from the store, the cache or another reader's release.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::builder::Source;
use super::cache::{Cache, Cached, RejectedRelease};
use super::fallback::{self, Search};
use super::feed::{Feed, Received};
use super::model::{self, Validate};
use super::reader::Loaded;
use super::reporter::Reporter;
use super::start_turn::{self, Claim, Outcome};
use super::turns::Turns;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::formats::tree::{self, Items};
use crate::recipes::config::releases::report::Identity;
use crate::recipes::config::secrets::keys::KeyOptions;
use crate::recipes::config::secrets::redact::SeenValues;

/// Time for finding and reading the release of another reader.
const FALLBACK_TIME_MAX: Duration = Duration::from_secs(10);

/// A valid configuration, which the program may still reject.
pub(super) struct Candidate<T> {
    pub loaded: Arc<Loaded<T>>,
    /// One for each namespace; none if they are unknown.
    pub releases: Vec<i64>,
    /// A later release with the same values in other ciphertexts. The cache takes its items.
    pub reencrypted: Option<Arc<Loaded<T>>>,
}

impl<T> Candidate<T> {
    pub fn new(loaded: impl Into<Arc<Loaded<T>>>, releases: Vec<i64>) -> Self {
        Self { loaded: loaded.into(), releases, reencrypted: None }
    }
}

impl<T> Clone for Candidate<T> {
    fn clone(&self) -> Self {
        Self {
            loaded: self.loaded.clone(),
            releases: self.releases.clone(),
            reencrypted: self.reencrypted.clone(),
        }
    }
}

/// The state with which a reader begins.
pub(super) struct Start<T> {
    pub feed: Feed,
    /// `None` for a reader that does not report. It may already have claimed a turn.
    pub reporter: Option<Reporter>,
    /// `None` if the store has not responded.
    pub received: Option<Received>,
    pub first: First<T>,
}

/// The first configuration of a process.
pub(super) struct First<T> {
    pub candidate: Candidate<T>,
    /// Whether it has passed a trial before.
    pub is_proven: bool,
    /// An earlier process's own rejection of the newest release.
    pub rejection: Option<RejectedRelease>,
    /// The release that other readers ran at the start, if the cache has none to return to. They may all have ended
    /// by the time that the trial fails.
    pub spare: Option<Candidate<T>>,
}

impl<T> First<T> {
    fn new(candidate: Candidate<T>) -> Self {
        let is_proven = candidate.loaded.source != Source::Live;
        Self { candidate, is_proven, rejection: None, spare: None }
    }
}

/// The configuration with which a new reader in turns begins, if its cache differs from the newest release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Beginning {
    /// The cached one, because the program may be running with it.
    Cached,
    /// The newest one if a turn is free, and else the cached one.
    InTurn,
}

/// The settings of a reader.
pub(super) struct ConfigTask<T> {
    pub client: Client,
    /// Namespaces, ordered from lowest to highest precedence.
    pub namespaces: Vec<String>,
    pub selection: tree::Selection,
    pub seen_values: SeenValues,
    pub validate: Option<Validate<T>>,
    pub cache: Option<Cache>,
    pub keys: KeyOptions,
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
            seen_values: self.seen_values.clone(),
            validate: self.validate.clone(),
            cache: self.cache.clone(),
            keys: self.keys.clone(),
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
        let first = First::new(Candidate::new(loaded, Vec::new()));
        Start { feed: self.feed(), reporter: Reporter::new(self), received: None, first }
    }

    /// Connects to the store, and finds the first configuration.
    pub async fn start(&self, initial_timeout: Duration) -> Result<Start<T>> {
        let mut feed = self.feed();
        let mut reporter = Reporter::new(self);
        let endpoints = self.client.connections()?.endpoints().join(",");
        let connected = timeout(initial_timeout, feed.connect()).await.unwrap_or_else(|_| {
            let text = format!("no response from the store initial_timeout={initial_timeout:?}");
            Err(Error::new(ErrorKind::Unavailable, text).at(&endpoints))
        });

        let chosen = match &connected {
            Ok(newest) => self.choose_first(newest, reporter.as_mut(), initial_timeout).await,
            Err(error) => Err(error.clone()),
        };
        let received = connected.ok();
        let first = match chosen {
            Ok(first) => first,
            Err(error) => First::new(self.substitute(&error, received.as_ref()).await.ok_or(error)?),
        };

        if !self.confirms_manually {
            self.store(&first.candidate, None);
        }
        Ok(Start { feed, reporter, received, first })
    }

    /// Returns the newest configuration, or else the last good one if the newest was rejected or needs a later turn.
    ///
    /// # Errors
    /// Fails if the newest configuration is due, but invalid.
    async fn choose_first(
        &self,
        newest: &Received,
        reporter: Option<&mut Reporter>,
        time_limit: Duration,
    ) -> Result<First<T>> {
        if let Some(rejection) = self.remembered(newest)
            && let Some(cached) = self.load_cached().await
        {
            let reason = rejection.reason.as_deref().unwrap_or_default();
            (self.notice)(&format!(
                "newest release was rejected before, starting with the cached configuration; \
                 delete the cache to try it again; reason={reason:?}"
            ));
            return Ok(First { rejection: Some(rejection), ..First::new(cached) });
        }

        // Start with an older cache if the program may still run with it, or if the newest release was stopped: a
        // restart must not skip the queue for that release.
        let cached = self.cached();
        let has_older_cache = cached.as_ref().is_some_and(|cached| cached.layers != newest.layers);
        let was_stopped = self.turns.is_some() && !self.is_once && self.has_cached_rejection(&newest.version);
        let cache_comes_first = self.beginning == Beginning::Cached || was_stopped;
        if cache_comes_first
            && has_older_cache
            && let Some(cached) = self.load_cached().await
        {
            return Ok(First::new(cached));
        }

        let live = First::new(self.load(newest, None).await?);
        let has_passed_here = !has_older_cache && cached.is_some_and(|cached| cached.has_passed_trial);
        if has_passed_here {
            return Ok(First { is_proven: true, ..live });
        }
        let Some((turns, reporter)) = self.turns.zip(reporter) else { return Ok(live) };

        let claim = Box::pin(start_turn::claim(&self.client, reporter, newest, turns));
        let claim = match timeout(time_limit, claim).await {
            Ok(Ok(claim)) => claim,
            // If the reports are unreadable, a needless restart is the smaller harm.
            Ok(Err(_)) | Err(_) => Claim { outcome: Outcome::Occupied, is_proven: false },
        };

        if let Some(last_good) = self.start_without_turn(newest, claim).await {
            return Ok(First::new(last_good));
        }

        // A cache shows that this instance has run other values, so the release is new to it.
        let is_proven = claim.is_proven && !has_older_cache;
        let mut spare = None;
        if !has_older_cache && !is_proven && claim.outcome == Outcome::Granted {
            // A failed search is repeated, and reported, if the fallback is needed.
            let search = Box::pin(self.find_running(&newest.layers, Search::Stable));
            spare = timeout(time_limit, search).await.unwrap_or(Ok(None)).unwrap_or(None);
        }
        Ok(First { is_proven, spare, ..live })
    }

    /// Returns the configuration with which a new process waits for a later turn; `None` if it has its turn now, or has
    /// nothing but the newest release to start with.
    async fn start_without_turn(&self, newest: &Received, claim: Claim) -> Option<Candidate<T>> {
        let reason = match claim.outcome {
            Outcome::Granted => return None,
            Outcome::Occupied => "the newest release waits for this reader's turn",
            Outcome::Stopped => {
                self.remember_stop(newest.version.clone());
                "another reader has rejected the newest release"
            }
        };

        // A reader without trials may have cached the newest release.
        if let Some(cached) = self.load_cached().await
            && cached.loaded.layers != newest.layers
        {
            (self.notice)(&format!("starting with the cached configuration, because {reason}"));
            return Some(cached);
        }
        // One report must not give older values to all new instances of a service that runs the newest ones.
        if claim.is_proven {
            return None;
        }

        let running = self.load_running(&newest.layers, Search::Stable).await?;
        (self.notice)(&format!(
            "starting with an older release that another reader runs, because {reason}; releases={:?}",
            running.releases
        ));
        Some(running)
    }

    /// Returns another first configuration, if the store is unavailable or has no valid one.
    async fn substitute(&self, error: &Error, received: Option<&Received>) -> Option<Candidate<T>> {
        let has_no_valid_config =
            matches!(error.kind(), ErrorKind::ClusterReset | ErrorKind::InvalidConfig | ErrorKind::Rejected);
        if !has_no_valid_config && !error.is_temporary() {
            return None;
        }
        if let Some(cached) = self.load_cached().await {
            (self.notice)(&format!("using the cached configuration: {error}"));
            return Some(cached);
        }
        self.load_fallback(&received?.layers, None).await
    }

    /// Builds the configuration from the store's content. The validator receives `old` as the previous one.
    pub async fn load(&self, received: &Received, old: Option<&Loaded<T>>) -> Result<Candidate<T>> {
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
    ) -> Result<Loaded<T>> {
        let locate = |error: Error, namespace: &str| {
            let text = format!("{} namespace={namespace:?} revision={revision}", error.message());
            Error::new(error.kind(), text)
        };
        self.warn_of_empty_namespaces(&layers, old);

        let mut decrypted = BTreeMap::new();
        let mut secrets = Vec::new();
        for (namespace, items) in &layers {
            let result = self.keys.decrypt(&self.client, items.clone()).await;
            let (items, values) = result.map_err(|error| locate(error, namespace))?;
            decrypted.insert(namespace.clone(), items);
            secrets.extend(values);
        }

        let ordered: Vec<_> =
            self.namespaces.iter().filter_map(|name| decrypted.get_key_value(name)).collect();
        let (mut tree, alternative) = self.selection.trees(&ordered, locate)?;
        self.seen_values.add(&tree, old.map_or(&serde_json::Value::Null, |old| &old.tree), &secrets);

        let value =
            model::accept(&mut tree, &alternative, old, self.validate.as_ref(), &self.seen_values).await;
        let value = value.map_err(|error| locate(error, self.namespace()))?;
        Ok(Loaded { value, tree, revision, source, layers, has_secrets: !secrets.is_empty() })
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

    /// Builds the newest release that another reader runs, other than the `rejected` items. `spare` takes its place if
    /// no other reader runs one any longer. A rollout comes after these, because it may have been aborted.
    pub async fn load_fallback(
        &self,
        rejected: &BTreeMap<String, Items>,
        spare: Option<Candidate<T>>,
    ) -> Option<Candidate<T>> {
        let identity = self.identity.as_ref().filter(|_| !self.is_once)?;
        let spare = spare.filter(|spare| spare.loaded.layers != *rejected);
        let last_resort = Search::LastResort { reader: identity, has_trials: self.turns.is_some() };
        let fallback = match self.load_running(rejected, Search::Stable).await.or(spare) {
            Some(stable) => stable,
            None => self.load_running(rejected, last_resort).await?,
        };

        (self.notice)(&format!(
            "newest release rejected, starting with an older release; \
             correct it or roll it back; namespaces={:?} releases={:?}",
            self.namespaces, fallback.releases
        ));
        Some(fallback)
    }

    /// Like [`Self::find_running`], but outlasts a short outage, and shows the reason for a failure.
    async fn load_running(
        &self,
        newest: &BTreeMap<String, Items>,
        search: Search<'_>,
    ) -> Option<Candidate<T>> {
        let attempts = Box::pin(async {
            let mut backoff = Backoff::default();
            loop {
                match self.find_running(newest, search).await {
                    Err(error) if error.is_temporary() => backoff.wait().await,
                    result => return result,
                }
            }
        });

        let failure = match timeout(FALLBACK_TIME_MAX, attempts).await {
            Ok(Ok(running)) => return running,
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        (self.notice)(&format!("cannot start with the release of another reader: {failure}"));
        None
    }

    /// Builds the newest release that another reader runs, other than the `newest` items.
    async fn find_running(
        &self,
        newest: &BTreeMap<String, Items>,
        search: Search<'_>,
    ) -> Result<Option<Candidate<T>>> {
        let Some(older) = fallback::find(&self.client, &self.namespaces, newest, search).await? else {
            return Ok(None);
        };
        let loaded = self.decode(older.layers, older.revision, Source::Fallback, None).await?;
        Ok(Some(Candidate::new(loaded, older.releases)))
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
        Some(Candidate::new(loaded, cached.releases))
    }

    /// Caches a configuration that the program has accepted.
    pub fn store(&self, accepted: &Candidate<T>, rejected: Option<RejectedRelease>) {
        let Candidate { loaded, releases, reencrypted } = accepted;
        let loaded = reencrypted.as_ref().unwrap_or(loaded);
        if self.cache.is_none() || loaded.source == Source::DiskCache {
            return;
        }

        let before = self.cached();
        // A job that runs before its service, such as a migration, must not replace the service's last good values.
        if self.is_once && before.as_ref().is_some_and(|before| before.has_passed_trial) {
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
            has_passed_trial: self.turns.is_some() && !self.is_once,
            rejected,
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

    /// Returns an earlier process's own rejection of this content.
    pub fn remembered(&self, received: &Received) -> Option<RejectedRelease> {
        if !self.confirms_manually || self.is_once {
            return None;
        }
        let rejected = self.cached()?.rejected?;
        let is_own = rejected.reason.is_some();
        (is_own && rejected.version == received.version).then_some(rejected)
    }

    /// Records that another reader has stopped this version, so that a restart does not skip the queue for it.
    pub fn remember_stop(&self, version: String) {
        // The reader that has rejected it may share the cache.
        if !self.has_cached_rejection(&version) {
            self.remember(Some(RejectedRelease { version, reason: None, stops_release: false }));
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
