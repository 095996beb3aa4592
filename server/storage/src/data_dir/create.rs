//! Creates a member's files in place, because the data directory or a folder in it may be a mount point.
//!
//! Until all files are durable, `meta` says that they are incomplete. Only such files are ever discarded.

use std::fs;
use std::path::Path;

use super::engines::EngineNumber;
use super::lock::Lock;
use super::meta::{self, Meta};
use super::{DataDir, DirIdentity, LOG_MARK, MEMBER, META, META_TEMP, WAL, layout, wal_dir};
use crate::error::StorageError;
use crate::files;

/// The source of a new member's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The member starts empty.
    NewCluster,
    /// The member receives the data of a running cluster.
    Join,
    /// The member is restored from a backup.
    Backup,
}

/// Options of [`DataDir::create`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CreateOptions<'a> {
    /// Cluster and member that the directory will belong to.
    pub identity: DirIdentity,
    /// The source of the data.
    pub origin: Origin,
    /// Directory for the write-ahead log, in which the member gets a folder of its own. With `None`, the log is in the
    /// data directory.
    pub wal_dir: Option<&'a Path>,
}

impl DataDir {
    /// Creates a member in `root`, which may exist and contain unrelated entries. `fill` must durably write the database
    /// and the log. Restored files get the owner of `root`.
    ///
    /// # Errors
    /// `HasData` if there is a member already. `MemberRemoved` if there was one, and the new one would start empty. No
    /// partial member is left after an error.
    pub(crate) fn create(
        root: &Path,
        options: CreateOptions,
        fill: impl FnOnce(&Self) -> Result<(), StorageError>,
    ) -> Result<Self, StorageError> {
        Self::check_vacant(root)?;

        let mut new_dirs = vec![root.join(MEMBER), root.to_owned()];
        new_dirs.retain(|dir| !dir.exists());
        files::create_dir(root)?;

        let created = Self::create_in(root, options, fill);
        if created.is_err() {
            for dir in new_dirs {
                // Directories that are not empty stay.
                let _ = fs::remove_dir(dir);
            }
        }
        created
    }

    /// Marks a directory without a member as used, so that no empty cluster starts in it while its data is missing.
    pub fn reserve(root: &Path) -> Result<(), StorageError> {
        Self::check_vacant(root)?;
        files::create_dir(root)?;
        let mut lock = Lock::take(root)?;
        // This fails if the lock file belongs to another program.
        lock.was_used()?;
        lock.keep();
        lock.record_owner()
    }

    /// Fails unless `root` is without a member's data.
    pub fn check_vacant(root: &Path) -> Result<(), StorageError> {
        match layout::find(root)? {
            Some((dir, _)) => Err(StorageError::HasData { dir }),
            None => Ok(()),
        }
    }

    /// Does the work of [`Self::create`] in an existing `root`: locks it, builds the member, and completes `meta` last.
    fn create_in(
        root: &Path,
        options: CreateOptions,
        fill: impl FnOnce(&Self) -> Result<(), StorageError>,
    ) -> Result<Self, StorageError> {
        let mut lock = Lock::take(root)?;
        // Another process may have created a member before the directory was locked.
        Self::check_vacant(root)?;
        // A used directory without a member has lost its data, so an empty cluster must not start in it.
        if lock.was_used()? && options.origin == Origin::NewCluster {
            return Err(StorageError::MemberRemoved { dir: root.to_owned() });
        }

        let path = root.join(MEMBER);
        let log = wal_dir::choose(root, options.wal_dir, options.identity.member_id)?;
        if options.origin == Origin::Backup {
            // A start after an interrupted restore must not create an empty cluster.
            lock.record_owner()?;
        }

        files::create_dir(&path)?;
        lock.extend_to(&path)?;
        let meta = Meta { identity: options.identity, disk_id: rand::random() };
        let mut dir = Self::new(root, path, meta, EngineNumber::FIRST, lock);
        // Determined before `build` creates the directories. A restore gives them to the owner of `root` below.
        let topmost_new_log_dir = log.as_deref().map(topmost_missing);

        if let Err(error) = dir.build(log.as_deref(), fill) {
            // If discarding fails, the next attempt repeats it.
            let _ = dir.discard();
            return Err(error);
        }
        dir.write_meta()?;
        dir.clean_up()?;

        if options.origin == Origin::Backup {
            dir.restore_owner()?;
            if let Some(log) = topmost_new_log_dir {
                files::give_to_owner_of(root, log)?;
            }
        }
        Ok(dir)
    }

    /// Discards an earlier attempt, marks the member as incomplete, and creates its folders for `fill`. `log` is the
    /// folder of a log on another volume.
    fn build(
        &mut self,
        log: Option<&Path>,
        fill: impl FnOnce(&Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.discard()?;
        files::replace(&self.path.join(META), &self.path.join(META_TEMP), meta::INCOMPLETE)?;

        wal_dir::create(&self.wal_dir(), log)?;
        self.lock.extend_to(&self.path.join(WAL))?;
        files::create_dir(&self.db_dir())?;
        fill(self)
    }

    /// Removes the files of an incomplete member.
    fn discard(&self) -> Result<(), StorageError> {
        for dir in [self.db_dir(), self.wal_dir()] {
            if dir.is_symlink() {
                files::remove(&dir)?;
            }
            for name in layout::list(&dir)? {
                files::remove(&dir.join(name))?;
            }
            // A mount point stays.
            let _ = fs::remove_dir(dir);
        }

        for name in [LOG_MARK, META_TEMP, META] {
            files::remove(&self.path.join(name))?;
        }
        Ok(())
    }
}

/// Returns the topmost directory that creating `dir` would create, or `dir` itself if it exists.
fn topmost_missing(dir: &Path) -> &Path {
    dir.ancestors().take_while(|ancestor| !ancestor.exists()).last().unwrap_or(dir)
}
