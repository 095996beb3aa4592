//! Tests a member whose disk fills up.

use std::time::Duration;

use crate::cluster::support::{Cluster, diagnostics, eventually, http_get};
use crate::common::{TestServer, assert_status, bytes, get, put, put_request};
use folkmoot_harness::SmallDisk;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::folkmootpb::{MemberEventsRequest, history_client::HistoryClient};
use folkmoot_proto::health::health_check_response::ServingStatus;
use folkmoot_proto::health::{HealthCheckRequest, health_client::HealthClient};
use folkmoot_server::EngineKind;
use rand::prelude::*;
use tonic::Code;

const DISK_BYTES: u64 = 1 << 30;
const SMALL_DISK_BYTES: u64 = 128 << 20;

/// Returns random text. With a value that compresses well, the disk would fill only while the engine lags.
fn large_value() -> String {
    StdRng::seed_from_u64(1).sample_iter(rand::distr::Alphanumeric).take(500_000).map(char::from).collect()
}

/// Returns the last event of the first member that is about its service.
async fn last_outage(cluster: &Cluster) -> String {
    let mut history = HistoryClient::new(cluster.channel(0).await);
    let events = history.member_events(MemberEventsRequest::default()).await.unwrap().into_inner().events;
    events.into_iter().rfind(|event| event.kind.ends_with("service")).unwrap().text
}

#[tokio::test]
async fn members_whose_disks_fill_together_keep_serving_reads_and_deletes() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let path = disk.path().to_owned();
    let cluster = Cluster::start_with(3, |at, config| {
        config.data_dir = path.join(format!("member-{at}"));
        config.compact_near_quota = Some(false);
    });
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
            // The first member to notice is out of service until a second one does.
            Err(status) if status.code() == Code::Unavailable => {}
            Err(status) => break status,
        }
    };
    assert_status::<()>(Err(refused), Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    // The members have freed some of their logs, which must not end the shortage.
    disk.fill("more", 64 << 20);
    for at in 0..3 {
        until_put_returns(&mut cluster.kv(at).await, Code::ResourceExhausted).await;
    }
    for at in 0..3 {
        let mut kv = cluster.kv(at).await;
        assert!(get(&mut kv, "fill/0").await.is_some());
        let key = bytes(&format!("fill/{}", at + 1));
        let deleted = kv.delete_range(pb::DeleteRangeRequest { key, ..Default::default() }).await.unwrap();
        assert_eq!(deleted.into_inner().deleted, 1);
    }
}

/// Repeats a small put until it ends with this code.
async fn until_put_returns(kv: &mut pb::kv_client::KvClient<tonic::transport::Channel>, code: Code) {
    eventually(&format!("a put that returns {code:?}"), async || {
        let result = kv.put(put_request("probe", "1")).await;
        (result.map_or_else(|status| status.code(), |_| Code::Ok) == code).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_leader_with_a_full_disk_sends_its_clients_away_and_returns_by_itself() {
    let Some(data_disk) = SmallDisk::mount(SMALL_DISK_BYTES) else { return };
    let Some(log_disk) = SmallDisk::mount(SMALL_DISK_BYTES) else { return };
    let cluster = Cluster::start_with(3, |at, config| {
        if at == 0 {
            config.data_dir = data_disk.path().join("member");
            config.wal_dir = Some(log_disk.path().join("wal"));
        }
    });
    let first_revision = cluster.put(0, "a", "first").await;
    let value = large_value();

    for disk in [&log_disk, &data_disk] {
        eventually("a transfer", async || {
            cluster.move_leader(cluster.leader().await, cluster.id(0)).await.ok()
        })
        .await;
        let no_requests = futures_util::stream::pending::<pb::WatchRequest>();
        let mut watch = cluster.watch(0).await.watch(no_requests).await.unwrap().into_inner();
        let mut health = HealthClient::new(cluster.channel(0).await);
        let mut health = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
        let mut until_health_is = async |status: ServingStatus| {
            while health.message().await.unwrap().unwrap().status() != status {}
        };
        until_health_is(ServingStatus::Serving).await;

        let others = disk.fill("others", 0);
        for _ in 0..8 {
            cluster.put(1, "a", &value).await;
        }

        assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
        let refusal = cluster.read(0, "a", true).await.unwrap_err();
        assert!(refusal.message().contains("its disk is full"), "{refusal}");
        eventually("a new leader", async || (cluster.leader().await != 0).then_some(())).await;
        cluster.put(2, "a", "missed").await;
        until_health_is(ServingStatus::NotServing).await;
        assert!(last_outage(&cluster).await.ends_with("went out of service: its disk is full."));

        std::fs::remove_file(others).unwrap();
        until_health_is(ServingStatus::Serving).await;
        until_put_returns(&mut cluster.kv(0).await, Code::Ok).await;
        assert_eq!(cluster.get(0, "a").await.unwrap(), "missed");
    }

    assert!(last_outage(&cluster).await.ends_with("is back in service."));

    let oldest = pb::RangeRequest { key: bytes("a"), revision: first_revision, ..Default::default() };
    cluster.kv(1).await.range(oldest).await.expect("no history is lost");
}

#[tokio::test]
async fn a_member_says_how_much_space_a_snapshot_needs_and_catches_up_once_it_has_that() {
    const VOLUME_BYTES: u64 = 64 << 20;
    const ABOVE_RESERVE_BYTES: u64 = 12 << 20;
    let Some(disk) = SmallDisk::mount(VOLUME_BYTES) else { return };
    let cluster = Cluster::start_with(3, |at, config| {
        config.snapshot_catchup_entries = 2;
        if at == 0 {
            config.data_dir = disk.path().join("member");
        }
    });
    cluster.put(0, "a", "first").await;

    let most = disk.fill("most", ABOVE_RESERVE_BYTES);
    let rest = disk.fill("rest", 0);
    eventually("the outage", async || cluster.read(0, "a", true).await.err()).await;
    eventually("another leader", async || (cluster.leader().await != 0).then_some(())).await;
    let value = large_value();
    for at in 0..24 {
        cluster.put(1, &format!("fill/{at}"), &value).await;
    }
    let mut kv = cluster.kv(1).await;
    for _ in 0..200 {
        put(&mut kv, "a", "missed").await;
    }

    std::fs::remove_file(rest).unwrap();
    let refused =
        eventually("a refusal", async || diagnostics(&cluster, 0).await.refused_snapshots.pop()).await;
    assert!((refused.free_bytes..VOLUME_BYTES).contains(&refused.needed_bytes), "{refused:?}");
    let ready = http_get(&cluster, 0, "/readyz").await;
    assert!(ready.contains("no disk space for a snapshot"), "{ready}");

    std::fs::remove_file(most).unwrap();
    until_put_returns(&mut cluster.kv(0).await, Code::Ok).await;
    assert_eq!(cluster.get(0, "a").await.unwrap(), "missed");
    assert_eq!(diagnostics(&cluster, 0).await.refused_snapshots, []);

    disk.fill("again", ABOVE_RESERVE_BYTES);
    eventually("a warning", async || {
        (diagnostics(&cluster, 0).await.snapshot_shortfall_bytes > 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn history_never_fills_the_volume_whatever_the_quota() {
    const VOLUME_BYTES: u64 = 64 << 20;
    let mut value = vec![0; 200_000];
    StdRng::seed_from_u64(1).fill(&mut value[..]);
    let request = pb::PutRequest { value: value.into(), ..put_request("a", "") };

    for (engine, quota) in [(EngineKind::RocksDb, 0), (EngineKind::Btree, -1), (EngineKind::Memory, 1 << 40)]
    {
        let Some(disk) = SmallDisk::mount(VOLUME_BYTES) else { return };
        let server = TestServer::start_with(|config| {
            config.data_dir = disk.path().join("member");
            config.storage_engine = Some(engine);
            config.quota_backend_bytes = quota;
        });

        let mut kv = server.kv().await;
        for count in 0..VOLUME_BYTES / request.value.len() as u64 {
            // On a busy machine, a put can wait too long for its space.
            while let Err(status) = kv.put(request.clone()).await {
                assert_eq!(status.message(), "etcdserver: too many requests", "{engine:?} {count}");
            }
        }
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
        until_put_returns(&mut server.kv().await, Code::ResourceExhausted).await;

        match restart {
            Restart::Never => {}
            Restart::WhileFull => server.restart().await,
            Restart::AroundTheCleanup => server.stop().await,
        }
        std::fs::remove_file(others).unwrap();
        if restart == Restart::AroundTheCleanup {
            server.start_again();
        }

        until_put_returns(&mut server.kv().await, Code::Ok).await;
    }
}

#[tokio::test]
async fn a_full_disk_stops_only_puts_and_they_resume_without_a_restart() {
    let Some(disk) = SmallDisk::mount(DISK_BYTES) else { return };
    let mut server = TestServer::start_with(|config| {
        config.data_dir = disk.path().join("member");
        config.compact_near_quota = Some(false);
    });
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
    until_put_returns(&mut kv, Code::Ok).await;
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

/// Fills a disk with values that cannot be compressed, and follows "Free space" in `docs/guides/operations.md`. Two of
/// three values are deleted, spread over the whole database. The rest is larger than the free space.
async fn the_documented_steps_restore_writes(engine: EngineKind) {
    let Some(disk) = SmallDisk::mount(SMALL_DISK_BYTES) else { return };
    let mut server = TestServer::start_with(|config| {
        (config.data_dir, config.storage_engine) = (disk.path().join("member"), Some(engine));
        config.compact_near_quota = Some(false);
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
    assert!(count * value.len() as u64 > SMALL_DISK_BYTES / 4, "the refusal came after only {count} values");

    let delete = pb::DeleteRangeRequest { key: bytes("1"), range_end: bytes("3"), ..Default::default() };
    kv.delete_range(delete).await.unwrap();
    let revision =
        maintenance.status(pb::StatusRequest {}).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    maintenance.defragment(pb::DefragmentRequest {}).await.unwrap();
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
