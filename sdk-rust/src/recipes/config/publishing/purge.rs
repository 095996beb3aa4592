//! Removes replaced secrets from the stored releases (CF-25).

use std::collections::BTreeSet;

use folkmoot_formats::item;
use folkmoot_formats::tree::Changes;
use serde::Serialize;

use crate::error::{ErrorKind, Result};
use crate::kv::{Compare, Is, Put};
use crate::recipes::config::namespace::{Config, RECORDS, VALUES};
use crate::recipes::config::releases::history::{Release, Snapshot};
use crate::recipes::config::releases::ledger::{self, Record};
use crate::recipes::config::secrets::cipher::is_ciphertext;
use crate::recipes::config::secrets::encryption;
use crate::recipes::config::secrets::masking::{Leaf, Secrets};

/// Takes the place of the digest of a value that is gone. A digest would confirm a guessed password.
const NO_DIGEST: &str = "purged";

/// The result of [`Config::purge`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Purge {
    /// The releases from which secrets were removed.
    pub releases: Vec<i64>,
    /// The store keeps the removed secrets in its history until it is compacted at this revision.
    pub revision: i64,
    /// Paths of the items in use that have a secret in the clear.
    pub unencrypted: Vec<String>,
}

/// Masks the unwanted secrets of one item in a release. Drops the whole value if that is impossible.
pub(super) fn purge_item(
    record: &mut Record,
    values: &mut Changes,
    path: &str,
    secrets: &Secrets,
    is_unwanted: impl Fn(&Leaf) -> bool,
) {
    let old = values.remove(path).flatten();
    let new = old.and_then(|old| encryption::masked(path, &old, secrets, is_unwanted));
    let digest = Some(new.as_deref().map_or(NO_DIGEST.to_owned(), ledger::digest));

    if record.changes.get(path) != Some(&digest) {
        record.changes.insert(path.to_owned(), digest);
        record.purged.insert(path.to_owned());
    }
    if new.is_some() {
        values.insert(path.to_owned(), new);
    }
}

/// The values that readers receive now.
#[derive(Default)]
struct InUse {
    /// Paths and digests.
    items: BTreeSet<(String, String)>,
    /// Pointers and stored texts.
    secrets: BTreeSet<(String, String)>,
    unencrypted: BTreeSet<String>,
}

impl InUse {
    fn of(snapshot: &Snapshot) -> Result<Self> {
        let mut in_use = Self::default();
        for items in [&snapshot.items, &snapshot.items_with_staged()] {
            let secrets = snapshot.secrets(None);
            for (path, value) in items {
                in_use.items.insert((path.clone(), ledger::digest(value)));
                for leaf in secrets.leaves(path, value)? {
                    if !is_ciphertext(&leaf.text) {
                        in_use.unencrypted.insert(path.clone());
                    }
                    in_use.secrets.insert((leaf.place.pointer, leaf.text));
                }
            }
        }
        Ok(in_use)
    }
}

impl Config {
    /// Replaces each secret that is no longer in use by `***`, in all stored releases. Needs no key.
    ///
    /// The history of the store holds the old values until a compaction, and backups until they are deleted. A rollback
    /// to a purged release keeps the current secret as `***` in a publication does, or fails.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if the namespace does not exist;
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if no schema has marked a secret;
    /// [`Conflict`](ErrorKind::Conflict) if a release appeared during the call.
    ///
    /// # Cancel safety
    /// Each release is purged as a whole or not at all. Another call completes the work.
    pub async fn purge(&self) -> Result<Purge> {
        self.purge_where(|_| true).await
    }

    /// Like [`Config::purge`], for only some of the replaced secrets.
    pub(super) async fn purge_where(&self, is_selected: fn(&Leaf) -> bool) -> Result<Purge> {
        let snapshot = self.existing_snapshot().await?;
        // An expired release may still be stored, so its marks count too.
        let known: BTreeSet<_> =
            snapshot.ledger.0.values().flat_map(|record| record.secrets.clone()).collect();
        let secrets = || Secrets::new(&snapshot.schema, known.clone());
        if secrets().is_empty() {
            return Err(
                self.refusal("no value is a secret, mark it with \"writeOnly\": true in the schema first")
            );
        }

        let in_use = InUse::of(&snapshot)?;
        let unencrypted = in_use.unencrypted.iter().cloned().collect();
        let mut purge = Purge { releases: Vec::new(), revision: snapshot.revision, unencrypted };
        for &number in snapshot.ledger.0.keys() {
            if let Some(revision) =
                self.purge_release(&snapshot, number, &secrets(), &in_use, is_selected).await?
            {
                purge.releases.push(number);
                purge.revision = revision;
            }
        }

        let stable = snapshot.head.stable;
        if !purge.releases.is_empty() && self.snapshot().await?.ledger.is_purged(stable) {
            tracing::warn!(
                release = stable,
                "the stable release was purged, so new processes have no fallback until a newer one is stable"
            );
        }
        Ok(purge)
    }

    /// Purges one release. Returns the revision of the change; `None` if the release has no replaced secret.
    async fn purge_release(
        &self,
        snapshot: &Snapshot,
        number: i64,
        secrets: &Secrets,
        in_use: &InUse,
        is_selected: fn(&Leaf) -> bool,
    ) -> Result<Option<i64>> {
        let record_key = self.numbered_key(RECORDS, number)?;
        let values_key = self.numbered_key(VALUES, number)?;
        let response = self.client.get(values_key.clone()).await?;
        let mut values = response.first().map(ledger::decode_values).transpose()?.unwrap_or_default();

        let old = &snapshot.ledger.0[&number];
        let mut record = old.clone();
        let is_replaced = |leaf: &Leaf| {
            is_selected(leaf) && !in_use.secrets.contains(&(leaf.place.pointer.clone(), leaf.text.clone()))
        };
        for (path, digest) in &old.changes {
            let Some(digest) = digest else { continue };
            if in_use.items.contains(&(path.clone(), digest.clone())) {
                continue;
            }
            // A schema that takes too long must not cost the history its valid items.
            if let Some(Some(value)) = values.get(path)
                && item::parse(path, value, item::Reading::Written).is_ok()
            {
                secrets.leaves(path, value)?;
            }
            purge_item(&mut record, &mut values, path, secrets, is_replaced);
        }
        if record.changes == old.changes {
            return Ok(None);
        }

        // The store will name this user as the writer of the record, so the record keeps the verified author.
        if old.purge_revision.is_none() {
            let mut releases = [Release::of(number, old.clone())];
            self.verify_authors(&mut releases, &snapshot.ledger).await?;
            let [Release { author, time_ms, .. }] = releases;
            record.author = author;
            record.time_ms = time_ms;
        }

        let last_write = old.purge_revision.unwrap_or(old.revision);
        let txn = self
            .if_same_head(snapshot)?
            .when(Compare::mod_revision(record_key.clone(), Is::Equal, last_write))
            .and_then(Put::new(record_key, ledger::encode(&record)))
            .and_then(Put::new(values_key, ledger::encode_values(&values)));
        let response = self.client.commit(txn).await?;
        if !response.succeeded {
            let text = "namespace has changed during the purge, which is incomplete; run it again";
            return Err(self.refusal(text).with_kind(ErrorKind::Conflict));
        }
        Ok(Some(response.header.revision))
    }
}
