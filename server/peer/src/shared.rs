//! State shared by all tasks of the transport.
//!
//! The lock of [`State`] is held for short look-ups only: never across an await point, and never during a callback.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use folkmoot_core::types::MemberId;
use folkmoot_core::wal::LogPoint;
use folkmoot_tls::Certificate;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::sleep;

use crate::config::{Identity, PeerConfig};
use crate::event::{Event, Flow};
use crate::handshake::{ClusterInfo, Hello, ProbeResponse, Refusal, Welcome};
use crate::member::PeerMember;
use crate::outbox::Outbox;
use crate::pending::PendingHandshakes;
use crate::roster::Roster;
use crate::snapshot::{Outgoing, Staging, Transfers};
use crate::tasks::Tasks;
use crate::warnings::Warnings;

/// Number of round-trip times kept for each peer. About one is measured per second.
const ROUND_TRIPS_MAX: usize = 128;

/// Purpose of a connection between members. Each pair has one connection per purpose and direction.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Purpose {
    Messages,
    Snapshot,
}

/// Another member, and the connection to it.
pub(crate) struct Peer {
    pub id: MemberId,
    pub target: Mutex<PeerMember>,
    pub outbox: Mutex<Outbox>,
    /// Notified when a message is queued or the peer has left.
    pub filled: Notify,
    /// Notified when `target` has changed.
    pub retargeted: Notify,
    /// Notified when the peer should be dialled without waiting for the backoff.
    pub dial_now: Notify,
    /// Notified when the peer has left the membership.
    pub gone: Notify,
    left: AtomicBool,
    pub problem: Mutex<Problem>,
    /// The URL at which the latest attempt to connect has reached the peer; `None` if it has failed.
    pub reached_at: Mutex<Option<String>>,
    /// Round-trip times measured since the last `take_round_trips`, oldest first.
    round_trips: Mutex<VecDeque<Duration>>,
}

/// Why a peer is not connected.
#[derive(Default)]
pub(crate) struct Problem {
    pub text: Option<String>,
    /// The refusal that was reported last.
    last_reported: Option<Refusal>,
    removal_reported: bool,
}

impl Peer {
    pub fn new(target: PeerMember) -> Self {
        Self {
            id: target.id,
            target: Mutex::new(target),
            outbox: Mutex::default(),
            filled: Notify::new(),
            retargeted: Notify::new(),
            dial_now: Notify::new(),
            gone: Notify::new(),
            left: AtomicBool::new(false),
            problem: Mutex::default(),
            reached_at: Mutex::default(),
            round_trips: Mutex::default(),
        }
    }

    /// Adds a measured round-trip time. Drops the oldest one if the list is full.
    pub fn add_round_trip(&self, round_trip: Duration) {
        let mut round_trips = self.round_trips.lock();
        if round_trips.len() == ROUND_TRIPS_MAX {
            round_trips.pop_front();
        }
        round_trips.push_back(round_trip);
    }

    /// Takes the measured round trips.
    pub fn take_round_trips(&self) -> VecDeque<Duration> {
        std::mem::take(&mut self.round_trips.lock())
    }

    pub fn connected(&self) -> Option<Instant> {
        self.outbox.lock().since()
    }

    /// Returns whether the latest attempt has reached the peer, at a URL that it still has.
    pub fn was_reached(&self) -> bool {
        let url = self.reached_at.lock().clone();
        url.is_some_and(|url| self.target.lock().urls.contains(&url))
    }

    /// Marks the peer as no longer a member.
    pub fn leave(&self) {
        self.left.store(true, Ordering::Release);
        self.gone.notify_one();
        self.filled.notify_one();
    }

    pub fn has_left(&self) -> bool {
        self.left.load(Ordering::Acquire)
    }
}

/// A registered connection from another member.
pub(crate) struct Inbound {
    hello: Hello,
    serial: u64,
    current: Arc<AtomicBool>,
    close: oneshot::Sender<Option<Refusal>>,
}

impl Inbound {
    /// Ends the connection and sends `refusal` to the peer. Pass `None` if a newer connection is replacing this one.
    fn end(self, refusal: Option<Refusal>) {
        self.current.store(false, Ordering::Release);
        // Fails if the connection has already ended.
        let _ = self.close.send(refusal);
    }
}

/// Registration of an inbound connection, removed on drop.
pub(crate) struct InboundGuard {
    shared: Arc<Shared>,
    key: (MemberId, Purpose),
    serial: u64,
    current: Arc<AtomicBool>,
    /// Resolves when the connection must end, with the refusal to send, if any.
    pub close: oneshot::Receiver<Option<Refusal>>,
}

impl InboundGuard {
    /// Returns a flag that turns false when the connection must end.
    pub fn current(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.current)
    }
}

impl Drop for InboundGuard {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if state.inbound.get(&self.key).is_some_and(|inbound| inbound.serial == self.serial) {
            state.inbound.remove(&self.key);
        }
    }
}

pub(crate) struct State {
    pub roster: Roster,
    pub peers: HashMap<MemberId, Arc<Peer>>,
    inbound: HashMap<(MemberId, Purpose), Inbound>,
    /// The snapshot that is being sent to each member.
    pub outgoing: HashMap<MemberId, Outgoing>,
    /// The state of the snapshot being received from each member.
    pub slots: HashMap<MemberId, Arc<tokio::sync::Mutex<Staging>>>,
    serial: u64,
}

impl State {
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Ends the connections that the roster (the current membership) no longer allows.
    pub fn end_refused(&mut self) {
        let roster = &self.roster;
        for (_, inbound) in self.inbound.extract_if(|_, inbound| roster.check(&inbound.hello).is_err()) {
            let refusal = roster.check(&inbound.hello).err();
            inbound.end(refusal);
        }
    }
}

type OnEvent = dyn Fn(Event) -> Flow + Send + Sync;
type Provider = dyn Fn() -> ClusterInfo + Send + Sync;

pub(crate) struct Shared {
    pub config: PeerConfig,
    pub me: Identity,
    pub tasks: Tasks,
    pub warnings: Warnings,
    pub state: Mutex<State>,
    /// Accepted connections that have not finished their handshake.
    pub handshakes: PendingHandshakes,
    pub snapshots_sent: Semaphore,
    pub transfers: Transfers,
    pub log_end: OnceLock<Box<dyn Fn() -> LogPoint + Send + Sync>>,
    unreachable: Mutex<BTreeSet<MemberId>>,
    unreachable_changed: Notify,
    on_event: Box<OnEvent>,
    cluster_info: Box<Provider>,
}

impl Shared {
    pub fn new(
        config: PeerConfig,
        me: Identity,
        runtime: Handle,
        on_event: Box<OnEvent>,
        cluster_info: Box<Provider>,
    ) -> Self {
        let state = State {
            roster: Roster::new(me),
            peers: HashMap::new(),
            inbound: HashMap::new(),
            outgoing: HashMap::new(),
            slots: HashMap::new(),
            serial: 0,
        };
        Self {
            me,
            tasks: Tasks::new(runtime),
            warnings: Warnings::new(config.warning_interval),
            state: Mutex::new(state),
            handshakes: PendingHandshakes::default(),
            snapshots_sent: Semaphore::new(config.snapshots_sent_at_once),
            transfers: Transfers::default(),
            log_end: OnceLock::new(),
            unreachable: Mutex::default(),
            unreachable_changed: Notify::new(),
            on_event,
            cluster_info,
            config,
        }
    }

    pub fn emit(&self, event: Event) -> Flow {
        (self.on_event)(event)
    }

    pub fn cluster_info(&self) -> ClusterInfo {
        (self.cluster_info)()
    }

    pub fn is_alone(&self) -> bool {
        self.state.lock().peers.is_empty()
    }

    pub fn peer(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.state.lock().peers.get(&id).cloned()
    }

    /// Returns whether the process with this generation has a connection open that carries its messages.
    pub fn receives_from(&self, id: MemberId, generation: u64) -> bool {
        let state = self.state.lock();
        let inbound = state.inbound.get(&(id, Purpose::Messages));
        inbound.is_some_and(|inbound| inbound.hello.generation == generation)
    }

    pub fn hello(&self, to: MemberId) -> Hello {
        Hello {
            cluster: self.me.cluster,
            from: self.me.member,
            to,
            generation: self.me.generation,
            disk_id: self.me.disk_id,
            nonce: rand::random(),
        }
    }

    pub fn welcome(&self) -> Welcome {
        Welcome {
            cluster: self.me.cluster,
            member: self.me.member,
            generation: self.me.generation,
            disk_id: self.me.disk_id,
            nonce: rand::random(),
        }
    }

    pub fn probe_response(&self) -> ProbeResponse {
        ProbeResponse {
            cluster_id: self.me.cluster,
            member: self.me.member,
            disk_id: self.me.disk_id,
            generation: self.me.generation,
        }
    }

    /// Checks the certificate that another member has sent. Non-members pass this check, and are then refused by
    /// [`Self::register`].
    pub fn check_certificate(&self, hello: &Hello, certificate: Option<&Certificate>) -> Result<(), Refusal> {
        let Some(peer) = self.peer(hello.from) else { return Ok(()) };
        let member = peer.target.lock().clone();
        self.config.tls.check_member(certificate, &member)
    }

    /// Registers a connection from another member, replacing that member's previous connection for the same purpose.
    pub fn register(self: &Arc<Self>, hello: &Hello, purpose: Purpose) -> Result<InboundGuard, Refusal> {
        let mut state = self.state.lock();
        state.roster.check(hello)?;
        state.roster.saw(hello);
        // If the member has restarted, close the connections of its old process, so that messages still in flight on
        // them do not mix with new ones.
        state.end_refused();
        let serial = state.next_serial();
        let key = (hello.from, purpose);
        let (close, closed) = oneshot::channel();
        let current = Arc::new(AtomicBool::new(true));
        let inbound = Inbound { hello: *hello, serial, current: Arc::clone(&current), close };
        if let Some(older) = state.inbound.insert(key, inbound) {
            older.end(None);
        }
        // A peer that reaches this member is probably reachable itself: dial it without waiting for the backoff.
        if let Some(peer) = state.peers.get(&hello.from)
            && peer.connected().is_none()
        {
            peer.dial_now.notify_one();
        }
        drop(state);
        Ok(InboundGuard { shared: Arc::clone(self), key, serial, current, close: closed })
    }

    /// Schedules [`Event::Unreachable`] for this peer.
    pub fn report_unreachable(&self, peer: MemberId) {
        if self.unreachable.lock().insert(peer) {
            self.unreachable_changed.notify_one();
        }
    }

    /// Reports unreachable peers, each at most once per interval.
    pub async fn unreachable_task(self: Arc<Self>) {
        loop {
            self.unreachable_changed.notified().await;
            // Release the lock before running the callbacks. A callback may send a message, and a failed send takes the
            // same lock in `report_unreachable`.
            let lost = std::mem::take(&mut *self.unreachable.lock());
            for peer in lost {
                self.emit(Event::Unreachable { peer });
            }
            sleep(self.config.unreachable_interval).await;
        }
    }

    /// Reports that `peer` refused this member, or that this member refused the server at the peer's URL. Does nothing
    /// if the refusal equals the last one reported.
    pub fn note_refusal(&self, peer: &Peer, refusal: &Refusal) {
        let event = {
            let mut problem = peer.problem.lock();
            // The acceptor checks the cluster first, so `Removed` always comes from a member of this cluster.
            if *refusal == (Refusal::Removed { member: self.me.member }) {
                let last_reported = std::mem::replace(&mut problem.removal_reported, true);
                (!last_reported).then_some(Event::Removed { by: peer.id })
            } else if problem.last_reported.as_ref() != Some(refusal) {
                problem.last_reported = Some(refusal.clone());
                Some(Event::Refused { by: peer.id, refusal: refusal.clone() })
            } else {
                None
            }
        };
        if let Some(event) = event {
            self.emit(event);
        }
    }

    /// Clears the recorded problem after a connection to the peer was established.
    pub fn clear_problem(&self, peer: &Peer) {
        *peer.problem.lock() = Problem::default();
    }
}
