//! The agent's own node. Its checks and its maintenance are two entries of the table, one for each origin.
//!
//! The record of each instance has a copy of the node, and the worse health of the two. So no reader joins records.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use folkmoot_client::recipes::registry::{CheckStatus, Health, Instance};
use folkmoot_client::unstable::registry::{HostMaintenance, MaintenanceRequest};
use folkmoot_client::{Client, ErrorKind};
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

use super::LocalServices;
use super::reports::{SHORT_NOTE_BYTES, shortened};
use super::table::{Local, Table};
use crate::catalog::{View, nodes};
use crate::definition::node::{Meta, NODE_FROM_API, NODE_MAINTENANCE};
use crate::details::{CheckDetails, NodeDetails, StatedCheck};
use crate::error::exceeds_quota;
use crate::metrics::NODE_UNPUBLISHED_SINCE;

const CONFIRM_EVERY: Duration = Duration::from_secs(5);
/// Each denial adds a line to the audit log.
const DENIED_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Default, PartialEq)]
pub struct Node {
    pub name: String,
    pub address: String,
    pub details: NodeDetails,
    /// The cause of the worst status.
    pub reason: String,
    /// The entries of `--node-meta`, which override those of files.
    flag_meta: Meta,
}

impl Node {
    pub fn new(name: String, address: String, flag_meta: Meta) -> Self {
        Self { name, address, flag_meta, ..Self::default() }.with_parts(&[])
    }

    /// Returns this node with the meta data, the checks and the maintenance of these entries of the table.
    pub fn with_parts(&self, parts: &[&Local]) -> Self {
        let mut details = NodeDetails::default();
        for part in parts {
            details.meta.extend(part.definition.instance.attrs.clone());
            for (check, &status) in part.definition.checks.iter().zip(&part.statuses) {
                let state = CheckStatus { id: check.id.clone(), name: check.name.clone(), status };
                details.checks.push(StatedCheck { state, details: CheckDetails::of(check) });
            }
            if part.in_maintenance {
                let name = "Node Maintenance Mode".into();
                let state = CheckStatus { id: NODE_MAINTENANCE.into(), name, status: Health::Maintenance };
                details.checks.push(StatedCheck {
                    state,
                    details: CheckDetails::of_maintenance(&part.maintenance_reason),
                });
            }
        }
        details.meta.extend(self.flag_meta.clone());

        let health = details.health_with(&[]).filter(|health| *health != Health::Up);
        let reason = match details.checks.iter().find(|check| Some(check.state.status) == health) {
            Some(check) if health == Some(Health::Maintenance) => format!("node: {}", check.details.notes),
            Some(check) => format!("check of the node does not pass ({})", check.state.id),
            None => String::new(),
        };
        Self { details, reason, ..self.clone() }
    }

    fn record(&self) -> Instance {
        let mut record = nodes::record(&self.name, &self.address, &self.details);
        record.reason.clone_from(&self.reason);
        record
    }
}

impl LocalServices {
    /// Returns the record that the store should have for this node.
    pub fn node_record(&self) -> Instance {
        self.table.lock().node.record()
    }

    /// Returns the status of a check of an instance or of the node; `None` if it is unknown.
    pub fn check_status(&self, check_id: &str) -> Option<Health> {
        self.table.lock().check(check_id).ok().map(|(local, at, _)| local.statuses[at])
    }

    /// Returns a receiver for the id of each check that turns critical or is removed.
    pub fn check_failures(&self) -> broadcast::Receiver<String> {
        self.table.lock().failures.subscribe()
    }

    /// Starts to write the node and all its instances. The future ends when the views have them, and may be dropped.
    pub(super) fn publish_node(
        self: &Arc<Self>,
        table: &Table,
    ) -> impl Future<Output = folkmoot_client::Result<()>> + use<> {
        let publish = |local: &Local| {
            self.publish(&local.definition.instance.id, None, Some(local.instance(&table.node)))
        };
        let instances: Vec<_> = table.instances().map(publish).collect();
        let own = self.publish_node_record(table);

        async move {
            for instance in instances {
                // An instance that this agent may not write has no record that could stay healthy.
                instance.await.or_else(|error| if exceeds_quota(&error) { Err(error) } else { Ok(()) })?;
            }
            // The instances do not depend on this record. `report_node` reports its absence.
            let _ = own.await;
            Ok(())
        }
    }

    /// Starts to write the record of the node, unless the store has it. The future ends when the view has it.
    fn publish_node_record(
        self: &Arc<Self>,
        table: &Table,
    ) -> impl Future<Output = folkmoot_client::Result<()>> + use<> {
        let group = self.node_group.as_ref().filter(|_| !self.has_left());
        let put = group.map(|group| group.put(table.node.record()));
        let this = self.clone();
        async move {
            let Some((put, nodes)) = put.zip(this.namespace.nodes.as_ref()) else { return Ok(()) };
            put.await?;

            let is_shown = |view: &View| {
                let wanted = this.node_record();
                let shown = view.instance(&wanted.service, &wanted.id);
                view.is_on_demand
                    || view.is_denied
                    || view.is_partial
                    || shown.map(super::content) == Some(super::content(&wanted))
            };
            let _ = nodes.view.subscribe().wait_for(is_shown).await;
            Ok(())
        }
    }

    /// Waits until the first attempt to write the record of the node has ended.
    pub async fn node_announced(&self) {
        let _ = self.is_announced.subscribe().wait_for(|is_announced| *is_announced).await;
    }

    /// Begins and ends the maintenance when an operator asks for it through the store. Runs for the life of the agent.
    pub async fn serve_maintenance(self: Arc<Self>, client: Client) {
        if self.node_group.is_none() {
            return std::future::pending().await;
        }
        let requests = HostMaintenance::of(&client, self.namespace.layout.namespace(), &self.node);
        let this = &self;
        let comply = |MaintenanceRequest { enable, reason }| async move {
            // The store has checked that the operator may write the records of this host.
            let edit = |old: Option<&Local>| {
                let maintenance_reason = shortened(if enable { &reason } else { "" }, SHORT_NOTE_BYTES);
                Ok(Some(Local {
                    in_maintenance: enable,
                    maintenance_reason,
                    ..super::found(old, NODE_FROM_API)?
                }))
            };
            let outcome = this.change(NODE_FROM_API, &|_| Ok(()), edit).await;
            outcome
                .inspect_err(|error| tracing::warn!(%error, "cannot change the maintenance of the node"))
                .is_ok()
        };
        loop {
            // `report_node` logs outages and a missing permission.
            let is_denied =
                requests.serve(comply).await.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
            sleep(if is_denied { DENIED_PAUSE } else { CONFIRM_EVERY }).await;
        }
    }

    /// Reports since when and why the record of the node is missing or old. Runs for the life of the agent.
    pub async fn report_node(self: Arc<Self>) {
        let Some(nodes) = &self.namespace.nodes else {
            self.is_announced.send_replace(true);
            return std::future::pending().await;
        };
        let namespace = nodes.layout.namespace();

        let mut last_failure = None;
        loop {
            let mut published = Box::pin(self.publish_node_record(&self.table.lock()));
            let early = timeout(CONFIRM_EVERY, &mut published).await;
            let failure = match &early {
                Ok(outcome) => outcome.as_ref().err().map(|error| (error.kind(), error.message())),
                Err(_) => Some((ErrorKind::Unavailable, "no response from the store")),
            };

            match failure {
                Some((kind, error)) if last_failure != Some(kind) => {
                    if last_failure.is_none() {
                        NODE_UNPUBLISHED_SINCE
                            .set(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
                    }
                    let remedy = match kind {
                        ErrorKind::PermissionDenied => {
                            format!("its record needs the permission --register {namespace}")
                        }
                        ErrorKind::AlreadyRegistered => "its record needs a unique --node".into(),
                        ErrorKind::InvalidArgument => "check --node and --advertise-address".into(),
                        _ => "will retry".into(),
                    };
                    tracing::warn!(error, "cannot publish the node, {remedy}");
                }
                None if last_failure.is_some() => {
                    NODE_UNPUBLISHED_SINCE.set(0);
                    tracing::info!("record of the node is written again");
                }
                _ => {}
            }
            last_failure = failure.map(|(kind, _)| kind);
            self.is_announced.send_replace(true);

            // During an outage, unanswered requests must not pile up in the group.
            if early.is_err() {
                let _ = published.await;
            } else {
                sleep(CONFIRM_EVERY).await;
            }
        }
    }
}
