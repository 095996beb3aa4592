//! Opens and checks the data for a new member: an archive, a snapshot of etcd, either in gzip, or etcd's directory.

use std::fs::{File, TryLockError};
use std::io::{self, BufReader, Read as _, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use folkmoot_core::env::Family;
use folkmoot_core::mvcc::builder::KeyCounter;
use folkmoot_storage::StorageError;
use folkmoot_storage::archive::{self, ArchiveHeader};
use folkmoot_storage::etcd::{self, Import};

use crate::version::ETCD_VERSION;

const DIGEST_BYTES: u64 = 32;

/// Data that has been read once, and found valid.
#[derive(Debug)]
pub struct Source {
    pub(super) file: File,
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
    /// Findings that do not prevent its use.
    pub warnings: Vec<String>,
    /// Whether it has the fence of a move.
    pub is_fenced: bool,
    consistent_index: u64,
}

/// Returns a file without a name on the disk of `near`, which need not exist. `/tmp` may be small, or in memory.
pub fn scratch_file(near: &Path) -> io::Result<File> {
    tempfile::tempfile_in(near.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new(".")))
}

impl Source {
    /// Opens a file. One in gzip is unpacked on the disk of `scratch`.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn open(path: &Path, scratch: &Path) -> Result<Self, StorageError> {
        let open = || {
            let (file, mut magic) = (File::open(path)?, [0; 2]);
            file.read_at(&mut magic, 0)?;
            if magic != [0x1f, 0x8b] {
                return Ok(file);
            }
            let mut plain = scratch_file(scratch)?;
            io::copy(&mut flate2::read::MultiGzDecoder::new(file), &mut plain).map(|_| plain)
        };
        Self::of_file(open().map_err(|error: io::Error| match error.raw_os_error() {
            Some(_) => StorageError::io("open a backup archive", path, error),
            None => StorageError::Archive { reason: format!("gzip: {error}"), offset: 0 },
        })?)
    }

    /// As [`Source::open`], for an open file that is not in gzip.
    pub fn of_file(mut file: File) -> Result<Self, StorageError> {
        let unreadable = |error| StorageError::io("read a backup", Path::new("backup"), error);
        let mut magic = Vec::new();
        file.rewind().and_then(|()| (&file).take(8).read_to_end(&mut magic)).map_err(unreadable)?;
        if magic == archive::HEADER_MAGIC || !etcd::is_database(&file) {
            file.rewind().map_err(unreadable)?;
            return Self::of_archive(file);
        }
        let size = file.metadata().map_err(unreadable)?.len();
        let (has_digest, mut stored) = (size % 512 == DIGEST_BYTES, [0; 32]);
        let bytes = if has_digest { size - DIGEST_BYTES } else { size };
        let sha256 = etcd::digest(&file, bytes).map_err(unreadable)?;
        if has_digest
            && file.read_exact_at(&mut stored, bytes).map(|()| stored != sha256).map_err(unreadable)?
        {
            return Err(StorageError::Etcd("checksum does not match, take another snapshot".into()));
        }
        let import = Import::read(&file, None)?;
        Ok(Self {
            file,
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
            is_fenced: import.is_fenced,
            consistent_index: import.consistent_index,
        })
    }

    fn of_archive(file: File) -> Result<Self, StorageError> {
        let mut keys = KeyCounter::default();
        let summary = archive::read_archive(BufReader::new(&file), |family, key, row| {
            if family == Family::Idx {
                keys.add(key, row);
            }
            Ok::<_, StorageError>(())
        })?;
        Ok(Self {
            file,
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
            is_fenced: false,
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
        let file = File::open(&path).map_err(|error| {
            StorageError::Etcd(format!(
                "cannot open its database, pass etcd's --data-dir: {error} path={}",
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
