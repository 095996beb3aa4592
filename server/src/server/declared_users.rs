//! What `--auth-file` or `ETCD_ROOT_PASSWORD` declared at this member's last start.
//!
//! The cluster alone can't tell a new declaration from a password that `user passwd` has changed since. Each member has
//! its own record, so one that restarts with its old file doesn't undo the passwords that another has set.

use std::collections::BTreeMap;

use folkmoot_storage::{DataDir, RecordFile};
use serde::{Deserialize, Serialize};

/// The number of this record's format. Builds that don't know the record ignore its file.
const FORMAT: u32 = 1;

/// The record, which is stored as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredUsers {
    format: u32,
    /// The bcrypt hash of each user's declared password.
    pub hashes: BTreeMap<String, String>,
}

impl Default for DeclaredUsers {
    fn default() -> Self {
        Self { format: FORMAT, hashes: BTreeMap::new() }
    }
}

impl DeclaredUsers {
    /// Returns the record. It is empty for a new or restored member, and for one whose earlier build wrote none.
    pub fn read(dir: &DataDir) -> Self {
        let record = dir.read_record(RecordFile::DeclaredUsers);
        let parsed = record.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        parsed.filter(|record| record.format == FORMAT).unwrap_or_default()
    }

    /// Replaces the record. A failure is only logged, because the next start repeats changes that are already made.
    pub fn write(&self, dir: &DataDir) {
        let bytes = serde_json::to_vec(self).expect("has only strings as keys");
        if let Err(error) = dir.write_record(RecordFile::DeclaredUsers, &bytes) {
            tracing::warn!(%error, "cannot record the declared users, so the next start may miss a change of them");
        }
    }
}
