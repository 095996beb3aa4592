//! Starts a member's threads.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use folkmoot_core::auth::Caller;
use folkmoot_core::env::Engine;
use folkmoot_core::limits;
use folkmoot_core::mvcc::Reader;
use folkmoot_core::node::{Condition, Node, NodeConfig, moved_members};
use folkmoot_core::types::MemberId;
use folkmoot_core::wal::Recovered;
use folkmoot_core::watch::{Hub, HubConfig};
use folkmoot_peer::PeerMember;
use folkmoot_storage::{DataDir, DirIdentity, DiskSpace, EngineSlot, Marker, Wal};
use tokio::sync::{mpsc, watch};

use super::admission::Admission;
use super::certificates::Certificates;
use super::core_thread::CoreThread;
use super::damage::{Damage, DamageTracker, Unreadable};
use super::handle::{Disk, Lifecycle, NodeHandle, Shared};
use super::inbox::Inbox;
use super::published::Published;
use super::reply_queue::ReplyQueue;
use super::run_wal;
use super::start_error::StartError;
use super::storage_thread::{StorageContext, StorageHandle, storage_thread};
use super::tasks::{FatalHandler, spawn_thread};
use crate::auth::{Authenticator, Decision};
use crate::config::{ClientLimits, Gate, Settings};
use crate::counters::{ApplyTimer, Metrics, Traces};
use crate::limits::Budgets;
use crate::member::peer::{
    self, HashMessage, KnownDisks, PeerSocket, PeersSetup, PeersThread, RepairMessage, ScrubMessage,
    SnapshotTable,
};
use crate::member::watch::{HubHandle, WakeQueue, hub_thread};

/// Capacity of the queue for corruption-check messages. When it is full, messages are dropped and their senders are
/// left out of the check.
const HASH_MESSAGES_MAX: usize = 16;
/// Capacity of the queue for the scrub. When it is full, messages are dropped, and their slices are compared again.
const SCRUB_MESSAGES_MAX: usize = 16;
/// Capacity of the queue for repairs. When it is full, messages are dropped, and their requests are repeated.
const REPAIR_MESSAGES_MAX: usize = 256;
/// Lower bound of [`NodeConfig::disk_stall`].
const DISK_STALL_MIN: Duration = Duration::from_secs(1);
/// Default interval between the progress notifications of a watcher.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// How long a stopped member waits for the last users of its engine. One of them may hang on a backup's destination.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_POLL: Duration = Duration::from_millis(1);

/// The opened store of a member.
pub struct OpenedStore {
    /// The data directory, locked against other processes.
    pub dir: Arc<DataDir>,
    /// The engine.
    pub engine: Arc<EngineSlot>,
    /// The log, ready for appends.
    pub wal: Wal,
    /// Log entries and Raft state recovered from the log.
    pub recovered: Recovered,
    /// Ids of the cluster and the member.
    pub identity: DirIdentity,
    /// Boot number, which increases every time the member starts.
    pub generation: u64,
    /// When joining a cluster: its members and their URLs. Empty otherwise.
    pub contacts: Vec<PeerMember>,
    /// Disk ids of the members, including those that are only in the log.
    pub disks: KnownDisks,
    /// Whether this start has removed all other members, for `--force-new-cluster`.
    pub is_forced: bool,
    /// The revision with which the last restore has ended, if there was one.
    pub restored_revision: Option<i64>,
    /// Whether this start has created a new cluster.
    pub has_bootstrapped: bool,
    /// The damage because of which `engine` is only a placeholder.
    pub placeholder: Option<Unreadable>,
}

/// A member whose threads run.
pub struct StartedMember {
    /// The threads.
    pub threads: Threads,
    /// One handle for each runtime, at least one.
    pub nodes: Vec<NodeHandle>,
    /// Sets [`Lifecycle::stopping`].
    pub stopping: watch::Sender<bool>,
    /// Sets [`Lifecycle::leaderless`].
    pub leaderless: watch::Sender<bool>,
    /// Messages of the periodic corruption check.
    pub hash_messages: mpsc::Receiver<(MemberId, HashMessage)>,
    /// Messages of the scrub.
    pub scrub_messages: mpsc::Receiver<(MemberId, ScrubMessage)>,
    /// Messages about repairs.
    pub repair_messages: mpsc::Receiver<(MemberId, RepairMessage)>,
}

/// The member's threads, and the handles that stop them.
pub struct Threads {
    inbox: Arc<Inbox>,
    hub: HubHandle,
    storage: StorageHandle,
    peers: PeersThread,
    core_thread: Option<JoinHandle<()>>,
    wal_thread: Option<JoinHandle<()>>,
    hub_thread: Option<JoinHandle<()>>,
    storage_thread: Option<JoinHandle<()>>,
    /// Is dropped last, because the other fields can use the engine.
    _files: OpenFiles,
}

/// Closes the engine when it is dropped, and only then unlocks the directory, so that the next start can open both.
struct OpenFiles {
    engine: Arc<EngineSlot>,
    _dir: Arc<DataDir>,
}

impl OpenFiles {
    fn has_other_users(&self) -> bool {
        // The slot has one reference to the engine, and `current` adds another.
        Arc::strong_count(&self.engine) > 1 || Arc::strong_count(&self.engine.current()) > 2
    }
}

impl Drop for OpenFiles {
    fn drop(&mut self) {
        // The threads for reads and snapshots are not joined. They end when they notice that their caller is gone.
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.has_other_users() {
            if Instant::now() >= deadline {
                tracing::warn!("a background read still uses the database, stopping without closing it");
                return;
            }
            std::thread::sleep(CLOSE_POLL);
        }
    }
}

impl Threads {
    /// Ends all watch streams, which would otherwise keep their connections open.
    pub fn stop_watching(&mut self) {
        self.hub.stop();
        join(&mut self.hub_thread);
    }

    /// Stops all threads, producers before their consumers.
    pub fn stop(&mut self) {
        self.stop_watching();
        self.inbox.close();
        join(&mut self.core_thread);
        self.peers.stop();
        // The WAL thread exits once the core thread has exited, because that drops the sender of the WAL job queue.
        join(&mut self.wal_thread);
        self.storage.stop();
        join(&mut self.storage_thread);
    }
}

fn join(thread: &mut Option<JoinHandle<()>>) {
    if let Some(thread) = thread.take() {
        // If the thread panicked, the panic has already been reported to `FatalHandler`.
        let _ = thread.join();
    }
}

/// Starts the member's threads.
pub fn start_member(
    settings: Settings,
    opened: OpenedStore,
    peer_sockets: Vec<PeerSocket>,
    certificates: Certificates,
) -> Result<StartedMember, StartError> {
    let OpenedStore {
        dir,
        engine,
        wal,
        recovered,
        identity,
        generation,
        contacts,
        disks,
        is_forced,
        restored_revision: _,
        has_bootstrapped,
        placeholder,
    } = opened;
    let config = &settings.config;
    let traces = match config.tracing.enabled {
        true => Some(Traces::new(&config.tracing).map_err(StartError::Traces)?),
        false => None,
    };

    let step_bytes = DiskSpace::step_bytes(dir.path()).min(DiskSpace::step_bytes(&dir.wal_dir()));
    let budgets = Budgets::new(config);
    let backlog_bytes = budgets.connections.limits.backlog_bytes();
    let mut node_config =
        node_config(&settings, &budgets.connections.limits, identity, generation, step_bytes);
    node_config.has_bootstrapped = has_bootstrapped;
    if placeholder.is_some() {
        node_config.condition = Condition::Placeholder;
    } else if Damage::read(&dir).is_some_and(|damage| damage.is_quarantined) {
        node_config.condition = Condition::Quarantined;
    }
    let moved = match placeholder {
        Some(_) => Vec::new(),
        None => moved_members(Arc::clone(&engine) as Arc<dyn Engine>, &recovered)?,
    };
    let mut node = Node::new(node_config, Arc::clone(&engine) as Arc<dyn Engine>, recovered)?;

    let heartbeat = Duration::from_millis(config.heartbeat_ms);
    let mut metrics = Metrics::new(identity.member_id, heartbeat, config.extensive_metrics);
    metrics.tls = certificates.in_use();
    metrics.traces = traces;
    let metrics = Arc::new(metrics);
    node.observe(Box::new(ApplyTimer::new(Arc::clone(&metrics), settings.warning_apply_duration)));

    let reader = node.reader();
    for quota in &config.prefix_quotas {
        reader.add_quota(quota.clone());
    }
    let hub_state = new_hub(&settings, &budgets.connections.limits, &reader);

    let published = Arc::new(Published::new(identity.member_id, node.status()));
    if node.status().removed.contains(&identity.member_id) {
        // The member table already records the removal.
        published.set_removed_self();
    }

    let (hub, hub_work) = hub_thread();
    let (storage, storage_work) =
        storage_thread(Arc::clone(&engine), reader.compact_revision(), reader.revision(), &settings.config);
    let (wal_jobs, wal_queue) = crossbeam_channel::unbounded();
    let inbox = Arc::new(Inbox::default());
    let reply_queues: Vec<Arc<ReplyQueue>> =
        (0..settings.runtime_threads).map(|index| Arc::new(ReplyQueue::new(index as u8))).collect();
    let fatal_handler = FatalHandler::default();
    let snapshots = Arc::new(SnapshotTable::default());
    let damage = Arc::new(DamageTracker::new(
        Arc::clone(&dir),
        Arc::clone(&inbox),
        Arc::clone(&published),
        placeholder.as_ref(),
        reader.stored_revision(),
    ));

    let (hash_sender, hash_messages) = mpsc::channel(HASH_MESSAGES_MAX);
    let (scrub_sender, scrub_messages) = mpsc::channel(SCRUB_MESSAGES_MAX);
    let (repair_sender, repair_messages) = mpsc::channel(REPAIR_MESSAGES_MAX);
    let setup = PeersSetup {
        election_timeout: Duration::from_millis(config.election_ms),
        hash_messages: hash_sender,
        scrub_messages: scrub_sender,
        repair_messages: repair_sender,
        damage: Arc::clone(&damage),
        identity: folkmoot_peer::Identity {
            cluster: identity.cluster_id,
            member: identity.member_id,
            generation,
            disk_id: dir.disk_id(),
        },
        disks,
        sockets: peer_sockets,
        tls: certificates.peers,
        acceptor: certificates.peer_acceptor,
        dir: Arc::clone(&dir),
        snapshots: Arc::clone(&snapshots),
        inbox: Arc::clone(&inbox),
        published: Arc::clone(&published),
        engine: Arc::clone(&engine),
        metrics: Arc::clone(&metrics),
    };
    let (peers, peers_thread) = peer::start(setup, &fatal_handler)?;

    for member in moved {
        peers.add_urls(member.id, member.peer_urls);
    }
    match node.status().members.is_empty() {
        // A joining member has no member table until it has received the log.
        true => peers.set_first_contacts(contacts),
        false => peers.set_members(node.status()),
    }

    let authenticator =
        Arc::new(Authenticator::new(node.auth(), node.logins(), identity.cluster_id, &settings.config)?);
    if is_forced && let Some(audit) = authenticator.audit() {
        let decision = Decision::new("ForceNewCluster").about_member(identity.member_id);
        audit.record(&Caller::Anonymous, decision.with_outcome(Ok(reader.revision())));
    }

    let (stopping, stopped) = watch::channel(false);
    let (leaderless_sender, leaderless) = watch::channel(false);
    let disk = Disk {
        damage: Arc::clone(&damage),
        published: Arc::clone(&published),
        dir: Arc::clone(&dir),
        engine: Arc::clone(&engine),
        storage: storage.clone(),
        backup_requests: Default::default(),
    };
    let shared = Arc::new(Shared {
        identity,
        budgets,
        admission: Admission::new(&settings, backlog_bytes, dir.has_marker(Marker::QuotaAlarm)),
        settings,
        published: Arc::clone(&published),
        reader,
        authenticator: Arc::clone(&authenticator),
        disk,
        metrics: Arc::clone(&metrics),
        hub: hub.clone(),
        peers: peers.clone(),
        wake_queues: reply_queues.iter().map(|_| Arc::new(WakeQueue::new())).collect(),
        lifecycle: Lifecycle { fatal_handler: fatal_handler.clone(), leaderless, stopping: stopped },
    });

    let core = CoreThread {
        node,
        member_id: identity.member_id,
        inbox: Arc::clone(&inbox),
        reply_queues: reply_queues.clone(),
        published: Arc::clone(&published),
        authenticator,
        damage: Arc::clone(&damage),
        wal: wal_jobs,
        storage: storage.clone(),
        hub: hub.clone(),
        peers,
        snapshots: Arc::clone(&snapshots),
        known_members: None,
        refused_logged: None,
        fatal_handler: fatal_handler.clone(),
        metrics: Arc::clone(&metrics),
    };

    let storage_context = StorageContext {
        fatal_handler: fatal_handler.clone(),
        inbox: Arc::clone(&inbox),
        hub: hub.clone(),
        published,
        damage,
        reader: core.node.reader(),
        snapshots,
        dir: Arc::clone(&dir),
        metrics: Arc::clone(&metrics),
    };

    // If any thread exits early, stop the core thread too, so that pending requests fail instead of hanging.
    let close_inbox = || {
        let inbox = Arc::clone(&inbox);
        move || inbox.close()
    };
    // In a clean shutdown the watch hub thread exits first, and the core thread must keep running.
    let close_inbox_on_failure = {
        let close_inbox = close_inbox();
        let fatal_handler = fatal_handler.clone();
        move || {
            if fatal_handler.failure().is_some() {
                close_inbox();
            }
        }
    };
    let stop_requests = {
        let reply_queues = reply_queues.clone();
        move || reply_queues.iter().for_each(|reply_queue| reply_queue.stop())
    };

    let may_sync = !shared.settings.config.unsafe_no_fsync;
    let wal_inbox = Arc::clone(&inbox);
    let wal_fatal_handler = fatal_handler.clone();
    let wal_work = move || run_wal(wal, &wal_queue, &wal_inbox, &wal_fatal_handler, may_sync, &metrics.log);
    let hub_fatal_handler = fatal_handler.clone();
    let storage_work = move || storage_work.run(&storage_context);
    let hub_work = move || hub_work.run(hub_state, &hub_fatal_handler);

    let started = |result: std::io::Result<JoinHandle<()>>| result.map(Some).map_err(StartError::Thread);
    let threads = Threads {
        core_thread: started(spawn_thread("core", &fatal_handler, move || core.run(), stop_requests))?,
        wal_thread: started(spawn_thread("wal", &fatal_handler, wal_work, close_inbox()))?,
        hub_thread: started(spawn_thread("watch", &fatal_handler, hub_work, close_inbox_on_failure))?,
        storage_thread: started(spawn_thread("storage", &fatal_handler, storage_work, close_inbox()))?,
        inbox,
        hub,
        storage,
        peers: peers_thread,
        _files: OpenFiles { engine, _dir: dir },
    };

    let nodes = reply_queues
        .into_iter()
        .zip(&shared.wake_queues)
        .map(|(replies, wakes)| {
            NodeHandle::new(Arc::clone(&shared), Arc::clone(&threads.inbox), replies, Arc::clone(wakes))
        })
        .collect();
    Ok(StartedMember {
        threads,
        nodes,
        stopping,
        leaderless: leaderless_sender,
        hash_messages,
        scrub_messages,
        repair_messages,
    })
}

/// Derives the configuration of the core, with its sizes reduced to fit the memory limit and the disks.
///
/// `step_bytes` is the most that one log segment or flush should write: the smaller [`DiskSpace::step_bytes`] of the
/// data directory and the log directory.
fn node_config(
    settings: &Settings,
    client_limits: &ClientLimits,
    identity: DirIdentity,
    generation: u64,
    step_bytes: u64,
) -> NodeConfig {
    let config = &settings.config;
    let election_timeout = Duration::from_millis(config.election_ms);
    let backlog_bytes = client_limits.backlog_bytes();
    // The log since the last flush stays on disk, and a restart holds it in memory. It is thus limited to two segments
    // and to twice the backlog.
    let unflushed_bytes_max = 2 * step_bytes.min(backlog_bytes as u64);
    // During a snapshot, the log in memory grows to 16 times this: an eighth of the memory limit.
    let kept_bytes_max = step_bytes.min(client_limits.memory_bytes / 128) as usize;

    NodeConfig {
        unstored_bytes_max: backlog_bytes,
        // Applying pauses at one and a half times the backlog at which new writes wait. Ordinary writes thus stop
        // before the log, where they do not delay reads.
        backlog_bytes_max: backlog_bytes / 2 * 3,
        tick: Duration::from_millis(config.heartbeat_ms),
        election_ticks: usize::try_from(config.election_ms / config.heartbeat_ms).unwrap_or(usize::MAX),
        value_cache_bytes: config.value_cache_bytes,
        request_timeout: settings.request_timeout,
        disk_stall: (2 * election_timeout).max(DISK_STALL_MIN),
        strict_reconfig: config.strict_reconfig_check,
        max_learners: config.max_learners,
        auto_repair: config.auto_repair,
        lease_checkpoints: config.feature_gates.is_on(Gate::LeaseCheckpoint),
        log_bytes_between_flushes: limits::LOG_BYTES_BETWEEN_FLUSHES.min(unflushed_bytes_max),
        kept_bytes: limits::TAIL_BYTES_KEPT.min(kept_bytes_max),
        kept_entries: config.kept_entries(),
        ..NodeConfig::new(identity.cluster_id, identity.member_id, generation, rand::random())
    }
}

/// Creates the watch hub at the store's current revision.
fn new_hub(settings: &Settings, client_limits: &ClientLimits, reader: &Reader) -> Hub {
    let config = &settings.config;
    let hub_config = HubConfig {
        fragment_bytes: config.max_request_bytes + limits::REQUEST_OVERHEAD_BYTES,
        progress_interval: match config.watch_progress_notify_interval {
            Duration::ZERO => PROGRESS_INTERVAL,
            interval => interval,
        },
        outbox_bytes: client_limits.watch_buffer_bytes,
        outboxes_bytes: client_limits.watch_buffers_bytes,
        hash_seed: rand::random(),
        ..HubConfig::default()
    };
    Hub::new(hub_config, Arc::new(reader.clone()), reader.revision(), reader.compact_revision())
}
