//! The index of the last change of each key and folder. Performs no I/O.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Size of a name in the history, without its text.
const NAME_BYTES: usize = 128;
/// Each change makes every blocking query compute its index. A prefix with more history has the index of its folder.
const SCANNED_NAMES_MAX: usize = 32;
/// Deeper folders have no entry in the history.
const FOLDER_DEPTH_MAX: usize = 8;
/// A larger history is forgotten, which wakes the queries for all prefixes once.
pub const HISTORY_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub struct History {
    /// The index of the last change of any key.
    pub index: u64,
    /// The last change or deletion of each key and folder since `start`.
    names: BTreeMap<String, u64>,
    /// Any prefix may have lost a key up to this index, for example while the agent was not running.
    start: u64,
    bytes: usize,
}

/// Returns the folders of a name with their final slash, the outermost first.
fn folders(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').take(FOLDER_DEPTH_MAX).map(|(at, _)| &name[..=at])
}

/// Returns the entries whose names begin with `prefix`.
pub fn below<'a, T>(map: &'a BTreeMap<String, T>, prefix: &str) -> impl Iterator<Item = (&'a String, &'a T)> {
    let later = map.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    later.take_while(move |(name, _)| name.starts_with(prefix))
}

impl History {
    /// Returns a history in which every key counts as changed at `index`.
    pub fn starting_at(index: u64) -> Self {
        Self { index, start: index, ..Self::default() }
    }

    /// Records the change of a key and its folders. Forgets the whole history once it is too large.
    pub fn record(&mut self, name: &str, index: u64) {
        self.index = index;
        for changed in folders(name).chain([name]) {
            if self.names.insert(changed.into(), index).is_none() {
                self.bytes += NAME_BYTES + changed.len();
            }
        }
        if self.bytes > HISTORY_BYTES_MAX {
            *self = Self::starting_at(index);
        }
    }

    /// Returns an index that is at least that of the last change or deletion of a key.
    pub fn of_key(&self, name: &str) -> u64 {
        self.names.get(name).copied().unwrap_or(self.start)
    }

    /// Returns the index of the last change or deletion below a prefix. If that needs a long scan, returns the index of
    /// the enclosing folder, which is at least as new.
    pub fn of_prefix(&self, prefix: &str) -> u64 {
        let mut indexes = below(&self.names, prefix).map(|(_, index)| *index).fuse();
        let newest = indexes.by_ref().take(SCANNED_NAMES_MAX).max();
        let has_scanned_all = indexes.next().is_none();
        if has_scanned_all {
            return newest.unwrap_or(self.start);
        }

        let of_folder = folders(prefix).last().and_then(|folder| self.names.get(folder));
        of_folder.copied().unwrap_or(self.index)
    }
}
