//! The file in which the scrub keeps its position and its result. The server defines the content.

use std::fs::File;
use std::io::Read as _;

use super::DataDir;
use crate::error::StorageError;
use crate::files;

const NAME: &str = "scrub";
const TEMP_NAME: &str = "scrub.tmp";
/// The position is a key, which can be as large as a request.
const BYTES_MAX: u64 = 64 << 20;

impl DataDir {
    /// Returns the last content of [`Self::write_scrub_record`]; `None` if the file is missing, unreadable or damaged.
    pub fn read_scrub_record(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.path.join(NAME)).ok()?.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;

        match bytes.split_last_chunk() {
            Some((record, checksum)) if crc32c::crc32c(record) == u32::from_le_bytes(*checksum) => {
                Some(record.to_vec())
            }
            _ => {
                tracing::warn!("record of the scrub is damaged, starting a new pass");
                None
            }
        }
    }

    /// Durably replaces the record of the scrub.
    ///
    /// # Errors
    /// Fails if the file cannot be written or synced. The previous record then stays.
    pub fn write_scrub_record(&self, record: &[u8]) -> Result<(), StorageError> {
        let bytes = [record, &crc32c::crc32c(record).to_le_bytes()].concat();
        files::replace(&self.path.join(NAME), &self.path.join(TEMP_NAME), &bytes)
    }
}
