//! Withdraws the node and its instances from the store. The definitions stay on disk for the next start.

use std::sync::atomic::Ordering;
use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::LocalServices;
use crate::error::Result;

/// Longest time by which an unreachable store delays a stop.
const ANNOUNCE_STOP_TIMEOUT: Duration = Duration::from_secs(1);

impl LocalServices {
    /// Returns whether the agent has stopped publishing records.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
    }

    /// Marks the record of the node as draining, so that its expiry isn't taken for a crash. The instances stay as they
    /// are.
    pub async fn announce_stop(&self) {
        let Some(group) = &self.node_group else { return };
        let record = self.node_record().health(Health::Draining);
        let put = {
            // Records are published under this lock, so none can replace this one.
            let _table = self.table.lock();
            if self.has_left.swap(true, Ordering::Relaxed) {
                return;
            }
            group.put(record)
        };

        if !matches!(timeout(ANNOUNCE_STOP_TIMEOUT, put).await, Ok(Ok(()))) {
            tracing::warn!("cannot record the stop in the store, the host may be reported as down");
        }
    }

    /// Removes all records of this agent, and waits for the store.
    pub async fn leave(&self) -> Result<()> {
        let node = self.node_record();
        let mut removals = Vec::new();
        {
            // Records are published under this lock, so none can follow its removal.
            let table = self.table.lock();
            self.has_left.store(true, Ordering::Relaxed);

            for instance in table.instances().map(|local| local.instance(&table.node)) {
                removals
                    .extend(self.group.as_ref().map(|group| group.remove(&instance.service, &instance.id)));
            }
            removals.extend(self.node_group.as_ref().map(|group| group.remove(&node.service, &node.id)));
        }
        Ok(join_all(removals).await.into_iter().collect::<folkmoot_client::Result<()>>()?)
    }
}
