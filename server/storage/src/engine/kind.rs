//! The names of the engines, and the files that identify them.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use crate::error::StorageError;

/// A storage engine. The default is RocksDB, or the B-tree in a build without RocksDB.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EngineKind {
    /// RocksDB, a log-structured merge tree.
    #[cfg_attr(feature = "rocksdb", default)]
    RocksDb,
    /// redb, a copy-on-write B-tree in one file.
    #[cfg_attr(not(feature = "rocksdb"), default)]
    Btree,
    /// Ordered maps in memory. A flush writes them all to a single file.
    Memory,
}

impl EngineKind {
    /// Returns whether snapshots arrive as archives, so that the disk briefly holds their data twice.
    pub fn unpacks_snapshots(self) -> bool {
        self != Self::RocksDb
    }

    /// All engines, including those that this build lacks.
    pub const ALL: [Self; 3] = [Self::RocksDb, Self::Btree, Self::Memory];

    /// Returns the value of `--storage-engine` for this engine.
    pub fn name(self) -> &'static str {
        match self {
            Self::RocksDb => "rocksdb",
            Self::Btree => "btree",
            Self::Memory => "memory",
        }
    }

    /// Returns the name of the file that identifies this engine. The file exists only once the database is complete.
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Self::RocksDb => "CURRENT",
            Self::Btree => "rows.redb",
            Self::Memory => "rows.archive",
        }
    }

    /// Returns the engine of the database in `dir`, or `None` if there is no database.
    pub fn of_dir(dir: &Path) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| dir.join(kind.file_name()).is_file())
    }

    /// Fails with `EngineMissing` if this build lacks the engine.
    pub fn check_built(self) -> Result<(), StorageError> {
        match self {
            Self::RocksDb if !cfg!(feature = "rocksdb") => Err(StorageError::EngineMissing(self.name())),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for EngineKind {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == name);
        let kind = kind.ok_or("expected rocksdb, btree or memory")?;
        kind.check_built().map_err(|error| error.to_string())?;
        Ok(kind)
    }
}
