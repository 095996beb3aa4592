//! Scheduled jobs that run once for each tick, however many replicas there are.
//!
//! One transaction claims a tick: it creates `<name>/runner` with the replica's lease, and advances `<name>/last`. A
//! second one records the end and deletes the claim. Clocks decide only when a replica tries.

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::claim::{Claim, ClaimInfo, Kind};
use super::fence::{FencedTxn, FencingToken};
use super::group::{Claims, Group, Recipe};
use super::keys::check_name;
use super::queue::HeldLock;
use super::schedule::Schedule;
use super::waiter::Waiter;
use crate::client::Client;
use crate::clock::now_ms;
use crate::environment;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Put, Txn};

/// Most delay of a tick under [`MissedTicks::Skip`].
const LATE_MAX_MS: i64 = 10_000;
/// The wall clock can be set, so a replica reads it at least this often.
const SLEEP_MAX_MS: i64 = 1000;
/// Difference between clocks that is worth a warning.
const SKEW_MAX_MS: i64 = 10_000;
const ERROR_CHARS_MAX: usize = 1000;

/// The treatment of ticks that passed during a long run, during an outage, or while no replica was alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum MissedTicks {
    /// Runs only the newest of them.
    #[default]
    Latest,
    /// Runs each of them, in order.
    All,
    /// Runs the newest only if it is at most 10 s late.
    Skip,
}

/// Options of [`Client::every_with`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct JobOptions {
    /// IANA name of the time zone of a cron expression; UTC by default.
    pub time_zone: Option<String>,
    /// The treatment of missed ticks.
    pub missed: MissedTicks,
    /// Whether an interrupted tick runs again. By default, each tick starts at most once.
    pub repeat: bool,
    /// How long a claim survives without contact with the store; 15 s by default, at least 5 s.
    pub ttl: Option<Duration>,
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
    /// The work has returned an error.
    Failed,
    /// The runner died, was cancelled or lost the claim. The work may be done in part, or whole.
    Interrupted,
}

/// One run of a job. Times are in milliseconds since 1970, on the runner's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct JobRun {
    /// Scheduled time.
    pub tick_ms: i64,
    /// Number of the attempt at this tick, from 1.
    pub attempt: u32,
    /// The replica, as `host:pid`.
    pub runner: String,
    /// Its state.
    pub state: RunState,
    /// The first 1,000 characters of the work's error.
    pub error: Option<String>,
    /// Time of the claim.
    pub started_ms: i64,
    /// Time at which the work ended, if that was recorded.
    pub ended_ms: Option<i64>,
}

/// The JSON in `<name>/last`. Before the first run, that key holds `null`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    schedule: String,
    #[serde(flatten)]
    run: JobRun,
}

impl Record {
    fn parse(kv: &KeyValue) -> Result<Option<Self>> {
        serde_json::from_slice(&kv.value).map_err(|_| {
            let text = "key holds no record of a job, delete it or choose another name";
            Error::new(ErrorKind::Conflict, format!("{text} key={:?}", kv.key_text()))
        })
    }

    fn put(&self, name: &str) -> Put {
        Put::new(last_key(name), serde_json::to_vec(self).expect("a record consists of numbers and text"))
    }
}

fn last_key(name: &str) -> String {
    format!("{name}/last")
}

fn runner_key(name: &str) -> String {
    format!("{name}/runner")
}

/// A claimed tick.
#[derive(Clone, Debug)]
pub struct Tick {
    /// Scheduled time, in milliseconds since 1970. It identifies the tick.
    pub time_ms: i64,
    /// Number of the attempt, from 1. Only [`JobOptions::repeat`] causes further attempts.
    pub attempt: u32,
    waiter: Waiter,
}

impl Tick {
    /// Returns the fencing token, which is greater than those of all earlier runs.
    pub fn token(&self) -> FencingToken {
        self.waiter.token()
    }

    /// Starts a transaction that is applied only while this run holds the claim.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(&self.waiter, ErrorKind::NotHeld)
    }
}

/// One replica of a job.
#[derive(Debug)]
pub(super) struct Job {
    pub schedule: Schedule,
    options: JobOptions,
    /// Time from which ticks count if no run of this schedule is recorded.
    since: i64,
    /// Create revision of the key of the record.
    record_created: i64,
    /// Lease and token of the last claim that was returned.
    delivered: (i64, i64),
    /// The reason for which this replica runs nothing. It is logged once.
    warning: Option<String>,
}

impl Job {
    /// Returns the time and attempt of the next run, given that no claim is held.
    fn next_run(&self, last: Option<&Record>, now: i64) -> Option<(i64, u32)> {
        let done = match last {
            Some(Record { run, .. }) if run.state == RunState::Running && self.options.repeat => {
                return Some((run.tick_ms, run.attempt.saturating_add(1)));
            }
            Some(last) if last.schedule == self.schedule.to_string() => last.run.tick_ms,
            Some(last) => last.run.tick_ms.max(self.since),
            None => self.since,
        };
        let first = self.schedule.after(done)?;
        if first > now || self.options.missed == MissedTicks::All {
            return Some((first, 1));
        }
        let newest = self.schedule.until(now)?.max(first);
        let is_skipped = self.options.missed == MissedTicks::Skip && now - newest > LATE_MAX_MS;
        Some((if is_skipped { self.schedule.after(now)? } else { newest }, 1))
    }

    fn warn(&mut self, name: &str, text: String) {
        if self.warning.as_ref() != Some(&text) {
            tracing::warn!(name, "{}", self.warning.insert(text));
        }
    }

    pub async fn claim(&mut self, group: &mut Group) -> Result<Claim> {
        let (name, schedule) = (group.name.clone(), self.schedule.to_string());
        loop {
            group.catch_up()?;
            let in_force = group.members()?[0].value_text().into_owned();
            // A claim that only required a missing record would repeat a tick after an operator has deleted it.
            let Some(stored) = group.view.get(last_key(&name).as_bytes()) else {
                let create = Txn::new().when(Compare::absent(last_key(&name)));
                group.try_claim(create.and_then(Put::new(last_key(&name), "null"))).await?;
                continue;
            };
            let (last, now) = (Record::parse(stored)?, now_ms());
            if std::mem::replace(&mut self.record_created, stored.create_revision) != stored.create_revision {
                self.since = now;
            }
            let mut wake = now + SLEEP_MAX_MS;
            let runner = group.view.get(runner_key(&name).as_bytes());
            if let Some(runner) = runner
                && let Some(claim) = self.deliver(group, runner, last.clone())?
            {
                return Ok(claim);
            }
            if in_force != schedule {
                let text = "job stands by until the replicas with another schedule have stopped";
                self.warn(&name, format!("{text} own={schedule:?} theirs={in_force:?}"));
                self.since = now;
            } else if last.as_ref().is_some_and(|last| last.run.tick_ms > now + SKEW_MAX_MS) {
                let text = "last tick of the job is in the future, check the clocks, or delete its record";
                self.warn(&name, format!("{text} key={:?}", last_key(&name)));
            } else if let (None, Some((tick_ms, attempt))) = (runner, self.next_run(last.as_ref(), now)) {
                if tick_ms <= now {
                    let txn = self.claim_txn(group, stored, tick_ms, attempt);
                    group.try_claim(txn).await?;
                    continue;
                }
                wake = wake.min(tick_ms);
            }
            let pause = Duration::from_millis(wake.abs_diff(now));
            group.view.next_within(pause).await?;
        }
    }

    fn claim_txn(&self, group: &Group, last: &KeyValue, tick_ms: i64, attempt: u32) -> Txn {
        let (name, runner, state) = (&group.name, environment::process(), RunState::Running);
        let run =
            JobRun { tick_ms, attempt, runner, state, error: None, started_ms: now_ms(), ended_ms: None };
        Txn::new()
            .when(Compare::absent(runner_key(name)))
            .when(Compare::mod_revision(last_key(name), Is::Equal, last.mod_revision))
            .and_then(Put::new(runner_key(name), &run.runner).lease(group.session.lease()))
            .and_then(Record { schedule: self.schedule.to_string(), run }.put(name))
    }

    /// Returns the claim in `runner`, if it belongs to this replica and is new.
    fn deliver(&mut self, group: &Group, runner: &KeyValue, last: Option<Record>) -> Result<Option<Claim>> {
        let Some(waiter) = Waiter::if_own(&group.session, &group.name, runner)? else { return Ok(None) };
        let id = (runner.lease, runner.create_revision);
        if std::mem::replace(&mut self.delivered, id) == id {
            return Ok(None);
        }
        let record = last.ok_or_else(|| Error::new(ErrorKind::NotHeld, "record of the job was deleted"))?;
        let info =
            ClaimInfo { time_ms: record.run.tick_ms, attempt: record.run.attempt, ..ClaimInfo::default() };
        Ok(Some(Claim::new(waiter, Kind::Tick(record), info)))
    }
}

/// Waits until this replica holds no claim.
pub(super) async fn until_released(group: &mut Group) -> Result<()> {
    while group
        .view
        .get(runner_key(&group.name).as_bytes())
        .is_some_and(|kv| kv.lease == group.session.lease())
    {
        group.view.next().await?;
    }
    Ok(())
}

/// Records the end of a run under its fence, and releases the claim.
pub(super) async fn record_end(held: HeldLock, mut record: Record, error: Option<String>) {
    let (name, tick_ms) = (held.waiter().name.clone(), record.run.tick_ms);
    record.run.state = if error.is_some() { RunState::Failed } else { RunState::Succeeded };
    record.run.error = error.as_ref().map(|error| error.chars().take(ERROR_CHARS_MAX).collect());
    record.run.ended_ms = Some(now_ms());
    match (held.release_with(Txn::new().and_then(record.put(&name))).await, error) {
        (Ok(response), None) if response.succeeded => {}
        (Ok(response), Some(error)) if response.succeeded => {
            tracing::error!(name, tick_ms, error, "job failed")
        }
        (Ok(_), error) => tracing::warn!(name, tick_ms, error, "claim was gone at the end of the run"),
        (Err(error), _) => tracing::warn!(name, tick_ms, %error, "end of the run was not recorded"),
    }
}

impl Client {
    /// Runs `work` for each tick of `schedule` that this replica claims, until the future is dropped.
    ///
    /// `schedule` is an interval such as `30s`, or a cron expression with five or six fields, in UTC. An error of `work`
    /// is recorded, and the job goes on. If the claim is lost, `work` is dropped.
    ///
    /// # Errors
    /// [`InvalidArgument`](ErrorKind::InvalidArgument) if the schedule is invalid or never fires;
    /// [`Conflict`](ErrorKind::Conflict) if other data occupies a key of the job.
    ///
    /// # Cancel safety
    /// Dropping the future interrupts a running tick.
    pub async fn every<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        schedule: &str,
        work: impl FnMut(Tick) -> F,
    ) -> Result<Infallible> {
        self.every_with(name, schedule, JobOptions::default(), work).await
    }

    /// As [`Client::every`], with options.
    pub async fn every_with<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        schedule: &str,
        options: JobOptions,
        mut work: impl FnMut(Tick) -> F,
    ) -> Result<Infallible> {
        let mut ticks = self.job(name, schedule, options)?;
        loop {
            let claim = ticks.claim().await?;
            let ClaimInfo { time_ms, attempt, .. } = *claim.info();
            let work = work(Tick { time_ms, attempt, waiter: claim.held.waiter().clone() });
            claim.run(work).await?;
        }
    }

    /// Returns the ticks of [`Client::every`], for language bindings.
    #[doc(hidden)]
    pub fn job(&self, name: &str, schedule: &str, options: JobOptions) -> Result<Claims> {
        let (since, ttl) = (now_ms(), options.ttl);
        let schedule = Schedule::parse(schedule, options.time_zone.as_deref(), since)?;
        let job = Job { schedule, options, since, record_created: 0, delivered: (0, 0), warning: None };
        Claims::new(self, name, ttl, Recipe::Job(Box::new(job)))
    }

    /// Returns the newest run of a job, or `None` before the first.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn last_run(&self, name: &str) -> Result<Option<JobRun>> {
        check_name(name)?;
        let read = Txn::new().and_then(Get::new(last_key(name))).and_then(Get::new(runner_key(name)));
        let response = self.commit(read).await?;
        let found = |at| response.get(at)?.first();
        let Some(Record { mut run, .. }) = found(0).map_or(Ok(None), Record::parse)? else { return Ok(None) };
        if run.state == RunState::Running && found(1).is_none() {
            run.state = RunState::Interrupted;
        }
        Ok(Some(run))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::MissedTicks::{All, Latest, Skip};
    use super::*;

    const MINUTE: i64 = 60_000;

    fn each_minute(missed: MissedTicks, since: i64) -> Job {
        let options = JobOptions { missed, ..JobOptions::default() };
        Job {
            schedule: Schedule::Interval(MINUTE),
            options,
            since,
            record_created: 0,
            delivered: (0, 0),
            warning: None,
        }
    }

    fn record(schedule: &str, tick_ms: i64) -> Record {
        let (runner, state) = (String::new(), RunState::Succeeded);
        let run = JobRun { tick_ms, attempt: 1, runner, state, error: None, started_ms: 0, ended_ms: None };
        Record { schedule: schedule.to_owned(), run }
    }

    #[test]
    fn j_3_the_option_selects_among_missed_ticks_and_a_new_schedule_has_none() {
        let cases = [
            (All, "60s", 30, 2),
            (Latest, "60s", 30, 9),
            (Skip, "60s", 30, 10),
            (Skip, "60s", 10, 9),
            (All, "1s", 30, 10),
        ];
        for (missed, schedule, late, minute) in cases {
            let now = 9 * MINUTE + late * 1000;
            let next = each_minute(missed, now).next_run(Some(&record(schedule, MINUTE)), now);
            assert_eq!(next, Some((minute * MINUTE, 1)), "{missed:?} {schedule} {late}");
        }
    }

    proptest! {
        #[test]
        fn j_8_no_clock_repeats_a_tick(
            missed in prop::sample::select(&[All, Latest, Skip][..]),
            now in 0..20 * MINUTE,
            since in 0..20 * MINUTE,
        ) {
            let (tick, _) = each_minute(missed, since).next_run(Some(&record("60s", 10 * MINUTE)), now).unwrap();
            prop_assert!(tick > 10 * MINUTE && tick % MINUTE == 0);
            prop_assert!(missed != All || tick == 11 * MINUTE);
        }
    }
}
