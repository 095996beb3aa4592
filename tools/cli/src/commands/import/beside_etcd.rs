//! An import inside etcd's data directory, where a member later finds it by itself.
//!
//! A member may ignore etcd's data only if `import` has found that very data to be no newer than its source. `import`
//! stores that finding as a receipt, so data that got here in any other way is never taken for a current import.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use folkmoot_server::{Source, etcd};

/// An import goes to this folder inside etcd's data directory, which is often the only place on a volume.
pub const IMPORTED: &str = "imported.folkmoot";
const RECEIPT: &str = "replaces-etcd";
const ETCD_DATABASE: &str = "member/snap/db";

/// Returns etcd's directory if `dir` is the place of its import, however the path is spelled.
pub fn etcd_dir_around(dir: &Path) -> Option<PathBuf> {
    let spellings = [std::path::absolute(dir), dir.canonicalize()];
    let import = spellings.into_iter().flatten().find(|path| path.ends_with(IMPORTED))?;
    import.parent().map(Path::to_owned)
}

/// Identifies the state of etcd's database, which every run of etcd changes.
#[derive(PartialEq)]
pub struct Receipt(String);

impl Receipt {
    fn of(etcd_dir: &Path) -> io::Result<Self> {
        let file = etcd_dir.join(ETCD_DATABASE).metadata()?;
        Ok(Self(format!("bytes={} modified={}.{:09}\n", file.len(), file.mtime(), file.mtime_nsec())))
    }

    /// Compares the `source` at `path` with the etcd data around `data_dir`. Returns `None` if there is no such data.
    ///
    /// # Errors
    /// etcd has later changes, is running, or can't be read.
    pub fn for_import(path: &Path, source: &Source, data_dir: &Path) -> Result<Option<Self>, String> {
        let Some(dir) = etcd_dir_around(data_dir).filter(|dir| etcd::has_data(dir)) else { return Ok(None) };
        let advice = format!("move {} away to import it anyway", dir.join("member").display());
        let unreadable =
            |error: String| format!("cannot compare the source with etcd's data: {error}; {advice}");

        let receipt = Self::of(&dir).map_err(|error| unreadable(error.to_string()))?;
        let is_same_dir =
            path.canonicalize().is_ok_and(|path| dir.canonicalize().is_ok_and(|dir| dir == path));
        if is_same_dir {
            return Ok(Some(receipt));
        }

        let ignore_log_tail = true;
        let current =
            Source::open_etcd_dir(&dir, ignore_log_tail).map_err(|error| unreadable(error.to_string()))?;
        if current.revision > source.revision || current.etcd_auth_revision > source.etcd_auth_revision {
            return Err(format!(
                "etcd has changes of keys or users that the source lacks: stop its clients and save a new snapshot, \
                 or {advice} source_revision={} etcd_revision={}",
                source.revision, current.revision
            ));
        }
        Ok(Some(receipt))
    }

    /// Stores the receipt in a finished import.
    pub fn save(&self, imported: &Path) -> io::Result<()> {
        let mut file = fs::File::create(imported.join(RECEIPT))?;
        file.write_all(self.0.as_bytes())?;
        file.sync_all()?;
        fs::File::open(imported)?.sync_all()
    }

    /// Fails unless a member may start on `imported` and ignore what is in `etcd_dir`.
    pub fn check(etcd_dir: &Path, imported: &Path) -> Result<(), String> {
        if !etcd::has_data(etcd_dir) {
            return Ok(());
        }
        let finding = match fs::read_to_string(imported.join(RECEIPT)).map(Self) {
            Ok(stored) if Self::of(etcd_dir).is_ok_and(|current| current == stored) => return Ok(()),
            Ok(_) => "etcd's data has changed since it was imported",
            Err(_) => "Folkmoot's data wasn't imported from etcd's data beside it, which may be newer",
        };
        Err(format!(
            "{finding}: move {} away to keep Folkmoot's data, or move {} away to import again, which loses all \
             writes to Folkmoot",
            etcd_dir.join("member").display(),
            imported.display()
        ))
    }
}
