//! Tests how a member catches up after being down, from retained log entries or from a snapshot.

use std::time::Duration;

use super::cluster_tests::{SECOND, same_everywhere, settled};
use super::world::World;
use crate::limits;

/// Returns a cluster, its leader, and a follower that is down and has missed `writes` writes.
fn one_behind(writes: usize) -> (World, usize, usize) {
    let (mut world, leader) = settled();
    let behind = (leader + 1) % 3;
    world.crash(behind);
    for n in 0..writes {
        world.put(leader, &format!("k{n}"), "v", 0);
    }
    (world, leader, behind)
}

#[test]
fn a_follower_that_lags_too_far_catches_up_from_a_snapshot() {
    let (mut world, leader, behind) = one_behind(50);
    world.start(behind);
    world.pass(3 * SECOND);
    assert_eq!(world.hosts[behind].installed, 1);
    assert_eq!(world.get(behind, "k49").as_deref(), Some("v"));
    world.put(leader, "after", "x", 0);
    world.pass(SECOND);
    same_everywhere(&world);
    // The installed rows are durable: the member restarts from its own disk.
    world.crash(behind);
    world.start(behind);
    world.pass(2 * SECOND);
    assert_eq!(world.hosts[behind].installed, 1);
    assert_eq!(world.get(behind, "after").as_deref(), Some("x"));
    world.pass(20 * SECOND);
    assert!(world.hosts.iter().all(|host| host.copies.is_empty()), "copies are dropped when idle");
}

#[test]
fn a_member_that_was_down_for_a_while_needs_no_snapshot_under_any_leader() {
    let (mut world, leader) = settled();
    let behind = (leader + 1) % 3;
    world.crash(behind);
    for n in 0..10 {
        world.put(leader, &format!("k{n}"), "v", 0);
        world.pass(SECOND);
    }
    world.crash(leader);
    world.start(behind);
    world.pass(5 * SECOND);
    assert_eq!(world.leader(), Some((leader + 2) % 3));
    assert_eq!(world.get(behind, "k9").as_deref(), Some("v"));
    assert_eq!(world.hosts[behind].installed, 0);
}

#[test]
fn a_power_cut_right_after_a_snapshot_install_loses_nothing() {
    let (mut world, leader, behind) = one_behind(100);
    world.start(behind);
    // Hold back log writes, so that the snapshot is installed but the matching log reset never reaches the disk.
    world.hold_log = true;
    for _ in 0..100 {
        world.pass(Duration::from_millis(100));
        for at in 0..3 {
            if at != behind {
                world.sync(at);
            }
        }
        if world.hosts[behind].installed == 1 {
            break;
        }
    }
    assert_eq!(world.hosts[behind].installed, 1);
    world.crash(behind);
    world.hold_log = false;
    for at in 0..3 {
        world.sync_if_running(at);
    }
    world.start(behind);
    world.pass(3 * SECOND);
    assert_eq!(world.get(behind, "k99").as_deref(), Some("v"));
    world.put(leader, "after", "x", 0);
    world.pass(SECOND);
    same_everywhere(&world);
}

#[test]
fn a_snapshot_that_does_not_arrive_is_sent_again() {
    let (mut world, leader, behind) = one_behind(50);
    world.hosts[leader].snapshots_arrive = false;
    world.start(behind);
    world.pass(3 * SECOND);
    assert_eq!(world.hosts[behind].installed, 0);
    world.hosts[leader].snapshots_arrive = true;
    world.pass(3 * SECOND);
    assert_eq!(world.hosts[behind].installed, 1);
    same_everywhere(&world);
}

#[test]
fn a_restarted_leader_still_serves_a_follower_that_lags_a_little() {
    let mut world = World::new(3);
    let leader = world.elect();
    let behind = (leader + 1) % 3;
    world.crash(behind);
    for n in 0..20 {
        world.put(leader, &format!("k{n}"), "v", 0);
    }
    world.pass(limits::TIME_BETWEEN_FLUSHES + SECOND);
    for at in [leader, (leader + 2) % 3] {
        world.crash(at);
        world.start(at);
    }
    world.start(behind);
    world.elect();
    world.pass(3 * SECOND);
    same_everywhere(&world);
    assert_eq!(world.get(behind, "k19").as_deref(), Some("v"));
    assert_eq!(world.hosts[behind].installed, 0);
}
