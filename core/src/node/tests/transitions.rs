//! Tests of members in transition: about to leave, about to hand over leadership, just found corrupt, or far behind.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;

use super::harness::TestCluster;
use super::members::{SECOND, add, consent, named, ok, settled};
use crate::codec;
use crate::command::{Command, Kind};
use crate::limits;
use crate::node::*;

/// Returns a cluster of two members that have been connected for 6 seconds, and its leader.
fn two() -> (TestCluster, usize) {
    let mut cluster = TestCluster::new(2);
    cluster.tune = |config| config.strict_reconfig = false;
    for at in 0..2 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.pass(6 * SECOND);
    (cluster, leader)
}

fn put(key: &'static [u8], value: Vec<u8>) -> Command {
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    Command::new(Kind::Put, request.encode_to_vec())
}

/// Delivers the messages in all outboxes and does nothing else. Returns whether there were any.
fn deliver(cluster: &mut TestCluster) -> bool {
    let mut moved = false;
    for at in 0..cluster.hosts.len() {
        let from = cluster.hosts[at].id;
        for (to, message) in std::mem::take(&mut cluster.hosts[at].outbox) {
            let now = cluster.now;
            if let Some(node) = &mut cluster.hosts[to.0 as usize - 1].node {
                node.step(now, Input::Peer { from, message });
                moved = true;
            }
        }
    }
    moved
}

#[test]
fn a_removal_is_durable_on_the_last_voter_before_the_peer_stops() {
    let (mut cluster, leader) = two();
    let other = 1 - leader;
    let leader_id = cluster.hosts[leader].id;
    let other_id = cluster.hosts[other].id;
    cluster.stuck = vec![leader_id];
    let slot = cluster.command(leader, codec::cluster::member_remove(other_id));
    // The entry becomes durable and is committed. The commit index does not become durable.
    let now = cluster.now;
    let host = &mut cluster.hosts[leader];
    for write in std::mem::take(&mut host.unsynced) {
        host.log.append(&write.batch);
        host.node.as_mut().unwrap().step(now, Input::WalDone { number: write.number });
    }
    cluster.run();
    assert_eq!(cluster.hosts[leader].unsynced.len(), 1);
    assert!(!cluster.hosts[other].removed && cluster.reply(leader, slot).is_none());
    cluster.crash(leader);
    cluster.stuck.clear();
    cluster.start(leader);
    cluster.pass(20 * SECOND);
    assert!(cluster.hosts[other].removed);
    cluster.crash(other);
    cluster.crash(leader);
    cluster.start(leader);
    cluster.pass(SECOND);
    assert_eq!(cluster.hosts[leader].node().status().leader, Some(leader_id));
}

/// Injects the known bugs that the simulator finds too rarely, and checks that a test catches each. Run by
/// `make suite NAME=mutants`.
#[cfg(feature = "mutants")]
#[test]
#[ignore = "puts a bug into the whole process"]
fn each_test_fails_with_the_bug() {
    use super::repair::a_repair_requests_no_snapshot_that_the_next_leader_cannot_commit as request;
    use super::repair::a_self_reported_corrupt_member_is_repaired_by_a_restarted_leader as repair;
    use super::repeats::a_leader_that_has_missed_a_write_through_a_snapshot_does_not_apply_its_repeat as missed;
    use super::repeats::a_position_ahead_of_the_log_is_refused as ahead;
    use super::repeats::a_position_from_before_a_restore_is_refused_although_the_new_log_has_reached_its_index as restored;
    use super::repeats::a_repeat_under_another_login_is_not_new_and_needs_the_permission as denied;
    use super::repeats::a_write_that_exceeds_its_allowance_keeps_its_id_for_a_larger_one as exceeded;
    use super::snapshots::a_snapshot_that_was_dropped_while_its_message_waited_for_a_sync_is_not_sent as dropped;
    use crate::node::integrity::tests::mismatches_at_different_indexes_do_not_form_a_quorum as mismatches;
    use crate::node::lease_binding::tests::s_13_a_leader_without_a_quorum_does_not_use_up_the_grace as grace;
    use crate::node::lease_binding::tests::s_13_a_report_that_overtakes_the_quorum_of_a_keepalive_is_withdrawn as overtaken;
    use crate::node::write_table::tests::a_tenant_that_fills_the_table_loses_only_its_own_responses_and_room as flooded;
    use crate::raft::tests::driver::the_log_is_kept_for_lagging_members_within_bounds as lagging;
    use crate::raft::tests::read_index::a_request_confirms_itself_only_if_all_conditions_hold as conditions;
    let removal: fn() = a_removal_is_durable_on_the_last_voter_before_the_peer_stops;
    for (bug, test) in [
        ("a_removed_member_stops_before_its_removal_is_durable", removal),
        ("a_member_knows_the_writes_in_a_snapshot", missed),
        ("a_position_may_be_ahead", ahead),
        ("a_position_outlives_a_restore", restored),
        ("a_repeat_needs_no_permission", denied),
        ("an_exceeded_allowance_is_an_outcome", exceeded),
        ("one_tenant_takes_the_room_of_all", flooded),
        ("a_corrupt_member_does_not_report", repair),
        ("a_dropped_snapshot_is_sent", dropped),
        ("an_impossible_snapshot_is_requested", request),
        ("mismatches_of_different_times_count_together", mismatches),
        ("a_grace_ends_without_a_quorum", grace),
        ("a_keepalive_in_progress_withdraws_no_report", overtaken),
        ("the_log_is_purged_although_others_lack_it", lagging),
        ("a_former_leader_confirms_a_read", conditions),
        ("a_reader_of_any_term_counts", conditions),
        ("a_reading_observer_counts", conditions),
        ("two_voters_confirm_any_read", conditions),
        ("a_reader_counts_during_a_membership_change", conditions),
        ("a_new_leader_confirms_a_read_at_once", conditions),
        ("a_late_duplicate_is_rejected", a_late_duplicate_of_an_applied_command_is_not_refused),
    ] {
        crate::mutant::choose(Some(bug));
        assert!(std::panic::catch_unwind(test).is_err(), "the bug went unnoticed: {bug}");
    }
}

#[test]
fn a_follower_restarted_alone_applies_up_to_its_logged_commit_index() {
    let (mut cluster, leader) = settled();
    for n in 0..5 {
        let slot = cluster.put(leader, "a", &n.to_string(), 0);
        cluster.pass(SECOND / 10);
        ok(cluster.reply(leader, slot));
    }
    let follower = (leader + 1) % 3;
    let before = cluster.hosts[follower].node().status().applied;
    (0..3).for_each(|host| cluster.crash(host));
    cluster.start(follower);
    cluster.pass(SECOND / 2);
    let status = cluster.hosts[follower].node().status();
    assert_eq!(status.leader, None);
    assert!(status.applied.0 + 1 >= before.0, "{} of {before}", status.applied);
}

#[test]
fn a_member_update_survives_a_restart_without_later_entries() {
    let (mut cluster, leader) = settled();
    let id = cluster.hosts[leader].id;
    let slot = cluster.command(leader, codec::cluster::member_update(id, vec!["http://other:1".into()]));
    cluster.pass(SECOND);
    ok(cluster.reply(leader, slot));
    let follower = (leader + 1) % 3;
    (0..3).for_each(|host| cluster.crash(host));
    cluster.start(follower);
    cluster.pass(SECOND / 2);
    let status = cluster.hosts[follower].node().status();
    let known = status.members.iter().find(|member| member.id == id).map(|member| member.peer_urls.clone());
    assert_eq!((status.leader, known), (None, Some(vec!["http://other:1".into()])));
}

#[test]
fn a_failed_leader_transfer_blocks_writes_for_one_election_timeout() {
    let (mut cluster, leader) = settled();
    let dead = (leader + 1) % 3;
    let dead_id = cluster.hosts[dead].id;
    cluster.crash(dead);
    cluster.pass(3 * SECOND);
    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target: dead_id });
    let slot = cluster.put(leader, "a", "1", 0);
    cluster.pass(Duration::from_millis(1_500));
    ok(cluster.reply(leader, slot));
    assert_eq!(cluster.reply(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
}

#[test]
fn leadership_is_transferred_to_a_member_that_has_not_applied_its_promotion() {
    let mut cluster = TestCluster::new(1);
    let leader = cluster.elect();
    named(&mut cluster, leader);
    cluster.command(leader, add(2, true));
    let second = cluster.join(2);
    cluster.pass(3 * SECOND);
    named(&mut cluster, second);
    cluster.pass(6 * SECOND);

    // The leader commits last, so the commit index and the request to campaign arrive together.
    cluster.stuck = vec![MemberId(1)];
    let promoted = cluster.command(leader, codec::cluster::member_promote(MemberId(2)));
    cluster.stuck.clear();
    cluster.finish_log_writes(leader);
    cluster.drain(leader);
    ok(cluster.reply(leader, promoted));
    assert!(cluster.hosts[second].node().status().learner);

    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target: MemberId(2) });
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.reply(leader, moved), Some(&Ok(Reply::Transferred)));
    assert_eq!(cluster.leader(), Some(second));
}

#[test]
fn a_transfer_that_takes_longer_than_an_election_timeout_is_reported_as_successful() {
    let (mut cluster, leader) = settled();
    let slow = (leader + 1) % 3;
    let target = cluster.hosts[slow].id;
    // The target requests votes only after it has synced its new term.
    cluster.stuck = vec![target];
    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
    cluster.pass(Duration::from_millis(1_300));
    cluster.stuck.clear();
    cluster.sync(slow);
    assert_eq!(cluster.leader(), Some(slow));
    assert_eq!(cluster.reply(leader, moved), Some(&Ok(Reply::Transferred)));
}

#[test]
fn a_transfer_to_a_lagging_member_fails_after_one_election_timeout() {
    let (mut cluster, leader) = settled();
    let target = cluster.hosts[(leader + 1) % 3].id;
    cluster.stuck = vec![target];
    cluster.put(leader, "a", "1", 0);
    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
    cluster.pass(Duration::from_millis(1_300));
    assert_eq!(cluster.reply(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
}

#[test]
fn a_transfer_to_a_member_that_declines_times_out() {
    let (mut cluster, leader) = settled();
    let stuck = (leader + 1) % 3;
    let target = cluster.hosts[stuck].id;
    let disk = &mut cluster.hosts[stuck].node.as_mut().unwrap().leadership.disk;
    disk.given_out(u64::MAX, LogIndex(0), Instant64(0));
    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
    let write = cluster.put(leader, "a", "1", 0);
    cluster.pass(Duration::from_millis(1_500));
    ok(cluster.reply(leader, write));
    cluster.pass(cluster.hosts[leader].node().config.request_timeout);
    assert_eq!(cluster.reply(leader, moved), Some(&Err(Error::LeaderTransferTimeout)));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn leadership_is_not_transferred_to_a_corrupt_member() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    let wrong_id = cluster.hosts[wrong].id;
    let moved = cluster.submit(leader, |slot| Input::TransferLeader { slot, target: wrong_id });
    assert_eq!(cluster.reply(leader, moved), Some(&Err(Error::BadLeaderTransferee)));
}

#[test]
fn a_late_duplicate_of_a_refused_command_is_not_applied() {
    let (mut cluster, leader) = settled();
    let dead = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let dead_id = cluster.hosts[dead].id;
    cluster.crash(dead);
    cluster.pass(3 * SECOND);
    // During the unsuccessful transfer the leader rejects the command. The follower sends it again.
    cluster.submit(leader, |slot| Input::TransferLeader { slot, target: dead_id });
    let now = cluster.now;
    let slot = Slot(1 << 40);
    let command = put(b"a", b"1".to_vec());
    cluster.hosts[third].node.as_mut().unwrap().step(now, Input::Propose { slot, command });
    cluster.drain(third);
    let forwards = |(_, message): &&(MemberId, Bytes)| {
        matches!(Message::decode(message.clone()), Some(Message::Forward { .. }))
    };
    let copy = cluster.hosts[third].outbox.iter().find(forwards).expect("a Forward is queued").1.clone();
    cluster.run();
    cluster.pass(3 * SECOND);
    ok(cluster.reply(third, slot));
    let before = cluster.hosts[leader].node().chain_hash().0;
    let now = cluster.now;
    let from = cluster.hosts[third].id;
    cluster.hosts[leader].node.as_mut().unwrap().step(now, Input::Peer { from, message: copy });
    cluster.run();
    cluster.pass(SECOND);
    assert_eq!(cluster.hosts[leader].node().chain_hash().0, before);
}

#[test]
fn a_late_duplicate_of_an_applied_command_is_not_refused() {
    let (mut cluster, leader) = settled();
    let follower = (leader + 1) % 3;
    let queued = |cluster: &mut TestCluster, at: usize, input| -> Vec<Message> {
        cluster.hosts[at].node.as_mut().unwrap().step(cluster.now, input);
        cluster.drain(at);
        cluster.hosts[at].outbox.iter().filter_map(|(_, message)| Message::decode(message.clone())).collect()
    };
    let slot = Slot(1 << 40);
    let sent = queued(&mut cluster, follower, Input::Propose { slot, command: put(b"a", b"1".to_vec()) });
    let message = sent.iter().find(|message| matches!(message, Message::Forward { .. })).unwrap().encode();
    cluster.pass(SECOND);
    ok(cluster.reply(follower, slot));
    // The restart drops the record of accepted commands.
    cluster.crash(leader);
    cluster.start(leader);
    let from = cluster.hosts[follower].id;
    let sent = queued(&mut cluster, leader, Input::Peer { from, message });
    assert!(!sent.iter().any(|message| matches!(message, Message::Refused { .. })));
}

#[test]
fn a_write_in_flight_is_not_refused_when_its_member_is_found_corrupt() {
    let mut met = 0;
    for offset in 0..20 {
        let (mut cluster, leader) = settled();
        let wrong = (leader + 1) % 3;
        cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
        cluster.put(leader, "a", "1", 0);
        cluster.pass(Duration::from_millis(100 * offset));
        if cluster.hosts[wrong].node().status().corrupt {
            continue;
        }
        cluster.stuck = cluster.hosts.iter().map(|host| host.id).collect();
        let slot = cluster.put(wrong, "b", "1", 0);
        cluster.pass(Duration::from_millis(1_700));
        met += u32::from(cluster.hosts[wrong].node().status().corrupt);
        cluster.stuck.clear();
        for at in 0..3 {
            cluster.sync(at);
        }
        cluster.pass(3 * SECOND);
        assert_eq!(cluster.get(leader, "b").as_deref(), Some("1"), "offset {offset}");
        let reply = cluster.reply(wrong, slot);
        assert!(matches!(reply, Some(Ok(_) | Err(Error::Timeout))), "offset {offset}: {reply:?}");
    }
    assert!(met > 0, "corruption was never detected while a write was in flight");
}

#[test]
fn a_corrupt_member_accepts_the_request_to_clear_its_own_alarm() {
    let (mut cluster, leader) = settled();
    let wrong = (leader + 1) % 3;
    cluster.hosts[wrong].node.as_mut().unwrap().corrupt_state();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[wrong].node().status().corrupt);
    let slot = cluster.put(wrong, "a", "2", 0);
    assert_eq!(cluster.reply(wrong, slot), Some(&Err(Error::Corrupt)));
    let id = cluster.hosts[wrong].id;
    let slot = cluster.command(wrong, codec::cluster::alarm(&consent(id)));
    cluster.pass(5 * SECOND);
    ok(cluster.reply(wrong, slot));
    assert_eq!(cluster.hosts[wrong].installed, 1);
}

#[test]
fn missing_entries_are_not_sent_all_at_once() {
    let mut cluster = TestCluster::new(3);
    cluster.tune = |config| {
        config.kept_entries = usize::MAX;
        config.kept_bytes = 1 << 30;
    };
    for at in 0..3 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.pass(SECOND);
    let lagging = (leader + 1) % 3;
    let lagging_id = cluster.hosts[lagging].id;
    cluster.cut = vec![lagging_id];
    let value = "x".repeat(1_000_000);
    for _ in 0..100 {
        cluster.put(leader, "a", &value, 0);
    }
    cluster.cut.clear();
    let mut most = 0;
    for _ in 0..30 {
        cluster.now = cluster.now.after(Duration::from_millis(20));
        for host in &mut cluster.hosts {
            host.node.as_mut().unwrap().step(cluster.now, Input::Tick);
        }
        loop {
            let mut moved = false;
            for at in 0..3 {
                moved |= cluster.drain(at);
                let waits = cluster.hosts[at].outbox.iter().filter(|(to, _)| *to == lagging_id);
                most = most.max(waits.map(|(_, message)| message.len()).sum::<usize>());
            }
            if !(moved | deliver(&mut cluster)) {
                break;
            }
        }
    }
    // The transport queues at most 64 MiB per member.
    assert!((2 << 20..64 << 20).contains(&most), "{most} bytes at once");
}

#[test]
fn a_follower_stops_accepting_entries_while_its_engine_is_far_behind() {
    let (mut cluster, leader) = settled();
    let slow = (leader + 1) % 3;
    let mut waits = 0;
    for number in 0..160 {
        let slot = Slot(1 << 40 | number);
        let now = cluster.now;
        let command = put(b"a", vec![0; 1_000_000]);
        cluster.hosts[leader].node.as_mut().unwrap().step(now, Input::Propose { slot, command });
        for _ in 0..6 {
            for at in (0..3).filter(|at| *at != slow) {
                cluster.drain(at);
            }
            let host = &mut cluster.hosts[slow];
            let node = host.node.as_mut().unwrap();
            let mut out = Vec::new();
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
            deliver(&mut cluster);
        }
    }
    let bound = limits::UNSTORED_BYTES_MAX;
    assert!((bound..bound * 3 / 2).contains(&waits), "{waits} bytes wait for the engine");
}

#[test]
fn changes_that_would_risk_the_quorum_are_refused() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    for at in 0..3 {
        named(&mut cluster, at);
    }
    let early = cluster.command(leader, add(4, false));
    assert_eq!(cluster.reply(leader, early), Some(&Err(Error::Unhealthy)), "the peers only just connected");
    cluster.pass(6 * SECOND);
    cluster.crash((leader + 1) % 3);
    cluster.pass(4 * SECOND);
    let other = cluster.hosts[(leader + 2) % 3].id;
    let slot = cluster.command(leader, codec::cluster::member_remove(other));
    assert_eq!(cluster.reply(leader, slot), Some(&Err(Error::Unhealthy)));
    let taken = cluster.command(leader, codec::cluster::member_update(other, vec!["http://m1:2380".into()]));
    let expected = if other == MemberId(1) { None } else { Some(Err(Error::PeerUrlExist)) };
    assert_eq!(cluster.reply(leader, taken).filter(|reply| reply.is_err()).cloned(), expected);
}

#[test]
fn a_voter_that_receives_nothing_does_not_count_as_healthy() {
    let (mut cluster, leader) = settled();
    let [inbound_cut, other] = [1, 2].map(|step| cluster.hosts[(leader + step) % 3].id);
    cluster.inbound_cut = vec![inbound_cut];
    cluster.pass(4 * SECOND);
    assert_eq!(cluster.leader(), Some(leader));
    let slot = cluster.command(leader, codec::cluster::member_remove(other));
    assert_eq!(cluster.reply(leader, slot), Some(&Err(Error::Unhealthy)), "no quorum would remain");
    let slot = cluster.put(leader, "a", "1", 0);
    ok(cluster.reply(leader, slot));
    cluster.inbound_cut.clear();
    cluster.pass(SECOND);
    let slot = cluster.command(leader, codec::cluster::member_remove(other));
    cluster.pass(SECOND);
    ok(cluster.reply(leader, slot));
}

/// Sends member `at` a request to remove member `target`, and returns the result.
fn remove(cluster: &mut TestCluster, at: usize, target: usize) -> Result<(), Error> {
    let id = cluster.hosts[target].id;
    let slot = cluster.command(at, codec::cluster::member_remove(id));
    cluster.pass(4 * SECOND);
    cluster.reply(at, slot).expect("answered").as_ref().map(|_| ()).map_err(|error| *error)
}

#[test]
fn a_just_restarted_member_is_not_removed_while_another_is_down() {
    for (is_noticed, via) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let (mut cluster, leader) = settled();
        let back = (leader + 1) % 3;
        let dead = (leader + 2) % 3;
        let dead_id = cluster.hosts[dead].id;
        cluster.crash(dead);
        if is_noticed {
            cluster.submit(leader, |_| Input::PeerLost { peer: dead_id });
        }
        cluster.crash(back);
        cluster.start(back);
        cluster.pass(SECOND / 5);
        let via = (leader + via) % 3;
        assert_eq!(remove(&mut cluster, via, back), Err(Error::Unhealthy));
        for at in BTreeSet::from([leader, via]) {
            let reason =
                cluster.hosts[at].node.as_mut().unwrap().take_unhealthy().expect("there is a reason");
            let reason = reason.iter().find(|one| one.member == dead_id).expect("the dead member is named");
            assert!(!reason.is_back && reason.time < 5 * SECOND, "{reason:?}");
        }
        let slot = cluster.put(leader, "a", "1", 0);
        ok(cluster.reply(leader, slot));
        assert_eq!(remove(&mut cluster, leader, dead), Ok(()), "the dead member may be removed");
    }
}

#[test]
fn a_member_is_not_removed_right_after_another_crashes() {
    let (mut cluster, leader) = settled();
    let healthy = (leader + 1) % 3;
    let dead = (leader + 2) % 3;
    cluster.crash(dead);
    assert_eq!(remove(&mut cluster, leader, healthy), Err(Error::Unhealthy));
}

#[test]
fn a_leader_removal_is_checked_with_inherited_contact_durations() {
    for more in 0..10 {
        let (mut cluster, leader) = settled();
        let third = (leader + 2) % 3;
        cluster.crash(third);
        cluster.pass(3 * SECOND);
        cluster.start(third);
        // The members reconnect at different moments, the leader first.
        let third_id = cluster.hosts[third].id;
        let other_id = cluster.hosts[(leader + 1) % 3].id;
        cluster.cut_pair = Some((third_id, other_id));
        cluster.pass(2 * SECOND);
        cluster.cut_pair = None;
        cluster.pass(SECOND * 32 / 10 + more * SECOND / 10);
        assert_eq!(remove(&mut cluster, leader, leader), Ok(()), "{more}");
    }
}
