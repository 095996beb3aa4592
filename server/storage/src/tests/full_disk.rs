//! Tests on a disk that is really full.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use folkmoot_core::env::{Engine as _, Family, WriteBatch};
use folkmoot_core::types::LogIndex;
use folkmoot_harness::SmallDisk;

use crate::data_dir::tests::start;
use crate::engine::rocks::RocksEngine;
use crate::engine::{Database as _, EngineKind, EngineOptions};
use crate::error::StorageError;
use crate::snapshot::tests::{applied, make, write_entry};
use crate::{engine, snapshot};

const DISK_BYTES: u64 = 64 << 20;

/// Opens an engine whose write buffers hold all rows of a test. A flush in the background would meet the full disk.
fn open(path: &Path) -> RocksEngine {
    RocksEngine::open(path, EngineOptions::default()).expect("open")
}

/// Creates an engine, writes the rows for log entry `index`, and flushes them.
fn make_engine(path: &Path, index: u64) -> RocksEngine {
    let engine = open(path);
    write_entry(&engine, index);
    // After a plain flush, RocksDB starts a compaction in the background, which would meet the full disk.
    engine.compact_all().expect("flush");
    engine
}

fn index(engine: &RocksEngine) -> LogIndex {
    folkmoot_core::apply::meta::Applied::load(engine).expect("reads").expect("there").index
}

fn assert_no_space<T: std::fmt::Debug>(result: Result<T, StorageError>) {
    assert!(matches!(result, Err(StorageError::NoSpace { .. })), "{result:?}");
}

#[test]
fn a_checkpoint_that_does_not_fit_leaves_the_engine_working() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let data = start(&disk.path().join("data")).expect("create");
    let engine = make_engine(&data.db_dir(), 1);
    // Rows that are not flushed to a table yet. On this small disk, a write buffer holds 512 KiB.
    let mut batch = WriteBatch::new();
    batch.put(Family::Rev, b"large", &vec![3; 256 << 10]);
    engine.write(&batch).expect("write");
    let target = data.temp_path("snapshot");
    let entries = fs::read_dir(target.parent().expect("tmp")).expect("dir").count();
    for leave_bytes in [0, 8 << 10, 100 << 10, 256 << 10, 1 << 20] {
        let ballast = disk.fill("ballast", leave_bytes);
        assert_no_space(make(&engine, &target));
        assert_eq!(
            fs::read_dir(target.parent().expect("tmp")).expect("dir").count(),
            entries,
            "nothing is left"
        );
        assert_eq!(index(&engine), LogIndex(1));
        write_entry(&engine, 1);
        fs::remove_file(ballast).expect("remove");
    }
    write_entry(&engine, 2);
    engine.flush().expect("the engine is unaffected");
    assert_eq!(make(&engine, &target).expect("room again").applied, applied(2));
}

#[test]
fn retries_do_not_keep_the_engine_from_recovering_after_a_failed_flush() {
    /// RocksDB looks for free space every five seconds.
    const PATIENCE: Duration = Duration::from_secs(60);
    const RETRY_PAUSE: Duration = Duration::from_millis(10);

    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let engine = make_engine(&disk.path().join("data"), 1);
    write_entry(&engine, 2);
    let ballast = disk.fill("ballast", 0);
    assert!(engine::is_no_space(&engine.flush().expect_err("no space")));
    fs::remove_file(ballast).expect("remove");

    // Each of these calls asks RocksDB for a flush.
    let copy = disk.path().join("copy");
    let start = Instant::now();
    while engine.flush().is_err() && engine.compact_all().is_err() && engine.checkpoint(&copy).is_err() {
        assert!(start.elapsed() < PATIENCE, "the engine is still stopped");
        std::thread::sleep(RETRY_PAUSE);
    }

    drop(engine);
    assert_eq!(index(&open(&disk.path().join("data"))), LogIndex(2));
}

#[test]
fn a_full_disk_while_marking_a_snapshot_leaves_the_old_engine_in_use() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let data = start(&disk.path().join("data")).expect("create");
    let engine = make_engine(&data.db_dir(), 1);
    let staged = data.snap_dir().join("1");
    drop(make_engine(&staged, 2));
    let ballast = disk.fill("ballast", 0);
    assert_no_space(snapshot::mark_installed(&staged, LogIndex(2), data.disk_id()));
    fs::remove_file(ballast).expect("remove");
    write_entry(&engine, 3);
    engine.flush().expect("flush");
    drop((engine, data));
    let data = start(&disk.path().join("data")).expect("open");
    assert_eq!(index(&open(&data.db_dir())), LogIndex(3));
    assert!(!staged.exists());
}

#[test]
fn a_full_disk_while_switching_engines_leaves_the_old_engine_in_use() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let data = start(&disk.path().join("data")).expect("create");
    let old = data.db_dir();
    let engine = make_engine(&old, 1);
    let staged = data.snap_dir().join("1");
    drop(make_engine(&staged, 2));
    let ballast = disk.fill("ballast", 0);
    assert_no_space(data.install_engine(&staged));
    assert_eq!(data.db_dir(), old);
    assert!(!staged.exists(), "the staged snapshot is removed");
    fs::remove_file(ballast).expect("remove");
    write_entry(&engine, 3);
    engine.flush().expect("flush");
    drop((engine, data));
    let data = start(&disk.path().join("data")).expect("open");
    assert_eq!(data.db_dir(), old);
    let engine = open(&old);
    assert_eq!(index(&engine), LogIndex(3));
    // A later installation succeeds.
    drop(make_engine(&staged, 4));
    let new = data.install_engine(&staged).expect("room again");
    assert_eq!(index(&open(&new)), LogIndex(4));
    drop(engine);
    data.remove_old_engine(&old).expect("remove");
    assert!(!old.exists());
}

#[test]
fn engines_reject_work_on_a_full_disk_and_continue_afterwards() {
    for kind in [EngineKind::Btree, EngineKind::Memory] {
        let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
        let open =
            || engine::open(&disk.path().join("data"), Some(kind), EngineOptions::default()).expect("open");
        let engine = open();
        let mut batch = WriteBatch::new();
        batch.put(Family::Rev, b"large", &vec![3; 2 << 20]);
        let ballast = disk.fill("ballast", 100 << 10);
        let error = engine.write(&batch).and_then(|()| engine.flush()).expect_err("no space");
        assert!(engine::is_no_space(&error), "{error}");
        assert_no_space(engine.compact_all());
        fs::remove_file(ballast).expect("remove");
        engine.write(&batch).and_then(|()| engine.flush()).expect("there is space");
        drop(engine);
        assert!(open().get(Family::Rev, b"large").expect("get").is_some());
    }
}
