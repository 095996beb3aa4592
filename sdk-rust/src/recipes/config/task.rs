//! The background task that keeps a typed configuration in sync with the store.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use arc_swap::ArcSwap;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::cache::{Cache, Cached};
use super::formats::Reading;
use super::layer;
use super::model::{self, Validate};
use super::reader::{Follower, Loaded, State};
use super::report::{Identity, Progress, Reporter};
use super::tree::{self, Items};
use super::watcher::{Rejection, Source};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::pages::is_too_large;
use crate::runtime;
use crate::view::{PrefixView, REREAD_PAUSE, ViewEvent};

/// Numbers the rejections. A forked child continues the sequence that its readers have seen.
static REJECTIONS: AtomicU64 = AtomicU64::new(1);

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

fn report_rejection<T>(state: &watch::Sender<State<T>>, rejection: Rejection) {
    tracing::warn!(error = %rejection.error, "configuration rejected, keeping the last valid one");
    let number = REJECTIONS.fetch_add(1, Ordering::Relaxed);
    state.send_modify(|state| state.rejected = Some((number, rejection)));
}

/// The background task that watches the namespaces and rebuilds the configuration when they change.
pub(super) struct ConfigTask<T> {
    pub client: Client,
    /// Namespaces, ordered from lowest to highest precedence.
    pub namespaces: Vec<String>,
    pub validate: Option<Validate<T>>,
    pub cache: Option<Cache>,
    pub debounce: Duration,
    /// `None` for a passive reader.
    pub identity: Option<Identity>,
    pub confirms_manually: bool,
    pub warn_unreported: fn(&str),
    pub views: Vec<PrefixView>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> ConfigTask<T> {
    pub fn without_views(&self) -> Self {
        Self {
            client: self.client.clone(),
            namespaces: self.namespaces.clone(),
            validate: self.validate.clone(),
            cache: self.cache.clone(),
            debounce: self.debounce,
            identity: self.identity.clone(),
            confirms_manually: self.confirms_manually,
            warn_unreported: self.warn_unreported,
            views: Vec::new(),
        }
    }

    /// Also returns a channel that closes after the first attempt to report.
    pub fn spawn(self, current: Arc<ArcSwap<Loaded<T>>>) -> Result<(Follower<T>, oneshot::Receiver<()>)> {
        let loaded = current.load_full();
        let is_stale = loaded.source == Source::DiskCache || self.views.is_empty();
        let (state, states) = watch::channel(State { loaded: loaded.clone(), rejected: None, is_stale });
        let (handle, progress) = (self.client.connections()?.handle.clone(), watch::Sender::default());
        self.report(&progress, &loaded, None);
        if is_stale {
            progress.send_modify(|progress| (progress.revisions, progress.releases) = Default::default());
        }
        let (started, reported) = oneshot::channel();
        if let Some(identity) = self.identity.clone() {
            let reporter =
                Reporter::new(self.client.clone(), self.namespaces.clone(), identity, self.warn_unreported);
            handle.spawn(reporter.run(progress.subscribe(), started));
        }
        let task = handle.spawn(self.run(state, progress.clone(), current, loaded)).abort_handle();
        Ok((Follower { pid: runtime::pid(), states, task, progress }, reported))
    }

    /// Passes the decision about the content of `views` to the reporter.
    fn report(&self, progress: &watch::Sender<Progress>, loaded: &Loaded<T>, rejection: Option<String>) {
        progress.send_modify(|progress| {
            if rejection.is_none() {
                progress.releases = self.received().map(|(release, _)| release).collect();
            }
            progress.revisions = self.views.iter().map(PrefixView::revision).collect();
            (progress.rejection, progress.awaited) =
                (rejection, self.confirms_manually.then_some(loaded.revision));
        });
    }

    fn namespace(&self) -> &str {
        self.namespaces.last().expect("there is at least one")
    }

    pub async fn connect(&mut self) -> Result<()> {
        self.views.clear();
        for namespace in &self.namespaces {
            match layer::open(&self.client, namespace).await {
                Err(error) if is_too_large(&error) => return Err(error.with_kind(ErrorKind::InvalidConfig)),
                view => self.views.push(view?),
            }
        }
        Ok(())
    }

    /// Returns the release and the items of each namespace.
    fn received(&self) -> impl Iterator<Item = (i64, Items)> {
        self.namespaces
            .iter()
            .zip(&self.views)
            .map(|(name, view)| layer::read(name, view, self.identity.as_ref()))
    }

    fn layers(&self) -> BTreeMap<String, Items> {
        self.namespaces.iter().cloned().zip(self.received().map(|(_, items)| items)).collect()
    }

    /// Builds the configuration from `views`, which holds a local copy of each namespace's keys.
    pub async fn load(&self, old: Option<&Loaded<T>>) -> Result<Loaded<T>> {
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

    pub async fn load_cached(&self) -> Option<Loaded<T>> {
        let cached = self.cache.as_ref()?.read()?;
        let known = self.client.cluster_id();
        if known != 0 && known != cached.cluster_id {
            return None;
        }
        self.decode(cached.layers, cached.revision, Source::DiskCache, None).await.ok()
    }

    pub fn store(&self, loaded: &Loaded<T>) {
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
        progress: watch::Sender<Progress>,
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
            let mut is_size_reported = false;
            while self.views.len() != self.namespaces.len() {
                match self.connect().await {
                    Ok(()) => backoff.reset(),
                    Err(error) if error.kind() == ErrorKind::Closed => return,
                    Err(error) if is_too_large(&error) => {
                        refused = None;
                        self.views.clear();
                        if !std::mem::replace(&mut is_size_reported, true) {
                            // The revision that made it too large is unknown.
                            report_rejection(&state, Rejection { revision: loaded.revision, error });
                        }
                        tokio::time::sleep(REREAD_PAUSE + backoff.next()).await;
                    }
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
            // A release for other readers, or the return to the running one, needs no validation.
            let is_running = loaded.source == Source::Live && self.layers() == loaded.layers;
            let outcome = if is_running { Ok(None) } else { self.load(Some(&loaded)).await.map(Some) };
            let rejection = outcome.as_ref().err().map(|error| error.message().to_owned());
            match outcome {
                Ok(fresh) => {
                    refused = None;
                    let fresh =
                        fresh.filter(|fresh| fresh.tree != loaded.tree || loaded.source != Source::Live);
                    let has_changed = fresh.is_some();
                    if let Some(fresh) = fresh {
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
                        let revision = self.views.iter().map(PrefixView::revision).max().unwrap_or(0);
                        report_rejection(&state, Rejection { revision, error });
                    }
                }
            }
            self.report(&progress, &loaded, rejection);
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
