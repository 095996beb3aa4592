//! The lock of a data directory. Its file names the last process that had data there, so it also shows that a
//! directory without a member's files is not new.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::LOCK;
use crate::error::{IoContext, StorageError};
use crate::{files, text};

/// How long to retry. A forked child shares its parent's locks until it calls `exec`, so a lock that was just released
/// may still be held.
const TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(5);
const OWNER_PREFIX: &str = "pid ";
/// Most characters of the file that an error shows.
const OWNER_CHARS_MAX: usize = 100;

/// Excludes other processes until it is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    path: PathBuf,
    file: File,
    folders: Vec<File>,
    /// Whether the file is removed at the end, so that a refusal leaves the directory as it was.
    is_temporary: bool,
}

impl Lock {
    /// Locks the directory `root`, which must exist.
    pub fn take(root: &Path) -> Result<Self, StorageError> {
        let path = root.join(LOCK);
        // A lock file that this call creates is removed when the lock is dropped, unless `keep` was called.
        let is_temporary = !path.exists();
        let file = open(&path).context("open the lock file", &path)?;

        flock(&file).map_err(|error| match error {
            Errno::WOULDBLOCK => StorageError::Locked { dir: root.to_owned(), owner: owner(&path) },
            other => StorageError::io("lock the data directory", &path, other.into()),
        })?;
        Ok(Self { path, file, folders: Vec::new(), is_temporary })
    }

    /// Also locks a folder with data. Another process can reach it without this lock file: through a copied link, or
    /// after the file was removed.
    pub fn extend_to(&mut self, folder: &Path) -> Result<(), StorageError> {
        let file = File::open(folder).context("open a directory", folder)?;
        // Other errors mean that the file system cannot lock directories.
        if flock(&file) == Err(Errno::WOULDBLOCK) {
            return Err(StorageError::Locked { dir: folder.to_owned(), owner: "unknown".into() });
        }
        self.folders.push(file);
        Ok(())
    }

    /// Returns whether a process has called [`Self::record_owner`] here before.
    ///
    /// # Errors
    /// `ForeignDir` if the file belongs to another program.
    pub fn was_used(&self) -> Result<bool, StorageError> {
        let owner = owner(&self.path);
        if owner.is_empty() {
            return Ok(false);
        }
        if owner.starts_with(OWNER_PREFIX) {
            return Ok(true);
        }
        Err(StorageError::ForeignDir { dir: files::parent(&self.path).to_owned(), found: LOCK.into() })
    }

    /// Durably writes the id of this process to the file.
    pub fn record_owner(&self) -> Result<(), StorageError> {
        let owner = format!("{OWNER_PREFIX}{}\n", std::process::id());
        let write = || {
            self.file.write_all_at(owner.as_bytes(), 0)?;
            self.file.set_len(owner.len() as u64)?;
            self.file.sync_all()
        };
        match write().context("write the lock file", &self.path) {
            // A member must be able to start on a full disk.
            Ok(()) | Err(StorageError::NoSpace { .. }) => files::sync_parent(&self.path),
            Err(error) => Err(error),
        }
    }

    /// Leaves the file in place when the lock is released.
    pub fn keep(&mut self) {
        self.is_temporary = false;
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.is_temporary {
            // A file that stays does no harm.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Opens or creates the lock file, and keeps its content.
fn open(path: &Path) -> std::io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false).mode(files::FILE_MODE);
    options.open(path).or_else(|error| match error.kind() {
        // A backup can be taken from a volume that is mounted read-only.
        std::io::ErrorKind::ReadOnlyFilesystem => File::open(path).map_err(|_| error),
        _ => Err(error),
    })
}

/// Returns the start of the lock file's text; empty if it cannot be read.
fn owner(path: &Path) -> String {
    let bytes = text::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).trim().chars().take(OWNER_CHARS_MAX).collect()
}

/// Takes an exclusive lock. Fails with `WOULDBLOCK` if it is still held after [`TIMEOUT`].
fn flock(file: &File) -> Result<(), Errno> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) if Instant::now() < deadline => std::thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
}
