//! This crate's errors. Failures that need different operator responses have separate variants.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use folkmoot_core::error::Fatal;
use folkmoot_core::types::ClusterId;
use folkmoot_core::wal::{ChainError, WalError};

/// The ways out if a member's data is lost.
const REPLACE: &str = "remove this member and add it again with an empty data directory, or restore a backup";

/// Returns what to do about damage that an engine reports in its own words, and nothing for other failures.
fn advice(fatal: &Fatal) -> String {
    match fatal {
        Fatal::Engine(error) if is_damage(&error.0) => format!("; {REPLACE}:"),
        _ => String::new(),
    }
}

/// An error of this crate. Messages name the path and what to do.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// The file system is full or a disk quota is used up.
    #[error("no space left on the file system, free some: cannot {action}: path={}", path.display())]
    NoSpace {
        /// The attempted action.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// A file operation failed.
    #[error("cannot {action}, check the disk and the permissions: path={}: {source}", path.display())]
    Io {
        /// The attempted action.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The write-ahead log cannot be read.
    #[error("{source}: dir={}", dir.display())]
    Log {
        /// Directory of the log.
        dir: PathBuf,
        /// Position and reason.
        source: WalError,
    },
    /// The caller tried to write a log that recovery would reject. A bug.
    #[error("refused to write an invalid log, please report this: {0}")]
    LogRules(#[from] ChainError),
    /// The caller tried to write a batch that is invalid or too large. A bug.
    #[error("refused to write a batch to the log, please report this: {reason} bytes={bytes}")]
    LogBatch {
        /// The reason.
        reason: &'static str,
        /// Size of the batch.
        bytes: usize,
    },
    /// Another process uses the directory.
    #[error(
        "data directory is in use by another process; stop it, or choose another data directory: \
         dir={} owner={owner}",
        dir.display()
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// The owning process's description of itself, read from the lock file.
        owner: String,
    },
    /// The directory was created by etcd.
    #[error(
        "data directory belongs to etcd (it has member/snap/db) and was left untouched; choose another data directory, \
         and bring the data over with 'folkmoot import': dir={}",
        dir.display()
    )]
    EtcdDir {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory is not a data directory, and a member would overwrite or remove one of its entries.
    #[error(
        "directory has an entry that a member would overwrite, and was left untouched; choose another \
         data directory or move the entry: dir={} found={found}",
        dir.display()
    )]
    ForeignDir {
        /// The directory.
        dir: PathBuf,
        /// Name of that entry.
        found: String,
    },
    /// The data directory does not exist, or has no member.
    #[error("data directory does not exist or has no member: dir={}", dir.display())]
    NoDataDir {
        /// The directory.
        dir: PathBuf,
    },
    /// A file that describes the data directory is damaged or missing.
    #[error(
        "description of the data directory is damaged; restore a backup, or remove this member and \
         add it again with an empty data directory: path={}: {reason}",
        path.display()
    )]
    MetaDamaged {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A newer version created the directory.
    #[error(
        "data directory has a format that this version does not read; start the version that \
         wrote it, or a newer one: path={} format={format} newest_readable={newest}",
        path.display()
    )]
    UnsupportedFormat {
        /// The file that contains the format number.
        path: PathBuf,
        /// The format found.
        format: u64,
        /// The newest format that this version reads.
        newest: u64,
    },
    /// A build that was never released created the directory.
    #[error(
        "data directory has a format that this version no longer reads, and nothing was changed; save a backup with \
         the version that wrote it ('folkmoot snapshot save'), and restore that with this one: path={} \
         format={format} oldest_readable={oldest}",
        path.display()
    )]
    OlderFormat {
        /// The file that contains the format number.
        path: PathBuf,
        /// The format found.
        format: u64,
        /// The oldest format that this version reads.
        oldest: u64,
    },
    /// The write-ahead log is not in the configured directory.
    #[error(
        "write-ahead log is in another directory: start with the former --wal-dir, or stop the member, move the \
         directory to {} and replace {} by a link to it: dir={}",
        expected.display(),
        link.display(),
        found.display()
    )]
    WalElsewhere {
        /// Directory of the log.
        found: PathBuf,
        /// The configured directory.
        expected: PathBuf,
        /// The data directory's `wal` entry, which either holds the log or links to it.
        link: PathBuf,
    },
    /// A part of an existing member is not there.
    #[error(
        "{part} is missing, and nothing was changed; mount its volume or put it back, otherwise {REPLACE}: path={}",
        path.display()
    )]
    Missing {
        /// Name of the part.
        part: &'static str,
        /// Its file or directory.
        path: PathBuf,
    },
    /// The log does not reach the log mark.
    #[error(
        "end of the write-ahead log is missing or was replaced, and nothing was changed; put it back, otherwise \
         {REPLACE}: segment={} mark={}",
        segment.display(),
        mark.display()
    )]
    LogIncomplete {
        /// The segment that the mark names.
        segment: PathBuf,
        /// File of the mark.
        mark: PathBuf,
    },
    /// The database cannot be read, or the log does not continue it.
    #[error("{source}{} dir={}", advice(source), dir.display())]
    Inconsistent {
        /// The member's folder.
        dir: PathBuf,
        /// The reason.
        source: Fatal,
    },
    /// The database was copied from another member, or from an earlier member with the same ids.
    #[error(
        "database comes from another data directory, and nothing was changed; put this member's files back, \
         otherwise {REPLACE}: path={}",
        path.display()
    )]
    ForeignDatabase {
        /// The engine's directory.
        path: PathBuf,
    },
    /// The directory had a member, and a start would replace it by an empty cluster.
    #[error(
        "data directory was used before, but the data in member/ is missing or its restore was interrupted; put it \
         back, restore a backup, or join a cluster with --initial-cluster-state=existing; to create an empty \
         cluster, remove the file LOCK: dir={}",
        dir.display()
    )]
    MemberRemoved {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory has the entries of `member/` at its top: it is that folder, or a copy of it.
    #[error(
        "data directory has a member's files at its top (meta, wal, db), and nothing was changed; they belong in \
         member/: if this is that folder, use its parent, otherwise move them all into an empty member/: dir={}",
        dir.display()
    )]
    MemberAtTop {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory is a copy, and one of its links leads to the files of the original.
    #[error(
        "link leads to the files of another data directory, and nothing was changed; copy the directory with cp -aL, \
         or remove the other one: link={} other={}",
        link.display(),
        other.display()
    )]
    SharedFolder {
        /// The link in this directory.
        link: PathBuf,
        /// The link in the original.
        other: PathBuf,
    },
    /// Two files claim to be the same segment of the log.
    #[error("write-ahead log has two copies of a segment; move the older one away: segment={}", segment.display())]
    DuplicateSegment {
        /// One of the files.
        segment: PathBuf,
    },
    /// A new member's log directory already holds a log from a member with the same id.
    #[error(
        "directory contains the write-ahead log of a member with the same ID, which may have writes that no backup \
         has; mount that member's data directory, or if it is lost, choose another --wal-dir: dir={}",
        dir.display()
    )]
    WalInUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The database was created by another engine.
    #[error(
        "database has another storage engine; remove --storage-engine, or run 'folkmoot convert --data-dir DIR \
         --storage-engine {expected}' first: path={} found={found} expected={expected}",
        path.display()
    )]
    WrongEngine {
        /// The engine's directory.
        path: PathBuf,
        /// The engine of the database.
        found: &'static str,
        /// The configured engine.
        expected: &'static str,
    },
    /// This program was built without the engine.
    #[error(
        "storage engine is not part of this build; use a build with default features to serve or convert the data: \
         engine={0}"
    )]
    EngineMissing(&'static str),
    /// The snapshot is a RocksDB checkpoint, but the receiver uses a different engine. The sender matches on this
    /// error's text, so the text must not change.
    #[error("snapshot has the format of another storage engine, send an archive")]
    ArchiveNeeded,
    /// The engine reported an error.
    #[error("database failed, check the disk: path={}: {reason}", path.display())]
    Engine {
        /// The engine's directory.
        path: PathBuf,
        /// The engine's message.
        reason: String,
    },
    /// The engine found damaged bytes.
    #[error(
        "database is damaged; remove this member and add it again with an empty data directory, or \
         restore a backup: path={}: {reason}",
        path.display()
    )]
    EngineDamaged {
        /// The engine's directory.
        path: PathBuf,
        /// The engine's message.
        reason: String,
    },
    /// A snapshot from another member is damaged, incomplete, or in a format that this version does not read.
    #[error(
        "snapshot is unusable and was not installed: dir={}: {reason}",
        dir.display()
    )]
    SnapshotDamaged {
        /// Directory of the received files.
        dir: PathBuf,
        /// The reason.
        reason: String,
    },
    /// A snapshot comes from a member of another cluster.
    #[error(
        "snapshot belongs to another cluster and was not installed, check the peer URLs of the \
         members: dir={} cluster={found} expected_cluster={expected}",
        dir.display()
    )]
    SnapshotForeign {
        /// Directory of the received files.
        dir: PathBuf,
        /// The cluster it comes from.
        found: ClusterId,
        /// The cluster of this member.
        expected: ClusterId,
    },
    /// The target of a restore has a member.
    #[error("data directory is not empty, it has a member's data; move that away first: dir={}", dir.display())]
    HasData {
        /// The member's folder.
        dir: PathBuf,
    },
    /// The bytes are not a valid backup archive.
    #[error("backup archive cannot be used, take another backup: {reason} offset={offset}")]
    Archive {
        /// The reason.
        reason: String,
        /// Position in bytes from the start.
        offset: u64,
    },
    /// The disk or the network failed while an archive was read. The archive may be intact.
    #[error(
        "cannot read a backup archive, check the disk or the network and retry: {reason} offset={offset}"
    )]
    ArchiveRead {
        /// The error of the reader.
        reason: String,
        /// Position in bytes from the start.
        offset: u64,
    },
    /// The file or directory is not a snapshot, or cannot be unpacked. The text names its kind and the next step.
    #[error("{0}")]
    NoSnapshot(String),
    /// The data of etcd is damaged or incomplete, or has no equivalent in a member.
    #[error("etcd's data cannot be used: {0}")]
    Etcd(String),
    /// A newer version wrote the archive.
    #[error(
        "backup archive has a format that this version does not read; use the version that wrote \
         it, or a newer one: format={format} newest_readable={newest}"
    )]
    ArchiveFormat {
        /// The format found.
        format: u32,
        /// The newest format that this version reads.
        newest: u32,
    },
    /// The caller rejected a row during a restore.
    #[error("backup archive holds a row that cannot be restored: {0}")]
    Rewrite(String),
}

/// The part of a store that a repair must replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamagedPart {
    /// The database.
    Database,
    /// The write-ahead log. The database is replaced with it, because the new log does not continue it.
    Log,
}

impl DamagedPart {
    /// Returns the part that a failure shows to be damaged; `None` if it has another cause, such as a full disk.
    pub fn of(fatal: &Fatal) -> Option<Self> {
        match fatal {
            Fatal::Engine(error) => is_damage(&error.0).then_some(Self::Database),
            Fatal::Damaged(_) => Some(Self::Database),
            Fatal::LogLost(_) => Some(Self::Log),
            Fatal::Entry(_)
            | Fatal::UnknownSchema { .. }
            | Fatal::OlderFormat { .. }
            | Fatal::NewerFormat { .. }
            | Fatal::Raft(_) => None,
        }
    }
}

impl StorageError {
    /// As [`DamagedPart::of`], for an error from the member's own files. Files of another member or release are not
    /// damaged.
    pub fn damaged_part(&self) -> Option<DamagedPart> {
        match self {
            Self::Log {
                source:
                    WalError::UnsupportedVersion { .. } | WalError::Record { .. } | WalError::WrongIdentity { .. },
                ..
            } => None,
            Self::Log { .. } | Self::LogIncomplete { .. } => Some(DamagedPart::Log),
            // If the missing file is one of the log, `open_placeholder` finds that out.
            Self::Missing { .. } | Self::EngineDamaged { .. } => Some(DamagedPart::Database),
            Self::Engine { reason, .. } | Self::SnapshotDamaged { reason, .. } => {
                is_damage(reason).then_some(DamagedPart::Database)
            }
            Self::Inconsistent { source, .. } => DamagedPart::of(source),
            _ => None,
        }
    }

    /// Wraps the I/O error from a failed file operation.
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { action, path },
            _ => Self::Io { action, path, source: Arc::new(source) },
        }
    }
}

/// Adds the attempted action and the path to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, StorageError> {
        self.map_err(|source| StorageError::io(action, path, source))
    }
}

/// Returns whether an engine's message means that stored bytes are wrong, missing or unreadable. A failed write is not
/// damage.
pub fn is_damage(message: &str) -> bool {
    const ROCKSDB: [&str; 3] = ["Corruption", "No such file", "While pread"];
    const REDB: [&str; 4] =
        ["corrupted", "invalid data", "failed to fill whole buffer", "unexpected end of file"];
    ROCKSDB.iter().chain(&REDB).any(|sign| message.contains(sign))
}
