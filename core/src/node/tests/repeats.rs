//! Tests of writes with ids, one for each rule that the simulator doesn't check or rarely reaches.

use folkmoot_proto::etcdserverpb as pb;

use super::auth::{by, protect, put, result};
use super::harness::TestCluster;
use super::members::{SECOND, same_everywhere, tight};
use crate::codec;
use crate::command::{Command, Kind};
use crate::limits::{KEPT_RESPONSE_BYTES_MAX, WORK_BYTES_MAX, WRITES_KEPT_FOR};
use crate::node::*;
use crate::raft::Role;
use crate::write_id::{Position, WriteId};

/// Returns a cluster that has agreed on the format with ids, and its leader.
fn finalized(count: usize) -> (TestCluster, usize) {
    let mut cluster = TestCluster::new(count as u64);
    cluster.tune = |config| {
        tight(config);
        config.has_bootstrapped = true;
    };
    for at in 0..count {
        cluster.crash(at);
        cluster.start(at);
    }
    let leader = cluster.elect();
    cluster.pass(3 * SECOND);
    (cluster, leader)
}

/// Returns the id of a client's first write, with the position of a member.
fn first_id(cluster: &TestCluster, at: usize, client: u128) -> WriteId {
    let applied = cluster.hosts[at].node().machine.applied();
    let position = Position { index: applied.index, revision: applied.revision };
    WriteId { client, position, ..WriteId::default() }
}

fn with(id: WriteId, command: Command) -> Command {
    Command { id: Some(Box::new(id)), ..command }
}

fn replace(key: &'static str, value: Vec<u8>) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: value.into(), prev_kv: true, ..pb::PutRequest::default() }
}

fn revision(cluster: &TestCluster, at: usize) -> i64 {
    cluster.hosts[at].node().machine.applied().revision
}

/// Returns a result with its values, as text.
fn completed(result: Result<Reply, Error>) -> String {
    match result {
        Ok(Reply::Txn(txn)) => format!("{:?}", txn.complete()),
        Ok(Reply::DeleteRange(deletion)) => format!("{:?}", deletion.complete()),
        other => format!("{other:?}"),
    }
}

/// Returns a put, a transaction and a deletion of the key `a`, each of which returns its value.
fn writes_that_read() -> [Command; 3] {
    let request = Some(pb::request_op::Request::RequestPut(replace("a", vec![1])));
    let txn = pb::TxnRequest { success: vec![pb::RequestOp { request }], ..pb::TxnRequest::default() };
    let deletion =
        pb::DeleteRangeRequest { key: "a".into(), prev_kv: true, ..pb::DeleteRangeRequest::default() };
    [codec::kv::put(&replace("a", vec![1])), codec::kv::txn(&txn), codec::kv::delete_range(&deletion)]
}

#[test]
fn each_member_answers_a_repeat_with_a_small_original_response_and_says_that_a_large_one_is_lost() {
    let (mut cluster, leader) = finalized(3);
    let mut client = 0;
    for value_bytes in [7, KEPT_RESPONSE_BYTES_MAX + 1] {
        for write in writes_that_read() {
            result(&mut cluster, leader, codec::kv::put(&replace("a", vec![7; value_bytes]))).unwrap();
            client += 1;
            let write = with(first_id(&cluster, leader, client), write);
            let original = completed(result(&mut cluster, leader, write.clone()));
            assert!(original.contains(r"\x07"), "{original}");
            result(&mut cluster, leader, put("a", 0)).unwrap();
            let before = revision(&cluster, leader);

            for at in 0..3 {
                let repeated = completed(result(&mut cluster, at, write.clone()));
                assert_eq!(repeated == original, value_bytes == 7, "{repeated}");
                assert_eq!(repeated.contains("AppliedWithoutResponse"), value_bytes > 7, "{repeated}");
            }
            assert_eq!(revision(&cluster, leader), before);
        }
    }
    same_everywhere(&cluster);
}

#[test]
fn a_rejected_write_stays_rejected_although_it_would_now_succeed() {
    let (mut cluster, leader) = finalized(3);
    let write = with(first_id(&cluster, leader, 1), put("a", 5));
    assert_eq!(result(&mut cluster, 0, write.clone()), Ok(Reply::Rejected(Error::LeaseNotFound)));

    result(&mut cluster, 0, codec::lease::grant(5, 60)).unwrap();
    assert_eq!(result(&mut cluster, 1, write), Ok(Reply::Rejected(Error::LeaseNotFound)));
}

#[test]
pub(super) fn a_write_that_exceeds_its_allowance_keeps_its_id_for_a_larger_one() {
    let (mut cluster, leader) = finalized(3);
    result(&mut cluster, 0, codec::kv::put(&replace("a", vec![0; 5]))).unwrap();
    let rewrite = pb::PutRequest { key: "a".into(), ignore_value: true, ..pb::PutRequest::default() };
    let mut write = with(first_id(&cluster, leader, 1), codec::kv::put(&rewrite));

    write.allowance_bytes = Some(4);
    assert_eq!(result(&mut cluster, 0, write.clone()), Err(Error::ResponseTooLarge));
    write.allowance_bytes = Some(WORK_BYTES_MAX);
    assert!(matches!(result(&mut cluster, 0, write), Ok(Reply::Put(_))));
}

#[test]
fn an_id_belongs_to_its_client_and_to_one_kind_of_command() {
    let (mut cluster, leader) = finalized(3);
    let id = first_id(&cluster, leader, 1);
    let [write, txn, _] = writes_that_read();
    let first = result(&mut cluster, 0, with(id, write.clone())).unwrap();

    assert_ne!(result(&mut cluster, 0, with(WriteId { client: 2, ..id }, write)).unwrap(), first);
    assert_eq!(result(&mut cluster, 0, with(id, txn)), Err(Error::WriteUnknown));
}

#[test]
pub(super) fn a_repeat_under_another_login_is_not_new_and_needs_the_permission() {
    let (mut cluster, leader) = finalized(3);
    protect(&mut cluster, leader);
    let write = with(first_id(&cluster, leader, 1), codec::kv::put(&replace("b", vec![1])));
    let root = by(&cluster, leader, "root");
    let original = result(&mut cluster, 0, write.clone().by(root.clone()));

    let ann = by(&cluster, leader, "ann");
    assert_eq!(result(&mut cluster, 1, write.clone().by(ann)), Err(Error::PermissionDenied));
    assert_eq!(result(&mut cluster, 1, write.by(root)), original);
}

#[test]
fn a_write_whose_entry_was_overwritten_is_new_when_its_leader_leads_again() {
    let (mut cluster, leader) = finalized(3);
    let write = with(first_id(&cluster, leader, 1), put("a", 0));
    let id = cluster.hosts[leader].id;
    cluster.cut = vec![id];
    cluster.command(leader, write.clone());
    cluster.pass(10 * SECOND);
    let successor = cluster.elect();

    cluster.cut.clear();
    cluster.pass(SECOND);
    cluster.submit(successor, |slot| Input::TransferLeader { slot, target: id });
    cluster.pass(SECOND);
    assert_eq!((cluster.leader(), cluster.get(leader, "a")), (Some(leader), None));
    assert!(matches!(result(&mut cluster, successor, write), Ok(Reply::Put(_))));
}

#[test]
fn a_new_leader_appends_the_writes_that_it_has_held_without_waiting_for_a_tick() {
    let (mut cluster, _) = finalized(1);
    let write = with(first_id(&cluster, 0, 1), put("a", 0));
    cluster.crash(0);
    cluster.hold_log = true;
    cluster.start(0);
    while cluster.hosts[0].node().raft.role() != Role::Leader {
        cluster.finish_log_writes(0);
        cluster.pass(SECOND / 50);
    }

    // The first entry of the term isn't durable yet.
    let now = cluster.now;
    let slot = cluster.command(0, write);
    assert!(cluster.hosts[0].node().repeats.is_holding);
    assert!(cluster.hosts[0].node().next_wakeup(now) > now);

    cluster.finish_log_writes(0);
    cluster.drain(0);
    assert_eq!(cluster.hosts[0].node().next_wakeup(now), now);

    cluster.hold_log = false;
    cluster.sync(0);
    assert!(matches!(cluster.reply(0, slot), Some(Ok(Reply::Put(_)))));
}

#[test]
pub(super) fn a_leader_that_has_missed_a_write_through_a_snapshot_does_not_apply_its_repeat() {
    let (mut cluster, leader) = finalized(3);
    let lagging = (leader + 1) % 3;
    let target = cluster.hosts[lagging].id;
    cluster.cut = vec![target];
    let write = with(first_id(&cluster, leader, 1), put("a", 0));
    let original = result(&mut cluster, leader, write.clone());
    for _ in 0..40 {
        result(&mut cluster, leader, put("b", 0)).unwrap();
    }
    cluster.cut.clear();
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[lagging].installed, 1);

    cluster.submit(leader, |slot| Input::TransferLeader { slot, target });
    cluster.pass(SECOND);
    assert_eq!(cluster.leader(), Some(lagging));
    assert_eq!(result(&mut cluster, lagging, write.clone()), Err(Error::WriteUnknown));
    assert_eq!(result(&mut cluster, leader, write), original);
}

#[test]
fn a_restart_keeps_the_writes_that_the_member_replays() {
    let (mut cluster, _) = finalized(1);
    let write = with(first_id(&cluster, 0, 1), put("a", 0));
    let original = result(&mut cluster, 0, write.clone());
    cluster.crash(0);
    cluster.start(0);
    cluster.elect();
    assert_eq!(result(&mut cluster, 0, write), original);
}

#[test]
pub(super) fn a_position_ahead_of_the_log_is_refused() {
    let (mut cluster, _) = finalized(1);
    let mut id = first_id(&cluster, 0, 1);
    id.position.index.0 += 1;
    assert_eq!(result(&mut cluster, 0, with(id, put("a", 0))), Err(Error::WriteUnknown));
    assert_eq!(cluster.get(0, "a"), None);
}

#[test]
pub(super) fn a_position_from_before_a_restore_is_refused_although_the_new_log_has_reached_its_index() {
    let (mut cluster, _) = finalized(1);
    let revision = revision(&cluster, 0);
    result(&mut cluster, 0, put("a", 0)).unwrap();
    // The member now begins at a state that has the write, as after a restore.
    cluster.hosts[0].engine.flush().unwrap();
    cluster.crash(0);
    cluster.start(0);
    cluster.elect();

    let mut id = first_id(&cluster, 0, 1);
    id.position.revision = revision;
    assert_eq!(result(&mut cluster, 0, with(id, put("a", 0))), Err(Error::WriteUnknown));
}

#[test]
fn a_member_forgets_an_idle_client_and_then_takes_only_its_later_writes() {
    let (mut cluster, _) = finalized(1);
    let write = with(first_id(&cluster, 0, 1), put("a", 0));
    let original = result(&mut cluster, 0, write.clone());
    cluster.pass(WRITES_KEPT_FOR - SECOND);
    assert_eq!(result(&mut cluster, 0, write.clone()), original);

    cluster.pass(2 * SECOND);
    assert_eq!(result(&mut cluster, 0, write), Err(Error::WriteUnknown));
    let next = WriteId { number: 1, ..first_id(&cluster, 0, 1) };
    assert!(matches!(result(&mut cluster, 0, with(next, put("a", 0))), Ok(Reply::Put(_))));
}

#[test]
fn no_id_enters_the_log_before_the_upgrade_is_finalized() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let write = with(first_id(&cluster, leader, 1), Command::new(Kind::Put, "\x0a\x01k"));
    assert_eq!(result(&mut cluster, leader, write), Err(Error::NotFinalized));
}
