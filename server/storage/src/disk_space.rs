//! Free space of a file system, and the part of it that is reserved for the log and the engine.
//!
//! When disk space runs low, a member takes no more writes that consume space, so that its log and engine can keep working.
//! Other programs may still fill the disk, so the member also sets space aside in a [`BallastFile`].
//! When the disk is full, the member shrinks the file to a quarter of its size. At startup the member deletes the file,
//! freeing that last quarter so that it can start even on a full disk.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use folkmoot_core::limits;
use rustix::fs::StatVfs;
use rustix::io::Errno;

const MIB: u64 = 1 << 20;
/// Number of steps of the log or of an engine that fit into the reserve.
const STEPS_PER_RESERVE: u64 = 8;

/// Free and total space of a file system, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    /// Size of the file system.
    pub size_bytes: u64,
}

impl DiskSpace {
    /// Returns the space of the file system that contains `path`, which must exist.
    ///
    /// # Errors
    /// The system call fails.
    pub fn of(path: &Path) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::statvfs(path)?))
    }

    /// Returns the space of the file system that contains an open file.
    ///
    /// # Errors
    /// The system call fails.
    pub fn of_file(file: &File) -> io::Result<Self> {
        Ok(Self::new(&rustix::fs::fstatvfs(file)?))
    }

    /// Returns whether the file system at `path` is full, read-only or failing. A missing path or permission is none of
    /// these.
    pub fn is_unwritable(path: &Path) -> bool {
        let access = rustix::fs::access(path, rustix::fs::Access::WRITE_OK);
        // `PERM` means an immutable directory.
        matches!(access, Err(Errno::ROFS | Errno::IO | Errno::PERM)) || Self::of(path).is_ok_and(Self::is_low)
    }

    fn new(disk: &StatVfs) -> Self {
        if disk.f_blocks == 0 {
            // Some in-memory file systems report no size. The only sign that they are full is a failed write.
            return Self { free_bytes: u64::MAX, size_bytes: 0 };
        }
        Self {
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            size_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        }
    }

    /// Returns how many free bytes the log and the engine need to keep processing deletions and compactions. Below
    /// this, the disk counts as full.
    pub fn reserved_bytes(self) -> u64 {
        limits::DISK_RESERVED_BYTES_MAX.min(self.size_bytes / limits::DISK_RESERVED_SHARE)
    }

    /// Returns the most bytes that one step of the log or of an engine should take at `path`, such as a new segment or
    /// a flush. Several steps must fit into the reserve, or a small disk could not recover from being full. The result
    /// is a whole number of MiB, and 64 MiB from a disk of 4 GiB on.
    pub fn step_bytes(path: &Path) -> u64 {
        let known = Self::of(path).ok().filter(|space| space.size_bytes > 0);
        let reserved = known.map_or(limits::DISK_RESERVED_BYTES_MAX, Self::reserved_bytes);
        let step_mib = reserved / STEPS_PER_RESERVE / MIB;
        step_mib.max(1) * MIB
    }

    /// Returns whether less than [`Self::reserved_bytes`] is free.
    pub fn is_low(self) -> bool {
        self.free_bytes < self.reserved_bytes()
    }

    /// Returns how many bytes must remain free after writing a copy of the store, so that the copy alone never makes
    /// the disk count as full.
    pub fn left_by_copies_bytes(self) -> u64 {
        // The reserve, and a quarter of it as a margin.
        self.reserved_bytes() / 4 * 5
    }
}

/// A ballast file that claims space while the disk is filling up, and releases it when the disk is full.
pub struct BallastFile {
    path: PathBuf,
    held: BallastSize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BallastSize {
    Nothing,
    Whole,
    /// Three quarters of the file have been released; the rest is kept for the next startup. Most of the space is
    /// released right away because, after a failed flush, RocksDB rejects writes until there is room for its largest
    /// write buffer.
    Quarter,
}

impl BallastFile {
    /// Returns a handle without creating the file. [`Self::follow`] creates the file at `path` when space runs low.
    pub fn new(path: PathBuf) -> Self {
        Self { path, held: BallastSize::Nothing }
    }

    /// Returns the file's size in bytes. The low-disk check counts these bytes as free, so that the file alone never
    /// makes the member reject requests.
    pub fn held_bytes(&self) -> u64 {
        match self.held {
            BallastSize::Nothing => 0,
            BallastSize::Whole | BallastSize::Quarter => {
                self.path.metadata().map_or(0, |metadata| metadata.len())
            }
        }
    }

    /// Creates, shrinks or removes the file, depending on the free space and on whether the engine waits for space.
    /// Returns whether this call gave space back to the log and the engine.
    ///
    /// # Errors
    /// A file operation fails; the next call tries again.
    pub fn follow(&mut self, space: DiskSpace, engine_waits: bool) -> io::Result<bool> {
        let free = space.free_bytes;
        let reserved = space.reserved_bytes();

        // The gap between the last two thresholds keeps the file from being created and removed in turn.
        let is_full = engine_waits || free < reserved / 8;
        let is_filling_up = free < 2 * reserved;
        let has_recovered = free >= 3 * reserved;

        match self.held {
            // The file takes half of the reserve, but never more than half of the free space.
            BallastSize::Nothing if is_filling_up && !is_full => self.create(free.min(reserved) / 2)?,
            BallastSize::Whole if is_full => {
                let file = File::options().write(true).open(&self.path)?;
                // The last quarter is kept for the next startup.
                file.set_len(file.metadata()?.len() / 4)?;
                self.held = BallastSize::Quarter;
                return Ok(true);
            }
            BallastSize::Whole | BallastSize::Quarter if has_recovered => {
                std::fs::remove_file(&self.path)?;
                self.held = BallastSize::Nothing;
            }
            _ => {}
        }
        Ok(false)
    }

    /// Creates the file, and allocates `bytes` for it. Removes it again if that fails.
    fn create(&mut self, bytes: u64) -> io::Result<()> {
        let file = File::create(&self.path)?;
        match crate::os::allocate(&file, bytes) {
            // On a file system that cannot reserve space the file stays empty.
            Ok(()) | Err(Errno::OPNOTSUPP) => {
                self.held = BallastSize::Whole;
                Ok(())
            }
            Err(error) => {
                std::fs::remove_file(&self.path)?;
                Err(error.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_claimed_on_a_low_disk_and_released_when_full_or_recovered() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("room");
        let mut file = BallastFile::new(path.clone());
        // A disk of 64 MiB has a reserve of 8 MiB.
        let mut held_if = |free_mib: u64, engine_waits: bool| {
            let space = DiskSpace { free_bytes: free_mib * MIB, size_bytes: 64 * MIB };
            let was_full = file.follow(space, engine_waits).expect("room");
            (was_full, path.metadata().map_or(0, |metadata| metadata.len() / MIB))
        };
        let mut held_at = |free_mib| held_if(free_mib, false);
        assert_eq!(held_at(16), (false, 0));
        assert_eq!(held_at(15), (false, 4));
        assert_eq!(held_at(1), (false, 4));
        assert_eq!(held_at(0), (true, 1));
        assert_eq!(held_at(0), (false, 1), "a quarter is kept for the next startup");
        assert_eq!(held_at(24), (false, 0));
        assert_eq!(held_at(6), (false, 3), "at most half of the free space is claimed");
        assert_eq!(held_if(6, true), (true, 0), "a stalled engine gets three quarters back");
        assert_eq!(held_if(24, true), (false, 0));
        assert_eq!(held_if(6, true), (false, 0), "no space is claimed while the engine is stalled");
    }

    #[test]
    fn the_reserve_is_bounded_and_never_more_than_a_share_of_a_small_disk() {
        let space = |free_bytes, size_bytes| DiskSpace { free_bytes, size_bytes };
        assert_eq!(space(0, 1 << 40).reserved_bytes(), limits::DISK_RESERVED_BYTES_MAX);
        assert_eq!(space(0, 320 << 20).reserved_bytes(), 40 << 20);
        assert!(space((40 << 20) - 1, 320 << 20).is_low());
        assert!(!space(40 << 20, 320 << 20).is_low());
        assert_eq!(space(0, 320 << 20).left_by_copies_bytes(), 50 << 20);
    }
}
