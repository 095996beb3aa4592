//! Splits the duration of a request into stages.
//!
//! Commands are written, synced and applied in batches, so they have no timestamps of their own. Instead, each of these
//! activities has a [`BusyClock`], and a write request samples these clocks before and after waiting for its result.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use super::metrics::Metrics;
use crate::work::record_stages;

/// Time that a request has spent in each stage.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stages {
    /// Waiting for the client's request message.
    pub receive: Duration,
    /// Waiting while this member wrote its log.
    pub log: Duration,
    /// Waiting while this member synced its log.
    pub sync: Duration,
    /// Waiting while this member applied log entries.
    pub apply: Duration,
    /// The rest of the wait for a commit or a read index: mostly the network and other members.
    pub quorum: Duration,
    /// Reading or encoding on a blocking thread.
    pub read: Duration,
    /// From the start of a large response until its last byte was written.
    pub send: Duration,
}

impl Stages {
    /// Returns the part of `total` that no stage accounts for. This is mostly time spent waiting for a permit or a
    /// thread.
    pub fn queue(&self, total: Duration) -> Duration {
        total.saturating_sub(
            self.receive + self.log + self.sync + self.apply + self.quorum + self.read + self.send,
        )
    }
}

/// A clock that runs only while one thread is busy with an activity. Any thread may read it.
#[derive(Debug)]
pub struct BusyClock {
    origin: Instant,
    /// The clock's reading in nanoseconds, shifted left by one bit. The lowest bit is set while the clock runs; in that
    /// case, add the time since `origin` to get the current reading.
    state: AtomicI64,
}

impl Default for BusyClock {
    fn default() -> Self {
        Self { origin: Instant::now(), state: AtomicI64::new(0) }
    }
}

impl BusyClock {
    /// Starts the clock at `now`.
    pub fn start(&self, now: Instant) {
        self.state.store((self.nanos(now) - self.age(now)) << 1 | 1, Ordering::Relaxed);
    }

    /// Stops the clock at `now`.
    pub fn stop(&self, now: Instant) {
        self.state.store(self.nanos(now) << 1, Ordering::Relaxed);
    }

    fn nanos(&self, now: Instant) -> i64 {
        let state = self.state.load(Ordering::Relaxed);
        (state >> 1) + if state & 1 == 1 { self.age(now) } else { 0 }
    }

    fn age(&self, now: Instant) -> i64 {
        now.duration_since(self.origin).as_nanos() as i64
    }
}

/// Times one stage of the current call. The time is recorded on drop, so it is counted even if the call is cancelled.
pub struct StageTimer {
    stage: fn(&mut Stages) -> &mut Duration,
    start: Instant,
}

impl StageTimer {
    /// Starts to measure the field that `stage` selects.
    pub fn start(stage: fn(&mut Stages) -> &mut Duration) -> Self {
        Self { stage, start: Instant::now() }
    }
}

impl Drop for StageTimer {
    fn drop(&mut self) {
        record_stages(|stages| *(self.stage)(stages) += self.start.elapsed());
    }
}

/// Like [`StageTimer`], for the wait until a command is applied.
pub struct CommitTimer<'a> {
    clocks: [&'a BusyClock; 3],
    readings: [i64; 3],
    start: Instant,
}

impl<'a> CommitTimer<'a> {
    /// Measures a wait that begins at `start`.
    pub fn start(metrics: &'a Metrics, start: Instant) -> Self {
        let clocks = [&metrics.log.syncing, &metrics.log.writing, &metrics.core.applying];
        Self { clocks, readings: clocks.map(|clock| clock.nanos(start)), start }
    }

    fn add_to(&self, stages: &mut Stages, now: Instant) {
        // The threads work in parallel, so their busy times may add up to more than the wait. Cap the total at the
        // length of the wait.
        let mut left = now - self.start;
        for (index, stage) in [&mut stages.sync, &mut stages.log, &mut stages.apply].into_iter().enumerate() {
            let busy = u64::try_from(self.clocks[index].nanos(now) - self.readings[index]).unwrap_or(0);
            let busy = Duration::from_nanos(busy).min(left);
            *stage += busy;
            left -= busy;
        }
        stages.quorum += left;
    }
}

impl Drop for CommitTimer<'_> {
    fn drop(&mut self) {
        record_stages(|stages| self.add_to(stages, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::types::MemberId;

    use super::*;

    #[test]
    fn a_write_is_charged_for_the_activities_that_overlap_its_wait() {
        let metrics = Metrics::new(MemberId(1), Duration::ZERO, false);
        let origin = Instant::now();
        let at = |ms| origin + Duration::from_millis(ms);
        metrics.log.syncing.start(at(10));
        let timer = CommitTimer::start(&metrics, at(30));
        metrics.log.syncing.stop(at(35));
        metrics.log.writing.start(at(40));
        metrics.log.writing.stop(at(42));
        // This sync never ends.
        metrics.log.syncing.start(at(42));
        let mut stages = Stages::default();
        timer.add_to(&mut stages, at(100));
        assert_eq!(
            [stages.sync, stages.log, stages.apply, stages.quorum].map(|time| time.as_millis()),
            [63, 2, 0, 5]
        );
    }
}
