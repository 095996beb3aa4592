//! Runs password hashes on otherwise idle processors.
//!
//! A hash takes tens of milliseconds. Even at a low priority, it makes other threads wait for the end of its time slice.
//! A thread with the policy `SCHED_IDLE` does not, but it hardly runs on a busy machine. So work that is late at idle
//! priority is repeated at normal priority.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Threads at idle priority that are running, including late ones.
static THREADS: AtomicUsize = AtomicUsize::new(0);
/// With this many threads, further work runs at normal priority at once.
const THREADS_MAX: usize = 4;

/// Runs `work` at idle priority, and again on the calling thread if that takes longer than `timeout`. Blocks.
pub fn preferably_when_idle<T: Send + 'static>(
    timeout: Duration,
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    let (sender, result) = mpsc::channel();
    let (counted, attempt) = (Counted, work.clone());
    if THREADS.fetch_add(1, Ordering::Relaxed) >= THREADS_MAX {
        return work();
    }
    // If no thread can be started, the sender is dropped, which ends the wait below.
    let _ = std::thread::Builder::new().name("password".into()).spawn(move || {
        let _counted = counted;
        // SAFETY: zeroes are a valid `sched_param`, and the only one for this policy. 0 is the calling thread.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &std::mem::zeroed()) };
        let _ = sender.send(attempt());
    });
    result.recv_timeout(timeout).unwrap_or_else(|_| work())
}

/// Decrements [`THREADS`] when dropped.
struct Counted;

impl Drop for Counted {
    fn drop(&mut self) {
        THREADS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_starves_at_idle_priority_is_repeated() {
        let (_release, blocked) = crossbeam_channel::unbounded::<()>();
        let caller = std::thread::current().id();
        let work = move || std::thread::current().id() == caller || blocked.recv().is_ok();
        assert!(preferably_when_idle(Duration::from_millis(1), work));
    }
}
