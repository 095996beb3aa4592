//! Removes SST files that hold only history from the operating system's page cache.
//!
//! Keys that change often fill files that only a compaction or a lagging watcher reads again. In the page cache, these
//! files count against a container's memory and displace useful pages. The kernel must also find new pages for each
//! new file; in a virtual machine, that can take a fifth of a member's CPU time.

use std::collections::HashSet;

use folkmoot_core::env::Family;
use rocksdb::LiveFile;

use crate::engine::IsHistory;

/// The newest files with at least this total size always stay, for watchers that lag.
const RECENT_BYTES: usize = 32 << 20;

/// Names of the files that were removed from the page cache. Each is removed only once, so that pages that are read
/// again stay cached.
#[derive(Default)]
pub(super) struct Evicted(HashSet<String>);

impl Evicted {
    /// Returns the names of the files to remove from the page cache now, and records them. Such a file holds only
    /// history, is older than the newest [`RECENT_BYTES`], and was not selected before.
    pub fn select(&mut self, mut files: Vec<LiveFile>, is_history: &IsHistory<'_>) -> Vec<String> {
        files.retain(|file| file.column_family_name == Family::Rev.name());
        // The keys are revisions, so this puts the newest file first.
        files.sort_unstable_by(|a, b| b.end_key.cmp(&a.end_key));

        // Rebuild the set, so that the names of deleted files do not accumulate.
        let already_evicted = std::mem::take(&mut self.0);
        let mut newer_bytes = 0;
        let mut selected = Vec::new();
        for LiveFile { name, size, start_key, end_key, .. } in files {
            if already_evicted.contains(&name) {
                self.0.insert(name);
            } else if newer_bytes >= RECENT_BYTES
                && start_key.zip(end_key).is_some_and(|(first, last)| is_history(&first, &last))
            {
                self.0.insert(name.clone());
                selected.push(name);
            }
            newer_bytes += size;
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(family: Family, number: u8) -> LiveFile {
        LiveFile {
            column_family_name: family.name().into(),
            name: number.to_string(),
            size: RECENT_BYTES / 2,
            level: 0,
            start_key: Some(vec![number, 0]),
            end_key: Some(vec![number, 9]),
            num_entries: 10,
            num_deletions: 0,
        }
    }

    #[test]
    fn old_files_without_live_keys_are_selected_once() {
        let files =
            |newest| (1..=newest).map(|number| file(Family::Rev, number)).chain([file(Family::Idx, 0)]);
        let mut evicted = Evicted::default();
        assert_eq!(evicted.select(files(5).collect(), &|first, _| first[0] != 2), ["3", "1"]);
        assert_eq!(evicted.select(files(6).collect(), &|_, _| true), ["4", "2"]);
        assert!(evicted.select(files(6).skip(3).collect(), &|_, _| true).is_empty());
        assert_eq!(evicted.0.len(), 1, "deleted files are forgotten");
    }
}
