//! Reads the releases of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::layer::items_of;
use super::ledger::{self, Changes, HEAD, Head, Ledger, Manifest, RECORDS, Record, SCHEMA, STAGED, VALUES};
use super::secrets::Secrets;
use super::tree::Items;
use super::{Config, items_prefix};
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, KeyValue, Txn};

/// Most items whose time and author are looked up for one change from outside.
const OUTSIDE_LOOKUPS_MAX: usize = 8;

/// The cause of a [`Release`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
#[serde(rename_all = "lowercase")]
pub enum ReleaseKind {
    /// A publication for all readers.
    #[default]
    Publish,
    /// A return to the items of an earlier release.
    Rollback,
    /// A publication for some readers.
    Rollout,
    /// The end of a rollout, with its values for all readers.
    Promote,
    /// The end of a rollout, without its values.
    Abort,
    /// A change of the schema alone.
    Schema,
    /// All plain puts and deletions of items between two other releases.
    Outside,
}

/// One numbered change of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Release {
    /// Position in the history of the namespace, from 1.
    pub number: i64,
    /// Cause of the release.
    pub kind: ReleaseKind,
    /// The readers of a rollout, such as `zone=eu 10%`, or the release that a rollback restored; else empty.
    pub target: String,
    /// Time at the publisher, in milliseconds since 1970. A change from outside has none on etcd.
    pub time_ms: Option<i64>,
    /// `FOLKMOOT_AUTHOR` of the publisher, or else `user@host`. The store does not verify it.
    pub author: String,
    /// The publisher's description.
    pub message: String,
    /// Paths of the changed items.
    pub paths: Vec<String>,
    /// Revision of the store that contains the release.
    pub revision: i64,
}

impl Release {
    pub(super) fn of(number: i64, record: Record) -> Self {
        let Record { kind, target, time_ms, author, message, changes, revision, .. } = record;
        Self {
            number,
            kind,
            target,
            time_ms,
            author,
            message,
            paths: changes.into_keys().collect(),
            revision,
        }
    }
}

/// An item that differs between two releases. If only hidden parts differ, both texts are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ItemChange {
    /// Path of the item.
    pub path: String,
    /// The earlier text; `None` if the item was added.
    pub before: Option<String>,
    /// The later text; `None` if the item was removed.
    pub after: Option<String>,
}

/// A namespace at one revision, without the values of its releases.
pub(super) struct Snapshot {
    pub revision: i64,
    pub head: Head,
    /// Mod revision of the head; 0 if there is none.
    pub head_revision: i64,
    pub items: Items,
    /// Revision of the last put of an item, or of the last publication that changed one.
    pub changed_revision: i64,
    pub staged: Changes,
    pub schema: Option<Bytes>,
    /// The stored records, followed by one for `outside`.
    pub ledger: Ledger,
    /// The changes from outside that no stored record has.
    pub outside: Changes,
}

impl Snapshot {
    /// Returns the items of a release. Release 0 is the empty namespace.
    pub fn manifest(&self, number: i64) -> Result<Manifest<'_>> {
        let (oldest, newest) = (self.head.oldest, self.ledger.last());
        if number < oldest || self.ledger.0.get(&number).map_or(number != 0, |record| record.is_partial) {
            let text = "release does not exist or is no longer kept";
            let text =
                format!("{text} release={number} oldest={} newest={newest}", oldest.max(1).min(newest));
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        Ok(self.ledger.manifest(number))
    }

    pub fn secrets(&self, new_schema: Option<&Bytes>) -> Secrets {
        let known = self.ledger.0.range(self.head.oldest..).flat_map(|(_, record)| &record.secrets);
        Secrets::new(self.schema.iter().chain(new_schema), known.cloned().collect())
    }

    /// Returns the differences, without the secrets of this namespace's schemas and of `new_schema`.
    pub fn describe(
        &self,
        old: &Items,
        new: &Items,
        new_schema: Option<&Bytes>,
        show_secrets: bool,
    ) -> Vec<ItemChange> {
        let secrets = if show_secrets { Secrets::default() } else { self.secrets(new_schema) };
        let differing = ledger::difference(old, new).into_keys();
        differing
            .map(|path| {
                secrets.change(&path, old.get(&path).map(|old| &old[..]), new.get(&path).map(|new| &new[..]))
            })
            .collect()
    }
}

impl Config {
    /// Returns the kept releases, newest first.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn history(&self) -> Result<Vec<Release>> {
        let Snapshot { mut ledger, head, .. } = self.snapshot().await?;
        Ok(ledger
            .0
            .split_off(&head.oldest)
            .into_iter()
            .rev()
            .map(|(number, record)| Release::of(number, record))
            .collect())
    }

    /// Returns the items that differ between two releases. By default, `after` is the newest release, and `before` the
    /// items that it replaced.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if a release is not kept.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn diff(
        &self,
        before: Option<i64>,
        after: Option<i64>,
        show_secrets: bool,
    ) -> Result<Vec<ItemChange>> {
        let snapshot = self.snapshot().await?;
        let after = after.unwrap_or(snapshot.ledger.last());
        let new = snapshot.manifest(after)?;
        let previous = (after - 1).max(0);
        let is_abort = snapshot.ledger.0.get(&after).is_some_and(|record| record.kind == ReleaseKind::Abort);
        let old = match before {
            None if !is_abort && previous >= snapshot.head.oldest => snapshot.ledger.stable(previous),
            before => snapshot.manifest(before.unwrap_or(previous))?,
        };
        let (old, new) = (self.values(&snapshot, old).await?, self.values(&snapshot, new).await?);
        Ok(snapshot.describe(&old, &new, None, show_secrets))
    }

    pub(super) fn numbered_key(&self, folder: &str, number: i64) -> Result<String> {
        self.own_key(&format!("{folder}{number:010}"))
    }

    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        let records = self.own_key(RECORDS)?;
        let reads = Txn::new()
            .and_then(Get::new(self.own_key(HEAD)?))
            .and_then(Get::new(self.own_key(STAGED)?))
            .and_then(Get::new(self.own_key(SCHEMA)?))
            .and_then(Get::prefix(items_prefix(&self.namespace)))
            .and_then(Get::prefix(&records));
        let response = self.client.commit(reads).await?;
        let [head, staged, schema, item_kvs, record_kvs]: [&[KeyValue]; 5] =
            std::array::from_fn(|index| response.get(index).map_or(&[][..], |read| &read.kvs));
        let mut ledger = Ledger::default();
        for kv in record_kvs {
            let number: u32 = kv.key_text()[records.len()..].parse().map_err(|_| ledger::damaged(kv))?;
            ledger.0.insert(number.into(), Record { revision: kv.mod_revision, ..ledger::decode(kv)? });
        }
        let publications = ledger
            .0
            .values()
            .filter(|record| record.kind != ReleaseKind::Outside && !record.changes.is_empty());
        let changed_revision =
            publications.map(|record| record.revision).chain(item_kvs.iter().map(|kv| kv.mod_revision)).max();
        let head_revision = head.first().map_or(0, |kv| kv.mod_revision);
        let mut head: Head = head.first().map(ledger::decode).transpose()?.unwrap_or_default();
        // A state before a missing record may be incomplete.
        let last = ledger.last();
        head.oldest = (1..last)
            .rfind(|number| !ledger.0.contains_key(number))
            .map_or(0, |gap| gap + 1)
            .max(head.oldest.min(last));
        let (revision, items) = (response.header.revision, items_of(&self.namespace, item_kvs));
        let outside = ledger.unrecorded(&items);
        if !outside.is_empty() {
            ledger.0.insert(last + 1, self.outside_record(&outside, revision).await);
        }
        Ok(Snapshot {
            revision,
            staged: staged
                .first()
                .filter(|_| head.rollout.is_some())
                .map(ledger::decode_values)
                .transpose()?
                .unwrap_or_default(),
            head,
            head_revision,
            items,
            changed_revision: changed_revision.unwrap_or(0),
            schema: schema.first().map(|kv| kv.value.clone()),
            ledger,
            outside,
        })
    }

    async fn outside_record(&self, changes: &Changes, revision: i64) -> Record {
        let (mut authors, mut time_ms) = (BTreeSet::new(), None);
        for path in changes.keys().take(OUTSIDE_LOOKUPS_MAX) {
            // etcd stores neither time nor author.
            let Ok(versions) =
                self.client.history_at(items_prefix(&self.namespace) + path, revision, 1).await
            else {
                break;
            };
            for version in versions {
                time_ms = time_ms.max(version.time_ms);
                authors.extend(Some(version.author()).filter(|author| !author.is_empty()));
            }
        }
        let author = Vec::from_iter(authors).join(" ");
        Record {
            kind: ReleaseKind::Outside,
            time_ms,
            author,
            changes: ledger::digests(changes),
            revision,
            ..Record::default()
        }
    }

    /// Reads the values of a release, as far as they differ from the current ones.
    pub(super) async fn values(&self, snapshot: &Snapshot, manifest: Manifest<'_>) -> Result<Items> {
        let (mut items, mut stored) = (Items::new(), BTreeMap::new());
        for (path, (digest, number)) in manifest {
            let matches = |value: &&Bytes| ledger::digest(value) == digest;
            let current = snapshot.items.get(path).filter(matches);
            if current.is_none() && !stored.contains_key(&number) {
                let response = self.client.get(self.numbered_key(VALUES, number)?).await?;
                stored.insert(
                    number,
                    response.first().map(ledger::decode_values).transpose()?.unwrap_or_default(),
                );
            }
            let Some(value) = current.or_else(|| stored[&number].get(path)?.as_ref().filter(matches)) else {
                let text = format!(
                    "value is no longer kept, or was too large for a release release={number} path={path:?}"
                );
                return Err(Error::new(ErrorKind::NotFound, text));
            };
            items.insert(path.to_owned(), value.clone());
        }
        Ok(items)
    }
}
