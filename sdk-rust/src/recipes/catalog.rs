//! The names and kinds of jobs, queues, groups, elections and contended locks, below one reserved prefix (M-15).
//!
//! A record is the empty key `.folkmoot/recipes/<name>/<kind>`. No recipe depends on its record, so a client without
//! permission to write it still works. Only a leader gives its record a value: see [`ElectionRecord`].

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::retry::{commit_with_retry, read_key, through_outages};
use super::waiter::{Waiter, until_deleted};
use crate::auth::{Access, Permission};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::identity::Process;
use crate::kv::{Compare, Delete, Get, Is, Keys, Put, Txn, TxnResponse};
use crate::outage::{is_explained, is_outage};
use crate::scan;
use crate::selection::SmallValues;
use crate::session::Session;

/// The reserved prefix, within the namespace of a client.
pub const CATALOG_PREFIX: &str = ".folkmoot/recipes/";
/// Begins the record of a leader whose event loop is blocked.
const STALL_PREFIX: &str = "stalled ";
/// The failure of a leader whose lease a neighbour revokes.
const PROCESS_DIED: &str = "its process has died";
/// Most records that a client remembers. If there are more, it forgets all.
const REMEMBERED_MAX: usize = 1024;
/// A record has at most a short reason and a process, but a later version may give it more.
const RECORD_BYTES_MAX: usize = 1024;
/// Time for which a waiter waits before it records its lock.
const LONG_WAIT: Duration = Duration::from_secs(5);
/// Waiters spread their requests for the record over this time for each key of the queue, up to a limit.
const SPREAD_PER_KEY: Duration = Duration::from_millis(100);
const SPREAD_MAX: Duration = Duration::from_secs(10 * 60);

/// A kind of recipe that records its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecipeKind {
    /// An election. It is recorded while the session of its leader lasts.
    Election,
    /// A scheduled job.
    Job,
    /// A lock, also a shared one. It is recorded while a waiter has waited for more than 5 s.
    Lock,
    /// A queue of messages.
    Queue,
    /// A group that shares partitions.
    Shards,
}

impl RecipeKind {
    const ALL: [Self; 5] = [Self::Election, Self::Job, Self::Lock, Self::Queue, Self::Shards];

    fn segment(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Job => "job",
            Self::Lock => "lock",
            Self::Queue => "queue",
            Self::Shards => "shards",
        }
    }

    /// Returns the key of the record of a recipe.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn key(self, name: &str) -> String {
        format!("{CATALOG_PREFIX}{name}/{}", self.segment())
    }
}

/// Returns the recipe of a record. If the record lies in a namespace, the name begins with that.
pub(super) fn parse(key: &[u8]) -> Option<(String, RecipeKind)> {
    let (namespace, record) = std::str::from_utf8(key).ok()?.split_once(CATALOG_PREFIX)?;
    let (name, segment) = record.rsplit_once('/')?;
    let kind = RecipeKind::ALL.into_iter().find(|kind| kind.segment() == segment)?;
    Some((format!("{namespace}{name}"), kind))
}

/// Returns the transaction that puts the record of a recipe, unless it exists.
fn create(name: &str, kind: RecipeKind) -> Txn {
    let key = kind.key(name);
    Txn::new().when(Compare::absent(&*key)).and_then(Put::new(&key, ""))
}

fn log_failure(name: &str, error: &Error) {
    if !is_explained(error) {
        tracing::info!(%error, name, "recipe was not recorded, so lists may omit it or call it a lock");
    }
}

/// Commits a transaction that puts the record `key` on the lease of `session`.
///
/// A keepalive needs permission to write each key of its lease, and so does the removal of such a key. While
/// authentication is off, the store accepts a record that would cost the session later. So the client checks the
/// permission.
async fn commit_leased(session: &Session, key: &[u8], txn: &Txn) -> Result<TxnResponse> {
    let connections = session.connections();
    if let Some(user) = connections.user()
        && connections.current_token().is_none()
    {
        let check = through_outages(|| may_write(session.client(), &user, key));
        // Boxed, because each leader would otherwise pay for the size of this future.
        if !Box::pin(session.unless_lost(check)).await? {
            let text = "no role would permit the record once authentication is enabled";
            let key = String::from_utf8_lossy(key);
            return Err(Error::new(ErrorKind::PermissionDenied, format!("{text} user={user:?} key={key:?}")));
        }
    }
    commit_with_retry(session, txn).await
}

/// Returns whether a role of `user` has permission to write `key`.
async fn may_write(client: &Client, user: &str, key: &[u8]) -> Result<bool> {
    let key = client.keys().key(key);
    let permits = |permission: &Permission| {
        let is_covered = match &permission.range_end[..] {
            b"" => key == permission.key,
            b"\0" => key >= permission.key,
            _ => key >= permission.key && key < permission.range_end,
        };
        is_covered && permission.access != Access::Read
    };

    let auth = client.auth();
    for role in auth.user_roles(user).await? {
        if role == "root" || auth.role_permissions(&role).await?.iter().any(permits) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The value of an election's record, which has two lines.
///
/// The first is the status: empty, the reason for a failure, or `stalled <milliseconds since 1970>`. The second is the
/// leader's process, since the leader's own key may hold any value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionRecord<'a> {
    /// The leader.
    pub process: Option<Process>,
    /// The time since which its event loop has been blocked.
    pub stalled_since_ms: Option<i64>,
    /// The reason why its work has failed.
    pub failure: Option<&'a [u8]>,
}

impl<'a> ElectionRecord<'a> {
    /// Decodes a record.
    pub fn parse(record: &'a [u8]) -> Self {
        let mut lines = record.split(|byte| *byte == b'\n');
        let status = lines.next().unwrap_or_default();
        let process = lines.next().and_then(Process::parse);

        let stall = std::str::from_utf8(status).ok().and_then(|status| status.strip_prefix(STALL_PREFIX));
        let stalled_since_ms = stall.and_then(|ms| ms.parse::<i64>().ok());
        let has_failed = !status.is_empty() && stalled_since_ms.is_none();
        Self { process, stalled_since_ms, failure: has_failed.then_some(status) }
    }

    /// Returns the record of `process` with this status.
    pub fn encode(status: &str, process: &str) -> String {
        format!("{}\n{process}", status.replace('\n', " "))
    }
}

fn record_of(leader: &Waiter, status: &str) -> String {
    ElectionRecord::encode(status, &leader.session.client().process())
}

/// Puts the record of an election, if `leader` still leads.
async fn put_election(leader: &Waiter, reason: &str) -> Result<TxnResponse> {
    let key = RecipeKind::Election.key(&leader.name);
    let put = Put::new(&key, record_of(leader, reason)).lease(leader.session.lease());
    commit_leased(&leader.session, key.as_bytes(), &Txn::new().when(leader.fence()).and_then(put)).await
}

/// Records a job or group, through the outages that its session survives.
pub(super) async fn record(session: &Session, name: &str, kind: RecipeKind) {
    if let Err(error) = commit_with_retry(session, &create(name, kind)).await {
        log_failure(name, &error);
    }
}

/// Records a queue. Each client does that only once, because a queue has many short calls.
pub(super) async fn record_queue(client: &Client, name: &str) {
    // No recipe depends on its record, and the queue's own request reports this error.
    let Ok(state) = client.process_state() else { return };
    let key = client.keys().key(name.as_bytes());
    if state.catalogued.lock().contains(&key) {
        return;
    }

    match client.commit_idempotent(create(name, RecipeKind::Queue)).await {
        Ok(_) => {}
        // The next call tries again.
        Err(error) if is_outage(&error) => return,
        Err(error) => log_failure(name, &error),
    }

    let mut remembered = state.catalogued.lock();
    if remembered.len() >= REMEMBERED_MAX {
        remembered.clear();
    }
    remembered.insert(key);
}

/// Records an election on the lease of its leader. Fails only if the leadership is lost.
///
/// An election has no other lasting key, so a lasting record would pile up for names that are used once.
pub(super) async fn record_leader(leader: &Waiter) -> Result<()> {
    match put_election(leader, "").await {
        Ok(response) if !response.succeeded => return Err(leader.missing_key()),
        Ok(_) => {}
        Err(error) => log_failure(&leader.name, &error),
    }
    leader.check()
}

/// Leaves the reason of a leader's failure in its record, so that its resignation does not look like an orderly end.
pub(super) async fn record_failure(leader: &Waiter, reason: &str) {
    // Boxed, because each leader would otherwise pay for the size of this future.
    if let Err(error) = Box::pin(put_election(leader, reason)).await {
        tracing::debug!(%error, name = %leader.name, "failure of the leader was not recorded");
    }
}

/// Leaves a failure in the record of the election `name` if its dead leader had `lease`, so that the revocation does not
/// look like a resignation. Fails only during an outage.
pub(super) async fn record_death(client: &Client, name: &str, lease: i64) -> Result<()> {
    let key = RecipeKind::Election.key(name);
    let recorded = async {
        let response = client.get(Get::new(key.as_str())).await?;
        let Some(kv) = response.first().filter(|kv| kv.lease == lease) else { return Ok(()) };
        let ElectionRecord { process, failure: None, .. } = ElectionRecord::parse(&kv.value) else {
            return Ok(());
        };

        let process = process.map(|process| process.to_string()).unwrap_or_default();
        let put = Put::new(&key, ElectionRecord::encode(PROCESS_DIED, &process)).lease(lease);
        let txn = Txn::new().when(Compare::mod_revision(&*key, Is::Equal, kv.mod_revision)).and_then(put);
        client.commit_idempotent(txn).await.map(drop)
    };

    let outcome: Result<()> = recorded.await;
    match outcome {
        Err(error) if !is_outage(&error) => {
            tracing::debug!(%error, name, "death of the leader was not recorded");
            Ok(())
        }
        outcome => outcome,
    }
}

/// Changes the start of the stall in a leader's record. Leaves a failure or the record of a successor alone.
pub(super) async fn record_stall(leader: &Waiter, old_ms: Option<i64>, new_ms: Option<i64>) -> Result<()> {
    let encode = |since_ms: Option<i64>| {
        let status = since_ms.map(|ms| format!("{STALL_PREFIX}{ms}")).unwrap_or_default();
        record_of(leader, &status)
    };
    let key = RecipeKind::Election.key(&leader.name);
    let lease = leader.session.lease();

    // Not fenced, because the record outlasts a leader that resigns and keeps its session.
    let txn = Txn::new()
        .when(Compare::lease(&*key, Is::Equal, lease))
        .when(Compare::value(&*key, Is::Equal, encode(old_ms)))
        .and_then(Put::new(&key, encode(new_ms)).lease(lease));
    commit_with_retry(&leader.session, &txn).await.map(drop)
}

/// Returns the start of the stall that the record of an election reports, in milliseconds since 1970.
pub fn stalled_since_ms(record: &[u8]) -> Option<i64> {
    ElectionRecord::parse(record).stalled_since_ms
}

/// Keeps a lock recorded from [`LONG_WAIT`] after the first poll until the future is dropped. `queue_keys` is the
/// length of its queue.
///
/// One waiter holds the record on its lease, and the others watch it. After its deletion, the first one whose random
/// delay ends writes it again. That waiter is rarely the next holder, so a long queue causes few writes.
pub(super) async fn record_long_wait(session: &Session, name: &str, queue_keys: i64) -> Infallible {
    tokio::time::sleep(LONG_WAIT).await;

    let spread = SPREAD_PER_KEY.saturating_mul(u32::try_from(queue_keys).unwrap_or(u32::MAX)).min(SPREAD_MAX);
    let mut record = LockRecord { session, key: RecipeKind::Lock.key(name).into(), may_be_own: false };
    loop {
        tokio::time::sleep(spread.mul_f64(rand::random())).await;
        // Boxed, because each waiter would otherwise pay for the size of this future.
        match Box::pin(record.until_missing()).await {
            Ok(()) => {}
            // The watch may have missed the deletion, so the record is read again.
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
            Err(error) => {
                tracing::debug!(%error, name, "lock was not recorded, so the list of problems omits it");
                return std::future::pending().await;
            }
        }
    }
}

/// One waiter's part in the record of a lock. Dropping it deletes the record, if that is on the waiter's lease: a
/// session may last long, and wait for many names.
struct LockRecord<'a> {
    session: &'a Session,
    key: Bytes,
    may_be_own: bool,
}

impl LockRecord<'_> {
    /// Writes the record unless it exists, and waits until it is deleted.
    async fn until_missing(&mut self) -> Result<()> {
        let session = self.session;
        let existing = read_key(session, &self.key).await?;
        let mut revision = existing.header.revision;

        if existing.kvs.is_empty() {
            // Set before the put, which may be applied although this future is dropped.
            self.may_be_own = true;
            let put = Put::new(&self.key, "").lease(session.lease());
            let create = Txn::new().when(Compare::absent(self.key.clone())).and_then(put);
            revision = commit_leased(session, &self.key, &create).await?.header.revision;
        }

        let watch = session.client().watch(Keys::from(self.key.clone())).no_puts();
        let mut deletions = watch.open_at(revision + 1)?;
        until_deleted(&mut deletions).await
    }
}

impl Drop for LockRecord<'_> {
    fn drop(&mut self) {
        if !self.may_be_own || self.session.connections().is_forked() {
            return;
        }

        let is_own = Compare::lease(self.key.clone(), Is::Equal, self.session.lease());
        let delete = Txn::new().when(is_own).and_then(Delete::new(self.key.clone()));
        let client = self.session.client().clone();
        self.session.connections().handle.spawn(async move {
            // If the deletion fails, the record ends with the session.
            let _ = client.commit_idempotent(delete).await;
        });
    }
}

impl Client {
    /// Returns the names and kinds of the recorded recipes whose names begin with `prefix`.
    ///
    /// Reads only their records, so it omits the recipes of clients that may not write one.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn recipes(&self, prefix: &str) -> Result<Vec<(String, RecipeKind)>> {
        let keys = Keys::prefix(format!("{CATALOG_PREFIX}{prefix}"));
        let small = SmallValues { prefix_bytes: CATALOG_PREFIX.len(), value_bytes_max: RECORD_BYTES_MAX };
        let records = scan::read(self, &keys, Some(Arc::new(small)), 0).await?;

        let is_listed = |name: &str| name.starts_with(prefix) && super::keys::check_stored_name(name).is_ok();
        let recipes = records.values().filter_map(|kv| parse(&kv.key));
        Ok(recipes.filter(|(name, _)| is_listed(name)).collect())
    }
}
