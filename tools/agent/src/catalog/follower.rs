//! The task that keeps one name current, with `--on-demand`. Only this task changes the name's instances in the view.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::unstable::registry::ServiceView;
use folkmoot_client::unstable::registry::spellings::{SPELLINGS_MAX, Spellings};
use folkmoot_client::{Client, Keys};
use futures_util::future::select_all;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};

use super::checkpoint::Checkpoint;
use super::demand::{Demand, Interest, Queue, charged_bytes};
use super::follow::{FIRST_RESOLVE_TIMEOUT, FOLLOW_RETRY, jittered};
use super::{Entry, Namespace, View};
use crate::error::{Error, Result};
use crate::limits::Permit;
use crate::metrics::{FAILED_READS, SERVICE_READS};

/// A search without a result keeps its permit for this long, which bounds the rate of such searches.
const MISS_PAUSE: Duration = Duration::from_millis(10);
/// Time for which such a search answers queries without a watch.
const MISS_TIME: Duration = Duration::from_millis(250);
/// First and longest pause between the searches for a name without usable instances.
const EMPTY_SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const EMPTY_SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Pause between the searches for further spellings of a service with instances.
const SEARCH_PAUSE: Duration = Duration::from_secs(300);
/// A checkpoint does not compare every record, so a resumed service is read after about this time.
const RESUMED_TIME: Duration = Duration::from_secs(600);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A service without room looks for some at this interval. After the longer time it is read, since it may have shrunk.
const ROOM_PAUSE: Duration = Duration::from_secs(5);
const REFUSED_TIME: Duration = Duration::from_secs(300);
/// A service up to this size is cheap enough to be read for single queries while it has no room.
const SMALL_SERVICE_BYTES: usize = 64 << 10;

pub(super) struct Follower<'a> {
    namespace: &'a Namespace,
    demand: &'a Demand,
    client: &'a Client,
    interest: &'a Interest,
}

/// The beginning of the watch of a spelling.
enum Start {
    Read(Box<ServiceView>),
    /// The view has the records of this revision already.
    Resumed(i64),
}

/// The step after an attempt to follow a name.
enum Next {
    /// Search, and read the spellings whose checkpoints the store does not confirm.
    Search,
    /// Search, and read all spellings.
    Read,
    End,
}

impl Follower<'_> {
    /// Follows a name until it is unused, and then removes it from the view.
    pub async fn run(namespace: Arc<Namespace>, client: Client, interest: Arc<Interest>) {
        let Some(demand) = &namespace.demand else { return };
        let follower = Follower { namespace: &namespace, demand, client: &client, interest: &interest };
        let forget = || namespace.view.send_modify(|view| view.forget(&interest.name));

        loop {
            let is_evicted = tokio::select! {
                () = follower.keep_following() => false,
                () = follower.expired() => false,
                () = interest.evict.notified() => true,
            };
            if is_evicted {
                follower.wait_for_room().await;
            }
            if demand.release(&interest, forget) {
                return;
            }
        }
    }

    /// Waits until the name is unused and the store has answered since. A frozen store looks reachable for a while.
    async fn expired(&self) {
        loop {
            self.interest.expire.notified().await;
            let since = Instant::now();
            let is_reachable = self.search(&Queue::of_agent("idle")).await.is_ok();
            if is_reachable && !self.interest.is_held() && *self.interest.used_at.lock() < since {
                return;
            }
        }
    }

    /// Drops the instances, and refuses the service while it is requested and would not fit.
    async fn wait_for_room(&self) {
        let name = &self.interest.name;
        let bytes = charged_bytes(&self.namespace.view.borrow(), name).unwrap_or_default();
        let refusal = self.demand.refusals.try_acquire().ok().filter(|_| bytes > SMALL_SERVICE_BYTES);
        let is_requested = || self.interest.is_held() || (refusal.is_some() && self.interest.is_in_use());
        if !is_requested() {
            return;
        }
        self.namespace.view.send_modify(|view| view.forget(name));
        self.report(&Error::unavailable("no room for the service, raise --max-memory-bytes"));

        let end = Instant::now() + jittered(REFUSED_TIME);
        while is_requested() && Instant::now() < end {
            tokio::select! {
                () = sleep(jittered(ROOM_PAUSE)) => {}
                () = self.interest.holds.closed(), if refusal.is_none() => {}
            }
            if self.demand.has_room(bytes) {
                return;
            }
        }
    }

    /// Starts over after each failure or new spelling. Returns if the name is neither watched nor requested.
    async fn keep_following(&self) {
        let mut retry_pause = FOLLOW_RETRY;
        let mut is_first = true;
        let mut may_resume = true;
        loop {
            match self.attempt(is_first, may_resume).await {
                Ok(Next::End) => return,
                Ok(next) => {
                    retry_pause = FOLLOW_RETRY;
                    may_resume = matches!(next, Next::Search);
                }
                Err(error) => {
                    self.report(&error);
                    let _ = timeout(jittered(retry_pause), self.abandoned()).await;
                    retry_pause = (retry_pause * 2).min(RETRY_PAUSE_MAX);
                }
            }
            is_first = false;
        }
    }

    /// Searches for the spellings of the name, and follows them for as long as their watches are enough.
    async fn attempt(&self, is_first: bool, may_resume: bool) -> Result<Next> {
        let Interest { name, spelling, queue, .. } = self.interest;
        // A change of a served name may be waiting, which a flood of new names must not delay.
        let is_served = self.namespace.view.borrow().service(name).is_some();
        let queue = if is_served { &Queue::of_agent("served") } else { queue };
        let (found, read_permit) = tokio::select! {
            biased;
            () = self.abandoned() => return Ok(Next::End),
            searched = self.search(queue) => searched?,
        };

        // A name that does not exist gets a watch only if its use goes on, and only within a limit.
        let is_unknown = found.names.is_empty() && self.namespace.view.borrow().service(name).is_none();
        let is_absent = is_unknown && !Box::pin(self.has_expired_instances()).await?;
        let mut permit = None;
        if is_absent {
            if self.interest.is_pinned() && (is_first || !self.namespace.view.borrow().has_read(name)) {
                tracing::warn!(service = ?name, "service of --follow is not registered, check its name");
            }
            self.install(&found, &BTreeMap::new());
            self.set_current();
            sleep(MISS_PAUSE).await;
            permit = if is_first { None } else { self.demand.absent_watches.try_acquire().ok() };
            if permit.is_none() {
                drop(read_permit);
                return self.stay_without_watch(is_first).await;
            }
        }

        // New instances most likely have one of these two spellings.
        let mut spellings = found.names.clone();
        spellings.extend([name.clone(), spelling.clone()]);
        spellings.extend(self.spellings_in_view());
        let mut starts = BTreeMap::new();
        for spelling in &spellings {
            starts.insert(spelling.as_str(), Box::pin(self.start(spelling, may_resume)).await?);
        }
        self.install(&found, &starts);
        drop(read_permit);

        if !self.namespace.view.borrow().has_read(name) {
            let lacks_ip =
                |entry: &Entry| entry.ip.is_none() && entry.instance.service.eq_ignore_ascii_case(name);
            let _ = timeout(FIRST_RESOLVE_TIMEOUT, Box::pin(self.namespace.resolve(lacks_ip))).await;
        }
        self.set_current();

        let mut watches = Vec::new();
        for (spelling, start) in starts {
            watches.push(Box::pin(self.watch(spelling, start)));
        }
        tokio::select! {
            (next, ..) = select_all(watches) => next,
            () = self.interest.reread.notified() => {
                tracing::info!(service = ?name, "service differs from the store, reading it again");
                Ok(Next::Read)
            }
            outcome = self.wait_for_spelling(&spellings, permit) => outcome.map(|()| Next::Read),
        }
    }

    /// Returns whether a name without keys has expired instances that are still in use.
    async fn has_expired_instances(&self) -> Result<bool> {
        if self.namespace.view.borrow().is_of_nodes {
            return Ok(false);
        }
        for spelling in BTreeSet::from([&self.interest.name, &self.interest.spelling]) {
            if !self.namespace.layout.expired_at(self.client, Some(spelling), i64::MAX).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the spellings that are served now. A search misses one whose instances have all expired.
    fn spellings_in_view(&self) -> Vec<String> {
        let view = self.namespace.view.borrow();
        let spellings = view.entries_of(Some(&self.interest.name)).map(|entry| &entry.instance.service);
        BTreeSet::from_iter(spellings).into_iter().take(SPELLINGS_MAX).cloned().collect()
    }

    /// Waits until a name that has no watch has no client either. The clients thus bound the number of such names.
    async fn abandoned(&self) {
        let is_watched = self
            .namespace
            .view
            .borrow()
            .followed(&self.interest.name)
            .is_some_and(|one| !one.sources.is_empty());
        if is_watched {
            return std::future::pending().await;
        }
        loop {
            self.interest.holds.closed().await;
            // Queries that the view can answer take no hold.
            let idle = self.interest.used_at.lock().elapsed();
            if idle >= MISS_TIME || !self.namespace.view.borrow().can_answer(&self.interest.name) {
                return;
            }
            sleep(MISS_TIME.saturating_sub(idle)).await;
        }
    }

    /// Keeps the absence of a name for a moment after its first search, and later for as long as it is in use.
    async fn stay_without_watch(&self, is_first: bool) -> Result<Next> {
        if is_first {
            let since = Instant::now();
            let _ = timeout(MISS_TIME, self.interest.search.notified()).await;
            let is_in_use = self.interest.is_held() || *self.interest.used_at.lock() > since;
            return Ok(if is_in_use { Next::Search } else { Next::End });
        }

        let watched = BTreeSet::new();
        tokio::select! {
            () = self.abandoned() => Ok(Next::End),
            outcome = self.wait_for_spelling(&watched, None) => outcome.map(|()| Next::Search),
        }
    }

    async fn read_permit(&self, queue: &Queue) -> Permit {
        self.demand.reads.acquire(&queue.tenant, &queue.subject).await
    }

    /// Searches with a permit, and returns that too.
    async fn search(&self, queue: &Queue) -> Result<(Spellings, Permit)> {
        // The first contact with the store sets the lowest index.
        let _ = self.namespace.view.subscribe().wait_for(|view| view.is_ready).await;
        let read_permit = self.read_permit(queue).await;
        let search = self.namespace.search_spellings(self.client, &self.interest.name);
        let found = Box::pin(search).await;
        if found.is_err() {
            sleep(MISS_PAUSE).await;
        }
        Ok((found?, read_permit))
    }

    /// Searches from time to time, until there is a spelling beside `watched`. Drops `permit` once the service exists.
    async fn wait_for_spelling(
        &self,
        watched: &BTreeSet<String>,
        mut permit: Option<SemaphorePermit<'_>>,
    ) -> Result<()> {
        let is_empty = |view: &View| view.usable_instances(&self.interest.name).next().is_none();
        let mut view = self.namespace.view.subscribe();
        let mut empty_pause = EMPTY_SEARCH_PAUSE_MIN;
        loop {
            // Searches for names that do not exist must not delay those for services.
            let exists = self.namespace.view.borrow().service(&self.interest.name).is_some();
            if exists {
                drop(permit.take());
            }
            let is_due = async {
                if is_empty(&self.namespace.view.borrow()) {
                    sleep(jittered(empty_pause)).await;
                    empty_pause = (empty_pause * 2).min(EMPTY_SEARCH_PAUSE_MAX);
                } else {
                    empty_pause = EMPTY_SEARCH_PAUSE_MIN;
                    let _ = timeout(jittered(SEARCH_PAUSE), view.wait_for(is_empty)).await;
                }
            };
            let queue = tokio::select! {
                () = is_due => if exists { Queue::of_agent("periodic") } else { self.interest.queue.clone() },
                () = self.interest.search.notified() => Queue::of_agent("expected"),
            };

            match self.search(&queue).await {
                Ok((found, _)) if !found.names.is_subset(watched) => return Ok(()),
                Ok((_, _read_permit)) => {
                    Box::pin(self.compare(watched)).await;
                    sleep(MISS_PAUSE).await;
                }
                Err(error) if watched.is_empty() => return Err(error),
                // The watches report an outage themselves.
                Err(_) => FAILED_READS.add(1),
            }
        }
    }

    /// Requests a read if the store denies a checkpoint. A proxy can hide the outage in which a store was rolled back.
    async fn compare(&self, watched: &BTreeSet<String>) {
        for spelling in watched {
            if let Some(checkpoint) = self.checkpoint(spelling)
                && matches!(checkpoint.confirm(self.client, self.keys(spelling)).await, Ok(None))
            {
                self.interest.reread.notify_waiters();
            }
        }
    }

    fn checkpoint(&self, spelling: &str) -> Option<Checkpoint> {
        self.namespace.view.borrow().source(spelling)?.checkpoint.clone()
    }

    fn keys(&self, spelling: &str) -> Keys {
        Keys::prefix(format!("{}{spelling}/", self.namespace.layout.prefix()))
    }

    /// Reads the records of a spelling, unless the store confirms those in the view.
    async fn start(&self, spelling: &str, may_resume: bool) -> Result<Start> {
        if may_resume
            && let Some(checkpoint) = self.checkpoint(spelling)
            && let Some(revision) = checkpoint.confirm(self.client, self.keys(spelling)).await?
        {
            return Ok(Start::Resumed(revision));
        }

        let keys = Box::pin(self.namespace.open(self.client, Some(spelling))).await?;
        SERVICE_READS.add(1);
        Ok(Start::Read(Box::new(keys)))
    }

    /// Replaces all spellings in one step, so that no reader sees a part of the service.
    fn install(&self, found: &Spellings, starts: &BTreeMap<&str, Start>) {
        let name = &self.interest.name;
        // `set_current` follows, and wakes the readers.
        self.namespace.view.send_if_modified(|view| {
            let followed = view.followed_mut(name);
            followed.has_keys = !found.names.is_empty();
            followed.lacks_spellings = found.is_partial;
            followed.sources.retain(|spelling, _| starts.contains_key(spelling.as_str()));

            for (&spelling, start) in starts {
                match start {
                    Start::Read(keys) => self.namespace.copy(view, keys, spelling),
                    Start::Resumed(_) => {
                        let source = view.followed_mut(name).sources.entry(spelling.into()).or_default();
                        source.revision = 0;
                    }
                }
            }

            let instances = view.entries_of(Some(name)).map(|entry| &entry.instance);
            let unwatched = instances.filter(|instance| !starts.contains_key(instance.service.as_str()));
            let removed: Vec<_> =
                unwatched.map(|instance| (instance.service.clone(), instance.id.clone())).collect();
            view.apply(view.revision, [], &removed);
            false
        });
    }

    /// Applies the changes of a spelling, until the store must be asked again.
    async fn watch(&self, spelling: &str, start: Start) -> Result<Next> {
        match start {
            Start::Read(mut keys) => {
                self.namespace.follow_changes(&mut keys, Some(spelling)).await?;
                Ok(Next::Search)
            }
            // The limits of a view need the stored form of all records, so the first change causes the read.
            Start::Resumed(revision) => {
                let report = |is_connected: bool| {
                    self.namespace.set_stale(Some(spelling), !is_connected);
                };
                let changed = self.client.watch(self.keys(spelling)).until_change(revision, report);
                // The read also covers a watch that has failed.
                let _ = timeout(jittered(RESUMED_TIME), changed).await;
                Ok(Next::Read)
            }
        }
    }

    fn set_current(&self) {
        self.namespace.view.send_modify(|view| {
            let followed = view.followed_mut(&self.interest.name);
            followed.is_read = true;
            followed.stale_since = None;
            followed.failure = None;
        });
    }

    fn report(&self, error: &Error) {
        let service = &self.interest.name;
        self.namespace.view.send_modify(|view| {
            let followed = view.followed_mut(service);
            followed.stale_since.get_or_insert_with(SystemTime::now);
            followed.failure = Some(error.to_string());
        });
        if FAILED_READS.is_worth_a_log_line() {
            tracing::warn!(%error, ?service, namespace = self.namespace.name, "cannot read a service, will retry");
        }
    }
}
