//! Runs many seeds on several threads and sums up their results.
//!
//! Some of the seeds run twice and must give the same trace: a run that cannot be repeated cannot be debugged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use folkmoot_checkers::Counts as CheckedCounts;
use parking_lot::Mutex;

use crate::plan::{Overrides, Profile};
use crate::run::{Verdict, run_seed};
use crate::sometimes::{Situation, Sometimes};
use crate::time::{Nanos, SEC};

/// Settings of a batch.
#[derive(Clone, Debug)]
pub struct Batch {
    /// First seed.
    pub start: u64,
    /// Number of seeds.
    pub seeds: u64,
    /// Number of threads.
    pub jobs: usize,
    /// Profile of all seeds.
    pub profile: Profile,
    /// Faults and clients to leave out of every seed.
    pub overrides: Overrides,
    /// Stop after this many failed seeds.
    pub findings_max: usize,
    /// One in this many seeds runs twice; 0 for none.
    pub twice_one_in: u64,
    /// Time budget: no new seed starts once it has elapsed.
    pub longest: Option<Duration>,
}

/// Summed results of a batch.
#[derive(Default)]
pub struct Outcome {
    /// Seeds run.
    pub seeds: u64,
    /// Failed seeds with their verdicts.
    pub failed: BTreeMap<u64, Verdict>,
    /// Seeds whose second run gave a different trace.
    pub not_repeatable: Vec<u64>,
    /// Seeds run twice.
    pub twice: u64,
    /// How often each situation (a coverage point) was hit.
    pub sometimes: Sometimes,
    /// Situations that a batch of this size should have hit but did not.
    pub missed: Vec<Situation>,
    /// Virtual time of all seeds.
    pub time: Nanos,
    /// CPU time of all seeds, excluding repeat runs.
    pub busy: Duration,
    /// Simulated events.
    pub events: u64,
    /// Injected faults.
    pub faults: u64,
    /// Process crashes.
    pub crashes: u64,
    /// Seeds in which faults of three classes (such as network, disk and clock) overlapped.
    pub overlapped: u64,
    /// Numbers of checked calls, watches, leases and locks.
    pub checked: CheckedCounts,
    /// Longest time from the end of the faults until a cluster had converged.
    pub healed_in_max: Nanos,
}

impl Outcome {
    fn add(&mut self, verdict: Verdict, busy: Duration) {
        self.seeds += 1;
        self.sometimes.merge(&verdict.sometimes);
        self.time += verdict.time;
        self.busy += busy;
        self.events += verdict.counts.events;
        self.faults += verdict.counts.faults;
        self.crashes += verdict.counts.crashes;
        self.overlapped += u64::from(verdict.overlapped);
        self.checked.add(&verdict.checked);
        self.healed_in_max = self.healed_in_max.max(verdict.healed_in.unwrap_or(0));
        if verdict.finding.is_some() {
            self.failed.insert(verdict.seed, verdict);
        }
    }

    /// Whether no seed failed, every repeated seed gave the same trace, and no expected situation was missed.
    pub fn is_ok(&self) -> bool {
        self.failed.is_empty() && self.not_repeatable.is_empty() && self.missed.is_empty()
    }

    /// Formats the totals.
    pub fn summary(&self) -> String {
        let hours = self.time as f64 / SEC as f64 / 3600.0;
        let per_core = self.time as f64 / SEC as f64 / self.busy.as_secs_f64().max(1e-9);
        let share = |part: u64| 100.0 * part as f64 / self.seeds.max(1) as f64;
        let checked = &self.checked;
        format!(
            "{} seeds, {} failed, {} run twice, {} not deterministic\n\
             {hours:.1} simulated hours, {per_core:.0} simulated seconds per CPU second, \
             {:.0} calls per simulated second\n\
             {} faults, {} crashes, three classes of faults at once in {:.0} % of the seeds, \
             slowest convergence {:.1} s\n\
             checked: {} calls ({} answered, {} with unknown outcome of which {} took effect), {} revisions, \
             {} lease ends, {} watch events, {} resumed watches, {} watches cancelled by compaction, {} lock holds",
            self.seeds,
            self.failed.len(),
            self.twice,
            self.not_repeatable.len(),
            checked.operations as f64 / (self.time as f64 / SEC as f64).max(1e-9),
            self.faults,
            self.crashes,
            share(self.overlapped),
            self.healed_in_max as f64 / SEC as f64,
            checked.operations,
            checked.answered,
            checked.unknown,
            checked.unknown_took_effect,
            checked.revisions,
            checked.lease_ends,
            checked.watch_events,
            checked.watch_resumes,
            checked.watch_compactions,
            checked.holds,
        )
    }

    /// Lists how often each situation was hit, starting with those that never were.
    pub fn situations(&self) -> String {
        let mut lines: Vec<String> = Vec::new();
        let never: Vec<Situation> = self.sometimes.never().collect();
        lines.push(format!("{} situations, {} never met", Situation::ALL.len(), never.len()));
        lines.extend(never.iter().map(|situation| format!("{:>10}  {}", "never", situation.name())));
        let met = Situation::ALL.iter().filter(|situation| self.sometimes.count(**situation) > 0);
        lines.extend(
            met.map(|situation| format!("{:>10}  {}", self.sometimes.count(*situation), situation.name())),
        );
        lines.join("\n")
    }
}

/// Returns this thread's CPU time. Unlike wall time, it is unaffected by other load on the machine.
fn processor_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(used.tv_sec).unwrap_or(0), u32::try_from(used.tv_nsec).unwrap_or(0))
}

/// Runs a batch. `on_failure` is called for each failed seed as soon as it has run.
pub fn run(batch: &Batch, on_failure: &(dyn Fn(&Verdict) + Sync)) -> Outcome {
    let next = AtomicU64::new(batch.start);
    let end = batch.start + batch.seeds;
    let outcome = Mutex::new(Outcome::default());
    let begun = Instant::now();
    let is_late = || batch.longest.is_some_and(|longest| begun.elapsed() >= longest);
    std::thread::scope(|scope| {
        for _ in 0..batch.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || is_late() || outcome.lock().failed.len() >= batch.findings_max {
                        return;
                    }
                    let begun = processor_time();
                    let verdict = run_seed(seed, batch.profile, &batch.overrides, false);
                    let busy = processor_time().saturating_sub(begun);
                    let repeats = batch.twice_one_in > 0 && seed.is_multiple_of(batch.twice_one_in);
                    let again = repeats.then(|| run_seed(seed, batch.profile, &batch.overrides, false));
                    if verdict.finding.is_some() {
                        on_failure(&verdict);
                    }
                    let mut outcome = outcome.lock();
                    if let Some(again) = again {
                        outcome.twice += 1;
                        if again.trace_hash != verdict.trace_hash {
                            outcome.not_repeatable.push(seed);
                        }
                    }
                    outcome.add(verdict, busy);
                }
            });
        }
    });
    let mut outcome = outcome.into_inner();
    // Seeds with faults or clients left out cannot be expected to hit every situation.
    if batch.overrides == Overrides::default() {
        outcome.missed = outcome.sometimes.missed(batch.profile, outcome.seeds).collect();
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_seeds_pass_and_are_deterministic() {
        let batch = Batch {
            start: 7,
            seeds: 6,
            jobs: 2,
            profile: Profile::Quick,
            overrides: Overrides::default(),
            findings_max: 1,
            twice_one_in: 2,
            longest: None,
        };
        let outcome = run(&batch, &|_| {});
        let findings: Vec<_> =
            outcome.failed.values().map(|verdict| (verdict.seed, &verdict.finding)).collect();
        assert!(outcome.is_ok(), "{findings:?} {:?}", outcome.not_repeatable);
        assert!(outcome.twice >= 3 && outcome.checked.operations > 1000, "{}", outcome.summary());
        let outcome = run(&Batch { longest: Some(Duration::ZERO), ..batch }, &|_| {});
        assert_eq!(outcome.seeds, 0, "no seed runs with a time limit of zero");
    }
}
