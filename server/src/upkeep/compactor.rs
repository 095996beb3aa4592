//! Automatic compaction: retains history either for a period of time or for a number of revisions.
//!
//! Only the leader proposes compactions, following etcd's rules. In periodic mode, the compaction interval is the
//! retention period, capped at one hour. The current revision is sampled ten times per interval. Once the samples span
//! a full retention period, the store is compacted to the oldest sample once per interval.

use std::collections::VecDeque;
use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::codec;
use folkmoot_core::error::Error;
use folkmoot_proto::etcdserverpb::CompactionRequest;

use crate::config::AutoCompaction;
use crate::member::NodeHandle;
use crate::wire::CallError;

const INTERVAL_MAX: Duration = Duration::from_secs(3600);
const SAMPLES_PER_INTERVAL: u32 = 10;
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Runs automatic compaction forever. Returns immediately if it is disabled.
pub async fn compact_from_time_to_time(node: NodeHandle) {
    match node.settings().auto_compaction {
        AutoCompaction::Off => {}
        AutoCompaction::Periodic(period) => by_time(&node, period).await,
        AutoCompaction::Revision(keep) => by_count(&node, keep).await,
    }
}

/// Compacts the history that is older than `period`; never returns.
async fn by_time(node: &NodeHandle, period: Duration) {
    let mut window = Window::new(period);
    let mut ticker = tokio::time::interval(window.sample_interval());
    // The first tick completes at once.
    ticker.tick().await;
    loop {
        window.sample(node.reader().revision());
        ticker.tick().await;
        if let Some(revision) = window.due()
            && compact(node, revision, "periodic").await
        {
            window.compacted();
        }
    }
}

/// Compacts all but the newest `keep` revisions, once per [`REVISION_INTERVAL`]; never returns.
async fn by_count(node: &NodeHandle, keep: i64) {
    let mut ticker = tokio::time::interval(REVISION_INTERVAL);
    // The first tick completes at once.
    ticker.tick().await;
    let mut last_compacted = 0;
    loop {
        ticker.tick().await;
        let revision = node.reader().revision() - keep;
        if revision > 0 && revision != last_compacted && compact(node, revision, "revision").await {
            last_compacted = revision;
        }
    }
}

/// Proposes a compaction if this member leads. Returns whether the store is now compacted to `revision`, by this
/// request or an earlier one.
async fn compact(node: &NodeHandle, revision: i64, mode: &str) -> bool {
    if node.status().leader() != Some(node.member_id()) {
        return false;
    }

    tracing::info!(revision, "starting auto {mode} compaction");
    let command = codec::kv::compact(&CompactionRequest { revision, physical: false });
    match node.propose(&Caller::Member, command).await {
        Ok(_) | Err(CallError::Request(Error::Compacted)) => {
            tracing::info!(revision, "completed auto {mode} compaction");
            true
        }
        Err(error) => {
            tracing::warn!(revision, ?error, "failed auto {mode} compaction");
            false
        }
    }
}

/// Revisions recorded during one period.
struct Window {
    /// Time between compactions.
    interval: Duration,
    samples: VecDeque<i64>,
    /// Number of samples that span the period.
    samples_max: usize,
    samples_since_compaction: u32,
}

impl Window {
    fn new(period: Duration) -> Self {
        let interval = period.min(INTERVAL_MAX);
        let sample_interval = interval / SAMPLES_PER_INTERVAL;
        let samples_per_period = (period.as_secs_f64() / sample_interval.as_secs_f64()).round() as usize;
        Self {
            interval,
            samples: VecDeque::new(),
            samples_max: samples_per_period.max(1),
            // The first compaction is due as soon as the samples span the period.
            samples_since_compaction: u32::MAX,
        }
    }

    fn sample_interval(&self) -> Duration {
        (self.interval / SAMPLES_PER_INTERVAL).max(Duration::from_millis(1))
    }

    fn sample(&mut self, revision: i64) {
        self.samples.push_back(revision);
        if self.samples.len() > self.samples_max {
            self.samples.pop_front();
        }
        self.samples_since_compaction = self.samples_since_compaction.saturating_add(1);
    }

    /// Returns the revision to compact to, if a compaction is due.
    fn due(&self) -> Option<i64> {
        let spans_period = self.samples.len() >= self.samples_max;
        let interval_has_passed = self.samples_since_compaction >= SAMPLES_PER_INTERVAL;
        (spans_period && interval_has_passed).then(|| self.samples[0])
    }

    fn compacted(&mut self) {
        self.samples_since_compaction = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_retains_a_full_period_and_advances_one_interval_at_a_time() {
        let mut window = Window::new(Duration::from_secs(7200));
        assert_eq!(window.sample_interval(), Duration::from_secs(360));
        for revision in 1..=19 {
            window.sample(revision);
            assert_eq!(window.due(), None);
        }
        window.sample(20);
        assert_eq!(window.due(), Some(1));
        window.compacted();
        for revision in 21..=29 {
            window.sample(revision);
            assert_eq!(window.due(), None);
        }
        window.sample(30);
        assert_eq!(window.due(), Some(11));
    }
}
