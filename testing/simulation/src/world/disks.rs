//! The log thread and the storage thread of a member. As in the server, each does one job at a time.

use folkmoot_core::env::Engine;
use folkmoot_core::mvcc::{Rows, gc};
use folkmoot_core::node::{Input, SnapshotId, StoreWrite, WalWrite};
use folkmoot_core::types::LogIndex;

use super::hub::HubInput;
use super::{Epoch, SimEvent, Stop, World};
use crate::ledger::log_changes;
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, US};

/// A job for the log thread.
#[derive(Debug)]
pub enum LogJob {
    /// Append records.
    Write(WalWrite),
    /// Purge entries up to this index.
    Purge(LogIndex),
}

/// The job that the log thread is doing.
#[derive(Debug)]
pub struct LogBusy {
    number: Option<u64>,
    sync: bool,
    purge: Option<LogIndex>,
    /// When it began.
    since: Nanos,
}

impl LogBusy {
    /// Returns the start time of the running sync, if there is one.
    pub fn syncing_since(&self) -> Option<Nanos> {
        self.sync.then_some(self.since)
    }
}

/// A job for the storage thread.
#[derive(Debug)]
pub enum StorageJob {
    /// Write rows.
    Store(StoreWrite),
    /// Flush the engine and report the last log index that the flush covers.
    Flush,
    /// Remove the versions that are superseded at this revision.
    Collect(i64),
    /// Copy all rows for a snapshot.
    MakeSnapshot(SnapshotId),
    /// Replace all rows by those of a snapshot.
    Install(SnapshotId, LogIndex),
}

/// The job that the storage thread is doing.
#[derive(Debug)]
pub enum StorageBusy {
    /// Writing rows up to this index and revision.
    Write(Rows, LogIndex, i64),
    /// Flushing.
    Flush,
    /// Copying rows for a snapshot.
    MakeSnapshot(SnapshotId),
    /// Installing a snapshot.
    Install(SnapshotId, LogIndex),
}

/// Pause between two steps of garbage collection.
const GC_PAUSE: Nanos = 10 * MS;

impl World {
    pub(super) fn kick_log(&mut self, at: HostIndex) {
        let now = self.now;
        let (low, high) = self.plan.sync_time;
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        if running.log_busy.is_some() || running.log_jobs.is_empty() {
            return;
        }
        let mut busy = LogBusy { number: None, sync: false, purge: None, since: now };
        let mut batches = Vec::new();
        for job in running.log_jobs.drain(..) {
            match job {
                LogJob::Write(write) => {
                    busy.number = Some(write.number);
                    busy.sync |= write.sync;
                    batches.push(write.batch);
                }
                LogJob::Purge(up_to) => busy.purge = Some(up_to),
            }
        }
        if !batches.is_empty() {
            if host.disk_faults.fail_write {
                host.disk_faults.fail_write = false;
                self.met(Situation::WriteFailed);
                return self.disk_fails(at, "log", "write failed");
            }
            let segments = running.log.segment_count();
            if running.log.append(&mut host.disk, &batches).is_err() {
                self.met(Situation::DiskFull);
                return self.disk_fails(at, "log", "no space left on device");
            }
            let rotated = running.log.segment_count() > segments;
            if rotated {
                // A log syncs the old segment before it starts a new one.
                for change in running.unsynced.drain(..) {
                    host.durable.follow(change);
                }
                self.sometimes.met(Situation::LogRotated);
            }
            for batch in &batches {
                log_changes(&batch.bytes, &mut running.unsynced);
            }
        }
        let mut time = if busy.sync { self.member_random.spread(low, high) } else { 20 * US };
        time *= host.disk_faults.slow;
        let mut when = now + time;
        if busy.sync && host.disk_faults.stuck_until > now {
            when = when.max(host.disk_faults.stuck_until);
            self.sometimes.met(Situation::SyncStuck);
        }
        let syncs = busy.sync;
        running.log_busy = Some(busy);
        self.queue.push(when, SimEvent::LogDone(at, host.epoch));
        // A power cut cannot tear a single-sector write. If a cut is pending, usually postpone it until a sync covers
        // several sectors.
        let tears = syncs
            && host.cut_in_sync.is_some()
            && (host.disk.dirty_sectors() > 1 || self.member_random.one_in(20));
        if tears && let Some(down) = host.cut_in_sync.take() {
            self.restart(at, Stop::PowerCut, down);
        }
    }

    pub(super) fn log_done(&mut self, at: HostIndex, epoch: Epoch) {
        if self.is_stale(at, epoch) || self.is_paused(at, SimEvent::LogDone) {
            return;
        }
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        let Some(busy) = running.log_busy.take() else { return };
        if busy.sync {
            if host.disk_faults.fail_sync {
                host.disk_faults.fail_sync = false;
                running.log.fail_sync(&mut host.disk, &mut self.member_random);
                self.met(Situation::SyncFailed);
                return self.disk_fails(at, "log", "sync failed");
            }
            running.log.sync(&mut host.disk);
            for change in running.unsynced.drain(..) {
                host.durable.follow(change);
            }
        }
        if let Some(up_to) = busy.purge {
            let before = running.log.segment_count();
            running.log.purge(&mut host.disk, up_to);
            if running.log.segment_count() < before {
                self.sometimes.met(Situation::LogPurged);
            }
        }
        if let Some(number) = busy.number {
            self.give(at, Input::WalDone { number });
        }
        self.kick_log(at);
    }

    pub(super) fn kick_storage(&mut self, at: HostIndex) {
        let (low, high) = self.plan.store_time;
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        if running.storage_busy.is_some() {
            return;
        }
        let time = self.member_random.spread(low, high) * host.disk_faults.slow;
        let busy = match running.storage_jobs.pop_front() {
            None => return,
            Some(StorageJob::Flush) => StorageBusy::Flush,
            Some(StorageJob::MakeSnapshot(id)) => StorageBusy::MakeSnapshot(id),
            Some(StorageJob::Install(staged, index)) => StorageBusy::Install(staged, index),
            Some(StorageJob::Collect(revision)) => {
                running.compact_revision = running.compact_revision.max(revision);
                self.plan_garbage(at);
                return self.kick_storage(at);
            }
            Some(StorageJob::Store(StoreWrite { mut index, mut revision, mut batch })) => {
                while let Some(StorageJob::Store(_)) = running.storage_jobs.front()
                    && let Some(StorageJob::Store(more)) = running.storage_jobs.pop_front()
                {
                    batch.append(more.batch);
                    (index, revision) = (more.index, more.revision);
                }
                StorageBusy::Write(batch, index, revision)
            }
        };
        running.storage_busy = Some(busy);
        self.queue.push(self.now + time, SimEvent::StorageDone(at, host.epoch));
    }

    pub(super) fn storage_done(&mut self, at: HostIndex, epoch: Epoch) {
        if self.is_stale(at, epoch) || self.is_paused(at, SimEvent::StorageDone) {
            return;
        }
        let flushes = self.member_random.one_in(self.plan.flush_one_in);
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        let Some(busy) = running.storage_busy.take() else { return };
        let writes_files = flushes || !matches!(busy, StorageBusy::Write(..));
        // Failing to create a snapshot is not fatal to the member.
        if !matches!(busy, StorageBusy::MakeSnapshot(_)) && self.engine_fails(at, writes_files) {
            return;
        }
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        match busy {
            StorageBusy::Write(batch, index, revision) => {
                if let Err(fatal) = batch.write_to(host.engine.as_ref()) {
                    return self.stops(at, "storage", &fatal);
                }
                running.stored = (index, revision);
                running.hub_inputs.push(HubInput::Stored(revision));
                if flushes {
                    host.engine.flush().expect("the model's engine does not fail");
                }
                self.schedule_hub(at);
                self.give(at, Input::Stored { index, revision });
                self.plan_garbage(at);
            }
            StorageBusy::Flush => {
                host.engine.flush().expect("the model's engine does not fail");
                let index = running.stored.0;
                self.give(at, Input::Flushed { index });
            }
            StorageBusy::MakeSnapshot(id) => self.make_snapshot(at, id),
            StorageBusy::Install(staged, index) => self.install_snapshot(at, staged, index),
        }
        self.kick_storage(at);
    }

    /// Stops the member with an engine write error if an active fault calls for one. Returns whether the member was
    /// stopped. A full disk affects only jobs that write files; ordinary row writes are buffered in memory.
    fn engine_fails(&mut self, at: HostIndex, writes_files: bool) -> bool {
        let host = &mut self.hosts[at];
        if writes_files && host.disk.capacity == 0 {
            self.met(Situation::EngineFull);
            self.disk_fails(at, "storage", "no space left on device");
            return true;
        }
        if std::mem::take(&mut host.disk_faults.fail_store) {
            self.met(Situation::EngineFailed);
            self.disk_fails(at, "storage", "write failed");
            return true;
        }
        false
    }

    /// Schedules garbage collection if there are superseded rows.
    pub(super) fn plan_garbage(&mut self, at: HostIndex) {
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        if running.gc_state.is_none() {
            let state = gc::load(host.engine.as_ref()).expect("the model's engine does not fail");
            running.gc_state = gc::plan(state, running.compact_revision, running.stored.1);
        }
        if running.gc_state.is_some() && !running.garbage_planned {
            running.garbage_planned = true;
            self.queue.push(self.now + GC_PAUSE, SimEvent::Garbage(at, host.epoch));
        }
    }

    pub(super) fn collect_garbage(&mut self, at: HostIndex, epoch: Epoch) {
        if self.is_stale(at, epoch) || self.is_paused(at, SimEvent::Garbage) {
            return;
        }
        let rows = self.plan.gc_rows;
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        running.garbage_planned = false;
        if running.storage_busy.is_none()
            && let Some(state) = running.gc_state
        {
            if self.engine_fails(at, false) {
                return;
            }
            let host = &mut self.hosts[at];
            let Some(running) = &mut host.running else { return };
            match gc::step(host.engine.as_ref(), state, rows, usize::MAX) {
                Ok(step) => {
                    host.engine.write(&step.batch).expect("the model's engine does not fail");
                    running.gc_state = step.next;
                    if running.gc_state.is_none() {
                        self.sometimes.met(Situation::GarbageCollected);
                    }
                }
                Err(failure) => {
                    let text = format!("garbage collection failed: {failure}");
                    return self.fail("garbage", text);
                }
            }
        }
        self.plan_garbage(at);
    }

    fn is_stale(&self, at: HostIndex, epoch: Epoch) -> bool {
        self.hosts[at].epoch != epoch
    }

    /// Whether the member is paused. If so, the event is postponed to the end of the pause.
    fn is_paused(&mut self, at: HostIndex, again: fn(HostIndex, Epoch) -> SimEvent) -> bool {
        let host = &self.hosts[at];
        let paused = host.paused_until > self.now;
        if paused {
            self.queue.push(host.paused_until, again(at, host.epoch));
        }
        paused
    }
}
