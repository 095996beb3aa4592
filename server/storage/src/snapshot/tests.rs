use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_core::env::{Engine, ScanStep};
use folkmoot_core::raft::ConfState;
use folkmoot_core::types::{MemberId, Term};

use super::*;
use crate::data_dir::tests::start;
use crate::engine::EngineSlot;
use crate::engine::rocks::RocksEngine;

pub(crate) const CLUSTER: ClusterId = ClusterId(0xc1);

pub(crate) fn applied(index: u64) -> Applied {
    Applied {
        index: LogIndex(index),
        term: Term(3),
        revision: 9,
        compact_revision: -1,
        chain_hash: 7,
        cluster_id: CLUSTER,
        conf_state: ConfState { voters: vec![MemberId(1)], learners: vec![] },
    }
}

/// Writes a batch that changes all families and sets the applied position.
pub(crate) fn write_entry(engine: &dyn Engine, index: u64) {
    let mut batch = WriteBatch::new();
    for family in [Family::Rev, Family::Idx, Family::Lease, Family::Sys] {
        batch.put(family, &index.to_be_bytes(), &[index as u8; 300]);
    }
    applied(index).write(&mut batch);
    engine.write(&batch).expect("write");
}

/// Opens an engine with write buffers large enough for all rows in a test, so that a snapshot has one SST file per
/// column family.
fn open(dir: &Path) -> RocksEngine {
    RocksEngine::open(dir, EngineOptions { write_buffer_bytes: 16 << 20, ..SMALL }).expect("open")
}

fn count(engine: &dyn Engine, family: Family) -> u64 {
    let mut count = 0;
    let mut visit = |_: &[u8], _: &[u8]| {
        count += 1;
        ScanStep::Next
    };
    engine.scan(family, &[], None, &mut visit).expect("scan");
    count
}

fn files_of(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("dir").map(|entry| entry.expect("entry"));
    entries
        .map(|entry| {
            (entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path()).expect("read"))
        })
        .collect()
}

/// A checkpoint, and the names of its files.
#[derive(Debug)]
pub(crate) struct SnapshotFiles {
    dir: std::path::PathBuf,
    files: Vec<String>,
    pub applied: Applied,
}

pub(crate) fn make(engine: &RocksEngine, dir: &Path) -> Result<SnapshotFiles, StorageError> {
    let applied = make_checkpoint(engine, dir)?.expect("RocksDB has checkpoints");
    Ok(SnapshotFiles { dir: dir.to_owned(), files: files_of(dir).into_keys().collect(), applied })
}

fn verify(dir: &Path, cluster: ClusterId) -> Result<Applied, StorageError> {
    receive(dir, cluster, EngineKind::RocksDb)
}

/// Copies the snapshot's files to `dir`.
fn transfer(snapshot: &SnapshotFiles, dir: &Path) {
    fs::create_dir(dir).expect("new");
    for name in &snapshot.files {
        fs::copy(snapshot.dir.join(name), dir.join(name)).expect("copy");
    }
}

fn refusal(dir: &Path) -> StorageError {
    let before = files_of(dir);
    let error = verify(dir, CLUSTER).expect_err("must be refused");
    assert_eq!(files_of(dir), before, "nothing is changed");
    error
}

/// Makes a snapshot of 200 entries.
fn some_snapshot(dir: &Path) -> SnapshotFiles {
    let engine = open(&dir.join("sender"));
    for index in 1..=200 {
        write_entry(&engine, index);
    }
    make(&engine, &dir.join("made")).expect("make")
}

#[test]
fn a_snapshot_with_an_older_entry_format_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("sender"));
    write_entry(&engine, 1);
    let mut rows = WriteBatch::new();
    folkmoot_core::cluster::rows::put_entry_format(&mut rows, 5);
    engine.write(&rows).expect("write");
    let snapshot = make(&engine, &dir.path().join("made")).expect("make");

    let error = refusal(&snapshot.dir).to_string();
    assert!(error.contains("format=5 oldest_readable=6"), "{error}");
}

#[test]
fn a_transferred_snapshot_is_installed_as_the_engine() {
    let dir = tempfile::tempdir().expect("temp dir");
    let snapshot = some_snapshot(dir.path());
    assert_eq!(snapshot.applied, applied(200));

    let data = start(&dir.path().join("data")).expect("create");
    let slot = EngineSlot::new(Arc::new(open(&data.db_dir())));
    write_entry(&slot, 7);

    let staged = data.snap_dir().join("1");
    transfer(&snapshot, &staged);
    let arrived = files_of(&staged);
    assert_eq!(verify(&staged, CLUSTER).expect("good"), applied(200));
    assert_eq!(files_of(&staged), arrived, "verifying changes nothing");
    mark_installed(&staged, LogIndex(200), data.disk_id()).expect("mark");
    let installed = data.install_engine(&staged).expect("install");
    assert_eq!(installed, data.db_dir());
    let old = slot.swap(Arc::new(open(&installed)));
    assert_eq!(count(&slot, Family::Rev), 200);
    drop(old);
    data.remove_old_engine(&data.path().join("db")).expect("remove");
    assert!(!data.path().join("db").exists());

    drop((slot, data));
    let data = start(&dir.path().join("data")).expect("open");
    assert_eq!(data.db_dir(), installed);
    let engine = open(&data.db_dir());
    assert_eq!(Applied::load(&engine).expect("reads"), Some(applied(200)));
    let mark = engine.get(Family::Meta, INSTALLED_KEY).expect("get").expect("there");
    assert_eq!(mark, 200u64.to_le_bytes().as_slice());
}

#[test]
fn every_engine_loads_an_archive_and_only_rocksdb_a_checkpoint() {
    let dir = tempfile::tempdir().expect("temp dir");
    let snapshot = some_snapshot(dir.path());
    let checkpoint = open_checkpoint(&snapshot.dir).expect("open");
    for kind in EngineKind::ALL {
        let refused = matches!(receive(&snapshot.dir, CLUSTER, kind), Err(StorageError::ArchiveNeeded));
        assert_eq!(refused, kind != EngineKind::RocksDb);
        let [whole, cut] = ["whole", "cut"].map(|name| {
            let staged = dir.path().join(format!("{kind}-{name}"));
            assert_eq!(make_archive(&*checkpoint.view(), &staged, Ok).expect("make"), applied(200));
            staged
        });
        assert_eq!(receive(&whole, CLUSTER, kind).expect("good"), applied(200));
        assert_eq!(count(&*engine::open(&whole, Some(kind), SMALL).expect("open"), Family::Idx), 200);
        File::options().write(true).open(cut.join(ARCHIVE)).expect("open").set_len(100_000).expect("cut");
        assert!(matches!(receive(&cut, CLUSTER, kind), Err(StorageError::SnapshotDamaged { .. })));
    }
}

#[test]
fn a_snapshot_made_during_writes_holds_a_consistent_prefix() {
    let dir = tempfile::tempdir().expect("temp dir");
    // Use small write buffers, so that RocksDB flushes and compacts while snapshots are being taken.
    let engine = RocksEngine::open(&dir.path().join("sender"), SMALL).expect("open");
    write_entry(&engine, 1);
    for number in 0..5 {
        let written = 1 + number * 500;
        // Each snapshot has a writer of its own, so no check depends on which thread is faster.
        let made = std::thread::scope(|scope| {
            scope.spawn(|| (written + 1..=written + 500).for_each(|index| write_entry(&engine, index)));
            make(&engine, &dir.path().join(number.to_string())).expect("make")
        });
        let copy = RocksEngine::open_read_only(&made.dir, SMALL).expect("open");
        let index = made.applied.index.0;
        assert!(index >= written, "the snapshot includes all earlier writes");
        for family in [Family::Rev, Family::Idx, Family::Lease, Family::Sys] {
            assert_eq!(count(&copy, family), index, "{family:?}");
        }
    }
}

#[test]
fn a_snapshot_is_unaffected_by_later_writes_and_compaction() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("sender"));
    for index in 1..=100 {
        write_entry(&engine, index);
    }
    let snapshot = make(&engine, &dir.path().join("made")).expect("make");
    let before = files_of(&snapshot.dir);
    for index in 101..=300 {
        write_entry(&engine, index);
    }
    engine.compact_all().expect("compact");
    drop(engine);
    fs::remove_dir_all(dir.path().join("sender")).expect("remove");
    assert_eq!(files_of(&snapshot.dir), before);
    assert_eq!(verify(&snapshot.dir, CLUSTER).expect("good"), applied(100));
}

#[test]
fn a_snapshot_never_replaces_a_directory() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("sender"));
    write_entry(&engine, 1);
    fs::create_dir(dir.path().join("made")).expect("dir");
    fs::write(dir.path().join("made").join("precious"), b"x").expect("write");
    make(&engine, &dir.path().join("made")).expect_err("the directory exists");
    assert!(dir.path().join("made").join("precious").exists());
}

#[test]
fn an_engine_without_an_applied_position_makes_no_snapshot() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("sender"));
    let error = make(&engine, &dir.path().join("made")).expect_err("nothing to send");
    assert!(error.to_string().contains("no applied position"), "{error}");
    assert!(!dir.path().join("made").exists());
}

#[test]
fn the_snapshot_of_another_cluster_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let snapshot = some_snapshot(dir.path());
    let before = files_of(&snapshot.dir);
    let error = verify(&snapshot.dir, ClusterId(0xd2)).expect_err("foreign");
    assert!(matches!(error, StorageError::SnapshotForeign { found: CLUSTER, .. }), "{error}");
    assert_eq!(files_of(&snapshot.dir), before);
}

#[test]
fn rows_of_a_newer_schema_are_refused_with_their_version() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = open(&dir.path().join("sender"));
    let mut batch = WriteBatch::new();
    batch.put(Family::Meta, b"applied", &[99; 80]);
    engine.write(&batch).expect("write");
    engine.checkpoint(&dir.path().join("made")).expect("checkpoint");
    let error = refusal(&dir.path().join("made")).to_string();
    assert!(error.contains("schema=99"), "{error}");
}

#[test]
fn a_snapshot_without_one_of_its_files_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let snapshot = some_snapshot(dir.path());
    let needed = |name: &str| !name.starts_with("OPTIONS") && !name.ends_with(".log");
    for missing in snapshot.files.iter().filter(|file| needed(file)) {
        let copy = dir.path().join(format!("without-{}", missing));
        transfer(&snapshot, &copy);
        fs::remove_file(copy.join(missing)).expect("remove");
        let error = refusal(&copy);
        assert!(matches!(error, StorageError::SnapshotDamaged { .. }), "{}: {error}", missing);
    }
}

#[test]
fn a_truncated_or_damaged_sst_file_is_refused() {
    let dir = tempfile::tempdir().expect("temp dir");
    let snapshot = some_snapshot(dir.path());
    let copy = dir.path().join("received");
    transfer(&snapshot, &copy);
    let tables = snapshot.files.iter().filter(|file| file.ends_with(".sst"));
    let mut checked = 0;
    for table in tables {
        let path = copy.join(table);
        let whole = fs::read(&path).expect("read");
        // Each table is damaged at several positions: rows, index and footer.
        let step = (whole.len() / 5).max(1);
        for at in (0..whole.len()).step_by(step).chain([whole.len() - 1]) {
            let mut bytes = whole.clone();
            bytes[at] ^= 0xff;
            fs::write(&path, &bytes).expect("write");
            // Verification can pass if the damaged byte is one that RocksDB never reads. In that case the rows must be
            // intact.
            if verify(&copy, CLUSTER).is_ok() {
                let engine = RocksEngine::open_read_only(&copy, SMALL).expect("open");
                assert_eq!(count(&engine, Family::Rev), 200, "{} at={at}", table);
            } else {
                checked += 1;
            }
        }
        fs::write(&path, &whole[..whole.len() - 1]).expect("write");
        let error = refusal(&copy);
        assert!(matches!(error, StorageError::SnapshotDamaged { .. }), "{error}");
        fs::write(&path, &whole).expect("write");
    }
    assert!(checked > 10, "damage is noticed nearly everywhere: {checked}");
    verify(&copy, CLUSTER).expect("whole again");
}

#[test]
fn an_empty_directory_is_refused_as_a_snapshot_and_stays_empty() {
    let dir = tempfile::tempdir().expect("temp dir");
    assert!(matches!(refusal(dir.path()), StorageError::SnapshotDamaged { .. }));
    mark_installed(dir.path(), LogIndex(1), 7).expect_err("nothing to mark");
    assert!(files_of(dir.path()).is_empty());
}

#[test]
fn a_snapshot_leaves_out_the_rows_of_a_partly_written_entry() {
    let dir = tempfile::tempdir().expect("a directory");
    let engine = open(&dir.path().join("db"));
    let copy = dir.path().join("copy");
    let mut batch = WriteBatch::new();
    applied(1).write(&mut batch);
    batch.put(Family::Meta, b"early", &10i64.to_le_bytes());
    for revision in [9u64, 10] {
        batch.put(Family::Rev, &[&revision.to_be_bytes()[..], &[0; 4]].concat(), b"");
        batch.put(Family::Idx, &[&b"k\0\x01"[..], &(!revision).to_be_bytes(), &[0xff; 4]].concat(), b"");
    }
    engine.write(&batch).expect("write");
    assert_eq!(make_checkpoint(&engine, &copy).expect("no error"), None);
    make_archive(&*engine.view(), &copy, Ok).expect("archive");
    receive(&copy, CLUSTER, EngineKind::RocksDb).expect("receive");
    let copy = open(&copy);
    assert_eq!([Family::Rev, Family::Idx, Family::Meta].map(|family| count(&copy, family)), [1; 3]);
}
