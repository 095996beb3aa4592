//! Loss, shutdown and transfer of the leader.

use std::time::Duration;

use tonic::Code;

use super::support::{Cluster, eventually};
use crate::common::assert_status;

const NOT_LEADER: &str = "etcdserver: not leader";
const BAD_TRANSFEREE: &str = "etcdserver: bad leader transferee";

#[tokio::test]
async fn writes_continue_after_leader_loss_and_the_old_leader_rejoins_as_follower() {
    let mut cluster = Cluster::start_with_fast_elections(3);
    let leader = cluster.leader().await;
    cluster.put(leader, "a", "1").await;
    let term = cluster.status(leader).await.raft_term;
    cluster.lose(leader).await;
    // Both puts wait for the election, and the clients receive no error.
    let others = cluster.running();
    cluster.put(others[0], "b", "2").await;
    cluster.put(others[1], "c", "3").await;
    let next = cluster.leader().await;
    assert!(next != leader && cluster.status(next).await.raft_term > term);
    cluster.start_again(&[leader]);
    for key in ["a", "b", "c"] {
        assert!(cluster.get(leader, key).await.is_some(), "{key}");
    }
}

#[tokio::test]
async fn a_stopping_leader_transfers_leadership_without_an_election_timeout() {
    // Only the first member campaigns on its own within the time that the test waits.
    let mut cluster = Cluster::start_with(3, |at, config| config.election_ms *= if at == 0 { 1 } else { 20 });
    let leader = cluster.leader().await;
    let other = 1;
    assert_eq!(leader, 0);
    let term = cluster.status(leader).await.raft_term;
    cluster.put(leader, "a", "1").await;
    let handover = async {
        cluster.stop(leader).await;
        cluster.put(other, "a", "2").await;
    };
    tokio::time::timeout(Duration::from_secs(45), handover).await.expect("no member waits for its timeout");
    cluster.leader().await;
    assert_eq!(cluster.status(other).await.raft_term, term + 1);
}

#[tokio::test]
async fn leadership_moves_to_a_follower_and_all_members_report_it() {
    let cluster = Cluster::start(3);
    for _ in 0..3 {
        let leader = cluster.leader().await;
        let target = (leader + 1) % 3;
        cluster.move_leader(leader, cluster.id(target)).await.unwrap();
        eventually("the target as the leader on all members", async || {
            let mut all = true;
            for at in 0..3 {
                all &= cluster.status(at).await.leader == cluster.id(target);
            }
            all.then_some(())
        })
        .await;
        cluster.put(target, "a", "1").await;
    }
}

#[tokio::test]
async fn leadership_moves_only_from_the_leader_and_only_to_a_voter() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let to_follower = cluster.move_leader(follower, cluster.id(follower)).await;
    assert_status(to_follower, Code::FailedPrecondition, NOT_LEADER);
    let to_leader = cluster.move_leader(follower, cluster.id(leader)).await;
    assert_status(to_leader, Code::FailedPrecondition, NOT_LEADER);
    for unknown in [0, 77] {
        let refused = cluster.move_leader(leader, unknown).await;
        assert_status(refused, Code::FailedPrecondition, BAD_TRANSFEREE);
    }
    let learner = cluster.join(leader, true).await;
    let refused = cluster.move_leader(leader, cluster.id(learner)).await;
    assert_status(refused, Code::FailedPrecondition, BAD_TRANSFEREE);
    cluster.move_leader(leader, cluster.id(leader)).await.expect("a transfer to the leader is a no-op");
    assert_eq!(cluster.leader().await, leader);
}

#[tokio::test]
async fn a_transfer_to_a_stopped_member_times_out_and_writes_continue() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = cluster.id(gone);
    cluster.lose(gone).await;
    let refused = cluster.move_leader(leader, id).await;
    let words = "etcdserver: request timed out, leader transfer took too long";
    assert_status(refused, Code::Unknown, words);
    cluster.put(leader, "a", "1").await;
}
