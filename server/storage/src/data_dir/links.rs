//! Folders outside the data directory. A copy of the directory has the same links, and must not write through them.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::error::{IoContext, StorageError};
use crate::files;

/// File in a linked folder with the path of the link that may be used for writes.
pub(super) const CLAIM: &str = "linked-from";

/// Records `link` in the folder that it leads to. This succeeds after the data directory was moved.
///
/// # Errors
/// `SharedFolder` if another link is recorded, and still leads there.
pub(super) fn claim(link: &Path) -> Result<(), StorageError> {
    let dir = fs::canonicalize(files::parent(link)).context("find the directory", link)?;
    let own_link = dir.join(link.file_name().unwrap_or_default());
    let claim = link.join(CLAIM);
    let recorded = fs::read(&claim).unwrap_or_default();
    let recorded = Path::new(OsStr::from_bytes(&recorded));
    if recorded == own_link {
        return Ok(());
    }

    let inode = |path: &Path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let recorded_leads_here = inode(recorded) == inode(link);
    // Compare inodes, because two mounts can show the link's own directory under different paths.
    if recorded_leads_here && inode(files::parent(recorded)) != inode(&dir) {
        return Err(StorageError::SharedFolder { link: own_link, other: recorded.to_owned() });
    }

    files::replace(&claim, &claim.with_extension("new"), own_link.as_os_str().as_bytes())
}
