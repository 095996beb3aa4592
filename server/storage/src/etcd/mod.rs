//! Reads and writes the files of etcd 3.4 to 3.7 (decision 39).
//!
//! A snapshot is a bbolt database, followed by its SHA-256. Numbers in its buckets are big-endian.
//!
//! | bucket | key → value |
//! |---|---|
//! | `key` | revision, with `t` for a deletion → `mvccpb.KeyValue` |
//! | `lease` | id → [`Lease`] |
//! | `auth` | `authEnabled` → one byte; `authRevision` → u64 |
//! | `authUsers`, `authRoles` | name → `authpb.User`, `authpb.Role` |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` → revision; `consistent_index`, `term` → u64; `storageVersion` |
//! | `alarm`, `cluster`, `members`, `members_removed` | describe the old cluster, and are left out |

mod bolt;
mod export;
mod import;
mod wal;

pub use bolt::is_database;
pub use export::export;
pub use import::Import;
pub use wal::{LogTail, is_segment, read_log};

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use sha2::{Digest as _, Sha256};

use crate::error::StorageError;

/// The member id in the alarm `CORRUPT` that fences a store.
pub const FENCE: u64 = folkmoot_core::cluster::Alarm::FENCE.member.0;

/// The buckets that describe a cluster, and not its data.
const CLUSTER_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];
/// Size of one read for [`digest`].
const READ_BYTES: usize = 256 << 10;

/// A lease in etcd's database.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Lease {
    /// The id, which may be negative.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted time, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// Seconds left at the last checkpoint; 0 without one.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// Returns whether the directory `dir` has data of etcd, even among the files of a member.
///
/// The empty database that etcd leaves when it fails to start on a member's directory doesn't count. A database that
/// cannot be read does.
pub fn has_data(dir: &Path) -> bool {
    let mut log = dir.join("member/wal").read_dir().into_iter().flatten().map_while(Result::ok);
    let has_log = log.any(|entry| is_segment(&entry.file_name().to_string_lossy()));
    let database = dir.join("member/snap/db");
    has_log || (database.exists() && !File::open(database).is_ok_and(is_empty_database))
}

/// Returns whether a database has no bucket but `meta`, which is all that etcd creates before it reads its log.
fn is_empty_database(file: File) -> bool {
    let mut only_meta =
        |name: &[u8], _: &[u8]| if name == b"meta" { Ok(()) } else { Err(refused("has data")) };
    bolt::Reader::open(file).and_then(|mut reader| reader.buckets(&mut only_meta)).is_ok()
}

/// Returns the SHA-256 of the first `bytes` of a file.
pub fn digest(file: &File, bytes: u64) -> std::io::Result<[u8; 32]> {
    let mut digest = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    for offset in (0..bytes).step_by(buffer.len()) {
        // Shortens the buffer only for the last piece.
        buffer.truncate((bytes - offset) as usize);
        file.read_exact_at(&mut buffer, offset)?;
        digest.update(&buffer);
    }
    Ok(digest.finalize().into())
}

fn refused(reason: impl ToString) -> StorageError {
    StorageError::Etcd(reason.to_string())
}
