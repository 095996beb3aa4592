//! Decides what a worker writes, from the stored record and its own state. Performs no I/O.

use std::collections::BTreeSet;

use super::instance::Instance;
use super::record::Record;
use super::worker::Worker;
use crate::kv::KeyValue;

/// What one worker knows.
#[derive(Clone, Debug)]
pub(super) struct WorkerState {
    /// The entry that the record should have for this worker.
    pub worker: Worker,
    /// Start of the worker's health, in milliseconds since 1970.
    pub since_ms: i64,
    /// The services that this worker calls.
    pub calls: BTreeSet<String>,
    /// The last intact record. Until the worker has joined, it has the instance that the application has described.
    pub last: Record,
    pub has_joined: bool,
    /// The leases of the siblings that are known to be dead.
    pub dead: BTreeSet<i64>,
    /// A sibling's lease that is about to expire.
    pub expiring: Option<i64>,
}

/// The next step of a worker. Each write puts the record on the writer's own lease.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Plan {
    /// The stored record is up to date.
    Keep(Record),
    /// The stored record must be replaced with this one.
    Update(Record),
    /// The id is free.
    Create,
    /// Another instance has the id.
    Conflict,
}

impl WorkerState {
    pub fn plan(&self, stored: Option<&KeyValue>, now_ms: i64) -> Plan {
        let Some(kv) = stored else { return Plan::Create };
        let Some(mut record) = self.shared_record(kv, now_ms) else {
            // An orphan is a registered record whose lease a later `put` has removed, so it would never expire.
            let is_orphaned = super::layout::read(kv).is_some_and(|instance| instance.is_orphaned(kv.lease));
            return if is_orphaned { Plan::Create } else { Plan::Conflict };
        };

        // A worker that is alone has restarted the server, and one that declares other labels runs newer code. Any other
        // must not undo an operator's edits.
        if !self.has_joined && (record.workers.is_empty() || record.declared != self.last.declared) {
            let earlier = std::mem::replace(&mut record.instance, self.last.instance.clone());
            record.name.clone_from(&self.last.name);
            record.declared.clone_from(&self.last.declared);
            record.calls.clear();
            if !record.workers.is_empty() {
                record.instance.set_report(earlier.report(), earlier.since_ms);
                record.instance.incarnation = earlier.incarnation;
            }
        }

        let record = self.with_own_entry(record, now_ms);
        let has_safe_lease = record.has_lease(kv.lease) && self.expiring != Some(kv.lease);
        if has_safe_lease && Record::read(kv).as_ref() == Some(&record) {
            Plan::Keep(record)
        } else {
            Plan::Update(record)
        }
    }

    /// Returns the record with which this worker starts the instance alone.
    pub fn new_record(&self, now_ms: i64) -> Record {
        self.with_own_entry(Record { workers: Vec::new(), ..self.last.clone() }, now_ms)
    }

    /// Returns the stored record without its damage and its dead workers, or `None` if it isn't this instance's.
    pub fn shared_record(&self, kv: &KeyValue, now_ms: i64) -> Option<Record> {
        // Nothing shows that the workers in a record without a lease are alive.
        if kv.lease == 0 && !self.has_joined {
            return None;
        }

        let own = &self.last.instance;
        let mut record = match Record::read(kv) {
            Some(record) if record.instance.addr() == own.addr() => record,
            _ if self.is_damaged_own(kv) => self.last.clone(),
            _ => return None,
        };
        record.adopt_edited_health(&kv.value, now_ms);
        self.remove_dead(&mut record);
        Some(record)
    }

    /// Removes the dead workers. If a whole container has crashed, the instance gets a new incarnation.
    ///
    /// A restarted container can't see its predecessor's processes, so it has joined them as if they were alive. The new
    /// incarnation makes up for that: it's how readers recognize a restart.
    fn remove_dead(&self, record: &mut Record) {
        let (dead, live): (Vec<_>, Vec<_>) = std::mem::take(&mut record.workers)
            .into_iter()
            .partition(|worker| self.dead.contains(&worker.lease));

        for worker in dead {
            let mut survivors = live.iter().chain([&self.worker]);
            let is_container_alive = survivors.any(|other| other.pid_namespace == worker.pid_namespace);
            if !is_container_alive && !worker.health.is_paused() {
                // This id is random, and is removed only once.
                record.instance.incarnation = worker.id;
            }
        }
        record.workers = live;
    }

    /// Returns whether a record without this instance's address or without workers results from an operator's edit.
    fn is_damaged_own(&self, kv: &KeyValue) -> bool {
        let own = &self.last.instance;
        let stored = Instance::decode(&own.namespace, &own.service, &own.id, &kv.value);

        let has_own_incarnation = stored.as_ref().is_some_and(|stored| stored.incarnation == own.incarnation);
        let is_plain_put = kv.lease == 0 && stored.is_none_or(|stored| stored.addr() == own.addr());
        self.has_joined && (has_own_incarnation || is_plain_put || self.last.has_lease(kv.lease))
    }

    fn with_own_entry(&self, mut record: Record, now_ms: i64) -> Record {
        match record.workers.iter_mut().find(|worker| worker.id == self.worker.id) {
            Some(entry) => entry.clone_from(&self.worker),
            None => record.workers.push(self.worker.clone()),
        }

        // An outage can delay the write of a new health, which has still begun when the worker reported it.
        let is_alone = record.workers.len() == 1 && self.last.workers.len() <= 1 && record.operator.is_none();
        record.update_health(if is_alone { self.since_ms } else { now_ms });
        record.add_calls(&self.calls);
        record
    }
}

#[cfg(test)]
#[cfg(feature = "config")]
mod tests {
    use serde_json::{Value, json};

    use super::super::Health;
    use super::super::reason::{HealthReport, HealthSetter};
    use super::*;
    use crate::recipes::go_vectors::{Generator, check};

    const NOW_MS: i64 = 9000;
    const HEALTHS: [Health; 6] =
        [Health::Starting, Health::Up, Health::Degraded, Health::Draining, Health::Down, Health::Maintenance];

    fn pick<T: Copy>(generator: &mut Generator, choices: &[T]) -> T {
        choices[generator.below(choices.len())]
    }

    fn worker(generator: &mut Generator, number: u32) -> Worker {
        let report = HealthReport::from(pick(generator, &HEALTHS)).set_by(HealthSetter::Check);
        Worker {
            id: format!("w{number}"),
            lease: number.into(),
            pid: number,
            pid_namespace: pick(generator, &["n", "m"]).into(),
            health: report.health,
            reason: report.reason,
        }
    }

    fn calls(generator: &mut Generator) -> BTreeSet<String> {
        ["a", "b", "west/a"].into_iter().filter(|_| generator.below(4) == 0).map(str::to_owned).collect()
    }

    fn record(generator: &mut Generator, address: &str) -> Record {
        let mut instance = Instance::new("s", address).id("i").version(pick(generator, &["1", "2"]));
        instance.namespace = "n".into();
        instance.incarnation = pick(generator, &["A", "B"]).into();

        let numbers = pick(generator, &[10..=10, 10..=11, 10..=12, 11..=11, 11..=12].each_ref()).clone();
        let workers = numbers.map(|number| worker(generator, number)).collect();
        let mut record = Record { workers, calls: calls(generator), ..Record::new(instance, "i".into()) };
        let status = pick(generator, &[Health::Up, Health::Up, Health::Draining, Health::Degraded]);
        record.set_by_operator(status, 1000);
        record
    }

    fn key_value(value: Vec<u8>, lease: i64) -> KeyValue {
        KeyValue { key: "services/n/s/i".into(), value: value.into(), lease, ..KeyValue::default() }
    }

    /// Returns the state of the worker with lease 10, and a stored record that may be edited or damaged.
    fn case(generator: &mut Generator) -> (WorkerState, KeyValue) {
        let address = pick(generator, &["h:1", "h:1", "h:1", "h:2"]);
        let stored = record(generator, address);
        let with_field = |name: &str, value: Value| {
            Instance::edit(&stored.encode(), |fields| drop(fields.insert(name.into(), value))).unwrap()
        };
        let value = match generator.below(10) {
            0 => b"{".to_vec(),
            1 => with_field("workers", json!(["damaged"])),
            2 | 3 => with_field("health", json!(pick(generator, &HEALTHS))),
            4..=6 => with_field("weight", json!(7)),
            _ => stored.encode(),
        };

        let unchanged = stored.workers.iter().find(|worker| worker.lease == 10 && generator.below(3) > 0);
        let state = WorkerState {
            worker: unchanged.cloned().unwrap_or_else(|| worker(generator, 10)),
            since_ms: 5000,
            calls: calls(generator),
            last: record(generator, "h:1"),
            has_joined: generator.below(4) > 0,
            dead: (11..=12).filter(|_| generator.below(4) == 0).collect(),
            expiring: pick(generator, &[None, None, Some(11)]),
        };
        (state, key_value(value, pick(generator, &[0, 10, 10, 11, 11, 99])))
    }

    #[test]
    fn r_19_one_write_satisfies_all_workers() {
        let mut generator = Generator::new();
        for _ in 0..500 {
            let (state, kv) = case(&mut generator);
            let written = match state.plan(Some(&kv), NOW_MS) {
                Plan::Update(record) => record,
                Plan::Create => state.new_record(NOW_MS),
                Plan::Keep(_) | Plan::Conflict => continue,
            };
            assert!(written.workers.contains(&state.worker));
            let has_serving_worker =
                written.workers.iter().any(|worker| matches!(worker.health, Health::Up | Health::Degraded));
            assert!(has_serving_worker || !written.instance.takes_calls(), "{written:?}");

            let kv = key_value(written.encode(), state.worker.lease);
            for worker in written.workers.clone() {
                let sibling = WorkerState { worker, has_joined: true, ..state.clone() };
                assert_eq!(sibling.plan(Some(&kv), NOW_MS + 1), Plan::Keep(written.clone()));
            }
        }
    }

    #[test]
    fn r_28_workers_agree_on_their_callees_even_if_not_all_fit() {
        let mut generator = Generator::new();
        for _ in 0..30 {
            let mut stored = record(&mut generator, "h:1");
            stored.instance.zone = "z".repeat(pick(&mut generator, &[0, 62_000, 64_000]));
            let states = Vec::from_iter(stored.workers.iter().map(|worker| {
                WorkerState {
                    worker: worker.clone(),
                    since_ms: 5000,
                    calls: (0..pick(&mut generator, &[1, 100, 300]))
                        .map(|n| format!("{}-service-{n}", worker.id))
                        .collect(),
                    last: stored.clone(),
                    has_joined: true,
                    dead: BTreeSet::new(),
                    expiring: None,
                }
            }));
            let mut kv = key_value(stored.encode(), stored.workers[0].lease);

            for state in &states {
                if let Plan::Update(record) = state.plan(Some(&kv), NOW_MS) {
                    kv = key_value(record.encode(), state.worker.lease);
                }
            }

            assert!(states.iter().all(|state| matches!(state.plan(Some(&kv), NOW_MS), Plan::Keep(_))));
            assert!(Record::read(&kv).unwrap().calls.len() <= 256);
        }
    }

    #[test]
    fn the_vectors_of_workers_are_current() {
        let text = |record: &Record| String::from_utf8(record.encode()).unwrap();
        let mut generator = Generator::new();
        let cases = (0..120).map(|_| {
            let (state, kv) = case(&mut generator);
            let (plan, record) = match state.plan(Some(&kv), NOW_MS) {
                Plan::Keep(_) => ("keep", None),
                Plan::Update(record) => ("update", Some(record)),
                Plan::Create => ("create", Some(state.new_record(NOW_MS))),
                Plan::Conflict => ("conflict", None),
            };
            json!({
                "worker": state.worker.to_string(),
                "since_ms": state.since_ms,
                "calls": state.calls,
                "last": text(&state.last),
                "has_joined": state.has_joined,
                "dead": state.dead,
                "expiring": state.expiring,
                "stored": String::from_utf8_lossy(&kv.value),
                "lease": kv.lease,
                "now_ms": NOW_MS,
                "plan": plan,
                "record": record.as_ref().map(text),
            })
        });
        check("workers.json", cases);
    }
}
