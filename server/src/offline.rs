//! Offline maintenance of a stopped member's data directory.

use std::path::Path;

use folkmoot_storage::{DataDir, EngineKind, EngineOptions, OpenOptions, StorageError, engine};

/// Rewrites the database in a data directory, which frees the space of removed rows.
///
/// # Errors
/// Fails if there is no data directory, or if a member uses it.
pub fn defragment(data_dir: &Path) -> Result<(), StorageError> {
    let dir = DataDir::open(data_dir, OpenOptions::default())?;
    // A member that has never run has no database yet, and defragmenting must not create one.
    if dir.is_new() {
        return Ok(());
    }
    engine::open(&dir.db_dir(), None, EngineOptions::for_machine(0))?.compact_all()
}

/// Converts the database in a data directory to the engine `kind`, by copying it and then removing the original.
/// Returns the previous engine kind. After an error or a crash, the member still has a complete database: either the
/// old or the new one.
///
/// # Errors
/// Fails if there is no database, if a member uses it, or if the disk has no space for the copy.
pub fn convert(data_dir: &Path, kind: EngineKind) -> Result<EngineKind, StorageError> {
    let dir = DataDir::open(data_dir, OpenOptions::default())?;
    let old = dir.db_dir();
    let former = EngineKind::of_dir(&old).ok_or_else(|| StorageError::NoDataDir { dir: old.clone() })?;
    if former != kind {
        let (new, options) = (dir.temp_path("convert"), EngineOptions::for_machine(0));
        let copied = engine::copy(
            &*engine::open(&old, None, options)?.view(),
            &*engine::open(&new, Some(kind), options)?,
        );
        // If copying failed, delete the partial copy. Anything left behind is removed at the next startup.
        copied.inspect_err(|_| drop(std::fs::remove_dir_all(&new)))?;
        dir.prepare_for(kind)?;
        dir.install_engine(&new)?;
        dir.remove_old_engine(&old)?;
    }
    Ok(former)
}
