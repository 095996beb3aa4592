//! Selects the next pod to replace. A voter stops only while the other voters are a majority.
//!
//! A sole voter is the one exception: it could never be upgraded otherwise.

use std::net::IpAddr;

/// State of the member in a pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Health {
    /// No member runs, or it still waits for its data. It does not vote.
    #[default]
    Down,
    /// It does not serve, or cannot be reached. It may still vote.
    Unready,
    /// It is a voter and serves, but others may still have the address of its previous pod.
    Serving,
    /// It has served for the `minReadySeconds` of its StatefulSet.
    Steady,
}

/// A pod of the StatefulSet. A missing pod has only a name.
#[derive(Clone, Debug, Default)]
pub struct Pod {
    pub name: String,
    /// Distinguishes the pod from its successor with the same name.
    pub uid: String,
    pub address: Option<IpAddr>,
    /// Whether it was created from another template than the current one.
    pub is_outdated: bool,
    pub is_terminating: bool,
    /// Readiness as Kubernetes reports it, which is up to a minute old after the failure of a node.
    pub is_ready: bool,
    pub health: Health,
}

/// Returns the pod to replace now, if there is one. `voters` is the number of voters, if a member has reported it.
pub fn next(pods: &[Pod], voters: Option<usize>) -> Option<&Pod> {
    let outdated = || pods.iter().rev().filter(|pod| pod.is_outdated && !pod.is_terminating);
    // A pod that is down does not vote. Replacing it needs no quorum, so an upgrade can fix pods that do not start.
    if let Some(pod) = outdated().find(|pod| pod.health == Health::Down) {
        return Some(pod);
    }

    let voters = voters?;
    let majority = voters / 2 + 1;
    let steady = pods.iter().filter(|pod| pod.health == Health::Steady && !pod.is_terminating).count();
    let is_sole_voter = voters == 1;
    // An unready pod may still vote, so it stops only if the steady voters are a majority without it.
    if let Some(pod) = outdated().find(|pod| pod.health == Health::Unready) {
        return (steady >= majority || is_sole_voter).then_some(pod);
    }

    // Five voters could spare two. Waiting until all are steady limits a broken release to one voter.
    let are_all_steady = steady >= voters;
    let keeps_majority = steady > majority;
    let can_spare_one = are_all_steady && (keeps_majority || is_sole_voter);
    outdated().find(|pod| pod.health == Health::Steady && can_spare_one)
}

/// Returns the names of the selected pods, separated by commas.
pub fn names(pods: &[Pod], selects: impl Fn(&Pod) -> bool) -> String {
    let selected = pods.iter().filter(|pod| selects(pod));
    Vec::from_iter(selected.map(|pod| pod.name.as_str())).join(",")
}

#[cfg(test)]
mod tests {
    use super::Health::{Down, Serving, Steady, Unready};
    use super::*;

    /// Returns all combinations of the states of `count` pods.
    fn clusters(count: u32) -> impl Iterator<Item = Vec<Pod>> {
        let mut states = vec![Pod { is_terminating: true, health: Steady, ..Pod::default() }];
        for health in [Down, Unready, Serving, Steady] {
            states.extend([false, true].map(|is_outdated| Pod { is_outdated, health, ..Pod::default() }));
        }
        let base = states.len();
        (0..base.pow(count))
            .map(move |number| (0..count).map(|at| states[number / base.pow(at) % base].clone()).collect())
    }

    #[test]
    fn a_pod_that_may_vote_stops_only_beside_a_steady_majority() {
        for pods in (1..=5).flat_map(clusters) {
            assert!(next(&pods, None).is_none_or(|pod| pod.health == Down));
            for voters in 2..=7 {
                let Some(chosen) = next(&pods, Some(voters)) else { continue };
                let others = pods.iter().filter(|pod| !std::ptr::eq(*pod, chosen));
                let rest = others.filter(|pod| pod.health == Steady && !pod.is_terminating).count();
                assert!(chosen.is_outdated);
                assert!(chosen.health == Down || 2 * rest > voters, "{voters} voters: {pods:?}");
            }
        }
    }

    /// Replaces pods until the rule waits, and returns their number. Each new pod ends in the state `outcome`.
    fn replaced(before: &[Health], voters: usize, outcome: Health) -> usize {
        let outdated = |health: &Health| Pod { is_outdated: true, health: *health, ..Pod::default() };
        let mut pods = Vec::from_iter(before.iter().map(outdated));
        while let Some(chosen) = next(&pods, Some(voters)) {
            let at = pods.iter().position(|pod| std::ptr::eq(pod, chosen)).unwrap();
            pods[at] = Pod { health: outcome, ..Pod::default() };
        }
        pods.iter().filter(|pod| !pod.is_outdated).count()
    }

    #[test]
    fn a_good_release_reaches_all_pods_and_a_broken_one_stops_at_the_first() {
        for before in
            [&[Steady][..], &[Steady; 3], &[Steady; 5], &[Down, Steady, Steady], &[Unready, Steady, Steady]]
        {
            assert_eq!(replaced(before, before.len(), Steady), before.len(), "{before:?}");
            assert_eq!(replaced(before, before.len(), Down), 1, "{before:?}");
        }
    }
}
