//! Connections to the other members: Raft messages, snapshots, and the requests of a new member that is about to join.
//!
//! The transport itself lives in the `folkmoot-peer` crate. This module turns transport events into inputs for the core
//! thread, and the core's outputs into transport calls. All decisions are made by the core.

mod disks;
mod hash_message;
mod heartbeats;
mod join;
mod maintenance_lock;
mod member_lookup;
mod newcomer;
mod repair_message;
mod scrub_message;
mod snapshots;
mod statuses;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::cluster::auto::Standing;
use folkmoot_core::cluster::rows::load_cluster_token;
use folkmoot_core::node::{Input, SnapshotId, Status};
use folkmoot_core::types::{ClusterId, LogIndex, MemberId, Term};
use folkmoot_peer::{
    ClusterInfo, Event, Flow, Identity, MemberInfo, PeerConfig, PeerHandle, PeerListener, PeerMember,
    PeerTls, Refusal, SnapshotError, SnapshotProgress, SpaceShortage,
};
use folkmoot_storage::{DataDir, DiskSpace, EngineKind, EngineSlot, StorageError};
use folkmoot_tls::Acceptor;
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, watch};

use crate::config::ServiceUrl;
use crate::counters::Metrics;
use crate::member::events::MemberChange;
use crate::member::{DamageTracker, FatalHandler, Inbox, Published, StartError, acceptor_for, spawn_thread};

pub use disks::KnownDisks;
pub use hash_message::HashMessage;
pub(crate) use hash_message::Step;
use heartbeats::Heartbeats;
pub(crate) use join::fetch_each;
pub use join::{Admission, JoinError, Place, block_on, find_cluster, find_place, has_data};
use maintenance_lock::MaintenanceLock;
pub use member_lookup::peer_members;
use member_lookup::{AddressBook, URL_EVENTS_MAX, UrlEvent};
pub use newcomer::{Response, query_others, serve_as_newcomer, wait_for_contacts};
pub use repair_message::{PeerHealth, RepairMessage};
pub use scrub_message::ScrubMessage;
pub use snapshots::SnapshotTable;
use statuses::Statuses;

/// Sends messages and snapshots to the other members.
#[derive(Clone)]
pub struct Peers {
    handle: PeerHandle,
    snapshots: Arc<SnapshotTable>,
    address_book: Arc<AddressBook>,
    heartbeats: Arc<Heartbeats>,
    maintenance_lock: Arc<MaintenanceLock>,
    statuses: Arc<Statuses>,
    disks: Arc<KnownDisks>,
    unknown_members: watch::Receiver<Option<MemberId>>,
    metrics: Arc<Metrics>,
}

/// Length of the queue of connections that are not accepted yet.
const BACKLOG: u32 = 1024;
/// Threads of the transport for blocking work.
const BLOCKING_THREADS_MAX: usize = 4;
/// Frames that may wait for one peer.
const QUEUE_FRAMES_MAX: usize = 65_536;

/// A bound socket that does not listen yet.
pub struct PeerSocket {
    /// The configured URLs that share this socket (at least one). They differ only in their scheme.
    pub urls: Vec<ServiceUrl>,
    /// The bound socket.
    pub socket: TcpSocket,
}

/// Parameters of [`start`].
pub struct PeersSetup {
    /// Silence of the leader after which a follower starts an election.
    pub election_timeout: Duration,
    /// Ids of this cluster, member, process and disk, which other members check.
    pub identity: Identity,
    /// Disk ids that the member table may not have yet.
    pub disks: KnownDisks,
    /// Bound sockets for connections from other members. They do not listen yet.
    pub sockets: Vec<PeerSocket>,
    /// Certificates for connections to other members.
    pub tls: PeerTls,
    /// TLS acceptor for incoming peer connections; `None` if no peer URL uses https.
    pub acceptor: Option<Acceptor>,
    /// The data directory, where received snapshots are stored.
    pub dir: Arc<DataDir>,
    /// Snapshot files by id.
    pub snapshots: Arc<SnapshotTable>,
    /// Inbox of the core thread.
    pub inbox: Arc<Inbox>,
    /// Receives the messages of the periodic corruption check.
    pub hash_messages: mpsc::Sender<(MemberId, HashMessage)>,
    /// Receives the messages of the scrub.
    pub scrub_messages: mpsc::Sender<(MemberId, ScrubMessage)>,
    /// Receives the messages about repairs.
    pub repair_messages: mpsc::Sender<(MemberId, RepairMessage)>,
    /// The damage that this member has found.
    pub damage: Arc<DamageTracker>,
    /// Status of this member.
    pub published: Arc<Published>,
    /// The engine, which holds the cluster token.
    pub engine: Arc<EngineSlot>,
    /// Counters for metrics.
    pub metrics: Arc<Metrics>,
}

/// The transport's thread. Dropping it flushes queued messages on a best-effort basis and stops the thread.
pub struct PeersThread {
    handle: PeerHandle,
    runtime: tokio::runtime::Handle,
    stop: watch::Sender<bool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl PeersThread {
    /// Closes all connections and ends the thread.
    pub fn stop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        let handle = self.handle.clone();
        let stop = self.stop.clone();
        self.runtime.spawn(async move {
            handle.shutdown().await;
            stop.send_replace(true);
        });

        // If the thread panicked, the panic has already been reported to `FatalHandler`.
        let _ = thread.join();
    }
}

impl Drop for PeersThread {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts the transport on its own thread.
///
/// # Errors
/// A port is in use, a thread cannot be spawned, or the snapshot directory cannot be used.
pub fn start(setup: PeersSetup, fatal_handler: &FatalHandler) -> Result<(Peers, PeersThread), StartError> {
    let PeersSetup { identity, tls, snapshots, inbox, published, engine, metrics, .. } = setup;
    let disks = Arc::new(setup.disks);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_name("peers-files")
        .build()
        .map_err(StartError::Thread)?;
    let listeners = listen(setup.sockets, setup.acceptor.as_ref(), runtime.handle())?;

    let (unknown_members, unknown_members_seen) = watch::channel(None);
    let (url_events, received_url_events) = mpsc::channel(URL_EVENTS_MAX);
    let maintenance_lock = Arc::new(MaintenanceLock::default());
    let statuses = Arc::new(Statuses::default());
    let events = Events {
        statuses: Arc::clone(&statuses),
        maintenance_lock: Arc::clone(&maintenance_lock),
        url_events,
        unknown_members,
        hash_messages: setup.hash_messages,
        scrub_messages: setup.scrub_messages,
        repair_messages: setup.repair_messages,
        damage: setup.damage,
        cluster_id: identity.cluster,
        engine: engine.current().kind(),
        inbox,
        snapshots: Arc::clone(&snapshots),
        published: Arc::clone(&published),
        fatal_handler: fatal_handler.clone(),
        metrics: Arc::clone(&metrics),
    };

    let mut config = PeerConfig::new(setup.dir.snap_dir());
    config.queue_frames_max = QUEUE_FRAMES_MAX;
    config.tls = tls.clone();
    config.unpacks_snapshots = engine.current().kind().unpacks_snapshots();
    if let Ok(disk) = DiskSpace::of(setup.dir.path()) {
        // A snapshot may borrow a quarter of the reserve, because installing it frees the old database.
        config.staging_free_bytes_min = config.staging_free_bytes_min.min(disk.reserved_bytes() / 4 * 3);
    }
    let describe_cluster = {
        let published = Arc::clone(&published);
        let disks = Arc::clone(&disks);
        move || describe(identity, &published, &disks, reported_token(&engine))
    };
    let handle = PeerHandle::start(
        config,
        identity,
        listeners,
        runtime.handle().clone(),
        move |event| events.take(event),
        describe_cluster,
    )?;
    let position = Arc::clone(&published);
    handle.serve_log_end(move || position.raft_position().log_end);

    let peers = Peers {
        handle: handle.clone(),
        snapshots,
        address_book: Arc::default(),
        heartbeats: Arc::default(),
        maintenance_lock,
        statuses,
        disks,
        unknown_members: unknown_members_seen.clone(),
        metrics,
    };

    runtime.spawn(member_lookup::exchange_urls(peers.clone(), identity.member, received_url_events));
    runtime.spawn(heartbeats::repeat(peers.clone(), identity.member, published, setup.election_timeout));
    runtime.spawn(member_lookup::run(peers.clone(), identity.cluster, tls, unknown_members_seen));

    let (stop, mut stopped) = watch::channel(false);
    let runtime_handle = runtime.handle().clone();
    let work = move || {
        // Fails only if the sender was dropped, which ends the thread, too.
        let _ = runtime.block_on(stopped.wait_for(|stopped| *stopped));
        runtime.shutdown_background();
    };
    let thread = spawn_thread("peers", fatal_handler, work, || {}).map_err(StartError::Thread)?;
    Ok((peers, PeersThread { handle, runtime: runtime_handle, stop, thread: Some(thread) }))
}

/// Starts listening on the bound sockets. Those with a TLS URL use the `tls` acceptor.
fn listen(
    sockets: Vec<PeerSocket>,
    tls: Option<&Acceptor>,
    runtime: &tokio::runtime::Handle,
) -> Result<Vec<PeerListener>, StartError> {
    // tokio's `listen` needs a current runtime, which this guard sets.
    let _runtime_context = runtime.enter();
    let listen_on = |PeerSocket { urls, socket }| {
        let listener = socket.listen(BACKLOG).and_then(tokio::net::TcpListener::into_std);
        let listener = listener.map_err(|source| StartError::listen_for_peers(&urls[0], source))?;
        Ok(PeerListener { listener, acceptor: acceptor_for(&urls, tls) })
    };
    sockets.into_iter().map(listen_on).collect()
}

/// Returns whether the running member `id` may have voted or may have data.
fn standing(id: MemberId, published: &Published) -> Standing {
    // A restore writes the cluster version. A new cluster sets it after its first election.
    let is_restored = !published.cluster_version().is_empty();
    Standing::of_member(id, Term(published.term()), LogIndex(published.applied()), is_restored)
}

/// Returns the cluster token, or an empty text if the token is too long or cannot be loaded. Loading fails while a
/// snapshot is being installed.
fn reported_token(engine: &EngineSlot) -> String {
    match load_cluster_token(engine) {
        Ok(token) if token.len() <= MemberInfo::TEXT_BYTES_MAX => token,
        _ => String::new(),
    }
}

/// Builds the cluster description that is served to joining members, from this member's local state.
fn describe(me: Identity, published: &Published, disks: &KnownDisks, token: String) -> ClusterInfo {
    let members = published.members();
    ClusterInfo {
        standing: standing(me.member, published),
        backups: folkmoot_peer::BackupReport::Clear,
        cluster_id: me.cluster,
        members: members
            .iter()
            .map(|member| MemberInfo {
                id: member.id,
                name: member.name.clone(),
                peer_urls: member.peer_urls.clone(),
                client_urls: member.client_urls.clone(),
                learner: member.learner,
                disk_id: disks.of(member),
            })
            .collect(),
        removed: published.removed().as_ref().clone(),
        leader: published.leader(),
        version: published.cluster_version().to_string(),
        token,
    }
}

/// Passes the events of the transport to the parts of the member that handle them.
struct Events {
    maintenance_lock: Arc<MaintenanceLock>,
    statuses: Arc<Statuses>,
    url_events: mpsc::Sender<UrlEvent>,
    hash_messages: mpsc::Sender<(MemberId, HashMessage)>,
    scrub_messages: mpsc::Sender<(MemberId, ScrubMessage)>,
    repair_messages: mpsc::Sender<(MemberId, RepairMessage)>,
    damage: Arc<DamageTracker>,
    unknown_members: watch::Sender<Option<MemberId>>,
    cluster_id: ClusterId,
    engine: EngineKind,
    inbox: Arc<Inbox>,
    snapshots: Arc<SnapshotTable>,
    published: Arc<Published>,
    fatal_handler: FatalHandler,
    metrics: Arc<Metrics>,
}

impl Events {
    /// Handles one event. Returns whether the transport continues, pauses its reading, or refuses a snapshot.
    fn take(&self, event: Event) -> Flow {
        match event {
            Event::Message { from, bytes } => return self.route_message(from, bytes),
            Event::Unreachable { peer } => {
                self.metrics.peers.of(peer).send_failures.increment();
                self.inbox.complete(Input::PeerUnreachable { peer });
            }
            Event::Connected { peer, generation, .. } => {
                // A full queue drops the event. The next connection repeats it.
                let _ = self.url_events.try_send(UrlEvent::Connected(peer));
                tracing::info!("remote-peer-id" = %peer, boot = generation, "established TCP streaming connection with remote peer");
                self.published.record(MemberChange::Reachable, peer);
                // The peer may have just started, and wait for a state hash in its initial corruption check.
                self.inbox.complete(Input::CompareStates);
            }
            Event::Disconnected { peer } => {
                tracing::warn!("remote-peer-id" = %peer, "lost TCP streaming connection with remote peer");
                self.metrics.peers.of(peer).disconnects.increment();
                self.published.record(MemberChange::Unreachable, peer);
                self.inbox.complete(Input::CancelFinalize);
                self.inbox.complete(Input::PeerLost { peer });
            }
            Event::Down { peer } => self.inbox.complete(Input::PeerDown { peer }),
            Event::Removed { by } => {
                tracing::warn!("remote-peer-id" = %by, "peer reports that this member was removed");
                self.published.set_removed_self();
            }
            Event::Refused { by, refusal: Refusal::DiskReplaced { .. } } => tracing::error!(
                "remote-peer-id" = %by,
                "this member or the peer has started again with an empty data directory; if a majority did, it has \
                 created a second, empty cluster: keep all directories, and see \
                 docs/reference/operations.md#data-is-missing"
            ),
            Event::Refused { by, refusal: Refusal::WrongCluster { .. } | Refusal::NotForMe { .. } }
                if self.published.leader().is_none() =>
            {
                tracing::warn!(
                    "remote-peer-id" = %by,
                    "another member runs at the URL of this peer; if it has started empty, it may belong to a second \
                     cluster: keep all directories, and see docs/reference/operations.md#data-is-missing"
                );
            }
            // Logged by the transport.
            Event::Refused { .. } => {}
            Event::UnknownMember { member } => drop(self.unknown_members.send_replace(Some(member))),
            Event::SnapshotArrived { from, message, dir, bytes, .. } => {
                tracing::info!("remote-peer-id" = %from, bytes, "received and saved database snapshot");
                let arrived =
                    self.snapshots.arrived(self.cluster_id, self.engine, from, message, dir, &self.inbox);
                let peer = self.metrics.peers.of(from);
                if let Err(error) = arrived {
                    peer.snapshots_refused.increment();
                    return Flow::Refuse(error.to_string());
                }
                peer.snapshots_received.increment();
            }
            Event::SnapshotSent { to, id, outcome } => self.end_transfer(to, SnapshotId(id), &outcome),
        }
        Flow::Continue
    }

    /// Passes a message to the core, unless it belongs to one of the server's own protocols.
    fn route_message(&self, from: MemberId, bytes: Bytes) -> Flow {
        self.metrics.peers.of(from).received_bytes.add(bytes.len() as u64);

        if let Some(message) = HashMessage::decode(&bytes) {
            // Dropping the message when the queue is full is safe: any peer message may be lost.
            let _ = self.hash_messages.try_send((from, message));
            return Flow::Continue;
        }
        if let Some(message) = ScrubMessage::decode(&bytes) {
            let _ = self.scrub_messages.try_send((from, message));
            return Flow::Continue;
        }
        if let Some(message) = RepairMessage::from_bytes(&bytes) {
            let _ = self.repair_messages.try_send((from, message));
            return Flow::Continue;
        }
        let was_lock_message = self.maintenance_lock.receive(from, &bytes);
        if was_lock_message || self.statuses.receive(from, &bytes) {
            return Flow::Continue;
        }
        if let Some(event) = UrlEvent::decode(from, &bytes) {
            // A full queue drops the report. The peer repeats it on its next connection.
            let _ = self.url_events.try_send(event);
            return Flow::Continue;
        }

        let core_keeps_up = self.inbox.peer(from, bytes);
        if core_keeps_up { Flow::Continue } else { Flow::Pause }
    }

    /// Records the outcome of sending a snapshot, and reports it to the core.
    fn end_transfer(&self, to: MemberId, id: SnapshotId, outcome: &Result<(), SnapshotError>) {
        match outcome {
            Ok(()) => tracing::info!("remote-peer-id" = %to, "sent merged snapshot"),
            Err(error) => tracing::warn!("remote-peer-id" = %to, %error, "failed to send merged snapshot"),
        }
        self.metrics.peers.of(to).snapshot_ended(outcome.is_ok());

        match outcome {
            Ok(()) => self.snapshots.use_archives(false),
            Err(SnapshotError::Refused(Refusal::BadSnapshot(reason))) => {
                if *reason == StorageError::ArchiveNeeded.to_string() {
                    // The receiver cannot read a checkpoint of this engine, so the next snapshot is an archive.
                    self.snapshots.use_archives(true);
                    self.inbox.complete(Input::SnapshotUnusable { id });
                } else {
                    self.snapshots.suspect(id, Arc::clone(&self.damage), &self.fatal_handler);
                }
            }
            // Any other failure is no evidence about the copy itself.
            Err(_) => {}
        }

        self.snapshots.sent(id);
        self.inbox.complete(Input::SnapshotSent { to, id, ok: outcome.is_ok() });
    }
}

impl Peers {
    /// Sends a message. It may be lost.
    pub fn send(&self, to: MemberId, message: Bytes) {
        self.metrics.peers.of(to).sent_bytes.add(message.len() as u64);
        self.heartbeats.record(to, &message);
        self.handle.send(to, message);
    }

    /// Returns the order in which the members do work that blocks their databases.
    pub fn maintenance_lock(&self) -> &MaintenanceLock {
        &self.maintenance_lock
    }

    /// Returns the last caller that had the ids of this cluster and this member, but wasn't in the member table.
    pub fn unknown_members(&self) -> watch::Receiver<Option<MemberId>> {
        self.unknown_members.clone()
    }

    /// Returns the latest status of each member.
    pub fn statuses(&self) -> &Statuses {
        &self.statuses
    }

    /// Sends this member's latest status to another one.
    pub fn send_status(&self, to: MemberId) {
        if let Some(message) = self.statuses.message() {
            self.send(to, message);
        }
    }

    /// Sends a snapshot of the engine. The outcome is reported to the core thread through its inbox.
    pub fn send_snapshot(&self, to: MemberId, id: SnapshotId, message: Bytes, inbox: &Inbox) {
        match self.snapshots.to_send(id, message) {
            Some(snapshot) => {
                self.metrics.peers.of(to).snapshot_begins();
                self.handle.send_snapshot(to, snapshot);
            }
            None => inbox.complete(Input::SnapshotSent { to, id, ok: false }),
        }
    }

    /// Returns the progress of the snapshots that this member is sending or receiving.
    pub fn snapshot_progress(&self) -> Vec<SnapshotProgress> {
        self.handle.snapshot_progress()
    }

    /// Returns the snapshots, from or to this member, that are being refused for lack of disk space.
    pub fn space_shortages(&self) -> Vec<SpaceShortage> {
        self.handle.space_shortages()
    }

    /// Passes the members and their URLs to the transport.
    pub fn set_members(&self, status: &Status) {
        let members = status
            .members
            .iter()
            .map(|member| PeerMember {
                id: member.id,
                urls: member.peer_urls.clone(),
                disk_id: self.disks.of(member),
            })
            .collect();
        self.address_book.set_rows(&self.handle, members, &status.removed);
    }

    /// Connects to members that are not in this member's own member table yet.
    pub fn set_first_contacts(&self, members: Vec<PeerMember>) {
        self.address_book.add(&self.handle, members);
    }

    /// Adds URLs at which a member is dialled if those in the member table fail.
    pub fn add_urls(&self, member: MemberId, urls: Vec<String>) {
        self.address_book.add_urls(&self.handle, member, urls);
    }

    /// Returns the round-trip times to a member measured since the last call.
    pub fn take_round_trips(&self, member: MemberId) -> Vec<Duration> {
        self.handle.take_round_trips(member)
    }

    /// Returns the time at which a member connected, or `None` if it is not connected.
    pub fn connected(&self, member: MemberId) -> Option<Instant> {
        self.handle.connected(member)
    }

    /// Returns whether a member is connected, and has recently accepted a new connection.
    pub fn is_reachable(&self, member: MemberId) -> bool {
        self.handle.is_reachable(member)
    }
}
