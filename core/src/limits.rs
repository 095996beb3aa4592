//! A member's size, count and time limits, with compile-time checks that they are consistent.

use std::time::Duration;

/// Default for `--max-request-bytes`: the maximum encoded size of a client command (1.5 MiB, as in etcd).
pub const REQUEST_BYTES_MAX_DEFAULT: usize = 1_572_864;
/// A gRPC message may exceed the command size limit by this many bytes (512 KiB, as in etcd).
pub const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// Default for `--max-txn-ops`: the maximum length of each of a transaction's compare, success and failure lists.
pub const TXN_OPS_MAX_DEFAULT: usize = 128;
/// Maximum nesting depth of transactions; deeper ones fail with "too many operations". etcd has no explicit limit:
/// there, `--max-txn-ops` and the decoder's recursion limit bound the depth.
pub const TXN_DEPTH_MAX: usize = 16;
/// Largest length of a user name in bytes. The name is written to the Raft log with every command the user sends. etcd
/// has no limit.
pub const USER_NAME_BYTES_MAX: usize = 1024;
/// Most versions in one response of the `History` service.
pub const VERSIONS_MAX: usize = 1000;
/// Size of the values after which such a response ends.
pub const VERSIONS_BYTES_MAX: usize = 2 << 20;
/// Most ranges in one request for changes.
pub const CHANGES_RANGES_MAX: usize = 32_768;
/// Largest time to live of a lease in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// Target size of a log entry in bytes; commands are batched up to it.
pub const ENTRY_BYTES_TARGET: usize = 64 * 1024;
/// Largest number of commands in a log entry.
pub const ENTRY_COMMANDS_MAX: usize = 512;
/// Once applied entries have produced this many bytes of row changes, the changes are handed to the storage thread
/// without waiting for the remaining entries.
pub const APPLY_BYTES_BUDGET: usize = 256 * 1024;
/// Largest number of puts with `prev_kv` in a log entry. Applying the entry reads all their previous values.
pub const ENTRY_PREV_KVS_MAX: usize = 32;
/// Bytes of rows or events that are built at once. One key with its values may exceed it.
pub const PIECE_BYTES: usize = 2 << 20;

/// Largest number of commands that are accepted and not yet applied; further ones fail with "too many requests". etcd
/// limits committed but unapplied entries to 5,000; here one entry holds many commands.
pub const PENDING_COMMANDS_MAX: usize = 65_536;
/// Largest size in bytes of commands that are accepted and not yet applied.
pub const PENDING_BYTES_MAX: usize = 64 << 20;
/// The member applies up to this many bytes of committed entries, then goes back to processing its inputs. Bounds
/// memory while a long log is replayed after a restart.
pub const COMMITTED_BYTES_PER_DRAIN: usize = 8 << 20;
/// New commands wait while the storage thread has more than this many bytes of row changes left to write.
pub const UNSTORED_BYTES_MAX: usize = 64 << 20;
/// Committed entries wait while the storage thread or the watch hub has more than this many bytes left to process. It
/// is above [`UNSTORED_BYTES_MAX`], so that ordinary writes stop before the log, where they do not delay reads.
pub const BACKLOG_BYTES_MAX: usize = 96 << 20;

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
/// Returns how many bytes of applied entries are kept for a follower that is receiving a snapshot. `kept` is the number
/// of bytes that is always kept.
pub const fn tail_bytes_for_snapshot(kept: usize) -> usize {
    kept.saturating_mul(16)
}
/// Number of members, including observers, and of alarms, from which clients cannot add more.
pub const CLUSTER_ROWS_MAX: usize = 1000;
/// Number of state hashes kept by log index, for comparison with other members.
pub const STATE_HASHES_KEPT: usize = 16_384;
/// Bytes of entries in one append message to a follower; a larger entry is sent alone.
pub const APPEND_BYTES_MAX: usize = 512 * 1024;
/// Largest number of unacknowledged append messages in flight to one follower. Even at their maximum size, all of them
/// must fit into the transport's 64 MiB queue for that follower. Otherwise the entries that follow a snapshot would be
/// sent and dropped repeatedly.
pub const APPENDS_IN_FLIGHT_MAX: usize = 40;
/// Size of a write-ahead log segment in bytes.
pub const WAL_SEGMENT_BYTES: usize = 64 << 20;
/// The engine is flushed each time this many bytes have been written to the log.
pub const LOG_BYTES_BETWEEN_FLUSHES: u64 = 128 << 20;
/// Longest time between two flushes of the engine while there are writes.
pub const TIME_BETWEEN_FLUSHES: Duration = Duration::from_secs(60);

/// Largest number of leases revoked by one log entry.
pub const LEASE_REVOKE_IDS_MAX: usize = 4_096;
/// Seconds for which a lease outlasts the revocation of its API token. It is the SDKs' default TTL, so a holder with that
/// TTL gives its lock up before the store does.
pub const REVOKED_LEASE_TTL: i64 = 15;
/// Time in which a keepalive still saves a bound lease whose connection has closed.
pub const BOUND_LEASE_GRACE: Duration = Duration::from_secs(1);
/// Largest number of leases that one keepalive stream binds in its lifetime. Further ones have only their TTL.
pub const BOUND_LEASES_PER_STREAM_MAX: usize = 1_024;
/// If more bound streams than this lose their connection within [`DISCONNECTS_WITHIN`], the network is the likely cause,
/// and their leases keep their TTL.
pub const DISCONNECTS_MAX: usize = 8;
/// See [`DISCONNECTS_MAX`].
pub const DISCONNECTS_WITHIN: Duration = Duration::from_secs(2);
/// Maximum bytes read by one transaction, or by one deletion with `prev_kv`. Requests that would read more are rejected
/// before they enter the log. A standalone range request has no such limit.
pub const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Bytes charged against [`RESPONSE_BYTES_MAX`] per key, in addition to the sizes of the key and its value.
pub const RESPONSE_KEY_BYTES: usize = 128;
/// Most [work](crate::mvcc::work) of a command, and of all commands in a log entry.
///
/// This number and the two charges below belong to the entry format: a change would alter the results of existing logs.
pub const WORK_BYTES_MAX: usize = 64 << 20;
/// Bytes charged per key that a compare iterates over.
pub const CONDITION_KEY_BYTES: usize = 16;
/// Bytes charged per value that a compare reads, in addition to the value's size.
pub const CONDITION_VALUE_BYTES: usize = 4096;
/// A transaction that reads at most this many bytes runs on the caller's runtime. Larger ones run on a separate thread.
pub const RESPONSE_BYTES_LIGHT: usize = 256 * 1024;

/// Default size in bytes of the cache that keeps values in memory beside the key index.
pub const VALUE_CACHE_BYTES_DEFAULT: usize = 44 << 20;
/// Bytes of recent events kept in memory for watchers that lag.
pub const WATCH_RING_BYTES: usize = 16 << 20;
/// While no watcher lags, only this many of these bytes are kept, and as many again for each watcher.
pub const WATCH_RING_BYTES_PER_WATCHER: usize = 512 * 1024;
/// Bytes of responses queued for one watch stream.
pub const WATCH_OUTBOX_BYTES: usize = 256 * 1024;
/// Largest number of revisions that one catch-up read of a watcher covers.
pub const WATCH_CATCH_UP_REVISIONS: i64 = 1_000;
/// Rows examined by one step of physical compaction, default of `--compaction-batch-limit`.
pub const GC_ROWS_PER_STEP: usize = 1_000;

/// Revisions that a recovery skips, because the lost part of the history may have used them.
pub const RECOVERY_REVISION_BUMP: u64 = 1_000_000_000;
/// Free disk space in bytes that is reserved for the log and the engine. When less than this is free, the disk
/// counts as full.
pub const DISK_RESERVED_BYTES_MAX: u64 = 512 << 20;
/// On a small disk, the reserved space is at most the size of the disk divided by this number.
pub const DISK_RESERVED_SHARE: u64 = 8;

/// Maximum number of concurrent long-running operations (reading, hashing, encoding) per connection. An operation with
/// a large response counts until the client has read that response. Further calls wait.
pub const LONG_CALLS_PER_CONNECTION_MAX: usize = 4;
/// Threads per runtime for long-running operations.
pub const LONG_WORK_THREADS: usize = 2 * LONG_CALLS_PER_CONNECTION_MAX;
/// Threads per runtime for operations that take milliseconds, so that they do not wait behind long-running ones.
pub const SHORT_WORK_THREADS: usize = 2;
/// An operation counts as short if it iterates over at most this many keys.
pub const SHORT_WORK_KEYS_MAX: usize = 10_000;
/// Budget in bytes, across all connections, for small responses that clients have not read yet. Once it is exceeded,
/// each connection is limited to [`UNSENT_BYTES_PER_CONNECTION_MIN`].
pub const UNSENT_BYTES_MAX: usize = 256 << 20;
/// Each connection may always buffer this many bytes of small unread responses.
pub const UNSENT_BYTES_PER_CONNECTION_MIN: usize = 1 << 20;

/// Largest number of store copies on disk for `Maintenance.Snapshot` calls; further calls wait.
pub const SNAPSHOT_COPIES_MAX: usize = 4;
/// If a snapshot client stops reading for this long while another call is waiting, its store copy is dropped.
pub const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(30);

/// Time for which a member remembers the open writes of a client after its last one.
pub const WRITES_KEPT_FOR: Duration = Duration::from_secs(60);
/// Largest response that a member remembers for the repeat of a write.
pub const KEPT_RESPONSE_BYTES_MAX: usize = 16 << 10;
/// Memory of remembered writes from which a tenant above its share has no further responses remembered.
pub const WRITE_RESPONSES_BYTES: usize = 16 << 20;
/// Memory of remembered writes from which a tenant above its share gets no further ids.
pub const WRITE_IDS_BYTES: usize = 32 << 20;
/// Memory of remembered writes at which a member forgets them all.
pub const WRITE_TABLE_BYTES_MAX: usize = 128 << 20;

const _: () = assert!(ENTRY_BYTES_TARGET < REQUEST_BYTES_MAX_DEFAULT);
const _: () = assert!(APPEND_BYTES_MAX < REQUEST_BYTES_MAX_DEFAULT);
const _: () = assert!((REQUEST_BYTES_MAX_DEFAULT + USER_NAME_BYTES_MAX) * APPENDS_IN_FLIGHT_MAX < 64 << 20);
const _: () = assert!(REQUEST_BYTES_MAX_DEFAULT * 2 < WAL_SEGMENT_BYTES);
const _: () = assert!(APPLY_BYTES_BUDGET >= ENTRY_BYTES_TARGET);
const _: () = assert!(TAIL_BYTES_KEPT < PENDING_BYTES_MAX);
// Two error messages contain this number.
const _: () = assert!(RESPONSE_BYTES_MAX == 64 << 20 && WORK_BYTES_MAX == 64 << 20);

/// Changes of role, term or leader that wait to be logged. Beyond this, the oldest is dropped.
pub const ROLE_CHANGES_KEPT: usize = 256;
