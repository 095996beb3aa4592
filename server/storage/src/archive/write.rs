//! Writes an archive.

use std::io::{self, Write};
use std::path::Path;

use bytes::BufMut as _;
use folkmoot_core::env::{Family, ScanStep};
use folkmoot_core::mvcc::is_early_row;

use super::digest::Digest;
use super::{
    ArchiveHeader, ArchiveSummary, BLOCK_BYTES_MAX, BLOCK_BYTES_TARGET, BLOCK_HEADER_BYTES, BLOCK_MAGIC,
    RESERVED_BYTES, RowSource, TRAILER_MAGIC, block_crc, encode_header, header_crc, padding_bytes,
};
use crate::error::StorageError;

/// Keys and values are shorter than this, so that every block stays within [`BLOCK_BYTES_MAX`].
const ROW_PART_BYTES_LIMIT: u32 = BLOCK_BYTES_MAX / 4;

/// Writes `rows` to `out`, except those of a log entry that is only partly written. Does not append the digest; see
/// [`ArchiveSummary::sha256`].
pub fn write_archive(
    rows: &dyn RowSource,
    out: &mut impl Write,
    header: &ArchiveHeader,
) -> Result<ArchiveSummary, StorageError> {
    let early_after = rows.early_after().map_err(|fatal| unreadable(fatal.to_string()))?;

    let encoded = encode_header(header);
    let mut writer = Writer {
        out,
        digest: Digest::start().map_err(write_error)?,
        bytes: 0,
        seed: header_crc(&encoded),
        block: Vec::new(),
        block_rows: 0,
        blocks: 0,
    };
    writer.write(encoded.to_vec()).map_err(write_error)?;

    let mut family_rows = [0; Family::ALL.len()];
    for family in Family::ALL {
        family_rows[usize::from(family.number())] = writer.write_family(rows, family, early_after)?;
    }

    writer.finish(&family_rows).map_err(write_error)?;
    Ok(ArchiveSummary {
        header: *header,
        bytes: writer.bytes,
        family_rows,
        sha256: writer.digest.finish(),
        has_digest: false,
    })
}

/// Writes an archive with a blank header.
pub(crate) fn write_rows(rows: &dyn RowSource, out: &mut impl Write) -> Result<(), StorageError> {
    write_archive(rows, out, &ArchiveHeader::blank()).map(drop)
}

fn unreadable(reason: String) -> StorageError {
    StorageError::Engine { path: Path::new("db").to_owned(), reason }
}

fn write_error(error: io::Error) -> StorageError {
    StorageError::io("write a backup archive", Path::new("backup"), error)
}

struct Writer<'a, W> {
    out: &'a mut W,
    digest: Digest,
    bytes: u64,
    seed: u32,
    /// Payload of the block so far.
    block: Vec<u8>,
    block_rows: u32,
    blocks: u64,
}

impl<W: Write> Writer<'_, W> {
    fn write(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.out.write_all(&bytes)?;
        self.digest.update(bytes.into());
        Ok(())
    }

    /// Writes the blocks of a family, and returns their number of rows.
    ///
    /// `early_after` is the applied revision if a log entry is only partly written. That entry's rows are left out.
    fn write_family(
        &mut self,
        rows: &dyn RowSource,
        family: Family,
        early_after: Option<i64>,
    ) -> Result<u64, StorageError> {
        let mut count = 0;
        let mut failed = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            if early_after.is_some_and(|revision| is_early_row(family, key, value, revision)) {
                return ScanStep::Next;
            }
            count += 1;
            match self.push(family, key, value) {
                Ok(()) => ScanStep::Next,
                Err(error) => {
                    failed = Some(error);
                    ScanStep::Stop
                }
            }
        };
        rows.visit_rows(family, &mut visit).map_err(|error| unreadable(error.to_string()))?;
        if let Some(error) = failed {
            return Err(write_error(error));
        }

        self.close_block(family).map_err(write_error)?;
        Ok(count)
    }

    /// Adds a row to the current block, and writes the block once it is full.
    fn push(&mut self, family: Family, key: &[u8], value: &[u8]) -> io::Result<()> {
        let length = |bytes: &[u8]| match u32::try_from(bytes.len()) {
            Ok(length) if length < ROW_PART_BYTES_LIMIT => Ok(length),
            _ => Err(io::Error::other("row is too large for an archive")),
        };
        let key_bytes = length(key)?;
        let value_bytes = length(value)?;

        self.block.extend_from_slice(&key_bytes.to_le_bytes());
        self.block.extend_from_slice(&value_bytes.to_le_bytes());
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        self.block_rows += 1;

        if self.block.len() >= BLOCK_BYTES_TARGET { self.close_block(family) } else { Ok(()) }
    }

    /// Writes the current block with its header, unless it is empty.
    fn close_block(&mut self, family: Family) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }

        let payload = std::mem::take(&mut self.block);
        let length = u32::try_from(payload.len()).expect("rows and blocks are bounded");
        let mut header = Vec::with_capacity(BLOCK_HEADER_BYTES);
        header.put_slice(&BLOCK_MAGIC);
        header.put_slice(&[family.number(), 0, 0, 0]);
        header.put_u64_le(self.blocks);
        header.put_u32_le(self.block_rows);
        header.put_u32_le(length);
        let crc = block_crc(self.seed, &header, &payload);
        header.put_u32_le(crc);

        self.block.reserve(payload.capacity().min(2 * BLOCK_BYTES_TARGET));
        self.write(header)?;
        self.write(payload)?;

        self.block_rows = 0;
        self.blocks += 1;
        Ok(())
    }

    /// Writes the trailer and the padding, and flushes.
    fn finish(&mut self, family_rows: &[u64]) -> io::Result<()> {
        let mut trailer = TRAILER_MAGIC.to_vec();
        trailer.put_bytes(0, RESERVED_BYTES);
        trailer.put_u64_le(self.blocks);
        for rows in family_rows {
            trailer.put_u64_le(*rows);
        }
        let crc = crc32c::crc32c_append(self.seed, &trailer);
        trailer.put_u32_le(crc);
        self.write(trailer)?;

        self.write(vec![0; padding_bytes(self.bytes)])?;
        self.out.flush()
    }
}
