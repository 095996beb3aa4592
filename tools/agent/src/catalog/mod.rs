//! The agent's copy of the registry. This file performs no I/O; `follow` keeps the copy current, and `cache` saves it.
//!
//! A service's index grows exactly when the service changes. A query for a name that doesn't exist evicts no service.
//! The cache loads only a state that the view once had.

mod cache;
mod checkpoint;
mod coverage;
mod demand;
mod failover;
mod follow;
mod follower;
pub(crate) mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::registry::Layout;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) use self::coverage::{Followed, is_service_name};
pub(crate) use self::demand::{Demand, FOLLOWER_BYTES, Hold, Queue};
pub(crate) use self::failover::{Failover, Rule};
use crate::details::is_same_registration;
use crate::limits::STRING_BYTES;
use crate::metrics::UNNAMED_SERVICES;

/// How long a service without instances stays known. Envoy answers differently once a cluster is gone.
const EMPTY_SERVICE_TIME: Duration = Duration::from_secs(600);
/// Limit of such services. Beyond it, the newest are forgotten at once, so a flood of names evicts no older one.
const EMPTY_SERVICES_MAX: usize = 1024;
/// Size of an instance and of a check in a response, without their texts.
const INSTANCE_BYTES: usize = 512;
const CHECK_BYTES: usize = 192;
/// The records of nodes get this part of the limit for instances, in addition to it.
const NODES_DIVISOR: usize = 4;

/// The exported namespaces. Clones share them.
#[derive(Clone)]
pub struct Catalog {
    namespaces: Arc<[Arc<Namespace>]>,
    pub(crate) failover: Option<Arc<Failover>>,
}

/// An exported namespace.
pub struct Namespace {
    pub(crate) name: String,
    pub(crate) layout: Layout,
    /// Limit of the records, which the services share.
    bytes_max: usize,
    /// `None` if the whole namespace is followed.
    pub(crate) demand: Option<Demand>,
    /// The records of its nodes; `None` for a framework, and for those records themselves. Borrow their view last.
    pub(crate) nodes: Option<Arc<Namespace>>,
    /// The current state. Each change notifies the receivers.
    pub view: watch::Sender<View>,
    /// The content of the cache, if it is known. The lock also orders the writes.
    saved: Mutex<Option<cache::Saved>>,
}

/// Returns the exported name and the layout for a value of `--namespace`: `NAME`, or `[NAME=]FORMAT:[PREFIX]`.
pub(crate) fn parse_namespace(text: &str) -> (&str, Layout) {
    let layout = Layout::of(text);
    // `FORMAT:[PREFIX]` is exported under the name of its format.
    if layout.is_of_framework()
        && let Some((format, _)) = text.split_once(':')
    {
        return (format, layout);
    }
    // `NAME=FORMAT:[PREFIX]`
    if let Some((name, source)) = text.split_once('=')
        && source.contains(':')
    {
        return (name, Layout::of(source));
    }
    (text, layout)
}

impl Catalog {
    /// Returns a catalog without views. There must be a namespace, and the first is the default.
    pub fn new(namespaces: &[String]) -> Self {
        Self::within(namespaces, usize::MAX, None)
    }

    /// Like [`Self::new`], with a limit for the records of each namespace. With `idle_max`, services are followed
    /// on demand, until they have been unused for that long.
    pub(crate) fn within(namespaces: &[String], bytes_max: usize, idle_max: Option<Duration>) -> Self {
        let namespace = |name: &str, layout: Layout, bytes_max, nodes: Option<Arc<Namespace>>| {
            let view = View {
                has_dotted_names: layout.is_of_framework(),
                is_of_nodes: nodes.is_none() && !layout.is_of_framework(),
                is_on_demand: idle_max.is_some(),
                index: 1,
                names_index: 1,
                absent_index: 1,
                stale_since: Some(SystemTime::now()),
                ..View::default()
            };
            Arc::new(Namespace {
                name: name.to_owned(),
                layout,
                bytes_max,
                demand: idle_max.map(Demand::new),
                nodes,
                view: watch::Sender::new(view),
                saved: Mutex::default(),
            })
        };
        let with_nodes = |text: &String| {
            let (name, layout) = parse_namespace(text);
            let of_nodes = Layout::of(&format!("{}{}", layout.namespace(), nodes::SUFFIX));
            let nodes = (!layout.is_of_framework())
                .then(|| namespace(name, of_nodes, bytes_max / NODES_DIVISOR, None));
            namespace(name, layout, bytes_max, nodes)
        };
        Self { namespaces: namespaces.iter().map(with_nodes).collect(), failover: None }
    }

    /// Makes the services of the default namespace fail over to the exported namespaces in `order`, if there are any.
    pub(crate) fn with_failover(mut self, order: &[String], rule: Rule) -> Self {
        let others = order.iter().filter_map(|name| self.find(name));
        let sites: Vec<_> = [self.default_namespace()].into_iter().chain(others).cloned().collect();
        self.failover = (sites.len() > 1).then(|| Arc::new(Failover::new(sites, rule)));
        self
    }

    /// Returns the view from which callers get the services of a namespace: its own, or the one of `--failover`.
    pub(crate) fn routed<'a>(&'a self, namespace: &'a Arc<Namespace>) -> &'a Arc<Namespace> {
        match &self.failover {
            Some(failover) if Arc::ptr_eq(namespace, self.default_namespace()) => &failover.combined,
            _ => namespace,
        }
    }

    /// Returns the namespace of requests that name none.
    pub fn default_namespace(&self) -> &Arc<Namespace> {
        &self.namespaces[0]
    }

    pub(crate) fn namespaces(&self) -> &[Arc<Namespace>] {
        &self.namespaces
    }

    /// Returns the exported namespaces, and those of their nodes.
    pub(crate) fn with_nodes(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        self.namespaces.iter().flat_map(|namespace| [namespace].into_iter().chain(&namespace.nodes))
    }

    /// Splits `SERVICE` or `NAMESPACE/SERVICE`. Returns `None` if the namespace is not exported.
    pub(crate) fn locate<'a>(&self, name: &'a str) -> Option<(&Arc<Namespace>, &'a str)> {
        match name.split_once('/') {
            Some((namespace, service)) => Some((self.find(namespace)?, service)),
            None => Some((self.default_namespace(), name)),
        }
    }

    /// Returns the namespace with this exported name, in any case.
    pub(crate) fn find(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.iter().find(|namespace| namespace.name.eq_ignore_ascii_case(name))
    }
}

/// An instance in the view.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub instance: Instance,
    /// The view's index when the record last changed.
    pub index: u64,
    /// The view's index when the record appeared.
    #[serde(default)]
    pub create_index: u64,
    /// The host, or the last address that its name resolved to.
    pub ip: Option<IpAddr>,
    /// Estimated size in a response.
    #[serde(skip)]
    bytes: usize,
    /// Whether it is a last resort, and its service has no instance that is up.
    #[serde(skip)]
    is_needed: bool,
}

/// Returns the bytes that all but one of `checks` add to a response, in which each repeats the tags and the names.
pub(crate) fn repeated_bytes(instance: &Instance, checks: usize) -> usize {
    if checks <= 1 {
        return 0;
    }
    let repeated = (&instance.tags, &instance.id, &instance.service, &instance.node, &instance.host);
    let text_bytes = serde_json::to_vec(&repeated).map_or(0, |json| json.len());
    (checks - 1) * (CHECK_BYTES + text_bytes)
}

impl Entry {
    /// Creates an entry, and estimates its size from the texts of the instance.
    fn new(instance: Instance, index: u64, ip: Option<IpAddr>) -> Self {
        let Instance { id, service, host, node, zone, version, tags, attrs, ports, checks, .. } = &instance;
        let name_bytes: usize = [id, service, host, node, zone, version].map(String::len).iter().sum();

        let labels = tags.iter().chain(attrs.keys()).chain(attrs.values()).chain(ports.keys());
        let labels = labels.chain(checks.iter().flat_map(|check| [&check.id, &check.name]));
        let label_bytes: usize = labels.map(|label| STRING_BYTES + label.len()).sum();

        let bytes = INSTANCE_BYTES + name_bytes + label_bytes + repeated_bytes(&instance, checks.len());
        Self { instance, index, create_index: index, ip, bytes, is_needed: false }
    }

    /// Returns the health that DNS, Consul's API and xDS serve (R-22).
    pub fn health(&self) -> Health {
        if self.is_needed { Health::Up } else { self.instance.health }
    }

    /// Returns whether Consul's API shows the instance. Some gateways also call `critical` ones, so a drain hides it.
    pub fn is_listed(&self) -> bool {
        self.instance.health != Health::Draining && self.instance.weight != 0
    }

    pub fn has_tag(&self, tag: &str) -> bool {
        self.instance.tags.iter().any(|own_tag| own_tag.eq_ignore_ascii_case(tag))
    }

    pub fn has_host_name(&self) -> bool {
        self.instance.host.parse::<IpAddr>().is_err()
    }
}

/// The instances of a service. As in DNS and in Consul, names that differ only in case are one service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Service {
    /// The name as the first instance spells it.
    pub name: String,
    /// Sorted by service and id.
    pub entries: Vec<Arc<Entry>>,
    /// The view's index when a record last changed.
    pub index: u64,
    /// The view's generation when a record or an address last changed.
    pub generation: u64,
    /// The encoded endpoints, once a stream has needed them.
    pub xds_endpoints: OnceLock<Bytes>,
    /// Estimated size of all entries in a response.
    pub bytes: usize,
    /// With `--failover`, this service in the other namespaces that could take its calls, in order.
    pub fallbacks: Vec<Arc<Service>>,
    emptied: Option<Instant>,
}

impl Service {
    /// Returns the position of an instance in `entries`, or as an error the position at which to insert it.
    fn position(&self, service: &str, id: &str) -> Result<usize, usize> {
        self.entries
            .binary_search_by(|entry| (&*entry.instance.service, &*entry.instance.id).cmp(&(service, id)))
    }

    /// Inserts an entry, or replaces the one with its id and keeps the `create_index` of that one.
    fn put(&mut self, mut entry: Entry) {
        match self.position(&entry.instance.service, &entry.instance.id) {
            Ok(at) => {
                entry.create_index = self.entries[at].create_index;
                self.entries[at] = Arc::new(entry);
            }
            Err(at) => self.entries.insert(at, Arc::new(entry)),
        }
    }

    /// Decides whether the last resorts count as healthy.
    fn weigh_last_resorts(&mut self) {
        let is_up = |entry: &Arc<Entry>| entry.instance.health == Health::Up && entry.instance.weight != 0;
        let has_up = self.entries.iter().any(is_up);
        for entry in &mut self.entries {
            let is_needed = !has_up && entry.instance.is_last_resort();
            if entry.is_needed != is_needed {
                Arc::make_mut(entry).is_needed = is_needed;
            }
        }
    }

    /// Returns whether both list the same instances, apart from their health and their checks.
    fn has_same_registrations(&self, other: &Self) -> bool {
        let is_same = |(old, new): (&Arc<Entry>, &Arc<Entry>)| {
            Arc::ptr_eq(old, new)
                || (old.is_listed() == new.is_listed() && is_same_registration(&old.instance, &new.instance))
        };
        self.entries.len() == other.entries.len() && self.entries.iter().zip(&other.entries).all(is_same)
    }

    /// Returns the name and the tags for the list of services, if an instance is listed.
    pub fn summary(&self) -> Option<(&str, BTreeSet<&String>)> {
        let mut listed = self.entries.iter().filter(|entry| entry.is_listed()).peekable();
        listed.peek()?;
        Some((&self.name, listed.flat_map(|entry| &entry.instance.tags).collect()))
    }
}

/// The services of a namespace.
#[derive(Debug, Default)]
pub struct View {
    /// Whether the content came from the store or from the cache. Until then, it must not be served.
    pub is_ready: bool,
    /// Whether the DNS name of a service can have several labels. Otherwise the first ones are a tag.
    pub(crate) has_dotted_names: bool,
    /// By name in lower case.
    pub(crate) services: BTreeMap<String, Arc<Service>>,
    /// Whether `services` has only the names in `followed`.
    pub(crate) is_on_demand: bool,
    /// By name in lower case.
    pub(crate) followed: BTreeMap<String, Followed>,
    /// Revision of the store at the last event.
    pub(crate) revision: i64,
    /// The revision of the last change, and at least the previous index plus 1, since a restored store goes back.
    pub(crate) index: u64,
    /// The index of the list of services. As in Consul, it moves with every registration, but not with its health.
    pub(crate) names_index: u64,
    /// The index of all unknown services.
    pub(crate) absent_index: u64,
    /// Number of changes of `services` in this process.
    generation: u64,
    pub(crate) stale_since: Option<SystemTime>,
    /// Whether valid records are missing for lack of room.
    pub(crate) is_partial: bool,
    /// Sum of [`Service::bytes`].
    pub(crate) bytes: usize,
    empty_services: usize,
    /// Whether each service stands for a node.
    is_of_nodes: bool,
    /// Whether the store has denied the last attempt to read these nodes.
    pub(crate) is_denied: bool,
    /// Built for the first query after a change.
    nodes_of_instances: OnceLock<nodes::Nodes>,
}

impl View {
    /// Returns whether DNS can serve a service of this name.
    pub(crate) fn is_dns_name(&self, service: &str) -> bool {
        service.split(|letter| letter == '.' && self.has_dotted_names).all(is_label)
    }

    pub(crate) fn service(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.get(&name.to_ascii_lowercase())
    }

    pub(crate) fn instance(&self, service: &str, id: &str) -> Option<&Instance> {
        let known_service = self.service(service)?;
        let at = known_service.position(service, id).ok()?;
        Some(&known_service.entries[at].instance)
    }

    /// Like [`Self::instance`], unless the record has expired.
    pub(crate) fn registered(&self, service: &str, id: &str) -> Option<&Instance> {
        self.instance(service, id).filter(|instance| !instance.is_expired)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.services.values().flat_map(|service| &service.entries)
    }

    /// Returns the entries of one service, or of all.
    fn entries_of(&self, name: Option<&str>) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let services = match name.map(str::to_ascii_lowercase) {
            Some(key) => self.services.range(key.clone()..=key),
            None => self.services.range::<String, _>(..),
        };
        services.flat_map(|(_, service)| &service.entries)
    }

    /// Returns the index of a service, which may be unknown.
    pub(crate) fn index_of(&self, name: &str) -> u64 {
        self.service(name).map_or(self.absent_index, |service| service.index)
    }

    /// Returns for how long one service, or any, has been stale; zero while it is current.
    pub(crate) fn age(&self, name: Option<&str>) -> Duration {
        self.stale_since_for(name).and_then(|since| since.elapsed().ok()).unwrap_or_default()
    }

    /// Replaces all instances. Services that are unchanged keep their index.
    pub fn replace(&mut self, revision: i64, instances: Vec<Instance>) {
        let (put, removed) = self.difference(None, instances.into_iter());
        self.apply(revision, put, &removed);
    }

    /// Returns the instances of a snapshot that are new or changed, and the service and id of those that it lacks.
    /// The snapshot covers one spelling of a service, or all services.
    fn difference(
        &self,
        spelling: Option<&str>,
        snapshot: impl Iterator<Item = Instance>,
    ) -> (Vec<Instance>, Vec<(String, String)>) {
        let known = self.entries_of(spelling).map(|entry| (&entry.instance.service, &entry.instance.id));
        let mut missing: BTreeSet<_> =
            known.filter(|(service, _)| spelling.is_none_or(|spelling| spelling == *service)).collect();
        let mut put = Vec::new();

        for new in snapshot {
            let old = self.instance(&new.service, &new.id);
            if let Some(old) = old {
                missing.remove(&(&old.service, &old.id));
            }
            if old != Some(&new) {
                put.push(new);
            }
        }

        let removed = missing.into_iter().map(|(service, id)| (service.clone(), id.clone())).collect();
        (put, removed)
    }

    /// Puts instances, and removes others by service and id. Services that are unchanged keep their index.
    pub(crate) fn apply(
        &mut self,
        revision: i64,
        put: impl IntoIterator<Item = Instance>,
        removed: &[(String, String)],
    ) {
        self.revision = revision;
        // The index must grow even if the store was restored to an older revision.
        let last_index = self.index;
        let next_index = |view: &Self, name: &str| {
            // On demand, many services are read at one revision. A shared counter would run ahead of the store, and go
            // back with the loss of the cache.
            let previous = if view.is_on_demand { view.index_of(name) } else { last_index };
            revision.unsigned_abs().max(previous + 1)
        };

        let mut drafts = BTreeMap::new();
        for (name, id) in removed.iter().filter(|(name, id)| self.instance(name, id).is_some()) {
            let service = self.draft(&mut drafts, name);
            if let Ok(at) = service.position(name, id) {
                service.entries.remove(at);
            }
        }
        for instance in put.into_iter().filter(|new| self.instance(&new.service, &new.id) != Some(new)) {
            let service = self.draft(&mut drafts, &instance.service);
            let ip = self.known_ip(&instance);
            let index = next_index(self, &instance.service);
            service.put(Entry::new(instance, index, ip));
        }

        for (key, service) in &mut drafts {
            // The SDK keeps expired instances for each spelling, but here all spellings are one service.
            if service.entries.iter().any(|entry| !entry.instance.is_expired && entry.instance.takes_calls())
            {
                service.entries.retain(|entry| !entry.instance.is_expired);
            }

            match service.entries.first() {
                Some(first) => {
                    service.name = first.instance.service.clone();
                    service.emptied = None;
                }
                None => service.emptied = Some(Instant::now()),
            }

            let index = next_index(self, key);
            service.index = index;
            self.index = self.index.max(index);
            let has_same_registrations =
                self.services.get(key).is_some_and(|old| old.has_same_registrations(service));
            if !has_same_registrations {
                self.names_index = index;
            }
        }
        self.publish(drafts);
    }

    /// Returns the host of an instance if it is an address, or else the address that its service has for that name.
    fn known_ip(&self, instance: &Instance) -> Option<IpAddr> {
        if let Ok(ip) = instance.host.parse::<IpAddr>() {
            return Some(ip.to_canonical());
        }
        let service = self.service(&instance.service)?;
        let on_same_host = service.entries.iter().find(|entry| entry.instance.host == instance.host)?;
        on_same_host.ip
    }

    /// Returns the copy of a service that collects its changes until [`Self::publish`].
    fn draft<'a>(&self, drafts: &'a mut BTreeMap<String, Service>, name: &str) -> &'a mut Service {
        drafts.entry(name.to_ascii_lowercase()).or_insert_with_key(|key| {
            if let Some(service) = self.services.get(key) {
                return Service::clone(service);
            }
            if !self.is_of_nodes && !self.is_dns_name(name) && UNNAMED_SERVICES.is_worth_a_log_line() {
                tracing::warn!(service = ?name, "service is absent from DNS, because its name is not a DNS label");
            }
            Service::default()
        })
    }

    /// Replaces services with their drafts. Returns whether there was a change.
    fn publish(&mut self, drafts: BTreeMap<String, Service>) -> bool {
        if drafts.is_empty() {
            return false;
        }

        self.generation += 1;
        self.nodes_of_instances.take();
        for (key, mut service) in drafts {
            if let Some(old) = self.services.remove(&key) {
                self.bytes -= old.bytes;
                self.empty_services -= usize::from(old.entries.is_empty());
            }
            // Beyond the limit, an empty service is forgotten at once. Its readers then get `absent_index`, which must
            // not be behind.
            if service.entries.is_empty() && self.empty_services == EMPTY_SERVICES_MAX {
                self.absent_index = self.absent_index.max(service.index);
                continue;
            }

            service.weigh_last_resorts();
            service.entries.shrink_to_fit();
            service.generation = self.generation;
            service.xds_endpoints = OnceLock::new();
            service.bytes = service.entries.iter().map(|entry| entry.bytes).sum();
            self.bytes += service.bytes;
            self.empty_services += usize::from(service.entries.is_empty());
            self.services.insert(key, Arc::new(service));
        }
        true
    }

    /// Sets the address of a host in one service. Returns whether there was a change.
    fn set_ip(&mut self, service: &str, host: &str, ip: IpAddr) -> bool {
        let differs = |entry: &Arc<Entry>| entry.instance.host == host && entry.ip != Some(ip);
        let has_change = self.service(service).is_some_and(|service| service.entries.iter().any(differs));
        if !has_change {
            return false;
        }

        let mut drafts = BTreeMap::new();
        for entry in &mut self.draft(&mut drafts, service).entries {
            if differs(entry) {
                Arc::make_mut(entry).ip = Some(ip);
            }
        }
        self.publish(drafts)
    }

    /// Forgets services that have been empty for long. Returns whether there were any.
    fn purge(&mut self, now: Instant) -> bool {
        let before = self.services.len();

        self.services.retain(|_, service| {
            let stays = service.emptied.is_none_or(|since| now < since + EMPTY_SERVICE_TIME);
            if !stays {
                self.empty_services -= 1;
                // Readers of this service now get `absent_index`, and their index must not go back.
                self.absent_index = self.absent_index.max(service.index);
            }
            stays
        });
        self.services.len() < before
    }
}

/// Returns whether a name can be one label of a host name.
pub(crate) fn is_label(name: &str) -> bool {
    const LABEL_BYTES_MAX: usize = 63;

    (1..=LABEL_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates instances with equal addresses, host names, missing ports and extreme weights.
    pub fn instances(names: &'static str, most: usize) -> impl Strategy<Value = Vec<Instance>> {
        use Health::*;
        let health = prop::sample::select(vec![Up, Up, Up, Degraded, Down, Starting, Draining, Maintenance]);
        let weight = prop::sample::select(vec![0, 1, 10, 100, 300, u32::MAX]);
        let address = r"(10\.0\.0\.[1-9][0-9]?|\[fd00::[1-9]\]|host[12]):8[01]|10\.0\.0\.1";
        prop::collection::vec((names, address, health, weight, "[xy]"), 0..most).prop_map(|all| {
            let numbered = all.into_iter().enumerate();
            let instances = numbered.map(|(id, (name, address, health, weight, label))| {
                Instance::new(name, address)
                    .id(id.to_string())
                    .health(health)
                    .weight(weight)
                    .zone(&label)
                    .tag(label)
            });
            instances.collect()
        })
    }

    pub fn catalog(instances: Vec<Instance>) -> Catalog {
        let catalog = Catalog::new(&["default".into(), "other".into()]);
        catalog.default_namespace().view.send_modify(|view| {
            view.replace(1, instances);
            view.is_ready = true;
        });
        catalog
    }

    #[test]
    fn a_flood_of_short_lived_services_leaves_a_bounded_number_of_names() {
        let mut view = View::default();
        for number in 0..EMPTY_SERVICES_MAX + 10 {
            view.apply(1, [Instance::new(number.to_string(), "10.0.0.1:1").id("1")], &[]);
            view.apply(1, [], &[(number.to_string(), "1".into())]);
        }
        assert_eq!((view.services.len(), view.bytes, view.absent_index), (EMPTY_SERVICES_MAX, 0, view.index));
        assert!(view.service("0").is_some());
    }

    proptest! {
        #[test]
        fn the_index_of_a_service_grows_exactly_when_it_changes_even_if_the_store_goes_back(
            pool in instances("[aAb]", 6),
            steps in prop::collection::vec((1..20i64, any::<u8>()), 1..20),
        ) {
            let state = |view: &View| view.service("a").map_or((view.absent_index, Vec::new()), |service| {
                (service.index, service.entries.iter().map(|entry| entry.instance.clone()).collect())
            });
            let mut view = View::default();
            for (revision, mask) in steps {
                let chosen: Vec<_> = (0..pool.len()).filter(|at| mask >> at & 1 == 1).map(|at| pool[at].clone()).collect();
                let before = state(&view);
                view.replace(revision, chosen.clone());
                let after = state(&view);
                prop_assert_eq!(view.entries().count(), chosen.len());
                prop_assert!(chosen.iter().all(|one| view.instance(&one.service, &one.id) == Some(one)));
                prop_assert_eq!(after.0.cmp(&before.0) as i8, i8::from(before.1 != after.1));
                prop_assert!(!view.purge(Instant::now()));
                view.purge(Instant::now() + EMPTY_SERVICE_TIME);
                prop_assert!(state(&view).0 >= after.0 && view.services.values().all(|one| !one.entries.is_empty()));
            }
        }
    }
}
