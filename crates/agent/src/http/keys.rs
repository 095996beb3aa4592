//! The agent's copy of the keys below `--kv-prefix`, and their indexes. Performs no I/O.
//!
//! As in Consul, the index of a key is its last change, and that of a prefix is its last change or deletion. An empty
//! result has the index of all keys: Spring polls its prefixes in turn, and a missing one would delay the others.
//! Indexes are revisions of the store, but keep growing when a restored store goes back.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use folkmoot_client::KeyValue;

use crate::limits::LIGHT_BYTES;

/// Size of a key in a response or in the history, without its name and its value.
const ROW_BYTES: usize = 128;
/// Each change makes every blocking query compute its index. A prefix with more history has the index of its folder.
const SCANNED_NAMES_MAX: usize = 32;
/// Deeper folders have no entry in the history.
const FOLDER_DEPTH_MAX: usize = 8;
/// A larger history is forgotten, which wakes the queries for all prefixes once.
const HISTORY_BYTES_MAX: usize = 2 << 20;

#[derive(Clone)]
pub struct Key {
    pub create_index: u64,
    pub modify_index: u64,
    pub value: Bytes,
}

/// The keys that a name selects.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Match {
    Exact,
    Prefix,
}

/// The keys without their prefix.
#[derive(Default)]
pub struct Keys {
    pub is_ready: bool,
    /// The error code of the last failed attempt to read the keys.
    pub failure: Option<&'static str>,
    /// Revision of the store at the last event.
    pub revision: i64,
    /// The index of the last change.
    index: u64,
    values: BTreeMap<String, Key>,
    /// The last change or deletion of each key and folder since `history_start`.
    history: BTreeMap<String, u64>,
    /// Any prefix may have lost a key up to this index, for example while the agent was not running.
    history_start: u64,
    history_bytes: usize,
}

fn name_of(prefix: &str, kv: &KeyValue) -> String {
    String::from_utf8_lossy(&kv.key[prefix.len()..]).into_owned()
}

/// Returns the folders of a name with their final slash, the outermost first.
fn folders(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').take(FOLDER_DEPTH_MAX).map(|(at, _)| &name[..=at])
}

/// Returns the entries whose names begin with `prefix`.
fn below<'a, T>(map: &'a BTreeMap<String, T>, prefix: &str) -> impl Iterator<Item = (&'a String, &'a T)> {
    let later = map.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    later.take_while(move |(name, _)| name.starts_with(prefix))
}

impl Keys {
    /// Replaces all keys with a snapshot.
    pub fn replace<'a>(&mut self, prefix: &str, revision: i64, all: impl Iterator<Item = &'a KeyValue>) {
        let previous_index = self.advance(revision);
        let mut old = std::mem::take(&mut self.values);
        for kv in all {
            let name = name_of(prefix, kv);
            // An unchanged key keeps its index, which `changed_key` may have raised above its revision.
            let is_unchanged =
                |key: &Key| key.value == kv.value && key.modify_index >= kv.mod_revision.unsigned_abs();
            let key = match old.remove(&name) {
                Some(key) if is_unchanged(&key) => key,
                _ => self.changed_key(kv, previous_index),
            };
            self.values.insert(name, key);
        }

        // A snapshot does not show the deletions before it, so every prefix counts as changed now.
        self.forget_history();
        self.is_ready = true;
    }

    /// Applies one change of the store: the keys that were put, and those that are gone.
    pub fn apply(&mut self, prefix: &str, revision: i64, put: &[KeyValue], gone: &[KeyValue]) {
        if put.is_empty() && gone.is_empty() {
            self.revision = revision;
            return;
        }

        let previous_index = self.advance(revision);
        for kv in gone {
            let name = name_of(prefix, kv);
            self.record_change(&name);
            self.values.remove(&name);
        }
        for kv in put {
            let name = name_of(prefix, kv);
            self.record_change(&name);
            self.values.insert(name, self.changed_key(kv, previous_index));
        }
    }

    /// Raises the index, and returns the previous one.
    fn advance(&mut self, revision: i64) -> u64 {
        let previous = self.index;
        self.revision = revision;
        self.index = revision.unsigned_abs().max(previous + 1);
        previous
    }

    /// Returns a key with an index above `previous`, which clients may have received already.
    fn changed_key(&self, kv: &KeyValue, previous: u64) -> Key {
        Key {
            create_index: kv.create_revision.unsigned_abs(),
            modify_index: kv.mod_revision.unsigned_abs().max(previous + 1),
            value: kv.value.clone(),
        }
    }

    /// Records the current index for a key and its folders. Forgets the whole history once it is too large.
    fn record_change(&mut self, name: &str) {
        for changed in folders(name).chain([name]) {
            if self.history.insert(changed.into(), self.index).is_none() {
                self.history_bytes += ROW_BYTES + changed.len();
            }
        }
        if self.history_bytes > HISTORY_BYTES_MAX {
            self.forget_history();
        }
    }

    fn forget_history(&mut self) {
        self.history.clear();
        self.history_bytes = 0;
        self.history_start = self.index;
    }

    /// Returns the key of this name, or all keys with this prefix, in order.
    pub fn select(&self, key: &str, matching: Match) -> impl Iterator<Item = (&String, &Key)> {
        below(&self.values, key).take_while(move |(name, _)| matching == Match::Prefix || *name == key)
    }

    /// Returns the estimated size of a result. Stops counting once it is large.
    pub fn bytes_of(&self, key: &str, matching: Match) -> usize {
        let rows = self.select(key, matching).take(LIGHT_BYTES / ROW_BYTES + 1);
        rows.map(|(name, key)| ROW_BYTES + name.len() + key.value.len()).sum()
    }

    /// Returns the index on which a query for these keys blocks. An empty result has the index of all keys.
    pub fn index_of(&self, key: &str, matching: Match) -> u64 {
        let Some((_, first)) = self.select(key, matching).next() else { return self.index };
        match matching {
            Match::Exact => first.modify_index,
            Match::Prefix => self.index_of_prefix(key),
        }
    }

    /// Returns the index of the last change or deletion below a prefix. If that needs a long scan, returns the index of
    /// the enclosing folder, which is at least as new.
    fn index_of_prefix(&self, prefix: &str) -> u64 {
        let mut indexes = below(&self.history, prefix).map(|(_, index)| *index).fuse();
        let newest = indexes.by_ref().take(SCANNED_NAMES_MAX).max();
        let has_scanned_all = indexes.next().is_none();
        if has_scanned_all {
            return newest.unwrap_or(self.history_start);
        }

        let of_folder = folders(prefix).last().and_then(|folder| self.history.get(folder));
        of_folder.copied().unwrap_or(self.index)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kv(name: &str, mod_revision: i64) -> KeyValue {
        KeyValue { key: name.to_owned().into(), mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn a_deletion_stays_visible_when_the_history_is_forgotten() {
        let mut keys = Keys::default();
        keys.replace("", 3, [kv("a/1", 2), kv("a/2", 3)].iter());
        keys.apply("", 4, &[], &[kv("a/1", 2)]);
        keys.apply("", 5, &[kv(&"b".repeat(HISTORY_BYTES_MAX), 5)], &[]);

        assert!(keys.history.is_empty());
        assert_eq!(keys.index_of("a/", Match::Prefix), 5);
        assert_eq!(keys.index_of("a/2", Match::Exact), 3);
    }

    proptest! {
        #[test]
        fn an_index_grows_with_its_result_or_while_that_is_empty_even_if_the_store_goes_back(
            steps in prop::collection::vec(("c/[ab]/x[0-9]{2}", prop::bool::weighted(0.8), 1..300i64), 150),
            prefix in "|c/a|c/a/|c/a/x|c/a/x1|missing/",
        ) {
            let mut keys = Keys::default();
            keys.replace("", 1, [].iter());
            for (name, is_put, revision) in steps {
                let before = keys.index_of(&prefix, Match::Prefix);
                let key_before = keys.index_of(&name, Match::Exact);
                let changed = [kv(&name, revision)];
                let (put, gone) = changed.split_at(is_put.into());
                keys.apply("", revision, put, gone);

                let after = keys.index_of(&prefix, Match::Prefix);
                prop_assert!(keys.index_of(&name, Match::Exact) > key_before);
                if name.starts_with(&prefix) || keys.select(&prefix, Match::Prefix).next().is_none() {
                    prop_assert!(after > before);
                } else if name.starts_with("c/b/") && prefix.starts_with("c/a/") {
                    prop_assert_eq!(after, before);
                } else {
                    prop_assert!(after >= before);
                }
            }
        }
    }
}
