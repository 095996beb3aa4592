//! The thread that writes the WAL. It combines all queued writes into one append and one sync.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use folkmoot_core::node::{Input, WalWrite};
use folkmoot_core::types::LogIndex;
use folkmoot_core::wal::WalBatch;
use folkmoot_storage::{StorageError, Wal, boost_current_thread};

use super::inbox::Inbox;
use super::tasks::FatalHandler;
use crate::counters::LogMetrics;

/// Pause between two attempts to extend the log on a full disk.
const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A job for the log thread.
pub enum WalJob {
    /// Append entries.
    Write(WalWrite),
    /// Delete log files whose entries are no longer needed.
    Purge {
        /// Index of the last entry that can be deleted.
        up_to: LogIndex,
    },
}

/// Runs until all senders are dropped or the disk fails. A failed write or sync is never retried, because it leaves the
/// state on disk unknown. `may_sync: false` skips the syncs of appends and is for tests only.
pub fn run(
    mut wal: Wal,
    jobs: &Receiver<WalJob>,
    inbox: &Arc<Inbox>,
    fatal_handler: &FatalHandler,
    may_sync: bool,
    metrics: &LogMetrics,
) {
    // On a busy machine, a thread of normal priority waits milliseconds for a processor after each sync, and
    // every pending write waits with it.
    if !boost_current_thread() {
        tracing::debug!("cannot raise the priority of the log thread");
    }

    let mut batches = Vec::new();
    while let Ok(first) = jobs.recv() {
        // Merge all queued jobs. Only the number of the last write is reported, and only the last purge runs.
        let mut sync = false;
        let mut number = None;
        let mut purge = None;
        for job in std::iter::once(first).chain(jobs.try_iter()) {
            match job {
                WalJob::Write(write) => {
                    sync |= write.sync;
                    number = Some(write.number);
                    batches.push(write.batch);
                }
                WalJob::Purge { up_to } => purge = Some(up_to),
            }
        }

        if let Some(number) = number {
            let appended = match wait_for_space(&wal, &batches, inbox) {
                Ok(true) => append(&mut wal, &batches, sync && may_sync, metrics),
                // Nothing that waits for these batches was acknowledged.
                Ok(false) => break,
                Err(error) => Err(error),
            };
            if let Err(error) = appended {
                fatal_handler.fail("wal", &error);
                inbox.close();
                return;
            }
            batches.clear();
            inbox.complete(Input::WalDone { number });
        }

        if let Some(up_to) = purge
            && let Err(error) = wal.purge(up_to)
        {
            fatal_handler.fail("wal", &error);
            inbox.close();
            return;
        }
    }

    if let Err(error) = wal.close() {
        fatal_handler.fail("wal", &error);
    }
}

/// Waits until the log has room for the batches. Returns `false` if the member stops first.
fn wait_for_space(wal: &Wal, batches: &[WalBatch], inbox: &Inbox) -> Result<bool, StorageError> {
    if wal.reserve(batches)? {
        return Ok(true);
    }

    tracing::warn!("no disk space for the log, waiting until there is some");
    while !inbox.is_closed() {
        std::thread::sleep(SPACE_RETRY_PAUSE);
        if wal.reserve(batches)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Appends the batches, then syncs them. The reported time of a sync includes the write: with direct I/O, the write is
/// the part that waits for the disk.
fn append(wal: &mut Wal, batches: &[WalBatch], sync: bool, metrics: &LogMetrics) -> Result<(), StorageError> {
    let start = Instant::now();
    metrics.writing.start(start);
    // Write without a sync, so that the write has a time of its own in the metrics.
    wal.append(batches, false)?;
    let written = Instant::now();
    metrics.writing.stop(written);

    metrics.writes.observe(written - start);
    metrics.written_bytes.add(batches.iter().map(|batch| batch.bytes.len() as u64).sum());
    metrics.size_bytes.set(wal.size_bytes());

    if sync {
        metrics.syncing.start(written);
        // An append of nothing only syncs.
        wal.append([], true)?;
        let synced = Instant::now();
        metrics.syncing.stop(synced);
        metrics.synced(synced - start);
    }
    Ok(())
}
