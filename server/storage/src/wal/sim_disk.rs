//! A simulated disk in memory that loses unsynced data.
//!
//! File contents and directory entries each have two versions: the cached one that the running system sees, and the
//! durable one. A sync copies the cached version to the durable one. A power failure keeps a random subset of the
//! unsynced 512-byte sectors and of the unsynced directory changes. A failed sync writes only some sectors but marks
//! them all clean, as Linux does, so the next sync succeeds without writing the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Result};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use super::disk::{Disk, WalFile};

const SECTOR: usize = 512;

/// A simulated disk; see the module documentation. Clones share it.
#[derive(Clone)]
pub(super) struct SimDisk(Arc<Mutex<DiskState>>);

pub(super) struct DiskState {
    pub random: Random,
    files: BTreeMap<u64, Contents>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    name_changes: Vec<NameChange>,
    next_file: u64,
    /// Number of operations until the machine or the process stops; all later ones fail.
    pub operations_left: Option<u64>,
    /// Number of file syncs that succeed before syncs start to fail.
    pub syncs_until_failure: Option<u64>,
    /// Limit on the total size of all files, in bytes.
    pub capacity: usize,
    /// Whether file syncs have any effect. Turned off to verify that the tests catch missing syncs.
    pub syncs_files: bool,
    /// Whether directory syncs have an effect.
    pub syncs_names: bool,
    pub sync_count: u64,
}

#[derive(Default)]
struct Contents {
    cached: Vec<u8>,
    durable: Vec<u8>,
    dirty: BTreeSet<usize>,
}

enum NameChange {
    Create(String, u64),
    Rename(String, String),
    Remove(String),
}

/// Small seeded random number generator (SplitMix64).
pub(super) struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

impl Contents {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.cached.len() < end {
            self.cached.resize(end, 0);
        }
        self.cached[offset..end].copy_from_slice(bytes);
        if !bytes.is_empty() {
            self.dirty.extend(offset / SECTOR..=(end - 1) / SECTOR);
        }
    }

    /// Writes each dirty sector to the disk if `reaches` returns true, and discards it otherwise.
    fn write_back(&mut self, mut reaches: impl FnMut() -> bool) {
        for sector in std::mem::take(&mut self.dirty) {
            if reaches() {
                let end = ((sector + 1) * SECTOR).min(self.cached.len());
                if self.durable.len() < end {
                    self.durable.resize(end, 0);
                }
                self.durable[sector * SECTOR..end].copy_from_slice(&self.cached[sector * SECTOR..end]);
            }
        }
    }
}

impl DiskState {
    /// Simulates a power failure and a restart of the machine.
    pub fn cut_power(&mut self) {
        let random = &mut self.random;
        // Deciding per sector would rarely lose everything or keep everything, so pick those two cases explicitly.
        let scenario = random.below(4);
        let reaches_disk = move |random: &mut Random| match scenario {
            0 => false,
            1 => true,
            _ => random.one_in(2),
        };
        for contents in self.files.values_mut() {
            contents.write_back(|| reaches_disk(random));
            contents.cached = contents.durable.clone();
        }
        for change in std::mem::take(&mut self.name_changes) {
            if reaches_disk(random) {
                // A change is also lost if an earlier one that it depends on was lost.
                apply_name_change(&mut self.durable_names, &change);
            }
        }
        self.names = self.durable_names.clone();
        self.restart();
    }

    /// Simulates a process restart. Unsynced data survives in the page cache.
    pub fn restart(&mut self) {
        self.operations_left = None;
        self.syncs_until_failure = None;
    }

    /// Flips a random bit in a file with this suffix. Returns the file's name and the position of the byte.
    pub fn rot(&mut self, suffix: &str) -> Option<(String, usize)> {
        let names: Vec<_> = self.names.iter().filter(|(name, _)| name.ends_with(suffix)).collect();
        let (name, file) = names[self.random.below(names.len() as u64) as usize];
        let contents = self.files.get_mut(file)?;
        let byte = self.random.below(contents.cached.len() as u64) as usize;
        contents.cached[byte] ^= 1 << self.random.below(8);
        Some((name.clone(), byte))
    }

    /// Counts one disk operation. Fails once the simulated machine has stopped, which is when none are left.
    fn step(&mut self) -> Result<()> {
        match &mut self.operations_left {
            Some(0) => Err(Error::other("the machine has stopped")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn file(&self, name: &str) -> Result<u64> {
        self.names.get(name).copied().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn change_name(&mut self, change: NameChange) {
        apply_name_change(&mut self.names, &change);
        self.name_changes.push(change);
    }

    fn check_space(&self, file: u64, end: usize) -> Result<()> {
        let others = self.names.values().filter(|other| **other != file);
        let used: usize = others.map(|other| self.files[other].cached.len()).sum();
        let file_bytes = self.files[&file].cached.len();
        if end > file_bytes && used + end > self.capacity {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

fn apply_name_change(names: &mut BTreeMap<String, u64>, change: &NameChange) {
    match change {
        NameChange::Create(name, file) => {
            names.insert(name.clone(), *file);
        }
        NameChange::Rename(from, to) => {
            if let Some(file) = names.remove(from) {
                names.insert(to.clone(), file);
            }
        }
        NameChange::Remove(name) => {
            names.remove(name);
        }
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(DiskState {
            random: Random(seed),
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            name_changes: Vec::new(),
            next_file: 1,
            operations_left: None,
            syncs_until_failure: None,
            capacity: usize::MAX,
            syncs_files: true,
            syncs_names: true,
            sync_count: 0,
        })))
    }

    pub fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl Disk for SimDisk {
    type File = SimFile;

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("/simulated").join(name)
    }

    fn list(&self) -> Result<Vec<(String, u64)>> {
        let mut state = self.state();
        state.step()?;
        let size = |file| state.files[file].cached.len() as u64;
        Ok(state.names.iter().map(|(name, file)| (name.clone(), size(file))).collect())
    }

    fn read(&self, name: &str) -> Result<Vec<u8>> {
        let mut state = self.state();
        state.step()?;
        let file = state.file(name)?;
        Ok(state.files[&file].cached.clone())
    }

    fn open(&self, name: &str) -> Result<SimFile> {
        let mut state = self.state();
        state.step()?;
        Ok(SimFile { disk: self.clone(), file: state.file(name)? })
    }

    fn create(&self, name: &str) -> Result<SimFile> {
        let mut state = self.state();
        state.step()?;
        if state.names.contains_key(name) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let file = state.next_file;
        state.next_file += 1;
        state.files.insert(file, Contents::default());
        state.change_name(NameChange::Create(name.to_owned(), file));
        Ok(SimFile { disk: self.clone(), file })
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let mut state = self.state();
        state.step()?;
        state.file(from)?;
        state.change_name(NameChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        let mut state = self.state();
        state.step()?;
        state.file(name)?;
        state.change_name(NameChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self) -> Result<()> {
        let mut state = self.state();
        state.step()?;
        if state.syncs_names {
            state.name_changes.clear();
            state.durable_names = state.names.clone();
        }
        Ok(())
    }

    fn nonce(&self) -> u64 {
        self.state().random.next()
    }
}

/// An open file of a [`SimDisk`].
pub(super) struct SimFile {
    disk: SimDisk,
    file: u64,
}

impl WalFile for SimFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        let mut state = self.disk.state();
        let offset = usize::try_from(offset).expect("small");
        state.check_space(self.file, offset + bytes.len())?;
        let stopped = state.step();
        // The machine may stop after a part of the bytes was written.
        let count = match &stopped {
            Ok(()) => bytes.len(),
            Err(_) => state.random.below(bytes.len() as u64 + 1) as usize,
        };
        let contents = state.files.get_mut(&self.file).expect("files stay while open");
        contents.write(&bytes[..count], offset);
        stopped
    }

    fn reserve(&self, bytes: u64) -> Result<()> {
        let bytes = usize::try_from(bytes).expect("small");
        let mut state = self.disk.state();
        state.step()?;
        state.check_space(self.file, bytes)?;
        let contents = state.files.get_mut(&self.file).expect("files stay while open");
        let zeros = vec![0; bytes.saturating_sub(contents.cached.len())];
        contents.write(&zeros, contents.cached.len());
        Ok(())
    }

    fn sync_data(&self) -> Result<()> {
        let mut state = self.disk.state();
        state.step()?;
        state.sync_count += 1;
        let DiskState { files, random, syncs_until_failure, syncs_files, .. } = &mut *state;
        let contents = files.get_mut(&self.file).expect("files stay while open");
        if *syncs_until_failure == Some(0) {
            contents.write_back(|| random.one_in(2));
            return Err(Error::other("the disk failed"));
        }
        if *syncs_files {
            contents.write_back(|| true);
        }
        if let Some(left) = syncs_until_failure {
            *left -= 1;
        }
        Ok(())
    }
}
