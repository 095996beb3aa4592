//! Limits of a member, and how they relate.

use std::time::Duration;

/// Largest encoded command of a client in bytes, default of `--max-request-bytes` (1.5 MiB, as in etcd).
pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
/// Bytes that a gRPC message may be larger than its command (512 KiB, as in etcd).
pub const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// Largest number of compares, success operations or failure operations of a transaction, default of `--max-txn-ops`.
pub const TXN_OPS_MAX_DEFAULT: usize = 128;
/// Maximum nesting depth of transactions; deeper ones fail with "too many operations". etcd has no explicit limit:
/// there, `--max-txn-ops` and the decoder's recursion limit bound the depth.
pub const TXN_DEPTH_MAX: usize = 16;
/// Largest length of a user name in bytes. The name is logged with each command of the user. etcd has no limit.
pub const USER_NAME_BYTES_MAX: usize = 1024;
/// Largest time to live of a lease in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Target size of a log entry in bytes; commands are batched up to it.
pub const ENTRY_BYTES_TARGET: usize = 64 * 1024;
/// Largest number of commands in a log entry.
pub const ENTRY_COMMANDS_MAX: usize = 512;
/// Size in bytes at which row changes are handed to the storage thread while further entries are applied.
pub const APPLY_BYTES_BUDGET: usize = 256 * 1024;

/// Largest number of commands that are accepted and not yet applied; further ones fail with "too many requests". etcd
/// limits committed but unapplied entries to 5,000; here one entry holds many commands.
pub const PENDING_COMMANDS_MAX: usize = 65_536;
/// Largest size in bytes of commands that are accepted and not yet applied.
pub const PENDING_BYTES_MAX: usize = 64 << 20;
/// Bytes of committed entries that are applied before the member processes its inputs again. Bounds memory while a
/// long log is replayed after a restart.
pub const COMMITTED_BYTES_PER_DRAIN: usize = 8 << 20;
/// Bytes of row changes handed to the storage thread and not yet written; above this, new commands wait.
pub const UNSTORED_BYTES_MAX: usize = 64 << 20;

/// Applied log entries that are always kept in memory, for followers that lag slightly.
pub const TAIL_ENTRIES_KEPT: usize = 5_000;
/// Bytes of applied log entries that are always kept in memory.
pub const TAIL_BYTES_KEPT: usize = 16 << 20;
/// Returns how many applied entries are kept for a lagging member. `kept` is the number that is always kept.
pub const fn tail_entries_for_lagging(kept: usize) -> usize {
    kept.saturating_mul(16)
}
/// Returns how many bytes of applied entries are kept for a lagging member. `kept` is the number of bytes that is
/// always kept.
pub const fn tail_bytes_for_lagging(kept: usize) -> usize {
    kept.saturating_mul(4)
}
/// Bytes of log kept in memory for followers that are receiving a snapshot.
pub const TAIL_BYTES_FOR_SNAPSHOT: usize = 256 << 20;
/// Number of state hashes kept by log index, for comparison with other members.
pub const STATE_HASHES_KEPT: usize = 16_384;
/// Bytes of entries in one append message to a follower; a larger entry is sent alone.
pub const APPEND_BYTES_MAX: usize = 512 * 1024;
/// Largest number of unacknowledged append messages in flight to one follower. All of them together, each with an entry
/// of maximum size, must fit into the transport's queue for the follower (64 MiB); otherwise the entries after a
/// snapshot would be sent and dropped repeatedly.
pub const APPENDS_IN_FLIGHT_MAX: usize = 40;
/// Size of a write-ahead log segment in bytes.
pub const WAL_SEGMENT_BYTES: usize = 64 << 20;
/// Bytes written to the log after which the engine is flushed.
pub const LOG_BYTES_BETWEEN_FLUSHES: u64 = 128 << 20;
/// Longest time between two flushes of the engine while there are writes.
pub const TIME_BETWEEN_FLUSHES: Duration = Duration::from_secs(60);

/// Largest number of leases revoked by one log entry.
pub const LEASE_REVOKE_IDS_MAX: usize = 4_096;
/// Bytes that a transaction, or a deletion that returns the deleted records, may read; larger ones are rejected
/// before they enter the log. A single range has no such limit.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Bytes charged against [`ANSWER_BYTES_MAX`] per key, in addition to the sizes of the key and its value.
pub const ANSWER_KEY_BYTES: usize = 128;
/// Bytes charged per key that a compare iterates over.
pub const CONDITION_KEY_BYTES: usize = 16;
/// Bytes charged per value that a compare reads, in addition to the value's size.
pub const CONDITION_VALUE_BYTES: usize = 4096;
/// Bytes that a transaction may read on the caller's runtime; larger ones run on a separate thread.
pub const ANSWER_BYTES_LIGHT: usize = 256 * 1024;

/// Default size in bytes of the cache that keeps values in memory beside the key index.
pub const VALUE_CACHE_BYTES_DEFAULT: usize = 32 << 20;
/// Bytes of recent events kept in memory for watchers that lag.
pub const WATCH_RING_BYTES: usize = 16 << 20;
/// Bytes of responses queued for one watch stream.
pub const WATCH_OUTBOX_BYTES: usize = 256 * 1024;
/// Largest number of revisions that one catch-up read of a watcher covers.
pub const WATCH_CATCH_UP_REVISIONS: i64 = 1_000;
/// Rows examined by one step of physical compaction, default of `--compaction-batch-limit`.
pub const GC_ROWS_PER_STEP: usize = 1_000;

/// Free disk space in bytes that is reserved for the log and the engine. With less, the member rejects requests that
/// take space.
pub const DISK_RESERVED_BYTES_MAX: u64 = 512 << 20;
/// On a small disk, the reserved space is at most the size of the disk divided by this number.
pub const DISK_RESERVED_SHARE: u64 = 8;

/// Largest number of long-running operations (reads, hashes, encodings) that one connection may have at a time,
/// including those whose large responses the client has not read yet; further calls wait.
pub const LONG_CALLS_PER_CONNECTION_MAX: usize = 4;
/// Threads per runtime for long-running operations.
pub const LONG_WORK_THREADS: usize = 2 * LONG_CALLS_PER_CONNECTION_MAX;
/// Threads per runtime for operations that take milliseconds, so that they do not wait behind long-running ones.
pub const SHORT_WORK_THREADS: usize = 2;
/// Largest number of keys that an operation may iterate over to count as short.
pub const SHORT_WORK_KEYS_MAX: usize = 10_000;
/// Bytes of small responses that all connections together may leave unread; above this, each connection is limited to
/// [`UNSENT_BYTES_PER_CONNECTION_MIN`].
pub const UNSENT_BYTES_MAX: usize = 256 << 20;
/// Bytes of small responses that a connection may leave unread in any case.
pub const UNSENT_BYTES_PER_CONNECTION_MIN: usize = 1 << 20;

/// Largest number of store copies on disk for `Maintenance.Snapshot` calls; further calls wait.
pub const SNAPSHOT_COPIES_MAX: usize = 4;
/// Time after which a store copy is dropped if its client has stopped reading and another call waits to make a copy.
pub const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(30);

const _: () = assert!(ENTRY_BYTES_TARGET < REQUEST_BYTES_MAX_DEFAULT);
const _: () = assert!(APPEND_BYTES_MAX < REQUEST_BYTES_MAX_DEFAULT);
const _: () = assert!((REQUEST_BYTES_MAX_DEFAULT + USER_NAME_BYTES_MAX) * APPENDS_IN_FLIGHT_MAX < 64 << 20);
const _: () = assert!(REQUEST_BYTES_MAX_DEFAULT * 2 < WAL_SEGMENT_BYTES);
const _: () = assert!(APPLY_BYTES_BUDGET >= ENTRY_BYTES_TARGET);
const _: () = assert!(TAIL_BYTES_KEPT < PENDING_BYTES_MAX);
// Two error messages contain this number.
const _: () = assert!(ANSWER_BYTES_MAX == 64 << 20);
