//! Keeps batches large when many connections send few calls each.
//!
//! A sleeping runtime preempts other threads for each call that arrives, and passes that call alone to the core. While
//! many connections are active, it therefore yields its processor once before it sleeps. On an idle processor that
//! returns at once. On a busy one, calls accumulate while another thread works (decision 45).

use std::cell::RefCell;
use std::time::{Duration, Instant};

/// A runtime yields if this many of its connections have begun a call within [`WINDOW`].
const CONNECTIONS_MIN: usize = 8;
const WINDOW: Duration = Duration::from_millis(10);

thread_local! {
    static RECENT: RefCell<Recent> = RefCell::default();
}

/// The latest connections that have begun a call, the oldest first, each with the time of its last one.
#[derive(Default)]
struct Recent(Vec<(usize, Instant)>);

impl Recent {
    fn add(&mut self, connection: usize, now: Instant) {
        self.0.retain(|(other, _)| *other != connection);
        if self.0.len() == CONNECTIONS_MIN {
            self.0.remove(0);
        }
        self.0.push((connection, now));
    }

    fn are_many(&self, now: Instant) -> bool {
        self.0.len() == CONNECTIONS_MIN && now - self.0[0].1 < WINDOW
    }
}

/// Records a call on this runtime. `connection` differs among the open connections.
pub fn count_call(connection: usize) {
    RECENT.with_borrow_mut(|recent| recent.add(connection, Instant::now()));
}

/// Runs each time this runtime is out of work.
pub fn before_sleep() {
    if RECENT.with_borrow(|recent| recent.are_many(Instant::now())) {
        std::thread::yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_connections_at_a_time_make_a_runtime_yield() {
        let (mut recent, now) = (Recent::default(), Instant::now());
        (0..1000).for_each(|call| recent.add(call % (CONNECTIONS_MIN - 1), now));
        assert!(!recent.are_many(now));
        (0..100).for_each(|connection| recent.add(connection, now));
        assert!(recent.are_many(now));
        (0..1000).for_each(|_| recent.add(0, now + WINDOW));
        assert!(!recent.are_many(now + WINDOW));
    }
}
