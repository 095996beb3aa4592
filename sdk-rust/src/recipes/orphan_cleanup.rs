//! Deletes orphaned keys from a lock or election queue. A put that never got a response can still reach the store after
//! the caller has given up, leaving a key that would block the queue.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::time::Instant;

use super::keys::key_of;
use super::retry::{commit_with_retry, read_key};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Keys, Txn};
use crate::session::{Session, WeakSession};

/// How long an unanswered request is assumed to remain in flight. This is longer than the kernel keeps retransmitting
/// data from a closed socket.
const CLEANUP_TIME: Duration = Duration::from_secs(300);

/// Deletes this session's key from the queue, even if a delayed put only creates it later.
pub(crate) async fn withdraw(session: &Session, name: &str) {
    let key = key_of(name, session.lease());
    let outcome = delete_own(session, &key).await;
    if let Ok(revision) = &outcome {
        start(session, name, *revision);
    }
    tracing::debug!(?outcome, name, "left the queue");
}

/// Deletes the key if it belongs to this session. Returns the revision at which the store was read.
///
/// Each delete is conditional on the key's create revision, so that a delayed delete cannot remove a key created by a
/// later attempt.
async fn delete_own(session: &Session, key: &Bytes) -> Result<i64> {
    loop {
        let response = read_key(session, key).await?;
        let Some(kv) = response.first().filter(|kv| kv.lease == session.lease()) else {
            return Ok(response.header.revision);
        };

        let exists = Compare::create_revision(key.clone(), Is::Equal, kv.create_revision);
        let txn = Txn::new().when(exists).and_then(Delete::new(key.clone()));
        let response = commit_with_retry(session, &txn).await?;
        if response.succeeded {
            return Ok(response.header.revision);
        }
    }
}

/// Starts a background task that deletes any orphaned key this session puts after revision `from`. Such a key appears
/// when the network or a member delays a put until after the caller has left the queue.
pub(crate) fn start(session: &Session, name: &str, from: i64) {
    let until = Instant::now() + CLEANUP_TIME;
    // If a cleanup already runs for this queue, the call has only extended its time.
    if !session.begin_orphan_cleanup(name, until) {
        return;
    }

    let cleanup = OrphanCleanup {
        session: session.downgrade(),
        client: session.client().clone(),
        name: name.to_owned(),
        key: key_of(name, session.lease()),
        lease: session.lease(),
    };
    let deadline = session.deadline().clone();
    session.connections().handle.spawn(async move {
        tokio::select! {
            // The store deletes the key together with the lease.
            _ = deadline.lost() => {}
            () = cleanup.expired() => {}
            outcome = cleanup.run(from) => {
                tracing::debug!(?outcome, name = cleanup.name, "orphan cleanup ended");
            }
        }
    });
}

/// Deletes orphaned keys of a session for a limited time. Does not keep the session alive.
struct OrphanCleanup {
    session: WeakSession,
    client: crate::client::Client,
    name: String,
    key: Bytes,
    lease: i64,
}

impl OrphanCleanup {
    /// Waits until the time limit has passed.
    async fn expired(&self) {
        while let Some(until) = self.session.orphan_cleanup_until(&self.name) {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Deletes orphaned keys that are put after the revision `from`, also through errors. Ends only when the client is
    /// closed.
    async fn run(&self, mut from: i64) -> Result<Infallible> {
        let mut backoff = Backoff::default();
        loop {
            let error = match self.watch(&mut from, &mut backoff).await {
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {
                    match self.read(&mut from).await {
                        Ok(()) => continue,
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };

            // Retry after any error, because even a permission error may be temporary.
            tracing::debug!(%error, name = self.name, "orphan cleanup failed, will retry");
            // Fails once the client is closed, which ends the loop.
            self.client.connections()?;
            backoff.wait().await;
        }
    }

    /// Deletes orphaned keys that are put after `from`, and advances `from`.
    async fn watch(&self, from: &mut i64, backoff: &mut Backoff) -> Result<Infallible> {
        let keys = Keys::from(self.key.clone());
        let mut watcher = self.client.watch(keys).no_deletes().open_at(*from + 1)?;
        while let Some(batch) = watcher.next().await {
            let batch = batch?;
            backoff.reset();
            if let Some(event) = batch.events.last() {
                self.delete_orphan(&event.kv).await?;
            }
            *from = batch.revision;
        }
        Err(Error::closed("the watch"))
    }

    /// Catches up after a compaction: deletes the key if it is an orphan now, and advances `from` to the read's
    /// revision.
    async fn read(&self, from: &mut i64) -> Result<()> {
        let response = self.client.get(Get::new(self.key.clone())).await?;
        if let Some(kv) = response.first() {
            self.delete_orphan(kv).await?;
        }
        *from = response.header.revision;
        Ok(())
    }

    /// Waits until no other task in this session is in the queue, then deletes the key if it still exists.
    async fn delete_orphan(&self, kv: &KeyValue) -> Result<()> {
        let Some(gate) = self.session.upgrade().map(|session| session.gate(&self.name)) else {
            return Ok(());
        };
        if kv.lease != self.lease {
            return Ok(());
        }

        // The gate is a local mutex, held by whichever of this session's tasks is in the queue. That task adopts the
        // existing key as its own, so wait for the task to leave. Do not hold a strong session reference while waiting:
        // a lock kept with `forget` holds the gate until the session ends.
        let _alone = gate.lock_owned().await;
        let Some(session) = self.session.upgrade() else { return Ok(()) };

        let exists = Compare::create_revision(self.key.clone(), Is::Equal, kv.create_revision);
        let txn = Txn::new().when(exists).and_then(Delete::new(self.key.clone()));
        let was_deleted = commit_with_retry(&session, &txn).await?.succeeded;
        if was_deleted {
            tracing::warn!(name = self.name, "deleted a queue key that a delayed request had put");
        }
        Ok(())
    }
}
