//! The data directory: JSON files that are replaced atomically.
//!
//! Each environment has a directory of its own, with the same layout, in `environments/NAME`.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tempfile::NamedTempFile;
use tokio::sync::Mutex;

use crate::error::{Error, Result};

/// Bytes of the hash of a name that become the name of its file.
const NAME_HASH_BYTES: usize = 16;
const ENVIRONMENTS: &str = "environments";
const SERVICES: &str = "services-1";

#[derive(Clone)]
pub struct DataDir {
    /// One journal for each namespace.
    pub views: Arc<Folder>,
    /// One file for each local service.
    pub services: Arc<Folder>,
    /// The checks and the maintenance of the node.
    pub node: Arc<Folder>,
    /// How long no agent had used the directory before this one.
    pub downtime: Option<Duration>,
    lock: Arc<File>,
}

impl DataDir {
    /// Creates the directory of an environment below `root` if necessary, and locks it. Fails if another process uses it.
    pub fn open(root: &Path, environment: Option<&str>) -> Result<Self> {
        let path = environment.map_or(root.to_owned(), |name| root.join(ENVIRONMENTS).join(name));
        warn_of_other_registrations(root, &path);

        let folder = |name| {
            create_folder(&path.join(name))?;
            io::Result::Ok(Arc::new(Folder { path: path.join(name), writer: Mutex::new(()) }))
        };
        let open = || {
            // The names carry the version of the format.
            let views = folder("views-2")?;
            let services = folder(SERVICES)?;
            let node = folder("node-1")?;

            let lock = File::options().create(true).append(true).open(path.join("LOCK"))?;
            lock.try_lock().map_err(|_| io::Error::other("another process uses it"))?;
            // A running agent keeps touching this file, in `mark_use`.
            let downtime = lock.metadata()?.modified()?.elapsed().ok();
            io::Result::Ok(Self { views, services, node, downtime, lock: Arc::new(lock) })
        };
        open().map_err(|error| Error::internal(format!("cannot open --data-dir: {error}; path={path:?}")))
    }

    /// Records that an agent runs, for the `downtime` of the next one. A failure only makes that time look longer.
    pub async fn mark_use(&self) {
        let lock = self.lock.clone();
        let _ = tokio::task::spawn_blocking(move || lock.set_modified(SystemTime::now())).await;
    }
}

/// Reports the registrations that stay behind after the agent's environment has changed.
fn warn_of_other_registrations(root: &Path, own: &Path) {
    let environments = fs::read_dir(root.join(ENVIRONMENTS)).into_iter().flatten().flatten();
    for other in environments.map(|entry| entry.path()).chain([root.to_owned()]).filter(|other| other != own)
    {
        let path = other.join(SERVICES);
        let count = json_files(&path).unwrap_or_default().len();
        if count > 0 {
            tracing::warn!(
                count,
                ?path,
                "saved registrations belong to another environment, and aren't restored"
            );
        }
    }
}

/// Creates a folder unless it exists. Writers call this too, because a cleanup can remove it while the agent runs.
pub fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Creates a temporary file that only its owner can read, because the headers of a check can contain credentials. Its
/// name is fixed, so that it replaces the one that a crash has left.
pub fn create_draft(folder: &Path, name: impl AsRef<OsStr>) -> io::Result<NamedTempFile> {
    let _ = fs::remove_file(folder.join(name.as_ref()));
    tempfile::Builder::new().prefix(&name).rand_bytes(0).tempfile_in(folder)
}

/// A folder of the data directory. It runs one write at a time.
pub struct Folder {
    pub path: PathBuf,
    writer: Mutex<()>,
}

impl Folder {
    /// Returns the file of a name, which may come from a client.
    pub fn file(&self, name: &str) -> PathBuf {
        let hash = base16ct::lower::encode_string(&Sha256::digest(name)[..NAME_HASH_BYTES]);
        self.path.join(hash + ".json")
    }

    /// Writes a file durably, or deletes it if `content` returns `None`. Calls `content` only after all earlier writes,
    /// so the newest state is written last. The write also completes if the future is dropped.
    pub fn write<T: Serialize, C: FnOnce() -> Option<T> + Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        content: C,
    ) -> impl Future<Output = Result<()>> + use<T, C> {
        let folder = self.clone();
        let path = self.file(name);
        let task = tokio::spawn(async move {
            let _guard = folder.writer.lock().await;
            let writer = folder.clone();
            let written = tokio::task::spawn_blocking(move || writer.replace(&path, content())).await?;
            written.inspect_err(
                |error| tracing::warn!(%error, path = ?folder.path, "cannot write to --data-dir"),
            )
        });

        async {
            let written = task.await.unwrap_or_else(|error| Err(error.into()));
            written
                .map_err(|error| Error::internal(format!("cannot write to the agent's --data-dir: {error}")))
        }
    }

    /// Replaces a file atomically with the JSON of `content`, or deletes it for `None`, and syncs the folder.
    fn replace(&self, path: &Path, content: Option<impl Serialize>) -> io::Result<()> {
        create_folder(&self.path)?;

        if let Some(content) = content {
            // After a start, all registrations are saved again. New ones must not wait for thousands of syncs.
            let bytes = serde_json::to_vec(&content)?;
            if has_content(path, &bytes) {
                return Ok(());
            }

            let (mut file, draft) = create_draft(&self.path, "draft")?.into_parts();
            file.write_all(&bytes)?;
            file.sync_data()?;
            draft.persist(path)?;
        } else if path.try_exists()? {
            fs::remove_file(path)?;
        }

        File::open(&self.path)?.sync_all()
    }
}

fn has_content(path: &Path, bytes: &[u8]) -> bool {
    let has_same_length = fs::metadata(path).is_ok_and(|file| file.len() == bytes.len() as u64);
    has_same_length && fs::read(path).is_ok_and(|old| old == bytes)
}

/// Reads a file that the agent has written. A damaged one counts as missing, so that the agent still starts.
pub fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    match File::open(path).and_then(|file| Ok(serde_json::from_reader(BufReader::new(file))?)) {
        Ok(content) => Some(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(error = %error.kind(), ?path, "damaged file skipped");
            None
        }
    }
}

/// Returns the `*.json` files of a directory, sorted, without hidden ones.
pub fn json_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries
        .map_err(|error| Error::internal(format!("cannot list files: {error}; path={directory:?}")))?;

    let is_json = |name: &str| name.ends_with(".json") && !name.starts_with('.');
    let mut paths: Vec<_> = entries
        .iter()
        .filter(|entry| is_json(&entry.file_name().to_string_lossy()))
        .map(fs::DirEntry::path)
        .collect();
    // Opening a pipe would block. A broken link stays, so that it is reported.
    paths.retain(|path| path.is_file() || !path.exists());
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_succeed_after_the_folders_were_removed() {
        let root = tempfile::tempdir().unwrap();
        let disk = DataDir::open(root.path(), None).unwrap();
        let path = disk.services.file("a");

        for content in [Some(1), None] {
            fs::remove_dir_all(root.path()).unwrap();
            disk.services.replace(&path, content).unwrap();
            assert_eq!(read::<i32>(&path), content);
        }
    }

    #[test]
    fn a_write_keeps_the_stored_name_and_replaces_the_draft_of_a_crash() {
        let root = tempfile::tempdir().unwrap();
        let services = DataDir::open(root.path(), None).unwrap().services;
        fs::write(services.path.join("draft"), "half").unwrap();

        services.replace(&services.file("abc"), Some(1)).unwrap();

        let files = fs::read_dir(&services.path).unwrap();
        let names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
        assert_eq!(names, ["ba7816bf8f01cfea414140de5dae2223.json"]);
    }
}
