//! Decides on a repair from the replies of the other members. Performs no I/O.

use std::collections::BTreeMap;

use folkmoot_core::types::{LogIndex, MemberId, Term};
use folkmoot_core::wal::LogPoint;
use folkmoot_proto::etcdserverpb::damage_status::Repair;

use crate::member::peer::PeerHealth;

/// The replies to one request for the members' health.
pub struct Round {
    pub own_id: MemberId,
    pub own: PeerHealth,
    pub replies: BTreeMap<MemberId, PeerHealth>,
    /// Whether a connected member has not replied. Its release and its claim are then unknown.
    pub lacks_reply: bool,
}

impl Round {
    fn leader(&self) -> Option<(&MemberId, &PeerHealth)> {
        let leaders = self.replies.iter().filter(|(_, health)| health.leader_log_end.is_some());
        leaders.max_by_key(|(_, health)| health.term)
    }

    /// Returns the voters. The leader's list comes first, because a damaged member's own may be out of date.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        let source = self.leader().map_or(&self.own, |(_, health)| health);
        source.voters.iter().copied().map(MemberId)
    }

    pub fn intact_voters(&self) -> impl Iterator<Item = MemberId> {
        self.voters().filter(|id| self.replies.get(id).is_some_and(|health| health.is_intact))
    }

    pub fn has_intact_majority(&self) -> bool {
        self.intact_voters().count() > self.voters().count() / 2
    }

    pub fn has_mixed_versions(&self) -> bool {
        self.replies.values().any(|health| health.release != self.own.release)
    }

    /// Returns why the other members keep a repair from starting.
    pub fn obstacle(&self) -> Option<Repair> {
        if !self.has_intact_majority() {
            Some(Repair::NoMajority)
        } else if self.has_mixed_versions() {
            Some(Repair::MixedVersions)
        } else if self.lacks_reply || self.replies.values().any(|health| health.claims_repair) {
            Some(Repair::Queued)
        } else {
            None
        }
    }

    /// Returns an entry that covers all that this member has promised with its lost log, and the leader of its term.
    ///
    /// A candidate stores its term before it asks for votes. So if all other voters are in the leader's term, this
    /// member has voted for none of them in a later one, and each of its acknowledgements that still counts is in that
    /// leader's log. The end of that log must also be committed, because this member will claim to have it.
    pub fn start_of_new_log(&self, earlier: &Self) -> Option<(LogPoint, MemberId)> {
        let (&leader, before) = earlier.leader()?;
        let term = before.term?;
        let log_end = before.leader_log_end?;

        let is_committed = self
            .leader()
            .is_some_and(|(id, now)| *id == leader && now.term == Some(term) && now.applied >= log_end);
        let is_in_term = |id| self.replies.get(&id).is_some_and(|health| health.term == Some(term));
        let all_follow = self.voters().filter(|id| *id != self.own_id).all(is_in_term);

        let start = LogPoint { index: LogIndex(log_end), term: Term(term) };
        (is_committed && all_follow).then_some((start, leader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 2;
    type Change = fn(&mut Round);

    /// Returns the round of member 1 among five voters, after `change`.
    fn round(change: Change) -> Round {
        let voters = vec![1, 2, 3, 4, 5];
        let own = PeerHealth { is_intact: true, term: Some(7), applied: 90, voters, ..PeerHealth::default() };
        let replies = (2..=5).map(|id| (MemberId(id), own.clone())).collect();
        let mut round = Round { own_id: MemberId(1), own, replies, lacks_reply: false };
        reply(&mut round, LEADER).leader_log_end = Some(90);
        change(&mut round);
        round
    }

    fn reply(round: &mut Round, id: u64) -> &mut PeerHealth {
        round.replies.get_mut(&MemberId(id)).unwrap()
    }

    #[test]
    fn a_repair_needs_an_intact_majority_one_release_and_no_other_repair() {
        let cases: [(Change, Option<Repair>); 7] = [
            (|all| reply(all, 5).is_intact = false, None),
            (|all| (4..=5).for_each(|id| reply(all, id).is_intact = false), Some(Repair::NoMajority)),
            (|all| all.replies.retain(|id, _| id.0 < 4), Some(Repair::NoMajority)),
            (|all| reply(all, LEADER).voters = vec![1, 2], Some(Repair::NoMajority)),
            (|all| reply(all, 5).release = "other".into(), Some(Repair::MixedVersions)),
            (|all| reply(all, 5).claims_repair = true, Some(Repair::Queued)),
            (|all| all.lacks_reply = true, Some(Repair::Queued)),
        ];
        for (number, (change, obstacle)) in cases.into_iter().enumerate() {
            assert_eq!(round(change).obstacle(), obstacle, "case {number}");
        }
    }

    #[test]
    fn a_log_is_replaced_only_if_no_vote_or_entry_can_be_forgotten() {
        let earlier = round(|_| {});
        let busy = round(|all| reply(all, LEADER).leader_log_end = Some(99));
        let start = LogPoint { index: LogIndex(90), term: Term(7) };
        assert_eq!(busy.start_of_new_log(&earlier), Some((start, MemberId(LEADER))));

        let doubts: [(&str, Change); 6] = [
            ("a silent voter", |all| all.replies.retain(|id, _| id.0 != 5)),
            ("a candidate", |all| reply(all, 5).term = Some(8)),
            ("a second lost log", |all| reply(all, 5).term = None),
            ("an unknown voter", |all| reply(all, LEADER).voters.push(6)),
            ("an uncommitted end", |all| reply(all, LEADER).applied = 89),
            ("a new term", |all| all.replies.values_mut().for_each(|health| health.term = Some(8))),
        ];
        for (doubt, change) in doubts {
            assert_eq!(round(change).start_of_new_log(&earlier), None, "{doubt}");
        }
    }
}
