//! Interface to the storage engine: the [`Engine`] trait, with an implementation on RocksDB (storage crate) and one
//! in memory.
//!
//! The crate's other inputs need no trait: callers pass in the time as a [`crate::types::Instant64`], and randomness as
//! a seed.

use std::fmt;
use std::ops::ControlFlow;

use bytes::Bytes;

/// Column families of the engine. The modules that own the rows define their format: `mvcc::rows`, `lease::rows`,
/// `cluster::rows`, `auth::rows` and `apply::meta`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Family {
    /// All key changes in revision order; append-only until compaction.
    Rev,
    /// All versions of each key, newest first, without their values.
    Idx,
    /// Leases.
    Lease,
    /// Small cluster state: members, alarms, cluster version, users and roles.
    Sys,
    /// The position of the last applied log entry, and related metadata.
    Meta,
}

impl Family {
    /// All families, in the order in which archives store them.
    pub const ALL: [Self; 5] = [Self::Rev, Self::Idx, Self::Lease, Self::Sys, Self::Meta];

    /// Returns the family's number in batches and archives. Numbers never change.
    pub const fn number(self) -> u8 {
        match self {
            Self::Rev => 0,
            Self::Idx => 1,
            Self::Lease => 2,
            Self::Sys => 3,
            Self::Meta => 4,
        }
    }

    /// Returns the family with this number.
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.number() == number)
    }

    /// Returns the family's name on disk.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rev => "rev",
            Self::Idx => "idx",
            Self::Lease => "lease",
            Self::Sys => "sys",
            Self::Meta => "meta",
        }
    }
}

/// A storage engine read or write failed. Clients cannot trigger this error, and it stops the member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("storage engine failed: {0}")]
pub struct EngineError(pub String);

/// Tells [`Engine::scan`] how to continue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScanStep {
    /// Continue with the next row.
    Next,
    /// Continue with the first row at or after this key, which must not be before the current row.
    Seek(Vec<u8>),
    /// End the scan.
    Stop,
}

/// An ordered key-value store with one writer and many readers.
///
/// Each batch becomes visible atomically, and batches become visible in the order of their writes. After a crash the
/// engine holds a prefix of the written batches, which includes at least everything written before the last
/// [`Engine::flush`].
pub trait Engine: Send + Sync + 'static {
    /// Returns the value of a row.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Calls `visit` in key order for each row in `from..to`, with no upper bound if `to` is `None`. The scan sees a
    /// consistent view of the family.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError>;

    /// Writes a batch atomically. The batch is durable only after [`Engine::flush`].
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError>;

    /// Makes all previous writes durable.
    fn flush(&self) -> Result<(), EngineError>;

    /// Returns the space that the rows take.
    fn usage(&self) -> EngineUsage;

    /// Returns row keys, in any order, that divide a large family into parts which are worth scanning concurrently.
    fn split_points(&self, _family: Family) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Calls `task` once for each number below `count`, and returns when all calls have returned. The calls may run
    /// concurrently and in any order.
    fn run_tasks(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(task);
    }
}

/// Space used by an engine, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EngineUsage {
    /// Size on disk and in memory buffers, including obsolete rows.
    pub total_bytes: u64,
    /// Estimated size without obsolete rows.
    pub live_bytes: u64,
}

/// Row changes that are written atomically. They share one flat buffer, so adding a row does not allocate.
///
/// Layout of a record: family u8, kind u8 (0 put, 1 delete), key length u32 le, value length u32 le, key, value.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct WriteBatch {
    buf: Vec<u8>,
    count: usize,
}

/// One row change of a [`WriteBatch`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowChange<'a> {
    /// Sets the value of a row.
    Put(Family, &'a [u8], &'a [u8]),
    /// Removes a row, if it exists.
    Delete(Family, &'a [u8]),
}

const RECORD_HEADER_BYTES: usize = 10;

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Allocates memory for this many more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.buf.reserve(bytes);
    }

    /// Frees the unused capacity if the buffer is less than a third full.
    pub fn trim(&mut self) {
        if self.buf.len() < self.buf.capacity() / 3 {
            self.buf.shrink_to_fit();
        }
    }

    /// Removes all changes, and keeps the buffer.
    pub fn clear(&mut self) {
        self.buf.clear();
        self.count = 0;
    }

    /// Adds a put.
    pub fn put(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.begin_record(family, 0, key, value.len());
        self.buf.extend_from_slice(value);
    }

    /// Adds a put whose value is the concatenation of `parts`.
    pub fn put_parts(&mut self, family: Family, key: &[u8], parts: &[&[u8]]) {
        self.begin_record(family, 0, key, parts.iter().map(|part| part.len()).sum());
        for part in parts {
            self.buf.extend_from_slice(part);
        }
    }

    /// Adds a deletion.
    pub fn delete(&mut self, family: Family, key: &[u8]) {
        self.begin_record(family, 1, key, 0);
    }

    fn begin_record(&mut self, family: Family, kind: u8, key: &[u8], value_bytes: usize) {
        let length = |n: usize| u32::try_from(n).expect("rows are bounded far below 4 GiB").to_le_bytes();
        self.buf.push(family.number());
        self.buf.push(kind);
        self.buf.extend_from_slice(&length(key.len()));
        self.buf.extend_from_slice(&length(value_bytes));
        self.buf.extend_from_slice(key);
        self.count += 1;
    }

    /// Appends all changes of `other`.
    pub fn append(&mut self, other: &Self) {
        self.buf.extend_from_slice(&other.buf);
        self.count += other.count;
    }

    /// Returns the number of row changes.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the batch has no changes.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the size of the buffer in bytes.
    pub fn size_bytes(&self) -> usize {
        self.buf.len()
    }

    /// Returns the encoded changes that were added since [`Self::size_bytes`] returned `from`. Equal changes have equal
    /// bytes, so the result can be hashed.
    pub fn bytes_from(&self, from: usize) -> &[u8] {
        &self.buf[from.min(self.buf.len())..]
    }

    /// Iterates over the changes in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = RowChange<'_>> {
        let mut rest: &[u8] = &self.buf;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let length =
                |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().expect("four bytes")) as usize;
            let family = Family::from_number(rest[0]).expect("written by this type");
            let key_bytes = length(2);
            let value_bytes = length(6);
            let key = &rest[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + key_bytes];
            let value_at = RECORD_HEADER_BYTES + key_bytes;
            let change = match rest[1] {
                0 => RowChange::Put(family, key, &rest[value_at..value_at + value_bytes]),
                _ => RowChange::Delete(family, key),
            };
            rest = &rest[value_at + value_bytes..];
            Some(change)
        })
    }
}

impl fmt::Debug for WriteBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

mod memory;
pub use memory::MemoryEngine;

/// Calls `visit` for every row of a family.
pub fn for_each_row(
    engine: &dyn Engine,
    family: Family,
    mut visit: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
) -> Result<(), EngineError> {
    engine.scan(family, &[], None, &mut |key, value| match visit(key, value) {
        ControlFlow::Continue(()) => ScanStep::Next,
        ControlFlow::Break(()) => ScanStep::Stop,
    })
}
