//! Follows the problems of a cluster over time: when each began, and whether it has outlasted routine maintenance.

use folkmoot_proto::etcdserverpb::ClusterProblem;

use crate::advice::{Advice, Check, FirstStep};
use crate::checks::Cluster;

const ELECTION_MS: i64 = 5_000;
const RESTART_MS: i64 = 30_000;
/// Time in which a new Raft leader saves a backup, and the other members find it.
const FIRST_BACKUP_MS: i64 = 2 * 60_000;
/// Time in which an upgrade or another change reaches all members.
const ROLLOUT_MS: i64 = 60 * 60_000;
/// A problem that returns within this time keeps its start. A member that starts needs a moment to find it again.
const MEMORY_MS: i64 = 60_000;
/// A member that is down again within this time is in a crash loop, which counts as one outage.
const RELAPSE_MS: i64 = 10_000;
/// Most problems in a list, which members send each second. The least urgent ones are left out.
const PROBLEMS_MAX: usize = 200;

impl Check {
    /// Returns for how long routine maintenance may cause this state.
    fn grace_ms(self) -> i64 {
        match self {
            Self::NoQuorum => ELECTION_MS,
            _ if self.is_about_availability() => RESTART_MS,
            Self::Limit | Self::TlsFiles | Self::IssuerKeys => RESTART_MS,
            Self::BackupOld | Self::BackupStandby | Self::Unchecked => FIRST_BACKUP_MS,
            Self::Versions | Self::Settings | Self::BackupSettings | Self::Learner | Self::TwoVoters => {
                ROLLOUT_MS
            }
            _ => 0,
        }
    }

    /// Returns whether a restart causes this state, instead of hiding it.
    fn is_about_availability(self) -> bool {
        matches!(
            self,
            Self::NoQuorum
                | Self::MemberDown
                | Self::DiskStalled
                | Self::MemberStalled
                | Self::CatchingUp
                | Self::PeersDisconnected
        )
    }
}

impl Cluster {
    /// Runs the checks, and continues the lists of problems in the members' statuses. So a problem keeps its start for
    /// as long as any member is running. The result includes problems that are not open.
    ///
    /// `reporter` names the member that has collected the statuses from its peers.
    pub fn track(&self, reporter: &str, now_ms: i64) -> Vec<ClusterProblem> {
        let mut list = Vec::new();
        let mut has_lost_quorum = false;
        for advice in self.advice_from(reporter).iter().filter(|advice| !advice.is_hint()) {
            let problem = advice.to_problem();
            let since_ms = self.start_of(&problem).unwrap_or(now_ms).min(now_ms);
            let has_lasted = now_ms.saturating_sub(since_ms) >= advice.check.grace_ms();

            // A lost quorum comes first, and shows that the members aren't just restarting one by one.
            has_lost_quorum |= advice.check == Check::NoQuorum && has_lasted;
            let open = has_lasted || (has_lost_quorum && advice.check == Check::MemberDown);
            list.push(ClusterProblem { since_ms, seen_ms: now_ms, open, ..problem });
        }

        let mut earlier = Vec::from_iter(self.known_problems());
        earlier.sort_by_key(|problem| std::cmp::Reverse(problem.seen_ms));
        for problem in earlier {
            if !list.iter().any(|listed| is_same(listed, problem)) {
                list.extend(self.carry_over(problem, now_ms));
            }
        }

        list.sort_by_cached_key(|problem| (!problem.open, Check::of(problem)));
        list.truncate(PROBLEMS_MAX);
        list
    }

    /// Returns the problems of a cluster whose members don't track them, as in etcd. They have no start, so the states
    /// of a rollout are left out. So is `unchecked`, because nobody can make etcd report more.
    pub fn untracked_problems(&self) -> Vec<ClusterProblem> {
        let mut all = self.advice();
        all.retain(|advice| !advice.is_hint() && advice.check.grace_ms() <= RESTART_MS);
        all.iter().map(Advice::to_problem).collect()
    }

    /// Returns advice as a problem, with its start if a member knows that.
    pub fn dated(&self, advice: &Advice) -> ClusterProblem {
        let problem = advice.to_problem();
        ClusterProblem { since_ms: self.start_of(&problem).unwrap_or(0), ..problem }
    }

    /// Returns the advice that one member can give. It can't tell whether the others are down, or work without it.
    fn advice_from(&self, reporter: &str) -> Vec<Advice> {
        let mut all = self.advice();
        if !self.has_majority(|voter| voter.status().is_ok())
            && let Some(advice) = all.iter_mut().find(|advice| advice.check == Check::NoQuorum)
        {
            let problem = format!(
                "{reporter} cannot reach a majority of the voters: run folkmoot inspect to see whether they are down, \
                 or {reporter} is cut off from them"
            );
            *advice = Advice::new(Check::NoQuorum, problem, FirstStep::Inspect);
        }
        all
    }

    /// Returns what remains of a problem that the checks no longer find.
    fn carry_over(&self, problem: &ClusterProblem, now_ms: i64) -> Option<ClusterProblem> {
        let check = Check::of(problem);
        let absent_ms = now_ms.saturating_sub(problem.seen_ms);
        if check == Check::MemberDown {
            // A member that is isolated, or in its first round, takes all others for down.
            let is_confirmed = problem.seen_ms > problem.since_ms
                && self.leader()?.diagnostics()?.problems.contains(problem);
            return (is_confirmed && absent_ms < RELAPSE_MS)
                .then(|| ClusterProblem { open: false, ..problem.clone() });
        }

        let had_lasted = problem.seen_ms.saturating_sub(problem.since_ms) >= check.grace_ms();
        if check.is_about_availability() || !had_lasted {
            return None;
        }

        // A member's silence is no evidence that its problem has ended, but the remedy may no longer be safe.
        let is_silent =
            self.members.iter().any(|member| member.status().is_err() && member.label() == problem.member);
        if problem.open && is_silent {
            return Some(ClusterProblem { seen_ms: now_ms, remedy: String::new(), ..problem.clone() });
        }
        (absent_ms < MEMORY_MS).then(|| ClusterProblem { open: false, ..problem.clone() })
    }

    fn start_of(&self, problem: &ClusterProblem) -> Option<i64> {
        self.known_problems().filter(|known| is_same(known, problem)).map(|known| known.since_ms).min()
    }

    fn known_problems(&self) -> impl Iterator<Item = &ClusterProblem> {
        self.diagnostics().flat_map(|(_, diagnostics)| diagnostics.problems.iter().take(PROBLEMS_MAX))
    }
}

fn is_same(one: &ClusterProblem, other: &ClusterProblem) -> bool {
    one.check == other.check && one.member == other.member && one.item == other.item
}
