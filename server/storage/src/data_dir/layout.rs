//! Finds a member's files in a data directory, without changing anything.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::engines::EngineNumber;
use super::meta::{self, Meta};
use super::{LOG_MARK, MEMBER, META, META_TEMP, WAL};
use crate::engine::EngineKind;
use crate::error::StorageError;
use crate::text;

/// Created by the file system at the root of a volume.
const LOST_AND_FOUND: &str = "lost+found";

/// Returns the folder with the member's files, and its `meta`. Returns `None` only if the directory has no trace of a
/// complete member.
pub(super) fn find(root: &Path) -> Result<Option<(PathBuf, Meta)>, StorageError> {
    let folder = root.join(MEMBER);
    if has(root, META)? {
        // Older formats had the file here. Reading it reports them with their number.
        meta::read(&root.join(META))?;
        return Err(StorageError::MemberAtTop { dir: root.to_owned() });
    }

    // Even a failed start of etcd creates its database, so the member's own description counts first.
    let has_etcd_files = etcd_database(root).is_some();
    if has(&folder, META)? {
        let path = folder.join(META);
        let bytes = text::read(&path)?;
        if bytes != meta::INCOMPLETE {
            return Ok(Some((folder, meta::decode(&path, &bytes)?)));
        }
    } else if has(&folder, LOG_MARK)? || !(has_etcd_files || is_unused(&folder)?) {
        // The folder has a member's data, but no `meta`.
        return Err(lost(&folder));
    }

    // The names of etcd's log segments end like ours.
    let has_own_log = !has_etcd_files && (has_log(root) || has_log(&root.join(WAL)));
    if has_own_log || has_database(root)? {
        return Err(lost(root));
    }
    if has_etcd_files {
        return Err(StorageError::EtcdDir { dir: root.to_owned() });
    }
    Ok(None)
}

fn has(dir: &Path, wanted: &str) -> Result<bool, StorageError> {
    Ok(list(dir)?.iter().any(|name| name == wanted))
}

/// Returns whether `dir` has a log segment. A directory that cannot be listed has none.
fn has_log(dir: &Path) -> bool {
    list(dir).is_ok_and(|names| names.iter().any(|name| name.ends_with(".wal")))
}

/// Returns whether `dir` has an engine's directory with a database in it.
fn has_database(dir: &Path) -> Result<bool, StorageError> {
    let is_database = |name: &String| {
        EngineNumber::from_name(name).is_some() && EngineKind::of_dir(&dir.join(name)).is_some()
    };
    Ok(list(dir)?.iter().any(is_database))
}

/// Returns the error for a member's data in `dir` that lacks its `meta`.
fn lost(dir: &Path) -> StorageError {
    StorageError::Missing { part: "description of the member", path: dir.join(META) }
}

/// Returns the path of etcd's database, if the directory has one.
pub(super) fn etcd_database(root: &Path) -> Option<PathBuf> {
    Some(root.join(MEMBER).join("snap/db")).filter(|path| path.exists())
}

/// Returns whether `folder` has no data. It may have empty directories, such as mount points.
fn is_unused(folder: &Path) -> Result<bool, StorageError> {
    let is_empty_dir = |path: PathBuf| !path.is_symlink() && list(&path).is_ok_and(|names| names.is_empty());
    Ok(list(folder)?.iter().all(|name| name == META_TEMP || is_empty_dir(folder.join(name))))
}

/// Returns the names in a directory, except `lost+found`. A directory that does not exist has none.
pub(super) fn list(dir: &Path) -> Result<Vec<String>, StorageError> {
    let names = fs::read_dir(dir).and_then(|entries| {
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<Result<Vec<_>, _>>()
    });
    match names {
        Ok(names) => Ok(names.into_iter().filter(|name| name != LOST_AND_FOUND).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(StorageError::io("list a directory", dir, error)),
    }
}
