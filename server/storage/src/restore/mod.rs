//! Restores an archive into a new data directory.

#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::path::Path;

use crate::archive::{ArchiveSummary, Rewrite};
use crate::data_dir::{CreateOptions, DataDir, DirIdentity, Origin};
use crate::engine::EngineKind;
use crate::engine::load::{READ_BYTES, load};
use crate::error::{IoContext, StorageError};
use crate::store;

/// Settings of the restored member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreOptions<'a> {
    /// Cluster and member that the directory will belong to.
    pub identity: DirIdentity,
    /// Engine of the new database.
    pub engine: EngineKind,
    /// Directory for the write-ahead log, as in [`CreateOptions`].
    pub wal_dir: Option<&'a Path>,
}

/// Creates a member in the data directory `target` from the archive. `target` may be a mount point and contain
/// unrelated entries, but no member. It keeps its owner.
///
/// `checked` comes from reading the whole archive beforehand. Nothing is left after an error. After a crash, the restore
/// can be repeated.
pub fn restore(
    mut archive: &File,
    checked: &ArchiveSummary,
    target: &Path,
    options: RestoreOptions,
    rewrite: &mut Rewrite<'_>,
) -> Result<(), StorageError> {
    DataDir::check_vacant(target)?;

    let file = archive
        .rewind()
        .and_then(|()| archive.try_clone())
        .context("read a backup archive", Path::new("backup"))?;

    let RestoreOptions { identity, engine, wal_dir } = options;
    let create_options = CreateOptions { identity, origin: Origin::Backup, wal_dir };
    store::create(target, create_options, engine, |engine| {
        let loaded = load(BufReader::with_capacity(READ_BYTES, file), engine, rewrite)?;
        if loaded != *checked {
            return Err(StorageError::Archive { reason: "file changed while it was read".into(), offset: 0 });
        }
        Ok(())
    })?;
    Ok(())
}
