use super::*;

use super::engines::Step;
use super::layout::list;

const DB: &str = "db";
const OURS: DirIdentity = DirIdentity { cluster_id: ClusterId(0xc1), member_id: MemberId(0x3e) };

pub(crate) const NEW: CreateOptions =
    CreateOptions { identity: OURS, origin: Origin::NewCluster, wal_dir: None };

/// Opens or creates a directory as a start does, but without a database and a log.
pub(crate) fn start(root: &Path) -> Result<DataDir, StorageError> {
    if !DataDir::has_data(root)? {
        return DataDir::create(root, NEW, |_| Ok(()));
    }
    let mut data = DataDir::open(root, None)?;
    data.clean_up().map(|()| data)
}

pub(crate) fn snapshot(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    let mut waiting = vec![dir.to_owned()];
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            waiting.extend(fs::read_dir(&path).expect("dir").map(|entry| entry.expect("entry").path()));
            found.push((path, Vec::new()));
        } else {
            let bytes = fs::read(&path).expect("file");
            found.push((path, bytes));
        }
    }
    found.sort();
    found
}

#[test]
fn a_new_directory_has_mode_0700_and_can_be_reopened() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("above").join("data");
    let data = start(&path).expect("create");
    let mode = fs::metadata(&path).expect("there").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    fs::write(data.wal_dir().join("x"), b"").expect("write");
    drop(data);
    let data = DataDir::open(&path, None).expect("open");
    assert_eq!(data.identity(), OURS);
}

#[test]
fn a_directory_that_must_exist_is_not_made() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().join("data");
    let error = DataDir::open(&path, None).expect_err("absent");
    assert!(matches!(error, StorageError::NoDataDir { .. }), "{error}");
    assert!(!path.exists());
}

#[test]
fn a_second_process_is_refused_with_the_pid_of_the_lock_holder() {
    let dir = tempfile::tempdir().expect("temp dir");
    let first = start(dir.path()).expect("create");
    let error = start(dir.path()).expect_err("locked").to_string();
    assert!(error.contains(&dir.path().display().to_string()), "{error}");
    assert!(error.contains(&format!("pid {}", std::process::id())), "{error}");
    drop(first);
    start(dir.path()).expect("free again");
}

#[test]
fn foreign_directories_are_refused_and_untouched() {
    for name in [
        "member/snap/db",
        "member/wal/0.wal",
        "member/a",
        "member",
        "wal/0.wal",
        "db/CURRENT",
        "db.1/rows.redb",
        "meta",
        "LOCK",
    ] {
        let dir = tempfile::tempdir().expect("temp dir");
        let is_etcd = name == "member/snap/db";
        fs::write(dir.path().join("notes.txt"), b"precious").expect("write");
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("above")).expect("dir");
        fs::write(&path, b"precious").expect("write");
        let before = snapshot(dir.path());
        let error = start(dir.path()).expect_err("foreign");
        assert_eq!(matches!(error, StorageError::EtcdDir { .. }), is_etcd, "{error}");
        assert!(error.to_string().contains(&dir.path().display().to_string()), "{error}");
        assert_eq!(snapshot(dir.path()), before);
    }
}

#[test]
fn a_start_of_etcd_does_not_make_a_directory_foreign() {
    let dir = tempfile::tempdir().expect("temp dir");
    let log_mark = start(dir.path()).expect("create").log_mark();
    let of_etcd = dir.path().join("member/snap/db");
    fs::create_dir(files::parent(&of_etcd)).expect("dir");
    fs::write(&of_etcd, b"pages").expect("write");

    assert_eq!(start(dir.path()).expect("open").identity(), OURS);
    assert_eq!(fs::read(&of_etcd).expect("stays"), b"pages");

    fs::write(log_mark, b"").expect("write");
    fs::remove_file(dir.path().join(MEMBER).join(META)).expect("remove");
    let error = start(dir.path()).expect_err("incomplete");
    assert!(matches!(error, StorageError::Missing { .. }), "{error}");
}

#[test]
fn unrelated_files_stay() {
    let dir = tempfile::tempdir().expect("temp dir");
    let before_the_first_start = [".gitkeep", "member_id", "tmp/a", "lost+found/a", "member/lost+found/a"];
    let later =
        ["member/db.20260101", "member/db.1/CURRENT", "member/tmp/backup-1", "member/snap/a", "db/CURRENT"];
    for names in [before_the_first_start, later] {
        for name in names {
            fs::create_dir_all(files::parent(&dir.path().join(name))).expect("dir");
            fs::write(dir.path().join(name), name).expect("write");
        }
        start(dir.path()).expect("open");
    }
    let data = start(dir.path()).expect("open");
    data.install_engine(&stage(&data, "new")).expect("install");
    drop(data);
    start(dir.path()).expect("open");
    for name in before_the_first_start.into_iter().chain(later) {
        assert_eq!(fs::read_to_string(dir.path().join(name)).expect("is there"), name);
    }
}

/// Creates a member, but ends like a crash after some data is written.
fn interrupt_creation(root: &Path, origin: Origin) {
    let mut written = Vec::new();
    let fill = |data: &DataDir| {
        fs::write(data.db_dir().join("half"), b"rows").expect("write");
        fs::write(data.wal_dir().join("half"), b"log").expect("write");
        written = snapshot(root).into_iter().filter(|(path, _)| path.is_file()).collect();
        Err(StorageError::Rewrite("the process ended here".into()))
    };
    DataDir::create(root, CreateOptions { origin, ..NEW }, fill).expect_err("fails");
    for (path, bytes) in written {
        fs::create_dir_all(files::parent(&path)).expect("dir");
        fs::write(path, bytes).expect("write");
    }
}

#[test]
fn an_interrupted_creation_is_repeated_but_no_empty_cluster_follows_a_restore() {
    let origins = [Origin::NewCluster, Origin::Join, Origin::Backup];
    for (first, origin) in origins.into_iter().flat_map(|first| origins.map(|second| (first, second))) {
        let dir = tempfile::tempdir().expect("temp dir");
        interrupt_creation(dir.path(), first);
        let identity = DirIdentity { member_id: MemberId(9), ..OURS };
        let again = DataDir::create(dir.path(), CreateOptions { identity, origin, ..NEW }, |_| Ok(()));
        if (first, origin) == (Origin::Backup, Origin::NewCluster) {
            assert!(matches!(again, Err(StorageError::MemberRemoved { .. })), "{again:?}");
            continue;
        }
        let data = again.expect("create");
        assert_eq!(data.identity(), identity);
        assert!(engine_alone(&data).is_empty() && list(&data.wal_dir()).expect("list").is_empty());
    }
}

#[test]
fn a_running_member_excludes_others_that_bypass_its_lock_file() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    fs::remove_file(dir.path().join(LOCK)).expect("remove");
    assert!(matches!(start(dir.path()), Err(StorageError::Locked { .. })));
    assert!(matches!(start(data.path()), Err(StorageError::MemberAtTop { .. })));
}

#[test]
fn temp_paths_differ_and_are_emptied_at_start() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    let one = data.temp_path("snapshot");
    let two = data.temp_path("snapshot");
    assert_ne!(one, two);
    fs::create_dir(&one).expect("dir");
    fs::write(one.join("part"), b"").expect("write");
    drop(data);
    start(dir.path()).expect("open");
    assert!(!one.exists());
}

#[test]
fn staged_snapshots_are_removed_at_startup() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    let staged = stage(&data, "1");
    drop(data);
    let data = start(dir.path()).expect("open");
    assert!(!staged.exists());
    assert!(data.snap_dir().is_dir());
}

#[test]
fn the_disk_id_stays_with_the_directory_and_differs_from_all_others() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk_id = start(dir.path()).expect("create").disk_id();
    let text = fs::read_to_string(dir.path().join(MEMBER).join(META)).expect("text");
    assert!(text.contains(&format!("\nincarnation {disk_id:x}\n")), "{text}");
    assert_eq!(start(dir.path()).expect("open").disk_id(), disk_id);
    let other = tempfile::tempdir().expect("temp dir");
    assert_ne!(start(other.path()).expect("create").disk_id(), disk_id);
}

#[test]
fn a_directory_of_an_older_format_is_refused_and_untouched() {
    for older in 1..=3_u64 {
        let dir = tempfile::tempdir().expect("temp dir");
        fs::create_dir(dir.path().join(DB)).expect("dir");
        fs::write(dir.path().join(DB).join("x"), b"rows").expect("write");
        let meta = text::encode("folkmoot data directory", &[("format", older.to_string())]);
        fs::write(dir.path().join(META), meta).expect("write");
        let before = snapshot(dir.path());

        let opened = DataDir::open(dir.path(), None);
        let created = DataDir::create(dir.path(), NEW, |_| Ok(()));
        for error in [opened, created].map(|result| result.expect_err("older")) {
            assert!(matches!(error, StorageError::OlderFormat { format, .. } if format == older), "{error}");
        }
        assert_eq!(snapshot(dir.path()), before);
    }
}

/// Creates a directory that looks like a complete database. Each of its files contains `name`.
fn stage(data: &DataDir, name: &str) -> PathBuf {
    let staged = data.snap_dir().join(name);
    fs::create_dir(&staged).expect("dir");
    for file in ["CURRENT", "000001.sst"] {
        fs::write(staged.join(file), name).expect("write");
    }
    staged
}

/// Returns the files of the current engine, and checks that the data directory contains nothing else but its usual
/// entries.
fn engine_alone(data: &DataDir) -> Vec<(String, Vec<u8>)> {
    let engine = data.db_dir();
    let mut expected = [META, TMP, WAL].map(str::to_owned).to_vec();
    expected.push(engine.file_name().expect("name").to_string_lossy().into_owned());
    let mut names = list(data.path()).expect("list");
    names.retain(|name| name != engines::POINTER);
    expected.sort();
    names.sort();
    assert_eq!(names, expected);
    assert!(list(&data.snap_dir()).expect("list").is_empty());
    let mut files = list(&engine).expect("list");
    files.sort();
    files.into_iter().map(|name| (name.clone(), fs::read(engine.join(name)).expect("read"))).collect()
}

fn staged_files(name: &str) -> Vec<(String, Vec<u8>)> {
    ["000001.sst", "CURRENT"].map(|file| (file.to_owned(), name.into())).to_vec()
}

/// Runs an installation but stops just before step `end`, as if the process had crashed there.
fn install_until(data: &DataDir, staged: &Path, end: Option<Step>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut before = |step| {
        if Some(step) == end {
            return Err(StorageError::Rewrite("the process ended here".into()));
        }
        steps.push(step);
        Ok(())
    };
    let number = engines::next_number(data.path(), data.engine());
    let done = engines::install(data.path(), staged, data.engine(), number, &mut before);
    assert_eq!(done.is_err(), end.is_some());
    steps
}

#[test]
fn an_installed_engine_replaces_the_old_engine() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    fs::write(data.db_dir().join("old"), b"old").expect("write");
    for (round, name) in ["one", "two"].into_iter().enumerate() {
        let old = data.db_dir();
        let new = data.install_engine(&stage(&data, name)).expect("install");
        assert_eq!(new, data.db_dir());
        assert_eq!(new, dir.path().join(MEMBER).join(format!("db.{}", round + 1)));
        assert!(old.exists(), "the old engine may still have readers");
        data.remove_old_engine(&new).expect("does nothing");
        data.remove_old_engine(&old).expect("remove");
        assert_eq!(engine_alone(&data), staged_files(name));
    }
    drop(data);
    let data = start(dir.path()).expect("open");
    assert_eq!(engine_alone(&data), staged_files("two"));
}

#[test]
fn back_to_back_installs_keep_older_engines_until_a_restart() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    let one = data.install_engine(&stage(&data, "one")).expect("install");
    let two = data.install_engine(&stage(&data, "two")).expect("install");
    assert!(one.is_dir() && two.is_dir() && dir.path().join(MEMBER).join(DB).is_dir());
    drop(data);
    let data = start(dir.path()).expect("open");
    assert_eq!(engine_alone(&data), staged_files("two"));
}

#[test]
fn an_interrupted_install_leaves_either_the_old_or_the_new_engine() {
    // Replace the original `db` in the first round, and a previously installed engine in the second.
    for installed_before in [false, true] {
        for (at, end) in Step::ALL.into_iter().map(Some).chain([None]).enumerate() {
            let dir = tempfile::tempdir().expect("temp dir");
            let mut data = start(dir.path()).expect("create");
            fs::write(data.wal_dir().join("x"), b"log").expect("write");
            let old = if installed_before {
                data.install_engine(&stage(&data, "old")).expect("install");
                staged_files("old")
            } else {
                fs::write(data.db_dir().join("rows"), b"old").expect("write");
                vec![("rows".to_owned(), b"old".to_vec())]
            };
            // Interrupt the installation several times: the remains of one attempt must not affect the next.
            for attempt in ["new", "newer", "newest"] {
                let steps = install_until(&data, &stage(&data, attempt), end);
                assert_eq!(steps, Step::ALL[..at], "each step once and in order");
                drop(data);
                data = start(dir.path()).expect("open");
                let replaced =
                    at > Step::ALL.iter().position(|step| *step == Step::ReplacePointer).expect("one");
                let expected = if replaced { staged_files(attempt) } else { old.clone() };
                assert_eq!(engine_alone(&data), expected, "end={end:?}");
                assert_eq!(fs::read(data.wal_dir().join("x")).expect("there"), b"log");
            }
            data.install_engine(&stage(&data, "last")).expect("install");
            drop(data);
            let data = start(dir.path()).expect("open");
            assert_eq!(engine_alone(&data), staged_files("last"));
        }
    }
}

#[test]
fn a_half_written_pointer_file_is_ignored() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    install_until(&data, &stage(&data, "new"), Some(Step::ReplacePointer));
    let whole = fs::read(dir.path().join(MEMBER).join(engines::POINTER_TEMP)).expect("written");
    drop(data);
    for length in 0..whole.len() {
        fs::write(dir.path().join(MEMBER).join(engines::POINTER_TEMP), &whole[..length]).expect("write");
        let data = start(dir.path()).expect("open");
        assert_eq!(engine_alone(&data), []);
    }
}

#[test]
fn an_interrupted_removal_of_an_old_engine_is_completed() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    for file in ["a", "b"] {
        fs::write(data.db_dir().join(file), b"old").expect("write");
    }
    data.install_engine(&stage(&data, "new")).expect("install");
    drop(data);
    fs::remove_file(dir.path().join(MEMBER).join(DB).join("a")).expect("half removed");
    let data = start(dir.path()).expect("open");
    assert_eq!(engine_alone(&data), staged_files("new"));
}

#[test]
fn a_staged_directory_without_a_database_is_refused_and_untouched() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    let staged = stage(&data, "new");
    fs::remove_file(staged.join("CURRENT")).expect("remove");
    let before = snapshot(dir.path());
    let error = data.install_engine(&staged).expect_err("incomplete");
    assert!(matches!(error, StorageError::SnapshotDamaged { .. }), "{error}");
    data.install_engine(&data.snap_dir().join("absent")).expect_err("absent");
    assert_eq!(snapshot(dir.path()), before);
}

#[test]
fn a_damaged_pointer_is_refused_and_the_engines_are_untouched() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = start(dir.path()).expect("create");
    data.install_engine(&stage(&data, "new")).expect("install");
    drop(data);
    let before = snapshot(dir.path());
    let pointer = dir.path().join(MEMBER).join(engines::POINTER);
    let whole = fs::read(&pointer).expect("there");
    let mut damaged: Vec<Vec<u8>> = (0..whole.len() - 1).map(|length| whole[..length].to_vec()).collect();
    for bit in 0..(whole.len() - 1) * 8 {
        let mut flipped = whole.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        damaged.push(flipped);
    }
    for name in ["db.01", "wal", "db.", "../db", ""] {
        damaged.push(text::encode("folkmoot engine", &[("directory", name.to_owned())]));
    }
    for bytes in damaged {
        fs::write(&pointer, &bytes).expect("write");
        let error = start(dir.path()).expect_err("damaged");
        assert!(matches!(error, StorageError::MetaDamaged { .. }), "{error}");
    }
    fs::write(&pointer, &whole).expect("write");
    assert_eq!(snapshot(dir.path()), before);
}

#[test]
fn engines_without_a_meta_file_are_refused_and_untouched() {
    for has_pointer in [false, true] {
        let dir = tempfile::tempdir().expect("temp dir");
        let data = start(dir.path()).expect("create");
        data.install_engine(&stage(&data, "new")).expect("install");
        drop(data);
        fs::remove_file(dir.path().join(MEMBER).join(META)).expect("remove");
        if !has_pointer {
            fs::remove_file(dir.path().join(MEMBER).join(engines::POINTER)).expect("remove");
        }
        let before = snapshot(dir.path());
        let error = start(dir.path()).expect_err("lost");
        assert!(matches!(error, StorageError::Missing { .. }), "{error}");
        assert_eq!(snapshot(dir.path()), before);
    }
}

#[test]
fn only_canonical_directory_names_parse_as_engine_numbers() {
    for name in ["db", "db.1", "db.18446744073709551615"] {
        assert_eq!(EngineNumber::from_name(name).expect(name).to_string(), name);
    }
    for name in ["db.0", "db.01", "db.+1", "db.-1", "db.", "db1", "DB", "db.18446744073709551616", "db.1.sst"]
    {
        assert_eq!(EngineNumber::from_name(name), None, "{name}");
    }
}

#[test]
fn the_generation_grows_even_if_the_clock_goes_back() {
    let dir = tempfile::tempdir().expect("temp dir");
    let generation = |at_least| {
        let data = start(dir.path()).expect("open");
        data.next_generation(at_least).expect("boot")
    };
    assert_eq!([generation(100), generation(50), generation(0), generation(1000)], [100, 101, 102, 1000]);
    // Without a readable file the number comes from the clock alone.
    fs::write(dir.path().join(MEMBER).join(GENERATION), "folkmoot boot\nboot 5\ncrc32c 0\n").expect("write");
    assert_eq!([generation(7), generation(7)], [7, 8]);
}
