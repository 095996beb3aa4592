//! Backup archives. An archive holds all of the engine's rows in one byte stream. It is served by
//! `Maintenance.Snapshot` and can be restored into a new data directory. The same format is used for the memory
//! engine's file, and for snapshots between members unless both run RocksDB.
//!
//! ```text
//! header    magic 8 | format u32 | 0 u32 | cluster u64 | member u64 | revision i64 |
//!           applied index u64 | applied term u64 | zeros to 508 | crc32c u32
//! block     magic u32 | family u8 | 0 u8 x3 | number u64 | rows u32 | payload length u32 |
//!           crc32c u32 | payload: (key length u32 | value length u32 | key | value)...
//! trailer   magic u32 | 0 u32 | blocks u64 | rows of each family u64 x5 | crc32c u32
//! padding   zeros up to a multiple of 512 bytes
//! ```
//!
//! All numbers are little-endian. The checksums of blocks and trailer are seeded with the header's checksum, so that a
//! block of another archive is rejected. Column families and keys are in ascending order.
//!
//! The server appends the SHA-256 digest of the archive to the stream; `etcdctl snapshot save` checks only that
//! `size % 512 == 32`. [`verify_archive`] and `restore` check the digest if it is there.
//!
//! This module does not interpret the rows. The caller of `restore` rewrites the few that must change.

mod digest;
mod read;
#[cfg(test)]
pub(crate) mod tests;
mod write;

use bytes::BufMut as _;
use folkmoot_core::apply::meta::Applied;
use folkmoot_core::env::{Engine, EngineError, Family, MemoryEngine, ScanStep, WriteBatch};
use folkmoot_core::error::Fatal;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_core::wal::LogPoint;

pub use read::read_archive;
pub use read::verify_archive;
pub(crate) use read::{ArchiveReader, Block, Part};
pub use write::write_archive;
pub(crate) use write::write_rows;

/// Version of the archive's layout.
pub const ARCHIVE_FORMAT: u32 = 1;

const HEADER_BYTES: usize = 512;
const ALIGNMENT_BYTES: usize = 512;
const BLOCK_HEADER_BYTES: usize = 28;
const TRAILER_BYTES: usize = 60;
const DIGEST_BYTES: usize = 32;
const CRC_BYTES: usize = 4;
/// Size of the magic of a block and of the trailer.
const MAGIC_BYTES: usize = 4;
/// Size of a field that is always zero.
const RESERVED_BYTES: usize = 4;
const HEADER_CRC_OFFSET: usize = HEADER_BYTES - CRC_BYTES;
/// The writer starts a new block once the current one exceeds this size.
const BLOCK_BYTES_TARGET: usize = 64 << 10;
/// Maximum block payload in bytes. This is far larger than any single row.
const BLOCK_BYTES_MAX: u32 = 256 << 20;

/// The first bytes of an archive.
pub const HEADER_MAGIC: [u8; 8] = *b"FOLKARC\n";
const BLOCK_MAGIC: [u8; MAGIC_BYTES] = *b"BLK\n";
const TRAILER_MAGIC: [u8; MAGIC_BYTES] = *b"END\n";

/// Header of an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveHeader {
    /// Cluster that the archive was taken from.
    pub cluster_id: ClusterId,
    /// Member that the archive was taken from.
    pub member_id: MemberId,
    /// Revision of the store.
    pub revision: i64,
    /// Last log entry that the archive includes.
    pub applied: LogPoint,
}

impl ArchiveHeader {
    /// Returns an all-zero header, for archives that are not backups: snapshots and the memory engine's file.
    fn blank() -> Self {
        Self { cluster_id: ClusterId(0), member_id: MemberId(0), revision: 0, applied: LogPoint::default() }
    }
}

/// Summary of an archive that was written or verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArchiveSummary {
    /// The archive's header.
    pub header: ArchiveHeader,
    /// Size in bytes, without the digest after it; a multiple of 512.
    pub bytes: u64,
    /// Number of rows of each family, by [`Family::number`].
    pub family_rows: [u64; Family::ALL.len()],
    /// SHA-256 of the archive, excluding the trailing digest.
    pub sha256: [u8; DIGEST_BYTES],
    /// Whether the archive was followed by a matching digest.
    pub has_digest: bool,
}

impl ArchiveSummary {
    /// Returns the number of rows of all families.
    pub fn rows(&self) -> u64 {
        self.family_rows.iter().sum()
    }
}

/// A source of rows that stays consistent while it is read.
pub trait RowSource {
    /// Visits all rows of a family in key order.
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError>;

    /// Returns a copy of the family `meta`.
    fn meta(&self) -> Result<MemoryEngine, EngineError> {
        let meta = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        self.visit_rows(Family::Meta, &mut |key, value| {
            rows.put(Family::Meta, key, value);
            ScanStep::Next
        })?;
        meta.write(&rows)?;
        Ok(meta)
    }

    /// Returns the applied revision if there are rows above it, because a large log entry is only partly written.
    fn early_after(&self) -> Result<Option<i64>, Fatal> {
        let early = folkmoot_core::mvcc::early_revision(&self.meta()?)?;
        if early == 0 {
            return Ok(None);
        }
        let applied = self.applied()?.revision;
        Ok((applied < early).then_some(applied))
    }

    /// Returns the position of the last log entry that the rows include.
    fn applied(&self) -> Result<Applied, Fatal> {
        Applied::load(&self.meta()?)?
            .ok_or_else(|| Fatal::Damaged("no applied position in the database".into()))
    }
}

/// The rows are consistent only without concurrent writes.
impl RowSource for MemoryEngine {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.scan(family, &[], None, visit)
    }
}

fn encode_header(header: &ArchiveHeader) -> [u8; HEADER_BYTES] {
    let mut bytes = [0; HEADER_BYTES];
    let mut fields = &mut bytes[..];
    fields.put_slice(&HEADER_MAGIC);
    fields.put_u32_le(ARCHIVE_FORMAT);
    fields.put_bytes(0, RESERVED_BYTES);
    fields.put_u64_le(header.cluster_id.0);
    fields.put_u64_le(header.member_id.0);
    fields.put_i64_le(header.revision);
    fields.put_u64_le(header.applied.index.0);
    fields.put_u64_le(header.applied.term.0);

    let crc = header_crc(&bytes);
    bytes[HEADER_CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the checksum at the end of an encoded header. It seeds all other checksums of the archive.
fn header_crc(header: &[u8; HEADER_BYTES]) -> u32 {
    crc32c::crc32c(&header[..HEADER_CRC_OFFSET])
}

/// Returns the checksum of a block. `fields` is its header up to the checksum.
fn block_crc(seed: u32, fields: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, fields), payload)
}

/// Returns the number of zeros that follow a trailer that ends at `offset`.
fn padding_bytes(offset: u64) -> usize {
    let over = usize::try_from(offset % ALIGNMENT_BYTES as u64).expect("below 512");
    (ALIGNMENT_BYTES - over) % ALIGNMENT_BYTES
}

/// Argument of the `rewrite` callback of a restore.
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

/// The `rewrite` callback of a restore. An error aborts the restore.
pub type Rewrite<'a> = dyn FnMut(RestoreRow<'_>, &mut WriteBatch) -> Result<(), String> + 'a;
