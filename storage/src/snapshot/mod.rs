//! Snapshots sent between members. A snapshot is a copy of the engine's RocksDB files.
//!
//! The sender makes a checkpoint and sends its files. The receiver stores them in a directory, verifies it, records the
//! snapshot's index in it, and installs it with [`DataDir::install_engine`](crate::DataDir::install_engine). The
//! transfer itself is not part of this module. A received snapshot is not used before it is verified, and verifying
//! changes nothing.

#[cfg(test)]
pub(crate) mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::env::{Engine as _, Family, WriteBatch};
use folkmoot_core::types::{ClusterId, LogIndex};

use crate::error::{IoContext, StorageError};
use crate::files;
use crate::rocks::{RocksEngine, RocksOptions};

/// Key in [`Family::Meta`] that marks a database as installed from a snapshot. Its value is the snapshot's index as a
/// little-endian `u64`.
const INSTALLED_KEY: &[u8] = b"installed";
/// The RocksDB file that points to the current MANIFEST. It is written last, so a database without it is incomplete.
const CURRENT: &str = "CURRENT";
/// Small resource limits for opening a snapshot briefly, alongside the live engine.
const SMALL: RocksOptions = RocksOptions {
    write_buffer_bytes: 1 << 20,
    block_cache_bytes: 4 << 20,
    open_files_max: 64,
    background_jobs: 1,
};

/// One file of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// File name without a directory; [`is_file_name`] accepts it.
    pub name: String,
    /// Size in bytes; may be 0.
    pub bytes: u64,
}

/// A snapshot ready to be sent. The caller of [`make`] is responsible for removing its directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFiles {
    /// Directory of the files.
    pub dir: PathBuf,
    /// All files, sorted by name.
    pub files: Vec<SnapshotFile>,
    /// Size of all files.
    pub total_bytes: u64,
    /// The applied position stored in the snapshot itself. The live engine may already be further ahead.
    pub applied: Applied,
}

/// Creates a snapshot in `dir`, containing everything written so far. `dir` must not exist and should be on the
/// engine's file system. The engine's tables are hard-linked, not copied, and later writes do not change them. After an
/// error nothing is left at `dir`.
pub fn make(engine: &RocksEngine, dir: &Path) -> Result<SnapshotFiles, StorageError> {
    engine.checkpoint(dir)?;
    list(dir).inspect_err(|_| {
        // Errors are ignored: the parent directory is emptied at every start.
        let _ = files::remove(dir);
    })
}

fn list(dir: &Path) -> Result<SnapshotFiles, StorageError> {
    let applied = read_applied(&RocksEngine::open_read_only(dir, SMALL)?, dir)?;
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).context("list a snapshot", dir)? {
        let entry = entry.context("list a snapshot", dir)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !is_file_name(&name) {
            let reason = format!("unexpected file: file={name}");
            return Err(StorageError::SnapshotDamaged { dir: dir.to_owned(), reason });
        }
        let bytes = entry.metadata().context("look at a file", &entry.path())?.len();
        files.push(SnapshotFile { name, bytes });
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    let total_bytes = files.iter().map(|file| file.bytes).sum();
    Ok(SnapshotFiles { dir: dir.to_owned(), files, total_bytes, applied })
}

/// Returns whether a snapshot can contain a file of this name. A name from another member must pass this check before
/// it becomes part of a path.
pub fn is_file_name(name: &str) -> bool {
    let is_number = |text: &str| (1..=20).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
    let described = name.strip_prefix("MANIFEST-").or_else(|| name.strip_prefix("OPTIONS-"));
    let numbered = name.strip_suffix(".sst").or_else(|| name.strip_suffix(".log"));
    name == CURRENT || described.or(numbered).is_some_and(is_number)
}

/// Checks a snapshot that was received into `dir`: it must be a complete database, have a row format that this
/// version supports, and belong to the cluster. Reads all of it, and changes nothing.
pub fn verify(dir: &Path, expect_cluster: ClusterId) -> Result<Applied, StorageError> {
    let refused = |error: StorageError| match error {
        StorageError::Engine { reason, .. } | StorageError::EngineDamaged { reason, .. } => {
            StorageError::SnapshotDamaged { dir: dir.to_owned(), reason }
        }
        other => other,
    };
    check_has_database(dir)?;
    let engine = RocksEngine::open_read_only(dir, SMALL).map_err(refused)?;
    let applied = read_applied(&engine, dir)?;
    if applied.cluster_id != expect_cluster {
        return Err(StorageError::SnapshotForeign {
            dir: dir.to_owned(),
            found: applied.cluster_id,
            expected: expect_cluster,
        });
    }
    engine.read_everything().map_err(refused)?;
    Ok(applied)
}

/// Durably records in a verified snapshot that it was taken at `index`. If the engine is ahead of the log at startup,
/// this marker shows that the cause is a snapshot and not a lost log. Must be called before the snapshot is installed.
pub fn mark_installed(dir: &Path, index: LogIndex) -> Result<(), StorageError> {
    check_has_database(dir)?;
    let engine = RocksEngine::open(dir, SMALL)?;
    let mut batch = WriteBatch::new();
    batch.put(Family::Meta, INSTALLED_KEY, &index.0.to_le_bytes());
    engine.write(&batch).and_then(|()| engine.flush()).map_err(|error| engine.failed(error))
}

/// Fails unless `dir` contains a database. Without this check, opening the engine would silently create an empty one.
pub(crate) fn check_has_database(dir: &Path) -> Result<(), StorageError> {
    if dir.join(CURRENT).is_file() {
        return Ok(());
    }
    let reason = format!("file is missing: file={CURRENT}");
    Err(StorageError::SnapshotDamaged { dir: dir.to_owned(), reason })
}

fn read_applied(engine: &RocksEngine, dir: &Path) -> Result<Applied, StorageError> {
    let refused = |reason: String| StorageError::SnapshotDamaged { dir: dir.to_owned(), reason };
    let applied = Applied::load(engine).map_err(|error| refused(error.to_string()))?;
    applied.ok_or_else(|| refused("no applied position".into()))
}
