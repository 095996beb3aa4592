//! One waiter's entry in a lock or election queue.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::time::Instant;

use super::admission::{admits, limit_of};
use super::fence::FencingToken;
use super::keys::prefix;
use super::orphan_cleanup;
use super::retry::{commit_with_retry, is_transient, or_lost, read_key, through_refusals};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, EventKind, Get, Is, KeyValue, Keys, Order, Put, SortBy, Txn, TxnResponse};
use crate::runtime;
use crate::session::Session;
use crate::trace;
use crate::watch::Watcher;

/// Time after which a waiter or holder starts to watch its own key. Most locks are gone by then, and need no watch.
const OWN_WATCH_DELAY: Duration = Duration::from_millis(50);

/// Position of a waiter in the queue, as read by one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The waiter is first in the queue.
    First,
    /// The waiter waits until this key is deleted.
    Behind { key: Bytes, lease: i64 },
    /// The key of the waiter does not exist any more.
    Deleted,
}

/// Computes a waiter's position. `exists` is whether its key exists, and `predecessor` is the key just ahead of it.
pub(crate) fn position(exists: bool, predecessor: Option<&KeyValue>) -> Position {
    match (exists, predecessor) {
        (false, _) => Position::Deleted,
        (true, None) => Position::First,
        (true, Some(kv)) => Position::Behind { key: kv.key.clone(), lease: kv.lease },
    }
}

/// The reaction of a waiter to a lock that other sessions hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenTaken {
    Wait,
    /// Wait, and record the lock in the catalog if that takes long.
    WaitAndRecord,
    /// Fail with [`ErrorKind::WouldBlock`].
    Fail,
}

/// The key of a waiter in the queue.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub session: Session,
    pub name: String,
    pub key: Bytes,
    /// Revision at which the key was created: its position in the queue, and later the fencing token.
    pub created: i64,
    /// Store revision of this waiter's most recent read.
    pub read_revision: i64,
    /// Time of that read.
    pub read_at: Instant,
    /// Whether a request to put the key may still be in flight.
    pub maybe_in_flight: bool,
}

impl Waiter {
    /// Returns the holder of an existing key.
    pub fn of(session: &Session, name: &str, kv: &KeyValue) -> Self {
        Self {
            session: session.clone(),
            name: name.to_owned(),
            key: kv.key.clone(),
            created: kv.create_revision,
            read_revision: kv.mod_revision,
            read_at: Instant::now(),
            maybe_in_flight: false,
        }
    }

    /// As [`Waiter::of`], if the key belongs to the session. Fails if it has no lease, and so would never be free.
    pub fn if_own(session: &Session, name: &str, kv: &KeyValue) -> Result<Option<Self>> {
        if kv.lease == 0 {
            return Err(blocked_by(&kv.key));
        }
        Ok((kv.lease == session.lease()).then(|| Self::of(session, name, kv)))
    }

    /// Returns the key without its last segment. Gates and cleanups use it as their name.
    pub fn folder(&self) -> &str {
        let split = std::str::from_utf8(&self.key).ok().and_then(|key| key.rsplit_once('/'));
        match split {
            Some((folder, _)) => folder,
            None => &self.name,
        }
    }

    /// Returns a condition that holds only while the key exists.
    pub fn fence(&self) -> Compare {
        Compare::create_revision(self.key.clone(), Is::Equal, self.created)
    }

    /// Commits a transaction that is safe to apply twice, through outages and refusals, while the session lasts.
    pub async fn commit(&self, txn: &Txn) -> Result<TxnResponse> {
        through_refusals(&self.session, &self.name, || commit_with_retry(&self.session, txn)).await
    }

    /// Deletes the key if its create revision is unchanged, and returns whether it was deleted.
    ///
    /// Also returns true if the key is missing after a lost response: an earlier attempt has most likely deleted it.
    pub async fn leave(&self) -> Result<bool> {
        let lost_before = self.session.connections().lost_responses();
        let txn = Txn::new().when(self.fence()).and_then(Delete::new(self.key.clone()));
        let response = self.commit(&txn).await?;

        if self.maybe_in_flight {
            // A delayed put could create the key again after this delete.
            orphan_cleanup::start(&self.session, self.folder(), response.header.revision);
        }

        let has_lost_response = self.session.connections().lost_responses() != lost_before;
        Ok(response.succeeded || has_lost_response)
    }

    /// Reads the position in the queue. The key and its predecessor are read at one revision, so a missing predecessor
    /// proves that this waiter is first.
    async fn read_position(&mut self) -> Result<Position> {
        let predecessor = Get::prefix(prefix(&self.name))
            .max_create_revision(self.created - 1)
            .sort(SortBy::Create, Order::Descending)
            .limit(1);
        // Both branches do the same read. The condition only reports whether this waiter's key still exists.
        let txn = Txn::new().when(self.fence()).and_then(predecessor.clone()).or_else(predecessor);
        let response = self.commit(&txn).await?;

        self.read_revision = response.header.revision;
        self.read_at = Instant::now();
        Ok(position(response.succeeded, response.get(0).and_then(|get| get.first())))
    }

    /// Overwrites the value in a key left by an earlier attempt from this session. Does nothing if the key has since
    /// been changed or deleted; [`Self::wait`] detects a deletion.
    pub async fn set_value(&mut self, modified: i64, value: &Bytes) -> Result<()> {
        let same = Compare::mod_revision(self.key.clone(), Is::Equal, modified);
        let put = Put::new(&self.key, value).lease(self.session.lease());
        let txn = Txn::new().when(self.fence()).when(same).and_then(put);
        self.commit(&txn).await.map(drop)
    }

    /// Returns the error for a missing key: either the session ended and the key was deleted with its lease, or another
    /// client deleted it.
    pub fn missing_key(&self) -> Error {
        if let Err(over) = self.session.check() {
            return over;
        }
        let key = String::from_utf8_lossy(&self.key).into_owned();
        Error::new(ErrorKind::NotHeld, format!("queue key was deleted by another client key={key:?}"))
    }

    /// Waits until the key is deleted.
    pub async fn deleted(&self) -> Result<()> {
        // Most locks are gone within this delay, and then need neither a read nor a watch.
        let delay = async { tokio::time::sleep_until(self.read_at + OWN_WATCH_DELAY).await };
        runtime::within(&self.session.connections().handle, delay).await;

        let mut waiter = self.clone();
        loop {
            let read = through_refusals(&self.session, &self.name, || read_key(&self.session, &self.key));
            let response = trace::detach(read).await?;
            if response.first().is_none_or(|kv| kv.create_revision != waiter.created) {
                return Ok(());
            }

            // Watch from the revision just read. Starting at the key's create revision would make the store replay
            // every change since then.
            waiter.read_revision = response.header.revision;
            let mut watcher = waiter.watch(&waiter.key)?;
            match until_deleted(&mut watcher).await {
                // The watch may have missed the deletion, so read the key again.
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
                end => return end,
            }
        }
    }

    /// Watches for deletions of `key` after this waiter's last read.
    fn watch(&self, key: &Bytes) -> Result<Watcher> {
        let keys = Keys::from(key.clone());
        self.session.client().watch(keys).no_puts().open_at(self.read_revision + 1)
    }

    /// Waits until this waiter is first in the queue.
    ///
    /// `predecessor_lease` identifies the lock holder at the time this waiter joined. That holder's key may disappear
    /// before this method first reads the queue, and the lock delay must apply in that case too.
    /// `known_position` is the position at the last read, if that read has shown it.
    pub async fn wait(
        &mut self,
        lock_delay: Duration,
        mut predecessor_lease: Option<i64>,
        mut known_position: Option<Position>,
    ) -> Result<()> {
        let waiter = self.clone();
        let mut lost = std::pin::pin!(waiter.lost());
        let session = self.session.clone();

        loop {
            let position = match known_position.take() {
                Some(position) => position,
                None => self.read_position().await?,
            };
            let key = match (position, predecessor_lease) {
                (Position::Deleted, _) => return Err(self.missing_key()),
                (Position::First, Some(lease)) if !lock_delay.is_zero() => {
                    self.wait_lock_delay(lock_delay, lease).await?;
                    // The delay applies once. The key may have been deleted during it, so read the position again.
                    predecessor_lease = None;
                    continue;
                }
                (Position::First, _) => return session.check(),
                // A key without a lease never expires, so it would block the queue forever.
                (Position::Behind { key, lease: 0 }, _) => return Err(blocked_by(&key)),
                (Position::Behind { key, lease }, _) => {
                    predecessor_lease = Some(lease);
                    key
                }
            };

            let mut predecessor = self.watch(&key)?;
            tokio::select! {
                biased;
                why = &mut lost => return Err(why),
                end = until_deleted(&mut predecessor) => match end {
                    Ok(()) => {}
                    // The watch may have missed the deletion, so read the queue again.
                    Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => {}
                    Err(error) => return Err(or_lost(&session, error)),
                },
            }
        }
    }

    /// Waits until this waiter may share the lock with all keys ahead of it. The deletion of any of them can admit it,
    /// so it watches the whole queue.
    ///
    /// `limit` is the number of holders that this waiter tolerates, itself included. Each key ahead states its own
    /// limit in its name, and all limits must hold.
    pub async fn wait_for_admission(&self, limit: u32, when_taken: WhenTaken) -> Result<()> {
        let prefix = prefix(&self.name);
        let read = Txn::new()
            .when(self.fence())
            .and_then(Get::prefix(&prefix).max_create_revision(self.created - 1));

        loop {
            let reading = self.commit(&read);
            let response = self.session.client().bounded(self.name.as_bytes(), reading).await?;
            // The queue is read only if the fence holds, so a missing response means that this waiter's key is gone.
            let ahead = &response.get(0).ok_or_else(|| self.missing_key())?.kvs;
            if let Some(kv) = ahead.iter().find(|kv| kv.lease == 0) {
                return Err(blocked_by(&kv.key));
            }

            let mut limits: HashMap<_, _> =
                ahead.iter().map(|kv| (&kv.key, limit_of(&kv.key[prefix.len()..]))).collect();
            if admits(limit, limits.values().copied()) {
                return Ok(());
            }
            if when_taken == WhenTaken::Fail {
                return Err(lock_taken(&self.name));
            }

            let watch = self.session.client().watch(Keys::prefix(&prefix)).no_puts();
            let mut deletions = watch.open_at(response.header.revision + 1)?;
            // Follow the deletions until they would admit this waiter. The next read confirms that, and also replaces
            // the deletions that a compaction has hidden.
            while !admits(limit, limits.values().copied()) {
                let batch = match deletions.next().await.ok_or_else(|| Error::closed("the watch"))? {
                    Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => break,
                    batch => batch.map_err(|error| or_lost(&self.session, error))?,
                };
                if batch.events.iter().any(|event| event.kv.key == self.key) {
                    return Err(self.missing_key());
                }
                limits.retain(|key, _| batch.events.iter().all(|event| event.kv.key != **key));
            }
        }
    }

    /// If the predecessor's lease has ended, waits out the lock delay to give the predecessor time to notice.
    async fn wait_lock_delay(&self, lock_delay: Duration, lease: i64) -> Result<()> {
        let mut backoff = Backoff::default();
        loop {
            self.session.check()?;
            let with_keys = false;
            match self.session.client().lease_ttl(lease, with_keys).await {
                // The lease is alive, so the predecessor has unlocked, and needs no delay.
                Ok(Some(_)) => return Ok(()),
                Ok(None) => break,
                Err(error) if is_transient(&error) || error.is_refusal() => backoff.wait().await,
                Err(error) => return Err(error),
            }
        }

        tokio::time::sleep(lock_delay).await;
        Ok(())
    }

    pub fn token(&self) -> FencingToken {
        FencingToken {
            cluster_id: self.session.client().cluster_id(),
            revision: self.created,
            key: self.key.clone(),
        }
    }

    /// Waits until the key or the session is lost, and returns the reason.
    pub async fn lost(&self) -> Error {
        tokio::select! {
            biased;
            why = self.session.lost() => why,
            end = self.deleted() => match end {
                Ok(()) => self.missing_key(),
                Err(error) => or_lost(&self.session, error),
            },
        }
    }

    /// Returns an error if the session is over. Sends no request.
    pub fn check(&self) -> Result<()> {
        self.session.check()
    }
}

pub(super) fn lock_taken(name: &str) -> Error {
    Error::new(ErrorKind::WouldBlock, format!("the lock is taken name={name:?}"))
}

pub(super) fn blocked_by(key: &Bytes) -> Error {
    let text = "a key without a lease blocks the queue, delete it or choose another name";
    Error::new(ErrorKind::Conflict, format!("{text} key={:?}", String::from_utf8_lossy(key)))
}

/// Waits for a deletion of the watched key.
pub(crate) async fn until_deleted(watcher: &mut Watcher) -> Result<()> {
    while let Some(batch) = watcher.next().await {
        if batch?.events.iter().any(|event| event.kind == EventKind::Delete) {
            return Ok(());
        }
    }
    Err(Error::closed("the watch"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m_5_a_waiter_is_first_if_its_key_exists_and_has_no_predecessor() {
        let other = KeyValue { key: "n/a".into(), lease: 3, ..KeyValue::default() };
        assert_eq!(position(true, None), Position::First);
        assert_eq!(position(true, Some(&other)), Position::Behind { key: "n/a".into(), lease: 3 });
        assert_eq!(position(false, None), Position::Deleted, "a deleted key is not first");
        assert_eq!(position(false, Some(&other)), Position::Deleted);
    }
}
