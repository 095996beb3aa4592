//! A view of a redb file whose changes stay in memory. After a crash, redb cannot open a file without writing to it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

#[derive(Debug)]
pub(super) struct Overlay {
    file: File,
    changes: Mutex<Changes>,
}

#[derive(Debug)]
struct Changes {
    length: u64,
    /// The smallest length so far. The file's bytes after it count as zeros.
    file_length: u64,
    /// Offsets and bytes, oldest first. Opening a database writes only a few pages.
    writes: Vec<(u64, Vec<u8>)>,
}

impl Overlay {
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok(Self { file, changes: Mutex::new(Changes { length, file_length: length, writes: Vec::new() }) })
    }
}

/// Returns the number of bytes from `start` to `end`, or 0 if `end` comes first.
fn distance(start: u64, end: u64) -> usize {
    usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX)
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes.lock();
        if out.len() > distance(offset, changes.length) {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }

        let stored_bytes = distance(offset, changes.file_length).min(out.len());
        let (stored, zeros) = out.split_at_mut(stored_bytes);
        self.file.read_exact_at(stored, offset)?;
        zeros.fill(0);

        // Each write replaces the part of `out` that it overlaps, the oldest first.
        for (at, bytes) in &changes.writes {
            let from = bytes.get(distance(*at, offset)..).unwrap_or_default();
            let to = out.get_mut(distance(offset, *at)..).unwrap_or_default();
            let count = from.len().min(to.len());
            to[..count].copy_from_slice(&from[..count]);
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        changes.length = length;
        changes.file_length = changes.file_length.min(length);
        for (at, bytes) in &mut changes.writes {
            bytes.truncate(distance(*at, length));
        }
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
        self.changes.lock().writes.push((offset, bytes.to_vec()));
        Ok(())
    }
}
