//! Encodes key versions as storage engine rows.
//!
//! Every change writes two rows:
//!
//! ```text
//! rev  key    be64(main) be32(sub)
//!      value  head | [meta] | [uv(main - prev main) uv(prev sub)] | uv(key length) | key | value
//! idx  key    escaped key | be64(!main) be32(!sub)       newest version of a key first
//!      value  head | uv(value length)
//! head        flags u8 | uv(main - create) | uv(version) | [lease i64 le]
//! flags       1 tombstone, 2 has a lease, 4 has a previous version, 8 has revision metadata
//! meta        see [`crate::revision_meta`]; in the `rev` row with sub revision 0, and in that of each put
//! uv          unsigned varint, as in protobuf
//! ```
//!
//! Escaping replaces each zero byte with `00 ff` and appends the terminator `00 01`. Escaped keys therefore sort like
//! the original keys, and all rows of one key are contiguous.
//!
//! Each version links to the previous version that it superseded, and no two versions link to the same one. A put that
//! recreates a deleted key therefore has no link, because the tombstone already links to the old version. A tombstone
//! keeps the create revision, version and lease of the version that it deleted.
//!
//! Decoders never panic: any bytes give a row or [`Fatal::Damaged`].

use std::ops::ControlFlow;

use bytes::{Buf, Bytes};

use crate::env::{Engine, Family, ScanStep, WriteBatch};
use crate::error::Fatal;
use crate::revision_meta::RevisionMeta;
use crate::types::{KeyRange, LeaseId, Revision};
use crate::varint::{get_uv, put_uv};

pub(super) const TOMBSTONE: u8 = 1;
const LEASE: u8 = 2;
const PREV: u8 = 4;
const REVISION_META: u8 = 8;

/// Length of a `rev` key, and of the revision at the end of an `idx` key.
pub(super) const REVISION_BYTES: usize = 12;
/// Maximum combined size in bytes of a row's encoded head, previous revision and length field.
const HEAD_BYTES_MAX: usize = 64;
/// Number of rows that a scan skips one by one before it seeks.
pub(super) const STEPS_BEFORE_SEEK: usize = 8;

/// One version of a key. `B` is `Bytes`, `&Bytes` or `&[u8]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Version<B> {
    pub revision: Revision,
    /// Whether the key was deleted by this change.
    pub tombstone: bool,
    /// Main revision of the put that created the key.
    pub create_revision: i64,
    /// Puts since creation.
    pub version: i64,
    pub lease: Option<LeaseId>,
    /// Revision of the version that this one superseded; `None` for a put that created the key.
    pub prev: Option<Revision>,
    pub key: B,
    /// The value, empty for a tombstone.
    pub value: B,
    /// Length of the value if `value` omits it, and else 0; see [`super::pieces`].
    pub omitted_bytes: u32,
}

/// Content of an `idx` row, except the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IdxRow {
    pub revision: Revision,
    /// Whether the key was deleted by this change.
    pub tombstone: bool,
    /// Main revision of the put that created the key.
    pub create_revision: i64,
    /// Puts since creation.
    pub version: i64,
    pub lease: Option<LeaseId>,
    /// Length of the value.
    pub value_bytes: u32,
}

fn damaged(what: &str, row: &[u8]) -> Fatal {
    let start = &row[..row.len().min(64)];
    Fatal::Damaged(format!("{what}; row={}", start.escape_ascii()))
}

/// Encodes the `rev` key of a revision.
pub(super) fn rev_key(revision: Revision) -> [u8; REVISION_BYTES] {
    // Only in tests, because a damaged row must lead to an error instead of a panic.
    #[cfg(test)]
    assert!(revision.main >= 0);
    let mut key = [0; REVISION_BYTES];
    key[..8].copy_from_slice(&revision.main.cast_unsigned().to_be_bytes());
    key[8..].copy_from_slice(&revision.sub.to_be_bytes());
    key
}

/// Decodes a `rev` key.
pub(super) fn decode_rev_key(key: &[u8]) -> Result<Revision, Fatal> {
    let bad = || damaged("revision key cannot be decoded", key);
    let key: [u8; REVISION_BYTES] = key.try_into().map_err(|_| bad())?;
    let (main, sub) = key.split_at(8);
    let main = u64::from_be_bytes(main.try_into().expect("eight bytes"));
    Ok(Revision {
        main: i64::try_from(main).map_err(|_| bad())?,
        sub: u32::from_be_bytes(sub.try_into().expect("four bytes")),
    })
}

/// Appends the escaped key with its terminator.
pub(super) fn escape(buf: &mut Vec<u8>, key: &[u8]) {
    let mut rest = key;
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        buf.extend_from_slice(&rest[..zero]);
        buf.extend_from_slice(&[0, 0xff]);
        rest = &rest[zero + 1..];
    }
    buf.extend_from_slice(rest);
    buf.extend_from_slice(&[0, 1]);
}

/// Decodes an escaped key, including its terminator, into `key`.
pub(super) fn unescape(escaped: &[u8], key: &mut Vec<u8>) -> Result<(), Fatal> {
    key.clear();
    let mut rest = escaped;
    while let Some(zero) = rest.iter().position(|byte| *byte == 0) {
        key.extend_from_slice(&rest[..zero]);
        match &rest[zero + 1..] {
            [0xff, after @ ..] => {
                key.push(0);
                rest = after;
            }
            [1] => return Ok(()),
            _ => break,
        }
    }
    Err(damaged("key of an index row cannot be decoded", escaped))
}

/// Writes the `idx` key of a version into `buf`.
pub(super) fn idx_key(buf: &mut Vec<u8>, key: &[u8], revision: Revision) {
    buf.clear();
    escape(buf, key);
    push_idx_revision(buf, revision);
}

/// Returns the key that an `idx` key belongs to, or `None` if it is malformed.
pub(super) fn key_of_idx_key(row_key: &[u8]) -> Option<Bytes> {
    let mut key = Vec::new();
    unescape(&row_key[..row_key.len().checked_sub(REVISION_BYTES)?], &mut key).ok()?;
    Some(key.into())
}

/// Returns the revision in an `idx` key, or `None` if it is malformed.
pub(super) fn revision_of_idx_key(row_key: &[u8]) -> Option<Revision> {
    decode_idx_revision(row_key.last_chunk::<REVISION_BYTES>()?).ok()
}

/// Appends a revision to an escaped key.
pub(super) fn push_idx_revision(buf: &mut Vec<u8>, revision: Revision) {
    buf.extend(rev_key(revision).map(|byte| !byte));
}

fn decode_idx_revision(suffix: &[u8]) -> Result<Revision, Fatal> {
    let mut key = [0; REVISION_BYTES];
    if suffix.len() != REVISION_BYTES {
        return Err(damaged("revision of an index row cannot be decoded", suffix));
    }
    for (to, from) in key.iter_mut().zip(suffix) {
        *to = !from;
    }
    decode_rev_key(&key)
}

/// A small buffer on the stack.
struct StackBuffer {
    bytes: [u8; HEAD_BYTES_MAX],
    len: usize,
}

impl StackBuffer {
    fn head<B>(version: &Version<B>) -> Self {
        let mut short = Self { bytes: [0; HEAD_BYTES_MAX], len: 0 };
        let mut free = &mut short.bytes[..];
        let mut flags = 0;
        for (flag, set) in
            [(TOMBSTONE, version.tombstone), (LEASE, version.lease.is_some()), (PREV, version.prev.is_some())]
        {
            flags |= if set { flag } else { 0 };
        }
        bytes::BufMut::put_u8(&mut free, flags);
        put_uv(&mut free, (version.revision.main - version.create_revision).cast_unsigned());
        put_uv(&mut free, version.version.cast_unsigned());
        if let Some(lease) = version.lease {
            bytes::BufMut::put_i64_le(&mut free, lease.get());
        }
        short.len = HEAD_BYTES_MAX - free.len();
        short
    }

    fn uv(&mut self, number: u64) {
        let mut free = &mut self.bytes[self.len..];
        put_uv(&mut free, number);
        self.len = HEAD_BYTES_MAX - free.len();
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Adds both rows of a version. `revision_meta` belongs to its revision. Callers reuse `scratch` to save an allocation.
pub(super) fn put_version<B: AsRef<[u8]>>(
    rows: &mut WriteBatch,
    scratch: &mut Vec<u8>,
    version: &Version<B>,
    revision_meta: Option<&RevisionMeta>,
) {
    let key = version.key.as_ref();
    let value = version.value.as_ref();
    let head = StackBuffer::head(version);

    let mut idx_value = StackBuffer { bytes: head.bytes, len: head.len };
    idx_value.uv(value.len() as u64);
    idx_key(scratch, key, version.revision);
    rows.put(Family::Idx, scratch, idx_value.as_slice());

    let revision_meta_at = head.len;
    let mut rev_head = head;
    scratch.clear();
    // Each put has the metadata, because a compaction may delete the first row of a revision before the others. A
    // tombstone needs none of its own: it is readable only as long as the first row of its revision is stored.
    let is_first = version.revision.sub == 0;
    if let Some(revision_meta) = revision_meta.filter(|_| is_first || !version.tombstone) {
        rev_head.bytes[0] |= REVISION_META;
        revision_meta.encode(scratch);
    }
    if let Some(prev) = version.prev {
        rev_head.uv((version.revision.main - prev.main).cast_unsigned());
        rev_head.uv(u64::from(prev.sub));
    }
    rev_head.uv(key.len() as u64);
    let (before, after) = rev_head.as_slice().split_at(revision_meta_at);
    rows.put_parts(Family::Rev, &rev_key(version.revision), &[before, scratch, after, key, value]);
}

/// Deletes both rows of a version.
pub(super) fn delete_version(rows: &mut WriteBatch, scratch: &mut Vec<u8>, key: &[u8], revision: Revision) {
    idx_key(scratch, key, revision);
    rows.delete(Family::Idx, scratch);
    rows.delete(Family::Rev, &rev_key(revision));
}

struct Head {
    flags: u8,
    create_revision: i64,
    version: i64,
    lease: Option<LeaseId>,
}

fn get_head(rest: &mut &[u8], main: i64) -> Option<Head> {
    if rest.is_empty() {
        return None;
    }
    let flags = rest.get_u8();
    if flags & !(TOMBSTONE | LEASE | PREV | REVISION_META) != 0 {
        return None;
    }
    let age = i64::try_from(get_uv(rest)?).ok()?;
    let version = i64::try_from(get_uv(rest)?).ok()?;
    let lease = match flags & LEASE {
        0 => None,
        _ if rest.len() < 8 => return None,
        _ => Some(LeaseId::from_wire(rest.get_i64_le())?),
    };
    let create_revision = main.checked_sub(age).filter(|create| *create >= 0)?;
    Some(Head { flags, create_revision, version, lease })
}

/// Decodes a row of the family `rev`.
pub(super) fn decode_rev<'a>(key: &[u8], row: &'a [u8]) -> Result<Version<&'a [u8]>, Fatal> {
    let revision = decode_rev_key(key)?;
    decode_rev_value(revision, row).ok_or_else(|| {
        let Revision { main, sub } = revision;
        damaged(&format!("version cannot be decoded; revision={main} sub={sub}"), row)
    })
}

fn decode_rev_value(revision: Revision, row: &[u8]) -> Option<Version<&[u8]>> {
    let mut rest = row;
    let head = get_head(&mut rest, revision.main)?;
    if head.flags & REVISION_META != 0 {
        RevisionMeta::split(&mut rest)?;
    }
    let prev = if head.flags & PREV == 0 {
        None
    } else {
        let back = i64::try_from(get_uv(&mut rest)?).ok()?;
        let main = revision.main.checked_sub(back).filter(|main| *main >= 0)?;
        let prev = Revision { main, sub: u32::try_from(get_uv(&mut rest)?).ok()? };
        // A previous version is always older. This check also ensures that a walk along previous versions ends.
        Some(prev).filter(|prev| *prev < revision)?.into()
    };
    let key_bytes = usize::try_from(get_uv(&mut rest)?).ok()?;
    let (key, value) = rest.split_at_checked(key_bytes)?;
    let tombstone = head.flags & TOMBSTONE != 0;
    if tombstone && !value.is_empty() {
        return None;
    }
    Some(Version {
        revision,
        tombstone,
        create_revision: head.create_revision,
        version: head.version,
        lease: head.lease,
        prev,
        key,
        value,
        omitted_bytes: 0,
    })
}

/// Reads the revision metadata of a stored change from its own row, or else from the first row of its revision.
pub(super) fn load_revision_meta(
    engine: &dyn Engine,
    revision: Revision,
) -> Result<Option<RevisionMeta>, Fatal> {
    let key = rev_key(revision);
    let Some(row) = engine.get(Family::Rev, &key)? else { return Ok(None) };
    match decode_revision_meta(&key, &row, revision.main)? {
        None if revision.sub > 0 => load_revision_meta(engine, Revision::start_of(revision.main)),
        revision_meta => Ok(revision_meta),
    }
}

/// Decodes the revision metadata in a row of the family `rev` with the main revision `main`.
pub(super) fn decode_revision_meta(key: &[u8], row: &[u8], main: i64) -> Result<Option<RevisionMeta>, Fatal> {
    let mut rest = row;
    let bad = || damaged("revision metadata cannot be decoded", key);
    match get_head(&mut rest, main).ok_or_else(bad)?.flags & REVISION_META {
        0 => Ok(None),
        _ => RevisionMeta::decode(&mut rest).ok_or_else(bad).map(Some),
    }
}

/// Decodes a row of the family `idx`. Returns its key in escaped form.
pub(super) fn decode_idx<'a>(row_key: &'a [u8], row: &[u8]) -> Result<(&'a [u8], IdxRow), Fatal> {
    let bad = || damaged("index row cannot be decoded", row_key);
    let (escaped, suffix) = row_key.split_last_chunk::<REVISION_BYTES>().ok_or_else(bad)?;
    let row = decode_idx_value(decode_idx_revision(suffix)?, row).ok_or_else(bad)?;
    Ok((escaped, row))
}

fn decode_idx_value(revision: Revision, row: &[u8]) -> Option<IdxRow> {
    let mut rest = row;
    let head = get_head(&mut rest, revision.main)?;
    let value_bytes = u32::try_from(get_uv(&mut rest)?).ok()?;
    rest.is_empty().then_some(IdxRow {
        revision,
        tombstone: head.flags & TOMBSTONE != 0,
        create_revision: head.create_revision,
        version: head.version,
        lease: head.lease,
        value_bytes,
    })
}

/// For each key in `keys`, in key order, visits its newest version at or below main revision `at`, even if that is a
/// tombstone. Stops when the visitor breaks.
pub(super) fn newest_versions(
    engine: &dyn Engine,
    keys: &KeyRange,
    at: i64,
    visit: &mut dyn FnMut(&[u8], IdxRow) -> ControlFlow<()>,
) -> Result<(), Fatal> {
    if keys.is_empty() {
        return Ok(());
    }
    let (from, to) = idx_bounds(keys);
    let mut walk = Walk { at, visited: Vec::new(), skipped: 0, key: Vec::new() };
    let mut failed = None;
    engine.scan(
        Family::Idx,
        &from,
        to.as_deref(),
        &mut |row_key, row| match walk.step(row_key, row, visit) {
            Ok(step) => step,
            Err(fatal) => {
                failed = Some(fatal);
                ScanStep::Stop
            }
        },
    )?;
    failed.map_or(Ok(()), Err)
}

/// Returns the first key of the `idx` rows of a range, and their exclusive end if they have one.
pub(super) fn idx_bounds(keys: &KeyRange) -> (Vec<u8>, Option<Vec<u8>>) {
    let mut from = Vec::new();
    let mut to = Vec::new();
    escape(&mut from, keys.start());
    match keys {
        KeyRange::One(key) => {
            escape(&mut to, key);
            after_key(&mut to);
        }
        KeyRange::Span(_, end) => escape(&mut to, end),
        KeyRange::From(_) => return (from, None),
    }
    (from, Some(to))
}

/// Turns an escaped key into the smallest byte string above all rows of that key.
pub(super) fn after_key(escaped: &mut [u8]) {
    if let Some(mark) = escaped.last_mut() {
        *mark = 2;
    }
}

struct Walk {
    at: i64,
    /// Escaped key that was visited last; its older rows are skipped.
    visited: Vec<u8>,
    skipped: usize,
    /// Buffer for the key being visited.
    key: Vec<u8>,
}

impl Walk {
    fn step(
        &mut self,
        row_key: &[u8],
        row: &[u8],
        visit: &mut dyn FnMut(&[u8], IdxRow) -> ControlFlow<()>,
    ) -> Result<ScanStep, Fatal> {
        let Some(at) = row_key.len().checked_sub(REVISION_BYTES) else {
            return Err(damaged("key of an index row is too short", row_key));
        };
        let (escaped, suffix) = row_key.split_at(at);
        if !escaped.is_empty() && escaped == self.visited {
            return Ok(self.skip(|| {
                let mut target = escaped.to_vec();
                after_key(&mut target);
                target
            }));
        }
        let revision = decode_idx_revision(suffix)?;
        if revision.main > self.at {
            let newest = Revision { main: self.at.max(0), sub: u32::MAX };
            return Ok(self.skip(|| {
                let mut target = escaped.to_vec();
                push_idx_revision(&mut target, newest);
                target
            }));
        }
        self.skipped = 0;
        self.visited.clear();
        self.visited.extend_from_slice(escaped);
        unescape(escaped, &mut self.key)?;
        let row = decode_idx_value(revision, row)
            .ok_or_else(|| damaged("value of an index row cannot be decoded", row_key))?;
        Ok(match visit(&self.key, row) {
            ControlFlow::Continue(()) => ScanStep::Next,
            ControlFlow::Break(()) => ScanStep::Stop,
        })
    }

    fn skip(&mut self, target: impl FnOnce() -> Vec<u8>) -> ScanStep {
        if self.skipped < STEPS_BEFORE_SEEK {
            self.skipped += 1;
            return ScanStep::Next;
        }
        self.skipped = 0;
        ScanStep::Seek(target())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{MemoryEngine, RowChange};
    use proptest::prelude::*;

    fn escaped(key: &[u8]) -> Vec<u8> {
        let mut buf = Vec::new();
        escape(&mut buf, key);
        buf
    }

    fn short_keys() -> impl Strategy<Value = Vec<u8>> {
        // Mostly bytes that the escape treats specially.
        prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(2), Just(0xff), any::<u8>()], 0..6)
    }

    fn versions() -> impl Strategy<Value = Version<Vec<u8>>> {
        let main = 1i64..i64::MAX;
        (main, any::<u32>(), any::<bool>(), any::<i64>(), any::<bool>(), short_keys(), short_keys())
            .prop_flat_map(|(main, sub, tombstone, lease, has_prev, key, value)| {
                (0..=main, 0..i64::MAX, 0..main, any::<u32>()).prop_map(
                    move |(create_revision, version, prev_main, prev_sub)| Version {
                        revision: Revision { main, sub },
                        tombstone,
                        create_revision,
                        version,
                        lease: LeaseId::from_wire(lease),
                        prev: has_prev.then_some(Revision { main: prev_main, sub: prev_sub }),
                        key: key.clone(),
                        value: if tombstone { Vec::new() } else { value.clone() },
                        omitted_bytes: 0,
                    },
                )
            })
    }

    proptest! {
        #[test]
        fn escaped_keys_sort_as_the_keys_do_and_read_back(a in short_keys(), b in short_keys()) {
            prop_assert_eq!(escaped(&a).cmp(&escaped(&b)), a.cmp(&b));
            let mut read = Vec::new();
            unescape(&escaped(&a), &mut read).unwrap();
            prop_assert_eq!(read, a);
        }

        #[test]
        fn rows_of_two_keys_never_interleave(a in short_keys(), b in short_keys(), main in 0..i64::MAX) {
            let mut row_a = Vec::new();
            let mut row_b = Vec::new();
            idx_key(&mut row_a, &a, Revision { main, sub: 7 });
            idx_key(&mut row_b, &b, Revision { main: 5, sub: 0 });
            if a != b {
                prop_assert_eq!(row_a.cmp(&row_b), a.cmp(&b));
            }
        }

        #[test]
        fn newer_versions_of_a_key_come_first(a in (0..i64::MAX, any::<u32>()), b in (0..i64::MAX, any::<u32>())) {
            let revision = |(main, sub)| Revision { main, sub };
            let mut row_a = Vec::new();
            let mut row_b = Vec::new();
            idx_key(&mut row_a, b"k", revision(a));
            idx_key(&mut row_b, b"k", revision(b));
            prop_assert_eq!(row_a.cmp(&row_b), b.cmp(&a));
            prop_assert_eq!(rev_key(revision(a)).cmp(&rev_key(revision(b))), a.cmp(&b));
            prop_assert_eq!(decode_idx_revision(&row_a[3..]).unwrap(), revision(a));
        }

        #[test]
        fn a_version_reads_back_from_both_rows(version in versions()) {
            let mut rows = WriteBatch::new();
            put_version(&mut rows, &mut Vec::new(), &version, None);
            let mut seen = 0;
            for change in rows.iter() {
                match change {
                    RowChange::Put(Family::Rev, key, row) => {
                        let read = decode_rev(key, row).unwrap();
                        prop_assert_eq!(read.key, &version.key);
                        prop_assert_eq!(read.value, &version.value);
                        let read = Version { key: version.key.clone(), value: version.value.clone(),
                            revision: read.revision, tombstone: read.tombstone, prev: read.prev, omitted_bytes: 0,
                            create_revision: read.create_revision, version: read.version, lease: read.lease };
                        prop_assert_eq!(&read, &version);
                        seen += 1;
                    }
                    RowChange::Put(Family::Idx, key, row) => {
                        let revision = decode_idx_revision(&key[key.len() - REVISION_BYTES..]).unwrap();
                        let read = decode_idx_value(revision, row).unwrap();
                        prop_assert_eq!(read.revision, version.revision);
                        prop_assert_eq!(read.tombstone, version.tombstone);
                        prop_assert_eq!(read.create_revision, version.create_revision);
                        prop_assert_eq!(read.version, version.version);
                        prop_assert_eq!(read.lease, version.lease);
                        prop_assert_eq!(read.value_bytes as usize, version.value.len());
                        seen += 1;
                    }
                    other => prop_assert!(false, "{:?}", other),
                }
            }
            prop_assert_eq!(seen, 2);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(
            key in prop::collection::vec(any::<u8>(), 0..30),
            row in prop::collection::vec(any::<u8>(), 0..60),
            main in 0..i64::MAX,
        ) {
            let _ = decode_rev(&key, &row);
            let _ = decode_rev(&rev_key(Revision::start_of(main)), &row);
            let _ = unescape(&row, &mut Vec::new());
            let engine = MemoryEngine::new();
            let mut rows = WriteBatch::new();
            rows.put(Family::Idx, &key, &row);
            engine.write(&rows).unwrap();
            let everything = KeyRange::From(Bytes::new());
            let _ = newest_versions(&engine, &everything, i64::MAX, &mut |_, _| ControlFlow::Continue(()));
        }
    }

    #[test]
    fn a_row_cut_short_is_refused() {
        let version = Version {
            revision: Revision { main: 900, sub: 3 },
            tombstone: false,
            create_revision: 5,
            version: 300,
            lease: LeaseId::from_wire(-7),
            prev: Some(Revision { main: 890, sub: 1 }),
            key: b"some key".as_slice(),
            value: b"".as_slice(),
            omitted_bytes: 0,
        };
        let mut rows = WriteBatch::new();
        put_version(&mut rows, &mut Vec::new(), &version, None);
        for change in rows.iter() {
            let RowChange::Put(family, _, row) = change else { panic!("only puts") };
            for length in 0..row.len() {
                let cut = &row[..length];
                match family {
                    Family::Rev => {
                        assert!(decode_rev_value(version.revision, cut).is_none(), "cut at {length}")
                    }
                    _ => assert!(decode_idx_value(version.revision, cut).is_none(), "cut at {length}"),
                }
            }
        }
    }
}
