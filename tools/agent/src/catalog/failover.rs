//! `--failover`: a view that has each service from the first namespace with enough healthy instances.
//!
//! DNS, Consul's API and xDS read this view in place of the default namespace, so the rule exists only here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::Client;
use folkmoot_client::recipes::registry::Health;
use folkmoot_client::unstable::PrefixView;
use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, sleep_until};

use super::coverage::is_usable;
use super::follow::{FOLLOW_RETRY, jittered};
use super::{Entry, Namespace, Service, View};
use crate::disk::{self, DataDir};
use crate::error::Result;
use crate::metrics::{DRAINED_NAMESPACES, FAILED_OVER_SERVICES, FAILOVERS};

/// After a start, the other namespaces get this long to be read. A failure there must not stop local answers.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after an update is this many times as long as the update, which looks at every service.
const PAUSE_FACTOR: u32 = 4;

/// The settings of the rule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub healthy_min: usize,
    pub failback_delay: Duration,
}

/// What one namespace has of a service, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Supply {
    Enough,
    /// Some instances are healthy, but fewer than the minimum.
    Few,
    /// Its instances were healthy until their source failed, their site was drained, or their leases expired.
    LastResort,
    /// Its instances are degraded by their own checks.
    Degraded,
    /// None takes calls.
    Nothing,
    Unknown,
}

/// A namespace's claim to a service. The lowest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    supply: Supply,
    is_drained: bool,
    /// The position in the order, where the agent's own namespace is 0.
    site: usize,
}

/// The choice for one service.
#[derive(Debug, Default)]
struct Route {
    site: Option<usize>,
    /// The namespace that is better than the chosen one, and since when.
    waiting: Option<(usize, Instant)>,
    /// For each namespace, the generation of the service with its supply.
    seen: Vec<(u64, Supply)>,
    /// The namespaces in the published service, with their generations.
    published: Vec<(usize, u64)>,
}

impl Rule {
    fn supply(self, service: Option<&Service>) -> Supply {
        let Some(service) = service else { return Supply::Unknown };
        let mut instances = service.entries.iter().map(|entry| &entry.instance);
        let is_passing = |entry: &Arc<Entry>| entry.health() == Health::Up && entry.instance.weight != 0;
        match instances.clone().filter(|instance| is_usable(instance)).take(self.healthy_min).count() {
            healthy if healthy == self.healthy_min => Supply::Enough,
            1.. => Supply::Few,
            0 if service.entries.iter().any(is_passing) => Supply::LastResort,
            0 if instances.any(|instance| instance.takes_calls()) => Supply::Degraded,
            0 => Supply::Nothing,
        }
    }

    /// Returns the namespace to use now. `ranks` are sorted, and not empty.
    ///
    /// Calls leave a namespace at once if it's worse than another. They return to an equally good one only after it has
    /// been the best for the whole delay.
    fn choose(self, route: &mut Route, ranks: &[Rank], now: Instant) -> usize {
        let best = ranks[0];
        let current = ranks.iter().find(|rank| Some(rank.site) == route.site);
        let may_stay = current.is_some_and(|current| {
            let is_as_good = (current.supply, current.is_drained) == (best.supply, best.is_drained);
            is_as_good && current.site != best.site && current.supply < Supply::Nothing
        });

        let since = route.waiting.filter(|(site, _)| *site == best.site).map_or(now, |(_, since)| since);
        route.waiting = (may_stay && now < since + self.failback_delay).then_some((best.site, since));
        match (route.waiting, current) {
            (Some(_), Some(current)) => current.site,
            _ => best.site,
        }
    }
}

struct Site {
    namespace: Arc<Namespace>,
    is_drained: AtomicBool,
}

pub(crate) struct Failover {
    /// Has the name and the nodes of the agent's own namespace. Nothing but this module writes its view.
    pub combined: Arc<Namespace>,
    sites: Vec<Site>,
    rule: Rule,
    started: Instant,
    /// By the name of the service in lower case. The lock also orders the updates.
    routes: Mutex<BTreeMap<String, Route>>,
    drain_changed: Notify,
}

impl Failover {
    /// `namespaces` begin with the agent's own.
    pub(super) fn new(namespaces: Vec<Arc<Namespace>>, rule: Rule) -> Self {
        let own = &namespaces[0];
        // A route can change without a change in the store, so a revision can't be the index. The clock keeps it
        // growing across restarts.
        let index = SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| time.as_millis() as u64);
        let view = View {
            has_dotted_names: own.layout.is_of_framework(),
            index,
            names_index: index,
            absent_index: index,
            ..View::default()
        };
        let combined = Arc::new(Namespace {
            name: own.name.clone(),
            layout: own.layout.clone(),
            bytes_max: own.bytes_max,
            demand: None,
            nodes: own.nodes.clone(),
            view: watch::Sender::new(view),
            saved: Mutex::default(),
        });

        let site = |namespace| Site { namespace, is_drained: AtomicBool::new(false) };
        Self {
            combined,
            sites: namespaces.into_iter().map(site).collect(),
            rule,
            started: Instant::now(),
            routes: Mutex::default(),
            drain_changed: Notify::new(),
        }
    }

    /// Keeps the combined view current, for the life of the agent.
    pub async fn maintain(self: Arc<Self>, client: Client, disk: DataDir) {
        // A site is often drained because its store is about to go down, so the drain must outlast a restart.
        for site in &self.sites {
            self.set_drained(site, disk::read(&disk.views.file(&site.drain_file())).unwrap_or(false));
        }
        let drains = join_all(self.sites.iter().map(|site| self.follow_drain(site, &client, &disk)));
        tokio::join!(drains, self.keep_updating());
    }

    /// Waits until a service, or all, are at least as new in the combined view as they are in the store now.
    pub async fn catch_up(&self, client: &Client, service: Option<&str>) -> Result<()> {
        for site in &self.sites {
            site.namespace.catch_up(client, service).await?;
        }
        self.update(Instant::now());
        Ok(())
    }

    async fn keep_updating(&self) {
        let mut views: Vec<_> = self.sites.iter().map(|site| site.namespace.view.subscribe()).collect();
        loop {
            let start = Instant::now();
            let due = self.update(start);
            sleep(start.elapsed() * PAUSE_FACTOR).await;

            tokio::select! {
                _ = select_all(views.iter_mut().map(|view| Box::pin(view.changed()))) => {}
                () = self.drain_changed.notified() => {}
                () = sleep_until(due.unwrap_or(start).into()), if due.is_some() => {}
            }
        }
    }

    /// Follows the key that `folkmoot site drain` writes. The view of the namespace logs the same failures.
    async fn follow_drain(&self, site: &Site, client: &Client, disk: &DataDir) {
        let key = site.namespace.layout.drain_key();
        loop {
            if let Ok(mut view) = PrefixView::of_keys(client, key.clone().into()).await {
                loop {
                    let is_drained = view.values().next().is_some();
                    if self.set_drained(site, is_drained) {
                        let _ =
                            disk.views.write(&site.drain_file(), move || is_drained.then_some(true)).await;
                    }
                    if view.next().await.is_err() {
                        break;
                    }
                }
            }
            sleep(jittered(FOLLOW_RETRY)).await;
        }
    }

    /// Returns whether this was a change.
    fn set_drained(&self, site: &Site, is_drained: bool) -> bool {
        if site.is_drained.swap(is_drained, Ordering::Relaxed) == is_drained {
            return false;
        }
        let drained = self.sites.iter().filter(|site| site.is_drained.load(Ordering::Relaxed));
        DRAINED_NAMESPACES.set(drained.count() as u64);
        tracing::info!(namespace = site.namespace.name, is_drained, "drain of a site has changed");
        self.drain_changed.notify_one();
        true
    }

    /// Applies the rule to all services. Returns when it must be applied again, even if no view changes.
    fn update(&self, now: Instant) -> Option<Instant> {
        let mut routes = self.routes.lock();
        let views: Vec<_> = self.sites.iter().map(|site| site.namespace.view.borrow()).collect();
        let first_read_deadline = self.started + FIRST_READ_TIMEOUT;
        if !views[0].is_ready {
            return None;
        }
        if now < first_read_deadline && !views.iter().all(|view| view.is_ready) {
            return Some(first_read_deadline);
        }

        let names: BTreeSet<_> = views.iter().flat_map(|view| view.services.keys()).collect();
        let forgotten: Vec<_> = routes.keys().filter(|name| !names.contains(name)).cloned().collect();
        routes.retain(|name, _| names.contains(name));

        let mut drafts = BTreeMap::new();
        for name in names {
            let services: Vec<_> = views.iter().map(|view| view.services.get(name)).collect();
            if !routes.contains_key(name) {
                routes.insert(name.clone(), Route::default());
            }
            let route = routes.get_mut(name).expect("it was just inserted");
            drafts.extend(self.route(name, route, &services, now).map(|service| (name.clone(), service)));
        }
        let stale_since = views[0].stale_since;
        drop(views);

        // This also wakes the readers that wait for a change of the nodes.
        self.combined.view.send_modify(|view| {
            view.is_ready = true;
            view.stale_since = stale_since;
            view.publish_routes(drafts, &forgotten);
        });

        let elsewhere = routes.values().filter(|route| route.site.is_some_and(|site| site != 0));
        FAILED_OVER_SERVICES.set(elsewhere.count() as u64);
        let waits = routes.values().filter_map(|route| route.waiting);
        waits.map(|(_, since)| since + self.rule.failback_delay).min()
    }

    /// Applies the rule to one service, which `services` has for each namespace. Returns it if it must be published.
    fn route(
        &self,
        name: &str,
        route: &mut Route,
        services: &[Option<&Arc<Service>>],
        now: Instant,
    ) -> Option<Service> {
        // A published service has a generation from 1 on.
        route.seen.resize(services.len(), (0, Supply::Unknown));
        let mut ranks = Vec::new();
        for (site, service) in services.iter().enumerate() {
            let generation = service.map_or(0, |service| service.generation);
            if route.seen[site].0 != generation {
                route.seen[site] = (generation, self.rule.supply(service.map(Arc::as_ref)));
            }
            let is_drained = self.sites[site].is_drained.load(Ordering::Relaxed);
            ranks.push(Rank { supply: route.seen[site].1, is_drained, site });
        }
        ranks.sort();

        let chosen = self.rule.choose(route, &ranks, now);
        let has_moved = route.site.replace(chosen).is_some_and(|former| former != chosen);
        if has_moved && FAILOVERS.is_worth_a_log_line() {
            let namespace = &self.sites[chosen].namespace.name;
            tracing::warn!(service = name, namespace, "service is now answered from this namespace");
        }

        let others = ranks.iter().filter(|rank| rank.site != chosen && rank.supply < Supply::Nothing);
        let order = std::iter::once(chosen).chain(others.map(|rank| rank.site));
        let published: Vec<_> = order.map(|site| (site, route.seen[site].0)).collect();
        if published == route.published {
            return None;
        }

        let mut in_order = published.iter().filter_map(|(site, _)| services[*site]);
        let mut service = Service::clone(in_order.next()?);
        service.fallbacks = in_order.cloned().collect();
        route.published = published;
        Some(service)
    }
}

impl Site {
    fn drain_file(&self) -> String {
        format!("drained/{}", self.namespace.layout.namespace())
    }
}

impl View {
    /// Replaces and forgets services of the combined view, under its next index.
    fn publish_routes(&mut self, mut drafts: BTreeMap<String, Service>, forgotten: &[String]) {
        if drafts.is_empty() && forgotten.is_empty() {
            return;
        }
        self.index += 1;

        for name in forgotten {
            self.forget(name);
            self.absent_index = self.index;
            self.names_index = self.index;
        }
        for (name, service) in &mut drafts {
            let old = self.services.get(name);
            // Only xDS serves the fallbacks, so their changes must not end blocking queries.
            let unchanged = old.filter(|old| {
                old.entries.iter().map(Arc::as_ptr).eq(service.entries.iter().map(Arc::as_ptr))
            });
            service.index = unchanged.map_or(self.index, |old| old.index);
            if !old.is_some_and(|old| old.has_same_registrations(service)) {
                self.names_index = self.index;
            }
        }
        self.publish(drafts);
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_client::recipes::registry::Instance;
    use proptest::prelude::*;

    use super::super::Catalog;
    use super::*;

    const DELAY: Duration = Duration::from_secs(30);

    fn failover(healthy_min: usize) -> Failover {
        let catalog = Catalog::new(&["default".into(), "west".into(), "south".into()]);
        let failover =
            Failover::new(catalog.namespaces().to_vec(), Rule { healthy_min, failback_delay: DELAY });
        for site in 0..3 {
            set(&failover, site, &[]);
        }
        failover
    }

    /// Gives a namespace one instance of `api` for each health. Their zone is its position.
    fn set(failover: &Failover, site: usize, healths: &[Health]) {
        let instance = |(number, health): (usize, &Health)| {
            let address = format!("10.0.{site}.{number}:80");
            Instance::new("api", address).id(number.to_string()).zone(site.to_string()).health(*health)
        };
        failover.sites[site].namespace.view.send_modify(|view| {
            view.is_ready = true;
            view.replace(1, healths.iter().enumerate().map(instance).collect());
        });
    }

    /// Returns the positions of the namespaces whose instances are served, the chosen one first.
    fn served(failover: &Failover, now: Instant) -> Vec<usize> {
        failover.update(now);
        let view = failover.combined.view.borrow();
        let Some(service) = view.service("api") else { return Vec::new() };
        let firsts = std::iter::once(service).chain(&service.fallbacks).filter_map(|one| one.entries.first());
        firsts.map(|entry| entry.instance.zone.parse().unwrap()).collect()
    }

    #[test]
    fn calls_leave_at_once_and_return_after_an_unbroken_delay() {
        let failover = failover(1);
        let start = Instant::now();
        set(&failover, 0, &[Health::Up]);
        set(&failover, 1, &[Health::Up]);
        assert_eq!(served(&failover, start), [0, 1]);

        set(&failover, 0, &[Health::Down]);
        assert_eq!(served(&failover, start), [1]);
        let index = failover.combined.view.borrow().index_of("api");
        set(&failover, 0, &[Health::Up]);
        assert_eq!(served(&failover, start), [1, 0]);
        assert_eq!(failover.combined.view.borrow().index_of("api"), index);

        // Another failure starts the delay again.
        set(&failover, 0, &[Health::Degraded]);
        assert_eq!(served(&failover, start + DELAY / 2), [1, 0]);
        set(&failover, 0, &[Health::Up]);
        assert_eq!(served(&failover, start + DELAY), [1, 0]);
        assert_eq!(failover.update(start + DELAY), Some(start + 2 * DELAY));
        assert_eq!(served(&failover, start + 2 * DELAY), [0, 1]);
    }

    #[test]
    fn a_drained_site_only_serves_what_no_other_can() {
        let failover = failover(2);
        let now = Instant::now();
        set(&failover, 0, &[Health::Up, Health::Up]);
        set(&failover, 2, &[Health::Up, Health::Up]);
        assert_eq!(served(&failover, now), [0, 2]);

        failover.set_drained(&failover.sites[0], true);
        assert_eq!(served(&failover, now), [2, 0]);
        set(&failover, 2, &[Health::Up]);
        assert_eq!(served(&failover, now), [0, 2]);
    }

    #[test]
    fn an_unreadable_namespace_only_delays_the_first_answer() {
        let failover = failover(1);
        set(&failover, 0, &[Health::Up]);
        failover.sites[1].namespace.view.send_modify(|view| view.is_ready = false);

        assert!(served(&failover, failover.started).is_empty() && !failover.combined.view.borrow().is_ready);
        assert_eq!(served(&failover, failover.started + FIRST_READ_TIMEOUT), [0]);
    }

    proptest! {
        #[test]
        fn r_22_losing_the_source_of_all_copies_changes_no_answer(
            own in prop::collection::vec(prop::sample::select(vec![Health::Up, Health::Degraded, Health::Down]), 0..3),
            copies in prop::collection::vec(prop::sample::select(vec![Health::Up, Health::Degraded, Health::Down]), 0..4),
        ) {
            let failover = failover(1);
            let now = Instant::now();
            let answer = |now| {
                failover.update(now);
                let view = failover.combined.view.borrow();
                Vec::from_iter(view.entries().map(|entry| (entry.instance.addr(), entry.health())))
            };
            set(&failover, 0, &own);
            set(&failover, 1, &copies);
            let before = answer(now);

            failover.sites[1].namespace.view.send_modify(|view| {
                let mut instances = Vec::from_iter(view.entries().map(|entry| entry.instance.clone()));
                instances.iter_mut().for_each(|instance| instance.make_last_resort("no source"));
                view.replace(2, instances);
            });
            prop_assert_eq!(&answer(now), &before);
            prop_assert_eq!(&answer(now + 2 * DELAY), &before);

            // Any healthy instance is better, also beside them.
            let west = &failover.sites[1].namespace.view;
            west.send_modify(|view| view.apply(3, [Instance::new("api", "10.0.1.9:80").id("new")], &[]));
            prop_assert_eq!(west.borrow().entries().filter(|entry| entry.health() == Health::Up).count(), 1);
        }

        #[test]
        fn a_healthy_namespace_is_always_served_and_the_first_one_in_the_end(
            steps in prop::collection::vec(
                (0..3usize, prop::collection::vec(prop::sample::select(vec![Health::Up, Health::Degraded, Health::Down]), 0..3), 0..40u64),
                1..30,
            ),
        ) {
            let failover = failover(1);
            let mut now = Instant::now();
            let mut is_healthy = [false; 3];
            let mut last = (Vec::new(), 0);

            for (site, healths, seconds) in steps {
                set(&failover, site, &healths);
                is_healthy[site] = healths.contains(&Health::Up);
                now += Duration::from_secs(seconds);

                let order = served(&failover, now);
                prop_assert!(!is_healthy.contains(&true) || is_healthy[order[0]]);
                let index = failover.combined.view.borrow().index_of("api");
                prop_assert!(index > last.1 || (index == last.1 && order.first() == last.0.first()));
                last = (order, index);
            }

            if let Some(first) = is_healthy.iter().position(|is_healthy| *is_healthy) {
                prop_assert_eq!(served(&failover, now + DELAY)[0], first);
            }
        }
    }
}
