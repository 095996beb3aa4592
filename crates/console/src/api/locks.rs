//! The holders of locks, elections and the other recipes.

use folkmoot_client::{Client, Compare, Contender, ErrorKind, Is, LockStatus};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::{Value, json};

use super::short;
use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::{Key, Range};
use crate::scan::Readable;
use crate::secret::is_secret;

const LOCKS_MAX: usize = 500;
const WAITERS_MAX: usize = 20;
const CONCURRENT_READS: usize = 16;

#[derive(Deserialize)]
pub struct List {
    prefix: String,
    #[serde(default)]
    readable: Readable,
}

/// Returns the locks below a prefix, and whether the list was cut short.
pub async fn list(caller: &Caller, List { prefix, readable }: List) -> Result<Value> {
    let store = caller.store()?;
    let ranges = readable.within(prefix.as_bytes()).iter().map(Range::keys).collect();
    let mut locks = store.locks_in(ranges, LOCKS_MAX + 1).await?;
    let is_partial = locks.len() > LOCKS_MAX;
    locks.truncate(LOCKS_MAX);

    let locks: Vec<_> =
        stream::iter(locks).map(|lock| describe(&store, lock)).buffered(CONCURRENT_READS).collect().await;
    Ok(json!({ "locks": locks, "is_partial": is_partial }))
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
async fn describe(store: &Client, LockStatus { name, holder, since_ms, waiters, kind }: LockStatus) -> Value {
    let with_keys = false;
    let lease = store.lease_ttl(holder.lease, with_keys).await.ok().flatten();
    let lease =
        lease.map(|lease| json!({ "left_s": lease.remaining.as_secs(), "ttl_s": lease.granted.as_secs() }));
    let first_waiters = Value::from_iter(waiters.iter().take(WAITERS_MAX).map(owner));

    json!({
        "name": short(name.as_bytes()), "key": Key::of(&holder.key), "holder": owner(&holder),
        "kind": kind, "token": holder.revision, "since_ms": since_ms,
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
