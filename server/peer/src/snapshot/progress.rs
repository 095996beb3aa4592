//! Tracks and logs the progress of the snapshots that this member sends and receives.
//!
//! Invariant: a transfer is listed only once the receiver has accepted the offer, and only while its connection or its
//! verification lasts. It is therefore evidence that the receiver is running.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use folkmoot_core::types::MemberId;
use parking_lot::Mutex;

use super::offer::{FileEntry, FileProgress};
use crate::handshake::Refusal;

/// Time between two log lines about one transfer.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// A refusal that isn't repeated within this time is forgotten, because the snapshot is no longer on offer.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(30);

/// The progress of a snapshot on its way between two members.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotProgress {
    /// The sender.
    pub from: MemberId,
    /// The receiver.
    pub to: MemberId,
    /// Bytes transferred so far, including those of earlier connections.
    pub bytes: u64,
    /// Size of the snapshot.
    pub total_bytes: u64,
    /// When the transfer started or last resumed.
    pub started_at: SystemTime,
}

/// A snapshot for which its receiver has no disk space.
#[derive(Clone, Copy, Debug)]
pub struct SpaceShortage {
    /// The receiver.
    pub to: MemberId,
    /// Free space that the receiver needs.
    pub needed_bytes: u64,
    /// Free space that it had at the last attempt.
    pub free_bytes: u64,
    /// Time of the first refusal.
    pub since: SystemTime,
    expires_at: Instant,
}

/// The running transfers by sender and receiver, and the refused ones by receiver.
#[derive(Default)]
pub(crate) struct Transfers {
    running: Mutex<BTreeMap<Route, Weak<Mutex<SnapshotProgress>>>>,
    shortages: Mutex<BTreeMap<MemberId, SpaceShortage>>,
}

type Route = (MemberId, MemberId);

impl Transfers {
    /// Lists a transfer of `files` until the result is dropped. `have` is what the receiver already has of them.
    pub(crate) fn track(
        &self,
        from: MemberId,
        to: MemberId,
        files: &[FileEntry],
        have: &[FileProgress],
    ) -> Tracker {
        let bytes = have.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        let total_bytes = files.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
        let progress = SnapshotProgress { from, to, bytes, total_bytes, started_at: SystemTime::now() };
        log(progress);
        self.shortages.lock().remove(&to);

        let progress = Arc::new(Mutex::new(progress));
        let mut all = self.running.lock();
        all.retain(|_, transfer| transfer.strong_count() > 0);
        all.insert((from, to), Arc::downgrade(&progress));
        Tracker { progress, logged_at: Instant::now() }
    }

    /// Records a refusal by `to`, if it is for lack of space. Returns whether that shortage was already known.
    pub(crate) fn record_refusal(&self, to: MemberId, refusal: &Refusal) -> bool {
        let Refusal::NoSpace { needed_bytes, free_bytes } = *refusal else { return false };
        let known = self.shortages().into_iter().find(|shortage| shortage.to == to);

        let since = known.map_or_else(SystemTime::now, |shortage| shortage.since);
        let expires_at = Instant::now() + REFUSAL_LIFETIME;
        self.shortages.lock().insert(to, SpaceShortage { to, needed_bytes, free_bytes, since, expires_at });
        known.is_some()
    }

    pub fn shortages(&self) -> Vec<SpaceShortage> {
        let mut all = self.shortages.lock();
        all.retain(|_, shortage| shortage.expires_at > Instant::now());
        all.values().copied().collect()
    }

    pub fn running(&self) -> Vec<SnapshotProgress> {
        self.running.lock().values().filter_map(Weak::upgrade).map(|progress| *progress.lock()).collect()
    }
}

/// Counts the bytes of one transfer.
pub(crate) struct Tracker {
    progress: Arc<Mutex<SnapshotProgress>>,
    logged_at: Instant,
}

impl Tracker {
    pub fn advance(&mut self, bytes: usize) {
        self.progress.lock().bytes += bytes as u64;

        if self.logged_at.elapsed() >= LOG_INTERVAL {
            self.logged_at = Instant::now();
            let progress = *self.progress.lock();
            log(progress);
        }
    }
}

fn log(SnapshotProgress { from, to, bytes, total_bytes, .. }: SnapshotProgress) {
    tracing::info!(%from, %to, bytes, "total-bytes" = total_bytes, "snapshot transfer in progress");
}
