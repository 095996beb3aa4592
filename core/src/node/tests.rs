//! Tests of single-member and three-member clusters.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;

use super::world::{CLUSTER, Log, World, revision};
use super::*;
use crate::auth::Caller;
use crate::codec;
use crate::env::Engine;
use crate::limits;
use crate::types::{ClusterId, LeaseId};

#[test]
fn a_sole_member_leads_at_once_and_its_first_write_has_revision_two() {
    let mut world = World::new(1);
    assert_eq!(world.leader(), Some(0));
    let slot = world.put(0, "k", "v", 0);
    assert_eq!(revision(world.answer(0, slot)), 2);
    assert!(world.hosts[0].node.as_ref().unwrap().status().sole_leader);
}

#[test]
fn a_write_is_answered_and_visible_only_after_the_log_is_durable() {
    let mut world = World::new(1);
    world.hold_log = true;
    let slot = world.put(0, "k", "v", 0);
    assert_eq!(world.answer(0, slot), None);
    assert_eq!(world.get(0, "k"), None);
    world.sync(0);
    assert_eq!(revision(world.answer(0, slot)), 2);
    assert_eq!(world.get(0, "k").as_deref(), Some("v"));
}

#[test]
fn a_power_cut_keeps_acknowledged_writes_and_loses_unsynced_writes() {
    let mut world = World::new(1);
    for n in 0..50 {
        world.put(0, &format!("k{n}"), "old", 0);
    }
    world.hold_log = true;
    let lost = world.put(0, "k0", "new", 0);
    assert_eq!(world.answer(0, lost), None);
    world.crash(0);
    world.hold_log = false;
    world.start(0);
    assert_eq!(world.get(0, "k0").as_deref(), Some("old"));
    assert_eq!(world.get(0, "k49").as_deref(), Some("old"));
    let slot = world.put(0, "after", "x", 0);
    assert_eq!(revision(world.answer(0, slot)), 52);
}

#[test]
fn a_restart_replays_only_the_entries_after_the_last_flush() {
    let mut world = World::new(1);
    world.put(0, "a", "1", 0);
    world.pass(limits::TIME_BETWEEN_FLUSHES + Duration::from_secs(1));
    assert!(world.hosts[0].log.entries.is_empty(), "the flushed log was purged");
    world.put(0, "b", "2", 0);
    world.crash(0);
    world.start(0);
    assert_eq!(world.get(0, "a").as_deref(), Some("1"));
    assert_eq!(world.get(0, "b").as_deref(), Some("2"));
    assert_eq!(world.hosts[0].node.as_ref().unwrap().chain_hash().0, 3);
}

#[test]
fn an_engine_that_is_ahead_of_the_log_is_refused() {
    let mut world = World::new(1);
    world.put(0, "a", "1", 0);
    let host = &mut world.hosts[0];
    host.engine.flush().unwrap();
    let config = NodeConfig::new(CLUSTER, host.id, 9, 42);
    let refused = Node::new(config, host.engine.clone() as Arc<dyn Engine>, Log::default().recovered());
    let message = refused.err().unwrap().to_string();
    assert!(message.contains("lost or replaced"), "{message}");
}

#[test]
fn a_rejected_message_is_reported_with_its_sender() {
    let mut world = World::new(3);
    let from = MemberId(2);
    let node = world.hosts[0].node.as_mut().unwrap();
    // The first message has an unknown Folkmoot message kind; the second has an unknown Raft message type.
    let cases =
        [(&b"\x63 from the future"[..], Refused::Undecodable), (b"\x01\x08\x63", Refused::UnknownKind)];
    for (message, refused) in cases {
        node.step(world.now, Input::Peer { from, message: Bytes::from_static(message) });
        assert_eq!(node.take_refused(), Some((from, refused)));
        assert_eq!(node.take_refused(), None);
    }
}

#[test]
fn an_engine_of_another_cluster_is_refused() {
    let world = World::new(1);
    let host = &world.hosts[0];
    let config = NodeConfig::new(ClusterId(0xbad), host.id, 9, 42);
    let refused = Node::new(config, host.engine.clone() as Arc<dyn Engine>, host.log.recovered());
    assert!(refused.err().unwrap().to_string().contains("another cluster"));
}

fn grant(world: &mut World, at: usize, id: i64, ttl: i64) -> Result<Reply, Error> {
    let slot = world.command(at, codec::lease::grant(id, ttl));
    world.answer(at, slot).cloned().unwrap()
}

#[test]
fn a_lease_expires_on_time_and_deletes_its_keys_in_one_revision() {
    let mut world = World::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    assert_eq!(grant(&mut world, 0, 7, 5), Ok(Reply::LeaseGrant { id, ttl: 5, revision: 1 }));
    assert_eq!(grant(&mut world, 0, 7, 5), Err(Error::LeaseExist));
    world.put(0, "b", "1", 7);
    world.put(0, "a", "1", 7);
    world.pass(Duration::from_millis(4_900));
    assert_eq!(world.get(0, "a").as_deref(), Some("1"));
    world.pass(Duration::from_millis(400));
    assert_eq!((world.get(0, "a"), world.get(0, "b")), (None, None));
    assert_eq!(world.hosts[0].events, vec![2, 3, 4]);
}

#[test]
fn only_commands_that_take_space_count_for_the_quota() {
    let mut world = World::new(1);
    let growths = |world: &World| world.hosts[0].node().status().growths;
    let before = growths(&world);
    grant(&mut world, 0, 7, 5).unwrap();
    assert_eq!(growths(&world), before + 1);
    world.put(0, "a", "1", 7);
    assert_eq!(growths(&world), before + 2);
    // The lease expires and its key is deleted, in a new revision.
    world.pass(Duration::from_secs(6));
    assert_eq!(world.get(0, "a"), None);
    world.command(
        0,
        codec::kv::delete_range(&pb::DeleteRangeRequest { key: "b".into(), ..Default::default() }),
    );
    world.command(0, codec::kv::compact(&pb::CompactionRequest { revision: 3, physical: false }));
    assert_eq!(growths(&world), before + 2);
}

#[test]
fn a_long_lease_list_is_built_in_steps_and_has_each_lease_once() {
    const LEASES: i64 = 25_000;
    let mut world = World::new(1);
    let node = world.hosts[0].node.as_mut().unwrap();
    for id in 1..=LEASES {
        let command = codec::lease::grant(id, 100_000 - id);
        node.step(world.now, Input::Propose { slot: Slot(1_000_000 + id as u64), command });
    }
    world.run();
    let first = world.ask(0, |slot| Input::LeaseList { slot, caller: Caller::Anonymous });
    assert_eq!(world.answer(0, first), None);
    // This request waits for a fresh listing, because the one in progress could miss a recently granted lease.
    let second = world.ask(0, |slot| Input::LeaseList { slot, caller: Caller::Anonymous });
    for slot in [first, second] {
        let mut turns = 0;
        while world.answer(0, slot).is_none() {
            assert!(world.hosts[0].node().next_wakeup(world.now) <= world.now, "the next step is due now");
            world.drain(0);
            turns += 1;
        }
        assert!((1..=3).contains(&turns), "{turns}");
        let Some(Ok(Reply::LeaseList { leases, revision: 1 })) = world.answer(0, slot) else {
            panic!("{:?}", world.answer(0, slot))
        };
        assert!(leases.iter().map(|(_, id)| id.get()).eq(1..=LEASES));
        assert!(leases.is_sorted_by_key(|(expires, _)| std::cmp::Reverse(*expires)));
    }
    assert!(world.hosts[0].node().next_wakeup(world.now) > world.now);
}

#[test]
fn a_keepalive_resets_the_ttl_and_an_unknown_lease_has_no_ttl() {
    let mut world = World::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    grant(&mut world, 0, 7, 5).unwrap();
    world.put(0, "a", "1", 7);
    for _ in 0..5 {
        world.pass(Duration::from_secs(3));
        let slot = world.ask(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous });
        assert!(matches!(world.answer(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 5, .. }))));
    }
    assert_eq!(world.get(0, "a").as_deref(), Some("1"));
    let id = LeaseId::from_wire(8).unwrap();
    let slot = world.ask(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous });
    assert!(matches!(world.answer(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 0, .. }))));
    let slot =
        world.ask(0, |slot| Input::LeaseTimeToLive { slot, id, keys: true, caller: Caller::Anonymous });
    assert!(matches!(
        world.answer(0, slot),
        Some(Ok(Reply::LeaseTimeToLive { ttl: -1, granted_ttl: 0, .. }))
    ));
}

#[test]
fn a_short_time_to_live_is_raised_to_one_and_a_half_election_timeouts() {
    let mut world = World::new(1);
    assert!(matches!(grant(&mut world, 0, 7, -3), Ok(Reply::LeaseGrant { ttl: 2, .. })));
    assert_eq!(grant(&mut world, 0, 8, limits::LEASE_TTL_MAX + 1), Err(Error::LeaseTtlTooLarge));
}

#[test]
fn leases_and_their_keys_survive_a_restart_with_their_full_ttl() {
    let mut world = World::new(1);
    grant(&mut world, 0, 7, 5).unwrap();
    world.put(0, "a", "1", 7);
    world.pass(Duration::from_secs(4));
    world.crash(0);
    world.start(0);
    world.pass(Duration::from_secs(5));
    assert_eq!(world.get(0, "a").as_deref(), Some("1"), "the TTL restarts, plus an election timeout");
    world.pass(Duration::from_secs(2));
    assert_eq!(world.get(0, "a"), None);
}

#[test]
fn a_keepalive_during_expiry_waits_and_returns_ttl_zero() {
    let mut world = World::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    grant(&mut world, 0, 7, 2).unwrap();
    world.hold_log = true;
    world.pass(Duration::from_secs(3));
    let slot = world.ask(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous });
    assert_eq!(world.answer(0, slot), None);
    world.sync(0);
    assert!(matches!(world.answer(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 0, .. }))));
}

#[test]
fn three_members_survive_a_leader_crash_and_converge() {
    let mut world = World::new(3);
    let leader = world.elect();
    let slot = world.put(leader, "a", "1", 0);
    assert_eq!(revision(world.answer(leader, slot)), 2);
    world.crash(leader);
    let second = world.elect();
    assert_ne!(second, leader);
    let slot = world.put(second, "b", "2", 0);
    assert_eq!(revision(world.answer(second, slot)), 3);
    world.start(leader);
    world.pass(Duration::from_secs(3));
    let hashes: Vec<_> = world.hosts.iter().map(|host| host.node.as_ref().unwrap().chain_hash()).collect();
    assert_eq!(hashes[0].0, 3);
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_partitioned_leader_serves_no_reads_and_forwards_its_writes_later() {
    let mut world = World::new(3);
    let old = world.elect();
    world.put(old, "a", "1", 0);
    world.cut = vec![world.hosts[old].id];
    let write = world.put(old, "a", "late", 0);
    let read = world.ask(old, |slot| Input::ReadIndex { slot });
    let new = world.elect();
    assert_ne!(new, old);
    world.put(new, "a", "2", 0);
    assert_eq!(world.answer(old, write), None);
    assert!(!matches!(world.answer(old, read), Some(Ok(_))), "a read was confirmed without a quorum");
    world.cut.clear();
    world.pass(Duration::from_secs(3));
    assert_eq!(revision(world.answer(old, write)), 4, "ordered after the new leader's write");
    assert_eq!(world.get(new, "a").as_deref(), Some("late"));
    assert!(matches!(world.answer(old, read), Some(Ok(Reply::ReadIndex { .. }))));
}

#[test]
fn a_linearizable_read_on_a_follower_sees_earlier_writes() {
    let mut world = World::new(3);
    let leader = world.elect();
    let follower = (leader + 1) % 3;
    world.put(leader, "a", "1", 0);
    let read = world.ask(follower, |slot| Input::ReadIndex { slot });
    world.pass(Duration::from_millis(200));
    assert!(matches!(world.answer(follower, read), Some(Ok(Reply::ReadIndex { .. }))));
    assert_eq!(world.get(follower, "a").as_deref(), Some("1"));
}

#[test]
fn leadership_is_transferred_on_request() {
    let mut world = World::new(3);
    let leader = world.elect();
    let target = world.hosts[(leader + 1) % 3].id;
    let slot = world.ask(leader, |slot| Input::TransferLeader { slot, target });
    world.pass(Duration::from_secs(1));
    assert_eq!(world.answer(leader, slot), Some(&Ok(Reply::Transferred)));
    assert_eq!(world.leader().map(|at| world.hosts[at].id), Some(target));
    let unknown = world.ask((leader + 1) % 3, |slot| Input::TransferLeader { slot, target: MemberId(99) });
    assert_eq!(world.answer((leader + 1) % 3, unknown), Some(&Err(Error::BadLeaderTransferee)));
}

#[test]
fn the_same_inputs_give_the_same_state() {
    let tell = || {
        let mut world = World::new(3);
        let mut leaders = Vec::new();
        for round in 0..5 {
            let leader = world.elect();
            leaders.push(leader);
            world.put(leader, "k", &round.to_string(), 0);
            world.crash(leader);
            world.start(leader);
        }
        world.elect();
        (leaders, world.hosts[0].node.as_ref().unwrap().chain_hash())
    };
    assert_eq!(tell(), tell());
}

#[test]
fn a_heartbeat_with_a_commit_index_beyond_the_log_is_fatal() {
    let mut world = World::new(3);
    world.elect();
    let from = MemberId(2);
    let message = raft_heartbeat(from, MemberId(1), 1_000);
    let message = message::Message::Raft(message).encode();
    let node = world.hosts[0].node.as_mut().unwrap();
    node.step(world.now, Input::Peer { from, message });
    let mut out = Vec::new();
    node.drain(world.now, &mut out);
    assert!(matches!(out.as_slice(), [Output::Fatal(Fatal::Raft(_))]), "{out:?}");
}

fn raft_heartbeat(from: MemberId, to: MemberId, commit: u64) -> Bytes {
    use crate::raft::wire::Message;
    use prost::Message as _;
    let msg_type = raft::eraftpb::MessageType::MsgHeartbeat as i32;
    let message = Message { msg_type, from: from.0, to: to.0, term: 1, commit, ..Message::default() };
    message.encode_to_vec().into()
}

#[test]
fn a_regranted_lease_id_survives_the_expiry_of_the_old_lease() {
    let mut world = World::new(1);
    grant(&mut world, 0, 7, 2).unwrap();
    world.put(0, "old", "1", 7);
    // Hold the log, so that the revoke, the new grant and the old lease's expiry are all appended before any is
    // applied.
    world.hold_log = true;
    let revoke = world.command(0, codec::lease::revoke(7));
    let again = world.command(0, codec::lease::grant(7, 60));
    world.pass(Duration::from_secs(4));
    world.sync(0);
    world.hold_log = false;
    assert!(matches!(world.answer(0, revoke), Some(Ok(Reply::LeaseRevoke { .. }))));
    assert!(matches!(world.answer(0, again), Some(Ok(Reply::LeaseGrant { .. }))));
    let slot = world.put(0, "new", "1", 7);
    assert!(matches!(world.answer(0, slot), Some(Ok(Reply::Put(_)))));
    assert_eq!(world.get(0, "old"), None);
}

#[test]
fn a_long_log_is_applied_in_pieces_after_a_restart() {
    let mut world = World::new(1);
    let large = "x".repeat(1 << 20);
    for n in 0..20 {
        world.put(0, &format!("k{n}"), &large, 0);
    }
    world.crash(0);
    world.start(0);
    assert_eq!(world.hosts[0].node.as_ref().unwrap().chain_hash().0, 21);
    assert_eq!(world.get(0, "k19").map(|value| value.len()), Some(1 << 20));
}
