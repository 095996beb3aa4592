//! Snapshots between members over loopback sockets.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::common::{Member, Proxy, Setup, connect_all};
use bytes::Bytes;
use folkmoot_core::types::MemberId;
use folkmoot_harness::SmallDisk;
use folkmoot_peer::{Event, Refusal, SnapshotError, SnapshotToSend};
use tempfile::TempDir;

/// Creates a directory with `files` (name and size). Their bytes are reproducible and never repeat.
fn directory(files: &[(&str, usize)]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (number, (name, bytes)) in files.iter().enumerate() {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let mut state = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(number as u64 + 1);
        let mut content = Vec::with_capacity(bytes + 8);
        while content.len() < *bytes {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            content.extend_from_slice(&state.to_le_bytes());
        }
        content.truncate(*bytes);
        fs::write(path, content).unwrap();
    }
    dir
}

const MIB: usize = 1 << 20;
/// About 50 MiB in files of different sizes.
const LARGE: [(&str, usize); 7] = [
    ("000001.sst", 20 * MIB + 1),
    ("000002.sst", 20 * MIB),
    ("CURRENT", 16),
    ("empty", 0),
    ("nested/deeper/file", 9 * MIB + 12_345),
    ("nested/one", 1),
    ("z-chunk", 256 * 1024),
];

fn same(a: &Path, b: &Path, files: &[(&str, usize)]) -> bool {
    files.iter().all(|(name, _)| fs::read(a.join(name)).unwrap() == fs::read(b.join(name)).unwrap())
}

fn order(id: u64, dir: &TempDir) -> SnapshotToSend {
    let message = Bytes::from(format!("message of {id}"));
    SnapshotToSend { id, message, dir: dir.path().to_owned(), rate_bytes_per_second: None }
}

async fn arrived(member: &mut Member) -> (MemberId, Bytes, PathBuf, u64) {
    member
        .wait(|event| match event {
            Event::SnapshotArrived { from, message, dir, bytes, .. } => {
                Some((*from, message.clone(), dir.clone(), *bytes))
            }
            _ => None,
        })
        .await
}

async fn sent(member: &mut Member) -> (u64, Result<(), SnapshotError>) {
    member
        .wait(|event| match event {
            Event::SnapshotSent { id, outcome, .. } => Some((*id, outcome.clone())),
            _ => None,
        })
        .await
}

/// Starts two members, with a proxy from the first to the second.
async fn pair(change: impl FnOnce(&mut Setup)) -> (Member, Member, Proxy) {
    let mut a = Member::start(1);
    let b = Setup::new(2).change(change).start();
    let proxy = Proxy::to(b.address).await;
    b.knows(&[a.as_peer()]);
    a.knows(&[proxy.peer(&b)]);
    a.connected(b.id).await;
    (a, b, proxy)
}

fn left_over(member: &Member) -> Vec<String> {
    let name = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string().unwrap();
    fs::read_dir(&member.staging_dir).unwrap().map(name).collect()
}

#[tokio::test]
async fn a_snapshot_arrives_intact_without_blocking_messages() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    connect_all(&mut [&mut a, &mut b]).await;
    let dir = directory(&LARGE);
    a.handle.send_snapshot(b.id, order(7, &dir));
    a.handle.send(b.id, "meanwhile".into());
    assert_eq!(b.message().await.1, b"meanwhile");
    let (from, message, arrived_dir, bytes) = arrived(&mut b).await;
    assert_eq!((from, &message[..]), (a.id, &b"message of 7"[..]));
    assert_eq!(bytes, LARGE.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>());
    assert!(same(dir.path(), &arrived_dir, &LARGE));
    assert!(arrived_dir.starts_with(&b.staging_dir));
    assert_eq!(sent(&mut a).await, (7, Ok(())));

    // Sending the same files again starts a new transfer, independent of the first.
    a.handle.send_snapshot(b.id, order(7, &dir));
    let (_, _, again, _) = arrived(&mut b).await;
    assert_ne!(again, arrived_dir);
    assert_eq!(sent(&mut a).await, (7, Ok(())));
    assert_eq!(left_over(&b).len(), 2);
}

#[tokio::test]
async fn a_snapshot_arrives_over_tls() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, mut b) = crate::security::pair(&folkmoot_harness::Authority::create(folder.path(), "ca"));
    connect_all(&mut [&mut a, &mut b]).await;
    let files = [("one", 3 * MIB), ("two", 1)];
    let dir = directory(&files);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (_, _, arrived_dir, _) = arrived(&mut b).await;
    assert!(same(dir.path(), &arrived_dir, &files));
    assert_eq!(sent(&mut a).await, (1, Ok(())));
}

#[tokio::test]
async fn an_interrupted_snapshot_transfer_resumes() {
    let (mut a, mut b, proxy) = pair(|_| {}).await;
    let dir = directory(&LARGE);
    let total = LARGE.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>();
    proxy.wire.cut_at.store(30 * MIB as u64, Ordering::Relaxed);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (_, _, arrived_dir, _) = arrived(&mut b).await;
    assert!(same(dir.path(), &arrived_dir, &LARGE));
    assert_eq!(sent(&mut a).await, (1, Ok(())));
    assert!(proxy.wire.connections.load(Ordering::Relaxed) >= 3);
    // Only the data in flight when the proxy cut the connection is resent, not the 30 MiB that had already arrived.
    let extra = proxy.wire.forwarded.load(Ordering::Relaxed) - total;
    assert!(extra < MIB as u64, "sent again: {extra}");
    assert_eq!(left_over(&b).len(), 1);
}

#[tokio::test]
async fn a_corrupt_chunk_is_detected_and_resent() {
    let (mut a, mut b, proxy) = pair(|_| {}).await;
    let dir = directory(&LARGE);
    proxy.wire.flip_at.store(25 * MIB as u64, Ordering::Relaxed);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (_, _, arrived_dir, _) = arrived(&mut b).await;
    assert!(same(dir.path(), &arrived_dir, &LARGE));
    assert_eq!(sent(&mut a).await, (1, Ok(())));
}

#[tokio::test]
async fn a_repeatedly_interrupted_snapshot_arrives_if_it_makes_progress() {
    let (a, mut b, proxy) = pair(|_| {}).await;
    let files = [("one", 8 * MIB), ("two", 8 * MIB)];
    let dir = directory(&files);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let cutting = async {
        loop {
            let forwarded = proxy.wire.forwarded.load(Ordering::Relaxed);
            proxy.wire.cut_at.store(forwarded + MIB as u64, Ordering::Relaxed);
            while proxy.wire.cut_at.load(Ordering::Relaxed) != u64::MAX {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let arrived_dir = tokio::select! {
        (_, _, dir, _) = arrived(&mut b) => dir,
        () = cutting => unreachable!(),
    };
    assert!(same(dir.path(), &arrived_dir, &files));
    assert!(proxy.wire.connections.load(Ordering::Relaxed) > 8, "more cuts than the retry limit");
}

#[tokio::test]
async fn a_snapshot_that_makes_no_progress_is_abandoned() {
    let (mut a, b, proxy) = pair(|_| {}).await;
    proxy.wire.refuses.store(true, Ordering::Relaxed);
    let dir = directory(&[("a", 1)]);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (id, outcome) = sent(&mut a).await;
    assert!(matches!(outcome, Err(SnapshotError::Undelivered(_))), "{outcome:?}");
    assert_eq!(id, 1);
}

#[tokio::test]
async fn a_receiver_without_space_refuses_before_it_writes() {
    let (mut a, b, _proxy) = pair(|setup| setup.config.staging_free_bytes_min = u64::MAX).await;
    let dir = directory(&[("a", 1000)]);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (_, outcome) = sent(&mut a).await;
    let Err(SnapshotError::Refused(Refusal::NoSpace { needed_bytes: u64::MAX, free_bytes })) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(free_bytes > 0);
    assert!(left_over(&b).is_empty());
}

#[tokio::test]
async fn a_snapshot_above_the_receivers_limits_is_refused() {
    let bounds = |setup: &mut Setup| {
        setup.config.snapshot_bytes_max = 1000;
        setup.config.snapshot_files_max = 3;
    };
    let (mut a, b, _proxy) = pair(bounds).await;
    let dir = directory(&[("a", 500), ("b", 501)]);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let refusal = Refusal::TooLarge { bytes: 1001, bytes_max: 1000 };
    assert_eq!(sent(&mut a).await, (1, Err(SnapshotError::Refused(refusal))));
    let dir = directory(&[("a", 1), ("b", 1), ("c", 1), ("d", 1)]);
    a.handle.send_snapshot(b.id, order(2, &dir));
    let (_, outcome) = sent(&mut a).await;
    assert!(matches!(outcome, Err(SnapshotError::Refused(Refusal::BadSnapshot(_)))), "{outcome:?}");
    let dir = directory(&[("a", 500), ("b", 500)]);
    a.handle.send_snapshot(b.id, order(3, &dir));
    assert_eq!(sent(&mut a).await, (3, Ok(())));
}

#[tokio::test]
async fn a_full_disk_fails_the_transfer_and_partial_files_are_removed() {
    // Mounting needs privileges. The free-space check before writing has a separate test that runs without them.
    let Some(disk) = SmallDisk::mount(16 * MIB as u64) else { return };
    let (mut a, mut b, _proxy) = pair(|setup| setup.config.staging_dir = disk.path().join("staging")).await;
    let files = [("a", 4 * MIB), ("b", 4 * MIB)];
    let dir = directory(&files);
    let slow = SnapshotToSend { rate_bytes_per_second: Some(20 * MIB as u64), ..order(1, &dir) };
    a.handle.send_snapshot(b.id, slow);
    let first = || {
        let partial = fs::read_dir(&b.staging_dir).unwrap().next()?.unwrap().path();
        fs::metadata(partial.join("a")).ok().filter(|file| file.len() > 0)
    };
    while first().is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // Another writer fills the disk meanwhile.
    let hog = disk.path().join("hog");
    let _ = fs::write(&hog, vec![0; 16 * MIB]);
    let (_, outcome) = sent(&mut a).await;
    assert!(matches!(outcome, Err(SnapshotError::Refused(Refusal::NoSpace { .. }))), "{outcome:?}");
    assert!(left_over(&b).is_empty());
    fs::remove_file(hog).unwrap();
    a.handle.send_snapshot(b.id, order(2, &dir));
    let (_, _, arrived_dir, _) = arrived(&mut b).await;
    assert!(same(dir.path(), &arrived_dir, &files));
    a.handle.shutdown().await;
    b.handle.shutdown().await;
}

#[tokio::test]
async fn a_write_error_on_the_receiver_is_reported() {
    let (mut a, b, _proxy) = pair(|_| {}).await;
    fs::remove_dir(&b.staging_dir).unwrap();
    fs::write(&b.staging_dir, b"in the way").unwrap();
    let dir = directory(&[("a", 1000)]);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let (_, outcome) = sent(&mut a).await;
    assert!(matches!(outcome, Err(SnapshotError::Refused(Refusal::WriteFailed(_)))), "{outcome:?}");
}

#[tokio::test]
async fn a_read_error_on_the_sender_is_reported() {
    let (mut a, b, _proxy) = pair(|_| {}).await;
    let dir = directory(&[]);
    let missing = SnapshotToSend { dir: dir.path().join("missing"), ..order(1, &dir) };
    a.handle.send_snapshot(b.id, missing);
    let (_, outcome) = sent(&mut a).await;
    assert!(matches!(outcome, Err(SnapshotError::Files(_))), "{outcome:?}");
    a.handle.send_snapshot(MemberId(99), order(2, &dir));
    assert_eq!(sent(&mut a).await, (2, Err(SnapshotError::UnknownMember)));
    // An empty directory is a valid snapshot.
    a.handle.send_snapshot(b.id, order(3, &dir));
    assert_eq!(sent(&mut a).await, (3, Ok(())));
}

#[tokio::test]
async fn a_newer_snapshot_replaces_the_snapshot_in_flight() {
    let (mut a, mut b, _proxy) = pair(|_| {}).await;
    let first = directory(&[("a", 4 * MIB)]);
    let second = directory(&[("a", 1000), ("b", 10)]);
    let slow = SnapshotToSend { rate_bytes_per_second: Some(MIB as u64), ..order(1, &first) };
    a.handle.send_snapshot(b.id, slow);
    while left_over(&b).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    a.handle.send_snapshot(b.id, order(2, &second));
    assert_eq!(sent(&mut a).await, (1, Err(SnapshotError::Superseded)));
    let (_, message, dir, bytes) = arrived(&mut b).await;
    assert_eq!((&message[..], bytes), (&b"message of 2"[..], 1010));
    assert!(same(second.path(), &dir, &[("a", 1000), ("b", 10)]));
    assert_eq!(sent(&mut a).await, (2, Ok(())));
    assert_eq!(left_over(&b).len(), 1, "the older snapshot is removed");
}

#[tokio::test]
async fn two_snapshots_are_sent_at_the_same_time_and_a_third_waits() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    let mut c = Member::start(3);
    let mut d = Member::start(4);
    connect_all(&mut [&mut a, &mut b, &mut c, &mut d]).await;
    let dir = directory(&[("a", 2 * MIB)]);
    let slow = |id| SnapshotToSend { rate_bytes_per_second: Some(MIB as u64), ..order(id, &dir) };
    let start = Instant::now();
    a.handle.send_snapshot(b.id, slow(1));
    a.handle.send_snapshot(c.id, slow(2));
    a.handle.send_snapshot(d.id, slow(3));
    let mut order = Vec::new();
    for _ in 0..3 {
        let (id, outcome) = sent(&mut a).await;
        assert_eq!(outcome, Ok(()));
        order.push(id);
    }
    assert_eq!(order[2], 3);
    // Each snapshot has eight chunks. The first is sent at once, and the other seven take 1/4 s each. The third
    // snapshot has to wait for an earlier one, which doubles the total time.
    assert!(start.elapsed() >= Duration::from_millis(2 * 7 * 1000 / 4), "{:?}", start.elapsed());
    for member in [&mut b, &mut c, &mut d] {
        arrived(member).await;
    }
}

#[tokio::test]
async fn removing_the_sender_or_receiver_aborts_a_snapshot() {
    let (mut a, b, _proxy) = pair(|_| {}).await;
    let dir = directory(&[("a", 4 * MIB)]);
    let slow = |id| SnapshotToSend { rate_bytes_per_second: Some(MIB as u64), ..order(id, &dir) };
    a.handle.send_snapshot(b.id, slow(1));
    while left_over(&b).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    b.handle.set_members(vec![], &[a.id]);
    let refusal = Refusal::Removed { member: a.id };
    assert_eq!(sent(&mut a).await, (1, Err(SnapshotError::Refused(refusal))));
    while !left_over(&b).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    b.knows(&[a.as_peer()]);
    a.connected(b.id).await;
    a.handle.send_snapshot(b.id, slow(2));
    a.handle.set_members(vec![], &[]);
    assert_eq!(sent(&mut a).await, (2, Err(SnapshotError::UnknownMember)));
}

#[tokio::test]
async fn shutdown_ends_a_snapshot_and_reports_it() {
    let (mut a, b, _proxy) = pair(|_| {}).await;
    let dir = directory(&[("a", 4 * MIB)]);
    let slow = SnapshotToSend { rate_bytes_per_second: Some(MIB as u64), ..order(1, &dir) };
    a.handle.send_snapshot(b.id, slow);
    while left_over(&b).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let start = Instant::now();
    a.handle.shutdown().await;
    b.handle.shutdown().await;
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    assert_eq!(sent(&mut a).await, (1, Err(SnapshotError::Stopped)));
}

#[tokio::test]
async fn startup_removes_partial_snapshots_and_keeps_complete_ones() {
    let setup = Setup::new(1);
    let staging = setup.config.staging_dir.clone();
    for dir in ["partial-2-00/nested", "arrived-2-00/nested"] {
        fs::create_dir_all(staging.join(dir)).unwrap();
        fs::write(staging.join(dir).join("file"), b"content").unwrap();
    }
    let member = setup.start();
    assert_eq!(left_over(&member), ["arrived-2-00"]);
}

#[tokio::test]
async fn only_members_may_send_a_snapshot() {
    let (mut a, b, _proxy) = pair(|_| {}).await;
    b.knows(&[]);
    let dir = directory(&[("a", 1)]);
    a.handle.send_snapshot(b.id, order(1, &dir));
    let refusal = Refusal::UnknownMember { member: a.id };
    assert_eq!(sent(&mut a).await, (1, Err(SnapshotError::Refused(refusal))));
}

#[tokio::test]
async fn a_new_transfer_removes_another_senders_partial_snapshot() {
    let mut a = Member::start(1);
    let mut b = Member::start(2);
    let mut c = Member::start(3);
    connect_all(&mut [&mut a, &mut b, &mut c]).await;
    let dir = directory(&[("a", 4 * MIB)]);
    let slow = SnapshotToSend { rate_bytes_per_second: Some(MIB as u64), ..order(1, &dir) };
    a.handle.send_snapshot(b.id, slow);
    while left_over(&b).is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    a.handle.shutdown().await;
    b.disconnected(a.id).await;
    // The aborted transfer may still be writing when the next one begins, so repeat until its files have been cleaned
    // up.
    while left_over(&b).iter().any(|name| name.starts_with("partial-")) {
        c.handle.send_snapshot(b.id, order(2, &dir));
        arrived(&mut b).await;
    }
}
