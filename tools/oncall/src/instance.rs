//! What one instance is doing: its registrations, what it holds, and the releases that it runs.
//!
//! No index leads from an instance id to its keys, so each part is a search. A part that fails or reaches a limit keeps
//! what it has found and reports a gap. Clients state their own ids, so a result proves no ownership.

use std::collections::BTreeMap;

use folkmoot_client::recipes::config::ReaderState;
use folkmoot_client::recipes::registry::Health;
use folkmoot_client::unstable::decode::{ElectionRecord, Process, recorded_recipe};
use folkmoot_client::unstable::registry::{self, Record};
use folkmoot_client::unstable::{CATALOG_PREFIX, GetOptions, environments};
use folkmoot_client::{Client, KeyValue, Keys, LockStatus, RecipeKind, Result};
use serde::Serialize;
use tokio::time::Instant;

use crate::problem::one_short_line;
use crate::scope::Scope;
use crate::search::{
    NAMES_MAX, attempt, exhausted, for_each_key, namespaces_with_readers, push_within, until,
};
use crate::subject::{Subject, SubjectKind};

/// Each registration may list hundreds of workers.
const REGISTRATIONS_MAX: usize = 100;
/// Most holdings, and most readers.
const ROWS_MAX: usize = 2000;
/// Memory for the reports of one configuration. The list of holders gets half as much.
const VIEW_BYTES_MAX: usize = 16 << 20;

/// Everything in the store that carries one instance id.
#[derive(Debug, Default, Serialize)]
pub struct Activity {
    /// Its entries in the registry.
    pub registrations: Vec<Registration>,
    /// Its leaderships, locks, running jobs, partitions and messages.
    pub holdings: Vec<Holding>,
    /// One for each configuration and worker.
    pub readers: Vec<Reader>,
    /// A sentence for each part of the store that wasn't searched.
    pub gaps: Vec<String>,
}

/// An instance's entry in one service.
#[derive(Debug, Serialize)]
pub struct Registration {
    /// The service.
    pub service: Subject,
    /// The id within the service.
    pub id: String,
    /// The instance that has registered it. By default, `id` starts with it.
    pub instance: String,
    /// Host and port.
    pub address: String,
    /// Version of the software.
    pub version: String,
    /// The health that callers see.
    pub health: Health,
    /// Why it isn't up.
    pub reason: String,
    /// Empty if an agent or another etcd client has written the record.
    pub workers: Vec<Worker>,
}

impl Registration {
    /// Returns whether its id is the instance id followed by the port.
    pub fn has_generated_id(&self) -> bool {
        self.address.rsplit_once(':').is_some_and(|(_, port)| self.id == format!("{}-{port}", self.instance))
    }
}

/// A process that shares a registration.
#[derive(Debug, Serialize)]
pub struct Worker {
    /// Its process id.
    pub pid: u32,
    /// The health that it reports.
    pub health: Health,
    /// Why it isn't up.
    pub reason: String,
}

/// A leadership, a lock or a claim.
#[derive(Debug, Serialize)]
pub struct Holding {
    /// See [`LockStatus::kind`].
    pub kind: String,
    /// Name of the recipe.
    pub name: String,
    /// The worker that holds it.
    pub pid: u32,
    /// Its start, in milliseconds since 1970; `None` on etcd.
    pub since_ms: Option<i64>,
    /// The fencing token.
    pub token: i64,
}

/// One worker's report on a configuration.
#[derive(Debug, Serialize)]
pub struct Reader {
    /// The configuration's namespace.
    pub namespace: String,
    /// The worker, if the report names it.
    pub pid: Option<u32>,
    /// The release that it runs; 0 for none.
    pub release: i64,
    /// Its response to the newest configuration.
    pub state: ReaderState,
    /// Why it has rejected that.
    pub reason: String,
}

impl Activity {
    /// Searches the keys in `scope` until `deadline`. `id` also matches the explicit id of a registration or a reader.
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn read(client: &Client, scope: &Scope, id: &str, deadline: Instant) -> Result<Self> {
        let mut found = Self::search(client, scope, id, deadline).await?;

        // The registry adds the port to a generated id, and the other recipes don't.
        if let Some(entry) =
            found.registrations.iter().find(|entry| entry.id == id && entry.has_generated_id())
        {
            let rest = Self::search(client, scope, &entry.instance, deadline).await?;
            let is_repeated = |entry: &Registration| {
                rest.registrations.iter().any(|other| other.service == entry.service && other.id == entry.id)
            };
            found.registrations.retain(|entry| !is_repeated(entry));
            found.registrations.extend(rest.registrations);
            found.holdings.extend(rest.holdings);
            found.readers.extend(rest.readers);
            found.gaps.retain(|gap| !rest.gaps.contains(gap));
            found.gaps.extend(rest.gaps);
        }
        Ok(found)
    }

    async fn search(client: &Client, scope: &Scope, id: &str, deadline: Instant) -> Result<Self> {
        let search = Search { client: client.with_view_limit(VIEW_BYTES_MAX), scope, id, deadline };
        let mut found = Self::default();

        let gaps = tokio::try_join!(
            attempt("Registrations", deadline, search.registrations(&mut found.registrations)),
            attempt("Leaderships, locks or jobs", deadline, search.holdings(&mut found.holdings)),
            attempt("Configurations", deadline, search.readers(&mut found.readers)),
        )?;

        found.gaps.extend(<[Option<String>; 3]>::from(gaps).into_iter().flatten());
        if !scope.covers("") {
            found.gaps.push("Only the keys that you may read were searched.".to_owned());
        }
        Ok(found)
    }

    /// Returns whether nothing was found.
    pub fn is_empty(&self) -> bool {
        self.registrations.is_empty() && self.holdings.is_empty() && self.readers.is_empty()
    }
}

/// Returns the process that holds a lock or leads an election, if the store names it.
pub async fn holder_of(client: &Client, lock: &LockStatus) -> Option<Process> {
    if lock.kind != "election" {
        return owner_of(lock);
    }
    // A leader's value is often an address, which looks like a process.
    let response = client.get(format!("{CATALOG_PREFIX}{}/election", lock.name)).await.ok()?;
    let record = response.first().filter(|record| record.lease == lock.holder.lease)?;
    ElectionRecord::parse(&record.value).process
}

fn owner_of(lock: &LockStatus) -> Option<Process> {
    Process::parse(&lock.holder.owner).filter(|_| lock.holder.lease != 0)
}

struct Search<'a> {
    client: Client,
    scope: &'a Scope,
    id: &'a str,
    deadline: Instant,
}

impl Search<'_> {
    async fn registrations(&self, found: &mut Vec<Registration>) -> Result<()> {
        let add = |kv: &KeyValue| match registration(kv, self.id) {
            Some(registration) => push_within(found, registration, REGISTRATIONS_MAX),
            None => Ok(()),
        };
        for_each_key(&self.client, self.scope, "services/", GetOptions::default(), add).await
    }

    async fn holdings(&self, found: &mut Vec<Holding>) -> Result<()> {
        let mut recorded = Vec::new();
        let mut leaders = Leaders::new();
        let add = |kv: &KeyValue| {
            let Some((name, kind)) = recorded_recipe(&kv.key) else { return Ok(()) };
            let prefix = format!("{name}/");
            if !self.scope.covers(&prefix) {
                return Ok(());
            }
            if kind == RecipeKind::Election {
                leaders.extend(ElectionRecord::parse(&kv.value).process.map(|leader| (kv.lease, leader)));
            }
            push_within(&mut recorded, Keys::prefix(prefix), NAMES_MAX)
        };
        let index = for_each_key(&self.client, self.scope, CATALOG_PREFIX, GetOptions::default(), add).await;

        // An uncontended lock can lie anywhere. If the store is too large for that search, the index still has the rest.
        let halfway = self.deadline - self.deadline.saturating_duration_since(Instant::now()) / 2;
        let own_keys = self.scope.without(environments::PREFIX).within("");
        let everywhere = until(halfway, self.holdings_in(own_keys, &leaders, found)).await;
        if everywhere.is_err() && found.is_empty() {
            self.holdings_in(recorded, &leaders, found).await?;
        }
        index.and(everywhere)
    }

    async fn holdings_in(
        &self,
        ranges: Vec<Keys>,
        leaders: &Leaders,
        found: &mut Vec<Holding>,
    ) -> Result<()> {
        let own_pid = |lock: &LockStatus| {
            let process = leaders.get(&lock.holder.lease).cloned().or_else(|| owner_of(lock))?;
            (process.instance == self.id).then_some(process.pid)
        };
        let select = |mut locks: Vec<LockStatus>| {
            locks.retain(|lock| own_pid(lock).is_some() || lock.kind == "oversized");
            locks.iter_mut().for_each(|lock| lock.waiters = Vec::new());
            locks
        };

        let mut outcome = Ok(());
        for lock in self.client.merged_locks_in(ranges, ROWS_MAX + 1, select).await? {
            let name = one_short_line(&lock.name);
            let Some(pid) = own_pid(&lock) else {
                outcome = Err(exhausted(format!("a lock has too many waiters to read name={name:?}")));
                continue;
            };
            let LockStatus { kind, since_ms, holder, .. } = lock;
            push_within(found, Holding { kind, name, pid, since_ms, token: holder.revision }, ROWS_MAX)?;
        }
        outcome
    }

    async fn readers(&self, found: &mut Vec<Reader>) -> Result<()> {
        let mut namespaces = Vec::new();
        let mut outcome = namespaces_with_readers(&self.client, self.scope, &mut namespaces).await;

        // One unreadable namespace doesn't hide the others.
        for namespace in namespaces {
            outcome = outcome.and(self.readers_of(&namespace, found).await);
        }
        outcome
    }

    async fn readers_of(&self, namespace: &str, found: &mut Vec<Reader>) -> Result<()> {
        for report in self.client.config(namespace).readers().await? {
            let process = Process::parse(report.process.as_bytes());
            if report.id == self.id || process.as_ref().is_some_and(|process| process.instance == self.id) {
                let reader = Reader {
                    namespace: namespace.to_owned(),
                    pid: process.map(|process| process.pid),
                    release: report.release,
                    state: report.state,
                    reason: one_short_line(&report.reason),
                };
                push_within(found, reader, ROWS_MAX)?;
            }
        }
        Ok(())
    }
}

/// The leaders of elections, by their leases. Their own keys may hold any value.
type Leaders = BTreeMap<i64, Process>;

/// Decodes a key of the registry, if it belongs to the instance `id`.
fn registration(kv: &KeyValue, id: &str) -> Option<Registration> {
    // Decoding all of a large registry would be slow. JSON can only hide the id with an escape.
    let value = str::from_utf8(&kv.value).ok()?;
    if !kv.key.ends_with(id.as_bytes()) && !value.contains(id) && !value.contains('\\') {
        return None;
    }

    let entry = registry::read(kv)?;
    let (instance, workers) = match Record::read(kv) {
        Some(record) => (record.name, record.workers),
        None => (entry.id.clone(), Vec::new()),
    };
    let service = Subject::in_registry(&entry.namespace, &entry.service);
    if service.kind != SubjectKind::Service || (instance != id && entry.id != id) {
        return None;
    }

    let describe = |registry::Worker { pid, health, reason, .. }| Worker { pid, health, reason };
    Some(Registration {
        service,
        address: entry.addr(),
        id: entry.id,
        instance,
        version: entry.version,
        health: entry.health,
        reason: entry.reason,
        workers: workers.into_iter().map(describe).collect(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn a_registration_is_found_by_exactly_its_id_or_its_instance(
            id in "[ab]{1,2}",
            name in "[ab\"]{1,2}",
            wanted in "[ab\"]{1,2}",
        ) {
            let record = json!({ "Addr": "a:1", "Metadata": { "name": name, "workers": ["w 7 42@ up"] } });
            let key = format!("services/default/b/{id}").into();
            let kv = KeyValue { key, value: record.to_string().into(), lease: 7, ..KeyValue::default() };

            let pid = registration(&kv, &wanted).map(|found| found.workers[0].pid);

            prop_assert_eq!(pid, (wanted == id || wanted == name).then_some(42));
        }
    }
}
