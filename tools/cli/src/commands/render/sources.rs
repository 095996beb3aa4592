//! The parts of the store that templates use, each with a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::recipes::config::{ConfigBuilder, ConfigChange, ConfigEvent, ConfigWatch, Secrets};
use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::registry::{Layout, ServiceView};
use folkmoot_client::unstable::{Position, PrefixView, Sightings, ViewEvent};
use folkmoot_client::{Client, ErrorKind, Get, KeyValue, Keys};
use futures_util::FutureExt as _;
use futures_util::future::{join_all, select_all};
use minijinja::Value;
use serde_json::{Map, Value as Json};

use super::namespace::{Listing, NamespaceFeed, expired_at, usable};
use super::values::{from_bytes, from_tree};
use crate::commands::config::note_event;
use crate::failure::{Failure, Result};
use crate::output::note;

/// Pause before a watch that has failed is read again.
const WATCH_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Templates that name this many services of a namespace follow all of it, as those that call `services()` do.
const SERVICE_FEEDS_MAX: usize = 64;
/// Replaces the error of a source for publishers. That error has its name, which a template can compute from a secret.
const UNREADABLE: &str =
    "template uses a namespace, service or key that cannot be read, see the log of render";

/// A function of templates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Config,
    Service,
    Services,
    Key,
    Keys,
}

/// A function, and its namespace, key or prefix.
pub type Source = (Kind, String);

fn keys_of((kind, name): &Source) -> Keys {
    if *kind == Kind::Key { Keys::one(name) } else { Keys::prefix(name) }
}

/// Returns the namespace and the service, if a source reads the registry.
fn registry_of((kind, name): &Source) -> Option<(Layout, Option<&str>)> {
    if !matches!(kind, Kind::Service | Kind::Services) {
        return None;
    }
    let (namespace, service) = name.strip_prefix("services/")?.split_once('/')?;
    Some((Layout::of(namespace), service.strip_suffix('/')))
}

/// Returns the source of `services(namespace)`.
pub fn services_in(namespace: &str) -> Source {
    (Kind::Services, format!("services/{namespace}/"))
}

fn note_skipped(count: u64) {
    if count > 0 {
        note(&format!("invalid instance records skipped; count={count}"));
    }
}

/// Returns the reader of a namespace.
type Reader<'a> = &'a (dyn Fn(&Client, &str) -> ConfigBuilder<Json> + Sync);

struct ConfigFeed {
    watch: ConfigWatch<Json>,
    current: ConfigChange<Json>,
    /// Whether `current` awaits its first verdict.
    is_checking: bool,
    /// Whether a rejected release may get another try.
    may_retry: bool,
    /// `current` with its secrets hidden, once that was needed.
    masked: Option<Json>,
}

struct KeysFeed {
    view: PrefixView,
    sightings: Sightings,
    /// The keys of the last update.
    last: Vec<KeyValue>,
}

enum Feed {
    Config(ConfigFeed),
    Keys(Box<KeysFeed>),
    Service(Box<ServiceView>),
    Namespace(Box<NamespaceFeed>),
}

pub struct Sources<'a> {
    store: Client,
    reader: Reader<'a>,
    feeds: BTreeMap<Source, Feed>,
    /// The registry namespaces that this update has used so far, by the source of their `services()`.
    listings: BTreeMap<Source, Arc<Listing>>,
    /// The registry namespaces that are forbidden or too large as a whole.
    unlistable: BTreeSet<String>,
    /// Revision at which all keys of this update are read; 0 before the first read.
    revision: i64,
    /// Whether a watch began after that revision, and so misses the changes between.
    has_gap: bool,
    has_failed_read: bool,
}

impl<'a> Sources<'a> {
    pub fn new(store: Client, reader: Reader<'a>) -> Self {
        Self {
            store,
            reader,
            feeds: BTreeMap::new(),
            listings: BTreeMap::new(),
            unlistable: BTreeSet::new(),
            revision: 0,
            has_gap: false,
            has_failed_read: false,
        }
    }

    /// Starts an update: the next values are current.
    pub fn refresh(&mut self) {
        self.revision = 0;
        self.has_gap = false;
        self.has_failed_read = false;
        self.listings.clear();

        // A namespace whose watch is behind would have to be read.
        for feed in self.feeds.values_mut().filter(|feed| matches!(feed, Feed::Namespace(_))) {
            while feed.changed().now_or_never().is_some() {}
        }
    }

    /// Returns the registry namespaces that are followed as a whole, by their names.
    ///
    /// Leaves out those that are incomplete or can't be read. The templates may no longer use them, and otherwise
    /// request their services one by one.
    pub async fn listings(&mut self) -> Vec<(String, Arc<Listing>)> {
        let is_complete = |feed: &Feed| matches!(feed, Feed::Namespace(feed) if !feed.is_partial());
        let complete = self.feeds.iter().filter(|(_, feed)| is_complete(feed));
        let sources: Vec<_> = complete.map(|(source, _)| source.clone()).collect();

        let mut listings = Vec::new();
        for source in sources {
            if let Some((layout, _)) = registry_of(&source)
                && let Ok(listing) = self.listing(&source).await
            {
                listings.push((layout.namespace().to_owned(), listing));
            }
        }
        listings
    }

    /// Starts to follow the whole namespace if `wanted` has many of its services. Returns whether it has started any.
    pub async fn widen(&mut self, wanted: &[Source]) -> bool {
        let mut counts = BTreeMap::<_, usize>::new();
        for (layout, _) in
            wanted.iter().filter_map(registry_of).filter(|(layout, _)| !layout.is_of_framework())
        {
            *counts.entry(layout.namespace().to_owned()).or_default() += 1;
        }

        let feeds_before = self.feeds.len();
        for (namespace, count) in counts {
            let source = services_in(&namespace);
            if count < SERVICE_FEEDS_MAX
                || self.feeds.contains_key(&source)
                || self.unlistable.contains(&namespace)
            {
                continue;
            }
            match NamespaceFeed::open(&self.store, Layout::of(&namespace)).await {
                Ok(feed) if !feed.is_partial() => {
                    note_skipped(feed.skipped());
                    self.add(source, Feed::Namespace(Box::new(feed)));
                }
                // The reads of the services will report it.
                Err(error)
                    if !matches!(
                        error.kind(),
                        ErrorKind::PermissionDenied | ErrorKind::ResourceExhausted
                    ) => {}
                _ => _ = self.unlistable.insert(namespace),
            }
        }
        self.feeds.len() > feeds_before
    }

    fn add(&mut self, source: Source, feed: Feed) {
        self.feeds.insert(source, feed);
        // The first read of keys fixes the revision of an update. A watch that opens later misses the changes in
        // between, so `changed` must start another update.
        let is_revision_fixed = self.revision > 0;
        self.has_gap |= is_revision_fixed;
    }

    /// Returns the value of a source, and follows it from now on. A missing key and an empty namespace are undefined.
    pub async fn value(&mut self, source: &Source) -> Result<Value> {
        let value = self.read(source).await;
        self.has_failed_read |= value.is_err();
        value
    }

    async fn read(&mut self, source: &Source) -> Result<Value> {
        if !self.feeds.contains_key(source) {
            let feed = self.open(source).await?;
            self.add(source.clone(), feed);
        }

        if let Feed::Config(ConfigFeed { current, .. }) = &self.feeds[source] {
            let is_empty = current.new.as_object().is_none_or(Map::is_empty);
            return Ok(if is_empty { Value::UNDEFINED } else { from_tree(&current.new) });
        }

        // Keys are read from the store at one revision, and not from their watches. These advance one by one, so their
        // contents could show half a transaction.
        match registry_of(source) {
            Some((layout, Some(service))) => self.service(source, &layout, service).await,
            Some((_, None)) => Ok(self.listing(source).await?.names()),
            None => self.keys(source).await,
        }
    }

    /// Returns the value of a source with its secrets hidden; `None` if it has none.
    pub async fn masked(&mut self, source: &Source) -> Result<Option<Value>> {
        let Some(Feed::Config(feed)) = self.feeds.get_mut(source) else { return Ok(None) };
        if feed.masked.is_none() {
            let config = self.store.config(&source.1);
            let secrets = match config.secrets().await {
                // A user who may read only the items can't see the schema.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    config.items().await.map(|(items, _)| Secrets::of_ciphertexts(&items))
                }
                secrets => secrets,
            };
            self.has_failed_read |= secrets.is_err();

            let mut tree = Json::clone(&feed.current.new);
            secrets?.hide_tree(&mut tree);
            feed.masked = Some(tree);
        }
        Ok(feed.masked.as_ref().filter(|masked| **masked != *feed.current.new).map(from_tree))
    }

    /// Returns the value of a key, or the values below a prefix by the rest of their keys.
    async fn keys(&mut self, source: &Source) -> Result<Value> {
        let response = self.store.get_bounded(Get::new(keys_of(source)).at_revision(self.revision)).await?;
        // The first read of an update fixes the revision for the later ones.
        if self.revision == 0 {
            self.revision = response.header.revision;
        }

        let Some(Feed::Keys(feed)) = self.feeds.get_mut(source) else { unreachable!("is a source of keys") };
        let position = Position::of(&self.store, self.revision);
        if feed.sightings.is_missing(&source.1, !response.kvs.is_empty(), position) {
            let advice = "restore them, or restart render";
            note(&format!(
                "the store was replaced and lacks keys, keeping their last values: {advice}; key={:?}",
                source.1
            ));
        } else {
            feed.last = response.kvs;
        }

        let (Kind::Keys, prefix) = source else {
            return Ok(feed.last.first().map_or(Value::UNDEFINED, |kv| from_bytes(&kv.value)));
        };

        let mut pairs = Vec::new();
        for kv in &feed.last {
            let name = std::str::from_utf8(&kv.key[prefix.len()..])
                .map_err(|_| Failure::new(format!("key is not UTF-8; key={}", kv.key.escape_ascii())))?;
            pairs.push((name, from_bytes(&kv.value)));
        }
        Ok(Value::from_pairs(pairs))
    }

    /// Returns the usable instances of a service that has a watch of its own.
    async fn service(&mut self, source: &Source, layout: &Layout, service: &str) -> Result<Value> {
        let Feed::Service(view) = &self.feeds[source] else { unreachable!("is a source of one service") };
        let (revision, mut instances) = layout.get_at(&self.store, Some(service), self.revision).await?;
        // The first read of an update fixes the revision of all its later reads.
        self.revision = revision;
        if !instances.iter().any(Instance::takes_calls) {
            instances.extend(expired_at(&self.store, layout, Some(service), view, revision).await?);
        }
        Ok(usable(&instances))
    }

    /// Returns the services of a namespace at the revision of this update.
    async fn listing(&mut self, source: &Source) -> Result<Arc<Listing>> {
        if let Some(listing) = self.listings.get(source) {
            return Ok(listing.clone());
        }

        let Some(Feed::Namespace(feed)) = self.feeds.get_mut(source) else { unreachable!("is a namespace") };
        let (revision, listing) = feed.listing_at(&self.store, self.revision).await?;
        self.revision = revision;
        self.listings.insert(source.clone(), listing.clone());
        Ok(listing)
    }

    /// Opens the watch of a source. The first release of a configuration needs a verdict.
    async fn open(&self, source: &Source) -> Result<Feed> {
        let (kind, name) = source;
        if let Some((layout, service)) = registry_of(source) {
            if layout.is_of_framework() {
                return Err(Failure::new(
                    "templates cannot read the namespace of a framework, use the agent",
                ));
            }
            if service.is_none() {
                let feed = NamespaceFeed::open(&self.store, layout).await?;
                note_skipped(feed.skipped());
                return Ok(Feed::Namespace(Box::new(feed)));
            }
            let view = ServiceView::open(&self.store, &layout, service).await?;
            note_skipped(view.registered().skipped());
            return Ok(Feed::Service(Box::new(view)));
        }

        if *kind == Kind::Config {
            let mut watch = (self.reader)(&self.store, name).open().await?;
            let ConfigEvent::Changed(current) = watch.next().await? else {
                unreachable!("the first event is a change")
            };
            return Ok(Feed::Config(ConfigFeed {
                watch,
                current,
                is_checking: true,
                may_retry: false,
                masked: None,
            }));
        }

        let view = PrefixView::of_keys(&self.store, keys_of(source)).await?;
        Ok(Feed::Keys(Box::new(KeysFeed { view, sightings: Sightings::default(), last: Vec::new() })))
    }

    /// Ends the watches of the sources that are no longer used.
    pub fn retain(&mut self, is_used: impl Fn(&Source) -> bool) {
        self.feeds.retain(|source, _| is_used(source));
    }

    /// Waits until a value changes. May be dropped and called again.
    pub async fn changed(&mut self) {
        // A watch that began after the revision of the last update may have missed a change.
        if std::mem::take(&mut self.has_gap) {
            return;
        }

        // While a release is being checked, only the feeds of keys are polled. A second release in the same update
        // would share its verdict, so a bad one could cause the rejection of another namespace's.
        let is_checking = self.is_checking();
        let feeds = self.feeds.values_mut().filter(|feed| !is_checking || !matches!(feed, Feed::Config(_)));
        let changes: Vec<_> = feeds.map(|feed| Box::pin(feed.changed())).collect();
        if changes.is_empty() {
            return std::future::pending().await;
        }
        select_all(changes).await;
    }

    fn configs(&mut self) -> impl Iterator<Item = &mut ConfigFeed> {
        self.feeds.values_mut().filter_map(|feed| match feed {
            Feed::Config(config) => Some(config),
            Feed::Keys(_) | Feed::Service(_) | Feed::Namespace(_) => None,
        })
    }

    /// Returns whether the values of any configuration await their first verdict.
    fn is_checking(&mut self) -> bool {
        self.configs().any(|config| config.is_checking)
    }

    /// Reports to publishers that the current values are in effect.
    pub async fn accept(&mut self) {
        for config in self.configs() {
            config.is_checking = false;
            config.watch.confirm(&config.current, Ok(())).await;
        }
    }

    /// Reports a failed update to the publishers, and returns whether a configuration has fallen back to its last good
    /// values. The caller then updates the files again.
    ///
    /// The suspects are the releases being checked, which have no verdict yet. If there are none, all releases are
    /// suspects. With `may_retry`, [`Self::retry`] gives the rejected releases another try.
    pub async fn reject(&mut self, reason: &str, may_retry: bool) -> bool {
        let reason = if self.has_failed_read { UNREADABLE } else { reason };
        let unchecked_releases = self.configs().filter(|config| config.is_checking).count();
        // At the start, all namespaces are checked together, so a good release may be rejected with a bad one.
        let is_cause_unclear = unchecked_releases > 1;

        for feed in self.feeds.values_mut() {
            let Feed::Config(config) = feed else { continue };
            let is_suspect = config.is_checking || unchecked_releases == 0;
            if !is_suspect {
                continue;
            }

            config.is_checking = false;
            let verdict = Err(reason.to_owned());
            let has_fallback = config.watch.confirm(&config.current, verdict).await;
            if has_fallback {
                config.may_retry = may_retry || is_cause_unclear;
                // The watch delivers the last good values as its next change, which needs a verdict too.
                feed.changed().await;
            }
        }

        // The loop has ended all earlier health check periods, so only a fallback can await a verdict now.
        self.is_checking()
    }

    /// Requests another try of the rejected releases that may have one.
    pub async fn retry(&mut self) {
        for config in self.configs() {
            if std::mem::take(&mut config.may_retry) {
                config.watch.retry().await;
            }
        }
    }

    /// Ends the reports of all configuration readers, so that publishers do not wait for them.
    pub async fn withdraw(&mut self) {
        join_all(self.configs().map(|config| config.watch.withdraw())).await;
    }
}

impl Feed {
    /// Waits for the next change. A new configuration becomes current, and needs a verdict. Errors are noted and
    /// retried.
    async fn changed(&mut self) {
        loop {
            let result = match self {
                Self::Config(config) => match config.watch.next().await {
                    Ok(ConfigEvent::Changed(change)) => {
                        config.current = change;
                        config.masked = None;
                        config.is_checking = true;
                        return;
                    }
                    other => other.map(|event| note_event(&event)),
                },
                Self::Namespace(feed) => match feed.next().await {
                    Ok(ViewEvent::Change(change)) => return note_skipped(change.skipped),
                    other => other.map(drop),
                },
                Self::Service(view) => match view.next().await {
                    Ok(ViewEvent::Change(change)) => return note_skipped(change.skipped),
                    other => other.map(drop),
                },
                Self::Keys(keys) => match keys.view.next().await {
                    Ok(ViewEvent::Change(change)) => return note_skipped(change.skipped),
                    other => other.map(drop),
                },
            };

            if let Err(error) = result {
                note(&format!("watch failed, files may be stale: {}", error.message()));
                tokio::time::sleep(WATCH_RETRY_PAUSE).await;
            }
        }
    }
}
