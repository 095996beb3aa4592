//! Offline maintenance of a stopped member's data directory.

pub mod backup;
mod container;
mod content;
pub mod restore;
pub mod source;

use std::path::Path;

use folkmoot_storage::{
    CheckedStore, DataDir, EngineKind, EngineOptions, StorageError, StoreOptions, engine,
};

/// Locks and checks the store of a stopped member.
fn read(data_dir: &Path) -> Result<CheckedStore, StorageError> {
    let options = StoreOptions { engine: EngineOptions::for_machine(0), ..StoreOptions::default() };
    let dir = DataDir::open(data_dir, None)?;
    crate::member::refuse_recorded_damage(&dir)?;
    CheckedStore::read(dir, options)
}

/// Rewrites the database in a data directory, which frees the space of removed rows.
///
/// # Errors
/// Fails if there is no data directory, or if a member uses it.
pub fn defragment(data_dir: &Path) -> Result<(), StorageError> {
    read(data_dir)?.maintain(|_, engine| engine.compact_all())
}

/// Converts the database in a data directory to the engine `kind`, by copying it and then removing the original.
/// Returns the previous engine kind. After an error or a crash, the member still has a complete database: either the
/// old or the new one.
///
/// # Errors
/// Fails if there is no database, if a member uses it, or if the disk has no space for the copy.
pub fn convert(data_dir: &Path, kind: EngineKind) -> Result<EngineKind, StorageError> {
    let store = read(data_dir)?;
    let former = store.engine().kind();
    if former != kind {
        store.maintain(|dir, source| {
            let old = dir.db_dir();
            let new = dir.temp_path("convert");
            let copied = {
                let view = source.view();
                let target = engine::open(&new, Some(kind), EngineOptions::for_machine(0))?;
                engine::copy(&*view, &*target)
            };
            // Close the old database before its directory is replaced.
            drop(source);
            if let Err(error) = copied {
                // Anything left behind is removed at the next startup.
                let _ = std::fs::remove_dir_all(&new);
                return Err(error);
            }

            dir.install_engine(&new)?;
            dir.remove_old_engine(&old)
        })?;
    }
    Ok(former)
}
