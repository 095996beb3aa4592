//! A member's store: its data directory, database and log, taken together.
//!
//! Missing is not new. A store is either created whole, or read and checked before its first byte changes. Every start
//! and every offline command goes through this module; see `docs/decisions/0025-data-directory-checks.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::rows::check_entry_format;
use folkmoot_core::env::{Family, WriteBatch};
use folkmoot_core::error::Fatal;
use folkmoot_core::node::{Replayed, check_log, replay};
use folkmoot_core::types::{LogIndex, MemberId};
use folkmoot_core::wal::{BatchBuilder, HardState, LogPoint, Recovered};

use crate::data_dir::{CreateOptions, DataDir};
use crate::engine::{self, Database, EngineKind, EngineOptions, write_error};
use crate::error::{DamagedPart, StorageError};
use crate::files;
use crate::wal::{ReadLog, RealDisk, Wal, WalOptions};

/// Key in [`Family::Meta`] whose value is the disk id of the directory that the database belongs to, as a
/// little-endian `u64`. Cluster and member ids cannot show that: the same flags produce the same ids again.
pub(crate) const DISK_KEY: &[u8] = b"disk";

/// Creates a store in the data directory `path`. `fill` writes the first rows.
///
/// # Errors
/// `HasData` if the directory has a member. `MemberRemoved` if it had one, and the new one would start empty. No
/// partial store is left after an error.
pub fn create(
    path: &Path,
    options: CreateOptions,
    kind: EngineKind,
    fill: impl FnOnce(&dyn Database) -> Result<(), StorageError>,
) -> Result<DataDir, StorageError> {
    DataDir::create(path, options, |dir| {
        let engine = engine::open(&dir.db_dir(), Some(kind), EngineOptions::default())?;
        fill(&*engine)?;

        // The disk id ties the database to this directory.
        let mut batch = WriteBatch::new();
        batch.put(Family::Meta, DISK_KEY, &dir.disk_id().to_le_bytes());
        engine
            .write(&batch)
            .and_then(|()| engine.flush())
            .map_err(|error| write_error(engine.path(), error))?;
        drop(engine);
        files::sync_dir(&dir.db_dir())?;

        let (mut wal, _) =
            Wal::open_on(RealDisk::new(&dir.wal_dir()), dir.identity().into(), WalOptions::default())?;
        wal.keep_mark_in(&dir.log_mark())
    })
}

/// Options for reading and opening a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreOptions {
    /// If set, the database must use this engine.
    pub kind: Option<EngineKind>,
    /// Resource limits of the engine.
    pub engine: EngineOptions,
    /// Number of applied entries to read, too, unless the member is alone. Followers that lag by fewer entries then
    /// need no snapshot.
    pub kept_entries: u64,
    /// See [`WalOptions::direct_io`].
    pub direct_io: bool,
}

/// A store whose parts are complete and belong together. No file has been changed.
pub struct CheckedStore {
    engine: Arc<dyn Database>,
    applied: Applied,
    log: ReadLog,
    options: StoreOptions,
    // Last field, so that the lock is released last.
    dir: DataDir,
}

/// A store that is open for writing.
pub struct Store {
    /// The database.
    pub engine: Arc<dyn Database>,
    /// The log, ready for appends.
    pub wal: Wal,
    /// Log entries and Raft state at the time of the check.
    pub recovered: Recovered,
    /// The data directory.
    pub dir: DataDir,
}

impl CheckedStore {
    /// Reads the store in `dir`.
    ///
    /// # Errors
    /// A part is missing, damaged, too old for the other parts, or from another directory.
    pub fn read(dir: DataDir, options: StoreOptions) -> Result<Self, StorageError> {
        let (engine, applied) = read_database(&dir, options)?;

        // Some applied entries stay in the log, so that a follower that lags needs no snapshot.
        let is_alone = applied.conf_state.voters.len() + applied.conf_state.learners.len() <= 1;
        let kept = if is_alone { 0 } else { options.kept_entries };
        let discard_through = LogIndex(applied.index.0.saturating_sub(kept));
        let log = read_log(&dir, options, discard_through)?;
        check_log(&*engine, &applied, &log.recovered).map_err(|source| inconsistent(&dir, source))?;
        Ok(Self { engine, applied, log, options, dir })
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the database. It must only be read.
    pub fn engine(&self) -> &dyn Database {
        &*self.engine
    }

    /// Returns the state at the end of the log, without writing it.
    pub fn replay(&self) -> Result<Replayed, StorageError> {
        replay(self.engine.clone(), self.recovered()).map_err(|source| inconsistent(&self.dir, source))
    }

    /// Returns the position of the last entry whose effects are in the database.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Returns the log's entries and Raft state.
    pub fn recovered(&self) -> &Recovered {
        &self.log.recovered
    }

    /// Opens the database and the log for writing, and removes temporary files.
    pub fn open(self) -> Result<Store, StorageError> {
        let Self { engine, log, options, mut dir, .. } = self;
        dir.clean_up()?;
        let engine = engine::make_writable(engine, options.engine)?;
        let (mut wal, recovered) = Wal::resume(log)?;
        wal.keep_mark_in(&dir.log_mark())?;
        Ok(Store { engine, wal, recovered, dir })
    }

    /// Lets `work` change the database of a stopped member. New files get the owner of the data directory, even if
    /// `work` fails.
    pub fn maintain<T>(
        self,
        work: impl FnOnce(&DataDir, Arc<dyn Database>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let Self { engine, log, options, mut dir, .. } = self;
        drop(log);

        let done = dir.clean_up().and_then(|()| {
            let engine = engine::make_writable(engine, options.engine)?;
            work(&dir, engine)
        });
        dir.restore_owner()?;
        done
    }
}

/// Reads the log, and checks that it is complete.
fn read_log(
    dir: &DataDir,
    options: StoreOptions,
    discard_through: LogIndex,
) -> Result<ReadLog, StorageError> {
    if !dir.wal_dir().is_dir() {
        return Err(dir.missing_log());
    }

    let log_options = WalOptions { discard_through, direct_io: options.direct_io, ..log_options(dir) };
    let log = ReadLog::in_dir(&dir.wal_dir(), dir.identity().into(), log_options)?;
    if log.recovered.tail.is_none() {
        return Err(dir.missing_log());
    }
    log.check_mark(&dir.log_mark())?;
    Ok(log)
}

fn log_options(dir: &DataDir) -> WalOptions {
    WalOptions {
        segment_bytes: crate::disk_space::DiskSpace::step_bytes(&dir.wal_dir()),
        ..WalOptions::default()
    }
}

/// Opens a store with an empty, temporary database, and leaves the damaged files as they are. If the log is damaged, it
/// is replaced in the same way, and the returned part says so.
///
/// # Errors
/// The log's directory is missing, which a repair cannot create, or the disk cannot be written.
pub fn open_placeholder(
    mut dir: DataDir,
    options: StoreOptions,
    damaged: DamagedPart,
) -> Result<(Store, DamagedPart), StorageError> {
    let intact_log = match read_log(&dir, options, LogIndex(0)) {
        Ok(log) => Some(log).filter(|_| damaged == DamagedPart::Database),
        Err(error) if error.damaged_part().is_some() && dir.wal_dir().is_dir() => None,
        Err(error) => return Err(error),
    };
    dir.clean_up()?;

    // The snapshot of the repair gets the same engine.
    let kind = EngineKind::of_dir(&dir.db_dir()).or(options.kind);
    let engine = engine::open(&dir.temp_path("database"), kind, options.engine)?;

    if let Some(log) = intact_log {
        let (mut wal, recovered) = Wal::resume(log)?;
        wal.keep_mark_in(&dir.log_mark())?;
        return Ok((Store { engine, wal, recovered, dir }, DamagedPart::Database));
    }
    let path = dir.temp_path("log");
    files::create_dir(&path)?;
    let (wal, recovered) = Wal::open_on(RealDisk::new(&path), dir.identity().into(), log_options(&dir))?;
    Ok((Store { engine, wal, recovered, dir }, DamagedPart::Log))
}

/// Replaces a damaged log by one that begins after the committed entry `start`, with a vote for the `leader` of its term.
/// Returns the folder with the old files, which is named after `found_ms`.
///
/// This is not atomic. The caller must have durably recorded that the log is damaged, and must not have it open.
pub fn replace_log(
    dir: &DataDir,
    start: LogPoint,
    leader: MemberId,
    found_ms: i64,
) -> Result<PathBuf, StorageError> {
    let old_files = dir.set_aside_log(found_ms)?;

    let mut batch = BatchBuilder::new();
    batch.push_reset(start);
    batch.push_hard_state(HardState { term: start.term, vote: leader.0, commit: start.index });
    let (mut wal, _) = Wal::open_on(RealDisk::new(&dir.wal_dir()), dir.identity().into(), log_options(dir))?;
    wal.append([&batch.finish()], true)?;
    wal.keep_mark_in(&dir.log_mark())?;
    Ok(old_files)
}

/// Reads the database of a member whose log may be incomplete, and the log if it continues the database. The result can
/// lack acknowledged writes, so it is only for a backup. Changes nothing.
///
/// # Errors
/// The database is missing or damaged.
pub fn salvage(dir: &DataDir) -> Result<(Arc<dyn Database>, Replayed), StorageError> {
    let (engine, applied) = read_database(dir, StoreOptions::default())?;
    let options = WalOptions { discard_through: applied.index, ..WalOptions::default() };
    // An unusable log is replaced by an empty one that starts at the database's position.
    let log = match ReadLog::in_dir(&dir.wal_dir(), dir.identity().into(), options) {
        Ok(log) if check_log(&*engine, &applied, &log.recovered).is_ok() => log.recovered,
        _ => {
            Recovered { start: LogPoint { index: applied.index, term: applied.term }, ..Recovered::default() }
        }
    };

    let state = replay(engine.clone(), &log).map_err(|source| inconsistent(dir, source))?;
    Ok((engine, state))
}

/// Opens the database read-only, and returns it with its applied position. Fails if it belongs to another directory, or
/// has a format that this version does not read.
fn read_database(dir: &DataDir, options: StoreOptions) -> Result<(Arc<dyn Database>, Applied), StorageError> {
    let path = dir.db_dir();
    let invalid = |source| inconsistent(dir, source);
    let engine =
        engine::open_read_only(&path, options.kind, options.engine).map_err(|error| match error {
            // The engines have many ways to reject a file's content, such as a missing family after a truncated MANIFEST.
            StorageError::Engine { path, reason } if !engine::is_system_error(&reason) => {
                StorageError::EngineDamaged { path, reason }
            }
            other => other,
        })?;
    let applied = Applied::load(&*engine).map_err(invalid)?;
    let applied = applied.ok_or_else(|| StorageError::Missing { part: "database", path: path.clone() })?;

    let disk_id = engine.get(Family::Meta, DISK_KEY).map_err(|error| invalid(error.into()))?;
    let is_own = disk_id.is_some_and(|id| id[..] == dir.disk_id().to_le_bytes());
    if applied.cluster_id != dir.identity().cluster_id || !is_own {
        return Err(StorageError::ForeignDatabase { path });
    }

    // A refusal must come before the store is opened for writing.
    check_entry_format(&*engine).map_err(invalid)?;
    Ok((engine, applied))
}

fn inconsistent(dir: &DataDir, source: Fatal) -> StorageError {
    StorageError::Inconsistent { dir: dir.path().to_owned(), source }
}
