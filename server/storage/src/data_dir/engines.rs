//! Tracks which directory holds the current storage engine, and switches to a new one atomically.
//!
//! ```text
//! engine   names the current directory, with a checksum; if it is absent, that is `db`
//! db       the first engine
//! db.<n>   engines that came as snapshots, with ascending numbers
//! ```
//!
//! Invariants: the pointer file `engine` names the current engine. An engine is complete and durable before the pointer
//! is switched to it. A new engine never gets the number of an existing directory. So a crash leaves the old engine or
//! the new one. Another directory with such a name is removed only if an installation has marked it as disposable: it
//! may be an operator's copy.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{layout, scratch_path, warn_about_unused};
use crate::error::{IoContext, StorageError};
use crate::files;
use crate::text::{self, Fields};

/// The pointer file, which names the current engine.
pub(super) const POINTER: &str = "engine";
/// Temporary name of a new pointer file while it is being written.
pub(super) const POINTER_TEMP: &str = "engine.new";
const TITLE: &str = "folkmoot engine";
const FIRST: &str = "db";

/// Number of an engine's directory: 0 is `db`, n is `db.<n>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct EngineNumber(u64);

impl EngineNumber {
    /// The engine that is created with the data directory.
    pub const FIRST: Self = Self(0);

    /// Parses the name of an engine's directory. Returns `None` for any other name, including non-canonical numbers
    /// such as `db.01`.
    pub fn from_name(name: &str) -> Option<Self> {
        if name == FIRST {
            return Some(Self::FIRST);
        }
        let digits = name.strip_prefix(FIRST)?.strip_prefix('.')?;
        let number = Self(digits.parse().ok().filter(|number| *number > 0)?);
        (number.to_string() == name).then_some(number)
    }
}

impl fmt::Display for EngineNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str(FIRST),
            number => write!(f, "{FIRST}.{number}"),
        }
    }
}

/// Returns the current engine. Changes nothing.
pub(super) fn current(dir: &Path) -> Result<EngineNumber, StorageError> {
    let path = dir.join(POINTER);
    if !path.exists() {
        return Ok(EngineNumber::FIRST);
    }

    let bytes = text::read(&path)?;
    let mut fields = Fields::new(&path, &bytes, TITLE)?;
    let name = fields.next("directory")?;
    let number = EngineNumber::from_name(name).ok_or_else(|| fields.damaged("invalid database name"))?;
    fields.check()?;
    Ok(number)
}

/// Returns the file whose existence permits the removal of an engine, unless that engine is current.
fn disposable_marker(dir: &Path, number: EngineNumber) -> PathBuf {
    scratch_path(dir, &format!("disposable-{number}"))
}

/// Removes the engines and the pointer file that an interrupted installation has left.
pub(super) fn remove_others(dir: &Path, current: EngineNumber) -> Result<(), StorageError> {
    files::remove(&dir.join(POINTER_TEMP))?;
    for name in layout::list(dir)? {
        let Some(number) = EngineNumber::from_name(&name) else { continue };
        if number == current {
            continue;
        }
        // An installation marks its directories. One without a marker may be an operator's copy.
        if disposable_marker(dir, number).exists() {
            remove(dir, number)?;
        } else {
            warn_about_unused(&dir.join(name));
        }
    }
    Ok(())
}

/// Removes an engine that is not current.
pub(super) fn remove(dir: &Path, number: EngineNumber) -> Result<(), StorageError> {
    files::remove(&dir.join(number.to_string()))?;
    files::sync_dir(dir)?;
    files::remove(&disposable_marker(dir, number))
}

/// The steps of installing a new engine. A crash may occur between any two.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Mark the old and the new engine as disposable.
    Mark,
    /// Sync the staged files and their directory.
    SyncStaged,
    /// Rename the staged directory to `db.<n>`, which is not current yet.
    Move,
    /// Sync the rename.
    SyncMove,
    /// Write the new pointer file beside the old one, and sync it.
    WritePointer,
    /// Replace the old pointer file by the new one.
    ReplacePointer,
    /// Sync the replacement.
    SyncPointer,
}

impl Step {
    /// All steps in their order.
    #[cfg(test)]
    pub const ALL: [Self; 7] = [
        Self::Mark,
        Self::SyncStaged,
        Self::Move,
        Self::SyncMove,
        Self::WritePointer,
        Self::ReplacePointer,
        Self::SyncPointer,
    ];
}

/// Returns the first unused number after `current`.
pub(super) fn next_number(dir: &Path, current: EngineNumber) -> EngineNumber {
    let is_free = |number: &EngineNumber| fs::symlink_metadata(dir.join(number.to_string())).is_err();
    (current.0 + 1..).map(EngineNumber).find(is_free).expect("a directory has fewer entries")
}

/// Installs a staged directory as the current engine, named `db.<number>`. The `before` hook runs ahead of each step.
/// If it fails, the installation stops without undoing earlier steps.
///
/// `NoSpace` means that the pointer was not replaced. After any other error it may have been.
pub(super) fn install(
    dir: &Path,
    staged: &Path,
    old: EngineNumber,
    number: EngineNumber,
    before: &mut dyn FnMut(Step) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    before(Step::Mark)?;
    for marker in [old, number].map(|number| disposable_marker(dir, number)) {
        files::write(&marker, b"")?;
        files::sync_parent(&marker)?;
    }

    before(Step::SyncStaged)?;
    sync_all(staged)?;

    before(Step::Move)?;
    fs::rename(staged, dir.join(number.to_string())).context("rename a directory", staged)?;

    before(Step::SyncMove)?;
    files::sync_dir(dir)?;
    files::sync_parent(staged)?;

    before(Step::WritePointer)?;
    let pointer = dir.join(POINTER);
    let temp = dir.join(POINTER_TEMP);
    files::write(&temp, &text::encode(TITLE, &[("directory", number.to_string())]))?;

    before(Step::ReplacePointer)?;
    fs::rename(&temp, &pointer).context("rename a file", &pointer)?;

    before(Step::SyncPointer)?;
    // If this sync fails, the member could find either engine after a restart. So never return `NoSpace` here, because
    // the caller would assume that the old engine is still current.
    fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(|source| StorageError::Io {
        action: "sync a directory",
        path: dir.to_owned(),
        source: Arc::new(source),
    })
}

/// Syncs every file of a directory, then the directory. Engines have no subdirectories.
fn sync_all(dir: &Path) -> Result<(), StorageError> {
    for entry in fs::read_dir(dir).context("list a directory", dir)? {
        let path = entry.context("list a directory", dir)?.path();
        fs::File::open(&path).and_then(|file| file.sync_all()).context("sync a file", &path)?;
    }
    files::sync_dir(dir)
}

/// Deletes the files left by an [`install`] that failed before replacing the pointer. Anything that cannot be deleted
/// now is removed at the next startup.
pub(super) fn discard(dir: &Path, staged: &Path, number: EngineNumber) {
    for path in [staged, &dir.join(number.to_string()), &dir.join(POINTER_TEMP)] {
        // Errors are ignored: the caller reports why the installation failed.
        let _ = files::remove(path);
    }
}
