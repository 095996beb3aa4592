//! The contract that all engines fulfil.

use std::collections::BTreeMap;
use std::fs;

use folkmoot_core::env::MemoryEngine;
use proptest::prelude::*;

use super::*;

/// Small limits, so that flushes happen.
pub(super) fn small() -> EngineOptions {
    EngineOptions {
        write_buffer_bytes: 1 << 20,
        block_cache_bytes: 1 << 20,
        open_files_max: 64,
        background_jobs: 2,
    }
}

pub(super) fn open(path: &Path, kind: EngineKind) -> Arc<dyn Database> {
    super::open(path, Some(kind), small()).expect("open")
}

pub(super) fn put(engine: &dyn Engine, family: Family, key: &[u8], value: &[u8]) {
    let mut batch = WriteBatch::new();
    batch.put(family, key, value);
    engine.write(&batch).expect("write");
}

pub(super) fn all_rows(engine: &dyn Engine) -> BTreeMap<(Family, Vec<u8>), Vec<u8>> {
    let mut rows = BTreeMap::new();
    for family in Family::ALL {
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.insert((family, key.to_vec()), value.to_vec());
            ScanStep::Next
        };
        engine.scan(family, &[], None, &mut visit).expect("scan");
    }
    rows
}

/// Copies the files as a killed process would leave them.
fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).expect("new");
    for entry in fs::read_dir(from).expect("dir") {
        let entry = entry.expect("entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copy");
    }
}

#[test]
fn a_killed_engine_recovers_whole_batches_and_at_least_the_flushed_ones() {
    // RocksDB is tested in its own module, because that test must wait for RocksDB's background threads.
    for kind in [EngineKind::Btree, EngineKind::Memory] {
        check_recovery(&*open(tempfile::tempdir().expect("temp dir").path(), kind), || {});
    }
}

/// Writes batches, and checks crash recovery by opening copies of the live files. `settle` must wait until the files
/// have stopped changing.
pub(super) fn check_recovery(engine: &dyn Database, settle: impl Fn()) {
    let dir = tempfile::tempdir().expect("temp dir");
    for round in 0u64..20 {
        let mut batch = WriteBatch::new();
        // The batch changes all families; large rows in one of them force flushes.
        for family in Family::ALL {
            let value = vec![round as u8; if family == Family::Rev { 100_000 } else { 8 }];
            batch.put(family, &round.to_be_bytes(), &value);
        }
        engine.write(&batch).expect("write");
        if round == 9 {
            engine.flush().expect("flush");
        }
        if round >= 9 {
            settle();
            let copy = dir.path().join(format!("killed-{round}"));
            copy_dir(engine.path(), &copy);
            let rows = all_rows(&*open(&copy, engine.kind()));
            let count = rows.len() / Family::ALL.len();
            assert!(count >= 10, "flushed rows are there: count={count}");
            let whole: Vec<_> = Family::ALL
                .into_iter()
                .flat_map(|family| (0..count as u64).map(move |n| (family, n.to_be_bytes().to_vec())))
                .collect();
            assert_eq!(rows.into_keys().collect::<Vec<_>>(), whole, "round={round}");
        }
    }
}

#[test]
fn a_view_does_not_see_later_writes() {
    for kind in EngineKind::ALL {
        let dir = tempfile::tempdir().expect("temp dir");
        let engine = open(dir.path(), kind);
        put(&*engine, Family::Sys, b"a", b"old");
        let view = engine.view();
        put(&*engine, Family::Sys, b"a", b"new");
        put(&*engine, Family::Sys, b"b", b"new");
        engine.compact_all().expect("compact");
        assert_eq!(engine.view_count(), 1);
        let mut seen = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            seen.push([key, b"=", value].concat());
            ScanStep::Next
        };
        view.visit_rows(Family::Sys, &mut visit).expect("scan");
        assert_eq!(seen, [b"a=old"]);
    }
}

#[test]
fn compacting_gives_back_the_space_of_removed_rows() {
    for kind in EngineKind::ALL {
        let dir = tempfile::tempdir().expect("temp dir");
        let engine = open(dir.path(), kind);
        assert!(engine.usage().total_bytes > 0, "an empty database takes space");
        for row in 0u32..2000 {
            // Not compressible.
            let noise = |at: u32| ((at * 31 + row).wrapping_mul(2_654_435_761) >> 24) as u8;
            let value: Vec<u8> = (0..1000).map(noise).collect();
            put(&*engine, Family::Rev, &row.to_be_bytes(), &value);
        }
        engine.flush().expect("flush");
        let full = engine.usage();
        for row in 0u32..2000 {
            let mut batch = WriteBatch::new();
            batch.delete(Family::Rev, &row.to_be_bytes());
            engine.write(&batch).expect("write");
        }
        engine.compact_all().expect("compact");
        let empty = engine.usage();
        assert!(full.total_bytes > 1_500_000, "{full:?}");
        assert!(empty.total_bytes < full.total_bytes / 2, "{empty:?} {full:?}");
        assert!(empty.live_bytes <= empty.total_bytes);
    }
}

#[test]
fn a_database_can_be_copied_to_another_engine_but_not_opened_with_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    for from in EngineKind::ALL {
        let source = open(&dir.path().join(from.name()), from);
        for family in Family::ALL {
            put(&*source, family, family.name().as_bytes(), &vec![1; BATCH_BYTES / 3]);
        }
        for to in EngineKind::ALL.into_iter().filter(|to| *to != from) {
            let path = dir.path().join(format!("{from}-{to}"));
            copy(&*source.view(), &*open(&path, to)).expect("copy");
            let error = super::open(&path, Some(from), small()).err().expect("another engine").to_string();
            assert!(error.ends_with(&format!("found={to} expected={from}")), "{error}");
            let copied = super::open(&path, None, small()).expect("open");
            assert!(copied.kind() == to && all_rows(&*copied) == all_rows(&*source), "{from} to {to}");
        }
    }
}

/// Changes one byte of a row in every file that contains the row.
fn damage(dir: &Path) {
    for entry in fs::read_dir(dir).expect("dir") {
        let path = entry.expect("entry").path();
        let mut bytes = fs::read(&path).expect("read");
        while let Some(at) = bytes.windows(9).position(|window| window == b"value 500") {
            bytes[at] ^= 1;
        }
        fs::write(&path, bytes).expect("write");
    }
}

#[test]
fn a_damaged_row_is_never_returned() {
    for kind in EngineKind::ALL {
        let dir = tempfile::tempdir().expect("temp dir");
        let open = || super::open(dir.path(), Some(kind), EngineOptions { block_cache_bytes: 0, ..small() });
        let engine = open().expect("open");
        for row in 0u32..1000 {
            put(&*engine, Family::Rev, &row.to_be_bytes(), format!("value {row}").as_bytes());
        }
        engine.flush().expect("flush");
        damage(dir.path());
        let get = |engine: Arc<dyn Database>| engine.get(Family::Rev, &500u32.to_be_bytes());
        match get(engine) {
            Ok(value) => assert_eq!((kind, value), (EngineKind::Memory, Some("value 500".into()))),
            Err(error) => assert!(error.0.contains("Corruption"), "{error}"),
        }
        match open().map(get) {
            Err(StorageError::EngineDamaged { .. }) => {}
            Ok(Err(error)) => assert!(error.0.contains("Corruption"), "{error}"),
            other => panic!("{kind} did not detect the damage: {other:?}"),
        }
    }
}

#[test]
fn a_defragmentation_fails_on_a_damaged_row() {
    for kind in EngineKind::ALL.into_iter().filter(|kind| *kind != EngineKind::Memory) {
        let dir = tempfile::tempdir().expect("temp dir");
        let options = EngineOptions { block_cache_bytes: 0, ..small() };
        let engine = super::open(dir.path(), Some(kind), options).expect("open");
        for row in 0u32..1000 {
            put(&*engine, Family::Rev, &row.to_be_bytes(), format!("value {row}").as_bytes());
        }
        engine.flush().expect("flush");
        damage(dir.path());

        let error = engine.compact_all().expect_err(kind.name());
        assert!(error.to_string().contains("Corruption"), "{kind}: {error}");
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<(u8, Vec<u8>, Option<u8>)>),
    Get(u8, Vec<u8>),
    /// Family, start key, end key, and the action at each row: 0 next, 1 seek ahead, 2 stop.
    Scan(u8, Vec<u8>, Option<Vec<u8>>, Vec<u8>),
    Flush,
    Compact,
    FlushAndReopen,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    // Draw from a small set of short keys, so that steps often hit the same key. Include the edge bytes 0 and 255.
    let byte = prop_oneof![Just(0u8), Just(1), Just(97), Just(98), Just(255)];
    proptest::collection::vec(byte, 0..4)
}

fn step() -> impl Strategy<Value = Step> {
    let change = (0u8..5, key(), proptest::option::weighted(0.7, any::<u8>()));
    prop_oneof![
        6 => proptest::collection::vec(change, 0..8).prop_map(Step::Write),
        3 => (0u8..5, key()).prop_map(|(family, key)| Step::Get(family, key)),
        6 => (0u8..5, key(), proptest::option::of(key()), proptest::collection::vec(0u8..3, 0..5))
            .prop_map(|(family, from, to, plan)| Step::Scan(family, from, to, plan)),
        1 => Just(Step::Flush),
        1 => Just(Step::Compact),
        1 => Just(Step::FlushAndReopen),
    ]
}

type Visited = Vec<(Vec<u8>, Vec<u8>)>;

fn scan(engine: &dyn Engine, family: Family, from: &[u8], to: Option<&[u8]>, plan: &[u8]) -> Visited {
    let mut visited = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        let next = match plan.get(visited.len()) {
            Some(1) => ScanStep::Seek([key, &[97]].concat()),
            Some(2) => ScanStep::Stop,
            _ => ScanStep::Next,
        };
        visited.push((key.to_vec(), value.to_vec()));
        next
    };
    engine.scan(family, from, to, &mut visit).expect("scan");
    visited
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(72))]
    #[test]
    fn engines_respond_like_the_model(
        kind in proptest::sample::select(&EngineKind::ALL[..]),
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let dir = tempfile::tempdir().expect("temp dir");
        let memory = MemoryEngine::new();
        let mut database = Some(open(dir.path(), kind));
        let family = |number| Family::from_number(number).expect("below five");
        for step in steps {
            let engine = database.as_deref().expect("open");
            match step {
                Step::Write(changes) => {
                    let mut batch = WriteBatch::new();
                    for (number, key, value) in &changes {
                        match value {
                            Some(value) => batch.put(family(*number), key, &[*value; 3]),
                            None => batch.delete(family(*number), key),
                        }
                    }
                    memory.write(&batch).expect("write");
                    engine.write(&batch).expect("write");
                }
                Step::Get(number, key) => {
                    prop_assert_eq!(memory.get(family(number), &key), engine.get(family(number), &key));
                }
                Step::Scan(number, from, to, plan) => {
                    prop_assert_eq!(
                        scan(&memory, family(number), &from, to.as_deref(), &plan),
                        scan(engine, family(number), &from, to.as_deref(), &plan)
                    );
                }
                Step::Flush => engine.flush().expect("flush"),
                Step::Compact => engine.compact_all().expect("compact"),
                Step::FlushAndReopen => {
                    engine.flush().expect("flush");
                    drop(database.take());
                    database = Some(open(dir.path(), kind));
                }
            }
            prop_assert!(database.as_deref().expect("open").usage().total_bytes > 0);
        }
        prop_assert_eq!(all_rows(&memory), all_rows(database.as_deref().expect("open")));
    }
}
