//! The state from which a member was restored, for the comparison with `--backup-to` at its first start.
//!
//! ```text
//! meta/restored   source u8 | revision | log index | revision after the bump | cluster id      each i64 or u64, little-endian
//! ```

use bytes::{Buf as _, BufMut as _};
use folkmoot_core::env::{Engine, Family, WriteBatch};

use super::Result;

const ROW: &[u8] = b"restored";

/// The kind of data that was restored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RestoreSource {
    /// A state that was chosen among scheduled backups.
    Backups = 1,
    /// A snapshot or an import, which knows nothing of later writes.
    File = 2,
}

/// The position of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RestoreOrigin {
    pub source: RestoreSource,
    pub revision: i64,
    pub index: u64,
    pub bumped_revision: i64,
    /// The cluster whose log `index` refers to; 0 for etcd's format, which has another log.
    pub cluster_id: u64,
}

impl RestoreOrigin {
    /// Adds the row to `batch`. It replaces that of an earlier restore.
    pub fn put(self, batch: &mut WriteBatch) {
        let mut row = vec![self.source as u8];
        row.put_i64_le(self.revision);
        row.put_u64_le(self.index);
        row.put_i64_le(self.bumped_revision);
        row.put_u64_le(self.cluster_id);
        batch.put(Family::Meta, ROW, &row);
    }

    /// Returns the last restore in the lineage of a database, if it has recorded one.
    pub fn load(engine: &dyn Engine) -> Result<Option<Self>> {
        let decode = |mut row: bytes::Bytes| {
            let number = row.try_get_u8().ok()?;
            Some(Self {
                source: [RestoreSource::Backups, RestoreSource::File]
                    .into_iter()
                    .find(|one| *one as u8 == number)?,
                revision: row.try_get_i64_le().ok()?,
                index: row.try_get_u64_le().ok()?,
                bumped_revision: row.try_get_i64_le().ok()?,
                cluster_id: row.try_get_u64_le().ok()?,
            })
        };
        Ok(engine.get(Family::Meta, ROW)?.and_then(decode))
    }
}
