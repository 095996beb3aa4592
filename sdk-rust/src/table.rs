//! The keys that a reader holds, within a limit of bytes (decision 51). Performs no I/O.
//!
//! A table with a [`Selection`] holds independent records. If they do not fit, its caller supplies their writers, and
//! [`eviction`] selects those to remove. A table without one is only meaningful as a whole, so it rejects a change
//! that does not fit.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::Result;
use crate::eviction::{self, ROUND_DIVISOR, Record};
use crate::kv::{Event, EventKind, KeyValue};
use crate::pages::{short, too_large};
use crate::selection::{Selection, Verdict};

/// Memory that a key takes besides its name and value.
pub(crate) const ENTRY_BYTES: usize = 256;
/// Memory that a folder takes for its index.
const FOLDER_BYTES: usize = 512;
/// One folder may fill this part of a table: a quarter.
const FOLDER_DIVISOR: usize = 4;
/// A new snapshot is worth its cost when this part of a limit is free again: an eighth.
const ROOM_DIVISOR: usize = 8;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
const NO_ROOM: &str = "record skipped for lack of room, delete some or raise FOLKMOOT_MAX_VIEW_BYTES (agent: --max-memory-bytes)";

/// Changed keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Revision that the view has reached.
    pub revision: i64,
    /// Keys that were put, with their new values.
    pub put: Vec<KeyValue>,
    /// Keys that were deleted or are skipped now, with their last values.
    pub gone: Vec<KeyValue>,
    /// Whether this change is a diff between two snapshots, rather than the events of one revision.
    pub resync: bool,
    /// Whether the store was replaced or restored between those snapshots.
    pub is_reset: bool,
    /// Number of records that were invalid, too large or without room.
    pub skipped: u64,
}

impl Change {
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty() && self.skipped == 0
    }
}

/// A change after which the table can exceed its limit, until [`Table::settle`].
#[derive(Debug)]
pub(crate) struct Unsettled {
    change: Change,
    /// The keys that the consumers do not have.
    new_keys: HashSet<Bytes>,
    skipped_before: u64,
}

#[derive(Debug)]
struct Entry {
    kv: KeyValue,
    bytes: usize,
    /// The writer, once the table has been full; empty if the store has none.
    tenant: Option<Arc<str>>,
}

#[derive(Debug, Default)]
struct Folder {
    bytes: usize,
    /// The keys, by the revision of their creation.
    keys: BTreeSet<(i64, Bytes)>,
    /// Whether it has exceeded its own limit.
    was_full: bool,
    /// Creation of the oldest key that it has held. A rolling restart does not make a service young.
    since_revision: Option<i64>,
}

/// Records that share a limit.
#[derive(Debug)]
enum Scope {
    Folder(Bytes),
    All,
}

/// The keys of a range, with their values.
#[derive(Debug, Default)]
pub(crate) struct Table {
    pub revision: i64,
    pub selection: Option<Arc<dyn Selection>>,
    /// Number of records that were skipped so far.
    pub skipped: u64,
    /// Whether valid records were skipped for lack of room.
    pub is_partial: bool,
    /// Whether a new snapshot would have room for some of them.
    pub has_room_again: bool,
    entries: BTreeMap<Bytes, Entry>,
    bytes: usize,
    bytes_max: usize,
    was_full: bool,
    /// Empty without a selection.
    folders: HashMap<Bytes, Folder>,
    folders_by_bytes: BTreeSet<(usize, Bytes)>,
    warned: Option<Instant>,
}

fn size_bytes(kv: &KeyValue) -> usize {
    ENTRY_BYTES + kv.key.len() + kv.value.len()
}

/// Returns the name of a key's folder. A key directly below the prefix is a folder of its own.
fn folder_of(key: &[u8], prefix_bytes: usize) -> &[u8] {
    let slash = key.iter().skip(prefix_bytes).position(|byte| *byte == b'/');
    slash.map_or(key, |at| &key[..=prefix_bytes + at])
}

/// Returns whether enough of a limit is free to be worth a new snapshot.
fn has_room(bytes: usize, bytes_max: usize) -> bool {
    bytes <= bytes_max - bytes_max / ROOM_DIVISOR
}

impl Table {
    pub fn new(selection: Option<Arc<dyn Selection>>, bytes_max: usize) -> Self {
        Self { selection, bytes_max, ..Self::default() }
    }

    pub fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        self.entries.get(key).map(|entry| &entry.kv)
    }

    pub fn values(&self) -> impl Iterator<Item = &KeyValue> {
        self.entries.values().map(|entry| &entry.kv)
    }

    /// Returns the keys with a prefix.
    pub fn below(&self, prefix: Bytes) -> impl Iterator<Item = &KeyValue> {
        let later = self.entries.range(prefix.clone()..).map(|(_, entry)| &entry.kv);
        later.take_while(move |kv| kv.key.starts_with(&prefix))
    }

    /// Adds a key of a snapshot. With a selection, [`Self::evict`] must follow.
    pub fn load(&mut self, kv: &KeyValue) -> Result<()> {
        self.remove(&kv.key);
        self.insert(kv);
        if self.selection.is_none() && self.bytes > self.bytes_max {
            return Err(too_large(&kv.key, self.bytes_max));
        }
        Ok(())
    }

    /// Applies the events of one revision. After an error, the table is unchanged.
    ///
    /// The table may then exceed its limit, so [`Self::settle`] or [`Self::reject`] must follow.
    pub fn apply(&mut self, revision: i64, events: &[Event]) -> Result<Unsettled> {
        if self.selection.is_none() {
            self.check_fit(events)?;
        }

        self.revision = revision;
        let skipped_before = self.skipped;
        let mut change = Change { revision, ..Change::default() };

        let mut new_keys = HashSet::new();
        for Event { kind, kv, .. } in events {
            // Read this first: the removal of its last key may remove the folder.
            let was_folder_full = self.folder(&kv.key).is_some_and(|folder| folder.was_full);
            let old = self.remove(&kv.key);
            let new = if *kind == EventKind::Put { self.insert(kv) } else { None };
            if old.is_some() {
                // A deleted or smaller value may leave room for records that were evicted earlier.
                self.note_room(&kv.key, was_folder_full);
            } else {
                new_keys.insert(kv.key.clone());
            }

            match new {
                Some(new) => change.put.push(new),
                // The key was deleted, or the selection does not keep its new value.
                None => change.gone.extend(old),
            }
        }

        Ok(Unsettled { change, new_keys, skipped_before })
    }

    /// Brings the table within its limits, and returns the change for the consumers.
    pub fn settle(&mut self, unsettled: Unsettled) -> Change {
        let evicted = self.evict();
        self.complete(unsettled, evicted)
    }

    /// Like [`Self::settle`], but gives up just the keys that were put, and so needs no writers.
    pub fn reject(&mut self, unsettled: Unsettled) -> Change {
        let mut evicted = Vec::new();
        for kv in &unsettled.change.put {
            evicted.extend(self.give_up(&kv.key));
        }
        self.complete(unsettled, evicted)
    }

    /// Returns the change that the consumers see after `evicted` was removed. A key that was put and evicted in the
    /// same revision is not reported as put, and as gone only if they had it before.
    fn complete(&self, unsettled: Unsettled, evicted: Vec<KeyValue>) -> Change {
        let Unsettled { mut change, new_keys, skipped_before } = unsettled;
        change.gone.extend(evicted.into_iter().filter(|kv| !new_keys.contains(&kv.key)));
        change.put.retain(|kv| self.entries.contains_key(&kv.key));
        change.skipped = self.skipped - skipped_before;
        change
    }

    /// Returns the keys whose writers [`Self::evict`] needs, by the revision of their puts. There are none while the
    /// records fit.
    pub fn keys_without_writer(&self) -> BTreeMap<i64, Vec<Bytes>> {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        for scope in self.overfull_scopes() {
            for Entry { kv, .. } in self.entries_in(&scope).filter(|entry| entry.tenant.is_none()) {
                keys.entry(kv.mod_revision).or_default().push(kv.key.clone());
            }
        }
        keys
    }

    /// Records that `tenant` wrote these keys.
    pub fn set_writer(&mut self, keys: &[Bytes], tenant: &str) {
        let tenant = Arc::<str>::from(tenant);
        for key in keys {
            if let Some(entry) = self.entries.get_mut(key) {
                entry.tenant = Some(tenant.clone());
            }
        }
    }

    /// Replaces the content with a snapshot, and returns the difference.
    pub fn replace(&mut self, snapshot: Self) -> Change {
        let old = std::mem::replace(self, snapshot);
        // The change reports only the records that the snapshot skipped, while the table keeps the running total.
        let skipped = self.skipped;
        self.skipped += old.skipped;

        let put = self.values().filter(|kv| old.get(&kv.key) != Some(*kv)).cloned().collect();
        let gone = old.values().filter(|kv| self.get(&kv.key).is_none()).cloned().collect();
        // Consumers still hold the old copies of unchanged keys. Keep those, so that no value is in memory twice.
        for (key, entry) in old.entries {
            if let Some(same) = self.entries.get_mut(&key).filter(|new| new.kv == entry.kv) {
                *same = entry;
            }
        }

        Change { revision: self.revision, put, gone, resync: true, is_reset: false, skipped }
    }

    /// Fails if the table would exceed its limit after these events.
    fn check_fit(&self, events: &[Event]) -> Result<()> {
        let puts = events.iter().filter(|event| event.kind == EventKind::Put);
        let added: usize = puts.map(|event| size_bytes(&event.kv)).sum();
        let freed: usize = events.iter().filter_map(|event| self.get(&event.kv.key)).map(size_bytes).sum();
        let bytes_after = (self.bytes + added).saturating_sub(freed);

        match events.first() {
            Some(first) if bytes_after > self.bytes_max => Err(too_large(&first.kv.key, self.bytes_max)),
            _ => Ok(()),
        }
    }

    /// Returns the name of a key's folder; `None` without a selection, because such a table has no folders.
    fn folder_name(&self, key: &Bytes) -> Option<Bytes> {
        let prefix_bytes = self.selection.as_ref()?.prefix_bytes();
        Some(key.slice_ref(folder_of(key, prefix_bytes)))
    }

    fn folder(&self, key: &Bytes) -> Option<&Folder> {
        self.folders.get(&self.folder_name(key)?)
    }

    /// Changes the folder of a key, and keeps the order of the folders.
    fn update_folder(&mut self, key: &Bytes, update: impl FnOnce(&mut Folder)) {
        let Some(name) = self.folder_name(key) else { return };
        // The index is ordered by size, so the folder is taken out, and put back only if it still has a key.
        let mut folder = self.folders.remove(&name).unwrap_or_default();
        if self.folders_by_bytes.remove(&(folder.bytes, name.clone())) {
            self.bytes -= FOLDER_BYTES;
        }

        update(&mut folder);

        // Slice the name anew from a key that remains: a slice of a removed key would keep all of that key in memory.
        let Some(name) = folder.keys.first().map(|(_, oldest)| oldest.slice(..name.len())) else { return };
        folder.was_full |= folder.bytes > self.bytes_max / FOLDER_DIVISOR;
        self.bytes += FOLDER_BYTES;
        self.folders_by_bytes.insert((folder.bytes, name.clone()));
        self.folders.insert(name, folder);
    }

    /// Adds an absent key if it is selected, and returns the table's copy.
    fn insert(&mut self, kv: &KeyValue) -> Option<KeyValue> {
        let bytes = match self.selection.as_ref().map(|selection| selection.classify(kv)) {
            None => size_bytes(kv),
            Some(Verdict::Keep { extra_bytes }) => size_bytes(kv) + extra_bytes,
            Some(Verdict::Ignore) => return None,
            Some(Verdict::Skip) => {
                self.report(
                    &kv.key,
                    None,
                    "record skipped because it is invalid or too large, correct or delete it",
                );
                return None;
            }
        };

        let kv = kv.detached();
        self.bytes += bytes;
        self.update_folder(&kv.key, |folder| {
            folder.bytes += bytes;
            let since_revision = folder.since_revision.unwrap_or(kv.create_revision);
            folder.since_revision = Some(since_revision.min(kv.create_revision));
            folder.keys.insert((kv.create_revision, kv.key.clone()));
        });

        self.entries.insert(kv.key.clone(), Entry { kv: kv.clone(), bytes, tenant: None });
        Some(kv)
    }

    /// Removes a key from the entries and from its folder, and returns it if it was present.
    fn remove(&mut self, key: &Bytes) -> Option<KeyValue> {
        let Entry { kv, bytes, .. } = self.entries.remove(key)?;
        self.bytes -= bytes;
        self.update_folder(key, |folder| {
            folder.bytes -= bytes;
            folder.keys.remove(&(kv.create_revision, key.clone()));
        });
        Some(kv)
    }

    /// Removes records until each folder and the table are within their limits, and returns them. A table without a
    /// selection never evicts records: it rejects a change that does not fit.
    pub fn evict(&mut self) -> Vec<KeyValue> {
        let mut evicted = Vec::new();
        let Some(prefix_bytes) = self.selection.as_ref().map(|selection| selection.prefix_bytes()) else {
            return evicted;
        };

        for scope in self.overfull_scopes() {
            let bytes_max = self.limit_bytes(&scope);
            self.was_full |= matches!(scope, Scope::All) && self.bytes > bytes_max;
            // The folders come before the whole table, and their removals may have made enough room in it.
            if self.used_bytes(&scope) <= bytes_max {
                continue;
            }

            // Free more than necessary, so that the next change fits. Evicting is expensive: it needs the writers
            // from the store, and each round below reads the whole scope.
            let target_bytes = bytes_max - bytes_max / ROUND_DIVISOR;
            while self.used_bytes(&scope) > target_bytes {
                let since_revision = |name: &[u8]| self.folders[name].since_revision.unwrap_or(0);
                let records = self.records(&scope, prefix_bytes);
                for key in eviction::select(records, prefix_bytes, bytes_max, since_revision) {
                    evicted.extend(self.give_up(&key));
                }
            }
        }
        evicted
    }

    fn limit_bytes(&self, scope: &Scope) -> usize {
        match scope {
            Scope::Folder(_) => self.bytes_max / FOLDER_DIVISOR,
            Scope::All => self.bytes_max,
        }
    }

    fn used_bytes(&self, scope: &Scope) -> usize {
        match scope {
            Scope::Folder(name) => self.folders.get(name).map_or(0, |folder| folder.bytes),
            Scope::All => self.bytes,
        }
    }

    /// Returns the scopes above their limits, the folders first.
    fn overfull_scopes(&self) -> Vec<Scope> {
        let is_overfull = |scope: &Scope| self.used_bytes(scope) > self.limit_bytes(scope);
        let largest_first = self.folders_by_bytes.iter().rev().map(|(_, name)| Scope::Folder(name.clone()));

        let mut scopes: Vec<_> = largest_first.take_while(is_overfull).collect();
        if is_overfull(&Scope::All) {
            scopes.push(Scope::All);
        }
        scopes
    }

    fn entries_in(&self, scope: &Scope) -> impl Iterator<Item = &Entry> + use<'_> {
        // The keys of a folder follow each other.
        let start = match scope {
            Scope::Folder(name) => name.clone(),
            Scope::All => Bytes::new(),
        };
        let count = match scope {
            Scope::Folder(name) => self.folders.get(name).map_or(0, |folder| folder.keys.len()),
            Scope::All => self.entries.len(),
        };
        self.entries.range(start..).map(|(_, entry)| entry).take(count)
    }

    /// Returns the records of a scope. The first of each folder also carries the cost of that folder.
    fn records(&self, scope: &Scope, prefix_bytes: usize) -> Vec<Record<'_>> {
        let mut records = Vec::<Record>::new();
        for entry in self.entries_in(scope) {
            let key = &entry.kv.key;
            let folder = folder_of(key, prefix_bytes);
            let is_first = records.last().is_none_or(|previous| previous.folder != folder);
            records.push(Record {
                key,
                folder,
                tenant: entry.tenant.as_deref().unwrap_or_default(),
                create_revision: entry.kv.create_revision,
                bytes: entry.bytes + if is_first { FOLDER_BYTES } else { 0 },
            });
        }
        records
    }

    /// Removes a valid record for lack of room, reports that, and returns the record if it was present.
    fn give_up(&mut self, key: &Bytes) -> Option<KeyValue> {
        let tenant = self.entries.get(key)?.tenant.clone();
        self.is_partial = true;
        self.report(key, tenant.as_deref().filter(|tenant| !tenant.is_empty()), NO_ROOM);
        self.remove(key)
    }

    /// Records whether a change of this key has made room where records were evicted.
    fn note_room(&mut self, key: &Bytes, was_folder_full: bool) {
        let folder_bytes = self.folder(key).map_or(0, |folder| folder.bytes);
        let in_folder = was_folder_full && has_room(folder_bytes, self.bytes_max / FOLDER_DIVISOR);
        let in_table = self.was_full && has_room(self.bytes, self.bytes_max);
        self.has_room_again |= in_folder || in_table;
    }

    /// Counts a skipped record, and logs at most one warning in each [`WARNING_INTERVAL`].
    fn report(&mut self, key: &[u8], tenant: Option<&str>, message: &str) {
        self.skipped += 1;
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(key = &*short(key), tenant, "{message}");
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::selection::SmallValues;

    const BYTES_MAX: usize = 24_000;
    const VALUE_BYTES_MAX: usize = 2000;

    fn kv(key: &str, value: &str, revision: i64) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            create_revision: revision,
            mod_revision: revision,
            ..KeyValue::default()
        }
    }

    fn event(key: &str, value_bytes: Option<usize>, revision: i64) -> Event {
        let kind = if value_bytes.is_some() { EventKind::Put } else { EventKind::Delete };
        Event { kind, kv: kv(key, &"x".repeat(value_bytes.unwrap_or(0)), revision), prev: None }
    }

    fn apply(table: &mut Table, revision: i64, events: &[Event]) -> Result<Change> {
        let unsettled = table.apply(revision, events)?;
        Ok(table.settle(unsettled))
    }

    fn load(table: &mut Table, kv: &KeyValue) -> Result<()> {
        table.load(kv)?;
        table.evict();
        Ok(())
    }

    fn whole(kvs: &[KeyValue]) -> Table {
        let mut table = Table::new(None, BYTES_MAX);
        kvs.iter().try_for_each(|kv| load(&mut table, kv)).unwrap();
        table
    }

    /// Revisions that put or delete keys in six folders.
    fn revisions() -> impl Strategy<Value = Vec<BTreeMap<String, Option<usize>>>> {
        vec(btree_map("[a-f]/[0-7]", proptest::option::weighted(0.8, 0..2400_usize), 1..6), 1..60)
    }

    #[test]
    fn w_6_a_new_snapshot_is_reported_as_a_diff() {
        let mut table = whole(&[kv("a", "1", 1), kv("b", "1", 2), kv("c", "1", 3)]);
        let change = table.replace(whole(&[kv("a", "1", 1), kv("b", "2", 8), kv("d", "1", 9)]));
        assert_eq!(change.put, [kv("b", "2", 8), kv("d", "1", 9)]);
        assert_eq!(change.gone, [kv("c", "1", 3)]);
        assert!(change.resync);
    }

    #[test]
    fn the_deletion_of_an_unknown_key_is_no_change() {
        assert!(apply(&mut whole(&[]), 3, &[event("a", None, 3)]).unwrap().is_empty());
    }

    proptest! {
        #[test]
        fn a_tenant_within_an_equal_share_loses_nothing_whatever_the_names_and_the_order(
            records in [
                vec("pay-[a-c]/[0-9]{3}", 1..14),
                vec("teams/[a-z]{2}/1", 4),
                vec("([a-z]{2}|pay-[d-z]|teams/[a-z]{2})/[ab]", 300),
            ]
                .prop_map(|groups| groups.concat())
                .prop_shuffle(),
        ) {
            // The last letter of a key names its writer: `a`, `b`, or a digit for the neighbour.
            let tenant = |key: &[u8]| match key.last() {
                Some(b'a') => "a",
                Some(b'b') => "b",
                _ => "neighbour",
            };
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            for (revision, key) in (1..).zip(&records) {
                let unsettled = table.apply(revision, &[event(key, Some(0), revision)])?;
                for keys in table.keys_without_writer().into_values() {
                    table.set_writer(&keys, tenant(&keys[0]));
                }
                table.settle(unsettled);
                prop_assert!(table.bytes <= BYTES_MAX);
            }

            prop_assert!(table.is_partial);
            let mut own = records.iter().map(String::as_bytes).filter(|key| tenant(key) == "neighbour");
            prop_assert!(own.all(|key| table.get(key).is_some()));
        }

        #[test]
        fn many_small_folders_below_one_prefix_evict_no_larger_neighbour(
            flood in vec("shop-[a-z0-9]{1,6}/1", 100),
            neighbour in "pay|shop|shopping|web",
        ) {
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            for (revision, keys) in (1..).zip(flood.chunks(10)) {
                apply(&mut table, revision, &[event(&format!("{neighbour}/{revision}"), Some(100), revision)])?;
                keys.iter().try_for_each(|key| load(&mut table, &kv(key, "", revision)))?;
            }
            prop_assert!(table.is_partial && table.bytes <= BYTES_MAX);
            prop_assert_eq!(table.below(format!("{neighbour}/").into()).count(), 10);
        }

        #[test]
        fn folders_with_any_names_evict_no_older_one_in_any_order(flood in vec("[a-z]{4}/1", 100), at in 0..100usize) {
            let mut records: Vec<_> = (10..).zip(&flood).map(|(revision, key)| kv(key, "", revision)).collect();
            records.splice(at..at, [kv("pay/1", "", 1), kv("pay/2", "", 2), kv("pay/3", "", 500)]);

            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            records.iter().try_for_each(|kv| load(&mut table, kv))?;
            prop_assert!(table.is_partial);
            prop_assert_eq!(table.below("pay/".into()).count(), 3);
        }

        #[test]
        fn a_flood_below_several_prefixes_leaves_room_for_a_new_folder(flood in vec("[a-h]job-[a-z]{4}/1", 100)) {
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            load(&mut table, &kv("pay/1", "", 2))?;
            flood.iter().try_for_each(|key| load(&mut table, &kv(key, "", 1)))?;
            prop_assert!(table.is_partial && table.get(b"pay/1").is_some());
        }

        #[test]
        fn a_light_folder_keeps_its_records_whatever_the_others_hold(revisions in revisions()) {
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            let mut consumer = BTreeMap::new();
            for (revision, changes) in (1..).zip(revisions) {
                let mut events: Vec<_> = changes.iter().map(|(key, bytes)| event(key, *bytes, revision)).collect();
                events.push(event("light/1", Some(100), revision));
                let change = apply(&mut table, revision, &events)?;

                let puts = events.iter().filter(|event| event.kind == EventKind::Put).count();
                prop_assert!(change.put.len() + change.skipped as usize >= puts);
                for kv in change.gone {
                    prop_assert!(consumer.remove(&kv.key).is_some());
                }
                consumer.extend(change.put.into_iter().map(|kv| (kv.key.clone(), kv)));

                prop_assert!(consumer.values().eq(table.values()));
                prop_assert!(table.get(b"light/1").is_some());
                prop_assert!(table.values().all(|kv| kv.value.len() <= VALUE_BYTES_MAX));
                prop_assert!(table.values().map(size_bytes).sum::<usize>() <= BYTES_MAX);
                prop_assert!(table.below("a/".into()).map(size_bytes).sum::<usize>() <= BYTES_MAX / 4);
            }

            let deletions: Vec<_> = consumer.values().map(|kv| event(&kv.key_text(), None, 99)).collect();
            apply(&mut table, 99, &deletions)?;
            prop_assert_eq!(table.bytes, 0);
            prop_assert!(table.has_room_again || !table.is_partial);
        }

        #[test]
        fn a_table_without_a_selection_takes_a_revision_whole_or_not_at_all(revisions in revisions()) {
            let mut table = whole(&[]);
            let mut model = BTreeMap::new();
            for (revision, changes) in (1..).zip(revisions) {
                let events: Vec<_> = changes.iter().map(|(key, bytes)| event(key, *bytes, revision)).collect();
                let mut next = model.clone();
                for Event { kind, kv, .. } in &events {
                    match kind {
                        EventKind::Put => next.insert(kv.key.clone(), kv.clone()),
                        EventKind::Delete => next.remove(&kv.key),
                    };
                }

                let fits = next.values().map(size_bytes).sum::<usize>() <= BYTES_MAX;
                prop_assert_eq!(apply(&mut table, revision, &events).is_ok(), fits);
                if fits {
                    model = next;
                }
                prop_assert!(model.values().eq(table.values()));
            }
        }
    }
}
