//! Scheduling priority of the calling thread, and work on several threads.

use crate::os::set_thread_nice;

const NICE_BOOSTED: i32 = -10;
const NICE_LONG_WORK: i32 = 5;
const NICE_BACKGROUND: i32 = 10;

/// Calls `task` once for each number below `count`, on one thread per processor, but on at most eight. The calling
/// thread is one of them.
#[cfg(feature = "rocksdb")]
pub(crate) fn run_in_parallel(count: usize, task: &(dyn Fn(usize) + Sync)) {
    const THREADS_MAX: usize = 8;

    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = processors.min(THREADS_MAX).min(count);
    let numbers = parking_lot::Mutex::new(0..count);
    let work = || std::iter::from_fn(|| numbers.lock().next()).for_each(task);

    std::thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread cannot start, the others take its tasks.
            let _ = std::thread::Builder::new().name("load".into()).spawn_scoped(scope, work);
        }
        work();
    });
}

/// Raises the calling thread's priority. This is meant for the log sync thread: it mostly sleeps, but whenever it has
/// to wait for a CPU, responses are delayed too.
///
/// Needs `CAP_SYS_NICE` or a resource limit that allows it. Returns `false` if it was not permitted and nothing
/// changed.
pub fn boost_current_thread() -> bool {
    set_thread_nice(NICE_BOOSTED)
}

/// Lowers the calling thread's CPU weight to about a third of normal. This is meant for long-running work that competes
/// with calls taking only a few microseconds.
pub fn lower_thread_priority() {
    // Lowering the priority is always permitted. Should it fail anyway, the thread just keeps its current priority.
    set_thread_nice(NICE_LONG_WORK);
}

/// Gives the calling thread a low priority: for background work that no request waits for.
pub fn lower_current_thread() {
    // Lowering the priority is always permitted. Should it fail anyway, the thread just keeps its current priority.
    set_thread_nice(NICE_BACKGROUND);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "rocksdb")]
    fn each_task_runs_once() {
        for count in [0, 1, 100] {
            let ran = parking_lot::Mutex::new(Vec::new());
            run_in_parallel(count, &|number| ran.lock().push(number));
            ran.lock().sort_unstable();
            assert!(ran.into_inner().into_iter().eq(0..count), "count={count}");
        }
    }

    #[test]
    fn a_priority_change_affects_only_the_calling_thread() {
        let nice_of_this_thread = || {
            // The nice value is field 19 of the stat line, which is the 17th field after the parenthesized thread name.
            let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("linux");
            let mut fields = stat.rsplit(')').next().expect("fields").split_whitespace();
            fields.nth(16).and_then(|nice| nice.parse::<i32>().ok()).expect("a number")
        };
        let before = nice_of_this_thread();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                lower_current_thread();
                assert!(nice_of_this_thread() >= 10);
                if boost_current_thread() {
                    assert_eq!(nice_of_this_thread(), -10);
                }
            });
        });
        assert_eq!(nice_of_this_thread(), before);
    }
}
