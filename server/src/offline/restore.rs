//! Creates a new member from a backup archive, or from the data of etcd.
//!
//! Keys, history, leases, users and roles are restored unchanged, apart from the [`RestoreChanges`]. The new
//! cluster's membership comes from `--initial-cluster`, and every member is restored from the same backup. Member
//! ids are derived from peer URLs and cluster token. The cluster id also depends on the backup and the changes, so the
//! peer handshake keeps apart members that start with different data. Alarms are not restored: they refer to the
//! original members.

use std::path::Path;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::auth::rows::{end_logins, remove_all};
use folkmoot_core::cluster::rows;
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, WriteBatch};
use folkmoot_core::format::newest_entry_format;
use folkmoot_core::node::{Bootstrap, bootstrap_restored, is_restored_row};
use folkmoot_core::types::ClusterId;
use folkmoot_storage::archive::{RestoreRow, Rewrite};
use folkmoot_storage::etcd::Import;
use folkmoot_storage::restore::RestoreOptions;
use folkmoot_storage::{CreateOptions, DataDir, Origin, StorageError, store};
use sha2::{Digest as _, Sha256};

use super::source::Source;
use crate::backup::{BackupError, Plan, Provenance, RestoreOrigin, RestoreSource};
use crate::config::{Config, ConfigError, QUOTA_BYTES_DEFAULT, identity};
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
    /// Unusable scheduled backups.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The callback of [`restore_from`] failed.
    #[error("{0}")]
    Follow(String),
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
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Restored {
    /// Id of the new cluster.
    pub cluster_id: u64,
    /// Id of the new member.
    pub member_id: u64,
    /// Revision of the store.
    pub revision: i64,
    /// The cluster and the time that the data comes from.
    pub provenance: Provenance,
    /// The parts of etcd that the new member lacks; empty for Folkmoot's formats.
    pub left_behind: &'static [&'static str],
    /// Findings for the operator.
    pub warnings: Vec<String>,
}

/// The parts of a cluster that no import takes along. A snapshot does not reveal whether the v2 API was used.
const LEFT_BY_IMPORT: &[&str] = &[
    "members and alarms",
    "flags and certificates",
    "logins with simple tokens",
    "any keys and users of the v2 API",
];

/// Describes the data that was written into a new member.
struct Filled {
    bytes: u64,
    provenance: Provenance,
    left_behind: &'static [&'static str],
    warnings: Vec<String>,
}

/// Creates the data directory named by `config` from an archive. The directory must have no member. Afterwards,
/// a server with the same configuration can start on it.
///
/// # Errors
/// See [`RestoreError`]. A failed restore leaves no partial data directory behind.
pub fn restore(archive: &Path, config: &Config, changes: RestoreChanges) -> Result<Restored, RestoreError> {
    restore_from(Source::open(archive, &config.data_dir)?, config, changes, |_| Ok(()))
}

/// Checks the settings and the directory of a new member, before its data is fetched.
pub fn check_target(config: &Config) -> Result<(), RestoreError> {
    let initial = config.validate()?.initial_cluster()?;
    identity::of_new_cluster(&initial, &config.name, &config.initial_cluster_token)?;
    Ok(DataDir::check_vacant(&config.data_dir)?)
}

/// As [`restore`]. If `source` has etcd's format, `follow` can add later changes.
pub fn restore_from(
    source: Source,
    config: &Config,
    changes: RestoreChanges,
    follow: impl FnOnce(&mut Import<'_>) -> Result<(), String>,
) -> Result<Restored, RestoreError> {
    let input = Input {
        source: RestoreSource::File,
        is_from_etcd: source.header.is_none(),
        kept_id: source.cluster_id,
        sha256: source.sha256,
    };
    create(config, changes, input, |options, rewrite| {
        let mut warnings = source.warnings.clone();
        let is_archive = source.header.is_some();
        if let Some(checked) = &source.archive {
            folkmoot_storage::restore::restore(&source.file, checked, &config.data_dir, options, rewrite)?;
        } else {
            warnings.extend(import(&source, &config.data_dir, options, rewrite, follow)?);
        }

        let mut provenance = source.provenance.clone();
        provenance.cluster_id = provenance.cluster_id.or(source.cluster_id);
        let left_behind = if is_archive { &[] } else { LEFT_BY_IMPORT };
        Ok(Filled { bytes: source.bytes, provenance, left_behind, warnings })
    })
}

/// As [`restore`], from scheduled backups. Must not run on an asynchronous runtime.
pub fn restore_plan(plan: &Plan, config: &Config, changes: RestoreChanges) -> Result<Restored, RestoreError> {
    let input =
        Input { source: RestoreSource::Backups, is_from_etcd: false, kept_id: None, sha256: plan.digest() };
    create(config, changes, input, |options, rewrite| {
        let (bytes, provenance, warnings) = plan.restore(&config.data_dir, options, rewrite)?;
        Ok(Filled { bytes, provenance, left_behind: &[], warnings })
    })
}

/// Describes the data of a restore.
struct Input {
    source: RestoreSource,
    is_from_etcd: bool,
    /// If set, the new cluster continues the one with this id, and its logins stay valid.
    kept_id: Option<u64>,
    /// Identifies the data.
    sha256: [u8; 32],
}

/// Creates the member. `fill` writes the data.
fn create(
    config: &Config,
    changes: RestoreChanges,
    Input { source, is_from_etcd, kept_id, sha256 }: Input,
    fill: impl FnOnce(RestoreOptions, &mut Rewrite<'_>) -> Result<Filled, RestoreError>,
) -> Result<Restored, RestoreError> {
    let initial = config.validate()?.initial_cluster()?;
    // Empty members with etcd's flags derive etcd's cluster id, too. Other member ids keep them from outvoting the data.
    let salt = if kept_id.is_some() { "/imported" } else { "" };
    let salted_token = format!("{}{salt}", config.initial_cluster_token);
    let cluster = identity::of_new_cluster(&initial, &config.name, &salted_token)?;
    let mut identity = cluster.identity;
    identity.cluster_id = match kept_id {
        Some(id) => ClusterId(id),
        None => restored_cluster_id(identity.cluster_id, sha256, changes),
    };

    let options = RestoreOptions {
        identity,
        engine: config.storage_engine.unwrap_or_default(),
        wal_dir: config.wal_dir.as_deref(),
    };

    // Collects the rows that `RestoreRow::End` reads: the applied position, the format, users and roles.
    let kept_rows = MemoryEngine::new();
    let mut revision = 0;
    let rewrite: &mut Rewrite<'_> = &mut |row, batch| match row {
        RestoreRow::Row { family, key, value } if family == Family::Meta || is_restored_row(key) => {
            let mut copy = WriteBatch::new();
            copy.put(family, key, value);
            batch.append(&copy);
            kept_rows.write(&copy).map_err(|error| error.to_string())
        }
        // Skip the rows that describe the original cluster. Their replacements are written at `RestoreRow::End`.
        RestoreRow::Row { .. } => Ok(()),
        RestoreRow::End => {
            let mut before =
                Applied::load(&kept_rows).map_err(|error| error.to_string())?.ok_or("no applied position")?;
            let cluster_id = if is_from_etcd { 0 } else { before.cluster_id.0 };
            let index = before.index.0;
            let unbumped = before.revision;
            revision = before.bump_revision(changes.revision_bump).ok_or("revision bump is too large")?;
            RestoreOrigin { source, revision: unbumped, index, bumped_revision: revision, cluster_id }
                .put(batch);

            let members = cluster.members.clone();
            // An import has no previous release to return to.
            let format = match is_from_etcd {
                true => newest_entry_format(),
                false => rows::restored_entry_format(&kept_rows).map_err(|error| error.to_string())?,
            };
            bootstrap_restored(
                batch,
                before,
                format,
                &Bootstrap { cluster_id: identity.cluster_id, members },
            );
            rows::put_cluster_version(batch, CLUSTER_VERSION);
            rows::put_cluster_token(batch, &config.initial_cluster_token);

            if changes.drop_auth {
                remove_all(&kept_rows, batch).map_err(|error| error.to_string())?;
            } else if kept_id.is_none() {
                end_logins(&kept_rows, batch).map_err(|error| error.to_string())?;
            }
            Ok(())
        }
    };

    let Filled { bytes, mut provenance, left_behind, mut warnings } = fill(options, rewrite)?;
    // A live import has added changes since its snapshot.
    provenance.revision = revision.saturating_sub_unsigned(changes.revision_bump);
    if bytes > QUOTA_BYTES_DEFAULT.unsigned_abs() {
        warnings.push(format!(
            "data may exceed the default quota, start with --quota-backend-bytes; bytes={bytes}"
        ));
    }
    Ok(Restored {
        cluster_id: identity.cluster_id.0,
        member_id: identity.member_id.0,
        revision,
        provenance,
        left_behind,
        warnings,
    })
}

/// Creates the member in `target` from a database of etcd, and lets `follow` add later changes. Returns the warnings.
fn import(
    source: &Source,
    target: &Path,
    RestoreOptions { identity, engine, wal_dir }: RestoreOptions,
    rewrite: &mut Rewrite<'_>,
    follow: impl FnOnce(&mut Import<'_>) -> Result<(), String>,
) -> Result<Vec<String>, RestoreError> {
    let mut warnings = Vec::new();
    let mut followed = Ok(());
    let options = CreateOptions { identity, origin: Origin::Backup, wal_dir };
    let created = store::create(target, options, engine, |engine| {
        let mut import = Import::read(&source.file, Some(engine))?;
        if import.file_hash != source.hash {
            return Err(StorageError::Etcd("file changed while it was read".into()));
        }
        followed = follow(&mut import);
        followed.clone().map_err(StorageError::Etcd)?;
        warnings = import.finish(rewrite)?;
        Ok(())
    });

    // A failure of `follow` has also failed the creation, but is no error of the storage.
    followed.map_err(RestoreError::Follow)?;
    created?;
    Ok(warnings)
}

/// Derives the id of a restored cluster from everything that determines its first state.
fn restored_cluster_id(
    of_members: ClusterId,
    sha256: [u8; 32],
    RestoreChanges { drop_auth, revision_bump }: RestoreChanges,
) -> ClusterId {
    let mut digest = Sha256::new();
    digest.update(sha256);
    for number in [of_members.0, revision_bump, drop_auth.into()] {
        digest.update(number.to_be_bytes());
    }
    ClusterId(u64::from_be_bytes(digest.finalize()[..8].try_into().expect("eight bytes")))
}
