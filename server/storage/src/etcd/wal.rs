//! Finds the writes in etcd's log that its database lacks. etcd commits the database only every 100 ms.
//!
//! A segment consists of frames: a little-endian u64, a [`Record`], and padding. The low 56 bits are the record's
//! length, and the next three that of the padding. A zero ends the segment.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::{Buf as _, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::refused;
use crate::error::{IoContext as _, StorageError};

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CRC_SEED: i64 = 4;
const SNAPSHOT: i64 = 5;

/// Length of each number in a segment's name.
const NAME_DIGITS: usize = 16;

/// Number of low bits of a frame's first word that hold the length of its record.
const LENGTH_BITS: u32 = 56;
const LENGTH_MASK: u64 = (1 << LENGTH_BITS) - 1;
const PADDING_MASK: u64 = 0b111;
/// Field number of the header of an `InternalRaftRequest`.
const HEADER_FIELD: u32 = 100;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// CRC-32C of the data of all records so far.
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

#[derive(Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    member_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

#[derive(Message)]
struct Entry {
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// A request of etcd's v2 API. The keys of clients are below `/1`, and etcd's own below `/0`.
#[derive(Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
}

impl V2Request {
    fn writes_a_key(&self) -> bool {
        matches!(&*self.method, "PUT" | "POST") && self.path.starts_with("/1/")
    }
}

/// The part of a log that is ahead of the database.
#[derive(Debug, Default)]
pub struct LogTail {
    /// Id of etcd's cluster.
    pub cluster_id: u64,
    /// Indexes of the entries and snapshots that can change keys, leases or users.
    pub writes: BTreeSet<u64>,
    /// Whether any entry writes a key of the v2 API. The database never has such keys.
    pub has_v2_writes: bool,
    crc: Option<u32>,
}

/// Returns whether `name` is that of a segment of etcd's log. Unlike Folkmoot's, it has two numbers.
pub fn is_segment(name: &str) -> bool {
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(sequence, index)| sequence.len() == NAME_DIGITS && index.len() == NAME_DIGITS)
}

/// Reads the segments in `dir`. `applied` is the index of the database.
///
/// # Errors
/// The log is missing or damaged.
pub fn read_log(dir: &Path, applied: u64) -> Result<LogTail, StorageError> {
    let paths = dir.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let paths: BTreeSet<_> = paths.context("read etcd's log", dir)?;

    let mut tail = LogTail::default();
    for path in
        paths.iter().filter(|path| path.file_name().is_some_and(|name| is_segment(&name.to_string_lossy())))
    {
        let segment = std::fs::read(path).context("read etcd's log", path)?;
        tail.add_segment(segment.into(), applied)
            .ok_or_else(|| refused(format!("log is damaged file={}", path.display())))?;
    }

    // Only a segment's metadata record sets the cluster id.
    if tail.cluster_id == 0 {
        Err(refused(format!("log is missing dir={}", dir.display())))
    } else {
        Ok(tail)
    }
}

impl LogTail {
    /// Adds the next segment. Returns `None` if it is damaged.
    pub fn add_segment(&mut self, mut bytes: Bytes, applied: u64) -> Option<()> {
        // A frame begins with a word that holds the lengths of its record and of its padding. etcd preallocates
        // segments, so a word of zero ends the records.
        while let Ok(frame @ 1..) = bytes.try_get_u64_le() {
            let length = (frame & LENGTH_MASK) as usize;
            let padding = ((frame >> LENGTH_BITS) & PADDING_MASK) as usize;
            let padded = bytes.get(..length + padding)?;
            let record = Record::decode(&padded[..length]).ok()?;
            bytes.advance(length + padding);

            self.check_crc(&record)?;
            self.add_record(record, applied)?;
        }
        Some(())
    }

    /// Returns `None` unless the record's checksum continues that of the previous record. A log begins with a seed.
    fn check_crc(&mut self, record: &Record) -> Option<()> {
        let before = match self.crc.replace(record.crc) {
            Some(before) => before,
            None if record.kind == CRC_SEED => record.crc,
            None => return None,
        };
        (crc32c::crc32c_append(before, &record.data) == record.crc).then_some(())
    }

    /// Records the cluster id, or the index of a snapshot or write after `applied`. Returns `None` if the record cannot
    /// be decoded.
    fn add_record(&mut self, record: Record, applied: u64) -> Option<()> {
        match record.kind {
            METADATA => self.cluster_id = Metadata::decode(record.data).ok()?.cluster_id,
            SNAPSHOT => {
                let index = Snapshot::decode(record.data).ok()?.index;
                if index > applied {
                    self.writes.insert(index);
                }
            }
            ENTRY => {
                let Entry { index, data } = Entry::decode(record.data).ok()?;
                self.has_v2_writes |=
                    V2Request::decode(&data[..]).is_ok_and(|request| request.writes_a_key());

                // The entry of a later leader replaces those from its index on.
                self.writes.split_off(&index);
                if index > applied && is_write(&data) {
                    self.writes.insert(index);
                }
            }
            _ => {}
        }
        Some(())
    }
}

/// Returns whether an entry is an `InternalRaftRequest` that can change keys, leases or users. Only the field numbers
/// are read; other entries lack its header.
fn is_write(mut request: &[u8]) -> bool {
    let mut has_header = false;
    let mut has_write = false;
    while let Ok((tag, wire_type)) = decode_key(&mut request)
        && skip_field(wire_type, tag, &mut request, DecodeContext::default()).is_ok()
    {
        has_header |= tag == HEADER_FIELD;
        has_write |= is_write_field(tag);
    }
    has_header && has_write
}

/// Returns whether this field of an `InternalRaftRequest` holds a request that can change keys, leases or users.
fn is_write_field(tag: u32) -> bool {
    // Put, delete, transaction, compaction, lease grant and lease revocation.
    let changes_store = matches!(tag, 4..=9);
    // Enable and disable.
    let switches_auth = matches!(tag, 1000 | 1011);
    // Add, delete, change the password, grant and revoke a role.
    let changes_user = matches!(tag, 1100 | 1101 | 1103..=1105);
    // Add, delete, grant and revoke a permission.
    let changes_role = matches!(tag, 1200 | 1201 | 1203 | 1204);
    changes_store || switches_auth || changes_user || changes_role
}
