//! Settings of a member's state machine.

use std::time::Duration;

use super::Condition;
use crate::format::newest_entry_format;
use crate::limits;
use crate::types::{ClusterId, MemberId};

/// Settings of a [`super::Node`].
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Id of this member.
    pub member_id: MemberId,
    /// Id of its cluster.
    pub cluster_id: ClusterId,
    /// Generation number, which increases each time the member starts.
    pub generation: u64,
    /// Seed of the random election timeouts.
    pub seed: u64,
    /// Length of a tick (`--heartbeat-interval`).
    pub tick: Duration,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Minimum number of ticks without a leader before an election: `--election-timeout` divided by the tick.
    pub election_ticks: usize,
    /// Size of the in-memory value cache in bytes, not counting the key index.
    pub value_cache_bytes: usize,
    /// Time after which a client's request fails. etcd's rule: 5 seconds plus two election timeouts.
    pub request_timeout: Duration,
    /// A leader hands over leadership if a log write takes longer than this. A member that lags this far behind a quorum
    /// goes out of service.
    pub disk_stall: Duration,
    /// Applied log entries kept in memory for lagging followers. More are kept while a follower may still need them, up
    /// to [`limits::tail_entries_for_lagging`]. A follower that lags further gets a snapshot.
    pub kept_entries: usize,
    /// Like `kept_entries`, but in bytes.
    pub kept_bytes: usize,
    /// Longest time between two flushes of the engine while there are writes.
    pub time_between_flushes: Duration,
    /// Number of bytes written to the log after which the engine is flushed again.
    pub log_bytes_between_flushes: u64,
    /// See [`limits::PIECE_BYTES`].
    pub piece_bytes: usize,
    /// See [`limits::UNSTORED_BYTES_MAX`].
    pub unstored_bytes_max: usize,
    /// See [`limits::BACKLOG_BYTES_MAX`].
    pub backlog_bytes_max: usize,
    /// Whether to reject membership changes that would risk the quorum (`--strict-reconfig-check`).
    pub strict_reconfig: bool,
    /// Largest number of learners (`--max-learners`).
    pub max_learners: usize,
    /// Whether to replicate the remaining time of long leases (etcd's feature gate LeaseCheckpoint).
    pub lease_checkpoints: bool,
    /// Whether a corrupt member waits for [`super::Input::PermitRepair`], instead of raising an alarm.
    pub auto_repair: bool,
    /// Time for which the member remembers the open writes of a client after its last one.
    pub writes_kept_for: Duration,
    /// What is known about the stored state at the start.
    pub condition: Condition,
    /// Newest entry format that this member reports and proposes. Only tests change it, to act as a later release.
    pub newest_entry_format: u64,
    /// Whether this process has created the cluster. A new cluster has no release to return to, so it agrees on the
    /// newest entry format without an operator.
    pub has_bootstrapped: bool,
}

impl NodeConfig {
    /// Returns settings with etcd's timers: 100 ms heartbeats, 1 s election timeout.
    pub fn new(cluster_id: ClusterId, member_id: MemberId, generation: u64, seed: u64) -> Self {
        Self {
            member_id,
            cluster_id,
            generation,
            seed,
            tick: Duration::from_millis(100),
            heartbeat_ticks: 1,
            election_ticks: 10,
            value_cache_bytes: limits::VALUE_CACHE_BYTES_DEFAULT,
            request_timeout: Duration::from_secs(7),
            disk_stall: Duration::from_secs(2),
            kept_entries: limits::TAIL_ENTRIES_KEPT,
            kept_bytes: limits::TAIL_BYTES_KEPT,
            time_between_flushes: limits::TIME_BETWEEN_FLUSHES,
            log_bytes_between_flushes: limits::LOG_BYTES_BETWEEN_FLUSHES,
            piece_bytes: limits::PIECE_BYTES,
            unstored_bytes_max: limits::UNSTORED_BYTES_MAX,
            backlog_bytes_max: limits::BACKLOG_BYTES_MAX,
            strict_reconfig: true,
            max_learners: 1,
            lease_checkpoints: false,
            auto_repair: false,
            writes_kept_for: limits::WRITES_KEPT_FOR,
            condition: Condition::Usable,
            newest_entry_format: newest_entry_format(),
            has_bootstrapped: false,
        }
    }

    /// Returns the time after which the node drops a request. It is 500 ms longer than the request timeout, so that the
    /// server times out first and returns its more precise error.
    pub fn give_up_after(&self) -> Duration {
        self.request_timeout + Duration::from_millis(500)
    }

    /// Returns the time between two heartbeats.
    pub fn heartbeat_interval(&self) -> Duration {
        self.tick * u32::try_from(self.heartbeat_ticks).unwrap_or(u32::MAX)
    }

    /// Returns the shortest election timeout.
    pub fn election_timeout(&self) -> Duration {
        self.tick * u32::try_from(self.election_ticks).unwrap_or(u32::MAX)
    }
}
