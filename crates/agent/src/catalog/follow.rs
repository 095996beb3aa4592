//! Keeps a view current: the watch, the addresses of host names, and the cache on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::{Client, KeyValue, PrefixView, ViewEvent};
use futures_util::{StreamExt as _, stream};
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until, timeout};

use super::{Entry, Namespace, View};
use crate::Result;
use crate::disk::DataDir;
use crate::metrics::INVALID_RECORDS;

const SECOND: Duration = Duration::from_secs(1);
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
const LOOKUPS_MAX: usize = 16;
/// A round starts no lookup after this time, so that one service's slow names do not delay the next round.
const LOOKUP_ROUND: Duration = Duration::from_secs(2);
/// After a change that took this long to apply, further changes are collected for as long, and applied together.
const SLOW_CHANGE: Duration = Duration::from_millis(2);
/// An unchanged view is saved at this interval, which keeps the age in the cache close to the truth.
const SAVE_AGE_EVERY: Duration = Duration::from_secs(600);
/// Longest pause after a failed save. The next attempt writes the whole view.
const SAVE_RETRY_MAX: Duration = Duration::from_secs(30);

impl Namespace {
    /// Gives an instance the name under which its namespace is exported.
    fn exported(&self, mut instance: Instance) -> Instance {
        instance.namespace.clone_from(&self.name);
        instance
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
                let _ = timeout(SAVE_AGE_EVERY, view.changed()).await;
                let start = Instant::now();
                let mut pause = SECOND;
                while !self.save(&disk).await {
                    sleep(pause).await;
                    pause = (pause * 2).min(SAVE_RETRY_MAX);
                }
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
            let mut view = self.view.subscribe();
            let mut seen = 0;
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
        let mut keys = self.layout.view(&client.with_view_limit(self.bytes_max), None).await?;
        INVALID_RECORDS.add(keys.skipped());
        let (put, removed) = self.view.borrow().difference(keys.values().filter_map(|kv| self.read(kv)));
        self.view.send_modify(|view| {
            view.apply(keys.revision(), put, &removed);
            view.is_partial = keys.is_partial();
            // Without a cache, any service may have been deleted up to now. Its index must not go back.
            if !view.is_ready {
                view.index = view.index.max(keys.revision().unsigned_abs());
                view.names_index = view.index;
                view.absent_index = view.index;
            }
        });
        drop(removed);
        if !self.view.borrow().is_ready {
            let _ = timeout(2 * SECOND, self.resolve(Entry::has_host_name)).await;
        }
        self.view.send_modify(|view| (view.is_ready, view.stale_since) = (true, None));

        // A change costs time in proportion to its service, so a large and busy one would make the view fall behind.
        let mut changed = BTreeSet::new();
        let mut next_apply = Instant::now();
        loop {
            let start = Instant::now();
            if !changed.is_empty() && start >= next_apply {
                self.apply(&keys, std::mem::take(&mut changed));
                if start.elapsed() >= SLOW_CHANGE {
                    next_apply = Instant::now() + start.elapsed();
                }
            }
            let event = tokio::select! {
                event = keys.next() => event?,
                () = sleep_until(next_apply.into()), if !changed.is_empty() => continue,
            };
            self.view.send_if_modified(|view| {
                view.is_partial = keys.is_partial();
                false
            });

            match event {
                ViewEvent::Change(change) => {
                    INVALID_RECORDS.add(change.skipped);
                    changed.extend(change.put.iter().chain(&change.gone).map(|kv| kv.key.to_vec()));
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

    fn read(&self, kv: &KeyValue) -> Option<Instance> {
        self.layout.read(kv).map(|instance| self.exported(instance))
    }

    /// Copies the current state of the changed keys into the view.
    fn apply(&self, keys: &PrefixView, changed: BTreeSet<Vec<u8>>) {
        let mut put = Vec::new();
        let mut removed = Vec::new();
        for key in changed {
            match keys.get(&key).and_then(|kv| self.read(kv)) {
                Some(instance) => put.push(instance),
                None => {
                    removed.extend(self.layout.names(&key).map(|(service, id)| (service.into(), id.into())))
                }
            }
        }
        self.view.send_modify(|view| view.apply(keys.revision(), put, &removed));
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
            static OF_ALL_VIEWS: Semaphore = Semaphore::const_new(4 * LOOKUPS_MAX);
            let found = crate::os::lookup(&host, OF_ALL_VIEWS.acquire().await).await;
            // The lowest address is stable if the name server rotates them, and prefers IPv4.
            let ips = found.into_iter().flatten();
            let Some(ip) = ips.filter(|ip| !ip.is_unspecified()).min() else { return };
            for service in services {
                self.view.send_if_modified(|view| view.set_ip(&service, &host, ip));
            }
        };

        // Services take turns. The order within each is random, so that later rounds reach the remaining names.
        let mut hosts: Vec<_> = services_by_host.into_iter().collect();
        hosts.shuffle(&mut rand::rng());
        let mut counts = BTreeMap::<_, usize>::new();
        hosts.sort_by_cached_key(|(_, services)| {
            let ranks = services
                .iter()
                .map(|name| *counts.entry(name.clone()).and_modify(|count| *count += 1).or_default());
            ranks.min()
        });

        let end = Instant::now() + LOOKUP_ROUND;
        let mut hosts = hosts.into_iter();
        let in_time = std::iter::from_fn(|| hosts.next().filter(|_| Instant::now() < end));
        stream::iter(in_time).for_each_concurrent(LOOKUPS_MAX, lookup).await;
    }

    /// Waits until one service, or all, are at least as new in the view as they are in the store now.
    pub(crate) async fn catch_up(&self, client: &Client, service: Option<&str>) -> Result<()> {
        // Each holds two more copies of its view.
        static WHOLE_READS: Semaphore = Semaphore::const_new(1);
        let _permit = if service.is_none() { WHOLE_READS.acquire().await.ok() } else { None };

        let spelling =
            service.map(|name| self.view.borrow().service(name).map_or(name, |known| &known.name).to_owned());
        let stored = self.layout.view(&client.with_view_limit(self.bytes_max), spelling.as_deref()).await?;
        let revision = stored.revision();
        let instances: Vec<_> = stored.values().filter_map(|kv| self.read(kv)).collect();
        drop(stored);

        // The view's revision advances only with a change in its namespace, so equal content must count too.
        let is_current = |view: &View| {
            let is_covered = |instance: &&Instance| match &spelling {
                Some(name) => *name == instance.service,
                None => !self.may_lack_records(view, &instance.service),
            };
            let has = |instance: &Instance| view.instance(&instance.service, &instance.id) == Some(instance);
            let own = view.entries().map(|entry| &entry.instance).filter(is_covered);
            let stored = instances.iter().filter(is_covered);
            view.revision >= revision || (stored.clone().all(has) && own.count() == stored.count())
        };
        let _ = self.view.subscribe().wait_for(is_current).await;
        Ok(())
    }

    /// Two readers can skip different records of such a service. It must not fail the consistent reads of all others.
    fn may_lack_records(&self, view: &View, service: &str) -> bool {
        view.is_partial && view.service(service).is_some_and(|service| service.bytes > self.bytes_max / 64)
    }
}
