//! Finds the small SST files that RocksDB would never merge.
//!
//! RocksDB merges only files whose keys overlap, and moves the others down unchanged. Revisions ascend, and so do many
//! keys. A quiet member flushes once a minute, so it would gain a small file each minute, and keep its tombstones.

use std::cmp::Reverse;

use folkmoot_core::env::Family;
use rocksdb::LiveFile;

/// Number of small files from which they are merged.
pub(super) const MERGED_FILES_MIN: usize = 8;
/// Largest total size of the files of one merge. The files of a busy member are too large for any.
const MERGED_BYTES_MAX: usize = 8 << 20;

/// Returns the first and the last key of the newest files of a family, if these are many and small.
pub(super) fn range_to_merge(files: &[LiveFile], family: Family) -> Option<[&[u8]; 2]> {
    let mut newest: Vec<&LiveFile> =
        files.iter().filter(|file| file.column_family_name == family.name()).collect();
    // A name is an ascending number, which outgrows its leading zeros.
    newest.sort_unstable_by_key(|&file| Reverse((file.name.len(), file.name.as_str())));

    let mut total_bytes = 0;
    newest.retain(|file| {
        total_bytes += file.size;
        total_bytes <= MERGED_BYTES_MAX
    });
    if newest.len() < MERGED_FILES_MIN {
        return None;
    }

    let first = newest.iter().filter_map(|&file| file.start_key.as_deref()).min()?;
    let last = newest.iter().filter_map(|&file| file.end_key.as_deref()).max()?;
    Some([first, last])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(number: u8, size: usize) -> LiveFile {
        LiveFile {
            column_family_name: Family::Rev.name().into(),
            name: format!("/{number}.sst"),
            size,
            level: 6,
            start_key: Some(vec![number, 0]),
            end_key: Some(vec![number, 9]),
            num_entries: 10,
            num_deletions: 0,
        }
    }

    #[test]
    fn a_merge_takes_only_the_small_files_after_the_newest_large_one() {
        let mut files = vec![file(4, 1), file(5, MERGED_BYTES_MAX)];
        files.extend((6..13).map(|number| file(number, 1)));
        assert!(range_to_merge(&files, Family::Rev).is_none());

        files.push(file(13, 1));
        let [first, last] = range_to_merge(&files, Family::Rev).expect("eight small files");
        assert_eq!(first, [6, 0]);
        assert_eq!(last, [13, 9]);
        assert!(range_to_merge(&files, Family::Idx).is_none());
    }
}
