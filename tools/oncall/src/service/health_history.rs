//! The number of a service's instances in each state over time, from the history of their records.

use std::collections::HashMap;

use bytes::Bytes;
use folkmoot_admin::history;
use folkmoot_client::recipes::registry::Health;
use folkmoot_client::unstable::{ChangeCursor, GetOptions, KeyChange, Pages, registry};
use folkmoot_client::{Client, Keys, Result};
use serde::Serialize;

use super::health_for_callers;
use crate::ending::{self, Ending};
use crate::subject::Subject;

/// Up to this many samples, and as many crashes, are all kept.
const EXACT_MAX: usize = 2000;
/// Beyond that, each of this many intervals of the period keeps its worst and its last sample, and one crash.
const INTERVALS: i64 = 2000;
/// No reader accepts a larger record.
const VALUE_BYTES_MAX: u32 = 64 << 10;
/// A store begins with this revision, which has no keys.
const FIRST_REVISION: i64 = 1;

/// The instances from one moment until the next sample. Those that are starting count in none of the numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Sample {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// Up or degraded.
    pub healthy: usize,
    /// Draining, in maintenance, or without a weight.
    pub draining: usize,
    /// Down.
    pub failed: usize,
}

impl Sample {
    fn count_of(&mut self, health: Health) -> Option<&mut usize> {
        match health {
            Health::Up | Health::Degraded => Some(&mut self.healthy),
            Health::Draining | Health::Maintenance => Some(&mut self.draining),
            Health::Down => Some(&mut self.failed),
            Health::Starting => None,
        }
    }

    fn counts(self) -> (usize, usize, usize) {
        (self.healthy, self.draining, self.failed)
    }

    /// The worst sample has the smallest rank.
    fn rank(self) -> impl Ord {
        (self.healthy, std::cmp::Reverse(self.failed))
    }
}

/// The health of a service during a period.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct HealthHistory {
    /// Oldest first. The first is later than the period's start if the history or the service is younger, and the last is
    /// the present.
    pub samples: Vec<Sample>,
    /// The times at which an instance crashed. Its record is gone then, so it never counts as failed.
    pub crashes_ms: Vec<i64>,
}

impl HealthHistory {
    /// Reads the period from `since_ms` to `now_ms`.
    ///
    /// # Errors
    /// `is_unsupported_by_store` on etcd, which records no times.
    pub async fn read(client: &Client, service: &Subject, since_ms: i64, now_ms: i64) -> Result<Self> {
        let keys = Keys::prefix(service.prefix().unwrap_or_default());
        let first = history::revision_since(client, &keys, since_ms).await?;
        let oldest_readable = history::compact_revision(client).await?.max(FIRST_REVISION);
        let start = (first - 1).max(oldest_readable);

        let mut replay = Replay::new(EXACT_MAX, (now_ms - since_ms) / INTERVALS);
        let mut pages =
            Pages::new(client, keys.clone(), GetOptions { revision: start, ..GetOptions::default() });
        while let Some(page) = pages.next().await? {
            for kv in &page.kvs {
                replay.set(&kv.key, registry::read(kv).as_ref().map(health_for_callers));
            }
        }
        // After a compaction, nothing is known about the time before the first change that remains.
        let mut begins_ms = (first > oldest_readable).then_some(since_ms);

        let mut from = ChangeCursor::from(start + 1);
        loop {
            let page = client.changes(std::slice::from_ref(&keys), from, VALUE_BYTES_MAX).await?;
            for change in &page.changes {
                let time_ms = change.revision_meta.time_ms.unwrap_or(since_ms).clamp(since_ms, now_ms);
                replay.begin(*begins_ms.get_or_insert(time_ms));
                replay.apply(change, time_ms);
            }
            from = page.next;
            if !page.more {
                break;
            }
        }

        if begins_ms.is_none() {
            begins_ms = time_after(client, start).await?;
        }
        replay.begin(begins_ms.unwrap_or(now_ms).clamp(since_ms, now_ms));
        Ok(replay.finish(now_ms))
    }
}

/// Returns a time at which the store had at least this revision, if a key that the user may read shows one.
async fn time_after(client: &Client, revision: i64) -> Result<Option<i64>> {
    match client.changes(&[Keys::prefix("")], revision, 0).await {
        Ok(page) => Ok(page.changes.first().and_then(|change| change.revision_meta.time_ms)),
        Err(error) if error.kind() == folkmoot_client::ErrorKind::PermissionDenied => Ok(None),
        Err(error) => Err(error),
    }
}

/// Applies changes in their order. Performs no I/O.
struct Replay {
    exact_max: usize,
    interval_ms: i64,
    instances: HashMap<Bytes, Health>,
    current: Sample,
    history: HealthHistory,
}

impl Replay {
    fn new(exact_max: usize, interval_ms: i64) -> Self {
        Self {
            exact_max,
            interval_ms: interval_ms.max(1),
            instances: HashMap::new(),
            current: Sample::default(),
            history: HealthHistory::default(),
        }
    }

    fn set(&mut self, key: &[u8], health: Option<Health>) {
        let before = match health {
            Some(health) => self.instances.insert(Bytes::copy_from_slice(key), health),
            None => self.instances.remove(key),
        };
        if let Some(count) = before.and_then(|health| self.current.count_of(health)) {
            *count -= 1;
        }
        if let Some(count) = health.and_then(|health| self.current.count_of(health)) {
            *count += 1;
        }
    }

    /// Adds the first sample, unless there is one. The time before a service's first instance isn't an outage.
    fn begin(&mut self, time_ms: i64) {
        if self.history.samples.is_empty() && !self.instances.is_empty() {
            self.sample(time_ms);
        }
    }

    fn apply(&mut self, change: &KeyChange, time_ms: i64) {
        let after = ending::instance_after(change);
        let ending = match change.value {
            None => Some(ending::of_instance(change)),
            Some(_) => {
                ending::before_restart(change, ending::instance_before(change).as_ref(), after.as_ref())
            }
        };
        let is_new_interval = |last: &i64| time_ms - last >= self.interval_ms;
        let has_crashed = ending.is_some_and(|ending| ending != Ending::Orderly);
        let crashes = &mut self.history.crashes_ms;
        if has_crashed && (crashes.len() < self.exact_max || crashes.last().is_none_or(is_new_interval)) {
            crashes.push(time_ms);
        }

        self.set(&change.key, after.as_ref().map(health_for_callers));
        self.sample(time_ms);
    }

    fn sample(&mut self, time_ms: i64) {
        let samples = &mut self.history.samples;
        // A leader's clock may step back.
        self.current.time_ms = time_ms.max(self.current.time_ms);
        if samples.last().is_some_and(|last| last.counts() == self.current.counts()) {
            return;
        }

        let interval = |sample: &Sample| sample.time_ms / self.interval_ms;
        if samples.len() >= self.exact_max
            && let [.., worst, last] = &mut samples[..]
            && interval(worst) == interval(&self.current)
        {
            if last.rank() < worst.rank() {
                *worst = *last;
            }
            samples.pop();
        }
        samples.push(self.current);
    }

    fn finish(mut self, now_ms: i64) -> HealthHistory {
        if !self.history.samples.is_empty() {
            self.history.samples.push(Sample { time_ms: now_ms, ..self.current });
        }
        self.history
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const STATES: [Option<Health>; 5] =
        [None, Some(Health::Up), Some(Health::Down), Some(Health::Draining), Some(Health::Starting)];

    proptest! {
        #[test]
        fn few_samples_keep_the_worst_moment_and_the_present(
            changes in vec((0..4_u8, select(&STATES[..]), 0..30_i64), 1..200),
            exact_max in select(&[0, 20, 200][..]),
        ) {
            let mut replay = Replay::new(exact_max, 100);
            let mut states = [None; 4];
            let mut healthy = Vec::new();
            let mut now_ms = 0;
            for (id, health, pause_ms) in changes {
                now_ms += pause_ms;
                replay.set(&[id], health);
                replay.sample(now_ms);
                states[usize::from(id)] = health;
                healthy.push(states.iter().filter(|state| **state == Some(Health::Up)).count());
            }

            let samples = replay.finish(now_ms).samples;

            prop_assert!(samples.is_sorted_by_key(|sample| sample.time_ms));
            prop_assert!(samples.len() as i64 <= exact_max as i64 + 2 * (now_ms / 100 + 1) + 1);
            if healthy.len() < exact_max {
                prop_assert_eq!(samples.iter().map(|sample| sample.healthy).max(), healthy.iter().copied().max());
            }
            prop_assert_eq!(samples.iter().map(|sample| sample.healthy).min(), healthy.iter().copied().min());
            prop_assert_eq!(samples.last().map(|sample| sample.healthy), healthy.last().copied());
        }
    }
}
