//! The location of the write-ahead log: a directory inside the data directory, or a link to one on another disk.
//!
//! Under `--wal-dir`, each member uses a subdirectory named after its id. This lets several members share a volume, and
//! keeps unrelated entries such as `lost+found` from being mistaken for a log.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use folkmoot_core::types::MemberId;

use super::{MEMBER, layout};
use crate::error::{IoContext, StorageError};
use crate::files;

/// Checks that the log of an existing member is in `wal_dir` if that is set. `entry` is the member's `wal`
/// entry in the data directory `root`. A log is never moved.
pub fn check(
    root: &Path,
    entry: &Path,
    wal_dir: Option<&Path>,
    member: MemberId,
) -> Result<(), StorageError> {
    let Some(wal_dir) = wal_dir else { return Ok(()) };
    let found = resolve(entry)?;
    let expected = resolve(&wal_dir.join(member.to_string()))?;
    if found == expected {
        return Ok(());
    }
    // For a `wal_dir` inside the data directory, `choose` may have kept the default location.
    if !entry.is_symlink() && expected.starts_with(resolve(root)?) {
        return Ok(());
    }
    Err(StorageError::WalElsewhere { found, expected, link: entry.to_owned() })
}

/// Returns the folder in `wal_dir` for the log of a new member, or `None` for the default location. A `wal_dir` inside
/// the data directory counts only if it is another volume: a link would break when the directory is moved.
///
/// # Errors
/// `WalInUse` if the folder is not empty.
pub fn choose(
    root: &Path,
    wal_dir: Option<&Path>,
    member: MemberId,
) -> Result<Option<PathBuf>, StorageError> {
    let Some(wal_dir) = wal_dir else { return Ok(None) };

    let root = resolve(root)?;
    let dir = resolve(&wal_dir.join(member.to_string()))?;
    if dir.starts_with(root.join(MEMBER)) {
        return Ok(None);
    }
    if dir.starts_with(&root) && device(&dir) == device(&root) {
        return Ok(None);
    }

    if layout::list(&dir)?.is_empty() { Ok(Some(dir)) } else { Err(StorageError::WalInUse { dir }) }
}

/// Creates `entry` as a directory, or as a link to `folder`.
pub fn create(entry: &Path, folder: Option<&Path>) -> Result<(), StorageError> {
    let Some(folder) = folder else { return files::create_dir(entry) };
    files::create_dir(folder)?;
    symlink(folder, entry).context("create a link", entry)?;
    files::sync_parent(entry)
}

/// Returns the device of `path`, or of its nearest ancestor that exists.
fn device(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|dir| Some(fs::metadata(dir).ok()?.dev()))
}

/// Returns the absolute path without links. Its end need not exist.
fn resolve(path: &Path) -> Result<PathBuf, StorageError> {
    let absolute = std::path::absolute(path).context("find the directory", path)?;
    let existing = absolute.ancestors().find(|dir| dir.exists()).unwrap_or(&absolute);
    let mut resolved = fs::canonicalize(existing).context("find the directory", path)?;
    resolved.extend(absolute.components().skip(existing.components().count()));
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{NEW, snapshot, start};
    use super::super::{CreateOptions, DataDir};
    use super::*;

    fn open(data: &Path, wal_dir: Option<&Path>) -> Result<DataDir, StorageError> {
        match DataDir::has_data(data)? {
            true => DataDir::open(data, wal_dir),
            false => DataDir::create(data, CreateOptions { wal_dir, ..NEW }, |_| Ok(())),
        }
    }

    fn write(data: &DataDir) {
        fs::write(data.wal_dir().join("x"), b"log").expect("write");
    }

    #[test]
    fn a_log_on_another_disk_is_found_with_and_without_the_option() {
        let dir = tempfile::tempdir().expect("temp dir");
        let data = dir.path().join("data");
        let wal = dir.path().join("wal");
        // The system creates this at the root of a volume.
        fs::create_dir_all(wal.join("lost+found")).expect("dir");
        let opened = open(&data, Some(&wal)).expect("create");
        write(&opened);
        drop(opened);
        assert_eq!(fs::read(wal.join("3e/x")).expect("is there"), b"log");
        for wal_dir in [Some(wal.as_path()), None] {
            let opened = open(&data, wal_dir).expect("open");
            assert_eq!(fs::read(opened.wal_dir().join("x")).expect("is there"), b"log");
        }
    }

    #[test]
    fn a_wal_dir_inside_the_data_directory_uses_the_default_location() {
        let dir = tempfile::tempdir().expect("temp dir");
        for wal_dir in ["wal", "member/wal"] {
            let data = dir.path().join(wal_dir.replace('/', "-"));
            let wanted = data.join(wal_dir);
            write(&open(&data, Some(&wanted)).expect("create"));
            assert_eq!(fs::read(data.join("member/wal/x")).expect("is there"), b"log");
            open(&data, Some(&wanted)).expect("open");
            assert!(!data.join("wal").exists());
        }
    }

    #[test]
    fn changing_wal_dir_is_refused_until_the_log_is_moved() {
        let dir = tempfile::tempdir().expect("temp dir");
        let data = dir.path().join("data");
        let wal = dir.path().join("wal");
        write(&open(&data, None).expect("create"));
        let error = open(&data, Some(&wal)).expect_err("the log is in the data directory");
        assert!(
            matches!(&error, StorageError::WalElsewhere { found, .. } if *found == data.join("member/wal")),
            "{error}"
        );
        // Move the log, as the error message advises.
        fs::create_dir(&wal).expect("the refusal has created nothing");
        fs::rename(data.join("member/wal"), wal.join("3e")).expect("rename");
        symlink(fs::canonicalize(wal.join("3e")).expect("is there"), data.join("member/wal")).expect("link");
        open(&data, Some(&wal)).expect("open");
        let error = open(&data, Some(&dir.path().join("other"))).expect_err("the log is elsewhere");
        assert!(matches!(error, StorageError::WalElsewhere { .. }), "{error}");
    }

    #[test]
    fn a_copy_may_write_to_the_linked_log_only_after_the_original_is_gone() {
        let dir = tempfile::tempdir().expect("temp dir");
        let [data, copy, wal] = ["data", "copy", "wal"].map(|name| dir.path().join(name));
        write(&open(&data, Some(&wal)).expect("create"));
        assert!(
            std::process::Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp").success()
        );
        let before = snapshot(dir.path());
        assert!(matches!(start(&copy), Err(StorageError::SharedFolder { .. })));
        assert_eq!(snapshot(dir.path()), before);
        start(&data).expect("the original");
        fs::remove_dir_all(data).expect("remove");
        start(&copy).expect("as after a move");
    }

    #[test]
    fn the_log_of_another_member_is_left_untouched() {
        let dir = tempfile::tempdir().expect("temp dir");
        let wal = dir.path().join("wal");
        write(&open(&dir.path().join("one"), Some(&wal)).expect("create"));
        let error = open(&dir.path().join("other"), Some(&wal)).expect_err("has the same id");
        assert!(matches!(error, StorageError::WalInUse { .. }), "{error}");
    }
}
