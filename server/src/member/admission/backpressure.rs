//! Backpressure: holds writes back while the watch hub or the engine is behind.

use std::time::Duration;

use folkmoot_core::error::Error;

use super::fair_queuing::WriteQueue;
use super::{SMALL_WRITE_BYTES, Write, before_deadline, refuse};
use crate::limits::{CallQueue, Limit, QueuePermit, default_prefix};
use crate::member::NodeHandle;

/// Pause before the backlog of the watch hub or the engine is checked again.
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct Backpressure {
    /// Bytes that may wait for the hub, or for the engine, before new writes wait.
    backlog_bytes_max: usize,
    /// Large writes wait here while the engine is behind.
    large_writes: CallQueue,
}

impl Backpressure {
    pub(super) fn new(backlog_bytes_max: usize, pending_max: usize) -> Self {
        Self { backlog_bytes_max, large_writes: CallQueue::for_threads(1, pending_max) }
    }

    /// Returns a permit of `queue` once the watch hub and the engine can take the write. Fails with `TooManyRequests`
    /// if a queue is full or the wait is too long.
    pub(super) async fn acquire(
        &self,
        node: &NodeHandle,
        queue: &WriteQueue,
        write: &Write<'_>,
    ) -> Result<QueuePermit, Error> {
        let permit = self.acquire_for_hub(node, queue, write).await?;
        if write.cost_bytes <= SMALL_WRITE_BYTES || !self.engine_is_behind(node) {
            return Ok(permit);
        }

        // Leave the write window to small writes while this one waits.
        drop(permit);
        let permit =
            before_deadline(node, write, Box::pin(self.acquire_for_engine(node, queue, write))).await?;
        permit.ok_or_else(|| refuse(Limit::WriteWindow))
    }

    /// Takes a permit, and holds it while the watch hub is behind, so that later writes wait in the fair queue.
    async fn acquire_for_hub(
        &self,
        node: &NodeHandle,
        queue: &WriteQueue,
        write: &Write<'_>,
    ) -> Result<QueuePermit, Error> {
        let permit = queue.acquire(node, write).await?;

        let hub_is_behind = || node.watches().hub().backlog_bytes() > self.backlog_bytes_max;
        if hub_is_behind() {
            before_deadline(node, write, Box::pin(pause_while(hub_is_behind))).await?;
        }
        Ok(permit)
    }

    /// Waits for the engine outside the write window, and then takes a permit. Returns `None` if a queue refuses.
    async fn acquire_for_engine(
        &self,
        node: &NodeHandle,
        queue: &WriteQueue,
        write: &Write<'_>,
    ) -> Option<QueuePermit> {
        let mut first_in_line =
            self.large_writes.enter_with_prefix(write.cost_bytes, || default_prefix(write.key))?;
        first_in_line.started().await;

        loop {
            pause_while(|| self.engine_is_behind(node)).await;
            // The write ahead of this one may fill the backlog again.
            let permit = self.acquire_for_hub(node, queue, write).await.ok()?;
            if !self.engine_is_behind(node) {
                return Some(permit);
            }
        }
    }

    /// Returns whether the engine's backlog is more than half full. The rest is left to small writes, because a full
    /// backlog stops all commands.
    fn engine_is_behind(&self, node: &NodeHandle) -> bool {
        node.disk().storage().backlog().size_bytes() > self.backlog_bytes_max as u64 / 2
    }
}

async fn pause_while(is_behind: impl Fn() -> bool) {
    while is_behind() {
        tokio::time::sleep(BACKLOG_PAUSE).await;
    }
}
