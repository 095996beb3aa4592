//! Starts the transport and provides the handle to it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_core::types::MemberId;
use folkmoot_core::wal::LogPoint;
use tokio::runtime::Handle;

use crate::config::{Identity, PeerConfig, StartError};
use crate::event::{Event, Flow, SnapshotToSend};
use crate::handshake::ClusterInfo;
use crate::listener::PeerListener;
use crate::member::PeerMember;
use crate::shared::{Peer, Shared};
use crate::snapshot::{SnapshotError, SnapshotProgress, SpaceShortage, clear_stale, discard};
use crate::warnings::Subject;
use crate::{listener, outbound, transfer};

/// Handle to the transport. Cheap to clone.
#[derive(Clone)]
pub struct PeerHandle {
    shared: Arc<Shared>,
}

impl fmt::Debug for PeerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerHandle").field("me", &self.shared.me).finish_non_exhaustive()
    }
}

impl PeerHandle {
    /// Starts the transport with no peers; [`Self::set_members`] adds them. Removes unfinished snapshots from the
    /// staging directory.
    ///
    /// Tasks run on `runtime`, which should have a single thread. `on_event` and `cluster_info` are called on that
    /// runtime and must not block or panic; only [`Event::SnapshotArrived`] is reported on a thread that may block.
    pub fn start(
        config: PeerConfig,
        me: Identity,
        listeners: Vec<PeerListener>,
        runtime: Handle,
        on_event: impl Fn(Event) -> Flow + Send + Sync + 'static,
        cluster_info: impl Fn() -> ClusterInfo + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        config.check()?;
        clear_stale(&config.staging_dir)
            .map_err(|source| StartError::Staging { dir: config.staging_dir.clone(), source })?;
        let listeners = {
            let _on_runtime = runtime.enter();
            let listeners: Result<Vec<_>, _> = listeners.into_iter().map(PeerListener::register).collect();
            listeners.map_err(StartError::Listener)?
        };
        let shared = Arc::new(Shared::new(config, me, runtime, Box::new(on_event), Box::new(cluster_info)));
        for (listener, acceptor) in listeners {
            shared.tasks.spawn(listener::run(Arc::clone(&shared), listener, acceptor));
        }
        shared.tasks.spawn(Arc::clone(&shared).unreachable_task());
        Ok(Self { shared })
    }

    /// Answers [`fetch_log_end`](crate::fetch_log_end) with `log_end` from now on. Only the first call counts.
    pub fn serve_log_end(&self, log_end: impl Fn() -> LogPoint + Send + Sync + 'static) {
        self.shared.log_end.get_or_init(|| Box::new(log_end));
    }

    /// Replaces the membership: connects to new members, and closes the connections that are no longer allowed, sending
    /// each peer the reason. Messages already queued for a member that has left are still sent. `members` may include
    /// this member.
    pub fn set_members(&self, members: Vec<PeerMember>, removed: &[MemberId]) {
        let shared = &self.shared;
        if shared.tasks.stopped() {
            return;
        }
        let mut fresh = Vec::new();
        let mut left_slots = Vec::new();
        {
            let mut state = shared.state.lock();
            state.roster.update(&members, removed);
            state.end_refused();
            let stays =
                |id: &MemberId| members.iter().any(|member| member.id == *id) && !removed.contains(id);
            for (_, peer) in state.peers.extract_if(|id, _| !stays(id)) {
                peer.leave();
            }
            for (_, outgoing) in state.outgoing.extract_if(|id, _| !stays(id)) {
                outgoing.cancel(SnapshotError::UnknownMember);
            }
            left_slots.extend(state.slots.extract_if(|id, _| !stays(id)).map(|(_, slot)| slot));
            for member in members {
                if member.id == shared.me.member || removed.contains(&member.id) {
                    continue;
                }
                match state.peers.get(&member.id) {
                    Some(peer) => retarget(peer, member),
                    None => {
                        let peer = Arc::new(Peer::new(member));
                        state.peers.insert(peer.id, Arc::clone(&peer));
                        fresh.push(peer);
                    }
                }
            }
        }
        for peer in fresh {
            shared.tasks.spawn(outbound::run(Arc::clone(shared), peer));
        }
        for slot in left_slots {
            shared.tasks.spawn_blocking(move || discard(&mut slot.blocking_lock()));
        }
    }

    /// Sends a message without blocking. The message is dropped and the peer reported as unreachable if there is no
    /// connection, its queue is full, or the message is too large.
    pub fn send(&self, to: MemberId, message: Bytes) {
        let config = &self.shared.config;
        let bytes = message.len();
        if bytes > config.frame_bytes_max {
            if let Some(suppressed) = self.shared.warnings.admit(Subject::Peer(to), "message_too_large") {
                let bytes_max = config.frame_bytes_max;
                tracing::error!(%to, bytes, bytes_max, suppressed, "dropped a message that is too large");
            }
        } else if let Some(peer) = self.shared.peer(to)
            && peer.outbox.lock().push(message, config.queue_frames_max, config.queue_bytes_max)
        {
            peer.filled.notify_one();
            return;
        }
        self.shared.report_unreachable(to);
    }

    /// Sends a snapshot. An older one that is still on its way to the same member is cancelled.
    /// [`Event::SnapshotSent`] reports the outcome, exactly once. After [`Self::shutdown`] the call has no effect.
    pub fn send_snapshot(&self, to: MemberId, snapshot: SnapshotToSend) {
        transfer::send(&self.shared, to, snapshot);
    }

    /// Returns the progress of the snapshots that this member is sending or receiving.
    pub fn snapshot_progress(&self) -> Vec<SnapshotProgress> {
        self.shared.transfers.running()
    }

    /// Returns the snapshots, from or to this member, that are being refused for lack of disk space.
    pub fn space_shortages(&self) -> Vec<SpaceShortage> {
        self.shared.transfers.shortages()
    }

    /// Returns when the current connection to a peer was established; `None` without a connection.
    pub fn connected(&self, peer: MemberId) -> Option<Instant> {
        self.shared.peer(peer)?.connected()
    }

    /// Returns whether a peer is connected, and has recently accepted a new connection at one of its current URLs.
    pub fn is_reachable(&self, peer: MemberId) -> bool {
        self.shared.peer(peer).is_some_and(|peer| peer.connected().is_some() && peer.was_reached())
    }

    /// Returns the round-trip times of pings to `peer` since the last call. About one is measured per second, and only
    /// the newest 128 are kept.
    pub fn take_round_trips(&self, peer: MemberId) -> Vec<Duration> {
        self.shared.peer(peer).map(|peer| peer.take_round_trips().into()).unwrap_or_default()
    }

    /// Returns why the last connection to a peer ended, or why the last attempt to connect failed; `None` while
    /// connected and before the first attempt has ended.
    pub fn problem(&self, peer: MemberId) -> Option<String> {
        self.shared.peer(peer)?.problem.lock().text.clone()
    }

    /// Stops the transport within about a second. Disk operations that take longer are not waited for.
    pub async fn shutdown(&self) {
        let shared = Arc::clone(&self.shared);
        let stopped = self.shared.tasks.runtime().spawn(async move { shared.tasks.stop().await });
        // This fails only if the runtime has shut down, in which case all tasks have already ended.
        let _ = stopped.await;
    }
}

fn retarget(peer: &Peer, member: PeerMember) {
    let mut target = peer.target.lock();
    if *target == member {
        return;
    }
    *target = member;
    drop(target);
    peer.retargeted.notify_one();
    if peer.connected().is_none() {
        peer.dial_now.notify_one();
    }
}
