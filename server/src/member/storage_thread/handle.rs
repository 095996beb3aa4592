//! The handle through which other threads give jobs to the storage thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_channel::Sender;
use folkmoot_core::error::Error;
use folkmoot_core::node::{SnapshotId, StoreWrite};
use folkmoot_core::types::LogIndex;
use folkmoot_storage::Database;
use tokio::sync::{oneshot, watch};

use super::{Flags, GATHER_BYTES, GcProgress, Job};
use crate::member::backlog::Backlog;

/// Sends jobs to the storage thread. Cheap to clone.
#[derive(Clone)]
pub struct StorageHandle {
    pub(super) jobs: Sender<Job>,
    /// Ends the thread's wait for more batches.
    pub(super) hurry: Sender<()>,
    pub(super) garbage: watch::Receiver<GcProgress>,
    pub(super) flags: Arc<Flags>,
}

impl StorageHandle {
    /// Queues a batch of rows.
    pub fn store(&self, write: StoreWrite) {
        self.flags.backlog.add(write.batch.size_bytes());
        self.send(Job::Store(write));
    }

    /// Returns the rows that are queued for the engine.
    pub fn backlog(&self) -> &Backlog {
        &self.flags.backlog
    }

    /// Flushes the engine and notifies the core.
    pub fn flush_and_report(&self) {
        self.send(Job::FlushAndReport);
    }

    /// Postpones the garbage collection of compactions above `revision`, so that a backup can still read their rows.
    pub fn hold_garbage(&self, revision: i64) {
        self.send(Job::HoldGarbage(revision));
    }

    /// Removes the key versions made obsolete by compacting at `compact_revision`. The write that records that
    /// compaction must already be queued.
    pub fn collect_garbage(&self, compact_revision: i64) {
        self.send(Job::CollectGarbage(compact_revision));
    }

    /// Takes a snapshot of the engine after all queued writes and reports it to the core.
    pub fn make_snapshot(&self, id: SnapshotId) {
        self.send(Job::MakeSnapshot(id));
    }

    /// Replaces the engine with a received snapshot and notifies the core.
    pub fn install_snapshot(&self, staged: SnapshotId, index: LogIndex) {
        self.send(Job::InstallSnapshot(staged, index));
    }

    /// Writes all queued batches, flushes, and ends the thread. On a full disk it skips the writes and the flush, which
    /// is safe because the rows can be replayed from the WAL.
    pub fn stop(&self) {
        self.flags.stopping.store(true, Ordering::Release);
        self.send(Job::Stop);
    }

    /// Runs `work` after all queued writes, while nothing else writes.
    ///
    /// # Errors
    /// `DiskFull` while the queued writes wait for disk space, `Stopped` if the thread has ended.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<dyn Database>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        self.send(Job::Run(Box::new(move |engine| {
            // Sending fails only if the caller has stopped waiting.
            let _ = sender.send(work(engine));
        })));
        self.unless_full(receiver).await
    }

    /// Publishes the engine's size now.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn measure(&self) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.send(Job::Measure(sender));
        self.unless_full(receiver).await
    }

    /// Returns whether the engine cannot write or flush until the disk has more free space.
    pub fn waits_for_space(&self) -> bool {
        self.flags.flush_due.load(Ordering::Acquire) || self.rejects_writes()
    }

    /// Returns whether the engine rejects rows for lack of disk space. RocksDB notices new space only after seconds.
    pub fn rejects_writes(&self) -> bool {
        *self.flags.writes_rejected.borrow()
    }

    /// Waits until garbage collection has finished for `compact_revision`.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn garbage_collected(&self, compact_revision: i64) -> Result<(), Error> {
        let mut garbage = self.garbage.clone();
        self.unless_full(garbage.wait_for(|garbage| garbage.finished >= compact_revision)).await.map(drop)
    }

    /// Waits until garbage collection is idle.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub async fn garbage_idle(&self) -> Result<(), Error> {
        let mut garbage = self.garbage.clone();
        self.unless_full(garbage.wait_for(|garbage| !garbage.running)).await.map(drop)
    }

    /// Waits for `done`. Returns `Stopped` if the thread has ended, or `DiskFull` as soon as writes are blocked on disk
    /// space.
    async fn unless_full<T, E>(&self, done: impl Future<Output = Result<T, E>>) -> Result<T, Error> {
        let mut writes_rejected = self.flags.writes_rejected.subscribe();
        tokio::select! {
            biased;
            done = done => done.map_err(|_| Error::Stopped),
            Ok(_) = writes_rejected.wait_for(|rejected| *rejected) => Err(Error::DiskFull),
        }
    }

    fn send(&self, job: Job) {
        let can_wait = matches!(job, Job::Store(_)) && self.flags.backlog.size_bytes() < GATHER_BYTES as u64;
        // Sending fails only if the thread has died, and that failure has already been reported.
        let _ = self.jobs.send(job);
        if !can_wait {
            // If the channel is full, it already holds this request.
            let _ = self.hurry.try_send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{bounded, unbounded};
    use folkmoot_core::env::WriteBatch;

    use super::*;

    #[test]
    fn only_small_batches_let_the_thread_keep_gathering() {
        let (jobs, _queued) = unbounded();
        let (_progress, garbage) = watch::channel(GcProgress { finished: 0, running: false });
        let (hurry, hurried) = bounded(1);
        let handle = StorageHandle { jobs, hurry, garbage, flags: Arc::default() };
        let small = || StoreWrite { index: LogIndex(1), revision: 1, batch: WriteBatch::default().into() };

        handle.store(small());
        assert!(hurried.try_recv().is_err(), "a small batch");

        handle.flush_and_report();
        assert!(hurried.try_recv().is_ok(), "another job");

        handle.backlog().add(GATHER_BYTES);
        handle.store(small());
        assert!(hurried.try_recv().is_ok(), "a full queue");
    }

    #[tokio::test]
    async fn calls_fail_instead_of_waiting_for_disk_space() {
        let (jobs, _queued) = unbounded();
        let (_progress, garbage) = watch::channel(GcProgress { finished: 0, running: true });
        let (hurry, _hurried) = bounded(1);
        let handle = StorageHandle { jobs, hurry, garbage, flags: Arc::default() };
        let full = async { handle.flags.writes_rejected.send_replace(true) };
        let (ran, collected, _) = tokio::join!(handle.run(|_| ()), handle.garbage_collected(5), full);
        assert_eq!(
            (ran, collected),
            (Err(Error::DiskFull), Err(Error::DiskFull)),
            "calls that were already waiting"
        );
        assert_eq!(handle.garbage_idle().await, Err(Error::DiskFull), "a later call");
    }
}
