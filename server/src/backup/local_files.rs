//! Checks the files on a member's machine on which its backups depend.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::Result;
use super::envelope::Key;
use super::threads::in_time;
use crate::config::{BackupUrl, Backups, ConfigError};

/// The variable that names the authorities of a bucket.
pub(crate) const CA_BUNDLE: &str = "AWS_CA_BUNDLE";
/// A destination that hangs must not keep a member from starting.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the file of [`CA_BUNDLE`], if the destination uses one.
pub(crate) fn ca_bundle(settings: &Backups) -> Option<PathBuf> {
    let is_bucket = matches!(settings.url(), Ok(Some(BackupUrl::S3 { .. })));
    std::env::var_os(CA_BUNDLE).filter(|path| is_bucket && !path.is_empty()).map(PathBuf::from)
}

/// Identifies a key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyDigest([u8; 32]);

impl KeyDigest {
    pub(super) fn of(key: &Key) -> Self {
        Self(Sha256::digest(key.0.as_slice()).into())
    }
}

/// Fails unless the file has the key that is in use.
pub(crate) fn check_key(path: &Path, in_use: KeyDigest) -> Result<()> {
    if KeyDigest::of(&Key::load(path)?) == in_use {
        return Ok(());
    }

    let advice = "put the old key back; to change the key, restart each member and run folkmoot backup now";
    let file = path.display();
    Err(format!("backups are encrypted with another key than this file has: {advice}; file={file}").into())
}

/// Refuses backups, or their key, inside the data directory: its loss is the case for which they exist.
pub(crate) fn check_outside(settings: &Backups, data_dir: &Path) -> std::result::Result<(), ConfigError> {
    let directory = match settings.url()? {
        None => return Ok(()),
        Some(BackupUrl::Directory(directory)) => Some(directory),
        Some(BackupUrl::S3 { .. }) => None,
    };

    let data_dir = resolved(data_dir);
    for (flag, path) in [("--backup-to", directory), ("--backup-key-file", settings.key_file.clone())] {
        let Some(path) = path else { continue };
        let path = in_time(RESOLVE_TIME_MAX, move || Ok(resolved(&path)));
        // A path that cannot be resolved in time passes: a destination that hangs must not prevent the start.
        if path.is_ok_and(|path| path.starts_with(&data_dir)) {
            return Err(ConfigError(format!(
                "{flag} is inside the data directory, and would be lost with it: move it to another disk; data-dir={}",
                data_dir.display()
            )));
        }
    }
    Ok(())
}

/// Returns an absolute path without links. Unlike for `canonicalize`, its end need not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let mut result = std::env::current_dir().unwrap_or_default();
    for component in path.components() {
        if component == Component::ParentDir {
            result.pop();
        } else {
            result.push(component);
            result = result.canonicalize().unwrap_or(result);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_place_inside_the_data_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(dir.path(), dir.path().join("link")).unwrap();
        let inside = ["data", "data/a/b", "link/data/a", "other/../data/./a"];
        let outside = ["", "data2", "data/../a", "link/a"];

        for data_dir in ["data", "link/data/"].map(|name| dir.path().join(name)) {
            for name in inside.iter().chain(&outside) {
                let path = dir.path().join(name);
                let as_destination =
                    Backups { to: format!("file://{}", path.display()), ..Backups::default() };
                let as_key = Backups { to: "s3://bucket".into(), key_file: Some(path), ..Backups::default() };
                for settings in [as_destination, as_key] {
                    assert_eq!(
                        check_outside(&settings, &data_dir).is_err(),
                        inside.contains(name),
                        "{settings:?}"
                    );
                }
            }
        }
    }
}
