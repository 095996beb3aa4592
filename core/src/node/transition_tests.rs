//! Tests of members in transition: about to leave, about to hand over leadership, just found corrupt, or far behind.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;

use super::cluster_tests::{SECOND, add, consent, named, ok, settled};
use super::world::World;
use super::*;
use crate::codec;
use crate::command::{Command, Kind};
use crate::limits;

/// Returns a cluster of two members that have been connected for 6 seconds, and its leader.
fn two() -> (World, usize) {
    let mut world = World::new(2);
    world.tune = |config| config.strict_reconfig = false;
    for at in 0..2 {
        world.crash(at);
        world.start(at);
    }
    let leader = world.elect();
    world.pass(6 * SECOND);
    (world, leader)
}

fn put(key: &'static [u8], value: Vec<u8>) -> Command {
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    Command::new(Kind::Put, request.encode_to_vec())
}

/// Delivers the messages in all outboxes and does nothing else. Returns whether there were any.
fn deliver(world: &mut World) -> bool {
    let mut moved = false;
    for at in 0..world.hosts.len() {
        let from = world.hosts[at].id;
        for (to, message) in std::mem::take(&mut world.hosts[at].outbox) {
            let now = world.now;
            if let Some(node) = &mut world.hosts[to.0 as usize - 1].node {
                node.step(now, Input::Peer { from, message });
                moved = true;
            }
        }
    }
    moved
}

#[test]
fn a_removal_is_durable_on_the_last_voter_before_the_peer_stops() {
    let (mut world, leader) = two();
    let other = 1 - leader;
    let (leader_id, other_id) = (world.hosts[leader].id, world.hosts[other].id);
    world.stuck = vec![leader_id];
    let slot = world.command(leader, codec::cluster::member_remove(other_id));
    // The entry becomes durable and is committed. The commit index does not become durable.
    let (now, host) = (world.now, &mut world.hosts[leader]);
    for write in std::mem::take(&mut host.unsynced) {
        host.log.append(&write.batch);
        host.node.as_mut().unwrap().step(now, Input::WalDone { number: write.number });
    }
    world.run();
    assert_eq!(world.hosts[leader].unsynced.len(), 1);
    assert!(!world.hosts[other].removed && world.answer(leader, slot).is_none());
    world.crash(leader);
    world.stuck.clear();
    world.start(leader);
    world.pass(20 * SECOND);
    assert!(world.hosts[other].removed);
    world.crash(other);
    world.crash(leader);
    world.start(leader);
    world.pass(SECOND);
    assert_eq!(world.hosts[leader].node().status().leader, Some(leader_id));
}

/// Injects the known bugs that the simulator finds too rarely, and checks that a test catches each. Run by
/// `make mutants`.
#[cfg(mutant = "any")]
#[test]
#[ignore = "puts a bug into the whole process"]
fn each_test_fails_with_the_bug() {
    use super::repair_tests::a_self_reported_corrupt_member_is_repaired_by_a_restarted_leader as repair;
    let removal: fn() = a_removal_is_durable_on_the_last_voter_before_the_peer_stops;
    for (bug, test) in
        [("the_last_but_one_hears_of_its_end_first", removal), ("a_wrong_member_says_nothing", repair)]
    {
        crate::mutant::choose(Some(bug));
        assert!(std::panic::catch_unwind(test).is_err(), "the bug went unnoticed: {bug}");
    }
}

#[test]
fn a_follower_restarted_alone_applies_up_to_its_logged_commit_index() {
    let (mut world, leader) = settled();
    for n in 0..5 {
        let slot = world.put(leader, "a", &n.to_string(), 0);
        world.pass(SECOND / 10);
        ok(world.answer(leader, slot));
    }
    let follower = (leader + 1) % 3;
    let before = world.hosts[follower].node().status().applied;
    (0..3).for_each(|host| world.crash(host));
    world.start(follower);
    world.pass(SECOND / 2);
    let status = world.hosts[follower].node().status();
    assert_eq!(status.leader, None);
    assert!(status.applied.0 + 1 >= before.0, "{} of {before}", status.applied);
}

#[test]
fn a_member_update_survives_a_restart_without_later_entries() {
    let (mut world, leader) = settled();
    let id = world.hosts[leader].id;
    let slot = world.command(leader, codec::cluster::member_update(id, vec!["http://other:1".into()]));
    world.pass(SECOND);
    ok(world.answer(leader, slot));
    let follower = (leader + 1) % 3;
    (0..3).for_each(|host| world.crash(host));
    world.start(follower);
    world.pass(SECOND / 2);
    let status = world.hosts[follower].node().status();
    let known = status.members.iter().find(|member| member.id == id).map(|member| member.peer_urls.clone());
    assert_eq!((status.leader, known), (None, Some(vec!["http://other:1".into()])));
}

#[test]
fn a_failed_leader_transfer_blocks_writes_for_one_election_timeout() {
    let (mut world, leader) = settled();
    let dead = (leader + 1) % 3;
    let dead_id = world.hosts[dead].id;
    world.crash(dead);
    world.pass(3 * SECOND);
    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target: dead_id });
    let slot = world.put(leader, "a", "1", 0);
    world.pass(Duration::from_millis(1_500));
    ok(world.answer(leader, slot));
    assert_eq!(world.answer(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
}

#[test]
fn leadership_is_transferred_to_a_member_that_has_not_applied_its_promotion() {
    let mut world = World::new(1);
    let leader = world.elect();
    named(&mut world, leader);
    world.command(leader, add(2, true));
    let second = world.join(2);
    world.pass(3 * SECOND);
    named(&mut world, second);
    world.pass(6 * SECOND);

    // The leader commits last, so the commit index and the request to campaign arrive together.
    world.stuck = vec![MemberId(1)];
    let promoted = world.command(leader, codec::cluster::member_promote(MemberId(2)));
    world.stuck.clear();
    world.finish_log_writes(leader);
    world.drain(leader);
    ok(world.answer(leader, promoted));
    assert!(world.hosts[second].node().status().learner);

    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target: MemberId(2) });
    world.pass(Duration::from_millis(200));
    assert_eq!(world.answer(leader, moved), Some(&Ok(Reply::Transferred)));
    assert_eq!(world.leader(), Some(second));
}

#[test]
fn a_transfer_that_takes_longer_than_an_election_timeout_is_reported_as_successful() {
    let (mut world, leader) = settled();
    let slow = (leader + 1) % 3;
    let target = world.hosts[slow].id;
    // The target requests votes only after it has synced its new term.
    world.stuck = vec![target];
    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target });
    world.pass(Duration::from_millis(1_300));
    world.stuck.clear();
    world.sync(slow);
    assert_eq!(world.leader(), Some(slow));
    assert_eq!(world.answer(leader, moved), Some(&Ok(Reply::Transferred)));
}

#[test]
fn a_transfer_to_a_lagging_member_fails_after_one_election_timeout() {
    let (mut world, leader) = settled();
    let target = world.hosts[(leader + 1) % 3].id;
    world.stuck = vec![target];
    world.put(leader, "a", "1", 0);
    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target });
    world.pass(Duration::from_millis(1_300));
    assert_eq!(world.answer(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
}

#[test]
fn a_transfer_to_a_member_that_declines_times_out() {
    let (mut world, leader) = settled();
    let stuck = (leader + 1) % 3;
    let target = world.hosts[stuck].id;
    world.hosts[stuck].node.as_mut().unwrap().leadership.disk.given_out(u64::MAX, Instant64(0));
    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target });
    let write = world.put(leader, "a", "1", 0);
    world.pass(Duration::from_millis(1_500));
    ok(world.answer(leader, write));
    world.pass(world.hosts[leader].node().config.request_timeout);
    assert_eq!(world.answer(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
    assert_eq!(world.leader(), Some(leader));
}

#[test]
fn leadership_is_not_transferred_to_a_corrupt_member() {
    let (mut world, leader) = settled();
    let wrong = (leader + 1) % 3;
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    let wrong_id = world.hosts[wrong].id;
    let moved = world.ask(leader, |slot| Input::TransferLeader { slot, target: wrong_id });
    assert_eq!(world.answer(leader, moved), Some(&Err(Error::BadLeaderTransferee)));
}

#[test]
fn a_late_duplicate_of_a_refused_command_is_not_applied() {
    let (mut world, leader) = settled();
    let (dead, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let dead_id = world.hosts[dead].id;
    world.crash(dead);
    world.pass(3 * SECOND);
    // During the unsuccessful transfer the leader rejects the command. The follower sends it again.
    world.ask(leader, |slot| Input::TransferLeader { slot, target: dead_id });
    let (now, slot) = (world.now, Slot(1 << 40));
    let command = put(b"a", b"1".to_vec());
    world.hosts[third].node.as_mut().unwrap().step(now, Input::Propose { slot, command });
    world.drain(third);
    let forwards = |(_, message): &&(MemberId, Bytes)| {
        matches!(Message::decode(message.clone()), Some(Message::Forward { .. }))
    };
    let copy = world.hosts[third].outbox.iter().find(forwards).expect("a Forward is queued").1.clone();
    world.run();
    world.pass(3 * SECOND);
    ok(world.answer(third, slot));
    let before = world.hosts[leader].node().chain_hash().0;
    let (now, from) = (world.now, world.hosts[third].id);
    world.hosts[leader].node.as_mut().unwrap().step(now, Input::Peer { from, message: copy });
    world.run();
    world.pass(SECOND);
    assert_eq!(world.hosts[leader].node().chain_hash().0, before);
}

#[test]
fn a_write_in_flight_is_not_refused_when_its_member_is_found_corrupt() {
    let mut met = 0;
    for offset in 0..20 {
        let (mut world, leader) = settled();
        let wrong = (leader + 1) % 3;
        world.hosts[wrong].node.as_mut().unwrap().spoil_state();
        world.put(leader, "a", "1", 0);
        world.pass(Duration::from_millis(100 * offset));
        if world.hosts[wrong].node().status().corrupt {
            continue;
        }
        world.stuck = world.hosts.iter().map(|host| host.id).collect();
        let slot = world.put(wrong, "b", "1", 0);
        world.pass(Duration::from_millis(1_700));
        met += u32::from(world.hosts[wrong].node().status().corrupt);
        world.stuck.clear();
        for at in 0..3 {
            world.sync(at);
        }
        world.pass(3 * SECOND);
        assert_eq!(world.get(leader, "b").as_deref(), Some("1"), "offset {offset}");
        let answer = world.answer(wrong, slot);
        assert!(matches!(answer, Some(Ok(_) | Err(Error::Timeout))), "offset {offset}: {answer:?}");
    }
    assert!(met > 0, "corruption was never detected while a write was in flight");
}

#[test]
fn a_corrupt_member_accepts_the_request_to_clear_its_own_alarm() {
    let (mut world, leader) = settled();
    let wrong = (leader + 1) % 3;
    world.hosts[wrong].node.as_mut().unwrap().spoil_state();
    world.put(leader, "a", "1", 0);
    world.pass(3 * SECOND);
    assert!(world.hosts[wrong].node().status().corrupt);
    let slot = world.put(wrong, "a", "2", 0);
    assert_eq!(world.answer(wrong, slot), Some(&Err(Error::Corrupt)));
    let id = world.hosts[wrong].id;
    let slot = world.command(wrong, codec::cluster::alarm(&consent(id)));
    world.pass(5 * SECOND);
    ok(world.answer(wrong, slot));
    assert_eq!(world.hosts[wrong].installed, 1);
}

#[test]
fn missing_entries_are_not_sent_all_at_once() {
    let mut world = World::new(3);
    world.tune = |config| {
        config.kept_entries = usize::MAX;
        config.kept_bytes = 1 << 30;
    };
    for at in 0..3 {
        world.crash(at);
        world.start(at);
    }
    let leader = world.elect();
    world.pass(SECOND);
    let lagging = (leader + 1) % 3;
    let lagging_id = world.hosts[lagging].id;
    world.cut = vec![lagging_id];
    let value = "x".repeat(1_000_000);
    for _ in 0..100 {
        world.put(leader, "a", &value, 0);
    }
    world.cut.clear();
    let mut most = 0;
    for _ in 0..30 {
        world.now = world.now.after(Duration::from_millis(20));
        for host in &mut world.hosts {
            host.node.as_mut().unwrap().step(world.now, Input::Tick);
        }
        loop {
            let mut moved = false;
            for at in 0..3 {
                moved |= world.drain(at);
                let waits = world.hosts[at].outbox.iter().filter(|(to, _)| *to == lagging_id);
                most = most.max(waits.map(|(_, message)| message.len()).sum::<usize>());
            }
            if !(moved | deliver(&mut world)) {
                break;
            }
        }
    }
    // The transport queues at most 64 MiB per member.
    assert!((2 << 20..64 << 20).contains(&most), "{most} bytes at once");
}

#[test]
fn a_follower_stops_accepting_entries_while_its_engine_is_far_behind() {
    let (mut world, leader) = settled();
    let slow = (leader + 1) % 3;
    let mut waits = 0;
    for number in 0..160 {
        let (slot, now) = (Slot(1 << 40 | number), world.now);
        let command = put(b"a", vec![0; 1_000_000]);
        world.hosts[leader].node.as_mut().unwrap().step(now, Input::Propose { slot, command });
        for _ in 0..6 {
            for at in (0..3).filter(|at| *at != slow) {
                world.drain(at);
            }
            let host = &mut world.hosts[slow];
            let (node, mut out) = (host.node.as_mut().unwrap(), Vec::new());
            node.drain(now, &mut out);
            for output in out {
                match output {
                    Output::Wal(write) => {
                        host.log.append(&write.batch);
                        node.step(now, Input::WalDone { number: write.number });
                    }
                    // Simulate a stalled engine by never reporting the write as done.
                    Output::Store(store) => waits += store.batch.size_bytes(),
                    Output::Send { to, message } => host.outbox.push((to, message)),
                    _ => {}
                }
            }
            deliver(&mut world);
        }
    }
    let bound = limits::UNSTORED_BYTES_MAX;
    assert!((bound..bound * 3 / 2).contains(&waits), "{waits} bytes wait for the engine");
}

#[test]
fn changes_that_would_risk_the_quorum_are_refused() {
    let mut world = World::new(3);
    let leader = world.elect();
    for at in 0..3 {
        named(&mut world, at);
    }
    let early = world.command(leader, add(4, false));
    assert_eq!(world.answer(leader, early), Some(&Err(Error::Unhealthy)), "the peers only just connected");
    world.pass(6 * SECOND);
    world.crash((leader + 1) % 3);
    world.pass(4 * SECOND);
    let other = world.hosts[(leader + 2) % 3].id;
    let slot = world.command(leader, codec::cluster::member_remove(other));
    assert_eq!(world.answer(leader, slot), Some(&Err(Error::Unhealthy)));
    let taken = world.command(leader, codec::cluster::member_update(other, vec!["http://m1:2380".into()]));
    let expected = if other == MemberId(1) { None } else { Some(Err(Error::PeerUrlExist)) };
    assert_eq!(world.answer(leader, taken).filter(|answer| answer.is_err()).cloned(), expected);
}

#[test]
fn a_voter_that_receives_nothing_does_not_count_as_healthy() {
    let (mut world, leader) = settled();
    let [inbound_cut, other] = [1, 2].map(|step| world.hosts[(leader + step) % 3].id);
    world.inbound_cut = vec![inbound_cut];
    world.pass(4 * SECOND);
    assert_eq!(world.leader(), Some(leader));
    let slot = world.command(leader, codec::cluster::member_remove(other));
    assert_eq!(world.answer(leader, slot), Some(&Err(Error::Unhealthy)), "no quorum would remain");
    let slot = world.put(leader, "a", "1", 0);
    ok(world.answer(leader, slot));
    world.inbound_cut.clear();
    world.pass(SECOND);
    let slot = world.command(leader, codec::cluster::member_remove(other));
    world.pass(SECOND);
    ok(world.answer(leader, slot));
}

/// Sends member `at` a request to remove member `target`, and returns the result.
fn remove(world: &mut World, at: usize, target: usize) -> Result<(), Error> {
    let id = world.hosts[target].id;
    let slot = world.command(at, codec::cluster::member_remove(id));
    world.pass(4 * SECOND);
    world.answer(at, slot).expect("answered").as_ref().map(|_| ()).map_err(|error| *error)
}

#[test]
fn a_just_restarted_member_is_not_removed_while_another_is_down() {
    for (is_noticed, asked) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let (mut world, leader) = settled();
        let (back, dead) = ((leader + 1) % 3, (leader + 2) % 3);
        let dead_id = world.hosts[dead].id;
        world.crash(dead);
        if is_noticed {
            world.ask(leader, |_| Input::PeerLost { peer: dead_id });
        }
        world.crash(back);
        world.start(back);
        world.pass(SECOND / 5);
        let asked = (leader + asked) % 3;
        assert_eq!(remove(&mut world, asked, back), Err(Error::Unhealthy));
        for at in BTreeSet::from([leader, asked]) {
            let reason = world.hosts[at].node.as_mut().unwrap().take_unhealthy().expect("there is a reason");
            let reason = reason.iter().find(|one| one.member == dead_id).expect("the dead member is named");
            assert!(!reason.is_back && reason.time < 5 * SECOND, "{reason:?}");
        }
        let slot = world.put(leader, "a", "1", 0);
        ok(world.answer(leader, slot));
        assert_eq!(remove(&mut world, leader, dead), Ok(()), "the dead member may be removed");
    }
}

#[test]
fn a_member_is_not_removed_right_after_another_crashes() {
    let (mut world, leader) = settled();
    let (healthy, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    world.crash(dead);
    assert_eq!(remove(&mut world, leader, healthy), Err(Error::Unhealthy));
}

#[test]
fn a_leader_removal_is_checked_with_inherited_contact_durations() {
    for more in 0..10 {
        let (mut world, leader) = settled();
        let third = (leader + 2) % 3;
        world.crash(third);
        world.pass(3 * SECOND);
        world.start(third);
        // The members reconnect at different moments, the leader first.
        let (third_id, other_id) = (world.hosts[third].id, world.hosts[(leader + 1) % 3].id);
        world.cut_pair = Some((third_id, other_id));
        world.pass(2 * SECOND);
        world.cut_pair = None;
        world.pass(SECOND * 32 / 10 + more * SECOND / 10);
        assert_eq!(remove(&mut world, leader, leader), Ok(()), "{more}");
    }
}
