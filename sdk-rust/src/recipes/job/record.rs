//! The keys of a job, and the record of a run.

use serde::{Deserialize, Serialize};

use super::skips::OverrunStreak;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{KeyValue, Keys, Put};

/// Number of runs that a job keeps, including the last one.
pub const RUNS_KEPT: u64 = 20;
/// A runner writes far less. The parser keeps unknown fields, at many times their size.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Clocks differ by less. A run that has ended further in the future was recorded with a wrong one.
const FUTURE_MAX_MS: i64 = 60_000;

/// The keys below the name of a job.
#[derive(Debug)]
pub struct JobKeys {
    /// The record of the last run, or `null` before the first.
    pub last: String,
    /// The time of the job's creation in milliseconds since 1970, until its first run.
    pub created: String,
    /// The claim, on the lease of the runner.
    pub runner: String,
    /// Prefix of the records of earlier runs. They form a ring, so that a run writes only one of them.
    pub runs: String,
    /// Prefix of the replicas.
    pub members: String,
    /// Exists while an operator has paused the job.
    pub paused: String,
    /// Exists from an operator's request for a run until its claim.
    pub requested: String,
    /// Prefix of the requests for given ticks. Each key ends with its tick.
    pub requested_ticks: String,
}

impl JobKeys {
    /// Returns the keys of a job.
    pub fn of(name: &str) -> Self {
        Self {
            last: format!("{name}/last"),
            created: format!("{name}/created"),
            runner: format!("{name}/runner"),
            runs: format!("{name}/runs/"),
            members: format!("{name}/members/"),
            paused: format!("{name}/paused"),
            requested: format!("{name}/requested"),
            requested_ticks: format!("{name}/requested/"),
        }
    }

    /// Returns the range of the requests for given ticks.
    pub fn tick_requests(&self) -> Keys {
        // `:` follows the digits.
        Keys::range(format!("{}0", self.requested_ticks)..format!("{}:", self.requested_ticks))
    }
}

/// The state of a [`JobRun`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    /// The runner holds the claim.
    Running,
    /// The work has returned.
    Succeeded,
    /// The work has returned an error, or has exceeded its time limit.
    Failed,
    /// The runner died, was cancelled or lost the claim. The work may be done in part, or whole.
    Interrupted,
}

/// One run of a job. Times are in milliseconds since 1970, on the runner's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct JobRun {
    /// Scheduled time. For an extra run that an operator has requested, the time of its claim.
    pub tick_ms: i64,
    /// Number of the attempt at this tick, from 1.
    pub attempt: u32,
    /// The replica, as `instance:pid`.
    pub runner: String,
    /// Its state.
    pub state: RunState,
    /// The first 1,000 characters of the work's error, with `***` in place of secrets.
    pub error: Option<String>,
    /// Time of the claim.
    pub started_ms: i64,
    /// Time at which the work ended, if that was recorded.
    pub ended_ms: Option<i64>,
    /// Number of ticks that were skipped just before this run. For a cron expression, counting stops at 1,000.
    #[serde(default)]
    pub skipped: u32,
}

/// The runs that have failed or crashed since the last success.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureStreak {
    /// End of the first one, or its start if it has crashed, in milliseconds since 1970.
    pub since_ms: i64,
    /// Revision of the record of the first one.
    pub revision: i64,
    /// Their number.
    pub runs: u32,
    /// The error of the last one; `None` if it has crashed.
    pub error: Option<String>,
}

/// The JSON of a run in the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The runner's schedule.
    pub schedule: String,
    /// Counts the runs, and selects the place in the ring.
    #[serde(default)]
    pub number: u64,
    /// For a requested run: the time up to which the ticks of the schedule were done before it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done_ms: Option<i64>,
    /// The seconds by which the runner took the schedule's zone to be ahead of UTC, at [`Record::done`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset_s: Option<i32>,
    /// The failures before this run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing: Option<FailureStreak>,
    /// The sum of [`JobRun::skipped`] over all runs of the job.
    #[serde(default)]
    pub skipped_total: u64,
    /// The overruns before this run, unless the job has recovered from them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overruns: Option<OverrunStreak>,
    /// Whether the replica has given up the run because it stops. This distinguishes a deployment from a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// The earlier attempts at this tick that ended with such a stop. They cost no retry.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub stops: u32,
    /// For a failed run that is retried: the time from which its tick may run again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_ms: Option<i64>,
    /// What applications see of it.
    #[serde(flatten)]
    pub run: JobRun,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl Record {
    /// Returns the number of this attempt among those that count towards the retries.
    pub fn counted_attempt(&self) -> u32 {
        self.run.attempt.saturating_sub(self.stops)
    }

    /// Parses a stored record; `None` for `null`, the value before the first run. Fails if the key holds other data.
    pub fn parse(kv: &KeyValue) -> Result<Option<Self>> {
        if kv.value.len() <= RECORD_BYTES_MAX
            && let Ok(record) = serde_json::from_slice(&kv.value)
        {
            return Ok(record);
        }

        let text = "key holds no record of a job, delete it or choose another name";
        Err(Error::new(ErrorKind::Conflict, format!("{text} key={:?}", kv.key_text())))
    }

    /// Returns the time up to which the ticks of the schedule are done.
    pub fn done(&self) -> i64 {
        self.done_ms.unwrap_or(self.run.tick_ms)
    }

    /// Returns when the tick of a failed run may run again; `None` if it isn't retried (J-4).
    pub fn retry_at(&self, now: i64) -> Option<i64> {
        let retry_ms = self.retry_ms.filter(|_| self.run.state == RunState::Failed)?;
        let has_wrong_clock = self.run.ended_ms.is_none_or(|ended_ms| ended_ms > now + FUTURE_MAX_MS);
        Some(if has_wrong_clock { now } else { retry_ms })
    }

    /// Returns the failures up to and including this run. `revision` is that of this record.
    pub fn failures(&self, revision: i64) -> Option<FailureStreak> {
        let JobRun { state, started_ms, ended_ms, error, .. } = &self.run;
        match state {
            RunState::Succeeded => return None,
            // A run that has not ended, or was given up in an orderly stop, neither ends nor extends a streak.
            RunState::Running => return self.failing.clone(),
            RunState::Interrupted if self.is_stopped => return self.failing.clone(),
            RunState::Interrupted | RunState::Failed => {}
        }

        let first =
            FailureStreak { since_ms: ended_ms.unwrap_or(*started_ms), revision, runs: 0, error: None };
        let earlier = self.failing.as_ref().unwrap_or(&first);
        let error = (*state == RunState::Failed).then(|| error.clone().unwrap_or_default());
        Some(FailureStreak { runs: earlier.runs.saturating_add(1), error, ..*earlier })
    }

    /// Returns the record as it stands when its claim is gone.
    pub fn without_claim(mut self) -> Self {
        if self.run.state == RunState::Running {
            self.run.state = RunState::Interrupted;
        }
        self
    }

    /// Returns the write that stores the record.
    pub fn put(&self, key: &str) -> Put {
        Put::new(key, serde_json::to_vec(self).expect("a record consists of numbers and text"))
    }

    /// Returns the put that keeps this record when the next run begins.
    pub fn archive(self, keys: &JobKeys) -> Put {
        // The ring holds all kept runs except the last, which has a key of its own.
        let place = self.number % (RUNS_KEPT - 1);
        self.without_claim().put(&format!("{}{place}", keys.runs))
    }
}
