//! The write-ahead log's file system interface: a flat directory of files with explicit syncs. It is a trait so that
//! tests can substitute a disk that loses unsynced data.

use std::collections::hash_map::RandomState;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, Hasher};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;

use super::pages::is_aligned;
use crate::disk_space::DiskSpace;
use crate::files::FILE_MODE;
use crate::os;

/// Number of attempts to reserve space for a new segment on a full disk. Retrying helps because a RocksDB compaction
/// can briefly fill a small disk before it deletes its input files.
const SPACE_ATTEMPTS_MAX: u32 = 100;
const SPACE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A directory on a disk.
pub trait Disk: Clone + Send + 'static {
    /// An open file.
    type File: WalFile;

    /// Returns the path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;
    /// Returns the names and sizes of all files.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;
    /// Reads a whole file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Opens a file for writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Creates a file, which must not exist.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Renames a file; `to` must not exist.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes created, renamed and removed directory entries durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Returns an unpredictable number.
    fn nonce(&self) -> u64;
    /// Returns whether `bytes` can be allocated in advance and still leave enough free space for the ongoing writes of
    /// the log and the engine.
    fn has_space(&self, _bytes: u64) -> bool {
        true
    }
}

/// An open file of a [`Disk`].
pub trait WalFile: Send {
    /// Writes all bytes at an offset; the file grows if needed.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Sets the size of the file, and reserves its space if the file system supports that.
    fn reserve(&self, bytes: u64) -> io::Result<()>;
    /// Makes content and size durable.
    fn sync_data(&self) -> io::Result<()>;
}

/// A directory of the real file system.
#[derive(Clone, Debug)]
pub struct RealDisk {
    dir: PathBuf,
    direct_io: bool,
}

/// An open file of a [`RealDisk`].
#[derive(Debug)]
pub struct RealFile {
    buffered: File,
    /// The same file, opened for direct I/O.
    direct: Option<File>,
}

impl RealDisk {
    /// Uses the directory `dir`, which must exist.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), direct_io: false }
    }

    /// Like [`Self::new`], but writes of whole pages bypass the page cache if the file system supports that.
    pub fn direct(dir: &Path) -> Self {
        Self { direct_io: true, ..Self::new(dir) }
    }

    fn open_with(&self, name: &str, options: &OpenOptions) -> io::Result<RealFile> {
        let path = self.path(name);
        let buffered = options.open(&path)?;
        let direct = if self.direct_io { os::open_direct(&path) } else { None };
        Ok(RealFile { buffered, direct })
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            // Skip non-UTF-8 names and anything but regular files: they cannot belong to the log.
            if let Ok(name) = entry.file_name().into_string()
                && metadata.is_file()
            {
                files.push((name, metadata.len()));
            }
        }
        Ok(files)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path(name))
    }

    fn open(&self, name: &str) -> io::Result<RealFile> {
        self.open_with(name, OpenOptions::new().read(true).write(true))
    }

    fn create(&self, name: &str) -> io::Result<RealFile> {
        self.open_with(name, OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    fn nonce(&self) -> u64 {
        // `RandomState` is seeded from the operating system's random number generator.
        RandomState::new().build_hasher().finish()
    }

    fn has_space(&self, bytes: u64) -> bool {
        // If the free space is unknown, assume that the disk is full. No spare segments are preallocated then, and the
        // log continues in small segments.
        DiskSpace::of(&self.dir)
            .is_ok_and(|space| space.free_bytes.saturating_sub(bytes) >= space.reserved_bytes() / 2)
    }
}

impl WalFile for RealFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct
            && is_aligned(bytes, offset)
        {
            match direct.write_all_at(bytes, offset) {
                // The file system needs a larger alignment, or rejects direct I/O only when it is used.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {}
                written => return written,
            }
        }
        self.buffered.write_all_at(bytes, offset)
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        for _ in 0..SPACE_ATTEMPTS_MAX {
            match os::allocate(&self.buffered, bytes) {
                // Nothing was written yet, so a retry is safe.
                Err(Errno::NOSPC) => std::thread::sleep(SPACE_RETRY_PAUSE),
                Err(Errno::OPNOTSUPP) => return self.buffered.set_len(bytes),
                other => return Ok(other?),
            }
        }
        Err(Errno::NOSPC.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        // A sync applies to the file, whichever descriptor has written to it.
        self.buffered.sync_data()
    }
}
