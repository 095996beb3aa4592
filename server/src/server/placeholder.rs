//! Starts a member whose database or log is unusable, so that it can report that and be repaired.

use std::sync::Arc;

use folkmoot_core::cluster::rows;
use folkmoot_core::env::WriteBatch;
use folkmoot_core::error::Fatal;
use folkmoot_core::node::{Bootstrap, bootstrap_placeholder};
use folkmoot_storage::{DamagedPart, DataDir, EngineSlot, Store, store};

use super::store::{next_generation, store_options};
use crate::config::Config;
use crate::member::peer::KnownDisks;
use crate::member::{Damage, OpenedStore, StartError, Unreadable, saved_peers};
use crate::version::CLUSTER_VERSION;

/// Returns whether a stopped member knows others that could repair it.
pub fn is_repairable(config: &Config) -> bool {
    let has_peers = |dir| !saved_peers::read(&dir).is_empty();
    !config.force_new_cluster
        && DataDir::open(&config.data_dir, config.wal_dir.as_deref()).is_ok_and(has_peers)
}

/// Fails if the log is known to lack entries, or its replacement was interrupted.
pub fn check_log_is_trusted(dir: &DataDir) -> Result<(), Unreadable> {
    match Damage::read(dir) {
        Some(damage) if damage.is_log_lost => {
            Err(Unreadable { part: DamagedPart::Log, cause: damage.description })
        }
        _ => Ok(()),
    }
}

/// Opens the store with a database that has only the saved members.
pub fn open(config: &Config, unreadable: Unreadable) -> Result<OpenedStore, StartError> {
    let dir = DataDir::open(&config.data_dir, config.wal_dir.as_deref())?;
    let unreadable = check_log_is_trusted(&dir).err().unwrap_or(unreadable);
    let (store, part) = store::open_placeholder(dir, store_options(config), unreadable.part)?;
    let Store { dir, engine, wal, recovered } = store;

    let identity = dir.identity();
    let cluster = Bootstrap { cluster_id: identity.cluster_id, members: saved_peers::read(&dir) };
    bootstrap_placeholder(&*engine, &cluster, &recovered)?;
    // Without a version, empty members would take this one for empty too, and create a new cluster.
    let mut batch = WriteBatch::new();
    rows::put_cluster_version(&mut batch, CLUSTER_VERSION);
    engine.write(&batch).map_err(Fatal::from)?;

    Ok(OpenedStore {
        generation: next_generation(&dir)?,
        dir: Arc::new(dir),
        engine: Arc::new(EngineSlot::new(engine)),
        wal,
        recovered,
        identity,
        contacts: Vec::new(),
        disks: KnownDisks::default(),
        is_forced: false,
        restored_revision: None,
        has_bootstrapped: false,
        placeholder: Some(Unreadable { part, ..unreadable }),
    })
}
