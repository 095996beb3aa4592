//! Tests how a member catches up after being down, from retained log entries or from a snapshot.

use std::time::Duration;

use super::harness::TestCluster;
use super::members::{SECOND, same_everywhere, settled};
use crate::limits;
use crate::node::Input;

/// Returns a cluster, its leader, and a follower that is down and has missed `writes` writes.
fn one_behind(writes: usize) -> (TestCluster, usize, usize) {
    let (mut cluster, leader) = settled();
    let behind = (leader + 1) % 3;
    cluster.crash(behind);
    for n in 0..writes {
        cluster.put(leader, &format!("k{n}"), "v", 0);
    }
    (cluster, leader, behind)
}

#[test]
fn a_follower_that_lags_too_far_catches_up_from_a_snapshot() {
    let (mut cluster, leader, behind) = one_behind(50);
    cluster.start(behind);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[behind].installed, 1);
    assert_eq!(cluster.get(behind, "k49").as_deref(), Some("v"));
    cluster.put(leader, "after", "x", 0);
    cluster.pass(SECOND);
    same_everywhere(&cluster);
    // The installed rows are durable: the member restarts from its own disk.
    cluster.crash(behind);
    cluster.start(behind);
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.hosts[behind].installed, 1);
    assert_eq!(cluster.get(behind, "after").as_deref(), Some("x"));
    cluster.pass(20 * SECOND);
    assert!(cluster.hosts.iter().all(|host| host.copies.is_empty()), "copies are dropped when idle");
}

#[test]
fn a_member_that_was_down_for_a_while_needs_no_snapshot_under_any_leader() {
    let (mut cluster, leader) = settled();
    let behind = (leader + 1) % 3;
    cluster.crash(behind);
    for n in 0..10 {
        cluster.put(leader, &format!("k{n}"), "v", 0);
        cluster.pass(SECOND);
    }
    cluster.crash(leader);
    cluster.start(behind);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.leader(), Some((leader + 2) % 3));
    assert_eq!(cluster.get(behind, "k9").as_deref(), Some("v"));
    assert_eq!(cluster.hosts[behind].installed, 0);
}

#[test]
fn a_power_cut_right_after_a_snapshot_install_loses_nothing() {
    let (mut cluster, leader, behind) = one_behind(100);
    cluster.start(behind);
    // Hold back log writes, so that the snapshot is installed but the matching log reset never reaches the disk.
    cluster.hold_log = true;
    for _ in 0..100 {
        cluster.pass(Duration::from_millis(100));
        for at in 0..3 {
            if at != behind {
                cluster.sync(at);
            }
        }
        if cluster.hosts[behind].installed == 1 {
            break;
        }
    }
    assert_eq!(cluster.hosts[behind].installed, 1);
    cluster.crash(behind);
    cluster.hold_log = false;
    for at in 0..3 {
        cluster.sync_if_running(at);
    }
    cluster.start(behind);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.get(behind, "k99").as_deref(), Some("v"));
    cluster.put(leader, "after", "x", 0);
    cluster.pass(SECOND);
    same_everywhere(&cluster);
}

#[test]
fn a_snapshot_that_does_not_arrive_is_sent_again() {
    let (mut cluster, leader, behind) = one_behind(50);
    cluster.hosts[leader].snapshots_arrive = false;
    cluster.start(behind);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[behind].installed, 0);
    cluster.hosts[leader].snapshots_arrive = true;
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[behind].installed, 1);
    same_everywhere(&cluster);
}

/// Lets one member tick, and returns its messages to another instead of delivering them.
fn intercept(cluster: &mut TestCluster, from: usize, to: usize) -> Vec<Input> {
    cluster.now = cluster.now.after(SECOND / 10);
    deliver(cluster, from, vec![Input::Tick]);
    cluster.drain(from);

    let receiver = cluster.hosts[to].id;
    let sender = &mut cluster.hosts[from];
    let messages = sender.outbox.drain(..).filter(|(to, _)| *to == receiver);
    messages.map(|(_, message)| Input::Peer { from: sender.id, message }).collect()
}

/// Passes inputs to a member, which processes them in its next drain.
fn deliver(cluster: &mut TestCluster, to: usize, inputs: Vec<Input>) {
    let node = cluster.hosts[to].node.as_mut().unwrap();
    inputs.into_iter().for_each(|input| node.step(cluster.now, input));
}

#[test]
pub(super) fn a_snapshot_that_was_dropped_while_its_message_waited_for_a_sync_is_not_sent() {
    let (mut cluster, leader, behind) = one_behind(50);
    let next = (leader + 2) % 3;
    cluster.hosts[leader].snapshots_arrive = false;
    cluster.start(behind);
    cluster.pass(SECOND);
    assert_eq!(cluster.hosts[leader].copies.len(), 1);

    // The leader is paused before it reads a response that causes the next transfer.
    let heartbeat = intercept(&mut cluster, leader, behind);
    deliver(&mut cluster, behind, heartbeat);
    let response = intercept(&mut cluster, behind, leader);
    let paused = cluster.hosts[leader].node.take();
    cluster.pass(15 * SECOND);
    assert_eq!(cluster.leader(), Some(next));

    // It reads the response together with a later term, so the message waits until that term is synced.
    cluster.hosts[leader].node = paused;
    cluster.stuck = vec![cluster.hosts[leader].id];
    let later_term = intercept(&mut cluster, next, leader);
    deliver(&mut cluster, leader, response);
    deliver(&mut cluster, leader, later_term);
    cluster.run();
    assert!(cluster.hosts[leader].copies.is_empty(), "an idle copy is dropped");

    // The test cluster panics if a member sends a copy that does not exist.
    cluster.stuck.clear();
    cluster.sync(leader);
    cluster.pass(SECOND);
    same_everywhere(&cluster);
}

#[test]
fn a_restarted_leader_still_serves_a_follower_that_lags_a_little() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let behind = (leader + 1) % 3;
    cluster.crash(behind);
    for n in 0..20 {
        cluster.put(leader, &format!("k{n}"), "v", 0);
    }
    cluster.pass(limits::TIME_BETWEEN_FLUSHES + SECOND);
    for at in [leader, (leader + 2) % 3] {
        cluster.crash(at);
        cluster.start(at);
    }
    cluster.start(behind);
    cluster.elect();
    cluster.pass(3 * SECOND);
    same_everywhere(&cluster);
    assert_eq!(cluster.get(behind, "k19").as_deref(), Some("v"));
    assert_eq!(cluster.hosts[behind].installed, 0);
}
