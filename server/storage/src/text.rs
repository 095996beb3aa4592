//! Small text files of the data directory: a title, one `name value` pair per line, and a checksum.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::error::{IoContext, StorageError};

/// Maximum number of bytes read from a file. Valid files are only a few lines long.
const BYTES_MAX: u64 = 4096;
const CHECKSUM: &str = "crc32c";

/// Encodes a file with these fields.
pub(crate) fn encode(title: &str, fields: &[(&str, String)]) -> Vec<u8> {
    let mut text = format!("{title}\n");
    for (name, value) in fields {
        text.push_str(&format!("{name} {value}\n"));
    }

    let crc = crc32c::crc32c(text.as_bytes());
    format!("{text}{CHECKSUM} {crc:08x}\n").into_bytes()
}

/// Reads up to `BYTES_MAX` bytes of a file. A longer file is cut short and then fails its checksum.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, StorageError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes))
        .context("read the description of the data directory", path)?;
    Ok(bytes)
}

/// Reads the fields of a file in order.
pub(crate) struct Fields<'a> {
    path: &'a Path,
    text: &'a str,
    lines: std::str::Lines<'a>,
}

impl<'a> Fields<'a> {
    /// Checks that the first line equals `title`, and positions the reader after it.
    pub fn new(path: &'a Path, bytes: &'a [u8], title: &str) -> Result<Self, StorageError> {
        let text = std::str::from_utf8(bytes).map_err(|_| damaged(path, "file is not text"))?;
        let mut lines = text.lines();
        if lines.next() != Some(title) {
            return Err(damaged(path, &format!("first line is not \"{title}\"")));
        }
        Ok(Self { path, text, lines })
    }

    /// Returns the value of the next line, which must have this name. The value is not verified until you call
    /// [`Self::check`].
    pub fn next(&mut self, name: &str) -> Result<&'a str, StorageError> {
        let value = self.lines.next().and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.ok_or_else(|| self.damaged(&format!("line \"{name}\" is missing")))
    }

    /// Checks that the next line is a matching checksum, and that it is the last line.
    pub fn check(mut self) -> Result<(), StorageError> {
        let stored = self.next(CHECKSUM)?;
        let (content, _) =
            self.text.rsplit_once(CHECKSUM).ok_or_else(|| self.damaged("checksum is missing"))?;
        if stored != format!("{:08x}", crc32c::crc32c(content.as_bytes())) {
            return Err(self.damaged("checksum does not match"));
        }

        if self.lines.next().is_some() {
            return Err(self.damaged("unexpected data after the checksum"));
        }
        Ok(())
    }

    /// Returns an error about this file.
    pub fn damaged(&self, reason: &str) -> StorageError {
        damaged(self.path, reason)
    }
}

fn damaged(path: &Path, reason: &str) -> StorageError {
    StorageError::MetaDamaged { path: path.to_owned(), reason: reason.to_owned() }
}
