//! Consul's keys, sessions and locks, kept in the store (decision 71).
//!
//! Invariants:
//! - A request is one transaction of the store, which compares the revisions that were read. The agent's memory
//!   decides no result, so several agents can serve one prefix, and any of them can restart.
//! - A lock whose session has ended is released before a request sees its key.
//! - A write is sent again only if the store has certainly not applied it.

pub mod bulk;
mod changes;
mod conditions;
mod contact;
pub mod history;
pub mod layout;
mod leave;
mod live;
pub mod operations;
mod plan;
mod release;
mod sessions;
pub mod snapshot;
pub mod tree;
mod trouble;
mod upkeep;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use folkmoot_client::{Client, ErrorKind, Txn, TxnResponse};
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, watch};
use tokio::time::{Instant, sleep, sleep_until};

pub use self::changes::Changes;
use self::conditions::{Guard, conditions};
use self::layout::{Folder, Session};
use self::live::Live;
use self::operations::{Commit, Operation, Outcome, Refusal, Verb, evaluate};
use self::snapshot::{LoadError, Selection, Snapshot};
use self::trouble::Trouble;
use super::nesting::is_conflict;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::limits::{FairQueue, Permit, Tenant, Width, family};
use crate::local::LocalServices;
use crate::metrics::KV_CONFLICTS;

/// A request waits this long for the store, as it waits for a leader in Consul.
pub const HOLD_TIME: Duration = Duration::from_secs(7);
/// The time of a request while the agent is cut off. The store may just have returned.
const CUT_OFF_HOLD_TIME: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The random pause after a conflict with another writer.
const CONFLICT_PAUSE_MAX: Duration = Duration::from_millis(10);
/// A snapshot is large if it takes more than this fraction (1/n) of the memory for keys.
const LARGE_DIVISOR: usize = 64;
const LARGE_SNAPSHOTS: Width = Width { subject: 1, tenant: 2, all: 3 };
const READS: Width = Width { subject: 8, tenant: 24, all: 32 };
const PAGES: Width = Width { subject: 8, tenant: 12, all: 16 };
const WRITES: Width = Width { subject: 16, tenant: 48, all: 64 };
/// Renewals have their own queue, so that no other flood can end a session.
const RENEWALS: Width = Width { subject: 2, tenant: 24, all: 32 };

/// The client of a request, and its time.
pub struct Caller {
    tenant: Tenant,
    /// The prefixes of the keys that the client may write.
    write_prefixes: Vec<String>,
    /// Requests with different subjects wait in different queues.
    subject: String,
    start: Instant,
    time_max: Duration,
    /// The attempts that have lost against other writers.
    conflicts: AtomicU32,
    is_cut_off: watch::Receiver<bool>,
}

impl Caller {
    pub fn with_write_prefixes(self, prefixes: &[String]) -> Self {
        Self { write_prefixes: prefixes.to_vec(), ..self }
    }

    /// Replaces [`HOLD_TIME`]. The request still fails early once the agent is cut off from the store.
    pub fn with_time_max(self, time_max: Duration) -> Self {
        Self { time_max, ..self }
    }

    /// Returns the share that a session of this client counts towards, if the client has a token.
    fn token_share(&self) -> Option<u64> {
        let Tenant::Token(token) = self.tenant else { return None };
        Some(token.into())
    }

    /// Fails unless the client created the session, or may write all keys that its creator could. Such a client could
    /// delete the session's locks anyway, and this lets a rotated token keep its sessions.
    fn require_access_to(&self, session: &Session) -> Result<()> {
        let may_write = |prefix: &String| self.write_prefixes.iter().any(|own| prefix.starts_with(own));
        let is_creator = self.token_share() == Some(session.share);
        if is_creator || session.write_prefixes.iter().all(may_write) {
            return Ok(());
        }
        Err(Error::forbidden(
            "permission denied, the session belongs to a token with other write scopes, create your own",
        ))
    }

    /// Runs a step that does not apply the client's change, and fails when the time of the request is over.
    pub async fn in_time<T>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        let cut_off = async {
            sleep_until(self.start + CUT_OFF_HOLD_TIME).await;
            let _ = self.is_cut_off.clone().wait_for(|is_cut_off| *is_cut_off).await;
        };
        tokio::select! {
            result = step => return result,
            () = sleep_until(self.start + self.time_max) => {}
            () = cut_off => {}
        }

        let conflicts = self.conflicts.load(Relaxed);
        if conflicts > 1 && !*self.is_cut_off.borrow() {
            return Err(Error::internal(format!(
                "other writers keep changing the keys, the request had no effect, retry later conflicts={conflicts}"
            )));
        }
        Err(Error::internal("store unreachable or busy, the request had no effect, retry later"))
    }

    async fn permit(&self, queue: &FairQueue, subject: &str) -> Result<Permit> {
        self.in_time(async { Ok(queue.acquire(&self.tenant, subject).await) }).await
    }

    /// Repeats a call that may safely run twice, until it gets an answer.
    async fn retry<T, F>(&self, call: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = folkmoot_client::Result<T>>,
    {
        let attempts = async {
            loop {
                match call().await {
                    Err(error) if is_transient(&error) => sleep(RETRY_PAUSE).await,
                    result => return result.map_err(store_error),
                }
            }
        };
        self.in_time(Box::pin(attempts)).await
    }
}

fn is_transient(error: &folkmoot_client::Error) -> bool {
    use ErrorKind::{Ambiguous, ClusterReset, DeadlineExceeded, Unavailable};
    matches!(error.kind(), Ambiguous | ClusterReset | DeadlineExceeded | Unavailable)
}

/// Converts an error of the store. An outage gets status 500, the only one after which Consul's clients retry.
fn store_error(error: folkmoot_client::Error) -> Error {
    let error = Error::from(error);
    match error.status {
        StatusCode::SERVICE_UNAVAILABLE => Error::internal(error.to_string()),
        StatusCode::INSUFFICIENT_STORAGE => {
            Error::new(error.status, format!("the store is full, delete keys or raise its quota: {error}"))
        }
        _ => error,
    }
}

/// Converts the store's refusal of a write, and names the setting if the write was too large for it.
fn write_error(error: folkmoot_client::Error) -> Error {
    let flag = if error.kind() == ErrorKind::TooManyOps {
        "--max-txn-ops"
    } else if ["request is too large", "larger than max"].iter().any(|text| error.message().contains(text)) {
        "--max-request-bytes"
    } else {
        return store_error(error);
    };
    let text = format!("the write is too large for the store, split it or raise {flag} on all members");
    Error::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}

pub fn unread_results() -> Error {
    Error::internal("the transaction has been applied, but its results could not be read")
}

/// The last attempt to apply operations.
struct Attempt {
    snapshot: Snapshot,
    outcome: Outcome,
    guard: Guard,
    /// `None` if there was nothing to write.
    response: Option<TxnResponse>,
}

/// The keys and sessions below `--kv-prefix`.
pub struct Store {
    pub changes: watch::Sender<Changes>,
    /// Adds `--kv-prefix` to all keys.
    client: Client,
    local: Arc<LocalServices>,
    node_ttl: Duration,
    snapshot_bytes_max: usize,
    is_cut_off: watch::Sender<bool>,
    live: Mutex<Live>,
    /// The session id for each lease that this process has granted for one.
    session_leases: Mutex<HashMap<i64, String>>,
    /// Starts a sweep of this node's sessions and locks.
    sweep_due: Notify,
    /// Each creation of a session holds a read lock, so that none ends after the node has left.
    has_departed: RwLock<bool>,
    reads: FairQueue,
    pages: FairQueue,
    writes: FairQueue,
    renewals: FairQueue,
    large_snapshots: FairQueue,
}

impl Store {
    /// Returns `None` without `--kv-writes`.
    pub fn new(config: &Config, client: &Client, local: &Arc<LocalServices>) -> Option<Self> {
        let prefix = config.kv_prefix.as_ref().filter(|_| config.kv_writes)?;
        Some(Self {
            changes: watch::Sender::default(),
            client: client.namespace(prefix),
            local: local.clone(),
            node_ttl: Duration::from_secs(config.ttl),
            snapshot_bytes_max: config.budget().keys_bytes,
            is_cut_off: watch::Sender::default(),
            live: Mutex::default(),
            session_leases: Mutex::default(),
            sweep_due: Notify::new(),
            has_departed: RwLock::default(),
            reads: FairQueue::new(READS),
            pages: FairQueue::new(PAGES),
            writes: FairQueue::new(WRITES),
            renewals: FairQueue::new(RENEWALS),
            large_snapshots: FairQueue::new(LARGE_SNAPSHOTS),
        })
    }

    /// Starts the time of a request for a key or a session. Each top-level folder is one subject.
    pub fn caller(&self, tenant: Tenant, name: &str) -> Caller {
        let subject = family(name.split('/').next().unwrap_or_default()).to_owned();
        Caller {
            tenant,
            write_prefixes: Vec::new(),
            subject,
            start: Instant::now(),
            time_max: HOLD_TIME,
            conflicts: AtomicU32::new(0),
            is_cut_off: self.is_cut_off.subscribe(),
        }
    }

    /// Reads the current records.
    pub async fn read(&self, caller: &Caller, selection: &Selection) -> Result<Snapshot> {
        let _permit = caller.permit(&self.reads, &caller.subject).await?;
        caller.in_time(Box::pin(self.load_without_orphans(caller, selection))).await
    }

    /// Applies one operation, or returns why it is refused.
    pub async fn write(&self, caller: &Caller, operation: &Operation) -> Result<Option<Refusal>> {
        let _permit = caller.permit(&self.writes, &caller.subject).await?;
        let attempt = self.apply(caller, std::slice::from_ref(operation), Guard::Effect).await?;
        Ok(attempt.outcome.refusals.first().map(|(_, refusal)| *refusal))
    }

    /// Applies all operations or none. Also returns the snapshot from which the rows come.
    pub async fn transact(&self, caller: &Caller, operations: &[Operation]) -> Result<(Outcome, Snapshot)> {
        let selection = operations::selection(operations);
        if !operations.iter().any(|operation| operation.verb.is_write()) {
            let snapshot = self.read(caller, &selection).await?;
            return Ok((evaluate(&snapshot, operations, &Commit::PLANNED), snapshot));
        }

        let _permit = caller.permit(&self.writes, &caller.subject).await?;
        let Attempt { snapshot, outcome, guard, response } =
            self.apply(caller, operations, Guard::Rows).await?;
        let Some(response) = response else { return Ok((outcome, snapshot)) };
        let revision = response.header.revision;
        let before_commit = revision - i64::from(plan::has_changed(&response));
        let mut commit = Commit { index: revision.unsigned_abs(), ..Commit::PLANNED };

        // No condition can guard a tree against deletions.
        let reads_tree = operations.iter().any(|operation| operation.verb == Verb::GetTree);
        let has_guarded_rows = guard == Guard::Rows && !reads_tree;
        if has_guarded_rows || before_commit == snapshot.revision {
            return Ok((evaluate(&snapshot, operations, &commit), snapshot));
        }

        // The keys are read again, as the commit has found them.
        let read_at = snapshot.revision;
        drop((snapshot, outcome.rows));
        let reload = tokio::time::timeout(HOLD_TIME, Box::pin(self.load(caller, &selection, before_commit)));
        let Ok(Ok(found)) = reload.await else {
            return Err(unread_results());
        };
        let written = outcome.effect.keys.into_keys();
        commit.overwritten =
            written.filter(|name| found.modified_at(Folder::Values, name) > read_at).collect();
        Ok((evaluate(&found, operations, &commit), found))
    }

    /// Reads, evaluates and commits, until that succeeds or is refused. Only the first attempt uses `guard`.
    async fn apply(&self, caller: &Caller, operations: &[Operation], mut guard: Guard) -> Result<Attempt> {
        let selection = operations::selection(operations);
        loop {
            let snapshot = caller.in_time(Box::pin(self.load_without_orphans(caller, &selection))).await?;
            // A lock counts towards the share of its session's creator.
            let locks = operations.iter().filter(|operation| operation.verb == Verb::Lock);
            for session in locks.filter_map(|lock| snapshot.session(&lock.session)) {
                caller.require_access_to(&session)?;
            }

            let outcome = evaluate(&snapshot, operations, &Commit::PLANNED);
            if !outcome.refusals.is_empty() || outcome.effect.is_empty() {
                return Ok(Attempt { snapshot, outcome, guard, response: None });
            }
            self.admit_locks(&snapshot, &outcome)?;

            let conditions = conditions(&snapshot, operations, &outcome.effect, guard);
            let transaction = plan::transaction(&snapshot, &outcome.effect, conditions);
            if let Some(response) = self.commit(caller, transaction).await? {
                if plan::has_changed(&response) {
                    self.catch_up(response.header.revision).await;
                }
                return Ok(Attempt { snapshot, outcome, guard, response: Some(response) });
            }
            guard = Guard::Effect;
        }
    }

    /// Fails if a new lock exceeds the share of its session's creator.
    fn admit_locks(&self, snapshot: &Snapshot, outcome: &Outcome) -> Result<()> {
        for (name, entry) in &outcome.effect.keys {
            if let Some(lock) = entry.as_ref().and_then(|entry| entry.lock.as_ref())
                && snapshot.record(Folder::Locks, name).is_none()
            {
                self.live.lock().admit(lock.share)?;
            }
        }
        Ok(())
    }

    /// Makes one attempt at a transaction. Returns `None`, after a pause, if it was not applied and another attempt may succeed.
    async fn commit(&self, caller: &Caller, transaction: Txn) -> Result<Option<TxnResponse>> {
        let note_conflict = || {
            KV_CONFLICTS.add(1);
            caller.conflicts.fetch_add(1, Relaxed);
            CONFLICT_PAUSE_MAX.mul_f64(rand::random())
        };
        let pause = match Box::pin(self.client.commit(transaction)).await {
            Ok(response) if response.succeeded => return Ok(Some(response)),
            Ok(_) => note_conflict(),
            Err(error) if is_conflict(&error) => note_conflict(),
            Err(error) if error.maybe_applied() || error.kind() == ErrorKind::ClusterReset => {
                return Err(Error::internal(format!(
                    "no response from the store, the write may have been applied, read it to find out error={}",
                    error.code()
                )));
            }
            Err(error) if is_transient(&error) || error.kind() == ErrorKind::LeaseNotFound => RETRY_PAUSE,
            Err(error) => return Err(write_error(error)),
        };
        sleep(pause).await;
        Ok(None)
    }

    /// Reads the current records, after releasing the locks of ended sessions among them.
    async fn load_without_orphans(&self, caller: &Caller, selection: &Selection) -> Result<Snapshot> {
        loop {
            let snapshot = self.load(caller, selection, 0).await?;
            let orphans = snapshot.orphans();
            if orphans.is_empty() {
                return Ok(snapshot);
            }

            drop(snapshot);
            match self.release_all(caller, orphans).await {
                // A full store must still serve reads and deletions. The locks stay held, which is safe.
                Err(error) if error.status == StatusCode::INSUFFICIENT_STORAGE => {
                    return self.load(caller, selection, 0).await;
                }
                released => released?,
            }
        }
    }

    /// Reads records at a revision, or with 0 at the current one. The caller limits the time.
    async fn load(&self, caller: &Caller, selection: &Selection, revision: i64) -> Result<Snapshot> {
        let mut permit = None;
        let mut bytes_max = self.snapshot_bytes_max / LARGE_DIVISOR;
        loop {
            match Box::pin(Snapshot::load(&self.client, selection, revision, bytes_max)).await {
                Ok(mut snapshot) => {
                    snapshot.permit = permit;
                    return Ok(snapshot);
                }
                Err(LoadError::TooLarge) if permit.is_none() => {
                    permit = Some(self.large_snapshots.acquire(&caller.tenant, &caller.subject).await);
                    bytes_max = self.snapshot_bytes_max;
                }
                Err(LoadError::TooLarge) => {
                    return Err(Error::invalid(format!(
                        "the keys exceed the limit of one request, select fewer or raise --max-memory-bytes \
                         limit_bytes={bytes_max}"
                    )));
                }
                Err(LoadError::Store(error)) => {
                    let is_superseded = revision == 0 && matches!(error.kind(), ErrorKind::Compacted { .. });
                    if !is_transient(&error) && !is_superseded {
                        return Err(store_error(error));
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}
