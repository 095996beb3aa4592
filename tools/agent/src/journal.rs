//! A file of JSON lines that grows in atomic batches.
//!
//! Each batch ends with a line `#CHECKSUM`. A reader stops before the first batch that is incomplete or damaged.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read as _, Seek as _, Write as _};
use std::path::Path;

use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use crate::disk::{create_draft, create_folder};

/// A longer line counts as damage.
const LINE_BYTES_MAX: u64 = 16 << 20;
/// A journal may grow by this much however small its first batch is.
const GROWTH_BYTES_MIN: u64 = 64 << 10;

/// The lengths of a journal.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    first_batch_bytes: u64,
    /// Up to the end of the last valid batch.
    pub valid_bytes: u64,
}

impl Extent {
    /// Returns whether a batch should be appended. If not, the file has changed, or has doubled and is due for
    /// [`replace`], which therefore at most triples the bytes that are written.
    pub fn can_append(self, path: &Path) -> bool {
        let is_intact = path.metadata().is_ok_and(|file| file.len() == self.valid_bytes);
        let growth_bytes = self.valid_bytes - self.first_batch_bytes;
        is_intact && growth_bytes < self.first_batch_bytes.max(GROWTH_BYTES_MIN)
    }
}

/// A batch that is being written.
pub struct Batch {
    file: BufWriter<File>,
    checksum: Xxh3,
}

impl Batch {
    pub fn push(&mut self, record: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        self.checksum.update(&line);
        self.file.write_all(&line)
    }

    /// Writes the records of `fill` and the line with their checksum. Returns the file flushed, but not synced.
    fn write(file: File, fill: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<File> {
        let mut batch = Self { file: BufWriter::new(file), checksum: Xxh3::new() };
        fill(&mut batch)?;
        batch.file.write_all(end_line(&batch.checksum).as_bytes())?;
        Ok(batch.file.into_inner()?)
    }
}

fn end_line(checksum: &Xxh3) -> String {
    format!("#{:016x}\n", checksum.digest())
}

/// Appends a batch without a sync, which would write several pages for each small change.
pub fn append(
    path: &Path,
    extent: Extent,
    fill: impl FnOnce(&mut Batch) -> io::Result<()>,
) -> io::Result<Extent> {
    let file = Batch::write(File::options().append(true).open(path)?, fill)?;
    Ok(Extent { valid_bytes: file.metadata()?.len(), ..extent })
}

/// Replaces the journal atomically with one batch. A failure leaves the old one.
pub fn replace(path: &Path, fill: impl FnOnce(&mut Batch) -> io::Result<()>) -> io::Result<Extent> {
    let draft = path.with_extension("draft");
    let (folder, name) = draft.parent().zip(draft.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    create_folder(folder)?;

    // A failure removes the draft, which on a full disk would take the room that registrations need.
    let (file, draft) = create_draft(folder, name)?.into_parts();
    let file = Batch::write(file, fill)?;
    file.sync_data()?;
    draft.persist(path)?;

    let bytes = file.metadata()?.len();
    Ok(Extent { first_batch_bytes: bytes, valid_bytes: bytes })
}

/// Calls `visit` with each record of the valid batches.
pub fn read(path: &Path, mut visit: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<Extent> {
    let mut file = BufReader::new(File::open(path)?);
    // With two passes, no batch has to wait in memory for its checksum.
    let extent = verify(&mut file)?;
    file.rewind()?;

    let mut valid = file.take(extent.valid_bytes);
    let mut line = Vec::new();
    while read_line(&mut valid, &mut line)? {
        if !line.starts_with(b"#") {
            visit(&line)?;
        }
    }
    Ok(extent)
}

/// Returns the extent of the batches before the first one that is incomplete or damaged.
fn verify(file: &mut impl BufRead) -> io::Result<Extent> {
    let mut extent = Extent::default();
    let mut checksum = Xxh3::new();
    let mut position = 0;
    let mut line = Vec::new();

    while read_line(file, &mut line)? {
        position += line.len() as u64;
        if !line.starts_with(b"#") {
            checksum.update(&line);
            continue;
        }
        if line != end_line(&checksum).as_bytes() {
            break;
        }

        checksum.reset();
        extent.valid_bytes = position;
        if extent.first_batch_bytes == 0 {
            extent.first_batch_bytes = position;
        }
    }
    Ok(extent)
}

/// Reads the next line into `line`. Returns whether it is whole, and not the end of the file or too long.
fn read_line(file: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    file.take(LINE_BYTES_MAX).read_until(b'\n', line)?;
    Ok(line.ends_with(b"\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_write_succeeds_after_the_folder_was_removed() {
        let root = tempfile::tempdir().unwrap();
        super::replace(&root.path().join("removed/a"), |batch| batch.push(&1)).unwrap();
    }
}
