//! Follows all services of a registry namespace with one watch, and converts only those that have changed.
//!
//! An update shows the store at one revision. So it uses the watch's records only after it has checked that they are
//! those of this revision, and otherwise reads the namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::ViewEvent;
use folkmoot_client::unstable::registry::{Layout, ServiceView};
use folkmoot_client::{Client, Error, Get};
use minijinja::Value;
use minijinja::value::Serde;

use crate::commands::registry::document;

/// The services of a namespace at one revision.
#[derive(Clone)]
pub struct Listing {
    layout: Layout,
    /// The result of `service(NAME)` for each service that has a record.
    services: BTreeMap<String, Value>,
}

impl Listing {
    /// Returns the result of `services()`.
    pub fn names(&self) -> Value {
        self.services.keys().map(String::as_str).collect()
    }

    /// Returns the result of `service(NAME)`; `None` if the name is invalid.
    pub fn service(&self, name: &str) -> Option<Value> {
        let absent = || self.layout.keys(Some(name)).is_ok().then(|| usable(&[]));
        self.services.get(name).cloned().or_else(absent)
    }

    /// Replaces a service. Its expired instances count only if no registered one takes calls.
    fn set(&mut self, name: String, mut instances: Vec<Instance>, expired: Option<Vec<Instance>>) {
        if !instances.iter().any(Instance::takes_calls) {
            instances.extend(expired.into_iter().flatten());
        }
        if instances.is_empty() {
            self.services.remove(&name);
        } else {
            self.services.insert(name, usable(&instances));
        }
    }
}

/// Returns the instances that are up, or else those that are degraded.
pub fn usable(instances: &[Instance]) -> Value {
    let weighted = || instances.iter().filter(|instance| instance.weight > 0);
    let is_any_up = weighted().any(|instance| instance.health == Health::Up);
    let best = if is_any_up { Health::Up } else { Health::Degraded };
    weighted().filter(|instance| instance.health == best).map(|instance| Serde(document(instance))).collect()
}

/// Returns the expired instances of one service, or of all, that are in use at a revision.
pub async fn expired_at(
    store: &Client,
    layout: &Layout,
    service: Option<&str>,
    view: &ServiceView,
    revision: i64,
) -> Result<Vec<Instance>, Error> {
    // The watch may not have seen the expiry yet, and the history may be compacted since it has.
    let mut expired = layout.expired_at(store, service, revision).await?;
    expired.extend(view.expired().filter_map(|kv| layout.read(kv)));
    let by_name = expired.into_iter().map(|one| ((one.service.clone(), one.id.clone()), one));
    Ok(BTreeMap::from_iter(by_name).into_values().collect())
}

fn by_service(instances: impl IntoIterator<Item = Instance>) -> BTreeMap<String, Vec<Instance>> {
    let mut services = BTreeMap::<_, Vec<_>>::new();
    for instance in instances {
        services.entry(instance.service.clone()).or_default().push(instance);
    }
    services
}

/// The number of keys in the namespace at a revision. Unlike the view, it includes those that are no valid records.
#[derive(Clone, Copy, Default)]
struct KeyCount {
    revision: i64,
    keys: i64,
}

pub struct NamespaceFeed {
    layout: Layout,
    view: ServiceView,
    /// The content of `view`, except for the services in `outdated`.
    listing: Arc<Listing>,
    outdated: BTreeSet<String>,
    /// Kept because the revision of a quiet view gets compacted.
    counted: KeyCount,
}

impl NamespaceFeed {
    pub async fn open(store: &Client, layout: Layout) -> Result<Self, Error> {
        let view = ServiceView::open(store, &layout, None).await?;
        let names = view.values().filter_map(|kv| layout.names(&kv.key));
        let outdated = names.map(|(service, _)| service.to_owned()).collect();
        let listing = Arc::new(Listing { layout: layout.clone(), services: BTreeMap::new() });
        Ok(Self { layout, view, listing, outdated, counted: KeyCount::default() })
    }

    /// Returns how many records were invalid, too large or without room.
    pub fn skipped(&self) -> u64 {
        self.view.registered().skipped()
    }

    /// Returns whether valid records may be missing for lack of room.
    pub fn is_partial(&self) -> bool {
        self.view.registered().is_partial()
    }

    /// Waits for the next event. May be dropped and called again.
    pub async fn next(&mut self) -> Result<ViewEvent, Error> {
        let event = self.view.next().await?;
        match &event {
            ViewEvent::Change(change) => {
                let names = change.put.iter().chain(&change.gone).filter_map(|kv| self.layout.names(&kv.key));
                self.outdated.extend(names.map(|(service, _)| service.to_owned()));
            }
            ViewEvent::Reset => self.counted = KeyCount::default(),
            ViewEvent::Stale | ViewEvent::Fresh => {}
        }
        Ok(event)
    }

    /// Returns the services at a revision, or with 0 at the current one. Also returns that revision.
    pub async fn listing_at(&mut self, store: &Client, revision: i64) -> Result<(i64, Arc<Listing>), Error> {
        let keys = self.layout.keys(None)?;
        let watched = self.view.registered().revision();
        let later_puts = Get::new(keys.clone()).min_mod_revision(watched + 1).keys_only().limit(1);
        let later_puts = store.get(later_puts.at_revision(revision)).await?;
        let revision = if revision == 0 { later_puts.header.revision } else { revision };

        let may_be_current = watched <= revision && later_puts.kvs.is_empty() && !self.view.is_undecided();
        if may_be_current && self.counted.revision != watched {
            if watched == revision {
                self.counted = KeyCount { revision, keys: later_puts.count };
            } else if let Ok(then) = store.get(Get::new(keys).at_revision(watched).count_only()).await {
                // After an error, such as a compaction, the namespace is read instead.
                self.counted = KeyCount { revision: watched, keys: then.count };
            }
        }

        // A count ignores the filter. Without puts, only a deletion can have changed it.
        let has_same_keys = self.counted.revision == watched && self.counted.keys == later_puts.count;
        if may_be_current && has_same_keys {
            self.convert_outdated();
            return Ok((revision, self.listing.clone()));
        }
        Ok((revision, Arc::new(self.read(store, revision).await?)))
    }

    fn convert_outdated(&mut self) {
        let Self { layout, view, listing, outdated, .. } = self;
        if outdated.is_empty() {
            return;
        }

        let listing = Arc::make_mut(listing);
        let expired = view
            .expired()
            .filter(|kv| layout.names(&kv.key).is_some_and(|(service, _)| outdated.contains(service)));
        let mut expired = by_service(expired.filter_map(|kv| layout.read(kv)));
        for name in std::mem::take(outdated) {
            let records = view.registered().below(format!("{}{name}/", layout.prefix()));
            let instances = records.filter_map(|kv| layout.read(kv)).collect();
            let expired = expired.remove(&name);
            listing.set(name, instances, expired);
        }
    }

    /// Reads the whole namespace, for a revision that the watch is not at.
    async fn read(&self, store: &Client, revision: i64) -> Result<Listing, Error> {
        let (_, instances) = self.layout.get_at(store, None, revision).await?;
        let mut expired = by_service(expired_at(store, &self.layout, None, &self.view, revision).await?);
        let mut registered = by_service(instances);
        for name in expired.keys() {
            registered.entry(name.clone()).or_default();
        }

        let mut listing = Listing { layout: self.layout.clone(), services: BTreeMap::new() };
        for (name, instances) in registered {
            let expired = expired.remove(&name);
            listing.set(name, instances, expired);
        }
        Ok(listing)
    }
}
