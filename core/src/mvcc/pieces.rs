//! Encodes the rows of a large log entry in pieces; see `docs/decisions/0029-bounded-pieces.md`.
//!
//! A small entry can cause gigabytes of rows. Once its batch has the size of a piece, further versions are *deferred*:
//! they share their key and value with the index, or omit a value that the engine already has.
//!
//! Deferred versions reach the engine before the batch with the applied position. Until then they are *early*: their
//! revision is above the applied one, so no read sees them. After a crash, the replay writes the same rows again.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::rows::{self, Version};
use crate::env::{Engine, EngineError, Family, ScanStep, WriteBatch};
use crate::error::Fatal;
use crate::limits::PIECE_BYTES;
use crate::types::Revision;

/// Key in [`Family::Meta`] of the highest revision that was ever written early (i64 le).
const EARLY: &[u8] = b"early";

/// Versions whose rows are not encoded yet.
#[derive(Debug)]
pub(super) struct Deferred {
    /// Size of a batch from which on versions are deferred.
    pub piece_bytes: usize,
    /// The versions in order, each with the size that the batch had before it.
    versions: Vec<(usize, Version<Bytes>)>,
    /// Estimated size of their rows.
    bytes: usize,
}

impl Deferred {
    pub fn new(piece_bytes: usize) -> Self {
        Self { piece_bytes, versions: Vec::new(), bytes: 0 }
    }

    /// Returns whether the next version must be deferred instead of added to `batch`.
    pub fn is_due(&self, batch: &WriteBatch) -> bool {
        batch.size_bytes() >= self.piece_bytes
    }

    pub fn push(&mut self, batch: &WriteBatch, version: Version<Bytes>) {
        self.bytes += size_of_val(&version) + 2 * version.key.len() + version.value_bytes() as usize;
        self.versions.push((batch.size_bytes(), version));
    }

    /// Moves the versions out, together with the batch that they belong to.
    pub fn take(&mut self, batch: WriteBatch) -> Rows {
        Rows { batch, deferred: std::mem::replace(self, Self::new(self.piece_bytes)) }
    }

    /// Hashes the rows from the offset `from` of the batch on, and those of the versions after `revision`. The result
    /// does not depend on which versions are deferred.
    pub fn hash(
        &self,
        engine: &dyn Engine,
        batch: &WriteBatch,
        (mut from, revision): (usize, i64),
        seed: u64,
    ) -> Result<u64, Fatal> {
        let first = self.versions.partition_point(|(_, version)| version.revision.main <= revision);
        if first == self.versions.len() {
            return Ok(xxh3_64_with_seed(batch.bytes_from(from), seed));
        }
        let (mut hasher, mut rows, mut scratch) = (Xxh3::with_seed(seed), WriteBatch::new(), Vec::new());
        for (offset, version) in &self.versions[first..] {
            hasher.update(&batch.bytes_from(from)[..offset - from]);
            from = *offset;
            rows.clear();
            encode(engine, version, &mut rows, &mut scratch)?;
            hasher.update(rows.bytes_from(0));
        }
        hasher.update(batch.bytes_from(from));
        Ok(hasher.digest())
    }
}

/// The row changes of whole log entries. They take effect atomically, but may need several writes.
#[derive(Debug)]
pub struct Rows {
    batch: WriteBatch,
    deferred: Deferred,
}

impl From<WriteBatch> for Rows {
    fn from(batch: WriteBatch) -> Self {
        Self { batch, deferred: Deferred::new(PIECE_BYTES) }
    }
}

impl Rows {
    /// Returns the approximate size of the encoded rows in bytes.
    pub fn size_bytes(&self) -> usize {
        self.batch.size_bytes() + self.deferred.bytes
    }

    /// Appends the rows of the next entries.
    pub fn append(&mut self, mut next: Self) {
        self.batch.append(&next.batch);
        self.deferred.versions.append(&mut next.deferred.versions);
        self.deferred.bytes += next.deferred.bytes;
    }

    /// Passes the rows to `write` piece by piece, while it returns true. Returns whether it always did. `engine` must
    /// have the rows of all earlier entries.
    ///
    /// # Errors
    /// `write` or the engine fails.
    pub fn for_each_piece(
        &self,
        engine: &dyn Engine,
        mut write: impl FnMut(&WriteBatch) -> Result<bool, EngineError>,
    ) -> Result<bool, Fatal> {
        if let Some((_, last)) = self.deferred.versions.last() {
            let (mut piece, mut scratch) = (WriteBatch::new(), Vec::new());
            piece.put(Family::Meta, EARLY, &early_revision(engine)?.max(last.revision.main).to_le_bytes());
            for (_, version) in &self.deferred.versions {
                encode(engine, version, &mut piece, &mut scratch)?;
                if self.deferred.is_due(&piece) || version.revision == last.revision {
                    if !write(&piece)? {
                        return Ok(false);
                    }
                    piece.clear();
                }
            }
        }
        Ok(write(&self.batch)?)
    }

    /// Writes all pieces to `engine`.
    ///
    /// # Errors
    /// The engine fails.
    pub fn write_to(&self, engine: &dyn Engine) -> Result<(), Fatal> {
        self.for_each_piece(engine, |piece| engine.write(piece).map(|()| true)).map(drop)
    }

    /// Encodes all rows in one batch, however large.
    pub(crate) fn into_batch(mut self, engine: &dyn Engine) -> Result<WriteBatch, Fatal> {
        for (_, version) in &self.deferred.versions {
            encode(engine, version, &mut self.batch, &mut Vec::new())?;
        }
        Ok(self.batch)
    }
}

fn encode(
    engine: &dyn Engine,
    version: &Version<Bytes>,
    batch: &mut WriteBatch,
    scratch: &mut Vec<u8>,
) -> Result<(), Fatal> {
    let missing =
        || Fatal::Damaged(format!("value that a put keeps is missing; revision={}", version.revision.main));
    rows::put_version(batch, scratch, &version.with_value(engine)?.ok_or_else(missing)?);
    Ok(())
}

impl Version<Bytes> {
    /// Returns the length of the value, even if it is omitted.
    pub(super) fn value_bytes(&self) -> u32 {
        self.omitted_bytes.max(u32::try_from(self.value.len()).expect("values are bounded far below 4 GiB"))
    }

    /// Returns a copy that has its value; `None` if the value is omitted and the version was compacted.
    pub(super) fn with_value(&self, engine: &dyn Engine) -> Result<Option<Self>, Fatal> {
        if self.omitted_bytes == 0 {
            return Ok(Some(self.clone()));
        }
        let value = kept_value(engine, &self.key, self.revision, self.omitted_bytes)?;
        Ok(value.map(|value| Self { value, omitted_bytes: 0, ..self.clone() }))
    }
}

/// Reads the omitted value of the version at `revision`; `None` if that version was compacted.
///
/// A put omits a value only if the engine has it, and all puts since then have kept it. So the newest stored version
/// up to `revision` has the value. Compaction removes a version only after its successor is stored.
pub(super) fn kept_value(
    engine: &dyn Engine,
    key: &[u8],
    revision: Revision,
    value_bytes: u32,
) -> Result<Option<Bytes>, Fatal> {
    let (mut from, mut to, mut tried) = (Vec::new(), Vec::new(), None);
    rows::idx_key(&mut from, key, revision);
    rows::idx_key(&mut to, key, Revision::default());
    loop {
        let mut newest = None;
        engine.scan(Family::Idx, &from, Some(&to), &mut |row_key, _| {
            newest = rows::revision_of_idx_key(row_key);
            ScanStep::Stop
        })?;
        let Some(row_key) = newest.filter(|_| newest != tried).map(rows::rev_key) else { return Ok(None) };
        if let Some(row) = engine.get(Family::Rev, &row_key)? {
            let value = rows::decode_rev(&row_key, &row)?.value;
            return Ok((value.len() == value_bytes as usize).then(|| row.slice_ref(value)));
        }
        // Compaction has removed the version between the two reads.
        tried = newest;
    }
}

/// Returns the highest revision that was written early, or 0. The engine has early rows only if this is above its
/// applied revision.
///
/// # Errors
/// The engine fails, or the row is damaged.
pub fn early_revision(engine: &dyn Engine) -> Result<i64, Fatal> {
    let Some(row) = engine.get(Family::Meta, EARLY)? else { return Ok(0) };
    decode_early(&row).ok_or_else(|| Fatal::Damaged("mark of early rows cannot be decoded".into()))
}

fn decode_early(row: &[u8]) -> Option<i64> {
    row.try_into().ok().map(i64::from_le_bytes)
}

/// Returns whether a row is early, or is the mark of early rows, in an engine whose applied revision is `revision`.
pub fn is_early_row(family: Family, key: &[u8], value: &[u8], revision: i64) -> bool {
    let own = match family {
        Family::Rev => rows::decode_rev_key(key).ok().map(|own| own.main),
        Family::Idx => rows::revision_of_idx_key(key).map(|own| own.main),
        Family::Meta if key == EARLY => decode_early(value),
        Family::Meta | Family::Lease | Family::Sys => None,
    };
    own.is_some_and(|own| own > revision)
}
