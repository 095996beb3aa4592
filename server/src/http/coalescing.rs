//! Keeps batches large when many connections send few calls each.
//!
//! A sleeping runtime preempts another thread for each call that arrives, and passes that call alone to the core. Under
//! load from several connections, it therefore gives up that right. An idle processor still runs it at once. On a busy
//! one, calls accumulate until the running thread sleeps or has used its time slice (decision 45).

use std::cell::RefCell;
use std::time::{Duration, Instant};

use crate::os;

/// A runtime coalesces if at least this many connections have called in the last [`WINDOW`].
const CONNECTIONS_MIN: usize = 4;
/// Longest mean time between their calls. At lower rates, a time slice would collect no second call.
const CALL_INTERVAL_MAX: Duration = Duration::from_millis(2);
const WINDOW: Duration = Duration::from_millis(100);

thread_local! {
    static LOAD: RefCell<Load> = RefCell::new(Load::new(Instant::now()));
}

/// The calls of one runtime in the current window.
struct Load {
    since: Instant,
    calls: u32,
    /// At most [`CONNECTIONS_MIN`] of the callers.
    connections: Vec<usize>,
    coalesces: bool,
}

impl Load {
    fn new(since: Instant) -> Self {
        Self { since, calls: 0, connections: Vec::new(), coalesces: false }
    }

    /// Counts a call. Returns whether to coalesce from now on, if that has changed.
    fn add(&mut self, connection: usize, now: Instant) -> Option<bool> {
        self.calls += 1;
        if self.connections.len() < CONNECTIONS_MIN && !self.connections.contains(&connection) {
            self.connections.push(connection);
        }

        let elapsed = now - self.since;
        if elapsed < WINDOW {
            return None;
        }

        // A window that ends late has ended with a pause.
        let is_steady = elapsed < 2 * WINDOW && elapsed / self.calls <= CALL_INTERVAL_MAX;
        let coalesces = is_steady && self.connections.len() == CONNECTIONS_MIN;

        let before = std::mem::replace(self, Self { coalesces, ..Self::new(now) });
        (coalesces != before.coalesces).then_some(coalesces)
    }
}

/// Records a call on this runtime, and switches the thread's scheduling policy when coalescing begins or ends.
/// `connection` differs among the open connections.
pub fn count_call(connection: usize) {
    if let Some(coalesces) = LOAD.with_borrow_mut(|load| load.add(connection, Instant::now())) {
        os::set_batch_policy(coalesces);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the changes during phases of one second, each with a number of connections and of calls.
    fn changes(phases: &[(usize, u32)]) -> Vec<bool> {
        let mut now = Instant::now();
        let mut load = Load::new(now);
        let mut changes = Vec::new();
        for &(connections, calls) in phases {
            for call in 0..calls {
                now += Duration::from_secs(1) / calls;
                changes.extend(load.add(call as usize % connections, now));
            }
        }
        changes
    }

    #[test]
    fn only_frequent_calls_of_several_connections_are_coalesced() {
        for light in [(1, 100_000), (3, 100_000), (1000, 400), (1, 1)] {
            assert!(changes(&[light]).is_empty(), "{light:?}");
            for heavy in [(4, 600), (1000, 77_777)] {
                assert_eq!(changes(&[light, heavy, light]), [true, false], "{light:?} {heavy:?}");
            }
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_policy_of_a_thread_follows_its_load() {
        if os::policy(0) != libc::SCHED_OTHER {
            return;
        }
        let start = Instant::now();
        for (connections, policy) in [(100, libc::SCHED_BATCH), (1, libc::SCHED_OTHER)] {
            while os::policy(0) != policy {
                (0..connections).for_each(count_call);
                assert!(start.elapsed() < Duration::from_secs(60), "connections={connections}");
            }
        }
        os::set_thread_idle();
        [true, false].into_iter().for_each(os::set_batch_policy);
        assert_eq!(os::policy(0), libc::SCHED_IDLE, "another policy stays");
    }
}
