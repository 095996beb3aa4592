//! Groups whose partitions have no owner.

use std::time::Duration;

use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::state::ShardsState;
use folkmoot_client::{Client, Keys, RecipeKind, Result};

use super::tracked::{
    Departure, Entry, Stopwatch, Tracked, changed_keys, counted, has_elapsed, recorded, run_lookups, time_of,
    visit_deletions,
};
use super::{Problem, ProblemKind, Round};
use crate::ending::{describe_expiry, with_process};
use crate::subject::{Subject, SubjectKind};

/// The source of the problems of groups.
#[derive(Default)]
pub(super) struct Shards(Tracked<ShardsState, Vacancy>);

/// The change since which partitions have no owner.
#[derive(Clone, Debug)]
enum Vacancy {
    /// The group is empty, and its last member has left in order, or in a way that the history does not show.
    Retired,
    /// The partitions were moving while they were read.
    Moving,
    /// The lease of the last member has expired. Its process is known if it owned a partition.
    Crashed(Departure, Option<Process>),
    /// The group has members, and they do not claim a partition.
    Unclaimed { revision: i64, time_ms: Option<i64> },
}

impl Shards {
    /// Updates the cached state, and adds the problems of shards to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        self.0.refresh(round, SubjectKind::Shards, recorded(round, RecipeKind::Shards), found).await?;

        let mut lookups = Vec::new();
        for entry in self.0.readable() {
            let group = &entry.state;
            // Any other number of owners is progress.
            let condition = (unowned(group) > 0).then_some(group.owned.cast_signed());
            entry.stopwatch.observe(condition, round.now_ms);

            let is_suspect = group.members == 0 || unowned(group) > 0;
            if is_suspect && matches!(entry.history, None | Some(Vacancy::Moving)) {
                lookups.push(look_up(round, entry));
            }
        }
        run_lookups(lookups).await?;

        for Entry { subject, state, history, stopwatch, .. } in self.0.readable() {
            let Some(vacancy) = history else { continue };
            if matches!(vacancy, Vacancy::Crashed(last, _) if !round.has_history_of(last.revision)) {
                continue;
            }
            let threshold = round.notes.threshold(subject, ProblemKind::PartitionsUnowned);
            found.extend(evaluate(subject, state, vacancy, stopwatch, threshold, round.now_ms));
        }
        self.0.report_faults(found);
        Ok(())
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.0.bytes_held()
    }
}

fn unowned(group: &ShardsState) -> u64 {
    u64::from(group.partitions).saturating_sub(group.owned)
}

async fn look_up(round: &Round<'_>, entry: &mut Entry<ShardsState, Vacancy>) -> Result<()> {
    let outcome = find_vacancy(round, &entry.subject.name, &entry.state, entry.revision).await;
    entry.set_history(outcome)
}

/// Finds the oldest vacancy of a group that was read at `read_revision`.
async fn find_vacancy(
    round: &Round<'_>,
    name: &str,
    group: &ShardsState,
    read_revision: i64,
) -> Result<Vacancy> {
    let client = round.client;
    let Some(oldest_member) = &group.oldest_member else {
        let members = Keys::prefix(ShardsState::members_prefix(name));
        let from_revision = 0;
        let last_member = Departure::newest(client, members, from_revision).await?;
        let Some(crash) = last_member.filter(|departure| departure.is_expiry) else {
            return Ok(Vacancy::Retired);
        };
        let process = owner_lost_at(client, name, crash.revision).await?;
        return Ok(Vacancy::Crashed(crash, process));
    };

    let partitions = [Keys::prefix(ShardsState::partitions_prefix(name))];
    let mut releases = Vec::new();
    let visit = |deletion: KeyChange| releases.push(Departure::of(&deletion));
    let only_newest = false;
    visit_deletions(client, partitions[0].clone(), oldest_member.revision, only_newest, visit).await?;

    // If a release explains each unowned partition, the vacancy has begun with the oldest one.
    if releases.len() as u64 >= unowned(group)
        && let Some(oldest) = releases.iter().min()
    {
        return Ok(Vacancy::Unclaimed { revision: oldest.revision, time_ms: oldest.time_ms });
    }

    // A partition without a release was never claimed by these members, or has been claimed since the read.
    let changed = changed_keys(client, &partitions, read_revision, read_revision + 1).await?;
    if changed.is_some_and(|keys| !keys.is_empty()) {
        return Ok(Vacancy::Moving);
    }

    // A compaction may have removed the release, and the start is then unknown.
    let is_complete = round.has_history_of(oldest_member.revision);
    let time_ms = if is_complete { time_of(client, Some(oldest_member)).await? } else { None };
    Ok(Vacancy::Unclaimed { revision: oldest_member.revision, time_ms })
}

/// Returns the process whose partitions were deleted at `revision`. A member's own key doesn't name it.
async fn owner_lost_at(client: &Client, name: &str, revision: i64) -> Result<Option<Process>> {
    let partitions = Keys::prefix(ShardsState::partitions_prefix(name));
    let mut owner = None;
    let visit = |deletion: KeyChange| {
        if deletion.revision == revision {
            owner = deletion.previous.and_then(|value| Process::parse(&value));
        }
    };
    let only_newest = true;
    visit_deletions(client, partitions, revision, only_newest, visit).await?;
    Ok(owner)
}

/// Returns the problem of one group.
fn evaluate(
    subject: &Subject,
    group: &ShardsState,
    vacancy: &Vacancy,
    stopwatch: &Stopwatch,
    threshold: Duration,
    now_ms: i64,
) -> Option<Problem> {
    let new_problem = |revision, since_ms, cause: String| {
        Problem::new(ProblemKind::PartitionsUnowned, subject.clone(), revision, since_ms, cause)
    };
    let problem = match vacancy {
        Vacancy::Retired | Vacancy::Moving => return None,
        Vacancy::Crashed(Departure { revision, time_ms, expired_token, .. }, process) => {
            let token = expired_token.as_deref();
            let member = with_process("The last member", process.as_ref());
            let problem = new_problem(*revision, *time_ms, describe_expiry(&member, token) + ".");
            problem.with_expired_token(token).about_process(process.as_ref())
        }
        Vacancy::Unclaimed { revision, time_ms } => {
            let cause = format!(
                "No owner for {} of {}, although the group has {}.",
                unowned(group),
                counted(group.partitions.into(), "partition"),
                counted(group.members, "member"),
            );
            new_problem(*revision, time_ms.or(stopwatch.start_ms()), cause)
        }
    };

    let is_rebalancing = problem.since_ms.is_some_and(|since_ms| !has_elapsed(since_ms, now_ms, threshold));
    (!is_rebalancing).then_some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_or_an_unclaimed_partition_is_a_problem_after_the_grace_and_an_orderly_end_never() {
        let expiry = Departure { revision: 5, time_ms: Some(0), is_expiry: true, expired_token: None };
        let crash = Vacancy::Crashed(expiry, None);
        let unclaimed = |time_ms| Vacancy::Unclaimed { revision: 5, time_ms };
        let cases = [
            (crash.clone(), 99, false),
            (crash, 100, true),
            (unclaimed(Some(0)), 99, false),
            (unclaimed(Some(0)), 100, true),
            (unclaimed(None), 0, true),
            (Vacancy::Retired, 100, false),
            (Vacancy::Moving, 100, false),
        ];

        let subject = Subject::new(SubjectKind::Shards, "g");
        let group = ShardsState { members: 2, partitions: 8, owned: 4, ..ShardsState::default() };
        for (vacancy, now_ms, is_problem) in cases {
            let problem = evaluate(
                &subject,
                &group,
                &vacancy,
                &Stopwatch::default(),
                Duration::from_millis(100),
                now_ms,
            );
            assert_eq!(problem.is_some(), is_problem, "{vacancy:?} {now_ms}");
        }
    }
}
