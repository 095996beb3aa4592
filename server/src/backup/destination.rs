//! The places that hold backups. All calls block, and must not run on an asynchronous runtime.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::History;
use crate::config::BackupUrl;

/// Bytes between two syncs. A larger sync would delay those of the log, if both share a disk.
const SYNC_BYTES: u64 = 1 << 20;
/// A file that is being written has random characters between these two parts of its name.
const PARTIAL_PREFIX: &str = "upload-";
const PARTIAL_SUFFIX: &str = ".part";
const PARTIAL_RANDOM_CHARS: usize = 16;
/// A partial file without a write for this long was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
const OWNER_ONLY_DIR_MODE: u32 = 0o700;

/// The kind of the errors of a destination that is overloaded or unreachable.
pub(super) const OUTAGE: io::ErrorKind = io::ErrorKind::ResourceBusy;

/// Stores objects under paths with at most one folder.
pub(super) trait Destination: Send + Sync {
    /// Returns the paths and sizes of the objects.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;

    /// Stores an object of this many `bytes` durably. It appears whole or not at all, even if several members store it
    /// at the same time.
    fn put(&self, path: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()>;

    /// Opens an object.
    fn get(&self, path: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Fails unless an object exists. Reads none of it.
    fn check_exists(&self, path: &str) -> io::Result<()>;

    /// Deletes an object, if it exists.
    fn delete(&self, path: &str) -> io::Result<()>;

    /// Deletes the remains of uploads into `folder` that a crash has interrupted.
    fn delete_abandoned(&self, _folder: &str) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the destination at a URL, without accessing it.
pub(super) fn at(url: &BackupUrl) -> io::Result<Box<dyn Destination>> {
    match url {
        BackupUrl::Directory(root) => Ok(Box::new(Directory(root.clone()))),
        #[cfg(feature = "s3")]
        BackupUrl::S3 { bucket, prefix } => Ok(Box::new(super::s3::Bucket::new(bucket, prefix)?)),
        #[cfg(not(feature = "s3"))]
        BackupUrl::S3 { .. } => Err(io::Error::other("this build lacks S3: build it with the feature s3")),
    }
}

struct Directory(PathBuf);

/// Converts the error `NotFound` to `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Lists a directory, which may be missing. Skips entries that vanish meanwhile, and names that are not UTF-8.
fn entries(dir: &Path) -> io::Result<Vec<(String, fs::Metadata)>> {
    let mut all = Vec::new();
    for entry in if_found(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        let Some(metadata) = if_found(entry.metadata())? else { continue };
        if let Ok(name) = entry.file_name().into_string() {
            all.push((name, metadata));
        }
    }
    Ok(all)
}

/// Creates a directory and its parents durably.
fn create_dir(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent() else { return Ok(()) };
    if dir.is_dir() {
        return Ok(());
    }

    create_dir(parent)?;
    DirBuilder::new().mode(OWNER_ONLY_DIR_MODE).recursive(true).create(dir)?;
    // The new directory's entry is part of its parent.
    File::open(parent)?.sync_all()
}

impl Destination for Directory {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let mut all = Vec::new();
        for (name, metadata) in entries(&self.0)? {
            if History::is_name(&name) && !metadata.is_file() {
                let files = entries(&self.0.join(&name))?.into_iter();
                all.extend(files.map(|(file, metadata)| (format!("{name}/{file}"), metadata.len())));
            } else {
                all.push((name, metadata.len()));
            }
        }
        Ok(all)
    }

    fn put(&self, path: &str, content: &mut dyn Read, _: u64) -> io::Result<()> {
        let path = self.0.join(path);
        let folder = path.parent().unwrap_or(&self.0);
        create_dir(folder)?;

        // Members that stop together upload the same object. Each needs its own file, or one would publish the half
        // that another has written.
        let mut builder = tempfile::Builder::new();
        builder.prefix(PARTIAL_PREFIX).rand_bytes(PARTIAL_RANDOM_CHARS).suffix(PARTIAL_SUFFIX);
        let (mut file, partial) = builder.tempfile_in(folder)?.into_parts();
        while io::copy(&mut (&mut *content).take(SYNC_BYTES), &mut file)? > 0 {
            file.sync_data()?;
        }

        partial.persist(&path)?;
        File::open(folder)?.sync_all()
    }

    fn get(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(File::open(self.0.join(path))?))
    }

    fn check_exists(&self, path: &str) -> io::Result<()> {
        self.get(path).map(drop)
    }

    fn delete(&self, path: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.0.join(path))).map(drop)
    }

    fn delete_abandoned(&self, folder: &str) -> io::Result<()> {
        for (name, metadata) in entries(&self.0.join(folder))? {
            let is_partial = name.starts_with(PARTIAL_PREFIX) && name.ends_with(PARTIAL_SUFFIX);
            if is_partial && metadata.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
                self.delete(&format!("{folder}/{name}"))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty reader that calls a function when it is read.
    struct Interruption<F>(F);

    impl<F: FnMut()> Read for Interruption<F> {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            (self.0)();
            Ok(0)
        }
    }

    #[test]
    fn overlapping_uploads_of_one_object_each_publish_it_whole() {
        let slow = b"from the first member";
        let quick = b"from another";

        for written_bytes in 0..=slow.len() {
            let root = tempfile::tempdir().unwrap();
            let directory = Directory(root.path().into());
            let stored = || fs::read(root.path().join("object")).unwrap();
            let overtake = Interruption(|| {
                directory.put("object", &mut &quick[..], quick.len() as u64).unwrap();
                assert_eq!(stored(), quick);
            });

            let (head, tail) = slow.split_at(written_bytes);
            directory.put("object", &mut head.chain(overtake).chain(tail), slow.len() as u64).unwrap();

            assert_eq!(stored(), slow);
            assert_eq!(directory.list().unwrap().len(), 1);
        }
    }
}
