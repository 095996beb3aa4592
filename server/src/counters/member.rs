//! Metrics for the member's WAL, storage and core threads. Each thread writes to its own struct.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use folkmoot_core::apply::ApplyObserver;
use folkmoot_core::command::Kind;
use folkmoot_core::error::Error;
use folkmoot_core::node::Reply;
use folkmoot_core::types::{LogIndex, MemberId};

use super::Metrics;
use super::instruments::{BusyClock, Counter, Durations, Gauge, Histogram, InProgress, Operation};

const MS: Duration = Duration::from_millis(1);
/// A sync of the write-ahead log that takes at least this long is logged as slow.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Metrics for the WAL thread.
#[repr(align(128))]
pub struct LogMetrics {
    /// Durations of writes, without their syncs.
    pub writes: Histogram,
    /// Durations of syncs, including the write before each.
    pub syncs: Histogram,
    /// Bytes written.
    pub written_bytes: Counter,
    /// Size of the log files.
    pub size_bytes: Gauge,
    /// Time spent writing.
    pub writing: BusyClock,
    /// Time spent syncing.
    pub syncing: BusyClock,
    /// Longest sync since [`Self::take_longest_sync`] in nanoseconds, or 0.
    longest_sync: AtomicU64,
}

impl Default for LogMetrics {
    fn default() -> Self {
        Self {
            writes: Histogram::in_seconds(MS, 14),
            syncs: Histogram::in_seconds(MS, 14),
            written_bytes: Counter::default(),
            size_bytes: Gauge::default(),
            writing: BusyClock::default(),
            syncing: BusyClock::default(),
            longest_sync: AtomicU64::new(0),
        }
    }
}

impl LogMetrics {
    /// Returns the longest sync that has ended since the previous call. Only the storage thread may call it.
    pub fn take_longest_sync(&self) -> Option<Duration> {
        let nanos = self.longest_sync.swap(0, Ordering::Relaxed);
        (nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    /// Records a sync, and logs it if it was slow, because all writes wait for it.
    pub fn synced(&self, took: Duration) {
        self.syncs.observe(took);
        self.longest_sync.fetch_max(took.as_nanos() as u64, Ordering::Relaxed);
        if took >= SLOW_SYNC {
            tracing::warn!(
                took = format!("{took:?}"),
                "expected-duration" = format!("{SLOW_SYNC:?}"),
                "slow fdatasync"
            );
        }
    }
}

/// Counters of the storage thread, and of work on the whole store.
#[repr(align(128))]
pub struct EngineMetrics {
    /// Time taken to write each row batch.
    pub commits: Histogram,
    /// Snapshot installations in progress.
    pub installing: InProgress,
    /// Keys whose old versions were removed by compactions.
    pub compacted_keys: Counter,
    /// Time of the last finished compaction, in seconds since 1970.
    pub compacted_at: Gauge,
    /// Durations of single steps of compactions.
    pub compaction_steps: Histogram,
    /// Durations of whole compactions.
    pub compactions: Histogram,
    /// Compactions that this member has caused because its database was near the quota.
    pub quota_compactions: Counter,
    /// Durations of `Defragment` calls.
    pub defragmentations: Histogram,
    /// `Defragment` calls in progress.
    pub defragmenting: InProgress,
    /// Time taken to copy the store for each `Snapshot` call.
    pub snapshots: Histogram,
    /// Durations of `Hash` calls.
    pub hashes: Histogram,
    /// Durations of `HashKV` calls.
    pub revision_hashes: Histogram,
}

impl Default for EngineMetrics {
    fn default() -> Self {
        Self {
            commits: Histogram::in_seconds(MS, 14),
            installing: InProgress::default(),
            compacted_keys: Counter::default(),
            compacted_at: Gauge::default(),
            compaction_steps: Histogram::in_milliseconds(MS, 13),
            compactions: Histogram::in_milliseconds(100 * MS, 14),
            quota_compactions: Counter::default(),
            defragmentations: Histogram::in_seconds(100 * MS, 13),
            defragmenting: InProgress::default(),
            snapshots: Histogram::in_seconds(10 * MS, 17),
            hashes: Histogram::in_seconds(10 * MS, 15),
            revision_hashes: Histogram::in_seconds(10 * MS, 15),
        }
    }
}

impl EngineMetrics {
    /// Records the end of a compaction that took this long.
    pub fn compacted(&self, took: Duration) {
        self.compactions.observe(took);
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.compacted_at.set(since.as_secs());
    }
}

/// Counters of the core thread.
#[repr(align(128))]
pub struct CoreMetrics {
    member_id: MemberId,
    heartbeat: Duration,
    /// Time taken to apply each command. A log entry's time is split evenly among its commands.
    pub applies: Durations,
    /// Log entries that took long to apply.
    pub slow_applies: Counter,
    /// TTLs of granted leases, in seconds.
    pub lease_ttls: Histogram,
    /// Heartbeats that this member sent late while it was the leader.
    pub late_heartbeats: Counter,
    /// Time spent applying entries.
    pub applying: BusyClock,
}

impl CoreMetrics {
    /// Creates the counters of a member with this heartbeat interval.
    pub fn new(member_id: MemberId, heartbeat: Duration) -> Self {
        Self {
            member_id,
            heartbeat,
            applies: Durations::new(Duration::from_micros(100), 20),
            slow_applies: Counter::default(),
            lease_ttls: Histogram::of_numbers(1, 24),
            late_heartbeats: Counter::default(),
            applying: BusyClock::default(),
        }
    }

    /// Counts a late heartbeat if this member leads and its core thread woke up more than one interval too late.
    pub fn woke(&self, late: Duration, leader: Option<MemberId>) {
        if late > self.heartbeat && leader == Some(self.member_id) {
            self.late_heartbeats.increment();
        }
    }
}

/// Measures how long log entries take to apply, and logs slow ones.
pub struct ApplyTimer {
    metrics: Arc<Metrics>,
    warning: Duration,
    start: Instant,
    /// The commands of the current entry, run-length encoded.
    commands: Vec<CommandRun>,
}

/// Consecutive commands with the same kind and success.
struct CommandRun {
    kind: Kind,
    success: bool,
    count: u64,
}

impl ApplyTimer {
    /// Creates an observer that logs entries which take at least `warning`.
    pub fn new(metrics: Arc<Metrics>, warning: Duration) -> Self {
        Self { metrics, warning, start: Instant::now(), commands: Vec::new() }
    }
}

impl ApplyObserver for ApplyTimer {
    fn begins(&mut self) {
        self.start = Instant::now();
        self.metrics.core.applying.start(self.start);
    }

    fn executed(&mut self, kind: Kind, result: &Result<Reply, Error>) {
        if let Ok(Reply::LeaseGrant { ttl, .. }) = result {
            self.metrics.core.lease_ttls.add(u64::try_from(*ttl).unwrap_or(0), 1);
        }

        // As in etcd, compacting an already compacted revision does not count as a failure.
        let success = matches!(result, Ok(_) | Err(Error::Compacted));
        match self.commands.last_mut() {
            Some(last) if last.kind == kind && last.success == success => last.count += 1,
            _ => self.commands.push(CommandRun { kind, success, count: 1 }),
        }
    }

    /// Splits the entry's time evenly among its commands, and logs a slow entry. Records nothing without commands.
    fn applied(&mut self, index: LogIndex) {
        let now = Instant::now();
        self.metrics.core.applying.stop(now);

        let Some(first_kind) = self.commands.first().map(|run| run.kind) else { return };
        let count: u64 = self.commands.iter().map(|run| run.count).sum();
        let took = now - self.start;
        let time_per_command = took / u32::try_from(count).unwrap_or(u32::MAX);
        for CommandRun { kind, success, count } in self.commands.drain(..) {
            if let Some(histogram) = self.metrics.core.applies.of(Operation::Command(kind), success) {
                histogram.observe_many(time_per_command, count);
            }
        }

        if took >= self.warning {
            self.metrics.core.slow_applies.increment();
            tracing::warn!(
                took = format!("{took:?}"),
                "expected-duration" = format!("{:?}", self.warning),
                request = Operation::Command(first_kind).name(),
                "request count" = count,
                "log-index" = index.0,
                "apply request took too long"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::types::LeaseId;

    use super::*;

    fn metrics() -> Arc<Metrics> {
        Arc::new(Metrics::new(MemberId(7), 100 * MS, false))
    }

    #[test]
    fn the_commands_of_an_entry_share_its_duration() {
        let metrics = metrics();
        let mut timer = ApplyTimer::new(Arc::clone(&metrics), Duration::ZERO);
        let done = Ok(Reply::Done { revision: 1 });
        timer.begins();
        for (kind, result) in [
            (Kind::Put, &done),
            (Kind::Put, &done),
            (Kind::Txn, &Err(Error::KeyNotFound)),
            (Kind::Compact, &Err(Error::Compacted)),
            (Kind::Put, &done),
        ] {
            timer.executed(kind, result);
        }
        timer.applied(LogIndex(3));
        let count =
            |kind, success| metrics.core.applies.get(Operation::Command(kind), success).map(Histogram::count);
        assert_eq!((count(Kind::Put, true), count(Kind::Put, false)), (Some(3), None));
        assert_eq!((count(Kind::Txn, false), count(Kind::Compact, true)), (Some(1), Some(1)));
        // An entry with no commands, like the one that starts a new term.
        timer.begins();
        timer.applied(LogIndex(4));
        assert_eq!(metrics.core.slow_applies.get(), 1);
    }

    #[test]
    fn granted_leases_are_counted_with_their_time_to_live() {
        let metrics = metrics();
        let mut timer = ApplyTimer::new(Arc::clone(&metrics), Duration::MAX);
        let id = LeaseId::from_wire(1).expect("not zero");
        timer.begins();
        timer.executed(Kind::LeaseGrant, &Ok(Reply::LeaseGrant { id, ttl: 60, revision: 1 }));
        timer.executed(Kind::LeaseGrant, &Err(Error::LeaseExist));
        timer.applied(LogIndex(1));
        let ttls = metrics.core.lease_ttls.read();
        assert_eq!(
            (ttls.sum, metrics.core.lease_ttls.count(), metrics.core.slow_applies.get()),
            (60.0, 1, 0)
        );
    }

    #[test]
    fn late_heartbeats_are_counted_only_on_the_leader() {
        let core = CoreMetrics::new(MemberId(7), 100 * MS);
        core.woke(101 * MS, Some(MemberId(8)));
        core.woke(100 * MS, Some(MemberId(7)));
        assert_eq!(core.late_heartbeats.get(), 0);
        core.woke(101 * MS, Some(MemberId(7)));
        assert_eq!(core.late_heartbeats.get(), 1);
    }
}
