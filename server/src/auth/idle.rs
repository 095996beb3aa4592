//! Runs password hashes on otherwise idle processors.
//!
//! A hash takes tens of milliseconds. Even at a low priority, it makes other threads wait for the end of its time slice.
//! A thread with the policy `SCHED_IDLE` does not, but it hardly runs on a busy machine. So work that is late at idle
//! priority is repeated at normal priority.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

/// The last thread that was late. While it runs, the machine counts as busy.
static LATE: Mutex<Option<JoinHandle<()>>> = Mutex::new(None);

/// Runs `work` at idle priority, and again on the calling thread if that takes longer than `timeout`. Blocks.
pub fn preferably_when_idle<T: Send + 'static>(
    timeout: Duration,
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    if LATE.lock().as_ref().is_some_and(|thread| !thread.is_finished()) {
        return work();
    }
    let ((sender, result), attempt) = (mpsc::channel(), work.clone());
    // If no thread can be started, the sender is dropped, which ends the wait below.
    let thread = std::thread::Builder::new().name("password".into()).spawn(move || {
        // SAFETY: zeroes are a valid `sched_param`, and the only one for this policy. 0 is the calling thread.
        unsafe { libc::sched_setscheduler(0, libc::SCHED_IDLE, &std::mem::zeroed()) };
        let _ = sender.send(attempt());
    });
    result.recv_timeout(timeout).unwrap_or_else(|_| {
        *LATE.lock() = thread.ok();
        work()
    })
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
