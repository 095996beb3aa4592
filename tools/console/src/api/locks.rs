//! The holders of locks, elections and the other recipes.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::unstable::environments;
use folkmoot_client::{Client, Compare, Contender, ErrorKind, Is, LockStatus};
use folkmoot_oncall::instance::holder_of;
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::short;
use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::Key;
use crate::scan::Readable;
use crate::secret::is_secret;

const LOCKS_MAX: usize = 500;
const WAITERS_MAX: usize = 20;
const CONCURRENT_READS: usize = 16;
/// The kind of the row that stands for all partitions of a group.
const SHARDS: &str = "shards";

#[derive(Deserialize)]
pub struct List {
    prefix: String,
    /// Whether each partition has a row, and not each group.
    #[serde(default)]
    each_partition: bool,
    #[serde(default)]
    readable: Readable,
}

/// Returns the locks below a prefix, and whether the list was cut short.
pub async fn list(caller: &Caller, List { prefix, each_partition, readable }: List) -> Result<Value> {
    let store = caller.store()?;
    let ranges = readable.scope().without(environments::PREFIX).within(&prefix);

    // One row beyond the limit shows that the list is cut.
    let limit = LOCKS_MAX + 1;
    let mut locks = if each_partition {
        store.locks_in(ranges, limit).await?
    } else {
        store.merged_locks_in(ranges, limit, merge_partitions).await?
    };
    let is_partial = locks.len() > LOCKS_MAX;
    locks.truncate(LOCKS_MAX);

    let locks: Vec<_> =
        stream::iter(locks).map(|lock| describe(&store, lock)).buffered(CONCURRENT_READS).collect().await;
    Ok(json!({ "locks": locks, "is_partial": is_partial }))
}

/// Replaces the partitions of a group by one row without a holder, whose waiters are the owner of each. Leaves the rows
/// of any other recipe as they are.
fn merge_partitions(rows: Vec<LockStatus>) -> Vec<LockStatus> {
    let partition = rows.first().filter(|row| row.kind == "partition");
    let Some((group, _index)) = partition.and_then(|row| row.name.rsplit_once('/')) else { return rows };
    let name = group.to_owned();

    let holder = Contender { key: Bytes::new(), owner: Bytes::new(), lease: 0, revision: 0 };
    let waiters = rows.into_iter().map(|row| row.holder).collect();
    vec![LockStatus { name, holder, since_ms: None, waiters, kind: SHARDS.into() }]
}

/// Returns the first members of a group, each with the number of its partitions.
fn shares(partitions: &[Contender]) -> Value {
    let mut by_lease = BTreeMap::new();
    for partition in partitions {
        let (_, count) = by_lease.entry(partition.lease).or_insert((partition, 0));
        *count += 1;
    }

    let first = by_lease.values().take(WAITERS_MAX);
    let mut shares = Vec::from_iter(first.map(|(member, count)| format!("{count} by {}", owner(member))));
    if by_lease.len() > WAITERS_MAX {
        shares.push(format!("the rest by {} more", by_lease.len() - WAITERS_MAX));
    }
    shares.into()
}

/// Returns the name to show for a holder or a waiter: its lease, if its own name is empty or looks like a secret.
fn owner(contender: &Contender) -> String {
    if contender.owner.is_empty() || is_secret(&contender.key, &contender.owner) {
        format!("lease {:x}", contender.lease)
    } else {
        short(&contender.owner)
    }
}

/// Returns a lock as JSON. Its `lease` is null if the lease has ended or cannot be read.
async fn describe(store: &Client, lock: LockStatus) -> Value {
    let process = holder_of(store, &lock).await;
    let LockStatus { name, holder, since_ms, waiters, kind } = lock;
    let instance = process.map(|process| process.instance).filter(|_| !is_secret(&holder.key, &holder.owner));

    let with_keys = false;
    let lease = store.lease_ttl(holder.lease, with_keys).await.ok().flatten();
    let lease =
        lease.map(|lease| json!({ "left_s": lease.remaining.as_secs(), "ttl_s": lease.granted.as_secs() }));
    let first_waiters = if kind == SHARDS {
        shares(&waiters)
    } else {
        Value::from_iter(waiters.iter().take(WAITERS_MAX).map(owner))
    };

    json!({
        "name": short(name.as_bytes()), "key": Key::of(&holder.key), "holder": owner(&holder),
        "instance": instance, "kind": kind, "token": holder.revision, "since_ms": since_ms,
        "lease": lease, "waiter_count": waiters.len(), "waiters": first_waiters,
    })
}

#[derive(Deserialize)]
pub struct Release {
    key: Key,
    token: i64,
}

/// Breaks a lock, if it still has the holder that the user has seen. The holder keeps its session and its other locks.
pub async fn release(caller: &Caller, Release { key: Key(key), token }: Release) -> Result<()> {
    let is_held = Compare::create_revision(&key[..], Is::Equal, token);
    let response = caller.store()?.txn().when(is_held).delete(&key[..]).commit().await?;
    if !response.succeeded {
        return Err(Error::new(ErrorKind::Conflict, "this holder has already released the lock"));
    }
    Ok(())
}
