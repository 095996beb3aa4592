//! Reads the content of backups from a view of the engine.
//!
//! A change file is an archive with the `rev` rows of its revisions, the changed rows of leases and users (an empty
//! value is a deletion), and the family `meta`. A leader's first file has all leases and users, and the row [`WHOLE`].

use folkmoot_core::cluster::Member;
use folkmoot_core::env::{Engine, EngineError, Family, MemoryEngine, RowChange, ScanStep, WriteBatch};
use folkmoot_core::limits::RECOVERY_REVISION_BUMP;
use folkmoot_core::mvcc::copy::{Change, first_row_key};
use folkmoot_core::node::is_restored_row;
use folkmoot_storage::archive::RowSource;
use ring::hmac;

use super::envelope::Key;
use super::{RestoreOrigin, RestoreSource, Result};

/// Key in the family `meta` of a change file that replaces all leases and users.
pub(super) const WHOLE: &[u8] = b"whole-tables";
/// Key in the family `meta` of a random number from the last forced start. Snapshots carry it to later members.
/// The revision of [`unchecked_revision`] may follow it.
const FORCED: &[u8] = b"forced";

/// Writes a new random number, which changes all [`marks`]. Later backups thus begin a new history, although the member
/// keeps its disk. The same row stores `unchecked_revision`.
pub(crate) fn begin_history(
    engine: &dyn Engine,
    unchecked_revision: Option<i64>,
) -> std::result::Result<(), EngineError> {
    let mut row = rand::random::<u64>().to_le_bytes().to_vec();
    if let Some(revision) = unchecked_revision {
        row.extend(revision.to_le_bytes());
    }

    let mut batch = WriteBatch::new();
    batch.put(Family::Meta, FORCED, &row);
    engine.write(&batch)
}

/// Returns the revision from which this cluster was forced, if that start could not compare it with any backups. After a
/// restore from a file, returns that file's revision, because the first start may have lacked `--backup-to`.
pub(crate) fn unchecked_revision(view: &dyn RowSource) -> Result<Option<i64>> {
    let meta = view.meta()?;
    let current = view.applied()?.revision;
    let is_latest =
        |origin: &RestoreOrigin| current.abs_diff(origin.bumped_revision) < RECOVERY_REVISION_BUMP / 2;
    if let Some(origin) = RestoreOrigin::load(&meta)?.filter(is_latest) {
        return Ok((origin.source == RestoreSource::File).then_some(origin.revision));
    }

    let row = meta.get(Family::Meta, FORCED)?;
    // The revision, if there is one, follows the random number.
    let bytes = row.and_then(|row| row.get(size_of::<u64>()..)?.first_chunk().copied());

    // The forced start has bumped the revision once. A later restore keeps the row and bumps the revision again, so a
    // distance of two bumps shows that the row is obsolete.
    let is_latest_recovery = |revision: &i64| current.abs_diff(*revision) < 2 * RECOVERY_REVISION_BUMP;
    Ok(bytes.map(i64::from_le_bytes).filter(is_latest_recovery))
}

/// Returns the numbers by which a cluster recognises its history. They follow from the random ids of the members'
/// disks, which every bootstrap and restore replaces.
pub(crate) fn marks(view: &dyn RowSource, members: &[Member]) -> Result<Vec<u64>> {
    let row = view.meta()?.get(Family::Meta, FORCED)?;
    let forced = row.and_then(|row| row.first_chunk().copied()).map_or(0, u64::from_le_bytes);
    // A disk id of 0 is unknown.
    let disks = members.iter().map(|member| member.disk_id).filter(|id| *id != 0);
    // A forced start keeps the disk, so its random number changes the marks instead.
    Ok(disks.map(|id| id ^ forced).collect())
}

/// Hashes the first row of a revision, which has its time, with the key. A leader continues a backup only if it gets
/// the same result, so a chain never mixes two keys, or two copies of a cluster.
///
/// The upper half depends only on the key.
pub(super) fn fingerprint(view: &dyn RowSource, revision: i64, key: Option<&Key>) -> Result<u64> {
    let half = |hash: hmac::Context| {
        u64::from(u32::from_be_bytes(*hash.sign().as_ref().first_chunk().expect("is longer")))
    };

    let secret: &[u8] = key.map_or(&[], |key| &key.0);
    let of_key = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    let mut of_row = of_key.clone();
    visit_revisions(view, revision, revision, &mut |_, row| {
        of_row.update(row);
        ScanStep::Stop
    })?;
    Ok((half(of_key) << u32::BITS) | half(of_row))
}

/// Returns whether two fingerprints prove different rows. Their upper halves identify the encryption keys. With
/// different keys, they prove nothing.
pub(super) fn rows_differ(first: u64, second: u64) -> bool {
    let has_same_key = first >> u32::BITS == second >> u32::BITS;
    has_same_key && first != second
}

/// Returns the time of a revision in milliseconds since 1970, if it has one.
pub(super) fn time_of(view: &dyn RowSource, revision: i64) -> Result<Option<i64>> {
    let mut time_ms = None;
    visit_revisions(view, revision, revision, &mut |key, row| {
        time_ms = Change::decode(key, row).ok().and_then(|change| change.time_ms());
        ScanStep::Stop
    })?;
    Ok(time_ms.map(u64::cast_signed))
}

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ScanStep + 'a;

/// Calls `visit` for the rows of the revisions from `first` to `last`, inclusive.
fn visit_revisions(
    view: &dyn RowSource,
    first: i64,
    last: i64,
    visit: &mut Visit<'_>,
) -> std::result::Result<(), EngineError> {
    let from = first_row_key(first);
    let to = first_row_key(last.saturating_add(1));
    view.visit_rows(Family::Rev, &mut |key, row| {
        if key < &from[..] {
            ScanStep::Seek(from.clone())
        } else if key < &to[..] {
            visit(key, row)
        } else {
            ScanStep::Stop
        }
    })
}

/// Returns the rows of all leases, users and roles, and that of the format, in order.
pub(super) fn tables(view: &dyn RowSource) -> Result<WriteBatch> {
    let mut rows = WriteBatch::new();
    for family in [Family::Lease, Family::Sys] {
        view.visit_rows(family, &mut |key, value| {
            if family == Family::Lease || is_restored_row(key) {
                rows.put(family, key, value);
            }
            ScanStep::Next
        })?;
    }
    Ok(rows)
}

/// Returns the puts of a batch.
pub(super) fn puts(rows: &WriteBatch) -> impl Iterator<Item = (Family, &[u8], &[u8])> {
    rows.iter().filter_map(|row| match row {
        RowChange::Put(family, key, value) => Some((family, key, value)),
        RowChange::Delete(..) => None,
    })
}

/// Returns the rows in which two results of [`tables`] differ, in order. A deleted row gets an empty value.
pub(super) fn difference(before: &WriteBatch, after: &WriteBatch) -> WriteBatch {
    let mut changed = WriteBatch::new();
    let mut before = puts(before).map(|(family, key, value)| ((family, key), value)).peekable();
    for (family, key, value) in puts(after) {
        let row_id = (family, key);
        while let Some(((gone_family, gone_key), _)) = before.next_if(|(old_id, _)| *old_id < row_id) {
            changed.put(gone_family, gone_key, &[]);
        }

        let old_value = before.next_if(|(old_id, _)| *old_id == row_id).map(|(_, value)| value);
        if old_value != Some(value) {
            changed.put(family, key, value);
        }
    }

    for ((gone_family, gone_key), _) in before {
        changed.put(gone_family, gone_key, &[]);
    }
    changed
}

/// The rows of a change file.
pub(super) struct Changes<'a> {
    view: &'a dyn RowSource,
    first_revision: i64,
    last_revision: i64,
    tables: WriteBatch,
    meta: MemoryEngine,
}

impl<'a> Changes<'a> {
    /// Selects the revisions from `first` on, and the difference between two results of [`tables`]. Without `before`,
    /// selects all of `after`, and marks the file as [`WHOLE`].
    pub fn new(
        view: &'a dyn RowSource,
        first: i64,
        before: Option<&WriteBatch>,
        after: &WriteBatch,
    ) -> Result<Self> {
        let meta = view.meta()?;
        let tables = match before {
            Some(before) => difference(before, after),
            None => {
                let mut mark = WriteBatch::new();
                mark.put(Family::Meta, WHOLE, &[]);
                meta.write(&mark)?;
                after.clone()
            }
        };
        Ok(Self { view, first_revision: first, last_revision: view.applied()?.revision, tables, meta })
    }
}

impl RowSource for Changes<'_> {
    fn visit_rows(&self, family: Family, visit: &mut Visit<'_>) -> std::result::Result<(), EngineError> {
        match family {
            Family::Rev => visit_revisions(self.view, self.first_revision, self.last_revision, visit),
            Family::Meta => self.meta.visit_rows(family, visit),
            Family::Idx | Family::Lease | Family::Sys => {
                for (_, key, value) in puts(&self.tables).filter(|(of_row, ..)| *of_row == family) {
                    if visit(key, value) == ScanStep::Stop {
                        break;
                    }
                }
                Ok(())
            }
        }
    }
}
