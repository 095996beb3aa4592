//! The agent's copy of the keys below `--kv-prefix`, and their indexes. Performs no I/O.
//!
//! As in Consul, the index of a key is its last change, and that of a prefix is its last change or deletion. An empty
//! result has the index of all keys.
//! Indexes are revisions of the store, but those of read-only keys keep growing when a restored store goes back.

use std::collections::BTreeMap;

use folkmoot_client::KeyValue;

use crate::consul::kv::history::{History, below};
use crate::consul::kv::layout::{Entry, is_reserved};
use crate::limits::LIGHT_BYTES;

/// Size of a key in a response, without its name and its value.
const ROW_BYTES: usize = 128;

pub struct Key {
    pub record: KeyValue,
    modify_index: u64,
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
    /// Whether keys are missing for lack of room.
    pub is_partial: bool,
    /// Whether clients use the indexes for `cas`, so that they must be the store's revisions.
    is_writable: bool,
    values: BTreeMap<String, Key>,
    /// The records in the reserved folder, which have the flags and the locks.
    reserved: BTreeMap<String, KeyValue>,
    pub history: History,
}

fn name_of(prefix: &str, kv: &KeyValue) -> String {
    String::from_utf8_lossy(&kv.key[prefix.len()..]).into_owned()
}

impl Keys {
    pub fn new(is_writable: bool) -> Self {
        Self { is_writable, ..Self::default() }
    }

    /// Replaces all keys with a snapshot.
    pub fn replace<'a>(&mut self, prefix: &str, revision: i64, all: impl Iterator<Item = &'a KeyValue>) {
        let index_min = self.next_index_min();
        let mut old = std::mem::take(&mut self.values);
        self.reserved.clear();
        for kv in all {
            let name = name_of(prefix, kv);
            // An unchanged key keeps its index, which may have been raised above its revision.
            let unchanged = old.remove(&name).filter(|key| key.record == *kv);
            self.insert(name, kv, unchanged.map_or(index_min, |key| key.modify_index));
        }

        // A snapshot does not show the deletions before it, so every prefix counts as changed now.
        self.history = History::starting_at(revision.unsigned_abs().max(index_min));
        self.revision = revision;
        self.is_ready = true;
    }

    /// Frees all keys, because they don't fit. Reads go to the store until the next snapshot.
    pub fn give_up(&mut self) {
        self.values.clear();
        self.reserved.clear();
        self.is_partial = true;
        self.is_ready = true;
    }

    /// Applies one change of the store: the keys that were put, and those that are gone.
    pub fn apply(&mut self, prefix: &str, revision: i64, put: &[KeyValue], gone: &[KeyValue]) {
        let index_min = self.next_index_min();
        for kv in gone {
            let name = name_of(prefix, kv);
            self.values.remove(&name);
            self.reserved.remove(&name);
        }
        for kv in put {
            self.insert(name_of(prefix, kv), kv, index_min);
        }

        let index = revision.unsigned_abs().max(index_min);
        if index < self.history.index {
            self.history = History::starting_at(index);
        }
        let names = gone.iter().chain(put).map(|kv| name_of(prefix, kv));
        for name in names.filter(|name| !is_reserved(name.as_bytes())) {
            self.history.record(&name, index);
        }
        self.revision = revision;
    }

    /// Returns the least index of the next change. Clients may have received all smaller ones.
    fn next_index_min(&self) -> u64 {
        if self.is_writable { 1 } else { self.history.index + 1 }
    }

    fn insert(&mut self, name: String, kv: &KeyValue, index_min: u64) {
        if is_reserved(name.as_bytes()) {
            self.reserved.insert(name, kv.clone());
        } else {
            let modify_index = kv.mod_revision.unsigned_abs().max(index_min);
            self.values.insert(name, Key { record: kv.clone(), modify_index });
        }
    }

    /// Returns a key with its flags and its lock.
    pub fn entry(&self, name: &str, key: &Key) -> Entry {
        let entry = Entry::assemble(name, &key.record, |key| self.reserved.get(key));
        Entry { modify_index: key.modify_index, ..entry }
    }

    /// Returns the key of this name, or all keys with this prefix, in order.
    pub fn select(&self, key: &str, matching: Match) -> impl Iterator<Item = (&String, &Key)> {
        below(&self.values, key).take_while(move |(name, _)| matching == Match::Prefix || *name == key)
    }

    /// Returns the estimated size of a result. Stops counting once it is large.
    pub fn bytes_of(&self, key: &str, matching: Match) -> usize {
        let rows = self.select(key, matching).take(LIGHT_BYTES / ROW_BYTES + 1);
        rows.map(|(name, key)| ROW_BYTES + name.len() + key.record.value.len()).sum()
    }

    /// Returns the index on which a query for these keys blocks. An empty result has the index of all keys.
    pub fn index_of(&self, key: &str, matching: Match) -> u64 {
        let Some((_, first)) = self.select(key, matching).next() else { return self.history.index };
        match matching {
            Match::Exact => first.modify_index,
            Match::Prefix => self.history.of_prefix(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::consul::kv::history::HISTORY_BYTES_MAX;

    fn kv(name: &str, mod_revision: i64) -> KeyValue {
        KeyValue { key: name.to_owned().into(), mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn a_deletion_stays_visible_when_the_history_is_forgotten() {
        let mut keys = Keys::default();
        keys.replace("", 3, [kv("a/1", 2), kv("a/2", 3)].iter());
        keys.apply("", 4, &[], &[kv("a/1", 2)]);
        keys.apply("", 5, &[kv(&"b".repeat(HISTORY_BYTES_MAX), 5)], &[]);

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
