//! The log mark: a position that the log has durably reached, stored outside the log's directory.
//!
//! A log without its newest segment, an older copy of it, and the log of an earlier member with the same ids are all
//! valid logs. Only the mark shows that entries are missing. It is written at each start, stop and new segment.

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

    /// Durably overwrites the file. It has a fixed size within one sector, so this is atomic and needs no free space.
    pub fn write(self, file: &File) -> std::io::Result<()> {
        let fields = [("segment", self.segment), ("nonce", self.nonce), ("frame", self.frame)];
        let bytes = text::encode(TITLE, &fields.map(|(name, number)| (name, format!("{number:016x}"))));
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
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
