//! Tests of members with a corrupt state, and of their repair.

use std::time::Duration;

use super::cluster_tests::{SECOND, consent, ok, same_everywhere, settled, tight};
use super::world::World;
use super::*;
use crate::cluster::{Alarm, AlarmKind};
use crate::codec;
use crate::command::{Command, Kind};

#[test]
fn a_corrupt_member_refuses_reads_and_is_repaired_with_consent() {
    let (mut world, leader) = settled();
    let wrong = (leader + 1) % 3;
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    let node = world.hosts[wrong].node();
    assert!(node.status().corrupt);
    let id = world.hosts[wrong].id;
    let alarm = Alarm { member: id, kind: AlarmKind::Corrupt };
    assert_eq!(world.hosts[leader].node().status().alarms.as_slice(), &[alarm]);
    let read = world.ask(wrong, |slot| Input::ReadIndex { slot });
    assert_eq!(world.answer(wrong, read), Some(&Err(Error::Corrupt)));
    // A restarted member retries these startup announcements until they succeed, so they must work on a corrupt member
    // too.
    let version = Command::new(Kind::ClusterVersion, "3.7.0");
    let announcements = [codec::cluster::member_disk(id, 7), version];
    let announcements = announcements.map(|command| world.command(wrong, command));
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 0, "no repair without the operator's consent");
    for slot in announcements {
        ok(world.answer(wrong, slot));
    }
    world.command(leader, codec::cluster::alarm(&consent(id)));
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 1);
    assert!(!world.hosts[wrong].node().status().corrupt);
    world.put(leader, "b", "1", 0);
    world.pass(2 * SECOND);
    same_everywhere(&world);
    assert!(world.hosts[leader].node().status().alarms.is_empty());
}

#[test]
fn a_corrupt_member_still_votes_for_the_next_leader() {
    let (mut world, leader) = settled();
    let wrong = (leader + 1) % 3;
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert!(world.hosts[wrong].node().status().corrupt);
    world.crash(leader);
    world.pass(5 * SECOND);
    let next = (leader + 2) % 3;
    assert_eq!(world.leader(), Some(next));
    assert_eq!(world.hosts[wrong].node().status().leader, Some(world.hosts[next].id));
    // The alarm blocks all writes until an operator clears it.
    let slot = world.put(next, "b", "1", 0);
    world.pass(SECOND);
    assert_eq!(world.answer(next, slot), Some(&Err(Error::Corrupt)));
    // After the leader crashes, the corrupt member must report that there is no leader.
    world.crash(next);
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].node().status().leader, None);
}

#[test]
fn entries_that_only_a_corrupt_member_has_are_not_lost_with_the_leader() {
    let (mut world, leader) = settled();
    let (wrong, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert!(world.hosts[wrong].node().status().corrupt);
    let wrong_id = world.hosts[wrong].id;
    world.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    world.cut = vec![world.hosts[third].id];
    let slot = world.put(leader, "b", "1", 0);
    ok(world.answer(leader, slot));
    world.crash(leader);
    world.cut.clear();
    // The third member lacks an entry and cannot be elected. The corrupt one may lead only as a last resort.
    world.pass(15 * SECOND);
    assert_eq!(world.leader(), Some(third));
    assert_eq!(world.get(third, "b").as_deref(), Some("1"));
    let slot = world.put(third, "c", "1", 0);
    ok(world.answer(third, slot));
    world.start(leader);
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 1);
    same_everywhere(&world);
}

#[test]
fn a_snapshot_in_transit_is_not_installed_once_its_sender_is_disputed() {
    let (mut world, leader) = settled();
    let (lagging, right) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cut = vec![world.hosts[lagging].id];
    world.pass(SECOND);
    for number in 0..30 {
        world.put(leader, &format!("k{number}"), "1", 0);
    }
    world.hosts[leader].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.hold_transfers = true;
    world.cut.clear();
    world.pass(Duration::from_millis(400));
    assert_eq!(world.hosts[leader].transfers.len(), 1, "the snapshot is in transit");
    world.pass(3 * SECOND);
    assert!(world.hosts[leader].node.as_mut().unwrap().state_is_in_dispute());
    world.hold_transfers = false;
    world.pass(6 * SECOND);
    assert_eq!(world.hosts[lagging].installed, 0);
    assert!(!world.hosts[right].node().status().corrupt, "the healthy member was outvoted");
}

#[test]
fn a_leader_is_not_removed_if_only_a_corrupt_member_would_remain() {
    let (mut world, leader) = settled();
    let (wrong, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert!(world.hosts[wrong].node().status().corrupt);
    world.crash(third);
    world.pass(6 * SECOND);
    let third_id = world.hosts[third].id;
    let slot = world.command(leader, codec::cluster::member_remove(third_id));
    world.pass(6 * SECOND);
    ok(world.answer(leader, slot));
    let leader_id = world.hosts[leader].id;
    let slot = world.command(leader, codec::cluster::member_remove(leader_id));
    world.pass(10 * SECOND);
    assert_eq!(world.answer(leader, slot), Some(&Err(Error::Unhealthy)));
    assert!(!world.hosts[leader].removed);
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn a_corrupt_leader_hands_over_and_is_repaired_with_auto_repair() {
    let mut world = World::new(3);
    world.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    for at in 0..3 {
        world.crash(at);
        world.start(at);
    }
    let leader = world.elect();
    world.pass(SECOND);
    world.hosts[leader].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(10 * SECOND);
    assert_eq!(world.hosts[leader].installed, 1);
    assert!(world.hosts[leader].node().status().alarms.is_empty());
    world.elect();
    world.pass(2 * SECOND);
    same_everywhere(&world);
}

#[test]
fn enabling_auto_repair_clears_an_earlier_corrupt_alarm() {
    // After the restart, a state that was corrupt only in memory is correct again.
    [true, false].into_iter().for_each(turns_off_its_old_alarm);
}

fn turns_off_its_old_alarm(is_still_wrong: bool) {
    let (mut world, leader) = settled();
    let wrong = (leader + 1) % 3;
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert_eq!(world.hosts[leader].node().status().alarms.len(), 1);
    world.crash(wrong);
    world.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    world.start(wrong);
    if is_still_wrong {
        world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    }
    world.pass(10 * SECOND);
    assert_eq!(world.hosts[wrong].installed, u64::from(is_still_wrong));
    let slot = world.put(leader, "b", "1", 0);
    ok(world.answer(leader, slot));
    world.pass(2 * SECOND);
    same_everywhere(&world);
}

/// Corrupts the state of one member, and clears its alarm as an operator would. Returns the corrupt member and the
/// other follower.
fn about_to_repair(world: &mut World, leader: usize, delay: Duration) -> (usize, usize) {
    let (wrong, third) = ((leader + 1) % 3, (leader + 2) % 3);
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert!(world.hosts[wrong].node().status().corrupt);
    world.pass(delay);
    let wrong_id = world.hosts[wrong].id;
    world.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    (wrong, third)
}

#[test]
fn a_repair_requests_no_snapshot_that_the_next_leader_cannot_commit() {
    for offset in 0..25 {
        let (mut world, leader) = settled();
        let (wrong, third) = about_to_repair(&mut world, leader, Duration::from_millis(40 * offset));
        // Both followers have the entry, but this leader can no longer notify them that it is committed.
        let ids = [world.hosts[wrong].id, world.hosts[third].id];
        world.stuck = ids.to_vec();
        world.put(leader, "b", "1", 0);
        world.cut = vec![world.hosts[leader].id];
        world.stuck.clear();
        world.sync(wrong);
        world.sync(third);
        world.crash(leader);
        world.pass(20 * SECOND);
        let slot = world.put(third, "c", "2", 0);
        world.pass(10 * SECOND);
        assert!(matches!(world.answer(third, slot), Some(Ok(_))), "after {offset}");
        assert_eq!(world.hosts[wrong].installed, 1, "after {offset}");
        let copies = world.hosts[third].copies.keys().last().copied();
        assert!(copies < Some(crate::node::SnapshotId(5)), "one snapshot per request: {copies:?}");
    }
}

#[test]
fn a_repair_after_a_lost_append_response_does_not_block_writes() {
    for offset in 0..25 {
        let (mut world, leader) = settled();
        let (wrong, third) = about_to_repair(&mut world, leader, Duration::ZERO);
        world.crash(third);
        world.pass(Duration::from_millis(40 * offset));
        // The entry arrives, but the follower's response is lost with the connection.
        let id = world.hosts[wrong].id;
        world.stuck = vec![id];
        let slot = world.put(leader, "b", "1", 0);
        world.cut = vec![id];
        world.stuck.clear();
        world.sync(wrong);
        world.pass(Duration::from_millis(100 + 15 * offset));
        world.cut.clear();
        world.pass(20 * SECOND);
        assert!(matches!(world.answer(leader, slot), Some(Ok(_))), "after {offset}");
        assert_eq!(world.hosts[wrong].installed, 1, "after {offset}");
    }
}

#[test]
pub(super) fn a_self_reported_corrupt_member_is_repaired_by_a_restarted_leader() {
    let (mut world, leader) = settled();
    let (wrong, third) = about_to_repair(&mut world, leader, Duration::ZERO);
    world.crash(third);
    world.crash(leader);
    world.start(leader);
    assert_eq!(world.elect(), leader);
    world.pass(3 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 1, "the member's own report settles the mismatch");
    let slot = world.put(leader, "b", "1", 0);
    ok(world.answer(leader, slot));
    world.start(third);
    world.pass(5 * SECOND);
    assert!(world.hosts.iter().all(|host| !host.node().status().corrupt));
    same_everywhere(&world);
}

#[test]
fn a_repair_that_a_disputed_leader_cannot_serve_does_not_block_writes() {
    let (mut world, leader) = settled();
    let (wrong, third) = about_to_repair(&mut world, leader, Duration::ZERO);
    // After the restart, the leader no longer has the third member's hash. With two members it cannot decide which
    // state is corrupt.
    world.crash(third);
    world.crash(leader);
    world.crash(wrong);
    world.start(leader);
    world.start(wrong);
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    assert_eq!(world.elect(), leader);
    world.pass(3 * SECOND);
    assert!(world.hosts[leader].node.as_mut().unwrap().state_is_in_dispute());
    let slot = world.put(leader, "b", "1", 0);
    world.pass(3 * SECOND);
    assert!(matches!(world.answer(leader, slot), Some(Ok(_))), "{:?}", world.answer(leader, slot));
    assert_eq!((world.hosts[wrong].installed, world.hosts[leader].copies.len()), (0, 0));
    // The restart also made the corrupt member forget that the operator approved the repair.
    world.start(third);
    world.pass(3 * SECOND);
    let wrong_id = world.hosts[wrong].id;
    world.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 1);
    same_everywhere(&world);
}

#[test]
fn a_lost_repair_snapshot_does_not_block_writes() {
    let (mut world, leader) = settled();
    let (wrong, third) = about_to_repair(&mut world, leader, Duration::ZERO);
    world.hosts[leader].snapshots_arrive = false;
    world.crash(third);
    world.pass(3 * SECOND);
    let slot = world.put(leader, "b", "1", 0);
    world.pass(3 * SECOND);
    assert!(matches!(world.answer(leader, slot), Some(Ok(_))), "{:?}", world.answer(leader, slot));
    world.hosts[leader].snapshots_arrive = true;
    world.pass(5 * SECOND);
    assert_eq!(world.hosts[wrong].installed, 1);
}

#[test]
fn a_lost_repair_snapshot_does_not_block_writes_with_slow_heartbeats() {
    for offset in [0, 3, 7] {
        let mut world = World::new(3);
        world.tune = |config| {
            tight(config);
            config.tick = SECOND;
            config.election_ticks = 5;
            config.request_timeout = 15 * SECOND;
        };
        for at in 0..3 {
            world.crash(at);
            world.start(at);
            world.pass(offset * Duration::from_millis(20));
        }
        let leader = world.elect();
        world.pass(15 * SECOND);
        let (wrong, third) = ((leader + 1) % 3, (leader + 2) % 3);
        world.hosts[wrong].node.as_mut().unwrap().spoil_state();
        world.put(leader, "a", "1", 0);
        world.pass(15 * SECOND);
        assert!(world.hosts[wrong].node().status().corrupt);
        world.hosts[leader].snapshots_arrive = false;
        let wrong_id = world.hosts[wrong].id;
        world.command(leader, codec::cluster::alarm(&consent(wrong_id)));
        world.pass(2 * SECOND);
        world.crash(third);
        world.pass(5 * SECOND);
        for round in 0..10 {
            let slot = world.put(leader, "b", "1", 0);
            world.pass(Duration::from_millis(200));
            assert!(matches!(world.answer(leader, slot), Some(Ok(_))), "offset {offset}, round {round}");
            world.pass(round * Duration::from_millis(130));
        }
    }
}

#[test]
fn corrupt_members_do_not_pass_leadership_back_and_forth() {
    let mut world = World::new(5);
    world.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    for at in 0..5 {
        world.crash(at);
        world.start(at);
    }
    let leader = world.elect();
    world.pass(2 * SECOND);
    // If the candidates are equally good, the first member becomes the next leader.
    if leader != 0 {
        world.ask(leader, |slot| Input::TransferLeader { slot, target: MemberId(1) });
        world.pass(2 * SECOND);
    }
    assert_eq!(world.leader(), Some(0));
    for at in [0, 1] {
        world.hosts[at].node.as_mut().unwrap().spoil_state();
    }
    world.put(0, "a", "1", 0);
    let term = world.hosts[2].node().status().term;
    world.pass(20 * SECOND);
    let status = world.hosts[2].node().status();
    assert!(status.term.0 < term.0 + 10, "the term rose by {}", status.term.0 - term.0);
    assert_eq!([0, 1].map(|at| world.hosts[at].installed), [1, 1]);
    same_everywhere(&world);
}
