//! Jobs that fail, are overdue, run too long, or have no replica.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::unstable::decode::Process;
use folkmoot_client::unstable::state::{FailureStreak, JobState, OverrunStreak, Ticks};
use folkmoot_client::{Client, Keys, RecipeKind, Result};

use super::tracked::{Departure, Entry, Stopwatch, Tracked, has_elapsed, recorded, run_lookups, time_of};
use super::{Problem, ProblemKind, Round, millis};
use crate::ending::describe_expiry;
use crate::subject::{Subject, SubjectKind};

/// Without a threshold of an operator, a run may last this many periods of its schedule, up to a limit.
const RUN_PERIODS: u32 = 2;
const RUN_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// A single crash is no problem of a job with at most this period, because the next run shows whether it lasts.
const FREQUENT_PERIOD_MAX: Duration = Duration::from_secs(5 * 60);
/// Fewer overruns are no pattern.
const OVERRUNS_MIN: u32 = 3;
/// A last tick that lies this far in the future is no difference between clocks.
const FUTURE_MAX: Duration = Duration::from_secs(10 * 60);
/// The error of a schedule quotes it, and is kept for each job.
const SCHEDULE_ERROR_CHARS_MAX: usize = 200;

/// The source of the problems of jobs.
#[derive(Default)]
pub(super) struct Jobs(Tracked<JobState, History>);

/// The facts about a job that cost a calculation or a request.
#[derive(Clone, Debug, Default)]
struct History {
    /// `Err` says why the schedule cannot be used.
    ticks: Option<Result<Ticks, String>>,
    /// Time between the ticks that follow the last run.
    period: Duration,
    /// The first tick at which a run should have started.
    due_ms: Option<i64>,
    /// Whether the times in the store's history have been considered for `due_ms` and `departure`.
    is_looked_up: bool,
    /// The departure of the last replica.
    departure: Option<Departure>,
}

#[derive(Clone, Copy, Debug)]
struct Thresholds {
    failed: Duration,
    overdue: Duration,
    runs_long: Duration,
    skips_ticks: Duration,
    without_replica: Duration,
}

impl Thresholds {
    fn of(round: &Round<'_>, subject: &Subject, period: Duration) -> Self {
        let threshold = |kind| round.notes.threshold(subject, kind);
        let by_operator = round.notes.custom_threshold(subject, ProblemKind::JobRunsLong);
        let by_schedule = || run_limit(period).max(threshold(ProblemKind::JobRunsLong));
        Self {
            failed: threshold(ProblemKind::JobFailed),
            overdue: threshold(ProblemKind::JobOverdue),
            runs_long: by_operator.unwrap_or_else(by_schedule),
            skips_ticks: threshold(ProblemKind::JobSkipsTicks),
            without_replica: threshold(ProblemKind::JobWithoutReplica),
        }
    }
}

fn run_limit(period: Duration) -> Duration {
    period.saturating_mul(RUN_PERIODS).min(RUN_MAX)
}

impl Jobs {
    /// Updates the cached state, and adds the problems of jobs to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        self.0.refresh(round, SubjectKind::Job, recorded(round, RecipeKind::Job), found).await?;

        let mut lookups = Vec::new();
        for entry in self.0.readable() {
            let job = &entry.state;
            let oldest_replica = job.oldest_replica.as_ref().map(|replica| replica.revision);
            entry.stopwatch.observe(oldest_replica, round.now_ms);

            // A schedule that never fires takes milliseconds to evaluate, and the round must notice its deadline.
            if entry.history.is_none() {
                tokio::task::yield_now().await;
            }
            let history = entry.history.get_or_insert_with(|| History::calculate(job, round.now_ms));

            // A lookup costs requests, so only a job that may have a problem gets one.
            let overdue = round.notes.threshold(&entry.subject, ProblemKind::JobOverdue);
            let is_suspect =
                lacks_replica(job) || overdue_since(job, history, round.now_ms, overdue).is_some();
            if is_suspect && !history.is_looked_up {
                lookups.push(look_up(round.client, entry));
            }
        }
        run_lookups(lookups).await?;

        for Entry { subject, state, history, stopwatch, .. } in self.0.readable() {
            let Some(history) = history else { continue };
            let thresholds = Thresholds::of(round, subject, history.period);
            found.extend(evaluate(subject, state, history, stopwatch, thresholds, round.now_ms));
        }
        self.0.report_faults(found);
        Ok(())
    }

    pub(super) fn skipped_ticks(&mut self) -> BTreeMap<String, u64> {
        let intact = self.0.readable().filter(|entry| entry.state.damage.is_none());
        intact.map(|entry| (entry.subject.name.clone(), entry.state.skipped_total)).collect()
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.0.bytes_held()
    }
}

impl History {
    /// Evaluates the schedule. The tick that is due may still be too early, because the record shows no pause.
    fn calculate(job: &JobState, now_ms: i64) -> Self {
        let shorten = |error: &str| String::from_iter(error.chars().take(SCHEDULE_ERROR_CHARS_MAX));
        let parse = |schedule: &String| match Ticks::parse(schedule, now_ms) {
            Ok(ticks) => Ok(ticks.run_by(job)),
            Err(error) => Err(shorten(error.message())),
        };
        let mut history = Self { ticks: job.schedule.as_ref().map(parse), ..Self::default() };
        let Some(Ok(ticks)) = &history.ticks else { return history };

        let next = ticks.after(job.last.as_ref().map_or(now_ms, |run| run.started_ms));
        let gap_ms = next.and_then(|next| Some(ticks.after(next)?.abs_diff(next)));
        history.period = Duration::from_millis(gap_ms.unwrap_or(0));

        // Without a run, any tick since the start of the replicas is due, and only a lookup shows that start.
        history.due_ms = match busy_until_ms(job) {
            Some(time_ms) => ticks.after(time_ms),
            None => Some(0),
        };
        history
    }
}

/// Returns the time up to which the record explains that no tick has started; `None` before the first run.
fn busy_until_ms(job: &JobState) -> Option<i64> {
    let run = job.last.as_ref()?;
    Some(job.done_ms?.max(run.ended_ms.unwrap_or(run.started_ms)))
}

async fn look_up(client: &Client, entry: &mut Entry<JobState, History>) -> Result<()> {
    let history = entry.history.take().unwrap_or_default();
    let outcome = add_times(client, &entry.subject.name, &entry.state, history, entry.stopwatch).await;
    entry.set_history(outcome)
}

/// Finds when the last replica has left, or else since when the replicas could start a tick.
async fn add_times(
    client: &Client,
    name: &str,
    job: &JobState,
    mut history: History,
    stopwatch: Stopwatch,
) -> Result<History> {
    history.is_looked_up = true;
    if job.oldest_replica.is_none() {
        let replicas = Keys::prefix(JobState::replicas_prefix(name));
        history.departure = Departure::newest(client, replicas, job.revision).await?;
        return Ok(history);
    }

    // A job may skip the ticks that have passed during a pause, a run, or the absence of its replicas.
    let joined_ms = time_of(client, job.oldest_replica.as_ref()).await?.or(stopwatch.start_ms());
    let mut ready_ms = busy_until_ms(job).max(joined_ms);
    for key in JobState::blocking_keys(name) {
        let end = Departure::newest(client, Keys::one(key), job.revision).await?;
        ready_ms = ready_ms.max(end.and_then(|end| end.time_ms));
    }

    if let Some(Ok(ticks)) = &history.ticks {
        history.due_ms = ticks.after(ready_ms.unwrap_or(stopwatch.first_seen_ms));
    }
    Ok(history)
}

fn lacks_replica(job: &JobState) -> bool {
    let exists = job.revision != 0;
    exists && !job.is_paused && job.oldest_replica.is_none()
}

/// Returns whether a replica could start a tick now.
fn is_idle(job: &JobState) -> bool {
    job.oldest_replica.is_some() && !job.is_paused && job.claim_revision.is_none()
}

/// Returns whether the record marks ticks as done that lie far in the future.
fn is_done_in_future(job: &JobState, now_ms: i64) -> bool {
    job.done_ms.is_some_and(|done_ms| done_ms.saturating_sub(now_ms) >= millis(FUTURE_MAX))
}

/// Returns the time of the due tick, if an idle job has not started it within `threshold`.
fn overdue_since(job: &JobState, history: &History, now_ms: i64, threshold: Duration) -> Option<i64> {
    history
        .due_ms
        .filter(|due_ms| is_idle(job) && *due_ms < now_ms && has_elapsed(*due_ms, now_ms, threshold))
}

fn describe_failures(streak: &FailureStreak, runner: Option<&Process>) -> String {
    let place = runner.map(|runner| format!(" on {runner}")).unwrap_or_default();
    let end = match &streak.error {
        Some(error) => format!("failed: {error}"),
        None => "was interrupted, because its replica died or lost the store.".to_owned(),
    };
    match streak.runs {
        0 | 1 => format!("The last run{place} {end}"),
        runs => format!("{runs} runs in a row have failed. The last one{place} {end}"),
    }
}

fn describe_overruns(streak: &OverrunStreak) -> String {
    let seconds = Duration::from_millis(streak.duration_ms.unsigned_abs()).as_secs_f64();
    format!(
        "{} ticks were skipped because runs take longer than the schedule allows. The last slow run took {seconds:.1} s.",
        streak.ticks
    )
}

fn describe_absence(last_replica: Option<&Departure>) -> String {
    match last_replica {
        Some(departure) if departure.is_expiry => {
            describe_expiry("The last replica", departure.expired_token.as_deref()) + "."
        }
        Some(_) => "The last replica has stopped.".to_owned(),
        None => "No replica is alive.".to_owned(),
    }
}

/// Returns the problems of one job.
fn evaluate(
    subject: &Subject,
    job: &JobState,
    history: &History,
    stopwatch: &Stopwatch,
    thresholds: Thresholds,
    now_ms: i64,
) -> Vec<Problem> {
    let mut found = Vec::new();
    // `Tracked::report_faults` reports it.
    if job.damage.is_some() {
        return found;
    }

    let runner = job.last.as_ref().and_then(|run| Process::parse(run.runner.as_bytes()));
    let failed_runner = runner.as_ref().filter(|_| job.has_last_failed);
    let mut report = |kind: ProblemKind, revision, since_ms, cause: String| {
        let departure = history.departure.as_ref().filter(|_| kind == ProblemKind::JobWithoutReplica);
        let token = departure.and_then(|departure| departure.expired_token.as_deref());
        let process = match kind {
            ProblemKind::JobFailed => failed_runner,
            ProblemKind::JobRunsLong => runner.as_ref(),
            _ => None,
        };
        let problem = Problem::new(kind, subject.clone(), revision, since_ms, cause);
        found.push(problem.about_process(process).with_expired_token(token));
    };

    // A pause does not end a running tick.
    if let (Some(claim_revision), Some(run)) = (job.claim_revision, &job.last)
        && has_elapsed(run.started_ms, now_ms, thresholds.runs_long)
    {
        let cause = format!("The run on {} has not ended, so no further tick starts.", run.runner);
        report(ProblemKind::JobRunsLong, claim_revision, Some(run.started_ms), cause);
    }
    if job.is_paused {
        return found;
    }

    if let Some(streak) = &job.failures {
        let is_single_crash = streak.runs == 1 && streak.error.is_none();
        let is_excused = is_single_crash && history.period <= FREQUENT_PERIOD_MAX;
        if !is_excused && has_elapsed(streak.since_ms, now_ms, thresholds.failed) {
            let cause = describe_failures(streak, failed_runner);
            report(ProblemKind::JobFailed, streak.revision, Some(streak.since_ms), cause);
        }
    }

    // Time after the last overrun doesn't count, so a short streak can't age into a problem.
    if let Some(streak) = &job.overruns
        && streak.runs >= OVERRUNS_MIN
        && has_elapsed(streak.since_ms, streak.until_ms, thresholds.skips_ticks)
    {
        // The store may have been restored to an earlier revision.
        let revision = streak.revision.min(job.revision);
        report(ProblemKind::JobSkipsTicks, revision, Some(streak.since_ms), describe_overruns(streak));
    }

    if lacks_replica(job) {
        let departure = history.departure.clone().unwrap_or_default();
        let since_ms = departure.time_ms.or(stopwatch.start_ms());
        // Without a start, the state is reported at once. After a compaction, the horizon applies the threshold.
        if since_ms.is_none_or(|since_ms| has_elapsed(since_ms, now_ms, thresholds.without_replica)) {
            let cause = describe_absence(history.departure.as_ref());
            let revision = departure.revision.max(job.revision);
            report(ProblemKind::JobWithoutReplica, revision, since_ms, cause);
        }
    }

    if let Some(Err(why)) = &history.ticks {
        report(
            ProblemKind::Unchecked,
            job.revision,
            None,
            format!("The schedule cannot be evaluated: {why}"),
        );
    } else if let Some(due_ms) = overdue_since(job, history, now_ms, thresholds.overdue) {
        let cause = "A tick is due, and no replica has started it. The replicas may be frozen or cut off.";
        report(ProblemKind::JobOverdue, job.revision, Some(due_ms), cause.to_owned());
    } else if is_idle(job) && is_done_in_future(job, now_ms) {
        let cause = "The last tick lies in the future, so no tick starts.";
        report(ProblemKind::JobOverdue, job.revision, None, cause.to_owned());
    }
    found
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::state::KeyAt;
    use folkmoot_client::{JobRun, RunState};
    use futures_util::FutureExt as _;
    use proptest::prelude::*;

    use super::ProblemKind::{JobFailed, JobOverdue, JobRunsLong, JobWithoutReplica, Unchecked};
    use super::*;
    use crate::notes::Notes;
    use crate::scope::Scope;

    const MINUTE: i64 = 60_000;
    const HOUR: i64 = 60 * MINUTE;
    const ONE_MINUTE: Duration = Duration::from_secs(60);

    /// Returns a job with a replica, whose run at the time 0 has succeeded after a second.
    fn healthy(schedule: &str) -> JobState {
        let run = JobRun {
            tick_ms: 0,
            attempt: 1,
            runner: "host:1".to_owned(),
            state: RunState::Succeeded,
            error: None,
            started_ms: 0,
            ended_ms: Some(1000),
            skipped: 0,
        };
        JobState {
            revision: 7,
            schedule: Some(schedule.to_owned()),
            oldest_replica: Some(KeyAt::default()),
            last: Some(run),
            done_ms: Some(0),
            ..JobState::default()
        }
    }

    fn problems(
        job: &JobState,
        departure: Option<Departure>,
        now_ms: i64,
    ) -> Vec<(ProblemKind, Option<i64>)> {
        let history = History { departure, ..History::calculate(job, 0) };
        let thresholds = Thresholds {
            failed: Duration::ZERO,
            overdue: ONE_MINUTE,
            runs_long: run_limit(history.period),
            skips_ticks: ONE_MINUTE,
            without_replica: ONE_MINUTE,
        };
        let subject = Subject::new(SubjectKind::Job, "j");
        let found = evaluate(&subject, job, &history, &Stopwatch::default(), thresholds, now_ms);
        found.iter().map(|problem| (problem.kind, problem.since_ms)).collect()
    }

    fn failing(schedule: &str, runs: u32, error: Option<&str>) -> JobState {
        let streak = FailureStreak { since_ms: 5, revision: 3, runs, error: error.map(Into::into) };
        JobState { failures: Some(streak), ..healthy(schedule) }
    }

    #[test]
    fn a_job_is_overdue_after_the_next_tick_in_its_time_zone() {
        // The time 0 is 09:00 in Tokyo.
        for (schedule, due_ms) in
            [("3600s", HOUR), ("0 12 * * * UTC", 12 * HOUR), ("0 12 * * * Asia/Tokyo", 3 * HOUR)]
        {
            let job = healthy(schedule);
            assert_eq!(problems(&job, None, due_ms + MINUTE - 1), [], "{schedule}");
            assert_eq!(problems(&job, None, due_ms + MINUTE), [(JobOverdue, Some(due_ms))], "{schedule}");
        }
        assert_eq!(problems(&healthy("0 12 * * * Mars/Olympus"), None, 0), [(Unchecked, None)]);
    }

    #[test]
    fn a_run_may_last_two_periods_and_at_most_six_hours_and_is_not_overdue_meanwhile() {
        for (schedule, limit_ms) in [("600s", 20 * MINUTE), ("0 0 * * * UTC", 6 * HOUR)] {
            let job = JobState { claim_revision: Some(7), ..healthy(schedule) };
            assert_eq!(problems(&job, None, limit_ms - 1), []);
            assert_eq!(problems(&job, None, limit_ms), [(JobRunsLong, Some(0))]);
        }
    }

    #[test]
    fn overruns_are_a_problem_once_they_have_recurred_for_the_threshold() {
        for (runs, lasted_ms, is_problem) in [(3, MINUTE, true), (2, HOUR, false), (50, MINUTE - 1, false)] {
            let streak =
                OverrunStreak { since_ms: 5, until_ms: 5 + lasted_ms, runs, ..OverrunStreak::default() };
            let job = JobState { overruns: Some(streak), ..healthy("86400s") };
            let expected = is_problem.then_some((ProblemKind::JobSkipsTicks, Some(5)));
            assert_eq!(problems(&job, None, 2 * HOUR), Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_single_crash_is_a_problem_only_of_a_rare_job() {
        let failed = [(JobFailed, Some(5))];
        assert_eq!(problems(&failing("60s", 1, None), None, 10), []);
        assert_eq!(problems(&failing("60s", 2, None), None, 10), failed);
        assert_eq!(problems(&failing("60s", 1, Some("exit 3")), None, 10), failed);
        assert_eq!(problems(&failing("86400s", 1, None), None, 10), failed);
    }

    #[test]
    fn a_missing_replica_has_a_grace_if_its_time_is_known() {
        let job = JobState { oldest_replica: None, ..healthy("1s") };
        let departure = Some(Departure { revision: 9, time_ms: Some(HOUR), ..Departure::default() });
        assert_eq!(problems(&job, departure.clone(), HOUR + MINUTE - 1), []);
        assert_eq!(problems(&job, departure, HOUR + MINUTE), [(JobWithoutReplica, Some(HOUR))]);
        assert_eq!(problems(&job, None, HOUR), [(JobWithoutReplica, None)]);
        assert_eq!(problems(&JobState::default(), None, HOUR), []);
    }

    #[test]
    fn only_the_start_of_the_error_of_a_long_schedule_is_kept() {
        let job = healthy(&"é".repeat(2 * SCHEDULE_ERROR_CHARS_MAX));
        let error = History::calculate(&job, 0).ticks.unwrap().unwrap_err();
        assert_eq!(error.chars().count(), SCHEDULE_ERROR_CHARS_MAX);
    }

    #[tokio::test]
    async fn a_round_can_be_cancelled_before_it_evaluates_a_schedule() {
        let builder = Client::builder().ignore_environment().on_current_runtime();
        let client = builder.endpoints(["127.0.0.1:1"]).connect_lazy().unwrap();
        let round = Round {
            client: &client,
            scope: &Scope::all(),
            notes: &Notes::default(),
            now_ms: 0,
            deadline: tokio::time::Instant::now(),
            revision: 0,
            compact_revision: 0,
            is_unchanged: true,
            quiet_since: 0,
            history_time: None,
            recipes: &[("j".to_owned(), RecipeKind::Job)],
        };
        // A healthy job needs no request, so only the evaluation can suspend the round.
        let mut jobs = Jobs(Tracked::with(SubjectKind::Job, "j", healthy("60s")));
        let mut found = Vec::new();
        assert!(jobs.scan(&round, &mut found).now_or_never().is_none());

        jobs.scan(&round, &mut found).await.unwrap();
        assert!(jobs.scan(&round, &mut found).now_or_never().is_some(), "the evaluation is kept");
    }

    proptest! {
        #[test]
        fn a_paused_job_that_does_not_run_is_no_problem_and_no_stored_time_panics(
            schedule in prop::sample::select(&["10ms", "86400s", "0 3 * * * UTC"][..]),
            times in prop::array::uniform3(prop_oneof![any::<i64>(), Just(i64::MAX), Just(i64::MIN)]),
            has_replica in any::<bool>(),
            is_paused in any::<bool>(),
        ) {
            let mut job = JobState { is_paused, done_ms: Some(times[0]), ..failing(schedule, 2, Some("no")) };
            job.oldest_replica = has_replica.then(KeyAt::default);
            job.last = job.last.map(|run| JobRun { started_ms: times[1], ended_ms: Some(times[2]), ..run });
            prop_assert_eq!(problems(&job, None, HOUR).is_empty(), is_paused);
        }
    }
}
