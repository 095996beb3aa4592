//! Small files with a checksum, for facts that must not depend on the database. The server defines their content.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use super::DataDir;
use crate::error::StorageError;
use crate::files;

/// The scrub's position is a key, which can be as large as a request.
const BYTES_MAX: u64 = 64 << 20;

/// One of the files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecordFile {
    /// The position and the result of the scrub.
    Scrub,
    /// Damage that has not been repaired yet.
    Damage,
    /// The number of repairs, and the time of the last one.
    Repaired,
    /// A copy of the member table.
    Peers,
    /// The users that the settings declared at the last start.
    DeclaredUsers,
    /// The rules of the trusted issuers at the last start.
    IssuerRules,
    /// The checksum of the cluster file's secrets at the last start.
    ClusterSecrets,
}

impl DataDir {
    /// Returns the last content of [`Self::write_record`]; `None` if the file is missing, unreadable or damaged.
    pub fn read_record(&self, file: RecordFile) -> Option<Vec<u8>> {
        let path = self.record_path(file);
        let mut bytes = Vec::new();
        File::open(&path).ok()?.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;

        match bytes.split_last_chunk() {
            Some((record, checksum)) if crc32c::crc32c(record) == u32::from_le_bytes(*checksum) => {
                Some(record.to_vec())
            }
            _ => {
                tracing::warn!(path = %path.display(), "ignoring a file with a wrong checksum");
                None
            }
        }
    }

    /// Durably replaces a record.
    ///
    /// # Errors
    /// Fails if the file cannot be written or synced. The previous record then stays.
    pub fn write_record(&self, file: RecordFile, record: &[u8]) -> Result<(), StorageError> {
        let path = self.record_path(file);
        let bytes = [record, &crc32c::crc32c(record).to_le_bytes()].concat();
        files::replace(&path, &path.with_extension("tmp"), &bytes)
    }

    /// Durably removes a record, if it exists.
    pub fn remove_record(&self, file: RecordFile) -> Result<(), StorageError> {
        files::remove(&self.record_path(file))?;
        files::sync_dir(&self.path)
    }

    fn record_path(&self, file: RecordFile) -> PathBuf {
        self.path.join(match file {
            RecordFile::Scrub => "scrub",
            RecordFile::Damage => "damage",
            RecordFile::Repaired => "repaired",
            RecordFile::Peers => "peers",
            RecordFile::ClusterSecrets => "cluster-secrets",
            RecordFile::DeclaredUsers => "declared-users",
            RecordFile::IssuerRules => "issuer-rules",
        })
    }
}
