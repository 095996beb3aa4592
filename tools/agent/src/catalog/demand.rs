//! The names that clients use, with `--on-demand`: starts a `follower` for each, and ends it (decision 68).

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use folkmoot_client::Client;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::coverage::is_service_name;
use super::follower::Follower;
use super::{Namespace, View};
use crate::error::Error;
use crate::limits::{FairQueue, Tenant, Width, family};
use crate::metrics::{EVICTED_SERVICES, UNANSWERED_QUERIES};

/// Estimated memory of a followed name without its records.
pub(crate) const FOLLOWER_BYTES: usize = 8 << 10;
/// Searches and reads in progress.
const READS: Width = Width { subject: 2, tenant: 4, all: 6 };
/// Limit of the watched names that have no key.
const ABSENT_WATCHES_MAX: usize = 128;
/// Such a name is dropped after this time without use.
const ABSENT_IDLE_MAX: Duration = Duration::from_secs(60);
/// Time for which a query waits for a first read, with a current view and with a stale one. Resolvers wait 5 s.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(4);
const STALE_FIRST_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// A service counts as in use for this long after a query.
const IN_USE_TIME: Duration = Duration::from_secs(60);
/// Limit of the services that wait for room between the requests for them.
const REFUSALS_MAX: usize = 128;
/// Shortest time between the searches that requests for unwatched spellings of a name cause.
const HINT_PAUSE: Duration = Duration::from_secs(5);
const SWEEP_EVERY: Duration = Duration::from_millis(250);
/// Number of the queues among which the families of names are divided.
const FAMILY_QUEUES: u64 = 8;
const RECENT_NAMES: usize = 1 << 16;
/// Longest pause before the comparison of each service after an outage.
const COMPARE_PAUSE: Duration = Duration::from_secs(10);

/// The used names of a namespace.
pub(crate) struct Demand {
    /// By name in lower case. Never lock it while the view is borrowed.
    interests: Mutex<HashMap<String, Arc<Interest>>>,
    /// The interests that have no task yet.
    unstarted: Mutex<Vec<Arc<Interest>>>,
    has_unstarted: Notify,
    /// Short hashes of the names that were recently queued. A new one overwrites an old one.
    recent: Mutex<Vec<u16>>,
    hasher: RandomState,
    idle_max: Duration,
    pub(super) reads: FairQueue,
    pub(super) absent_watches: Semaphore,
    pub(super) refusals: Semaphore,
    /// The memory that the services in use have left at the last sweep.
    room_bytes: AtomicUsize,
}

/// The use of one name.
pub(super) struct Interest {
    /// In lower case.
    pub name: String,
    /// As its first client has spelled it.
    pub spelling: String,
    pub queue: Queue,
    /// Each [`Hold`] has a receiver.
    pub holds: watch::Sender<()>,
    pub used_at: Mutex<Instant>,
    created_at: Instant,
    /// When the spelling of a request has last caused a search.
    hinted_at: Mutex<Option<Instant>>,
    /// Whether `--follow` names it.
    is_pinned: AtomicBool,
    /// Requests a new read, because the store has other records.
    pub reread: Notify,
    /// Requests a search for new spellings.
    pub search: Notify,
    /// Requests the end of the task, for disuse or for lack of room.
    pub expire: Notify,
    pub evict: Notify,
}

/// The queue in which a read waits for its permit.
#[derive(Clone)]
pub(crate) struct Queue {
    pub tenant: Tenant,
    pub subject: String,
}

impl Queue {
    /// Returns a queue for reads that no client has requested.
    pub fn of_agent(subject: &str) -> Self {
        Self { tenant: Tenant::Service(String::new()), subject: subject.into() }
    }
}

/// Keeps a name followed until it is dropped.
pub(crate) struct Hold {
    interest: Arc<Interest>,
    _counted: watch::Receiver<()>,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.interest.touch();
    }
}

impl Interest {
    fn touch(&self) {
        *self.used_at.lock() = Instant::now();
    }

    pub fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Relaxed)
    }

    pub fn is_in_use(&self) -> bool {
        self.is_held() || self.used_at.lock().elapsed() < IN_USE_TIME
    }

    /// Requests a search, unless a client has just caused one.
    fn hint(&self) {
        let mut hinted_at = self.hinted_at.lock();
        if hinted_at.is_none_or(|at| at.elapsed() >= HINT_PAUSE) {
            *hinted_at = Some(Instant::now());
            self.search.notify_one();
        }
    }

    pub fn is_held(&self) -> bool {
        !self.holds.is_closed()
    }
}

impl Demand {
    pub(super) fn new(idle_max: Duration) -> Self {
        Self {
            interests: Mutex::default(),
            unstarted: Mutex::default(),
            has_unstarted: Notify::new(),
            recent: Mutex::new(vec![0; RECENT_NAMES]),
            hasher: RandomState::new(),
            idle_max,
            reads: FairQueue::new(READS),
            absent_watches: Semaphore::new(ABSENT_WATCHES_MAX),
            refusals: Semaphore::new(REFUSALS_MAX),
            room_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns the queue for the first read of a name.
    ///
    /// All applications of a host have one tenant. So a flood is also kept apart by its protocol, by the family of its
    /// names, and from names that a client requests again.
    pub fn queue(&self, tenant: Tenant, protocol: &str, name: &str) -> Queue {
        let hash = self.hasher.hash_one(name);
        let short_hash = (hash >> (u64::BITS - u16::BITS)) as u16;
        let earlier = std::mem::replace(&mut self.recent.lock()[hash as usize % RECENT_NAMES], short_hash);
        let attempt = if earlier == short_hash { "repeated" } else { "first" };

        let family = self.hasher.hash_one(family(name)) % FAMILY_QUEUES;
        Queue { tenant, subject: format!("{protocol}/{attempt}/{family}") }
    }

    pub(super) fn has_room(&self, bytes: usize) -> bool {
        bytes <= self.room_bytes.load(Ordering::Relaxed)
    }

    /// Removes an interest and calls `forget`, unless it is held. Returns whether it was removed.
    pub(super) fn release(&self, interest: &Interest, forget: impl FnOnce()) -> bool {
        // Under the lock, no client can take a hold, and no second task of this name can start.
        let mut interests = self.interests.lock();
        if interest.is_held() {
            return false;
        }
        forget();
        interests.remove(&interest.name);
        true
    }
}

impl Namespace {
    /// Follows a service at least until the result is dropped. Returns `None` without `--on-demand`, or for an
    /// invalid name.
    pub(crate) fn hold(&self, spelling: &str, queue: impl FnOnce(&Demand) -> Queue) -> Option<Hold> {
        let demand = self.demand.as_ref().filter(|_| is_service_name(spelling))?;
        let is_unwatched = self
            .view
            .borrow()
            .followed(spelling)
            .is_some_and(|one| !one.sources.is_empty() && !one.sources.contains_key(spelling));

        let mut interests = demand.interests.lock();
        let interest = interests.entry(spelling.to_ascii_lowercase()).or_insert_with_key(|name| {
            let interest = Arc::new(Interest {
                name: name.clone(),
                spelling: spelling.into(),
                queue: queue(demand),
                holds: watch::Sender::new(()),
                used_at: Mutex::new(Instant::now()),
                created_at: Instant::now(),
                hinted_at: Mutex::default(),
                is_pinned: AtomicBool::new(false),
                reread: Notify::new(),
                search: Notify::new(),
                expire: Notify::new(),
                evict: Notify::new(),
            });
            demand.unstarted.lock().push(interest.clone());
            demand.has_unstarted.notify_one();
            interest
        });
        if is_unwatched {
            interest.hint();
        }
        Some(Hold { interest: interest.clone(), _counted: interest.holds.subscribe() })
    }

    /// Like [`Self::hold`], for a service that has the first claim to memory.
    pub(crate) fn pin(&self, spelling: &str) -> Option<Hold> {
        let hold = self.hold(spelling, |_| Queue::of_agent("flag"))?;
        hold.interest.is_pinned.store(true, Ordering::Relaxed);
        Some(hold)
    }

    pub(super) fn interest(&self, name: &str) -> Option<Arc<Interest>> {
        self.demand.as_ref()?.interests.lock().get(&name.to_ascii_lowercase()).cloned()
    }

    /// Records the use of a name, if it is followed.
    pub(crate) fn touch(&self, name: &str) {
        if let Some(interest) = self.interest(name) {
            interest.touch();
        }
    }

    /// Reports that the store has this spelling. If its name is followed without it, a search adds it.
    pub(crate) fn expect_spelling(&self, spelling: &str) {
        let is_watched = self.view.borrow().source(spelling).is_some();
        if !is_watched && let Some(interest) = self.interest(spelling) {
            interest.search.notify_one();
        }
    }

    /// Compares the services with the store after each outage, in which it may have been rolled back. They take turns
    /// slowly, because a whole fleet returns at once. Their watches resume meanwhile.
    pub(super) async fn compare_after_outages(&self) {
        let Some(demand) = &self.demand else { return };
        let mut view = self.view.subscribe();
        let mut remaining = Vec::new();
        loop {
            let outage = async { view.wait_for(|view| view.stale_since.is_some()).await.is_ok() };
            let pause = rand::random_range(Duration::ZERO..COMPARE_PAUSE);
            if timeout(pause, outage).await.is_ok() {
                let _ = view.wait_for(|view| view.stale_since.is_none()).await;
                remaining = demand.interests.lock().values().map(Arc::downgrade).collect();
            } else if let Some(interest) = remaining.pop().and_then(|interest| interest.upgrade()) {
                interest.search.notify_one();
            }
        }
    }

    /// Waits a short time for the first read of a held name. Returns whether the view can answer for it.
    pub(crate) async fn wait_for_read(&self, hold: &Hold) -> bool {
        let name = &hold.interest.name;
        let is_stale = self.view.borrow().stale_since.is_some();
        let patience = if is_stale { STALE_FIRST_READ_TIMEOUT } else { FIRST_READ_TIMEOUT };

        let can_answer =
            timeout(patience, self.view.subscribe().wait_for(|view| view.can_answer(name))).await.is_ok();
        UNANSWERED_QUERIES.add((!can_answer).into());
        can_answer
    }

    /// Returns the error for a service that could not be read.
    pub(crate) fn unread(&self, name: &str) -> Error {
        let view = self.view.borrow();
        let reason = match view.followed(name).and_then(|followed| followed.failure.as_deref()) {
            Some(failure) => failure,
            None if view.stale_since.is_some() => "store unreachable",
            None => "read still in progress",
        };
        Error::unavailable(format!("service not read from the store, try again: {reason} service={name:?}"))
    }

    /// Runs the tasks of all used names, beginning with those of the cache, for the life of the agent.
    pub(super) async fn serve_demand(self: &Arc<Self>, client: &Client) {
        let Some(demand) = &self.demand else { return };
        let cached: Vec<_> = self.view.borrow().followed.keys().cloned().collect();
        for name in cached {
            self.hold(&name, |_| Queue::of_agent("cache"));
        }

        let mut tasks = JoinSet::new();
        let mut sweeps = interval(SWEEP_EVERY);
        sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = demand.has_unstarted.notified() => {
                    for interest in demand.unstarted.lock().drain(..) {
                        tasks.spawn(Follower::run(self.clone(), client.with_view_limit(self.bytes_max), interest));
                    }
                }
                // The agent must exit instead of serving a frozen service.
                Some(ended) = tasks.join_next() => assert!(!ended.is_err_and(|error| error.is_panic())),
                _ = sweeps.tick() => {
                    let interests: Vec<_> = demand.interests.lock().values().cloned().collect();
                    let view = self.view.borrow();
                    expire_unused(&view, &interests, demand.idle_max);
                    let room_bytes = evict_beyond(&view, &interests, self.bytes_max);
                    demand.room_bytes.store(room_bytes, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Ends the tasks of unused names, but not during an outage, when they could not be read again.
fn expire_unused(view: &View, interests: &[Arc<Interest>], idle_max: Duration) {
    if view.stale_since.is_some() {
        return;
    }
    for interest in interests.iter().filter(|interest| !interest.is_held()) {
        let exists = view.services.contains_key(&interest.name);
        let idle_max = if exists { idle_max } else { idle_max.min(ABSENT_IDLE_MAX) };
        if interest.used_at.lock().elapsed() >= idle_max {
            interest.expire.notify_waiters();
        }
    }
}

/// Returns the memory that counts for a name; `None` if it does not exist, so that it evicts no service.
pub(super) fn charged_bytes(view: &View, name: &str) -> Option<usize> {
    let followed = view.followed.get(name)?;
    let stored_bytes: usize = followed.sources.values().map(|source| source.bytes).sum();
    match view.services.get(name) {
        Some(service) => Some(FOLLOWER_BYTES + service.bytes.max(stored_bytes)),
        None => followed.has_keys.then_some(FOLLOWER_BYTES),
    }
}

/// The claim of a service to memory, from the strongest to the weakest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Pinned,
    /// The older comes first, so that a newcomer evicts no service in use.
    InUse,
    /// In use, with over half of the memory. One service that grows must not evict all later ones.
    Oversized,
    Idle(Duration),
}

/// Gives out the memory by [`Claim`], and ends the tasks that get none. Returns what the services in use leave.
fn evict_beyond(view: &View, interests: &[Arc<Interest>], bytes_max: usize) -> usize {
    let mut charged: Vec<_> = interests
        .iter()
        .filter_map(|interest| Some((interest, charged_bytes(view, &interest.name)?)))
        .collect();
    charged.sort_by_cached_key(|&(interest, bytes)| {
        let claim = if interest.is_pinned() {
            Claim::Pinned
        } else if !interest.is_in_use() {
            Claim::Idle(interest.used_at.lock().elapsed())
        } else if bytes > bytes_max / 2 {
            Claim::Oversized
        } else {
            Claim::InUse
        };
        (claim, interest.created_at)
    });

    let mut free_bytes = bytes_max;
    let mut room_bytes = bytes_max;
    for (interest, bytes) in charged {
        if bytes <= free_bytes {
            free_bytes -= bytes;
            if interest.is_in_use() {
                room_bytes -= bytes;
            }
            continue;
        }
        // During an outage, a service can neither grow nor be read again.
        let is_stale = view.followed(&interest.name).is_some_and(|followed| followed.stale_since.is_some());
        if is_stale && view.stale_since.is_some() {
            continue;
        }

        interest.evict.notify_waiters();
        if EVICTED_SERVICES.is_worth_a_log_line() {
            tracing::warn!(service = ?interest.name, "service dropped for lack of room, raise --max-memory-bytes");
        }
    }
    room_bytes
}
