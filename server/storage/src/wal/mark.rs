//! The log mark: a position that the log has durably reached, stored outside the log's directory.
//!
//! A log without its newest segment, an older copy of it, and the log of an earlier member with the same ids are all
//! valid logs. Only the mark shows that entries are missing. It also tells a damaged last frame, which may have been
//! acknowledged, from a write that a crash has cut short.
//!
//! The mark is written after each sync of the log, so it is current when a process dies. It is synced itself only at
//! each start, stop and new segment, so it may lag after a power failure.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use crate::error::{IoContext, StorageError};
use crate::files::{self, FILE_MODE};
use crate::text::{self, Fields};

const TITLE: &str = "folkmoot log mark";

/// A position in one particular log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    /// Number of a segment.
    pub segment: u64,
    /// The random number in the header of that segment.
    pub nonce: u64,
    /// Number of the last durable frame.
    pub frame: u64,
}

impl Mark {
    pub fn read(path: &Path) -> Result<Self, StorageError> {
        let bytes = text::read(path)?;
        let mut fields = Fields::new(path, &bytes, TITLE)?;
        let mut next =
            |name| u64::from_str_radix(fields.next(name)?, 16).map_err(|_| fields.damaged("invalid number"));
        let mark = Self { segment: next("segment")?, nonce: next("nonce")?, frame: next("frame")? };
        fields.check()?;
        Ok(mark)
    }

    /// Overwrites the file, and returns its size. That is fixed and within one sector, so the write is atomic and needs no
    /// free space.
    pub fn write(self, file: &File) -> std::io::Result<u64> {
        let fields = [("segment", self.segment), ("nonce", self.nonce), ("frame", self.frame)];
        let bytes = text::encode(TITLE, &fields.map(|(name, number)| (name, format!("{number:016x}"))));
        file.write_all_at(&bytes, 0)?;
        Ok(bytes.len() as u64)
    }

    /// Overwrites the file, and syncs it.
    pub fn write_durably(self, file: &File) -> std::io::Result<()> {
        let size_bytes = self.write(file)?;
        file.set_len(size_bytes)?;
        file.sync_data()
    }
}

/// Opens the file of the mark for writing, or creates it.
pub(super) fn open(path: &Path) -> Result<File, StorageError> {
    let file = File::options().write(true).create(true).truncate(false).mode(FILE_MODE).open(path);
    let file = file.context("open the log mark", path)?;
    files::sync_parent(path)?;
    Ok(file)
}
