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

/// The ids of member and cluster, or the index and the term of a snapshot.
#[derive(Message)]
struct Pair {
    #[prost(uint64, tag = "1")]
    first: u64,
    #[prost(uint64, tag = "2")]
    second: u64,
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

/// Reads the segments in `dir`. `applied` is the index of the database.
///
/// # Errors
/// The log is missing or damaged.
pub fn read_log(dir: &Path, applied: u64) -> Result<LogTail, StorageError> {
    let paths = dir.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let paths: BTreeSet<_> = paths.context("read etcd's log", dir)?;
    let mut tail = LogTail::default();
    for path in paths.iter().filter(|path| path.extension().is_some_and(|end| end == "wal")) {
        let segment = std::fs::read(path).context("read etcd's log", path)?;
        tail.add_segment(segment.into(), applied)
            .ok_or_else(|| refused(format!("log is damaged file={}", path.display())))?;
    }
    if tail.cluster_id == 0 {
        Err(refused(format!("log is missing dir={}", dir.display())))
    } else {
        Ok(tail)
    }
}

impl LogTail {
    /// Adds the next segment. Returns `None` if it is damaged.
    pub fn add_segment(&mut self, mut bytes: Bytes, applied: u64) -> Option<()> {
        while let Ok(frame @ 1..) = bytes.try_get_u64_le() {
            let length = (frame << 8 >> 8) as usize;
            let padding = (frame >> 56 & 7) as usize;
            let Record { kind, crc, data } =
                Record::decode(&bytes.get(..length + padding)?[..length]).ok()?;
            bytes.advance(length + padding);
            let before = self.crc.replace(crc).or((kind == CRC_SEED).then_some(crc))?;
            if crc32c::crc32c_append(before, &data) != crc {
                return None;
            }
            match kind {
                METADATA => self.cluster_id = Pair::decode(data).ok()?.second,
                SNAPSHOT => {
                    self.writes.extend(Some(Pair::decode(data).ok()?.first).filter(|index| *index > applied))
                }
                ENTRY => {
                    let Entry { index, data } = Entry::decode(data).ok()?;
                    self.has_v2_writes |= V2Request::decode(&data[..]).is_ok_and(|one| one.writes_a_key());
                    // The entry of a later leader replaces those from its index on.
                    self.writes.split_off(&index);
                    self.writes.extend((index > applied && is_write(&data)).then_some(index));
                }
                _ => {}
            }
        }
        Some(())
    }
}

/// Checks the field numbers of an `InternalRaftRequest`. Other entries lack its header, the field 100.
fn is_write(mut request: &[u8]) -> bool {
    let mut has_header = false;
    let mut has_write = false;
    while let Ok((tag, wire_type)) = decode_key(&mut request)
        && skip_field(wire_type, tag, &mut request, DecodeContext::default()).is_ok()
    {
        has_header |= tag == 100;
        has_write |=
            matches!(tag, 4..=9 | 1000 | 1011 | 1100 | 1101 | 1103..=1105 | 1200 | 1201 | 1203 | 1204);
    }
    has_header && has_write
}
