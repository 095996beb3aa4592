//! The storage engines: RocksDB, a B-tree, and memory. `docs/concepts/engines.md` compares them.
//!
//! All engines store the same rows and give the guarantees of [`Engine`], so the members of a cluster may use different
//! engines. The files in a database's directory identify its engine.

mod btree;
mod kind;
pub(crate) mod load;
mod memory;
mod options;
mod overlay;
#[cfg(feature = "rocksdb")]
pub(crate) mod rocks;
mod slot;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use folkmoot_core::env::{Engine, EngineError, Family, ScanStep, WriteBatch};

use crate::archive::RowSource;
use crate::disk_space::DiskSpace;
use crate::error::{IoContext, StorageError};

pub use kind::EngineKind;
pub use options::EngineOptions;
pub use slot::EngineSlot;

/// Size of an empty database, in bytes.
const EMPTY_BYTES: u64 = 16 << 10;
/// Free bytes required in addition to the estimated size of a write to disk.
const SPARE_BYTES: u64 = 1 << 20;
/// Bulk loads write batches of about this size.
pub(crate) const BATCH_BYTES: usize = 4 << 20;

/// Returns whether the `rev` rows from one key to another, both included, hold almost no current values.
pub type IsHistory<'a> = dyn Fn(&[u8], &[u8]) -> bool + 'a;

/// A member's database, stored in one directory. Extends [`Engine`], which is all that the state machine needs, with
/// operations for snapshots and maintenance.
pub trait Database: Engine {
    /// Returns which storage engine this database uses.
    fn kind(&self) -> EngineKind;

    /// Returns the directory.
    fn path(&self) -> &Path;

    /// Returns a point-in-time view of all families. Writes continue, and overwritten rows are retained until the view
    /// is dropped.
    fn view(&self) -> Box<dyn RowSource + '_>;

    /// Returns the number of open views.
    fn view_count(&self) -> u64;

    /// Creates a checkpoint of everything written so far, by hard-linking the database's files into the new directory
    /// `path`. Returns `false` and does nothing if the engine does not support checkpoints.
    fn checkpoint(&self, _path: &Path) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Reclaims the disk space of deleted rows. This is slow, and blocks reads only in a B-tree on a full disk.
    fn compact_all(&self) -> Result<(), StorageError>;

    /// Ends a running [`Self::compact_all`] early, if the engine can. The database must be closed afterwards.
    fn cancel_compaction(&self) {}

    /// Removes old files that hold only history from the operating system's page cache. Does nothing if the engine does
    /// not divide its files by revision.
    fn evict_history(&self, _is_history: &IsHistory<'_>) {}

    /// Returns the memory used by buffers and caches, in bytes.
    fn memory_bytes(&self) -> u64;

    /// Returns whether a flush would free much memory, compared with the size of the database.
    fn has_large_buffers(&self) -> bool {
        false
    }

    /// Returns the free disk space that a flush needs, in bytes.
    fn flush_bytes(&self) -> u64;

    /// Returns the bytes that must stay free, beyond the usual reserve, for [`Self::compact_all`] to work. `None` while
    /// the engine is using that space.
    fn rewrite_bytes(&self) -> Option<u64> {
        Some(0)
    }

    /// Returns whether the disk has space for a flush. An engine may reject all writes after a flush has failed.
    fn has_space_to_flush(&self) -> Result<bool, StorageError> {
        let space = DiskSpace::of(self.path()).context("look for free space", self.path())?;
        Ok(space.free_bytes >= self.flush_bytes())
    }
}

/// Opens the database in `path`, or creates one. Without `kind`, an existing database keeps its engine, and a new one
/// gets [`EngineKind::default`].
///
/// # Errors
/// `WrongEngine` if the database uses an engine other than `kind`, `EngineMissing` if this build lacks the engine. The
/// files are unchanged in both cases.
pub fn open(
    path: &Path,
    kind: Option<EngineKind>,
    options: EngineOptions,
) -> Result<Arc<dyn Database>, StorageError> {
    let found = EngineKind::of_dir(path).or(kind).unwrap_or_default();
    check_kind(path, found, kind)?;

    crate::files::create_dir(path)?;
    Ok(match found {
        #[cfg(feature = "rocksdb")]
        EngineKind::RocksDb => Arc::new(rocks::RocksEngine::open(path, options)?),
        #[cfg(not(feature = "rocksdb"))]
        EngineKind::RocksDb => return Err(StorageError::EngineMissing(found.name())),
        EngineKind::Btree => Arc::new(btree::BtreeEngine::open(path, options)?),
        EngineKind::Memory => Arc::new(memory::MapEngine::open(path)?),
    })
}

/// Opens the database in `path` without changing its files. The caller must not write to it.
///
/// # Errors
/// `Missing` if there is no database, and those of [`open`].
pub(crate) fn open_read_only(
    path: &Path,
    kind: Option<EngineKind>,
    options: EngineOptions,
) -> Result<Arc<dyn Database>, StorageError> {
    let missing = || StorageError::Missing { part: "database", path: path.to_owned() };
    let found = EngineKind::of_dir(path).ok_or_else(missing)?;
    check_kind(path, found, kind)?;

    Ok(match found {
        #[cfg(feature = "rocksdb")]
        EngineKind::RocksDb => Arc::new(rocks::RocksEngine::open_read_only(path, options)?),
        #[cfg(not(feature = "rocksdb"))]
        EngineKind::RocksDb => return Err(StorageError::EngineMissing(found.name())),
        EngineKind::Btree => Arc::new(btree::BtreeEngine::open_read_only(path, options)?),
        EngineKind::Memory => Arc::new(memory::MapEngine::open(path)?),
    })
}

/// Opens a database from [`open_read_only`] for writing.
pub(crate) fn make_writable(
    engine: Arc<dyn Database>,
    options: EngineOptions,
) -> Result<Arc<dyn Database>, StorageError> {
    let kind = engine.kind();
    let path = engine.path().to_owned();
    // This engine has only one mode, and would load all rows again.
    if kind == EngineKind::Memory {
        return Ok(engine);
    }

    // The read-only instance is closed before the same files are opened for writing.
    drop(engine);
    open(&path, Some(kind), options)
}

/// Fails if this build lacks the engine `found`, or if another one is expected.
fn check_kind(path: &Path, found: EngineKind, expected: Option<EngineKind>) -> Result<(), StorageError> {
    found.check_built()?;
    match expected.filter(|kind| *kind != found) {
        Some(expected) => Err(StorageError::WrongEngine {
            path: path.to_owned(),
            found: found.name(),
            expected: expected.name(),
        }),
        None => Ok(()),
    }
}

/// Copies all rows into an empty database, durably.
pub fn copy(from: &dyn RowSource, to: &dyn Database) -> Result<(), StorageError> {
    let copied = in_batches(from, |batch| to.write(batch)).and_then(|()| to.flush());
    copied.map_err(|error| write_error(to.path(), error))
}

/// Passes all rows to `write`, in batches of [`BATCH_BYTES`].
fn in_batches(
    rows: &dyn RowSource,
    mut write: impl FnMut(&WriteBatch) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut batch = WriteBatch::new();
    for family in Family::ALL {
        let mut written = Ok(());
        rows.visit_rows(family, &mut |key, value| {
            batch.put(family, key, value);
            if batch.size_bytes() >= BATCH_BYTES {
                written = write(&std::mem::take(&mut batch));
            }
            if written.is_ok() { ScanStep::Next } else { ScanStep::Stop }
        })?;
        written?;
    }
    write(&batch)
}

/// Returns whether a write or a flush was rejected because the disk is full. If so, the operation is safe to retry.
pub fn is_no_space(error: &EngineError) -> bool {
    error.0.contains("No space left") || error.0.contains("NoSpace")
}

/// Returns whether an engine's message reports a failed system call.
pub(crate) fn is_system_error(message: &str) -> bool {
    message.contains("IO error") || message.contains("os error")
}

/// Returns an error for which [`is_no_space`] holds.
fn no_space() -> EngineError {
    EngineError("No space left on device".into())
}

/// Converts a failed write into an error for operators.
pub(crate) fn write_error(path: &Path, error: EngineError) -> StorageError {
    let path = path.to_owned();
    if is_no_space(&error) {
        return StorageError::NoSpace { action: "write the database", path };
    }
    StorageError::Engine { path, reason: error.0 }
}

/// Counts the open views of an engine: each view holds a clone.
#[derive(Clone, Default)]
struct ViewCount(Arc<()>);

impl ViewCount {
    fn get(&self) -> u64 {
        // One reference is the engine's own.
        Arc::strong_count(&self.0) as u64 - 1
    }
}

/// Fails unless the snapshot in `dir` contains a database. Otherwise, opening the engine would silently create an empty one.
pub(crate) fn check_has_database(dir: &Path) -> Result<(), StorageError> {
    match EngineKind::of_dir(dir) {
        Some(_) => Ok(()),
        None => Err(StorageError::SnapshotDamaged {
            dir: dir.to_owned(),
            reason: "database is missing or incomplete".into(),
        }),
    }
}
