//! Damaged files, and members whose state differs from that of the others.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::env::{Family, ScanStep, WriteBatch};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_server::Server;
use folkmoot_storage::{DataDir, Database, EngineKind, EngineOptions, engine};
use tonic::Code;

use super::support::{Cluster, Node, eventually, free_port, peer_url};
use crate::common::assert_status;

/// Overwrites the middle of the engine's largest SST file.
fn damage(data_dir: &Path) {
    let tables = fs::read_dir(data_dir.join("member/db")).unwrap().map(|entry| entry.unwrap().path());
    let tables = tables.filter(|path| path.extension().is_some_and(|ext| ext == "sst"));
    let size = |path: &std::path::PathBuf| fs::metadata(path).unwrap().len();
    let largest = tables.max_by_key(size).expect("there are tables");
    let table = OpenOptions::new().write(true).open(&largest).unwrap();
    table.write_all_at(&[0x5a; 64], size(&largest) / 2).unwrap();
}

#[tokio::test]
async fn a_leader_with_a_corrupt_sst_is_repaired_and_the_next_leader_sends_the_snapshot() {
    let mut cluster = Cluster::start_with(3, |_, config| config.storage_engine = Some(EngineKind::RocksDb));
    let value: String = (0..2_000).map(|number| format!("{number:x}")).collect();
    let leader = cluster.leader().await;
    for number in 0..50 {
        cluster.put(leader, &format!("k{number}"), &format!("{number}{value}")).await;
    }
    // Flushes the rows into tables.
    cluster.maintenance(leader).await.defragment(pb::DefragmentRequest {}).await.unwrap();
    damage(&cluster.nodes[leader].config.data_dir);

    // The new member needs a snapshot. The leader's snapshot is unreadable, so the member finishes starting only once
    // another member has sent an intact one.
    let port = free_port();
    cluster.add(leader, &peer_url(port), true).await.unwrap();
    let config = cluster.joiner(port);
    let start = tokio::task::spawn_blocking({
        let config = config.clone();
        move || Server::start(config)
    });
    let server = start.await.unwrap().expect("the newcomer starts");
    cluster.nodes.push(Node { config, server: Some(server) });
    let newcomer = cluster.nodes.len() - 1;
    cluster.wait_for_value(newcomer, "k49", &format!("49{value}")).await;
    let repaired = cluster.nodes[leader].config.data_dir.join("member/repaired");
    eventually("the repair", async || repaired.exists().then_some(())).await;
}

/// Asserts that a member sends its clients to the others.
pub async fn assert_out_of_service(cluster: &Cluster, at: usize) {
    let refusal = cluster.read(at, "a", true).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable);
    assert!(refusal.message().contains("out of service"), "{refusal}");
}

/// Stops a member and opens its engine.
pub async fn stopped_engine(cluster: &mut Cluster, at: usize) -> std::sync::Arc<dyn Database> {
    cluster.stop(at).await;
    let dir = DataDir::open(&cluster.nodes[at].config.data_dir, None);
    engine::open(&dir.unwrap().db_dir(), None, EngineOptions::default()).unwrap()
}

/// Stops a member and changes one bit of the state hash that it has stored.
async fn falsify(cluster: &mut Cluster, at: usize) {
    let engine = stopped_engine(cluster, at).await;
    let mut applied = Applied::load(&*engine).unwrap().expect("an applied position");
    applied.chain_hash ^= 1;
    let mut rows = WriteBatch::new();
    applied.write(&mut rows);
    engine.write(&rows).unwrap();
    engine.flush().unwrap();
}

#[tokio::test]
async fn a_corrupt_member_stops_serving_until_it_is_repaired_from_a_peer() {
    const CORRUPT: &str = "etcdserver: corrupt cluster";
    let mut cluster = Cluster::start_with(3, |_, config| config.auto_repair = false);
    let wrong = cluster.follower().await;
    let other = (wrong + 1) % 3;
    cluster.put(other, "a", "1").await;
    let id = cluster.id(wrong);

    falsify(&mut cluster, wrong).await;
    cluster.start_again(&[wrong]);
    let raised = format!("memberID:{id} alarm:CORRUPT ");
    let what = "the corrupt member's alarm";
    for at in [other, wrong] {
        eventually(what, async || cluster.status(at).await.errors.contains(&raised).then_some(())).await;
    }
    assert_out_of_service(&cluster, wrong).await;
    assert_status(cluster.try_put(other, "b").await, Code::DataLoss, CORRUPT);
    assert_eq!(cluster.get(other, "a").await.as_deref(), Some("1"));
    // The operator clears the alarm and thereby permits the repair.
    let disarm = pb::AlarmRequest { action: 2, member_id: id, alarm: 2 };
    cluster.maintenance(other).await.alarm(disarm).await.unwrap();
    cluster.wait_for_value(wrong, "a", "1").await;
    cluster.put(wrong, "a", "2").await;
    assert!(cluster.nodes[wrong].config.data_dir.join("member/set-aside-1.db").exists());

    falsify(&mut cluster, wrong).await;
    let config = &mut cluster.nodes[wrong].config;
    config.feature_gates.set_from("InitialCorruptCheck=true").unwrap();
    let refused = Server::start(config.clone()).map(|_| ()).expect_err("is refused").to_string();
    assert!(refused.contains("found data inconsistency with peers"), "{refused}");
    // With `auto_repair` the repair needs no operator: the member serves as soon as its state is correct.
    config.auto_repair = true;
    fs::remove_file(config.data_dir.join("member/repaired")).unwrap();
    cluster.start_again(&[wrong]);
    assert_eq!(cluster.get(wrong, "a").await.as_deref(), Some("2"));
    eventually("a write after the member repairs itself", async || cluster.try_put(wrong, "a").await.ok())
        .await;
}

#[tokio::test]
async fn the_periodic_check_finds_a_value_that_changed_on_disk() {
    let mut cluster = Cluster::start_with(3, |_, config| {
        config.corrupt_check_time = Duration::from_millis(5);
        config.auto_repair = false;
    });
    let wrong = cluster.follower().await;
    let other = (wrong + 1) % 3;
    // A false alarm would make one of these writes fail.
    for number in 0..200 {
        cluster.put(other, "a", &number.to_string()).await;
        let revision = cluster.status(other).await.header.unwrap().revision - number % 2;
        let _ = cluster.kv(other).await.compact(pb::CompactionRequest { revision, physical: false }).await;
    }
    cluster.put(wrong, "b", "right").await;
    let id = cluster.id(wrong);
    let engine = stopped_engine(&mut cluster, wrong).await;
    let mut rows = WriteBatch::new();
    let mut change = |key: &[u8], row: &[u8]| {
        if let Some(head) = row.strip_suffix(b"right") {
            rows.put_parts(Family::Rev, key, &[head, b"wrong"]);
        }
        ScanStep::Next
    };
    engine.scan(Family::Rev, b"", None, &mut change).unwrap();
    engine.write(&rows).unwrap();
    engine.flush().unwrap();
    drop(engine);
    cluster.start_again(&[wrong]);
    let raised = format!("memberID:{id} alarm:CORRUPT ");
    for at in [other, wrong] {
        eventually("the alarm", async || cluster.status(at).await.errors.contains(&raised).then_some(()))
            .await;
    }
    assert_out_of_service(&cluster, wrong).await;
    let disarm = pb::AlarmRequest { action: 2, member_id: id, alarm: 2 };
    cluster.maintenance(other).await.alarm(disarm).await.unwrap();
    cluster.wait_for_value(wrong, "b", "right").await;
}
