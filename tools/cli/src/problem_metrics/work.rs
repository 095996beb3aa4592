//! A member's metrics of queues, links and skipped ticks. They come from the store, so they need no running application.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_oncall::problems::{QueueDepth, StoreScan};
use folkmoot_server::config::problems::WorkMetrics;

use super::is_fit_for_label;

/// The subject of the series for all queues or jobs that have none of their own.
const OTHERS: &str = "";
/// Estimated memory for a job, without its name.
const JOB_BYTES: usize = 96;
/// Most queues, jobs or links with a series of their own, in all environments together.
const NAMED_IN_ENVIRONMENTS_MAX: usize = 4000;

/// The meter of each environment.
pub struct WorkMeters {
    named_max: usize,
    meters: BTreeMap<String, WorkMeter>,
}

impl WorkMeters {
    pub fn new(named_max: usize) -> Self {
        Self { named_max, meters: BTreeMap::new() }
    }

    /// Returns the series after a round, by environment.
    pub fn measure(&mut self, scan: &mut StoreScan) -> BTreeMap<String, WorkMetrics> {
        let share = self.named_max.min(NAMED_IN_ENVIRONMENTS_MAX / scan.scans_mut().count().max(1));
        let mut former = std::mem::take(&mut self.meters);
        let mut series = BTreeMap::new();

        for scan in scan.scans_mut() {
            let queues = scan.queue_depths();
            let totals = scan.skipped_ticks();
            let lags = scan.link_lags();
            let name = scan.environment().to_owned();
            if !name.is_empty() && queues.is_empty() && totals.is_empty() && lags.is_empty() {
                continue;
            }

            let mut meter = former.remove(&name).unwrap_or_else(|| WorkMeter::new(0));
            meter.named_max = if name.is_empty() { self.named_max } else { share };
            series.insert(name.clone(), meter.measure(queues, totals, lags));
            self.meters.insert(name, meter);
        }
        series
    }

    /// Estimates the memory that the meters hold between rounds.
    pub fn bytes_held(&self) -> usize {
        self.meters.values().map(WorkMeter::bytes_held).sum()
    }
}

/// Turns the rounds of one environment's scan into series.
struct WorkMeter {
    /// Most queues, and most jobs, that get a series of their own.
    named_max: usize,
    /// The stored total of each job in the previous round.
    totals: BTreeMap<String, u64>,
    /// Ticks skipped since the first round. A sum of the stored totals would fall when a job is deleted.
    skipped_ticks: BTreeMap<String, u64>,
}

impl WorkMeter {
    pub fn new(named_max: usize) -> Self {
        Self { named_max, totals: BTreeMap::new(), skipped_ticks: BTreeMap::from([(OTHERS.to_owned(), 0)]) }
    }

    /// Returns the series after a round that has found these queues, totals of skipped ticks, and lags of links.
    pub fn measure(
        &mut self,
        queues: Vec<QueueDepth>,
        totals: BTreeMap<String, u64>,
        lags: BTreeMap<String, Duration>,
    ) -> WorkMetrics {
        self.count_skipped_ticks(totals);
        let mut metrics = WorkMetrics {
            skipped_ticks: self.skipped_ticks.clone(),
            queue_messages: BTreeMap::from([(OTHERS.to_owned(), 0)]),
            queue_age_seconds: BTreeMap::from([(OTHERS.to_owned(), 0)]),
            link_lag_seconds: BTreeMap::from([(OTHERS.to_owned(), 0)]),
        };

        for queue in queues {
            let subject = self.subject(&metrics.queue_messages, &queue.name);
            *metrics.queue_messages.entry(subject.clone()).or_default() += queue.messages;
            let age = metrics.queue_age_seconds.entry(subject).or_default();
            *age = queue.age.as_secs().max(*age);
        }
        for (name, lag) in lags {
            let subject = self.subject(&metrics.link_lag_seconds, &name);
            let worst = metrics.link_lag_seconds.entry(subject).or_default();
            *worst = lag.as_secs().max(*worst);
        }
        metrics
    }

    /// Estimates the memory that the meter holds between rounds.
    pub fn bytes_held(&self) -> usize {
        self.totals.keys().map(|name| JOB_BYTES + name.len()).sum()
    }

    fn count_skipped_ticks(&mut self, totals: BTreeMap<String, u64>) {
        self.skipped_ticks.retain(|subject, _| subject == OTHERS || totals.contains_key(subject));
        for (name, total) in &totals {
            let increase = self.totals.get(name).map_or(0, |before| total.saturating_sub(*before));
            // One forged total must not saturate the series that all jobs share.
            let increase = increase.min(u32::MAX.into());
            let subject = self.subject(&self.skipped_ticks, name);
            let count = self.skipped_ticks.entry(subject).or_default();
            *count = count.saturating_add(increase);
        }
        self.totals = totals;
    }

    /// Returns the subject under which `name` counts in `series`, which includes [`OTHERS`].
    fn subject(&self, series: &BTreeMap<String, u64>, name: &str) -> String {
        let has_room = series.contains_key(name) || series.len() <= self.named_max;
        let subject = if has_room && is_fit_for_label(name) { name } else { OTHERS };
        subject.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(series: &BTreeMap<String, u64>) -> String {
        Vec::from_iter(series.iter().map(|(subject, value)| format!("{subject}={value}"))).join(" ")
    }

    #[test]
    fn queues_beyond_the_bound_share_one_series() {
        let queue = |(name, messages): (&str, u64)| QueueDepth {
            name: name.to_owned(),
            messages,
            age: Duration::from_secs(10 * messages),
        };
        for (named_max, messages, ages) in [(0, "=7", "=40"), (1, "=5 a=2", "=40 a=20")] {
            let queues = [("\0", 1), ("a", 2), ("b", 4)].map(queue);
            let metrics = WorkMeter::new(named_max).measure(queues.into(), BTreeMap::new(), BTreeMap::new());
            assert_eq!(text(&metrics.queue_messages), messages);
            assert_eq!(text(&metrics.queue_age_seconds), ages);
        }
    }

    #[test]
    fn the_counter_does_not_fall_when_a_job_is_deleted_or_restored() {
        let mut meter = WorkMeter::new(1);
        let mut round = |totals: &[(&str, u64)]| {
            let totals = totals.iter().map(|(name, total)| ((*name).to_owned(), *total)).collect();
            text(&meter.measure(Vec::new(), totals, BTreeMap::new()).skipped_ticks)
        };

        assert_eq!(round(&[("a", 100), ("b", 50)]), "=0 a=0");
        assert_eq!(round(&[("a", 101), ("b", 53)]), "=3 a=1");
        assert_eq!(round(&[("a", 7)]), "=3 a=1");
        assert_eq!(round(&[("c", 9)]), "=3 c=0");
    }
}
