//! The files of a cache directory, which configurations and service instances share. It has one folder for each cluster.
//!
//! A file is replaced atomically, so several processes may share the directory, and only its owner can read it.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Length of the hash in the name of a file, in hexadecimal digits.
pub(super) const NAME_HASH_CHARS: usize = 16;

/// Writes the file `name` in a cluster's folder, atomically and durably.
pub(super) fn write(dir: &Path, cluster_id: u64, name: &str, content: &[u8]) -> io::Result<()> {
    let folder = dir.join(format!("{cluster_id:x}"));
    fs::create_dir_all(&folder)?;

    let mut file = tempfile::NamedTempFile::with_suffix_in(".new", &folder)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(folder.join(name))?;
    // Windows cannot open a directory as a file.
    if cfg!(unix) { fs::File::open(folder)?.sync_all() } else { Ok(()) }
}

/// Returns the paths of the files with this name, in the folders of all clusters.
pub(super) fn find(dir: &Path, name: &str) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir)?.flatten().map(|folder| folder.path().join(name));
    Ok(paths.filter(|path| path.exists()).collect())
}

/// Reads a file. Refuses a pipe or a device, which could block the reader for ever.
pub(super) fn read(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > bytes_max as u64 {
        return Err(io::Error::other(format!("expected a regular file of at most {bytes_max} bytes")));
    }
    fs::read(path)
}
