//! Files on a disk with a volatile cache.
//!
//! A sector is written whole or not at all. Any subset of a file's unsynced sectors may survive a power cut. Creating,
//! renaming and removing files is durable at once; tests of the storage crate check that directories are synced.

use std::collections::BTreeMap;

use folkmoot_core::wal::SECTOR_BYTES;

use crate::random::Random;

/// One file.
#[derive(Default)]
struct File {
    bytes: Vec<u8>,
    /// The old on-disk contents of sectors that have been overwritten but not synced, by offset.
    durable: BTreeMap<usize, [u8; SECTOR_BYTES]>,
    /// The old on-disk contents of sectors whose sync failed. The OS marks such sectors clean, so reads return the new
    /// contents but a later sync does not write them. The next power cut brings the old contents back.
    failed_syncs: BTreeMap<usize, [u8; SECTOR_BYTES]>,
}

/// The files of one member's log.
#[derive(Default)]
pub struct SimDisk {
    files: BTreeMap<String, File>,
    /// Maximum total size of all files in bytes.
    pub capacity: usize,
}

/// The disk is full.
#[derive(Debug)]
pub struct NoSpace;

impl SimDisk {
    /// Creates an empty disk.
    pub fn new() -> Self {
        Self { files: BTreeMap::new(), capacity: usize::MAX }
    }

    /// Lists names and sizes, ordered by name.
    pub fn list(&self) -> Vec<(String, usize)> {
        self.files.iter().map(|(name, file)| (name.clone(), file.bytes.len())).collect()
    }

    /// Returns a whole file as a process would read it, unsynced writes included.
    pub fn read(&self, name: &str) -> Option<&[u8]> {
        self.files.get(name).map(|file| file.bytes.as_slice())
    }

    /// Creates a file of zeros, durably.
    pub fn create(&mut self, name: &str, bytes: usize) -> Result<(), NoSpace> {
        let used: usize = self.files.values().map(|file| file.bytes.len()).sum();
        if used + bytes > self.capacity {
            return Err(NoSpace);
        }
        self.files.insert(name.to_owned(), File { bytes: vec![0; bytes], ..File::default() });
        Ok(())
    }

    /// Renames a file.
    pub fn rename(&mut self, from: &str, to: &str) {
        if let Some(file) = self.files.remove(from) {
            self.files.insert(to.to_owned(), file);
        }
    }

    /// Removes a file.
    pub fn remove(&mut self, name: &str) {
        self.files.remove(name);
    }

    /// Overwrites whole sectors of a file.
    pub fn write(&mut self, name: &str, offset: usize, bytes: &[u8]) {
        assert!(offset.is_multiple_of(SECTOR_BYTES) && bytes.len().is_multiple_of(SECTOR_BYTES));
        let file = self.files.get_mut(name).expect("files that are written exist");
        let File { bytes: seen, durable, failed_syncs } = file;
        for at in (offset..offset + bytes.len()).step_by(SECTOR_BYTES) {
            let shown: [u8; SECTOR_BYTES] =
                seen[at..at + SECTOR_BYTES].try_into().expect("a sector of a file of whole sectors");
            durable.entry(at).or_insert(failed_syncs.remove(&at).unwrap_or(shown));
        }
        seen[offset..offset + bytes.len()].copy_from_slice(bytes);
    }

    /// Makes the contents of a file durable.
    pub fn sync(&mut self, name: &str) {
        if let Some(file) = self.files.get_mut(name) {
            file.durable.clear();
        }
    }

    /// Returns how many sectors a power cut may lose.
    pub fn dirty_sectors(&self) -> usize {
        self.files.values().map(|file| file.durable.len()).sum()
    }

    /// Cuts the power: loses some of the unsynced sectors and returns how many.
    pub fn cut_power(&mut self, random: &mut Random) -> usize {
        // Real disks often lose all unsynced sectors or none. Deciding per sector would rarely produce these two cases,
        // so they are drawn explicitly.
        let pattern = random.below(5);
        let mut lost = 0;
        for file in self.files.values_mut() {
            // Most disks write in order and stop partway through.
            let stops_after = random.below(file.durable.len() as u64 + 1) as usize;
            for (at, sector) in std::mem::take(&mut file.failed_syncs) {
                lost += 1;
                file.bytes[at..at + SECTOR_BYTES].copy_from_slice(&sector);
            }
            for (number, (at, sector)) in std::mem::take(&mut file.durable).into_iter().enumerate() {
                let reaches = match pattern {
                    0 => false,
                    1 => true,
                    2 | 3 => number < stops_after,
                    _ => random.one_in(2),
                };
                if !reaches {
                    lost += 1;
                    file.bytes[at..at + SECTOR_BYTES].copy_from_slice(&sector);
                }
            }
        }
        lost
    }

    /// Makes a sync fail: some of the sectors reach the disk, the others never do unless they are written again.
    pub fn fail_sync(&mut self, name: &str, random: &mut Random) {
        let Some(file) = self.files.get_mut(name) else { return };
        for (at, sector) in std::mem::take(&mut file.durable) {
            if random.one_in(2) {
                file.failed_syncs.insert(at, sector);
            }
        }
    }

    /// Flips one bit within the first `within` bytes of a file and returns its offset.
    pub fn flip_bit(&mut self, name: &str, within: usize, random: &mut Random) -> Option<usize> {
        let file = self.files.get_mut(name)?;
        let at = random.below(within.min(file.bytes.len()) as u64) as usize;
        let bit = 1 << random.below(8);
        *file.bytes.get_mut(at)? ^= bit;
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retried_sync_does_not_recover_the_writes_of_a_failed_sync() {
        let mut disk = SimDisk::new();
        disk.create("a", 64 * SECTOR_BYTES).unwrap();
        disk.write("a", 0, &[2; 64 * SECTOR_BYTES]);
        let mut random = Random::new(3, "test", 0);
        disk.fail_sync("a", &mut random);
        disk.sync("a");
        assert!(disk.read("a").unwrap().iter().all(|byte| *byte == 2));
        disk.write("a", 0, &[3; SECTOR_BYTES]);
        disk.sync("a");
        assert!(disk.cut_power(&mut random) > 10);
        assert_eq!(disk.read("a").unwrap()[0], 3);
    }

    #[test]
    fn a_power_cut_loses_a_random_subset_of_unsynced_sectors() {
        let mut kept = 0;
        let mut lost = 0;
        for seed in 0..50 {
            let mut disk = SimDisk::new();
            disk.create("a", 4 * SECTOR_BYTES).unwrap();
            disk.write("a", 0, &[1; SECTOR_BYTES]);
            disk.sync("a");
            disk.write("a", SECTOR_BYTES, &[2; 2 * SECTOR_BYTES]);
            assert_eq!(disk.dirty_sectors(), 2);
            disk.cut_power(&mut Random::new(seed, "test", 0));
            let bytes = disk.read("a").unwrap();
            assert_eq!(bytes[0], 1);
            for sector in 1..3 {
                let all = &bytes[sector * SECTOR_BYTES..][..SECTOR_BYTES];
                assert!(all.iter().all(|byte| *byte == all[0]));
                if all[0] == 2 { kept += 1 } else { lost += 1 }
            }
        }
        assert!(kept > 10 && lost > 10);
    }
}
