//! Empty files whose existence records a fact for the next start. They need no free block, so they usually work on a
//! full disk.

use std::path::PathBuf;

use super::DataDir;
use crate::error::StorageError;
use crate::files;

/// A fact about this member that outlives its process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Marker {
    /// The last start had `--force-new-cluster`.
    Forced,
    /// The member has raised its `NOSPACE` alarm, and must clear it once it has space again.
    QuotaAlarm,
    /// A member of another cluster with the same id has called this one, which must not serve again.
    Duplicate,
}

impl DataDir {
    /// Returns the last value of [`Self::set_marker`].
    pub fn has_marker(&self, marker: Marker) -> bool {
        self.marker_path(marker).exists()
    }

    /// Durably creates or removes a marker.
    ///
    /// # Errors
    /// Fails if the directory cannot be changed or synced.
    pub fn set_marker(&self, marker: Marker, is_set: bool) -> Result<(), StorageError> {
        let path = self.marker_path(marker);
        match (self.has_marker(marker), is_set) {
            (false, true) => files::write(&path, &[])?,
            (true, false) => files::remove(&path)?,
            _ => return Ok(()),
        }
        files::sync_parent(&path)
    }

    /// Returns the file of a marker.
    pub fn marker_path(&self, marker: Marker) -> PathBuf {
        let name = match marker {
            Marker::Forced => "forced",
            Marker::QuotaAlarm => "quota-alarm",
            Marker::Duplicate => "duplicate",
        };
        self.path.join(name)
    }
}
