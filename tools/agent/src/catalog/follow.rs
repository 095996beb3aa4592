//! Keeps a view current: the watch, the addresses of host names, and the cache on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::registry::ServiceView;
use folkmoot_client::unstable::registry::spellings::{self, Spellings};
use folkmoot_client::unstable::{PrefixView, ViewEvent};
use folkmoot_client::{Client, ErrorKind, Get, KeyValue};
use futures_util::{StreamExt as _, stream};
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;
use tokio::time::{sleep, sleep_until, timeout};

use super::checkpoint::Checkpoint;
use super::coverage::{Source, is_usable};
use super::{Entry, Namespace, View};
use crate::disk::DataDir;
use crate::error::{Error, Result};
use crate::metrics::{INVALID_RECORDS, NAME_SEARCHES};

/// Pause after a failed read of the registry.
pub(super) const FOLLOW_RETRY: Duration = Duration::from_secs(1);
/// The same for nodes that the agent may not read, which can be intended.
const DENIED_RETRY: Duration = Duration::from_secs(10);
/// A watch gets this long to deliver what a consistent read has seen. Then the service is read again.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
const RESOLVE_EVERY: Duration = Duration::from_secs(10);
/// Pause between two rounds of lookups for new entries.
const RESOLVE_NEW_PAUSE: Duration = Duration::from_millis(100);
/// Longest time for which a new view waits for its addresses before it is served.
pub(super) const FIRST_RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent lookups of one round, and of all views.
const LOOKUPS_MAX: usize = 16;
const ALL_LOOKUPS_MAX: usize = 4 * LOOKUPS_MAX;
/// A round starts no lookup after this time, so that one service's slow names do not delay the next round.
const LOOKUP_ROUND: Duration = Duration::from_secs(2);
/// After a change that took this long to apply, further changes are collected for as long, and applied together.
const SLOW_CHANGE: Duration = Duration::from_millis(2);
/// An unchanged view is saved at this interval, which keeps the age in the cache close to the truth.
const SAVE_AGE_EVERY: Duration = Duration::from_secs(600);
/// First and longest pause after a failed save. The next attempt writes the whole view.
const SAVE_RETRY_MIN: Duration = Duration::from_secs(1);
const SAVE_RETRY_MAX: Duration = Duration::from_secs(30);
/// The pause after a save is this many times as long as the save, within the bounds below.
const SAVE_PAUSE_FACTOR: u32 = 20;
const SAVE_PAUSE_MIN: Duration = Duration::from_millis(100);
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// In a partial view, a service that is larger than this part of the limit may lack records: a 64th.
const LARGE_SERVICE_DIVISOR: usize = 64;

/// A host name, and the services that have an instance on it.
type Host = (String, BTreeSet<String>);

/// Returns a random time from half of `pause` to all of it, so that the agents of a fleet do not act together.
pub(super) fn jittered(pause: Duration) -> Duration {
    rand::random_range(pause / 2..=pause)
}

impl Namespace {
    /// Gives an instance the name under which its namespace is exported. Drops the reason and the start of its health,
    /// which no interface serves, so that they move no index.
    fn exported(&self, mut instance: Instance) -> Instance {
        instance.namespace.clone_from(&self.name);
        instance.reason = String::new();
        instance.since_ms = 0;
        instance
    }

    /// Follows the registry, saves the view, and resolves host names, for the life of the agent.
    pub(crate) async fn maintain(self: Arc<Self>, client: Client, disk: DataDir) {
        tokio::join!(
            self.keep_following(&client),
            self.serve_demand(&client),
            self.compare_after_outages(),
            self.keep_saving(&disk),
            self.keep_refreshing(),
            self.report_changes_of_nodes(),
            self.resolve_new_entries()
        );
    }

    /// Wakes the readers of this view after each change of its nodes, so that a query waits on only one view.
    async fn report_changes_of_nodes(&self) {
        let Some(nodes) = &self.nodes else { return };
        let mut changes = nodes.view.subscribe();
        loop {
            self.view.send_modify(|_| ());
            let _ = changes.changed().await;
        }
    }

    /// Follows the registry, and starts over after each failure. A repeated failure is logged once.
    async fn keep_following(&self, client: &Client) {
        let mut last_kind = None;
        loop {
            let following = async {
                match self.demand {
                    Some(_) => self.follow_connection(client).await,
                    None => self.follow(client).await,
                }
            };
            let error = tokio::select! {
                Err(error) = following => error,
                error = self.wait_for_denial(client) => error,
            };
            let became_stale = self.set_stale(None, true);
            let is_of_nodes = self.view.borrow().is_of_nodes;
            let is_denied = is_of_nodes && error.kind() == ErrorKind::PermissionDenied;
            if became_stale || last_kind != Some(error.kind()) {
                if is_denied {
                    self.deny_nodes();
                } else if is_of_nodes {
                    tracing::warn!(%error, namespace = self.name, "cannot read the nodes, will retry");
                } else {
                    tracing::warn!(%error, namespace = self.name, "cannot read the registry, will retry");
                }
            }
            last_kind = Some(error.kind());
            sleep(jittered(if is_denied { DENIED_RETRY } else { FOLLOW_RETRY })).await;
        }
    }

    /// Returns the error once the permission to read these nodes is revoked. A running watch reports that as an outage.
    async fn wait_for_denial(&self, client: &Client) -> folkmoot_client::Error {
        let is_in_doubt = |view: &View| view.is_of_nodes && view.stale_since.is_some();
        loop {
            sleep(jittered(FOLLOW_RETRY)).await;
            let _ = self.view.subscribe().wait_for(is_in_doubt).await;
            match client.get(Get::new(self.probe_key()).keys_only()).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return error,
                _ => {}
            }
        }
    }

    /// Returns a key of the namespace that is no record.
    fn probe_key(&self) -> String {
        format!("{}0", self.layout.prefix())
    }

    /// Forgets the records of nodes, which would never change again.
    fn deny_nodes(&self) {
        let namespace = self.layout.namespace();
        tracing::warn!(
            "nodes without instances are not listed, the agent lacks the permission --discover {namespace}"
        );
        self.view.send_modify(|view| {
            view.is_denied = true;
            // On demand, each name has its own reader and its own permission.
            if !view.is_on_demand {
                view.replace(view.revision, Vec::new());
            }
        });
    }

    /// Saves the view after each change, and at least every [`SAVE_AGE_EVERY`]. Pauses in proportion to the time a save
    /// took.
    async fn keep_saving(self: &Arc<Self>, disk: &DataDir) {
        let mut view = self.view.subscribe();
        loop {
            let _ = timeout(SAVE_AGE_EVERY, view.changed()).await;

            let start = Instant::now();
            let mut retry_pause = SAVE_RETRY_MIN;
            while !self.save(disk).await {
                sleep(retry_pause).await;
                retry_pause = (retry_pause * 2).min(SAVE_RETRY_MAX);
            }

            let pause = start.elapsed() * SAVE_PAUSE_FACTOR;
            sleep(pause.clamp(SAVE_PAUSE_MIN, SAVE_PAUSE_MAX)).await;
        }
    }

    /// Forgets empty services, and looks up all host names again.
    async fn keep_refreshing(&self) {
        loop {
            sleep(RESOLVE_EVERY).await;
            self.view.send_if_modified(|view| view.purge(Instant::now()));
            self.resolve(Entry::has_host_name).await;
        }
    }

    /// After each change of the view, looks up the hosts of the changed entries that have no address yet.
    async fn resolve_new_entries(&self) {
        let mut view = self.view.subscribe();
        let version =
            |entry: &Entry| (entry.instance.service.clone(), entry.instance.host.clone(), entry.index);
        let mut tried = BTreeSet::new();
        while view.changed().await.is_ok() {
            let unresolved: BTreeSet<_> = view
                .borrow()
                .entries()
                .filter(|entry| entry.ip.is_none())
                .map(|entry| version(entry))
                .collect();
            if !unresolved.is_subset(&tried) {
                self.resolve(|entry| entry.ip.is_none() && !tried.contains(&version(entry))).await;
            }
            tried = unresolved;
            sleep(RESOLVE_NEW_PAUSE).await;
        }
    }

    /// Loads the registry into the view, and applies its changes until an error. Uses the keys directly, because a
    /// subscription would keep a second copy of each instance.
    async fn follow(&self, client: &Client) -> folkmoot_client::Result<Infallible> {
        loop {
            let mut keys = self.open(&client.with_view_limit(self.bytes_max), None).await?;
            self.start_from(&keys).await;
            self.follow_changes(&mut keys, None).await?;
        }
    }

    /// Starts to follow one spelling of a service, or all services. An expired node is gone at once.
    pub(super) async fn open(
        &self,
        client: &Client,
        spelling: Option<&str>,
    ) -> folkmoot_client::Result<ServiceView> {
        let is_of_nodes = self.view.borrow().is_of_nodes;
        if is_of_nodes {
            return ServiceView::without_expired(client, &self.layout, spelling).await;
        }
        ServiceView::open(client, &self.layout, spelling).await
    }

    /// Watches one key that is no record, so that the view reports an outage also while it follows no service.
    async fn follow_connection(&self, client: &Client) -> folkmoot_client::Result<Infallible> {
        let mut key = PrefixView::of_keys(client, self.probe_key().into()).await?;
        self.view.send_modify(|view| {
            // Any service outside the cache may have been deleted up to now. Its index must not go back.
            view.absent_index = view.absent_index.max(key.revision().unsigned_abs());
            view.is_ready = true;
            view.is_denied = false;
            view.stale_since = None;
        });
        loop {
            self.note_connection(None, &key.next().await?);
        }
    }

    /// Makes one spelling of a service in the view equal to its keys.
    pub(super) fn copy(&self, view: &mut View, records: &ServiceView, spelling: &str) {
        let keys = records.registered();
        INVALID_RECORDS.add(keys.skipped());
        let (put, removed) = view.difference(Some(spelling), self.instances(records));
        if self.contradicts(view, keys, spelling) {
            tracing::warn!(service = ?spelling, "store was rolled back or replaced, serving its records now");
        }
        view.apply(keys.revision(), put, &removed);
        self.note_source(view, records, spelling);
    }

    /// Returns whether no later changes can have led from the view to these keys.
    fn contradicts(&self, view: &View, keys: &PrefixView, spelling: &str) -> bool {
        let source = view.source(spelling).filter(|source| !source.is_partial);
        let Some(checkpoint) = source.and_then(|source| source.checkpoint.as_ref()) else { return false };
        let mut old =
            keys.values().filter(|kv| kv.mod_revision <= checkpoint.revision).filter_map(|kv| self.read(kv));
        keys.revision() < checkpoint.revision
            || old.any(|one| view.instance(&one.service, &one.id) != Some(&one))
    }

    /// Records that the view has the current keys of a spelling.
    fn note_source(&self, view: &mut View, records: &ServiceView, spelling: &str) {
        let keys = records.registered();
        // The prefix of a framework can have other keys, which would falsify the count. Expired instances go out of use
        // without a change in the store.
        let can_resume = !self.layout.is_of_framework() && records.expired().next().is_none();
        let source = Source {
            revision: keys.revision(),
            bytes: records.values().map(|kv| kv.key.len() + kv.value.len()).sum(),
            is_partial: keys.is_partial(),
            checkpoint: Checkpoint::of(keys).filter(|_| can_resume),
        };
        view.followed_mut(spelling).sources.insert(spelling.into(), source);
    }

    /// Makes the view equal to the keys, and marks it as ready and current.
    async fn start_from(&self, records: &ServiceView) {
        let keys = records.registered();
        INVALID_RECORDS.add(keys.skipped());
        let (put, removed) = self.view.borrow().difference(None, self.instances(records));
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
        // Frees the list before the wait for the lookups.
        drop(removed);

        if !self.view.borrow().is_ready {
            // After the timeout the view is served anyway, and later lookups add the missing addresses.
            let _ = timeout(FIRST_RESOLVE_TIMEOUT, self.resolve(Entry::has_host_name)).await;
        }
        self.view.send_modify(|view| {
            view.is_ready = true;
            view.is_denied = false;
            view.stale_since = None;
        });
    }

    /// Applies the events of `keys` to the view until an error. After a slow change, collects the next ones into a
    /// batch. The keys are those of one spelling of a service, or of all services.
    ///
    /// For a spelling, returns instead of taking the last usable instance, whose successor may have another spelling.
    pub(super) async fn follow_changes(
        &self,
        keys: &mut ServiceView,
        spelling: Option<&str>,
    ) -> folkmoot_client::Result<()> {
        // A change costs time in proportion to its service, so a large and busy one would make the view fall behind.
        let mut changed = BTreeSet::new();
        let mut next_apply = Instant::now();
        loop {
            let start = Instant::now();
            if !changed.is_empty() && !keys.is_undecided() && start >= next_apply {
                if spelling.is_some_and(|spelling| self.takes_last_usable(keys.registered(), spelling)) {
                    return Ok(());
                }
                self.apply(keys, spelling, std::mem::take(&mut changed));
                // A pause as long as the change leaves half of the time for other work.
                if start.elapsed() >= SLOW_CHANGE {
                    next_apply = Instant::now() + start.elapsed();
                }
            }

            let can_apply = !changed.is_empty() && !keys.is_undecided();
            let event = tokio::select! {
                event = keys.next() => event?,
                () = sleep_until(next_apply.into()), if can_apply => continue,
            };

            // Returning `false` sets the flag without waking the readers of the view.
            self.view.send_if_modified(|view| {
                match spelling {
                    Some(name) => {
                        view.followed_mut(name).sources.entry(name.into()).or_default().is_partial =
                            keys.registered().is_partial()
                    }
                    None => view.is_partial = keys.registered().is_partial(),
                }
                false
            });

            self.note_connection(spelling, &event);
            if let ViewEvent::Change(change) = event {
                INVALID_RECORDS.add(change.skipped);
                changed.extend(change.put.iter().chain(&change.gone).map(|kv| kv.key.to_vec()));
            }
        }
    }

    /// Returns whether the service has a usable instance in the view, and would have none with these keys.
    fn takes_last_usable(&self, keys: &PrefixView, spelling: &str) -> bool {
        let view = self.view.borrow();
        view.usable_instances(spelling).next().is_some()
            && !keys.values().filter_map(|kv| self.read(kv)).any(|instance| is_usable(&instance))
            && view.usable_instances(spelling).all(|instance| instance.service == spelling)
    }

    /// Records an event about the connection of one service, or of the whole view. Logs only the latter.
    fn note_connection(&self, service: Option<&str>, event: &ViewEvent) {
        let is_stale = match event {
            ViewEvent::Stale => true,
            ViewEvent::Fresh => false,
            // After a reset, a `Change` with the differences, if any, follows.
            ViewEvent::Reset | ViewEvent::Change(_) => return,
        };
        self.set_stale(service, is_stale);

        match service {
            Some(_) => {}
            // The view of the instances logs the same outage.
            None if self.view.borrow().is_of_nodes => {}
            None if is_stale => {
                tracing::warn!(namespace = self.name, "store unreachable, answering from the last view")
            }
            None => tracing::info!(namespace = self.name, "store reachable again"),
        }
    }

    /// Parses a record of the registry; `None` if it is invalid.
    fn read(&self, kv: &KeyValue) -> Option<Instance> {
        self.layout.read(kv).map(|instance| self.exported(instance))
    }

    fn instances(&self, records: &ServiceView) -> impl Iterator<Item = Instance> {
        records.values().filter_map(|kv| records.instance(&kv.key)).map(|instance| self.exported(instance))
    }

    /// Copies the current state of the changed keys into the view.
    fn apply(&self, records: &ServiceView, spelling: Option<&str>, changed: BTreeSet<Vec<u8>>) {
        let mut put = Vec::new();
        let mut removed = Vec::new();
        for key in changed {
            if let Some(instance) = records.instance(&key) {
                put.push(self.exported(instance));
            } else if let Some((service, id)) = self.layout.names(&key) {
                removed.push((service.into(), id.into()));
            }
        }
        self.view.send_modify(|view| {
            view.apply(records.registered().revision(), put, &removed);
            if let Some(spelling) = spelling {
                self.note_source(view, records, spelling);
            }
        });
    }

    /// Marks one service, or the whole view, as stale or as current. Returns whether this was a change.
    pub(super) fn set_stale(&self, service: Option<&str>, is_stale: bool) -> bool {
        self.view.send_if_modified(|view| {
            let stale_since = match service {
                Some(name) => &mut view.followed_mut(name).stale_since,
                None => &mut view.stale_since,
            };
            if stale_since.is_some() == is_stale {
                return false;
            }
            *stale_since = is_stale.then(SystemTime::now);
            true
        })
    }

    /// Looks up the hosts of the selected entries. A name keeps its last address if the lookup fails.
    pub(super) async fn resolve(&self, selects: impl Fn(&Entry) -> bool) {
        let mut services_by_host = BTreeMap::<String, BTreeSet<String>>::new();
        for entry in self.view.borrow().entries().filter(|entry| selects(entry)) {
            let Instance { host, service, .. } = &entry.instance;
            services_by_host.entry(host.clone()).or_default().insert(service.clone());
        }
        let mut hosts: Vec<_> = services_by_host.into_iter().collect();
        interleave_services(&mut hosts);

        // No lookup starts after `end`, so that the slow names of one service do not delay the next round.
        let end = Instant::now() + LOOKUP_ROUND;
        let mut hosts = hosts.into_iter();
        let in_time = std::iter::from_fn(|| hosts.next().filter(|_| Instant::now() < end));
        stream::iter(in_time).for_each_concurrent(LOOKUPS_MAX, |host| self.resolve_host(host)).await;
    }

    /// Looks up a host, and sets its address in these services. After a failure, they keep the last one.
    async fn resolve_host(&self, (host, services): Host) {
        static LOOKUP_PERMITS: Semaphore = Semaphore::const_new(ALL_LOOKUPS_MAX);
        let Ok(ips) = crate::os::lookup(&host, LOOKUP_PERMITS.acquire().await).await else { return };

        // The lowest address is stable if the name server rotates them, and prefers IPv4.
        let Some(ip) = ips.into_iter().filter(|ip| !ip.is_unspecified()).min() else { return };
        for service in services {
            self.view.send_if_modified(|view| view.set_ip(&service, &host, ip));
        }
    }

    /// Returns the spellings of a name, which is in lower case, that have a key.
    pub(super) async fn search_spellings(&self, client: &Client, name: &str) -> Result<Spellings> {
        NAME_SEARCHES.add(1);
        let found = spellings::search(client, self.layout.prefix(), name).await?;
        if found.is_partial && found.names.is_empty() {
            return Err(Error::unavailable(
                "too many similar names with capitals, register the service in lower case",
            ));
        }
        Ok(found)
    }

    /// Waits until one service, or all, are at least as new in the view as they are in the store now.
    pub(crate) async fn catch_up(&self, client: &Client, service: Option<&str>) -> Result<()> {
        if self.demand.is_some()
            && let Some(name) = service
        {
            let found = self.search_spellings(client, &name.to_ascii_lowercase()).await?;
            let mut spellings = found.names;
            spellings
                .extend(self.view.borrow().entries_of(service).map(|entry| entry.instance.service.clone()));
            for spelling in spellings {
                self.expect_spelling(&spelling);
                self.catch_up_with(client, Some(spelling)).await?;
            }
            return Ok(());
        }

        // A read of all services holds two more copies of the view, so only one runs at a time.
        static WHOLE_READS: Semaphore = Semaphore::const_new(1);
        let _permit = if service.is_none() { WHOLE_READS.acquire().await.ok() } else { None };

        // The view finds a name in any case of letters, but the keys in the store have one spelling.
        let stored_name = service.map(|name| match self.view.borrow().service(name) {
            Some(known) => known.name.clone(),
            None => name.to_owned(),
        });
        self.catch_up_with(client, stored_name).await
    }

    /// Like [`Self::catch_up`], for one spelling of a service, or for all services.
    async fn catch_up_with(&self, client: &Client, stored_name: Option<String>) -> Result<()> {
        let stored =
            self.layout.view(&client.with_view_limit(self.bytes_max), stored_name.as_deref()).await?;
        let revision = stored.revision();
        let instances: Vec<_> = stored.values().filter_map(|kv| self.read(kv)).collect();
        drop(stored);

        // The view's revision advances only with a change in its namespace, so equal content must count too.
        let is_current = |view: &View| {
            // Only the requested service is compared, or else all services that the view holds completely.
            let is_compared = |instance: &&Instance| match &stored_name {
                _ if instance.is_expired => false,
                Some(name) => *name == instance.service,
                None => !self.may_lack_records(view, &instance.service),
            };
            let is_in_view =
                |instance: &Instance| view.instance(&instance.service, &instance.id) == Some(instance);
            let in_view =
                view.entries_of(stored_name.as_deref()).map(|entry| &entry.instance).filter(is_compared);
            let in_store = instances.iter().filter(is_compared);
            let reached = match &stored_name {
                // A revision from before an outage may belong to another history.
                Some(name) if view.followed(name).is_some_and(|one| one.stale_since.is_some()) => 0,
                Some(name) if view.is_on_demand => view.source(name).map_or(0, |source| source.revision),
                _ => view.revision,
            };
            reached >= revision || (in_store.clone().all(is_in_view) && in_view.count() == in_store.count())
        };

        while timeout(CATCH_UP_TIME, self.view.subscribe().wait_for(&is_current)).await.is_err() {
            if let Some(interest) = stored_name.as_deref().and_then(|name| self.interest(name)) {
                interest.reread.notify_waiters();
            }
        }
        Ok(())
    }

    /// Returns whether a partial view may have skipped records of this service. Two readers can skip different records,
    /// and that must not fail the consistent reads of all other services.
    fn may_lack_records(&self, view: &View, service: &str) -> bool {
        let large_bytes = self.bytes_max / LARGE_SERVICE_DIVISOR;
        view.is_partial && view.service(service).is_some_and(|service| service.bytes > large_bytes)
    }
}

/// Orders hosts so that services take turns. The order within each service is random, so that later rounds reach the
/// remaining names.
fn interleave_services(hosts: &mut [Host]) {
    hosts.shuffle(&mut rand::rng());

    // The rank of a host is its earliest position among the hosts of one of its services.
    let mut hosts_by_service = BTreeMap::<String, usize>::new();
    hosts.sort_by_cached_key(|(_, services)| {
        let mut rank = usize::MAX;
        for service in services {
            let earlier_hosts = hosts_by_service.entry(service.clone()).or_default();
            rank = rank.min(*earlier_hosts);
            *earlier_hosts += 1;
        }
        rank
    });
}
