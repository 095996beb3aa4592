//! The table of local instances and of their running checks.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use folkmoot_shares::Shares;
use futures_util::future::{BoxFuture, Shared};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use tokio::sync::broadcast;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::node::Node;
use super::reports::Note;
use crate::catalog::repeated_bytes;
use crate::checks::severity;
use crate::definition::node::{NODE_FROM_API, NODE_FROM_FILES, is_node};
use crate::definition::{Check, Definition, MAINTENANCE_PREFIX, Origin};
use crate::details::{CheckDetails, Details, NodeDetails};
use crate::error::{Error, Result};
use crate::limits::Tenant;
use crate::metrics::{Counted, LOCAL_SERVICES, REFUSED_REGISTRATIONS};

/// Added for each element of a definition, because a short one takes far more memory than JSON.
const ELEMENT_BYTES: usize = 4;
/// A receiver that falls further behind gets an error, and must read all statuses again.
const FAILURES_QUEUED_MAX: usize = 1024;

/// The file of a [`Local`]: a JSON list of its fields, in their order.
pub type Saved = (Definition, Vec<Health>, bool, String);

/// A local instance, or a part of the node, with its state.
#[derive(Clone)]
pub struct Local {
    pub definition: Arc<Definition>,
    /// One for each check.
    pub statuses: Vec<Health>,
    /// One for each check; empty while it is unknown, as after a restart.
    pub reasons: Vec<String>,
    pub in_maintenance: bool,
    pub maintenance_reason: String,
}

/// Returns the id under which an instance was registered with its agent. The store has `<escaped id>@<node>`.
pub fn local_id(instance: &Instance) -> Cow<'_, str> {
    match instance.id.rsplit_once('@') {
        Some((id, node)) if node == instance.node && !node.is_empty() => {
            percent_decode_str(id).decode_utf8_lossy()
        }
        _ => Cow::from(&instance.id),
    }
}

/// Returns the id of an instance in the store. It adds the node, and becomes one segment of a key.
pub fn record_id(id: &str, node: &str) -> String {
    let escaped_id = id.replace('%', "%25").replace('/', "%2F");
    format!("{escaped_id}@{node}")
}

impl Local {
    /// Creates the state for a definition. From `old`, it keeps the maintenance, and the statuses of checks whose id
    /// stays.
    pub fn new(definition: Definition, old: Option<&Self>) -> Self {
        let status = |check: &Check| {
            old.and_then(|old| old.status_of(&definition, check)).unwrap_or((check.initial, String::new()))
        };
        let (statuses, reasons) = definition.checks.iter().map(status).unzip();
        Self {
            definition: Arc::new(definition),
            statuses,
            reasons,
            in_maintenance: old.is_some_and(|old| old.in_maintenance),
            maintenance_reason: old.map(|old| old.maintenance_reason.clone()).unwrap_or_default(),
        }
    }

    /// Returns the status and the reason that a check of another definition inherits. A file inherits none from a
    /// client.
    fn status_of(&self, other: &Definition, check: &Check) -> Option<(Health, String)> {
        let at = self.definition.checks.iter().position(|own_check| own_check.id == check.id)?;
        let has_same_origin = self.definition.origin == other.origin;
        if has_same_origin { Some((*self.statuses.get(at)?, self.reasons.get(at)?.clone())) } else { None }
    }

    /// Returns whether the task of a check of another definition can go on for this instance.
    fn continues(&self, other: &Definition, check: &Check) -> bool {
        let is_same = |own_check: &Check| own_check.id == check.id && own_check.kind == check.kind;
        self.definition.origin == other.origin && self.definition.checks.iter().any(is_same)
    }

    pub fn from_saved((definition, statuses, in_maintenance, maintenance_reason): Saved) -> Self {
        let reasons = vec![String::new(); statuses.len()];
        Self { definition: Arc::new(definition), statuses, reasons, in_maintenance, maintenance_reason }
    }

    /// Returns a copy of the definition if the HTTP API may change it. Checks of files have no restrictions.
    pub fn editable(&self) -> Result<Definition> {
        let id = &self.definition.instance.id;
        match self.definition.origin {
            Origin::Api => Ok(Definition::clone(&self.definition)),
            Origin::File if is_node(id) => Err(Error::forbidden("check comes from a file, change it there")),
            Origin::File => Err(Error::forbidden(format!(
                "instance comes from a service file, change it there id={id:?}"
            ))),
        }
    }

    /// Returns the reason for `health`: that of the maintenance, or of the first check with this status.
    fn reason(&self, health: Health) -> String {
        if self.in_maintenance {
            let stated = &self.maintenance_reason;
            return if stated.is_empty() { "set by an operator".into() } else { stated.clone() };
        }

        let checks = &self.definition.checks;
        let mut results = checks.iter().zip(self.statuses.iter().zip(&self.reasons));
        let Some((check, (_, reason))) = results.find(|(_, (status, _))| **status == health) else {
            return String::new();
        };
        let reason = match health {
            Health::Up => return String::new(),
            _ if !reason.is_empty() => reason.as_str(),
            Health::Starting => "check has not passed yet",
            _ => "health check failed",
        };
        // The name comes last, because a long text is cut at its end.
        if checks.len() > 1 { format!("{reason} ({})", check.name) } else { reason.into() }
    }

    /// Returns the record for the store.
    pub fn instance(&self, node: &Node) -> Instance {
        let mut instance = self.definition.instance.clone();
        let checks = self.definition.checks.iter().zip(&self.statuses);
        let checks = checks.map(|(check, &status)| CheckStatus {
            id: check.id.clone(),
            name: check.name.clone(),
            status,
        });
        let maintenance = self.in_maintenance.then(|| maintenance_check(&instance.id));
        instance.checks = checks.chain(maintenance).collect();
        instance.health = worst(&instance.checks).unwrap_or(Health::Up);
        instance.reason = self.reason(instance.health);

        if let Some(health) =
            node.details.health_with(&instance.checks).filter(|health| *health != instance.health)
        {
            instance.health = health;
            instance.reason.clone_from(&node.reason);
        }

        instance.id = record_id(&instance.id, &node.name);
        instance.node.clone_from(&node.name);

        let maintenance = self.in_maintenance.then(|| CheckDetails::of_maintenance(&self.maintenance_reason));
        let mut details = Details {
            node: node.details.clone(),
            service: self.definition.details.clone(),
            node_address: (!instance.host.is_empty()).then(|| node.address.clone()),
            checks: self.definition.checks.iter().map(CheckDetails::of).chain(maintenance).collect(),
        };
        details.attach_to(&mut instance);

        if instance.host.is_empty() {
            instance.host.clone_from(&node.address);
        }

        // A record without room for the node must still receive its health.
        if node.details != NodeDetails::default() && instance.check_for_group().is_err() {
            instance.attrs.clone_from(&self.definition.instance.attrs);
            details.node = NodeDetails::default();
            details.attach_to(&mut instance);
        }
        instance
    }
}

fn worst(checks: &[CheckStatus]) -> Option<Health> {
    checks.iter().map(|check| check.status).max_by_key(|status| severity(*status))
}

pub fn maintenance_check(id: &str) -> CheckStatus {
    CheckStatus {
        id: format!("{MAINTENANCE_PREFIX}{id}"),
        name: "Service Maintenance Mode".into(),
        status: Health::Maintenance,
    }
}

/// A running check. Dropping it ends its task.
pub struct Run {
    instance_id: String,
    pub task: AbortHandle,
    pub last_heartbeat: Instant,
    /// The note of that heartbeat. It stays in memory, so that a new note causes no write.
    pub note: Note,
    pub failing_since: Option<Instant>,
    /// The earliest time for a write that changes only the reason.
    pub reason_due: Instant,
    /// Ends when the last change by a heartbeat is published. A repeated heartbeat waits for it too.
    pub published: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub struct Table {
    /// Also has the parts of the node, which no metric counts.
    instances: BTreeMap<String, (Local, Option<Counted>)>,
    /// Follows from these parts.
    pub node: Node,
    pub failures: broadcast::Sender<String>,
    /// By the id of the check.
    runs: HashMap<String, Run>,
    /// Sum of the [`size`] of all definitions.
    pub bytes: usize,
    bytes_max: usize,
    shares: Shares<Tenant>,
}

/// Returns the size of a definition as JSON, with what it expands to in memory and in the list of checks.
fn size(definition: &Definition) -> usize {
    let json = serde_json::to_vec(definition).unwrap_or_default();
    let elements = json.iter().filter(|byte| **byte == b',').count();
    json.len() + ELEMENT_BYTES * elements + repeated_bytes(&definition.instance, definition.checks.len())
}

impl Table {
    pub fn new(node: Node, bytes_max: usize) -> Self {
        Self {
            instances: BTreeMap::new(),
            node,
            failures: broadcast::Sender::new(FAILURES_QUEUED_MAX),
            runs: HashMap::new(),
            bytes: 0,
            bytes_max,
            shares: Shares::default(),
        }
    }

    pub fn get(&self, id: &str) -> Option<&Local> {
        self.instances.get(id).map(|(local, _)| local)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Local> {
        self.instances.values().map(|(local, _)| local)
    }

    /// Like [`Self::iter`], without the parts of the node.
    pub fn instances(&self) -> impl Iterator<Item = &Local> {
        self.iter().filter(|local| !is_node(&local.definition.instance.id))
    }

    /// Returns the reason for the maintenance of the node; `None` without maintenance.
    pub fn node_maintenance(&self) -> Option<&str> {
        self.get(NODE_FROM_API)
            .filter(|part| part.in_maintenance)
            .map(|part| part.maintenance_reason.as_str())
    }

    /// Returns the content for the file of an entry.
    pub fn saved(&self, id: &str) -> Option<Saved> {
        let local = self.get(id)?;
        let definition = Definition::clone(&local.definition);
        Some((definition, local.statuses.clone(), local.in_maintenance, local.maintenance_reason.clone()))
    }

    /// Returns the node as it would be after a change of the entry `id`.
    pub fn node_with(&self, id: &str, new: Option<&Local>) -> Node {
        let parts =
            [NODE_FROM_FILES, NODE_FROM_API].map(|part| if part == id { new } else { self.get(part) });
        self.node.with_parts(&Vec::from_iter(parts.into_iter().flatten()))
    }

    /// Returns the instance of a check, the position among its checks, and the run.
    pub fn check(&mut self, id: &str) -> Result<(&Local, usize, &mut Run)> {
        let running = self.runs.get_mut(id).and_then(|run| {
            let (local, _) = self.instances.get(&run.instance_id)?;
            let at = local.definition.checks.iter().position(|check| check.id == id)?;
            Some((local, at, run))
        });
        running.ok_or_else(|| Error::not_found(format!("unknown check ID on this agent id={id:?}")))
    }

    /// Restarts the time after which the failing checks of an instance deregister it.
    pub fn forget_failures(&mut self, id: &str) {
        let Some((local, _)) = self.instances.get(id) else { return };
        for check in &local.definition.checks {
            self.runs.entry(check.id.clone()).and_modify(|run| run.failing_since = None);
        }
    }

    /// Begins a new period for these checks, and leaves their status.
    pub fn restart_ttls(&mut self, checks: &[String]) {
        for check in checks {
            if let Some(run) = self.runs.get_mut(check) {
                run.last_heartbeat = Instant::now();
            }
        }
    }

    /// Fails if a check id of a definition belongs to another instance, or if its growth exceeds the share of its
    /// tenant.
    pub fn admit(&self, local: &Local) -> Result<()> {
        let new = &local.definition;
        let is_taken =
            |check: &&Check| self.runs.get(&check.id).is_some_and(|run| run.instance_id != new.instance.id);
        if let Some(check) = new.checks.iter().find(is_taken) {
            return Err(Error::invalid(format!(
                "check id belongs to another instance or a file id={:?}",
                check.id
            )));
        }

        let old_bytes = self.get(&new.instance.id).map_or(0, |old| size(&old.definition));
        let growth = size(new).saturating_sub(old_bytes);
        if growth == 0 {
            return Ok(());
        }

        let node = self.node_with(&new.instance.id, Some(local)).details;
        if is_node(&new.instance.id) {
            node.check_size()?;
        }
        // The record of each instance has a copy of the node.
        let used_bytes = self.bytes + node.bytes() * self.instances.len();
        if used_bytes > self.bytes_max
            || !self.shares.allows(&new.tenant(), growth, used_bytes, self.bytes_max)
        {
            let text = "too many registrations on this agent, deregister some or raise --max-memory-bytes";
            if REFUSED_REGISTRATIONS.is_worth_a_log_line() {
                tracing::warn!(service = new.instance.service, "{text}");
            }
            let text = format!("{text} limit_bytes={}", self.bytes_max);
            return Err(Error::new(StatusCode::INSUFFICIENT_STORAGE, text));
        }
        Ok(())
    }

    /// Charges the growth of an instance to its tenant, or releases the bytes that it frees.
    fn account_for(&mut self, id: &str, new: Option<&Local>) {
        let old = self.get(id);
        let Some(tenant) = new.or(old).map(|local| local.definition.tenant()) else { return };
        let before = old.map_or(0, |old| size(&old.definition));
        let after = new.map_or(0, |new| size(&new.definition));

        if after > before {
            self.shares.record(&tenant, after - before, self.bytes, self.bytes_max);
        } else {
            self.shares.release_many(&tenant, before - after);
        }
        self.bytes = self.bytes - before + after;
    }

    /// Reports the checks of an entry that turn critical or are removed.
    fn report_failures(&self, id: &str, new: Option<&Local>) {
        let Some(old) = self.get(id) else { return };
        let passes = |status| matches!(status, Health::Up | Health::Degraded);
        for (check, &before) in old.definition.checks.iter().zip(&old.statuses) {
            let after = new.and_then(|new| new.status_of(&new.definition, check));
            if after.is_none_or(|(after, _)| passes(before) && !passes(after)) {
                // An agent without sessions has no receiver.
                let _ = self.failures.send(check.id.clone());
            }
        }
    }

    fn is_running_for(&self, check: &Check, instance_id: &str) -> bool {
        self.runs.get(&check.id).is_some_and(|run| run.instance_id == instance_id)
    }

    /// Replaces or removes an instance. Unchanged checks keep running, and `start` starts the others.
    pub fn set(
        &mut self,
        id: &str,
        new: Option<Local>,
        start: impl Fn(&Check, &Definition, Health) -> AbortHandle,
    ) {
        self.account_for(id, new.as_ref());
        self.report_failures(id, new.as_ref());
        if is_node(id) {
            self.node = self.node_with(id, new.as_ref());
        }

        // A changed check keeps its status, so it also keeps the note that explains it.
        let mut notes = HashMap::new();
        if let Some((old, _)) = self.instances.remove(id) {
            for check in &old.definition.checks {
                let stays = new.as_ref().is_some_and(|new| new.continues(&old.definition, check));
                // A reload of the files may have moved the check to another instance already.
                let ends = !stays && self.is_running_for(check, id);
                if ends && let Some((check_id, run)) = self.runs.remove_entry(&check.id) {
                    notes.insert(check_id, run.note.clone());
                }
            }
        }

        let Some(new) = new else { return };
        for (check, &status) in new.definition.checks.iter().zip(&new.statuses) {
            if !self.is_running_for(check, id) {
                let task = start(check, &new.definition, status);
                let run = Run {
                    instance_id: id.into(),
                    task,
                    last_heartbeat: Instant::now(),
                    note: notes.remove(&check.id).unwrap_or_default(),
                    failing_since: None,
                    reason_due: Instant::now(),
                    published: None,
                };
                self.runs.insert(check.id.clone(), run);
            }
        }
        self.instances.insert(id.into(), (new, (!is_node(id)).then(|| LOCAL_SERVICES.enter())));
    }
}
