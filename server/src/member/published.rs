//! The member's status, published by the core thread and readable from any thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use folkmoot_core::cluster::{Alarm, Member};
use folkmoot_core::node::{ClusterSpace, OutOfService, Status, StatusCounts};
use folkmoot_core::types::{LogIndex, MemberId, Term};
use folkmoot_core::wal::LogPoint;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::clock;
use super::events::{EventRing, MemberChange, MemberEvent};

/// Stored in place of the leader's id while there is no leader.
const NO_LEADER: u64 = 0;

/// A period in which the member sends its clients to other members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outage {
    /// The current reason.
    pub cause: OutOfService,
    /// The start, in milliseconds since 1970.
    pub since_ms: i64,
}

impl std::fmt::Display for Outage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let since = jiff::Timestamp::from_millisecond(self.since_ms).unwrap_or_default();
        write!(f, "{}; since={since:.0}", self.cause)
    }
}

/// A member's place in Raft, taken at one moment.
#[derive(Clone, Copy, Default)]
pub struct RaftPosition {
    /// No message of this member has had a later term.
    pub term: Term,
    /// If this member leads, an index beyond which it has sent no entry.
    pub leader_log_end: Option<LogIndex>,
    /// An applied index whose member table is published.
    pub applied: u64,
    /// The last entry of the log.
    pub log_end: LogPoint,
}

/// The member's status. The core thread writes most fields, the storage thread sets the engine size, and the disk
/// monitor sets `memory_low`. Fields are updated individually, so a reader may see a mix of two updates.
pub struct Published {
    term: AtomicU64,
    leader: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    sole_leader: AtomicBool,
    learner: AtomicBool,
    corrupt: AtomicBool,
    removed_self: watch::Sender<bool>,
    confirmed: AtomicBool,
    accepts_clients: AtomicBool,
    leader_since: RwLock<Instant>,
    growths: AtomicU64,
    entry_format: AtomicU64,
    outage: watch::Sender<Option<Outage>>,
    space: Mutex<ClusterSpace>,
    // Copies from the two fields above, which save each request a lock.
    has_outage: AtomicBool,
    is_space_exhausted: AtomicBool,
    disk_stalled_since_ms: AtomicU64,
    silent_members: watch::Sender<Arc<Vec<MemberId>>>,
    has_quota_alarm: AtomicBool,
    memory_low: AtomicBool,
    /// The status at the last change of its lists or of its cluster version.
    lists: RwLock<Status>,
    engine_total_bytes: AtomicU64,
    engine_live_bytes: AtomicU64,
    unhealthy_reason: RwLock<String>,
    leader_changes: AtomicU64,
    counts: RwLock<StatusCounts>,
    events: Mutex<EventRing>,
    raft_position: Mutex<RaftPosition>,
}

/// Logs how the members and alarms of `status` differ from those of `before`, and returns the changes.
fn log_changes(before: &Status, status: &Status) -> Vec<(MemberChange, MemberId)> {
    let mut changes = Vec::new();
    for Member { id, peer_urls, learner, observer, .. } in status.members.iter() {
        let Some(old) = before.members.iter().find(|old| old.id == *id) else {
            tracing::info!("added-member-id" = %id, learner, observer, "added member");
            changes.push((MemberChange::Added, *id));
            continue;
        };
        if old.learner && !learner {
            tracing::info!("promoted-member-id" = %id, "promoted member");
            changes.push((MemberChange::Promoted, *id));
        }
        if old.peer_urls != *peer_urls {
            tracing::info!("updated-member-id" = %id, "peer-urls" = peer_urls.join(","), "updated member");
        }
    }
    for old in before.members.iter().filter(|old| status.members.iter().all(|new| new.id != old.id)) {
        tracing::info!("removed-member-id" = %old.id, "removed member");
        changes.push((MemberChange::Removed, old.id));
    }

    for alarm in status.alarms.iter().filter(|alarm| !before.alarms.contains(alarm)) {
        tracing::warn!(alarm = ?alarm.kind, from = %alarm.member, "alarm raised");
        changes.push((MemberChange::AlarmRaised(alarm.kind), alarm.member));
    }
    for alarm in before.alarms.iter().filter(|alarm| !status.alarms.contains(alarm)) {
        tracing::warn!(alarm = ?alarm.kind, from = %alarm.member, "alarm disarmed");
        changes.push((MemberChange::AlarmCleared(alarm.kind), alarm.member));
    }
    changes
}

impl Published {
    /// Initializes the published status from the node's first report.
    pub fn new(own_id: MemberId, status: &Status) -> Self {
        let published = Self {
            term: AtomicU64::new(0),
            leader: AtomicU64::new(NO_LEADER),
            committed: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            sole_leader: AtomicBool::new(false),
            learner: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            removed_self: watch::Sender::new(false),
            confirmed: AtomicBool::new(false),
            accepts_clients: AtomicBool::new(false),
            leader_since: RwLock::new(Instant::now()),
            growths: AtomicU64::new(0),
            entry_format: AtomicU64::new(status.entry_format),
            memory_low: AtomicBool::new(false),
            outage: watch::Sender::default(),
            space: Mutex::default(),
            has_outage: AtomicBool::new(false),
            is_space_exhausted: AtomicBool::new(false),
            disk_stalled_since_ms: AtomicU64::new(0),
            silent_members: watch::Sender::default(),
            has_quota_alarm: AtomicBool::new(false),
            lists: RwLock::new(status.clone()),
            engine_total_bytes: AtomicU64::new(0),
            engine_live_bytes: AtomicU64::new(0),
            unhealthy_reason: RwLock::new(String::new()),
            leader_changes: AtomicU64::new(0),
            counts: RwLock::default(),
            raft_position: Mutex::default(),
            events: Mutex::new(EventRing::new(own_id)),
        };
        published.record(MemberChange::Started, own_id);
        published.set(status);
        published
    }

    /// Replaces the status with a newer one.
    pub fn set(&self, status: &Status) {
        let term_before = self.term();
        let leader_before = self.leader();

        self.term.store(status.term.0, Ordering::Release);
        self.leader.store(status.leader.map_or(NO_LEADER, |leader| leader.0), Ordering::Release);
        self.committed.store(status.committed.0, Ordering::Release);
        self.applied.store(status.applied.0, Ordering::Release);
        self.sole_leader.store(status.sole_leader, Ordering::Release);
        self.learner.store(status.learner, Ordering::Release);
        self.corrupt.store(status.corrupt, Ordering::Release);
        self.confirmed.store(status.confirmed, Ordering::Release);
        self.growths.store(status.growths, Ordering::Release);
        *self.counts.write() = status.counts;
        self.set_outage(status.out_of_service);
        self.set_disk_stalled(status.is_disk_stuck);
        self.set_space(&status.space);
        if !Arc::ptr_eq(&self.silent_members.borrow(), &status.silent_members) {
            self.silent_members.send_replace(Arc::clone(&status.silent_members));
        }

        if self.entry_format() != status.entry_format {
            self.entry_format.store(status.entry_format, Ordering::Release);
            tracing::info!(format = status.entry_format, "switched to a format that older releases refuse");
        }

        let lists = self.lists.read();
        let lists_changed = !Arc::ptr_eq(&lists.members, &status.members)
            || !Arc::ptr_eq(&lists.alarms, &status.alarms)
            || !Arc::ptr_eq(&lists.cluster_version, &status.cluster_version);
        // Unlock before the write below, which would otherwise deadlock.
        drop(lists);
        if lists_changed {
            let before = self.lists.read().clone();
            let changes = log_changes(&before, status);
            // During its start, a member applies old entries, whose changes did not happen now.
            if self.accepts_clients() {
                changes.into_iter().for_each(|(change, id)| self.record(change, id));
            }
            *self.lists.write() = status.clone();
        }

        let leader_changed = status.leader != leader_before;
        if leader_changed || status.term.0 != term_before {
            *self.leader_since.write() = Instant::now();
        }
        if leader_changed && status.leader.is_some() {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        match (leader_before, status.leader) {
            (_, Some(new)) if leader_changed => self.record(MemberChange::LeaderElected(status.term.0), new),
            (Some(old), None) => self.record(MemberChange::LeaderLost, old),
            _ => {}
        }
    }

    /// Updates [`Self::raft_position`]. The core thread calls it before it sends the messages of a drain.
    pub fn set_raft_position(&self, term: Term, leader_log_end: Option<LogIndex>, log_end: LogPoint) {
        *self.raft_position.lock() = RaftPosition { term, leader_log_end, applied: self.applied(), log_end };
    }

    /// Returns the position on which a member without its log relies.
    pub fn raft_position(&self) -> RaftPosition {
        *self.raft_position.lock()
    }

    /// Records that a change of the member `id` has happened now.
    pub(super) fn record(&self, change: MemberChange, id: MemberId) {
        let members = self.members();
        self.events.lock().record(clock::wall_ms(), change, id, &members);
    }

    /// Returns the events at or after a time, in milliseconds since 1970, oldest first.
    pub fn events_since(&self, since_ms: u64) -> Vec<MemberEvent> {
        self.events.lock().since(since_ms)
    }

    /// Sets the size of the engine in bytes: in total, and without garbage.
    pub fn set_engine_bytes(&self, total: u64, live: u64) {
        self.engine_total_bytes.store(total, Ordering::Relaxed);
        self.engine_live_bytes.store(live, Ordering::Relaxed);
    }

    /// Records which voters were unhealthy when a membership change was last refused.
    pub fn set_unhealthy_reason(&self, reason: String) {
        *self.unhealthy_reason.write() = reason;
    }

    /// Returns the text set by [`Self::set_unhealthy_reason`].
    pub fn unhealthy_reason(&self) -> String {
        self.unhealthy_reason.read().clone()
    }

    /// Returns the current Raft term.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Returns the current leader, as seen by this member.
    pub fn leader(&self) -> Option<MemberId> {
        match self.leader.load(Ordering::Acquire) {
            NO_LEADER => None,
            id => Some(MemberId(id)),
        }
    }

    /// Returns the committed log index.
    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// Returns the applied log index.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Returns whether linearizable reads may run without a read-index round: this member leads and is the only voter.
    pub fn sole_leader(&self) -> bool {
        self.sole_leader.load(Ordering::Acquire)
    }

    /// Returns whether this member is a learner.
    pub fn learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// Returns whether this member's state differs from the other members'.
    pub fn corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Acquire)
    }

    /// Returns when the term or the leader last changed, as seen by this member.
    pub fn leader_since(&self) -> Instant {
        *self.leader_since.read()
    }

    /// Returns whether a quorum had the same state as this member in the latest comparison.
    pub fn confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Acquire)
    }

    /// Returns whether the start is complete, so that the client listeners accept connections.
    pub fn accepts_clients(&self) -> bool {
        self.accepts_clients.load(Ordering::Acquire)
    }

    /// Marks the start as complete.
    pub fn set_accepts_clients(&self) {
        self.accepts_clients.store(true, Ordering::Release);
    }

    /// Returns whether this member has been removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.removed_self.borrow()
    }

    /// Returns the number of commands and snapshots applied since startup that could have made the store larger.
    pub fn growths(&self) -> u64 {
        self.growths.load(Ordering::Acquire)
    }

    /// Returns the entry format that the cluster has agreed on.
    pub fn entry_format(&self) -> u64 {
        self.entry_format.load(Ordering::Acquire)
    }

    /// Returns the number of leader changes that this member has seen since startup.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Returns the counts that are exported as metrics.
    pub fn counts(&self) -> StatusCounts {
        *self.counts.read()
    }

    /// Returns the ids of removed members.
    pub fn removed(&self) -> Arc<Vec<MemberId>> {
        Arc::clone(&self.lists.read().removed)
    }

    /// Returns the peer URLs at which only an operator may add a member.
    pub fn barred_urls(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.lists.read().barred_urls)
    }

    /// Marks this member as removed from the cluster.
    pub fn set_removed_self(&self) {
        self.removed_self.send_replace(true);
    }

    /// Returns a flag that turns true when this member is removed from the cluster.
    pub fn removed_self(&self) -> watch::Receiver<bool> {
        self.removed_self.subscribe()
    }

    /// Returns why and since when this member serves no clients; `None` if it does.
    pub fn out_of_service(&self) -> Option<Outage> {
        if self.has_outage.load(Ordering::Acquire) { *self.outage.borrow() } else { None }
    }

    /// Follows [`Self::out_of_service`].
    pub fn outages(&self) -> watch::Receiver<Option<Outage>> {
        self.outage.subscribe()
    }

    fn set_outage(&self, cause: Option<OutOfService>) {
        let before = self.out_of_service();
        if cause == before.map(|outage| outage.cause) {
            return;
        }

        // Whoever notices the change then finds its event.
        if before.is_none() || cause.is_none() {
            let change = cause.map_or(MemberChange::BackInService, MemberChange::OutOfService);
            let own_id = self.events.lock().own_id;
            self.record(change, own_id);
        }

        let since_ms = before.map_or_else(|| clock::wall_ms().cast_signed(), |outage| outage.since_ms);
        self.outage.send_replace(cause.map(|cause| Outage { cause, since_ms }));
        self.has_outage.store(cause.is_some(), Ordering::Release);
    }

    /// Returns when this member noticed that a log write hangs, in milliseconds since 1970; 0 if none does.
    pub fn disk_stalled_since_ms(&self) -> u64 {
        self.disk_stalled_since_ms.load(Ordering::Relaxed)
    }

    fn set_disk_stalled(&self, is_stalled: bool) {
        let was_stalled = self.disk_stalled_since_ms() != 0;
        if is_stalled == was_stalled {
            return;
        }

        // `slow fdatasync` is only logged once the sync has returned.
        if is_stalled {
            tracing::warn!("a log write is waiting for the disk; check the volume of the data directory");
        }
        let since_ms = if is_stalled { clock::wall_ms() } else { 0 };
        self.disk_stalled_since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// Follows the members from which this one receives no messages.
    pub fn silent_members(&self) -> watch::Receiver<Arc<Vec<MemberId>>> {
        self.silent_members.subscribe()
    }

    /// Returns the space that the members have reported.
    pub fn space(&self) -> ClusterSpace {
        self.space.lock().clone()
    }

    /// Returns [`ClusterSpace::is_exhausted`].
    pub fn is_space_exhausted(&self) -> bool {
        self.is_space_exhausted.load(Ordering::Relaxed)
    }

    fn set_space(&self, space: &ClusterSpace) {
        let was_exhausted = self.is_space_exhausted.swap(space.is_exhausted, Ordering::Relaxed);
        *self.space.lock() = space.clone();
        if space.is_exhausted && !was_exhausted {
            tracing::warn!("no majority has disk space, rejecting writes that need some");
        } else if was_exhausted && !space.is_exhausted {
            tracing::info!("no longer rejecting writes for lack of disk space");
        }
    }

    /// Returns whether the keys and leases have used up their part of the memory.
    pub fn memory_low(&self) -> bool {
        self.memory_low.load(Ordering::Relaxed)
    }

    /// Sets [`Self::memory_low`].
    pub fn set_memory_low(&self, low: bool) {
        self.memory_low.store(low, Ordering::Relaxed);
    }

    /// Returns whether this member has raised its `NOSPACE` alarm, and must clear it once it has space again.
    pub fn has_quota_alarm(&self) -> bool {
        self.has_quota_alarm.load(Ordering::Relaxed)
    }

    /// Sets [`Self::has_quota_alarm`], and returns its previous value.
    pub fn swap_quota_alarm(&self, has_alarm: bool) -> bool {
        self.has_quota_alarm.swap(has_alarm, Ordering::Relaxed)
    }

    /// Returns the members, ordered by id.
    pub fn members(&self) -> Arc<Vec<Member>> {
        Arc::clone(&self.lists.read().members)
    }

    /// Returns the active alarms.
    pub fn alarms(&self) -> Arc<Vec<Alarm>> {
        Arc::clone(&self.lists.read().alarms)
    }

    /// Returns the replicated cluster version, empty while undecided.
    pub fn cluster_version(&self) -> Arc<str> {
        Arc::clone(&self.lists.read().cluster_version)
    }

    /// Returns the size of the engine in bytes, including garbage.
    pub fn engine_total_bytes(&self) -> u64 {
        self.engine_total_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the engine in bytes, without garbage.
    pub fn engine_live_bytes(&self) -> u64 {
        self.engine_live_bytes.load(Ordering::Relaxed)
    }
}
