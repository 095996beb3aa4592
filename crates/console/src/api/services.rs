//! Services and their instances.

use std::collections::BTreeSet;

use folkmoot_client::KeyValue;
use folkmoot_client::recipes::registry::{self, Health, Instance};
use serde::{Deserialize, Serialize};

use super::short;
use crate::caller::Caller;
use crate::error::Result;
use crate::scan::{Readable, Scan};

/// A larger record counts as unreadable, because its parsed form can take a hundred times its size.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// A list ends after this many bytes of records.
const SERVICES_BYTES_MAX: usize = 32 << 20;
const INSTANCES_BYTES_MAX: usize = 4 << 20;
const ROWS_MAX: usize = 10_000;
const NAMES_BYTES_MAX: usize = 1 << 20;
/// Most versions and zones in the summary of a service.
const LABELS_MAX: usize = 4;

#[derive(Serialize)]
pub struct Rows<T> {
    rows: Vec<T>,
    /// Keys that are no valid record.
    unreadable: usize,
    is_partial: bool,
}

#[derive(Default, Serialize)]
pub struct Service {
    namespace: String,
    name: String,
    up: usize,
    degraded: usize,
    down: usize,
    /// Draining or in maintenance.
    paused: usize,
    versions: BTreeSet<String>,
    zones: BTreeSet<String>,
}

fn read(kv: &KeyValue) -> Option<Instance> {
    (kv.key.len() + kv.value.len() <= RECORD_BYTES_MAX).then(|| registry::read(kv))?
}

/// Passes the instances of a scan to `add`, until it returns false or a limit is reached.
async fn collect<T>(
    mut scan: Scan<'_>,
    bytes_max: usize,
    mut add: impl FnMut(&mut Vec<T>, Instance) -> bool,
) -> Result<Rows<T>> {
    let (mut list, mut bytes) = (Rows { rows: Vec::new(), unreadable: 0, is_partial: true }, 0);
    while let Some(page) = scan.next().await? {
        for kv in &page {
            bytes += kv.key.len() + kv.value.len();
            let instance = read(kv);
            list.unreadable += usize::from(instance.is_none());
            if bytes > bytes_max
                || list.rows.len() == ROWS_MAX
                || instance.is_some_and(|one| !add(&mut list.rows, one))
            {
                return Ok(list);
            }
        }
    }
    Ok(Rows { is_partial: false, ..list })
}

#[derive(Deserialize)]
pub struct List {
    #[serde(default)]
    readable: Readable,
}

pub async fn list(caller: &Caller, List { readable }: List) -> Result<Rows<Service>> {
    let (store, mut bytes) = (caller.store()?, 0);
    let add = |services: &mut Vec<Service>,
               Instance { namespace, service: name, health, version, zone, .. }| {
        // The keys of a service are adjacent.
        if services.last().is_none_or(|last| (&last.namespace, &last.name) != (&namespace, &name)) {
            bytes += namespace.len() + name.len();
            services.push(Service { namespace, name, ..Service::default() });
        }
        let service = services.last_mut().expect("was added");
        *match health {
            Health::Up => &mut service.up,
            Health::Degraded => &mut service.degraded,
            // An instance whose check has never passed stays in this state.
            Health::Down | Health::Starting => &mut service.down,
            _ => &mut service.paused,
        } += 1;
        for (labels, label) in [(&mut service.versions, version), (&mut service.zones, zone)] {
            if !label.is_empty() && labels.len() < LABELS_MAX && labels.insert(short(label.as_bytes())) {
                bytes += label.len();
            }
        }
        bytes < NAMES_BYTES_MAX
    };
    collect(Scan::new(&store, readable.within(b"services/"), true), SERVICES_BYTES_MAX, add).await
}

#[derive(Deserialize)]
pub struct Instances {
    namespace: String,
    service: String,
}

/// Keeps each instance as a text, which takes much less memory than its lists and maps.
pub async fn instances(caller: &Caller, Instances { namespace, service }: Instances) -> Result<Rows<String>> {
    let (store, ranges) =
        (caller.store()?, Readable(None).within(format!("services/{namespace}/{service}/").as_bytes()));
    let add =
        |all: &mut Vec<_>, instance| serde_json::to_string(&instance).map(|text| all.push(text)).is_ok();
    collect(Scan::new(&store, ranges, true), INSTANCES_BYTES_MAX, add).await
}

#[derive(Deserialize)]
pub struct Drain {
    namespace: String,
    service: String,
    id: String,
    undo: bool,
}

pub async fn drain(caller: &Caller, Drain { namespace, service, id, undo }: Drain) -> Result<()> {
    let health = if undo { Health::Up } else { Health::Draining };
    Ok(caller.store()?.registry(namespace).set_health(&service, &id, health).await?)
}
