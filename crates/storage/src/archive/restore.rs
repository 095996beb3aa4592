//! Restores an archive into a new data directory.

use std::fs::File;
use std::io::{BufReader, Seek as _};
use std::path::Path;

use folkmoot_core::env::{Family, WriteBatch};

use super::read::{ArchiveReader, Block, Part};
use super::{ArchiveSummary, verify_archive};
use crate::data_dir::{CreateOptions, DataDir, DirIdentity, Origin};
use crate::engine::{BATCH_BYTES, Database, EngineKind, write_error};
use crate::error::{IoContext, StorageError};
use crate::store;

const READ_BYTES: usize = 1 << 20;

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

/// Argument of the `rewrite` callback of [`restore`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestoreRow<'a> {
    /// A row of [`Family::Sys`] or [`Family::Meta`]. It is restored only if the callback adds it to the batch.
    Row {
        /// The family.
        family: Family,
        /// The row's key.
        key: &'a [u8],
        /// The row's value.
        value: &'a [u8],
    },
    /// There are no more rows. The callback can now add rows of its own.
    End,
}

/// The `rewrite` callback of [`restore`]. An error aborts the restore.
pub type Rewrite<'a> = dyn FnMut(RestoreRow<'_>, &mut WriteBatch) -> Result<(), String> + 'a;

/// Creates a member in the data directory `target` from the archive. `target` may be a mount point and contain
/// unrelated entries, but no member. It keeps its owner.
///
/// The whole archive is checked before anything is created, and nothing is left after an error. After a crash, the
/// restore can be repeated.
pub fn restore(
    mut archive: &File,
    target: &Path,
    options: RestoreOptions,
    rewrite: &mut Rewrite<'_>,
) -> Result<ArchiveSummary, StorageError> {
    DataDir::check_vacant(target)?;

    let mut open = || {
        let file = archive
            .rewind()
            .and_then(|()| archive.try_clone())
            .context("read a backup archive", Path::new("backup"))?;
        Ok::<_, StorageError>(BufReader::with_capacity(READ_BYTES, file))
    };
    let summary = verify_archive(open()?)?;

    let RestoreOptions { identity, engine, wal_dir } = options;
    let create_options = CreateOptions { identity, origin: Origin::Backup, wal_dir };
    store::create(target, create_options, engine, |engine| {
        let loaded = load(open()?, engine, rewrite)?;
        if loaded != summary {
            return Err(StorageError::Archive { reason: "file changed while it was read".into(), offset: 0 });
        }
        Ok(())
    })?;
    Ok(summary)
}

/// Writes all rows of the archive at `path` to `engine`, without a flush.
pub(crate) fn load_file(path: &Path, engine: &dyn Database) -> Result<(), StorageError> {
    let file = BufReader::with_capacity(READ_BYTES, File::open(path).context("open an archive", path)?);
    let keep: &mut Rewrite<'_> = &mut |row, batch| {
        if let RestoreRow::Row { family, key, value } = row {
            batch.put(family, key, value);
        }
        Ok(())
    };
    load(file, engine, keep).map(drop)
}

/// Checks an archive and writes its rows to `engine` in batches, without a flush.
fn load(
    archive: BufReader<File>,
    engine: &dyn Database,
    rewrite: &mut Rewrite<'_>,
) -> Result<ArchiveSummary, StorageError> {
    let write = |batch: &mut WriteBatch| {
        engine.write(&std::mem::take(batch)).map_err(|error| write_error(engine.path(), error))
    };

    let mut batch = WriteBatch::new();
    let mut archive = ArchiveReader::open(archive)?;
    let summary = loop {
        match archive.next_block()? {
            Part::Block(block) => {
                archive.check_rows(&block)?;
                take_rows(&block, &mut batch, rewrite)?;
                if batch.size_bytes() >= BATCH_BYTES {
                    write(&mut batch)?;
                }
            }
            Part::End(summary) => break summary,
        }
    };

    rewrite(RestoreRow::End, &mut batch).map_err(StorageError::Rewrite)?;
    write(&mut batch)?;
    Ok(summary)
}

/// Adds the rows of a checked block to `batch`. Those of `Sys` and `Meta` go through `rewrite`.
fn take_rows(block: &Block, batch: &mut WriteBatch, rewrite: &mut Rewrite<'_>) -> Result<(), StorageError> {
    let family = block.family;
    for (key, value) in block.rows().flatten() {
        match family {
            Family::Sys | Family::Meta => {
                rewrite(RestoreRow::Row { family, key, value }, batch).map_err(StorageError::Rewrite)?;
            }
            Family::Rev | Family::Idx | Family::Lease => batch.put(family, key, value),
        }
    }
    Ok(())
}
