//! The storage thread writes row batches to the engine in order, once their entries are in the WAL. It also runs
//! flushes, garbage collection of compacted revisions, snapshots, and other work that must not overlap a write.
//!
//! No client write waits for its rows to reach the engine, so small batches are collected for a moment and written
//! together. Garbage collection runs in small steps between batches.

mod flush;
mod garbage;
mod handle;
mod install;
mod write;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded, unbounded};
use folkmoot_core::env::Engine as _;
use folkmoot_core::error::Fatal;
use folkmoot_core::limits;
use folkmoot_core::mvcc::{GcState, Reader};
use folkmoot_core::node::{SnapshotId, StoreWrite};
use folkmoot_core::types::LogIndex;
use folkmoot_storage::{DataDir, Database, DiskSpace, EngineOptions, EngineSlot};
use tokio::sync::{oneshot, watch};

pub use self::handle::StorageHandle;
use super::backlog::Backlog;
use super::damage::DamageTracker;
use super::gc_throttle::GcThrottle;
use super::inbox::Inbox;
use super::published::Published;
use super::snapshot_maker::{ArchiveThread, make_snapshot};
use super::tasks::FatalHandler;
use crate::config::Config;
use crate::counters::Metrics;
use crate::member::peer::SnapshotTable;
use crate::member::watch::HubHandle;
use crate::os;

/// Once the collected batches reach this size, they are written without further waiting.
const GATHER_BYTES: usize = 256 * 1024;
/// Disk space that garbage collection may need for each removed revision: the B-tree may copy two pages of 4 KiB.
const GC_ROW_DISK_BYTES: u64 = 8 << 10;
/// Default pause between two steps of garbage collection.
const GC_PAUSE: Duration = Duration::from_millis(10);
/// Time without writes after which the member returns the memory of its write buffers to the system.
const SHRINK_AFTER: Duration = Duration::from_secs(1);
/// Interval between attempts to flush while the disk is full.
const FLUSH_RETRY: Duration = Duration::from_secs(1);
/// Interval at which the engine's size is published.
const USAGE_PERIOD: Duration = Duration::from_millis(200);
/// The engine's size is also published after this many bytes of rows, so that no burst passes the quota unnoticed.
const USAGE_EVERY_BYTES: usize = 2 << 20;
/// A B-tree is flushed this many times while its quota is written. Its pages count towards its size only once they are
/// in its file, and they can take twice as much as their rows.
const FLUSHES_PER_QUOTA: usize = 16;

/// Work on the engine that must not run concurrently with a write.
type Work = Box<dyn FnOnce(&Arc<dyn Database>) + Send>;

enum Job {
    Store(StoreWrite),
    FlushAndReport,
    CollectGarbage(i64),
    HoldGarbage(i64),
    Run(Work),
    MakeSnapshot(SnapshotId),
    InstallSnapshot(SnapshotId, LogIndex),
    Measure(oneshot::Sender<()>),
    Stop,
}

/// Progress of garbage collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct GcProgress {
    /// Compacted revision of the last finished run.
    finished: i64,
    /// Whether a run is in progress or due.
    running: bool,
}

/// Flags that bypass the job queue.
#[derive(Default)]
struct Flags {
    backlog: Backlog,
    stopping: AtomicBool,
    /// Whether a flush failed for lack of disk space and must be retried.
    flush_due: AtomicBool,
    /// Whether the engine rejects writes for lack of disk space. The thread then does nothing else.
    writes_rejected: watch::Sender<bool>,
}

/// Creates the handle and the thread's state. A setting of 0 in `config` selects its default.
pub fn storage_thread(
    engine: Arc<EngineSlot>,
    compact_revision: i64,
    revision: i64,
    config: &Config,
) -> (StorageHandle, StorageThread) {
    let (sender, jobs) = unbounded();
    let (hurry, hurried) = bounded(1);
    let garbage = watch::Sender::new(GcProgress { finished: 0, running: compact_revision > 0 });
    let flags = Arc::<Flags>::default();
    let handle =
        StorageHandle { jobs: sender, hurry, garbage: garbage.subscribe(), flags: Arc::clone(&flags) };

    let rows_max = match config.compaction_batch_limit {
        0 => {
            let rows_that_fit = DiskSpace::step_bytes(&config.data_dir) / GC_ROW_DISK_BYTES;
            limits::GC_ROWS_PER_STEP.min(rows_that_fit as usize)
        }
        rows => rows,
    };
    let gc_pause = match config.compaction_sleep_interval {
        Duration::ZERO => GC_PAUSE,
        pause => pause,
    };
    let flush_every_bytes = match usize::try_from(config.quota_backend_bytes) {
        Ok(quota @ 1..) => (quota / FLUSHES_PER_QUOTA).max(GATHER_BYTES),
        // The flushes that shorten the log are frequent enough for the default quota.
        _ => usize::MAX,
    };

    let thread = StorageThread {
        engine,
        engine_options: EngineOptions::for_machine(config.block_cache_bytes),
        jobs,
        hurried,
        flags,
        garbage,
        rows_max,
        gc_pause,
        compact_revision,
        stored_index: LogIndex(0),
        stored_revision: revision,
        gc_state: None,
        gc_limit: i64::MAX,
        gc_began: None,
        gc_throttle: GcThrottle::default(),
        gc_window_start: Instant::now(),
        shrink_at: Some(Instant::now() + SHRINK_AFTER),
        cpu_before_shrink: os::cpu_time(),
        release_memory: config.release_memory,
        written_at: Instant::now(),
        written_bytes: 0,
        bytes_since_eviction: 0,
        bytes_since_usage: 0,
        bytes_since_flush: 0,
        flush_every_bytes,
        usage_at: None,
        archiving: None,
    };
    (handle, thread)
}

/// State of the storage thread.
pub struct StorageThread {
    engine: Arc<EngineSlot>,
    engine_options: EngineOptions,
    jobs: Receiver<Job>,
    hurried: Receiver<()>,
    flags: Arc<Flags>,
    garbage: watch::Sender<GcProgress>,
    rows_max: usize,
    gc_pause: Duration,
    compact_revision: i64,
    /// Last log entry whose rows are in the engine; 0 before the first write.
    stored_index: LogIndex,
    stored_revision: i64,
    /// Time at which a row batch was last written, or the log was last seen waiting for the disk.
    written_at: Instant,
    /// Bytes of row batches written since the last step of garbage collection.
    written_bytes: usize,
    bytes_since_eviction: usize,
    bytes_since_usage: usize,
    bytes_since_flush: usize,
    /// See [`FLUSHES_PER_QUOTA`].
    flush_every_bytes: usize,
    gc_state: Option<GcState>,
    /// Highest compacted revision for which a scan may begin.
    gc_limit: i64,
    /// Time of the first step of the current compaction.
    gc_began: Option<Instant>,
    gc_throttle: GcThrottle,
    /// Start of the current window of `gc_throttle`.
    gc_window_start: Instant,
    /// Time of the next call of [`Self::shrink`]. Each write postpones it.
    shrink_at: Option<Instant>,
    /// Processor time of the process when `shrink_at` was set.
    cpu_before_shrink: Duration,
    release_memory: fn(),
    usage_at: Option<Instant>,
    archiving: Option<ArchiveThread>,
}

/// The storage thread's handles to the rest of the server.
#[derive(Clone)]
pub struct StorageContext {
    /// Inbox of the core thread.
    pub inbox: Arc<Inbox>,
    /// Handle of the watch hub's thread.
    pub hub: HubHandle,
    /// The member's published status, where this thread reports the engine's size.
    pub published: Arc<Published>,
    /// The damage that this member has found.
    pub damage: Arc<DamageTracker>,
    /// Reads the key store.
    pub reader: Reader,
    /// Snapshot files by id.
    pub snapshots: Arc<SnapshotTable>,
    /// Data directory, where snapshots are made and received.
    pub dir: Arc<DataDir>,
    /// Counters for metrics.
    pub metrics: Arc<Metrics>,
    /// Stops the server when the engine fails.
    pub fatal_handler: FatalHandler,
}

impl StorageThread {
    /// Runs until stopped. If the engine fails, the server stops.
    pub fn run(mut self, context: &StorageContext) {
        if let Err(fatal) = self.work(context) {
            context.fatal_handler.fail_on_data("storage", &fatal);
            context.inbox.close();
        }
    }

    /// Runs jobs until the thread is stopped. After each job or timeout, takes one step of garbage collection.
    fn work(&mut self, context: &StorageContext) -> Result<(), Fatal> {
        self.plan_garbage()?;
        self.publish_usage(&context.published);

        loop {
            let mut job = match self.next_job() {
                Ok(job) => Some(job),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return self.stop(),
            };

            // `write` also takes the following batches from the queue, and returns the first other job that it meets.
            if let Some(Job::Store(first)) = job {
                job = self.write(first, context)?;
            }
            match job {
                None if self.flush_due() => self.flush_and_report(context)?,
                None if self.shrink_at.is_some_and(|at| at <= Instant::now()) => self.shrink()?,
                // `write` has taken the batches, and never returns one.
                None | Some(Job::Store(_)) => {}
                Some(Job::FlushAndReport) => self.flush_and_report(context)?,
                Some(Job::HoldGarbage(revision)) => {
                    self.gc_limit = revision;
                    self.plan_garbage()?;
                }
                Some(Job::CollectGarbage(revision)) => {
                    self.compact_revision = self.compact_revision.max(revision);
                    self.plan_garbage()?;
                }
                Some(Job::Run(work)) => work(&self.engine.current()),
                Some(Job::MakeSnapshot(id)) => {
                    self.archiving = make_snapshot(id, self.engine.current(), context);
                }
                Some(Job::InstallSnapshot(staged, index)) => self.install_snapshot(staged, index, context)?,
                Some(Job::Measure(done)) => {
                    // Without the time of the last measurement, `publish_usage` skips nothing.
                    self.usage_at = None;
                    self.publish_usage(&context.published);
                    // Sending fails only if the caller has stopped waiting.
                    let _ = done.send(());
                }
                Some(Job::Stop) => return self.stop(),
            }

            self.step_garbage(&context.metrics)?;
            self.publish_usage(&context.published);
        }
    }

    /// Waits for a job, but only until the thread has work of its own.
    fn next_job(&self) -> Result<Job, RecvTimeoutError> {
        if self.gc_state.is_some() {
            self.jobs.recv_timeout(self.gc_pause)
        } else if self.flush_due() {
            self.jobs.recv_timeout(FLUSH_RETRY)
        } else if let Some(at) = self.shrink_at {
            self.jobs.recv_deadline(at)
        } else {
            self.jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
        }
    }

    /// Publishes the engine's size, unless that was done recently and few rows were written since.
    fn publish_usage(&mut self, published: &Published) {
        let is_recent = self.usage_at.is_some_and(|at| at.elapsed() < USAGE_PERIOD);
        if is_recent && self.bytes_since_usage < USAGE_EVERY_BYTES {
            return;
        }

        self.bytes_since_usage = 0;
        self.usage_at = Some(Instant::now());
        let usage = self.engine.usage();
        published.set_engine_bytes(usage.total_bytes, usage.live_bytes);
    }

    /// Flushes, so that the next start replays less of the log. Skips it if the disk is full.
    fn stop(&mut self) -> Result<(), Fatal> {
        self.flush_if_there_is_space()?;
        Ok(())
    }
}
