use super::*;
use crate::engine::tests::{all_rows, check_recovery, put, small};

fn open(path: &Path) -> RocksEngine {
    RocksEngine::open(path, small()).expect("open")
}

/// Waits until no flush or compaction is running or pending, so that the files do not change.
fn wait_until_quiet(engine: &RocksEngine) {
    let busy = [
        "rocksdb.mem-table-flush-pending",
        "rocksdb.num-running-flushes",
        "rocksdb.compaction-pending",
        "rocksdb.num-running-compactions",
    ];
    while busy.iter().any(|name| engine.property(name) > 0) {
        std::thread::yield_now();
    }
}

#[test]
fn a_killed_engine_recovers_whole_batches_and_at_least_the_flushed_ones() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());
    check_recovery(&engine, || wait_until_quiet(&engine));
}

#[test]
fn a_checkpoint_has_everything_written_before_it_and_nothing_after() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("db"));
    put(&engine, Family::Rev, b"a", b"1");
    put(&engine, Family::Meta, b"applied", b"1");
    engine.checkpoint(&dir.path().join("copy")).expect("checkpoint");
    put(&engine, Family::Rev, b"b", b"2");
    let rows = all_rows(&open(&dir.path().join("copy")));
    assert_eq!(rows.len(), 2);
    assert_eq!(rows[&(Family::Rev, b"a".to_vec())], b"1");
}

#[test]
fn a_second_engine_on_the_same_directory_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let _engine = open(dir.path());
    let error = RocksEngine::open(dir.path(), small()).err().expect("locked");
    assert!(matches!(error, StorageError::Engine { .. }), "{error}");
}

#[test]
fn large_files_divide_a_family_after_a_restart() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());
    let value: Vec<u8> = (0..PART_BYTES_MIN).map(|_| rand::random()).collect();
    for (key, value) in [(b"a", &value[..]), (b"b", b"small")] {
        put(&engine, Family::Idx, key, value);
        engine.flush().expect("flush");
    }
    drop(engine);
    let engine = open(dir.path());
    assert_eq!(engine.split_points(Family::Idx), [b"a", b"a"]);
    assert!(engine.split_points(Family::Rev).is_empty());
}

#[test]
fn a_large_store_gets_larger_write_buffers() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine =
        RocksEngine::open(dir.path(), EngineOptions { block_cache_bytes: 4 << 20, ..small() }).expect("open");
    // Use an incompressible value.
    let value: Vec<u8> =
        (0..1u32 << 18).flat_map(|number| crc32c::crc32c(&number.to_le_bytes()).to_le_bytes()).collect();
    for (keys, buffer_bytes) in [(0..4, 1 << 20), (4..40, 4 << 20)] {
        keys.for_each(|key| put(&engine, Family::Rev, &[key], &value));
        engine.flush().expect("flush");
        assert_eq!(engine.write_buffers.get_buffer_size(), buffer_bytes);
    }
}
