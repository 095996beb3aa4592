//! The instances that this agent registers. The table in memory is the truth; the disk and the store follow it.
//!
//! A registration is on disk before it is acknowledged.

mod directory;
mod files;
mod leave;
mod node;
mod reports;
mod table;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::registry::{REASON_INTERVAL, RegistrationGroup};
use folkmoot_client::{Client, ErrorKind};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::directory::ServiceDirectory;
use self::node::Node;
use self::table::{Local, Table};
pub use self::table::{local_id, maintenance_check, record_id};
use crate::catalog::{Catalog, Namespace, View};
use crate::checks::{self, LOCAL_LANES, Lanes, Report, Targets};
use crate::config::Config;
use crate::definition::node::{NODE_FROM_API, NODE_MAINTENANCE, is_node};
use crate::definition::{Check, CheckKind, Definition, MAINTENANCE_PREFIX, Origin};
use crate::disk::{DataDir, Folder};
use crate::error::{Error, Result};
use crate::limits::{FairQueue, Tenant, Width};
use crate::metrics::CHECK_CHANGES;
use crate::os;

/// Time for the lookups of all targets of one registration.
const TARGET_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a change waits to appear in a current view, and in a stale one.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);
const STALE_PUBLISH_TIMEOUT: Duration = Duration::from_millis(250);
/// Longest pause between two tests of a TTL check.
const TTL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Each id counts as a tenant, so that a slow change never delays another id.
const CHANGES_PER_ID: Width = Width { subject: 1, tenant: 1, all: usize::MAX };

/// Fails unless the caller may register a service of this name. The empty name stands for the node.
pub type Authorize<'a> = &'a (dyn Fn(&str) -> Result<()> + Sync);

pub struct LocalServices {
    pub node: String,
    /// Empty if it is unknown. Loopback would make the gateways of other hosts call themselves.
    pub address: String,
    /// Orders the changes of an id, so that undoing one cannot restore another refused one.
    id_locks: FairQueue,
    /// The ids whose file is behind the table.
    unsaved: Mutex<BTreeSet<String>>,
    /// The writes that have not started yet, by id.
    queued_writes: Mutex<HashMap<String, files::Write>>,
    table: Mutex<Table>,
    notes: reports::Notes,
    /// For checks from the HTTP API. Each running probe needs a socket.
    lanes: Lanes,
    /// `None` in a read-only namespace, where the table stays empty.
    group: Option<RegistrationGroup>,
    /// Writes the record of the node. It has its own lease, so that a lack of permissions affects no instance.
    node_group: Option<RegistrationGroup>,
    has_left: AtomicBool,
    is_announced: watch::Sender<bool>,
    /// Keeps an older read of the files from being applied after a newer one.
    reloads: Mutex<()>,
    namespace: Arc<Namespace>,
    folder: Arc<Folder>,
    node_folder: Arc<Folder>,
    services_dir: Option<ServiceDirectory>,
    /// For checks from the HTTP API.
    targets: Targets,
}

impl LocalServices {
    pub fn new(
        config: &Config,
        client: &Client,
        catalog: &Catalog,
        disk: &DataDir,
        targets: Targets,
    ) -> Result<Arc<Self>> {
        let address = config.advertise_address.clone().or_else(|| Some(os::outward_address()?.to_string()));
        // The address must be valid as the host of an instance, so it is tested in a sample.
        if let Some(address) = &address {
            let mut sample = Instance::new("sample", "").id("sample");
            sample.host.clone_from(address);
            sample
                .check_for_group()
                .map_err(|_| Error::invalid("--advertise-address must be one host, without a port"))?;
        }

        let namespace = catalog.default_namespace().clone();
        let open = |of: &Arc<Namespace>| {
            client.registry(of.layout.namespace()).group(Duration::from_secs(config.ttl))
        };
        let group = (!namespace.layout.is_of_framework()).then(|| open(&namespace)).transpose()?;
        let node_group = namespace.nodes.as_ref().map(open).transpose()?;
        let name = config.node.clone().unwrap_or_else(folkmoot_client::unstable::host);
        let node = Node::new(name, address.unwrap_or_default(), config.node_meta());

        Ok(Arc::new(Self {
            node: node.name.clone(),
            address: node.address.clone(),
            id_locks: FairQueue::new(CHANGES_PER_ID),
            unsaved: Mutex::default(),
            queued_writes: Mutex::default(),
            table: Mutex::new(Table::new(node, config.budget().definition_bytes)),
            notes: reports::Notes::new(config),
            lanes: Lanes::new(config.budget().probes),
            group,
            node_group,
            has_left: AtomicBool::new(false),
            is_announced: watch::Sender::new(false),
            reloads: Mutex::default(),
            namespace,
            folder: disk.services.clone(),
            node_folder: disk.node.clone(),
            services_dir: config.services_dir.clone().map(ServiceDirectory::new),
            targets,
        }))
    }

    /// Returns the record that the store should have for a local instance.
    pub fn instance(&self, id: &str) -> Option<Instance> {
        let table = self.table.lock();
        table.get(id).filter(|_| !is_node(id)).map(|local| local.instance(&table.node))
    }

    /// Returns the size of all definitions.
    pub fn bytes(&self) -> usize {
        self.table.lock().bytes
    }

    pub fn ids(&self) -> Vec<String> {
        self.table.lock().instances().map(|local| local.definition.instance.id.clone()).collect()
    }

    /// Registers an instance, or replaces the one with its id.
    ///
    /// Earlier checks with other ids stay, and so does maintenance, unless `replaces_checks` is set.
    pub async fn register(
        self: &Arc<Self>,
        mut new: Definition,
        replaces_checks: bool,
        authorize: Authorize<'_>,
    ) -> Result<()> {
        authorize(&new.instance.service)?;
        self.check_registrable(&new)?;
        self.check_targets(&new.checks, &new.tenant()).await?;

        let stated: Vec<_> = new.checks.iter().map(|check| check.id.clone()).collect();
        let id = new.instance.id.clone();
        self.change(&id, authorize, |old| {
            let old_checks = match old {
                Some(old) => old.editable()?.checks,
                None => Vec::new(),
            };
            for check in old_checks {
                if !replaces_checks && !stated.contains(&check.id) {
                    new.add(check)?;
                }
            }

            let mut local = Local::new(new, old);
            if replaces_checks {
                local.in_maintenance = false;
            }
            Ok(Some(local))
        })
        .await?;

        self.table.lock().restart_ttls(&stated);
        Ok(())
    }

    /// Removes an instance. Fails if it is unknown, or comes from a service file.
    pub async fn deregister(self: &Arc<Self>, id: &str, authorize: Authorize<'_>) -> Result<()> {
        self.change(id, authorize, |old| {
            found(old, id)?.editable()?;
            Ok(None)
        })
        .await
    }

    pub async fn set_maintenance(
        self: &Arc<Self>,
        id: &str,
        in_maintenance: bool,
        reason: &str,
        authorize: Authorize<'_>,
    ) -> Result<()> {
        self.change(id, authorize, |old| {
            let mut new = found(old, id)?;
            // As in Consul, a repeated request keeps the first reason.
            if new.in_maintenance != in_maintenance {
                new.in_maintenance = in_maintenance;
                let reason = if in_maintenance { reason } else { "" };
                new.maintenance_reason = reports::shortened(reason, reports::SHORT_NOTE_BYTES);
            }
            Ok(Some(new))
        })
        .await
    }

    /// Adds a check to the instance or the part of the node `id`, or replaces its check with the same id.
    pub async fn register_check(
        self: &Arc<Self>,
        id: &str,
        check: Check,
        authorize: Authorize<'_>,
    ) -> Result<()> {
        let definition = found(self.table.lock().get(id), id)?.definition;
        authorize(&definition.instance.service)?;
        self.check_targets(std::slice::from_ref(&check), &definition.tenant()).await?;

        let stated = [check.id.clone()];
        self.change(id, authorize, |old| {
            let mut new = found(old, id)?.editable()?;
            match new.checks.iter_mut().find(|old| old.id == check.id) {
                Some(old) => *old = check,
                None => new.add(check)?,
            }
            Ok(Some(Local::new(new, old)))
        })
        .await?;

        self.table.lock().restart_ttls(&stated);
        Ok(())
    }

    /// Removes a check. Removing the one that stands for maintenance ends the maintenance.
    pub async fn deregister_check(self: &Arc<Self>, check: &str, authorize: Authorize<'_>) -> Result<()> {
        let of_node = (check == NODE_MAINTENANCE).then_some(NODE_FROM_API);
        if let Some(id) = check.strip_prefix(MAINTENANCE_PREFIX).filter(|id| !is_node(id)).or(of_node) {
            let in_maintenance = false;
            let reason = "";
            return self.set_maintenance(id, in_maintenance, reason, authorize).await;
        }

        let id = {
            let mut table = self.table.lock();
            let (local, ..) = table.check(check)?;
            local.definition.instance.id.clone()
        };
        self.change(&id, authorize, |old| {
            let mut new = found(old, &id)?.editable()?;
            new.checks.retain(|other| other.id != check);
            Ok(Some(Local::new(new, old)))
        })
        .await
    }

    /// Sets the status of a TTL check, and starts its TTL again.
    pub async fn heartbeat(
        self: &Arc<Self>,
        check: &str,
        status: Health,
        note: &str,
        authorize: Authorize<'_>,
    ) -> Result<()> {
        let published = {
            let mut table = self.table.lock();
            let (local, at, run) = table.check(check)?;
            authorize(&local.definition.instance.service)?;
            if !matches!(local.definition.checks[at].kind, CheckKind::Ttl(_)) {
                return Err(Error::invalid(format!("check has no TTL id={check:?}")));
            }

            run.last_heartbeat = Instant::now();
            self.notes.replace(&mut run.note, note);
            let report = Report {
                status,
                has_failed: status == Health::Down,
                has_passed: status == Health::Up,
                output: Some("heartbeat"),
                // The note is not published, because it often is the output of a script.
                reason: match status {
                    Health::Degraded => "ttl check reported a warning",
                    _ => "ttl check reported a failure",
                },
            };
            // The status holds in any case. A failed write is logged and repeated.
            let change =
                self.set_status(&mut table, check, report).map(|write| write.map(drop).boxed().shared());

            match table.check(check) {
                Ok((_, _, run)) => {
                    run.published = change.or(run.published.take());
                    run.published.clone()
                }
                // The failure has deregistered the instance.
                Err(_) => change,
            }
        };

        if let Some(published) = published {
            published.await;
        }
        Ok(())
    }

    /// Fails if the namespace is read-only, or if neither the instance nor the agent has an address.
    fn check_registrable(&self, Definition { instance, .. }: &Definition) -> Result<()> {
        if is_node(&instance.id) {
            return Ok(());
        }
        if self.group.is_none() {
            let text = "the agent's first --namespace is read-only, put one for registrations before it";
            return Err(Error::invalid(format!("{text} id={:?}", instance.id)));
        }
        if instance.host.is_empty() && self.address.is_empty() {
            let text = "the agent started without a default route, set Address or --advertise-address";
            return Err(Error::invalid(format!("{text} id={:?}", instance.id)));
        }
        Ok(())
    }

    /// Fails if a check has a forbidden target. A host that is not resolved in time passes, because each connection
    /// checks its address again.
    async fn check_targets(&self, checks: &[Check], tenant: &Tenant) -> Result<()> {
        // Lookups queue by tenant and host, so the runner needs no service name.
        let runner = self.lanes.runner(tenant, "");
        // All lookups share one deadline, because other registrations wait until this one releases its permit.
        let deadline = Instant::now() + TARGET_LOOKUP_TIMEOUT;

        for check in checks {
            let CheckKind::Probe(probe, _) = &check.kind else { continue };
            let Some(target) = probe.target() else { continue };
            let lookup = runner.look_up(&target.host, TARGET_LOOKUP_TIMEOUT);
            let Ok((Ok(ips), _)) = timeout_at(deadline, lookup).await else { continue };

            if let Err(error) = self.targets.select(&ips, target.port) {
                return Err(Error::forbidden(format!("{error}; check={:?}", check.id)));
            }
        }
        Ok(())
    }

    /// Replaces an instance with the result of `edit`, or removes it for `None`. Undoes a replacement that the disk or
    /// the store refuses.
    async fn change(
        self: &Arc<Self>,
        id: &str,
        authorize: Authorize<'_>,
        edit: impl FnOnce(Option<&Local>) -> Result<Option<Local>>,
    ) -> Result<()> {
        // Changes of one id run one at a time, each up to its possible undo.
        let _id_lock = self.id_locks.acquire(&Tenant::Service(id.into()), "").await;

        let (old, new, published) = {
            let mut table = self.table.lock();
            let old = table.get(id).cloned();
            if let Ok(old) = found(old.as_ref(), id) {
                authorize(&old.definition.instance.service)?;
            }

            let new = edit(old.as_ref())?;
            if let Some(new) = &new {
                check_record(&table, new)?;
                table.admit(new)?;
            }

            // An application that has just restarted gets the full time to recover.
            table.forget_failures(id);
            let published = self.set(&mut table, id, new.clone());
            (old, new, published)
        };
        let Err(error) = published.await else { return Ok(()) };

        if let Some(new) = new {
            self.undo(id, &new, old);
        }
        Err(error)
    }

    /// Restores `old`, unless another definition has replaced `refused`, or `old` no longer fits.
    fn undo(self: &Arc<Self>, id: &str, refused: &Local, old: Option<Local>) {
        let mut table = self.table.lock();
        let is_newest = table.get(id).is_some_and(|now| Arc::ptr_eq(&now.definition, &refused.definition));
        if is_newest && old.as_ref().is_none_or(|old| table.admit(old).is_ok()) {
            // The writes go on without their future.
            drop(self.set(&mut table, id, old));
        }
    }

    /// Changes the table, and starts the writes. The future ends when the change is on disk and, unless the store is
    /// unreachable, in the view. It may be dropped.
    fn set(
        self: &Arc<Self>,
        table: &mut Table,
        id: &str,
        new: Option<Local>,
    ) -> impl Future<Output = Result<()>> + use<> {
        let instance = |local: &Local| local.instance(&table.node);
        let before = table.get(id).map(instance);
        let after = new.as_ref().map(instance);
        table.set(id, new, |check, definition, status| self.start_check(check, definition, status));

        let visible = if is_node(id) {
            self.publish_node(table).left_future()
        } else {
            self.publish(id, before, after).right_future()
        };
        let write = self.save(id);

        let namespace = self.namespace.clone();
        async move {
            let is_stale = namespace.view.borrow().stale_since.is_some();
            let patience = if is_stale { STALE_PUBLISH_TIMEOUT } else { PUBLISH_TIMEOUT };
            // Only a refusal fails the change. After a timeout or another error, the group repeats the write.
            match timeout(patience, visible).await {
                Ok(Err(error)) if is_refusal(&error) => Err(error.into()),
                _ => write.await,
            }
        }
    }

    /// Starts to replace the record of an instance. The future ends when the view has the change, and may be dropped.
    fn publish(
        self: &Arc<Self>,
        id: &str,
        before: Option<Instance>,
        after: Option<Instance>,
    ) -> impl Future<Output = folkmoot_client::Result<()>> + use<> {
        // Blocking reads of a registration wait on the view, which may not follow this service. They lock the table, so
        // another task wakes them.
        if self.namespace.demand.is_some() {
            let namespace = self.namespace.clone();
            tokio::spawn(async move { namespace.view.send_modify(|_| ()) });
        }

        // The future watches this key in the view: that of the new record, or of the old one after a removal.
        let record = after.as_ref().or(before.as_ref());
        let key = record.map(|instance| (instance.service.clone(), instance.id.clone()));
        // The service is part of the key of a record, so an instance that changes it leaves the old record behind.
        let gone = before.filter(|before| after.as_ref().is_none_or(|after| after.service != before.service));

        // A namespace with a foreign layout has no group, and nothing is written to the store.
        let removed = match (&self.group, gone) {
            (Some(group), Some(gone)) => Some(group.remove(&gone.service, &gone.id)),
            _ => None,
        };
        let put = match (&self.group, after) {
            (Some(group), Some(instance)) if !self.has_left() => Some(group.put(instance)),
            _ => None,
        };

        let this = self.clone();
        let id = id.to_owned();
        async move {
            if let Some(removed) = removed {
                removed.await?;
            }
            if let Some(put) = put {
                put.await?;
            }

            if let Some((service, _)) = &key {
                this.namespace.expect_spelling(service);
            }

            // Compares with the table as it is now, because a later change may have replaced this one.
            let matches_table = |view: &View| {
                // A registration is no use of its service, which may have an instance on every host.
                if view.is_on_demand && key.as_ref().is_some_and(|(service, _)| !view.has_read(service)) {
                    return true;
                }
                let shown = key.as_ref().and_then(|(service, id)| view.registered(service, id));
                let wanted = this.instance(&id);

                // A full record shows a failed node only by its health. That may be worse than wanted after a drain.
                let is_usable =
                    |instance: &Instance| matches!(instance.health, Health::Up | Health::Degraded);
                let lacks_failure = shown.is_some_and(is_usable) && !wanted.as_ref().is_some_and(is_usable);
                !lacks_failure && shown.map(content) == wanted.as_ref().map(content)
            };
            let _ = this.namespace.view.subscribe().wait_for(matches_table).await;
            Ok(())
        }
    }

    /// Records the status of a check, and deregisters its instance if it has failed for too long. Returns the future of
    /// [`Self::set`] if that changed anything.
    fn set_status(
        self: &Arc<Self>,
        table: &mut Table,
        check: &str,
        Report { status, has_failed, output, reason, .. }: Report,
    ) -> Option<impl Future<Output = Result<()>> + use<>> {
        let (local, at, run) = table.check(check).ok()?;
        let is_failing = has_failed && !matches!(status, Health::Up | Health::Degraded);
        if is_failing {
            run.failing_since.get_or_insert_with(Instant::now);
        } else {
            run.failing_since = None;
        }

        let limit = local.definition.checks[at].deregister_after;
        let is_over = run.failing_since.zip(limit).is_some_and(|(since, limit)| since.elapsed() >= limit);
        let id = local.definition.instance.id.clone();
        if is_over {
            tracing::warn!(id, check, "instance deregistered, because its check failed for too long");
            if let Some(group) = &self.group {
                // The removal below keeps this ending, and reports the outcome.
                drop(group.fail(&local.definition.instance.service, &record_id(&id, &self.node)));
            }
            return Some(self.set(table, &id, None));
        }

        let now = Instant::now();
        let has_new_reason = status != Health::Up && !reason.is_empty() && reason != local.reasons[at];
        if local.statuses[at] != status {
            tracing::info!(check, ?status, output, "check changed its status");
            CHECK_CHANGES.add(1);
            run.reason_due = now;
        } else if has_new_reason && now >= run.reason_due {
            run.reason_due = now + REASON_INTERVAL;
        } else {
            return None;
        }

        let mut new = local.clone();
        new.statuses[at] = status;
        reason.clone_into(&mut new.reasons[at]);
        Some(self.set(table, &id, Some(new)))
    }

    fn start_check(self: &Arc<Self>, check: &Check, definition: &Definition, initial: Health) -> AbortHandle {
        let service = definition.instance.service.clone();
        let run =
            self.clone().run_check(check.clone(), definition.origin, definition.tenant(), service, initial);
        tokio::spawn(run).abort_handle()
    }

    /// Runs the probes of a check, or watches its TTL, and records the results until the check is replaced or removed.
    async fn run_check(
        self: Arc<Self>,
        check: Check,
        origin: Origin,
        tenant: Tenant,
        service: String,
        initial: Health,
    ) {
        match &check.kind {
            CheckKind::Probe(probe, schedule) => {
                let targets = if origin == Origin::File { &Targets::Any } else { &self.targets };
                let lanes = if origin == Origin::File { &LOCAL_LANES } else { &self.lanes };
                let runner = lanes.runner(&tenant, &service);
                checks::run_in_lanes(probe, *schedule, targets, initial, runner, |report| {
                    if let Report { status: Health::Starting, output: Some(output), .. } = report {
                        tracing::info!(check = check.id, output, "check has not passed yet");
                    }
                    let mut table = self.table.lock();
                    if is_run_by_this_task(&mut table, &check.id) {
                        self.set_status(&mut table, &check.id, report);
                    }
                })
                .await;
            }
            CheckKind::Ttl(ttl) => {
                while let Some(pause) = self.test_ttl(&check.id, *ttl) {
                    sleep(pause).await;
                }
            }
        }
    }

    /// Records a failure if a TTL check has expired or is down. Returns the pause until the next test, or `None` if this
    /// task no longer runs the check.
    fn test_ttl(self: &Arc<Self>, check: &str, ttl: Duration) -> Option<Duration> {
        let mut table = self.table.lock();
        if !is_run_by_this_task(&mut table, check) {
            return None;
        }

        let (local, at, run) = table.check(check).ok()?;
        let deadline = run.last_heartbeat + ttl;
        let status = local.statuses[at];
        // A failure is recorded again at each test, because only `set_status` enforces `deregister_after`.
        let has_expired = Instant::now() >= deadline;
        if has_expired || status == Health::Down {
            let status = if status == Health::Starting { status } else { Health::Down };
            let reason = if has_expired { "ttl check expired" } else { "" };
            let report =
                Report { status, has_failed: true, has_passed: false, output: Some("TTL expired"), reason };
            self.set_status(&mut table, check, report);
        }

        match deadline.checked_duration_since(Instant::now()) {
            Some(left) => Some(left.min(TTL_PAUSE_MAX)),
            None => Some(TTL_PAUSE_MAX),
        }
    }
}

/// Returns whether the current task is the one that the table has for a check. A task that was just aborted must not
/// report for its successor.
fn is_run_by_this_task(table: &mut Table, check: &str) -> bool {
    table.check(check).is_ok_and(|(.., run)| run.task.id() == tokio::task::id())
}

/// Returns whether a retry would fail too. The group repeats all writes, so other errors only delay a change.
fn is_refusal(error: &folkmoot_client::Error) -> bool {
    use ErrorKind::*;
    matches!(error.kind(), PermissionDenied | AuthFailed | InvalidArgument | AlreadyRegistered)
        || crate::error::exceeds_quota(error)
}

/// Returns the fields that follow from the table. An operator may have changed the health.
fn content(instance: &Instance) -> impl PartialEq {
    let Instance { host, port, weight, zone, version, tags, attrs, checks, .. } = instance;
    (host, *port, *weight, zone, version, tags, attrs, checks)
}

/// Returns the instance, or fails with 404. Spring registers again after this status.
fn found(local: Option<&Local>, id: &str) -> Result<Local> {
    // The node exists before its first check.
    let new_node = || (id == NODE_FROM_API).then(|| Local::new(Definition::of_node(Origin::Api), None));
    local
        .cloned()
        .or_else(new_node)
        .ok_or_else(|| Error::not_found(format!("unknown service ID on this agent id={id:?}")))
}

/// Fails if readers would skip the record of an instance, now or in maintenance.
fn check_record(table: &Table, local: &Local) -> Result<()> {
    if is_node(&local.definition.instance.id) {
        return Ok(());
    }
    let largest = Local { in_maintenance: true, ..local.clone() };
    Ok(largest.instance(&table.node).check_for_group()?)
}
