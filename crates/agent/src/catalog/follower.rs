//! The task that keeps one name current, with `--on-demand`. Only this task changes the name's instances in the view.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use folkmoot_client::{Client, Keys, PrefixView};
use futures_util::future::try_join_all;
use tokio::sync::SemaphorePermit;
use tokio::time::{sleep, timeout};

use super::demand::{Demand, Interest, Queue};
use super::follow::{FIRST_RESOLVE_TIMEOUT, FOLLOW_RETRY, jittered};
use super::spellings::{self, Spellings};
use super::{Entry, Namespace, View};
use crate::limits::Turn;
use crate::metrics::{FAILED_READS, SERVICE_READS};
use crate::{Error, Result};

/// A search without a result keeps its turn for this long, which bounds the rate of such searches.
const MISS_PAUSE: Duration = Duration::from_millis(10);
/// Time for which such a search answers queries without a watch.
const MISS_TIME: Duration = Duration::from_millis(250);
/// First and longest pause between the searches for a name without instances.
const EMPTY_SEARCH_PAUSE_MIN: Duration = Duration::from_millis(500);
const EMPTY_SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Pause between the searches for further spellings of a service with instances.
const SEARCH_PAUSE: Duration = Duration::from_secs(300);
/// A checkpoint does not compare every record, so a resumed service is read after about this time.
const RESUMED_TIME: Duration = Duration::from_secs(600);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Pause before a held service that had no room is read again.
const EVICTED_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Follower<'a> {
    namespace: &'a Namespace,
    demand: &'a Demand,
    client: &'a Client,
    interest: &'a Interest,
}

/// The beginning of the watch of a spelling.
enum Start {
    Read(Box<PrefixView>),
    /// The view has the records of this revision already.
    Resumed(i64),
}

/// The step after an attempt to follow a name.
enum Next {
    Search,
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
                () = interest.expire.notified() => false,
                () = interest.evict.notified() => true,
            };
            if demand.release(&interest, forget) {
                return;
            }
            if is_evicted {
                forget();
                follower.report(&Error::unavailable("no room for the service, raise --max-memory-bytes"));
                let _ = timeout(jittered(EVICTED_PAUSE), interest.holds.closed()).await;
            }
        }
    }

    /// Starts over after each failure or new spelling. Returns if the name is neither watched nor requested.
    async fn keep_following(&self) {
        let mut retry_pause = FOLLOW_RETRY;
        let mut is_first = true;
        loop {
            match self.attempt(is_first).await {
                Ok(Next::End) => return,
                Ok(Next::Search) => retry_pause = FOLLOW_RETRY,
                Err(error) => {
                    self.report(&error);
                    let _ = timeout(jittered(retry_pause), self.abandoned()).await;
                    retry_pause = (retry_pause * 2).min(RETRY_PAUSE_MAX);
                }
            }
            is_first = false;
        }
    }

    /// Searches for the spellings of the name, and follows them until there is another one.
    async fn attempt(&self, is_first: bool) -> Result<Next> {
        let Interest { name, spelling, queue, .. } = self.interest;
        let (found, turn) = tokio::select! {
            biased;
            () = self.abandoned() => return Ok(Next::End),
            searched = self.search(queue) => searched?,
        };

        // A name that does not exist gets a watch only if its use goes on, and only within a limit.
        let is_absent = found.names.is_empty() && self.namespace.view.borrow().service(name).is_none();
        let mut permit = None;
        if is_absent {
            self.install(&found, &BTreeMap::new());
            self.set_current();
            sleep(MISS_PAUSE).await;
            permit = if is_first { None } else { self.demand.absent_watches.try_acquire().ok() };
            if permit.is_none() {
                drop(turn);
                return self.stay_without_watch(is_first).await;
            }
        }

        // New instances most likely have one of these two spellings.
        let mut spellings = found.names.clone();
        spellings.extend([name.clone(), spelling.clone()]);
        let mut starts = BTreeMap::new();
        for spelling in &spellings {
            starts.insert(spelling.as_str(), Box::pin(self.start(spelling)).await?);
        }
        self.install(&found, &starts);
        drop(turn);

        if !self.namespace.view.borrow().has_read(name) {
            let lacks_ip =
                |entry: &Entry| entry.ip.is_none() && entry.instance.service.eq_ignore_ascii_case(name);
            let _ = timeout(FIRST_RESOLVE_TIMEOUT, Box::pin(self.namespace.resolve(lacks_ip))).await;
        }
        self.set_current();

        let mut watches = Vec::new();
        for (spelling, start) in starts {
            watches.push(self.watch(spelling, start));
        }
        tokio::select! {
            Err(error) = try_join_all(watches) => Err(error),
            outcome = self.wait_for_spelling(&spellings, permit) => outcome.map(|()| Next::Search),
        }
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

    async fn turn(&self, queue: &Queue) -> Turn {
        self.demand.reads.take(&queue.owner, &queue.subject).await
    }

    /// Searches in a turn, and returns that too.
    async fn search(&self, queue: &Queue) -> Result<(Spellings, Turn)> {
        // The first contact with the store sets the lowest index.
        let _ = self.namespace.view.subscribe().wait_for(|view| view.is_ready).await;
        let turn = self.turn(queue).await;
        let search = spellings::search(self.client, self.namespace.layout.prefix(), &self.interest.name);
        let found = Box::pin(search).await;
        if found.is_err() {
            sleep(MISS_PAUSE).await;
        }
        Ok((found?, turn))
    }

    /// Searches from time to time, until there is a spelling beside `watched`. Drops `permit` once the service exists.
    async fn wait_for_spelling(
        &self,
        watched: &BTreeSet<String>,
        mut permit: Option<SemaphorePermit<'_>>,
    ) -> Result<()> {
        let is_empty =
            |view: &View| view.services.get(&self.interest.name).is_none_or(|one| one.entries.is_empty());
        let mut view = self.namespace.view.subscribe();
        let mut empty_pause = EMPTY_SEARCH_PAUSE_MIN;
        loop {
            // Searches for names that do not exist must not delay those for services.
            let exists = self.namespace.view.borrow().service(&self.interest.name).is_some();
            let is_due = async {
                if is_empty(&self.namespace.view.borrow()) {
                    sleep(jittered(empty_pause)).await;
                    empty_pause = (empty_pause * 2).min(EMPTY_SEARCH_PAUSE_MAX);
                } else {
                    drop(permit.take());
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
                Ok((_, _turn)) => sleep(MISS_PAUSE).await,
                Err(error) if watched.is_empty() => return Err(error),
                // The watches report an outage themselves, and must keep their revisions through it.
                Err(_) => FAILED_READS.add(1),
            }
        }
    }

    fn keys(&self, spelling: &str) -> Keys {
        Keys::prefix(format!("{}{spelling}/", self.namespace.layout.prefix()))
    }

    /// Reads the records of a spelling, unless the store confirms those in the view.
    async fn start(&self, spelling: &str) -> Result<Start> {
        let checkpoint =
            self.namespace.view.borrow().source(spelling).and_then(|source| source.checkpoint.clone());
        if let Some(checkpoint) = checkpoint
            && let Some(revision) = checkpoint.confirm(self.client, self.keys(spelling)).await?
        {
            return Ok(Start::Resumed(revision));
        }
        self.read(spelling).await.map(Start::Read)
    }

    async fn read(&self, spelling: &str) -> Result<Box<PrefixView>> {
        let keys = Box::pin(self.namespace.layout.view(self.client, Some(spelling))).await?;
        SERVICE_READS.add(1);
        Ok(Box::new(keys))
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
                    Start::Resumed(revision) => {
                        let source = view.followed_mut(name).sources.entry(spelling.into()).or_default();
                        source.revision = *revision;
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

    /// Applies the changes of a spelling until an error.
    async fn watch(&self, spelling: &str, start: Start) -> Result<Infallible> {
        let mut keys = match start {
            Start::Read(keys) => keys,
            // The limits of a view need the stored form of all records, so the first change causes the read.
            Start::Resumed(revision) => {
                let report = |is_connected: bool| {
                    self.namespace.set_stale(Some(spelling), !is_connected);
                };
                let changed = self.client.watch(self.keys(spelling)).until_change(revision, report);
                // The read also covers a watch that has failed.
                let _ = timeout(jittered(RESUMED_TIME), changed).await;

                let _turn = self.turn(&Queue::of_agent("resumed")).await;
                let keys = self.read(spelling).await?;
                self.namespace.view.send_modify(|view| self.namespace.copy(view, &keys, spelling));
                self.set_current();
                keys
            }
        };
        Ok(self.namespace.follow_changes(&mut keys, Some(spelling)).await?)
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
