//! The record of skipped ticks (J-14).
//!
//! Whatever drops a tick, the next claim moves the job past it. So that claim counts it, and needs no further write.

use serde::{Deserialize, Serialize};

use super::record::JobRun;
use crate::recipes::schedule::Schedule;

/// Fewest and most runs that must end in time before a streak is over.
const TIMELY_RUNS_MIN: u32 = 3;
const TIMELY_RUNS_MAX: u32 = 20;

/// A series of overruns. An overrun is a run during which a tick passes that is then skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OverrunStreak {
    /// The first skipped tick, in milliseconds since 1970.
    pub since_ms: i64,
    /// End of the last overrun.
    pub until_ms: i64,
    /// Revision of the record of the first overrun.
    pub revision: i64,
    /// Number of overruns.
    pub runs: u32,
    /// Number of ticks that they have cost.
    pub ticks: u32,
    /// Duration of the last overrun.
    pub duration_ms: i64,
    /// Number of runs that must still end before their next tick for the streak to end.
    pub timely_runs_needed: u32,
}

impl OverrunStreak {
    /// Returns the streak when `tick_ms` is claimed after the run `last`, whose record has this revision.
    pub(super) fn after(
        streak: Option<Self>,
        schedule: &Schedule,
        last: &JobRun,
        revision: i64,
        tick_ms: i64,
    ) -> Option<Self> {
        // An interrupted run says nothing about how long the work takes.
        let Some(ended_ms) = last.ended_ms else { return streak };
        let following_ms = schedule.after(last.started_ms)?;
        if ended_ms < following_ms {
            let mut streak = streak?;
            streak.timely_runs_needed = streak.timely_runs_needed.saturating_sub(1);
            return (streak.timely_runs_needed > 0).then_some(streak);
        }

        // Ticks after the end of the run were lost to something else, such as a pause.
        let ticks = schedule.count_between(last.started_ms, tick_ms.min(ended_ms.saturating_add(1)));
        if ticks == 0 {
            return streak;
        }

        let earlier = streak.unwrap_or(Self { since_ms: following_ms, revision, ..Self::default() });
        Some(Self {
            until_ms: ended_ms,
            runs: earlier.runs.saturating_add(1),
            ticks: earlier.ticks.saturating_add(ticks),
            duration_ms: ended_ms.saturating_sub(last.started_ms),
            // A few quick runs between very long ones are no recovery.
            timely_runs_needed: ticks.clamp(TIMELY_RUNS_MIN, TIMELY_RUNS_MAX),
            ..earlier
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::super::MissedTicks::{self, All, Latest, Skip};
    use super::super::record::{Record, RunState};
    use super::super::{Job, JobOptions, NextRun};
    use super::*;
    use crate::kv::KeyValue;

    const SECOND: i64 = 1000;
    const MINUTE: i64 = 60 * SECOND;
    const EACH_MINUTE: [&str; 4] = ["1m", "* * * * *", "0 * * * * *", "0 0/1 * * * *"];

    fn job(schedule: &str, missed: MissedTicks) -> Job {
        let options = JobOptions { missed, ..JobOptions::default() };
        Job::new("j", Schedule::parse(schedule, None, 0).unwrap(), options, Duration::ZERO).unwrap()
    }

    /// Returns the records of a job. A step has the seconds in which no replica can claim, and those of the next run.
    fn play(job: &Job, steps: &[(i64, i64)]) -> Vec<Record> {
        play_in_turn(&[job], steps)
    }

    /// As [`play`], but each step has the next of these replicas.
    fn play_in_turn(jobs: &[&Job], steps: &[(i64, i64)]) -> Vec<Record> {
        let mut records: Vec<Record> = Vec::new();
        let mut now = 0;
        for ((revision, (absence, duration)), job) in (0..).zip(steps).zip(jobs.iter().cycle()) {
            now += absence * SECOND;
            let tick_ms = job.next_tick(records.last(), now).unwrap();
            now = now.max(tick_ms);
            let mut record =
                job.record_of(String::new(), &NextRun::at(tick_ms), records.last(), revision, now);

            now += duration * SECOND;
            record.run.state = RunState::Succeeded;
            record.run.ended_ms = Some(now);
            records.push(record);
        }
        records
    }

    proptest! {
        #[test]
        fn j_14_each_tick_either_runs_or_is_counted_once(
            spellings in prop::collection::vec(prop::sample::select(&EACH_MINUTE[..]), 1..5),
            missed in prop::sample::select(&[All, Latest, Skip][..]),
            steps in prop::collection::vec((prop_oneof![Just(0i64), 0..400i64], 0..200i64), 1..20),
        ) {
            let jobs = Vec::from_iter(spellings.iter().map(|schedule| job(schedule, missed)));
            let mut skipped = 0;
            for (runs, record) in (1u64..).zip(play_in_turn(&Vec::from_iter(&jobs), &steps)) {
                skipped += u64::from(record.run.skipped);
                prop_assert_eq!(runs + skipped, (record.run.tick_ms / MINUTE).unsigned_abs());
                prop_assert_eq!(record.skipped_total, skipped);
                prop_assert!(record.overruns.is_none_or(|streak| u64::from(streak.ticks) <= skipped));
            }
        }

        #[test]
        fn j_14_after_a_change_each_tick_of_the_new_schedule_runs_or_is_counted(
            periods in prop::collection::vec(1..9i64, 2..5),
            missed in prop::sample::select(&[All, Latest, Skip][..]),
            steps in prop::collection::vec((0..900i64, 0..200i64), 2..20),
        ) {
            let jobs = Vec::from_iter(periods.iter().map(|minutes| job(&format!("{minutes}m"), missed)));
            let records = play_in_turn(&Vec::from_iter(&jobs), &steps);

            for (pair, period) in records.windows(2).zip(periods.iter().cycle().skip(1)) {
                let minutes = pair[0].run.tick_ms / MINUTE + 1..pair[1].run.tick_ms / MINUTE;
                let between = minutes.filter(|minute| minute % period == 0).count();
                prop_assert_eq!(pair[1].run.skipped as usize, between);
                prop_assert!(missed != All || between == 0);
            }
        }

        #[test]
        fn j_14_a_slow_job_has_one_streak_until_it_recovers(duration in 65..240i64) {
            let steps = [vec![(0, duration); 50], vec![(0, 0); 5]].concat();
            let records = play(&job("1m", Latest), &steps);

            let first = records.iter().position(|record| record.run.skipped > 0).unwrap();
            let since_ms = records[first - 1].run.tick_ms + MINUTE;
            for record in &records[first..=50] {
                let streak = record.overruns.unwrap();
                prop_assert_eq!((streak.since_ms, u64::from(streak.ticks)), (since_ms, record.skipped_total));
            }
            prop_assert_eq!(records.last().unwrap().overruns, None);
        }

        #[test]
        fn j_14_pauses_and_deployments_are_no_overruns(minutes in prop::collection::vec(0..9i64, 1..20)) {
            let steps = Vec::from_iter(minutes.iter().map(|minutes| (minutes * 60, 1)));
            prop_assert!(play(&job("1m", Latest), &steps).iter().all(|record| record.overruns.is_none()));
        }
    }

    #[test]
    fn j_14_extra_runs_skip_nothing_and_other_settings_end_a_streak() {
        let slow = job("1m", Latest);
        let last = play(&slow, &[(0, 200); 3]).pop().unwrap();
        let next = || NextRun::at(60 * MINUTE);
        let record = |job: &Job, next| job.record_of(String::new(), &next, Some(&last), 3, 60 * MINUTE);
        assert!(last.overruns.is_some());

        let requested = NextRun { request: Some(KeyValue::default()), ..next() };
        for extra in [requested, NextRun { attempt: 2, ..next() }] {
            let extra = record(&slow, extra);
            assert_eq!((extra.skipped_total, extra.overruns), (last.skipped_total, last.overruns));
        }
        assert_eq!(record(&job("5m", Latest), next()).overruns, None);
        assert_eq!(record(&job("1m", All), next()).overruns, None);
    }

    #[test]
    fn j_14_counting_is_bounded() {
        let count = |schedule, after| job(schedule, Latest).schedule.count_between(after, i64::MAX);
        assert_eq!(count("10ms", i64::MIN), u32::MAX);
        assert_eq!(count("10ms", i64::MAX), 0);
        assert_eq!(count("* * * * * *", 0), 1000);
    }

    #[cfg(feature = "config")]
    #[test]
    fn go_vectors_of_skipped_ticks_are_current() {
        let slow = [(0, 1), (300, 1), (0, 150), (0, 70), (0, 120), (0, 1), (0, 300), (90_000, 1)];
        let steps = [&slow[..], &[(0, 1); 5], &[(0, 3000), (0, 1)]].concat();
        let case = |(schedule, missed): (&str, MissedTicks)| {
            let records = play(&job(schedule, missed), &steps);
            serde_json::json!({ "schedule": schedule, "missed": missed as u8, "records": records })
        };
        let settings = [("1m", Latest), ("1m", All), ("1m", Skip), ("* * * * *", Latest)];
        crate::recipes::go_vectors::check("skips.json", settings.map(case));
    }
}
