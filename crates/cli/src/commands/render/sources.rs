//! The parts of the store that templates use, each with a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folkmoot_client::recipes::config::{ConfigChange, ConfigEvent, ConfigWatch};
use folkmoot_client::recipes::registry::{Health, Layout};
use folkmoot_client::{Client, Get, Keys, PrefixView, ViewEvent};
use futures_util::future::{join_all, select_all};
use serde_json::Value;

use crate::commands::config::{ReaderArgs, note_event};
use crate::commands::registry::document;
use crate::failure::{Failure, Result};
use crate::output::note;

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
    let names = name.strip_prefix("services/").filter(|_| matches!(kind, Kind::Service | Kind::Services))?;
    let (namespace, service) = names.split_once('/')?;
    Some((Layout::of(namespace), service.strip_suffix('/')))
}

fn note_skipped(count: u64) {
    if count > 0 {
        note(&format!("invalid instance records skipped; count={count}"));
    }
}

enum Feed {
    Config(ConfigWatch<Value>, ConfigChange<Value>),
    Keys(Box<PrefixView>),
}

pub struct Sources<'a> {
    store: Client,
    reader: &'a ReaderArgs,
    feeds: BTreeMap<Source, Feed>,
    /// Revision at which all keys of this update are read; 0 before the first read.
    revision: i64,
    /// Whether a watch began after that revision, and so misses the changes between.
    has_gap: bool,
}

impl<'a> Sources<'a> {
    pub fn new(store: Client, reader: &'a ReaderArgs) -> Self {
        Self { store, reader, feeds: BTreeMap::new(), revision: 0, has_gap: false }
    }

    /// Starts an update: the next values are current.
    pub fn refresh(&mut self) {
        (self.revision, self.has_gap) = (0, false);
    }

    /// Returns the value of a source, and follows it from now on. A missing key and an empty namespace are null.
    pub async fn value(&mut self, source: &Source) -> Result<Value> {
        if !self.feeds.contains_key(source) {
            self.feeds.insert(source.clone(), self.open(source).await?);
            self.has_gap |= self.revision > 0;
        }
        if let Feed::Config(_, current) = &self.feeds[source] {
            return Ok(current.new.as_object().filter(|tree| !tree.is_empty()).cloned().into());
        }
        // The watches advance one by one, so their contents could show half a transaction.
        if let Some((layout, service)) = registry_of(source) {
            return self.registered(&layout, service).await;
        }
        let response = self.store.get_bounded(Get::new(keys_of(source)).at_revision(self.revision)).await?;
        if self.revision == 0 {
            self.revision = response.header.revision;
        }
        let mut kvs = response.kvs.iter();
        Ok(match source {
            (Kind::Keys, prefix) => {
                kvs.map(|kv| (String::from_utf8_lossy(&kv.key[prefix.len()..]), kv.value_text())).collect()
            }
            _ => kvs.next().map(|kv| kv.value_text()).into(),
        })
    }

    /// Returns the usable instances of a service, or the names of all services.
    async fn registered(&mut self, layout: &Layout, service: Option<&str>) -> Result<Value> {
        let (revision, mut instances) = layout.get_at(&self.store, service, self.revision).await?;
        self.revision = revision;
        if service.is_none() {
            let names: BTreeSet<_> = instances.into_iter().map(|one| one.service).collect();
            return Ok(Value::from_iter(names));
        }

        instances.retain(|one| one.weight > 0);
        let is_any_up = instances.iter().any(|one| one.health == Health::Up);
        let best = if is_any_up { Health::Up } else { Health::Degraded };
        Ok(instances.iter().filter(|one| one.health == best).map(document).collect())
    }

    async fn open(&self, source @ (kind, name): &Source) -> Result<Feed> {
        if let Some((layout, service)) = registry_of(source) {
            if layout.is_foreign() {
                return Err(Failure::new(
                    "templates cannot read the namespace of a framework, use the agent",
                ));
            }
            let view = layout.view(&self.store, service).await?;
            note_skipped(view.skipped());
            return Ok(Feed::Keys(Box::new(view)));
        }
        if *kind == Kind::Config {
            let mut config = self.reader.builder(&self.store, name).open().await?;
            let ConfigEvent::Changed(first) = config.next().await? else {
                unreachable!("the first event is a change")
            };
            return Ok(Feed::Config(config, first));
        }
        Ok(Feed::Keys(Box::new(PrefixView::of_keys(&self.store, keys_of(source)).await?)))
    }

    pub fn retain(&mut self, is_used: impl Fn(&Source) -> bool) {
        self.feeds.retain(|source, _| is_used(source));
    }

    /// Waits until a value changes. May be dropped and called again.
    pub async fn changed(&mut self) {
        if std::mem::take(&mut self.has_gap) {
            return;
        }
        if self.feeds.is_empty() {
            return std::future::pending().await;
        }
        select_all(self.feeds.values_mut().map(|feed| Box::pin(feed.changed()))).await;
    }

    fn configs(&self) -> impl Iterator<Item = (&ConfigWatch<Value>, i64)> {
        self.feeds.values().filter_map(|feed| match feed {
            Feed::Config(config, current) => Some((config, current.revision)),
            Feed::Keys(_) => None,
        })
    }

    /// Reports to publishers whether the current values are in effect.
    pub fn confirm(&self, outcome: &std::result::Result<(), String>) {
        self.configs().for_each(|(config, revision)| config.confirm(revision, outcome.clone()));
    }

    pub async fn withdraw(&self) {
        join_all(self.configs().map(|(config, _)| config.withdraw())).await;
    }
}

impl Feed {
    async fn changed(&mut self) {
        loop {
            let result = match self {
                Self::Config(config, current) => match config.next().await {
                    Ok(ConfigEvent::Changed(change)) => return *current = change,
                    other => other.map(|event| note_event(&event)),
                },
                Self::Keys(view) => match view.next().await {
                    Ok(ViewEvent::Change(change)) => return note_skipped(change.skipped),
                    other => other.map(drop),
                },
            };
            if let Err(error) = result {
                note(&format!("watch failed, files may be stale: {}", error.message()));
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
        }
    }
}
