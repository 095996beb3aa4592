//! Runs password hashes, and the signature checks of logins, on otherwise idle processors.
//!
//! A hash takes tens of milliseconds. Even at a low priority, a hashing thread makes other threads wait until its time
//! slice ends. A `SCHED_IDLE` thread is preempted immediately, but gets almost no CPU time on a busy machine. So each
//! hash is first tried at idle priority, and is run again at normal priority if it does not finish in time.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

/// The most recent idle-priority thread that timed out. Until it finishes, the machine is considered busy and new work
/// runs at normal priority.
static LATE: Mutex<Option<JoinHandle<()>>> = Mutex::new(None);

/// Runs `work` at idle priority, and again on the calling thread if that takes longer than `timeout`. Blocks.
pub fn preferably_when_idle<T: Send + 'static>(
    timeout: Duration,
    work: impl Fn() -> T + Clone + Send + 'static,
) -> T {
    // An earlier attempt has timed out and still runs, so the machine is busy.
    if LATE.lock().as_ref().is_some_and(|thread| !thread.is_finished()) {
        return work();
    }

    let (sender, result) = mpsc::channel();
    let attempt = work.clone();
    // If no thread can be started, the sender is dropped, which ends the wait below.
    let thread = std::thread::Builder::new().name("password".into()).spawn(move || {
        crate::os::set_thread_idle();
        // Fails if the wait below has timed out.
        let _ = sender.send(attempt());
    });

    if let Ok(result) = result.recv_timeout(timeout) {
        return result;
    }
    *LATE.lock() = thread.ok();
    work()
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
