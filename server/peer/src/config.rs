//! Identity of this member, and limits and timeouts of the transport.

use std::path::PathBuf;
use std::time::Duration;

use folkmoot_core::types::{ClusterId, MemberId};

use crate::stream::PeerTls;

/// Allowed values of `frame_bytes_max`: a snapshot chunk must fit, and frame lengths are 32 bits wide.
const FRAME_BYTES: std::ops::RangeInclusive<usize> = (1 << 20)..=(1 << 30);

/// Identity of this member, as sent to its peers in the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Member id.
    pub member: MemberId,
    /// Generation: a counter that increases each time the process starts on the same disk.
    pub generation: u64,
    /// Random id of the disk: a member that restarts on an emptied disk has a different one.
    pub disk_id: u64,
}

/// Certificates, limits and timeouts. The defaults suit members in one data centre or in neighbouring ones.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// Certificates for connections to and from other members.
    pub tls: PeerTls,
    /// Maximum message size in bytes. Receiving a larger message closes the connection.
    pub frame_bytes_max: usize,
    /// Capacity of each peer's send queue in bytes; further messages are dropped and reported.
    pub queue_bytes_max: usize,
    /// Capacity of each peer's send queue in messages; further messages are dropped and reported.
    pub queue_frames_max: usize,
    /// Timeout for resolving one URL and connecting to it.
    pub dial_timeout: Duration,
    /// Timeout for the handshake, on both sides.
    pub handshake_timeout: Duration,
    /// A ping is sent when nothing has been written for this long.
    pub ping_interval: Duration,
    /// A connection is closed when nothing has been received for this long.
    pub read_timeout: Duration,
    /// Timeout for sending the remaining messages to a peer that has left the membership.
    pub drain_timeout: Duration,
    /// How long reading from a peer pauses after [`Flow::Pause`](crate::Flow::Pause).
    pub pause: Duration,
    /// First delay after a connection was lost or refused; doubles up to `backoff_max`, but only once while
    /// no process listens at the port.
    pub backoff_min: Duration,
    /// Longest delay between attempts. A connection that lasted this long resets the delay to `backoff_min`.
    pub backoff_max: Duration,
    /// Largest number of accepted connections that have not finished their handshake.
    pub handshakes_max: usize,
    /// Shortest interval between two reports that the same peer is unreachable.
    pub unreachable_interval: Duration,
    /// Shortest interval between two log lines of one kind about the same peer or address.
    pub warning_interval: Duration,
    /// Directory for snapshots from other members.
    pub staging_dir: PathBuf,
    /// Bytes that must stay free on that file system after a snapshot has arrived.
    pub staging_free_bytes_min: u64,
    /// Whether the receiver unpacks a snapshot beside its files, which takes their size once more.
    pub unpacks_snapshots: bool,
    /// Largest snapshot that is accepted, in bytes.
    pub snapshot_bytes_max: u64,
    /// Largest number of files in a snapshot that is accepted.
    pub snapshot_files_max: usize,
    /// Number of attempts without progress after which a snapshot transfer fails.
    pub snapshot_attempts_max: u32,
    /// Largest number of snapshots that are sent concurrently; further ones wait.
    pub snapshots_sent_at_once: usize,
}

impl PeerConfig {
    /// Returns the defaults, without certificates, and with `staging_dir` as the directory for received snapshots.
    pub fn new(staging_dir: PathBuf) -> Self {
        Self {
            tls: PeerTls::default(),
            frame_bytes_max: 64 << 20,
            queue_bytes_max: 64 << 20,
            queue_frames_max: 4096,
            dial_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            ping_interval: Duration::from_millis(500),
            read_timeout: Duration::from_secs(3),
            drain_timeout: Duration::from_secs(1),
            pause: Duration::from_millis(2),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            handshakes_max: 64,
            unreachable_interval: Duration::from_millis(100),
            warning_interval: Duration::from_secs(30),
            staging_dir,
            staging_free_bytes_min: 64 << 20,
            unpacks_snapshots: false,
            snapshot_bytes_max: 1 << 40,
            snapshot_files_max: 65_536,
            snapshot_attempts_max: 5,
            snapshots_sent_at_once: 2,
        }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let refuse = |reason: &'static str| Err(StartError::Config(reason));
        if !FRAME_BYTES.contains(&self.frame_bytes_max) {
            return refuse("frame_bytes_max must be between 1 MiB and 1 GiB");
        }
        if self.queue_bytes_max < self.frame_bytes_max {
            return refuse("queue_bytes_max must hold at least one message of frame_bytes_max");
        }
        if self.read_timeout < self.ping_interval * 2 {
            return refuse("read_timeout must be at least twice ping_interval");
        }
        if self.backoff_min.is_zero() || self.backoff_max < self.backoff_min {
            return refuse("backoff_min must be above zero and at most backoff_max");
        }
        let counts = [self.queue_frames_max, self.handshakes_max, self.snapshots_sent_at_once];
        if counts.contains(&0) || self.snapshot_attempts_max == 0 {
            return refuse("counts must be above zero");
        }
        Ok(())
    }
}

/// Why the transport did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error("peer transport is misconfigured: {0}")]
    Config(&'static str),
    /// The staging directory cannot be created or cleaned.
    #[error("cannot prepare the directory for snapshots, check the disk and the permissions: dir={}: {source}", dir.display())]
    Staging {
        /// Path of the staging directory.
        dir: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// A listener cannot be used.
    #[error("cannot listen for peers: {0}")]
    Listener(#[source] std::io::Error),
}
