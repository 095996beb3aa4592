//! Tests of members with a corrupt state, and of their repair.

use std::time::Duration;

use super::harness::TestCluster;
use super::members::{SECOND, consent, ok, same_everywhere, settled, tight};
use crate::cluster::{Alarm, AlarmKind};
use crate::codec;
use crate::command::{Command, Kind};
use crate::node::*;

/// Lets the members compare their states, and then permits all repairs, as the server does.
fn permit_repairs(cluster: &mut TestCluster) {
    cluster.pass(5 * SECOND);
    for node in cluster.hosts.iter_mut().filter_map(|host| host.node.as_mut()) {
        node.step(cluster.now, Input::PermitRepair { is_permitted: true });
    }
}

/// Restarts a member with its log, but without its database.
fn start_with_placeholder(cluster: &mut TestCluster, at: usize) {
    let members = cluster.hosts[at].node().status().members.to_vec();
    cluster.crash(at);

    let host = &mut cluster.hosts[at];
    host.engine = Arc::new(crate::env::MemoryEngine::new());
    let first_rows = Bootstrap { cluster_id: super::harness::CLUSTER, members };
    bootstrap_placeholder(&*host.engine, &first_rows, &host.log.recovered()).unwrap();

    cluster.tune = |config| config.condition = Condition::Placeholder;
    cluster.start(at);
    cluster.tune = tight;
}

#[test]
fn a_member_with_a_placeholder_stays_out_of_raft_until_its_repair_is_permitted() {
    let (mut cluster, leader) = settled();
    let damaged = (leader + 1) % 3;
    start_with_placeholder(&mut cluster, damaged);
    let log_end = cluster.hosts[damaged].log.recovered().last();

    for number in 0..100 {
        cluster.put(leader, "a", &number.to_string(), 0);
    }
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.hosts[damaged].log.recovered().last(), log_end);
    assert!(cluster.hosts[damaged].node().status().corrupt);
    assert!(cluster.hosts[leader].node().status().alarms.is_empty());

    permit_repairs(&mut cluster);
    cluster.pass(5 * SECOND);
    assert!(!cluster.hosts[damaged].node().status().corrupt);
    same_everywhere(&cluster);
}

#[test]
fn a_member_with_a_placeholder_elects_no_leader_that_lacks_an_acknowledged_write() {
    let (mut cluster, leader) = settled();
    let damaged = (leader + 1) % 3;
    let lagging = (leader + 2) % 3;
    cluster.crash(lagging);
    let slot = cluster.put(leader, "a", "1", 0);
    ok(cluster.reply(leader, slot));

    cluster.crash(leader);
    start_with_placeholder(&mut cluster, damaged);
    cluster.start(lagging);
    let term = cluster.hosts[lagging].node().status().term;
    permit_repairs(&mut cluster);
    cluster.pass(20 * SECOND);
    assert_eq!(cluster.hosts[lagging].node().status().term, term);

    cluster.start(leader);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.get(damaged, "a").as_deref(), Some("1"));
    same_everywhere(&cluster);
}

#[test]
fn a_corrupt_member_refuses_reads_and_is_repaired_with_consent() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    let node = cluster.hosts[wrong].node();
    assert!(node.status().corrupt);
    let id = cluster.hosts[wrong].id;
    let alarm = Alarm { member: id, kind: AlarmKind::Corrupt };
    assert_eq!(cluster.hosts[leader].node().status().alarms.as_slice(), &[alarm]);
    let read = cluster.submit(wrong, |slot| Input::ReadIndex { slot });
    assert_eq!(cluster.reply(wrong, read), Some(&Err(Error::Corrupt)));
    // A restarted member retries these startup announcements until they succeed, so they must work on a corrupt member
    // too.
    let version = Command::new(Kind::ClusterVersion, "3.7.0");
    let announcements = [codec::cluster::member_disk(id, 7), version];
    let announcements = announcements.map(|command| cluster.command(wrong, command));
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 0, "no repair without the operator's consent");
    for slot in announcements {
        ok(cluster.reply(wrong, slot));
    }
    cluster.command(leader, codec::cluster::alarm(&consent(id)));
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 1);
    assert!(!cluster.hosts[wrong].node().status().corrupt);
    cluster.put(leader, "b", "1", 0);
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
    assert!(cluster.hosts[leader].node().status().alarms.is_empty());
}

#[test]
fn a_corrupt_member_still_votes_for_the_next_leader() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[wrong].node().status().corrupt);
    cluster.crash(leader);
    cluster.pass(5 * SECOND);
    let next = (leader + 2) % 3;
    assert_eq!(cluster.leader(), Some(next));
    assert_eq!(cluster.hosts[wrong].node().status().leader, Some(cluster.hosts[next].id));
    // The alarm blocks all writes until an operator clears it.
    let slot = cluster.put(next, "b", "1", 0);
    cluster.pass(SECOND);
    assert_eq!(cluster.reply(next, slot), Some(&Err(Error::Corrupt)));
    // After the leader crashes, the corrupt member must report that there is no leader.
    cluster.crash(next);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].node().status().leader, None);
}

#[test]
fn entries_that_only_a_corrupt_member_has_are_not_lost_with_the_leader() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[wrong].node().status().corrupt);
    let wrong_id = cluster.hosts[wrong].id;
    cluster.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    cluster.cut = vec![cluster.hosts[third].id];
    let slot = cluster.put(leader, "b", "1", 0);
    ok(cluster.reply(leader, slot));
    cluster.crash(leader);
    cluster.cut.clear();
    // The third member lacks an entry and cannot be elected. The corrupt one may lead only as a last resort.
    cluster.pass(15 * SECOND);
    assert_eq!(cluster.leader(), Some(third));
    assert_eq!(cluster.get(third, "b").as_deref(), Some("1"));
    let slot = cluster.put(third, "c", "1", 0);
    ok(cluster.reply(third, slot));
    cluster.start(leader);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 1);
    same_everywhere(&cluster);
}

#[test]
fn a_snapshot_in_transit_is_not_installed_once_its_sender_is_disputed() {
    let (mut cluster, leader) = settled();
    let lagging = (leader + 1) % 3;
    let right = (leader + 2) % 3;
    cluster.cut = vec![cluster.hosts[lagging].id];
    cluster.pass(SECOND);
    for number in 0..30 {
        cluster.put(leader, &format!("k{number}"), "1", 0);
    }
    cluster.hosts[leader].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.hold_transfers = true;
    cluster.cut.clear();
    cluster.pass(Duration::from_millis(400));
    assert_eq!(cluster.hosts[leader].transfers.len(), 1, "the snapshot is in transit");
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[leader].node.as_mut().unwrap().state_is_in_dispute());
    cluster.hold_transfers = false;
    cluster.pass(6 * SECOND);
    assert_eq!(cluster.hosts[lagging].installed, 0);
    assert!(!cluster.hosts[right].node().status().corrupt, "the healthy member was outvoted");
}

#[test]
fn a_leader_is_not_removed_if_only_a_corrupt_member_would_remain() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[wrong].node().status().corrupt);
    cluster.crash(third);
    cluster.pass(6 * SECOND);
    let third_id = cluster.hosts[third].id;
    let slot = cluster.command(leader, codec::cluster::member_remove(third_id));
    cluster.pass(6 * SECOND);
    ok(cluster.reply(leader, slot));
    let leader_id = cluster.hosts[leader].id;
    let slot = cluster.command(leader, codec::cluster::member_remove(leader_id));
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.reply(leader, slot), Some(&Err(Error::Unhealthy)));
    assert!(!cluster.hosts[leader].removed);
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn a_corrupt_leader_hands_over_and_is_repaired_with_auto_repair() {
    let mut cluster = TestCluster::new(3);
    cluster.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    for at in 0..3 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.pass(SECOND);
    cluster.hosts[leader].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    permit_repairs(&mut cluster);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.hosts[leader].installed, 1);
    assert!(cluster.hosts[leader].node().status().alarms.is_empty());
    cluster.elect();
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
}

#[test]
fn enabling_auto_repair_clears_an_earlier_corrupt_alarm() {
    // After the restart, a state that was corrupt only in memory is correct again.
    [true, false].into_iter().for_each(turns_off_its_old_alarm);
}

fn turns_off_its_old_alarm(is_still_wrong: bool) {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[leader].node().status().alarms.len(), 1);
    cluster.crash(wrong);
    cluster.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    cluster.start(wrong);
    if is_still_wrong {
        cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    }
    permit_repairs(&mut cluster);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, u64::from(is_still_wrong));
    let slot = cluster.put(leader, "b", "1", 0);
    ok(cluster.reply(leader, slot));
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
}

/// Corrupts the state of one member, and clears its alarm as an operator would. Returns the corrupt member and the
/// other follower.
fn about_to_repair(cluster: &mut TestCluster, leader: usize, delay: Duration) -> (usize, usize) {
    let wrong = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[wrong].node().status().corrupt);
    cluster.pass(delay);
    let wrong_id = cluster.hosts[wrong].id;
    cluster.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    (wrong, third)
}

#[test]
pub(super) fn a_repair_requests_no_snapshot_that_the_next_leader_cannot_commit() {
    for offset in 0..25 {
        let (mut cluster, leader) = settled();
        let (wrong, third) = about_to_repair(&mut cluster, leader, Duration::from_millis(40 * offset));
        // Both followers have the entry, but this leader can no longer notify them that it is committed.
        let ids = [cluster.hosts[wrong].id, cluster.hosts[third].id];
        cluster.stuck = ids.to_vec();
        cluster.put(leader, "b", "1", 0);
        cluster.cut = vec![cluster.hosts[leader].id];
        cluster.stuck.clear();
        cluster.sync(wrong);
        cluster.sync(third);
        cluster.crash(leader);
        cluster.pass(20 * SECOND);
        let slot = cluster.put(third, "c", "2", 0);
        cluster.pass(10 * SECOND);
        assert!(matches!(cluster.reply(third, slot), Some(Ok(_))), "after {offset}");
        assert_eq!(cluster.hosts[wrong].installed, 1, "after {offset}");
        let copies = cluster.hosts[third].copies.keys().last().copied();
        assert!(copies < Some(crate::node::SnapshotId(5)), "one snapshot per request: {copies:?}");
    }
}

#[test]
fn a_repair_after_a_lost_append_response_does_not_block_writes() {
    for offset in 0..25 {
        let (mut cluster, leader) = settled();
        let (wrong, third) = about_to_repair(&mut cluster, leader, Duration::ZERO);
        cluster.crash(third);
        cluster.pass(Duration::from_millis(40 * offset));
        // The entry arrives, but the follower's response is lost with the connection.
        let id = cluster.hosts[wrong].id;
        cluster.stuck = vec![id];
        let slot = cluster.put(leader, "b", "1", 0);
        cluster.cut = vec![id];
        cluster.stuck.clear();
        cluster.sync(wrong);
        cluster.pass(Duration::from_millis(100 + 15 * offset));
        cluster.cut.clear();
        cluster.pass(20 * SECOND);
        assert!(matches!(cluster.reply(leader, slot), Some(Ok(_))), "after {offset}");
        assert_eq!(cluster.hosts[wrong].installed, 1, "after {offset}");
    }
}

#[test]
pub(super) fn a_self_reported_corrupt_member_is_repaired_by_a_restarted_leader() {
    let (mut cluster, leader) = settled();
    let (wrong, third) = about_to_repair(&mut cluster, leader, Duration::ZERO);
    cluster.crash(third);
    cluster.crash(leader);
    cluster.start(leader);
    assert_eq!(cluster.elect(), leader);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 1, "the member's own report settles the mismatch");
    let slot = cluster.put(leader, "b", "1", 0);
    ok(cluster.reply(leader, slot));
    cluster.start(third);
    cluster.pass(5 * SECOND);
    assert!(cluster.hosts.iter().all(|host| !host.node().status().corrupt));
    same_everywhere(&cluster);
}

#[test]
fn a_repair_that_a_disputed_leader_cannot_serve_does_not_block_writes() {
    let (mut cluster, leader) = settled();
    let (wrong, third) = about_to_repair(&mut cluster, leader, Duration::ZERO);
    // After the restart, the leader no longer has the third member's hash. With two members it cannot decide which
    // state is corrupt.
    cluster.crash(third);
    cluster.crash(leader);
    cluster.crash(wrong);
    cluster.start(leader);
    cluster.start(wrong);
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    assert_eq!(cluster.elect(), leader);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[leader].node.as_mut().unwrap().state_is_in_dispute());
    let slot = cluster.put(leader, "b", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(matches!(cluster.reply(leader, slot), Some(Ok(_))), "{:?}", cluster.reply(leader, slot));
    assert_eq!((cluster.hosts[wrong].installed, cluster.hosts[leader].copies.len()), (0, 0));
    // The restart also made the corrupt member forget that the operator approved the repair.
    cluster.start(third);
    cluster.pass(3 * SECOND);
    let wrong_id = cluster.hosts[wrong].id;
    cluster.command(leader, codec::cluster::alarm(&consent(wrong_id)));
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 1);
    same_everywhere(&cluster);
}

#[test]
fn a_lost_repair_snapshot_does_not_block_writes() {
    let (mut cluster, leader) = settled();
    let (wrong, third) = about_to_repair(&mut cluster, leader, Duration::ZERO);
    cluster.hosts[leader].snapshots_arrive = false;
    cluster.crash(third);
    cluster.pass(3 * SECOND);
    let slot = cluster.put(leader, "b", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(matches!(cluster.reply(leader, slot), Some(Ok(_))), "{:?}", cluster.reply(leader, slot));
    cluster.hosts[leader].snapshots_arrive = true;
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.hosts[wrong].installed, 1);
}

#[test]
fn a_lost_repair_snapshot_does_not_block_writes_with_slow_heartbeats() {
    for offset in [0, 3, 7] {
        let mut cluster = TestCluster::new(3);
        cluster.tune = |config| {
            tight(config);
            config.tick = SECOND;
            config.election_ticks = 5;
            config.request_timeout = 15 * SECOND;
        };
        for at in 0..3 {
            cluster.crash(at);
            cluster.start(at);
            cluster.pass(offset * Duration::from_millis(20));
        }
        let leader = cluster.elect();
        cluster.pass(15 * SECOND);
        let wrong = (leader + 1) % 3;
        let third = (leader + 2) % 3;
        cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
        cluster.put(leader, "a", "1", 0);
        cluster.pass(15 * SECOND);
        assert!(cluster.hosts[wrong].node().status().corrupt);
        cluster.hosts[leader].snapshots_arrive = false;
        let wrong_id = cluster.hosts[wrong].id;
        cluster.command(leader, codec::cluster::alarm(&consent(wrong_id)));
        cluster.pass(2 * SECOND);
        cluster.crash(third);
        cluster.pass(5 * SECOND);
        for round in 0..10 {
            let slot = cluster.put(leader, "b", "1", 0);
            cluster.pass(Duration::from_millis(200));
            assert!(matches!(cluster.reply(leader, slot), Some(Ok(_))), "offset {offset}, round {round}");
            cluster.pass(round * Duration::from_millis(130));
        }
    }
}

#[test]
fn corrupt_members_do_not_pass_leadership_back_and_forth() {
    let mut cluster = TestCluster::new(5);
    cluster.tune = |config| {
        tight(config);
        config.auto_repair = true;
    };
    for at in 0..5 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.pass(2 * SECOND);
    // If the candidates are equally good, the first member becomes the next leader.
    if leader != 0 {
        cluster.submit(leader, |slot| Input::TransferLeader { slot, target: MemberId(1) });
        cluster.pass(2 * SECOND);
    }
    assert_eq!(cluster.leader(), Some(0));
    for at in [0, 1] {
        cluster.hosts[at].node.as_mut().unwrap().corrupt_state();
    }
    cluster.put(0, "a", "1", 0);
    let term = cluster.hosts[2].node().status().term;
    permit_repairs(&mut cluster);
    cluster.pass(20 * SECOND);
    let status = cluster.hosts[2].node().status();
    assert!(status.term.0 < term.0 + 10, "the term rose by {}", status.term.0 - term.0);
    assert_eq!([0, 1].map(|at| cluster.hosts[at].installed), [1, 1]);
    same_everywhere(&cluster);
}
