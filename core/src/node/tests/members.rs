//! Tests of several members: forwarding, snapshots, membership, leases across leaders, leadership transfer.

use std::time::Duration;

use super::harness::{TestCluster, revision};
use crate::auth::Caller;
use crate::cluster::Member;
use crate::codec;
use crate::command::Command;
use crate::node::message::LeaseReply;
use crate::node::*;
use crate::types::{LeaseId, Term};

pub const SECOND: Duration = Duration::from_secs(1);

pub fn named(cluster: &mut TestCluster, at: usize) {
    let member = Member {
        id: cluster.hosts[at].id,
        name: format!("m{}", cluster.hosts[at].id),
        peer_urls: vec![],
        client_urls: vec![],
        learner: false,
        observer: false,
        zone: String::new(),
        disk_id: 0,
    };
    cluster.command(at, codec::cluster::publish(&member));
}

/// Returns a three-member cluster and its leader. The members have published their names and been connected for 6
/// seconds.
pub fn settled() -> (TestCluster, usize) {
    let mut cluster = TestCluster::new(3);
    cluster.tune = tight;
    for at in 0..3 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    for at in 0..3 {
        named(&mut cluster, at);
    }
    cluster.pass(6 * SECOND);
    (cluster, leader)
}

/// Keeps only one applied log entry, so that a lagging follower soon needs a snapshot.
pub fn tight(config: &mut NodeConfig) {
    config.kept_entries = 1;
}

pub fn add(id: u64, learner: bool) -> Command {
    codec::cluster::member_add(&Member {
        id: MemberId(id),
        name: String::new(),
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![],
        learner,
        observer: false,
        zone: String::new(),
        disk_id: 0,
    })
}

pub fn ok(response: Option<&Result<Reply, Error>>) -> &Reply {
    match response {
        Some(Ok(reply)) => reply,
        other => panic!("expected a successful reply: {other:?}"),
    }
}

/// Returns the request by which an operator clears the alarm of a corrupt member and consents to its repair.
pub fn consent(wrong: MemberId) -> folkmoot_proto::etcdserverpb::AlarmRequest {
    folkmoot_proto::etcdserverpb::AlarmRequest { action: 2, member_id: wrong.0, alarm: 2 }
}

pub fn same_everywhere(cluster: &TestCluster) {
    let states: Vec<_> = cluster
        .hosts
        .iter()
        .filter_map(|host| host.node.as_ref().filter(|_| !host.removed))
        .map(|node| (node.applied_index(), node.chain_hash(), node.conf_state().clone()))
        .collect();
    assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "{states:?}");
}

#[test]
fn a_follower_forwards_a_write_and_replies_after_applying_it() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    let slot = cluster.put(follower, "a", "1", 0);
    cluster.pass(Duration::from_millis(300));
    assert_eq!(revision(cluster.reply(follower, slot)), 2);
    assert_eq!(cluster.get(follower, "a").as_deref(), Some("1"));
}

#[test]
fn a_write_survives_the_loss_of_the_leader_that_it_was_sent_to() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    cluster.cut = vec![cluster.hosts[leader].id];
    let slot = cluster.put(follower, "a", "1", 0);
    cluster.pass(5 * SECOND);
    assert_eq!(revision(cluster.reply(follower, slot)), 2);
    cluster.cut.clear();
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
}

#[test]
fn requests_time_out_without_a_leader() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let other = (leader + 1) % 3;
    cluster.crash(leader);
    cluster.crash((leader + 2) % 3);
    cluster.pass(3 * SECOND);
    let write = cluster.put(other, "a", "1", 0);
    let read = cluster.submit(other, |slot| Input::ReadIndex { slot });
    let id = LeaseId::from_wire(5).unwrap();
    let renew =
        cluster.submit(other, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
    cluster.pass(6 * SECOND);
    assert_eq!(cluster.reply(other, write), None);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.reply(other, write), Some(&Err(Error::Timeout)));
    assert_eq!(cluster.reply(other, read), Some(&Err(Error::Timeout)));
    assert_eq!(cluster.reply(other, renew), Some(&Err(Error::NoLeader)));
}

#[test]
fn a_forwarded_proposal_from_an_earlier_term_is_dropped() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let from = cluster.hosts[(leader + 1) % 3].id;
    let mut builder = crate::command::EntryBuilder::new(from, 1);
    builder.push(77, &codec::lease::revoke(5));
    let entry = builder.finish();
    let term = Term(cluster.hosts[leader].node().status().term.0 - 1);
    let before = cluster.hosts[leader].node().applied_index();
    let message = Message::Forward { term, entry: entry.into() }.encode();
    cluster.hosts[leader].node.as_mut().unwrap().step(cluster.now, Input::Peer { from, message });
    cluster.run();
    cluster.pass(Duration::from_millis(200));
    assert_eq!(cluster.hosts[leader].node().applied_index(), before);
}

#[test]
fn invalid_peer_messages_are_dropped() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let from = cluster.hosts[(leader + 1) % 3].id;
    let term = cluster.hosts[leader].node().status().term;
    let strange = [
        Bytes::new(),
        Bytes::from_static(b"\xff"),
        Message::Forward { term, entry: Bytes::from_static(b"junk") }.encode(),
        Message::Membership { term, entry: Bytes::from_static(b"junk") }.encode(),
        Message::Raft(Bytes::from_static(b"\x08\x63")).encode(),
        Message::LeaseRequests { generation: 9, requests: vec![] }.encode(),
        Message::LeaseReplies { generation: 9, replies: vec![] }.encode(),
        Message::LeaseReplies {
            generation: cluster.hosts[leader].generation,
            replies: vec![LeaseReply { request: 1, ttl: 1, granted_ttl: 1, applied: LogIndex(u64::MAX) }],
        }
        .encode(),
        Message::Refused { generation: 1, error: Error::NotLeader, requests: vec![0, u64::MAX, 1 << 62] }
            .encode(),
    ];
    for message in strange {
        cluster.hosts[leader].node.as_mut().unwrap().step(cluster.now, Input::Peer { from, message });
    }
    cluster.run();
    let slot = cluster.put(leader, "a", "1", 0);
    assert_eq!(revision(cluster.reply(leader, slot)), 2);
    let read = cluster.submit(leader, |slot| Input::ReadIndex { slot });
    assert!(matches!(cluster.reply(leader, read), Some(Ok(_))));
}

#[test]
fn a_sole_voter_sends_its_learner_nothing_of_a_term_that_is_not_durable() {
    let mut cluster = TestCluster::new(1);
    named(&mut cluster, 0);
    cluster.command(0, add(2, true));
    let learner = cluster.join(2);
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
    let before = cluster.hosts[learner].node().status().term;
    // The member leads soon after the restart, although its disk is stuck.
    cluster.crash(0);
    cluster.stuck = vec![MemberId(1)];
    cluster.start(0);
    cluster.put(0, "a", "forgotten", 0);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.leader(), Some(0));
    assert_eq!(cluster.hosts[learner].node().status().term, before);
    // The crash loses the unsynced term, so the restarted member leads the same term again but with different entries.
    cluster.crash(0);
    cluster.stuck.clear();
    cluster.start(0);
    cluster.put(0, "a", "kept", 0);
    cluster.pass(3 * SECOND);
    same_everywhere(&cluster);
    assert_eq!(cluster.get(learner, "a").as_deref(), Some("kept"));
}

#[test]
fn a_new_member_joins_as_a_learner_and_votes_after_promotion() {
    let (mut cluster, leader) = settled();
    let slot = cluster.command((leader + 1) % 3, add(4, true));
    cluster.pass(SECOND);
    assert!(
        matches!(ok(cluster.reply((leader + 1) % 3, slot)), Reply::Members(members) if members.len() == 4)
    );
    let early = cluster.command(leader, codec::cluster::member_promote(MemberId(4)));
    assert_eq!(cluster.reply(leader, early), Some(&Err(Error::LearnerNotReady)));
    let second = cluster.command(leader, add(5, true));
    assert_eq!(cluster.reply(leader, second), Some(&Err(Error::TooManyLearners)));
    let fourth = cluster.join(4);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[fourth].installed, 1, "an empty member gets the membership from a snapshot");
    assert!(cluster.hosts[fourth].node().status().learner);
    let again = cluster.command(leader, add(4, false));
    assert_eq!(cluster.reply(leader, again), Some(&Err(Error::MemberExist)));
    named(&mut cluster, fourth);
    let promote = cluster.command(fourth, codec::cluster::member_promote(MemberId(4)));
    cluster.pass(SECOND);
    assert!(matches!(ok(cluster.reply(fourth, promote)), Reply::Members(_)));
    assert!(!cluster.hosts[fourth].node().status().learner);
    let twice = cluster.command(leader, codec::cluster::member_promote(MemberId(4)));
    assert_eq!(cluster.reply(leader, twice), Some(&Err(Error::MemberNotLearner)));
    same_everywhere(&cluster);
    // Of four voters, three are a quorum.
    cluster.crash((leader + 1) % 3);
    let slot = cluster.put(leader, "a", "1", 0);
    cluster.pass(SECOND);
    assert!(revision(cluster.reply(leader, slot)) > 1);
}

#[test]
fn concurrent_membership_changes_on_two_members_both_succeed() {
    let (mut cluster, leader) = settled();
    let other = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let third_id = cluster.hosts[third].id;
    let one = Slot(1001);
    let two = Slot(1002);
    let now = cluster.now;
    let propose = |slot, command| Input::Propose { slot, command };
    cluster.hosts[leader].node.as_mut().unwrap().step(now, propose(one, add(4, true)));
    cluster.hosts[other]
        .node
        .as_mut()
        .unwrap()
        .step(now, propose(two, codec::cluster::member_remove(third_id)));
    cluster.run();
    cluster.pass(5 * SECOND);
    ok(cluster.reply(leader, one));
    ok(cluster.reply(other, two));
}

#[test]
fn the_id_of_a_removed_member_cannot_be_added_again() {
    let (mut cluster, leader) = settled();
    let gone = (leader + 1) % 3;
    let id = cluster.hosts[gone].id;
    let slot = cluster.command(leader, codec::cluster::member_remove(id));
    cluster.pass(SECOND);
    assert!(matches!(ok(cluster.reply(leader, slot)), Reply::Members(members) if members.len() == 2));
    let unknown = cluster.command(leader, codec::cluster::member_remove(id));
    assert_eq!(cluster.reply(leader, unknown), Some(&Err(Error::MemberNotFound)));
    cluster.crash(gone);
    let back = cluster.command(leader, add(id.0, false));
    assert_eq!(cluster.reply(leader, back), Some(&Err(Error::MemberNotFound)));
    let slot = cluster.put(leader, "a", "1", 0);
    cluster.pass(SECOND);
    assert!(revision(cluster.reply(leader, slot)) > 1);
}

#[test]
fn a_leader_transfers_leadership_before_it_is_removed() {
    let (mut cluster, leader) = settled();
    let id = cluster.hosts[leader].id;
    let via = (leader + 1) % 3;
    let slot = cluster.command(via, codec::cluster::member_remove(id));
    cluster.pass(SECOND);
    assert!(matches!(ok(cluster.reply(via, slot)), Reply::Members(members) if members.len() == 2));
    assert_ne!(cluster.leader(), Some(leader));
    let slot = cluster.put(via, "a", "1", 0);
    cluster.pass(Duration::from_millis(500));
    assert!(revision(cluster.reply(via, slot)) > 1);
}

#[test]
fn a_leader_serves_a_request_for_its_own_removal() {
    let (mut cluster, leader) = settled();
    let id = cluster.hosts[leader].id;
    let slot = cluster.command(leader, codec::cluster::member_remove(id));
    cluster.pass(2 * SECOND);
    assert!(matches!(ok(cluster.reply(leader, slot)), Reply::Members(members) if members.len() == 2));
    assert!(cluster.hosts[leader].removed);
    assert_ne!(cluster.leader(), Some(leader));
}

#[test]
fn only_a_removal_for_good_bars_a_url_until_a_member_is_added_there() {
    let (mut cluster, leader) = settled();
    let url = "http://m4:2380";
    let add_at_url = |id| {
        let peer_urls = vec![url.to_owned()];
        codec::cluster::member_add(&Member {
            id: MemberId(id),
            peer_urls,
            learner: true,
            ..Member::default()
        })
    };

    for (command, barred) in [
        (add_at_url(4), vec![]),
        (codec::cluster::member_remove(MemberId(4)), vec![]),
        (add_at_url(5), vec![]),
        (codec::cluster::member_remove_for_good(MemberId(5)), vec![url]),
        (add_at_url(6), vec![]),
    ] {
        let slot = cluster.command(leader, command);
        cluster.pass(3 * SECOND);
        ok(cluster.reply(leader, slot));
        assert_eq!(*cluster.hosts[(leader + 1) % 3].node().status().barred_urls, barred);
    }
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut cluster = TestCluster::new(1);
    named(&mut cluster, 0);
    let slot = cluster.command(0, codec::cluster::member_remove(MemberId(1)));
    assert_eq!(cluster.reply(0, slot), Some(&Err(Error::MemberNotEnoughStarted)));
    let slot = cluster.put(0, "a", "1", 0);
    assert_eq!(revision(cluster.reply(0, slot)), 2);
}

#[test]
fn a_member_update_changes_only_the_peer_urls() {
    let (mut cluster, leader) = settled();
    let other = cluster.hosts[(leader + 1) % 3].id;
    let slot = cluster.command(leader, codec::cluster::member_update(other, vec!["http://new:1".into()]));
    cluster.pass(SECOND);
    let Reply::Members(members) = ok(cluster.reply(leader, slot)) else { panic!("expected a member list") };
    let member = members.iter().find(|member| member.id == other).unwrap();
    assert_eq!((member.peer_urls[0].as_str(), member.name.is_empty()), ("http://new:1", false));
    let slot = cluster.command(leader, codec::cluster::member_update(MemberId(99), vec![]));
    assert_eq!(cluster.reply(leader, slot), Some(&Err(Error::MemberNotFound)));
}

#[test]
fn a_lease_renewed_through_a_follower_survives_a_leader_change() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    let slot = cluster.command(follower, codec::lease::grant(7, 5));
    cluster.pass(Duration::from_millis(300));
    assert!(matches!(ok(cluster.reply(follower, slot)), Reply::LeaseGrant { ttl: 5, .. }));
    cluster.put(follower, "a", "1", 7);
    let id = LeaseId::from_wire(7).unwrap();
    for _ in 0..4 {
        cluster.pass(3 * SECOND);
        let slot = cluster.submit(follower, |slot| Input::LeaseRenew {
            slot,
            id,
            caller: Caller::Anonymous,
            owner: None,
        });
        cluster.pass(Duration::from_millis(300));
        assert!(matches!(ok(cluster.reply(follower, slot)), Reply::LeaseRenewed { ttl: 5, .. }));
    }
    let slot = cluster.submit(follower, |slot| Input::LeaseTimeToLive {
        slot,
        id,
        keys: true,
        caller: Caller::Anonymous,
    });
    cluster.pass(Duration::from_millis(300));
    match ok(cluster.reply(follower, slot)) {
        Reply::LeaseTimeToLive { ttl: 4, granted_ttl: 5, keys, .. } => assert_eq!(keys.len(), 1),
        other => panic!("{other:?}"),
    }
    // The new leader resets the lease to its full TTL, and expires it once that has passed.
    cluster.crash(leader);
    cluster.elect();
    cluster.pass(4 * SECOND);
    assert_eq!(cluster.get(follower, "a").as_deref(), Some("1"));
    cluster.pass(4 * SECOND);
    assert_eq!(cluster.get(follower, "a"), None);
}

#[test]
fn a_keepalive_survives_the_loss_of_the_leader() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    cluster.command(leader, codec::lease::grant(7, 60));
    cluster.pass(SECOND);
    cluster.crash(leader);
    let id = LeaseId::from_wire(7).unwrap();
    let slot = cluster.submit(follower, |slot| Input::LeaseRenew {
        slot,
        id,
        caller: Caller::Anonymous,
        owner: None,
    });
    cluster.pass(5 * SECOND);
    assert!(matches!(ok(cluster.reply(follower, slot)), Reply::LeaseRenewed { ttl: 60, .. }));
}

/// Lets a 900-second lease run for 600 seconds without a keepalive, changes the leader, and returns the lease's
/// remaining seconds. If `all_restart` is set, restarts all members.
fn left_after_ten_minutes(checkpoints: bool, all_restart: bool) -> (TestCluster, i64) {
    let mut cluster = TestCluster::new(3);
    cluster.tune = if checkpoints { |config| config.lease_checkpoints = true } else { |_| {} };
    for at in 0..3 {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.command(leader, codec::lease::grant(7, 900));
    cluster.pass(600 * SECOND);
    cluster.crash(leader);
    if all_restart {
        for at in 0..3 {
            cluster.crash(at);
            cluster.start(at);
        }
    }
    let leader = cluster.elect();
    cluster.pass(SECOND);
    let left = time_left(&mut cluster, leader);
    (cluster, left)
}

fn time_left(cluster: &mut TestCluster, at: usize) -> i64 {
    let id = LeaseId::from_wire(7).unwrap();
    let slot = cluster.submit(at, |slot| Input::LeaseTimeToLive {
        slot,
        id,
        keys: false,
        caller: Caller::Anonymous,
    });
    cluster.pass(SECOND);
    match ok(cluster.reply(at, slot)) {
        Reply::LeaseTimeToLive { ttl, granted_ttl: 900, .. } => *ttl,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_checkpoint_keeps_the_remaining_ttl_across_a_leader_change() {
    let (_, without) = left_after_ten_minutes(false, false);
    assert!((880..=900).contains(&without), "{without} s left: without checkpoints the TTL resets");
    // The last checkpoint is at most five minutes old.
    for all_restart in [false, true] {
        let (_, with) = left_after_ten_minutes(true, all_restart);
        assert!((290..=600).contains(&with), "{with} s left");
    }
}

#[test]
fn a_keepalive_clears_the_checkpoint_for_the_next_leader() {
    let (mut cluster, _) = left_after_ten_minutes(true, true);
    let leader = cluster.leader().unwrap();
    let id = LeaseId::from_wire(7).unwrap();
    let slot =
        cluster.submit(leader, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
    cluster.pass(SECOND);
    assert!(matches!(ok(cluster.reply(leader, slot)), Reply::LeaseRenewed { ttl: 900, .. }));
    cluster.crash(leader);
    let leader = cluster.elect();
    cluster.pass(SECOND);
    let left = time_left(&mut cluster, leader);
    assert!((880..=900).contains(&left), "{left} s left");
}

#[test]
fn a_keepalive_is_answered_if_the_lease_is_revoked_before_its_checkpoint_is_cleared() {
    let (mut cluster, _) = left_after_ten_minutes(true, true);
    let leader = cluster.leader().unwrap();
    let id = LeaseId::from_wire(7).unwrap();
    cluster.hold_log = true;
    cluster.command(leader, codec::lease::revoke(7));
    let slot =
        cluster.submit(leader, |slot| Input::LeaseRenew { slot, id, caller: Caller::Anonymous, owner: None });
    cluster.pass(Duration::from_millis(100));
    assert_eq!(cluster.reply(leader, slot), None);
    cluster.hold_log = false;
    (0..3).for_each(|at| cluster.sync(at));
    cluster.pass(Duration::from_millis(100));
    assert!(matches!(ok(cluster.reply(leader, slot)), Reply::LeaseRenewed { ttl: 0, .. }));
}

#[test]
fn a_stopping_leader_hands_over_and_writes_resume_within_half_a_second() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.pass(SECOND);
    let slot = cluster.submit(leader, |slot| Input::StepDown { slot });
    cluster.pass(Duration::from_millis(100));
    assert_eq!(ok(cluster.reply(leader, slot)), &Reply::Transferred);
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    let slot = cluster.put(next, "a", "1", 0);
    cluster.pass(Duration::from_millis(100));
    assert_eq!(revision(cluster.reply(next, slot)), 2);
    let nothing = cluster.submit(leader, |slot| Input::StepDown { slot });
    assert_eq!(ok(cluster.reply(leader, nothing)), &Reply::Transferred);
}

#[test]
fn a_departing_leader_skips_a_transferee_that_does_not_take_over() {
    for consented in [false, true] {
        let (mut cluster, mut leader) = settled();
        // If the followers are equally good candidates, the leader tries member 0 first.
        if leader == 0 {
            cluster.submit(leader, |slot| Input::TransferLeader { slot, target: MemberId(2) });
            cluster.pass(SECOND);
            leader = 1;
        }
        assert_eq!(cluster.leader(), Some(leader));
        cluster.hosts[0].node.as_mut().unwrap().corrupt_state();
        cluster.hosts[leader].snapshots_arrive = false;
        cluster.put(leader, "a", "1", 0);
        cluster.pass(3 * SECOND);
        assert!(cluster.hosts[0].node().status().corrupt);
        if consented {
            cluster.command(leader, codec::cluster::alarm(&consent(MemberId(1))));
            cluster.pass(Duration::from_millis(100));
            assert!(cluster.hosts[leader].node().status().alarms.is_empty());
        }
        let remove = codec::cluster::member_remove(cluster.hosts[leader].id);
        let slot = match consented {
            false => cluster.submit(leader, |slot| Input::StepDown { slot }),
            true => cluster.command(leader, remove),
        };
        let time = if consented { 3 * SECOND } else { Duration::from_millis(200) };
        cluster.pass(time);
        ok(cluster.reply(leader, slot));
        assert_eq!(cluster.leader(), Some(3 - leader));
    }
}

#[test]
fn a_leader_with_a_stuck_disk_transfers_leadership() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    cluster.stuck = vec![cluster.hosts[leader].id];
    let slot = cluster.put(leader, "a", "1", 0);
    cluster.pass(5 * SECOND);
    let next = cluster.leader().unwrap();
    assert_ne!(next, leader);
    let other = cluster.put(next, "b", "1", 0);
    cluster.pass(SECOND);
    assert!(revision(cluster.reply(next, other)) > 1);
    assert_eq!(cluster.reply(leader, slot), None, "the old leader cannot apply with a stuck disk");
    cluster.stuck.clear();
    cluster.sync(leader);
    cluster.pass(2 * SECOND);
    assert!(revision(cluster.reply(leader, slot)) > 1);
    same_everywhere(&cluster);
}

#[test]
fn a_leader_with_a_stuck_disk_is_replaced_only_if_the_other_disks_form_a_quorum() {
    let sizes = (2..=5).flat_map(|voters| (1..=voters).map(move |stuck| (voters, stuck)));
    for (voters, stuck_count) in sizes {
        let case = format!("voters={voters} stuck={stuck_count}");
        let mut cluster = TestCluster::new(voters as u64);
        let leader = cluster.elect();
        cluster.command(leader, codec::lease::grant(1, 10));
        let term = cluster.hosts[leader].node().status().term;

        let stuck = (0..stuck_count).map(|offset| cluster.hosts[(leader + offset) % voters].id);
        cluster.stuck = stuck.collect();
        cluster.put(leader, "a", "1", 0);
        cluster.pass(6 * SECOND);

        assert!(cluster.hosts[leader].node().status().is_disk_stuck, "{case}");
        if voters - stuck_count > voters / 2 {
            assert!(cluster.leader().is_some_and(|next| next != leader), "{case}");
            continue;
        }

        // Every member answers keepalives for much longer than the TTL.
        for _ in 0..10 {
            (0..voters).for_each(|at| _ = cluster.renew(at, 1));
            cluster.pass(3 * SECOND);
        }

        cluster.stuck.clear();
        (0..voters).for_each(|at| cluster.sync(at));
        cluster.pass(SECOND);
        let status = cluster.hosts[leader].node().status();
        assert_eq!((status.term, status.is_disk_stuck), (term, false), "{case}");
        assert_eq!(cluster.hosts[leader].node().leases().len(), 1, "{case}");
        assert_eq!(cluster.get(leader, "a").as_deref(), Some("1"), "{case}");
    }
}

#[test]
fn a_leader_with_a_stuck_disk_is_replaced_once_the_other_disks_recover() {
    let (mut cluster, leader) = settled();
    cluster.stuck = cluster.hosts.iter().map(|host| host.id).collect();
    cluster.put(leader, "a", "1", 0);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.leader(), Some(leader));

    cluster.stuck = vec![cluster.hosts[leader].id];
    (1..3).for_each(|offset| cluster.sync((leader + offset) % 3));
    cluster.pass(SECOND);

    assert!(cluster.leader().is_some_and(|next| next != leader));
}

#[test]
fn a_leader_with_a_stuck_disk_stays_if_another_voter_is_down_or_was_stuck_before() {
    for is_down in [true, false] {
        let (mut cluster, first) = settled();
        cluster.command(first, codec::lease::grant(1, 600));
        if is_down {
            cluster.crash(first);
        } else {
            cluster.stuck = vec![cluster.hosts[first].id];
            cluster.put(first, "a", "1", 0);
        }
        cluster.pass(10 * SECOND);
        let second = cluster.leader().filter(|second| *second != first).unwrap();

        cluster.stuck.push(cluster.hosts[second].id);
        cluster.put(second, "b", "1", 0);
        cluster.pass(10 * SECOND);

        assert_eq!(cluster.leader(), Some(second), "is_down={is_down}");
        cluster.renew(3 - first - second, 1);
    }
}

#[test]
fn a_leader_with_a_stuck_disk_is_replaced_if_a_voter_waits_for_its_snapshot() {
    let (mut cluster, leader) = settled();
    let lagging = (leader + 1) % 3;
    cluster.crash(lagging);
    for number in 0..500 {
        cluster.put(leader, &format!("k{number}"), "1", 0);
    }
    cluster.hold_transfers = true;
    cluster.start(lagging);
    cluster.pass(SECOND);
    assert!(cluster.hosts[leader].node().raft.needs_snapshot(cluster.hosts[lagging].id));

    cluster.stuck = vec![cluster.hosts[leader].id];
    cluster.put(leader, "a", "1", 0);
    cluster.pass(8 * SECOND);

    assert_eq!(cluster.leader(), Some(3 - leader - lagging));
}

#[test]
fn the_state_does_not_depend_on_which_member_served_the_request() {
    use folkmoot_proto::etcdserverpb::request_op::Request;
    use folkmoot_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};

    let (mut cluster, leader) = settled();
    cluster.put(leader, "large", &"x".repeat(1 << 20), 0);
    let read = Request::RequestRange(RangeRequest { key: "large".into(), ..Default::default() });
    let write = Request::RequestPut(PutRequest { key: "small".into(), prev_kv: true, ..Default::default() });
    for (reads, complete) in [(1, true), (70, false)] {
        let mut ops = vec![write.clone()];
        ops.extend(std::iter::repeat_n(read.clone(), reads));
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let txn = codec::kv::txn(&TxnRequest { success, ..Default::default() });
        for at in 0..3 {
            let slot = cluster.command(at, txn.clone());
            cluster.pass(SECOND);
            let Reply::Txn(reply) = ok(cluster.reply(at, slot)) else { panic!("expected a txn reply") };
            let reply = reply.clone().complete();
            match complete {
                true => assert_eq!(reply.unwrap().responses.len(), 2),
                false => assert_eq!(reply, Err(Error::AppliedWithoutResponse.into())),
            }
        }
    }
    same_everywhere(&cluster);
    let other = (leader + 1) % 3;
    let revision = cluster.hosts[leader].node().chain_hash().0;
    cluster.crash(other);
    cluster.start(other);
    cluster.pass(2 * SECOND);
    same_everywhere(&cluster);
    assert_eq!(cluster.hosts[other].node().chain_hash().0, revision, "no write is lost");
}

#[test]
fn a_command_above_its_allowance_fails_on_every_member_and_after_a_restart() {
    let (mut cluster, leader) = settled();
    let follower = (leader + 1) % 3;
    cluster.put(leader, "k", "12345", 0);
    let put = folkmoot_proto::etcdserverpb::PutRequest {
        key: "k".into(),
        ignore_value: true,
        ..Default::default()
    };
    let mut rewrite = crate::codec::kv::put(&put);

    rewrite.allowance_bytes = Some(4);
    let slot = cluster.command(follower, rewrite.clone());
    assert_eq!(cluster.reply(follower, slot), Some(&Err(Error::ResponseTooLarge)));

    rewrite.allowance_bytes = Some(5);
    let slot = cluster.command(follower, rewrite);
    ok(cluster.reply(follower, slot));

    cluster.crash(follower);
    cluster.start(follower);
    cluster.pass(SECOND);
    same_everywhere(&cluster);
}

#[test]
fn repeated_heartbeats_keep_a_busy_leader_in_office() {
    let (mut cluster, leader) = settled();
    let from = cluster.hosts[leader].id;
    let term = cluster.hosts[leader].node().status().term;
    cluster.now = cluster.now.after(SECOND / 2);
    cluster.drain(leader);
    let mut heartbeats = cluster.hosts[leader].outbox.clone();
    heartbeats.retain(|(_, message)| is_heartbeat(message));
    assert_eq!(heartbeats.len(), 2);

    let busy = cluster.hosts[leader].node.take();
    for _ in 0..20 {
        for (to, message) in heartbeats.clone() {
            let follower = cluster.hosts.iter_mut().find(|host| host.id == to).unwrap();
            follower.node.as_mut().unwrap().step(cluster.now, Input::Peer { from, message });
        }
        cluster.pass(SECOND / 5);
    }

    cluster.hosts[leader].node = busy;
    let slot = cluster.put(leader, "k", "v", 0);
    ok(cluster.reply(leader, slot));
    assert!(cluster.hosts.iter().all(|host| host.node().status().term == term));
}

#[test]
fn a_read_behind_a_round_needs_no_further_input() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    let now = cluster.now;
    let step = |cluster: &mut TestCluster, at: usize, input| {
        cluster.hosts[at].node.as_mut().unwrap().step(now, input);
        cluster.drain(at);
    };

    for slot in [Slot(1), Slot(2)] {
        step(&mut cluster, follower, Input::ReadIndex { slot });
    }
    for (sender, receiver) in [(follower, leader), (leader, follower)] {
        let from = cluster.hosts[sender].id;
        let (_, message) = cluster.hosts[sender].outbox.pop().unwrap();
        step(&mut cluster, receiver, Input::Peer { from, message });
    }

    assert!(cluster.reply(follower, Slot(1)).is_some());
    assert!(cluster.reply(follower, Slot(2)).is_none());
    assert_eq!(cluster.hosts[follower].node().next_wakeup(now), now);
}
