//! Checks that a member applies no entry while its queue for the engine or for the watch hub is above the limit.

use folkmoot_core::node::Output;
use folkmoot_core::types::LogIndex;

use super::disks::{StorageBusy, StorageJob};
use super::host::Running;
use super::hub::HubInput;

impl Running {
    /// Returns the size of the events that the hub has yet to process.
    pub(super) fn watch_backlog_bytes(&self) -> usize {
        let bytes =
            |input: &HubInput| if let HubInput::Publish(batch) = input { batch.size_bytes() } else { 0 };
        self.hub_inputs.iter().map(bytes).sum()
    }

    /// Checks the outputs of a drain before they are queued. `applied` is the applied index before the drain.
    pub(super) fn check_backlogs(
        &self,
        bytes_max: usize,
        mut applied: LogIndex,
        out: &[Output],
    ) -> Result<(), String> {
        if self.node.applied_index() == applied {
            return Ok(());
        }
        let bytes =
            |job: &StorageJob| if let StorageJob::Store(write) = job { write.batch.size_bytes() } else { 0 };
        let mut batches: Vec<usize> = self.storage_jobs.iter().map(bytes).collect();
        if let Some(StorageBusy::Write(batch, ..)) = &self.storage_busy {
            batches.push(batch.size_bytes());
        }
        let events = self.watch_backlog_bytes();
        for output in out {
            let Output::Store(write) = output else { continue };
            // The limit applies beside one batch of any size.
            let rows = batches.iter().sum::<usize>() - batches.iter().max().unwrap_or(&0);
            if write.index > applied && rows.max(events) > bytes_max {
                return Err(format!(
                    "an entry was applied despite a full queue; index={} row_bytes={rows} event_bytes={events}",
                    write.index
                ));
            }
            applied = write.index;
            batches.push(write.batch.size_bytes());
        }
        Ok(())
    }
}
