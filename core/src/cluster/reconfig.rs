//! etcd's strict reconfiguration check (`--strict-reconfig-check`): decides whether a membership change is safe,
//! given which members have started and which are connected.
//!
//! A member has started once it has published its name. A member that has only just reconnected is `in_touch` but not
//! yet `steady`: the check no longer treats it as down, but does not yet rely on it to stay up.

use crate::error::Error;
use crate::mutant::mutant;
use crate::types::MemberId;

/// State of a voter as seen by the leader. The leader itself is in touch and steady.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Voter {
    /// Id of the voter.
    pub id: MemberId,
    /// Whether the voter has published its name.
    pub started: bool,
    /// Whether the voter currently responds to the leader.
    pub in_touch: bool,
    /// Whether the voter has responded for long enough to be relied on. Implies `in_touch`.
    pub steady: bool,
}

fn quorum(count: usize) -> usize {
    count / 2 + 1
}

fn count(voters: &[Voter], counts: impl Fn(&Voter) -> bool) -> usize {
    voters.iter().filter(|voter| counts(voter)).count()
}

fn started(voters: &[Voter]) -> usize {
    count(voters, |voter| voter.started)
}

/// Checks whether a member may be added.
///
/// # Errors
/// `MemberNotEnoughStarted`, `Unhealthy`.
pub fn check_add(voters: &[Voter], learner: bool) -> Result<(), Error> {
    let after = voters.len() + 1;
    // A cluster of one member may grow to two although the second one has not started yet.
    let first_growth = started(voters) == 1 && after == 2;
    if !learner && !first_growth && started(voters) < quorum(after) {
        return Err(Error::MemberNotEnoughStarted);
    }
    // As in etcd, a new learner counts like a voter here.
    if voters.len() > 1 && count(voters, |voter| voter.steady) < quorum(after) {
        return Err(Error::Unhealthy);
    }
    Ok(())
}

/// Checks whether a voter may be removed: the remaining voters must form a quorum on their own.
///
/// If the voter being removed is down, a quorum of the others must be in touch. If it is in touch, a quorum of the
/// others must be steady.
///
/// # Errors
/// `MemberNotEnoughStarted`, `Unhealthy`.
pub fn check_remove(voters: &[Voter], target: MemberId) -> Result<(), Error> {
    let Some(removed) = voters.iter().find(|voter| voter.id == target) else { return Ok(()) };
    let left: Vec<Voter> = voters.iter().filter(|voter| voter.id != target).copied().collect();
    if started(&left) < quorum(left.len()) {
        return Err(Error::MemberNotEnoughStarted);
    }
    let is_away = match mutant!("a_restarted_member_counts_as_down") {
        true if !removed.steady => return Ok(()),
        _ => !removed.in_touch,
    };
    match count(&left, |voter| voter.steady || is_away && voter.in_touch) < quorum(left.len()) {
        true => Err(Error::Unhealthy),
        false => Ok(()),
    }
}

/// Checks whether a learner may be promoted.
///
/// # Errors
/// `MemberNotEnoughStarted`.
pub fn check_promote(voters: &[Voter]) -> Result<(), Error> {
    match started(voters) + 1 < quorum(voters.len() + 1) {
        true => Err(Error::MemberNotEnoughStarted),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns `count` voters with ids starting at 1. The first `started` of them have started, the first `in_touch`
    /// are in touch, and the first `steady` are steady.
    fn voters(count: u64, started: u64, in_touch: u64, steady: u64) -> Vec<Voter> {
        let voter = |id| Voter {
            id: MemberId(id),
            started: id <= started,
            in_touch: id <= in_touch,
            steady: id <= steady,
        };
        (1..=count).map(voter).collect()
    }

    #[test]
    fn etcds_worked_examples_hold() {
        assert_eq!(check_remove(&voters(2, 2, 2, 2), MemberId(2)), Ok(()));
        assert_eq!(check_remove(&voters(3, 3, 2, 2), MemberId(2)), Err(Error::Unhealthy));
        assert_eq!(check_remove(&voters(3, 3, 2, 2), MemberId(3)), Ok(()));
        assert_eq!(check_add(&voters(1, 1, 1, 1), false), Ok(()));
        assert_eq!(check_add(&voters(2, 1, 1, 1), false), Err(Error::MemberNotEnoughStarted));
        assert_eq!(check_remove(&voters(1, 1, 1, 1), MemberId(1)), Err(Error::MemberNotEnoughStarted));
        assert_eq!(check_promote(&voters(1, 1, 1, 1)), Ok(()));
    }

    #[test]
    fn an_add_is_allowed_with_a_member_down_if_the_new_quorum_is_up() {
        // etcd issues 21640 and 21667: etcd rejects this change although a quorum is up.
        assert_eq!(check_add(&voters(4, 4, 3, 3), false), Ok(()));
        assert_eq!(check_add(&voters(3, 3, 2, 2), false), Err(Error::Unhealthy));
        assert_eq!(check_add(&voters(5, 5, 4, 4), false), Ok(()));
        assert_eq!(check_add(&voters(5, 5, 3, 3), false), Err(Error::Unhealthy));
    }

    #[test]
    fn a_just_reconnected_member_is_not_treated_as_down() {
        // Of three voters, the second has just reconnected and the third is down.
        let voters = voters(3, 3, 2, 1);
        assert_eq!(check_remove(&voters, MemberId(2)), Err(Error::Unhealthy));
        assert_eq!(check_remove(&voters, MemberId(3)), Ok(()), "the dead member may be removed");
    }

    #[test]
    fn a_reconnected_member_may_be_removed_if_the_others_are_steady() {
        let mut voters = voters(3, 3, 3, 3);
        voters[2].steady = false;
        assert_eq!(check_remove(&voters, MemberId(3)), Ok(()));
        assert_eq!(check_remove(&voters, MemberId(2)), Err(Error::Unhealthy));
    }

    #[test]
    fn every_allowed_change_leaves_a_reachable_quorum() {
        for size in 1..=7 {
            for (started_count, in_touch) in (1..=size).flat_map(|s| (1..=size).map(move |t| (s, t))) {
                for steady in 1..=in_touch {
                    let voters = voters(size, started_count, in_touch, steady);
                    let n = size as usize;
                    let s = started_count as usize;
                    if check_add(&voters, false).is_ok() && n > 1 {
                        assert!(s >= quorum(n + 1) && in_touch as usize >= quorum(n + 1), "{voters:?}");
                    }
                    for target in (1..=size).map(MemberId) {
                        if check_remove(&voters, target).is_ok() {
                            let left: Vec<_> = voters.iter().filter(|voter| voter.id != target).collect();
                            let count = |counts: fn(&Voter) -> bool| {
                                left.iter().filter(|voter| counts(voter)).count()
                            };
                            assert!(count(|voter| voter.started) >= quorum(n - 1), "{voters:?} {target}");
                            assert!(count(|voter| voter.in_touch) >= quorum(n - 1), "{voters:?} {target}");
                        }
                    }
                }
            }
        }
    }
}
