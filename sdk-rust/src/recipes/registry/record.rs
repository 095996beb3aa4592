//! The record that the workers of an instance share, and the rule for its health. Performs no I/O.

use std::collections::BTreeSet;

use serde::Deserialize as _;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::instance::{Health, Instance};
use super::limits;
use super::reason::{HealthReport, HealthSetter};
use super::worker::Worker;
use crate::kv::KeyValue;

/// An instance has the first of these that any worker reports. So it drains only when all of them do.
const BEST_FIRST: [Health; 6] =
    [Health::Up, Health::Degraded, Health::Starting, Health::Down, Health::Maintenance, Health::Draining];

/// The stored form of a [`Registration`](super::Registration). Callers of the service read only `instance`.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub struct Record {
    pub instance: Instance,
    /// The instance id of the registering client, which may differ from `instance.id`.
    pub name: String,
    /// A hash of the instance as the application has declared it, before any edit by an operator.
    pub declared: String,
    /// The status that an operator has set. Never [`Health::Up`].
    pub operator: Option<Health>,
    pub workers: Vec<Worker>,
    /// The services that the workers have called, as `SERVICE` or `NAMESPACE/SERVICE`.
    pub calls: BTreeSet<String>,
}

impl Record {
    /// Returns a record without workers, for the instance that an application has declared.
    pub(super) fn new(instance: Instance, name: String) -> Self {
        let Instance { version, zone, weight, ports, attrs, tags, ttl, .. } = &instance;
        let digest = Sha256::digest(json!([version, zone, weight, ports, attrs, tags, ttl]).to_string());
        let declared = format!("{:08x}", u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]));
        Self { instance, name, declared, operator: None, workers: Vec::new(), calls: BTreeSet::new() }
    }

    /// Decodes a key below `services/`. Returns `None` unless it has an intact list of workers, which the records of
    /// agents and of other clients lack.
    pub fn read(kv: &KeyValue) -> Option<Self> {
        let instance = super::layout::read(kv)?;
        let record = limits::parse(&kv.value)?;
        let fields = &record["Metadata"];

        let entries = fields["workers"].as_array()?;
        if !(1..=limits::WORKERS_MAX).contains(&entries.len()) {
            return None;
        }
        let workers = entries.iter().map(|entry| Worker::parse(entry.as_str()?)).collect::<Option<_>>()?;

        let name = fields["name"].as_str().unwrap_or_default().to_owned();
        let declared = fields["declared"].as_str().unwrap_or_default().to_owned();
        let operator = Health::deserialize(&fields["operator"]).ok().filter(|health| *health != Health::Up);
        let calls = fields["calls"].as_array().into_iter().flatten();
        let calls = calls.filter_map(|name| Some(name.as_str()?.to_owned())).collect();
        Some(Self { instance, name, declared, operator, workers, calls })
    }

    /// Returns the value of the instance's key.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut fields = json!(self.instance);
        fields["name"] = json!(self.name);
        fields["declared"] = json!(self.declared);
        fields["workers"] = self.workers.iter().map(Worker::to_string).collect();
        if let Some(health) = self.operator {
            fields["operator"] = json!(health);
        }
        if !self.calls.is_empty() {
            fields["calls"] = json!(self.calls);
        }
        self.instance.encode_with(&fields)
    }

    /// Adds the services that a worker calls, as far as there's room. They never keep a record from being written.
    ///
    /// The list only grows while it fits, so workers with different callees don't undo each other's writes.
    pub(super) fn add_calls(&mut self, calls: &BTreeSet<String>) {
        let fits = |record: &Self| limits::check_shared(record.workers.len(), &record.encode()).is_ok();
        if !self.calls.is_empty() && !fits(self) {
            self.calls.clear();
        }

        let room = limits::CALLS_MAX.saturating_sub(self.calls.len());
        let new: Vec<_> = calls.difference(&self.calls).take(room).cloned().collect();
        self.calls.extend(new.iter().cloned());
        if !new.is_empty() && !fits(self) {
            self.calls.retain(|name| !new.contains(name));
        }
    }

    /// Returns the health that follows from the operator's status and the workers' reports.
    pub(super) fn report(&self) -> HealthReport {
        let first_with = |health| self.workers.iter().find(|worker| worker.health == health);
        let best = BEST_FIRST.into_iter().find_map(first_with).map_or(Health::Down.into(), Worker::report);

        match self.operator {
            // A degraded instance receives calls, so that status must not hide a worse one.
            Some(health) if health != Health::Degraded || best.health == Health::Up => {
                HealthReport::from(health).set_by(HealthSetter::Operator)
            }
            _ => best.set_by(HealthSetter::Unknown),
        }
    }

    /// Copies [`Self::report`] into the instance. If that changes its health, the new one starts at `since_ms`.
    pub(super) fn update_health(&mut self, since_ms: i64) {
        let report = self.report();
        let since_ms = if report.health == self.instance.health { self.instance.since_ms } else { since_ms };
        self.instance.set_report(report, since_ms);
    }

    /// Sets the operator's status, or removes it for [`Health::Up`].
    pub(super) fn set_by_operator(&mut self, health: Health, now_ms: i64) {
        self.operator = (health != Health::Up).then_some(health);
        self.update_health(now_ms);
    }

    /// Treats the health in a stored value as an operator's status if it doesn't follow from this record.
    pub(super) fn adopt_edited_health(&mut self, value: &[u8], now_ms: i64) {
        let expected = self.report();
        let edited = Instance::stated_health(value).filter(|stated| *stated != expected.health);

        // A record without a lease is read without its start.
        let since_ms = self.instance.since_ms.max(Instance::stated_since_ms(value));
        self.instance.set_report(expected, since_ms);
        if let Some(health) = edited {
            self.set_by_operator(health, now_ms);
        }
    }

    /// Returns the operator's status if it is a drain or maintenance.
    pub(super) fn drain(&self) -> Option<Health> {
        self.operator.filter(|health| health.is_paused())
    }

    pub(super) fn has_lease(&self, lease: i64) -> bool {
        self.workers.iter().any(|worker| worker.lease == lease)
    }

    pub(super) fn has_worker(&self, id: &str) -> bool {
        self.workers.iter().any(|worker| worker.id == id)
    }
}
