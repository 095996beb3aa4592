//! The RocksDB storage engine. It has one column family per [`Family`], and RocksDB's own WAL is disabled.
//!
//! The member's write-ahead log makes writes durable. RocksDB only has to recover a prefix of the writes, which atomic
//! flushes guarantee. A log entry must not be purged until the rows it produced have been flushed.

mod manifest;
mod options;
mod page_cache;
mod row_cache;
mod small_tables;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use folkmoot_core::env::{Engine, EngineError, EngineUsage, Family, RowChange, ScanStep, WriteBatch};
use parking_lot::Mutex;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DBRawIterator,
    ErrorKind, FlushOptions, Options, ReadOptions, Snapshot, WriteBufferManager, WriteOptions,
};

use self::page_cache::Evicted;
use self::row_cache::RowCache;
use super::{Database, EMPTY_BYTES, EngineKind, EngineOptions, IsHistory, SPARE_BYTES, write_error};
use crate::archive::RowSource;
use crate::disk_space::DiskSpace;
use crate::error::{IoContext, StorageError};
use crate::files;
use crate::thread::run_in_parallel;

/// Only the bounds of SST files of at least this size divide a family into parts.
const PART_BYTES_MIN: usize = 256 << 10;
/// Write buffers count as large from this size on, if they also reach [`LARGE_BUFFERS_SHARE`].
const LARGE_BUFFERS_BYTES_MIN: u64 = 8 << 20;
/// Large write buffers have at least the size of the SST files divided by this number. Early flushes therefore add few
/// files, and none to a large store.
const LARGE_BUFFERS_SHARE: u64 = 32;
/// A store counts as large once its SST files have this many times the configured size of the write buffers.
const LARGE_STORE_FACTOR: u64 = 32;
/// The write buffers of a large store grow by this factor.
const ENLARGEMENT_FACTOR: usize = 4;

/// Property with the size of the write buffers, in bytes.
const BUFFERS_BYTES: &str = "rocksdb.cur-size-all-mem-tables";
/// Property with the size of the SST files, in bytes.
const TABLES_BYTES: &str = "rocksdb.live-sst-files-size";

/// A database of one member; see the module documentation.
pub struct RocksEngine {
    db: DB,
    path: PathBuf,
    options: EngineOptions,
    write_buffers: WriteBufferManager,
    /// Read options for point lookups, kept because creating them allocates.
    get_options: ReadOptions,
    /// Hot rows of the `rev` family.
    row_cache: RowCache,
    evicted: Mutex<Evicted>,
    /// Held during a write, so that [`Self::rewrite_row`] cannot undo it.
    writing: Mutex<()>,
}

impl RocksEngine {
    /// Opens the database in `path`, or creates one. Only one process may open it.
    pub fn open(path: &Path, options: EngineOptions) -> Result<Self, StorageError> {
        Self::open_with(path, options, |database, families| DB::open_cf_descriptors(database, path, families))
    }

    /// Opens the existing database in `path` without changing it, except for [a torn append](manifest).
    pub(crate) fn open_read_only(path: &Path, options: EngineOptions) -> Result<Self, StorageError> {
        let engine = Self::open_with(path, options, |database, families| {
            database.create_if_missing(false);
            DB::open_cf_descriptors_read_only(database, path, families, false)
        })?;

        // RocksDB opens most tables only when a read needs them.
        for table in engine.db.live_files().map_err(|error| engine_error(path, &error))? {
            let path = path.join(table.name.trim_start_matches('/'));
            if !fs::metadata(&path).is_ok_and(|file| file.len() == table.size as u64) {
                return Err(StorageError::EngineDamaged {
                    path,
                    reason: "table is missing or incomplete".into(),
                });
            }
        }
        Ok(engine)
    }

    /// Prepares the options of the database and of each family, and passes them to `open`.
    fn open_with(
        path: &Path,
        options: EngineOptions,
        open: impl Fn(&mut Options, Vec<ColumnFamilyDescriptor>) -> Result<DB, rocksdb::Error>,
    ) -> Result<Self, StorageError> {
        let failed = |error| engine_error(path, &error);
        let (mut database, cache, write_buffers) = options::database(&options).map_err(failed)?;

        let describe = |name, family| {
            let settings = options::family(family, &options, &cache, path).map_err(failed)?;
            Ok::<_, StorageError>(ColumnFamilyDescriptor::new(name, settings))
        };
        let db = manifest::open_despite_torn_end(path, || {
            // RocksDB requires a default family; it stays empty.
            let mut families = vec![describe("default", Family::Meta)?];
            for family in Family::ALL {
                families.push(describe(family.name(), family)?);
            }
            open(&mut database, families).map_err(failed)
        })?;

        Ok(Self {
            db,
            path: path.to_owned(),
            options,
            write_buffers,
            get_options: ReadOptions::default(),
            row_cache: RowCache::new(options::row_cache_bytes(&options)),
            evicted: Mutex::default(),
            writing: Mutex::default(),
        })
    }

    /// Fails with `NoSpace` unless a checkpoint fits at `path`.
    fn check_space_for_checkpoint(&self, path: &Path) -> Result<(), StorageError> {
        // SST files are hard-linked, so only the write buffers and the MANIFEST need new space.
        let mut wanted = self.flush_bytes();
        for entry in fs::read_dir(&self.path).context("list the database", &self.path)? {
            let entry = entry.context("list the database", &self.path)?;
            if entry.file_name().as_encoded_bytes().starts_with(b"MANIFEST") {
                // The file may have been replaced meanwhile.
                wanted += entry.metadata().map_or(0, |metadata| metadata.len());
            }
        }

        let space = DiskSpace::of(files::parent(path)).context("look for free space", path)?;
        if space.free_bytes < wanted {
            return Err(StorageError::NoSpace {
                action: "make a copy of the database",
                path: path.to_owned(),
            });
        }
        Ok(())
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("all families are made when it is opened")
    }

    /// Enlarges the write buffers of a large store, if there is enough memory, so that it produces fewer and larger SST
    /// files. The `rev` family is written in key order, so RocksDB never merges its files: each stays the size of the
    /// buffer it was flushed from.
    fn enlarge_tables(&self) {
        let small = self.options.write_buffer_bytes;
        let large = ENLARGEMENT_FACTOR * small;
        let is_enlarged = self.write_buffers.get_buffer_size() >= large;
        let has_memory = self.options.block_cache_bytes >= large;
        if is_enlarged || !has_memory || self.property(TABLES_BYTES) < LARGE_STORE_FACTOR * small as u64 {
            return;
        }

        // The `rev` family gets three quarters of the enlarged buffers.
        let rev_bytes = (large / 4 * 3).to_string();
        // If this fails, the next flush tries again.
        if self.db.set_options_cf(self.family(Family::Rev), &[("write_buffer_size", &rev_bytes)]).is_ok() {
            self.write_buffers.set_buffer_size(large);
        }
    }

    /// Makes the next SST file of each family overlap its newest small ones, so that RocksDB merges them in the
    /// background. A manual compaction would block the writer until all running ones have ended.
    fn overlap_small_tables(&self) -> Result<(), rocksdb::Error> {
        let files = self.db.live_files()?;
        for family in Family::ALL {
            if let Some([first, last]) = small_tables::range_to_merge(&files, family) {
                self.rewrite_row(family, first)?;
                self.rewrite_row(family, last)?;
            }
        }
        Ok(())
    }

    /// Writes a row again as it is, or a tombstone if it does not exist.
    fn rewrite_row(&self, family: Family, key: &[u8]) -> Result<(), rocksdb::Error> {
        let family = self.family(family);
        let mut options = WriteOptions::default();
        options.disable_wal(true);

        let _writing = self.writing.lock();
        match self.db.get_cf(family, key)? {
            Some(value) => self.db.put_cf_opt(family, key, value, &options),
            None => self.db.delete_cf_opt(family, key, &options),
        }
    }

    /// Returns the error that has stopped the database, if any. Call this before anything that flushes.
    ///
    /// A stopped RocksDB queues each request for a flush, and takes a second to drop it. It recovers from a full disk
    /// only when that queue is empty, so retries would keep it stopped.
    fn check_running(&self) -> Result<(), rocksdb::Error> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(rocksdb::WriteBatch::default(), &options)
    }

    fn flush_all(&self) -> Result<(), rocksdb::Error> {
        self.check_running()?;

        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db.flush_cfs_opt(&Family::ALL.map(|family| self.family(family)), &options)
    }

    /// Returns the sum of a property over all families. A property that this version of RocksDB does not have counts
    /// as 0.
    fn property(&self, name: &str) -> u64 {
        Family::ALL
            .into_iter()
            .filter_map(|family| self.db.property_int_value_cf(self.family(family), name).ok()?)
            .sum()
    }
}

/// Returns read options with `to` as the exclusive upper bound.
fn read_options(to: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_total_order_seek(true);
    if let Some(to) = to {
        options.set_iterate_upper_bound(to);
    }
    options
}

fn visit_rows(
    mut rows: DBRawIterator<'_>,
    from: &[u8],
    visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
) -> Result<(), rocksdb::Error> {
    rows.seek(from);
    while let Some((key, value)) = rows.item() {
        match visit(key, value) {
            ScanStep::Next => rows.next(),
            ScanStep::Seek(target) => rows.seek(target),
            ScanStep::Stop => return Ok(()),
        }
    }
    // The iterator also stops on an error, so check its status.
    rows.status()
}

impl Engine for RocksEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let read = || {
            let pinned = self.db.get_pinned_cf_opt(self.family(family), key, &self.get_options);
            Ok(pinned.map_err(read_error)?.map(|value| Bytes::copy_from_slice(&value)))
        };
        if family == Family::Rev { self.row_cache.get_or_read(key, read) } else { read() }
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }

        let mut options = read_options(to);
        // Scans without an upper bound read each row only once, and would evict the blocks that other scans need.
        options.fill_cache(to.is_some());
        let rows = self.db.raw_iterator_cf_opt(self.family(family), options);
        visit_rows(rows, from, visit).map_err(read_error)
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        let mut rows = rocksdb::WriteBatch::with_capacity_bytes(batch.size_bytes());
        let families = Family::ALL.map(|family| self.family(family));
        for change in batch.iter() {
            match change {
                RowChange::Put(family, key, value) => {
                    rows.put_cf(families[usize::from(family.number())], key, value);
                }
                RowChange::Delete(family, key) => {
                    rows.delete_cf(families[usize::from(family.number())], key);
                }
            }
        }

        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let _writing = self.writing.lock();
        let written = self.db.write_opt(rows, &options);

        // The cache is invalidated after the write. Otherwise a concurrent lookup could add the old row again.
        for change in batch.iter() {
            if let RowChange::Put(Family::Rev, key, _) | RowChange::Delete(Family::Rev, key) = change {
                self.row_cache.invalidate(key);
            }
        }
        written.map_err(|error| EngineError(error.into_string()))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.flush_all().map_err(|error| EngineError(error.into_string()))?;
        self.enlarge_tables();
        // The rows are durable in any case, and the next flush tries again.
        if let Err(error) = self.overlap_small_tables() {
            tracing::warn!(%error, "cannot merge the small files of the database");
        }
        Ok(())
    }

    fn usage(&self) -> EngineUsage {
        let memory = self.property(BUFFERS_BYTES);
        // This excludes obsolete SST files that are kept only because a reader is still using them.
        let tables = self.property(TABLES_BYTES);
        let total_bytes = EMPTY_BYTES + memory + tables;
        let live = EMPTY_BYTES + memory + self.property("rocksdb.estimate-live-data-size");
        EngineUsage { total_bytes, live_bytes: live.min(total_bytes) }
    }

    fn split_points(&self, family: Family) -> Vec<Vec<u8>> {
        // Without the list of files, the family is scanned as one part.
        let files = self.db.live_files().unwrap_or_default().into_iter();
        files
            .filter(|file| file.column_family_name == family.name() && file.size >= PART_BYTES_MIN)
            .flat_map(|file| [file.start_key, file.end_key])
            .flatten()
            .collect()
    }

    fn run_tasks(&self, count: usize, task: &(dyn Fn(usize) + Sync)) {
        run_in_parallel(count, task);
    }
}

impl Database for RocksEngine {
    fn kind(&self) -> EngineKind {
        EngineKind::RocksDb
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn view(&self) -> Box<dyn RowSource + '_> {
        Box::new(RocksView { engine: self, snapshot: self.db.snapshot() })
    }

    /// Never returns `false`, which would mean that the engine does not support checkpoints.
    fn checkpoint(&self, path: &Path) -> Result<bool, StorageError> {
        if path.exists() {
            let exists = std::io::ErrorKind::AlreadyExists.into();
            return Err(StorageError::io("make a copy of the database", path, exists));
        }

        // Check for space first. A checkpoint triggers a flush, and if that runs out of space, RocksDB also rejects
        // later writes.
        self.check_space_for_checkpoint(path)?;
        self.check_running().map_err(|error| engine_error(&self.path, &error))?;

        let made = Checkpoint::new(&self.db).and_then(|checkpoint| checkpoint.create_checkpoint(path));
        if let Err(error) = made {
            // Only `path` needs cleaning up: RocksDB removes its own staging directory.
            let _ = files::remove(path);
            return Err(engine_error(path, &error));
        }
        Ok(true)
    }

    fn has_large_buffers(&self) -> bool {
        let share = self.property(TABLES_BYTES) / LARGE_BUFFERS_SHARE;
        self.property(BUFFERS_BYTES) >= share.max(LARGE_BUFFERS_BYTES_MIN)
    }

    fn flush_bytes(&self) -> u64 {
        SPARE_BYTES + self.property(BUFFERS_BYTES)
    }

    fn compact_all(&self) -> Result<(), StorageError> {
        // A manual compaction returns no status, and does nothing once any job has failed. The flush reports an earlier
        // failure, and this count a later one. Read the count first, so that no failure falls between the two.
        let failed_jobs = || self.db.property_int_value("rocksdb.background-errors").ok().flatten();
        let failed_before = failed_jobs();
        self.flush_all().map_err(|error| engine_error(&self.path, &error))?;

        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        for family in Family::ALL {
            let everything = None::<&[u8]>;
            self.db.compact_range_cf_opt(self.family(family), everything, everything, &options);
        }

        if failed_jobs() == failed_before {
            return Ok(());
        }
        // The next flush returns its error, except for a lack of space, from which RocksDB recovers.
        self.flush_all().map_err(|error| engine_error(&self.path, &error))?;
        Err(write_error(&self.path, super::no_space()))
    }

    fn cancel_compaction(&self) {
        self.db.cancel_all_background_work(false);
    }

    fn evict_history(&self, is_history: &IsHistory<'_>) {
        let Ok(files) = self.db.live_files() else { return };
        for name in self.evicted.lock().select(files, is_history) {
            crate::os::evict_from_page_cache(&self.path.join(name.trim_start_matches('/')));
        }
    }

    fn memory_bytes(&self) -> u64 {
        // All families except `rev` share one block cache.
        let blocks = self.db.property_int_value_cf(self.family(Family::Idx), "rocksdb.block-cache-usage");
        let caches = blocks.ok().flatten().unwrap_or(0) + self.row_cache.memory_bytes();
        let tables = self.property("rocksdb.estimate-table-readers-mem");
        caches + tables + self.property(BUFFERS_BYTES)
    }

    fn view_count(&self) -> u64 {
        self.db.property_int_value("rocksdb.num-snapshots").ok().flatten().unwrap_or(0)
    }
}

fn read_error(error: rocksdb::Error) -> EngineError {
    EngineError(error.into_string())
}

/// Converts a RocksDB error into a [`StorageError`], whose message advises the operator.
fn engine_error(path: &Path, error: &rocksdb::Error) -> StorageError {
    let is_damage = error.kind() == ErrorKind::Corruption;
    if is_damage {
        return StorageError::EngineDamaged { path: path.to_owned(), reason: error.to_string() };
    }
    write_error(path, EngineError(error.to_string()))
}

struct RocksView<'a> {
    engine: &'a RocksEngine,
    snapshot: Snapshot<'a>,
}

impl RowSource for RocksView<'_> {
    fn visit_rows(
        &self,
        family: Family,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let mut options = read_options(None);
        // Each row is read only once and must not evict others from the cache.
        options.fill_cache(false);
        // Leave the read-ahead to RocksDB, which starts it once a scan is sequential. A fixed size would fill a buffer
        // for each file at each seek, and every round of the backups seeks to read only a few rows.
        let rows = self.snapshot.raw_iterator_cf_opt(self.engine.family(family), options);
        visit_rows(rows, &[], visit).map_err(read_error)
    }
}
