//! The summary of a job, for the list of problems.

pub use super::record::FailureStreak;
use super::record::{JobKeys, JobRun, Record, RunState};
pub use super::skips::OverrunStreak;
use crate::error::Result;
use crate::kv::{Get, GetResponse, Order, SortBy};
use crate::recipes::schedule::Schedule;
use crate::recipes::state::{KeyAt, RecipeState, exactly, excerpt, key_bytes};

/// A longer value is no schedule.
const SCHEDULE_BYTES_MAX: usize = 2048;

/// The parsed schedule of a job.
#[derive(Clone, Debug)]
pub struct Ticks(Schedule);

impl Ticks {
    /// Parses a schedule as replicas store it.
    pub fn parse(stored: &str, now_ms: i64) -> Result<Self> {
        Schedule::parse_stored(stored, now_ms).map(Self)
    }

    /// Follows the last runner of `job`, if its rules for the time zone differ from this machine's.
    pub fn run_by(self, job: &JobState) -> Self {
        match job.done_ms.zip(job.offset_s) {
            Some((done_ms, offset)) => Self(self.0.seen_with(done_ms, offset)),
            None => self,
        }
    }

    /// Returns the first tick after a time, both in milliseconds since 1970. An earlier time counts as 1970.
    pub fn after(&self, time_ms: i64) -> Option<i64> {
        self.0.after(time_ms.max(0))
    }
}

/// The summary of a job.
#[derive(Clone, Debug, Default)]
pub struct JobState {
    /// Revision of the record of the last run; 0 if no replica has started the job, or it was deleted.
    pub revision: i64,
    /// The schedule of the oldest replica, or else that of the last run.
    pub schedule: Option<String>,
    /// The creation of the key of the oldest replica; `None` without a replica.
    pub oldest_replica: Option<KeyAt>,
    /// Whether an operator has paused the job.
    pub is_paused: bool,
    /// Create revision of the claim of the running tick.
    pub claim_revision: Option<i64>,
    /// The last run, without its error.
    pub last: Option<JobRun>,
    /// Time up to which the ticks are done; `None` before the first run.
    pub done_ms: Option<i64>,
    /// The seconds by which the last runner took the zone of `schedule` to be ahead of UTC at that time.
    pub offset_s: Option<i32>,
    /// The failures since the last success, including the last run.
    pub failures: Option<FailureStreak>,
    /// Whether the last run is the newest of those failures.
    pub has_last_failed: bool,
    /// The overruns before the last run, if that had the current schedule.
    pub overruns: Option<OverrunStreak>,
    /// Number of ticks that the job has ever skipped.
    pub skipped_total: u64,
    /// The record of the last run or the key of the oldest replica, if it holds other data.
    pub damage: Option<KeyAt>,
}

impl JobState {
    /// Returns the prefix of the keys of the replicas.
    pub fn replicas_prefix(name: &str) -> String {
        JobKeys::of(name).members
    }

    /// Returns the keys that let no tick start while they exist.
    pub fn blocking_keys(name: &str) -> [String; 2] {
        let keys = JobKeys::of(name);
        [keys.paused, keys.runner]
    }

    fn add_record(&mut self, record: Record) {
        let mut record = if self.claim_revision.is_some() { record } else { record.without_claim() };

        self.failures = record.failures(self.revision).map(|streak| FailureStreak {
            // The store may have been restored to an earlier revision.
            revision: streak.revision.min(self.revision),
            error: streak.error.as_deref().map(excerpt),
            ..streak
        });
        self.has_last_failed = match record.run.state {
            RunState::Failed => true,
            RunState::Interrupted => !record.is_stopped,
            RunState::Running | RunState::Succeeded => false,
        };

        if self.schedule.is_none() && record.schedule.len() <= SCHEDULE_BYTES_MAX {
            self.schedule = Some(record.schedule.clone());
        }
        self.done_ms = Some(record.done());
        if self.schedule.as_ref() == Some(&record.schedule) {
            self.offset_s = record.offset_s;
            self.overruns = record.overruns;
        }
        self.skipped_total = record.skipped_total;

        // `failures` already has the start of the error.
        record.run.error = None;
        record.run.runner = excerpt(&record.run.runner);
        self.last = Some(record.run);
    }
}

impl RecipeState for JobState {
    fn reads(name: &str) -> Result<Vec<Get>> {
        let keys = JobKeys::of(name);
        Ok(vec![
            Get::new(keys.last),
            Get::new(keys.runner).keys_only(),
            Get::prefix(keys.members).sort(SortBy::Create, Order::Ascending).limit(1),
            Get::new(keys.paused).keys_only(),
        ])
    }

    fn parse(_name: &str, responses: &[&GetResponse]) -> Result<Self> {
        let [last, runner, replicas, paused] = exactly(responses)?.map(GetResponse::first);
        let Some(last) = last else { return Ok(Self::default()) };
        let mut state = Self {
            revision: last.mod_revision,
            oldest_replica: replicas.map(KeyAt::created),
            is_paused: paused.is_some(),
            claim_revision: runner.map(|claim| claim.create_revision),
            ..Self::default()
        };

        match replicas {
            Some(oldest) if oldest.value.len() > SCHEDULE_BYTES_MAX => {
                state.damage = Some(KeyAt::modified(oldest));
            }
            oldest => state.schedule = oldest.map(|oldest| oldest.value_text().into_owned()),
        }
        match Record::parse(last) {
            Ok(Some(record)) => state.add_record(record),
            Ok(None) => {}
            Err(_) => state.damage = Some(KeyAt::modified(last)),
        }
        Ok(state)
    }

    fn damage(&self) -> Option<&KeyAt> {
        self.damage.as_ref()
    }

    fn heap_bytes(&self) -> usize {
        let runner = self.last.as_ref().map(|run| &run.runner);
        let error = self.failures.as_ref().and_then(|streak| streak.error.as_ref());
        let texts = [self.schedule.as_ref(), runner, error].into_iter().flatten();
        texts.map(String::len).sum::<usize>() + key_bytes([&self.oldest_replica, &self.damage])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_schedule_has_the_ticks_of_its_original() {
        for (text, zone) in [
            ("90m", None),
            ("0.25s", None),
            ("0 3 * * mon", None),
            ("@daily", None),
            ("0 30 2 * * *", Some("Asia/Tokyo")),
        ] {
            let original = Schedule::parse(text, zone, 0).unwrap();
            let stored = Ticks::parse(&original.to_string(), 0).unwrap();
            assert_eq!(stored.after(1), original.after(1), "{text}");
        }
    }
}
