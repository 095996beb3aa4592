//! Releases the locks of ended sessions.
//!
//! That happens a little after the end. A client of the store can change a key meanwhile. Its value must then stay, and
//! the lock delay must still begin.

use std::collections::HashSet;
use std::time::Duration;

use folkmoot_client::{Compare, Delete, ErrorKind, Get, Is, Put, Txn};
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use parking_lot::Mutex;

use super::layout::{Behavior, Folder, Lock, Session, decode, has_left_since, is_reserved};
use super::snapshot::{Selection, Snapshot};
use super::{Caller, Store};
use crate::error::Result;

const CONCURRENT_RELEASES: usize = 8;
/// A lock delay up to this length passes before the release, and needs no record.
const AWAITED_DELAY_MAX: Duration = Duration::from_millis(100);

impl Store {
    /// Releases the locks of these keys whose sessions have ended. One failure does not stop the others, except that
    /// a lack of space skips the remaining locks of the same share. A team's full quota thus costs only a few writes.
    pub(super) async fn release_all(&self, caller: &Caller, names: Vec<String>) -> Result<()> {
        let full_shares = &Mutex::new(HashSet::new());
        let releases = stream::iter(names).map(|name| async move {
            let share = self.live.lock().locks.get(&name).map(|lock| lock.share);
            if share.is_some_and(|share| full_shares.lock().contains(&share)) {
                return Ok(());
            }

            let released = self.release(caller, name).await;
            if released.as_ref().is_err_and(|error| error.status == StatusCode::INSUFFICIENT_STORAGE) {
                full_shares.lock().extend(share);
            }
            released
        });

        let results: Vec<_> = releases.buffer_unordered(CONCURRENT_RELEASES).collect().await;
        results.into_iter().collect()
    }

    /// Releases a lock if its session has ended, and starts its delay. Has no effect if another agent is faster.
    async fn release(&self, caller: &Caller, name: String) -> Result<()> {
        // A lock on another record must not make an agent change that record.
        let is_value = !name.is_empty() && !is_reserved(name.as_bytes());
        let folders = if is_value { &Folder::OF_ENTRY[..] } else { &[Folder::Locks] };
        let keys = folders.iter().map(|folder| folder.key(&name)).collect();
        let snapshot = self.load(caller, &Selection { keys, ..Selection::default() }, 0).await?;
        let Some(lock) = snapshot.record(Folder::Locks, &name).map(Lock::decode) else { return Ok(()) };
        if snapshot.session(&lock.session).is_some() {
            return Ok(());
        }

        let mut transaction =
            if is_value { self.apply_behavior(caller, &snapshot, &name).await? } else { Txn::new() };
        transaction = transaction.when(snapshot.unchanged(Folder::Locks, &name));
        transaction = transaction.and_then(Delete::new(Folder::Locks.key(&name)));

        let mut lease = 0;
        // The shortest lease would make a delay such as Patroni's millisecond much longer.
        if lock.delay() <= AWAITED_DELAY_MAX {
            tokio::time::sleep(lock.delay()).await;
        } else if is_value {
            lease = self.grant(caller, lock.delay()).await?;
            transaction = transaction.and_then(Put::new(Folder::Delays.key(&name), "").lease(lease));
        }

        let committed = caller.retry(|| self.client.commit(transaction.clone())).await;
        match &committed {
            Ok(response) if response.succeeded => self.catch_up(response.header.revision).await,
            // A full quota refuses every sweep's attempt, and their leases would pile up.
            _ => _ = caller.in_time(self.revoke_if_empty(lease)).await,
        }
        committed.map(drop)
    }

    /// Returns the part of a release that changes the key, if the ended session still holds it.
    async fn apply_behavior(&self, caller: &Caller, snapshot: &Snapshot, name: &str) -> Result<Txn> {
        let Some(entry) = snapshot.entry(name) else { return Ok(Txn::new()) };
        let Some(lock) = entry.lock else { return Ok(Txn::new()) };

        let is_same_key = Compare::create_revision(name, Is::Equal, entry.create_index.cast_signed());
        let keep_value = Txn::new().when(is_same_key).and_then(Put::new(name, "").keep_value().keep_lease());
        if lock.behavior == Behavior::Release {
            return Ok(keep_value);
        }

        // An agent writes the lock with each value, so a newer value comes from another client of the store.
        let written_at = snapshot.modified_at(Folder::Values, name);
        let belongs_to_session = written_at <= snapshot.modified_at(Folder::Locks, name)
            || self.was_alive(caller, &lock, written_at, snapshot.revision).await?;
        let transaction = if belongs_to_session {
            Txn::new().when(snapshot.unchanged(Folder::Values, name)).and_then(Delete::new(name))
        } else {
            keep_value
        };
        Ok(transaction.and_then(Delete::new(Folder::Meta.key(name))))
    }

    /// Returns whether the history shows the holder alive at `revision` or later. At `ended_by`, it is gone.
    async fn was_alive(&self, caller: &Caller, lock: &Lock, revision: i64, ended_by: i64) -> Result<bool> {
        // If the revision is compacted, a bisection finds the oldest one that is not.
        let mut unknown = revision..ended_by;
        let mut probe = revision;
        while !unknown.is_empty() {
            match caller.retry(|| self.is_alive_at(lock, probe)).await? {
                Some(true) => return Ok(true),
                Some(false) => unknown.end = probe,
                None => unknown.start = probe + 1,
            }
            probe = unknown.start.midpoint(unknown.end);
        }
        Ok(false)
    }

    /// Returns `None` if the revision is compacted.
    async fn is_alive_at(&self, lock: &Lock, revision: i64) -> folkmoot_client::Result<Option<bool>> {
        let keys = [Folder::Sessions.key(&lock.session), Folder::Nodes.key(&lock.node)];
        let gets = keys.into_iter().map(|key| Get::new(key).at_revision(revision));
        let response = match self.client.commit(gets.fold(Txn::new(), Txn::and_then)).await {
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => return Ok(None),
            response => response?,
        };
        let [Some(record), node] = [0, 1].map(|at| response.get(at)?.first()) else { return Ok(Some(false)) };

        // The record of a session outlasts that of its node until an agent deletes it.
        let is_alive =
            |session: Session| !session.needs_node() || !has_left_since(node, record.create_revision);
        Ok(Some(decode(record).is_some_and(is_alive)))
    }
}
