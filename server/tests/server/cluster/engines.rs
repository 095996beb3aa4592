//! Clusters whose members have different storage engines.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_server::{Config, EngineKind, Server};

use super::support::{Cluster, Node, free_port, peer_url};
use crate::common::put_request;

/// Checks that all members have the same history.
async fn assert_same_history(cluster: &Cluster) {
    let revision = cluster.put(0, "last", "1").await;
    let mut hashes = Vec::new();
    for at in cluster.running() {
        cluster.wait_for_value(at, "last", "1").await;
        let response = cluster.maintenance(at).await.hash_kv(pb::HashKvRequest { revision }).await;
        hashes.push(response.unwrap().into_inner().hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[tokio::test]
async fn each_engine_sends_a_snapshot_to_each_engine() {
    for sender in EngineKind::ALL {
        let mut cluster = Cluster::start_with(1, |_, config| {
            (config.storage_engine, config.max_learners) = (Some(sender), 3);
        });
        cluster.put(0, "a", "1").await;
        for receiver in [EngineKind::Btree, EngineKind::RocksDb, EngineKind::Memory] {
            let at = cluster.nodes.len();
            let port = free_port();
            cluster.add(0, &peer_url(port), true).await.unwrap();
            let config = Config { storage_engine: Some(receiver), ..cluster.joiner(port) };
            cluster.nodes.push(Node { config, server: None });
            cluster.start_again(&[at]);
            cluster.stop(at).await;
            // This restart would fail if installing the snapshot had switched the member to the sender's engine.
            cluster.start_again(&[at]);
            cluster.wait_for_value(at, "a", "1").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_changes_its_engines_member_by_member_under_load() {
    let mut cluster = Cluster::start_with(3, |at, config| config.storage_engine = Some(EngineKind::ALL[at]));
    let mut acknowledged = Vec::new();
    for at in 0..3 {
        let mut kv = cluster.kv((at + 1) % 3).await;
        let done = Arc::new(AtomicBool::new(false));
        let is_done = Arc::clone(&done);
        let writer = tokio::spawn(async move {
            let mut keys = Vec::new();
            while keys.is_empty() || !is_done.load(Ordering::Relaxed) {
                let key = format!("{at}/{}", keys.len());
                keys.extend(kv.put(put_request(&key, "v")).await.ok().map(|_| key));
            }
            keys
        });
        cluster.stop(at).await;
        let config = &mut cluster.nodes[at].config;
        let new = EngineKind::ALL[(at + 1) % 3];
        config.storage_engine = Some(new);
        let refused = Server::start(config.clone()).map(drop).unwrap_err().to_string();
        assert!(refused.contains("folkmoot convert"), "{refused}");
        assert_eq!(folkmoot_server::convert(&config.data_dir, new).unwrap(), EngineKind::ALL[at]);
        cluster.start_again(&[at]);
        done.store(true, Ordering::Relaxed);
        acknowledged.extend(writer.await.unwrap());
    }
    assert_same_history(&cluster).await;
    let mut kv = cluster.kv(2).await;
    for key in acknowledged {
        assert!(crate::common::get(&mut kv, &key).await.is_some(), "{key}");
    }
}

#[test]
fn a_cache_larger_than_the_memory_is_refused_before_anything_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { block_cache_bytes: 1 << 60, ..Config::alone_in(dir.path().join("data")) };
    let refused = Server::start(config).map(drop).unwrap_err().to_string();
    assert!(refused.starts_with("--block-cache-bytes exceeds the memory"), "{refused}");
    assert!(!dir.path().join("data").exists());
}
