//! Applies the service files, and keeps the table in the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_client::recipes::registry::Health;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};

use super::table::{Local, Table};
use super::{LocalServices, check_record};
use crate::definition::node::{NODE_FROM_API, NODE_FROM_FILES, is_node};
use crate::definition::{Definition, Origin};
use crate::disk;
use crate::error::{Error, Result};

/// The outcome of a write, for all changes that it covers.
pub(super) type Write = Shared<BoxFuture<'static, Result<()>>>;

/// The id of an instance, and its state after a merge. `None` removes it.
type Wanted = (String, Option<Local>);

/// Returns the replacement for a damaged file of the node, which may have kept the instances out.
fn lost_node() -> Local {
    let reason =
        "damaged file in --data-dir, the node lost its maintenance state and its checks from the HTTP API";
    let empty = Local::new(Definition::of_node(Origin::Api), None);
    Local { in_maintenance: true, maintenance_reason: reason.into(), ..empty }
}

impl LocalServices {
    /// Starts to write or delete the file of an instance. The future may be dropped. Each instance has at most one write
    /// in the queue, however often it changes.
    pub(super) fn save(self: &Arc<Self>, id: &str) -> Write {
        self.queued_writes.lock().entry(id.to_owned()).or_insert_with(|| self.queue_write(id)).clone()
    }

    /// Spawns the write of an instance's file. The id is in `unsaved` until the write starts, and again if it fails.
    fn queue_write(self: &Arc<Self>, id: &str) -> Write {
        let this = self.clone();
        let id = id.to_owned();
        self.unsaved.lock().insert(id.clone());

        let task = tokio::spawn(async move {
            let reader = this.clone();
            let name = id.clone();
            // This runs when the write starts. A later change must then queue a write of its own.
            let content = move || {
                reader.unsaved.lock().remove(&name);
                reader.queued_writes.lock().remove(&name);
                reader.table.lock().saved(&name)
            };
            let folder = if is_node(&id) { &this.node_folder } else { &this.folder };
            let written = folder.write(&id, content).await;
            if written.is_err() {
                this.unsaved.lock().insert(id);
            }
            written
        });

        let outcome = async { task.await.map_err(|_| Error::unavailable("the agent is stopping"))? };
        outcome.boxed().shared()
    }

    /// Repeats the writes that have failed, and waits for queued ones. Ends at the first failure.
    pub async fn flush(self: &Arc<Self>) {
        let ids = self.unsaved.lock().clone();
        for id in ids {
            if self.save(&id).await.is_err() {
                return;
            }
        }
    }

    /// Registers the instances of the last run again. Their checks start anew, unless that run `is_recent`: after a
    /// reboot, the applications may be gone.
    pub fn restore(self: &Arc<Self>, is_recent: bool) -> Result<()> {
        let mut saved = Vec::new();
        for path in [disk::json_files(&self.node_folder.path)?, disk::json_files(&self.folder.path)?].concat()
        {
            let Some(mut local) = disk::read(&path).map(Local::from_saved) else {
                if path == self.node_folder.file(NODE_FROM_API) {
                    saved.push(lost_node());
                }
                continue;
            };
            if !is_recent {
                local.statuses.fill(Health::Starting);
            }
            saved.push(local);
        }

        let files = self.read_files()?;
        let mut table = self.table.lock();
        self.merge(&mut table, saved, files)?;
        if let Some(reason) = table.node_maintenance() {
            tracing::warn!(
                reason,
                "node starts in maintenance, end it with PUT /v1/agent/maintenance?enable=false"
            );
        }
        Ok(())
    }

    /// Applies all service files, or none of them.
    pub fn reload(self: &Arc<Self>) -> Result<()> {
        let _one_at_a_time = self.reloads.lock();
        let files = self.read_files()?;
        let mut table = self.table.lock();
        let current = table.iter().cloned().collect();
        self.merge(&mut table, current, files)
    }

    fn read_files(&self) -> Result<BTreeMap<String, Definition>> {
        match &self.services_dir {
            Some(directory) => directory.read(),
            None => Ok(BTreeMap::new()),
        }
    }

    /// Merges the service files into `table`.
    ///
    /// The result has the instances of `files`, and those of `known` that came from the HTTP API. So a command is only
    /// ever taken from a current service file.
    fn merge(
        self: &Arc<Self>,
        table: &mut Table,
        known: Vec<Local>,
        mut files: BTreeMap<String, Definition>,
    ) -> Result<()> {
        let mut wanted = Vec::<Wanted>::new();
        for old in known {
            let id = old.definition.instance.id.clone();
            // A file wins. Without one, an instance stays only if it came from the API, which `editable` tests.
            let new = files.remove(&id).or_else(|| old.editable().ok());
            wanted.push((id, new.map(|new| Local::new(new, Some(&old)))));
        }
        wanted.extend(files.into_iter().map(|(id, new)| (id, Some(Local::new(new, None)))));

        // The order is removals, files, API. Of two instances with the same check id, `validate` keeps the first, so a
        // client of the API cannot prevent a reload or a start.
        wanted.sort_by_key(|(_, new)| new.as_ref().map(|new| new.definition.origin == Origin::Api));
        self.validate(table, &mut wanted)?;

        // The node comes first, so that no instance is ever published without its checks and its maintenance.
        let (parts, instances): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|(id, _)| is_node(id));
        let of_files = parts.iter().find(|(id, _)| id == NODE_FROM_FILES).and_then(|(_, part)| part.as_ref());
        table.node.with_parts(of_files.as_slice()).details.check_size()?;
        let node_before = table.node.clone();
        for (id, new) in parts {
            table.set(&id, new, |check, definition, status| self.start_check(check, definition, status));
            drop(self.save(&id));
        }

        for (id, new) in instances {
            let is_from_api = new.as_ref().is_some_and(|new| new.definition.origin == Origin::Api);
            let is_unchanged = is_from_api && table.get(&id).is_some();
            if !is_unchanged {
                // The writes go on without their future.
                drop(self.set(table, &id, new));
            }
        }
        if table.node != node_before {
            drop(self.publish_node(table));
        }
        Ok(())
    }

    /// Fails if an instance cannot be registered. Removes those from the HTTP API that repeat the id of a check.
    fn validate(&self, table: &Table, wanted: &mut [Wanted]) -> Result<()> {
        let mut check_ids = BTreeSet::new();
        for (id, new) in wanted {
            let Some(local) = new else { continue };
            // The node keeps its maintenance and its other checks.
            if is_node(id)
                && let Ok(mut part) = local.editable()
            {
                for check in part.checks.extract_if(.., |check| check_ids.contains(&check.id)) {
                    tracing::warn!(check = check.id, "check of the node removed, because a file has its id");
                }
                *local = Local::new(part, Some(local));
            }

            let definition = &local.definition;
            self.check_registrable(definition)?;
            if definition.origin == Origin::File {
                check_record(table, local)?;
            }

            let repeated = definition.checks.iter().find(|check| !check_ids.insert(check.id.clone()));
            let Some(check) = repeated else { continue };
            if definition.origin == Origin::File {
                let text = format!("two service files have the same check id={:?}", check.id);
                return Err(Error::invalid(text));
            }
            tracing::warn!(
                id,
                check = check.id,
                "instance deregistered, because a service file has its check id"
            );
            *new = None;
        }
        Ok(())
    }
}
