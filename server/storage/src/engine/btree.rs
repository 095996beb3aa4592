//! The B-tree engine, on redb: one file with one table per column family.
//!
//! A write is a commit without a sync, and a flush is a durable commit. After a crash, redb rolls back to the last
//! flush.
//!
//! redb verifies its page checksums only when the file is opened. To detect later corruption, each stored value ends
//! with a CRC-32C of the key and the value (a little-endian `u32`), which is verified on every read.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use folkmoot_core::env::{Engine, EngineError, EngineUsage, Family, RowChange, ScanStep, WriteBatch};
use parking_lot::Mutex;
use redb::{
    CompactionMode, Durability, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _,
    ReadableTableMetadata as _, TableDefinition,
};

use super::overlay::Overlay;
use super::{
    Database, EMPTY_BYTES, EngineKind, EngineOptions, SPARE_BYTES, ViewCount, in_batches, no_space,
    write_error,
};
use crate::archive::RowSource;
use crate::disk_space::DiskSpace;
use crate::error::{IoContext, StorageError};
use crate::files;

/// Temporary name of a database file while it is being built.
const NEW_FILE: &str = "rows.new";
const PAGE_BYTES: u64 = 4096;
/// How long a defragmentation in place waits for running reads.
const READERS_TIMEOUT: Duration = Duration::from_secs(1);
const READERS_POLL_PAUSE: Duration = Duration::from_millis(1);
/// Pages are at least half full, so data takes up to this many times its size.
const PAGE_OVERHEAD_FACTOR: u64 = 2;
/// Unit of a file's number of blocks.
const STAT_BLOCK_BYTES: u64 = 512;

type Slice = &'static [u8];
type PerFamily<T> = [T; Family::ALL.len()];

/// A database in a B-tree.
pub struct BtreeEngine {
    path: PathBuf,
    cache_bytes: usize,
    /// The last commit. Readers share it, so that a get needs no transaction of its own. `None` during a
    /// defragmentation in place, and after one that left the database unreadable.
    current: ArcSwapOption<Commit>,
    /// Held during each write, flush or defragmentation. If a failure makes further writes unsafe, the error is stored
    /// here, and all later commits return it.
    writing: Mutex<Result<(), EngineError>>,
    /// Size of all keys and values.
    live_bytes: PerFamily<AtomicU64>,
    /// Upper estimate of the size of the cached pages not yet written to disk, in bytes.
    dirty_bytes: AtomicU64,
    views: ViewCount,
}

/// A read-only snapshot of all tables as of one commit.
struct Commit {
    tables: Vec<ReadOnlyTable<Slice, Slice>>,
    // Last field, so that the tables are closed first.
    db: Arc<redb::Database>,
}

fn table(family: Family) -> TableDefinition<'static, Slice, Slice> {
    TableDefinition::new(family.name())
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), value).to_le_bytes()
}

/// Verifies and removes the checksum of a stored value.
fn verified<'a>(key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], EngineError> {
    match stored.split_last_chunk() {
        Some((value, sum)) if *sum == checksum(key, value) => Ok(value),
        _ => Err(EngineError("Corruption: row does not match its checksum".into())),
    }
}

/// Converts a redb error. A disk-full error is reworded so that `is_no_space` does not match it and callers do not
/// retry: after any I/O error, redb must be reopened.
fn failed(error: impl Into<redb::Error>) -> EngineError {
    let error = EngineError(error.into().to_string());
    if super::is_no_space(&error) {
        return EngineError(
            "disk became full during a write: free some space, then start the member again".into(),
        );
    }
    error
}

/// Reports a panic as damage. redb trusts the offsets in a page that it reads after the file was opened.
fn catch_bad_page<T>(work: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    let bad_page = |_| Err(EngineError("Corruption: a page cannot be decoded".into()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(bad_page)
}

/// Commits a batch. Returns the net change in the total size of keys and values, in bytes.
fn commit(
    db: &redb::Database,
    batch: &WriteBatch,
    durability: Durability,
) -> Result<PerFamily<i64>, EngineError> {
    let mut txn = db.begin_write().map_err(failed)?;
    // Quick repair also enables two-phase commit. With that, redb reports a damaged commit instead of silently rolling
    // back to an earlier flush.
    txn.set_quick_repair(matches!(durability, Durability::Immediate));
    txn.set_durability(durability).map_err(failed)?;

    let tables = Family::ALL.into_iter().map(|family| txn.open_table(table(family)));
    let mut tables = tables.collect::<Result<Vec<_>, _>>().map_err(failed)?;

    let mut growth = [0; Family::ALL.len()];
    let mut stored = Vec::new();
    for change in batch.iter() {
        let (RowChange::Put(family, key, _) | RowChange::Delete(family, key)) = change;
        let table = &mut tables[family as usize];
        let growth = &mut growth[family as usize];

        let old = match change {
            RowChange::Put(_, _, value) => {
                value.clone_into(&mut stored);
                stored.extend(checksum(key, value));
                *growth += (key.len() + stored.len()) as i64;
                table.insert(key, stored.as_slice())
            }
            RowChange::Delete(..) => table.remove(key),
        };
        if let Some(old) = old.map_err(failed)? {
            *growth -= (key.len() + old.value().len()) as i64;
        }
    }

    // The tables borrow the transaction, which the commit consumes.
    drop(tables);
    txn.commit().map_err(failed)?;
    Ok(growth)
}

/// Creates a durable file with these rows at `path`.
fn create(
    path: &Path,
    cache_bytes: usize,
    rows: Option<&dyn RowSource>,
) -> Result<redb::Database, EngineError> {
    let db = redb::Builder::new().set_cache_size(cache_bytes).create(path).map_err(failed)?;
    if let Some(rows) = rows {
        in_batches(rows, |batch| commit(&db, batch, Durability::None).map(drop))?;
    }
    // An empty durable commit also makes all earlier commits durable.
    commit(&db, &WriteBatch::new(), Durability::Immediate)?;
    Ok(db)
}

impl Commit {
    /// Opens all tables as of the newest commit.
    fn last(db: Arc<redb::Database>) -> Result<Arc<Self>, EngineError> {
        let txn = db.begin_read().map_err(failed)?;
        let tables = Family::ALL.into_iter().map(|family| txn.open_table(table(family)));
        Ok(Arc::new(Self { tables: tables.collect::<Result<_, _>>().map_err(failed)?, db }))
    }

    /// Returns the size of the keys and values of each family.
    fn live_bytes(&self) -> Result<PerFamily<AtomicU64>, EngineError> {
        let mut family_bytes = PerFamily::<AtomicU64>::default();
        for (bytes, table) in family_bytes.iter_mut().zip(&self.tables) {
            *bytes = table.stats().map_err(failed)?.stored_bytes().into();
        }
        Ok(family_bytes)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let seek = |from: &[u8]| self.tables[family as usize].range(from..).map_err(failed);
        let mut rows = seek(from)?;
        while let Some((key, stored)) = rows.next().transpose().map_err(failed)? {
            let key = key.value();
            let value = verified(key, stored.value())?;
            if to.is_some_and(|to| key >= to) {
                break;
            }
            match visit(key, value) {
                ScanStep::Next => {}
                ScanStep::Seek(target) => rows = seek(&target)?,
                ScanStep::Stop => break,
            }
        }
        Ok(())
    }
}

impl BtreeEngine {
    /// Opens and verifies the database in the directory `path`, or creates one.
    pub fn open(path: &Path, options: EngineOptions) -> Result<Self, StorageError> {
        let file = path.join(EngineKind::Btree.file_name());
        let new = path.join(NEW_FILE);
        let cache_bytes = options.block_cache_bytes;
        let unusable = |error| write_error(path, error);

        files::remove(&new)?;
        if !file.exists() {
            drop(create(&new, cache_bytes, None).map_err(unusable)?);
            fs::rename(&new, &file).context("rename a file", &file)?;
            files::sync_dir(path)?;
        }

        Self::open_with(path, cache_bytes, |builder| builder.open(&file))
    }

    /// Opens and verifies the existing database in the directory `path` without changing it.
    pub fn open_read_only(path: &Path, options: EngineOptions) -> Result<Self, StorageError> {
        let file = path.join(EngineKind::Btree.file_name());
        if fs::metadata(&file).is_ok_and(|file| file.len() == 0) {
            return Err(StorageError::Missing { part: "content of the database", path: file });
        }
        let overlay = Overlay::open(&file).context("open the database", &file)?;
        let open = |builder: &redb::Builder| builder.create_with_backend(overlay);
        catch_bad_page(|| Ok(Self::open_with(path, options.block_cache_bytes, open)))
            .map_err(|error| write_error(path, error))?
    }

    /// Opens the file through `open`, with a check of its integrity.
    fn open_with(
        path: &Path,
        cache_bytes: usize,
        open: impl FnOnce(&redb::Builder) -> Result<redb::Database, redb::DatabaseError>,
    ) -> Result<Self, StorageError> {
        let file = path.join(EngineKind::Btree.file_name());
        let unusable = |error| write_error(path, error);

        let db = open(redb::Builder::new().set_cache_size(cache_bytes).set_check_integrity_on_open(true));
        let db = db.map_err(|error| match error.into() {
            redb::Error::Corrupted(reason) => StorageError::EngineDamaged { path: file, reason },
            other => unusable(failed(other)),
        })?;

        let current = Commit::last(Arc::new(db)).map_err(unusable)?;
        Ok(Self {
            path: path.to_owned(),
            cache_bytes,
            live_bytes: current.live_bytes().map_err(unusable)?,
            current: ArcSwapOption::new(Some(current)),
            writing: Mutex::new(Ok(())),
            dirty_bytes: AtomicU64::new(0),
            views: ViewCount::default(),
        })
    }

    fn file(&self) -> PathBuf {
        self.path.join(EngineKind::Btree.file_name())
    }

    fn disk_space(&self) -> Result<DiskSpace, EngineError> {
        DiskSpace::of(&self.path).map_err(|error| EngineError(error.to_string()))
    }

    /// Commits a batch, updates the sizes, and makes the commit visible to readers.
    fn commit(&self, batch: &WriteBatch, durability: Durability) -> Result<(), EngineError> {
        let writing = self.writing.lock();
        // The lock holds the error of an earlier failure that has made further writes unsafe.
        writing.clone()?;
        let db = Arc::clone(&self.current.load_full().ok_or_else(closed)?.db);

        let growths = catch_bad_page(|| commit(&db, batch, durability))?;
        for (bytes, growth) in self.live_bytes.iter().zip(growths) {
            // The addition wraps, so a negative growth subtracts.
            bytes.fetch_add(growth.cast_unsigned(), Relaxed);
        }
        self.current.store(Some(Commit::last(db)?));
        Ok(())
    }

    /// Returns the last commit. Waits for the end of a defragmentation in place.
    fn last_commit(&self) -> Result<Arc<Commit>, EngineError> {
        if let Some(commit) = self.current.load_full() {
            return Ok(commit);
        }
        let _writing = self.writing.lock();
        self.current.load_full().ok_or_else(closed)
    }

    /// Estimates the disk space for a batch. Besides its data, each changed row may cause a page of its table to be
    /// copied, except for new revisions, which are appended.
    fn bytes_for(&self, batch: &WriteBatch) -> u64 {
        let mut copied = PerFamily::<u64>::default();
        for change in batch.iter() {
            match change {
                RowChange::Put(Family::Rev, ..) => {}
                RowChange::Put(family, ..) | RowChange::Delete(family, _) => {
                    copied[family as usize] += PAGE_BYTES
                }
            }
        }

        let mut bytes = PAGE_OVERHEAD_FACTOR * batch.size_bytes() as u64;
        for (copied_bytes, live_bytes) in copied.into_iter().zip(&self.live_bytes) {
            let table_bytes = PAGE_OVERHEAD_FACTOR * live_bytes.load(Relaxed);
            bytes += copied_bytes.min(table_bytes);
        }
        bytes
    }

    /// Returns whether the unflushed pages and a batch need half of the free disk space, while the pages still fit.
    fn must_flush_early(&self, free_bytes: u64, batch_bytes: u64) -> bool {
        if self.dirty_bytes.load(Relaxed) == 0 {
            return false;
        }
        let flush_bytes = self.flush_bytes();
        let needs_half = flush_bytes >= (free_bytes / 2).saturating_sub(batch_bytes);
        needs_half && flush_bytes < free_bytes
    }

    /// Copies `rows` into a file at `new`, which then replaces the database's file.
    fn replace_file(&self, rows: &View, new: &Path) -> Result<Arc<Commit>, StorageError> {
        let unusable = |error| write_error(&self.path, error);
        let db = create(new, self.cache_bytes, Some(rows)).map_err(unusable)?;
        let copy = Commit::last(db.into()).map_err(unusable)?;
        fs::rename(new, self.file()).context("rename a file", new)?;
        Ok(copy)
    }

    /// Moves pages into the gaps of the file and truncates it, which needs almost no free space. redb allows no
    /// reader meanwhile. The caller holds `writing`.
    fn compact_in_place(&self) -> Result<(), EngineError> {
        // Without a current commit, no new reader can start. Each remaining reader holds a reference to the database.
        let mut db = Arc::clone(&self.current.swap(None).ok_or_else(closed)?.db);
        let deadline = Instant::now() + READERS_TIMEOUT;
        while Arc::strong_count(&db) > 1 && Instant::now() < deadline {
            std::thread::sleep(READERS_POLL_PAUSE);
        }

        let compacted = match Arc::get_mut(&mut db) {
            Some(db) => db.compact(CompactionMode::Maximum).map_err(failed),
            None => Err(EngineError(
                "no space for a copy, and a backup or a long read is running: try again".into(),
            )),
        };

        let flushed = compacted.and_then(|_| commit(&db, &WriteBatch::new(), Durability::Immediate));
        // Reads must resume even if the compaction has failed.
        self.current.store(Some(Commit::last(db)?));
        flushed?;
        self.dirty_bytes.store(0, Relaxed);
        Ok(())
    }
}

/// Returns the error for a database that a failed defragmentation in place has left unreadable.
fn closed() -> EngineError {
    EngineError("defragmentation failed: free some space, then start the member again".into())
}

impl Engine for BtreeEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let get = |commit: &Commit| {
            let Some(stored) = commit.tables[family as usize].get(key).map_err(failed)? else {
                return Ok(None);
            };
            let value = verified(key, stored.value())?;
            Ok(Some(Bytes::copy_from_slice(value)))
        };
        // There is no current commit during a defragmentation in place. `last_commit` waits for its end.
        catch_bad_page(|| match &*self.current.load() {
            Some(commit) => get(commit),
            None => get(&*self.last_commit()?),
        })
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        catch_bad_page(|| self.last_commit()?.scan(family, from, to, visit))
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        let mut space = self.disk_space()?;
        let bytes = self.bytes_for(batch);
        if self.must_flush_early(space.free_bytes, bytes) {
            self.flush()?;
            space = self.disk_space()?;
        }

        // The write is refused in advance, because redb must be reopened after it has run out of space.
        if space.free_bytes < self.flush_bytes() + bytes {
            return Err(no_space());
        }
        self.dirty_bytes.fetch_add(bytes, Relaxed);
        self.commit(batch, Durability::None)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.dirty_bytes.store(0, Relaxed);
        self.commit(&WriteBatch::new(), Durability::Immediate)
    }

    fn usage(&self) -> EngineUsage {
        let live_bytes = EMPTY_BYTES + self.live_bytes.iter().map(|bytes| bytes.load(Relaxed)).sum::<u64>();
        // Count allocated blocks instead of the file's length: redb doubles the length ahead of use, so the file is
        // sparse.
        let allocated = fs::metadata(self.file()).map_or(0, |metadata| metadata.blocks() * STAT_BLOCK_BYTES);
        EngineUsage { total_bytes: allocated.max(live_bytes), live_bytes }
    }
}

impl Database for BtreeEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::Btree
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn view(&self) -> Box<dyn RowSource + '_> {
        Box::new(View { commit: self.last_commit(), _count: self.views.clone() })
    }

    fn view_count(&self) -> u64 {
        self.views.get()
    }

    /// Copies the rows into a new file, because redb's own compaction cannot run while there are readers. Writes are
    /// blocked during the copy. Without space for it, the file is compacted in place, which blocks reads, too.
    fn compact_all(&self) -> Result<(), StorageError> {
        let new = self.path.join(NEW_FILE);
        let unusable = |error| write_error(&self.path, error);
        let mut writing = self.writing.lock();
        let free_bytes = self.disk_space().map_err(unusable)?.free_bytes;

        let copy_bytes = SPARE_BYTES + PAGE_OVERHEAD_FACTOR * self.usage().live_bytes;
        if free_bytes < copy_bytes {
            if free_bytes < self.flush_bytes() {
                return Err(unusable(no_space()));
            }
            return self.compact_in_place().map_err(unusable);
        }

        let rows = View { commit: self.current.load_full().ok_or_else(closed), _count: self.views.clone() };
        match self.replace_file(&rows, &new) {
            Ok(copy) => self.current.store(Some(copy)),
            Err(error) => {
                files::remove(&new)?;
                return Err(error);
            }
        }

        self.dirty_bytes.store(0, Relaxed);
        // Without this sync, a power failure could bring the old file back and lose later flushes.
        let synced = files::sync_dir(&self.path);
        if let Err(error) = &synced {
            // All later commits return this error.
            *writing = Err(EngineError(error.to_string()));
        }
        synced
    }

    fn memory_bytes(&self) -> u64 {
        self.usage().total_bytes.min(self.cache_bytes as u64)
    }

    fn flush_bytes(&self) -> u64 {
        SPARE_BYTES + self.dirty_bytes.load(Relaxed).min(self.cache_bytes as u64)
    }
}

struct View {
    commit: Result<Arc<Commit>, EngineError>,
    _count: ViewCount,
}

impl RowSource for View {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        catch_bad_page(|| self.commit.clone()?.scan(family, &[], None, visit))
    }
}
