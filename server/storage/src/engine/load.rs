//! Loads the rows of an archive into an engine.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use folkmoot_core::env::{Family, WriteBatch};

use super::{BATCH_BYTES, Database, write_error};
use crate::archive::{ArchiveReader, ArchiveSummary, Block, Part, RestoreRow, Rewrite};
use crate::error::{IoContext, StorageError};

pub(crate) const READ_BYTES: usize = 1 << 20;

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
pub(crate) fn load(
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
