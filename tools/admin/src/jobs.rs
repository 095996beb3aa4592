//! Steers a job from outside its replicas (J-12, J-13).

use folkmoot_client::unstable::jobs::{JobKeys, JobStatus, RUNS_KEPT, Record, Schedule};
use folkmoot_client::{Client, Compare, Delete, Error, ErrorKind, Get, Keys, RecipeKind, Result, Txn};
use jiff::Timestamp;

/// Lets no further tick of a job start until [`resume`]. A running tick continues.
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such job.
pub async fn pause(client: &Client, name: &str) -> Result<()> {
    existing(client, name).await?;
    client.put(JobKeys::of(name).paused, client.process()).await.map(drop)
}

/// Ends a pause. The ticks of the pause count as [missed](folkmoot_client::MissedTicks).
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such job.
pub async fn resume(client: &Client, name: &str) -> Result<()> {
    existing(client, name).await?;
    client.delete(Delete::new(JobKeys::of(name).paused)).await.map(drop)
}

/// Requests one extra run, also of a paused job. It starts after a running tick. Waiting requests count as one.
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such job;
/// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it has no replica.
pub async fn request_run(client: &Client, name: &str) -> Result<()> {
    with_replica(client, name).await?;
    client.put(JobKeys::of(name).requested, client.process()).await.map(drop)
}

/// As [`request_run`], but runs a past tick again. Requests for different ticks all run, the earliest first.
///
/// # Errors
/// Also [`InvalidArgument`](ErrorKind::InvalidArgument) if `tick_ms` is in the future, or is neither a tick of the
/// schedule nor that of a kept run; `FailedPrecondition` if the job has neither run nor skipped it yet.
pub async fn request_tick(client: &Client, name: &str, tick_ms: i64) -> Result<()> {
    let keys = JobKeys::of(name);
    let job = with_replica(client, name).await?;
    if !job.runs.iter().any(|run| run.tick_ms == tick_ms) {
        let now_ms = client.checked_now_ms(keys.last.as_bytes()).await?;
        check_past_tick(&job.schedule.unwrap_or_default(), tick_ms, now_ms)?;

        let [last, created] = client.get_together([Get::new(&*keys.last), Get::new(&*keys.created)]).await?;
        let done_ms = match last.first().map(Record::parse).transpose()?.flatten() {
            Some(last) => Some(last.done()),
            None => created.first().and_then(|created| created.value_text().parse().ok()),
        };
        if done_ms.is_some_and(|done_ms| tick_ms > done_ms) {
            let text = "job hasn't reached this tick yet, and might run it twice; resume it if it's paused, and \
                        ask again if its next run skips the tick";
            return Err(Error::new(ErrorKind::FailedPrecondition, text));
        }
    }
    client.put(format!("{}{tick_ms}", keys.requested_ticks), client.process()).await.map(drop)
}

/// Deletes the runs of a retired job, and its name from [`Client::recipes`].
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such job;
/// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it still has a replica.
pub async fn delete(client: &Client, name: &str) -> Result<()> {
    existing(client, name).await?;

    let keys = JobKeys::of(name);
    // Each key is named, because another recipe may lie below this one.
    // The ring holds all kept runs except the last.
    let runs = (0..RUNS_KEPT - 1).map(|place| format!("{}{place}", keys.runs));
    let delete_requests = Delete::new(keys.tick_requests());
    let job_keys = runs.chain([keys.last, keys.created, keys.paused, keys.requested]);

    let mut txn = Txn::new().when(Compare::absent(Keys::prefix(keys.members))).and_then(delete_requests);
    for key in job_keys {
        txn = txn.and_then(Delete::new(key));
    }
    if !client.commit(txn).await?.succeeded {
        let text = format!("job still has replicas, stop them first name={name:?}");
        return Err(Error::new(ErrorKind::FailedPrecondition, text));
    }

    // A record that the user may not delete names no job, and is harmless.
    let _ = client.delete(Delete::new(RecipeKind::Job.key(name))).await;
    Ok(())
}

async fn with_replica(client: &Client, name: &str) -> Result<JobStatus> {
    let job = existing(client, name).await?;
    if job.replicas == 0 {
        let text = format!("job has no replica that could run it, start one first name={name:?}");
        return Err(Error::new(ErrorKind::FailedPrecondition, text));
    }
    Ok(job)
}

/// Returns the state of a job, or fails with `NotFound`.
async fn existing(client: &Client, name: &str) -> Result<JobStatus> {
    let missing = || Error::new(ErrorKind::NotFound, format!("job not found, check its name name={name:?}"));
    client.job_status(name).await?.ok_or_else(missing)
}

/// Fails unless `time_ms` is a past tick of a stored schedule. The error names the ticks around it.
fn check_past_tick(schedule: &str, time_ms: i64, now_ms: i64) -> Result<()> {
    let show = |time_ms: Option<i64>| {
        let time = time_ms.and_then(|time_ms| Timestamp::from_millisecond(time_ms).ok());
        time.map_or("none".to_owned(), |time| time.to_string())
    };
    let time = show(Some(time_ms));
    if !(0..=now_ms).contains(&time_ms) {
        return Err(Error::invalid(format!("only a tick between 1970 and now can run again time={time}")));
    }

    let ticks = Schedule::parse_stored(schedule, now_ms)?;
    if ticks.until(time_ms) == Some(time_ms) {
        return Ok(());
    }
    let previous = show(ticks.until(time_ms));
    let next = show(ticks.after(time_ms));
    let text = "time is not a tick of the job, choose one and mind its time zone";
    Err(Error::invalid(format!("{text} time={time} schedule={schedule:?} previous={previous} next={next}")))
}
