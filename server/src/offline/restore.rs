//! Creates a new member from a backup archive.
//!
//! Keys, history, leases, users and roles are restored unchanged, apart from the [`RestoreChanges`]. The new
//! cluster's membership comes from `--initial-cluster`, and every member is restored from the same backup. Member
//! ids are derived from peer URLs and cluster token. The cluster id also depends on the backup and the changes, so the
//! peer handshake keeps apart members that start with different data. Alarms are not restored: they refer to the
//! original members.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::rows::{end_logins, is_auth_row, remove_all};
use folkmoot_core::cluster::rows;
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, WriteBatch};
use folkmoot_core::node::{Bootstrap, bootstrap_restored};
use folkmoot_core::types::ClusterId;
use folkmoot_storage::StorageError;
use folkmoot_storage::archive::{self, RestoreOptions, RestoreRow};
use sha2::{Digest as _, Sha256};

use crate::config::{Config, ConfigError, identity};
use crate::version::CLUSTER_VERSION;

/// Reason why a backup could not be restored. No data directory is created in that case.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Invalid settings of the new member.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Unusable archive or data directory.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Changes to the data of a backup. All members of the new cluster need the same ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RestoreChanges {
    /// Removes all users and roles, and disables authentication.
    pub drop_auth: bool,
    /// Number to add to the revision. If it is above 0, the history is compacted at the new revision. Clients that
    /// cache revisions from after the backup then get `Compacted` and reload, instead of missing changes.
    pub revision_bump: u64,
}

/// Summary of a restored backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restored {
    /// Id of the new cluster.
    pub cluster_id: u64,
    /// Id of the new member.
    pub member_id: u64,
    /// Revision of the store.
    pub revision: i64,
    /// Number of restored rows, of all kinds.
    pub row_count: u64,
}

/// Creates the data directory named by `config` from an archive. The directory must have no member. Afterwards,
/// a server with the same configuration can start on it.
///
/// # Errors
/// See [`RestoreError`]. A failed restore leaves no partial data directory behind.
pub fn restore(archive: &Path, config: &Config, changes: RestoreChanges) -> Result<Restored, RestoreError> {
    let initial = config.validate()?.initial_cluster()?;
    let cluster = identity::of_new_cluster(&initial, &config.name, &config.initial_cluster_token)?;
    let mut identity = cluster.identity;
    identity.cluster_id = restored_cluster_id(identity.cluster_id, archive, changes)?;
    let options = RestoreOptions {
        identity,
        engine: config.storage_engine.unwrap_or_default(),
        wal_dir: config.wal_dir.as_deref(),
    };
    let (found, mut revision) = (MemoryEngine::new(), 0);
    let summary = archive::restore(archive, &config.data_dir, options, &mut |row, batch| match row {
        RestoreRow::Row { family, key, value } if family == Family::Meta || is_auth_row(key) => {
            let mut copy = WriteBatch::new();
            copy.put(family, key, value);
            batch.append(&copy);
            found.write(&copy).map_err(|error| error.to_string())
        }
        // Skip the rows that describe the original cluster. Their replacements are written at `RestoreRow::End`.
        RestoreRow::Row { .. } => Ok(()),
        RestoreRow::End => {
            let mut before =
                Applied::load(&found).map_err(|error| error.to_string())?.ok_or("no applied position")?;
            revision = before.bump_revision(changes.revision_bump).ok_or("revision bump is too large")?;
            let members = cluster.members.clone();
            bootstrap_restored(batch, before, &Bootstrap { cluster_id: identity.cluster_id, members });
            rows::put_cluster_version(batch, CLUSTER_VERSION);
            rows::put_cluster_token(batch, &config.initial_cluster_token);
            if changes.drop_auth {
                remove_all(&found, batch).map_err(|error| error.to_string())?;
            } else {
                end_logins(&found, batch).map_err(|error| error.to_string())?;
            }
            Ok(())
        }
    })?;
    Ok(Restored {
        cluster_id: identity.cluster_id.0,
        member_id: identity.member_id.0,
        revision,
        row_count: summary.rows(),
    })
}

/// Derives the id of a restored cluster from everything that determines its first state.
fn restored_cluster_id(
    of_members: ClusterId,
    path: &Path,
    RestoreChanges { drop_auth, revision_bump }: RestoreChanges,
) -> Result<ClusterId, StorageError> {
    let file = File::open(path).map_err(|error| StorageError::io("open a backup archive", path, error))?;
    let mut digest = Sha256::new();
    digest.update(archive::verify_archive(BufReader::new(file))?.sha256);
    for number in [of_members.0, revision_bump, drop_auth.into()] {
        digest.update(number.to_be_bytes());
    }
    Ok(ClusterId(u64::from_be_bytes(digest.finalize()[..8].try_into().expect("eight bytes"))))
}
