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
fn a_flush_whose_record_in_the_manifest_ends_in_zeros_is_dropped() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());
    let current = fs::read_to_string(dir.path().join("CURRENT")).expect("read");
    let path = dir.path().join(current.trim_end());

    put(&engine, Family::Rev, b"a", b"1");
    engine.flush().expect("flush");
    let synced_bytes = fs::read(&path).expect("read").len();
    // The record contains this key twice, so it spans several sectors.
    put(&engine, Family::Rev, &[b'k'; 2 * manifest::SECTOR_BYTES], b"2");
    engine.flush().expect("flush");
    let whole = fs::read(&path).expect("read");
    drop(engine);

    let torn_at = |sector: usize| {
        let mut torn = whole.clone();
        torn[(synced_bytes / manifest::SECTOR_BYTES + sector) * manifest::SECTOR_BYTES..].fill(0);
        torn
    };
    for sector in 1..=3 {
        fs::write(&path, torn_at(sector)).expect("write");
        let engine = RocksEngine::open_read_only(dir.path(), small()).expect("open");
        assert_eq!(all_rows(&engine).len(), 1);
    }

    let mut damaged = torn_at(2);
    damaged[synced_bytes / 2] ^= 1;
    fs::write(&path, &damaged).expect("write");
    assert!(RocksEngine::open_read_only(dir.path(), small()).is_err());
    assert_eq!(fs::read(&path).expect("read"), damaged);

    fs::write(&path, torn_at(2)).expect("write");
    assert_eq!(all_rows(&open(dir.path())).len(), 1);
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
fn the_memory_does_not_grow_with_the_history_of_long_keys() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());
    // Two versions of a key differ only at the end, so the index cannot shorten them.
    for _ in 0..1000 {
        let mut key = vec![0; 16 << 10];
        rand::fill(&mut key[..]);
        for version in [b"1", b"2"] {
            put(&engine, Family::Idx, &[&key[..], version].concat(), b"");
        }
    }
    engine.compact_all().expect("compact");
    engine.scan(Family::Idx, &[], None, &mut |_, _| ScanStep::Next).expect("scan");
    assert!(engine.memory_bytes() < 4 << 20, "{} bytes", engine.memory_bytes());
}

#[test]
fn the_files_of_a_quiet_store_do_not_grow_with_its_flushes() {
    const FLUSHES: u64 = 40;
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());

    let mut expected = std::collections::BTreeMap::new();
    for number in 0..FLUSHES {
        let key = number.to_be_bytes();
        let mut batch = WriteBatch::new();
        batch.put(Family::Rev, &key, &key);
        // A short lease leaves only a tombstone.
        batch.put(Family::Lease, &key, &key);
        batch.delete(Family::Lease, &key);
        engine.write(&batch).expect("write");
        expected.insert((Family::Rev, key.to_vec()), key.to_vec());

        engine.flush().expect("flush");
        engine.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("wait");
    }

    let files = engine.db.live_files().expect("list");
    for family in [Family::Rev, Family::Lease] {
        let count = files.iter().filter(|file| file.column_family_name == family.name()).count();
        assert!(count < 2 * small_tables::MERGED_FILES_MIN, "{count} files of {}", family.name());
    }
    assert_eq!(all_rows(&engine), expected);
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

#[cfg(target_os = "linux")]
#[test]
fn a_view_reads_little_to_find_one_row() {
    const VALUE_BYTES: usize = 4 << 10;
    const ROWS: u8 = 32;
    let bytes_read_by_this_thread = || {
        let counters = fs::read_to_string("/proc/thread-self/io").expect("procfs is usable");
        let count = counters.lines().find_map(|line| line.strip_prefix("rchar: ")).expect("a counter");
        count.parse::<usize>().expect("a number")
    };

    let dir = tempfile::tempdir().expect("temp dir");
    // The default write buffers take all rows, so they end up in one file.
    let engine = RocksEngine::open(dir.path(), EngineOptions::default()).expect("open");
    for key in 0..ROWS {
        let value: Vec<u8> = (0..VALUE_BYTES).map(|_| rand::random()).collect();
        put(&engine, Family::Rev, &[key], &value);
    }
    engine.flush().expect("flush");

    let before = bytes_read_by_this_thread();
    let wanted = [ROWS / 2];
    let mut find = |key: &[u8], _: &[u8]| {
        if key == wanted { ScanStep::Stop } else { ScanStep::Seek(wanted.to_vec()) }
    };
    engine.view().visit_rows(Family::Rev, &mut find).expect("read");
    let read = bytes_read_by_this_thread() - before;
    assert!((VALUE_BYTES..4 * VALUE_BYTES).contains(&read), "read={read}");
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

#[test]
fn a_write_replaces_or_removes_a_cached_row() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(dir.path());
    let read_until_cached = |expected: &[u8]| {
        for _ in 0..1000 {
            assert_eq!(engine.get(Family::Rev, b"k").expect("get").expect("a row"), expected);
        }
        assert!(engine.row_cache.memory_bytes() > 0);
    };
    for value in [b"old", b"new"] {
        put(&engine, Family::Rev, b"k", value);
        read_until_cached(value);
    }
    assert_eq!(engine.get(Family::Idx, b"k").expect("get"), None, "families do not share rows");
    let mut batch = WriteBatch::new();
    batch.delete(Family::Rev, b"k");
    engine.write(&batch).expect("write");
    assert_eq!(engine.get(Family::Rev, b"k").expect("get"), None);
}

/// Without `no_block_cache`, RocksDB would create a cache of its own, which no limit covers.
#[test]
fn options_that_are_set_as_text_keep_the_other_options() {
    let dir = tempfile::tempdir().expect("temp dir");
    drop(open(dir.path()));
    let files = fs::read_dir(dir.path()).expect("dir").map(|entry| entry.expect("entry").path());
    let newest = files.filter(|path| path.to_string_lossy().contains("OPTIONS-")).max().expect("options");
    let text = fs::read_to_string(newest).expect("read");
    let table = text.split("\n[").find(|section| section.starts_with("TableOptions/BlockBasedTable \"rev\""));
    for option in ["no_block_cache=true", "block_size=2048", "index_block_search_type=kInterpolation"] {
        assert!(table.expect("the section of `rev`").contains(option), "{option}");
    }
}

/// The index of the `rev` family is searched by interpolation, which must not rely on evenly spread keys.
#[test]
fn versions_are_found_however_their_revisions_are_spread() {
    let key = |main: u64, sub: u32| [&main.to_be_bytes()[..], &sub.to_be_bytes()].concat();
    let dense = (0..3000).map(|main| key(main, 0));
    let one_transaction = (0..3000).map(|sub| key(5000, 2 * sub));
    let growing_gaps = (20..3000u64).map(|n| key(n.pow(5), 1));
    let keys: Vec<_> = dense.chain(one_transaction).chain(growing_gaps).collect();
    // While a view is open, a file keeps both versions of a row, and its index has keys of another form.
    for has_view in [false, true] {
        let dir = tempfile::tempdir().expect("temp dir");
        let engine = RocksEngine::open(dir.path(), EngineOptions::default()).expect("open");
        keys.iter().for_each(|key| put(&engine, Family::Rev, key, &[0; 700]));
        let _view = has_view.then(|| engine.view());
        keys.iter().for_each(|key| put(&engine, Family::Rev, key, &key.repeat(50)));
        engine.flush().expect("flush");
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(engine.get(Family::Rev, key).expect("get").expect("a row"), key.repeat(50));
            let absent = [key, &[0][..]].concat();
            let mut next = None;
            assert_eq!(engine.get(Family::Rev, &absent).expect("get"), None);
            let mut visit = |key: &[u8], _: &[u8]| {
                next = Some(key.to_vec());
                ScanStep::Stop
            };
            engine.scan(Family::Rev, &absent, None, &mut visit).expect("scan");
            assert_eq!(next.as_ref(), keys.get(at + 1));
        }
    }
}
