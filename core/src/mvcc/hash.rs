//! Checksums of the history, byte for byte the same as etcd's, so that members can be compared with
//! each other and with a real etcd.
//!
//! `HashKV(R)` is a CRC-32C over the literal string `key`, followed by every stored revision up to R, in order and in
//! etcd's row format. A row is `be64 main '_' be64 sub ['t']` followed by the `mvccpb.KeyValue` message. For a
//! tombstone, that message contains only the key.
//!
//! Let C be the compact revision. etcd keeps every put that is live at C, but hashes such a put only if it is still
//! live at R. If no key is live at R, it instead hashes the puts that are live at C. Tombstones at C are left out. The
//! checksum does not depend on which rows physical compaction has already deleted.
//!
//! `HashKV(C)` returns the same checksum as it did before the compaction to C. It covers everything since the previous
//! compact revision, so it includes rows that physical compaction deletes. [`gc`] adds each of these rows to a
//! [`Checksum`] during its scan, and stores the checksum with the scan's position.

use std::sync::Arc;

use bytes::BufMut;
use hashbrown::HashMap;

use super::gc;
use super::reader::Reader;
use super::rows::{self, Version};
use crate::env::{Engine, Family, ScanStep};
use crate::error::{Error, Failure, Fatal};
use crate::event::EventBatch;
use crate::types::{LeaseId, Revision};
use crate::varint::put_uv;

/// A checksum of the history, with the revisions that it belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashKv {
    /// CRC-32C.
    pub hash: u32,
    /// The last revision that the checksum covers.
    pub hash_revision: i64,
    /// The compacted revision that the checksum depends on, -1 if there is none. For a checksum at the compacted
    /// revision itself, this is the previous compacted revision. The checksums of two members can be compared if both
    /// this field and `hash_revision` are equal.
    pub compact_revision: i64,
    /// The store's current revision when the checksum was computed.
    pub revision: i64,
}

/// Checksum of consecutive rows in etcd's format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Checksum {
    /// CRC-32C.
    pub crc: u32,
    /// Length of the rows in bytes. Joining two checksums needs the length of the second.
    pub bytes: u64,
}

impl Checksum {
    /// Adds a row. `scratch` is a buffer that callers reuse to save an allocation.
    pub fn add(&mut self, version: &Version<&[u8]>, scratch: &mut Vec<u8>) {
        scratch.clear();
        etcd_row(scratch, version);
        self.crc = crc32c::crc32c_append(self.crc, scratch);
        self.bytes += scratch.len() as u64;
    }
}

/// The part of the history that one checksum covers.
struct Span {
    /// The last main revision covered.
    revision: i64,
    /// The engine holds all changes up to this main revision.
    stored_revision: i64,
    unstored: Vec<Arc<EventBatch>>,
}

impl Span {
    /// Visits versions in order: first those in the engine, starting at `from`, then those in `self.unstored`. A
    /// version counts as unstored until the storage thread reports its write, so it may already be in the engine, and
    /// physical compaction may already have scanned it.
    fn each(
        &self,
        engine: &dyn Engine,
        from: Revision,
        visit: &mut dyn FnMut(&Version<&[u8]>),
    ) -> Result<(), Fatal> {
        let last = self.revision.min(self.stored_revision);
        if last >= from.main {
            let start = rows::rev_key(from);
            let end = rows::rev_key(Revision::start_of(last + 1));
            let mut failed = None;
            engine.scan(
                Family::Rev,
                &start,
                Some(&end),
                &mut |key, row| match rows::decode_rev(key, row) {
                    Ok(version) => {
                        visit(&version);
                        ScanStep::Next
                    }
                    Err(fatal) => {
                        failed = Some(fatal);
                        ScanStep::Stop
                    }
                },
            )?;
            if let Some(fatal) = failed {
                return Err(fatal);
            }
        }
        for version in self.unstored.iter().flat_map(|batch| &batch.events).map(Version::of) {
            // A version that was compacted meanwhile is skipped, like one in the engine.
            let Some(whole) = version.with_value(engine)? else { continue };
            let Version { revision, tombstone, create_revision, version, lease, prev, .. } = whole;
            let key = whole.key.as_ref();
            let value = whole.value.as_ref();
            visit(&Version {
                revision,
                tombstone,
                create_revision,
                version,
                lease,
                prev,
                key,
                value,
                omitted_bytes: 0,
            });
        }
        Ok(())
    }
}

impl Reader {
    /// Returns the checksum of the history up to `revision`, 0 for the current one.
    ///
    /// # Errors
    /// `Compacted`, `FutureRev`. A negative revision hashes nothing, as in etcd.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Failure> {
        loop {
            let (span, compact_revision, hashed_from, current, epoch) = {
                let state = self.state()?;
                if revision > 0 && revision < state.compact_revision {
                    return Err(Error::Compacted.into());
                }
                if revision > state.revision {
                    return Err(Error::FutureRev.into());
                }
                // As in etcd, revision 0 hashes only the history that survived the last compaction, even if the current
                // revision is the compacted one.
                let hashed_from = match revision > 0 && revision == state.compact_revision {
                    true => state.previous_compact_revision,
                    false => state.compact_revision,
                };
                let revision = if revision == 0 { state.revision } else { revision };
                let unstored = state.unstored.iter().take_while(|batch| batch.revision <= revision).cloned();
                let span =
                    Span { revision, stored_revision: state.stored_revision, unstored: unstored.collect() };
                (span, state.compact_revision, hashed_from, state.revision, state.epoch)
            };
            let hash = match hashed_from < compact_revision {
                true => hash_compacted(self.engine.as_ref(), &span, hashed_from)?,
                false => hash_span(self.engine.as_ref(), &span, compact_revision)?,
            };
            // A compaction during the scan may have deleted rows.
            if self.compact_revision() == compact_revision && self.epoch() == epoch {
                let hash_revision = span.revision;
                let compact_revision = hashed_from;
                return Ok(HashKv { hash, hash_revision, compact_revision, revision: current });
            }
        }
    }

    /// Returns a checksum of all rows except those of the `meta` column family, which tracks apply and compaction
    /// progress. Not comparable with etcd's.
    pub fn hash_all(&self) -> Result<u32, Failure> {
        let mut hash = 0;
        let revision = self.revision();
        for family in Family::ALL.into_iter().filter(|family| *family != Family::Meta) {
            hash = crc32c::crc32c_append(hash, family.name().as_bytes());
            self.engine.scan(family, &[], None, &mut |key, row| {
                if !super::is_early_row(family, key, row, revision) {
                    hash = crc32c::crc32c_append(hash, key);
                    hash = crc32c::crc32c_append(hash, row);
                }
                ScanStep::Next
            })?;
        }
        Ok(hash)
    }
}

/// Returns the versions up to `compact_revision` that were superseded by a change within `span`. Each maps to true if
/// the superseding change is also at or below `compact_revision`. Versions that physical compaction has already deleted
/// may be missing.
fn superseded_versions(
    engine: &dyn Engine,
    span: &Span,
    compact_revision: i64,
) -> Result<HashMap<Revision, bool>, Fatal> {
    let mut superseded = HashMap::new();
    if compact_revision > 0 {
        let start = gc::load(engine)?.map_or(Revision::default(), |state| state.cursor);
        span.each(engine, start, &mut |version| {
            if let Some(prev) = version.prev.filter(|prev| prev.main <= compact_revision) {
                superseded.insert(prev, version.revision.main <= compact_revision);
            }
        })?;
    }
    Ok(superseded)
}

/// Returns the checksum at the compacted revision. `previous` is the revision of the compaction before it. The checksum
/// covers the puts up to `previous` that are still live, and all rows after `previous`.
fn hash_compacted(engine: &dyn Engine, span: &Span, previous: i64) -> Result<u32, Fatal> {
    let recent = checksum_after(engine, span, previous)?;
    let superseded = superseded_versions(engine, span, previous)?;
    let mut scratch = Vec::new();
    let mut old = Checksum { crc: crc32c::crc32c(b"key"), bytes: 0 };
    span.each(engine, Revision::default(), &mut |version| {
        let is_old = version.revision.main <= previous;
        if is_old && !version.tombstone && !superseded.contains_key(&version.revision) {
            old.add(version, &mut scratch);
        }
    })?;
    Ok(crc32c::crc32c_combine(old.crc, recent.crc, usize::try_from(recent.bytes).unwrap_or(usize::MAX)))
}

/// Returns the checksum of all rows after `previous` up to the compacted revision, including those that physical
/// compaction has already deleted.
fn checksum_after(engine: &dyn Engine, span: &Span, previous: i64) -> Result<Checksum, Fatal> {
    let load = || Ok::<_, Fatal>(gc::load(engine)?.filter(|state| state.to == span.revision));
    let mut scratch = Vec::new();
    let mut progress = load()?;
    loop {
        let start = Revision::start_of(previous + 1);
        let (mut checksum, from) =
            progress.map_or((Checksum::default(), start), |state| (state.examined, state.cursor.max(start)));
        span.each(engine, from, &mut |version| {
            if version.revision >= from {
                checksum.add(version, &mut scratch);
            }
        })?;
        // Retry if physical compaction advanced meanwhile, because it may have deleted rows before this scan reached
        // them. The loop terminates because each retry has fewer rows left to scan.
        match load()? {
            now if now == progress => return Ok(checksum),
            now => progress = now,
        }
    }
}

fn hash_span(engine: &dyn Engine, span: &Span, compact_revision: i64) -> Result<u32, Fatal> {
    let superseded = superseded_versions(engine, span, compact_revision)?;
    let mut buf = Vec::new();
    let mut live_count = 0i64;
    let mut hash = crc32c::crc32c(b"key");
    // Alternative checksum, used if no key turns out to be live at R. It includes all puts that are live at the compact
    // revision, and stays `None` until it differs from `hash`.
    let mut hash_if_empty: Option<u32> = None;
    span.each(engine, Revision::default(), &mut |version| {
        let old = version.revision.main <= compact_revision;
        let superseded = if old { superseded.get(&version.revision).copied() } else { None };
        if (old && version.tombstone) || superseded == Some(true) {
            return;
        }
        buf.clear();
        etcd_row(&mut buf, version);
        if superseded == Some(false) {
            hash_if_empty = Some(crc32c::crc32c_append(hash_if_empty.unwrap_or(hash), &buf));
            return;
        }
        hash = crc32c::crc32c_append(hash, &buf);
        hash_if_empty = hash_if_empty.map(|hash| crc32c::crc32c_append(hash, &buf));
        // A put is live until a later version supersedes it. Superseded puts at or below the compact revision were
        // skipped above and never counted, so decrement the count only for newer puts.
        live_count += i64::from(!version.tombstone);
        if !old && version.prev.is_some_and(|prev| prev.main > compact_revision) {
            live_count -= 1;
        }
    })?;
    Ok(if live_count == 0 { hash_if_empty.unwrap_or(hash) } else { hash })
}

/// Appends a version in the format of etcd's rows.
pub(super) fn etcd_row(buf: &mut Vec<u8>, version: &Version<&[u8]>) {
    buf.put_i64(version.revision.main);
    buf.put_u8(b'_');
    buf.put_i64(i64::from(version.revision.sub));
    if version.tombstone {
        buf.put_u8(b't');
        bytes_field(buf, 1, version.key);
        return;
    }
    bytes_field(buf, 1, version.key);
    int_field(buf, 2, version.create_revision);
    int_field(buf, 3, version.revision.main);
    int_field(buf, 4, version.version);
    bytes_field(buf, 5, version.value);
    int_field(buf, 6, LeaseId::to_wire(version.lease));
}

fn bytes_field(buf: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        buf.put_u8(field << 3 | 2);
        put_uv(buf, bytes.len() as u64);
        buf.put_slice(bytes);
    }
}

fn int_field(buf: &mut Vec<u8>, field: u8, number: i64) {
    if number != 0 {
        buf.put_u8(field << 3);
        put_uv(buf, number.cast_unsigned());
    }
}
