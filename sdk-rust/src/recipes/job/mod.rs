//! Scheduled jobs that run once for each tick, however many replicas there are.
//!
//! One transaction claims a tick: it creates `<name>/runner` with the replica's lease, and advances `<name>/last`. A
//! second one records the end and deletes the claim. Clocks decide only when a replica tries.

pub(super) mod decode;
pub(crate) mod record;
mod run;
mod skips;
pub(super) mod state;
pub(crate) mod status;

use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use tokio::sync::watch;

use self::record::{JobKeys, Record};
pub use self::record::{JobRun, RunState};
use self::run::Retries;
pub(crate) use self::run::Run;
use self::skips::OverrunStreak;
use super::claim::{Claim, ClaimInfo, Kind};
use super::claim_loop::Claims;
use super::fence::{FencedTxn, FencingToken};
use super::membership::{Group, Membership, Recipe};
use super::retry::through_outages;
use super::retry_delay::RetryDelay;
use super::schedule::Schedule;
use super::time_limit::TimeLimit;
use super::waiter::Waiter;
use crate::client::Client;
use crate::clock::{SKEW_MAX_MS, now_ms};
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Put, Txn};
use crate::metrics::meters;

/// Most delay of a tick under [`MissedTicks::Skip`].
const LATE_MAX_MS: i64 = 10_000;
/// The wall clock can be set, so a replica reads it at least this often.
const SLEEP_MAX_MS: i64 = 1000;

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
    /// Whether a tick runs again if it was interrupted, or has failed during an outage of the store. By default, each
    /// tick starts at most once.
    pub repeat: bool,
    /// How long a claim survives without contact with the store; 15 s by default, at least 5 s.
    pub ttl: Option<Duration>,
    /// Longest time of a run; unlimited by default. The work is then stopped, and the run has failed.
    pub time_limit: Option<Duration>,
    /// Time for which a running tick may continue when its replica stops; none by default. In Rust, only
    /// [`Client::every_until`] can wait.
    pub grace: Option<Duration>,
    /// How often a tick runs again after it has failed; never by default. Later ticks wait for these retries.
    pub retries: u32,
    /// Delay before the first retry; 1 s by default, at most a day. It doubles with each further one, until it has
    /// reached 5 minutes.
    pub retry_delay: Option<Duration>,
}

/// A claimed tick.
#[derive(Clone, Debug)]
pub struct Tick {
    /// Scheduled time, in milliseconds since 1970. It identifies the tick.
    pub time_ms: i64,
    /// Number of the attempt, from 1. [`JobOptions::repeat`] and [`JobOptions::retries`] cause further ones.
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
    keys: JobKeys,
    limit: Option<TimeLimit>,
    retries: Retries,
    /// Time from which ticks count before the first run.
    created_ms: i64,
    /// The last claim that was returned.
    delivered: ClaimId,
    /// Whether a claim was sent whose outcome the view has not shown yet.
    pub is_claiming: watch::Sender<bool>,
    /// The reason for which this replica runs nothing. It is logged once.
    warning: Option<String>,
}

/// Identifies one creation of the key `<name>/runner`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ClaimId {
    lease: i64,
    token: i64,
}

/// A run that may be claimed once its time has come.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NextRun {
    tick_ms: i64,
    /// Earliest time of the claim.
    due_ms: i64,
    attempt: u32,
    /// See [`Record::done_ms`].
    done_ms: Option<i64>,
    /// The operator's request that this run fulfils.
    request: Option<KeyValue>,
}

impl NextRun {
    fn at(tick_ms: i64) -> Self {
        Self { tick_ms, due_ms: tick_ms, attempt: 1, done_ms: None, request: None }
    }
}

impl Job {
    fn new(name: &str, schedule: Schedule, options: JobOptions, kill_after: Duration) -> Result<Self> {
        let delay = RetryDelay::of(options.retry_delay)?;
        Ok(Self {
            schedule,
            keys: JobKeys::of(name),
            limit: TimeLimit::of(options.time_limit, kill_after)?,
            retries: Retries { count: options.retries, after_outages: options.repeat, delay },
            options,
            created_ms: 0,
            delivered: ClaimId::default(),
            is_claiming: watch::Sender::new(false),
            warning: None,
        })
    }

    /// Returns the time up to which the ticks are done: that of the last one, whatever its schedule was (J-3).
    fn done(&self, last: Option<&Record>) -> i64 {
        let Some(last) = last else { return self.created_ms };
        match self.offset_in(last) {
            Some(offset) => self.schedule.done_after(last.done(), offset),
            None => last.done(),
        }
    }

    /// Returns the offset in a record, if it's that of this schedule's zone.
    fn offset_in(&self, record: &Record) -> Option<i32> {
        record.offset_s.filter(|_| record.schedule == self.schedule.to_string())
    }

    /// Returns the tick to run next, in the past or in the future, by the treatment of missed ticks. Returns `None` if
    /// the schedule has no further tick.
    fn next_tick(&self, last: Option<&Record>, now: i64) -> Option<i64> {
        let first = self.schedule.after(self.done(last))?;
        if first > now || self.options.missed == MissedTicks::All {
            return Some(first);
        }

        // Of the ticks that are due, only the newest runs. With `Skip`, it is dropped too if it is too late.
        let newest = self.schedule.until(now)?.max(first);
        let is_skipped = self.options.missed == MissedTicks::Skip && now - newest > LATE_MAX_MS;
        if is_skipped { self.schedule.after(now) } else { Some(newest) }
    }

    /// Returns the next run, given that no claim is held: the repetition of the last run, else an operator's
    /// request, else the next tick. Returns `None` if the job is paused without a request, or has no further tick.
    fn next_run(&self, group: &Group, last: Option<&Record>, now: i64) -> Option<NextRun> {
        let request = self.request(group, now);
        if request.is_none() && group.view.get(self.keys.paused.as_bytes()).is_some() {
            return None;
        }

        if let Some(last) = last
            && let Some(due_ms) = self.repeat_at(last, now)
        {
            let attempt = last.run.attempt.saturating_add(1);
            let tick_ms = last.run.tick_ms;
            // A request for this tick is one for its retry, without the delay.
            let request =
                group.view.get(format!("{}{tick_ms}", self.keys.requested_ticks).as_bytes()).cloned();
            let due_ms = if request.is_some() { now } else { due_ms };
            return Some(NextRun { tick_ms, due_ms, attempt, done_ms: last.done_ms, request });
        }

        // A requested run doesn't advance the schedule, so it carries over the time up to which the ticks are done.
        if let Some((tick_ms, request)) = request {
            let done_ms = Some(last.map_or(self.created_ms, Record::done));
            return Some(NextRun {
                tick_ms,
                due_ms: now,
                attempt: 1,
                done_ms,
                request: Some(request.clone()),
            });
        }
        self.next_tick(last, now).map(NextRun::at)
    }

    /// Returns the operator's request with the earliest tick, and that tick. An extra run has the current time.
    fn request<'a>(&self, group: &'a Group, now: i64) -> Option<(i64, &'a KeyValue)> {
        let prefix = &self.keys.requested_ticks;
        let tick_of = |kv: &KeyValue| kv.key_text().strip_prefix(prefix)?.parse::<i64>().ok();
        let for_ticks = group.view.below(prefix.clone()).filter_map(|kv| Some((tick_of(kv)?, kv)));
        let extra = group.view.get(self.keys.requested.as_bytes()).map(|kv| (now, kv));
        for_ticks.chain(extra).min_by_key(|(tick_ms, _)| *tick_ms)
    }

    /// Returns when the tick of `last` runs again, given that its claim is gone; `None` if it doesn't (J-4).
    fn repeat_at(&self, last: &Record, now: i64) -> Option<i64> {
        let JobOptions { repeat, retries, .. } = self.options;
        match last.run.state {
            RunState::Running => {
                // A tick that has failed before is safe to run again, so an interruption doesn't end its retries.
                let has_retry = retries > 0 && (last.is_stopped || last.counted_attempt() <= retries);
                (repeat || (last.run.attempt > 1 && has_retry)).then_some(now)
            }
            _ => last.retry_at(now).filter(|_| repeat || retries > 0),
        }
    }

    /// Returns the time of the job's creation, if it's stored. A time from before a deletion of `record` doesn't count.
    fn stored_creation(&self, group: &Group, record: &KeyValue) -> Option<i64> {
        let stored = group.view.get(self.keys.created.as_bytes())?;
        stored.value_text().parse().ok().filter(|_| stored.mod_revision >= record.create_revision)
    }

    /// Returns the transaction that creates the job, if its record still has the revision `modified`.
    fn creation_txn(&self, modified: i64, now: i64) -> Txn {
        Txn::new()
            .when(Compare::mod_revision(&*self.keys.last, Is::Equal, modified))
            .and_then(Put::new(&self.keys.last, "null"))
            .and_then(Put::new(&self.keys.created, now.to_string()))
    }

    /// Logs why this replica runs nothing, unless that was also the last warning.
    fn warn(&mut self, name: &str, text: String) {
        if self.warning.as_ref() != Some(&text) {
            tracing::warn!(name, "{text}");
            self.warning = Some(text);
        }
    }

    /// Waits until a run is due and this replica has claimed it. A sent claim is returned by a later iteration, once
    /// the view shows it.
    pub async fn claim(&mut self, group: &mut Group) -> Result<Claim> {
        let name = group.name.clone();
        meters::announce_job(&name);
        let schedule = self.schedule.to_string();
        let client = group.session.client().clone();
        let mut has_probed = false;
        loop {
            let is_store_up = std::mem::take(&mut has_probed);
            if let Some(stored) = group.view.get(self.keys.last.as_bytes())
                && let Ok(Some(last)) = Record::parse(stored)
            {
                client.witness_time(last.run.started_ms);
            }
            let now = through_outages(|| client.checked_now_ms(self.keys.last.as_bytes())).await?;
            group.catch_up()?;
            // The oldest replica decides the schedule. `members` fails unless it includes this one, so it is not empty.
            let schedule_in_force = group.members()?[0].value_text().into_owned();

            // A claim that only required a missing record would repeat a tick after an operator has deleted it.
            let Some(stored) = group.view.get(self.keys.last.as_bytes()) else {
                group.try_claim(self.creation_txn(0, now)).await?;
                continue;
            };

            let last = Record::parse(stored)?;
            if last.is_none() {
                let Some(created_ms) = self.stored_creation(group, stored) else {
                    group.try_claim(self.creation_txn(stored.mod_revision, now)).await?;
                    continue;
                };
                self.created_ms = created_ms;
            }

            let runner = group.view.get(self.keys.runner.as_bytes());
            if let Some(runner) = runner
                && let Some(claim) = self.deliver(group, runner, last.clone())?
            {
                self.is_claiming.send_replace(false);
                return Ok(claim);
            }

            let mut wake = now + SLEEP_MAX_MS;
            if schedule_in_force != schedule {
                let text = "job stands by until the replicas with another schedule have stopped";
                self.warn(&name, format!("{text} own={schedule:?} theirs={schedule_in_force:?}"));
            } else if last.as_ref().map_or(self.created_ms, Record::done) > now + SKEW_MAX_MS {
                let text = "last tick of the job is in the future, check the clocks, or delete its record";
                self.warn(&name, format!("{text} key={:?}", self.keys.last));
            } else if let (None, Some(next)) = (runner, self.next_run(group, last.as_ref(), now)) {
                let is_due = next.due_ms <= now;
                if is_due && is_store_up {
                    let txn = self.claim_txn(group, stored.mod_revision, last, &next, now);
                    self.is_claiming.send_replace(true);
                    group.try_claim(txn).await?;
                    continue;
                }
                // A claim that waits in a stalled store can take effect after its session is lost, which would cost
                // the tick. So let a read wait instead, and then decide again.
                if is_due {
                    through_outages(|| client.get(Get::new(&*self.keys.runner))).await?;
                    has_probed = true;
                    continue;
                }
                wake = wake.min(next.due_ms);
            }

            self.is_claiming.send_replace(false);
            let pause = Duration::from_millis(wake.abs_diff(now));
            group.view.next_within(pause).await?;
        }
    }

    /// Returns the record with which `next` starts. `modified` is the revision of `last`.
    fn record_of(
        &self,
        runner: String,
        next: &NextRun,
        last: Option<&Record>,
        modified: i64,
        now: i64,
    ) -> Record {
        let schedule = self.schedule.to_string();
        let is_new_tick = next.attempt == 1 && next.request.is_none();
        let skipped =
            if is_new_tick { self.schedule.count_between(self.done(last), next.tick_ms) } else { 0 };

        let overruns = match last {
            Some(last) if last.schedule != schedule || self.options.missed == MissedTicks::All => None,
            Some(last) if is_new_tick => {
                OverrunStreak::after(last.overruns, &self.schedule, &last.run, modified, next.tick_ms)
            }
            last => last.and_then(|last| last.overruns),
        };

        Record {
            schedule,
            number: last.map_or(0, |last| last.number.wrapping_add(1)),
            done_ms: next.done_ms,
            offset_s: if is_new_tick {
                self.schedule.offset_at(next.tick_ms)
            } else {
                last.and_then(|last| self.offset_in(last))
            },
            failing: last.and_then(|last| last.clone().without_claim().failures(modified)),
            skipped_total: last.map_or(0, |last| last.skipped_total).wrapping_add(skipped.into()),
            overruns,
            is_stopped: false,
            stops: last
                .filter(|_| next.attempt > 1)
                .map_or(0, |last| last.stops.saturating_add(last.is_stopped.into())),
            retry_ms: None,
            run: JobRun {
                tick_ms: next.tick_ms,
                attempt: next.attempt,
                runner,
                state: RunState::Running,
                error: None,
                started_ms: now,
                ended_ms: None,
                skipped,
            },
        }
    }

    /// Returns the transaction that claims `next`, if the record `last` still has the revision `modified`.
    fn claim_txn(&self, group: &Group, modified: i64, last: Option<Record>, next: &NextRun, now: i64) -> Txn {
        let keys = &self.keys;
        let record = self.record_of(group.session.client().process(), next, last.as_ref(), modified, now);

        // The view may not show a new pause yet.
        let paused = group.view.get(keys.paused.as_bytes()).map_or(0, |kv| kv.create_revision);
        let mut txn = Txn::new()
            .when(Compare::absent(&*keys.runner))
            .when(Compare::mod_revision(&*keys.last, Is::Equal, modified))
            .when(Compare::create_revision(&*keys.paused, Is::Equal, paused))
            .and_then(Put::new(&keys.runner, &record.run.runner).lease(group.session.lease()))
            .and_then(record.put(&keys.last));

        txn = match last {
            Some(last) => txn.and_then(last.archive(keys)),
            None => txn.and_then(Delete::new(&*keys.created)),
        };
        if let Some(request) = &next.request {
            txn = txn.when(Compare::mod_revision(request.key.clone(), Is::Equal, request.mod_revision));
            txn = txn.and_then(Delete::new(request.key.clone()));
        }
        txn
    }

    /// Returns the claim in `runner`, if it belongs to this replica and is new.
    fn deliver(&mut self, group: &Group, runner: &KeyValue, last: Option<Record>) -> Result<Option<Claim>> {
        let Some(waiter) = Waiter::if_own(&group.session, &group.name, runner)? else { return Ok(None) };
        let id = ClaimId { lease: runner.lease, token: runner.create_revision };
        if self.delivered == id {
            return Ok(None);
        }
        self.delivered = id;

        let record = last.ok_or_else(|| Error::new(ErrorKind::NotHeld, "record of the job was deleted"))?;
        let info =
            ClaimInfo { time_ms: record.run.tick_ms, attempt: record.run.attempt, ..ClaimInfo::default() };
        let stopped = Record { is_stopped: true, ..record.clone() }.put(&self.keys.last);
        let run = Run::start(&waiter, record, self.schedule.clone(), self.limit, self.retries);

        let mut claim = Claim::new(waiter, Kind::Tick(run), info);
        claim.held.put_before_release(stopped);
        Ok(Some(claim))
    }
}

/// Waits until this replica holds no claim.
pub(super) async fn until_released(group: &mut Group) -> Result<()> {
    let runner = JobKeys::of(&group.name).runner;
    while group.view.get(runner.as_bytes()).is_some_and(|kv| kv.lease == group.session.lease()) {
        group.view.next().await?;
    }
    Ok(())
}

impl Client {
    /// Runs `work` for each tick of `schedule` that this replica claims, until the future is dropped.
    ///
    /// `schedule` is an interval such as `30s`, or a cron expression in UTC: five fields as in Debian, or six as in
    /// Spring. An error of `work` is recorded, and the job goes on. If the claim is lost, `work` is dropped.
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
        work: impl FnMut(Tick) -> F,
    ) -> Result<Infallible> {
        self.every_until(name, schedule, options, std::future::pending(), work).await
    }

    /// As [`Client::every_with`], until `stop` resolves; returns its output. A running tick then has
    /// [`JobOptions::grace`] to end.
    pub async fn every_until<T, E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        schedule: &str,
        options: JobOptions,
        stop: impl Future<Output = T>,
        mut work: impl FnMut(Tick) -> F,
    ) -> Result<T> {
        let start = |claim: &Claim| {
            let ClaimInfo { time_ms, attempt, .. } = *claim.info();
            work(Tick { time_ms, attempt, waiter: claim.held.waiter().clone() })
        };
        // The work is a future, so there is no process to kill.
        let kill_after = Duration::ZERO;
        self.job(name, schedule, options, kill_after)?.serve(stop, start).await
    }

    /// Returns the ticks of [`Client::every`], for language bindings. `kill_after` is the time after which the caller
    /// kills work that it has stopped, or zero if it cannot.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn job(
        &self,
        name: &str,
        schedule: &str,
        options: JobOptions,
        kill_after: Duration,
    ) -> Result<Claims> {
        let JobOptions { ttl, grace, .. } = options;
        let schedule = Schedule::parse(schedule, options.time_zone.as_deref(), now_ms())?;
        let job = Job::new(name, schedule, options, kill_after)?;
        let source = Membership::source(Recipe::Job(Box::new(job)), ttl);
        Claims::new(self, name, source, grace.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::MissedTicks::{All, Latest, Skip};
    use super::*;

    const MINUTE: i64 = 60_000;

    fn each_minute(missed: MissedTicks, created_ms: i64) -> Job {
        let options = JobOptions { missed, ..JobOptions::default() };
        Job { created_ms, ..Job::new("j", Schedule::Interval(MINUTE), options, Duration::ZERO).unwrap() }
    }

    fn record(schedule: &str, tick_ms: i64) -> Record {
        let runner = String::new();
        let state = RunState::Succeeded;
        let run = JobRun {
            tick_ms,
            attempt: 1,
            runner,
            state,
            error: None,
            started_ms: 0,
            ended_ms: None,
            skipped: 0,
        };
        Record {
            schedule: schedule.to_owned(),
            number: 0,
            done_ms: None,
            offset_s: None,
            failing: None,
            skipped_total: 0,
            overruns: None,
            is_stopped: false,
            stops: 0,
            retry_ms: None,
            run,
        }
    }

    #[test]
    fn j_3_the_option_selects_among_missed_ticks_whatever_the_last_schedule_was() {
        let cases = [
            (All, "60s", 30, 2),
            (Latest, "60s", 30, 9),
            (Skip, "60s", 30, 10),
            (Skip, "60s", 10, 9),
            (All, "1s", 30, 2),
        ];
        for (missed, schedule, late, minute) in cases {
            let now = 9 * MINUTE + late * 1000;
            let next = each_minute(missed, now).next_tick(Some(&record(schedule, MINUTE)), now);
            assert_eq!(next, Some(minute * MINUTE), "{missed:?} {schedule} {late}");
        }
    }

    /// Returns a replica whose database takes Berlin to be this many minutes ahead of UTC.
    fn with_own_rules(text: &str, minutes: i32) -> (Job, String) {
        let schedule = Schedule::parse(text, Some("Europe/Berlin"), 0).unwrap();
        let options = JobOptions { missed: All, ..JobOptions::default() };
        let job = Job::new("j", schedule.seen_with(0, minutes * 60), options, Duration::ZERO).unwrap();
        let stored_text = job.schedule.to_string();
        (job, stored_text)
    }

    proptest! {
        #[test]
        fn j_6_replicas_that_disagree_about_a_zone_run_each_local_time_once(
            text in prop::sample::select(&["0 9 * * *", "0 9,10 * * *", "*/20 9 * * *", "0 */2 * * *", "@daily"][..]),
            minutes in prop::sample::select(&[[120, 180], [90, 120], [-180, -240]][..]),
            alive in prop::collection::vec(1..4usize, 1..30),
        ) {
            let replicas = minutes.map(|minutes| with_own_rules(text, minutes));
            let mut last: Option<Record> = None;
            let mut local_times = Vec::new();
            for alive in alive {
                // Of the replicas in this bit set, the one with the earliest tick wins.
                let living = replicas.iter().enumerate().filter(|(index, _)| alive & (1 << index) != 0);
                let claims = living.map(|(_, (job, stored_text))| {
                    let last = last.clone().map(|last| Record { schedule: stored_text.clone(), ..last });
                    let tick = job.next_tick(last.as_ref(), 0).unwrap();
                    job.record_of(String::new(), &NextRun::at(tick), last.as_ref(), 0, tick)
                });
                let record = claims.min_by_key(|record| record.run.tick_ms).unwrap();
                local_times.push(record.run.tick_ms + i64::from(record.offset_s.unwrap()) * 1000);
                last = Some(record);
            }
            prop_assert!(local_times.is_sorted_by(|earlier, later| earlier < later), "{:?}", local_times);
        }

        #[test]
        fn j_6_a_job_for_every_hour_has_no_gap_after_a_replica_with_other_rules(minute in 0..2000i64) {
            let (job, stored_text) = with_own_rules("* * * * *", 120);
            let last = Record { offset_s: Some(180 * 60), ..record(&stored_text, minute * MINUTE) };
            prop_assert_eq!(job.next_tick(Some(&last), 0), Some((minute + 1) * MINUTE));
        }

        #[test]
        fn j_5_failures_keep_their_start_until_a_run_succeeds(
            runs in prop::collection::vec(
                (prop::sample::select(&[RunState::Succeeded, RunState::Failed, RunState::Running][..]), any::<bool>()),
                1..12,
            ),
        ) {
            let mut failing = None;
            let mut failed_at = Vec::new();
            for (revision, (state, is_stopped)) in (1i64..).zip(runs) {
                let mut last = Record { failing: failing.clone(), is_stopped, ..record("60s", 0) };
                last.run.started_ms = revision * MINUTE;
                last.run.state = RunState::Running;
                prop_assert_eq!(last.failures(revision), failing);

                last.run.state = state;
                failing = last.without_claim().failures(revision);
                match state {
                    RunState::Succeeded => failed_at.clear(),
                    RunState::Running if is_stopped => {}
                    _ => failed_at.push(revision),
                }
                let expected = failed_at.first().map(|first| (*first, first * MINUTE, failed_at.len()));
                let found = failing.as_ref().map(|streak| (streak.revision, streak.since_ms, streak.runs as usize));
                prop_assert_eq!(found, expected);
            }
        }

        #[test]
        fn j_8_no_clock_repeats_a_tick(
            missed in prop::sample::select(&[All, Latest, Skip][..]),
            now in 0..20 * MINUTE,
            since in 0..20 * MINUTE,
        ) {
            let tick = each_minute(missed, since).next_tick(Some(&record("60s", 10 * MINUTE)), now).unwrap();
            prop_assert!(tick > 10 * MINUTE && tick % MINUTE == 0);
            prop_assert!(missed != All || tick == 11 * MINUTE);
        }
    }
}
