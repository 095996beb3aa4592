//! The stored form of releases, and the states that follow from them. Performs no I/O.
//!
//! A record names the changed items with digests; their values lie in a key of their own. So a publisher finds the
//! state of any release, and changes from outside, without reading old values.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_formats::tree::{Changes, Items};
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::error::{Error, ErrorKind, Result};
use crate::kv::KeyValue;
use crate::recipes::config::rules::ReleaseState;
use crate::recipes::hash::sha256_hex;

/// Length of the digest of a value, in hexadecimal digits.
const DIGEST_CHARS: usize = 32;

/// The items of a release by path: the digest, and the release that stores the value.
pub(crate) type Manifest<'a> = BTreeMap<&'a str, (&'a str, i64)>;

/// Content of the key `head`. Each release writes it, so publishers compare its revision.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The release that `items/` holds.
    pub release: i64,
    /// Digest of its items, which reveals a plain put; empty for a change from outside.
    #[serde(default)]
    pub items: String,
    /// The stable release when the head was written; 0 for none. A state key can only replace it by `release`.
    #[serde(default)]
    pub stable: i64,
    /// Counts the retries, each of which makes the readers forget their rejections.
    #[serde(default)]
    pub retries: i64,
    /// Oldest release whose state is complete.
    pub oldest: i64,
    /// Number of releases to keep, if a publication has set it.
    pub keep: Option<i64>,
    pub rollout: Option<Rollout>,
    /// Fingerprint of the recipients, which reveals a change of their key outside a release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipients: Option<String>,
    /// Whether the schema or a kept release marks a secret. Readers don't follow the schema, so they learn it here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_secrets: bool,
}

/// The readers that receive the staged values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rollout {
    pub release: i64,
    pub labels: BTreeMap<String, String>,
    pub percent: Option<i64>,
}

impl Rollout {
    /// Returns whether a reader is within the percentage and has all the labels.
    ///
    /// A reader's position depends only on its id and the namespace, so a larger percentage keeps all earlier readers.
    pub fn selects(&self, namespace: &str, id: &str, labels: &BTreeMap<String, String>) -> bool {
        let hash = Sha256::digest(format!("{namespace}:{id}"));
        let number = u64::from_be_bytes(hash[..8].try_into().expect("eight bytes"));
        let basis_points = number % 10_000;
        let position = (basis_points / 100).cast_signed();
        let is_in_share = self.percent.is_none_or(|percent| position < percent);

        let label = |name: &str| if name == "id" { Some(id) } else { labels.get(name).map(String::as_str) };
        is_in_share && self.labels.iter().all(|(name, value)| label(name) == Some(value))
    }

    pub fn describe(&self) -> String {
        let mut parts: Vec<_> = self.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
        if let Some(percent) = self.percent {
            parts.push(format!("{percent}%"));
        }
        parts.join(" ")
    }
}

/// The cause of a release.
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

/// A reader's rejection, as the store keeps it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Failure {
    pub reader: String,
    pub reason: String,
    /// Names the rejected configuration, as in a report. This also stops changes that have no state, such as a plain
    /// put.
    pub version: String,
}

/// The state of a release, with its reason.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub state: ReleaseState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// Content of a key `releases/<number>`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub kind: ReleaseKind,
    pub target: String,
    /// The states of the releases that were in use until this one. Their own records are never rewritten for that,
    /// because the writer of a record is its author.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub verdicts: BTreeMap<i64, Verdict>,
    pub time_ms: Option<i64>,
    pub author: String,
    pub message: String,
    /// Digests by path; `None` for a removal.
    pub changes: BTreeMap<String, Option<String>>,
    /// JSON pointers of the secrets at that time. They stay hidden in the history after the schema has dropped them.
    pub secrets: BTreeSet<String>,
    /// Whether the next record continues this change from outside, so that this state never existed.
    pub is_partial: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changes_recipients: bool,
    /// Paths of the items from which secrets were removed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub purged: BTreeSet<String>,
    /// Revision at which a purge has rewritten the record.
    #[serde(skip)]
    pub purge_revision: Option<i64>,
    #[serde(skip)]
    pub revision: i64,
}

/// The stored records by number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger(pub BTreeMap<i64, Record>);

impl Ledger {
    /// Returns the number of the newest release; 0 if there is none.
    pub fn last(&self) -> i64 {
        self.0.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns whether the release `number` is stored, and is of this kind.
    pub fn has_kind(&self, number: i64, kind: ReleaseKind) -> bool {
        self.0.get(&number).is_some_and(|record| record.kind == kind)
    }

    /// Returns the content of `items/` after a release.
    pub fn items_after(&self, number: i64) -> Manifest<'_> {
        fold(self.0.range(..=number).filter(|(_, record)| record.kind != ReleaseKind::Rollout))
    }

    /// Returns the items that the readers of a release receive.
    pub fn manifest(&self, number: i64) -> Manifest<'_> {
        let records = self.0.range(..=number);
        fold(records.filter(|(at, record)| record.kind != ReleaseKind::Rollout || **at == number))
    }

    /// Returns whether secrets were removed from an item of the release `number`.
    pub fn is_purged(&self, number: i64) -> bool {
        self.manifest(number)
            .into_iter()
            .any(|(path, (_, stored_in))| self.0[&stored_in].purged.contains(path))
    }

    /// Returns the changes of `items` that no release has recorded.
    pub fn unrecorded(&self, items: &Items) -> Changes {
        let known = self.items_after(self.last());
        let mut changes = Changes::new();
        for path in known.keys().filter(|path| !items.contains_key(**path)) {
            changes.insert((*path).to_owned(), None);
        }

        for (path, value) in items {
            let is_recorded = known.get(path.as_str()).is_some_and(|(old, _)| *old == digest(value));
            if !is_recorded {
                changes.insert(path.clone(), Some(value.clone()));
            }
        }
        changes
    }

    /// Returns the newest release from `oldest` on whose items differ from the current ones, and are not empty.
    pub fn previous(&self, oldest: i64) -> Option<i64> {
        let digests = |number| {
            self.items_after(number).into_iter().map(|(path, (digest, _))| (path, digest)).collect::<Vec<_>>()
        };
        let current = digests(self.last());

        for (&number, record) in self.0.range(oldest..).rev() {
            // A rollout does not change the items, and the state after a partial record never existed.
            if record.kind == ReleaseKind::Rollout || record.is_partial {
                continue;
            }
            let earlier = digests(number);
            if !earlier.is_empty() && earlier != current {
                return Some(number);
            }
        }
        None
    }

    /// Returns the releases that neither `stable` nor any from `oldest` on needs. They may be deleted in this order, in
    /// any steps.
    pub fn expired(&self, oldest: i64, stable: i64) -> Vec<i64> {
        let at_stable = self.items_after(stable.min(oldest));
        let at_oldest = self.items_after(oldest);
        let mut needed: BTreeSet<_> =
            at_stable.values().chain(at_oldest.values()).map(|(_, number)| *number).collect();
        needed.insert(stable);

        // A kept record may also set items that the next kept release lacks. The record that removes such an item must
        // stay too, or the item would return.
        let mut kept_items = BTreeSet::new();
        let mut expired = Vec::new();
        for (&number, record) in self.0.range(..oldest) {
            let next_kept = if number <= stable { &at_stable } else { &at_oldest };
            let removes_kept_item = record.changes.iter().any(|(path, digest)| {
                digest.is_none() && kept_items.contains(path) && !next_kept.contains_key(path.as_str())
            });
            let is_needed = removes_kept_item || needed.contains(&number);
            // A rollout never changes the items.
            if record.kind == ReleaseKind::Rollout || !is_needed {
                expired.push(number);
                continue;
            }

            for (path, digest) in &record.changes {
                match digest {
                    Some(_) => kept_items.insert(path),
                    None => kept_items.remove(path),
                };
            }
        }
        expired
    }

    /// Returns whether the release `number` is stored, and has just these items.
    pub fn has_items(&self, number: i64, items: &Items) -> bool {
        let recorded =
            self.items_after(number).into_iter().map(|(path, (digest, _))| (path, digest.to_owned()));
        self.0.contains_key(&number)
            && recorded.eq(items.iter().map(|(path, value)| (path.as_str(), digest(value))))
    }
}

/// Applies the changes of `records` in order, and returns the items that remain.
fn fold<'a>(records: impl Iterator<Item = (&'a i64, &'a Record)>) -> Manifest<'a> {
    let mut manifest = Manifest::new();
    for (number, record) in records {
        for (path, digest) in &record.changes {
            match digest {
                Some(digest) => manifest.insert(path, (digest, *number)),
                None => manifest.remove(path.as_str()),
            };
        }
    }
    manifest
}

/// Returns the shortened SHA-256 hash by which a record names a value.
pub(crate) fn digest(value: &[u8]) -> String {
    sha256_hex(value)[..DIGEST_CHARS].to_owned()
}

/// Returns one digest for all items.
pub(crate) fn items_digest(items: &Items) -> String {
    let digests: BTreeMap<_, _> = items.iter().map(|(path, value)| (path, digest(value))).collect();
    digest(&encode(&digests))
}

pub(crate) fn digests(changes: &Changes) -> BTreeMap<String, Option<String>> {
    changes.iter().map(|(path, value)| (path.clone(), value.as_deref().map(digest))).collect()
}

/// Returns `items` after `changes`.
pub(crate) fn changed(mut items: Items, changes: &Changes) -> Items {
    for (path, value) in changes {
        match value {
            Some(value) => items.insert(path.clone(), value.clone()),
            None => items.remove(path),
        };
    }
    items
}

/// Returns the changes that lead from `old` to `new`.
pub(crate) fn difference(old: &Items, new: &Items) -> Changes {
    let differing = old.keys().chain(new.keys()).filter(|path| old.get(*path) != new.get(*path));
    differing.map(|path| (path.clone(), new.get(path).cloned())).collect()
}

/// Content of the keys `values/<number>` and `head.staged`. It is protobuf, because escapes would take a part of the
/// request's size.
#[derive(Message)]
struct Values {
    #[prost(btree_map = "string, message", tag = "1")]
    items: BTreeMap<String, Value>,
}

#[derive(PartialEq, Message)]
struct Value {
    #[prost(bytes = "bytes", optional, tag = "1")]
    bytes: Option<Bytes>,
}

pub(crate) fn encode_values(changes: &Changes) -> Vec<u8> {
    let items = changes.iter().map(|(path, bytes)| (path.clone(), Value { bytes: bytes.clone() })).collect();
    Values { items }.encode_to_vec()
}

pub(crate) fn decode_values(kv: &KeyValue) -> Result<Changes> {
    let values = Values::decode(kv.value.clone()).map_err(|_| damaged(kv))?;
    Ok(values.items.into_iter().map(|(path, value)| (path, value.bytes)).collect())
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are texts")
}

pub(crate) fn decode<T: DeserializeOwned>(kv: &KeyValue) -> Result<T> {
    serde_json::from_slice(&kv.value).map_err(|_| damaged(kv))
}

pub(crate) fn damaged(kv: &KeyValue) -> Error {
    let text = "key of a release is damaged or from a newer version, restore or delete it";
    Error::new(ErrorKind::FailedPrecondition, format!("{text} key={:?}", kv.key_text()))
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cf_14_each_kept_release_has_its_items_whatever_has_expired(
            steps in vec((btree_map("[a-e]", proptest::option::of("[xy]?"), 0..4), 0..5, 0..3usize), 1..80),
            keep in 1..6i64,
            stable_every in 1..30i64,
        ) {
            let mut ledger = Ledger::default();
            let mut items = Items::new();
            let mut states = vec![Items::new()];
            let mut values = BTreeMap::new();
            let mut stable = 0;
            for (number, (changes, kind, deletions)) in (1..).zip(steps) {
                let changes: Changes = changes.into_iter().map(|(path, text)| (path, text.map(Bytes::from))).collect();
                let next = changed(items.clone(), &changes);
                prop_assert_eq!(ledger.unrecorded(&next), difference(&items, &next));
                let kind = if kind == 0 { ReleaseKind::Rollout } else { ReleaseKind::Publish };
                ledger.0.insert(number, Record { kind, changes: digests(&changes), ..Record::default() });
                values.insert(number, KeyValue { value: encode_values(&changes).into(), ..KeyValue::default() });
                items = if kind == ReleaseKind::Rollout { items } else { next.clone() };
                states.push(next);
                let oldest = (number + 1 - keep).max(1);
                if kind == ReleaseKind::Publish && number % stable_every == 0 {
                    stable = number;
                }
                let expired = ledger.expired(oldest, stable);
                prop_assert!(ledger.0.len() - expired.len() <= keep as usize + 40);
                expired.iter().take(deletions).for_each(|number| drop(ledger.0.remove(number)));
                for kept in (oldest..=number).chain([stable]) {
                    let value = |path: &str, at| decode_values(&values[&at]).unwrap()[path].clone().unwrap();
                    let read = ledger.manifest(kept).into_iter().map(|(path, (_, at))| (path.into(), value(path, at)));
                    prop_assert_eq!(&read.collect::<Items>(), &states[kept as usize]);
                }
            }
        }
    }

    #[test]
    fn cf_8_a_percentage_selects_its_share_and_a_larger_one_keeps_it() {
        let selected = |percent| -> BTreeSet<_> {
            let rollout = Rollout { release: percent, labels: BTreeMap::new(), percent: Some(percent) };
            (0..1000).filter(|id| rollout.selects("shop", &format!("web-{id}"), &BTreeMap::new())).collect()
        };
        assert!((70..=130).contains(&selected(10).len()));
        assert!(selected(10).is_subset(&selected(11)));
        assert_eq!(selected(100).len(), 1000);
    }
}
