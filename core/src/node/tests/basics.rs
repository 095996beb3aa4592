//! Tests of single-member and three-member clusters.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;

use super::harness::{CLUSTER, Log, TestCluster, revision};
use crate::auth::Caller;
use crate::codec;
use crate::env::Engine;
use crate::limits;
use crate::node::*;
use crate::types::{ClusterId, LeaseId};

#[test]
fn a_sole_member_leads_at_once_and_its_first_write_has_revision_two() {
    let mut cluster = TestCluster::new(1);
    assert_eq!(cluster.leader(), Some(0));
    let slot = cluster.put(0, "k", "v", 0);
    assert_eq!(revision(cluster.reply(0, slot)), 2);
    assert!(cluster.hosts[0].node.as_ref().unwrap().status().sole_leader);
}

#[test]
fn a_write_is_answered_and_visible_only_after_the_log_is_durable() {
    let mut cluster = TestCluster::new(1);
    cluster.hold_log = true;
    let slot = cluster.put(0, "k", "v", 0);
    assert_eq!(cluster.reply(0, slot), None);
    assert_eq!(cluster.get(0, "k"), None);
    cluster.sync(0);
    assert_eq!(revision(cluster.reply(0, slot)), 2);
    assert_eq!(cluster.get(0, "k").as_deref(), Some("v"));
}

#[test]
fn a_power_cut_keeps_acknowledged_writes_and_loses_unsynced_writes() {
    let mut cluster = TestCluster::new(1);
    for n in 0..50 {
        cluster.put(0, &format!("k{n}"), "old", 0);
    }
    cluster.hold_log = true;
    let lost = cluster.put(0, "k0", "new", 0);
    assert_eq!(cluster.reply(0, lost), None);
    cluster.crash(0);
    cluster.hold_log = false;
    cluster.start(0);
    assert_eq!(cluster.get(0, "k0").as_deref(), Some("old"));
    assert_eq!(cluster.get(0, "k49").as_deref(), Some("old"));
    let slot = cluster.put(0, "after", "x", 0);
    assert_eq!(revision(cluster.reply(0, slot)), 52);
}

#[test]
fn a_restart_replays_only_the_entries_after_the_last_flush() {
    let mut cluster = TestCluster::new(1);
    cluster.put(0, "a", "1", 0);
    cluster.pass(limits::TIME_BETWEEN_FLUSHES + Duration::from_secs(1));
    assert!(cluster.hosts[0].log.entries.is_empty(), "the flushed log was purged");
    cluster.put(0, "b", "2", 0);
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(cluster.get(0, "a").as_deref(), Some("1"));
    assert_eq!(cluster.get(0, "b").as_deref(), Some("2"));
    assert_eq!(cluster.hosts[0].node.as_ref().unwrap().chain_hash().0, 3);
}

#[test]
fn an_engine_that_is_ahead_of_the_log_is_refused() {
    let mut cluster = TestCluster::new(1);
    cluster.put(0, "a", "1", 0);
    let host = &mut cluster.hosts[0];
    host.engine.flush().unwrap();
    let config = NodeConfig::new(CLUSTER, host.id, 9, 42);
    let refused = Node::new(config, host.engine.clone() as Arc<dyn Engine>, Log::default().recovered());
    let message = refused.err().unwrap().to_string();
    assert!(message.contains("lost or replaced"), "{message}");
}

#[test]
fn a_rejected_message_is_reported_with_its_sender() {
    let mut cluster = TestCluster::new(3);
    let from = MemberId(2);
    let node = cluster.hosts[0].node.as_mut().unwrap();
    // The first message has an unknown Folkmoot message kind; the second has an unknown Raft message type.
    let cases =
        [(&b"\x63 from the future"[..], Refused::Undecodable), (b"\x01\x08\x63", Refused::UnknownKind)];
    for (message, refused) in cases {
        node.step(cluster.now, Input::Peer { from, message: Bytes::from_static(message) });
        assert_eq!(node.take_refused(), Some((from, refused)));
        assert_eq!(node.take_refused(), None);
    }
}

#[test]
fn an_engine_of_another_cluster_is_refused() {
    let cluster = TestCluster::new(1);
    let host = &cluster.hosts[0];
    let config = NodeConfig::new(ClusterId(0xbad), host.id, 9, 42);
    let refused = Node::new(config, host.engine.clone() as Arc<dyn Engine>, host.log.recovered());
    assert!(refused.err().unwrap().to_string().contains("another cluster"));
}

fn grant(cluster: &mut TestCluster, at: usize, id: i64, ttl: i64) -> Result<Reply, Error> {
    let slot = cluster.command(at, codec::lease::grant(id, ttl));
    cluster.reply(at, slot).cloned().unwrap()
}

#[test]
fn a_lease_expires_on_time_and_deletes_its_keys_in_one_revision() {
    let mut cluster = TestCluster::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    assert_eq!(grant(&mut cluster, 0, 7, 5), Ok(Reply::LeaseGrant { id, ttl: 5, revision: 1 }));
    assert_eq!(grant(&mut cluster, 0, 7, 5), Err(Error::LeaseExist));
    cluster.put(0, "b", "1", 7);
    cluster.put(0, "a", "1", 7);
    cluster.pass(Duration::from_millis(4_900));
    assert_eq!(cluster.get(0, "a").as_deref(), Some("1"));
    cluster.pass(Duration::from_millis(400));
    assert_eq!((cluster.get(0, "a"), cluster.get(0, "b")), (None, None));
    assert_eq!(cluster.hosts[0].events, vec![2, 3, 4]);
}

#[test]
fn only_commands_that_take_space_count_for_the_quota() {
    let mut cluster = TestCluster::new(1);
    let growths = |cluster: &TestCluster| cluster.hosts[0].node().status().growths;
    let before = growths(&cluster);
    grant(&mut cluster, 0, 7, 5).unwrap();
    assert_eq!(growths(&cluster), before + 1);
    cluster.put(0, "a", "1", 7);
    assert_eq!(growths(&cluster), before + 2);
    // The lease expires and its key is deleted, in a new revision.
    cluster.pass(Duration::from_secs(6));
    assert_eq!(cluster.get(0, "a"), None);
    cluster.command(
        0,
        codec::kv::delete_range(&pb::DeleteRangeRequest { key: "b".into(), ..Default::default() }),
    );
    cluster.command(0, codec::kv::compact(&pb::CompactionRequest { revision: 3, physical: false }));
    assert_eq!(growths(&cluster), before + 2);
}

#[test]
fn a_long_lease_list_is_built_in_steps_and_has_each_lease_once() {
    const LEASES: i64 = 25_000;
    let mut cluster = TestCluster::new(1);
    let node = cluster.hosts[0].node.as_mut().unwrap();
    for id in 1..=LEASES {
        let command = codec::lease::grant(id, 100_000 - id);
        node.step(cluster.now, Input::Propose { slot: Slot(1_000_000 + id as u64), command });
    }
    cluster.run();
    let first = cluster.submit(0, |slot| Input::LeaseList { slot, caller: Caller::Anonymous });
    assert_eq!(cluster.reply(0, first), None);
    // This request waits for a fresh listing, because the one in progress could miss a recently granted lease.
    let second = cluster.submit(0, |slot| Input::LeaseList { slot, caller: Caller::Anonymous });
    for slot in [first, second] {
        let mut rounds = 0;
        while cluster.reply(0, slot).is_none() {
            assert!(
                cluster.hosts[0].node().next_wakeup(cluster.now) <= cluster.now,
                "the next step is due now"
            );
            cluster.drain(0);
            rounds += 1;
        }
        assert!((1..=3).contains(&rounds), "{rounds}");
        let Some(Ok(Reply::LeaseList { leases, revision: 1 })) = cluster.reply(0, slot) else {
            panic!("{:?}", cluster.reply(0, slot))
        };
        assert!(leases.iter().map(|(_, id)| id.get()).eq(1..=LEASES));
        assert!(leases.is_sorted_by_key(|(expires, _)| std::cmp::Reverse(*expires)));
    }
    assert!(cluster.hosts[0].node().next_wakeup(cluster.now) > cluster.now);
}

#[test]
fn a_keepalive_resets_the_ttl_and_an_unknown_lease_has_no_ttl() {
    let mut cluster = TestCluster::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    grant(&mut cluster, 0, 7, 5).unwrap();
    cluster.put(0, "a", "1", 7);
    for _ in 0..5 {
        cluster.pass(Duration::from_secs(3));
        let slot =
            cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
        assert!(matches!(cluster.reply(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 5, .. }))));
    }
    assert_eq!(cluster.get(0, "a").as_deref(), Some("1"));
    let id = LeaseId::from_wire(8).unwrap();
    let slot =
        cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
    assert!(matches!(cluster.reply(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 0, .. }))));
    let slot =
        cluster.submit(0, |slot| Input::LeaseTimeToLive { slot, id, keys: true, caller: Caller::Anonymous });
    assert!(matches!(
        cluster.reply(0, slot),
        Some(Ok(Reply::LeaseTimeToLive { ttl: -1, granted_ttl: 0, .. }))
    ));
}

#[test]
fn a_short_time_to_live_is_raised_to_one_and_a_half_election_timeouts() {
    let mut cluster = TestCluster::new(1);
    assert!(matches!(grant(&mut cluster, 0, 7, -3), Ok(Reply::LeaseGrant { ttl: 2, .. })));
    assert_eq!(grant(&mut cluster, 0, 8, limits::LEASE_TTL_MAX + 1), Err(Error::LeaseTtlTooLarge));
}

#[test]
fn leases_and_their_keys_survive_a_restart_with_their_full_ttl() {
    let mut cluster = TestCluster::new(1);
    grant(&mut cluster, 0, 7, 5).unwrap();
    cluster.put(0, "a", "1", 7);
    cluster.pass(Duration::from_secs(4));
    cluster.crash(0);
    cluster.start(0);
    cluster.pass(Duration::from_secs(5));
    assert_eq!(cluster.get(0, "a").as_deref(), Some("1"), "the TTL restarts, plus an election timeout");
    cluster.pass(Duration::from_secs(2));
    assert_eq!(cluster.get(0, "a"), None);
}

#[test]
fn a_keepalive_during_expiry_waits_and_returns_ttl_zero() {
    let mut cluster = TestCluster::new(1);
    let id = LeaseId::from_wire(7).unwrap();
    grant(&mut cluster, 0, 7, 2).unwrap();
    cluster.hold_log = true;
    cluster.pass(Duration::from_secs(3));
    let slot =
        cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
    assert_eq!(cluster.reply(0, slot), None);
    cluster.sync(0);
    assert!(matches!(cluster.reply(0, slot), Some(Ok(Reply::LeaseRenewed { ttl: 0, .. }))));
}

#[test]
fn three_members_survive_a_leader_crash_and_converge() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let slot = cluster.put(leader, "a", "1", 0);
    assert_eq!(revision(cluster.reply(leader, slot)), 2);
    cluster.crash(leader);
    let second = cluster.elect();
    assert_ne!(second, leader);
    let slot = cluster.put(second, "b", "2", 0);
    assert_eq!(revision(cluster.reply(second, slot)), 3);
    cluster.start(leader);
    cluster.pass(Duration::from_secs(3));
    let hashes: Vec<_> = cluster.hosts.iter().map(|host| host.node.as_ref().unwrap().chain_hash()).collect();
    assert_eq!(hashes[0].0, 3);
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

#[test]
fn a_partitioned_leader_serves_no_reads_and_forwards_its_writes_later() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect();
    cluster.put(old, "a", "1", 0);
    cluster.cut = vec![cluster.hosts[old].id];
    let write = cluster.put(old, "a", "late", 0);
    let read = cluster.submit(old, |slot| Input::ReadIndex { slot });
    let new = cluster.elect();
    assert_ne!(new, old);
    cluster.put(new, "a", "2", 0);
    assert_eq!(cluster.reply(old, write), None);
    assert!(!matches!(cluster.reply(old, read), Some(Ok(_))), "a read was confirmed without a quorum");
    cluster.cut.clear();
    cluster.pass(Duration::from_secs(3));
    assert_eq!(revision(cluster.reply(old, write)), 4, "ordered after the new leader's write");
    assert_eq!(cluster.get(new, "a").as_deref(), Some("late"));
    assert!(matches!(cluster.reply(old, read), Some(Ok(Reply::ReadIndex { .. }))));
}

#[test]
fn a_linearizable_read_on_a_follower_sees_earlier_writes() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    cluster.put(leader, "a", "1", 0);
    let read = cluster.submit(follower, |slot| Input::ReadIndex { slot });
    cluster.pass(Duration::from_millis(200));
    assert!(matches!(cluster.reply(follower, read), Some(Ok(Reply::ReadIndex { .. }))));
    assert_eq!(cluster.get(follower, "a").as_deref(), Some("1"));
}

#[test]
fn leadership_is_transferred_on_request() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let target = cluster.hosts[(leader + 1) % 3].id;
    let slot = cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
    cluster.pass(Duration::from_secs(1));
    assert_eq!(cluster.reply(leader, slot), Some(&Ok(Reply::Transferred)));
    assert_eq!(cluster.leader().map(|at| cluster.hosts[at].id), Some(target));
    let unknown =
        cluster.submit((leader + 1) % 3, |slot| Input::TransferLeader { slot, target: MemberId(99) });
    assert_eq!(cluster.reply((leader + 1) % 3, unknown), Some(&Err(Error::BadLeaderTransferee)));
}

#[test]
fn the_same_inputs_give_the_same_state() {
    let run = || {
        let mut cluster = TestCluster::new(3);
        let mut leaders = Vec::new();
        for round in 0..5 {
            let leader = cluster.elect();
            leaders.push(leader);
            cluster.put(leader, "k", &round.to_string(), 0);
            cluster.crash(leader);
            cluster.start(leader);
        }
        cluster.elect();
        (leaders, cluster.hosts[0].node.as_ref().unwrap().chain_hash())
    };
    assert_eq!(run(), run());
}

#[test]
fn a_heartbeat_with_a_commit_index_beyond_the_log_is_fatal() {
    let mut cluster = TestCluster::new(3);
    cluster.elect();
    let from = MemberId(2);
    let message = raft_heartbeat(from, MemberId(1), 1_000);
    let message = message::Message::Raft(message).encode();
    let node = cluster.hosts[0].node.as_mut().unwrap();
    node.step(cluster.now, Input::Peer { from, message });
    let mut out = Vec::new();
    node.drain(cluster.now, &mut out);
    assert!(matches!(out.as_slice(), [Output::Fatal(Fatal::LogLost(_))]), "{out:?}");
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
    let mut cluster = TestCluster::new(1);
    grant(&mut cluster, 0, 7, 2).unwrap();
    cluster.put(0, "old", "1", 7);
    // Hold the log, so that the revoke, the new grant and the old lease's expiry are all appended before any is
    // applied.
    cluster.hold_log = true;
    let revoke = cluster.command(0, codec::lease::revoke(7));
    let again = cluster.command(0, codec::lease::grant(7, 60));
    cluster.pass(Duration::from_secs(4));
    cluster.sync(0);
    cluster.hold_log = false;
    assert!(matches!(cluster.reply(0, revoke), Some(Ok(Reply::LeaseRevoke { .. }))));
    assert!(matches!(cluster.reply(0, again), Some(Ok(Reply::LeaseGrant { .. }))));
    let slot = cluster.put(0, "new", "1", 7);
    assert!(matches!(cluster.reply(0, slot), Some(Ok(Reply::Put(_)))));
    assert_eq!(cluster.get(0, "old"), None);
}

#[test]
fn a_long_log_is_applied_in_pieces_after_a_restart() {
    let mut cluster = TestCluster::new(1);
    let large = "x".repeat(1 << 20);
    for n in 0..20 {
        cluster.put(0, &format!("k{n}"), &large, 0);
    }
    cluster.crash(0);
    cluster.start(0);
    assert_eq!(cluster.hosts[0].node.as_ref().unwrap().chain_hash().0, 21);
    assert_eq!(cluster.get(0, "k19").map(|value| value.len()), Some(1 << 20));
}
