//! Selects the error for a write that timed out. Like etcd, it names a lost leader or a lost connection
//! as the likely cause.

use std::time::{Duration, Instant};

use folkmoot_core::cluster::Member;
use folkmoot_core::error::Error;
use folkmoot_core::types::MemberId;

/// A write that timed out.
pub struct TimedOutWrite {
    /// Start of the wait.
    pub since: Instant,
    /// The leader when the wait ended.
    pub leader: Option<MemberId>,
    /// Time when this member learned of that leader.
    pub leader_since: Instant,
    /// Election timeout.
    pub election: Duration,
}

impl TimedOutWrite {
    /// Returns the error for a write on the member `me`. `connected` returns the time at which the current connection
    /// to a peer was established.
    pub fn timeout(
        &self,
        me: MemberId,
        members: &[Member],
        connected: impl Fn(MemberId) -> Option<Instant>,
    ) -> Error {
        // A leader change early in the wait is the likely cause.
        let until_leader_change = self.leader_since.checked_duration_since(self.since);
        if until_leader_change.is_some_and(|time| time <= 2 * self.election) {
            return Error::TimeoutDueToLeaderFail;
        }

        // If a connection dropped during the wait, the write may have been lost with it.
        let in_touch = |id: MemberId| id == me || connected(id).is_some_and(|at| at <= self.since);
        let stayed_connected = match self.leader {
            Some(leader) if leader == me => {
                let voters: Vec<_> = members.iter().filter(|member| !member.learner).collect();
                let voters_in_touch = voters.iter().filter(|voter| in_touch(voter.id)).count();
                voters_in_touch > voters.len() / 2
            }
            Some(leader) => in_touch(leader),
            None => false,
        };
        if stayed_connected { Error::Timeout } else { Error::TimeoutDueToConnectionLost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);
    const ME: MemberId = MemberId(1);

    fn members() -> Vec<Member> {
        let member = |id| Member { id: MemberId(id), learner: id == 4, ..Member::default() };
        (1..=4).map(member).collect()
    }

    #[test]
    fn a_timeout_of_a_write_sent_just_before_an_election_reports_leader_failure() {
        let elected = Instant::now() + 10 * ELECTION;
        let message = |since| {
            let wait = TimedOutWrite { since, leader: Some(ME), leader_since: elected, election: ELECTION };
            wait.timeout(ME, &members(), |_| Some(since))
        };
        assert_eq!(message(elected - 2 * ELECTION), Error::TimeoutDueToLeaderFail);
        assert_eq!(message(elected - 3 * ELECTION), Error::Timeout);
        assert_eq!(message(elected + ELECTION), Error::Timeout);
    }

    #[test]
    fn a_timeout_while_cut_off_from_the_leader_or_quorum_reports_connection_loss() {
        let elected = Instant::now();
        let since = elected + 10 * ELECTION;
        let message = |leader, connected: &[(u64, Instant)]| {
            let wait = TimedOutWrite {
                since,
                leader: Some(MemberId(leader)),
                leader_since: elected,
                election: ELECTION,
            };
            let at = |id| connected.iter().find(|(other, _)| MemberId(*other) == id).map(|(_, at)| *at);
            wait.timeout(ME, &members(), at)
        };
        assert_eq!(message(2, &[(2, elected)]), Error::Timeout);
        assert_eq!(message(2, &[(3, elected)]), Error::TimeoutDueToConnectionLost);
        assert_eq!(
            message(2, &[(2, since + ELECTION)]),
            Error::TimeoutDueToConnectionLost,
            "reconnected late"
        );
        assert_eq!(message(1, &[(3, elected)]), Error::Timeout);
        assert_eq!(message(1, &[(4, elected)]), Error::TimeoutDueToConnectionLost, "a learner has no vote");
    }
}
