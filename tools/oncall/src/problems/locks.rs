//! Locks that are held long while others wait, or for which many wait.
//!
//! A waiter records its lock in the index after some seconds, so other locks cost nothing.

use std::time::Duration;

use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::state::{Admission, LockState};
use folkmoot_client::{RecipeKind, Result};

use super::tracked::{Entry, Stopwatch, Tracked, counted, has_elapsed, recorded, run_lookups, time_of};
use super::{Problem, ProblemKind, Round, has_lasted};
use crate::subject::{Subject, SubjectKind};

/// The source of the problems of locks. The history is `None` if the holder has released the lock since the read.
#[derive(Default)]
pub(super) struct Locks(Tracked<LockState, Option<Times>>);

struct Times {
    admission: Admission,
    /// The queue has been long at least since then.
    long_since_ms: Option<i64>,
}

impl Locks {
    /// Updates the cached state, and adds the problems of locks to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        self.0.refresh(round, SubjectKind::Lock, recorded(round, RecipeKind::Lock), found).await?;

        let mut lookups = Vec::new();
        for entry in self.0.readable() {
            let holder = entry.state.newest_holder.as_ref();
            entry.stopwatch.observe(holder.map(|holder| holder.revision), round.now_ms);
            if entry.state.waiters > 0 && entry.history.is_none() {
                lookups.push(look_up(round, entry));
            }
        }
        run_lookups(lookups).await?;

        for Entry { subject, state, history, stopwatch, .. } in self.0.readable() {
            let Some(Some(Times { admission, long_since_ms })) = history else { continue };
            found.extend(long_queue(round, subject, state, *long_since_ms));

            let threshold = round.notes.threshold(subject, ProblemKind::LockHeldLong);
            let is_compacted = !round.has_history_of(admission.revision);
            found.extend(evaluate(
                subject,
                state,
                admission,
                is_compacted,
                stopwatch,
                threshold,
                round.now_ms,
            ));
        }
        self.0.report_faults(found);
        Ok(())
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.0.bytes_held()
    }
}

async fn look_up(round: &Round<'_>, entry: &mut Entry<LockState, Option<Times>>) -> Result<()> {
    let Some(holder) = &entry.state.newest_holder else { return Ok(()) };
    let read = async {
        let Some(mut admission) = round.client.admission(&entry.subject.name, holder).await? else {
            return Ok(None);
        };
        // After a compaction, the history has only the time at which the holder began to wait.
        if !round.has_history_of(admission.revision) {
            admission.time_ms = None;
        }
        let long_since_ms = time_of(round.client, entry.state.long_since.as_ref()).await?;
        Ok(Some(Times { admission, long_since_ms }))
    };
    let outcome = read.await;
    entry.set_history(outcome)
}

fn long_queue(
    round: &Round<'_>,
    subject: &Subject,
    lock: &LockState,
    since_ms: Option<i64>,
) -> Option<Problem> {
    let kind = ProblemKind::LockQueueLong;
    let revision = lock.long_since.as_ref()?.revision;
    let cause = format!("Its queue has {}.", counted(lock.waiters, "waiter"));
    has_lasted(since_ms, round.notes.threshold(subject, kind), round.now_ms)
        .then(|| Problem::new(kind, subject.clone(), revision, since_ms, cause))
}

/// Returns the problem of one lock. Only the newest holder counts: while a shared lock admits waiters, it is busy.
fn evaluate(
    subject: &Subject,
    lock: &LockState,
    admission: &Admission,
    is_compacted: bool,
    stopwatch: &Stopwatch,
    threshold: Duration,
    now_ms: i64,
) -> Option<Problem> {
    let since_ms = match admission.time_ms {
        // The holder was not admitted before the last round that has seen another one.
        Some(time_ms) => Some(time_ms.max(stopwatch.absent_ms.unwrap_or(time_ms))),
        None => stopwatch.start_ms(),
    };
    // The horizon applies the threshold to a start that is compacted.
    let is_start_lost = is_compacted && since_ms.is_none();
    let is_due = is_start_lost || has_elapsed(since_ms.unwrap_or(stopwatch.first_seen_ms), now_ms, threshold);
    if lock.waiters == 0 || !is_due {
        return None;
    }

    let owner = &admission.owner;
    let holders = match lock.holders {
        0 | 1 => owner.clone(),
        holders => format!("{owner} and {}", counted(holders - 1, "other")),
    };
    let cause = format!("Held by {holders}, with {}.", counted(lock.waiters, "waiter"));
    let problem =
        Problem::new(ProblemKind::LockHeldLong, subject.clone(), admission.revision, since_ms, cause);
    Some(problem.about_process(Process::parse(owner.as_bytes()).as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates a lock with a threshold of 100 ms, after rounds that each have a holder and a time. Returns the start
    /// of its problem.
    fn start(waiters: u64, admitted_ms: Option<i64>, rounds: &[(i64, i64)]) -> Option<Option<i64>> {
        let mut stopwatch = Stopwatch::default();
        for (holder, now_ms) in rounds {
            stopwatch.observe(Some(*holder), *now_ms);
        }

        let subject = Subject::new(SubjectKind::Lock, "l");
        let lock = LockState { holders: 1, waiters, ..LockState::default() };
        let admission = Admission { time_ms: admitted_ms, ..Admission::default() };
        let now_ms = rounds.last().unwrap().1;
        let problem =
            evaluate(&subject, &lock, &admission, false, &stopwatch, Duration::from_millis(100), now_ms);
        problem.map(|problem| problem.since_ms)
    }

    #[test]
    fn a_lock_is_a_problem_only_with_a_waiter_and_after_the_threshold() {
        assert_eq!(start(1, Some(0), &[(1, 100)]), Some(Some(0)));
        assert_eq!(start(1, Some(0), &[(1, 99)]), None);
        assert_eq!(start(0, Some(0), &[(1, 100)]), None);
    }

    #[test]
    fn a_lock_whose_holders_change_is_no_problem_even_if_they_have_waited_long() {
        for admitted_ms in [Some(0), None] {
            assert_eq!(start(9, admitted_ms, &[(1, 500), (2, 550), (3, 600)]), None);
        }
    }

    #[test]
    fn without_times_a_scan_measures_the_holder_itself() {
        assert_eq!(start(1, None, &[(1, 500)]), None);
        assert_eq!(start(1, None, &[(1, 500), (1, 600)]), Some(None));
        assert_eq!(start(1, None, &[(1, 400), (2, 500), (2, 600)]), Some(Some(500)));
    }
}
