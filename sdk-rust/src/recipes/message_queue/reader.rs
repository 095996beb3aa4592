//! What the receivers of one client and queue share: a session, and one reader of the queue's head.
//!
//! A task does the shared work, so a receiver that hangs or is cancelled holds up no other. If the task fails, each
//! waiting receiver gets its error, and decides for itself whether to start another. Held messages keep their session.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::head::{Candidate, Head, Next, Outcome, Snapshot};
use super::layout::QueueKeys;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Is, Keys, Order, SortBy, Txn};
use crate::recipes::batcher::Batcher;
use crate::recipes::catalog;
use crate::recipes::keys::prefix;
use crate::recipes::waiter::Waiter;
use crate::session::Session;
use crate::transport::Connections;

/// New messages, and as many failed ones, in the first read. One `receive` needs no more.
const READ_MIN: i64 = 16;
/// The store sorts the whole queue for each read, so each further one fetches this many times as much.
const READ_GROWTH: i64 = 4;
const READ_MAX: i64 = 16_384;
/// The wall clock can be set, so a receiver reads it at least this often while a message is not due.
const SLEEP_MAX_MS: i64 = 60_000;
/// Time for which a reader outlasts its last receiver, so that a loop around `receive` keeps it.
const LINGER: Duration = Duration::from_millis(500);

/// What receivers must agree on to share a reader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Subject {
    key_prefix: Bytes,
    name: String,
    ttl: Duration,
    view_limit: Option<usize>,
}

/// The readers of a client that take further receivers.
#[derive(Debug, Default)]
pub(crate) struct Readers(Mutex<HashMap<Subject, Arc<Reader>>>);

impl Readers {
    /// Ends each reader as soon as it has no receiver, because the client is about to close.
    pub fn stop_lingering(&self) {
        for reader in self.0.lock().values() {
            let mut state = reader.state.lock();
            // A close doesn't wait for the messages that the application still holds.
            if state.held.is_empty() {
                state.cleanup = Some(reader.connections.owe_cleanup());
            }
            reader.closing.notify_one();
        }
    }

    /// Removes a reader, unless another has replaced it.
    fn remove(readers: &mut HashMap<Subject, Arc<Reader>>, reader: &Reader) {
        if readers.get(&reader.subject).is_some_and(|listed| std::ptr::eq(&**listed, reader)) {
            readers.remove(&reader.subject);
        }
    }
}

/// The key of a claim, and the revision of its creation.
type ClaimId = (Bytes, i64);

#[derive(Debug, Default)]
struct State {
    /// Has the session, once that is open.
    batcher: Option<Batcher>,
    failure: Option<Error>,
    head: Head,
    wants_read: bool,
    /// Whether a receiver has joined since the reader began to linger.
    was_joined: bool,
    /// Whether a receiver has asked for a message since the last upkeep.
    was_asked: bool,
    /// Whether a receiver has ever got one.
    has_lent: bool,
    /// The claims that have a holder in this process.
    held: HashSet<ClaimId>,
    /// Makes a close of the client wait for the end of the session.
    cleanup: Option<watch::Receiver<()>>,
}

#[derive(Debug)]
struct Reader {
    subject: Subject,
    client: Client,
    connections: Arc<Connections>,
    keys: QueueKeys,
    state: Mutex<State>,
    /// Wakes the waiting receivers, each of which subscribes to it.
    news: watch::Sender<()>,
    /// Wakes the task for a read.
    demand: Notify,
    closing: Notify,
    /// Has a receiver for each [`Share`].
    shares: watch::Sender<()>,
}

/// The use of a reader, which lasts while it has any.
#[derive(Clone, Debug)]
pub(super) struct Share {
    reader: Arc<Reader>,
    _counted: watch::Receiver<()>,
}

impl Share {
    /// Joins the client's reader of this queue, or starts one.
    pub fn of(client: &Client, keys: &QueueKeys, ttl: Option<Duration>) -> Result<Self> {
        let connections = client.connections()?;
        let subject = Subject {
            key_prefix: client.keys().key(b""),
            name: keys.name.clone(),
            ttl: ttl.unwrap_or(Session::DEFAULT_TTL),
            view_limit: client.view_limit,
        };

        let readers = connections.shared::<Readers>();
        let mut listed = readers.0.lock();
        let running = listed.get(&subject).filter(|reader| reader.is_usable()).cloned();
        let is_new = running.is_none();
        let reader = running.unwrap_or_else(|| {
            Arc::new(Reader {
                subject: subject.clone(),
                client: client.clone(),
                connections: connections.clone(),
                keys: keys.clone(),
                state: Mutex::default(),
                news: watch::Sender::new(()),
                demand: Notify::new(),
                closing: Notify::new(),
                shares: watch::Sender::new(()),
            })
        });
        // Under the lock, because the task takes it to decide that the reader is unused.
        let share = Self { _counted: reader.shares.subscribe(), reader: reader.clone() };
        reader.state.lock().was_joined = true;
        if is_new {
            listed.insert(subject, reader.clone());
            drop(listed);
            connections.handle.spawn(Task { reader, readers }.run());
        }
        Ok(share)
    }

    /// Waits until the shared session is open, and returns the batcher of its transactions.
    pub async fn batcher(&self) -> Result<Batcher> {
        let mut news = self.reader.news.subscribe();
        loop {
            let opened = {
                let state = self.reader.state.lock();
                state.failure.clone().map(Err).or_else(|| state.batcher.clone().map(Ok))
            };
            if let Some(opened) = opened {
                return opened;
            }
            let _ = news.changed().await;
        }
    }

    /// Waits for the oldest message that is due and free. Calls `on_idle` whenever the queue turns out to have none.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn next(&self, on_idle: impl Fn()) -> Result<Loan> {
        let Reader { client, keys, state, demand, .. } = &*self.reader;
        let mut news = self.reader.news.subscribe();
        let readable_key = prefix(&keys.name);
        loop {
            let now = client.checked_now_ms(readable_key.as_ref()).await?;
            let next = {
                let mut state = state.lock();
                if let Some(failure) = &state.failure {
                    return Err(failure.clone());
                }
                let next = state.head.next(now);
                state.was_asked = true;
                state.has_lent |= matches!(next, Next::Claim(_));
                state.wants_read = matches!(next, Next::Read);
                next
            };

            let sleep = match next {
                Next::Claim(message) => {
                    return Ok(Loan { share: self.clone(), message, outcome: Mutex::new(Outcome::Unused) });
                }
                Next::Read => {
                    demand.notify_one();
                    Duration::MAX
                }
                Next::Wait { due_ms } => {
                    on_idle();
                    let left_ms = due_ms.map(|due_ms| due_ms.saturating_sub(now).clamp(0, SLEEP_MAX_MS));
                    left_ms.map_or(Duration::MAX, |left_ms| Duration::from_millis(left_ms.unsigned_abs()))
                }
            };
            let _ = tokio::time::timeout(sleep, news.changed()).await;
        }
    }
}

/// A message that only one receiver of this client may try to claim. Dropping it reports the outcome.
#[derive(Debug)]
pub(super) struct Loan {
    share: Share,
    pub message: Candidate,
    outcome: Mutex<Outcome>,
}

impl Loan {
    pub fn record(&self, outcome: Outcome) {
        *self.outcome.lock() = outcome;
    }

    /// Records a successful claim, which counts as held until the result is dropped.
    pub fn claimed_by(&self, holder: &Waiter) -> Tenure {
        self.record(Outcome::Claimed { revision: holder.created });
        let claim = (holder.key.clone(), holder.created);
        self.share.reader.state.lock().held.insert(claim.clone());
        Tenure { share: self.share.clone(), claim }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let outcome = *self.outcome.get_mut();
        self.share.reader.update(|state| state.head.settle(&self.message, outcome));
    }
}

/// Keeps the reader from deleting a claim as an orphan.
#[derive(Debug)]
pub(super) struct Tenure {
    share: Share,
    claim: ClaimId,
}

impl Drop for Tenure {
    fn drop(&mut self) {
        self.share.reader.update(|state| {
            state.held.remove(&self.claim);
        });
    }
}

/// The sizes of the next read.
struct ReadSizes {
    /// Free messages of each kind.
    wanted: i64,
    /// The numbers of claims and attempts at the last read.
    claims: i64,
    attempts: i64,
}

impl Reader {
    fn is_usable(&self) -> bool {
        let state = self.state.lock();
        state.failure.is_none()
            && state.batcher.as_ref().is_none_or(|batcher| batcher.session().check().is_ok())
    }

    /// Changes the state, and wakes the waiting receivers if that concerns them.
    fn update(&self, change: impl FnOnce(&mut State)) {
        // A forked child may have inherited the lock in its locked state.
        if self.connections.is_forked() {
            return;
        }

        let mut state = self.state.lock();
        change(&mut state);
        let has_news = state.head.take_news();
        drop(state);
        if has_news {
            self.news.send_replace(());
        }
    }

    fn fail(&self, error: Error) {
        self.update(|state| {
            state.failure.get_or_insert(error);
            state.batcher = None;
            state.head.forget();
        });
    }

    /// Opens the session, and serves the receivers until it is over.
    async fn serve(&self) {
        let session = match self.client.session_with_ttl(Some(self.subject.ttl)).open_or_revoke().await {
            Ok(session) => session,
            Err(error) => return self.fail(error),
        };
        self.state.lock().batcher = Some(Batcher::start(session.clone()));
        self.news.send_replace(());

        let follow = async {
            let Err(error) = self.follow().await;
            self.fail(error);
        };
        tokio::select! {
            biased;
            why = session.lost() => self.fail(why),
            // The messages that are held after a failure still need the upkeep.
            _ = futures_util::future::join(follow, self.keep_up(&session)) => {}
        }
    }

    /// Reads the head whenever a receiver needs that, and applies the changes in between.
    async fn follow(&self) -> Result<Infallible> {
        catalog::record_queue(&self.client, &self.keys.name).await;
        let mut sizes = ReadSizes { wanted: READ_MIN, claims: 0, attempts: 0 };
        loop {
            self.until_read_is_wanted().await;
            let snapshot = self.read(&mut sizes).await?;
            let revision = snapshot.claims.header.revision;
            self.update(|state| {
                state.head.replace(&self.keys, &snapshot);
                state.wants_read = false;
            });
            drop(snapshot);

            tokio::select! {
                biased;
                () = self.until_read_is_wanted() => {}
                ended = self.apply_changes(revision) => ended?,
            }
        }
    }

    async fn until_read_is_wanted(&self) {
        while !self.state.lock().wants_read {
            self.demand.notified().await;
        }
    }

    /// Reads the oldest new messages, and the failed ones that are due soonest.
    async fn read(&self, sizes: &mut ReadSizes) -> Result<Snapshot> {
        let QueueKeys { items, claims, attempts, .. } = &self.keys;
        loop {
            // Claimed, lent and attempted messages are among the results, so read that many more.
            let lent = self.state.lock().head.lent() as i64;
            let limit = sizes.wanted + sizes.claims + lent;
            let oldest =
                items.all().keys_only().sort(SortBy::Mod, Order::Ascending).limit(limit + sizes.attempts);
            // The JSON of the attempts begins with `due_ms`, so sorting by value sorts by that time.
            let soonest = attempts.all().sort(SortBy::Value, Order::Ascending).limit(limit);
            let reads = [claims.all().keys_only(), attempts.all().keys_only(), oldest, soonest];

            let [claims, attempted, oldest, soonest] = match self.client.get_together(reads).await {
                // Another producer's ids may be huge.
                Err(error) if error.kind() == ErrorKind::ResourceExhausted && sizes.wanted > READ_MIN => {
                    sizes.wanted = READ_MIN;
                    continue;
                }
                responses => responses?,
            };
            let wanted = READ_MAX.min(sizes.wanted * READ_GROWTH);
            *sizes = ReadSizes { wanted, claims: claims.count, attempts: attempted.count };

            let taken = claims.count + lent;
            let lacks_new = oldest.more && oldest.kvs.len() as i64 <= taken + attempted.count;
            let lacks_failed = soonest.more && soonest.kvs.len() as i64 <= taken;
            if !lacks_new && !lacks_failed {
                return Ok(Snapshot { claims, attempted, oldest, soonest });
            }
        }
    }

    /// Applies the changes after `revision`, until the head needs a read.
    async fn apply_changes(&self, revision: i64) -> Result<()> {
        let mut changes = self.client.watch(Keys::prefix(prefix(&self.keys.name))).open_at(revision + 1)?;
        while self.state.lock().head.is_current() {
            match changes.next().await.ok_or_else(|| Error::closed("the watch"))? {
                Ok(batch) => self.update(|state| state.head.apply(&self.keys, batch.revision, &batch.events)),
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {
                    self.update(|state| state.head.forget());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Once in each TTL, drops a head that is unused or doubtful, and deletes orphaned claims.
    async fn keep_up(&self, session: &Session) -> Infallible {
        let mut suspects = HashSet::new();
        loop {
            tokio::time::sleep(session.ttl()).await;
            self.update(|state| {
                // While all receivers are busy for long, the changes of the queue are of no use.
                let is_unused = !std::mem::take(&mut state.was_asked) && self.news.is_closed();
                if is_unused { state.head.forget() } else { state.head.forget_if_doubtful() }
            });

            let has_lent = self.state.lock().has_lent;
            if has_lent && let Err(error) = self.delete_orphans(session, &mut suspects).await {
                tracing::debug!(%error, name = self.keys.name, "claims were not checked, will retry");
            }
        }
    }

    /// Deletes the session's claims that had no holder at the last call, and still have none.
    ///
    /// A delayed request or a failed release can leave such a claim, which would last as long as the shared session.
    async fn delete_orphans(&self, session: &Session, suspects: &mut HashSet<ClaimId>) -> Result<()> {
        // With the values, because newer stores omit the leases from a list of keys.
        let claims = self.client.get_bounded(self.keys.claims.all()).await?.kvs;
        let own = claims.iter().filter(|kv| kv.lease == session.lease());
        let mut unheld: HashSet<_> =
            own.map(|kv| (Bytes::copy_from_slice(&kv.key), kv.create_revision)).collect();
        unheld.retain(|claim| !self.state.lock().held.contains(claim));

        for (key, created) in unheld.intersection(suspects) {
            let is_same = Compare::create_revision(key.clone(), Is::Equal, *created);
            self.client
                .commit_idempotent(Txn::new().when(is_same).and_then(Delete::new(key.clone())))
                .await?;
        }
        *suspects = unheld;
        Ok(())
    }
}

/// The task of a reader. Dropping it ends the reader, also after a panic.
struct Task {
    reader: Arc<Reader>,
    readers: Arc<Readers>,
}

impl Task {
    async fn run(self) {
        tokio::select! {
            biased;
            () = self.until_unused() => {}
            () = Box::pin(self.reader.serve()) => {}
        }
    }

    async fn until_unused(&self) {
        let reader = &self.reader;
        let mut lingers = true;
        loop {
            reader.shares.closed().await;
            reader.state.lock().was_joined = false;
            if lingers {
                lingers = tokio::time::timeout(LINGER, reader.closing.notified()).await.is_err();
            }

            let mut listed = self.readers.0.lock();
            let was_joined = reader.state.lock().was_joined;
            if reader.shares.is_closed() && !was_joined {
                return Readers::remove(&mut listed, reader);
            }
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        Readers::remove(&mut self.readers.0.lock(), &self.reader);
        // Without a held message, this drops the session, which starts the revocation of its lease.
        self.reader.fail(Error::closed("the reader of the queue"));
        self.reader.state.lock().cleanup = None;
    }
}
