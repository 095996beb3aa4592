//! Collects the observations of all tasks of a run.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::model::{FOLLOWED, Id, absent_slots};

/// Delays of changes, each with the time at which the change was due.
#[derive(Debug, Default)]
pub struct Delays(Vec<(Instant, Duration)>);

impl Delays {
    /// Records that a change has arrived now.
    pub fn record(&mut self, due: Instant) {
        self.0.push((due, due.elapsed()));
    }

    /// Returns the sorted delays of the changes that were due in a period.
    pub fn within(&self, period: &std::ops::Range<Instant>) -> Vec<Duration> {
        let selected = self.0.iter().filter(|(due, _)| period.contains(due));
        let mut delays: Vec<_> = selected.map(|(_, delay)| *delay).collect();
        delays.sort_unstable();
        delays
    }
}

/// Residents that were absent at any time, as service and slot.
#[derive(Debug, Default)]
pub struct Vanished(pub BTreeSet<(usize, usize)>);

impl Vanished {
    /// Records the residents that a complete list of a service lacks.
    pub fn check(&mut self, service: usize, ids: &[Id]) {
        self.0.extend(absent_slots(ids).map(|slot| (service, slot)));
    }
}

#[derive(Debug, Default)]
pub struct Counts {
    pub until_written: Delays,
    pub until_simulated: Delays,
    pub until_dns: Delays,
    pub until_envoy: Delays,
    pub vanished_in_store: Vanished,
    pub vanished_in_simulated: Vanished,
    pub vanished_in_dns: Vanished,
    /// The largest deficit of each service. Envoy's statistics have only the number of endpoints.
    pub vanished_in_envoy: [usize; FOLLOWED],
    /// Changes that were not written in time, or did not reach a real agent or Envoy in time.
    pub undelivered: usize,
    pub failed_queries: usize,
    pub digs: usize,
    pub digs_differing: usize,
    /// Size of the messages that simulated agents have received.
    pub read_bytes: usize,
    /// Services that simulated agents follow now, and when the last of these subscriptions began.
    pub subscriptions: usize,
    pub last_subscribed: Option<Instant>,
    /// When the last host finished moving its records to a new lease.
    pub last_moved: Option<Instant>,
    /// Hosts whose records have moved, and whose earlier lease has expired.
    pub restarted_hosts: usize,
    /// Calls and streams that have failed.
    pub retries: usize,
    pub overdue_keepalives: usize,
    pub last_error: Option<String>,
}

#[derive(Debug)]
pub struct Tally {
    pub start: Instant,
    counts: Mutex<Counts>,
}

impl Tally {
    pub fn new() -> Self {
        Self { start: Instant::now(), counts: Mutex::default() }
    }

    pub fn counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn guest(&self, due: Instant) -> Id {
        Id::Guest { due_us: (due - self.start).as_micros() as u64 }
    }

    /// Records that a simulated agent has received the registration of an instance.
    pub fn received(&self, id: Id) {
        if let Id::Guest { due_us } = id {
            self.counts().until_simulated.record(self.start + Duration::from_micros(due_us));
        }
    }

    pub fn failed(&self, error: &impl ToString) {
        let mut counts = self.counts();
        counts.retries += 1;
        counts.last_error = Some(error.to_string());
    }

    pub fn subscribed(&self) -> Subscription<'_> {
        let mut counts = self.counts();
        counts.subscriptions += 1;
        counts.last_subscribed = Some(Instant::now());
        Subscription(self)
    }
}

/// Counts in [`Counts::subscriptions`] until it is dropped.
#[derive(Debug)]
pub struct Subscription<'a>(&'a Tally);

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.0.counts().subscriptions -= 1;
    }
}
