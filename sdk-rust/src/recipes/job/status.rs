//! The state of a job, as seen from outside its replicas (J-12).

use super::record::{JobKeys, JobRun, RUNS_KEPT, Record};
use crate::client::Client;
use crate::error::Result;
use crate::kv::{Get, Order, SortBy};
use crate::recipes::keys::check_stored_name;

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
    /// [`Conflict`](crate::ErrorKind::Conflict) if other data occupies `NAME/last`.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn job_status(&self, name: &str) -> Result<Option<JobStatus>> {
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
}
