//! The builder for a typed configuration, and the background task that keeps it in sync with the store.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::Instant;

use super::cache::{Cache, Cached};
use super::formats::Reading;
use super::model::{self, Refusal, Validate};
use super::reader::{ConfigWatch, Follower, Loaded, Shared, State};
use super::tree::{self, Items};
use super::{Config, items_prefix};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime;
use crate::transport::endpoint::ConfiguredEndpoint;
use crate::view::{PrefixView, ViewEvent};

const INITIAL_TIMEOUT: Duration = Duration::from_secs(5);
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Numbers the rejections. A forked child continues the sequence that its readers have seen.
static REJECTIONS: AtomicU64 = AtomicU64::new(1);

/// Origin of a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Source {
    /// The store.
    Live,
    /// The disk cache, used when the store is unavailable or has no valid configuration. It may be outdated.
    DiskCache,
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

/// Event of a [`ConfigWatch`].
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

/// Options of a typed configuration as one record, for language bindings.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ConfigOptions {
    /// Base namespaces that supply any values missing from this namespace. Earlier entries take precedence.
    pub extends: Vec<String>,
    /// Directory in which to cache the last valid configuration.
    pub cache_dir: Option<PathBuf>,
    /// Time to wait for the store before the cache is used; 5 s by default.
    pub initial_timeout: Option<Duration>,
    /// Quiet period after which pending changes are applied together; 50 ms by default.
    pub debounce: Option<Duration>,
}

/// Options for reading a namespace as a typed configuration.
#[must_use = "nothing is read until it is opened"]
pub struct ConfigBuilder<T> {
    client: Client,
    namespace: String,
    validate: Option<Validate<T>>,
    options: ConfigOptions,
}

impl<T> std::fmt::Debug for ConfigBuilder<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigBuilder").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

impl Config {
    /// Reads the namespace as a value of type `T`, and follows its changes.
    ///
    /// The items are combined into one tree. An item's path determines its position in the tree, and its suffix
    /// determines its format: `.json`, `.yaml`, `.yml`, `.toml`, `.properties`, `.env`, or `.txt` for plain text. The
    /// contents of an item named `_`, such as `_.yaml`, are merged directly into its parent folder.
    ///
    /// An item without a suffix is a string, unless a boolean or a number prints exactly the same. The type of its
    /// field has the last word: a `String` takes `123456`, and an `f64` takes `0.50`. An empty namespace, and items for
    /// which `T` has no field, are logged as warnings.
    pub fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> ConfigBuilder<T> {
        ConfigBuilder {
            client: self.client.clone(),
            namespace: self.namespace.clone(),
            validate: None,
            options: ConfigOptions::default(),
        }
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigBuilder<T> {
    /// Replaces all options.
    #[doc(hidden)]
    pub fn options(mut self, options: ConfigOptions) -> Self {
        self.options = options;
        self
    }

    /// Adds a base namespace that supplies any values missing from this namespace.
    ///
    /// Base namespaces added earlier take precedence over those added later.
    pub fn extends(mut self, namespace: impl Into<String>) -> Self {
        self.options.extends.push(namespace.into());
        self
    }

    /// Sets a validator, which receives the previous configuration, if any, and the new one.
    ///
    /// If the validator returns an error or takes longer than 5 s, the last valid configuration stays in use. The
    /// validator runs on a separate thread, so it is allowed to block.
    pub fn validate<E: std::fmt::Display>(
        self,
        check: impl Fn(Option<&T>, &T) -> Result<(), E> + Send + Sync + 'static,
    ) -> Self {
        self.check(move |old, new| check(old, new).map_err(Refusal::rejected))
    }

    /// Like [`validate`](Self::validate), but the callback can also report that the configuration does not fit the
    /// type.
    #[doc(hidden)]
    pub fn check(
        mut self,
        check: impl Fn(Option<&T>, &T) -> Result<(), Refusal> + Send + Sync + 'static,
    ) -> Self {
        let check = Arc::new(check);
        self.validate = Some(Arc::new(move |old, new| {
            let check = check.clone();
            tokio::task::spawn_blocking(move || check(old.as_deref(), &new))
        }));
        self
    }

    /// Sets an asynchronous validator, which may call other services. It is cancelled after 5 s.
    ///
    /// In all other respects, this works like [`validate`](Self::validate).
    pub fn validate_async<E: std::fmt::Display, F>(
        mut self,
        check: impl Fn(Option<Arc<T>>, Arc<T>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        self.validate = Some(Arc::new(move |old, new| {
            let checking = check(old, new);
            tokio::spawn(async move { checking.await.map_err(Refusal::rejected) })
        }));
        self
    }

    /// Caches the last valid configuration in this directory, readable only by this user.
    ///
    /// The cache is used if the store is unavailable at startup or has no valid configuration. It is not used if the
    /// store rejects the credentials or permissions of the client.
    ///
    /// Several programs may share the directory, because a cache file is used only if its namespaces and key prefix
    /// match. If the directory holds files from several clusters, the file must also list one of this client's
    /// endpoints.
    pub fn cache_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.options.cache_dir = Some(dir.into());
        self
    }

    /// Sets how long [`open`](Self::open) waits for the store before it uses the cache; 5 s by default.
    pub fn initial_timeout(mut self, timeout: Duration) -> Self {
        self.options.initial_timeout = Some(timeout);
        self
    }

    /// Sets the quiet period after which pending changes are applied together; 50 ms by default.
    ///
    /// If changes keep arriving, they are applied after ten times this duration.
    pub fn debounce(mut self, pause: Duration) -> Self {
        self.options.debounce = Some(pause);
        self
    }

    /// Reads the configuration and starts watching it for changes.
    ///
    /// # Errors
    /// If neither the store nor the cache has a valid configuration:
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the store's configuration cannot be parsed or does not fit
    /// the type, [`Rejected`](crate::ErrorKind::Rejected) if the validator rejects it,
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the store does not answer.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn open(self) -> Result<ConfigWatch<T>> {
        let ConfigOptions { extends, cache_dir, initial_timeout, debounce } = self.options;
        let mut namespaces: Vec<String> = extends.into_iter().rev().collect();
        namespaces.push(self.namespace.clone());
        for namespace in &namespaces {
            super::check_namespace(namespace)?;
        }
        let connections = self.client.connections()?;
        let cache = cache_dir.map(|dir| Cache {
            dir,
            namespaces: namespaces.clone(),
            prefix: self.client.keys().key(b""),
            endpoints: connections.options.endpoints.iter().map(ConfiguredEndpoint::name).collect(),
        });
        let mut driver = ConfigTask {
            client: self.client,
            namespaces,
            validate: self.validate,
            cache,
            debounce: debounce.unwrap_or(DEBOUNCE),
            views: Vec::new(),
        };
        let timeout = initial_timeout.unwrap_or(INITIAL_TIMEOUT);
        let first = async {
            let live = match tokio::time::timeout(timeout, driver.connect()).await {
                Ok(Ok(())) => driver.load(None).await.inspect(|loaded| driver.store(loaded)),
                Ok(Err(error)) => Err(error),
                Err(_) => {
                    let text = format!("no response from the store initial_timeout={timeout:?}");
                    Err(Error::new(ErrorKind::Unavailable, text).at(&connections.endpoints().join(",")))
                }
            };
            match live {
                Ok(loaded) => Ok(loaded),
                Err(error) if is_store_unavailable(error.kind()) => match driver.load_cached().await {
                    Some(loaded) => {
                        tracing::warn!(%error, "using the cached configuration");
                        Ok(loaded)
                    }
                    None => Err(error),
                },
                Err(error) => Err(error),
            }
        };
        let loaded = Arc::new(runtime::within(&connections.handle, first).await?);
        let current = Arc::new(ArcSwap::new(loaded));
        let (template, last) = (driver.without_views(), current.clone());
        let restart = Box::new(move || template.without_views().spawn(last.clone()));
        let follower = ArcSwap::from_pointee(driver.spawn(current.clone())?);
        Ok(ConfigWatch::new(Shared { current, follower, restart }))
    }
}

/// Returns whether the cache may be used after this error: the store is unavailable or has no valid configuration.
fn is_store_unavailable(kind: ErrorKind) -> bool {
    kind.is_retryable()
        || matches!(kind, ErrorKind::ClusterReset | ErrorKind::InvalidConfig | ErrorKind::Rejected)
}

/// Notifies readers when the connection to the store is lost or restored.
fn report_stale<T>(state: &watch::Sender<State<T>>, is_stale: bool) {
    state.send_if_modified(|state| {
        let has_changed = state.is_stale != is_stale;
        if has_changed && is_stale {
            tracing::warn!("store unreachable, configuration may be stale");
        } else if has_changed {
            tracing::info!("store reachable again");
        }
        state.is_stale = is_stale;
        has_changed
    });
}

/// The background task that watches the namespaces and rebuilds the configuration when they change.
struct ConfigTask<T> {
    client: Client,
    /// Namespaces, ordered from lowest to highest precedence.
    namespaces: Vec<String>,
    validate: Option<Validate<T>>,
    cache: Option<Cache>,
    debounce: Duration,
    views: Vec<PrefixView>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigTask<T> {
    fn without_views(&self) -> Self {
        Self {
            client: self.client.clone(),
            namespaces: self.namespaces.clone(),
            validate: self.validate.clone(),
            cache: self.cache.clone(),
            debounce: self.debounce,
            views: Vec::new(),
        }
    }

    fn spawn(self, current: Arc<ArcSwap<Loaded<T>>>) -> Result<Follower<T>> {
        let loaded = current.load_full();
        let is_stale = loaded.source == Source::DiskCache || self.views.is_empty();
        let (state, states) = watch::channel(State { loaded: loaded.clone(), rejected: None, is_stale });
        let task = self.client.connections()?.handle.spawn(self.run(state, current, loaded));
        Ok(Follower { pid: runtime::pid(), states, task: task.abort_handle() })
    }

    fn namespace(&self) -> &str {
        self.namespaces.last().expect("there is at least one")
    }

    async fn connect(&mut self) -> Result<()> {
        self.views.clear();
        for namespace in &self.namespaces {
            self.views.push(PrefixView::open(&self.client, items_prefix(namespace)).await?);
        }
        Ok(())
    }

    fn layers(&self) -> BTreeMap<String, Items> {
        let items = |(namespace, view): (&String, &PrefixView)| {
            let prefix = items_prefix(namespace);
            let path = |key: &[u8]| Some(std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?.to_owned());
            let items = view.values().filter_map(|kv| Some((path(&kv.key)?, kv.value.clone()))).collect();
            (namespace.clone(), items)
        };
        self.namespaces.iter().zip(&self.views).map(items).collect()
    }

    /// Builds the configuration from `views`, which holds a local copy of each namespace's keys.
    async fn load(&self, old: Option<&Loaded<T>>) -> Result<Loaded<T>> {
        let revision = self.views.iter().map(PrefixView::revision).max().unwrap_or(0);
        self.decode(self.layers(), revision, Source::Live, old).await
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
        let build = |reading| {
            let mut tree = Value::Object(serde_json::Map::new());
            for (namespace, items) in self.namespaces.iter().filter_map(|name| layers.get_key_value(name)) {
                tree::overlay(
                    &mut tree,
                    tree::build(items, reading).map_err(|error| locate(error, namespace))?,
                );
            }
            Ok::<_, Error>(tree)
        };
        for (namespace, items) in &layers {
            if items.is_empty() && old.is_none_or(|old| old.layers.get(namespace) != Some(items)) {
                tracing::warn!(namespace, "configuration namespace has no items, check its name");
            }
        }
        let (mut tree, alternative) = (build(Reading::Default)?, build(Reading::Alternative)?);
        let value = model::accept(&mut tree, &alternative, old, self.validate.as_ref()).await;
        let value = value.map_err(|error| locate(error, self.namespace()))?;
        Ok(Loaded { value, tree, revision, source, layers })
    }

    async fn load_cached(&self) -> Option<Loaded<T>> {
        let cached = self.cache.as_ref()?.read()?;
        let known = self.client.cluster_id();
        if known != 0 && known != cached.cluster_id {
            return None;
        }
        self.decode(cached.layers, cached.revision, Source::DiskCache, None).await.ok()
    }

    fn store(&self, loaded: &Loaded<T>) {
        let Some(cache) = &self.cache else { return };
        let cluster_id = self.client.cluster_id();
        if let Some(before) = cache.read()
            && before.cluster_id == cluster_id
            && before.revision > loaded.revision
        {
            tracing::warn!(
                cached = before.revision,
                live = loaded.revision,
                "store is older than the cached configuration, it was restored from a backup"
            );
        }
        let cached = Cached { cluster_id, revision: loaded.revision, layers: loaded.layers.clone() };
        if let Err(error) = cache.write(&cached) {
            tracing::warn!(%error, dir = %cache.dir.display(), "configuration could not be cached");
        }
    }

    /// Waits until an item changes, or until the connection to the store is restored.
    async fn change(&mut self, state: &watch::Sender<State<T>>) -> Result<()> {
        let mut waiting: Vec<_> = self.views.iter_mut().map(|view| Box::pin(view.next())).collect();
        loop {
            let event = poll_fn(|cx| {
                for view in &mut waiting {
                    if let Poll::Ready(event) = view.as_mut().poll(cx) {
                        return Poll::Ready(event);
                    }
                }
                Poll::Pending
            });
            let event = event.await?;
            if let ViewEvent::Change(_) = event {
                return Ok(());
            }
            // A completed future must not be polled again.
            drop(waiting);
            // The configuration may have changed while disconnected, so reload it before reporting it as fresh.
            match event {
                ViewEvent::Stale => report_stale(state, true),
                ViewEvent::Fresh if !self.views.iter().any(PrefixView::is_stale) => return Ok(()),
                _ => {}
            }
            waiting = self.views.iter_mut().map(|view| Box::pin(view.next())).collect();
        }
    }

    async fn run(
        mut self,
        state: watch::Sender<State<T>>,
        current: Arc<ArcSwap<Loaded<T>>>,
        mut loaded: Arc<Loaded<T>>,
    ) {
        let mut backoff = Backoff::default();
        let mut refused: Option<BTreeMap<String, Items>> = None;
        let mut begin = self.views.len() != self.namespaces.len() || loaded.source == Source::DiskCache;
        loop {
            if !std::mem::take(&mut begin) {
                match self.change(&state).await {
                    Ok(()) => self.settle(&state).await,
                    Err(error) if error.kind() == ErrorKind::Closed => return,
                    Err(error) => {
                        tracing::warn!(%error, "configuration watch failed, reading the configuration again");
                        self.views.clear();
                    }
                }
            }
            while self.views.len() != self.namespaces.len() {
                match self.connect().await {
                    Ok(()) => backoff.reset(),
                    Err(error) if error.kind() == ErrorKind::Closed => return,
                    Err(error) => {
                        // Report the configuration as stale even if the store was reachable but rejected the request:
                        // either way, the latest configuration is unknown.
                        tracing::debug!(%error, "configuration could not be read, will retry");
                        report_stale(&state, true);
                        self.views.clear();
                        backoff.wait().await;
                    }
                }
            }
            match self.load(Some(&loaded)).await {
                Ok(fresh) => {
                    refused = None;
                    let has_changed = fresh.tree != loaded.tree || loaded.source != Source::Live;
                    if has_changed {
                        self.store(&fresh);
                        loaded = Arc::new(fresh);
                        current.store(loaded.clone());
                    }
                    state.send_if_modified(|state| {
                        state.loaded = loaded.clone();
                        state.rejected.take().is_some() || has_changed
                    });
                }
                Err(error) => {
                    let layers = self.layers();
                    if refused.as_ref() != Some(&layers) {
                        refused = Some(layers);
                        tracing::warn!(%error, "configuration rejected, keeping the last valid one");
                        let revision = self.views.iter().map(PrefixView::revision).max().unwrap_or(0);
                        let rejection =
                            (REJECTIONS.fetch_add(1, Ordering::Relaxed), Rejection { revision, error });
                        state.send_modify(|state| state.rejected = Some(rejection));
                    }
                }
            }
            report_stale(&state, self.views.iter().any(PrefixView::is_stale));
        }
    }

    /// Waits until no change has arrived for one debounce period, or until ten periods have passed.
    async fn settle(&mut self, state: &watch::Sender<State<T>>) {
        let until = Instant::now() + self.debounce * 10;
        while Instant::now() < until {
            let pause = self.debounce;
            let change = pin!(self.change(state));
            match tokio::time::timeout(pause, change).await {
                Ok(Ok(())) => {}
                // An error can be ignored here, because the next call to `change` reports it if the problem persists.
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}
