//! Generated histories: the record of role changes, and the comparison of states at a start.

use std::time::Duration;

use proptest::prelude::*;

use super::harness::TestCluster;
use super::members::settled;
use crate::node::Input;
use crate::raft::{Role, RoleState};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn each_change_of_role_term_and_leader_is_recorded_with_its_cause(
        steps in prop::collection::vec((0..6, 0..3usize, 0..3000u64), 1..20),
    ) {
        let mut cluster = TestCluster::new(3);
        let mut states = [RoleState::default(); 3];
        for (fault, at, millis) in steps {
            let id = cluster.hosts[at].id;
            let leader = cluster.leader().unwrap_or(at);
            match fault {
                0 => cluster.cut = vec![id],
                1 => cluster.cut.clear(),
                2 => _ = cluster.submit(leader, |slot| Input::TransferLeader { slot, target: id }),
                3 => _ = cluster.submit(leader, |slot| Input::StepDown { slot }),
                4 => cluster.hosts[at].node.as_mut().unwrap().step(cluster.now, Input::StoredKeysDiffer),
                _ => {
                    cluster.crash(at);
                    cluster.start(at);
                    states[at] = RoleState::default();
                }
            }
            cluster.pass(Duration::from_millis(millis));
            for (host, state) in cluster.hosts.iter_mut().zip(&mut states) {
                let node = host.node.as_mut().unwrap();
                while let Some(change) = node.take_role_change() {
                    prop_assert_eq!(std::mem::replace(state, change.after), change.before);
                    let causes: &[&str] = match (change.before.role, state.role, state.leader) {
                        (_, Role::Leader, _) => &["granted the vote"],
                        (_, Role::Candidate, _) => &["no message from a leader", "pre-vote", "to this member"],
                        (Role::Leader, ..) => &["no response", "transfer", "corrupt", "later term", "from the leader"],
                        (.., Some(_)) => &["from the leader"],
                        _ => &["started", "no message from a leader", "later term", "rejected", "to another member"],
                    };
                    prop_assert!(causes.iter().any(|cause| change.cause.contains(cause)), "{:?}", change);
                }
                let raft = &node.raft;
                prop_assert_eq!((state.role, state.term, state.leader), (raft.role(), raft.term(), raft.leader()));
            }
        }
    }

    #[test]
    fn equal_hashes_confirm_a_restarted_member_without_a_wait(writes in 1..5, is_corrupt: bool) {
        let (mut cluster, leader) = settled();
        let at = (leader + 1) % 3;
        cluster.crash(at);
        cluster.start(at);
        if is_corrupt {
            cluster.hosts[at].node.as_mut().unwrap().corrupt_state();
        }
        for _ in 0..writes {
            cluster.put(leader, "a", "1", 0);
        }
        prop_assert!(!cluster.hosts[at].node().status().confirmed);
        for member in [0, 1, 2, at] {
            cluster.submit(member, |_| Input::CompareStates);
        }
        let status = cluster.hosts[at].node().status();
        prop_assert_eq!((status.confirmed, status.corrupt), (!is_corrupt, is_corrupt));
    }
}
