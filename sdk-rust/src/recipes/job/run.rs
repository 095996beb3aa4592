//! A run from its claim to its end: its time limit, the warnings while it lasts, and its result.

use std::time::Duration;

use tokio::time::sleep;

use super::record::{JobKeys, Record, RunState};
use crate::clock::BootInstant;
use crate::error::ErrorKind;
use crate::kv::{Compare, Is, Put, Txn};
use crate::metrics::meters::{FAILED, INTERRUPTED, SUCCEEDED, Timer};
use crate::outage;
use crate::recipes::claim::for_store;
use crate::recipes::retry_delay::RetryDelay;
use crate::recipes::schedule::Schedule;
use crate::recipes::time_limit::{Supervisor, TimeLimit};
use crate::recipes::wait_queue::HeldLock;
use crate::recipes::waiter::Waiter;

/// On a slow link every run seems to meet an outage. The retries must end, or a bug would hold up all later ticks.
const OUTAGE_RETRIES: u32 = 7;

/// Decides which failed runs are retried, and when (J-4).
#[derive(Clone, Copy, Debug)]
pub(super) struct Retries {
    /// Number of retries after any failure.
    pub count: u32,
    /// Whether a failure during an outage has retries of its own.
    pub after_outages: bool,
    pub delay: RetryDelay,
}

/// What it takes to record the end of a run.
#[derive(Clone, Debug)]
struct Attempt {
    record: Record,
    started: BootInstant,
    retries: Retries,
}

/// A running tick.
#[derive(Debug)]
pub(crate) struct Run {
    attempt: Box<Attempt>,
    pub supervisor: Supervisor,
    timer: Timer,
}

impl Run {
    /// Starts the task that supervises a claimed run: it warns of passing ticks, and enforces the time limit.
    pub(super) fn start(
        runner: &Waiter,
        record: Record,
        schedule: Schedule,
        limit: Option<TimeLimit>,
        retries: Retries,
    ) -> Self {
        let warnings = warn_of_passing_ticks(runner.name.clone(), schedule, record.run.started_ms);
        let attempt = Attempt { record, started: BootInstant::now(), retries };

        let stuck = attempt.clone();
        let holder = runner.clone();
        let abandon = move |error| record_end(HeldLock::without_gate(holder), stuck, Some(error));
        let supervisor = Supervisor::start(runner, limit, warnings, abandon);
        Self { attempt: Box::new(attempt), supervisor, timer: Timer::job_run(&runner.name) }
    }

    /// Records the end under the fence, and releases the claim.
    pub async fn end(self, held: HeldLock, error: Option<String>) {
        // Work that is stopped may return normally, or with an error that hides the reason.
        let overdue = self.supervisor.end().err().map(|overdue| overdue.message().to_owned());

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
    let Attempt { mut record, started, retries } = attempt;
    let name = held.waiter().name.clone();
    let tick_ms = record.run.tick_ms;
    record.run.state = if error.is_some() { RunState::Failed } else { RunState::Succeeded };
    record.run.error = error.as_deref().map(for_store);
    let ended_ms = held.waiter().session.client().corrected_now_ms();
    record.run.ended_ms = Some(ended_ms);

    if error.is_some() {
        let number = record.counted_attempt();
        // A longer outage would have interrupted the run, and the tick would run again.
        let is_retried = number <= retries.count
            || (retries.after_outages
                && number <= OUTAGE_RETRIES
                && Box::pin(has_met_outage(held.waiter(), started)).await);
        record.retry_ms = is_retried.then(|| ended_ms + retries.delay.after_ms(number));
    }

    let result = Txn::new().and_then(record.put(&JobKeys::of(&name).last));
    match (held.release_with(result, Duration::MAX).await, error) {
        (Ok(response), None) if response.succeeded => {}
        (Ok(response), Some(error)) if response.succeeded && record.retry_ms.is_some() => {
            tracing::warn!(name, tick_ms, error, "job failed, the tick will run again")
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
