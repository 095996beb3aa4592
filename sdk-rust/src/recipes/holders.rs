//! Finds the holders of all recipes in a store, by the names of their keys. The key of a contender or of a replica ends
//! with its own lease, also that of another etcd client.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::admission::{admits, limit_of};
use super::catalog::{self, RecipeKind};
use super::keys;
use super::mutex::Contender;
use super::state::{KeyAt, RecipeState, exactly, excerpt, key_bytes};
use crate::client::Client;
use crate::environments;
use crate::error::Result;
use crate::kv::{Get, GetOptions, GetResponse, KeyValue, Keys, Order, SortBy};
use crate::pages::{Pages, too_large};
use crate::table::ENTRY_BYTES;
use crate::transport::read_limit::{is_over_limit, limit_reads};

const CONCURRENT_READS: usize = 8;
/// Most bytes that are read for one name: about 20,000 waiters.
const QUEUE_BYTES_MAX: usize = 2 << 20;
/// A list shows this much of a contender's value.
const OWNER_BYTES_MAX: usize = 4096;
/// Each holder of a shared lock repeats its waiters. Those after the first together repeat at most this many bytes.
const REPEATED_BYTES_MAX: usize = 4 << 20;
/// Most earlier waiters whose departure is looked up, and most versions of each.
const LOOKUPS_MAX: u32 = 16;
/// Most holders that the summary of a shared lock recognises. Further ones count as waiters.
const HOLDERS_MAX: i64 = 1024;

/// One holder of a lock or of another recipe.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct LockStatus {
    /// Name of the recipe. A partition is named `NAME/INDEX`.
    pub name: String,
    /// The holder or leader. It is empty, with lease 0, for an idle job and for a double barrier that is not full yet.
    pub holder: Contender,
    /// Time at which it became a holder, in milliseconds since 1970; `None` on etcd. If that part of the history is
    /// compacted, this is the time at which it joined the queue.
    pub since_ms: Option<i64>,
    /// The contenders that wait, in the order of the queue. For a job: the idle replicas, with their schedule as owner.
    pub waiters: Vec<Contender>,
    /// `lock`, `election`, `read`, `write`, `semaphore`, `job`, `partition`, `message` or `barrier`. An election of
    /// another etcd client is a `lock`. With `blocked`, the waiters wait for a key that is no contender: the holder
    /// has lease 0, and the name of that key as its owner.
    pub kind: String,
}

/// Returns one row of the list, without a start time. A missing holder becomes an empty one with lease 0.
fn status(kind: &str, name: &str, holder: Option<Contender>, waiters: &[Contender]) -> LockStatus {
    let holder =
        holder.unwrap_or(Contender { key: Bytes::new(), owner: Bytes::new(), lease: 0, revision: 0 });
    LockStatus { name: name.into(), holder, since_ms: None, waiters: waiters.into(), kind: kind.into() }
}

/// Copies a contender out of its response, which a slice would keep alive.
fn contender(mut kv: KeyValue) -> Contender {
    kv.value.truncate(OWNER_BYTES_MAX);
    kv.detached().into()
}

fn contender_bytes(contender: &Contender) -> usize {
    ENTRY_BYTES + contender.key.len() + contender.owner.len()
}

fn status_bytes(lock: &LockStatus) -> usize {
    lock.name.len() + lock.waiters.iter().chain([&lock.holder]).map(contender_bytes).sum::<usize>()
}

/// Splits a key into its folder and its last segment.
fn split(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key).ok()?.rsplit_once('/')
}

/// Returns the lease that the last segment of a key names in hex; `None` if it is not a lease id.
fn lease_in(key: &[u8]) -> Option<i64> {
    i64::from_str_radix(split(key)?.1, 16).ok().filter(|lease| *lease != 0)
}

/// Returns the name and the kind of the lock that has a key in `folder`.
fn lock_of(folder: &str) -> (&str, &str) {
    match folder.rsplit_once('/').filter(|(name, _)| !name.is_empty()) {
        Some((name, kind @ ("read" | "write"))) => (name, kind),
        Some((name, mode)) if mode.strip_prefix("limit-").is_some_and(is_count) => (name, "semaphore"),
        _ => (folder, "lock"),
    }
}

fn is_count(value: &str) -> bool {
    value.parse::<u32>().is_ok()
}

/// Distinguishes a schedule from `instance:pid`, because the name of a lock may end with `/members`, too.
fn is_schedule(value: &str) -> bool {
    let Some(word) = value.split_whitespace().next() else { return false };
    let begins_like_schedule = word.starts_with(|first: char| first.is_ascii_digit() || "*@".contains(first));
    begins_like_schedule && !word.contains(':')
}

/// Returns whether `contender` holds the lock `name`, given the keys `ahead` of it. Each key states its limit of
/// holders after `<name>/`.
fn is_admitted(name: &str, contender: &Contender, ahead: &[Contender]) -> bool {
    let limit = |entry: &Contender| limit_of(&entry.key[name.len() + 1..]);
    admits(limit(contender), ahead.iter().map(limit))
}

/// Returns a row for each holder in `queue`, which is sorted oldest first. Each row lists the waiters, until their
/// copies reach [`REPEATED_BYTES_MAX`].
fn admitted(name: &str, queue: &[Contender]) -> Vec<LockStatus> {
    // A contender behind one that waits also waits, so a binary search finds the first waiter.
    let positions = Vec::from_iter(0..queue.len());
    let holder_count = positions.partition_point(|&at| is_admitted(name, &queue[at], &queue[..at]));
    let (holders, waiters) = queue.split_at(holder_count);

    let waiters_bytes: usize = waiters.iter().map(contender_bytes).sum();
    let repeats_max = REPEATED_BYTES_MAX / waiters_bytes.max(1);
    let describe = |(index, holder): (usize, &Contender)| {
        let kind = split(&holder.key).map_or("lock", |(folder, _)| lock_of(folder).1);
        let shown_waiters = if index <= repeats_max { waiters } else { &[] };
        status(kind, name, Some(holder.clone()), shown_waiters)
    };
    holders.iter().enumerate().map(describe).collect()
}

/// Reports a queue whose first contender waits for one of the `others`, the keys that are no contenders.
///
/// Returns `None` if the queue is empty, or if none of them blocks it. Both lists are sorted oldest first.
fn blocked(name: &str, queue: &[Contender], others: &[Contender]) -> Option<LockStatus> {
    let first = queue.first()?;
    let count_ahead = others.partition_point(|other| other.revision < first.revision);
    let ahead = &others[..count_ahead];
    let oldest = ahead.first()?;
    if is_admitted(name, first, ahead) {
        return None;
    }

    // Only the name of the key is shown, because its value may be a secret.
    let holder = Contender { key: Bytes::new(), owner: oldest.key.clone(), lease: 0, revision: 0 };
    Some(status("blocked", name, Some(holder), queue))
}

/// The summary of a lock, for the list of problems.
#[derive(Clone, Debug, Default)]
pub struct LockState {
    /// Number of admitted keys.
    pub holders: u64,
    /// Number of the keys behind them.
    pub waiters: u64,
    /// The creation of the key of the holder that was admitted last.
    pub newest_holder: Option<KeyAt>,
    /// The creation of the key with which the waiters reached [`Self::LONG_QUEUE`].
    pub long_since: Option<KeyAt>,
}

impl LockState {
    /// Number of waiters from which a queue counts as long.
    pub const LONG_QUEUE: usize = 20;
}

impl RecipeState for LockState {
    fn reads(name: &str) -> Result<Vec<Get>> {
        let queue = Get::prefix(keys::prefix(name)).keys_only();
        Ok(vec![queue.sort(SortBy::Create, Order::Ascending).limit(HOLDERS_MAX)])
    }

    fn parse(name: &str, responses: &[&GetResponse]) -> Result<Self> {
        let [queue] = exactly(responses)?;
        // Each key below the name counts, as it does for a waiter.
        let limit = |kv: &KeyValue| limit_of(kv.key.get(name.len() + 1..).unwrap_or_default());
        let limits: Vec<_> = queue.kvs.iter().map(limit).collect();

        // The holders are the front of the queue, so a binary search finds the first waiter.
        let positions = Vec::from_iter(0..limits.len());
        let holders = positions.partition_point(|&at| admits(limits[at], limits[..at].iter().copied()));

        Ok(Self {
            holders: holders as u64,
            waiters: queue.count.unsigned_abs().saturating_sub(holders as u64),
            newest_holder: queue.kvs[..holders].last().map(KeyAt::created),
            long_since: queue.kvs.get(holders + Self::LONG_QUEUE - 1).map(KeyAt::created),
        })
    }

    fn heap_bytes(&self) -> usize {
        key_bytes([&self.newest_holder, &self.long_since])
    }
}

/// The moment at which a contender became a holder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The description of the holder, or else its key.
    pub owner: String,
    /// Revision at which it joined, or at which a departure admitted it.
    pub revision: i64,
    /// In milliseconds since 1970; `None` on etcd.
    pub time_ms: Option<i64>,
}

/// The deletion of the key of an earlier waiter. Departures sort by revision.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Departure {
    revision: i64,
    time_ms: Option<i64>,
    lease: i64,
}

/// The result of reading the names of keys.
#[derive(Default)]
struct Scan {
    /// The folders that may contain contenders, replicas or claims of messages.
    folders: BTreeSet<String>,
    /// The keys of the records of elections, by name. They may lie in any namespace.
    elections: HashMap<String, Bytes>,
    /// The names with a folder `claims`. They are queues if a folder `items` follows.
    with_claims: HashSet<String>,
}

impl Scan {
    /// Notes the recipe that a key belongs to, if any. Returns whether the scan has grown by an entry, which the caller
    /// counts against its memory limit. `is_alive` returns whether a lease exists.
    fn add(&mut self, kv: &KeyValue, is_alive: impl Fn(i64) -> bool) -> bool {
        let Some((folder, _)) = split(&kv.key) else { return false };

        let mut has_grown = false;
        // The key of a contender ends with its lease. A list of keys may omit `kv.lease`, so any live lease counts.
        if lease_in(&kv.key).is_some_and(|lease| kv.lease == lease || is_alive(lease)) {
            has_grown |= self.folders.insert(lock_of(folder).0.to_owned());
        }
        if let Some((name, RecipeKind::Election)) = catalog::parse(&kv.key) {
            has_grown |= self.elections.insert(name, Bytes::copy_from_slice(&kv.key)).is_none();
        }

        // A folder `claims` belongs to a message queue only if it has a sibling `items`, whose keys sort later.
        if let Some(name) = folder.strip_suffix("/claims") {
            has_grown |= self.with_claims.insert(name.to_owned());
        }
        if let Some(name) = folder.strip_suffix("/items")
            && self.with_claims.remove(name)
        {
            self.folders.insert(format!("{name}/claims"));
        }
        has_grown
    }
}

impl Client {
    /// Returns each holder of a lock, election, semaphore, job, partition, message or double barrier whose name begins
    /// with `prefix`. Reads the names of all keys with it, except those of other environments.
    ///
    /// A name with more than 2 MiB of keys has one row of the kind `oversized`, without holder and waiters.
    ///
    /// # Errors
    /// [`ResourceExhausted`](crate::ErrorKind::ResourceExhausted) if the list exceeds 32 MiB.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockStatus>> {
        let (first, end) = Keys::prefix(prefix).bounds();
        let (skipped, after) = Keys::prefix(environments::PREFIX).bounds();
        let ranges = if skipped.len() > prefix.len() && skipped.starts_with(prefix.as_bytes()) {
            vec![Keys { key: first, end: skipped }, Keys { key: after, end }]
        } else {
            vec![Keys::prefix(prefix)]
        };
        self.locks_in(ranges, usize::MAX).await
    }

    /// As [`Client::locks`], for the first `limit` holders with keys in `ranges`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn locks_in(&self, ranges: Vec<Keys>, limit: usize) -> Result<Vec<LockStatus>> {
        self.merged_locks_in(ranges, limit, |holders| holders).await
    }

    /// As [`Client::locks_in`], but `merge` replaces the rows of each recipe before they count against `limit`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn merged_locks_in(
        &self,
        ranges: Vec<Keys>,
        limit: usize,
        merge: impl Fn(Vec<LockStatus>) -> Vec<LockStatus>,
    ) -> Result<Vec<LockStatus>> {
        let Scan { folders, elections, .. } = self.scan(ranges).await?;

        let mut reads =
            stream::iter(folders).map(|folder| self.holders_within_limit(folder)).buffered(CONCURRENT_READS);
        let mut locks = Vec::new();
        let mut bytes = 0;
        while let Some(holders) = reads.try_next().await? {
            let holders = merge(holders);
            for lock in &holders {
                self.count_listed(&mut bytes, status_bytes(lock), lock.name.as_bytes())?;
            }
            locks.extend(holders);
            if locks.len() >= limit {
                break;
            }
        }
        // Cancels the reads that are still running after the limit was reached.
        drop(reads);

        locks.truncate(limit);
        let complete = |lock| self.complete(lock, &elections);
        Ok(stream::iter(locks).map(complete).buffered(CONCURRENT_READS).collect().await)
    }

    /// Finds when `holder` was admitted to the lock `name`. Returns `None` if it has released the lock since.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn admission(&self, name: &str, holder: &KeyAt) -> Result<Option<Admission>> {
        let response = self.get(Get::new(&holder.key[..])).await?;
        let Some(kv) = response.into_iter().find(|kv| kv.create_revision == holder.revision) else {
            return Ok(None);
        };

        // The value of a key that is no contender may be a secret.
        let has_owner = lease_in(&kv.key) == Some(kv.lease) && !kv.value.is_empty();
        let owner = excerpt(&if has_owner { kv.value_text() } else { kv.key_text() });

        let lock = status("lock", name, Some(contender(kv)), &[]);
        let since = limit_reads(QUEUE_BYTES_MAX, self.held_since(&lock)).await;
        let (revision, time_ms) = since.unwrap_or((holder.revision, None));
        Ok(Some(Admission { owner, revision, time_ms }))
    }

    /// Adds `bytes` to the size of a list, and fails if that exceeds half the limit of a view.
    fn count_listed(&self, total: &mut usize, bytes: usize, key: &[u8]) -> Result<()> {
        let bytes_max = self.view_bytes_max()? / 2;
        *total += bytes;
        if *total > bytes_max { Err(too_large(key, bytes_max)) } else { Ok(()) }
    }

    /// As [`Self::holders_in`], but a folder beyond [`QUEUE_BYTES_MAX`] gives one row of the kind `oversized`.
    async fn holders_within_limit(&self, folder: String) -> Result<Vec<LockStatus>> {
        match limit_reads(QUEUE_BYTES_MAX, self.holders_in(folder.clone())).await {
            Err(error) if is_over_limit(&error) => Ok(vec![status("oversized", &folder, None, &[])]),
            outcome => outcome,
        }
    }

    /// Adds the start of a holder, and recognises an election by its record.
    async fn complete(&self, mut lock: LockStatus, elections: &HashMap<String, Bytes>) -> LockStatus {
        let since = limit_reads(QUEUE_BYTES_MAX, self.held_since(&lock)).await;
        lock.since_ms = since.and_then(|(_revision, time_ms)| time_ms);
        // A leader has the same key as the holder of a mutex. Only the record on its lease distinguishes them.
        if lock.holder.key == keys::key_of(&lock.name, lock.holder.lease) {
            let record = elections.get(&lock.name).cloned();
            let record = record.unwrap_or_else(|| RecipeKind::Election.key(&lock.name).into());
            // Without permission to read the record, an election remains a lock.
            let records = self.leased_keys(Get::new(record)).await.unwrap_or_default();
            if records.iter().any(|record| record.lease == lock.holder.lease) {
                lock.kind = "election".to_owned();
            }
        }
        lock
    }

    /// Reads the names of all keys in `ranges`, and returns the folders and elections that they show.
    async fn scan(&self, ranges: Vec<Keys>) -> Result<Scan> {
        // Newer stores omit the leases from a list of keys. Without permission to list leases, each name is a
        // candidate.
        let leases = self.leases().await.ok().map(HashSet::<i64>::from_iter);
        let is_alive = |lease: i64| leases.as_ref().is_none_or(|leases| leases.contains(&lease));

        let mut scan = Scan::default();
        let mut bytes = 0;
        for keys in ranges {
            let mut pages = Pages::new(self, keys, GetOptions { keys_only: true, ..GetOptions::default() });
            while let Some(page) = pages.next().await? {
                pages.unpin();
                for kv in &page.kvs {
                    if scan.add(kv, is_alive) {
                        self.count_listed(&mut bytes, ENTRY_BYTES + kv.key.len(), &kv.key)?;
                    }
                }
            }
        }
        Ok(scan)
    }

    /// Reads keys, and returns those with a lease, oldest first.
    async fn leased_keys(&self, get: Get) -> Result<Vec<Contender>> {
        let mut kvs = self.get(get).await?.kvs;
        kvs.sort_by_key(|kv| kv.create_revision);
        Ok(kvs.into_iter().filter(|kv| kv.lease != 0).map(contender).collect())
    }

    /// Reads a folder, and returns a row for each holder. The folder's last segment and its oldest value show the
    /// recipe.
    async fn holders_in(&self, folder: String) -> Result<Vec<LockStatus>> {
        let mut kvs = self.get(Get::prefix(keys::prefix(&folder))).await?.kvs;
        kvs.sort_by_key(|kv| kv.create_revision);
        // The key of a contender ends with its own lease.
        let (queue, others): (Vec<_>, Vec<_>) =
            kvs.into_iter().map(contender).partition(|entry| lease_in(&entry.key) == Some(entry.lease));

        let value =
            queue.first().map(|first| String::from_utf8_lossy(&first.owner).into_owned()).unwrap_or_default();
        match folder.rsplit_once('/') {
            // Members of a group and participants of a barrier store a count, and replicas of a job their schedule.
            Some((name, "members")) if is_count(&value) => self.partition_owners(name).await,
            Some((name, "members")) if is_schedule(&value) => self.job_runner(name, queue).await,
            Some((name, "waiters")) if is_count(&value) => self.barrier_participants(name, queue).await,
            // The key of a claim ends with the id of its message, so it is among the others.
            Some((name, "claims")) if queue.is_empty() => {
                let claims = others.into_iter().filter(|claim| claim.lease != 0);
                Ok(claims.map(|claim| status("message", name, Some(claim), &[])).collect())
            }
            // A key whose name only looks like a lease has led here, and the contenders are those of a nested lock.
            _ if !queue
                .iter()
                .filter_map(|entry| split(&entry.key))
                .any(|(own, _)| lock_of(own).0 == folder) =>
            {
                Ok(Vec::new())
            }
            _ => match blocked(&folder, &queue, &others) {
                Some(blocked) => Ok(vec![blocked]),
                None => Ok(admitted(&folder, &queue)),
            },
        }
    }

    /// Returns one row: the replica that runs the job is the holder, and the idle replicas are the waiters.
    async fn job_runner(&self, name: &str, mut replicas: Vec<Contender>) -> Result<Vec<LockStatus>> {
        let runner = self.leased_keys(Get::new(format!("{name}/runner").as_bytes())).await?.pop();
        if let Some(runner) = &runner {
            replicas.retain(|replica| replica.lease != runner.lease);
        }
        Ok(vec![status("job", name, runner, &replicas)])
    }

    /// Returns the participants as the waiters of one row while the barrier is not full, and then as holders.
    async fn barrier_participants(
        &self,
        name: &str,
        mut participants: Vec<Contender>,
    ) -> Result<Vec<LockStatus>> {
        // The value of a participant is the count, not an owner.
        for participant in &mut participants {
            participant.owner.clear();
        }

        let ready = self.get(Get::new(format!("{name}/ready").as_bytes())).await?;
        if ready.kvs.is_empty() {
            return Ok(vec![status("barrier", name, None, &participants)]);
        }
        Ok(participants
            .into_iter()
            .map(|participant| status("barrier", name, Some(participant), &[]))
            .collect())
    }

    /// Returns a row for each owned partition, in the order of their indexes.
    async fn partition_owners(&self, name: &str) -> Result<Vec<LockStatus>> {
        let owners = self.leased_keys(Get::prefix(format!("{name}/partitions/"))).await?;
        let index_of = |owner: &Contender| split(&owner.key)?.1.parse::<u32>().ok();
        let mut owners: Vec<_> =
            owners.into_iter().filter_map(|owner| Some((index_of(&owner)?, owner))).collect();
        owners.sort_by_key(|(index, _)| *index);

        let describe = |(index, owner)| status("partition", &format!("{name}/{index}"), Some(owner), &[]);
        Ok(owners.into_iter().map(describe).collect())
    }

    /// Returns the revision and the time at which a holder joined, or those of the later departure that admitted it.
    ///
    /// The time is in milliseconds since 1970; `None` without a holder, or if the history cannot be read.
    async fn held_since(
        &self,
        LockStatus { name, holder, kind, .. }: &LockStatus,
    ) -> Option<(i64, Option<i64>)> {
        if holder.lease == 0 {
            return None;
        }
        let joined_ms = self.history_at(&holder.key, holder.revision, 1).await.ok()?.first()?.time_ms;
        let mut since = Some((holder.revision, joined_ms));
        // Only these recipes have a wait queue. The others hold from the creation of their key.
        if !matches!(&kind[..], "lock" | "read" | "write" | "semaphore") {
            return since;
        }

        let at_join = Get::prefix(keys::prefix(name)).at_revision(holder.revision);
        let mut ahead = self.leased_keys(at_join).await.unwrap_or_default();
        ahead.retain(|entry| entry.key != holder.key && lease_in(&entry.key) == Some(entry.lease));
        if is_admitted(name, holder, &ahead) {
            return since;
        }

        // The holder had to wait. Find when each key ahead of it was deleted, and replay that until it is admitted.
        let mut departures = Vec::new();
        for earlier in ahead.iter().rev().take(LOOKUPS_MAX as usize) {
            let versions = self.history_without_values(&earlier.key, LOOKUPS_MAX).await.ok()?;
            let deletion = versions
                .iter()
                .rfind(|version| version.revision > holder.revision && version.value.is_none());
            if let Some(deletion) = deletion {
                departures.push(Departure {
                    revision: deletion.revision,
                    time_ms: deletion.time_ms,
                    lease: earlier.lease,
                });
            }
        }

        departures.sort_unstable();
        for Departure { revision, time_ms, lease } in departures {
            since = Some((revision, time_ms.max(joined_ms)));
            ahead.retain(|entry| entry.lease != lease);
            if is_admitted(name, holder, &ahead) {
                break;
            }
        }
        since
    }
}
