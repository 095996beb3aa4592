//! Shared file helpers that take care of the necessary fsyncs.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::Path;

use crate::error::{IoContext, StorageError};

/// Mode of a file that only its owner can use.
pub(crate) const FILE_MODE: u32 = 0o600;
/// Mode of a directory that only its owner can use.
const DIR_MODE: u32 = 0o700;

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), StorageError> {
    File::open(dir).and_then(|dir| dir.sync_all()).context("sync a directory", dir)
}

/// Syncs the parent directory, making `path`'s directory entry durable.
pub(crate) fn sync_parent(path: &Path) -> Result<(), StorageError> {
    sync_dir(parent(path))
}

/// Returns the directory that contains `path`; the working directory for a bare file name.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// Durably creates an owner-only directory and any missing parents. Succeeds if it already exists.
pub(crate) fn create_dir(dir: &Path) -> Result<(), StorageError> {
    if dir.is_dir() {
        return Ok(());
    }

    let above = parent(dir);
    if above != dir && !above.exists() {
        create_dir(above)?;
    }

    DirBuilder::new().mode(DIR_MODE).create(dir).context("create a directory", dir)?;
    sync_parent(dir)
}

/// Atomically replaces the contents of `path`. Writes and syncs the temporary file `temp`, which must be in the same
/// directory, then renames it over `path` and syncs the directory.
pub(crate) fn replace(path: &Path, temp: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    write(temp, bytes)?;
    fs::rename(temp, path).context("rename a file", path)?;
    sync_parent(path)
}

/// Writes a file that only its owner can read. Its content is durable afterwards, its directory entry is not.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let write = || {
        let mut file =
            OpenOptions::new().create(true).truncate(true).write(true).mode(FILE_MODE).open(path)?;
        file.write_all(bytes)?;
        file.sync_all()
    };
    write().context("write a file", path)
}

/// Removes a file or a directory tree. Succeeds if `path` does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), StorageError> {
    let is_dir = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata.is_dir(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(StorageError::io("look at a file", path, error)),
    };

    let removed = if is_dir { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.context("remove", path)
}

/// If this process runs as root, gives root's entries in the tree `path` to the owner of `dir`. Does not follow links.
pub(crate) fn give_to_owner_of(dir: &Path, path: &Path) -> Result<(), StorageError> {
    fn give(path: &Path, owner: &fs::Metadata) -> std::io::Result<()> {
        let entry_metadata = fs::symlink_metadata(path)?;
        if entry_metadata.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), owner))?;
        }
        if entry_metadata.uid() == 0 { lchown(path, Some(owner.uid()), Some(owner.gid())) } else { Ok(()) }
    }

    let owner = fs::metadata(dir).context("look at a file", dir)?;
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    give(path, &owner).context("change the owner", path)
}
