use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use folkmoot_core::env::{Engine, Family, MemoryEngine, ScanStep, WriteBatch};
use folkmoot_core::types::{ClusterId, MemberId};

use super::*;
use crate::archive::tests::{archive_of, fill, small_archive};
use crate::archive::{RestoreRow, verify_archive};
use crate::data_dir::tests::snapshot;
use crate::data_dir::{DataDir, DirIdentity};
use crate::engine::rocks::RocksEngine;
use crate::engine::{Database as _, EngineKind, EngineOptions};

fn rows_of(engine: &dyn Engine) -> Vec<(Family, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    for family in Family::ALL {
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.push((family, key.to_vec(), value.to_vec()));
            ScanStep::Next
        };
        engine.scan(family, &[], None, &mut visit).expect("scan");
    }
    rows
}

#[test]
fn an_archive_of_a_view_excludes_later_writes() {
    let dir = tempfile::tempdir().expect("temp dir");
    let engine = RocksEngine::open(dir.path(), EngineOptions::default()).expect("open");
    fill(&engine, 500);
    let memory = MemoryEngine::new();
    fill(&memory, 500);
    let view = engine.view();
    fill(&engine, 900);
    assert_eq!(archive_of(&*view), archive_of(&memory), "equal rows give equal archives");
}

const NEW: DirIdentity = DirIdentity { cluster_id: ClusterId(0xc2), member_id: MemberId(0x4f) };

fn new_start() -> RestoreOptions<'static> {
    RestoreOptions { wal_dir: None, engine: EngineKind::RocksDb, identity: NEW }
}

/// Removes a member, changes all other rows, and adds a member.
fn rewrite(row: RestoreRow<'_>, batch: &mut WriteBatch) -> Result<(), String> {
    match row {
        RestoreRow::Row { family: Family::Sys, key: b"member/1", .. } => {}
        RestoreRow::Row { family, key, value } => batch.put(family, key, &[value, b"!"].concat()),
        RestoreRow::End => batch.put(Family::Sys, b"member/2", b"new"),
    }
    Ok(())
}

/// Checks the archive and restores it, as the server does.
fn restore(
    file: &File,
    target: &Path,
    options: RestoreOptions,
    rewrite: &mut Rewrite<'_>,
) -> Result<ArchiveSummary, StorageError> {
    let checked = verify_archive(file)?;
    super::restore(file, &checked, target, options, rewrite).map(|()| checked)
}

#[test]
fn an_archive_that_has_changed_since_its_check_leaves_no_member() {
    let dir = tempfile::tempdir().expect("temp dir");
    let source = MemoryEngine::new();
    fill(&source, 10);
    let (_, checked) = archive_of(&source);
    fill(&source, 20);
    let path = dir.path().join("backup");
    fs::write(&path, archive_of(&source).0).expect("write");

    let file = File::open(&path).expect("open");
    let error = super::restore(&file, &checked, &dir.path().join("data"), new_start(), &mut rewrite)
        .expect_err("has other rows");

    assert!(error.to_string().contains("file changed"), "{error}");
    assert_eq!(names(dir.path()), ["backup"]);
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("dir");
    entries.map(|entry| entry.expect("entry").file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn a_restored_directory_has_the_rows_the_identity_and_the_log_start() {
    let dir = tempfile::tempdir().expect("temp dir");
    let source = MemoryEngine::new();
    fill(&source, 2000);
    let (bytes, written) = archive_of(&source);
    let file = dir.path().join("backup");
    fs::write(&file, bytes).expect("write");
    let target = dir.path().join("data");
    fs::create_dir_all(target.join("lost+found")).expect("dir");
    assert_eq!(
        restore(&std::fs::File::open(&file).unwrap(), &target, new_start(), &mut rewrite).expect("restore"),
        written
    );

    let mode = fs::metadata(target.join("member")).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let data = DataDir::open(&target, None).expect("open");
    assert_eq!(data.identity(), NEW);
    let engine = RocksEngine::open(&data.db_dir(), EngineOptions::default()).expect("open");
    let mut expected = rows_of(&source);
    expected.retain(|(family, key, _)| !(*family == Family::Sys && key == b"member/1"));
    for (family, _, value) in &mut expected {
        if matches!(family, Family::Sys | Family::Meta) {
            value.push(b'!');
        }
    }
    expected.push((Family::Sys, b"member/2".to_vec(), b"new".to_vec()));
    expected.push((Family::Meta, crate::store::DISK_KEY.to_vec(), data.disk_id().to_le_bytes().to_vec()));
    expected.sort();
    assert_eq!(rows_of(&engine), expected);
    assert_eq!(names(dir.path()).len(), 2, "no temporary directory is left");
}

#[test]
fn a_restore_never_touches_a_directory_in_use() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("backup");
    fs::write(&file, small_archive()).expect("write");
    let target = dir.path().join("data");
    fs::create_dir(&target).expect("dir");
    fs::write(target.join("precious"), b"x").expect("write");
    restore(&std::fs::File::open(&file).unwrap(), &target, new_start(), &mut rewrite)
        .expect("unrelated files are accepted");
    let before = snapshot(dir.path());
    let error = restore(&std::fs::File::open(&file).unwrap(), &target, new_start(), &mut rewrite)
        .expect_err("has a member");
    assert!(matches!(error, StorageError::HasData { .. }), "{error}");
    restore(&std::fs::File::open(&file).unwrap(), &file, new_start(), &mut rewrite).expect_err("a file");
    assert_eq!(snapshot(dir.path()), before);
    assert!(target.join("precious").exists());
}

#[test]
fn a_restore_into_a_mount_point_keeps_its_owner() {
    let Some(disk) = folkmoot_harness::SmallDisk::mount(64 << 20) else { return };
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("backup");
    let logs = dir.path().join("logs");
    fs::write(&file, small_archive()).expect("write");
    std::os::unix::fs::chown(disk.path(), Some(1234), Some(567)).expect("chown");
    restore(
        &std::fs::File::open(&file).unwrap(),
        disk.path(),
        RestoreOptions { wal_dir: Some(&logs), ..new_start() },
        &mut rewrite,
    )
    .expect("restore");
    for (path, _) in [snapshot(disk.path()), snapshot(&logs)].concat() {
        let found = fs::symlink_metadata(&path).expect("there");
        assert_eq!((found.uid(), found.gid()), (1234, 567), "{}", path.display());
    }
}

#[test]
fn a_failed_restore_leaves_nothing() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("backup");
    let target = dir.path().join("data");
    let bytes = small_archive();
    let checked = verify_archive(&bytes[..]).expect("is valid");

    let mut damaged = bytes.clone();
    damaged[700] ^= 1;
    for broken in [&damaged[..], &bytes[..bytes.len() - 512], b""] {
        fs::write(&file, broken).expect("write");
        let error = super::restore(&File::open(&file).unwrap(), &checked, &target, new_start(), &mut rewrite)
            .expect_err("damaged");
        assert!(matches!(error, StorageError::Archive { .. }), "{error}");
        assert_eq!(names(dir.path()), ["backup"]);
    }
    fs::write(&file, &bytes).expect("write");
    let mut refuse = |_: RestoreRow<'_>, _: &mut WriteBatch| Err("no".to_owned());
    let error = restore(&std::fs::File::open(&file).unwrap(), &target, new_start(), &mut refuse)
        .expect_err("refused");
    assert!(matches!(error, StorageError::Rewrite(_)), "{error}");
    assert_eq!(names(dir.path()), ["backup"]);
}
