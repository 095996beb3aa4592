//! The load: concurrent clients, and the record of everything they did and saw.
//!
//! Clients do not check their results. They work during the faults, wait for their watches to catch up afterwards, and
//! return their records.

pub mod convert;
mod kv;
pub mod lease;
mod lock;
mod sdk;
pub mod session;
pub mod watching;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_checkers::history as h;
use rand::RngExt;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use session::{Client, Clock};
use watching::{WatchPlan, follow};

/// Prefix of the keys that all clients read, write and watch.
pub const KEY_PREFIX: &str = "kv/";
/// Number of these keys.
pub const KEY_COUNT: usize = 12;
/// Prefix of the keys that are attached to leases.
const LEASE_PREFIX: &str = "lease/";
/// Shortest TTL that members grant at default timeouts.
pub const TTL_SECONDS_MIN: i64 = 2;
/// Prefix of the keys of lock contenders.
const LOCK_PREFIX: &str = "lock/";

/// Returns the shared key of this index.
pub fn key(index: usize) -> Bytes {
    format!("{KEY_PREFIX}{index:02}").into()
}

/// Returns the shared key that is `places` positions after the key `of`.
fn key_after(of: &Bytes, places: usize) -> Bytes {
    (0..KEY_COUNT).find(|index| key(*index) == *of).map_or_else(Bytes::new, |index| key(index + places))
}

/// Number of clients of each kind, and whether they provoke known bugs.
#[derive(Clone, Copy, Debug)]
pub struct LoadConfig {
    /// Clients that read and write.
    pub kv_clients: usize,
    /// Clients that read and write, and share one client of the SDK for their writes.
    pub sdk_clients: usize,
    /// Clients that renew leases.
    pub lease_clients: usize,
    /// Clients that grant leases and let them expire.
    pub abandoning_clients: usize,
    /// Clients that compete for locks.
    pub lock_clients: usize,
    /// Clients that watch.
    pub watch_clients: usize,
    /// Whether to provoke four known bugs in etcd 3.4. A progress notification can overtake events (issue 15220). A
    /// watch that starts exactly at the compacted revision can miss deletes (18089). The first events of a new watch
    /// can lack their previous values. An old leader can revoke leases when it resumes after a pause (15247).
    pub etcd_bugs: bool,
}

impl Default for LoadConfig {
    fn default() -> LoadConfig {
        LoadConfig {
            kv_clients: 4,
            sdk_clients: 3,
            lease_clients: 2,
            abandoning_clients: 1,
            lock_clients: 3,
            watch_clients: 4,
            etcd_bugs: true,
        }
    }
}

/// Phase of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Clients work.
    Work,
    /// Clients start no new work, and watches continue until they have received an event newer than this revision.
    Drain(h::Revision),
    /// Clients stop. If a revision is given, watches must have received all events up to that revision; any missing
    /// event counts as lost.
    Over(Option<h::Revision>),
}

/// State that all clients share.
#[derive(Clone)]
pub struct Context {
    phase: watch::Receiver<Phase>,
    observed: Arc<AtomicI64>,
    compacted: Arc<AtomicI64>,
}

impl Context {
    /// Creates the context of a client that works alone, and the sender that sets its phase.
    pub fn standalone(phase: Phase) -> (watch::Sender<Phase>, Context) {
        let sender = watch::Sender::new(phase);
        let phase = sender.subscribe();
        (sender, Context { phase, observed: Arc::default(), compacted: Arc::default() })
    }

    /// Returns the current phase. The work is over once the sender is gone.
    fn phase(&self) -> Phase {
        match self.phase.has_changed() {
            Ok(_) => *self.phase.borrow(),
            Err(_) => match *self.phase.borrow() {
                Phase::Work => Phase::Over(None),
                Phase::Drain(revision) => Phase::Over(Some(revision)),
                over => over,
            },
        }
    }

    /// Whether clients should start no new work.
    fn is_over(&self) -> bool {
        self.phase() != Phase::Work
    }

    /// Sleeps until `time` has passed or the work phase ends. Returns whether that phase has ended.
    async fn sleep(&self, time: Duration) -> bool {
        let mut phase = self.phase.clone();
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            // An error means that the sender is gone, which also ends the work.
            _ = phase.wait_for(|phase| *phase != Phase::Work) => {}
        }
        self.is_over()
    }

    /// Returns the compacted revision, the oldest one that can be read.
    fn compacted(&self) -> h::Revision {
        self.compacted.load(Ordering::SeqCst)
    }

    /// Returns a lease id that no other client uses.
    fn lease_id(&self, client: h::ClientId, count: i64) -> h::LeaseId {
        (i64::try_from(client).unwrap_or(0) + 1) * 1_000_000 + count
    }
}

/// Records of the clients.
#[derive(Debug, Default)]
pub struct Recorded {
    /// Calls with their outcomes.
    pub operations: Vec<h::Operation>,
    /// Watches with their messages.
    pub watches: Vec<h::Watch>,
    /// Periods in which a client considered a lock held.
    pub holds: Vec<h::LockHold>,
    /// Uses of protected resources.
    pub fence_uses: Vec<h::FenceUse>,
    /// All events, in order, as received by the observer: the client that watches every key from revision 1.
    pub observed: Vec<h::Event>,
}

/// The running clients.
pub struct Load {
    phase: watch::Sender<Phase>,
    context: Context,
    clients: JoinSet<Recorded>,
    fences: lock::Fences,
    next_client: h::ClientId,
    cluster: Arc<Cluster>,
    clock: Clock,
    seed: u64,
}

impl Load {
    /// Starts all clients.
    pub fn start(cluster: &Arc<Cluster>, config: LoadConfig, clock: Clock, seed: u64) -> Load {
        let phase = watch::Sender::new(Phase::Work);
        let context = Context {
            phase: phase.subscribe(),
            observed: Arc::new(AtomicI64::new(1)),
            compacted: Arc::new(AtomicI64::new(0)),
        };
        let mut load = Load {
            phase,
            context: context.clone(),
            clients: JoinSet::new(),
            fences: lock::Fences::default(),
            next_client: 0,
            cluster: cluster.clone(),
            clock,
            seed,
        };
        let observer = load.session();
        load.clients.spawn(observe(observer, context.clone()));
        for _ in 0..config.kv_clients {
            let session = load.session();
            load.clients.spawn(kv::run(session, context.clone()));
        }
        let sdk = sdk::client(cluster);
        for _ in 0..config.sdk_clients {
            let session = load.session().writing_through(sdk.clone());
            load.clients.spawn(kv::run(session, context.clone()));
        }
        for _ in 0..config.lease_clients {
            let session = load.session();
            load.clients.spawn(lease::run(session, context.clone()));
        }
        for _ in 0..config.abandoning_clients {
            let session = load.session();
            load.clients.spawn(lease::abandon(session, context.clone()));
        }
        for _ in 0..config.lock_clients {
            let session = load.session();
            load.clients.spawn(lock::run(session, context.clone(), load.fences.clone()));
        }
        for index in 0..config.watch_clients {
            let session = load.session();
            load.clients.spawn(watch_keys(session, context.clone(), index, config.etcd_bugs));
        }
        load
    }

    /// Creates an extra client, so that the caller's own requests can be recorded in the history.
    pub fn session(&mut self) -> Client {
        let client = self.next_client;
        self.next_client += 1;
        Client::new(self.cluster.clone(), client, self.clock, self.seed)
    }

    /// Returns a function that reads the newest revision received by the observer. A compaction up to that revision
    /// loses nothing that the checkers need.
    pub fn observed(&self) -> impl Fn() -> h::Revision + Send + Sync + 'static {
        let observed = self.context.observed.clone();
        move || observed.load(Ordering::SeqCst)
    }

    /// Returns a function that informs the clients of a compaction, so that their reads of old
    /// revisions mostly succeed.
    pub fn note_compaction(&self) -> impl Fn(h::Revision) + Send + Sync + 'static {
        let compacted = self.context.compacted.clone();
        move |revision| {
            compacted.fetch_max(revision, Ordering::SeqCst);
        }
    }

    /// Ends the work phase. Watches continue until [`Self::finish`] sets the last revision.
    pub fn end_work(&self) {
        self.phase.send_replace(Phase::Drain(h::Revision::MAX));
    }

    /// Waits until all watches have received an event newer than `to`, but no longer than `time_limit`, and returns all
    /// records. Without a revision the clients stop at once.
    pub async fn finish(mut self, to: Option<h::Revision>, time_limit: Duration) -> Result<Recorded, String> {
        self.phase.send_replace(to.map_or(Phase::Over(None), Phase::Drain));
        let mut all = Recorded::default();
        let mut take = |result: Result<Recorded, tokio::task::JoinError>| -> Result<(), String> {
            let recorded = result.map_err(|e| format!("a client failed: {e}"))?;
            all.operations.extend(recorded.operations);
            all.watches.extend(recorded.watches);
            all.holds.extend(recorded.holds);
            all.observed.extend(recorded.observed);
            Ok(())
        };
        let drained = async {
            while let Some(result) = self.clients.join_next().await {
                take(result)?;
            }
            Ok::<(), String>(())
        };
        if let Ok(result) = tokio::time::timeout(time_limit, drained).await {
            result?;
        } else {
            self.phase.send_replace(Phase::Over(to));
            while let Some(result) = self.clients.join_next().await {
                take(result)?;
            }
        }
        all.fence_uses = self.fences.take();
        Ok(all)
    }
}

/// The observer: a client that receives every event from the first revision on.
async fn observe(mut session: Client, context: Context) -> Recorded {
    session.disable_stickiness();
    let plan = WatchPlan {
        request: h::WatchRequest::new(h::KeyRange::all(), 1),
        pause: Duration::ZERO,
        progress: false,
        from_compacted: true,
        reconnect_interval: None,
        lifetime: None,
    };
    let mut events: Vec<h::Event> = Vec::new();
    let watch = follow(&mut session, &context, &plan, |event| {
        context.observed.fetch_max(event.revision(), Ordering::SeqCst);
        events.push(event.clone());
    })
    .await;
    Recorded { watches: vec![watch], observed: events, ..Recorded::default() }
}

/// Runs a client that keeps either one long-lived watch or a series of short-lived ones.
async fn watch_keys(mut session: Client, context: Context, index: usize, etcd_bugs: bool) -> Recorded {
    let mut recorded = Recorded::default();
    let ms = Duration::from_millis;
    let shared =
        h::WatchRequest { prev_kv: etcd_bugs, ..h::WatchRequest::new(h::KeyRange::prefix(KEY_PREFIX), 0) };
    let long = |request, pause, reconnect_interval| WatchPlan {
        request,
        pause,
        progress: etcd_bugs,
        from_compacted: etcd_bugs,
        reconnect_interval,
        lifetime: None,
    };
    match index % 4 {
        0 => {
            let plan = long(shared, Duration::ZERO, None);
            recorded.watches.push(follow(&mut session, &context, &plan, |_| {}).await);
        }
        1 => {
            session.disable_stickiness();
            let plan = long(shared, Duration::ZERO, Some(ms(1200)));
            recorded.watches.push(follow(&mut session, &context, &plan, |_| {}).await);
        }
        2 => {
            let request = h::WatchRequest { start_revision: 1, prev_kv: false, ..shared };
            let plan = long(request, ms(150), None);
            recorded.watches.push(follow(&mut session, &context, &plan, |_| {}).await);
        }
        _ => {
            while !context.is_over() {
                let request = short_request(&mut session, &context, &shared, etcd_bugs);
                let lifetime = Some(ms(session.rng.random_range(100..900)));
                let plan = WatchPlan { lifetime, ..long(request, Duration::ZERO, None) };
                recorded.watches.push(follow(&mut session, &context, &plan, |_| {}).await);
                session.switch_member();
            }
        }
    }
    recorded
}

/// Returns a request for a watch that starts at the current or a random revision, with random filters.
fn short_request(
    session: &mut Client,
    context: &Context,
    shared: &h::WatchRequest,
    etcd_bugs: bool,
) -> h::WatchRequest {
    let observed = context.observed.load(Ordering::SeqCst);
    let oldest = (context.compacted() + i64::from(!etcd_bugs)).max(1).min(observed);
    let start_revision = match session.rng.random_range(0..8) {
        0 => 0,
        // Most of these revisions are compacted sooner or later.
        1..3 => session.rng.random_range(1..=observed),
        3..6 => session.rng.random_range(oldest..=observed),
        _ => observed + session.rng.random_range(0..50),
    };
    let range = match session.rng.random_bool(0.5) {
        true => h::KeyRange::One(key(session.rng.random_range(0..KEY_COUNT))),
        false => shared.range.clone(),
    };
    let no_put = session.rng.random_ratio(1, 5);
    let no_delete = session.rng.random_ratio(1, 5);
    h::WatchRequest { range, start_revision, no_put, no_delete: no_delete && !no_put, ..shared.clone() }
}
