//! Reads a backup archive, verifying each checksum before using the data that it covers.

use std::io::{self, Read};

use bytes::{Buf as _, Bytes};
use folkmoot_core::env::Family;
use folkmoot_core::types::{ClusterId, LogIndex, MemberId, Term};
use folkmoot_core::wal::LogPoint;

use super::digest::Digest;
use super::{
    ALIGNMENT_BYTES, ARCHIVE_FORMAT, ArchiveHeader, ArchiveSummary, BLOCK_BYTES_MAX, BLOCK_BYTES_TARGET,
    BLOCK_HEADER_BYTES, BLOCK_MAGIC, CRC_BYTES, DIGEST_BYTES, HEADER_BYTES, HEADER_MAGIC, MAGIC_BYTES,
    RESERVED_BYTES, TRAILER_BYTES, TRAILER_MAGIC, block_crc, header_crc, padding_bytes,
};
use crate::error::StorageError;

/// Reads an archive to its end and checks all of it, including the digest after it if there is
/// one.
pub fn verify_archive(reader: impl Read) -> Result<ArchiveSummary, StorageError> {
    let mut archive = ArchiveReader::open(reader)?;
    loop {
        match archive.next_block()? {
            Part::Block(block) => archive.check_rows(&block)?,
            Part::End(summary) => return Ok(summary),
        }
    }
}

/// Like [`verify_archive`], and passes each row to `visit`. The rows are complete only if the call succeeds.
pub fn read_archive<E: From<StorageError>>(
    reader: impl Read,
    mut visit: impl FnMut(Family, &[u8], &[u8]) -> Result<(), E>,
) -> Result<ArchiveSummary, E> {
    let mut archive = ArchiveReader::open(reader)?;
    loop {
        match archive.next_block()? {
            Part::Block(block) => {
                archive.check_rows(&block)?;
                block.rows().flatten().try_for_each(|(key, value)| visit(block.family, key, value))?;
            }
            Part::End(summary) => return Ok(summary),
        }
    }
}

/// Reads an archive block by block.
pub(crate) struct ArchiveReader<R> {
    reader: R,
    /// `None` after the end.
    digest: Option<Digest>,
    offset: u64,
    seed: u32,
    header: ArchiveHeader,
    blocks: u64,
    family_rows: [u64; Family::ALL.len()],
    /// Family and key of the last row.
    last: Option<(Family, Vec<u8>)>,
}

pub(crate) enum Part {
    Block(Block),
    End(ArchiveSummary),
}

/// A checksum-verified block of rows from one column family.
pub(crate) struct Block {
    pub family: Family,
    rows: u32,
    payload: Bytes,
}

impl Block {
    /// Returns the rows. If the payload does not consist of whole rows, the last item is `None`.
    pub fn rows(&self) -> impl Iterator<Item = Option<(&[u8], &[u8])>> {
        let mut rest: &[u8] = &self.payload;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let row = split_row(rest);
            rest = row.map_or(&[], |(_, _, after)| after);
            Some(row.map(|(key, value, _)| (key, value)))
        })
    }
}

/// Returns the key and the value of the first row, and the bytes after it; `None` if the row is incomplete.
fn split_row(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_bytes, rest) = bytes.split_first_chunk::<4>()?;
    let (value_bytes, rest) = rest.split_first_chunk::<4>()?;
    let length = |bytes: &[u8; 4]| usize::try_from(u32::from_le_bytes(*bytes)).ok();
    let (key, rest) = rest.split_at_checked(length(key_bytes)?)?;
    let (value, rest) = rest.split_at_checked(length(value_bytes)?)?;
    Some((key, value, rest))
}

/// Splits a header or the trailer into the bytes that its checksum covers, and that checksum.
fn split_crc(bytes: &[u8]) -> (&[u8], u32) {
    let (checked, mut crc) = bytes.split_at(bytes.len() - CRC_BYTES);
    (checked, crc.get_u32_le())
}

fn decode_header(bytes: &[u8; HEADER_BYTES]) -> Result<ArchiveHeader, StorageError> {
    let (checked, crc) = split_crc(bytes);
    let Some(mut fields) = checked.strip_prefix(&HEADER_MAGIC) else {
        return Err(damaged("not a folkmoot backup, and no snapshot of etcd", 0));
    };
    // Future formats must keep the format number and the checksum at these offsets, so this check works for any
    // version.
    if crc != header_crc(bytes) {
        return Err(damaged("header is damaged", 0));
    }
    let format = fields.get_u32_le();
    if format != ARCHIVE_FORMAT {
        return Err(StorageError::ArchiveFormat { format, newest: ARCHIVE_FORMAT });
    }

    fields.advance(RESERVED_BYTES);
    Ok(ArchiveHeader {
        cluster_id: ClusterId(fields.get_u64_le()),
        member_id: MemberId(fields.get_u64_le()),
        revision: fields.get_i64_le(),
        applied: LogPoint { index: LogIndex(fields.get_u64_le()), term: Term(fields.get_u64_le()) },
    })
}

impl<R: Read> ArchiveReader<R> {
    /// Reads the header.
    pub fn open(reader: R) -> Result<Self, StorageError> {
        let digest = Digest::start()
            .map_err(|error| StorageError::ArchiveRead { reason: error.to_string(), offset: 0 })?;
        let mut archive = Self {
            reader,
            digest: Some(digest),
            offset: 0,
            seed: 0,
            header: ArchiveHeader::blank(),
            blocks: 0,
            family_rows: [0; Family::ALL.len()],
            last: None,
        };

        let mut header = [0; HEADER_BYTES];
        archive.read_exact(&mut header)?;
        archive.header = decode_header(&header)?;
        archive.seed = header_crc(&header);
        Ok(archive)
    }

    /// Returns the next block, or the summary after the last one.
    pub fn next_block(&mut self) -> Result<Part, StorageError> {
        let start = self.offset;
        let mut magic = [0; MAGIC_BYTES];
        self.read_exact(&mut magic)?;
        if magic == TRAILER_MAGIC {
            return self.finish(start).map(Part::End);
        }
        if magic != BLOCK_MAGIC {
            return Err(damaged("block is damaged", start));
        }

        let mut header = [0; BLOCK_HEADER_BYTES];
        header[..MAGIC_BYTES].copy_from_slice(&magic);
        self.read_exact(&mut header[MAGIC_BYTES..])?;
        let (checked, crc) = split_crc(&header);
        let mut fields = &checked[MAGIC_BYTES..];
        // The family is one byte, followed by three zeros.
        let [family, ..] = fields.get_u32_le().to_le_bytes();
        let number = fields.get_u64_le();
        let rows = fields.get_u32_le();
        let length = fields.get_u32_le();

        if length > BLOCK_BYTES_MAX {
            return Err(damaged("block is too long", start));
        }
        let payload = self.read_payload(length)?;
        if crc != block_crc(self.seed, checked, &payload) {
            return Err(damaged("block is damaged", start));
        }

        if number != self.blocks {
            return Err(damaged("blocks are out of order", start));
        }
        self.blocks += 1;
        let family = Family::from_number(family).ok_or_else(|| damaged("unknown row family", start))?;
        Ok(Part::Block(Block { family, rows, payload }))
    }

    /// Checks that a block contains whole rows in ascending order, and counts them.
    pub fn check_rows(&mut self, block: &Block) -> Result<(), StorageError> {
        let mut count = 0;
        for row in block.rows() {
            let (key, _) = row.ok_or_else(|| damaged("block ends in the middle of a row", self.offset))?;
            let last = self.last.as_ref().map(|(family, key)| (*family, key.as_slice()));
            if last.is_some_and(|last| last >= (block.family, key)) {
                return Err(damaged("rows are out of order", self.offset));
            }

            // Store this row as the last one, in the allocation of the previous key.
            let (family, last_key) = self.last.get_or_insert_with(|| (block.family, Vec::new()));
            *family = block.family;
            last_key.clear();
            last_key.extend_from_slice(key);
            count += 1;
        }

        if count != block.rows {
            return Err(damaged("row count does not match the block header", self.offset));
        }

        self.family_rows[usize::from(block.family.number())] += u64::from(count);
        Ok(())
    }

    /// Checks the trailer that begins at the offset `start`. Its magic has been read.
    fn check_trailer(&mut self, start: u64) -> Result<(), StorageError> {
        let mut trailer = [0; TRAILER_BYTES];
        trailer[..MAGIC_BYTES].copy_from_slice(&TRAILER_MAGIC);
        self.read_exact(&mut trailer[MAGIC_BYTES..])?;
        let (checked, crc) = split_crc(&trailer);
        if crc != crc32c::crc32c_append(self.seed, checked) {
            return Err(damaged("trailer is damaged", start));
        }

        let mut fields = &checked[MAGIC_BYTES + RESERVED_BYTES..];
        let blocks = fields.get_u64_le();
        let family_rows = Family::ALL.map(|_| fields.get_u64_le());
        if blocks != self.blocks || family_rows != self.family_rows {
            return Err(damaged("blocks or rows are missing", start));
        }
        Ok(())
    }

    /// Reads the rest of the archive: the trailer at the offset `start`, the padding and the digest.
    fn finish(&mut self, start: u64) -> Result<ArchiveSummary, StorageError> {
        self.check_trailer(start)?;

        let mut padding = [0; ALIGNMENT_BYTES];
        let padding = &mut padding[..padding_bytes(self.offset)];
        self.read_exact(padding)?;
        if padding.iter().any(|byte| *byte != 0) {
            return Err(damaged("padding is damaged", start));
        }

        let bytes = self.offset;
        let sha256 = self.digest.take().expect("an archive has one end").finish();
        // One byte more than a digest is read, so that trailing data is detected.
        let mut rest = Vec::new();
        (&mut self.reader)
            .take(DIGEST_BYTES as u64 + 1)
            .read_to_end(&mut rest)
            .map_err(|error| self.read_error(error))?;
        let has_digest = match rest.as_slice() {
            [] => false,
            digest if digest == sha256 => true,
            _ => return Err(damaged("SHA-256 digest does not match", bytes)),
        };

        Ok(ArchiveSummary { header: self.header, bytes, family_rows: self.family_rows, sha256, has_digest })
    }

    /// Fills `bytes`, and adds them to the digest and the offset.
    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), StorageError> {
        self.reader.read_exact(bytes).map_err(|error| self.read_error(error))?;
        self.advance(Bytes::copy_from_slice(bytes));
        Ok(())
    }

    fn advance(&mut self, read: Bytes) {
        self.offset += read.len() as u64;
        self.digest.as_ref().expect("nothing is read after the end").update(read);
    }

    /// Reads a payload. A large buffer grows as bytes arrive, so a corrupt `length` cannot cause a huge allocation.
    fn read_payload(&mut self, length: u32) -> Result<Bytes, StorageError> {
        let mut payload = Vec::with_capacity((length as usize).min(2 * BLOCK_BYTES_TARGET));
        let read = (&mut self.reader).take(u64::from(length)).read_to_end(&mut payload);
        read.map_err(|error| self.read_error(error))?;
        if payload.len() as u64 != u64::from(length) {
            return Err(damaged("file ends early", self.offset));
        }

        let payload = Bytes::from(payload);
        self.advance(payload.clone());
        Ok(payload)
    }

    /// Converts an error of the reader: to damage of the archive if the data is short or invalid.
    fn read_error(&self, error: io::Error) -> StorageError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged("file ends early", self.offset),
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                damaged(&format!("cannot read the file: {error}"), self.offset)
            }
            // A failed download is no evidence against the backup.
            _ => StorageError::ArchiveRead { reason: error.to_string(), offset: self.offset },
        }
    }
}

fn damaged(reason: &str, offset: u64) -> StorageError {
    StorageError::Archive { reason: reason.to_owned(), offset }
}
