//! RocksDB settings and the reasons for them.

use std::path::Path;

use folkmoot_core::env::Family;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, LogLevel, Options, WriteBufferManager,
};

use crate::disk_space::DiskSpace;
use crate::engine::EngineOptions;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// Number of levels, RocksDB's default.
const LEVELS: usize = 7;
/// From this size on, a database reaches its quota long before it fills the disk.
const LARGE_DISK_BYTES: u64 = 16 << 30;

/// Returns the part of the cache memory that holds rows of the `rev` family, in bytes. The block cache gets the rest.
pub(super) fn row_cache_bytes(options: &EngineOptions) -> usize {
    options.block_cache_bytes / 4 * 3
}

/// Returns the database options, along with the block cache and write buffer manager that the column families share.
pub(super) fn database(
    options: &EngineOptions,
) -> Result<(Options, Cache, WriteBufferManager), rocksdb::Error> {
    // A flush or compaction waits until the disk has taken one piece of a file before it submits the next. Otherwise the
    // pieces queue up on a slow disk, ahead of the log. Other systems than Linux would need a full sync for each piece.
    let strict = format!("strict_bytes_per_sync={}", cfg!(target_os = "linux"));
    let mut db = Options::default().get_options_from_string(strict)?;
    db.create_if_missing(true);
    db.create_missing_column_families(true);

    // With its WAL disabled, RocksDB recovers a prefix of the writes only if all families are flushed together.
    db.set_atomic_flush(true);
    // There is one writer.
    db.set_allow_concurrent_memtable_write(false);
    let write_buffers = WriteBufferManager::new_write_buffer_manager(options.write_buffer_bytes, false);
    db.set_write_buffer_manager(&write_buffers);

    db.set_max_background_jobs(options.background_jobs);
    db.set_max_open_files(options.open_files_max);
    db.set_max_file_opening_threads(1);
    db.set_skip_stats_update_on_db_open(true);
    // Sync SST files incrementally as they are written, so that a concurrent Raft log sync never waits behind a whole
    // file.
    db.set_bytes_per_sync(MIB as u64);

    // RocksDB's text log: warnings only, four files of one megabyte.
    db.set_log_level(LogLevel::Warn);
    db.set_max_log_file_size(MIB);
    db.set_keep_log_file_num(4);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);

    db.set_max_manifest_file_size(16 * MIB);
    db.set_manifest_preallocation_size(64 * KIB);
    // Compaction keeps the normal CPU priority. Writes and `defrag` wait for it, and on a busy machine a thread with a
    // low priority hardly runs.

    // Unlike the LRU cache, this one takes no lock and updates no list for a lookup. With an entry size of 0, its table
    // grows as needed. A capacity of 0 would abort the process.
    let block_bytes = options.block_cache_bytes - row_cache_bytes(options);
    Ok((db, Cache::new_hyper_clock_cache(block_bytes.max(1), 0), write_buffers))
}

/// Returns the options of a family's SST files.
fn table(family: Family, cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    if family == Family::Rev {
        // The row cache replaces the block cache for this family.
        table.disable_cache();
        // Use small blocks, because a point lookup reads and verifies a whole block to return one value.
        table.set_block_size(2 * KIB);
        // CPU cache misses dominate a lookup in a large store. The index therefore has one level, stays in memory
        // while its file is open, and is delta-encoded. It takes about 0.5 % of the uncompressed rows.
        table.set_index_block_restart_interval(8);
    } else {
        // These families are only scanned. Their keys can be long, so their indexes must be bounded by the block cache.
        table.set_block_cache(cache);
        table.set_block_size(16 * KIB);
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_cache_index_and_filter_blocks(true);
        table.set_cache_index_and_filter_blocks_with_high_priority(true);
        // The index's top level stores one key for each partition. With long keys and the default partitions of 4 KiB,
        // it is half as large as its file. If it were pinned, the memory would grow with the history.
        table.set_metadata_block_size(512 * KIB);
        table.set_pin_top_level_index_and_filter(false);
    }
    table.set_format_version(5);
    // No bloom filters. The `rev` family's keys are dense, so lookups rarely miss. The `idx` family is read by seeking
    // to a key's newest version, and whole-key filters do not help seeks. Both are rarely read anyway, because the
    // state machine has its own index.
    table
}

/// Returns the options of a family of the database in `path`.
pub(super) fn family(
    family: Family,
    engine: &EngineOptions,
    cache: &Cache,
    path: &Path,
) -> Result<Options, rocksdb::Error> {
    let mut options = Options::default();
    options.set_block_based_table_factory(&table(family, cache));
    options.set_level_compaction_dynamic_level_bytes(true);

    // Do not compress levels 0 and 1: their files are soon merged or moved down, so the effort would be wasted.
    let mut compression = [DBCompressionType::Lz4; LEVELS];
    compression[0] = DBCompressionType::None;
    compression[1] = DBCompressionType::None;
    options.set_compression_per_level(&compression);

    // Few reads reach level 0, so compaction may fall far behind during a burst before writes are slowed down.
    options.set_level_zero_slowdown_writes_trigger(40);
    options.set_level_zero_stop_writes_trigger(64);

    let write_buffer_bytes = match family {
        Family::Rev => 32 * MIB,
        Family::Idx => 16 * MIB,
        Family::Lease | Family::Sys | Family::Meta => 2 * MIB,
    };
    // Full buffers stay in memory while flushes lag. A small cache indicates a machine that cannot afford many.
    let write_buffers = if engine.block_cache_bytes < 64 * MIB { 2 } else { 4 };
    let step_bytes = DiskSpace::step_bytes(path);
    options.set_write_buffer_size(write_buffer_bytes.min(step_bytes as usize / 2));
    options.set_max_write_buffer_number(write_buffers);

    // Smaller files bound the index that a compaction builds in memory. The keys of `rev` are short.
    let mut file_bytes = if family == Family::Rev { 64 * MIB } else { 16 * MIB } as u64;
    let is_small_disk =
        DiskSpace::of(path).is_ok_and(|space| (1..LARGE_DISK_BYTES).contains(&space.size_bytes));
    if is_small_disk {
        // A compaction frees its input only at its end, so its output must fit into the reserve of a full disk.
        options.set_max_bytes_for_level_base(step_bytes);
        options.set_max_compaction_bytes(2 * step_bytes);
        file_bytes = file_bytes.min(step_bytes / 2);
        // One compaction may take all files of level 0.
        options.set_level_zero_slowdown_writes_trigger(10);
        options.set_level_zero_stop_writes_trigger(12);
    }
    options.set_target_file_size_base(file_bytes);

    match family {
        // Revisions are spread evenly, so interpolation finds a block with fewer cache misses than bisection. It does
        // not change the files. The Rust bindings have no method for this option.
        Family::Rev => options
            .get_options_from_string("block_based_table_factory={index_block_search_type=kInterpolation}"),
        // Count the index towards the size of a file. With long keys that compress well, it exceeds the rows.
        _ => options.get_options_from_string("target_file_size_is_upper_bound=true"),
    }
}
