//! Keeps a view current: the watch, the addresses of host names, and the cache on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::recipes::registry::{Instance, Registry, ServiceEvent};
use folkmoot_client::{Client, KeyValue, ViewEvent};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize, Serializer};
use tokio::time::{sleep, timeout};

use super::{Entry, Namespace, Service, View};
use crate::Result;
use crate::disk::{self, DataDir};
use crate::metrics::INVALID_RECORDS;

const SECOND: Duration = Duration::from_secs(1);
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
const LOOKUPS_MAX: usize = 16;

/// The file of a namespace.
#[derive(Serialize, Deserialize)]
struct Cache<S> {
    /// When the view was last known to be current.
    current_at: SystemTime,
    index: u64,
    names_index: u64,
    absent_index: u64,
    services: Vec<S>,
}

/// Writes name, index and entries without copying them.
struct SharedService(Arc<Service>);

impl Serialize for SharedService {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let entries: Vec<&Entry> = self.0.entries.iter().map(Arc::as_ref).collect();
        (&self.0.name, self.0.index, entries).serialize(serializer)
    }
}

impl Namespace {
    /// Gives an instance the name under which its namespace is exported.
    fn exported(&self, mut instance: Instance) -> Instance {
        instance.namespace.clone_from(&self.name);
        instance
    }

    pub(crate) fn load(&self, disk: &DataDir) {
        let cache = disk::read::<Cache<(String, u64, Vec<Entry>)>>(&disk.views.file(self.layout.namespace()));
        let Some(Cache { current_at, index, names_index, absent_index, services }) = cache else { return };
        let mut view = View {
            index,
            names_index,
            absent_index,
            stale_since: Some(current_at),
            is_ready: true,
            has_dotted_names: self.layout.is_foreign(),
            ..View::default()
        };
        let services = services.into_iter().map(|(name, index, entries)| {
            let emptied = entries.is_empty().then(Instant::now);
            let entries = entries
                .into_iter()
                .map(|entry| Arc::new(Entry { instance: self.exported(entry.instance), ..entry }))
                .collect();
            (name.to_ascii_lowercase(), Service { name, entries, index, emptied, ..Service::default() })
        });
        view.publish(services.collect());
        self.view.send_replace(view);
    }

    pub(crate) async fn save(&self, disk: &DataDir) {
        let view = self.view.subscribe();
        if !view.borrow().is_ready {
            return;
        }
        let content = move || {
            let View { index, names_index, absent_index, stale_since, ref services, .. } = *view.borrow();
            let services = services.values().cloned().map(SharedService).collect();
            let current_at = stale_since.unwrap_or_else(SystemTime::now);
            Some(Cache { current_at, index, names_index, absent_index, services })
        };
        // A failure is logged, and the view in memory stays usable.
        let _ = disk.views.write(self.layout.namespace(), content).await;
    }

    /// Runs for the life of the agent.
    pub(crate) async fn maintain(self: Arc<Self>, client: Client, disk: DataDir) {
        let follow = async {
            let mut reported = None;
            loop {
                let Err(error) = self.follow(&client).await;
                if self.set_stale(true) | (reported.replace(error.kind()) != Some(error.kind())) {
                    tracing::warn!(%error, namespace = self.name, "cannot read the registry, will retry");
                }
                sleep(SECOND).await;
            }
        };
        let save = async {
            let mut view = self.view.subscribe();
            loop {
                // The timer repeats a failed write, and keeps the age in the file close to the truth.
                let _ = timeout(600 * SECOND, view.changed()).await;
                let start = Instant::now();
                self.save(&disk).await;
                sleep((start.elapsed() * 20).clamp(SECOND / 10, 5 * SECOND)).await;
            }
        };
        let refresh = async {
            loop {
                sleep(RESOLVE_EVERY).await;
                self.view.send_if_modified(|view| view.purge(Instant::now()));
                self.resolve(Entry::has_host_name).await;
            }
        };
        let resolve_new = async {
            let (mut view, mut seen) = (self.view.subscribe(), 0);
            while view.changed().await.is_ok() {
                let since = std::mem::replace(&mut seen, view.borrow().index);
                self.resolve(|entry| entry.index > since && entry.ip.is_none()).await;
                sleep(SECOND / 10).await;
            }
        };
        tokio::join!(follow, save, refresh, resolve_new);
    }

    /// Uses the keys directly, because a subscription would keep a second copy of each instance.
    async fn follow(&self, client: &Client) -> folkmoot_client::Result<Infallible> {
        let read = |kv: &KeyValue| {
            let instance = self.layout.read(kv).map(|instance| self.exported(instance));
            INVALID_RECORDS.add(instance.is_none().into());
            instance
        };
        let names = |kv: &KeyValue| {
            let (service, id) = self.layout.names(&kv.key)?;
            Some((service.to_owned(), id.to_owned()))
        };
        let mut keys = self.layout.view(client, None).await?;
        let (put, removed) = self.view.borrow().difference(keys.values().filter_map(read));
        self.view.send_modify(|view| view.apply(keys.revision(), put, &removed));
        if !self.view.borrow().is_ready {
            let _ = timeout(2 * SECOND, self.resolve(Entry::has_host_name)).await;
        }
        self.view.send_modify(|view| (view.is_ready, view.stale_since) = (true, None));
        loop {
            match keys.next().await? {
                ViewEvent::Change(change) => {
                    let mut put = Vec::new();
                    let mut removed: Vec<_> = change.gone.iter().filter_map(names).collect();
                    for kv in &change.put {
                        match read(kv) {
                            Some(instance) => put.push(instance),
                            None => removed.extend(names(kv)),
                        }
                    }
                    self.view.send_modify(|view| view.apply(change.revision, put, &removed));
                }
                ViewEvent::Reset => {}
                ViewEvent::Stale => {
                    self.set_stale(true);
                    tracing::warn!(namespace = self.name, "store unreachable, answering from the last view");
                }
                ViewEvent::Fresh => {
                    self.set_stale(false);
                    tracing::info!(namespace = self.name, "store reachable again");
                }
            }
        }
    }

    /// Returns whether this was a change.
    fn set_stale(&self, is_stale: bool) -> bool {
        self.view.send_if_modified(|view| {
            let since = is_stale.then(|| view.stale_since.unwrap_or_else(SystemTime::now));
            std::mem::replace(&mut view.stale_since, since) != since
        })
    }

    /// Looks up the hosts of the selected entries. A name keeps its last address if the lookup fails.
    async fn resolve(&self, selects: impl Fn(&Entry) -> bool) {
        let mut services_by_host = BTreeMap::<String, BTreeSet<String>>::new();
        for entry in self.view.borrow().entries().filter(|entry| selects(entry)) {
            services_by_host
                .entry(entry.instance.host.clone())
                .or_default()
                .insert(entry.instance.service.clone());
        }
        let lookup = |(host, services): (String, BTreeSet<String>)| async move {
            let found = crate::os::lookup(&host).await;
            // The lowest address is stable if the name server rotates them, and prefers IPv4.
            let ips = found.into_iter().flatten();
            let Some(ip) = ips.filter(|ip| !ip.is_unspecified()).min() else { return };
            for service in services {
                self.view.send_if_modified(|view| view.set_ip(&service, &host, ip));
            }
        };
        stream::iter(services_by_host).for_each_concurrent(LOOKUPS_MAX, lookup).await;
    }

    /// Waits until one service, or all, are at least as new in the view as they are in the store now.
    pub(crate) async fn catch_up(&self, registry: &Registry, service: Option<&str>) -> Result<()> {
        let spelling =
            service.map(|name| self.view.borrow().service(name).map_or(name, |known| &known.name).to_owned());
        let snapshot = match &spelling {
            Some(service) => registry.subscribe(service).await?.next().await?,
            None => registry.subscribe_all().await?.next().await?,
        };
        let ServiceEvent::Snapshot { instances, revision } = snapshot else { unreachable!("R-5") };
        let instances: Vec<_> = instances.into_iter().map(|instance| self.exported(instance)).collect();
        // The view's revision advances only with a change in its namespace, so equal content must count too.
        let is_current = |view: &View| {
            let is_covered =
                |entry: &&Arc<Entry>| spelling.as_ref().is_none_or(|name| *name == entry.instance.service);
            let has = |instance: &Instance| view.instance(&instance.service, &instance.id) == Some(instance);
            view.revision >= revision
                || (instances.iter().all(has) && view.entries().filter(is_covered).count() == instances.len())
        };
        let _ = self.view.subscribe().wait_for(is_current).await;
        Ok(())
    }
}
