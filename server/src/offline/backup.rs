//! Writes a backup from the data directory of a stopped member.

use std::io::Write;
use std::path::Path;

use folkmoot_core::auth::rows::{check_complete, is_auth_row};
use folkmoot_core::env::{Engine, EngineError, Family, ScanStep, WriteBatch};
use folkmoot_core::error::Fatal;
use folkmoot_core::mvcc::Rows;
use folkmoot_core::node::Replayed;
use folkmoot_core::wal::LogPoint;
use folkmoot_storage::archive::{ArchiveHeader, ArchiveSummary, RowSource, write_archive};
use folkmoot_storage::{DataDir, Database, StorageError, store};

/// Writes an archive of a stopped member's database and of its whole log, without the digest at the end. The directory
/// is only read, so the member can still return to its cluster. With `salvage`, the log may be incomplete, damaged or
/// missing, and the scrub may have found damage. The archive may then lack acknowledged writes.
///
/// # Errors
/// The directory is in use, has no data or is damaged, or `out` fails.
pub fn back_up(data_dir: &Path, salvage: bool, out: &mut impl Write) -> Result<ArchiveSummary, StorageError> {
    if salvage {
        let dir = DataDir::open(data_dir, None)?;
        let (engine, state) = store::salvage(&dir)?;
        return write(&dir, &*engine, state, out);
    }

    let store = super::read(data_dir)?;
    write(store.dir(), store.engine(), store.replay()?, out)
}

/// Writes an archive of the engine's rows, overlaid with the rows from replaying the log.
fn write(
    dir: &DataDir,
    engine: &dyn Database,
    state: Replayed,
    out: &mut impl Write,
) -> Result<ArchiveSummary, StorageError> {
    let Replayed { mut rows, applied, members, .. } = state;
    // The member has never received the state of the cluster that it was joining.
    if members.is_empty() {
        return Err(StorageError::NoDataDir { dir: dir.path().to_owned() });
    }

    // The replay takes a lost authentication row for disabled authentication, and may write that. Only its absence
    // makes a restore refuse these users.
    if check_complete(engine).is_err() {
        drop_added_auth_rows(engine, &mut rows)
            .map_err(|source| StorageError::Inconsistent { dir: dir.path().to_owned(), source })?;
    }

    let header = ArchiveHeader {
        cluster_id: applied.cluster_id,
        member_id: dir.identity().member_id,
        revision: applied.revision,
        applied: LogPoint { index: applied.index, term: applied.term },
    };
    write_archive(&Overlay { base: engine, changes: &rows }, out, &header)
}

/// Extends `changes`, so that they leave no row of authentication that `engine` lacks.
fn drop_added_auth_rows(engine: &dyn Engine, changes: &mut Rows) -> Result<(), Fatal> {
    let mut keys = Vec::new();
    changes.preview(engine, Family::Sys, &mut |key, _| {
        keys.push(key.to_vec());
        ScanStep::Next
    })?;

    let mut deletions = WriteBatch::new();
    for key in keys.iter().filter(|key| is_auth_row(key)) {
        if engine.get(Family::Sys, key)?.is_none() {
            deletions.delete(Family::Sys, key);
        }
    }
    changes.append(deletions.into());
    Ok(())
}

/// The rows that `base` would have after `changes`.
struct Overlay<'a> {
    base: &'a dyn Engine,
    changes: &'a Rows,
}

impl RowSource for Overlay<'_> {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.changes.preview(self.base, family, visit).map_err(|fatal| EngineError(fatal.to_string()))
    }
}
