//! Services, their instances, and hosts.

use std::collections::BTreeSet;

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::unstable::registry::{self, HealthCounts, HostMaintenance, MaintenanceRequest};
use folkmoot_oncall::problems::Services;
use folkmoot_oncall::{Scope, Subject};
use serde::{Deserialize, Serialize};

use super::short;
use crate::caller::Caller;
use crate::error::Result;
use crate::key::{Key, Range};
use crate::large_registry::ROOT;
use crate::scan::{Content, Readable, Scan};

/// A list ends after this many bytes of records.
const SERVICES_BYTES_MAX: usize = 32 << 20;
const INSTANCES_BYTES_MAX: usize = 4 << 20;
/// A list continues with the next service after this many keys or bytes of one, valid or not.
const SERVICE_KEYS_MAX: usize = 20_000;
const SERVICE_BYTES_MAX: usize = 8 << 20;
/// An unreadable record counts with this part of its size: a 16th.
const UNREADABLE_DIVISOR: usize = 16;
const ROWS_MAX: usize = 10_000;
const NAMES_BYTES_MAX: usize = 1 << 20;
/// The same for a large registry, whose facts bound the number of rows.
const COUNTED_NAMES_BYTES_MAX: usize = 4 << 20;
/// Most versions and zones in the summary of a service.
const LABELS_MAX: usize = 4;
/// The id of the record that an agent writes for its own host.
const AGENT_RECORD: &str = "agent";

#[derive(Serialize)]
pub struct Rows<T> {
    rows: Vec<T>,
    /// Keys that are no valid record.
    unreadable: usize,
    is_partial: bool,
    /// Whether the next call continues the first read of a large registry.
    is_loading: bool,
    /// Whether the rows lack their versions and zones.
    has_only_counts: bool,
}

impl<T> Default for Rows<T> {
    fn default() -> Self {
        Self { rows: Vec::new(), unreadable: 0, is_partial: false, is_loading: false, has_only_counts: false }
    }
}

#[derive(Default, Serialize)]
pub struct Service {
    namespace: String,
    name: String,
    #[serde(flatten)]
    health: HealthCounts,
    versions: BTreeSet<String>,
    zones: BTreeSet<String>,
}

/// Adds a version or a zone to a summary that has room for it. Returns the bytes that were added.
fn add_label(labels: &mut BTreeSet<String>, label: &str) -> usize {
    let label = short(label.as_bytes());
    let bytes = label.len();
    if label.is_empty() || labels.len() >= LABELS_MAX {
        return 0;
    }
    if labels.insert(label) { bytes } else { 0 }
}

/// Returns the prefix `services/<namespace>/<service>/` of a key, or all of a shorter key.
fn service_prefix(key: &[u8]) -> &[u8] {
    memchr::memchr_iter(b'/', key).nth(2).map_or(key, |slash| &key[..=slash])
}

/// The part of a list that one service has taken.
#[derive(Default)]
struct Share {
    prefix: Vec<u8>,
    keys: usize,
    bytes: usize,
}

/// Returns the rows that `add` builds from the instances of a scan. `add` returns whether it has room for more.
/// The result is marked as partial if `add` or a limit has cut it short.
async fn collect<T>(
    mut scan: Scan<'_>,
    bytes_max: usize,
    mut add: impl FnMut(&mut Vec<T>, Instance) -> bool,
) -> Result<Rows<T>> {
    let mut list = Rows::default();
    let mut bytes = 0;
    let mut share = Share::default();

    while let Some(page) = scan.next().await? {
        for kv in &page {
            let prefix = service_prefix(&kv.key);
            if share.prefix != prefix {
                share = Share { prefix: prefix.to_vec(), ..Share::default() };
            }

            // One large service must not fill the list. The rest of its keys are skipped, in this page and in the scan.
            if share.keys >= SERVICE_KEYS_MAX || share.bytes >= SERVICE_BYTES_MAX {
                list.is_partial = true;
                if let Some(end) = Range::prefix(prefix).end {
                    scan.seek(end);
                }
                continue;
            }

            let record_bytes = kv.key.len() + kv.value.len();
            let instance = registry::read(kv);
            // An unreadable record takes no memory, but time.
            let charged = if instance.is_some() { record_bytes } else { record_bytes / UNREADABLE_DIVISOR };
            share.keys += 1;
            share.bytes += charged;
            bytes += charged;

            list.unreadable += usize::from(instance.is_none());
            if bytes > bytes_max || list.rows.len() == ROWS_MAX {
                return Ok(Rows { is_partial: true, ..list });
            }
            let Some(instance) = instance else { continue };
            let has_room = add(&mut list.rows, instance);
            if !has_room {
                return Ok(Rows { is_partial: true, ..list });
            }
        }
    }
    Ok(list)
}

/// Returns the rows of a large registry.
fn counted(services: &Services) -> Rows<Service> {
    let is_loading = services.is_reading();
    let mut list = Rows { is_partial: is_loading, is_loading, has_only_counts: true, ..Rows::default() };
    let mut bytes = 0;

    for (subject, health, damaged) in services.counts() {
        bytes += subject.namespace.len() + subject.name.len();
        if bytes > COUNTED_NAMES_BYTES_MAX {
            return Rows { is_partial: true, ..list };
        }
        list.unreadable += damaged;
        if health != HealthCounts::default() {
            let namespace = subject.namespace.clone();
            list.rows.push(Service { namespace, name: subject.name.clone(), health, ..Service::default() });
        }
    }
    list
}

#[derive(Deserialize)]
pub struct List {
    #[serde(default)]
    readable: Readable,
}

/// Returns a summary of each readable service: its instances by health, and some of its versions and zones.
pub async fn list(caller: &Caller, List { readable }: List) -> Result<Rows<Service>> {
    let store = caller.store()?;
    let ranges = [CATALOG_PREFIX, ROOT].map(|prefix| readable.within(prefix.as_bytes()));
    let scope = Scope::from_ranges(ranges.iter().flatten().map(Range::keys));
    if let Some((_, services)) = caller.shared.large_registry.scan(&store, &scope).await?
        && (services.is_current() || services.is_reading())
    {
        return Ok(counted(&services));
    }

    let mut bytes = 0;
    let add = |services: &mut Vec<Service>, instance: Instance| {
        let Instance { namespace, service: name, health, version, zone, .. } = instance;
        if Subject::namespace_of_hosts(&namespace).is_some() {
            return true;
        }
        // The keys of a service are adjacent.
        if services.last().is_none_or(|last| (&last.namespace, &last.name) != (&namespace, &name)) {
            bytes += namespace.len() + name.len();
            services.push(Service { namespace, name, ..Service::default() });
        }

        let service = services.last_mut().expect("was added");
        service.health.add(health);
        bytes += add_label(&mut service.versions, &version);
        bytes += add_label(&mut service.zones, &zone);
        bytes < NAMES_BYTES_MAX
    };

    let scan = Scan::new(&store, readable.within(ROOT.as_bytes()), Content::KeysAndValues);
    collect(scan, SERVICES_BYTES_MAX, add).await
}

#[derive(Serialize)]
pub struct Host {
    namespace: String,
    name: String,
    address: String,
    /// False for a host from `catalog/register`.
    has_agent: bool,
    health: Health,
    reason: String,
    since_ms: i64,
}

/// Returns the readable hosts. One whose agent is lost has no record, and appears among the problems instead.
pub async fn hosts(caller: &Caller, List { readable }: List) -> Result<Rows<Host>> {
    let store = caller.store()?;
    let ranges = readable.within(ROOT.as_bytes());
    let keys = Scan::new(&store, ranges.clone(), Content::Keys);
    let (folders, unread) = keys.children(ROOT.len(), ROWS_MAX).await?;

    let mut host_ranges = Vec::new();
    for folder in folders {
        let name = String::from_utf8_lossy(&folder.0[ROOT.len()..]);
        if name.strip_suffix('/').and_then(Subject::namespace_of_hosts).is_some() {
            let all = Range::prefix(&folder.0);
            let first =
                ranges.partition_point(|range| range.end.as_ref().is_some_and(|end| *end <= all.start));
            host_ranges.extend(ranges[first..].iter().map_while(|range| range.intersection(&all)));
        }
    }

    let mut bytes = 0;
    let add = |hosts: &mut Vec<Host>, record: Instance| {
        let Subject { namespace, name, .. } = Subject::in_registry(&record.namespace, &record.service);
        // If a host has two records, the agent's comes first.
        if hosts.last().is_some_and(|last| last.namespace == namespace && last.name == name) {
            return true;
        }

        let Instance { id, host: address, health, reason, since_ms, .. } = record;
        bytes += namespace.len() + name.len() + address.len() + reason.len();
        hosts.push(Host {
            namespace,
            name,
            address,
            has_agent: id == AGENT_RECORD,
            health,
            reason,
            since_ms,
        });
        bytes < NAMES_BYTES_MAX
    };

    let scan = Scan::new(&store, host_ranges, Content::KeysAndValues);
    let list = collect(scan, SERVICES_BYTES_MAX, add).await?;
    Ok(Rows { is_partial: list.is_partial || unread.is_some(), ..list })
}

#[derive(Deserialize)]
pub struct Instances {
    namespace: String,
    service: String,
}

/// Returns the instances of a service. Keeps each instance as a text, which takes much less memory than its lists and
/// maps.
pub async fn instances(caller: &Caller, Instances { namespace, service }: Instances) -> Result<Rows<String>> {
    let store = caller.store()?;
    let all_keys = Readable(None);
    let ranges = all_keys.within(format!("services/{namespace}/{service}/").as_bytes());
    collect(Scan::new(&store, ranges, Content::KeysAndValues), INSTANCES_BYTES_MAX, add_as_text).await
}

/// Returns whether the scan continues. After `false`, the list is marked as partial.
fn add_as_text(rows: &mut Vec<String>, instance: Instance) -> bool {
    let Ok(text) = serde_json::to_string(&instance) else { return false };
    rows.push(text);
    true
}

#[derive(Deserialize)]
pub struct Drain {
    namespace: String,
    service: String,
    id: String,
    undo: bool,
}

/// Drains an instance or, with `undo`, ends its drain. Returns the instance afterwards, which may be out for another
/// reason.
pub async fn drain(
    caller: &Caller,
    Drain { namespace, service, id, undo }: Drain,
) -> Result<Option<Instance>> {
    let health = if undo { Health::Up } else { Health::Draining };
    let store = caller.store()?;
    store.registry(&namespace).set_health(&service, &id, health).await?;
    Ok(store.get(format!("{ROOT}{namespace}/{service}/{id}")).await?.first().and_then(registry::read))
}

#[derive(Deserialize)]
pub struct Weigh {
    namespace: String,
    service: String,
    id: String,
    weight: u32,
}

pub async fn weigh(caller: &Caller, Weigh { namespace, service, id, weight }: Weigh) -> Result<()> {
    Ok(caller.store()?.registry(&namespace).set_weight(&service, &id, weight).await?)
}

#[derive(Deserialize)]
pub struct OnHost {
    namespace: String,
    host: String,
    #[serde(default)]
    readable: Readable,
}

/// Returns the instances that a host's agent has registered, each as a text. Their keys end with the host's name.
pub async fn on_host(caller: &Caller, OnHost { namespace, host, readable }: OnHost) -> Result<Rows<String>> {
    let store = caller.store()?;
    let suffix = format!("@{host}").to_ascii_lowercase();
    let mut scan =
        Scan::new(&store, readable.within(format!("{ROOT}{namespace}/").as_bytes()), Content::Keys);

    let mut ranges = Vec::new();
    while let Some(page) = scan.next().await?
        && ranges.len() <= ROWS_MAX
    {
        let own = page.iter().filter(|kv| kv.key.to_ascii_lowercase().ends_with(suffix.as_bytes()));
        ranges.extend(own.map(|kv| Range { start: Key::of(&kv.key), end: Some(Key::after(&kv.key)) }));
    }
    collect(Scan::new(&store, ranges, Content::KeysAndValues), INSTANCES_BYTES_MAX, add_as_text).await
}

#[derive(Deserialize)]
pub struct Maintenance {
    namespace: String,
    host: String,
    #[serde(flatten)]
    request: MaintenanceRequest,
}

/// Begins or ends the maintenance of a host, and waits for its agent.
pub async fn maintenance(
    caller: &Caller,
    Maintenance { namespace, host, request }: Maintenance,
) -> Result<()> {
    Ok(HostMaintenance::of(&caller.store()?, &namespace, &host).request(&request).await?)
}
