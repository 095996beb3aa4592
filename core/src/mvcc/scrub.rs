//! Checks that the two rows of each key version match, for [`crate::scrub`].
//!
//! All reads are scans without an upper bound. Those bypass the cache of rows, and displace no blocks that clients need.

use xxhash_rust::xxh3::Xxh3;

use super::hash::etcd_row;
use super::reader::Reader;
use super::rows::{self, IdxRow, REVISION_BYTES, Version};
use crate::env::{Engine, Family, ScanStep};
use crate::error::Fatal;
use crate::types::{KeyRange, Revision};

/// Index rows that a slice may pass over for each row of its budget. They are cheap, because no value is read.
const SKIPS_PER_ROW: usize = 16;

/// A fault that one member finds in its own rows. The message contains no key and no value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// The index has a version of this revision that the history lacks.
    #[error("a value of revision {0} is missing")]
    ValueMissing(i64),
    /// The history has a version of this revision that the index lacks.
    #[error("a key of revision {0} is missing from the index")]
    IndexMissing(i64),
    /// The two rows of a version of this revision contradict each other.
    #[error("a value of revision {0} does not match the index")]
    Mismatch(i64),
    /// A row has an invalid encoding.
    #[error("a row cannot be decoded")]
    Undecodable,
    /// The engine has failed with this message, for example at a wrong checksum.
    #[error("the database cannot be read")]
    Unreadable(String),
}

impl From<Fatal> for Damage {
    fn from(fatal: Fatal) -> Self {
        match fatal {
            Fatal::Engine(error) => Self::Unreadable(error.0),
            // The message quotes the row, which may hold a secret.
            _ => Self::Undecodable,
        }
    }
}

/// The place at which a slice ends, unless its budget is used up before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The reader may end it after many skipped rows. Their number differs between members.
    Open,
    /// It ends where another member has ended it: before this row key, or with the part.
    Fixed(Option<Vec<u8>>),
}

/// The row key at which the next slice starts, or `None` after the last one.
pub type Checked = Result<Option<Vec<u8>>, Damage>;

/// The rows and bytes that a slice may still read.
#[derive(Clone, Copy)]
pub struct Budget {
    pub rows: usize,
    pub bytes: usize,
}

impl Budget {
    /// Counts a row, unless the budget is used up. The last row may exceed it, so that a slice is never empty.
    pub fn take(&mut self, bytes: usize) -> bool {
        if self.rows == 0 || self.bytes == 0 {
            return false;
        }
        self.rows -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }
}

/// The revisions of a slice; see [`crate::scrub::Slice`].
#[derive(Clone, Copy)]
pub struct Window {
    pub compact_revision: i64,
    pub revision: i64,
}

impl Reader {
    /// Returns the share of the live keys that come before a row of the index, from 0 to 1; 0 for a malformed row key.
    pub fn share_of_keys_before(&self, row_key: &[u8]) -> f64 {
        let escaped = &row_key[..row_key.len().saturating_sub(REVISION_BYTES)];
        let mut key = Vec::new();
        if rows::unescape(escaped, &mut key).is_err() {
            return 0.0;
        }

        let state = self.shared.state.read();
        let before = state.tree.len() - state.tree.count(&KeyRange::From(key.into()));
        before as f64 / state.tree.len().max(1) as f64
    }

    /// Runs `read`, and returns its result if the engine had all rows of the window during the whole call.
    pub(crate) fn with_rows<T>(&self, window: Window, read: impl FnOnce(&dyn Engine) -> T) -> Option<T> {
        let epoch_if_complete = || {
            let state = self.state().ok()?;
            let is_stored = state.stored_revision >= window.revision.max(window.compact_revision);
            let is_kept = state.compact_revision <= window.compact_revision;
            (is_stored && is_kept).then_some(state.epoch)
        };

        let epoch = epoch_if_complete()?;
        let result = read(self.engine.as_ref());
        (epoch_if_complete()? == epoch).then_some(result)
    }
}

/// The readable versions of one slice, as the index has them.
#[derive(Default)]
struct Selection {
    /// Each with its row key.
    versions: Vec<(Vec<u8>, IdxRow)>,
    next: Option<Vec<u8>>,
}

impl Window {
    /// Checks that the history has each readable version of the index from `start` on, and hashes these versions.
    pub fn check_versions(
        self,
        engine: &dyn Engine,
        start: &[u8],
        end: &End,
        budget: Budget,
        hasher: &mut Xxh3,
    ) -> Checked {
        let Selection { mut versions, next } = self.select(engine, start, end, budget)?;
        versions.sort_by_key(|(_, indexed)| indexed.revision);
        let wanted: Vec<_> = versions.iter().map(|(_, indexed)| rows::rev_key(indexed.revision)).collect();

        let mut scratch = Vec::new();
        for ((idx_key, indexed), row) in versions.iter().zip(fetch(engine, Family::Rev, &wanted)?) {
            let revision = indexed.revision;
            let row = row.ok_or(Damage::ValueMissing(revision.main))?;
            let version = rows::decode_rev(&rows::rev_key(revision), &row)?;
            rows::idx_key(&mut scratch, version.key, revision);
            if scratch != *idx_key || idx_row(&version) != *indexed {
                return Err(Damage::Mismatch(revision.main));
            }

            // The raw row also links to the previous version, which an import finds only if etcd had not removed it.
            scratch.clear();
            etcd_row(&mut scratch, &version);
            hasher.update(&scratch);
        }
        Ok(next)
    }

    /// Selects the versions above the compacted revision, and the put of each key that was live at it. Physical
    /// compaction deletes none of these.
    fn select(
        self,
        engine: &dyn Engine,
        start: &[u8],
        end: &End,
        mut budget: Budget,
    ) -> Result<Selection, Fatal> {
        let mut selection = Selection::default();
        let mut skips_left = budget.rows * SKIPS_PER_ROW;
        // The escaped key whose remaining rows are garbage.
        let mut finished_key = Vec::new();

        try_scan(engine, Family::Idx, &self.rewind(start), |row_key, row| {
            if matches!(end, End::Fixed(Some(end)) if row_key >= end.as_slice()) {
                return Ok(ScanStep::Stop);
            }
            let (key, indexed) = rows::decode_idx(row_key, row)?;
            if key == finished_key {
                return Ok(skip_key(key, row_key));
            }

            let is_compacted = indexed.revision.main <= self.compact_revision;
            let is_readable =
                if is_compacted { !indexed.tombstone } else { indexed.revision.main <= self.revision };
            let fits = if is_readable {
                budget.take(row_key.len() + indexed.value_bytes as usize)
            } else {
                skips_left = skips_left.saturating_sub(1);
                skips_left > 0 || *end != End::Open
            };
            if !fits {
                selection.next = Some(row_key.to_vec());
                return Ok(ScanStep::Stop);
            }

            if is_readable {
                selection.versions.push((row_key.to_vec(), indexed));
            }
            if is_compacted {
                key.clone_into(&mut finished_key);
            }
            Ok(ScanStep::Next)
        })?;

        // The row at a fixed end may be garbage that this member has already deleted.
        if let (None, End::Fixed(end)) = (&selection.next, end) {
            selection.next.clone_from(end);
        }
        Ok(selection)
    }

    /// Moves a start that has been compacted back to the newest compacted version of its key. Otherwise an older version
    /// would pass for the live one.
    fn rewind(self, start: &[u8]) -> Vec<u8> {
        let mut rewound = start.to_vec();
        let is_compacted =
            rows::revision_of_idx_key(start).is_some_and(|at| at.main <= self.compact_revision);
        if is_compacted {
            rewound.truncate(start.len() - REVISION_BYTES);
            rows::push_idx_revision(&mut rewound, Revision { main: self.compact_revision, sub: u32::MAX });
        }
        rewound
    }

    /// Checks that the index has each version of the history from `start` on.
    pub fn check_history(self, engine: &dyn Engine, start: &[u8], mut budget: Budget) -> Checked {
        let mut wanted = Vec::new();
        let mut next = None;
        try_scan(engine, Family::Rev, start, |row_key, row| {
            let version = rows::decode_rev(row_key, row)?;
            if version.revision.main > self.revision {
                return Ok(ScanStep::Stop);
            }
            if !budget.take(row.len()) {
                next = Some(row_key.to_vec());
                return Ok(ScanStep::Stop);
            }
            let mut idx_key = Vec::new();
            rows::idx_key(&mut idx_key, version.key, version.revision);
            wanted.push(idx_key);
            Ok(ScanStep::Next)
        })?;

        wanted.sort_unstable();
        let found = fetch(engine, Family::Idx, &wanted)?;
        let missing = wanted.iter().zip(found).filter(|(_, row)| row.is_none());
        for revision in missing.filter_map(|(idx_key, _)| rows::revision_of_idx_key(idx_key)) {
            // Physical compaction may have deleted both rows between the two scans.
            let history_row = fetch(engine, Family::Rev, &[rows::rev_key(revision)])?.pop().flatten();
            if history_row.is_some() {
                return Err(Damage::IndexMissing(revision.main));
            }
        }
        Ok(next)
    }
}

/// Returns the step from `row_key` over the remaining rows of its escaped `key`.
fn skip_key(key: &[u8], row_key: &[u8]) -> ScanStep {
    let mut target = key.to_vec();
    rows::after_key(&mut target);
    // The target of a damaged key can lie behind the scan, which would then never end.
    if target.as_slice() > row_key { ScanStep::Seek(target) } else { ScanStep::Next }
}

/// Returns the index row that belongs to a version.
fn idx_row(version: &Version<&[u8]>) -> IdxRow {
    IdxRow {
        revision: version.revision,
        tombstone: version.tombstone,
        create_revision: version.create_revision,
        version: version.version,
        lease: version.lease,
        value_bytes: version.value.len() as u32,
    }
}

/// Returns the row of each of the ascending `keys`, from one scan.
fn fetch(
    engine: &dyn Engine,
    family: Family,
    keys: &[impl AsRef<[u8]>],
) -> Result<Vec<Option<Vec<u8>>>, Fatal> {
    let mut found = Vec::with_capacity(keys.len());
    let Some(first) = keys.first() else { return Ok(found) };

    engine.scan(family, first.as_ref(), None, &mut |key, row| {
        while let Some(wanted) = keys.get(found.len()).map(AsRef::as_ref) {
            if wanted > key {
                return ScanStep::Seek(wanted.to_vec());
            }
            found.push((wanted == key).then(|| row.to_vec()));
        }
        ScanStep::Stop
    })?;
    found.resize(keys.len(), None);
    Ok(found)
}

/// Scans from `start` until `visit` stops or fails.
fn try_scan(
    engine: &dyn Engine,
    family: Family,
    start: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ScanStep, Fatal>,
) -> Result<(), Fatal> {
    let mut result = Ok(());
    engine.scan(family, start, None, &mut |key, row| {
        visit(key, row).unwrap_or_else(|fatal| {
            result = Err(fatal);
            ScanStep::Stop
        })
    })?;
    result
}
