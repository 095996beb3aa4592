//! A run from its claim to its end: its time limit, the warnings while it lasts, and its result.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::record::{JobKeys, Record, RunState};
use crate::clock::BootInstant;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Is, Put, Txn};
use crate::metrics::meters::{FAILED, INTERRUPTED, SUCCEEDED, Timer};
use crate::outage;
use crate::recipes::claim::shortened;
use crate::recipes::schedule::Schedule;
use crate::recipes::wait_queue::HeldLock;
use crate::recipes::waiter::Waiter;

/// The limit of each run of a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeLimit {
    /// Time from the claim until the work must stop.
    pub run: Duration,
    /// Further time after which work that has not stopped loses its claim.
    pub stop: Duration,
}

/// What it takes to record the end of a run.
#[derive(Clone, Debug)]
struct Attempt {
    record: Record,
    started: BootInstant,
    may_repeat: bool,
}

/// A running tick. A task supervises it until it is dropped, because the work may block the caller's thread.
#[derive(Debug)]
pub(crate) struct Run {
    attempt: Box<Attempt>,
    /// Receives an error at the time limit.
    overdue: watch::Receiver<Option<Error>>,
    /// Dropping it ends the task.
    supervised: watch::Receiver<()>,
    timer: Timer,
}

impl Run {
    /// Starts the task that supervises a claimed run: it warns of passing ticks, and enforces the time limit.
    pub(super) fn start(
        runner: &Waiter,
        record: Record,
        schedule: Schedule,
        limit: Option<TimeLimit>,
        may_repeat: bool,
    ) -> Self {
        let warnings = warn_of_passing_ticks(runner.name.clone(), schedule, record.run.started_ms);
        let attempt = Attempt { record, started: BootInstant::now(), may_repeat };

        let (report_overdue, overdue) = watch::channel(None);
        // This channel carries no value. Dropping the run drops `supervised`, which closes it and ends the task.
        let (supervision, supervised) = watch::channel(());
        let enforcement = enforce(limit, runner.clone(), attempt.clone(), report_overdue);

        runner.session.connections().handle.spawn(async move {
            tokio::select! {
                biased;
                () = supervision.closed() => {}
                _ = futures_util::future::join(warnings, enforcement) => {}
            }
        });
        Self { attempt: Box::new(attempt), overdue, supervised, timer: Timer::job_run(&runner.name) }
    }

    /// Fails after the time limit.
    pub fn check(&self) -> Result<()> {
        match &*self.overdue.borrow() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Waits for the time limit.
    pub fn time_is_up(&self) -> impl Future<Output = Error> + Send + use<> {
        let mut overdue = self.overdue.clone();
        async move {
            let error = overdue.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
            match error {
                Some(error) => error,
                // The channel closed without an error: the run has no limit, or has ended before it.
                None => std::future::pending().await,
            }
        }
    }

    /// Records the end under the fence, and releases the claim.
    pub async fn end(self, held: HeldLock, error: Option<String>) {
        // Work that is stopped may return normally, or with an error that hides the reason.
        let overdue = self.check().err().map(|overdue| overdue.message().to_owned());
        // Ends the supervising task, so that the time limit cannot record a second end.
        drop(self.supervised);

        let outcome = match (&overdue, &error) {
            (Some(_), _) => FAILED,
            // The result cannot be recorded, so the store shows an interrupted run too.
            _ if held.waiter().check().is_err() => INTERRUPTED,
            (None, Some(_)) => FAILED,
            (None, None) => SUCCEEDED,
        };
        self.timer.end(outcome);
        record_end(held, *self.attempt, overdue.or(error)).await;
    }
}

/// Warns of the first tick that passes, and then of the second, the fourth and so on.
async fn warn_of_passing_ticks(name: String, schedule: Schedule, started: i64) {
    let mut previous = started;
    for passed in 1u64.. {
        let Some(tick) = schedule.after(previous) else { return };
        sleep(Duration::from_millis(tick.abs_diff(previous))).await;
        previous = tick;
        if passed.is_power_of_two() {
            let running_for = Duration::from_millis(tick.abs_diff(started));
            tracing::warn!(name, passed, ?running_for, "ticks pass while the job is still running");
        }
    }
}

/// Reports an error to `overdue` at the time limit. If the work has still not ended after `limit.stop`, records the run
/// as failed and releases its claim.
async fn enforce(
    limit: Option<TimeLimit>,
    runner: Waiter,
    attempt: Attempt,
    overdue: watch::Sender<Option<Error>>,
) {
    let Some(limit) = limit else { return };
    sleep(limit.run).await;
    let text = format!("run exceeded its time limit time_limit={:?}", limit.run);
    overdue.send_replace(Some(Error::new(ErrorKind::DeadlineExceeded, &text).with_maybe_applied(false)));

    sleep(limit.stop).await;
    tracing::error!(
        name = runner.name,
        "work ignores its time limit, and only other replicas run ticks until it ends"
    );

    // In a task of its own, so that the end of the work does not cancel the record.
    let error = format!("work did not stop: {text}");
    tokio::spawn(record_end(HeldLock::without_gate(runner), attempt, Some(error)));
}

/// Returns whether an outage can explain the failure of a run that began at `started`.
async fn has_met_outage(runner: &Waiter, started: BootInstant) -> bool {
    if !outage::explains_failure(started) {
        // The work may have given up early, or be a command whose requests this process can't see. A write that
        // changes nothing reveals an outage that still lasts.
        let never = Compare::create_revision(runner.key.clone(), Is::Less, 0);
        let probe = Txn::new().when(never).and_then(Put::new(&runner.key, ""));
        let _ = runner.session.client().commit_idempotent(probe).await;
    }
    outage::explains_failure(started)
}

/// Stores the end of a run and deletes its claim, in one transaction. The run has failed if there is an `error`.
/// Problems are only logged.
async fn record_end(held: HeldLock, attempt: Attempt, error: Option<String>) {
    let Attempt { mut record, started, may_repeat } = attempt;
    let name = held.waiter().name.clone();
    let tick_ms = record.run.tick_ms;
    record.run.state = if error.is_some() { RunState::Failed } else { RunState::Succeeded };
    record.run.error = error.as_deref().map(shortened);
    let ended_ms = held.waiter().session.client().corrected_now_ms();
    record.run.ended_ms = Some(ended_ms);

    // A longer outage would have interrupted the run, and the tick would run again.
    if error.is_some() && may_repeat && Box::pin(has_met_outage(held.waiter(), started)).await {
        record.retry_ms = record.retry_delay_ms().map(|delay_ms| ended_ms + delay_ms);
    }

    let result = Txn::new().and_then(record.put(&JobKeys::of(&name).last));
    match (held.release_with(result, Duration::MAX).await, error) {
        (Ok(response), None) if response.succeeded => {}
        (Ok(response), Some(error)) if response.succeeded && record.retry_ms.is_some() => {
            tracing::warn!(name, tick_ms, error, "job failed during an outage, the tick will run again")
        }
        (Ok(response), Some(error)) if response.succeeded => {
            tracing::error!(name, tick_ms, error, "job failed")
        }
        (Ok(_), error) => tracing::warn!(name, tick_ms, error, "claim was gone at the end of the run"),
        // The session has logged the loss of the tick.
        (Err(error), _) if error.kind() == ErrorKind::SessionLost => {}
        (Err(error), _) => {
            tracing::warn!(name, tick_ms, error = error.as_field(), "end of the run was not recorded")
        }
    }
}
