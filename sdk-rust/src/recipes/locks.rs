//! Finds the locks and elections in a store. Their keys end with their own lease, also those of other etcd clients.

use std::collections::{BTreeSet, HashSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::keys;
use super::mutex::Contender;
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Get, KeyValue, Keys};

const PAGE_KEYS: i64 = 10_000;
const CONCURRENT_READS: usize = 16;
/// Most earlier waiters whose departure is looked up, and most versions of each.
const LOOKUPS_MAX: u32 = 16;

/// A held lock, or an election with a leader. The store does not distinguish them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct LockStatus {
    /// Name of the lock or election.
    pub name: String,
    /// The holder or leader.
    pub holder: Contender,
    /// Time at which it became first in the queue, in milliseconds since 1970; `None` on etcd. If that part of the
    /// history is compacted, this is the time at which it joined the queue.
    pub since_ms: Option<i64>,
    /// The other contenders, in the order of the queue.
    pub waiters: Vec<Contender>,
}

/// Returns the name and the lease in a queue key.
fn split(kv: &KeyValue) -> Option<(&str, i64)> {
    let (name, lease) = std::str::from_utf8(&kv.key).ok()?.rsplit_once('/')?;
    Some((name, i64::from_str_radix(lease, 16).ok().filter(|lease| *lease != 0)?))
}

impl Client {
    /// Returns the held locks and the elections whose names begin with `prefix`. Reads the names of all keys with it.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn locks(&self, prefix: &str) -> Result<Vec<LockStatus>> {
        self.locks_in(vec![Keys::prefix(prefix)], usize::MAX).await
    }

    /// As [`Client::locks`], for the first `limit` locks with keys in `ranges`.
    #[doc(hidden)]
    pub async fn locks_in(&self, mut ranges: Vec<Keys>, limit: usize) -> Result<Vec<LockStatus>> {
        // Newer stores omit the leases from a list of keys. Without the right to list leases, each name is a candidate.
        let leases = self.leases().await.ok().map(HashSet::<i64>::from_iter);
        let mut names = BTreeSet::new();
        while let Some(mut keys) = ranges.pop() {
            let page = self.get(Get::new(keys.clone()).keys_only().limit(PAGE_KEYS)).await?;
            for (kv, (name, lease)) in page.kvs.iter().filter_map(|kv| Some((kv, split(kv)?))) {
                if kv.lease == lease || leases.as_ref().is_none_or(|leases| leases.contains(&lease)) {
                    names.insert(name.to_owned());
                }
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else { continue };
            keys.key = [&last.key[..], b"\0"].concat().into();
            ranges.push(keys);
        }
        let reads = stream::iter(names).map(|name| self.lock_status(name)).buffered(CONCURRENT_READS);
        reads.try_filter_map(|lock| std::future::ready(Ok(lock))).take(limit).try_collect().await
    }

    async fn queue_at(&self, name: &str, revision: i64) -> Result<Vec<Contender>> {
        let mut kvs = self.get(Get::prefix(keys::prefix(name)).at_revision(revision)).await?.kvs;
        kvs.retain(|kv| split(kv).is_some_and(|(_, lease)| lease == kv.lease));
        kvs.sort_by_key(|kv| kv.create_revision);
        Ok(kvs.into_iter().map(Contender::from).collect())
    }

    async fn lock_status(&self, name: String) -> Result<Option<LockStatus>> {
        let mut queue = self.queue_at(&name, 0).await?.into_iter();
        let Some(holder) = queue.next() else { return Ok(None) };
        let since_ms = self.first_since(&name, &holder).await;
        Ok(Some(LockStatus { name, holder, since_ms, waiters: queue.collect() }))
    }

    async fn first_since(&self, name: &str, holder: &Contender) -> Option<i64> {
        let mut since = self.history_at(&holder.key, holder.revision, 1).await.ok()?.first()?.time_ms;
        let queue = self.queue_at(name, holder.revision).await.unwrap_or_default();
        for earlier in queue.iter().rev().skip(1).take(LOOKUPS_MAX as usize) {
            let versions = self.history(&earlier.key, LOOKUPS_MAX).await.ok()?;
            let left = versions
                .iter()
                .rfind(|version| version.revision > holder.revision && version.value.is_none());
            since = since.max(left.and_then(|version| version.time_ms));
        }
        since
    }
}
