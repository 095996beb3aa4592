//! The data directory of one member: its lock, its identity, and its current engine.
//!
//! ```text
//! LOCK               locked while a process uses the directory
//! member/meta        format, cluster, member and disk id (`incarnation`); completed last when the member is created
//! member/boot        generation: number of the last start
//! member/forced      exists if the last start had `--force-new-cluster`
//! member/quota-alarm exists while a `NOSPACE` alarm is raised that the member clears itself
//! member/duplicate   exists once a former peer has shown that this cluster was created by mistake
//! member/scrub       position and result of the scrub; a new pass starts without it
//! member/damage      exists from the finding of damage until its repair
//! member/repaired    number of repairs, and time of the last one
//! member/peers       a copy of the member table, for a start without the database
//! member/wal/        the write-ahead log, or a link to its directory
//! member/log-mark    a position that the log has reached
//! member/db/         the engine, until `engine` names another directory
//! member/set-aside-* states that repairs have replaced
//! member/damaged-*/  files of the last unreadable database; those of a log are in member/wal/damaged-*/
//! member/tmp/        temporary files and arriving snapshots; removed at every start
//! ```
//!
//! The files are below `member/` because scripts for etcd copy and remove that folder. Unrelated entries are left
//! alone.

mod create;
mod engines;
mod layout;
mod links;
mod lock;
mod markers;
mod meta;
mod records;
mod set_aside;
#[cfg(test)]
pub(crate) mod tests;
mod wal_dir;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_core::wal::Identity;

use crate::engine::check_has_database;
use crate::error::StorageError;
use crate::files;
use crate::text::{self, Fields};
pub use create::{CreateOptions, Origin};
use engines::EngineNumber;
use lock::Lock;
pub use markers::Marker;
use meta::Meta;
pub use records::RecordFile;

const LOCK: &str = "LOCK";
const MEMBER: &str = "member";
const META: &str = "meta";
const META_TEMP: &str = "meta.new";
const GENERATION: &str = "boot";
const GENERATION_TEMP: &str = "boot.new";
const GENERATION_TITLE: &str = "folkmoot boot";
const WAL: &str = "wal";
const LOG_MARK: &str = "log-mark";
const TMP: &str = "tmp";
/// Start of the name of each temporary entry. Other entries of `tmp` may be an operator's, and are never removed.
const SCRATCH_PREFIX: &str = "scratch.";
const PERMISSION_BITS: u32 = 0o777;
/// The permissions of the group and of other users.
const OTHERS_BITS: u32 = 0o077;

/// Cluster and member that a directory belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirIdentity {
    /// Cluster id.
    pub cluster_id: ClusterId,
    /// Member id.
    pub member_id: MemberId,
}

impl From<DirIdentity> for Identity {
    fn from(identity: DirIdentity) -> Self {
        Self { cluster_id: identity.cluster_id, member_id: identity.member_id }
    }
}

/// A data directory with a member. It is locked until dropped.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    path: PathBuf,
    meta: Meta,
    engine: Mutex<EngineNumber>,
    next_temp: AtomicU64,
    lock: Lock,
}

impl DataDir {
    /// Returns whether `root` is a data directory with a member. If so, the member's identity comes from the directory
    /// instead of the settings. Changes nothing.
    ///
    /// # Errors
    /// The directory has data, but not a valid description of one member.
    pub fn has_data(root: &Path) -> Result<bool, StorageError> {
        Ok(layout::find(root)?.is_some())
    }

    /// Returns whether `root` has ever held a member, or the beginning of a restore. Changes nothing.
    ///
    /// # Errors
    /// The directory is not writable, is locked, or belongs to another program.
    pub fn was_used(root: &Path) -> Result<bool, StorageError> {
        Ok(root.exists() && Lock::take(root)?.was_used()?)
    }

    /// As [`Self::was_used`], but without taking the lock from a restore that is running.
    pub fn looks_used(root: &Path) -> bool {
        root.join(LOCK).metadata().is_ok_and(|lock| lock.len() > 0)
    }

    /// Locks the data directory `root`, and changes nothing. [`crate::CheckedStore`] checks and opens its content. If
    /// `wal_dir` is set, the log must be there.
    pub fn open(root: &Path, wal_dir: Option<&Path>) -> Result<Self, StorageError> {
        let find = || layout::find(root)?.ok_or_else(|| StorageError::NoDataDir { dir: root.to_owned() });
        // The first look keeps the lock file out of an unrelated directory. Only the second one is under the lock.
        find()?;
        let mut lock = Lock::take(root)?;
        let (path, meta) = find()?;
        lock.extend_to(&path)?;

        // A missing log is reported when it is read, so that the database can still be salvaged.
        if path.join(WAL).is_dir() {
            wal_dir::check(root, &path.join(WAL), wal_dir, meta.identity.member_id)?;
            lock.extend_to(&path.join(WAL))?;
        }

        let engine = engines::current(&path)?;
        Ok(Self::new(root, path, meta, engine, lock))
    }

    fn new(root: &Path, path: PathBuf, meta: Meta, engine: EngineNumber, lock: Lock) -> Self {
        Self {
            root: root.to_owned(),
            path,
            meta,
            engine: Mutex::new(engine),
            next_temp: AtomicU64::new(1),
            lock,
        }
    }

    /// Removes temporary files and replaced engines. The store must have been checked.
    pub(crate) fn clean_up(&mut self) -> Result<(), StorageError> {
        for link in [self.wal_dir(), self.db_dir()].iter().filter(|path| path.is_symlink()) {
            links::claim(link)?;
        }

        warn_about_permissions(&self.path);
        self.warn_about_leftovers();

        engines::remove_others(&self.path, self.engine())?;
        self.remove_scratch()?;
        files::create_dir(&self.snap_dir())?;

        self.lock.keep();
        self.lock.record_owner()
    }

    fn warn_about_leftovers(&self) {
        for path in self.set_aside_files() {
            warn_about_unused(&path);
        }
        if let Some(path) = layout::etcd_database(&self.root) {
            tracing::warn!(
                path = %path.display(),
                "etcd was started on this data directory, ignoring its database; keep etcd from starting again, and \
                 remove the file unless etcd has served clients"
            );
        }
    }

    /// Removes the member's own entries of `tmp`, and warns about all others, which may be an operator's.
    fn remove_scratch(&self) -> Result<(), StorageError> {
        let tmp = self.path.join(TMP);
        for name in layout::list(&tmp)? {
            if name.starts_with(SCRATCH_PREFIX) {
                files::remove(&tmp.join(name))?;
            } else {
                warn_about_unused(&tmp.join(name));
            }
        }
        Ok(())
    }

    fn write_meta(&self) -> Result<(), StorageError> {
        files::replace(&self.path.join(META), &self.path.join(META_TEMP), &meta::encode(self.meta))
    }

    /// Gives the files that root has created to the owner of the directory, who must be able to start the member.
    pub(crate) fn restore_owner(&self) -> Result<(), StorageError> {
        let lock = self.root.join(LOCK);
        // The data directory may be a volume of root's, in which the member owns only its folder. So the owner of that
        // folder comes first. The second round changes only the files that still belong to root.
        for owner in [&self.path, &self.root] {
            for path in [&self.path, &lock].into_iter().filter(|path| path.exists()) {
                files::give_to_owner_of(owner, path)?;
            }
        }
        Ok(())
    }

    /// Returns the folder with the member's files.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether all parts of the directory still exist. A member works on through its open files without them.
    pub fn is_in_place(&self) -> bool {
        [self.path.join(META), self.wal_dir(), self.db_dir()].iter().all(|part| part.exists())
    }

    /// Returns the cluster and the member that the directory belongs to.
    pub fn identity(&self) -> DirIdentity {
        self.meta.identity
    }

    /// Returns the disk id, a random number created with the directory. It distinguishes this disk from others on
    /// which the same member ran before or will run later. A copy of the directory has the same id.
    pub fn disk_id(&self) -> u64 {
        self.meta.disk_id
    }

    /// Returns whether a member has ever started on this directory.
    pub fn has_started(&self) -> bool {
        self.path.join(GENERATION).exists()
    }

    /// Allocates and persists the next generation: the larger of `at_least` and the previous number plus one.
    /// `at_least` comes from the clock, but the result increases even if the clock goes backwards. This matters because
    /// peers reject a process with a lower generation as stale.
    pub fn next_generation(&self, at_least: u64) -> Result<u64, StorageError> {
        let path = self.path.join(GENERATION);
        let last = match path.exists() {
            true => read_generation(&path, &text::read(&path)?).unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot read the start number, using the clock instead");
                0
            }),
            false => 0,
        };

        let generation = at_least.max(last.saturating_add(1));
        let bytes = text::encode(GENERATION_TITLE, &[(GENERATION, generation.to_string())]);
        files::replace(&path, &self.path.join(GENERATION_TEMP), &bytes)?;
        Ok(generation)
    }

    /// Returns the error for a log that is not there, with the path of its volume.
    pub(crate) fn missing_log(&self) -> StorageError {
        let path = fs::read_link(self.wal_dir()).unwrap_or_else(|_| self.wal_dir());
        StorageError::Missing { part: "write-ahead log", path }
    }

    /// Returns the file of the log mark.
    pub(crate) fn log_mark(&self) -> PathBuf {
        self.path.join(LOG_MARK)
    }

    /// Returns the directory of the write-ahead log.
    pub fn wal_dir(&self) -> PathBuf {
        self.path.join(WAL)
    }

    /// Returns the directory of the current engine.
    pub fn db_dir(&self) -> PathBuf {
        self.path.join(self.engine().to_string())
    }

    /// Returns the directory for arriving snapshots. Its content is removed at the next start.
    pub fn snap_dir(&self) -> PathBuf {
        scratch_path(&self.path, "snapshots")
    }

    /// Returns a path for temporary data, a new one for each call. The data is removed at the next start.
    pub fn temp_path(&self, purpose: &str) -> PathBuf {
        let number = self.next_temp.fetch_add(1, Ordering::Relaxed);
        scratch_path(&self.path, &format!("{purpose}-{number}"))
    }

    /// Durably installs the complete database at `staged` as the current engine, and returns its new path. `staged`
    /// must be on the same file system, for example in [`Self::snap_dir`], and must not be open. The old engine's
    /// directory stays until [`Self::remove_old_engine`] or the next start. After a crash at any point, either the old
    /// engine or the new one is current.
    ///
    /// # Errors
    /// After `NoSpace` and `SnapshotDamaged` the old engine is current, now and after a restart, and the member can
    /// continue; after `NoSpace` the staged directory is removed. After any other error it is unknown which engine
    /// the next start will find: the member must stop.
    pub fn install_engine(&self, staged: &Path) -> Result<PathBuf, StorageError> {
        let mut engine = self.engine.lock().expect("nothing panics while it is held");
        check_has_database(staged)?;

        let number = engines::next_number(&self.path, *engine);
        // The last argument is a hook that runs before each step. It has nothing to do here.
        let installed = engines::install(&self.path, staged, *engine, number, &mut |_| Ok(()));
        if let Err(StorageError::NoSpace { .. }) = installed {
            engines::discard(&self.path, staged, number);
        }
        installed?;

        *engine = number;
        Ok(self.path.join(number.to_string()))
    }

    /// Removes an engine that is no longer current. It must not be open.
    pub fn remove_old_engine(&self, old: &Path) -> Result<(), StorageError> {
        let engine = self.engine.lock().expect("nothing panics while it is held");
        if old == self.path.join(engine.to_string()) {
            return Ok(());
        }
        match old.file_name().and_then(|name| EngineNumber::from_name(name.to_str()?)) {
            Some(number) => engines::remove(&self.path, number),
            None => Ok(()),
        }
    }

    fn engine(&self) -> EngineNumber {
        *self.engine.lock().expect("nothing panics while it is held")
    }
}

fn read_generation(path: &Path, bytes: &[u8]) -> Result<u64, StorageError> {
    let mut fields = Fields::new(path, bytes, GENERATION_TITLE)?;
    let generation =
        fields.next(GENERATION)?.parse().map_err(|_| fields.damaged("start number is not a number"))?;
    fields.check()?;
    Ok(generation)
}

fn scratch_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(TMP).join(format!("{SCRATCH_PREFIX}{name}"))
}

fn warn_about_unused(path: &Path) {
    tracing::warn!(path = %path.display(), "member does not use this entry, remove it if you do not need it");
}

fn warn_about_permissions(dir: &Path) {
    let Ok(metadata) = fs::metadata(dir) else { return };
    let mode = metadata.permissions().mode() & PERMISSION_BITS;
    if mode & OTHERS_BITS != 0 {
        tracing::warn!(
            dir = %dir.display(), mode = format!("{mode:o}"),
            "data directory is accessible to other users, restrict it to mode 700"
        );
    }
}
