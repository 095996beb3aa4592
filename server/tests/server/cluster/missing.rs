//! Members that start without a part of their data. `testing/faults/operator_errors.py` generates such cases for a lone
//! member.

use std::fs;
use std::path::Path;

use folkmoot_server::{Server, back_up, restore};

use super::support::{Cluster, HANG_TIMEOUT, Node, configs, diagnostics, eventually};

fn refusal(cluster: &Cluster, at: usize) -> String {
    Server::start(cluster.nodes[at].config.clone()).map(drop).expect_err("is refused").to_string()
}

fn copy(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

#[tokio::test]
async fn a_member_without_its_database_gets_an_acknowledged_write_back() {
    let mut cluster = Cluster::start(3);
    cluster.stop(2).await;
    cluster.leader().await;
    cluster.put(0, "a", "1").await;
    cluster.lose(0).await;
    cluster.lose(1).await;
    fs::remove_dir_all(cluster.nodes[1].config.data_dir.join("member/db")).unwrap();
    cluster.start_again(&[1, 2, 0]);
    for at in [1, 2] {
        assert_eq!(cluster.get(at, "a").await.as_deref(), Some("1"));
    }
}

#[tokio::test]
async fn a_member_keeps_its_data_when_emptied_members_create_the_cluster_again() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = configs(&dir, 3).into_iter().map(|config| Node { config, server: None }).collect();
    let mut cluster = Cluster { nodes, dir };
    // Only etcd's rule lets a majority create a cluster.
    for node in &mut cluster.nodes {
        node.config.bootstraps_like_etcd = true;
    }
    // Member 1 never runs in the first cluster, so member 2 has no disk id for it.
    cluster.start_again(&[0, 2]);
    let database = cluster.dir.path().join("m2/member/db");
    let first_rows = cluster.dir.path().join("copy");
    copy(&database, &first_rows);
    cluster.put(2, "a", "1").await;
    cluster.lose(0).await;
    cluster.lose(2).await;
    // As after a crash before the first flush: the disk ids are only in the log.
    fs::remove_dir_all(&database).unwrap();
    fs::rename(first_rows, database).unwrap();

    fs::remove_dir_all(&cluster.nodes[0].config.data_dir).unwrap();
    cluster.start_again(&[0, 1]);
    assert_eq!(cluster.get(1, "a").await, None);
    let text = refusal(&cluster, 2);
    assert!(text.contains("second cluster"), "{text}");

    cluster.lose(0).await;
    cluster.lose(1).await;
    cluster.nodes[2].config.force_new_cluster = true;
    cluster.start_again(&[2]);
    assert_eq!(cluster.get(2, "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn the_first_settings_of_a_replaced_member_serve_no_second_cluster() {
    let mut cluster = Cluster::start(1);
    for _ in 0..2 {
        cluster.join(0, false).await;
    }
    let config = cluster.nodes[0].config.clone();
    let id = cluster.id(0);
    cluster.lose(0).await;
    fs::remove_dir_all(&config.data_dir).unwrap();
    eventually("the removal", async || cluster.remove(1, id).await.ok()).await;
    let url = &config.initial_advertise_peer_urls[0];
    eventually("the addition", async || cluster.add(1, url, false).await.ok()).await;

    let text = match Server::start(config) {
        Ok(server) => tokio::time::timeout(HANG_TIMEOUT, server.failed()).await.unwrap(),
        Err(error) => error.to_string(),
    };
    assert!(text.contains("second cluster"), "{text}");
}

#[tokio::test]
async fn a_member_that_began_alone_serves_no_second_cluster_beside_its_peers() {
    for peers in [1, 2] {
        let mut cluster = Cluster::start(1);
        cluster.put(0, "a", "1").await;
        for _ in 0..peers {
            cluster.join(0, false).await;
        }
        assert!(diagnostics(&cluster, 0).await.bootstraps_alone);
        assert!(!diagnostics(&cluster, 1).await.bootstraps_alone);
        cluster.lose(0).await;
        let config = cluster.nodes[0].config.clone();
        let volume = cluster.dir.path().join("volume");
        fs::rename(&config.data_dir, &volume).unwrap();

        // A peer may call before or after the start is complete.
        let text = match Server::start(config.clone()) {
            Ok(server) => tokio::time::timeout(HANG_TIMEOUT, server.failed()).await.unwrap(),
            Err(error) => error.to_string(),
        };
        assert!(text.contains("second cluster"), "{text}");
        for at in cluster.running() {
            cluster.lose(at).await;
        }
        assert_eq!(refusal(&cluster, 0), text);

        let (_, marker) = text.rsplit_once("delete ").unwrap();
        fs::remove_file(marker).unwrap();
        cluster.start_again(&[0]);
        assert_eq!(cluster.get(0, "a").await, None);
        cluster.lose(0).await;

        fs::remove_dir_all(&config.data_dir).unwrap();
        fs::rename(&volume, &config.data_dir).unwrap();
        cluster.start_again(&Vec::from_iter(0..=peers));
        assert_eq!(cluster.get(0, "a").await.as_deref(), Some("1"));
    }
}

#[tokio::test]
async fn a_member_joins_again_after_its_member_folder_was_removed() {
    let mut cluster = Cluster::start(3);
    cluster.put(0, "a", "1").await;
    let at = cluster.follower().await;
    let old = cluster.id(at);
    let other = (at + 1) % 3;
    cluster.stop(at).await;
    cluster.remove(other, old).await.unwrap();
    cluster.add(other, &cluster.nodes[at].config.initial_advertise_peer_urls[0], false).await.unwrap();
    let config = &mut cluster.nodes[at].config;
    fs::remove_dir_all(config.data_dir.join("member")).unwrap();
    config.initial_cluster_state = "existing".into();
    cluster.start_again(&[at]);
    assert_ne!(cluster.id(at), old);
    assert_eq!(cluster.get(at, "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn the_member_folder_serves_in_another_directory_but_not_as_the_directory() {
    let mut cluster = Cluster::start(1);
    cluster.put(0, "a", "1").await;
    cluster.stop(0).await;
    let [folder, nested, flat] = ["m0/member", "nested", "flat"].map(|name| cluster.dir.path().join(name));
    fs::create_dir(&nested).unwrap();
    copy(&folder, &nested);
    cluster.nodes[0].config.data_dir = nested;
    cluster.start_again(&[0]);
    assert_eq!(cluster.get(0, "a").await.as_deref(), Some("1"));
    cluster.stop(0).await;

    copy(&folder, &flat);
    cluster.nodes[0].config.data_dir = flat;
    let text = refusal(&cluster, 0);
    assert!(text.contains("has a member's files at its top"), "{text}");
}

#[tokio::test]
async fn the_database_of_a_member_without_its_log_can_be_salvaged() {
    let mut cluster = Cluster::start(1);
    cluster.put(0, "a", "1").await;
    cluster.stop(0).await;
    let config = &mut cluster.nodes[0].config;
    fs::remove_dir_all(config.data_dir.join("member/wal")).unwrap();
    let mut backup = tempfile::NamedTempFile::new().unwrap();
    back_up(&config.data_dir, false, &mut backup).expect_err("writes may be missing");
    back_up(&config.data_dir, true, &mut backup).unwrap();
    config.data_dir.set_extension("restored");
    restore(backup.path(), config, Default::default()).unwrap();
    cluster.start_again(&[0]);
    assert_eq!(cluster.get(0, "a").await.as_deref(), Some("1"));
}
