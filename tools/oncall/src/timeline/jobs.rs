//! The events of jobs, and of the dead letters of queues. Performs no I/O.

use std::collections::HashSet;

use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::{DeadLetter, JobKey};
use folkmoot_client::{JobRun, RunState};

use super::event::{Event, EventKind, detail, with_detail};
use super::lookups::Lookups;
use crate::subject::Subject;

const SECOND_MS: i64 = 1000;
const MINUTE_MS: i64 = 60 * SECOND_MS;

/// Returns the names of the jobs whose [`JobKey::Last`] is among the changes of one revision.
pub(super) fn with_changed_record(changes: &[KeyChange]) -> HashSet<&str> {
    let keys = changes.iter().filter_map(|change| JobKey::parse(str::from_utf8(&change.key).ok()?));
    keys.filter(|(_, key)| *key == JobKey::Last).map(|(name, _)| name).collect()
}

/// Returns the event of a change of a job's key. With `changes_record`, its revision also changes [`JobKey::Last`].
pub(super) fn event(
    job: &Subject,
    key: JobKey,
    change: &KeyChange,
    changes_record: bool,
    lookups: &Lookups,
) -> Option<Event> {
    let name = &job.name;
    let is_creation = change.create_revision == change.revision;
    let (kind, text) = match (key, &change.value) {
        (JobKey::Last, Some(value)) => match JobKey::run(value) {
            Ok(Some(run)) if change.previous != change.value => {
                return end_of_run(job, &run, change).or_else(|| skipped_ticks(job, &run, change));
            }
            Ok(None) if is_creation => (EventKind::JobCreated, format!("Job {name} was created")),
            Ok(_) => return None,
            Err(_) => return Some(Event::damaged(change, job)),
        },
        (JobKey::Last, None) => (EventKind::JobDeleted, format!("Job {name} was deleted")),
        (JobKey::Paused, Some(_)) if is_creation => (EventKind::JobPaused, format!("Job {name} was paused")),
        // The deletion of a job also deletes its pause.
        (JobKey::Paused, None) if !changes_record => {
            (EventKind::JobResumed, format!("Job {name} was resumed"))
        }
        (JobKey::Requested, Some(_)) => (EventKind::RunRequested, format!("A run of {job} was requested")),
        (JobKey::RequestedTick(tick_ms), Some(_)) => {
            let tick = jiff::Timestamp::from_millisecond(tick_ms).ok()?;
            (EventKind::RunRequested, format!("A run of {job} was requested for the tick {tick}"))
        }
        // A run that ends with a result writes the record in the revision that deletes its claim.
        (JobKey::Runner, None) if !changes_record => return Some(interrupted(job, change, lookups)),
        _ => return None,
    };
    Some(Event::of(change, kind, job, &text))
}

/// Returns the end of a run; `None` for its start.
fn end_of_run(job: &Subject, run: &JobRun, change: &KeyChange) -> Option<Event> {
    let (kind, verb) = match run.state {
        RunState::Succeeded => (EventKind::RunSucceeded, "succeeded"),
        RunState::Failed => (EventKind::RunFailed, "failed"),
        // The deletion of the claim reports an interruption.
        RunState::Running | RunState::Interrupted => return None,
    };

    let mut text = format!("A run of {job} on {} {verb}", detail(&run.runner));
    if let Some(ended_ms) = run.ended_ms {
        text += &format!(" after {}", duration(ended_ms.saturating_sub(run.started_ms)));
    }
    let text = with_detail(text, run.error.as_deref().unwrap_or_default());

    let event = Event::of(change, kind, job, &text).about(&run.runner);
    Some(Event { is_bad: kind == EventKind::RunFailed, ..event })
}

/// Returns the ticks that were skipped before a run that starts with this change.
fn skipped_ticks(job: &Subject, run: &JobRun, change: &KeyChange) -> Option<Event> {
    let record = change.value.as_ref()?;
    // A replica that stops writes the record of its running tick again.
    if run.skipped == 0 || JobKey::is_stopped(record) {
        return None;
    }

    let earlier_overrun_ms = change.previous.as_ref().and_then(JobKey::last_overrun_ms);
    let is_overrun = JobKey::last_overrun_ms(record) > earlier_overrun_ms;
    let cause =
        if is_overrun { "the previous run took too long" } else { "it was paused, or no replica was ready" };
    let noun = if run.skipped == 1 { "tick" } else { "ticks" };
    let text = format!("Job {} skipped {} {noun}: {cause}", job.name, run.skipped);
    Some(Event { is_bad: is_overrun, ..Event::of(change, EventKind::TicksSkipped, job, &text) })
}

fn interrupted(job: &Subject, deletion: &KeyChange, lookups: &Lookups) -> Event {
    let runner = detail(&String::from_utf8_lossy(deletion.previous.as_deref().unwrap_or_default()));
    let is_stopped = lookups.stopped_runs.contains(&(JobKey::last(&job.name).into(), deletion.revision));
    let cause = match (is_stopped, deletion.revision_meta.is_expiry) {
        (true, _) => "its replica was stopped",
        (false, true) => "its lease expired",
        (false, false) => "",
    };

    let text = with_detail(format!("A run of {job} on {runner} was interrupted"), cause);
    Event { is_bad: !is_stopped, ..Event::of(deletion, EventKind::RunInterrupted, job, &text).about(&runner) }
}

fn duration(time_ms: i64) -> String {
    match time_ms {
        ..SECOND_MS => format!("{} ms", time_ms.max(0)),
        SECOND_MS..MINUTE_MS => format!("{:.1} s", time_ms as f64 / SECOND_MS as f64),
        _ => format!("{:.1} min", time_ms as f64 / MINUTE_MS as f64),
    }
}

/// Returns the event of a change of a dead letter's record.
pub(super) fn dead_letter(queue: &Subject, id: &str, change: &KeyChange) -> Event {
    let Some(value) = &change.value else {
        let text = format!("Dead letter {} of {queue} was retried or deleted", detail(id));
        return Event::of(change, EventKind::DeadLetterRemoved, queue, &text).about(id);
    };

    // The consumer's error is left out: it may quote the message, and events are sent to chats.
    let DeadLetter { attempts } = DeadLetter::decode(value);
    let text = format!("Message {} of {queue} became a dead letter after attempt {attempts}", detail(id));
    Event::of(change, EventKind::DeadLetterAdded, queue, &text).about(id).bad()
}
