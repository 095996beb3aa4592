//! Writes a backup from the data directory of a stopped member.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use folkmoot_core::env::{EngineError, Family, RowChange, ScanStep, WriteBatch};
use folkmoot_core::node::Replayed;
use folkmoot_core::wal::LogPoint;
use folkmoot_storage::archive::{ArchiveHeader, ArchiveSummary, RowSource, write_archive};
use folkmoot_storage::{DataDir, Database, StorageError, store};

/// Writes an archive of a stopped member's database and of its whole log, without the digest at the end. The directory
/// is only read, so the member can still return to its cluster. With `salvage`, the log may be incomplete, damaged or
/// missing, and the archive may lack acknowledged writes.
///
/// # Errors
/// The directory is in use, has no data or is damaged, or `out` fails.
pub fn back_up(data_dir: &Path, salvage: bool, out: &mut impl Write) -> Result<ArchiveSummary, StorageError> {
    if salvage {
        let dir = DataDir::open(data_dir, None)?;
        let (engine, state) = store::salvage(&dir)?;
        return write(&dir, &*engine, state, out);
    }
    let store = crate::offline::read(data_dir)?;
    write(store.dir(), store.engine(), store.replay()?, out)
}

fn write(
    dir: &DataDir,
    engine: &dyn Database,
    state: Replayed,
    out: &mut impl Write,
) -> Result<ArchiveSummary, StorageError> {
    let Replayed { rows, applied, members, .. } = state;
    // The member has never received the state of the cluster that it was joining.
    if members.is_empty() {
        return Err(StorageError::NoDataDir { dir: dir.path().to_owned() });
    }
    let header = ArchiveHeader {
        cluster_id: applied.cluster_id,
        member_id: dir.identity().member_id,
        revision: applied.revision,
        applied: LogPoint { index: applied.index, term: applied.term },
    };
    write_archive(&Overlay { base: &*engine.view(), changes: &rows }, out, &header)
}

/// The rows that `base` would have after `changes`.
struct Overlay<'a> {
    base: &'a dyn RowSource,
    changes: &'a WriteBatch,
}

impl RowSource for Overlay<'_> {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let mut changes = BTreeMap::new();
        changes.extend(self.changes.iter().filter_map(|change| match change {
            RowChange::Put(of, key, value) => (of == family).then_some((key, Some(value))),
            RowChange::Delete(of, key) => (of == family).then_some((key, None)),
        }));
        let mut changes = changes.into_iter().peekable();
        let mut stopped = false;
        let mut emit = |key: &[u8], value: Option<&[u8]>| {
            stopped = stopped || value.is_some_and(|value| matches!(visit(key, value), ScanStep::Stop));
            if stopped { ScanStep::Stop } else { ScanStep::Next }
        };
        self.base.visit_rows(family, &mut |key, value| {
            while let Some((key, value)) = changes.next_if(|(changed, _)| *changed < key) {
                emit(key, value);
            }
            emit(key, changes.next_if(|(changed, _)| *changed == key).map_or(Some(value), |(_, new)| new))
        })?;
        for (key, value) in changes {
            emit(key, value);
        }
        Ok(())
    }
}
