//! Members that must refuse to start, and their errors.

use std::fs;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

use folkmoot_server::{Config, Server};

use super::support::{Cluster, HANG_TIMEOUT, config_of, configs, free_port, peer_url};

/// Returns the error with which a member refuses to start.
fn refusal(config: Config) -> String {
    let (sender, receiver) = mpsc::channel();
    let start = || Server::start(config).map(|_| ()).map_err(|error| error.to_string());
    // Use a separate thread: if the member waited for its peers instead of refusing, `start` would never return.
    thread::spawn(move || sender.send(start()));
    receiver.recv_timeout(HANG_TIMEOUT).expect("start returns").expect_err("is refused")
}

fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text:?}");
    }
}

#[tokio::test]
async fn an_invalid_initial_cluster_is_refused_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let other = free_port();
    let own = config_of("a", dir.path().join("a"), port);
    let with = |initial_cluster: String| refusal(Config { initial_cluster, ..own.clone() });
    let url = peer_url(port);
    let elsewhere = peer_url(other);
    assert_says(
        &with(format!("b={url},c={elsewhere}")),
        &["couldn't find local name \"a\" in the initial cluster configuration"],
    );
    assert_says(&with(format!("a={elsewhere}")), &["--initial-cluster has", "--initial-advertise-peer-urls"]);
    assert_says(&with(format!("a={url},b={url}")), &["has duplicate url"]);
    // Two URLs under one name belong to one member, but this member advertises only one of them.
    assert_says(&with(format!("a={url},a={elsewhere}")), &["missing from --initial-advertise-peer-urls"]);
    assert_says(&with("a=nonsense".into()), &["error setting up initial cluster"]);
    assert!(!dir.path().join("a").exists());
}

#[tokio::test]
async fn a_joining_member_must_list_the_current_members() {
    let cluster = Cluster::start(3);
    cluster.wait_for_members(3).await;
    let port = free_port();
    // The member was not added.
    let text = refusal(cluster.joiner(port));
    assert_says(&text, &["error validating peerURLs", "member count is unequal"]);
    let added = peer_url(free_port());
    cluster.add(0, &added, true).await.unwrap();
    // A member has been added, but with a different peer URL.
    let text = refusal(cluster.joiner(port));
    assert_says(&text, &["error validating peerURLs", "no match found for existing member", &added]);
    // No member listens at the URL.
    let mut config = cluster.joiner(port);
    config.initial_cluster = format!("x={},m3={}", peer_url(free_port()), peer_url(port));
    assert_says(&refusal(config), &["cannot fetch cluster info from peer urls"]);
    assert!(!cluster.joiner(port).data_dir.exists());
    cluster.put(0, "a", "1").await;
}

#[tokio::test]
async fn joining_under_the_name_of_another_member_is_refused() {
    let cluster = Cluster::start(1);
    cluster.wait_for_members(1).await;
    let port = free_port();
    cluster.add(0, &peer_url(port), true).await.unwrap();
    let joiner = Config { name: "m0".into(), ..cluster.joiner(port) };
    let others = cluster.nodes[0].config.initial_cluster.clone();
    let taken = "member name is taken: choose another --name";
    // Two entries with the same name in the initial cluster count as one member.
    let initial_cluster = format!("{others},m0={}", peer_url(port));
    let text = refusal(Config { initial_cluster, ..joiner.clone() });
    assert_says(&text, &[taken, "name=m0", &format!("id={:x}", cluster.id(0))]);
    assert!(!joiner.data_dir.exists());
    // If `--initial-cluster` lists the first member under a different name, the two entries stay distinct.
    let initial_cluster = format!("{},m0={}", others.replace("m0=", "first="), peer_url(port));
    let told_apart = Config { initial_cluster, ..joiner };
    let starts = move || Server::start(told_apart).expect("the member starts").shutdown();
    tokio::task::spawn_blocking(starts).await.expect("no panic").expect("no failure");
    cluster.put(0, "a", "1").await;
}

#[tokio::test]
async fn a_static_member_that_lost_its_data_refuses_to_start() {
    let mut cluster = Cluster::start(3);
    cluster.wait_for_members(3).await;
    let at = cluster.follower().await;
    cluster.stop(at).await;
    let config = cluster.nodes[at].config.clone();
    fs::remove_dir_all(&config.data_dir).unwrap();
    assert_says(&refusal(config.clone()), &["has already been bootstrapped", "remove the member"]);
    assert!(!config.data_dir.join("member").exists());
    // `--initial-cluster-state=existing` is refused as well.
    let existing = Config { initial_cluster_state: "existing".into(), ..config };
    assert_says(&refusal(existing), &["has already been bootstrapped"]);
    cluster.put((at + 1) % 3, "a", "1").await;
}

#[tokio::test]
async fn bootstrapping_into_a_reconfigured_cluster_is_refused_with_instructions() {
    let mut cluster = Cluster::start(3);
    let added = cluster.join(0, false).await;
    cluster.wait_for_members(4).await;
    let port = free_port();
    cluster.add(0, &peer_url(port), true).await.unwrap();
    let joiner = cluster.joiner(port);
    let anew = |config: &Config| Config {
        initial_cluster: joiner.initial_cluster.clone(),
        initial_cluster_state: "new".into(),
        ..config.clone()
    };
    for lost in [1, added] {
        let id = cluster.id(lost);
        cluster.stop(lost).await;
        let config = anew(&cluster.nodes[lost].config);
        fs::remove_dir_all(&config.data_dir).unwrap();
        let name = &config.name;
        let url = &config.initial_advertise_peer_urls[0];
        let add = format!("folkmoot member remove {id:x}, folkmoot member add {name} --peer-urls {url}");
        let text = refusal(config.clone());
        assert_says(&text, &[&format!("member {id:x} has already been bootstrapped"), &add]);
        assert!(!config.data_dir.join("member").exists());
    }
}

#[tokio::test]
async fn a_data_directory_serves_one_member_at_a_time() {
    let cluster = Cluster::start(1);
    let dir = cluster.nodes[0].config.data_dir.clone();
    let other = config_of("m0", dir.clone(), free_port());
    assert_says(&refusal(other), &["in use", dir.to_str().unwrap()]);
    cluster.put(0, "a", "1").await;
}

/// Returns the newest file of the log.
fn last_segment(data_dir: &Path) -> std::path::PathBuf {
    let files = fs::read_dir(data_dir.join("member/wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| fs::metadata(path).unwrap().len() > 0).collect();
    files.sort();
    files.pop().unwrap()
}

/// Changes the log of a member that no other could repair, and returns the error with which it refuses to start.
async fn refusal_with_log(change: impl FnOnce(&Path)) -> String {
    let mut cluster = Cluster::start_with(1, |_, config| config.unsafe_no_fsync = false);
    for number in 0..20 {
        cluster.put(0, &format!("k{number}"), &"v".repeat(1000)).await;
    }
    cluster.lose(0).await;
    let config = cluster.nodes[0].config.clone();
    change(&last_segment(&config.data_dir));
    refusal(config)
}

/// Returns the middle of the written part of a segment.
fn middle(log: &[u8]) -> usize {
    log.iter().rposition(|byte| *byte != 0).unwrap() / 2
}

#[tokio::test]
async fn a_log_corrupt_in_the_middle_is_refused_by_a_lone_member() {
    let text = refusal_with_log(|segment| {
        let mut log = fs::read(segment).unwrap();
        // Corrupt a whole range, because a single flipped byte could land in the padding between frames.
        let middle = middle(&log);
        for at in (middle / 2..middle).step_by(16) {
            log[at] ^= 1;
        }
        fs::write(segment, log).unwrap();
    })
    .await;
    assert_says(&text, &["log is damaged in the middle", "segment=", "remove this member"]);
}

#[tokio::test]
async fn a_truncated_log_is_refused_by_a_lone_member() {
    let text = refusal_with_log(|segment| {
        let log = fs::read(segment).unwrap();
        fs::write(segment, &log[..middle(&log)]).unwrap();
    })
    .await;
    assert_says(&text, &["segment was cut short", "segment=", "remove this member"]);
}

#[tokio::test]
async fn the_member_id_comes_from_the_data_directory_not_from_flags() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(&dir, 2);
    // Without an initial cluster the first member forms a cluster of its own.
    let lone = Config { initial_cluster: String::new(), ..configs[0].clone() };
    let server = Server::start(lone).unwrap();
    let id = server.member_id();
    server.shutdown().unwrap();
    // The identity is stored in the data directory; flags do not change it.
    let renamed = Config { name: "other".into(), initial_cluster: String::new(), ..configs[1].clone() };
    let again = Server::start(Config { data_dir: configs[0].data_dir.clone(), ..renamed }).unwrap();
    assert_eq!(again.member_id(), id);
}
