//! Opens and checks the data for a new member: an archive, a snapshot of etcd, either packed, or etcd's directory.

use std::fs::{File, TryLockError};
use std::io::{BufReader, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use folkmoot_core::auth::rows::{end_logins, is_auth_row};
use folkmoot_core::env::{Engine as _, Family, MemoryEngine, WriteBatch};
use folkmoot_core::mvcc::builder::KeyCounter;
use folkmoot_core::node::is_restored_row;
use folkmoot_storage::archive::{self, ArchiveHeader, ArchiveSummary};
use folkmoot_storage::etcd::{self, Import};
use folkmoot_storage::{DataDir, StorageError};

pub use super::container::scratch_file;
use super::container::unpack;
use super::content::Other;
use crate::backup::Provenance;
use crate::version::ETCD_VERSION;

const DIGEST_BYTES: u64 = 32;
/// The size of etcd's database is a multiple of this, so the remainder shows whether a digest follows it.
const ETCD_BLOCK_BYTES: u64 = 512;
/// Bytes of a `.snap` file that are searched for keys. Only etcd's list of members precedes them.
const V2_SEARCH_BYTES: u64 = 1 << 20;

/// Data that has been read once, and found valid.
#[derive(Debug)]
pub struct Source {
    pub(super) file: File,
    /// What the check of an archive has found; `None` for etcd's format.
    pub(super) archive: Option<ArchiveSummary>,
    /// The header of an archive; `None` for etcd's format.
    pub header: Option<ArchiveHeader>,
    /// Revision of the store.
    pub revision: i64,
    /// Number of live keys.
    pub key_count: u64,
    /// Size without the digest.
    pub bytes: u64,
    /// SHA-256 of these bytes.
    pub sha256: [u8; 32],
    /// Whether the file ends with this digest.
    pub has_digest: bool,
    /// A short checksum. For etcd's format, it is that of `etcdutl`.
    pub hash: u32,
    /// The version of etcd that the file names, if any.
    pub version: String,
    /// If set, the new cluster continues the one with this id, and its signed tokens stay valid.
    pub cluster_id: Option<u64>,
    /// The cluster and the time that the data comes from.
    pub provenance: Provenance,
    /// Findings that do not prevent its use.
    pub warnings: Vec<String>,
    /// The reason why only a restore with `--drop-auth` accepts it, if so.
    pub auth_fault: Option<String>,
    /// Whether it has the fence of a move.
    pub is_fenced: bool,
    /// Grows with each change of etcd's users and roles; 0 for an archive.
    pub etcd_auth_revision: u64,
    consistent_index: u64,
}

impl Source {
    /// Opens a file or a pipe. Containers are recognised by their content, and unpacked on the disk of `scratch`.
    ///
    /// # Errors
    /// The file is unreadable or damaged, or is not a snapshot. The error then names its kind.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, StorageError> {
        if path.is_dir() {
            let unknown =
                || StorageError::NoSnapshot("found a directory: pass one snapshot file in it".into());
            return Err(Other::of_dir(path).map_or_else(unknown, StorageError::from));
        }

        let file =
            File::open(path).map_err(|error| StorageError::io("open a backup archive", path, error))?;
        let file_modified_ms = modified_ms(&file);
        let (file, warnings) = unpack(file, scratch)?;

        let mut source = Self::of_file(file)?;
        source.provenance.file_modified_ms = file_modified_ms;
        source.warnings = warnings;
        Ok(source)
    }

    /// As [`Source::open`], for an open file that is not packed.
    pub fn of_file(mut file: File) -> Result<Self, StorageError> {
        let unreadable = |error| StorageError::io("read a backup", Path::new("backup"), error);
        let mut magic = Vec::new();
        file.rewind().map_err(unreadable)?;
        (&file).take(archive::HEADER_MAGIC.len() as u64).read_to_end(&mut magic).map_err(unreadable)?;
        // A file of neither format goes this way too, so that the archive's reader reports the error.
        if magic == archive::HEADER_MAGIC || !etcd::is_database(&file) {
            file.rewind().map_err(unreadable)?;
            return Self::of_archive(file);
        }

        let size = file.metadata().map_err(unreadable)?.len();
        // The size of etcd's database is a multiple of the block size, so the remainder shows whether a digest follows.
        let has_digest = size % ETCD_BLOCK_BYTES == DIGEST_BYTES;
        let bytes = if has_digest { size - DIGEST_BYTES } else { size };
        let sha256 = etcd::digest(&file, bytes).map_err(unreadable)?;
        if has_digest {
            let mut stored = [0; DIGEST_BYTES as usize];
            file.read_exact_at(&mut stored, bytes).map_err(unreadable)?;
            if stored != sha256 {
                return Err(StorageError::Etcd("checksum does not match, take another snapshot".into()));
            }
        }

        let import = Import::read(&file, None)?;
        let mut provenance = Provenance { revision: import.revision(), ..Provenance::default() };
        for member in &import.members {
            provenance.add_etcd_member(member);
        }
        Ok(Self {
            provenance,
            file,
            archive: None,
            header: None,
            revision: import.revision(),
            key_count: import.key_count(),
            bytes,
            sha256,
            has_digest,
            hash: import.file_hash,
            version: import.storage_version,
            cluster_id: None,
            warnings: Vec::new(),
            auth_fault: None,
            is_fenced: import.is_fenced,
            etcd_auth_revision: import.auth.revision,
            consistent_index: import.consistent_index,
        })
    }

    /// Reads and checks a whole archive of Folkmoot. Refuses a change file.
    fn of_archive(file: File) -> Result<Self, StorageError> {
        let mut keys = KeyCounter::default();
        let mut provenance = Provenance::default();
        let mut is_whole_store = false;
        let mut users = WriteBatch::new();

        let summary = archive::read_archive(BufReader::new(&file), |family, key, row| {
            if family == Family::Idx {
                keys.add(key, row);
            }
            if family == Family::Sys && is_auth_row(key) {
                users.put(family, key, row);
            }
            provenance.add_row(family, key, row);
            is_whole_store |= family == Family::Idx || (family == Family::Sys && !is_restored_row(key));
            Ok::<_, StorageError>(())
        })?;

        // A change file is a valid archive, but has neither the index of keys nor the members.
        if !is_whole_store {
            return Err(Other::ChangeFile.into());
        }

        provenance.cluster_id = Some(summary.header.cluster_id.0);
        provenance.revision = summary.header.revision;
        Ok(Self {
            provenance,
            file,
            archive: Some(summary),
            header: Some(summary.header),
            revision: summary.header.revision,
            key_count: keys.count,
            bytes: summary.bytes,
            sha256: summary.sha256,
            has_digest: summary.has_digest,
            hash: u32::from_be_bytes(summary.sha256[..4].try_into().expect("four bytes")),
            version: ETCD_VERSION.into(),
            cluster_id: None,
            warnings: Vec::new(),
            auth_fault: auth_fault(&users),
            is_fenced: false,
            etcd_auth_revision: 0,
            consistent_index: 0,
        })
    }

    /// Opens the data directory of a stopped etcd, and keeps etcd from starting on it. Changes nothing in it.
    ///
    /// # Errors
    /// etcd is running, or its database is damaged. Unless `ignore_log_tail` is set, also if the log may have writes
    /// that the database lacks.
    pub fn open_etcd_dir(dir: &Path, ignore_log_tail: bool) -> Result<Self, StorageError> {
        let path = dir.join("member/snap/db");
        // One accidental start of etcd leaves an empty database in a directory of Folkmoot.
        if DataDir::has_data(dir).unwrap_or(false) && !etcd::has_data(dir) {
            return Err(Other::FolkmootDir.into());
        }
        if !path.exists()
            && let Some(other) = Other::of_dir(dir)
        {
            return Err(other.into());
        }

        let file = File::open(&path).map_err(|error| {
            StorageError::Etcd(format!(
                "cannot open its database, pass etcd's --data-dir or a snapshot file: {error} path={}",
                path.display()
            ))
        })?;
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err(StorageError::Etcd(format!(
                "etcd is running, stop it or import a snapshot dir={}",
                dir.display()
            )));
        }

        let mut source = Self::of_file(file)?;
        let tail = etcd::read_log(&dir.join("member/wal"), source.consistent_index);
        source.cluster_id = tail.as_ref().ok().map(|tail| tail.cluster_id);
        source.provenance.cluster_id = source.cluster_id;
        source.provenance.file_modified_ms = modified_ms(&source.file);
        if tail.as_ref().is_ok_and(|tail| tail.has_v2_writes) || has_v2_keys(&dir.join("member/snap")) {
            source.warnings.push(
                "clients have written keys with etcd's v2 API, which are left out: move these clients to v3 first".into(),
            );
        }

        let finding = match tail {
            Ok(tail) if tail.writes.is_empty() => return Ok(source),
            Ok(tail) => format!("log is ahead of the database entries={}", tail.writes.len()),
            Err(StorageError::Etcd(reason)) => reason,
            Err(error) => error.to_string(),
        };
        if !ignore_log_tail {
            let advice = "start etcd once and import a snapshot, or accept the loss with --ignore-log-tail";
            return Err(StorageError::Etcd(format!("its last writes may be missing, {advice}: {finding}")));
        }

        // Clients that have seen the lost writes must notice a new cluster.
        source.cluster_id = None;
        source.warnings.push(format!("the last writes may be missing: {finding}"));
        Ok(source)
    }
}

/// Returns why a restore would refuse these rows of users and roles, if so.
fn auth_fault(users: &WriteBatch) -> Option<String> {
    let engine = MemoryEngine::new();
    let checked =
        engine.write(users).map_err(Into::into).and_then(|()| end_logins(&engine, &mut WriteBatch::new()));
    checked.err().map(|error| error.to_string())
}

fn modified_ms(file: &File) -> Option<i64> {
    let metadata = file.metadata().ok().filter(|metadata| metadata.is_file())?;
    let since_epoch = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    since_epoch.as_millis().try_into().ok()
}

/// Returns whether the newest `.snap` file in `dir` has keys of the v2 API, which it stores in JSON below `/1`.
fn has_v2_keys(dir: &Path) -> bool {
    let paths = dir.read_dir().into_iter().flatten().map_while(Result::ok).map(|entry| entry.path());
    let Some(newest) = paths.filter(|path| path.extension().is_some_and(|end| end == "snap")).max() else {
        return false;
    };

    let mut head = Vec::new();
    let read = File::open(newest).and_then(|file| file.take(V2_SEARCH_BYTES).read_to_end(&mut head));
    read.is_ok() && memchr::memmem::find(&head, br#""Path":"/1/"#).is_some()
}
