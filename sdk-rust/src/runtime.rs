//! This crate's background runtime.
//!
//! Keepalives, watches and lock releases must continue while the caller's threads are busy. They run on a two-thread
//! tokio runtime, which each process creates on first use. A forked child inherits the memory but not the threads, so
//! it creates its own runtime when it detects that the process id has changed. The runtime is stored in an atomic
//! pointer rather than a mutex, because a child would deadlock on a mutex that was held during the fork.
//!
//! The runtime's threads mask signals. The kernel can deliver a process's signal to any thread that has not masked it.
//! If one of these threads received it, a main thread waiting for that signal would never wake up.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::error::{Error, Result};

const THREADS: usize = 2;
/// A thread for blocking work ends after this time without a task. Idle threads take turns, so with tokio's default of
/// 10 seconds, ten tasks a second would keep a hundred threads of one burst alive.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(100);

struct PerProcess {
    pid: u32,
    runtime: Runtime,
}

static CURRENT: AtomicPtr<PerProcess> = AtomicPtr::new(std::ptr::null_mut());

pub(crate) fn pid() -> u32 {
    std::process::id()
}

/// Returns this crate's background tokio runtime, for libraries that build on this crate.
///
/// Do not block it: session keepalives run on it. A forked child has a runtime of its own.
///
/// # Errors
/// [`Internal`](crate::ErrorKind::Internal) if the threads cannot be started.
pub fn private() -> Result<Handle> {
    let pid = pid();
    let stored = CURRENT.load(Ordering::Acquire);
    // SAFETY: a stored pointer is never freed.
    if let Some(current) = unsafe { stored.as_ref() }
        && current.pid == pid
    {
        return Ok(current.runtime.handle().clone());
    }

    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_keep_alive(THREAD_KEEP_ALIVE)
        .thread_name("folkmoot-client")
        .on_thread_start(mask_signals)
        .enable_all()
        .build()
        .map_err(|error| Error::internal(format!("cannot start threads: {error}")).caused_by(error))?;

    let created = Box::into_raw(Box::new(PerProcess { pid, runtime }));
    match CURRENT.compare_exchange(stored, created, Ordering::AcqRel, Ordering::Acquire) {
        // The runtime of the parent process, if any, is leaked: its threads do not exist in this process.
        // SAFETY: `created` was just created and is never freed.
        Ok(_) => Ok(unsafe { &*created }.runtime.handle().clone()),
        // Another thread has stored its runtime first, so use that one.
        Err(_) => {
            // SAFETY: the pointer was never published.
            let unused = unsafe { Box::from_raw(created) };
            unused.runtime.shutdown_background();
            private()
        }
    }
}

#[cfg(not(unix))]
fn mask_signals() {}

/// Masks signals in the calling thread. Synchronous signals such as `SIGSEGV` stay unmasked, and so does `SIGPROF`,
/// which profilers send to every thread.
#[cfg(unix)]
fn mask_signals() {
    const UNMASKED: [libc::c_int; 8] = [
        libc::SIGABRT,
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGILL,
        libc::SIGPROF,
        libc::SIGSEGV,
        libc::SIGSYS,
        libc::SIGTRAP,
    ];
    // SAFETY: `sigfillset` initializes the set before it is read, and the set outlives the calls.
    unsafe {
        let mut mask = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
        libc::sigfillset(mask.as_mut_ptr());
        for signal in UNMASKED {
            libc::sigdelset(mask.as_mut_ptr(), signal);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, mask.as_ptr(), std::ptr::null_mut());
    }
}

/// A future that uses the timers and sockets of the given runtime, no matter which thread polls it.
#[derive(Debug)]
pub(crate) struct InRuntime<F> {
    handle: Handle,
    future: Pin<Box<F>>,
}

/// Lets `future` use the runtime's timers and sockets when it is polled outside that runtime.
pub(crate) fn within<F: Future>(handle: &Handle, future: F) -> InRuntime<F> {
    InRuntime { handle: handle.clone(), future: Box::pin(future) }
}

impl<F: Future> Future for InRuntime<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let handle = self.handle.clone();
        let _entered = handle.enter();
        self.future.as_mut().poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::sync::{Arc, Barrier, mpsc};

    #[test]
    fn timers_work_when_the_caller_has_no_runtime() {
        let handle = private().expect("threads can be started");
        let slept = within(&handle, async { tokio::time::sleep(Duration::from_millis(1)).await });
        crate::test_support::block_on(slept);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn runtime_threads_block_the_signals_of_the_application() {
        let status = private()
            .expect("threads can be started")
            .spawn(async { std::fs::read_to_string("/proc/thread-self/status").expect("procfs is usable") });
        let status = crate::test_support::block_on(status).expect("the task completes");
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("a mask");
        let mask = u64::from_str_radix(mask.trim(), 16).expect("hexadecimal");
        let blocked = |signal: i32| mask & 1 << (signal - 1) != 0;
        assert!([libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGCHLD].into_iter().all(blocked));
        assert!(![libc::SIGSEGV, libc::SIGABRT, libc::SIGPROF].into_iter().any(blocked));
    }

    #[test]
    fn threads_of_a_burst_end_while_light_work_goes_on() {
        const BURST: usize = 32;
        const TASKS_MAX: usize = 1000;
        const TASK_INTERVAL: Duration = Duration::from_millis(50);

        struct ReportsEnd(mpsc::Sender<()>);
        impl Drop for ReportsEnd {
            fn drop(&mut self) {
                let _ = self.0.send(());
            }
        }
        thread_local! {
            static UNTIL_END: Cell<Option<ReportsEnd>> = const { Cell::new(None) };
        }

        let handle = private().expect("threads can be started");
        let (report, ends) = mpsc::channel();
        let all_running = Arc::new(Barrier::new(BURST));
        for _ in 0..BURST {
            let report = report.clone();
            let all_running = all_running.clone();
            handle.spawn_blocking(move || {
                UNTIL_END.set(Some(ReportsEnd(report)));
                all_running.wait();
            });
        }

        let ended = (0..TASKS_MAX).filter(|_| {
            handle.spawn_blocking(|| {});
            ends.recv_timeout(TASK_INTERVAL).is_ok()
        });
        assert_eq!(ended.take(BURST / 2).count(), BURST / 2);
    }

    #[test]
    fn s_12_one_runtime_serves_the_process() {
        let first = private().expect("threads can be started");
        let second = private().expect("threads can be started");
        assert_eq!(first.id(), second.id());
    }
}
