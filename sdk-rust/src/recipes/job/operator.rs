//! The calls that inspect and steer a job from outside its replicas (J-12, J-13).

use jiff::Timestamp;

use super::record::{JobKeys, JobRun, RUNS_KEPT, Record};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Keys, Order, SortBy, Txn};
use crate::recipes::catalog::RecipeKind;
use crate::recipes::keys::check_stored_name;
use crate::recipes::schedule::Schedule;

/// The state of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobStatus {
    /// The schedule of the oldest replica, or else that of the last run. A cron expression ends with its time zone.
    pub schedule: Option<String>,
    /// Number of live replicas.
    pub replicas: u64,
    /// Whether an operator has paused the job.
    pub is_paused: bool,
    /// Whether a requested run waits for a replica.
    pub is_requested: bool,
    /// Up to 20 runs, the newest first.
    pub runs: Vec<JobRun>,
}

impl Client {
    /// Returns the newest run of a job, or `None` before the first.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn last_run(&self, name: &str) -> Result<Option<JobRun>> {
        Ok(self.job_status(name).await?.and_then(|job| job.runs.into_iter().next()))
    }

    /// Returns the state of a job, or `None` if no replica has ever started it.
    ///
    /// # Errors
    /// [`Conflict`](ErrorKind::Conflict) if other data occupies `NAME/last`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn job_status(&self, name: &str) -> Result<Option<JobStatus>> {
        check_stored_name(name)?;
        let keys = JobKeys::of(name);
        let tick_requests = keys.tick_requests();
        let [last, runner, earlier, members, paused, requested, requested_ticks] = self
            .get_together([
                Get::new(keys.last),
                Get::new(keys.runner),
                Get::prefix(keys.runs).sort(SortBy::Mod, Order::Descending).limit(RUNS_KEPT as i64 - 1),
                Get::prefix(keys.members).sort(SortBy::Create, Order::Ascending).limit(1),
                Get::new(keys.paused),
                Get::new(keys.requested),
                Get::new(tick_requests).count_only(),
            ])
            .await?;

        let Some(last) = last.first() else { return Ok(None) };
        let mut last = Record::parse(last)?;
        // A run that is recorded as running, but has no claim, was interrupted.
        if runner.count == 0 {
            last = last.map(Record::without_claim);
        }
        let schedule = match members.first() {
            Some(oldest) => Some(oldest.value_text().into_owned()),
            None => last.as_ref().map(|last| last.schedule.clone()),
        };
        let earlier = earlier.kvs.iter().filter_map(|kv| Record::parse(kv).ok()?);

        Ok(Some(JobStatus {
            schedule,
            replicas: members.count.unsigned_abs(),
            is_paused: paused.count > 0,
            is_requested: requested.count + requested_ticks.count > 0,
            runs: last.into_iter().chain(earlier).map(|record| record.run).collect(),
        }))
    }

    /// Lets no further tick of a job start until [`Client::resume_job`]. A running tick continues.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such job.
    pub async fn pause_job(&self, name: &str) -> Result<()> {
        self.existing_job(name).await?;
        self.put(JobKeys::of(name).paused, self.process()).await.map(drop)
    }

    /// Ends a pause. The ticks of the pause count as [missed](crate::MissedTicks).
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such job.
    pub async fn resume_job(&self, name: &str) -> Result<()> {
        self.existing_job(name).await?;
        self.delete(Delete::new(JobKeys::of(name).paused)).await.map(drop)
    }

    /// Requests one extra run, also of a paused job. It starts after a running tick. Waiting requests count as one.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such job;
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it has no replica.
    pub async fn request_run(&self, name: &str) -> Result<()> {
        self.job_with_replica(name).await?;
        self.put(JobKeys::of(name).requested, self.process()).await.map(drop)
    }

    /// As [`Client::request_run`], but runs a past tick again. Requests for different ticks all run, the earliest first.
    ///
    /// # Errors
    /// Also [`InvalidArgument`](ErrorKind::InvalidArgument) if `tick_ms` is in the future, or is neither a tick of the
    /// schedule nor that of a kept run; `FailedPrecondition` if the job has neither run nor skipped it yet.
    pub async fn request_tick(&self, name: &str, tick_ms: i64) -> Result<()> {
        let keys = JobKeys::of(name);
        let job = self.job_with_replica(name).await?;
        if !job.runs.iter().any(|run| run.tick_ms == tick_ms) {
            let now_ms = self.checked_now_ms(keys.last.as_bytes()).await?;
            check_past_tick(&job.schedule.unwrap_or_default(), tick_ms, now_ms)?;

            let [last, created] =
                self.get_together([Get::new(&*keys.last), Get::new(&*keys.created)]).await?;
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
        self.put(format!("{}{tick_ms}", keys.requested_ticks), self.process()).await.map(drop)
    }

    /// Deletes the runs of a retired job, and its name from [`Client::recipes`].
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such job;
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it still has a replica.
    pub async fn delete_job(&self, name: &str) -> Result<()> {
        self.existing_job(name).await?;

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
        if !self.commit(txn).await?.succeeded {
            let text = format!("job still has replicas, stop them first name={name:?}");
            return Err(Error::new(ErrorKind::FailedPrecondition, text));
        }

        // A record that the user may not delete names no job, and is harmless.
        let _ = self.delete(Delete::new(RecipeKind::Job.key(name))).await;
        Ok(())
    }

    async fn job_with_replica(&self, name: &str) -> Result<JobStatus> {
        let job = self.existing_job(name).await?;
        if job.replicas == 0 {
            let text = format!("job has no replica that could run it, start one first name={name:?}");
            return Err(Error::new(ErrorKind::FailedPrecondition, text));
        }
        Ok(job)
    }

    /// Returns the state of a job, or fails with `NotFound`.
    async fn existing_job(&self, name: &str) -> Result<JobStatus> {
        let missing =
            || Error::new(ErrorKind::NotFound, format!("job not found, check its name name={name:?}"));
        self.job_status(name).await?.ok_or_else(missing)
    }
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
