//! Scheduled jobs and their runs.

use folkmoot_admin::jobs;
use folkmoot_client::unstable::jobs::JobStatus;
use folkmoot_client::{RecipeKind, ticks_after};
use serde::Deserialize;
use serde_json::{Value, json};

use super::states::{Filter, Names, States};
use super::{now_ms, short};
use crate::caller::Caller;
use crate::error::Result;

/// A longer text in the place of a schedule is not parsed.
const SCHEDULE_BYTES_MAX: usize = 1024;

/// Returns the first tick after a time, for a schedule as a job stores it: a cron expression ends with its time zone.
fn next_tick(schedule: &str, after_ms: i64) -> Option<i64> {
    if schedule.len() > SCHEDULE_BYTES_MAX {
        return None;
    }
    let in_zone =
        schedule.rsplit_once(' ').and_then(|(cron, zone)| ticks_after(cron, Some(zone), after_ms).ok());
    in_zone.or_else(|| ticks_after(schedule, None, after_ms).ok())?.next()
}

pub(super) fn describe(JobStatus { schedule, replicas, is_paused, is_requested, runs }: JobStatus) -> Value {
    let next_ms = schedule.as_deref().and_then(|schedule| next_tick(schedule, now_ms()));
    json!({
        "schedule": schedule.map(|schedule| short(schedule.as_bytes())), "next_ms": next_ms,
        "replicas": replicas, "is_paused": is_paused, "is_requested": is_requested, "runs": runs,
    })
}

/// Returns the jobs, each with its last run.
pub async fn list(caller: &Caller, filter: Filter) -> Result<States> {
    let store = &caller.store()?;
    let read = |name: String| async move {
        let Some(mut job) = store.job_status(&name).await? else { return Ok(Value::Null) };
        job.runs.truncate(1);
        // The list shows no errors.
        job.runs.iter_mut().for_each(|run| run.error = None);
        Ok(describe(job))
    };
    Names::of_recipes(store, &filter, RecipeKind::Job).await?.states(read).await
}

#[derive(Deserialize)]
pub struct Get {
    name: String,
}

/// Returns a job with all kept runs. Its `state` is null if there is no such job.
pub async fn get(caller: &Caller, Get { name }: Get) -> Result<Value> {
    let job = caller.store()?.job_status(&name).await?;
    Ok(json!({ "state": job.map(describe) }))
}

#[derive(Deserialize)]
pub struct Change {
    name: String,
    action: Action,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Run,
    Pause,
    Resume,
    Delete,
}

pub async fn change(caller: &Caller, Change { name, action }: Change) -> Result<()> {
    let store = caller.store()?;
    match action {
        Action::Run => jobs::request_run(&store, &name).await?,
        Action::Pause => jobs::pause(&store, &name).await?,
        Action::Resume => jobs::resume(&store, &name).await?,
        Action::Delete => jobs::delete(&store, &name).await?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_tick_follows_a_stored_schedule_in_its_time_zone() {
        const MINUTE: i64 = 60_000;
        for (schedule, expected) in [
            ("5400s", Some(90 * MINUTE)),
            ("0 2 * * * UTC", Some(120 * MINUTE)),
            ("0 2 * * * Europe/Berlin", Some(60 * MINUTE)),
            ("no schedule", None),
        ] {
            assert_eq!(next_tick(schedule, 0), expected, "{schedule}");
        }
    }
}
