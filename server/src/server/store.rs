//! Opens a member's data directory, engine and log.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use folkmoot_core::cluster::rows;
use folkmoot_core::env::WriteBatch;
use folkmoot_core::error::Fatal;
use folkmoot_core::limits;
use folkmoot_core::node::{Bootstrap, bootstrap};
use folkmoot_peer::{ClusterInfo, PeerMember, PeerTls};
use folkmoot_storage::{
    CheckedStore, CreateOptions, DataDir, Database, DirIdentity, EngineOptions, EngineSlot, Marker, Origin,
    StorageError, Store, StoreOptions, machine, store,
};

use super::bootstrap::{self, Ports};
use crate::backup::RestoreOrigin;
use crate::config::identity::NewCluster;
use crate::config::{ClusterState, Config, ConfigError, FILE_TOKEN_PREFIX, Settings};
use crate::member::peer::{self, Admission, KnownDisks};
use crate::member::{Certificates, OpenedStore, StartError};

/// The identity and initial database rows for a member that has no data yet.
struct NewMember {
    identity: DirIdentity,
    first_rows: Bootstrap,
    /// Cluster token of a new cluster. A joining member receives it with the cluster's rows.
    token: Option<String>,
    contacts: Vec<PeerMember>,
}

impl NewMember {
    fn admitted(admission: Admission, settings: &Settings) -> Result<Self, StartError> {
        Ok(match admission {
            Admission::Bootstrap | Admission::BootstrapLate => {
                Self::bootstrapping(settings.new_cluster()?, &settings.config.initial_cluster_token)
            }
            Admission::Join(identity, info) => Self::joining(identity, info),
        })
    }

    fn bootstrapping(NewCluster { identity, members }: NewCluster, token: &str) -> Self {
        let first_rows = Bootstrap { cluster_id: identity.cluster_id, members };
        Self { identity, first_rows, token: Some(token.to_owned()), contacts: Vec::new() }
    }

    fn joining(identity: DirIdentity, info: ClusterInfo) -> Self {
        let first_rows = Bootstrap { cluster_id: identity.cluster_id, members: Vec::new() };
        Self { identity, first_rows, token: None, contacts: peer::peer_members(info) }
    }

    /// Creates the data directory with its first rows. Warns unless the operator has requested a join.
    fn create(&self, settings: &Settings) -> Result<DataDir, StorageError> {
        let config = &settings.config;
        // A joining member starts without a member table, and receives it from the cluster.
        let origin = if self.first_rows.members.is_empty() { Origin::Join } else { Origin::NewCluster };
        let options = CreateOptions { identity: self.identity, origin, wal_dir: config.wal_dir.as_deref() };
        let kind = config.storage_engine.unwrap_or_default();
        let dir = store::create(&config.data_dir, options, kind, |engine| {
            let path = engine.path().to_owned();
            self.write_rows(engine).map_err(|error| StorageError::Engine { path, reason: error.to_string() })
        })?;

        if !config.bootstraps_like_etcd && self.first_rows.members.len() > 1 {
            tracing::warn!("data directory is empty, creating a new cluster with the other initial members");
        } else if origin == Origin::NewCluster && config.is_for_development {
            tracing::info!("data directory is empty, creating a new cluster");
        } else if origin == Origin::NewCluster {
            tracing::warn!(
                "data-dir" = %config.data_dir.display(),
                "data directory is empty, creating a new cluster; a first start cannot be told from a missing \
                 volume, so set --initial-cluster-state=existing once the cluster runs"
            );
        } else if settings.cluster_state != ClusterState::Existing {
            let id = self.identity.member_id;
            tracing::warn!("member-id" = %id, "data directory is empty, joining the cluster as a new member");
        }
        Ok(dir)
    }

    fn write_rows(&self, engine: &dyn Database) -> Result<(), Fatal> {
        if let Some(token) = &self.token {
            let mut batch = WriteBatch::new();
            rows::put_cluster_token(&mut batch, token);
            engine.write(&batch)?;
        }
        bootstrap(engine, &self.first_rows)
    }
}

/// Opens the store, or creates it if the member is bootstrapping or joining a cluster. Creating it involves contacting
/// the other members. It then also answers on `ports`, and may wait without a limit.
///
/// # Errors
/// The reason why the directory cannot be used. Existing data is unchanged.
pub fn open(
    settings: &Settings,
    ports: Ports<'_>,
    certificates: &mut Certificates,
) -> Result<OpenedStore, StartError> {
    let config = &settings.config;
    if let Some(memory) = machine::memory_bytes()
        && config.block_cache_bytes as u64 > memory
    {
        return Err(StartError::CacheTooLarge { bytes: config.block_cache_bytes, memory });
    }

    // A member with data keeps its ids. Only a member without data derives them from the settings, and may have to
    // contact the other members.
    let has_data = DataDir::has_data(&config.data_dir)?;
    let admission = if has_data { None } else { bootstrap::wait(settings, ports, certificates)? };
    let has_bootstrapped = matches!(admission, Some(Admission::Bootstrap));
    let mut new_member = admission.map(|admission| NewMember::admitted(admission, settings)).transpose()?;
    let dir = match &new_member {
        Some(member) => member.create(settings)?,
        None => DataDir::open(&config.data_dir, config.wal_dir.as_deref())?,
    };

    super::duplicate::refuse_recorded(&dir)?;
    super::placeholder::check_log_is_trusted(&dir)?;
    let checked = CheckedStore::read(dir, store_options(config))?;
    check_cluster_file(config, &rows::load_cluster_token(checked.engine())?)?;
    super::cluster_secrets::advance(config, checked.dir())?;
    let identity = checked.dir().identity();
    let applied = checked.applied().clone();
    let tls = &certificates.peers;

    let lacks_member_table = applied.conf_state.voters.is_empty();
    let is_interrupted_join = lacks_member_table && new_member.is_none();
    if is_interrupted_join {
        let admission = resume_join(settings, identity, tls)?;
        new_member = Some(NewMember::admitted(admission, settings)?);
    }

    let disks = KnownDisks::read(&checked)?;
    disks.check_unknown(&checked, tls)?;
    bootstrap::check_restored(settings, tls, &checked)?;
    let is_new = !has_data || new_member.is_some();
    let forced = super::force::plan(settings, tls, &checked, is_new)?;

    let Store { dir, engine, wal, recovered } = checked.open()?;
    if let Some(applied) = folkmoot_core::apply::meta::Applied::load(&*engine)? {
        folkmoot_core::mvcc::remove_early_rows(&*engine, applied.revision)?;
    }
    if let Some(forced) = &forced {
        super::force::write(&*engine, forced)?;
    }
    // The marker makes the next start ignore `--force-new-cluster`. After a crash before this line the flag acts again,
    // on a member that is still alone.
    dir.set_marker(Marker::Forced, config.force_new_cluster)?;

    tracing::info!(
        "member-id" = %identity.member_id,
        "cluster-id" = %identity.cluster_id,
        "storage-engine" = engine.kind().name(),
        "applied-index" = applied.index.0,
        revision = applied.revision,
        "compact-revision" = applied.compact_revision,
        "opened the data directory"
    );

    let origin = RestoreOrigin::load(&*engine).map_err(|error| StartError::Restored(error.to_string()))?;
    let generation = next_generation(&dir)?;
    Ok(OpenedStore {
        dir: Arc::new(dir),
        engine: Arc::new(EngineSlot::new(engine)),
        wal,
        recovered,
        identity,
        generation,
        contacts: new_member.map_or_else(Vec::new, |new_member| new_member.contacts),
        disks,
        is_forced: forced.is_some(),
        restored_revision: origin.map(|origin| origin.bumped_revision),
        has_bootstrapped,
        placeholder: None,
    })
}

/// Refuses data that belongs to another cluster file, or to none. The file would set root's password in that data, and
/// without its file, the member would run without TLS and backups.
fn check_cluster_file(config: &Config, stored_token: &str) -> Result<(), ConfigError> {
    // A joining member has no token until it has received the cluster's rows.
    if stored_token.is_empty() || stored_token == config.initial_cluster_token {
        return Ok(());
    }

    let data_dir = config.data_dir.display();
    let reason = match (&config.cluster_file, stored_token.strip_prefix(FILE_TOKEN_PREFIX)) {
        (None, None) => return Ok(()),
        (None, Some(id)) => format!(
            "the data belongs to a cluster with a cluster file: start with --cluster-file, or put the file back; \
             id={id}"
        ),
        (Some(file), Some(id)) => format!(
            "the cluster file is from another cluster than the data: use the file with this id, or another \
             --data-dir; id={id} path={}",
            file.path.display()
        ),
        (Some(file), None) => format!(
            "the data belongs to a cluster that was created without a cluster file: start without the file, or with \
             an empty --data-dir; to keep the keys, use `folkmoot snapshot restore --cluster-file`; path={}",
            file.path.display()
        ),
    };
    Err(ConfigError(format!("{reason} data-dir={data_dir}")))
}

/// Returns the options with which a server opens its store.
pub fn store_options(config: &Config) -> StoreOptions {
    StoreOptions {
        kind: config.storage_engine,
        engine: EngineOptions::for_machine(config.block_cache_bytes),
        kept_entries: limits::tail_entries_for_lagging(config.kept_entries()) as u64,
        direct_io: !config.unsafe_no_fsync,
    }
}

/// Queries the peers again for a member that stopped before it received the member table.
fn resume_join(settings: &Settings, identity: DirIdentity, tls: &PeerTls) -> Result<Admission, StartError> {
    if settings.cluster_state == ClusterState::Existing {
        return bootstrap::look_up(settings, &settings.initial_cluster()?, tls);
    }
    let info = peer::wait_for_contacts(&settings.new_cluster()?, identity.cluster_id, tls)?;
    Ok(Admission::Join(identity, info))
}

/// Returns the next generation. It increases at every startup, so that replies meant for an earlier process can be
/// recognized.
pub fn next_generation(dir: &DataDir) -> Result<u64, StartError> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(dir.next_generation(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))?)
}
