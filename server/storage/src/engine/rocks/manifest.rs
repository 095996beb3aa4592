//! Recovers from a power cut during an append to RocksDB's MANIFEST.
//!
//! A file system can make the new length of a file durable before its data, so the last record ends in zeros. RocksDB
//! ignores a last record that is too short, but refuses one with a wrong checksum. The record was never synced, so no
//! table has been deleted and no log entry purged because of it. If a disk has zeroed synced records instead, the start
//! refuses the missing tables or log entries.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::error::StorageError;

/// A disk writes this many bytes atomically.
pub(super) const SECTOR_BYTES: usize = 512;

/// Calls `open` for the database in `path`. If that finds damage, calls it again without the sectors of zeros at the
/// end of the MANIFEST. The file stays shorter only if that succeeds.
pub(super) fn open_despite_torn_end<T>(
    path: &Path,
    mut open: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let damage = match open() {
        Err(damage @ StorageError::EngineDamaged { .. }) => damage,
        other => return other,
    };
    // The damage says more than a failure to read or shorten the file.
    let Ok(Some((file, old_length))) = cut_zeros(path) else { return Err(damage) };

    if let Ok(opened) = open() {
        tracing::warn!(path = %path.display(), "dropped an incomplete last record of the database's manifest");
        return Ok(opened);
    }
    if let Err(error) = file.set_len(old_length) {
        tracing::warn!(%error, "cannot restore the zeros at the end of the damaged manifest");
    }
    Err(damage)
}

/// Removes the sectors of zeros from the end of the current MANIFEST. Returns the file and its old length, if it had any.
fn cut_zeros(path: &Path) -> io::Result<Option<(File, u64)>> {
    let current = fs::read_to_string(path.join("CURRENT"))?;
    let name = current.trim_end();
    // The directory may be a received snapshot, whose CURRENT must not select a file elsewhere.
    let is_manifest = name.strip_prefix("MANIFEST-").is_some_and(|number| number.parse::<u64>().is_ok());
    if !is_manifest {
        return Ok(None);
    }

    let manifest = path.join(name);
    let bytes = fs::read(&manifest)?;
    let Some(last_written) = bytes.iter().rposition(|&byte| byte != 0) else { return Ok(None) };
    let written_bytes = (last_written + 1).next_multiple_of(SECTOR_BYTES);
    if written_bytes >= bytes.len() {
        return Ok(None);
    }

    let file = File::options().write(true).open(&manifest)?;
    file.set_len(written_bytes as u64)?;
    Ok(Some((file, bytes.len() as u64)))
}
