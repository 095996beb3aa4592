//! Physical compaction: deletes the rows that no readable revision can see.
//!
//! For readers, a compaction to revision C takes effect at once. The rows are deleted later, by one scan over the
//! history (the `rev` column family) from the previous compact revision to C. Each row points to the version it
//! superseded, and the scan deletes that older version. A tombstone below C is deleted, too. A tombstone *at* C stays
//! until the next compaction (as in etcd since 3.5.15), so that watchers that start at C receive the deletion. For this
//! reason the scan starts at, not after, the previous C.
//!
//! Every version is superseded at most once, so every row is deleted only once, at the latest when the scan reaches the
//! row that superseded it. The scan runs in steps, and each step writes its deletions and the new scan position in one
//! batch. So the scan can stop after any batch and continue later, and repeating a step does no harm.
//!
//! The `HashKV` checksum at C covers all rows that are newer than the previous compact revision ([`super::hash`]). The
//! scan reads these rows anyway, so it adds them to a checksum before some of them are deleted.

use bytes::{Buf, BufMut};

use super::hash::Checksum;
use super::rows;
use crate::env::{Engine, Family, ScanStep, WriteBatch};
use crate::error::{Failure, Fatal};
use crate::mutant::mutant;
use crate::types::Revision;

const KEY: &[u8] = b"gc";
/// First byte of the row.
const FORMAT: u8 = 2;
const ROW_BYTES: usize = 41;
/// Key of the row that stores the current and the previous compact revision (each an i64 le).
pub(super) const COMPACTIONS: &[u8] = b"compactions";

/// Progress of the scan, stored as a row of the family `meta`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GcState {
    /// Compact revision at which the previous scan ended.
    pub from: i64,
    /// Compact revision at which this scan ends.
    pub to: i64,
    /// The next row to examine; above `to` when the scan is finished.
    pub cursor: Revision,
    /// Checksum of the rows scanned so far, from the previous compaction's revision up to `cursor`. It is no longer
    /// used once the store is compacted beyond `to`.
    pub(super) examined: Checksum,
}

impl GcState {
    /// Returns whether the scan is finished.
    pub fn is_done(&self) -> bool {
        self.cursor.main > self.to
    }
}

/// Result of one step.
#[derive(Debug)]
pub struct GcStep {
    /// The rows to delete, and the progress to store.
    pub batch: WriteBatch,
    /// State for the next step; `None` when the scan is finished.
    pub next: Option<GcState>,
    /// Number of versions to delete.
    pub removed: u64,
}

/// Returns the scan to run next: the rest of an interrupted one, or a new one. `None` if there is nothing to delete.
///
/// `state` is the result of [`load`]. `compact_revision` must already be recorded in the engine. Otherwise, after a
/// crash, the store could accept reads at revisions whose rows are gone. A new scan waits until the engine holds all
/// rows up to `compact_revision`, because it would miss rows that are written later.
pub fn plan(state: Option<GcState>, compact_revision: i64, stored_revision: i64) -> Option<GcState> {
    let from = match state {
        Some(state) if !state.is_done() => return Some(state),
        Some(state) => state.to,
        None => 0,
    };
    (from < compact_revision && compact_revision <= stored_revision).then(|| GcState {
        from,
        to: compact_revision,
        cursor: Revision::start_of(from),
        examined: Checksum::default(),
    })
}

/// Reads the progress of the scan from the engine.
pub fn load(engine: &dyn Engine) -> Result<Option<GcState>, Fatal> {
    let Some(row) = engine.get(Family::Meta, KEY)? else { return Ok(None) };
    decode(&row).map(Some).ok_or_else(|| Fatal::Damaged("compaction progress cannot be decoded".into()))
}

/// Records that `previous` was the compact revision before `compact_revision`.
pub(super) fn put_compactions(rows: &mut WriteBatch, compact_revision: i64, previous: i64) {
    let value = [compact_revision.to_le_bytes(), previous.to_le_bytes()].concat();
    rows.put(Family::Meta, COMPACTIONS, &value);
}

/// Returns the compact revision that preceded `compact_revision`. If none is recorded, returns `compact_revision`
/// itself. There is no record before the first compaction, or if an import or a restore has set the compact revision.
pub(super) fn load_previous(engine: &dyn Engine, compact_revision: i64) -> Result<i64, Fatal> {
    let Some(mut row) = engine.get(Family::Meta, COMPACTIONS)? else { return Ok(compact_revision) };
    if row.len() != 16 {
        return Err(Fatal::Damaged("record of the last compactions cannot be decoded".into()));
    }
    let recorded = row.get_i64_le();
    let previous = row.get_i64_le();
    Ok(if recorded == compact_revision { previous } else { compact_revision })
}

fn encode(state: &GcState) -> Vec<u8> {
    let mut row = Vec::with_capacity(ROW_BYTES);
    row.put_u8(FORMAT);
    row.put_i64_le(state.from);
    row.put_i64_le(state.to);
    row.put_i64_le(state.cursor.main);
    row.put_u32_le(state.cursor.sub);
    row.put_u32_le(state.examined.crc);
    row.put_u64_le(state.examined.bytes);
    row
}

fn decode(mut row: &[u8]) -> Option<GcState> {
    if row.len() != ROW_BYTES || row[0] != FORMAT {
        return None;
    }
    row.advance(1);
    let from = row.get_i64_le();
    let to = row.get_i64_le();
    let cursor = Revision { main: row.get_i64_le(), sub: row.get_u32_le() };
    let examined = Checksum { crc: row.get_u32_le(), bytes: row.get_u64_le() };
    let is_valid = 0 <= from && from < to && to < i64::MAX && from <= cursor.main;
    is_valid.then_some(GcState { from, to, cursor, examined })
}

/// Examines the next `rows_max` rows, or fewer once it has read `bytes_max` bytes, but at least one. The caller must
/// write the batch before the next step.
pub fn step(
    engine: &dyn Engine,
    state: GcState,
    rows_max: usize,
    bytes_max: usize,
) -> Result<GcStep, Failure> {
    let previous = load_previous(engine, state.to)?;
    let mut batch = WriteBatch::new();
    let mut scratch = Vec::new();
    let mut hashed_row = Vec::new();
    let mut seen = 0;
    let mut seen_bytes = 0;
    let mut removed = 0;
    let mut failed = None;
    let mut next = GcState { cursor: Revision::start_of(state.to + 1), ..state };
    let end = rows::rev_key(next.cursor);
    engine.scan(Family::Rev, &rows::rev_key(state.cursor), Some(&end), &mut |key, row| {
        let version = match rows::decode_rev(key, row) {
            Ok(version) => version,
            Err(fatal) => {
                failed = Some(fatal);
                return ScanStep::Stop;
            }
        };
        if seen > 0 && (seen >= rows_max || seen_bytes >= bytes_max) {
            next.cursor = version.revision;
            return ScanStep::Stop;
        }
        seen += 1;
        seen_bytes += row.len();
        if version.revision.main > previous {
            next.examined.add(&version, &mut hashed_row);
        }
        // For rows at revision `from`, the previous scan already deleted the versions they superseded.
        if let Some(prev) = version.prev.filter(|_| version.revision.main > state.from) {
            rows::delete_version(&mut batch, &mut scratch, version.key, prev);
            removed += 1;
        }
        let gone = version.revision.main < state.to
            || (version.revision.main == state.to
                && mutant!("compaction_takes_the_tombstone_at_its_revision"));
        if version.tombstone && gone {
            rows::delete_version(&mut batch, &mut scratch, version.key, version.revision);
            removed += 1;
        }
        ScanStep::Next
    })?;
    if let Some(fatal) = failed {
        return Err(fatal.into());
    }
    batch.put(Family::Meta, KEY, &encode(&next));
    Ok(GcStep { batch, next: (!next.is_done()).then_some(next), removed })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_gc_pass_starts_after_the_previous_pass_and_waits_for_stored_rows() {
        assert_eq!(plan(None, -1, 9), None);
        assert_eq!(plan(None, 0, 9), None, "there is no row at revision 0");
        assert_eq!(plan(None, 7, 6), None, "revision 7 is not stored yet");
        let first = plan(None, 7, 7).unwrap();
        let state =
            |from, to| GcState { from, to, cursor: Revision::start_of(from), examined: Checksum::default() };
        assert_eq!(first, state(0, 7));
        assert_eq!(plan(Some(first), 9, 9), Some(first), "the current pass finishes first");
        let done = GcState { cursor: Revision::start_of(8), ..first };
        assert!(done.is_done());
        assert_eq!(plan(Some(done), 7, 9), None);
        assert_eq!(plan(Some(done), 9, 9), Some(state(7, 9)));
    }

    proptest! {
        #[test]
        fn the_gc_state_round_trips(
            (from, length, done) in (0i64..1000, 1i64..1000, 0i64..1001),
            sub: u32,
            crc: u32,
            bytes: u64,
        ) {
            let cursor = Revision { main: from + done, sub };
            let state = GcState { from, to: from + length, cursor, examined: Checksum { crc, bytes } };
            prop_assert_eq!(decode(&encode(&state)), Some(state));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(row in prop::collection::vec(any::<u8>(), 0..=ROW_BYTES)) {
            let _ = decode(&row);
        }
    }
}
