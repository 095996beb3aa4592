//! Copies the keys of one store to another, and then their changes.

use std::collections::HashSet;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::unstable::{Acceptance, Backoff, GetOptions, Pages, RetryLog};
use folkmoot_client::{Client, Delete, Error, Event, EventKind, Get, KeyValue, Keys, Op, Put, Result, Txn};
use futures_util::StreamExt as _;
use tokio::sync::Mutex;

use crate::failed;

/// Maximum total size of the keys and values in one transaction. Members reject requests of more than 1.5 MiB, and a
/// single key-value pair may come close to that by itself.
const TXN_BYTES_MAX: usize = 1 << 20;
/// TTL of the lease that detects whether source and destination are one store.
const PROBE_LEASE_TTL: Duration = Duration::from_secs(10);

/// Settings of a [`Mirror`].
#[derive(Clone, Copy, Debug)]
pub struct MirrorOptions<'a> {
    /// Only keys with this prefix are copied.
    pub source_prefix: &'a str,
    /// Replaces `source_prefix` in the destination.
    pub destination_prefix: &'a str,
    /// The initial copy deletes the keys of the destination that are not in the source.
    pub deletes_surplus: bool,
    /// Maximum number of operations in one transaction of the destination.
    pub txn_ops_max: usize,
}

/// The result of an initial copy.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// Number of keys.
    pub keys: usize,
    /// The revision of the source that was copied.
    pub revision: i64,
}

/// A source and a destination, each within its prefix.
#[derive(Debug)]
pub struct Mirror {
    source: Client,
    destination: Client,
    /// Recorded with the first write to the destination.
    acceptance: Acceptance,
    deletes_surplus: bool,
    txn_ops_max: usize,
}

impl Mirror {
    /// Returns a mirror that has not copied any key yet.
    ///
    /// # Errors
    /// `InvalidArgument` if the mirror would copy its own writes.
    pub async fn open(source: &Client, destination: &Client, options: MirrorOptions<'_>) -> Result<Self> {
        let MirrorOptions { source_prefix, destination_prefix, deletes_surplus, txn_ops_max } = options;
        let read = source.namespace(source_prefix).key_prefix();
        let written = destination.namespace(destination_prefix).key_prefix();
        let prefixes_overlap = written.starts_with(&read) || read.starts_with(&written);
        if prefixes_overlap && is_same_store(source, destination).await? {
            return Err(Error::invalid(
                "source and destination are the same store, and their prefixes overlap",
            ));
        }

        Ok(Self {
            source: source.namespace(source_prefix),
            destination: destination.namespace(destination_prefix),
            acceptance: Acceptance::default(),
            deletes_surplus,
            txn_ops_max,
        })
    }

    /// Returns the current revision of the source.
    pub async fn source_revision(&self) -> Result<i64> {
        let response = self.source.get(Get::new(Keys::all()).keys_only().limit(1)).await?;
        Ok(response.header.revision)
    }

    /// Copies all keys as of one revision.
    pub async fn copy(&self) -> Result<Copied> {
        let mut pages = Pages::new(&self.source, Keys::all(), GetOptions::default());
        let mut page_start = Bound::Unbounded;
        let mut keys = 0;
        while let Some(page) = pages.next().await? {
            // The last page covers all remaining keys of the destination.
            let last_key = if page.more { page.kvs.last().map(|kv| kv.key.clone()) } else { None };
            if self.deletes_surplus {
                let page_end = last_key.clone().map_or(Bound::Unbounded, Bound::Included);
                self.delete_surplus(Keys::range((page_start, page_end)), &page.kvs).await?;
            }
            page_start = last_key.map_or(Bound::Unbounded, Bound::Excluded);

            keys += page.kvs.len();
            self.write(page.kvs.into_iter().map(Change::Put).collect()).await?;
        }
        Ok(Copied { keys, revision: pages.revision() })
    }

    /// Copies the changes after the revision `reached`, and advances it. Ends only with an error.
    ///
    /// Holds `writing` while it writes. A caller that drops this future with that lock held leaves the destination
    /// exactly at `reached`.
    pub async fn follow(&self, reached: &mut i64, writing: &Mutex<()>) -> Result<()> {
        let mut watcher =
            self.source.watch(Keys::all()).from_revision(*reached + 1).progress().open().await?;
        while let Some(batch) = watcher.next().await {
            let batch = batch?;
            let _writing = writing.lock().await;
            self.write(batch.events.into_iter().map(Change::from).collect()).await?;
            *reached = batch.revision;
        }
        Err(failed("the watch ended"))
    }

    /// Deletes the keys of a range that are not among the `wanted` ones.
    async fn delete_surplus(&self, keys: Keys, wanted: &[KeyValue]) -> Result<()> {
        let wanted: HashSet<&Bytes> = wanted.iter().map(|kv| &kv.key).collect();
        let keys_only = GetOptions { keys_only: true, ..GetOptions::default() };

        let mut pages = Pages::new(&self.destination, keys, keys_only);
        while let Some(page) = pages.next().await? {
            // The pages need not come from one revision, and a compaction must not fail the next one.
            pages.unpin();
            let surplus = page.kvs.into_iter().filter(|kv| !wanted.contains(&kv.key));
            let deletions = surplus.map(|kv| Change::Delete(kv.key)).collect();
            self.write(deletions).await?;
        }
        Ok(())
    }

    /// Writes the changes in as few transactions as the destination allows.
    async fn write(&self, changes: Vec<Change>) -> Result<()> {
        for step in steps(changes, self.txn_ops_max) {
            let txn = step.into_iter().fold(Txn::new(), |txn, change| txn.and_then(Op::from(change)));
            self.commit(txn).await?;
        }
        Ok(())
    }

    /// Commits at the destination, and retries for as long as the transaction was certainly not applied.
    async fn commit(&self, txn: Txn) -> Result<()> {
        let mut backoff = Backoff::default();
        let mut retry_log = RetryLog::default();
        while let Err(error) = self.destination.commit(txn.clone()).await {
            let may_pass =
                if error.is_refusal() { self.acceptance.outlasts(&error) } else { error.is_retryable() };
            // A transaction that may still be in flight could take effect after later changes.
            if !may_pass || error.maybe_applied() {
                return Err(error);
            }
            retry_log.failed("mirror", "destination was not written", &error);
            backoff.wait_after(&error).await;
        }

        self.acceptance.record();
        Ok(())
    }
}

/// Whether two clients are connected to the same store: grants a lease through one and looks it up through the other.
/// Comparing cluster ids would not work, because all stores started with default settings have the same cluster id.
async fn is_same_store(source: &Client, destination: &Client) -> Result<bool> {
    let lease = destination.lease_grant(PROBE_LEASE_TTL).await?;
    let ttl_at_source = source.lease_ttl(lease.id, false).await;
    destination.lease_revoke(lease.id).await?;
    Ok(ttl_at_source?.is_some())
}

/// A change of one key.
#[derive(Debug, PartialEq)]
enum Change {
    Put(KeyValue),
    Delete(Bytes),
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Put(kv) => kv.key.len() + kv.value.len(),
            Self::Delete(key) => key.len(),
        }
    }
}

impl From<Change> for Op {
    fn from(change: Change) -> Self {
        match change {
            Change::Put(kv) => Put::new(kv.key, kv.value).into(),
            Change::Delete(key) => Delete::new(key).into(),
        }
    }
}

impl From<Event> for Change {
    fn from(event: Event) -> Self {
        match event.kind {
            EventKind::Put => Self::Put(event.kv),
            EventKind::Delete => Self::Delete(event.kv.key),
        }
    }
}

/// Groups changes, in order, into transactions of at most `changes_max` operations and `TXN_BYTES_MAX` bytes. A change
/// that is too large by itself gets its own transaction.
fn steps(changes: Vec<Change>, changes_max: usize) -> Vec<Vec<Change>> {
    let mut steps: Vec<Vec<Change>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        bytes += change.bytes();
        match steps.last_mut() {
            Some(step) if step.len() < changes_max && bytes <= TXN_BYTES_MAX => step.push(change),
            _ => {
                bytes = change.bytes();
                steps.push(vec![change]);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_split_to_fit_transaction_limits() {
        let put =
            |bytes: usize| Change::Put(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() });
        let sizes = |changes, max| steps(changes, max).iter().map(Vec::len).collect::<Vec<_>>();
        assert!(steps(Vec::new(), 2).is_empty());
        assert_eq!(sizes((0..5).map(|_| put(1)).collect(), 2), [2, 2, 1]);
        let large = [TXN_BYTES_MAX, 1, TXN_BYTES_MAX - 1, 1, 2 * TXN_BYTES_MAX, 1];
        assert_eq!(sizes(large.map(put).into(), 100), [1, 2, 1, 1, 1]);
    }
}
