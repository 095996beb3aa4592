//! Snapshots sent between members.
//!
//! A snapshot is a directory. In general it holds an archive of all rows, which every engine can load. If both members
//! use RocksDB, it holds a RocksDB checkpoint instead, which uses hard links and so costs almost no time or disk space.
//!
//! The receiver calls [`receive`], then [`mark_installed`], then
//! [`DataDir::install_engine`](crate::DataDir::install_engine). The transfer itself is not part of this module.

#[cfg(test)]
pub(crate) mod tests;

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Write};
use std::path::Path;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth;
use folkmoot_core::cluster::rows::check_entry_format;
use folkmoot_core::env::{Family, ScanStep, WriteBatch};
use folkmoot_core::types::{ClusterId, LogIndex};

use crate::archive::{self, RowSource};
use crate::engine::load::load_file;
use crate::engine::{self, Database, EngineKind, EngineOptions, check_has_database, write_error};
use crate::error::{IoContext, StorageError};
use crate::files;

/// Name of the single file in an archive snapshot.
const ARCHIVE: &str = "snapshot.archive";
/// Key in [`Family::Meta`] that marks a database as installed from a snapshot. Its value is the snapshot's index as a
/// little-endian `u64`.
const INSTALLED_KEY: &[u8] = b"installed";
/// Small resource limits for opening a snapshot briefly, alongside the live engine.
const SMALL: EngineOptions = EngineOptions {
    write_buffer_bytes: 1 << 20,
    block_cache_bytes: 4 << 20,
    open_files_max: 64,
    background_jobs: 1,
};

/// Creates a checkpoint in `dir`, with everything written so far, and returns its applied log position. Returns `None`
/// if the engine does not support checkpoints, or has early rows, which only an archive leaves out. `dir` must not
/// exist and should be on the engine's file system.
pub fn make_checkpoint(engine: &dyn Database, dir: &Path) -> Result<Option<Applied>, StorageError> {
    let has_early_rows = matches!(engine.view().early_after(), Ok(Some(_)));
    if has_early_rows || !engine.checkpoint(dir)? {
        return Ok(None);
    }

    let applied = open_checkpoint(dir).and_then(|copy| applied(&*copy.view(), dir));
    remove_on_error(dir, applied).map(Some)
}

/// Creates the directory `dir` with an archive of `rows`, and returns its applied log position. `wrap` wraps the new
/// file in a writer. That writer can abort the snapshot by returning an error.
pub fn make_archive<W: Write>(
    rows: &dyn RowSource,
    dir: &Path,
    wrap: impl FnOnce(File) -> std::io::Result<W>,
) -> Result<Applied, StorageError> {
    let applied = applied(rows, dir)?;
    fs::create_dir(dir).context("create a directory", dir)?;

    let file = File::create(dir.join(ARCHIVE)).and_then(wrap).context("create a snapshot", dir);
    let written = file.and_then(|file| archive::write_rows(rows, &mut BufWriter::new(file)));
    remove_on_error(dir, written)?;
    Ok(applied)
}

fn remove_on_error<T>(dir: &Path, result: Result<T, StorageError>) -> Result<T, StorageError> {
    if result.is_err() {
        // If the removal fails, the next start removes the directory.
        let _ = files::remove(dir);
    }
    result
}

/// Opens a checkpoint without changing it.
fn open_checkpoint(dir: &Path) -> Result<Box<dyn Database>, StorageError> {
    check_has_database(dir)?;
    #[cfg(feature = "rocksdb")]
    return Ok(Box::new(engine::rocks::RocksEngine::open_read_only(dir, SMALL)?));
    #[cfg(not(feature = "rocksdb"))]
    Err(StorageError::EngineMissing(EngineKind::RocksDb.name()))
}

/// Verifies the snapshot in `dir`, and turns it into a database for the engine `kind`. Returns its applied log
/// position.
///
/// # Errors
/// `ArchiveNeeded` if the snapshot is a checkpoint and `kind` is not RocksDB. `SnapshotDamaged` or `SnapshotForeign` if
/// it is incomplete, has a format that this version does not read, or belongs to another cluster.
pub fn receive(dir: &Path, cluster: ClusterId, kind: EngineKind) -> Result<Applied, StorageError> {
    let archive = dir.join(ARCHIVE);
    let applied = if archive.exists() {
        if EngineKind::of_dir(dir).is_some() {
            return Err(damaged(dir, "found both an archive and a database".into()));
        }

        let engine = engine::open(dir, Some(kind), EngineOptions::default())?;
        load_file(&archive, &*engine).map_err(|error| as_damage(dir, error))?;
        files::remove(&archive)?;
        engine.flush().map_err(|error| write_error(dir, error))?;
        check_usable(&*engine, dir)?
    } else if kind == EngineKind::RocksDb {
        verify(dir)?;
        check_usable(&*open_checkpoint(dir)?, dir)?
    } else {
        return Err(StorageError::ArchiveNeeded);
    };

    if applied.cluster_id != cluster {
        return Err(StorageError::SnapshotForeign {
            dir: dir.to_owned(),
            found: applied.cluster_id,
            expected: cluster,
        });
    }
    Ok(applied)
}

/// Reads all rows of a snapshot and verifies their checksums. Changes nothing.
pub fn verify(dir: &Path) -> Result<(), StorageError> {
    if let Ok(file) = File::open(dir.join(ARCHIVE)) {
        return archive::verify_archive(BufReader::new(file))
            .map(drop)
            .map_err(|error| as_damage(dir, error));
    }

    let checkpoint = open_checkpoint(dir).map_err(|error| as_damage(dir, error))?;
    for family in Family::ALL {
        let read = checkpoint.view().visit_rows(family, &mut |_, _| ScanStep::Next);
        read.map_err(|error| damaged(dir, error.0))?;
    }
    Ok(())
}

/// Durably records in a received snapshot that it was taken at `index`. If the engine is ahead of the log at startup,
/// this marker shows that the cause is a snapshot and not a lost log. Also assigns the database to the directory with
/// `disk_id`. Must be called before the snapshot is installed.
pub fn mark_installed(dir: &Path, index: LogIndex, disk_id: u64) -> Result<(), StorageError> {
    check_has_database(dir)?;
    let engine = engine::open(dir, None, SMALL)?;

    let mut batch = WriteBatch::new();
    batch.put(Family::Meta, INSTALLED_KEY, &index.0.to_le_bytes());
    batch.put(Family::Meta, crate::store::DISK_KEY, &disk_id.to_le_bytes());
    engine.write(&batch).and_then(|()| engine.flush()).map_err(|error| write_error(dir, error))
}

/// Checks that this version can serve the rows and the entries of a received snapshot. Returns its applied log position.
fn check_usable(engine: &dyn Database, dir: &Path) -> Result<Applied, StorageError> {
    check_entry_format(engine).map_err(|error| damaged(dir, error.to_string()))?;
    auth::rows::check_complete(engine).map_err(|error| damaged(dir, error.to_string()))?;
    applied(&*engine.view(), dir)
}

fn applied(rows: &dyn RowSource, dir: &Path) -> Result<Applied, StorageError> {
    rows.applied().map_err(|error| damaged(dir, error.to_string()))
}

fn damaged(dir: &Path, reason: String) -> StorageError {
    StorageError::SnapshotDamaged { dir: dir.to_owned(), reason }
}

/// Reports an error of the engine or of the archive as a damaged snapshot. Other errors stay as they are.
fn as_damage(dir: &Path, error: StorageError) -> StorageError {
    match error {
        StorageError::Engine { reason, .. }
        | StorageError::EngineDamaged { reason, .. }
        | StorageError::ArchiveRead { reason, .. }
        | StorageError::Archive { reason, .. } => damaged(dir, reason),
        other => other,
    }
}
