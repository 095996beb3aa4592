//! The keys that a reader holds, within a limit of bytes (decision 51). Performs no I/O.
//!
//! A table with a [`Selection`] holds independent records. If they do not fit, one folder of the [`Crowd`] loses its
//! newest ones. A table without one is only meaningful as a whole, so it rejects a change that does not fit.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::Result;
use crate::kv::{Event, EventKind, KeyValue};
use crate::pages::{short, too_large};
use crate::selection::{Selection, Verdict};

/// Memory that a key takes besides its name and value.
pub(crate) const ENTRY_BYTES: usize = 256;
/// Memory that a folder takes for its index.
const FOLDER_BYTES: usize = 512;
/// One folder may fill this part of a table: a quarter.
const FOLDER_DIVISOR: usize = 4;
/// A folder or a prefix above this part of a table is large.
const LARGE_DIVISOR: usize = 16;
/// A new snapshot is worth its cost when this part of a limit is free again: an eighth.
const ROOM_DIVISOR: usize = 8;
/// The crowd is determined again when this part of the limit has been added or removed.
const CROWD_CHANGE_DIVISOR: usize = 2 * LARGE_DIVISOR;
/// Bytes of the folders' names that can distinguish a crowd.
const CROWD_NAME_BYTES_MAX: usize = 256;
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Changed keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Change {
    /// Revision that the view has reached.
    pub revision: i64,
    /// Keys that were put, with their new values.
    pub put: Vec<KeyValue>,
    /// Keys that were deleted or are skipped now, with their last values.
    pub gone: Vec<KeyValue>,
    /// Whether this change is a diff between two snapshots, rather than the events of one revision.
    pub resync: bool,
    /// Number of records that were invalid, too large or without room.
    pub skipped: u64,
}

impl Change {
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.gone.is_empty() && self.skipped == 0
    }
}

#[derive(Debug)]
struct Entry {
    kv: KeyValue,
    bytes: usize,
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

/// The order in which folders lose records, the highest first: the large ones by size, and then the youngest.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Small { since_revision: Option<i64> },
    Large { bytes: usize },
}

impl Folder {
    fn rank(&self, table_bytes_max: usize) -> Rank {
        if self.bytes > table_bytes_max / LARGE_DIVISOR {
            Rank::Large { bytes: self.bytes }
        } else {
            Rank::Small { since_revision: self.since_revision }
        }
    }
}

/// The folders that fill a table: those below the heaviest large prefix.
///
/// Rights are granted by prefix, so a writer that spreads its records over many small folders displaces only its own.
#[derive(Debug)]
struct Crowd {
    prefix: Vec<u8>,
    folders_by_rank: BTreeSet<(Rank, Bytes)>,
    /// Bytes that were added to the table or removed since the prefix was determined.
    changed_bytes: usize,
}

impl Crowd {
    /// Follows the heaviest branch of the names, which have `start` bytes in common, while it is large.
    fn find(folders: &HashMap<Bytes, Folder>, start: usize, bytes_max: usize) -> Self {
        let large_bytes = bytes_max / LARGE_DIVISOR;
        let mut folders: Vec<_> = folders.iter().collect();
        let mut prefix: &[u8] = &[];
        for at in start..start + CROWD_NAME_BYTES_MAX {
            let mut branches = BTreeMap::<u8, usize>::new();
            for (name, folder) in folders.iter().filter(|(name, _)| at < name.len()) {
                *branches.entry(name[at]).or_default() += FOLDER_BYTES + folder.bytes;
            }
            let heaviest = branches.into_iter().max_by_key(|(_, bytes)| *bytes);
            let Some((letter, _)) = heaviest.filter(|(_, bytes)| *bytes > large_bytes) else { break };
            folders.retain(|(name, _)| name.get(at) == Some(&letter));
            prefix = &folders[0].0[..=at];
        }
        Self {
            prefix: prefix.to_vec(),
            folders_by_rank: folders
                .into_iter()
                .map(|(name, folder)| (folder.rank(bytes_max), name.clone()))
                .collect(),
            changed_bytes: 0,
        }
    }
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
    /// Present if the table has been full recently.
    crowd: Option<Crowd>,
    warned: Option<Instant>,
}

fn size_bytes(kv: &KeyValue) -> usize {
    ENTRY_BYTES + kv.key.len() + kv.value.len()
}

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

    /// Adds a key of a snapshot.
    pub fn load(&mut self, kv: &KeyValue) -> Result<()> {
        self.remove(&kv.key);
        self.insert(kv);
        while self.displace().is_some() {}
        if self.bytes > self.bytes_max { Err(too_large(&kv.key, self.bytes_max)) } else { Ok(()) }
    }

    /// Applies the events of one revision. After an error, the table is unchanged.
    pub fn apply(&mut self, revision: i64, events: &[Event]) -> Result<Change> {
        if self.selection.is_none() {
            self.check_fit(events)?;
        }
        self.revision = revision;
        let skipped_before = self.skipped;
        let mut change = Change { revision, ..Change::default() };

        let mut new_keys = HashSet::new();
        for Event { kind, kv, .. } in events {
            let was_folder_full = self.folder(&kv.key).is_some_and(|folder| folder.was_full);
            let old = self.remove(&kv.key);
            let new = if *kind == EventKind::Put { self.insert(kv) } else { None };
            if old.is_some() {
                self.note_room(&kv.key, was_folder_full);
            } else {
                new_keys.insert(&kv.key);
            }
            match new {
                Some(new) => change.put.push(new),
                None => change.gone.extend(old),
            }
        }

        while let Some(displaced) = self.displace() {
            if !new_keys.contains(&displaced.key) {
                change.gone.push(displaced);
            }
        }
        change.put.retain(|kv| self.entries.contains_key(&kv.key));
        change.skipped = self.skipped - skipped_before;
        Ok(change)
    }

    /// Replaces the content with a snapshot, and returns the difference.
    pub fn replace(&mut self, snapshot: Self) -> Change {
        let old = std::mem::replace(self, snapshot);
        let skipped = self.skipped;
        self.skipped += old.skipped;

        let put = self.values().filter(|kv| old.get(&kv.key) != Some(*kv)).cloned().collect();
        let gone = old.values().filter(|kv| self.get(&kv.key).is_none()).cloned().collect();
        // Consumers still hold the old copies of unchanged keys, so those are the ones to keep.
        for (key, entry) in old.entries {
            if let Some(same) = self.entries.get_mut(&key).filter(|new| new.kv == entry.kv) {
                *same = entry;
            }
        }
        Change { revision: self.revision, put, gone, resync: true, skipped }
    }

    fn check_fit(&self, events: &[Event]) -> Result<()> {
        let puts = events.iter().filter(|event| event.kind == EventKind::Put);
        let added: usize = puts.map(|event| size_bytes(&event.kv)).sum();
        let freed: usize = events.iter().filter_map(|event| self.get(&event.kv.key)).map(size_bytes).sum();
        match events.first() {
            Some(first) if (self.bytes + added).saturating_sub(freed) > self.bytes_max => {
                Err(too_large(&first.kv.key, self.bytes_max))
            }
            _ => Ok(()),
        }
    }

    /// Returns the name of a key's folder. A key directly below the prefix is a folder of its own.
    fn folder_name(&self, key: &Bytes) -> Option<Bytes> {
        let start = self.selection.as_ref()?.prefix_bytes();
        let slash = key.iter().skip(start).position(|byte| *byte == b'/');
        Some(key.slice(..slash.map_or(key.len(), |at| start + at + 1)))
    }

    fn folder(&self, key: &Bytes) -> Option<&Folder> {
        self.folders.get(&self.folder_name(key)?)
    }

    /// Changes the folder of a key, and keeps the order of the folders.
    fn update_folder(&mut self, key: &Bytes, update: impl FnOnce(&mut Folder)) {
        let Some(name) = self.folder_name(key) else { return };
        let mut folder = self.folders.remove(&name).unwrap_or_default();
        if self.folders_by_bytes.remove(&(folder.bytes, name.clone())) {
            self.bytes -= FOLDER_BYTES;
        }

        let bytes_before = folder.bytes;
        let rank_before = folder.rank(self.bytes_max);
        update(&mut folder);
        if let Some(crowd) = &mut self.crowd {
            crowd.folders_by_rank.remove(&(rank_before, name.clone()));
            crowd.changed_bytes += FOLDER_BYTES + folder.bytes.abs_diff(bytes_before);
        }
        self.crowd.take_if(|crowd| crowd.changed_bytes > self.bytes_max / CROWD_CHANGE_DIVISOR);

        // A slice of a removed key would keep all of that key alive.
        let Some(name) = folder.keys.first().map(|(_, oldest)| oldest.slice(..name.len())) else { return };
        folder.was_full |= folder.bytes > self.bytes_max / FOLDER_DIVISOR;
        self.bytes += FOLDER_BYTES;
        self.folders_by_bytes.insert((folder.bytes, name.clone()));
        if let Some(crowd) = self.crowd.as_mut().filter(|crowd| name.starts_with(&crowd.prefix)) {
            crowd.folders_by_rank.insert((folder.rank(self.bytes_max), name.clone()));
        }
        self.folders.insert(name, folder);
    }

    /// Adds an absent key if it is selected, and returns the table's copy.
    fn insert(&mut self, kv: &KeyValue) -> Option<KeyValue> {
        let bytes = match self.selection.as_ref().map(|selection| selection.judge(kv)) {
            None => size_bytes(kv),
            Some(Verdict::Keep { extra_bytes }) => size_bytes(kv) + extra_bytes,
            Some(Verdict::Ignore) => return None,
            Some(Verdict::Skip) => {
                self.report(
                    &kv.key,
                    "record skipped because it is invalid or too large, correct or delete it",
                );
                return None;
            }
        };

        let kv = kv.detached();
        self.bytes += bytes;
        self.update_folder(&kv.key, |folder| {
            folder.bytes += bytes;
            folder.since_revision = Some(folder.since_revision.unwrap_or(i64::MAX).min(kv.create_revision));
            folder.keys.insert((kv.create_revision, kv.key.clone()));
        });
        self.entries.insert(kv.key.clone(), Entry { kv: kv.clone(), bytes });
        Some(kv)
    }

    fn remove(&mut self, key: &Bytes) -> Option<KeyValue> {
        let Entry { kv, bytes } = self.entries.remove(key)?;
        self.bytes -= bytes;
        self.update_folder(key, |folder| {
            folder.bytes -= bytes;
            folder.keys.remove(&(kv.create_revision, key.clone()));
        });
        Some(kv)
    }

    /// Removes the newest record of a folder above its limit, or of the crowd's highest [`Rank`] if the table is too full.
    fn displace(&mut self) -> Option<KeyValue> {
        let share_bytes = self.bytes_max / FOLDER_DIVISOR;
        let (heaviest_bytes, heaviest) = self.folders_by_bytes.last()?;
        let mut name = heaviest;
        if *heaviest_bytes <= share_bytes {
            if self.bytes <= self.bytes_max {
                return None;
            }
            self.was_full = true;
            let start = self.selection.as_ref()?.prefix_bytes();
            let crowd = self.crowd.get_or_insert_with(|| Crowd::find(&self.folders, start, self.bytes_max));
            name = crowd.folders_by_rank.last().map_or(heaviest, |(_, name)| name);
        }

        let (_, newest) = self.folders.get(name)?.keys.last()?.clone();
        self.is_partial = true;
        self.report(
            &newest,
            "record skipped for lack of room, delete some or raise FOLKMOOT_MAX_VIEW_BYTES (agent: --max-memory-bytes)",
        );
        self.remove(&newest)
    }

    /// Records whether a change of this key has made room where records were displaced.
    fn note_room(&mut self, key: &Bytes, was_folder_full: bool) {
        let folder_bytes = self.folder(key).map_or(0, |folder| folder.bytes);
        let in_folder = was_folder_full && has_room(folder_bytes, self.bytes_max / FOLDER_DIVISOR);
        let in_table = self.was_full && has_room(self.bytes, self.bytes_max);
        self.has_room_again |= in_folder || in_table;
    }

    fn report(&mut self, key: &[u8], message: &str) {
        self.skipped += 1;
        if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
            self.warned = Some(Instant::now());
            tracing::warn!(key = &*short(key), "{message}");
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

    fn whole(kvs: &[KeyValue]) -> Table {
        let mut table = Table::new(None, BYTES_MAX);
        kvs.iter().try_for_each(|kv| table.load(kv)).unwrap();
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
        assert!(whole(&[]).apply(3, &[event("a", None, 3)]).unwrap().is_empty());
    }

    proptest! {
        #[test]
        fn many_small_folders_below_one_prefix_displace_no_larger_neighbour(
            flood in vec("shop-[a-z0-9]{1,6}/1", 100),
            neighbour in "pay|shop|shopping|web",
        ) {
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            for (revision, keys) in (1..).zip(flood.chunks(10)) {
                table.apply(revision, &[event(&format!("{neighbour}/{revision}"), Some(100), revision)])?;
                keys.iter().try_for_each(|key| table.load(&kv(key, "", revision)))?;
            }
            prop_assert!(table.is_partial && table.bytes <= BYTES_MAX);
            prop_assert_eq!(table.below(format!("{neighbour}/").into()).count(), 10);
        }

        #[test]
        fn folders_with_any_names_displace_no_older_one_in_any_order(flood in vec("[a-z]{4}/1", 100), at in 0..100usize) {
            let mut records: Vec<_> = (10..).zip(&flood).map(|(revision, key)| kv(key, "", revision)).collect();
            records.splice(at..at, [kv("pay/1", "", 1), kv("pay/2", "", 2), kv("pay/3", "", 500)]);

            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            records.iter().try_for_each(|kv| table.load(kv))?;
            prop_assert!(table.is_partial);
            prop_assert_eq!(table.below("pay/".into()).count(), 3);
        }

        #[test]
        fn a_flood_below_several_prefixes_leaves_room_for_a_new_folder(flood in vec("[a-h]job-[a-z]{4}/1", 100)) {
            let selection = SmallValues { prefix_bytes: 0, value_bytes_max: VALUE_BYTES_MAX };
            let mut table = Table::new(Some(Arc::new(selection)), BYTES_MAX);
            table.load(&kv("pay/1", "", 2))?;
            flood.iter().try_for_each(|key| table.load(&kv(key, "", 1)))?;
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
                let change = table.apply(revision, &events)?;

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
            table.apply(99, &deletions)?;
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
                prop_assert_eq!(table.apply(revision, &events).is_ok(), fits);
                if fits {
                    model = next;
                }
                prop_assert!(model.values().eq(table.values()));
            }
        }
    }
}
