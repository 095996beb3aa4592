//! A locked file in shared memory that lists the leases of one process (S-19, decision 44).
//!
//! The kernel releases the lock when the process and its forked children have ended, and at no other time. So an
//! unlocked file proves that nobody works under its leases any more, whatever lies between this machine and the store.
//! In every doubtful case the file is ignored, and the TTL applies.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{os, runtime};

const PREFIX: &str = "folkmoot-leases-";
/// Length of the hash that separates the files of one service from those of others.
const SCOPE_BYTES: usize = 12;
/// Most bytes that are read from a file, which is enough for thousands of names.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Age at which any service removes the file of a dead process.
const STALE_AFTER: Duration = Duration::from_secs(60 * 60);

/// The content of a file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub pid: u32,
    /// The latest lease of each job or election, by its name.
    pub leases: BTreeMap<String, i64>,
}

/// The file of this process. Dropping it removes the file, which leaves the leases to their TTL.
#[derive(Debug)]
pub(crate) struct LeaseFile {
    folder: &'static Path,
    /// Begins the file names of this process and its neighbours.
    stem: String,
    path: PathBuf,
    pid: u32,
    open: Mutex<(File, Listing)>,
}

impl LeaseFile {
    /// Creates an empty list. Processes with the same `scope` and user are neighbours.
    pub fn create(scope: &str) -> io::Result<Self> {
        let (folder, lock_domain) = os::shared_memory()?;
        let hash = Sha256::digest(format!("{lock_domain} {scope}"));
        let hash = base16ct::lower::encode_string(&hash[..SCOPE_BYTES]);
        let stem = format!("{PREFIX}{hash}-");
        let path = folder.join(format!("{stem}{:016x}", crate::unique::short_number()));

        let pid = runtime::pid();
        let open = Mutex::new((os::create_private(&path)?, Listing { pid, ..Listing::default() }));
        let created = Self { folder, stem, path, pid, open };
        {
            // Neighbours skip an empty file, so none takes this one for dead before it is locked.
            let (file, listing) = &mut *created.open.lock();
            file.try_lock()?;
            rewrite(file, listing)?;
        }
        Ok(created)
    }

    /// Replaces the lease of a job or election.
    pub fn list(&self, name: &str, lease: i64) -> io::Result<()> {
        let (file, listing) = &mut *self.open.lock();
        listing.leases.insert(name.to_owned(), lease);
        rewrite(file, listing)
    }

    /// Returns the files of the neighbours that have died.
    pub fn dead_neighbours(&self) -> Vec<(PathBuf, Listing)> {
        let read = |path: PathBuf| {
            let file = open_if_dead(&path)?;
            let mut content = Vec::new();
            file.take(FILE_BYTES_MAX).read_to_end(&mut content).ok()?;
            // A process that dies within `rewrite` leaves the end of an older list behind the new one.
            let listing =
                serde_json::Deserializer::from_slice(&content).into_iter::<Listing>().next()?.ok()?;
            Some((path, listing))
        };
        self.others(&self.stem).filter_map(read).collect()
    }

    /// Removes the old files of dead processes, whose services may never run here again.
    pub fn remove_stale(&self) {
        let age = |file: File| file.metadata().ok()?.modified().ok()?.elapsed().ok();
        let is_stale = |path: &PathBuf| open_if_dead(path).and_then(age).is_some_and(|age| age > STALE_AFTER);
        // The file of a neighbour that has just died can be as old as its leadership.
        let of_other_services = self.others(PREFIX).filter(|path| !has_stem(path, &self.stem));
        for path in of_other_services.filter(is_stale) {
            // Another process may have been quicker.
            let _ = fs::remove_file(path);
        }
    }

    fn others(&self, stem: &str) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(self.folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(move |path| has_stem(path, stem) && *path != self.path)
    }
}

impl Drop for LeaseFile {
    fn drop(&mut self) {
        // In a forked child, the file belongs to the parent.
        if self.pid != runtime::pid() {
            return;
        }
        // This process lives on, and a neighbour may have opened the file already. It must find no lease once the lock is
        // released. Truncating an open file in memory needs no space and no permission.
        let (file, _) = self.open.get_mut();
        let _ = file.set_len(0);
        let _ = fs::remove_file(&self.path);
    }
}

fn has_stem(path: &Path, stem: &str) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(stem.as_bytes()))
}

fn rewrite(file: &mut File, listing: &Listing) -> io::Result<()> {
    let content = serde_json::to_vec(listing)?;
    file.rewind()?;
    file.write_all(&content)?;
    file.set_len(content.len() as u64)
}

/// Opens a file of this user that its process has written, and no longer locks.
fn open_if_dead(path: &Path) -> Option<File> {
    let file = os::open_own(path)?;
    let is_written = file.metadata().ok()?.len() > 0;
    // Shared, so that two neighbours don't take each other for the owner.
    (is_written && file.try_lock_shared().is_ok()).then_some(file)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    fn neighbours() -> [LeaseFile; 2] {
        let scope = format!("test {}", rand::random::<u64>());
        [(); 2].map(|()| LeaseFile::create(&scope).unwrap())
    }

    /// Releases the lock, as the kernel does for a dead process.
    fn die(file: &LeaseFile) {
        file.open.lock().0.unlock().unwrap();
    }

    #[test]
    fn s_19_only_an_unlocked_file_of_the_same_scope_gives_up_its_latest_leases() {
        let [holder, neighbour] = neighbours();
        let [stranger, _] = neighbours();
        holder.list("job", i64::MAX).unwrap();
        holder.list("job", 7).unwrap();
        assert_eq!(neighbour.dead_neighbours(), []);

        die(&holder);
        let listing = Listing { pid: runtime::pid(), leases: [("job".to_owned(), 7)].into() };
        assert_eq!(neighbour.dead_neighbours(), [(holder.path.clone(), listing)]);
        assert_eq!(stranger.dead_neighbours(), []);
    }

    #[test]
    fn s_19_a_live_process_that_gives_up_its_file_leaves_no_lease_in_it() {
        let [holder, _] = neighbours();
        holder.list("job", 7).unwrap();
        let opened_earlier = File::open(&holder.path).unwrap();
        let path = holder.path.clone();

        drop(holder);
        assert_eq!(opened_earlier.metadata().unwrap().len(), 0);
        assert!(!path.exists());
    }

    #[test]
    fn s_19_a_link_or_a_damaged_file_ends_no_lease() {
        let [holder, neighbour] = neighbours();
        let target = tempfile::NamedTempFile::new().unwrap();
        fs::write(&target, r#"{"pid":1,"leases":{"job":7}}"#).unwrap();
        die(&holder);

        fs::write(&holder.path, r#"{"pid":1,"leases":{"job":7"#).unwrap();
        assert_eq!(neighbour.dead_neighbours(), []);

        fs::remove_file(&holder.path).unwrap();
        std::os::unix::fs::symlink(&target, &holder.path).unwrap();
        assert_eq!(neighbour.dead_neighbours(), []);
    }

    #[test]
    fn only_an_old_file_of_a_dead_process_is_stale() {
        let [live, dead] = neighbours();
        let [recent, _] = neighbours();
        let [stranger, _] = neighbours();
        let long_ago = std::time::SystemTime::now() - 2 * STALE_AFTER;
        for old in [&live, &dead] {
            old.open.lock().0.set_modified(long_ago).unwrap();
        }
        die(&dead);
        die(&recent);

        stranger.remove_stale();
        assert_eq!([&live, &dead, &recent].map(|file| file.path.exists()), [true, false, true]);
    }
}
