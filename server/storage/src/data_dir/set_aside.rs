//! Keeps the states that repairs replace. A majority can be wrong, and the replaced state is then the only good copy.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use folkmoot_core::wal::LogPoint;

use super::{DataDir, layout};
use crate::archive::{ArchiveHeader, RowSource, write_archive};
use crate::error::{IoContext, StorageError};
use crate::files;

/// Number of files. Further repairs overwrite the last one, so that a series of repairs never displaces the state from
/// before it.
const FILES_MAX: usize = 3;
/// Begins the name of a folder with damaged files. The time at which the damage was found follows.
const DAMAGED_PREFIX: &str = "damaged-";

impl DataDir {
    /// Durably saves `rows` in the format of `snapshot save`, and returns the file's path. `wrap` wraps the new file in
    /// a writer, which can abort the copy by returning an error.
    ///
    /// # Errors
    /// The rows cannot be read, or the file cannot be written. No partial file is left.
    pub fn set_aside<W: Write>(
        &self,
        rows: &dyn RowSource,
        wrap: impl FnOnce(File) -> io::Result<W>,
    ) -> Result<PathBuf, StorageError> {
        // Once all files exist, the last one is overwritten, so that the oldest states stay.
        let free = (1..FILES_MAX).find(|number| !self.set_aside_path(*number).exists());
        let path = self.set_aside_path(free.unwrap_or(FILES_MAX));
        let temp = self.temp_path("set-aside");

        let saved = self.save_rows(rows, &temp, wrap);
        let renamed = saved.and_then(|()| fs::rename(&temp, &path).context("rename a file", &path));
        if let Err(error) = renamed {
            // If the removal fails, the next start removes the file.
            let _ = files::remove(&temp);
            return Err(error);
        }

        files::sync_parent(&path)?;
        Ok(path)
    }

    /// Keeps the files of a database whose rows cannot be read, and returns their new folder. The database stays.
    pub fn set_aside_database_files(&self, found_ms: i64) -> Result<PathBuf, StorageError> {
        link_files(&self.db_dir(), &self.path, found_ms)
    }

    /// Moves all files of the log into a folder, and returns it. Can be repeated after a crash.
    pub(crate) fn set_aside_log(&self, found_ms: i64) -> Result<PathBuf, StorageError> {
        let wal_dir = self.wal_dir();
        let folder = link_files(&wal_dir, &wal_dir, found_ms)?;
        for name in layout::list(&folder)?.iter().filter(|name| *name != super::links::CLAIM) {
            files::remove(&wal_dir.join(name))?;
        }
        files::sync_dir(&wal_dir)?;
        Ok(folder)
    }

    /// Returns the existing files of [`Self::set_aside`].
    pub(super) fn set_aside_files(&self) -> impl Iterator<Item = PathBuf> {
        (1..=FILES_MAX).map(|number| self.set_aside_path(number)).filter(|path| path.exists())
    }

    fn set_aside_path(&self, number: usize) -> PathBuf {
        self.path.join(format!("set-aside-{number}.db"))
    }

    /// Writes an archive of `rows`, followed by its digest, to the new file `path`, and syncs it.
    fn save_rows<W: Write>(
        &self,
        rows: &dyn RowSource,
        path: &Path,
        wrap: impl FnOnce(File) -> io::Result<W>,
    ) -> Result<(), StorageError> {
        let applied =
            rows.applied().map_err(|source| StorageError::Inconsistent { dir: self.path.clone(), source })?;
        let header = ArchiveHeader {
            cluster_id: applied.cluster_id,
            member_id: self.identity().member_id,
            revision: applied.revision,
            applied: LogPoint { index: applied.index, term: applied.term },
        };

        let file = File::options().write(true).create_new(true).mode(files::FILE_MODE).open(path);
        let file = file.context("create a file", path)?;
        let mut out = BufWriter::new(file.try_clone().and_then(wrap).context("write a file", path)?);
        let summary = write_archive(rows, &mut out, &header)?;
        out.write_all(&summary.sha256).and_then(|()| out.flush()).context("write a file", path)?;
        file.sync_all().context("sync a file", path)
    }
}

/// Links the files of `source` into a folder in `parent`, which needs no free space and reads none of them. Removes the
/// folders of earlier damage.
fn link_files(source: &Path, parent: &Path, found_ms: i64) -> Result<PathBuf, StorageError> {
    for name in layout::list(parent)? {
        let time_ms = name.strip_prefix(DAMAGED_PREFIX).and_then(|time| time.parse::<i64>().ok());
        if time_ms.is_some_and(|time_ms| time_ms != found_ms) {
            files::remove(&parent.join(name))?;
        }
    }

    let folder = parent.join(format!("{DAMAGED_PREFIX}{found_ms}"));
    files::create_dir(&folder)?;
    for name in layout::list(source)? {
        let original = source.join(&name);
        let link = folder.join(&name);
        if original.is_file() && !link.exists() {
            fs::hard_link(&original, &link).context("link a file", &original)?;
        }
    }
    files::sync_dir(&folder)?;
    Ok(folder)
}

#[cfg(test)]
mod tests {
    use folkmoot_core::node::{Bootstrap, bootstrap};
    use folkmoot_core::types::ClusterId;

    use super::*;
    use crate::archive::verify_archive;
    use crate::data_dir::tests::{snapshot, start};
    use crate::engine::{self, EngineKind, EngineOptions};

    #[test]
    fn the_first_states_and_the_last_are_kept_and_a_full_disk_changes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let dir = start(root.path()).unwrap();
        let engine = engine::open(&dir.db_dir(), Some(EngineKind::Memory), EngineOptions::default()).unwrap();
        for id in 1..=5 {
            bootstrap(&*engine, &Bootstrap { cluster_id: ClusterId(id), members: Vec::new() }).unwrap();
            dir.set_aside(&*engine.view(), Ok).unwrap();
        }

        let before = snapshot(root.path());
        let full_disk = |_| Ok(io::Cursor::new([0_u8; 16]));
        dir.set_aside(&*engine.view(), full_disk).unwrap_err();
        assert_eq!(snapshot(root.path()), before);

        drop(engine);
        drop(dir);
        let restarted = start(root.path()).unwrap();
        let read = |path| verify_archive(io::BufReader::new(File::open(path).unwrap())).unwrap();
        let kept = Vec::from_iter(restarted.set_aside_files().map(read));
        assert!(kept.iter().all(|archive| archive.has_digest));
        assert_eq!(Vec::from_iter(kept.iter().map(|archive| archive.header.cluster_id.0)), [1, 2, 5]);
    }
}
