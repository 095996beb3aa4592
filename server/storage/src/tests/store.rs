//! Tests of the checks with which a store is opened.

use std::fs;

use folkmoot_core::env::EngineError;

use crate::data_dir::tests::{NEW, snapshot};
use crate::data_dir::{CreateOptions, DataDir};
use crate::engine::{Database, EngineKind};
use crate::error::StorageError;
use crate::snapshot::tests::write_entry;
use crate::store::{self, CheckedStore};

#[test]
fn a_store_with_an_older_entry_format_is_refused_and_untouched() {
    let dir = tempfile::tempdir().expect("temp dir");
    let fill = |engine: &dyn Database| {
        write_entry(engine, 0);
        let mut rows = folkmoot_core::env::WriteBatch::new();
        folkmoot_core::cluster::rows::put_entry_format(&mut rows, 3);
        engine.write(&rows).expect("write");
        Ok(())
    };
    store::create(dir.path(), NEW, EngineKind::Memory, fill).expect("create");
    let before = snapshot(dir.path());

    let data = DataDir::open(dir.path(), None).expect("lock");
    let error = CheckedStore::read(data, Default::default()).err().expect("older").to_string();
    assert!(error.contains("format=3 oldest_readable=6"), "{error}");
    assert_eq!(snapshot(dir.path()), before);
}

#[test]
fn a_volume_that_is_not_mounted_is_reported() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    let wal = dir.path().join("wal");
    let fill = |engine: &dyn Database| {
        write_entry(engine, 0);
        Ok(())
    };
    let options = CreateOptions { wal_dir: Some(&wal), ..NEW };
    store::create(&data, options, EngineKind::Memory, fill).expect("create");
    fs::remove_dir_all(wal.join("3e")).expect("remove");
    for wal_dir in [Some(wal.as_path()), None] {
        let read = CheckedStore::read(DataDir::open(&data, wal_dir).expect("lock"), Default::default());
        let error = read.err().expect("has no log");
        assert!(matches!(&error, StorageError::Missing { path, .. } if path.ends_with("wal/3e")), "{error}");
    }
}

#[test]
fn only_damage_in_the_engine_advises_to_replace_the_member() {
    let message = |reason: &str| {
        StorageError::Inconsistent { dir: "data".into(), source: EngineError(reason.into()).into() }
            .to_string()
    };
    assert!(message("Corruption: block checksum mismatch").contains("remove this member"));
    assert!(!message("IO error: Too many open files").contains("remove this member"));
}
