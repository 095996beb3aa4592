//! Elections on evidence that the leader is down. The simulator's profiles `failover` and `evidence` vary the timing.

use std::time::Duration;

use super::harness::TestCluster;
use crate::node::Input;

/// Far below the election timeout, and below the retry of a read.
const MOMENT: Duration = Duration::from_millis(200);

/// Returns a cluster, its leader, and its followers in the order of their turns.
fn elected(count: u64) -> (TestCluster, usize, Vec<usize>) {
    let mut cluster = TestCluster::new(count);
    let leader = cluster.elect();
    cluster.pass(Duration::from_secs(3));
    let followers = (0..cluster.hosts.len()).filter(|at| *at != leader).collect();
    (cluster, leader, followers)
}

fn report(cluster: &mut TestCluster, down: usize, to: &[usize]) {
    let peer = cluster.hosts[down].id;
    for at in to {
        cluster.submit(*at, |_| Input::PeerDown { peer });
    }
}

#[test]
fn pending_requests_succeed_soon_after_the_leader_is_reported_down() {
    for (count, restarts) in [(3, false), (3, true), (5, false), (5, true)] {
        let (mut cluster, leader, followers) = elected(count);
        cluster.crash(leader);
        let mut pending = Vec::new();
        for &at in &followers {
            pending.push((at, cluster.put(at, "a", "1", 0)));
            pending.push((at, cluster.submit(at, |slot| Input::ReadIndex { slot })));
        }
        if restarts {
            cluster.start(leader);
        }
        report(&mut cluster, leader, &followers);
        cluster.pass(MOMENT);
        for (at, slot) in pending {
            assert!(matches!(cluster.reply(at, slot), Some(Ok(_))), "count={count} restarts={restarts}");
        }
    }
}

#[test]
fn one_election_suffices_with_any_short_log_and_any_delay_of_the_evidence() {
    for short in [None, Some(0), Some(1)] {
        for (first, delay) in (0..2).flat_map(|first| [0, 10, 20, 40, 300].map(|delay| (first, delay))) {
            let (mut cluster, leader, followers) = elected(3);
            let term = cluster.hosts[leader].node().status().term;
            cluster.cut = short.map(|rank: usize| cluster.hosts[followers[rank]].id).into_iter().collect();
            cluster.put(leader, "a", "1", 0);
            cluster.crash(leader);
            cluster.cut.clear();
            report(&mut cluster, leader, &followers[first..=first]);
            cluster.pass(Duration::from_millis(delay));
            report(&mut cluster, leader, &followers);
            cluster.pass(MOMENT);
            let next = cluster.leader().map(|at| cluster.hosts[at].node().status().term.0);
            assert_eq!(next, Some(term.0 + 1), "short={short:?} first={first} delay={delay}");
        }
    }
}

#[test]
fn a_silent_leader_is_replaced_soon_after_the_election_timeout_with_any_short_log() {
    for (count, short) in [3, 5].into_iter().flat_map(|count| (0..count - 1).map(move |short| (count, short)))
    {
        let (mut cluster, mut leader, _) = elected(count);
        // Each term has other random timeouts.
        for _ in 0..10 {
            let term = cluster.hosts[leader].node().status().term;
            let follower = (leader + 1 + short as usize) % cluster.hosts.len();
            cluster.cut = vec![cluster.hosts[follower].id];
            cluster.put(leader, "a", "1", 0);

            cluster.cut = vec![cluster.hosts[leader].id];
            cluster.pass(Duration::from_millis(1500));
            let status = cluster.hosts[follower].node().status();
            assert!(
                status.term > term && status.leader.is_some(),
                "count={count} short={short} term={term:?}"
            );

            cluster.cut.clear();
            cluster.pass(Duration::from_secs(3));
            leader = cluster.leader().unwrap();
        }
    }
}

#[test]
fn false_evidence_of_a_minority_changes_no_term() {
    for count in [3, 5] {
        let (mut cluster, leader, followers) = elected(count);
        let term = cluster.hosts[leader].node().status().term;
        for _ in 0..100 {
            report(&mut cluster, leader, &followers[..followers.len() / 2]);
            report(&mut cluster, followers[0], &followers[1..]);
            cluster.pass(Duration::from_millis(30));
        }
        cluster.pass(MOMENT);
        for status in cluster.hosts.iter().map(|host| host.node().status()) {
            assert_eq!((status.term, status.leader), (term, Some(cluster.hosts[leader].id)));
        }
    }
}

#[test]
fn a_leader_that_is_replaced_before_its_timeout_confirms_no_read() {
    let (mut cluster, leader, followers) = elected(3);
    let id = cluster.hosts[leader].id;
    cluster.cut = vec![id];
    report(&mut cluster, leader, &followers);
    cluster.pass(MOMENT);
    assert!(cluster.leader().is_some() && cluster.hosts[leader].node().status().leader == Some(id));
    let read = cluster.submit(leader, |slot| Input::ReadIndex { slot });
    cluster.pass(MOMENT);
    assert_eq!(cluster.reply(leader, read), None);
}
