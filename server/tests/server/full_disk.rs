//! Tests a member whose disk fills up.

use std::time::Duration;

use crate::cluster::support::Cluster;
use crate::common::{TestServer, assert_status, bytes, get, put, put_request};
use folkmoot_harness::SmallDisk;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_server::EngineKind;
use rand::prelude::*;
use tonic::Code;

const DISK_BYTES: u64 = 1 << 30;

/// Returns random text. With a value that compresses well, the disk would fill only while the engine lags.
fn large_value() -> String {
    StdRng::seed_from_u64(1).sample_iter(rand::distr::Alphanumeric).take(500_000).map(char::from).collect()
}

#[tokio::test]
async fn members_whose_disks_fill_together_keep_serving_reads_and_deletes() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let path = disk.path().to_owned();
    let cluster = Cluster::start_with(3, |at, config| config.data_dir = path.join(format!("member-{at}")));
    let value = large_value();
    let mut kv = cluster.kv(0).await;
    for at in 0..4 {
        put(&mut kv, &format!("fill/{at}"), &value).await;
    }
    disk.fill("others", 400 << 20);
    let mut count = 4;
    let refused = loop {
        match kv.put(put_request(&format!("fill/{count}"), &value)).await {
            Ok(_) => count += 1,
            Err(status) => break status,
        }
    };
    assert_status::<()>(Err(refused), Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    for at in 0..3 {
        let mut kv = cluster.kv(at).await;
        assert!(get(&mut kv, "fill/0").await.is_some());
        let key = bytes(&format!("fill/{}", at + 1));
        let deleted = kv.delete_range(pb::DeleteRangeRequest { key, ..Default::default() }).await.unwrap();
        assert_eq!(deleted.into_inner().deleted, 1);
    }
}

/// Waits until the member's own alarm is active, or until it is not.
async fn until_alarm(server: &TestServer, is_active: bool) {
    let mut maintenance = server.maintenance().await;
    let list = pb::AlarmRequest::default();
    while maintenance.alarm(list).await.unwrap().into_inner().alarms.is_empty() == is_active {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_disk_that_is_full_for_a_moment_needs_no_operator_whenever_the_member_restarts() {
    #[derive(Clone, Copy, PartialEq)]
    enum Restart {
        Never,
        WhileFull,
        AroundTheCleanup,
    }

    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let mut server = TestServer::start_with(|config| config.data_dir = disk.path().join("member"));
    for restart in [Restart::Never, Restart::WhileFull, Restart::AroundTheCleanup] {
        let others = disk.fill("others", 64 << 20);
        until_alarm(&server, true).await;
        server.kv().await.put(put_request("a", "1")).await.unwrap_err();

        match restart {
            Restart::Never => {}
            Restart::WhileFull => server.restart().await,
            Restart::AroundTheCleanup => server.stop().await,
        }
        std::fs::remove_file(others).unwrap();
        if restart == Restart::AroundTheCleanup {
            server.start_again();
        }

        until_alarm(&server, false).await;
        put(&mut server.kv().await, "a", "2").await;
    }
}

#[tokio::test]
async fn a_disk_alarm_that_follows_a_disarmed_alarm_clears_itself() {
    const ACTIVATE: i32 = 1;
    const DEACTIVATE: i32 = 2;
    const NO_SPACE: i32 = 1;

    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let server = TestServer::start_with(|config| config.data_dir = disk.path().join("member"));
    let member_id = server.server.as_ref().unwrap().member_id();
    let request = |action| pb::AlarmRequest { action, member_id, alarm: NO_SPACE };
    let mut maintenance = server.maintenance().await;
    maintenance.alarm(request(ACTIVATE)).await.unwrap();

    // A member with a low disk checks the space before the key, so the error shows that it has detected the shortage.
    let others = disk.fill("others", 64 << 20);
    let mut kv = server.kv().await;
    while kv.put(put_request("", "1")).await.unwrap_err().code() != Code::ResourceExhausted {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    maintenance.alarm(request(DEACTIVATE)).await.unwrap();
    // This request races with the periodic check to raise the alarm again.
    kv.put(put_request("a", "1")).await.unwrap_err();
    until_alarm(&server, true).await;

    std::fs::remove_file(others).unwrap();
    until_alarm(&server, false).await;
    put(&mut kv, "a", "2").await;
}

#[tokio::test]
async fn a_full_disk_stops_only_puts_and_they_resume_without_a_restart() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let mut server = TestServer::start_with(|config| config.data_dir = disk.path().join("member"));
    let mut kv = server.kv().await;
    put(&mut kv, "first", "1").await;
    let others = disk.fill("others", 300 << 20);
    let value = large_value();
    let mut count = 0;
    let refused = loop {
        match kv.put(put_request(&format!("fill/{count}"), &value)).await {
            Ok(_) => count += 1,
            Err(status) => break status,
        }
    };
    assert_status::<()>(Err(refused), Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    assert_eq!(get(&mut kv, "first").await.unwrap().value, bytes("1"));

    // Once other programs have filled the rest of the disk, the member releases the space that it had reserved.
    let more = disk.fill("more", 0);
    while disk.free_bytes() < 4 << 20 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    kv.delete_range(pb::DeleteRangeRequest { key: bytes("fill/0"), ..Default::default() }).await.unwrap();
    drop(kv);
    server.stop().await;
    disk.fill("the-rest", 0);
    server.start_again();
    let mut kv = server.kv().await;
    assert_eq!(get(&mut kv, "fill/0").await, None);
    let all = pb::RangeRequest {
        key: bytes("fill/"),
        range_end: bytes("fill0"),
        count_only: true,
        ..Default::default()
    };
    assert_eq!(kv.range(all).await.unwrap().into_inner().count, count - 1);
    let delete =
        pb::DeleteRangeRequest { key: bytes("fill/"), range_end: bytes("fill0"), ..Default::default() };
    let revision = kv.delete_range(delete).await.unwrap().into_inner().header.unwrap().revision;
    // The rows themselves may remain until the engine has space to remove them.
    kv.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
    let backup = server.maintenance().await.snapshot(pb::SnapshotRequest {}).await;
    assert_eq!(backup.err().unwrap().code(), Code::ResourceExhausted, "a backup does not wait for space");

    for path in [others, more] {
        std::fs::remove_file(path).unwrap();
    }
    let mut maintenance = server.maintenance().await;
    let member_id = server.server.as_ref().unwrap().member_id();
    // Repeated until the member has detected the free space.
    while kv.put(put_request("last", "1")).await.is_err() {
        let off = pb::AlarmRequest { action: 2, member_id, alarm: 1 };
        maintenance.alarm(off).await.unwrap();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    // This fails until the engine has written the rows that were held up by the full disk. The compaction revision
    // takes effect immediately, so a retry only waits for the compacted rows to be removed.
    let last = pb::CompactionRequest { revision: revision + 1, physical: true };
    while let Err(status) = kv.compact(last).await {
        if status.code() == Code::OutOfRange {
            break;
        }
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Fills a disk with values that cannot be compressed, and follows "Free space" in `docs/operations.md`. Two of three
/// values are deleted, spread over the whole database. The rest is larger than the free space.
async fn the_documented_steps_restore_writes(engine: EngineKind) {
    const BYTES: u64 = 128 << 20;
    let Some(disk) = SmallDisk::mount(BYTES) else { return };
    let mut server = TestServer::start_with(|config| {
        (config.data_dir, config.storage_engine) = (disk.path().join("member"), Some(engine));
    });
    let mut kv = server.kv().await;
    let mut maintenance = server.maintenance().await;
    let mut value = vec![0; 60_000];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    let request = |key: &str| pb::PutRequest { value: value.clone().into(), ..put_request(key, "") };
    let mut count = 0;
    let refused = loop {
        match kv.put(request(&format!("{}/{count}", count % 3))).await {
            Ok(_) => count += 1,
            Err(status) => break status,
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(count * value.len() as u64 > BYTES / 4, "the alarm came after only {count} values");

    let delete = pb::DeleteRangeRequest { key: bytes("1"), range_end: bytes("3"), ..Default::default() };
    kv.delete_range(delete).await.unwrap();
    let revision =
        maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
    let member_id = server.server.as_ref().unwrap().member_id();
    maintenance.alarm(pb::AlarmRequest { action: 2, member_id, alarm: 1 }).await.unwrap();
    for at in 0..count / 5 {
        kv.put(request(&format!("new/{at}"))).await.unwrap();
    }
    drop((kv, maintenance));
    server.restart().await;
    let mut kv = server.kv().await;
    for at in (0..count).step_by(3) {
        assert!(get(&mut kv, &format!("0/{at}")).await.unwrap().value == value);
    }
}

#[tokio::test]
async fn the_documented_steps_restore_writes_with_rocksdb() {
    the_documented_steps_restore_writes(EngineKind::RocksDb).await;
}

#[tokio::test]
async fn the_documented_steps_restore_writes_with_the_btree() {
    the_documented_steps_restore_writes(EngineKind::Btree).await;
}

#[tokio::test]
async fn the_documented_steps_restore_writes_with_the_memory_engine() {
    the_documented_steps_restore_writes(EngineKind::Memory).await;
}
