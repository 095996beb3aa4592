//! Offline maintenance of a stopped member's data directory.

use std::path::Path;

use folkmoot_storage::{DataDir, OpenOptions, RocksEngine, RocksOptions, StorageError};

/// Rewrites the database in a data directory, which frees the space of removed rows.
///
/// # Errors
/// Fails if there is no data directory, or if a member uses it.
pub fn defragment(data_dir: &Path) -> Result<(), StorageError> {
    let dir = DataDir::open(data_dir, OpenOptions::default())?;
    // A member that has never run has no database yet, and this must not create it.
    if dir.is_new() {
        return Ok(());
    }
    RocksEngine::open(&dir.db_dir(), RocksOptions::for_machine(0))?.compact_all()
}
