//! Deletes releases: those that have expired, those that fill a quota, and all of a namespace.

use std::collections::BTreeSet;

use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, Keys, Put, Txn};
use crate::recipes::config::namespace::{
    Config, HEAD, READERS, RECIPIENTS, RECORDS, REPLACED_SCHEMA, ROLLOUT_STATE, SCHEMA, STAGED, STATE,
    VALUES, items_prefix, live_keys,
};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, Head};
use crate::recipes::config::releases::readers::NAMES_MAX;

/// A release has two keys, and a store accepts 128 operations by default.
const RELEASES_PER_TXN: usize = 60;

/// Returns whether a prefix quota has rejected a write. The store has one status code for all its limits, and deletions
/// help only with this one.
pub(super) fn exceeds_quota(error: &Error) -> bool {
    error.kind() == ErrorKind::ResourceExhausted && error.message().contains("--prefix-quotas")
}

/// Frees room for one release. The free space of a quota is unknown, so each step deletes twice as much as the last.
pub(super) struct Eviction {
    oldest: i64,
    /// The oldest release that must stay.
    spared: i64,
    /// Later releases whose values may be deleted, oldest first.
    optional: Vec<i64>,
    step: usize,
}

impl Eviction {
    /// May delete the releases before `spared`.
    pub fn before(snapshot: &Snapshot, spared: i64) -> Self {
        Self {
            oldest: snapshot.head.oldest.max(1),
            spared: spared.min(snapshot.head.release),
            optional: Vec::new(),
            step: 1,
        }
    }

    /// Like [`Self::before`], but may also delete the values of later releases, unless one of these needs them:
    /// the current release, the stable one, a rollout in progress, the newest release, or `target`.
    pub fn around(snapshot: &Snapshot, target: i64) -> Self {
        let Snapshot { ledger, head, .. } = snapshot;
        let rollout = head.rollout.as_ref().map_or(0, |rollout| rollout.release);
        // An item of one release may have its value stored in an earlier release, which must then stay.
        let mut needed = BTreeSet::new();
        for release in [head.release, head.stable, rollout, ledger.last(), target] {
            needed.extend(ledger.manifest(release).into_values().map(|(_, stored_in)| stored_in));
        }

        let optional = ledger.0.keys().copied().filter(|number| *number > target && !needed.contains(number));
        Self { optional: optional.collect(), ..Self::before(snapshot, target) }
    }

    /// Deletes the next releases. Returns false if none is left to delete.
    ///
    /// The first phase deletes whole releases, from `oldest` up to `spared`. The second deletes only the values of the
    /// `optional` ones. The free space is unknown, so within a phase each call deletes twice as many as the last.
    pub async fn advance(&mut self, config: &Config, snapshot: &mut Snapshot) -> Result<bool> {
        let namespace = &config.namespace;
        if self.oldest < self.spared {
            self.oldest = self.spared.min(self.oldest + self.step as i64);
            let ends_first_phase = self.oldest == self.spared;
            self.step = if ends_first_phase { 1 } else { 2 * self.step };
            tracing::warn!(namespace, before = self.oldest, "quota is full, deleting the oldest releases");
            config.expire_before(snapshot, self.oldest).await?;
            return Ok(true);
        }

        if self.optional.is_empty() {
            return Ok(false);
        }

        let count = self.step.min(self.optional.len());
        let releases: Vec<_> = self.optional.drain(..count).collect();
        self.step *= 2;
        tracing::warn!(namespace, ?releases, "quota is full, deleting the values of replaced releases");
        config.delete_releases(snapshot, &releases, &[VALUES]).await?;
        Ok(true)
    }
}

impl Config {
    /// Deletes the namespace: its items, its schema and all its releases. No rollback restores them.
    ///
    /// With `force`, also while readers report. They then receive a configuration without items.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if it does not exist; [`FailedPrecondition`](ErrorKind::FailedPrecondition) if
    /// it has readers; [`Conflict`](ErrorKind::Conflict) if a reader or a release appeared during the call.
    ///
    /// # Cancel safety
    /// If the future is dropped, the namespace is either deleted or unchanged.
    pub async fn delete(&self, force: bool) -> Result<()> {
        let reports = Keys::prefix(self.own_key(READERS)?);
        let live = self.client.get(Get::new(live_keys(&self.namespace)).count_only()).await?;
        if live.count == 0 {
            return Err(self.not_found());
        }

        let unchanged = |keys: Keys| Compare::mod_revision(keys, Is::Less, live.header.revision + 1);
        // The state keys are not compared, or else a reader could prevent the deletion.
        let mut txn = Txn::new()
            .when(unchanged(self.own_key(HEAD)?.into()))
            .when(unchanged(Keys::prefix(items_prefix(&self.namespace))));
        if !force {
            let readers = self.readers().await?;
            if !readers.is_empty() {
                let mut ids: Vec<_> = readers.iter().map(|reader| &reader.id).collect();
                ids.dedup();
                let count = ids.len();
                ids.truncate(NAMES_MAX);
                let text = "namespace has readers, stop them or force the deletion";
                return Err(self.refusal(&format!("{text} count={count} readers={ids:?}")));
            }
            txn = txn.when(unchanged(reports));
        }

        // Other tools may keep keys below the same prefix. The keys of readers end with their leases.
        for name in [HEAD, STAGED, STATE, ROLLOUT_STATE, SCHEMA, REPLACED_SCHEMA, RECIPIENTS] {
            txn = txn.and_then(Delete::new(self.own_key(name)?));
        }
        for prefix in [items_prefix(&self.namespace), self.own_key(RECORDS)?, self.own_key(VALUES)?] {
            txn = txn.and_then(Delete::new(Keys::prefix(prefix)));
        }

        if !self.client.commit(txn).await?.succeeded {
            let text = "namespace has just received a release or a reader, and was not deleted";
            return Err(self.refusal(text).with_kind(ErrorKind::Conflict));
        }
        Ok(())
    }

    /// Deletes the records and values that no kept release needs.
    pub(super) async fn delete_expired(&self, snapshot: &Snapshot) -> Result<()> {
        let expired = snapshot.ledger.expired(snapshot.head.oldest, snapshot.head.stable);
        self.delete_releases(snapshot, &expired, &[RECORDS, VALUES]).await
    }

    /// Makes `oldest` the oldest kept release, and updates the snapshot's head. The head stays as it is if it has
    /// changed meanwhile, or if the quota has no room for it.
    async fn expire_before(&self, snapshot: &mut Snapshot, oldest: i64) -> Result<()> {
        // The quota is full, and the new head may be a digit longer, so delete the values first. A missing value only
        // fails a read of its release. A missing record would falsify later ones, so records go after the head's put.
        self.delete_releases(snapshot, &snapshot.ledger.expired(oldest, snapshot.head.stable), &[VALUES])
            .await?;

        let head = Head { oldest, ..snapshot.head.clone() };
        let put = Put::new(self.own_key(HEAD)?, ledger::encode(&head));
        let response = match self.client.commit(self.if_same_head(snapshot)?.and_then(put)).await {
            Err(error) if exceeds_quota(&error) => return Ok(()),
            response => response?,
        };

        if response.succeeded {
            snapshot.head = head;
            snapshot.head_revision = response.header.revision;
            self.delete_expired(snapshot).await?;
        }
        Ok(())
    }

    /// Deletes the keys of these releases in `folders`. Deletes nothing once the head differs from the snapshot's.
    async fn delete_releases(&self, snapshot: &Snapshot, numbers: &[i64], folders: &[&str]) -> Result<()> {
        for numbers in numbers.chunks(RELEASES_PER_TXN) {
            let mut txn = self.if_same_head(snapshot)?;
            for number in numbers {
                for folder in folders {
                    txn = txn.and_then(Delete::new(self.numbered_key(folder, *number)?));
                }
            }
            self.client.commit(txn).await?;
        }
        Ok(())
    }

    /// Starts a transaction that takes effect only if the head is still that of the snapshot.
    pub(super) fn if_same_head(&self, snapshot: &Snapshot) -> Result<Txn> {
        Ok(Txn::new().when(Compare::mod_revision(self.own_key(HEAD)?, Is::Equal, snapshot.head_revision)))
    }
}
