//! Withdraws the node and its instances from the store. The definitions stay on disk for the next start.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::LocalServices;
use crate::error::Result;

impl LocalServices {
    /// Returns whether the agent has stopped publishing records.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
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
